//! Describes what a schema expects, and reports values that do not match it.

use serde_json::Value;

use super::{ResolvedSchema, SchemaValidator, choices, first_type};
use crate::{
    diagnostic::closest_name,
    parse::format_names,
    yaml::{YamlContent, YamlEntry, YamlNode},
};

impl<'a> SchemaValidator<'a, '_, '_> {
    /// Returns an example value for a missing key.
    pub(super) fn example_value(&self, key: &str, schema: &'a Value) -> String {
        match key {
            "members" => return "{ NAME: { hosts: { ROLE: HOST } } }".to_owned(),
            "hosts" if schema.to_string().contains("Hosts") => return "{ ROLE: HOST }".to_owned(),
            "hosts" => return "{ NAME: { address: … } }".to_owned(),
            "argv" => return "[/path/to/program, argument]".to_owned(),
            "statements" => return "[{ sql: … }]".to_owned(),
            "probe" => return "{ service: { name: … } }, or one of tcp, http, command".to_owned(),
            _ => {}
        }
        let resolved = self.resolve(schema);
        let expected = self.expected(&resolved);
        let summary = schema["description"].as_str().and_then(|text| text.split(['.', '\n', ':']).next()).unwrap_or("");
        let is_informative = !summary.is_empty()
            && !summary.contains('`')
            && matches!(first_type(&resolved.schema["type"]), Some("string" | "integer"));
        if is_informative && expected.len() < 20 {
            format!("{expected} ({})", lowercase_first(summary))
        } else {
            expected
        }
    }

    pub(super) fn unknown_key(&mut self, entry: &YamlEntry, label: &str, known: &[&str]) {
        let remedy = match closest_name(&entry.key, known.iter().copied()) {
            Some(name) => format!("did you mean {name:?}?"),
            None if known.is_empty() => "no keys are allowed here".to_owned(),
            None => format!("valid keys are {}", format_names(known)),
        };
        self.faults.add(entry.at, btn::UNKNOWN_KEY, format!("unknown key {:?} in {label}", entry.key), remedy);
    }

    pub(super) fn report_wrong_type(&mut self, node: &YamlNode, label: &str, expected: &str, remedy: &str) {
        let found = match &node.content {
            YamlContent::List(_) => "a list".to_owned(),
            YamlContent::Map(_) => "a mapping".to_owned(),
            YamlContent::Scalar(scalar) => match &scalar.value {
                Value::Null => "an empty value".to_owned(),
                Value::Bool(value) => value.to_string(),
                Value::Number(_) => format!("the number {}", scalar.raw),
                _ => format!("the text {:?}", scalar.raw.chars().take(60).collect::<String>()),
            },
        };
        self.faults.add(node.at, btn::WRONG_VALUE, format!("{label} must be {expected}, not {found}"), remedy);
    }

    pub(super) fn describe_alternatives(&self, alternatives: &[ResolvedSchema<'a>]) -> String {
        let mut all: Vec<String> = Vec::new();
        for alternative in alternatives {
            let tag = alternative.schema["properties"].as_object().and_then(|known| known.keys().next());
            all.push(match tag {
                Some(tag) if first_type(&alternative.schema["type"]) == Some("object") => format!("{{ {tag}: … }}"),
                _ => self.expected(alternative),
            });
        }
        all.join(" or ")
    }

    pub(super) fn expected(&self, kind: &ResolvedSchema<'a>) -> String {
        match kind.name {
            "Span" => return "a duration such as 30s or 5m".to_owned(),
            "Size" => return "a size such as 20GiB".to_owned(),
            "Days" => return "a number of days such as 90d".to_owned(),
            "TimeOfDay" => return "a time of day such as 22:00".to_owned(),
            "TimeZoneName" => return "a time zone such as Europe/Berlin".to_owned(),
            "HostRole" => return "the name of a host role".to_owned(),
            "OperatorName" => return "the name of an operator".to_owned(),
            "WatchName" => return "the name of an installation".to_owned(),
            "Connection" if self.strings.is_templates() => {
                return "the name of a connection defined in the group".to_owned();
            }
            name => {
                if let Some(of) = name.strip_suffix("Name") {
                    return format!("the name of a {}", of.to_lowercase());
                }
            }
        }
        let alternatives = self.alternatives(kind.schema);
        if !alternatives.is_empty() {
            return self.describe_alternatives(&alternatives);
        }
        let choices = choices(kind.schema);
        if !choices.is_empty() {
            return choices.join(" or ");
        }
        match first_type(&kind.schema["type"]) {
            Some("string") => "text",
            Some("integer") => "a whole number",
            Some("number") => "a number",
            Some("boolean") => "true or false",
            Some("array") => "a list",
            Some("object") => "a mapping (key: value)",
            _ => "a value",
        }
        .to_owned()
    }
}

/// Lowercases the first letter of a description so that it fits inside a sentence. A leading acronym is left unchanged.
fn lowercase_first(text: &str) -> String {
    let mut chars = text.trim().chars();
    match chars.next() {
        Some(first) if chars.clone().next().is_some_and(char::is_lowercase) => {
            first.to_lowercase().chain(chars).collect()
        }
        _ => text.trim().to_owned(),
    }
}
