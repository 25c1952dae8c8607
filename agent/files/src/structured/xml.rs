//! XML for `file.edit`. Names are compared as they are written, including their namespace prefix.

use baton_model::action::file::key_path::KEY_PATH_STEPS_MAX;
use roxmltree::{Document, Node};

use super::{
    editor::{DocumentSyntax, NewValue},
    error::DocumentError,
    layout::{CommentSyntax, INDENT_STEP, LINE_BREAKS, Splice, indentation, starts_line},
    tree::{DocumentNode, NodeKind},
    xml_encoding,
};

const COMMENTS: CommentSyntax = CommentSyntax { line: None, block: Some(("<!--", "-->")) };

pub struct XmlSyntax;

impl DocumentSyntax for XmlSyntax {
    fn parse(&self, text: &str) -> Result<DocumentNode, DocumentError> {
        let has_dtd = || {
            let at = text.find("<!DOCTYPE").unwrap_or_default();
            DocumentError::layout(text, at, "the file has a DTD, which can define entities and default values")
        };
        let document = Document::parse(text).map_err(|error| match error {
            roxmltree::Error::DtdDetected => has_dtd(),
            // The parser's message would quote part of a value.
            roxmltree::Error::UnknownEntityReference(_, position) => {
                DocumentError::Syntax(format!("unknown entity reference at {position}"))
            }
            error => DocumentError::Syntax(error.to_string()),
        })?;
        Ok(DocumentNode { children: vec![convert(text, document.root_element(), 1)?], ..DocumentNode::default() })
    }

    fn value_node(&self, _: Option<&DocumentNode>, value: NewValue<'_>) -> DocumentNode {
        DocumentNode::new(NodeKind::String, value.text)
    }

    fn replace(&self, text: &str, old: &DocumentNode, new: &DocumentNode) -> Result<Vec<Splice>, DocumentError> {
        if old.kind != NodeKind::Element {
            let quote = text[old.value.end..].chars().next();
            return Ok(vec![Splice::replace(old.value.clone(), escape(text, &new.text, quote)?)]);
        }
        if ["<!--", "<?"].iter().any(|markup| text[old.value.clone()].contains(markup) && !old.text.contains(markup)) {
            let reason = "the element's value contains a comment or a processing instruction";
            return Err(DocumentError::layout(text, old.entry.start, reason));
        }
        Ok(vec![replace_content(old, escape(text, &new.text, None)?)])
    }

    fn insertion_index(&self, parent: &DocumentNode, new: &DocumentNode) -> usize {
        match new.kind {
            NodeKind::Element => parent.children.len(),
            _ => parent.children.len() - parent.child_elements().count(),
        }
    }

    fn insert(&self, text: &str, parent: &DocumentNode, new: &DocumentNode) -> Result<Vec<Splice>, DocumentError> {
        let written = format_node(text, new)?;
        if new.kind != NodeKind::Element {
            let tag = text[..start_tag_end(text, parent.entry.start) - 1].trim_end_matches('/');
            return Ok(vec![Splice::insert(tag.trim_ascii_end().len(), format!(" {written}"))]);
        }
        check_no_text(text, parent)?;
        let content = &text[parent.value.clone()];
        Ok(vec![match parent.child_elements().next_back().map(|last| &last.entry) {
            Some(last) if starts_line(text, last.start) => {
                let at = COMMENTS.end_of_blank_rest(text, last.end).unwrap_or(last.end);
                Splice::lines_after(text, at, indentation(text, last.start), &[written])
            }
            Some(last) => Splice::insert(last.end, written),
            None if content.contains(LINE_BREAKS) => {
                let indent = format!("{}{INDENT_STEP}", indentation(text, parent.entry.start));
                Splice::lines_after(text, parent.value.start + content.trim_ascii_end().len(), &indent, &[written])
            }
            None => replace_content(parent, format!("{content}{written}")),
        }])
    }

    fn remove(&self, text: &str, parent: &DocumentNode, index: usize) -> Result<Vec<Splice>, DocumentError> {
        let entry = parent.children[index].entry.clone();
        if parent.children[index].kind != NodeKind::Element {
            return Ok(vec![Splice::remove(text[..entry.start].trim_ascii_end().len()..entry.end)]);
        }
        check_no_text(text, parent)?;
        Ok(vec![match COMMENTS.fills_lines(text, &entry) {
            true => Splice::remove_lines(text, entry),
            false => Splice::remove(entry),
        }])
    }
}

fn convert(text: &str, element: Node<'_, '_>, depth: usize) -> Result<DocumentNode, DocumentError> {
    let entry = element.range();
    if depth > KEY_PATH_STEPS_MAX {
        return Err(DocumentError::too_deep(text, entry.start));
    }
    let content: String = element.children().filter(Node::is_text).filter_map(|child| child.text()).collect();
    let mut node = DocumentNode::new(NodeKind::Element, content);
    node.name =
        text[entry.start + 1..].chars().take_while(|c| !c.is_ascii_whitespace() && !"/>".contains(*c)).collect();
    for attribute in element.attributes() {
        node.children.push(DocumentNode {
            name: format!("@{}", &text[attribute.range_qname()]),
            entry: attribute.range(),
            value: attribute.range_value(),
            ..DocumentNode::new(NodeKind::String, attribute.value())
        });
    }
    for child in element.children().filter(Node::is_element) {
        node.children.push(convert(text, child, depth + 1)?);
    }
    // The content of a self-closing element is the empty range at its end.
    let start = start_tag_end(text, entry.start);
    node.value = start..text[start..entry.end].rfind("</").map_or(start, |length| start + length);
    Ok(DocumentNode { entry, ..node })
}

/// The offset after the `>` of the tag that begins at `start`.
fn start_tag_end(text: &str, start: usize) -> usize {
    let mut quote = None;
    for (at, c) in text[start..].char_indices() {
        match (quote, c) {
            (None, '>') => return start + at + 1,
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            _ => {}
        }
    }
    text.len()
}

fn replace_content(element: &DocumentNode, content: String) -> Splice {
    let end = element.entry.end;
    match element.value.start == end {
        true => Splice::replace(end - "/>".len()..end, format!(">{content}</{}>", element.name)),
        false => Splice::replace(element.value.clone(), content),
    }
}

fn check_no_text(text: &str, element: &DocumentNode) -> Result<(), DocumentError> {
    if element.text.trim_ascii().is_empty() {
        return Ok(());
    }
    let reason = "the element contains text, so child elements cannot be added or removed";
    Err(DocumentError::layout(text, element.entry.start, reason))
}

/// Writes a new attribute or element on one line.
fn format_node(document: &str, node: &DocumentNode) -> Result<String, DocumentError> {
    if let Some(name) = node.name.strip_prefix('@') {
        return Ok(format!("{name}=\"{}\"", escape(document, &node.text, Some('"'))?));
    }
    let (mut tag, mut content) = (node.name.clone(), escape(document, &node.text, None)?);
    for child in &node.children {
        match child.kind {
            NodeKind::Element => content.push_str(&format_node(document, child)?),
            _ => tag = format!("{tag} {}", format_node(document, child)?),
        }
    }
    Ok(if content.is_empty() { format!("<{tag}/>") } else { format!("<{tag}>{content}</{}>", node.name) })
}

/// Escapes the text of an element, or of an attribute that is enclosed in `quote`.
fn escape(document: &str, value: &str, quote: Option<char>) -> Result<String, DocumentError> {
    let is_unicode = xml_encoding::is_unicode(document);
    let mut escaped = String::with_capacity(value.len());
    for c in value.chars() {
        match c {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' if quote == Some(c) => escaped.push_str("&quot;"),
            '\'' if quote == Some(c) => escaped.push_str("&apos;"),
            '\0'..='\u{8}' | '\u{b}' | '\u{c}' | '\u{e}'..='\u{1f}' | '\u{fffe}' | '\u{ffff}' => {
                return Err(DocumentError::Value("the value contains a control character, which XML does not allow"));
            }
            // Parsers normalize literal tabs and line breaks.
            _ if c.is_control() || !(c.is_ascii() || is_unicode) => escaped.push_str(&format!("&#{};", u32::from(c))),
            _ => escaped.push(c),
        }
    }
    Ok(escaped)
}
