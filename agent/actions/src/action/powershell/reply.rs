//! Finds the one-line JSON reply of Baton's wrapper script among other PowerShell output, such as warnings and banners.
//! If several lines are valid replies, the last one is used.

use std::fmt;

use serde::Deserialize;
use serde_json::Value;

const REPLY_PREFIX: &str = "{\"baton\":1,";

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PowershellReply {
    #[serde(rename = "baton")]
    _version: u32,
    pub ok: bool,
    pub result: Value,
    pub errors: Vec<PowershellErrorRecord>,
}

/// A PowerShell `ErrorRecord`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PowershellErrorRecord {
    pub message: String,
    /// The FullyQualifiedErrorId; may be empty.
    pub id: String,
}

impl fmt::Display for PowershellErrorRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let on_one_line = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let (message, id) = (on_one_line(&self.message), on_one_line(&self.id));
        if id.is_empty() { f.write_str(&message) } else { write!(f, "{message} [{id}]") }
    }
}

impl PowershellReply {
    /// Splits PowerShell's output into ordinary output lines and the wrapper script's JSON reply, if there is one.
    pub fn find(text: &str) -> (Vec<String>, Option<Self>) {
        let mut other_lines: Vec<String> = Vec::new();
        let mut reply = None;
        for line in text.lines().map(str::trim_end) {
            match line.starts_with(REPLY_PREFIX).then(|| serde_json::from_str(line).ok()).flatten() {
                Some(found) => reply = Some(found),
                None if line.trim().is_empty() => {}
                None => other_lines.push(line.to_owned()),
            }
        }
        (other_lines, reply)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn powershell_reply_is_found_among_other_output() {
        let text =
            "WARNING: old\r\n\r\n{\"baton\":1,\"ok\":true,\"result\":{\"PoolState\":\"Normal\"},\"errors\":[]}\r\n";
        let (other_lines, reply) = PowershellReply::find(text);
        assert_eq!(other_lines, ["WARNING: old"]);
        assert_eq!(reply.expect("a reply").result["PoolState"], "Normal");
    }

    #[test]
    fn malformed_powershell_replies_are_ignored() {
        for text in [
            "",
            "True",
            "{\"baton\":1,\"ok\":true}",
            "{\"baton\":1,\"ok\":true,\"result\":1,\"errors\":[]",
            "x{\"baton\":1,\"ok\":true,\"result\":1,\"errors\":[]}",
            "{\"baton\":1,\"ok\":\"true\",\"result\":1,\"errors\":[]}",
        ] {
            assert_eq!(PowershellReply::find(text).1, None, "{text}");
        }
    }

    #[test]
    fn powershell_error_formats_as_one_line_with_id() {
        let record = PowershellErrorRecord { message: "no\r\n  such  pool".to_owned(), id: "Error,Set-X".to_owned() };
        assert_eq!(record.to_string(), "no such pool [Error,Set-X]");
        // Fuzzing found this case: an error id that contains line breaks.
        let record = PowershellErrorRecord { message: "no".to_owned(), id: "\r\nError\n".to_owned() };
        assert_eq!(record.to_string(), "no [Error]");
    }

    proptest! {
        #[test]
        fn powershell_reply_parser_preserves_unrelated_output_lines(
            text in "(\\PC|\n|\\{\"baton\":1,){0,200}",
        ) {
            let (other_lines, reply) = PowershellReply::find(&text);
            let lines = text.lines().filter(|line| !line.trim().is_empty()).count();
            prop_assert!(reply.is_some() || other_lines.len() == lines, "{other_lines:?}");
        }
    }
}
