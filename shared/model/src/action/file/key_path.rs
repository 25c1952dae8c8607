//! Parses the key paths of `file.edit`: JSON Pointers (RFC 6901) for JSON, YAML and INI, and a subset of XPath for XML.

use std::fmt;

use super::edit::EditedFileFormat;
use crate::action::validate::InvalidActionParams;

/// Maximum number of steps in a key path, and maximum nesting depth of an edited file.
pub const KEY_PATH_STEPS_MAX: usize = 100;

/// The location of a value in a file, such as `/db/host`. It has at least one step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPath {
    pub steps: Vec<KeyPathStep>,
}

/// The part of a key path between two slashes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyPathStep {
    /// The step as written in the runbook.
    pub source: String,
    /// A key, a list index, an XML element name, or `@` and an XML attribute name.
    pub name: String,
    /// XML only: the attributes and child elements that the element must have, with their values.
    pub filters: Vec<(String, String)>,
    /// XML only: the 1-based position among the elements that match.
    pub position: Option<usize>,
}

impl KeyPath {
    pub fn parse(text: &str, format: EditedFileFormat) -> Result<Self, InvalidActionParams> {
        let steps = match (text.strip_prefix('/'), format) {
            (None, _) => Err("it does not start with a slash"),
            (Some(rest), EditedFileFormat::Xml) => parse_xml_steps(rest),
            (Some(rest), _) => rest.split('/').map(parse_pointer_step).collect(),
        };
        let steps = steps.and_then(|steps| match steps.len() {
            3.. if format == EditedFileFormat::Ini => Err("it has more than two parts"),
            count if count >= KEY_PATH_STEPS_MAX => Err("it has too many parts"),
            _ => Ok(steps),
        });
        let remedy = match format {
            EditedFileFormat::Json | EditedFileFormat::Yaml => "use a path such as /db/host or /servers/0/port",
            EditedFileFormat::Xml => "use a path such as /a/b, /a/b[2], /a/b[name='x']/value or /a/b[@key='x']/@value",
            EditedFileFormat::Ini => "use /section/key, or /key for a key above the first section",
        };
        match steps {
            Ok(steps) => Ok(Self { steps }),
            Err(reason) => Err((format!("{text:?} is not a valid {format} key path: {reason}"), remedy)),
        }
    }
}

impl fmt::Display for KeyPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.steps.iter().try_for_each(|step| write!(f, "/{}", step.source))
    }
}

fn parse_pointer_step(source: &str) -> Result<KeyPathStep, &'static str> {
    if source.is_empty() {
        return Err("it has an empty part");
    }
    if source.split('~').skip(1).any(|after| !after.starts_with(['0', '1'])) {
        return Err("within a key, ~ must be written as ~0 and / as ~1");
    }
    let name = source.replace("~1", "/").replace("~0", "~");
    Ok(KeyPathStep { source: source.to_owned(), name, ..KeyPathStep::default() })
}

fn parse_xml_steps(mut rest: &str) -> Result<Vec<KeyPathStep>, &'static str> {
    let mut steps = Vec::new();
    loop {
        let (step, after) = parse_xml_step(rest)?;
        let is_attribute = step.name.starts_with('@');
        if is_attribute && (steps.is_empty() || !after.is_empty() || step.source != step.name) {
            return Err("an attribute must follow an element and end the path");
        }
        steps.push(step);
        if after.is_empty() {
            return Ok(steps);
        }
        rest = after.strip_prefix('/').ok_or("it has an unexpected character after a name or a filter")?;
    }
}

/// Returns the first step of `text` and the remaining text.
fn parse_xml_step(text: &str) -> Result<(KeyPathStep, &str), &'static str> {
    const BAD_FILTER: &str = "a filter must be [@attribute='value'], [element='value'] or a position from 1";
    let (name, mut rest) = split_xml_name(text)?;
    let mut step = KeyPathStep { name: name.to_owned(), ..KeyPathStep::default() };
    while let Some(filter) = rest.strip_prefix('[').filter(|_| step.position.is_none()) {
        if filter.starts_with(|c: char| c.is_ascii_digit()) {
            let (digits, after) = filter.split_once(']').ok_or(BAD_FILTER)?;
            step.position = Some(digits.parse().ok().filter(|position| *position > 0).ok_or(BAD_FILTER)?);
            rest = after;
        } else {
            let (name, after) = split_xml_name(filter)?;
            let quoted = after.trim_start().strip_prefix('=').ok_or(BAD_FILTER)?.trim_start();
            let quote = quoted.chars().next().filter(|c| matches!(c, '\'' | '"')).ok_or(BAD_FILTER)?;
            let (value, after) = quoted[1..].split_once(quote).ok_or(BAD_FILTER)?;
            step.filters.push((name.to_owned(), value.to_owned()));
            rest = after.strip_prefix(']').ok_or(BAD_FILTER)?;
        }
    }
    step.source = text[..text.len() - rest.len()].to_owned();
    Ok((step, rest))
}

/// Splits off the name of an element, or `@` and the name of an attribute.
fn split_xml_name(text: &str) -> Result<(&str, &str), &'static str> {
    let bare = text.strip_prefix('@').unwrap_or(text);
    if !bare.starts_with(|c: char| c.is_alphabetic() || c == '_') {
        return Err("the name of an element or attribute is missing");
    }
    let rest = bare.trim_start_matches(|c: char| c.is_alphanumeric() || "_-.:".contains(c));
    let name = &text[..text.len() - rest.len()];
    if name == "@xmlns" || name.starts_with("@xmlns:") {
        return Err("namespace declarations cannot be edited or used in a filter");
    }
    Ok((name, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pointer_escapes_are_decoded() {
        let path = KeyPath::parse("/a~1b/~01", EditedFileFormat::Json).unwrap();
        assert_eq!((path.steps[0].name.as_str(), path.steps[1].name.as_str()), ("a/b", "~1"));
    }

    #[test]
    fn xml_filter_may_contain_slashes_and_brackets() {
        let text = "/a/x:b[@key='/[x]'][name = \"it's\"][2]/@value";
        let path = KeyPath::parse(text, EditedFileFormat::Xml).unwrap();
        let filters = vec![("@key".to_owned(), "/[x]".to_owned()), ("name".to_owned(), "it's".to_owned())];
        assert_eq!((&path.steps[1].filters, path.steps[1].position), (&filters, Some(2)));
        assert_eq!(path.to_string(), text);
    }

    #[test]
    fn unsupported_xpath_is_rejected() {
        for text in ["//a", "/a/*", "/a/text()", "/a[0]", "/a[@k=x]", "/a[@k='x'", "/@a", "/a/@b/c", "/a/@xmlns", "/a/"]
        {
            assert!(KeyPath::parse(text, EditedFileFormat::Xml).is_err(), "{text}");
        }
    }
}
