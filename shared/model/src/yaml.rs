//! A strict YAML tree with source positions.
//!
//! Diagnostics need a line and column, which typed deserialization loses. Only an unambiguous subset of YAML is
//! accepted: one document, with no anchors, aliases, tags or duplicate keys. `yes`, `no`, `on`, `off` and `0640` are
//! strings. File size, nesting depth and value count are limited.

use saphyr_parser::{Event, Parser, ScalarStyle, Span};
use serde_json::{Number, Value};

use crate::diagnostic::{ConfigDiagnostic, sort_and_limit};

mod syntax_error;

/// Maximum file size in bytes.
pub const FILE_BYTES_MAX: usize = 512 * 1024;
/// Maximum nesting depth.
pub const DEPTH_MAX: usize = 32;
/// Maximum number of values in one file.
pub const NODES_MAX: usize = 20_000;

/// A 1-based position in a file. Columns count characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourcePosition {
    pub line: u32,
    pub column: u32,
}

/// A YAML value and its source position.
#[derive(Debug, Clone, PartialEq)]
pub struct YamlNode {
    pub at: SourcePosition,
    pub content: YamlContent,
}

#[derive(Debug, Clone, PartialEq)]
pub enum YamlContent {
    Scalar(YamlScalar),
    List(Vec<YamlNode>),
    /// Entries in file order, with unique keys.
    Map(Vec<YamlEntry>),
}

/// A key-value pair of a mapping.
#[derive(Debug, Clone, PartialEq)]
pub struct YamlEntry {
    pub key: String,
    /// The position of the key.
    pub at: SourcePosition,
    pub node: YamlNode,
}

/// A value that is neither a list nor a mapping.
#[derive(Debug, Clone, PartialEq)]
pub struct YamlScalar {
    /// The source text without quotes.
    pub raw: String,
    /// Whether the scalar was unquoted.
    pub plain: bool,
    /// The parsed value: null, boolean, number or string.
    pub value: Value,
}

impl YamlScalar {
    /// Whether this is an unquoted `yes`, `no`, `on` or `off`: a string here, but a boolean in other YAML parsers.
    pub fn is_ambiguous(&self) -> bool {
        self.plain && matches!(self.raw.to_ascii_lowercase().as_str(), "yes" | "no" | "on" | "off" | "y" | "n")
    }
}

impl YamlEntry {
    pub fn with_node(&self, node: YamlNode) -> Self {
        Self { key: self.key.clone(), at: self.at, node }
    }
}

impl YamlNode {
    pub fn scalar(&self) -> Option<&YamlScalar> {
        match &self.content {
            YamlContent::Scalar(scalar) => Some(scalar),
            YamlContent::List(_) | YamlContent::Map(_) => None,
        }
    }
    /// The value if it is a string, quoted or not.
    pub fn text(&self) -> Option<&str> {
        self.scalar().and_then(|scalar| scalar.value.as_str())
    }
    pub fn is_null(&self) -> bool {
        self.scalar().is_some_and(|scalar| scalar.value.is_null())
    }
    /// The entries of a mapping; none for anything else.
    pub fn entries(&self) -> &[YamlEntry] {
        match &self.content {
            YamlContent::Map(entries) => entries,
            YamlContent::Scalar(_) | YamlContent::List(_) => &[],
        }
    }
    /// The items of a list; none for anything else.
    pub fn items(&self) -> &[YamlNode] {
        match &self.content {
            YamlContent::List(items) => items,
            YamlContent::Scalar(_) | YamlContent::Map(_) => &[],
        }
    }
    pub fn entry(&self, key: &str) -> Option<&YamlEntry> {
        self.entries().iter().find(|entry| entry.key == key)
    }
    pub fn get(&self, key: &str) -> Option<&YamlNode> {
        self.entry(key).map(|entry| &entry.node)
    }
    /// The entries of the mapping under `key`; none if the key is missing or holds anything else.
    pub fn entries_under(&self, key: &str) -> &[YamlEntry] {
        self.get(key).map_or(&[][..], YamlNode::entries)
    }
    /// Converts the YAML tree to JSON, dropping the source positions.
    pub fn to_json(&self) -> Value {
        match &self.content {
            YamlContent::Scalar(scalar) => scalar.value.clone(),
            YamlContent::List(items) => Value::Array(items.iter().map(YamlNode::to_json).collect()),
            YamlContent::Map(entries) => {
                Value::Object(entries.iter().map(|entry| (entry.key.clone(), entry.node.to_json())).collect())
            }
        }
    }
}

/// Parses one YAML document. Reports every duplicate key, anchor and tag, but stops at the first syntax error.
pub fn parse(file: &str, text: &str) -> Result<YamlNode, Vec<ConfigDiagnostic>> {
    let mut builder = YamlTreeBuilder { file, open: Vec::new(), root: None, nodes: 0, faults: Vec::new() };
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.len() > FILE_BYTES_MAX {
        let message = format!("the file is too large ({} bytes)", text.len());
        let start = SourcePosition { line: 1, column: 1 };
        builder.report_error(start, btn::LIMIT_EXCEEDED, message, format!("the limit is {FILE_BYTES_MAX} bytes"));
        return Err(builder.faults);
    }
    for event in Parser::new_from_str(text) {
        let (event, span) = match event {
            Ok(event) => event,
            Err(error) => {
                builder.faults.push(syntax_error::explain_syntax_error(file, text, &error));
                break;
            }
        };
        if builder.handle_event(event, span).is_break() {
            break;
        }
    }
    if builder.faults.is_empty() {
        if let Some(root) = builder.root.take() {
            return Ok(root);
        }
        let start = SourcePosition { line: 1, column: 1 };
        builder.report_error(start, btn::NO_KIND, "the file is empty", crate::lint::FILE_KIND_REMEDY);
    }
    Err(sort_and_limit(builder.faults))
}

/// A list or mapping that is still being parsed.
struct UnfinishedYamlCollection {
    at: SourcePosition,
    content: YamlContent,
    /// In a mapping, the key that has been read and is waiting for its value.
    key: Option<(String, SourcePosition)>,
    /// Whether the next value belongs to a duplicate key and must be discarded.
    dropped: bool,
}

struct YamlTreeBuilder<'a> {
    file: &'a str,
    open: Vec<UnfinishedYamlCollection>,
    root: Option<YamlNode>,
    nodes: usize,
    faults: Vec<ConfigDiagnostic>,
}

type YamlParserControlFlow = std::ops::ControlFlow<()>;

impl YamlTreeBuilder<'_> {
    fn report_error(
        &mut self,
        at: SourcePosition,
        code: &'static str,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.faults.push(ConfigDiagnostic::new(self.file, at, code, message.into(), remedy));
    }

    fn handle_event(&mut self, event: Event<'_>, span: Span) -> YamlParserControlFlow {
        let at = position(&span);
        match event {
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentEnd => {}
            Event::DocumentStart(_) => {
                if self.root.is_some() {
                    let remedy = "put each group or runbook in its own file";
                    self.report_error(
                        at,
                        btn::INVALID_YAML,
                        "multiple YAML documents (---) in one file are not supported",
                        remedy,
                    );
                    return YamlParserControlFlow::Break(());
                }
            }
            Event::Alias(_) => {
                self.report_error(
                    at,
                    btn::INVALID_YAML,
                    "YAML aliases (*name) are not supported",
                    "write the value out in full",
                );
                self.attach_node(YamlNode { at, content: YamlContent::Scalar(null()) });
            }
            Event::Scalar(text, style, anchor, tag) => {
                self.reject_anchor_and_tag(at, anchor, tag.is_some());
                let scalar = scalar(text.into_owned(), style == ScalarStyle::Plain);
                if self.nodes >= NODES_MAX {
                    self.report_error(
                        at,
                        btn::LIMIT_EXCEEDED,
                        format!("the file has more than {NODES_MAX} values"),
                        "split it",
                    );
                    return YamlParserControlFlow::Break(());
                }
                self.attach_node(YamlNode { at, content: YamlContent::Scalar(scalar) });
            }
            Event::SequenceStart(anchor, tag) => {
                return self.begin_collection(at, anchor, tag.is_some(), YamlContent::List(Vec::new()));
            }
            Event::MappingStart(anchor, tag) => {
                return self.begin_collection(at, anchor, tag.is_some(), YamlContent::Map(Vec::new()));
            }
            Event::SequenceEnd | Event::MappingEnd => {
                if let Some(open) = self.open.pop() {
                    self.attach_node(YamlNode { at: open.at, content: open.content });
                }
            }
        }
        YamlParserControlFlow::Continue(())
    }

    fn reject_anchor_and_tag(&mut self, at: SourcePosition, anchor: usize, tagged: bool) {
        if anchor != 0 {
            self.report_error(
                at,
                btn::INVALID_YAML,
                "YAML anchors (&name) are not supported",
                "remove it, or quote the value if it starts with &",
            );
        }
        if tagged {
            self.report_error(
                at,
                btn::INVALID_YAML,
                "YAML tags (!name) are not supported",
                "remove it, or quote the value if it starts with !",
            );
        }
    }

    fn begin_collection(
        &mut self,
        at: SourcePosition,
        anchor: usize,
        tagged: bool,
        content: YamlContent,
    ) -> YamlParserControlFlow {
        self.reject_anchor_and_tag(at, anchor, tagged);
        if self.open.len() >= DEPTH_MAX {
            self.report_error(
                at,
                btn::LIMIT_EXCEEDED,
                format!("values are nested more than {DEPTH_MAX} levels deep"),
                "reduce the nesting",
            );
            return YamlParserControlFlow::Break(());
        }
        self.open.push(UnfinishedYamlCollection { at, content, key: None, dropped: false });
        YamlParserControlFlow::Continue(())
    }

    /// Adds a finished node to its parent collection, or makes it the root.
    fn attach_node(&mut self, node: YamlNode) {
        self.nodes += 1;
        let Some(open) = self.open.last_mut() else {
            self.root = Some(node);
            return;
        };
        match (&mut open.content, open.key.take()) {
            (YamlContent::List(items), _) => items.push(node),
            (YamlContent::Map(entries), Some((key, at))) => {
                // Keep the first value. The duplicate key has already been reported.
                if !std::mem::take(&mut open.dropped) {
                    entries.push(YamlEntry { key, at, node });
                }
            }
            (YamlContent::Map(entries), None) => {
                let at = node.at;
                let key = match &node.content {
                    YamlContent::Scalar(scalar) => Some(scalar.raw.clone()),
                    YamlContent::List(_) | YamlContent::Map(_) => None,
                };
                let before =
                    key.as_ref().and_then(|key| entries.iter().find(|entry| entry.key == *key)).map(|entry| entry.at);
                open.dropped = before.is_some();
                open.key = Some((key.clone().unwrap_or_default(), at));
                if let Some(before) = before {
                    let message = format!("duplicate key {:?}", key.unwrap_or_default());
                    self.report_error(
                        at,
                        btn::DUPLICATE_KEY,
                        message,
                        format!("the key is first defined on line {}; keep only one", before.line),
                    );
                } else if key.is_none() {
                    let remedy =
                        "write a variable as \"${vars.name}\", in quotes, and quote any string that starts with { or [";
                    self.report_error(
                        at,
                        btn::INVALID_YAML,
                        "found a list or mapping where a key or scalar value is expected",
                        remedy,
                    );
                }
            }
            (YamlContent::Scalar(_), _) => unreachable!("only lists and mappings are opened"),
        }
    }
}

fn position(span: &Span) -> SourcePosition {
    let number = |value: usize| u32::try_from(value).unwrap_or(u32::MAX);
    SourcePosition { line: number(span.start.line().max(1)), column: number(span.start.col() + 1) }
}

fn null() -> YamlScalar {
    YamlScalar { raw: String::new(), plain: true, value: Value::Null }
}

/// Builds a scalar. Numbers are decimal; a number with a leading zero is a string, because YAML parsers disagree about
/// it.
fn scalar(raw: String, plain: bool) -> YamlScalar {
    let value = if plain { parse_plain_value(&raw) } else { Value::String(raw.clone()) };
    YamlScalar { raw, plain, value }
}

fn parse_plain_value(raw: &str) -> Value {
    match raw {
        "" | "~" | "null" | "Null" | "NULL" => return Value::Null,
        "true" | "True" | "TRUE" => return Value::Bool(true),
        "false" | "False" | "FALSE" => return Value::Bool(false),
        _ => {}
    }
    let digits = raw.strip_prefix(['-', '+']).unwrap_or(raw);
    let begins_with_digit = digits.starts_with(|c: char| c.is_ascii_digit());
    let leading_zero = digits.len() > 1 && digits.starts_with('0') && !digits.starts_with("0.");
    if begins_with_digit && !leading_zero {
        let unsigned = raw.strip_prefix('+').unwrap_or(raw);
        if let Ok(number) = unsigned.parse::<i64>() {
            return Value::from(number);
        }
        if let Ok(number) = unsigned.parse::<u64>() {
            return Value::from(number);
        }
        let float = digits.contains('.') || digits.contains(['e', 'E']);
        if float && let Some(number) = unsigned.parse::<f64>().ok().and_then(Number::from_f64) {
            return Value::Number(number);
        }
    }
    Value::String(raw.to_owned())
}
