//! YAML for `file.edit`: writes values and entries in the style of the surrounding text.

use super::{
    brackets,
    editor::DocumentSyntax,
    error::DocumentError,
    json,
    layout::{CommentSyntax, INDENT_STEP, Splice, line_end, line_start, starts_line},
    tree::{DocumentNode, NodeKind},
};

mod parse;

const COMMENTS: CommentSyntax = CommentSyntax { line: Some("#"), block: None };

pub struct YamlSyntax;

impl DocumentSyntax for YamlSyntax {
    fn parse(&self, text: &str) -> Result<DocumentNode, DocumentError> {
        parse::parse(text)
    }

    fn replace(&self, text: &str, old: &DocumentNode, new: &DocumentNode) -> Result<Vec<Splice>, DocumentError> {
        let source = &text[old.value.clone()];
        let quote = match source.chars().next() {
            Some('"') => double_quote,
            Some('\'') => single_quote,
            _ if old.is_flow || !new.is_single_value() => quote_in_flow,
            _ => quote_in_block,
        };
        // An empty value starts directly after its colon or dash.
        let space = if source.is_empty() { " " } else { "" };
        let mut written = format!("{space}{}", brackets::format_value(new, quote));
        if source.starts_with(['|', '>']) {
            // Keep the comment after the header of a block scalar.
            let header = &source[..line_end(source, 0)];
            written.extend(header.find('#').map(|comment| format!(" {}", &header[comment..])));
        }
        Ok(vec![Splice::replace(old.value.clone(), written)])
    }

    fn insert(&self, text: &str, parent: &DocumentNode, new: &DocumentNode) -> Result<Vec<Splice>, DocumentError> {
        if parent.is_flow {
            return Ok(brackets::insert(text, COMMENTS, parent, brackets::format_entry(parent, new, quote_in_flow)));
        }
        let lines = format_block_entry(parent, new);
        let Some(last) = parent.children.last() else { return Ok(vec![Splice::append_lines(text, &lines)]) };
        let indent = " ".repeat(last.entry.start - line_start(text, last.entry.start));
        Ok(vec![Splice::lines_after(text, line_end(text, last.entry.end), &indent, &lines)])
    }

    fn remove(&self, text: &str, parent: &DocumentNode, index: usize) -> Result<Vec<Splice>, DocumentError> {
        if parent.is_flow {
            return Ok(brackets::remove(text, COMMENTS, parent, index));
        }
        let entry = parent.children[index].entry.clone();
        Ok(vec![if parent.children.len() == 1 {
            // Without any entry, the mapping would become null.
            Splice::replace(entry, "{}")
        } else if starts_line(text, entry.start) {
            Splice::remove_lines(text, entry)
        } else {
            // The entry follows a list item's dash, which must stay.
            Splice::remove(entry.start..text.len() - text[entry.end..].trim_ascii_start().len())
        }])
    }
}

fn format_block_entry(parent: &DocumentNode, node: &DocumentNode) -> Vec<String> {
    let is_item = parent.kind == NodeKind::List;
    let head = if is_item { "-".to_owned() } else { format!("{}:", quote_in_block(&node.name)) };
    if node.is_single_value() {
        return vec![format!("{head} {}", brackets::format_value(node, quote_in_block))];
    }
    let mut below = node.children.iter().flat_map(|child| format_block_entry(node, child));
    let first = if is_item { format!("- {}", below.next().unwrap_or_default()) } else { head };
    std::iter::once(first).chain(below.map(|line| format!("{INDENT_STEP}{line}"))).collect()
}

/// Whether a YAML 1.1 or 1.2 parser might read this unquoted text as something other than a string.
fn may_have_other_type(text: &str) -> bool {
    const WORDS: [&str; 16] =
        ["", "~", "null", "true", "false", "yes", "no", "on", "off", "y", "n", ".inf", "+.inf", "-.inf", ".nan", "="];
    let lower = text.to_ascii_lowercase();
    // Numbers in any base, sexagesimal numbers and timestamps. An IPv4 address has too many dots to be one of them.
    let is_numeric = lower.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c))
        && lower.chars().all(|c| c.is_ascii_hexdigit() || "_.,:+-xotz ".contains(c))
        && lower.matches('.').count() <= 1;
    is_numeric || WORDS.contains(&lower.as_str())
}

fn quote_in_block(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_alphanumeric() || "/_".contains(c))
        && text.chars().all(|c| c.is_alphanumeric() || "-_./@+=:, ".contains(c))
        && !text.ends_with([':', ' '])
        && !text.contains(": ")
        && !may_have_other_type(text);
    if is_plain { text.to_owned() } else { double_quote(text) }
}

fn quote_in_flow(text: &str) -> String {
    if text.contains([':', ',', ' ']) { double_quote(text) } else { quote_in_block(text) }
}

fn single_quote(text: &str) -> String {
    if text.contains(needs_escape) { double_quote(text) } else { format!("'{}'", text.replace('\'', "''")) }
}

fn double_quote(text: &str) -> String {
    let escape = |c: char| if needs_escape(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    json::quote(text).chars().map(escape).collect()
}

/// Whether YAML forbids the character, or YAML 1.1 reads it as a line break.
fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}
