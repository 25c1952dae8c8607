//! Splits text into lines, keeping each line's ending. LF, CRLF, CR and NEL are supported, so that an edited file keeps
//! the line endings it had.

/// The NEL (next line) character, which IBM mainframes use as a line ending. It counts as a line ending only in files
/// that contain no LF or CR.
const NEXT_LINE: char = '\u{85}';

/// Splits the text after each line end.
pub fn lines(text: &str) -> Vec<&str> {
    let is_end: fn(char) -> bool = match text.contains(['\n', '\r']) {
        true => |letter| matches!(letter, '\n' | '\r'),
        false => |letter| letter == NEXT_LINE,
    };
    let (mut lines, mut rest) = (Vec::new(), text);
    while let Some(at) = rest.find(is_end) {
        let end = if rest[at..].starts_with("\r\n") { 2 } else { rest[at..].chars().next().map_or(1, char::len_utf8) };
        let (line, after) = rest.split_at(at + end);
        lines.push(line);
        rest = after;
    }
    if !rest.is_empty() {
        lines.push(rest);
    }
    lines
}

/// Splits a line into its content and its line end.
pub fn split_line_ending(line: &str) -> (&str, &str) {
    let end = ["\r\n", "\n", "\r", "\u{85}"].into_iter().find(|end| line.ends_with(*end)).unwrap_or_default();
    line.split_at(line.len() - end.len())
}

/// The most frequent line ending in the text, or LF if there is none.
pub fn dominant_line_ending(text: &str) -> &'static str {
    let both = text.matches("\r\n").count();
    let one = |end: char| text.matches(end).count();
    let counted = [("\n", one('\n') - both), ("\r\n", both), ("\r", one('\r') - both)];
    let most = counted.into_iter().rev().max_by_key(|(_, count)| *count);
    match most {
        Some((end, 1..)) => end,
        _ if text.contains(NEXT_LINE) => "\u{85}",
        _ => "\n",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_splitting_handles_lf_crlf_cr_and_nel() {
        for (text, wanted, end) in [
            ("", vec![], "\n"),
            ("a", vec!["a"], "\n"),
            ("a\n\nb", vec!["a\n", "\n", "b"], "\n"),
            ("a\r\nb\r\nc\n", vec!["a\r\n", "b\r\n", "c\n"], "\r\n"),
            ("a\rb\r", vec!["a\r", "b\r"], "\r"),
            ("a\u{85}b", vec!["a\u{85}", "b"], "\u{85}"),
            ("a\u{85}b\n", vec!["a\u{85}b\n"], "\n"),
            ("a\nb\r\n", vec!["a\n", "b\r\n"], "\n"),
        ] {
            assert_eq!((lines(text), dominant_line_ending(text)), (wanted, end), "{text:?}");
        }
        assert_eq!(split_line_ending("a\r\n"), ("a", "\r\n"));
        assert_eq!(split_line_ending("ä\u{85}"), ("ä", "\u{85}"));
        assert_eq!(split_line_ending("a"), ("a", ""));
    }
}
