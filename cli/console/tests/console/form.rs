//! Works out what a browser without JavaScript sends when a button is pressed.

pub struct FormSubmission {
    pub is_post: bool,
    pub action: String,
    pub fields: Vec<(String, String)>,
}

/// An opening tag, and the rest of the form.
struct FormElement<'a> {
    tag: &'a str,
    rest: &'a str,
}

impl<'a> FormElement<'a> {
    fn all(html: &'a str) -> impl Iterator<Item = Self> {
        html.match_indices('<').filter_map(|(at, _)| {
            let (tag, rest) = html[at + 1..].split_once('>')?;
            Some(Self { tag, rest })
        })
    }

    fn kind(&self) -> &str {
        self.tag.split(' ').next().unwrap()
    }

    fn attribute(&self, name: &str) -> Option<String> {
        let (_, value) = self.tag.split_once(&format!(" {name}=\""))?;
        Some(unescape(value.split('"').next().unwrap()))
    }

    fn has_flag(&self, name: &str) -> bool {
        self.tag.split('"').step_by(2).flat_map(str::split_whitespace).any(|word| word == name)
    }

    fn content(&self) -> &'a str {
        self.rest.split(&format!("</{}>", self.kind())).next().unwrap()
    }

    fn is_button(&self, label: &str) -> bool {
        // The label follows any icon.
        self.kind() == "button" && self.content().rsplit('>').next().unwrap().starts_with(label)
    }

    fn value(&self) -> Option<String> {
        match self.kind() {
            "input" if self.attribute("type").as_deref() == Some("checkbox") => {
                self.has_flag("checked").then(|| self.attribute("value").unwrap_or_else(|| "on".to_owned()))
            }
            "input" => Some(self.attribute("value").unwrap_or_default()),
            "textarea" => Some(unescape(self.content().strip_prefix('\n').unwrap_or(self.content()))),
            "select" => {
                let options = Vec::from_iter(Self::all(self.content()).filter(|element| element.kind() == "option"));
                let chosen = options.iter().rfind(|option| option.has_flag("selected")).or(options.first())?;
                Some(chosen.attribute("value").unwrap_or_else(|| unescape(chosen.content())))
            }
            _ => None,
        }
    }
}

fn unescape(text: &str) -> String {
    text.replace("&quot;", "\"").replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")
}

impl FormSubmission {
    /// Each of `edits` must name a visible field of the form that has the button.
    pub fn new(page: &str, label: &str, edits: &[(&str, &str)]) -> Self {
        let has_button = |form: &FormElement| FormElement::all(form.content()).any(|element| element.is_button(label));
        let form = FormElement::all(page).filter(|element| element.kind() == "form").find(has_button);
        let form = form.unwrap_or_else(|| panic!("no button {label:?} in {page}"));
        let elements = Vec::from_iter(FormElement::all(form.content()));
        let button = elements.iter().find(|element| element.is_button(label)).unwrap();
        assert!(!button.has_flag("disabled"), "{label:?} is disabled");

        let (mut fields, mut edited) = (Vec::new(), 0);
        for element in &elements {
            let Some(name) = element.attribute("name") else { continue };
            let is_visible = element.attribute("type").as_deref() != Some("hidden");
            let edit = edits.iter().find(|(field, _)| is_visible && *field == name);
            edited += usize::from(edit.is_some());
            let value = match edit {
                Some((_, value)) => Some((*value).to_owned()),
                None if std::ptr::eq(element, button) => element.attribute("value"),
                None => element.value(),
            };
            fields.extend(value.map(|value| (name, value)));
        }
        assert_eq!(edited, edits.len(), "the form of {label:?} lacks one of {edits:?}");

        let setting = |name: &str| button.attribute(&format!("form{name}")).or_else(|| form.attribute(name));
        Self { is_post: setting("method").as_deref() == Some("post"), action: setting("action").unwrap(), fields }
    }
}
