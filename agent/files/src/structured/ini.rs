//! INI for `file.edit`. There is no standard, so an entry that common programs read differently is not edited.

use ini_roundtrip::{Item, Parser};

use super::{
    editor::{DocumentSyntax, NewValue},
    error::DocumentError,
    layout::{BLANKS, Splice, indentation, line_end, line_number, skip_blanks},
    tree::{DocumentNode, NodeKind},
};
use crate::lines::{lines, split_line_ending};

const COMMENT_MARKERS: [char; 2] = [';', '#'];
const CONTINUED: &str = "the entry may be part of a multi-line value, because of its indentation or a backslash";

pub struct IniSyntax;

impl DocumentSyntax for IniSyntax {
    fn parse(&self, text: &str) -> Result<DocumentNode, DocumentError> {
        let (mut root, mut sections) = (DocumentNode::default(), Vec::<DocumentNode>::new());
        // The indentation of the last key in this section, and whether the previous line ends in a continuation.
        let (mut key_indent, mut has_backslash) = (None, false);
        let mut next_line = 0;
        for whole in lines(text) {
            let (line_start, start) = (next_line, skip_blanks(text, next_line));
            next_line += whole.len();
            let line = split_line_ending(whole).0.trim_matches(BLANKS);
            let range = start..start + line.len();
            let syntax_error = |reason| DocumentError::Syntax(format!("line {} {reason}", line_number(text, start)));
            let follows_backslash = std::mem::take(&mut has_backslash);
            match Parser::new(without_header_comment(line)).find(|item| *item != Item::SectionEnd) {
                Some(Item::Section { name, .. }) => {
                    sections.push(DocumentNode { name: name.to_owned(), entry: range, ..DocumentNode::default() });
                    key_indent = None;
                }
                Some(Item::Error(_)) => return Err(syntax_error("is not a valid section header")),
                Some(Item::Property { .. }) => {
                    let section = sections.last_mut().unwrap_or(&mut root);
                    let mut entry = parse_entry(line, start);
                    if follows_backslash || key_indent.is_some_and(|indent| start - line_start > indent) {
                        entry.restriction = Some(CONTINUED);
                        if let Some(previous) = section.children.last_mut() {
                            previous.restriction = Some(CONTINUED);
                        }
                    } else if entry.kind == NodeKind::Literal && !is_flag_or_directive(&entry.name) {
                        return Err(syntax_error("is neither a section header, a comment nor \"key = value\""));
                    } else {
                        key_indent = Some(start - line_start);
                    }
                    // A backslash without a space before it is more likely the end of a Windows path.
                    has_backslash = line.ends_with(" \\") || line.ends_with(",\\");
                    entry.restriction = entry.restriction.or(has_backslash.then_some(CONTINUED));
                    section.entry.end = range.end;
                    section.children.push(entry);
                }
                Some(Item::Comment { .. } | Item::Blank { .. } | Item::SectionEnd) | None => {}
            }
        }
        root.children.extend(sections);
        Ok(root)
    }

    /// A node's text includes its quotes, because some programs remove them and others do not.
    fn value_node(&self, old: Option<&DocumentNode>, value: NewValue<'_>) -> DocumentNode {
        match old.and_then(|old| enclosing_quote(&old.text)) {
            Some(quote) if enclosing_quote(value.text).is_none() => {
                DocumentNode::new(NodeKind::String, format!("{quote}{}{quote}", value.text))
            }
            _ => DocumentNode::new(NodeKind::String, value.text),
        }
    }

    fn replace(&self, text: &str, old: &DocumentNode, new: &DocumentNode) -> Result<Vec<Splice>, DocumentError> {
        if enclosing_quote(&old.text).is_none() && find_comment(&old.text).is_some() {
            let reason = "the value is followed by \";\" or \"#\", which only some programs read as a comment";
            return Err(DocumentError::layout(text, old.entry.start, reason));
        }
        check_value(&new.text, enclosing_quote(&old.text))?;
        let separator = if old.kind == NodeKind::Literal { "=" } else { "" };
        Ok(vec![Splice::replace(old.value.clone(), format!("{separator}{}", new.text))])
    }

    fn insertion_index(&self, parent: &DocumentNode, new: &DocumentNode) -> usize {
        if new.is_single_value() { keys(parent).count() } else { parent.children.len() }
    }

    fn insert(&self, text: &str, parent: &DocumentNode, new: &DocumentNode) -> Result<Vec<Splice>, DocumentError> {
        let all_keys = parent.children.iter().flat_map(keys).chain(keys(parent));
        let separators = all_keys
            .filter(|key| !key.text.is_empty())
            .map(|key| &text[key.entry.start + key.name.len()..key.value.start]);
        // Other uses of a colon would be ambiguous before a value that contains an equals sign.
        let separator =
            separators.filter(|found| found.contains('=') || found.starts_with(": ")).last().unwrap_or(" = ");
        let key = new.children.first().unwrap_or(new);
        check_value(&key.text, None)?;
        let line = format!("{}{separator}{}", key.name, key.text);
        if !new.is_single_value() {
            let blank_line = (!text.trim_ascii().is_empty()).then(String::new);
            let lines: Vec<String> = blank_line.into_iter().chain([format!("[{}]", new.name), line]).collect();
            return Ok(vec![Splice::append_lines(text, &lines)]);
        }
        let is_top_level = parent.entry.is_empty();
        // A key with more indentation than the one before it would continue that key's value.
        let indent = keys(parent).map(|key| indentation(text, key.entry.start)).min_by_key(|indent| indent.len());
        Ok(vec![match keys(parent).last() {
            Some(last) => Splice::lines_after(text, line_end(text, last.entry.end), indent.unwrap_or(""), &[line]),
            None if is_top_level => Splice::lines_before(text, 0, &[line]),
            None => Splice::lines_after(text, line_end(text, parent.entry.end), "", &[line]),
        }])
    }

    fn remove(&self, text: &str, parent: &DocumentNode, index: usize) -> Result<Vec<Splice>, DocumentError> {
        Ok(vec![Splice::remove_lines(text, parent.children[index].entry.clone())])
    }
}

/// The keys of a section, or those above the first section.
fn keys(parent: &DocumentNode) -> impl Iterator<Item = &DocumentNode> {
    parent.children.iter().filter(|child| child.is_single_value())
}

fn without_header_comment(line: &str) -> &str {
    match line.split_once(']') {
        Some((header, rest)) if line.starts_with('[') && rest.trim_start().starts_with(COMMENT_MARKERS) => {
            &line[..=header.len()]
        }
        _ => line,
    }
}

/// Parses `key = value`, `key: value`, or a key without a value, which becomes a [`NodeKind::Literal`].
fn parse_entry(line: &str, start: usize) -> DocumentNode {
    let before_comment = line[..find_comment(line).unwrap_or(line.len())].trim_end_matches(BLANKS);
    // Before an equals sign, a colon may belong to the key, as in `Logging:Level=Debug` or `idmap * : backend = tdb`.
    let separator = match before_comment.find('=') {
        Some(equals) => line[..equals].find(": ").filter(|at| !line[..*at].ends_with(BLANKS)).or(Some(equals)),
        None => before_comment.find(':'),
    };
    let (name, kind, value) = match separator {
        Some(at) => {
            let from = skip_blanks(line, at + 1);
            (line[..at].trim_end_matches(BLANKS), NodeKind::String, from..from + value_len(&line[from..]))
        }
        None => (before_comment, NodeKind::Literal, before_comment.len()..before_comment.len()),
    };
    DocumentNode {
        name: name.to_owned(),
        entry: start..start + line.len(),
        value: start + value.start..start + value.end,
        ..DocumentNode::new(kind, &line[value])
    }
}

/// The length of the value in the rest of a line. Only after a quoted value is a comment unambiguous.
fn value_len(rest: &str) -> usize {
    let quote = rest.chars().next().filter(|c| matches!(c, '"' | '\''));
    match quote.and_then(|quote| rest[1..].split_once(quote)) {
        Some((_, after)) if after.trim_start().starts_with(COMMENT_MARKERS) => rest.len() - after.len(),
        _ => rest.len(),
    }
}

/// Whether a line without a value is an option such as `skip-networking`, or a directive such as `!include FILE`.
fn is_flag_or_directive(line: &str) -> bool {
    line.starts_with(['!', '%']) || line.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c))
}

/// Finds a `;` or `#` at the start of the text or after a blank.
fn find_comment(text: &str) -> Option<usize> {
    text.match_indices(COMMENT_MARKERS).map(|(at, _)| at).find(|at| *at == 0 || text[..*at].ends_with(BLANKS))
}

fn enclosing_quote(value: &str) -> Option<char> {
    ['"', '\''].into_iter().find(|quote| {
        let inside = value.strip_prefix(*quote).and_then(|rest| rest.strip_suffix(*quote));
        inside.is_some_and(|inside| !inside.contains(*quote))
    })
}

/// Rejects a value that programs would not read back as it is written. INI has no common escape syntax.
fn check_value(value: &str, old_quote: Option<char>) -> Result<(), DocumentError> {
    let reason = if value.contains(|c: char| c.is_control() && c != '\t') {
        "an INI value cannot contain a line break or another control character"
    } else if enclosing_quote(value).is_some() {
        return Ok(());
    } else if old_quote.is_some() {
        "the value is in quotes in the file, and the new value contains the same quotation mark"
    } else if value.trim() != value || find_comment(value).is_some() || value.contains('#') {
        // MySQL starts a comment at any unquoted `#`.
        "an INI value needs quotes if it starts or ends with a space, contains \"#\", or has a word that starts with \";\""
    } else if value == "\\" || value.ends_with(" \\") || value.ends_with(",\\") {
        "the backslash at the end of the value would continue it on the next line"
    } else {
        return Ok(());
    };
    Err(DocumentError::Value(reason))
}
