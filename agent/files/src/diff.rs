//! Renders the diff of a file edit. Diffs are sent to other hosts, so three kinds of values are redacted, even in
//! unchanged lines: the task's secrets, old values that a secret replaces, and values of keys that look like passwords.

use std::path::Path;

use baton_agent_host::secrets::{SecretRedactor, passwords};
use similar::{ChangeTag, TextDiff};

/// Maximum size of a diff. Longer diffs are truncated, because diffs are stored in the Raft log.
const BYTES_MAX: usize = 12 * 1024;

/// Values to redact from a diff in addition to the task's secrets.
#[derive(Debug, Default, Clone)]
pub struct DiffRedactions {
    /// Old property values that the edit replaces with a secret. They are redacted too, because they may be earlier
    /// secrets.
    pub values: Vec<String>,
    /// Whether to hide the whole diff. If the new content contains a secret, the old content may contain an earlier
    /// value of that secret.
    pub whole_file: bool,
    /// Whether to leave out the unchanged lines, which may contain secrets that other steps have written.
    pub omit_context: bool,
}

/// Renders a unified diff of `old` and `new`, with secrets and passwords redacted.
pub fn unified_diff(path: &Path, old: &[u8], new: &[u8], hidden: &DiffRedactions, redactor: &SecretRedactor) -> String {
    let name = path.display();
    if hidden.whole_file {
        return format!(
            "{name}: {} bytes are replaced by {}; not shown because the file may contain a secret",
            old.len(),
            new.len()
        );
    }
    let (Ok(old), Ok(new)) = (std::str::from_utf8(old), std::str::from_utf8(new)) else {
        return format!(
            "{name}: {} bytes replaced with {} bytes; diff not shown because the file is binary",
            old.len(),
            new.len()
        );
    };
    let clean = |text: &str| {
        let mut text = redactor.redact(text);
        for value in hidden.values.iter().filter(|value| !value.is_empty()) {
            text = text.replace(value, passwords::HIDDEN);
        }
        passwords::mask_file_content(&text)
    };
    let (clean_old, clean_new) = (clean(old), clean(new));
    let diff = TextDiff::from_lines(clean_old.as_str(), clean_new.as_str());
    let label = name.to_string();
    let mut text =
        diff.unified_diff().context_radius(if hidden.omit_context { 0 } else { 2 }).header(&label, &label).to_string();
    if text.len() > BYTES_MAX {
        text.truncate(text.floor_char_boundary(BYTES_MAX));
        text.push_str("\n… truncated\n");
    }
    let redacted_lines = changed_lines(old, new).saturating_sub(changed_lines(&clean_old, &clean_new));
    if redacted_lines > 0 {
        text.push_str(&format!(
            "{name}: {redacted_lines} changed line(s) not shown, because only a redacted value differs\n"
        ));
    }
    text
}

fn changed_lines(old: &str, new: &str) -> usize {
    TextDiff::from_lines(old, new).iter_all_changes().filter(|change| change.tag() == ChangeTag::Insert).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_redacts_passwords_in_omit_context() {
        let old = "db.password=hunter2\nhost=a\nAPI_TOKEN : abc\nmail.pwd=\n";
        let new = "db.password=hunter2\nhost=b\nAPI_TOKEN : abc\nmail.pwd=\n";
        let text = unified_diff(
            Path::new("/etc/x"),
            old.as_bytes(),
            new.as_bytes(),
            &DiffRedactions::default(),
            &SecretRedactor::default(),
        );
        assert!(text.contains("-host=a\n+host=b\n"), "{text}");
        assert!(!text.contains("hunter2") && !text.contains("abc"), "{text}");
        let other = unified_diff(
            Path::new("/etc/x"),
            b"password=a1\n",
            b"password=b2\n",
            &DiffRedactions::default(),
            &SecretRedactor::default(),
        );
        assert!(other.contains("1 changed line(s) not shown") && !other.contains("b2"), "{other}");
        let old = "a=1\n<Resource password=\"hunter2\"/>\n";
        let beside = unified_diff(
            Path::new("/etc/x"),
            old.as_bytes(),
            old.replace("a=1", "a=2").as_bytes(),
            &DiffRedactions::default(),
            &SecretRedactor::default(),
        );
        assert!(beside.contains("+a=2") && !beside.contains("hunter2"), "{beside}");
    }
}
