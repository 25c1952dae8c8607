//! Sanitizes, truncates and wraps text for terminal output.

pub use baton_encoding::{count, truncate};

/// Replaces control characters, so that a host's output cannot manipulate the operator's terminal. Newlines and tabs
/// are kept.
pub fn printable(text: &str) -> String {
    let shown = |c: char| if c.is_control() && c != '\n' && c != '\t' { '\u{fffd}' } else { c };
    text.replace("\r\n", "\n").chars().map(shown).collect()
}

/// Like [`printable`], but collapses all whitespace onto one line.
pub fn one_line(text: &str) -> String {
    printable(text).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the width in characters. Wide (CJK) characters count as one, which is enough for host and service names.
pub fn width(text: &str) -> usize {
    text.chars().count()
}

/// Wraps text at spaces to `width_max` characters. Existing newlines are kept.
pub fn wrap(text: &str, width_max: usize) -> Vec<String> {
    text.trim_end().split('\n').flat_map(|paragraph| fill(paragraph, width_max.max(10), usize::MAX)).collect()
}

/// Like [`wrap`] for a single paragraph, but also splits words longer than a line. Returns at least one line.
pub fn hard_wrap(text: &str, width_max: usize) -> Vec<String> {
    fill(text, width_max, width_max.max(1))
}

fn fill(text: &str, width_max: usize, word_max: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if width(line) + 1 + width(word) <= width_max => {
                line.push(' ');
                line.push_str(word);
            }
            _ => {
                let characters: Vec<char> = word.chars().collect();
                lines.extend(characters.chunks(word_max).map(|part| part.iter().collect::<String>()));
            }
        }
    }
    if lines.is_empty() {
        lines.push(String::new());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_host_output_are_replaced() {
        assert_eq!(printable("a\x1b[2Jb\r\nc\td\u{9b}e"), "a\u{fffd}[2Jb\nc\td\u{fffd}e");
        assert_eq!(one_line(" a\n\x07 b  c"), "a \u{fffd} b c");
    }

    #[test]
    fn text_is_truncated_and_wrapped_to_width() {
        assert_eq!(truncate("größer", 6, "…"), "größer");
        assert_eq!(truncate("größer", 5, "…"), "größ…");
        assert_eq!(wrap("one two three four\nfive", 10), ["one two", "three four", "five"]);
        assert_eq!(wrap("a-word-that-is-too-long for it", 10), ["a-word-that-is-too-long", "for it"]);
        assert_eq!(hard_wrap("a-word-that-is-too-long for it", 10), ["a-word-tha", "t-is-too-l", "ong for it"]);
        assert_eq!(hard_wrap("", 10), [""]);
    }
}
