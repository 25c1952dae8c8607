//! Turns YAML syntax errors into actionable diagnostics. Common mistakes are detected first; the parser's own message
//! is the fallback.

use baton_encoding::{name_of, normalize_line_endings};
use saphyr_parser::ScanError;

use crate::diagnostic::ConfigDiagnostic;

/// Builds a diagnostic by checking the failing line and the one before it for common mistakes.
pub(super) fn explain_syntax_error(file: &str, text: &str, error: &ScanError) -> ConfigDiagnostic {
    let (mut line, mut column) = (error.marker().line().max(1), error.marker().col() + 1);
    let text = normalize_line_endings(text);
    let lines: Vec<&str> = text.lines().collect();
    let at = |number: usize| lines.get(number.wrapping_sub(1)).copied().unwrap_or("");
    let near = [line, line.saturating_sub(1)];

    let (message, remedy);
    if ["escape character", "hexadecimal"].iter().any(|sign| error.info().contains(sign)) {
        (message, remedy) =
            (r"invalid \ escape sequence in a double-quoted string".to_owned(), "use single quotes, as in 'C:\\data'");
    } else if let Some(found) = near.into_iter().find(|number| indent(at(*number)).contains('\t')) {
        (line, column) = (found, indent(at(found)).find('\t').unwrap_or(0) + 1);
        (message, remedy) = ("this line is indented with a tab".to_owned(), "indent with spaces");
    } else if let Some((found, (at, name))) =
        near.into_iter().find_map(|number| Some((number, find_lookalike(at(number))?)))
    {
        (line, column) = (found, at + 1);
        (message, remedy) = (format!("unexpected character: {name}"), "replace it with the plain ASCII character");
    } else if let Some(found) = near.into_iter().find(|number| at(*number).starts_with("```")) {
        (line, column) = (found, 1);
        (message, remedy) = ("this line starts with three backticks".to_owned(), "remove the Markdown code fence");
    } else if let Some(found) = near.into_iter().find(|number| find_unquoted_template(at(*number)).is_some()) {
        (line, column) = (found, find_unquoted_template(at(found)).unwrap_or(0) + 1);
        (message, remedy) = ("unquoted ${…} inside { }".to_owned(), "put it in quotes: { name: \"${vars.name}\" }");
    } else if let Some(found) = near.into_iter().find(|number| find_second_colon(at(*number)).is_some()) {
        (line, column) = (found, find_second_colon(at(found)).unwrap_or(0) + 1);
        (message, remedy) =
            ("this line has a second \": \" in an unquoted value".to_owned(), "quote the value after the first colon");
    } else if let Some(found) = find_unterminated_quote(&lines, line) {
        (line, column) = found;
        (message, remedy) =
            ("unterminated quoted string".to_owned(), "add the closing quote; escape an inner quote as '' or \\\"");
    } else if error.info().contains("trailing content") {
        (message, remedy) =
            ("unexpected text after a closing quote".to_owned(), "quote the whole value, or remove the quotes");
    } else if let Some(found) = near.into_iter().find(|number| find_unclosed_bracket(at(*number)).is_some()) {
        (line, column) = (found, find_unclosed_bracket(at(found)).unwrap_or(0) + 1);
        (message, remedy) =
            ("unclosed { or [".to_owned(), "close it on this line, or write one key per line without { }");
    } else if is_colon_in_value(at(line), column, error.info()) {
        (message, remedy) = (
            "unquoted value contains \": \"".to_owned(),
            "quote the whole value: use \"…\" if it contains ', or '…' if it contains \"",
        );
    } else if error.info().contains("flow") {
        (message, remedy) =
            ("missing comma inside { } or [ ]".to_owned(), "write { key: value, key: value } or [first, second]");
    } else if let Some(found) = near.into_iter().find(|number| find_malformed_key(at(*number)).is_some()) {
        (line, column) = (found, find_malformed_key(at(found)).unwrap_or(0) + 1);
        (message, remedy) =
            ("missing colon after a key, or missing space after the colon".to_owned(), "write key: value");
    } else if error.info().contains("block") || error.info().contains("indent") {
        (message, remedy) = (
            "the indentation of this line does not match any line above it".to_owned(),
            "align it with its sibling lines; all keys of a step must start in the same column",
        );
    } else if let Some(sign) = at(line).chars().nth(column - 1).filter(|c| matches!(c, '*' | '&' | '@' | '`' | '%')) {
        (message, remedy) = (format!("an unquoted value cannot start with {sign}"), "put it in quotes");
    } else {
        message = format!("invalid YAML ({})", error.info());
        remedy = "write key: value, and indent nested keys by two more spaces";
    }
    let number = |value: usize| u32::try_from(value).unwrap_or(u32::MAX);
    ConfigDiagnostic {
        file: file.to_owned(),
        line: number(line),
        column: number(column),
        code: btn::INVALID_YAML,
        message,
        remedy: remedy.to_owned(),
    }
}

fn indent(line: &str) -> &str {
    &line[..line.len() - line.trim_start().len()]
}

/// Finds a Unicode lookalike of a space or quote at the start of a key or value. Returns its column and name.
fn find_lookalike(line: &str) -> Option<(usize, &'static str)> {
    let (mut quote, mut before) = (None, None);
    for (at, c) in line.chars().enumerate() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (Some(_), _) | (None, ' ' | '\t') => continue,
            (None, '"' | '\'') => quote = Some(c),
            (None, '#') => return None,
            (None, c) => {
                let begins = matches!(before, None | Some(':' | '-' | ',' | '[' | '{'));
                if let Some(name) = name_of(c).filter(|_| begins) {
                    return Some((at, name));
                }
            }
        }
        before = Some(c);
    }
    None
}

/// Finds the column of an unquoted `${` inside `{ }` or `[ ]`.
fn find_unquoted_template(line: &str) -> Option<usize> {
    let (mut quote, mut depth) = (None, 0usize);
    let chars: Vec<char> = line.chars().collect();
    for (at, c) in chars.iter().enumerate() {
        match (quote, c) {
            (Some(open), c) if *c == open => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(*c),
            (None, '$') if depth > 0 && chars.get(at + 1) == Some(&'{') => return Some(at),
            (None, '{' | '[') => depth += 1,
            (None, '}' | ']') => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    None
}

/// Finds the column of a second `: ` in a line without quotes or brackets.
fn find_second_colon(line: &str) -> Option<usize> {
    if line.contains(['"', '\'', '{', '[']) {
        return None;
    }
    let chars: Vec<char> = line.chars().collect();
    let colon = |at: &usize| chars[*at] == ':' && chars.get(at + 1).is_none_or(|next| *next == ' ');
    (0..chars.len()).filter(colon).nth(1)
}

/// Whether the YAML parser failed at a colon inside a value, as in `expect: output.contains('Running: Yes')`.
///
/// Inside `{ }`, returns true only if a quote is still open at the colon. Without an open quote, the more likely
/// mistake is a missing comma between two entries.
fn is_colon_in_value(line: &str, column: usize, info: &str) -> bool {
    let before: String = line.chars().take(column.saturating_sub(1)).collect();
    let Some((_, value)) = before.rsplit_once(": ") else { return false };
    let is_open = |quote: char| value.matches(quote).count() % 2 == 1;
    info.starts_with("mapping values") || info.contains("flow mapping") && (is_open('\'') || is_open('"'))
}

/// Finds an unterminated quote on or before `line`. Returns its line and column.
fn find_unterminated_quote(lines: &[&str], line: usize) -> Option<(usize, usize)> {
    let first = line.saturating_sub(200);
    (first..line.min(lines.len())).find_map(|index| {
        let text = lines[index].trim_start();
        if text.starts_with('#') {
            return None;
        }
        let value = text.split_once(": ").map_or(text, |(_, value)| value).trim_start_matches("- ").trim();
        let open = value.chars().next().filter(|c| matches!(c, '"' | '\''))?;
        let closed = value.len() > 1 && value[1..].contains(open);
        (!closed).then(|| (index + 1, lines[index].chars().take_while(|c| *c != open).count() + 1))
    })
}

/// Finds the column of `key:value` or `key value` written instead of `key: value`.
fn find_malformed_key(line: &str) -> Option<usize> {
    let text = line.trim_start().trim_start_matches("- ").trim_end();
    if text.is_empty()
        || text.starts_with(['#', '"', '\''])
        || text.contains(": ")
        || text.ends_with(':')
        || text == "-"
    {
        return None;
    }
    Some(line.chars().count() - line.trim_start().trim_start_matches("- ").chars().count())
}

/// Finds the column of the last `{` or `[` that is not closed on this line.
fn find_unclosed_bracket(line: &str) -> Option<usize> {
    let (mut quote, mut open) = (None, Vec::new());
    for (at, c) in line.chars().enumerate() {
        match (quote, c) {
            (Some(inside), c) if c == inside => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(c),
            (None, '{' | '[') => open.push(at),
            (None, '}' | ']') => {
                open.pop();
            }
            (None, '#') => break,
            _ => {}
        }
    }
    open.last().copied()
}
