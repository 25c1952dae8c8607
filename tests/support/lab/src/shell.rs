//! Quotes words for the lab's shell scripts, and for commands that users paste.

use std::ffi::OsStr;

/// Returns `word` in a form that a POSIX shell reads as that one word.
pub fn quote(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref().to_string_lossy();
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-:,".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.into_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
