//! Detects configuration drift between hosts by comparing name-value pairs, such as logins, files or settings.

use std::collections::BTreeMap;

use baton_encoding::join_truncated;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::view::format_unquoted;

/// The name-value pairs collected from one host.
pub type HostSettingsMap = BTreeMap<String, String>;

/// The column that holds the name. The other columns form the value.
const NAME: &str = "name";

/// Extracts the name-value pairs from an action's result, or explains why it cannot be compared.
pub fn parse_settings(result: &Value) -> Result<HostSettingsMap, String> {
    if let Some(files) = result["files"].as_object() {
        return Ok(files.iter().map(|(path, digest)| (path.clone(), format_unquoted(digest))).collect());
    }
    let rows = result["rows"].as_array().ok_or("the result contains neither rows nor files")?;
    if let Some(more) = result["left_out"].as_u64().filter(|more| *more > 0) {
        return Err(format!("the result was truncated by {more} rows: increase the query's rows_max"));
    }
    let named = |row: &Value| {
        let row = row.as_object()?;
        let (_, name) = row.iter().find(|(column, _)| column.eq_ignore_ascii_case(NAME))?;
        let others: Vec<_> = row.iter().filter(|(column, _)| !column.eq_ignore_ascii_case(NAME)).collect();
        let text = match others.as_slice() {
            [(_, only)] => format_unquoted(only),
            several => several
                .iter()
                .map(|(column, value)| format!("{column} {}", format_unquoted(value)))
                .collect::<Vec<_>>()
                .join(", "),
        };
        Some((format_unquoted(name), text))
    };
    let settings: Option<HostSettingsMap> = rows.iter().map(named).collect();
    settings.ok_or_else(|| format!("the result has no column {NAME:?}: use SELECT … AS {NAME}"))
}

/// How a host differs from the reference host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ConfigDrift {
    /// Names that exist only on the reference host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// Names that exist only on this host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more: Vec<String>,
    /// Names whose values differ, with this host's value and the reference value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other: BTreeMap<String, [String; 2]>,
}

impl ConfigDrift {
    /// Compares `here` with the reference `there`, skipping names that match `ignore`.
    pub fn between(here: &HostSettingsMap, there: &HostSettingsMap, ignore: &[String]) -> Self {
        let counts = |name: &&String| !ignore.iter().any(|pattern| matches_pattern(pattern, name));
        let only_in = |one: &HostSettingsMap, other: &HostSettingsMap| -> Vec<String> {
            one.keys().filter(|name| !other.contains_key(*name)).filter(counts).cloned().collect()
        };
        let other = here.iter().filter(|(name, _)| counts(name)).filter_map(|(name, text)| {
            let theirs = there.get(name).filter(|theirs| *theirs != text)?;
            Some((name.clone(), [text.clone(), theirs.clone()]))
        });
        Self { missing: only_in(there, here), more: only_in(here, there), other: other.collect() }
    }

    pub fn is_empty(&self) -> bool {
        self.missing.is_empty() && self.more.is_empty() && self.other.is_empty()
    }

    /// Describes the differences, listing at most `names_max` names of each kind.
    pub fn describe(&self, names_max: usize) -> String {
        let named = |label: &str, names: Vec<String>| {
            (!names.is_empty()).then(|| format!("{label} {}", join_truncated(names, names_max)))
        };
        let other = self.other.iter().map(|(name, [here, there])| format!("{name} ({here}, not {there})")).collect();
        let parts = [
            named("lacks", self.missing.clone()),
            named("has extra", self.more.clone()),
            named("has a different", other),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
    }
}

/// Matches a name against a pattern in which `*` is a wildcard.
fn matches_pattern(pattern: &str, name: &str) -> bool {
    let parts: Vec<&str> = pattern.split('*').collect();
    let (Some((first, rest)), true) = (parts.split_first(), parts.len() > 1) else { return pattern == name };
    let Some(mut left) = name.strip_prefix(first) else { return false };
    let Some((last, middle)) = rest.split_last() else { return left.is_empty() };
    for part in middle {
        let Some(at) = left.find(part) else { return false };
        left = &left[at + part.len()..];
    }
    left.ends_with(last)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn drift_lists_missing_extra_and_changed_settings() {
        let rows = |rows: Value| parse_settings(&json!({ "rows": rows, "left_out": 0 })).expect("they can be compared");
        let primary = rows(
            json!([{ "name": "app", "type": "S" }, { "name": "sa", "type": "S" }, { "name": "NT x", "type": "U" }]),
        );
        let standby = rows(json!([{ "Name": "sa", "type": "U" }, { "Name": "old", "type": "S" }]));
        let result = ConfigDrift::between(&standby, &primary, &["NT *".to_owned()]);
        let other = [("sa".to_owned(), ["U".to_owned(), "S".to_owned()])].into();
        assert_eq!(result, ConfigDrift { missing: vec!["app".into()], more: vec!["old".into()], other });
        assert_eq!(result.describe(5), "lacks app; has extra old; has a different sa (U, not S)");
        let many = ConfigDrift { missing: ["a", "b", "c"].map(str::to_owned).to_vec(), ..ConfigDrift::default() };
        assert_eq!((many.describe(1).as_str(), many.describe(3).as_str()), ("lacks a and 2 more", "lacks a, b, c"));
        assert!(ConfigDrift::between(&standby, &standby, &[]).is_empty());
        let files = parse_settings(&json!({ "files": { "/etc/a": "01" } })).expect("files");
        assert_eq!(files, [("/etc/a".to_owned(), "01".to_owned())].into());
        let several = rows(json!([{ "name": "a", "on": true, "port": 1 }]));
        assert_eq!(several["a"], "on true, port 1");
    }

    #[test]
    fn drift_check_rejects_truncated_results_and_rows_without_name() {
        for (result, expected) in [
            (json!({ "rows": [{ "name": "a" }], "left_out": 3 }), "truncated by 3 rows"),
            (json!({ "rows": [{ "login": "a" }], "left_out": 0 }), "no column \"name\""),
            (json!({ "count": 1 }), "neither rows nor files"),
        ] {
            let error = parse_settings(&result).expect_err("refused");
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn wildcard_in_drift_ignore_pattern_matches_any_substring() {
        for (pattern, name, expected) in [
            ("sa", "sa", true),
            ("sa", "sap", false),
            ("NT *", "NT SERVICE", true),
            ("*", "", true),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "a-c-b", false),
            ("ab*ba", "aba", false),
        ] {
            assert_eq!(matches_pattern(pattern, name), expected, "{pattern} {name}");
        }
    }
}
