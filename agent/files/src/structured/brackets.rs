//! Adds and removes comma-separated entries between brackets: JSON objects and arrays, and YAML's flow style.

use super::{
    layout::{BLANKS, CommentSyntax, INDENT_STEP, LINE_BREAKS, Splice, indentation, skip_blanks, starts_line},
    tree::{DocumentNode, NodeKind},
};

/// Writes a value on one line. `quote` writes keys and strings.
pub fn format_value(node: &DocumentNode, quote: fn(&str) -> String) -> String {
    let entries = || node.children.iter().map(|child| format_entry(node, child, quote)).collect::<Vec<_>>().join(", ");
    match node.kind {
        NodeKind::Mapping | NodeKind::Element => format!("{{{}}}", entries()),
        NodeKind::List => format!("[{}]", entries()),
        NodeKind::String => quote(&node.text),
        NodeKind::Literal | NodeKind::Null => node.text.clone(),
    }
}

pub fn format_entry(parent: &DocumentNode, node: &DocumentNode, quote: fn(&str) -> String) -> String {
    match parent.kind {
        NodeKind::List => format_value(node, quote),
        _ => format!("{}: {}", quote(&node.name), format_value(node, quote)),
    }
}

/// Adds an entry after the last one, on a new line if that one has its own line.
pub fn insert(text: &str, comments: CommentSyntax, parent: &DocumentNode, entry: String) -> Vec<Splice> {
    let new_line = |after: usize, indent: &str, entry: String| {
        Splice::lines_after(text, comments.end_of_blank_rest(text, after).unwrap_or(after), indent, &[entry])
    };
    let Some(last) = parent.children.last().map(|last| &last.entry) else {
        let inside = parent.value.start + 1;
        return match text[parent.value.clone()].contains(LINE_BREAKS) {
            true => vec![new_line(inside, &format!("{}{INDENT_STEP}", indentation(text, parent.value.end)), entry)],
            false => vec![Splice::insert(inside, entry)],
        };
    };
    if !starts_line(text, last.start) || !text[last.end..parent.value.end].contains(LINE_BREAKS) {
        return vec![Splice::insert(last.end, format!(", {entry}"))];
    }
    let indent = indentation(text, last.start);
    match comma_after(text, comments, last.end) {
        Some(comma) => vec![new_line(comma + 1, indent, format!("{entry},"))],
        None => vec![Splice::insert(last.end, ","), new_line(last.end, indent, entry)],
    }
}

/// Removes an entry and one comma.
pub fn remove(text: &str, comments: CommentSyntax, parent: &DocumentNode, index: usize) -> Vec<Splice> {
    let mut range = parent.children[index].entry.clone();
    let previous = parent.children[..index].last();
    let before = previous.and_then(|previous| comma_after(text, comments, previous.entry.end));
    let mut splices = Vec::new();
    match (before, comma_after(text, comments, range.end)) {
        (_, Some(comma)) if comma == skip_blanks(text, range.end) => {
            // Remove the blanks on one side only, so that no line ends in blanks and a comment keeps its distance.
            let ends_line = comments.end_of_blank_rest(text, comma + 1).is_some();
            range = match (index > 0 || ends_line) && !starts_line(text, range.start) {
                true => text[..range.start].trim_end_matches(BLANKS).len()..comma + 1,
                false => range.start..skip_blanks(text, comma + 1),
            };
        }
        (Some(comma), _) if range.start == skip_blanks(text, comma + 1) => range.start = comma,
        (_, Some(comma)) | (Some(comma), None) => splices.push(Splice::remove(comma..comma + 1)),
        (None, None) => {}
    }
    splices.push(match comments.fills_lines(text, &range) {
        true => Splice::remove_lines(text, range),
        false => Splice::remove(range),
    });
    splices
}

pub fn comma_after(text: &str, comments: CommentSyntax, at: usize) -> Option<usize> {
    Some(comments.skip(text, at)).filter(|next| text[*next..].starts_with(','))
}
