//! Determines the encoding of an XML file from its byte order mark and its XML declaration.

use std::sync::LazyLock;

use baton_model::outcome::Fault;
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use regex::Regex;

/// How many bytes at the start of a file are searched for the declaration.
const DECLARATION_BYTES_MAX: usize = 1024;

static DECLARATION: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"^<\?xml\s[^>]*?encoding\s*=\s*["']([^"']*)["']"#).expect("valid regex"));

fn declared_name(text: &str) -> Option<&str> {
    Some(DECLARATION.captures(text)?.get(1)?.as_str())
}

/// Whether the document's encoding can represent every character.
pub fn is_unicode(text: &str) -> bool {
    declared_name(text).is_none_or(|name| name.to_ascii_lowercase().starts_with("utf"))
}

/// Returns the name of the encoding, if the file declares one. Fails if the file's bytes contradict it.
pub fn detect(path: &str, bytes: &[u8]) -> Result<Option<String>, Fault> {
    let (actual, mark_len) = match (Encoding::for_bom(bytes), bytes) {
        (Some((encoding, length)), _) => (Some(encoding), length),
        (None, [b'<', 0, b'?', 0, ..]) => (Some(UTF_16LE), 0),
        (None, [0, b'<', 0, b'?', ..]) => (Some(UTF_16BE), 0),
        (None, _) => (None, 0),
    };
    let head = &bytes[mark_len..bytes.len().min(DECLARATION_BYTES_MAX)];
    let (head, _) = actual.unwrap_or(UTF_8).decode_without_bom_handling(head);
    let Some(name) = declared_name(&head) else { return Ok(None) };
    let refuse = |reason: &str| {
        let message =
            format!("cannot edit {path}: the file declares the encoding {name:?}, {reason}; nothing was changed.");
        Err(Fault::new(btn::FILE_ENCODING, message, "Correct the XML declaration, or set \"encoding\" in the step."))
    };
    let Some(declared) = Encoding::for_label_no_replacement(name.as_bytes()) else {
        return refuse("which is not supported");
    };
    let is_utf16 = |encoding: &'static Encoding| encoding == UTF_16LE || encoding == UTF_16BE;
    match actual {
        None if is_utf16(declared) => refuse("but is not saved as UTF-16"),
        None => Ok(Some(declared.name().to_owned())),
        Some(actual) if actual == declared || (is_utf16(actual) && is_utf16(declared)) => {
            Ok(Some(actual.name().to_owned()))
        }
        Some(actual) => refuse(&format!("but is saved as {}", actual.name())),
    }
}
