//! Warns about misleading values: `3.10` is the number 3.1, and “db1” includes its typographic quotes.
//!
//! These are not errors, because existing files that contain them must keep working unchanged.

use baton_encoding::find_stray_character;

use super::SchemaValidator;
use crate::yaml::{YamlNode, YamlScalar};

impl SchemaValidator<'_, '_, '_> {
    /// Warns about a number that changes when it is converted to a string, such as `3.10`, which becomes "3.1".
    pub(super) fn warn_ambiguous_number(&mut self, node: &YamlNode, scalar: &YamlScalar) {
        let (raw, number) = (&scalar.raw, &scalar.value);
        let text = number.to_string();
        if text != *raw {
            let message = format!("{raw} is parsed as a number and becomes {text} when used as a string");
            let remedy = format!("use {raw:?} in quotes for the string, or {text} for the number");
            self.faults.warn(node.at, btn::MISLEADING_VALUE, message, remedy);
        }
    }

    /// Warns about an unquoted value with Unicode characters that look like ASCII, such as typographic quotes. For a
    /// quoted value, warns only about accidental escapes, such as `\t` in `"C:\temp"`.
    pub(super) fn warn_stray_characters(&mut self, node: &YamlNode) {
        let Some(scalar) = node.scalar() else { return };
        if !scalar.plain {
            if let Some(escaped) = find_windows_path_escape(&scalar.raw) {
                let message =
                    format!(r"this path contains {escaped:?}, because \ starts an escape sequence in double quotes");
                self.faults.warn(node.at, btn::MISLEADING_VALUE, message, "use single quotes".to_owned());
            }
            return;
        }
        if let Some(remedy) = find_stray_character(&scalar.raw).and_then(baton_encoding::remedy) {
            let message = format!("{:?} contains a stray character that becomes part of the value", scalar.raw);
            self.faults.warn(node.at, btn::MISLEADING_VALUE, message, remedy);
        }
    }
}

/// Detects a Windows path such as `"C:\temp"` in which YAML parsed `\t` as an escape, and returns the resulting
/// character. Text that ends with a newline is assumed to be a YAML block scalar and is ignored.
fn find_windows_path_escape(text: &str) -> Option<char> {
    let (drive, rest) = text.split_once(':')?;
    let escaped = rest.chars().next()?;
    let is_drive = drive.len() == 1 && drive.chars().all(|letter| letter.is_ascii_alphabetic());
    let is_escape = escaped.is_control() || matches!(escaped, '\u{a0}' | '\u{2028}' | '\u{2029}');
    (is_drive && is_escape && !text.ends_with('\n')).then_some(escaped)
}
