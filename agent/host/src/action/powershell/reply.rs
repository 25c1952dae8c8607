//! Finds the JSON lines of Baton's wrapper script among other PowerShell output, such as banners.
//!
//! The script reports the outcome before it reads the result, so the outcome is known even if the result is lost.

use std::fmt;

use serde::Deserialize;
use serde_json::Value;

const REPLY_PREFIX: &str = "{\"baton\":2,";

#[derive(Debug, Clone, PartialEq)]
pub struct PowershellReply {
    /// Empty if the cmdlet succeeded.
    pub errors: Vec<PowershellErrorRecord>,
    /// The cmdlet's output, or why it is missing.
    pub result: Result<PowershellResult, String>,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PowershellResult {
    pub value: Value,
    /// How many levels of properties were read.
    pub depth: u8,
}

impl PowershellResult {
    /// Whether nested properties were left out to limit the size.
    pub fn is_reduced(&self) -> bool {
        self.depth < 5
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum ReplyLine {
    Message(String),
    Outcome { errors: Vec<PowershellErrorRecord> },
    Result(PowershellResult),
    NoResult(String),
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
        let mut reply: Option<Self> = None;
        for line in text.lines().map(str::trim_end).filter(|line| !line.is_empty()) {
            let Some(rest) = line.strip_prefix(REPLY_PREFIX) else {
                other_lines.push(line.to_owned());
                continue;
            };
            match (serde_json::from_str(&format!("{{{rest}")), &mut reply) {
                (Ok(ReplyLine::Message(message)), _) => other_lines.push(message),
                (Ok(ReplyLine::Outcome { errors }), reply) => {
                    *reply =
                        Some(Self { errors, result: Err("PowerShell exited before it sent the result".to_owned()) });
                }
                (Ok(ReplyLine::Result(result)), Some(reply)) => reply.result = Ok(result),
                (Ok(ReplyLine::NoResult(reason)), Some(reply)) => reply.result = Err(reason),
                // The line is not shown, because a secret in it may be escaped or cut off and so escape redaction.
                (Ok(_), None) | (Err(_), _) => other_lines.push("(an unreadable line of the reply)".to_owned()),
            }
        }
        (other_lines, reply)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SUCCESS: &str = r#"{"baton":2,"outcome":{"errors":[]}}"#;

    #[test]
    fn powershell_reply_is_found_among_other_output() {
        let (message, result) = (r#"{"baton":2,"message":"busy"}"#, r#"{"baton":2,"result":{"depth":5,"value":7}}"#);
        let (other_lines, reply) = PowershellReply::find(&["banner", message, "", SUCCESS, result].join("\r\n"));
        assert_eq!(other_lines, ["banner", "busy"]);
        assert_eq!(reply.expect("a reply").result.expect("a result").value, 7);
    }

    #[test]
    fn outcome_is_known_when_result_is_cut_off() {
        let (other_lines, reply) =
            PowershellReply::find(&[SUCCESS, r#"{"baton":2,"result":{"value":"hunt"#].join("\n"));
        assert!(reply.is_some_and(|reply| reply.errors.is_empty() && reply.result.is_err()));
        assert!(!other_lines.concat().contains("hunt"));
    }

    #[test]
    fn malformed_powershell_replies_are_ignored() {
        for text in [
            "",
            "True",
            r#"{"baton":2,"outcome":{}}"#,
            r#"{"baton":2,"outcome":{"errors":[]}"#,
            r#"x{"baton":2,"outcome":{"errors":[]}}"#,
            r#"{"baton":2,"result":{"depth":5,"value":7}}"#,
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
            text in "(\\PC|\n|\\{\"baton\":2,){0,200}",
        ) {
            let (other_lines, reply) = PowershellReply::find(&text);
            let lines = text.lines().filter(|line| !line.trim().is_empty()).count();
            prop_assert!(reply.is_some() || other_lines.len() == lines, "{other_lines:?}");
        }
    }
}
