//! The T-SQL lexer: identifiers, strings, numbers, variables and symbols. No client input makes it panic.

use crate::world::SqlError;

#[derive(Debug, Clone, PartialEq)]
pub struct SqlToken {
    pub kind: SqlTokenKind,
    /// The 1-based line number of the token's first character.
    pub line: i32,
    /// The byte offset in the SQL text at which the token starts.
    pub start: usize,
    pub end: usize,
}

#[derive(Debug, Clone, PartialEq)]
pub enum SqlTokenKind {
    /// A keyword or unquoted identifier.
    Word(String),
    /// A quoted identifier: `[name]` or `"name"`.
    Quoted(String),
    Text {
        value: String,
        national: bool,
    },
    Number(String),
    Binary(Vec<u8>),
    /// A local variable `@name`. The string includes the `@`.
    Variable(String),
    /// A global variable `@@name`. The string includes the `@@`.
    Global(String),
    Symbol(&'static str),
    End,
}

const SYMBOLS: [&str; 27] = [
    "<>", "<=", ">=", "!=", "!<", "!>", "+=", "-=", "::", "(", ")", ",", ";", ".", "=", "<", ">", "+", "-", "*", "/",
    "%", "&", "|", "^", "~", ":",
];

pub fn tokens(text: &str) -> Result<Vec<SqlToken>, SqlError> {
    let mut found = Vec::new();
    let mut at = 0;
    let mut line = 1;
    let bytes = text.as_bytes();
    while at < text.len() {
        let rest = &text[at..];
        let first = rest.chars().next().unwrap_or(' ');
        if first.is_whitespace() || first == '\u{feff}' || first == '\0' {
            line += i32::from(first == '\n');
            at += first.len_utf8();
            continue;
        }
        if rest.starts_with("--") {
            at += rest.find('\n').unwrap_or(rest.len());
            continue;
        }
        if rest.starts_with("/*") {
            let length = comment(rest)?;
            line += newlines(&rest[..length]);
            at += length;
            continue;
        }
        let (kind, length) = next_token(rest, first, bytes.get(at + 1).copied())?;
        found.push(SqlToken { kind, line, start: at, end: at + length });
        line += newlines(&rest[..length]);
        at += length;
    }
    found.push(SqlToken { kind: SqlTokenKind::End, line, start: text.len(), end: text.len() });
    Ok(found)
}

fn newlines(text: &str) -> i32 {
    i32::try_from(text.matches('\n').count()).unwrap_or(i32::MAX)
}

/// Returns the length of a block comment. Block comments can be nested.
fn comment(rest: &str) -> Result<usize, SqlError> {
    let bytes = rest.as_bytes();
    let (mut at, mut depth) = (0, 0);
    while at + 1 < bytes.len() {
        match &bytes[at..at + 2] {
            b"/*" => {
                depth += 1;
                at += 2;
            }
            b"*/" => {
                depth -= 1;
                at += 2;
                if depth == 0 {
                    return Ok(at);
                }
            }
            _ => at += 1,
        }
    }
    Err(SqlError::new(113, &[]))
}

fn next_token(rest: &str, first: char, second: Option<u8>) -> Result<(SqlTokenKind, usize), SqlError> {
    if first == '\'' {
        let (value, length) = quoted(&rest[1..], '\'').ok_or_else(|| unclosed(rest))?;
        return Ok((SqlTokenKind::Text { value, national: false }, length + 1));
    }
    if matches!(first, 'N' | 'n') && second == Some(b'\'') {
        let (value, length) = quoted(&rest[2..], '\'').ok_or_else(|| unclosed(rest))?;
        return Ok((SqlTokenKind::Text { value, national: true }, length + 2));
    }
    if first == '[' || first == '"' {
        let close = if first == '[' { ']' } else { '"' };
        let (value, length) = quoted(&rest[1..], close).ok_or_else(|| unclosed(rest))?;
        return Ok((SqlTokenKind::Quoted(value), length + 1));
    }
    if rest.starts_with("0x") || rest.starts_with("0X") {
        let digits: String = rest[2..].chars().take_while(char::is_ascii_hexdigit).collect();
        let padded = if digits.len() % 2 == 1 { format!("0{digits}") } else { digits.clone() };
        let bytes =
            (0..padded.len()).step_by(2).map(|at| u8::from_str_radix(&padded[at..at + 2], 16).unwrap_or(0)).collect();
        return Ok((SqlTokenKind::Binary(bytes), 2 + digits.len()));
    }
    if first.is_ascii_digit() || (first == '.' && second.is_some_and(|byte| byte.is_ascii_digit())) {
        return Ok(number(rest));
    }
    if first == '@' {
        let globals = usize::from(rest.starts_with("@@")) + 1;
        let name: String = rest[globals..].chars().take_while(|character| is_name(*character)).collect();
        let length = globals + name.len();
        let full_name = rest[..length].to_owned();
        return Ok((
            if globals == 2 { SqlTokenKind::Global(full_name) } else { SqlTokenKind::Variable(full_name) },
            length,
        ));
    }
    if first.is_alphabetic() || first == '_' || first == '#' {
        let name: String = rest.chars().take_while(|character| is_name(*character)).collect();
        let length = name.len();
        return Ok((SqlTokenKind::Word(name), length));
    }
    match SYMBOLS.iter().find(|sign| rest.starts_with(**sign)) {
        Some(sign) => Ok((SqlTokenKind::Symbol(sign), sign.len())),
        None => Err(SqlError::syntax(&first.to_string())),
    }
}

fn is_name(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '#' | '$' | '@')
}

fn unclosed(rest: &str) -> SqlError {
    SqlError::new(105, &[&rest.chars().skip(1).take(40).collect::<String>()])
}

/// Reads up to the closing delimiter, unescaping doubled delimiters. Returns the text and the number of bytes consumed,
/// including the delimiter.
fn quoted(rest: &str, close: char) -> Option<(String, usize)> {
    let mut value = String::new();
    let mut chars = rest.char_indices().peekable();
    while let Some((at, character)) = chars.next() {
        if character != close {
            value.push(character);
        } else if chars.peek().is_some_and(|(_, next)| *next == close) {
            value.push(close);
            chars.next();
        } else {
            return Some((value, at + close.len_utf8()));
        }
    }
    None
}

fn number(rest: &str) -> (SqlTokenKind, usize) {
    let digits = |from: usize| rest[from..].bytes().take_while(u8::is_ascii_digit).count();
    let mut length = digits(0);
    if rest[length..].starts_with('.') {
        length += 1;
        length += digits(length);
    }
    if rest[length..].starts_with(['e', 'E']) {
        let sign = usize::from(rest[length + 1..].starts_with(['+', '-']));
        let exponent = digits(length + 1 + sign);
        if exponent > 0 {
            length += 1 + sign + exponent;
        }
    }
    (SqlTokenKind::Number(rest[..length].to_owned()), length)
}
