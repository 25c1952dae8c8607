//! The parameters of `file.edit`, which changes values in a JSON, YAML, XML or INI file.

use std::{collections::BTreeMap, fmt};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use super::key_path::KeyPath;
use crate::{
    action::{
        spec::spec,
        validate::{InvalidActionParams, check_path},
    },
    text::TextWithSecrets,
};

/// Changes values in a JSON, YAML, XML or INI file.
///
/// Give `set`, `unset` or both. Only the bytes of each value are replaced, so comments, order, line endings and
/// encoding are preserved. The agent parses the result again, and writes it only if nothing else has changed.
///
/// ```yaml
/// - on: app
///   file.edit:
///     path: /etc/shop/settings.json
///     set: { /db/host: "${new.database.address}", /db/port: 5432 }
///   undo: { file.restore: { path: /etc/shop/settings.json } }
/// ```
///
/// The form of a key path depends on the format:
///
/// - JSON and YAML: `/db/host` or `/servers/0/port`. Within a key, write `/` as `~1` and `~` as `~0`. A JSON file may
///   have comments and trailing commas.
/// - XML: `/a/b`, `/a/b[2]`, `/a/b[@key='x']/@value` or `/a/b[name='x']/value`. Write names as they appear in the file,
///   with their namespace prefix. Put a path that contains brackets in quotes.
/// - INI: `/section/key` or `/key`. Names are case-insensitive, and `-` equals `_`. A quoted value keeps its quotes,
///   and nothing is escaped.
///
/// The step fails without changing the file if the result would be ambiguous:
///
/// - In any format: a duplicate key on the path, or `unset` of an item by its position.
/// - In YAML: several documents in one file, or an anchor, alias, tagged value or inherited key (`<<`) on the path.
/// - In XML: a DTD, a comment inside the value, or a change to a value that a filter depends on.
/// - In INI: a multi-line value, an unquoted value that is followed by a space and `;` or `#`, or a new unquoted value
///   that contains `#`. Only some programs read these characters as the start of a comment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileEditParams {
    /// The absolute path of the file, such as `/etc/shop/settings.json`. It must exist, and can be up to 4 MiB in size.
    pub path: String,
    /// The file's format. The known extensions are `.json` and `.jsonc`, `.yaml` and `.yml`, `.xml` and `.config`, and
    /// `.ini` and `.cnf`. Default: by the file's extension.
    #[serde(default)]
    pub format: Option<EditedFileFormat>,
    /// Key paths, such as `/db/host`, and their new values. JSON and YAML keep the type of a value, so write
    /// `"${string(vars.port)}"` to get a string.
    #[serde(default)]
    pub set: BTreeMap<String, FileEditValue>,
    /// Key paths to remove, each with everything below it and with any comment at the end of its line. A missing key is
    /// reported, but is not an error.
    #[serde(default)]
    pub unset: Vec<String>,
    /// Add missing keys of `set` with their parents, or the next item of a list. Otherwise a missing key is an error.
    #[serde(default)]
    pub create: bool,
    /// The file's encoding, as for `file.line`. An XML declaration is honoured. Default: detected.
    #[serde(default)]
    pub encoding: Option<String>,
}

spec! {
    FileEditParams = "file.edit", Mutating, level: 7, timeout: 60, [EditsFiles];
    policy: |p, needs| {
        needs.path(&p.path);
        p.set.values().filter_map(|value| value.text()).for_each(|text| needs.text(text));
    };
    check: |p, name| check_path(name, &p.path).or_else(|| p.parse_targets().err());
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EditedFileFormat {
    Json,
    Yaml,
    Xml,
    Ini,
}

/// A value to write. JSON and YAML files keep its type.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged, expecting = "each value of \"set\" must be a string, a number, true or false")]
pub enum FileEditValue {
    Boolean(bool),
    Number(serde_json::Number),
    Text(TextWithSecrets),
}

/// The format and the parsed key paths of a `file.edit` step, in the order of its parameters.
#[derive(Debug, Clone)]
pub struct FileEditTargets {
    pub format: EditedFileFormat,
    pub set: Vec<KeyPath>,
    pub unset: Vec<KeyPath>,
}

impl FileEditParams {
    /// Parses the key paths, and rejects a step that is invalid for every file.
    pub fn parse_targets(&self) -> Result<FileEditTargets, InvalidActionParams> {
        if self.set.is_empty() && self.unset.is_empty() {
            return Err(("file.edit specifies no edit".to_owned(), "add set or unset"));
        }
        let format = self.format.or_else(|| EditedFileFormat::from_extension(&self.path)).ok_or_else(|| {
            let message = format!("file.edit cannot determine the format of {:?} from its extension", self.path);
            (message, "set format to json, yaml, xml or ini")
        })?;
        if let Some(key) = self.set.keys().find(|key| key.contains("${")) {
            let message = format!("file.edit does not evaluate the expression in the key path {key:?}");
            return Err((message, "write the path literally; only values may contain expressions"));
        }
        let parse = |text: &String| KeyPath::parse(text, format);
        let set = self.set.keys().map(parse).collect::<Result<Vec<_>, _>>()?;
        let unset = self.unset.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        for removed in &unset {
            if let Some(written) = set.iter().find(|written| written.steps.starts_with(&removed.steps)) {
                return Err((format!("file.edit sets {written} but unsets {removed}"), "remove one of the two edits"));
            }
            if format == EditedFileFormat::Xml && removed.steps.len() == 1 {
                return Err((format!("file.edit cannot unset the root element {removed}"), "name a child element"));
            }
        }
        Ok(FileEditTargets { format, set, unset })
    }
}

impl EditedFileFormat {
    fn from_extension(path: &str) -> Option<Self> {
        match path.rsplit_once('.')?.1.to_ascii_lowercase().as_str() {
            "json" | "jsonc" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            "xml" | "config" => Some(Self::Xml),
            "ini" | "cnf" => Some(Self::Ini),
            _ => None,
        }
    }
}

impl fmt::Display for EditedFileFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Json => "JSON",
            Self::Yaml => "YAML",
            Self::Xml => "XML",
            Self::Ini => "INI",
        })
    }
}

impl FileEditValue {
    /// The value as text, if it is a string.
    pub fn text(&self) -> Option<&TextWithSecrets> {
        match self {
            Self::Text(text) => Some(text),
            Self::Boolean(_) | Self::Number(_) => None,
        }
    }

    /// The value as text, whatever its type.
    pub fn to_text(&self) -> TextWithSecrets {
        match self {
            Self::Boolean(value) => TextWithSecrets::Plain(value.to_string()),
            // YAML 1.1 parsers read `1e-7` as a string, so write such a number without an exponent.
            Self::Number(value) => TextWithSecrets::Plain(match value.as_f64() {
                Some(number) if value.to_string().contains('e') => number.to_string(),
                _ => value.to_string(),
            }),
            Self::Text(text) => text.clone(),
        }
    }

    pub fn has_secret(&self) -> bool {
        self.text().is_some_and(|text| text.plain().is_none())
    }
}

impl JsonSchema for FileEditValue {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "FileEditValue".into()
    }
    // The schema has no `type`, because the runbook parser would convert every value to the first type listed.
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({
            "not": { "type": ["null", "array", "object"] },
            "description": "a string, a number, true or false; ${secret('name')} is resolved on the host that uses it"
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::action::Action;

    #[test]
    fn file_edit_that_suits_no_file_is_rejected() {
        for (params, expected) in [
            (json!({ "path": "/a.json" }), "specifies no edit"),
            (json!({ "path": "a.json", "unset": ["/a"] }), "a.json"),
            (json!({ "path": "/a.conf", "unset": ["/a"] }), "cannot determine the format"),
            (json!({ "path": "/a.json", "set": { "db.host": 1 } }), "does not start with a slash"),
            (json!({ "path": "/a.json", "set": { "/${item}": 1 } }), "does not evaluate"),
            (json!({ "path": "/a.json", "set": { "/a/b": 1 }, "unset": ["/a"] }), "sets /a/b but unsets /a"),
            (json!({ "path": "/a.ini", "unset": ["/a/b/c"] }), "more than two parts"),
            (json!({ "path": "/a.xml", "unset": ["/a"] }), "root element"),
        ] {
            let (message, _) = Action::parse("file.edit", &params).unwrap().find_invalid_params().expect(expected);
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn null_list_or_mapping_is_not_a_value() {
        for value in [json!(null), json!([1]), json!({ "a": 1 })] {
            let error = Action::parse("file.edit", &json!({ "path": "/a.json", "set": { "/a": value } })).unwrap_err();
            assert!(error.to_string().contains("must be a string, a number, true or false"), "{error}");
        }
    }
}
