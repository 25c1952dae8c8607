//! Redacts secret values from all task output and results. Output arrives in chunks and a secret may span two of them,
//! so bytes that could be the start of a secret are buffered.

use std::sync::Arc;

use parking_lot::RwLock;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use zeroize::Zeroizing;

use super::Secret;

/// Redacts the secret values that a task has resolved.
#[derive(Default)]
pub struct SecretRedactor {
    known: RwLock<Vec<SecretToRedact>>,
}

struct SecretToRedact {
    value: Zeroizing<Vec<u8>>,
    placeholder: String,
}

/// The characters that most web servers encode when they quote a request in a URL or an error page.
const ENCODED_IN_URLS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

impl SecretRedactor {
    /// Registers a secret value, so that it is replaced by `[secret NAME]` from now on. Its JSON-escaped and
    /// percent-encoded forms are replaced too. An empty value is ignored.
    pub fn remember(&self, name: &str, value: &Secret) {
        let escaped = Zeroizing::new(Value::String(value.expose().to_owned()).to_string());
        let encoded = Zeroizing::new(utf8_percent_encode(value.expose(), ENCODED_IN_URLS).to_string());
        let forms = [value.expose(), &escaped[1..escaped.len() - 1], &encoded];
        let mut known = self.known.write();
        for form in forms {
            if !form.is_empty() && !known.iter().any(|k| k.value.as_slice() == form.as_bytes()) {
                let value = Zeroizing::new(form.as_bytes().to_vec());
                known.push(SecretToRedact { value, placeholder: format!("[secret {name}]") });
            }
        }
        // The longest value comes first, because one secret may be the beginning of another.
        known.sort_by_key(|k| std::cmp::Reverse(k.value.len()));
    }

    /// Returns the text with every known secret replaced by its placeholder.
    pub fn redact(&self, text: &str) -> String {
        let (clean, _) = self.replace(text.as_bytes(), true);
        String::from_utf8_lossy(&clean).into_owned()
    }

    /// Redacts every string in a JSON document, including its keys.
    pub fn redact_value(&self, value: Value) -> Value {
        match value {
            Value::String(text) => Value::String(self.redact(&text)),
            Value::Array(items) => Value::Array(items.into_iter().map(|item| self.redact_value(item)).collect()),
            Value::Object(map) => Value::Object(
                map.into_iter().map(|(key, value)| (self.redact(&key), self.redact_value(value))).collect(),
            ),
            // A password that consists of digits could appear as a number.
            Value::Number(number) => {
                let text = number.to_string();
                let clean = self.redact(&text);
                if clean == text { Value::Number(number) } else { Value::String(clean) }
            }
            other => other,
        }
    }

    /// Redacts the secrets in `bytes`. Unless `last` is true, stops at a position where a secret may begin but is not
    /// yet complete. Returns the redacted output and the number of input bytes consumed.
    fn replace(&self, bytes: &[u8], last: bool) -> (Vec<u8>, usize) {
        let known = self.known.read();
        if known.is_empty() {
            return (bytes.to_vec(), bytes.len());
        }
        let mut clean = Vec::with_capacity(bytes.len());
        let mut at = 0;
        while at < bytes.len() {
            let rest = &bytes[at..];
            // If the remaining bytes could be the start of a longer secret, wait for more input even if a shorter
            // secret already matches.
            if !last && known.iter().any(|k| rest.len() < k.value.len() && k.value.starts_with(rest)) {
                return (clean, at);
            }
            match known.iter().find(|k| rest.starts_with(&k.value)) {
                Some(found) => {
                    clean.extend_from_slice(found.placeholder.as_bytes());
                    at += found.value.len();
                }
                None => {
                    clean.push(bytes[at]);
                    at += 1;
                }
            }
        }
        (clean, at)
    }
}

/// Redacts secrets in a byte stream that arrives in chunks.
pub struct RedactingStream {
    redactor: Arc<SecretRedactor>,
    pending: Zeroizing<Vec<u8>>,
}

impl RedactingStream {
    pub fn new(redactor: Arc<SecretRedactor>) -> Self {
        Self { redactor, pending: Zeroizing::default() }
    }
    /// Adds a chunk of input, and returns the redacted bytes that are already safe to output.
    pub fn push(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.pending.extend_from_slice(bytes);
        let (clean, used) = self.redactor.replace(&self.pending, false);
        self.pending.drain(..used);
        clean
    }
    /// Returns the buffered bytes, redacted as if the stream ended here.
    pub fn pending_redacted(&self) -> Vec<u8> {
        self.redactor.replace(&self.pending, true).0
    }
    /// Ends the stream and returns the remaining bytes, redacted.
    pub fn finish(&mut self) -> Vec<u8> {
        let (clean, _) = self.redactor.replace(&self.pending, true);
        self.pending.clear();
        clean
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn redactor(values: &[(&str, &str)]) -> Arc<SecretRedactor> {
        let redactor = SecretRedactor::default();
        values.iter().for_each(|(name, value)| redactor.remember(name, &Secret::new((*value).to_owned())));
        Arc::new(redactor)
    }

    #[test]
    fn secret_with_shorter_secret_as_prefix_is_fully_redacted() {
        let redactor = redactor(&[("short", "pass"), ("long", "password")]);
        assert_eq!(redactor.redact("a password, a pass"), "a [secret long], a [secret short]");
    }

    #[test]
    fn secrets_are_redacted_in_escaped_text_and_json() {
        let redactor = redactor(&[("p", "a\"b\nc"), ("n", "4711")]);
        assert_eq!(redactor.redact(r#"said "a\"b\nc" and"#), r#"said "[secret p]" and"#);
        assert_eq!(redactor.redact("?token=a%22b%0Ac"), "?token=[secret p]");
        let clean = redactor.redact_value(serde_json::json!({ "x": ["a\"b\nc", 4711], "4711": 12 }));
        assert_eq!(clean, serde_json::json!({ "x": ["[secret p]", "[secret n]"], "[secret n]": 12 }));
    }

    proptest! {
        #[test]
        fn secret_split_across_chunks_is_redacted_without_altering_other_text(
            parts in prop::collection::vec(prop_oneof![Just("hunter2".to_owned()), Just("hunt".to_owned()), "[a-z ]{0,5}"], 0..12),
            cuts in prop::collection::vec(1usize..5, 1..60),
        ) {
            let text = parts.concat();
            let redactor = redactor(&[("s", "hunter2")]);
            let mut stream = RedactingStream::new(redactor.clone());
            let mut out = Vec::new();
            let (mut rest, mut cuts) = (text.as_bytes(), cuts.into_iter().cycle());
            while !rest.is_empty() {
                let cut = cuts.next().expect("endless").min(rest.len());
                out.extend(stream.push(&rest[..cut]));
                rest = &rest[cut..];
            }
            out.extend(stream.finish());
            let out = String::from_utf8(out).expect("text");
            prop_assert_eq!(&out, &text.replace("hunter2", "[secret s]"));
            prop_assert!(!out.contains("hunter2"));
        }
    }
}
