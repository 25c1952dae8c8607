//! Finds lines, indentation and comments around a byte offset, and replaces byte ranges of a text.

use std::ops::Range;

use crate::lines::{dominant_line_ending, lines, split_line_ending};

pub const BLANKS: [char; 2] = [' ', '\t'];
pub const LINE_BREAKS: [char; 2] = ['\n', '\r'];
/// The indentation of a new nesting level.
pub const INDENT_STEP: &str = "  ";

/// A byte range of a text and its replacement.
pub struct Splice {
    pub range: Range<usize>,
    pub text: String,
}

impl Splice {
    pub fn replace(range: Range<usize>, text: impl Into<String>) -> Self {
        Self { range, text: text.into() }
    }

    pub fn insert(at: usize, text: impl Into<String>) -> Self {
        Self::replace(at..at, text)
    }

    pub fn remove(range: Range<usize>) -> Self {
        Self::replace(range, "")
    }

    /// Adds lines at the end of a line. A file without a final newline stays without one.
    pub fn lines_after(text: &str, line_end: usize, indent: &str, lines: &[String]) -> Self {
        let ending = dominant_line_ending(text);
        Self::insert(line_end, lines.iter().map(|line| format!("{ending}{indent}{line}")).collect::<String>())
    }

    /// Adds lines at the start of a line.
    pub fn lines_before(text: &str, line_start: usize, lines: &[String]) -> Self {
        let ending = dominant_line_ending(text);
        Self::insert(line_start, lines.iter().map(|line| format!("{line}{ending}")).collect::<String>())
    }

    /// Adds lines at the end of the text.
    pub fn append_lines(text: &str, lines: &[String]) -> Self {
        match text.is_empty() || text.ends_with(LINE_BREAKS) {
            true => Self::lines_before(text, text.len(), lines),
            false => Self::lines_after(text, text.len(), "", lines),
        }
    }

    /// Removes all lines that the range touches. A file without a final newline stays without one.
    pub fn remove_lines(text: &str, range: Range<usize>) -> Self {
        let (start, end) = (line_start(text, range.start), line_end(text, range.end));
        match &text.as_bytes()[end..] {
            [] => Self::remove(split_line_ending(&text[..start]).0.len()..end),
            [b'\r', b'\n', ..] => Self::remove(start..end + 2),
            _ => Self::remove(start..end + 1),
        }
    }
}

/// Returns `None` if the ranges overlap.
pub fn apply_splices(text: &str, mut splices: Vec<Splice>) -> Option<String> {
    splices.sort_by_key(|splice| splice.range.start);
    let (mut result, mut copied) = (String::with_capacity(text.len()), 0);
    for splice in splices {
        result.push_str(text.get(copied..splice.range.start)?);
        result.push_str(&splice.text);
        copied = splice.range.end;
    }
    result.push_str(text.get(copied..)?);
    Some(result)
}

pub fn line_start(text: &str, at: usize) -> usize {
    text[..at].rfind(LINE_BREAKS).map_or(0, |found| found + 1)
}

/// The end of the line, before its line break.
pub fn line_end(text: &str, at: usize) -> usize {
    text[at..].find(LINE_BREAKS).map_or(text.len(), |found| at + found)
}

pub fn line_number(text: &str, at: usize) -> usize {
    lines(&text[..line_start(text, at)]).len() + 1
}

/// The indentation of the line that contains the offset.
pub fn indentation(text: &str, at: usize) -> &str {
    let start = line_start(text, at);
    &text[start..skip_blanks(text, start)]
}

/// Whether only indentation precedes the offset on its line.
pub fn starts_line(text: &str, at: usize) -> bool {
    skip_blanks(text, line_start(text, at)) >= at
}

pub fn skip_blanks(text: &str, at: usize) -> usize {
    text.len() - text[at..].trim_start_matches(BLANKS).len()
}

/// How a format writes comments.
#[derive(Clone, Copy)]
pub struct CommentSyntax {
    pub line: Option<&'static str>,
    pub block: Option<(&'static str, &'static str)>,
}

impl CommentSyntax {
    /// The offset of the next character that is neither white space nor part of a comment.
    pub fn skip(self, text: &str, mut at: usize) -> usize {
        loop {
            at = text.len() - text[at..].trim_ascii_start().len();
            match self.comment_end(text, at) {
                Some(end) => at = end,
                None => return at,
            }
        }
    }

    /// The end of the line, if only blanks and complete comments follow the offset on that line.
    pub fn end_of_blank_rest(self, text: &str, mut at: usize) -> Option<usize> {
        let end = line_end(text, at);
        while skip_blanks(text, at) < end {
            at = self.comment_end(text, skip_blanks(text, at)).filter(|after| *after <= end)?;
        }
        Some(end)
    }

    /// Whether the range has its lines to itself, apart from a comment at the end.
    pub fn fills_lines(self, text: &str, range: &Range<usize>) -> bool {
        starts_line(text, range.start) && self.end_of_blank_rest(text, range.end).is_some()
    }

    fn comment_end(self, text: &str, at: usize) -> Option<usize> {
        if self.line.is_some_and(|marker| text[at..].starts_with(marker)) {
            return Some(line_end(text, at));
        }
        let (open, close) = self.block?;
        let (_, after) = text[at..].strip_prefix(open)?.split_once(close)?;
        Some(text.len() - after.len())
    }
}
