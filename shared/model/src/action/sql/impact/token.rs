//! SQL tokenizer for PostgreSQL and SQL Server.

use super::DatabaseKind;

/// A SQL token. Comments are skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SqlToken {
    /// A keyword or unquoted identifier, in lower case.
    Word(String),
    Quoted(String),
    /// A string literal, verbatim. A literal containing a doubled quote becomes two tokens.
    Text(String),
    /// Any other token, identified by its first character. Every number is represented by `0`.
    Symbol(char),
}

impl SqlToken {
    pub fn unquoted_word(&self) -> Option<&str> {
        match self {
            SqlToken::Word(word) => Some(word),
            SqlToken::Quoted(_) | SqlToken::Text(_) | SqlToken::Symbol(_) => None,
        }
    }
    pub fn name(&self) -> Option<&str> {
        match self {
            SqlToken::Word(name) | SqlToken::Quoted(name) => Some(name),
            SqlToken::Text(_) | SqlToken::Symbol(_) => None,
        }
    }
}

pub(super) fn tokenize(kind: DatabaseKind, sql: &str) -> Vec<SqlToken> {
    let mut found = Vec::new();
    let mut rest = sql;
    while let Some(first) = rest.chars().next() {
        let (token, length) = next_token(kind, first, rest);
        found.extend(token);
        rest = &rest[length..];
    }
    found
}

/// The token at the start of `rest`, if any, and the number of bytes consumed.
fn next_token(kind: DatabaseKind, first: char, rest: &str) -> (Option<SqlToken>, usize) {
    let is_sqlserver = kind == DatabaseKind::Sqlserver;
    match first {
        _ if first.is_whitespace() => (None, first.len_utf8()),
        '-' if rest.starts_with("--") => (None, offset_after(rest, 2, "\n")),
        '/' if rest.starts_with("/*") => (None, comment_length(rest)),
        '\'' => {
            let length = offset_after(rest, 1, "'");
            (Some(text(rest[1..length].trim_end_matches('\''))), length)
        }
        '"' => quoted(rest, "\""),
        '[' if is_sqlserver => quoted(rest, "]"),
        '$' if !is_sqlserver => {
            let tag: usize =
                rest[1..].chars().take_while(|c| c.is_alphanumeric() || *c == '_').map(char::len_utf8).sum();
            let is_text = rest[1 + tag..].starts_with('$') && !rest[1..].starts_with(|c: char| c.is_ascii_digit());
            match is_text {
                true => (Some(text("")), offset_after(rest, tag + 2, &rest[..tag + 2])),
                false => (Some(SqlToken::Symbol('$')), 1),
            }
        }
        _ if first.is_ascii_digit() => (Some(SqlToken::Symbol('0')), name_length(rest, is_sqlserver)),
        _ if first.is_alphabetic() || first == '_' || (is_sqlserver && matches!(first, '@' | '#')) => {
            let length = name_length(rest, is_sqlserver);
            let word = rest[..length].to_lowercase();
            // A PostgreSQL escape string, such as `E'it\'s'`, allows backslash escapes.
            if !is_sqlserver && word == "e" && rest[length..].starts_with('\'') {
                return (Some(text("")), escaped_string_end(rest, length + 1));
            }
            (Some(SqlToken::Word(word)), length)
        }
        _ => (Some(SqlToken::Symbol(first)), first.len_utf8()),
    }
}

/// Builds a string literal token. Callers pass an empty text for PostgreSQL's `E'…'` and `$$…$$` strings, because their
/// content is not needed.
fn text(written: &str) -> SqlToken {
    SqlToken::Text(written.to_owned())
}

fn name_length(text: &str, is_sqlserver: bool) -> usize {
    let belongs = |c: &char| c.is_alphanumeric() || matches!(c, '_' | '$') || (is_sqlserver && matches!(c, '@' | '#'));
    text.chars().take_while(belongs).map(char::len_utf8).sum()
}

/// The offset just past the next `end`, searching from `from`.
fn offset_after(text: &str, from: usize, end: &str) -> usize {
    text[from..].find(end).map_or(text.len(), |at| from + at + end.len())
}

fn quoted(text: &str, end: &str) -> (Option<SqlToken>, usize) {
    let length = offset_after(text, 1, end);
    (Some(SqlToken::Quoted(text[1..length].trim_end_matches(end).to_lowercase())), length)
}

/// The length of a block comment. Both databases allow nested comments.
fn comment_length(text: &str) -> usize {
    let (mut depth, mut at) = (0_usize, 0);
    while at < text.len() {
        let rest = &text.as_bytes()[at..];
        match rest {
            [b'/', b'*', ..] => (depth, at) = (depth + 1, at + 2),
            [b'*', b'/', ..] => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
        if depth == 0 {
            return at;
        }
    }
    text.len()
}

/// The offset just past a string literal with backslash escapes.
fn escaped_string_end(text: &str, from: usize) -> usize {
    let mut skip = false;
    for (at, c) in text[from..].char_indices() {
        match c {
            _ if skip => skip = false,
            '\\' => skip = true,
            '\'' => return from + at + 1,
            _ => {}
        }
    }
    text.len()
}
