//! Builds the tree of a YAML document with the exact byte range of each entry.
//!
//! The parser's spans count characters, may include a trailing comment, and say nothing about colons, dashes and empty
//! values. This module finds those in the text.

use std::ops::Range;

use baton_model::action::file::key_path::KEY_PATH_STEPS_MAX;
use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

use super::{COMMENTS, may_have_other_type};
use crate::structured::{
    brackets::comma_after,
    error::DocumentError,
    layout::{BLANKS, LINE_BREAKS, line_end, skip_blanks},
    tree::{DocumentNode, NodeKind},
};

const ANCHOR: &str = "the value has an anchor (&), so a change would also affect its aliases";
const ALIAS: &str = "the value is an alias (*) of another value";
const TAG: &str = "the value has a tag (!), which determines how it is read";
const UNUSUAL_KEY: &str = "the mapping has an entry that is not of the form \"key: value\"";

type SpannedEvent<'a> = (Event<'a>, Range<usize>);

pub fn parse(text: &str) -> Result<DocumentNode, DocumentError> {
    let offsets = text.char_indices().map(|(at, _)| at).collect();
    let mut reader = YamlTreeReader { text, offsets, parser: Parser::new_from_str(text) };
    let mut root = None;
    loop {
        match reader.next_event()? {
            (Event::DocumentStart(_), span) if root.is_some() => {
                return Err(DocumentError::layout(text, span.start, "a second YAML document begins"));
            }
            (Event::DocumentStart(_), _) => {
                let event = reader.next_event()?;
                root = Some(reader.read_node(event, 0, false, 0)?);
            }
            // A file without content counts as an empty mapping.
            (Event::StreamEnd, _) => return Ok(root.filter(|root| !root.value.is_empty()).unwrap_or_default()),
            _ => {}
        }
    }
}

struct YamlTreeReader<'a> {
    text: &'a str,
    /// The byte offset of each character.
    offsets: Vec<usize>,
    parser: Parser<'a, StrInput<'a>>,
}

impl<'a> YamlTreeReader<'a> {
    fn next_event(&mut self) -> Result<SpannedEvent<'a>, DocumentError> {
        let next = self.parser.next_event().ok_or_else(|| DocumentError::Syntax("it ends too early".to_owned()))?;
        let (event, span) =
            next.map_err(|error| DocumentError::Syntax(format!("{} at line {}", error.info(), error.marker().line())))?;
        let offset = |index: usize| self.offsets.get(index).copied().unwrap_or(self.text.len());
        Ok((event, offset(span.start.index())..offset(span.end.index())))
    }

    /// Reads the node that begins with `event`. `after` is the end of the colon, dash or entry before it.
    fn read_node(
        &mut self,
        (event, span): SpannedEvent<'a>,
        after: usize,
        is_flow: bool,
        depth: usize,
    ) -> Result<DocumentNode, DocumentError> {
        if depth > KEY_PATH_STEPS_MAX {
            return Err(DocumentError::too_deep(self.text, span.start));
        }
        let (node, restriction) = match event {
            Event::Scalar(value, style, anchor, tag) => {
                let restriction = (anchor > 0).then_some(ANCHOR).or(tag.map(|_| TAG));
                let is_empty = value.is_empty() && style == ScalarStyle::Plain && restriction.is_none();
                let range = if is_empty { after..after } else { self.scalar_range(style, span, after) };
                (DocumentNode { is_flow, ..self.scalar_node(&value, style, range) }, restriction)
            }
            Event::SequenceStart(anchor, _) => {
                (self.read_collection(NodeKind::List, span, after, is_flow, depth)?, (anchor > 0).then_some(ANCHOR))
            }
            Event::MappingStart(anchor, _) => {
                (self.read_collection(NodeKind::Mapping, span, after, is_flow, depth)?, (anchor > 0).then_some(ANCHOR))
            }
            Event::Alias(anchor) => {
                (DocumentNode { value: span, ..DocumentNode::new(NodeKind::Literal, anchor.to_string()) }, Some(ALIAS))
            }
            _ => return Err(DocumentError::Syntax("a value is missing".to_owned())),
        };
        Ok(DocumentNode { entry: node.value.clone(), restriction: restriction.or(node.restriction), ..node })
    }

    fn scalar_node(&self, value: &str, style: ScalarStyle, range: Range<usize>) -> DocumentNode {
        let node = match style {
            ScalarStyle::Plain if matches!(value, "" | "~" | "null" | "Null" | "NULL") => {
                DocumentNode::new(NodeKind::Null, value)
            }
            ScalarStyle::Plain if may_have_other_type(value) => DocumentNode::new(NodeKind::Literal, value),
            // If a block scalar ends the file without a final newline, this parser adds one to the value and most
            // others do not. Follow those, so that an edit that would change the value for them fails verification.
            ScalarStyle::Literal | ScalarStyle::Folded if !self.text[range.end..].contains(LINE_BREAKS) => {
                DocumentNode::new(NodeKind::String, value.strip_suffix('\n').unwrap_or(value))
            }
            _ => DocumentNode::new(NodeKind::String, value),
        };
        DocumentNode { value: range, ..node }
    }

    fn scalar_range(&self, style: ScalarStyle, span: Range<usize>, after: usize) -> Range<usize> {
        match style {
            ScalarStyle::Plain => span,
            ScalarStyle::SingleQuoted | ScalarStyle::DoubleQuoted => {
                span.start..quoted_end(self.text, self.skip_properties(span.start)).unwrap_or(span.end)
            }
            ScalarStyle::Literal | ScalarStyle::Folded => {
                let header = COMMENTS.skip(self.text, after);
                let content_end = self.text[..span.end].trim_ascii_end().len();
                header..line_end(self.text, content_end.max(header))
            }
        }
    }

    fn read_collection(
        &mut self,
        kind: NodeKind,
        span: Range<usize>,
        after: usize,
        is_inside_flow: bool,
        depth: usize,
    ) -> Result<DocumentNode, DocumentError> {
        let open = self.skip_properties(span.start);
        let bracket = if kind == NodeKind::List { '[' } else { '{' };
        let has_brackets = open < span.end && self.text[open..].starts_with(bracket);
        let mut node = DocumentNode { kind, is_flow: is_inside_flow || has_brackets, ..DocumentNode::default() };
        // This is a single pair in a flow sequence: `[key: value]`.
        node.restriction = (node.is_flow && !has_brackets).then_some(UNUSUAL_KEY);
        let mut end = if has_brackets { open + 1 } else { after };
        loop {
            let event = self.next_event()?;
            let child = match event.0 {
                Event::SequenceEnd | Event::MappingEnd => break,
                _ if kind == NodeKind::Mapping => {
                    let (child, is_regular) = self.read_entry(event, end, node.is_flow, depth + 1)?;
                    node.restriction = node.restriction.or((!is_regular).then_some(UNUSUAL_KEY));
                    child
                }
                _ if node.is_flow => self.read_node(event, end, true, depth + 1)?,
                _ => {
                    let dash = self.find_dash(end)?;
                    let item = self.read_node(event, dash + 1, false, depth + 1)?;
                    DocumentNode { entry: dash..item.value.end, ..item }
                }
            };
            end = end.max(child.entry.end);
            node.children.push(child);
        }
        node.value = if has_brackets {
            let close = COMMENTS.skip(self.text, comma_after(self.text, COMMENTS, end).map_or(end, |comma| comma + 1));
            open..close + usize::from(self.text[close..].starts_with([']', '}']))
        } else {
            node.children.first().map_or(end, |first| first.entry.start)..end
        };
        Ok(node)
    }

    /// Reads a key and its value. Also returns whether they have the form `key: value`.
    fn read_entry(
        &mut self,
        event: SpannedEvent<'a>,
        after: usize,
        is_flow: bool,
        depth: usize,
    ) -> Result<(DocumentNode, bool), DocumentError> {
        let key = self.read_node(event, after, is_flow, depth)?;
        let colon = skip_blanks(self.text, key.value.end);
        let has_colon = self.text[colon..].starts_with(':');
        let is_explicit = self.text[..key.value.start].trim_end_matches(BLANKS).ends_with('?');
        let is_regular =
            has_colon && !is_explicit && key.is_single_value() && key.restriction.is_none() && !key.value.is_empty();
        let event = self.next_event()?;
        let value = self.read_node(event, if has_colon { colon + 1 } else { key.value.end }, is_flow, depth)?;
        Ok((DocumentNode { name: key.text, entry: key.value.start..value.value.end, ..value }, is_regular))
    }

    /// Skips the anchor and the tag at the start of a node.
    fn skip_properties(&self, mut at: usize) -> usize {
        while self.text[at..].starts_with(['&', '!']) {
            at = COMMENTS.skip(self.text, self.word_end(at));
        }
        at
    }

    /// Finds the dash that begins the next item of a block sequence.
    fn find_dash(&self, after: usize) -> Result<usize, DocumentError> {
        let mut at = COMMENTS.skip(self.text, after);
        while at < self.text.len() {
            if &self.text[at..self.word_end(at)] == "-" {
                return Ok(at);
            }
            at = COMMENTS.skip(self.text, self.word_end(at));
        }
        Err(DocumentError::layout(self.text, after, "the layout of the list is not supported"))
    }

    fn word_end(&self, at: usize) -> usize {
        self.text[at..].find(|c: char| c.is_ascii_whitespace()).map_or(self.text.len(), |length| at + length)
    }
}

/// The end of the quoted scalar that starts at `start`.
fn quoted_end(text: &str, start: usize) -> Option<usize> {
    let bytes = text.as_bytes();
    let quote = *bytes.get(start).filter(|quote| matches!(quote, b'"' | b'\''))?;
    let mut at = start + 1;
    loop {
        match (quote, *bytes.get(at)?) {
            (b'"', b'\\') => at += 2,
            (b'\'', b'\'') if bytes.get(at + 1) == Some(&b'\'') => at += 2,
            (_, byte) if byte == quote => return Some(at + 1),
            _ => at += 1,
        }
    }
}
