//! Writes expanded YAML trees as text, and maps positions in that text back to the user's source files.
//!
//! The same input must give the same bytes in every release. Otherwise a nightly `baton apply` of unchanged files would
//! create a new group revision.

use std::collections::BTreeMap;

use baton_model::{
    diagnostic::{ConfigDiagnostic, code},
    yaml::{FILE_BYTES_MAX, SourcePosition, YamlContent, YamlEntry, YamlNode},
};
use serde_json::Value;

use super::{
    hooks::{SITE_OWNER, result_prefix},
    source::{ExpandResult, ExpansionError, SourceFiles, error},
    tree::{self, ExpansionSizeBudget},
    variables::ReferencedVariables,
};

/// A collection is written on one line if that takes at most this many characters.
const INLINE_WIDTH: usize = 100;

/// The plain files that a group file or runbook expands to.
#[derive(Debug)]
pub struct ExpandedFiles {
    /// The path and text of each file. The first one replaces the file that was expanded.
    pub files: Vec<(String, String)>,
    /// For each expanded file, maps the position of every key and value to its position in the source file.
    origins: Vec<BTreeMap<SourcePosition, SourcePosition>>,
    /// The variables that the group file sets.
    settings: Vec<YamlEntry>,
    start: SourcePosition,
    sources: SourceFiles,
}

impl ExpandedFiles {
    pub(super) fn new(start: SourcePosition) -> Self {
        Self { files: Vec::new(), origins: Vec::new(), settings: Vec::new(), start, sources: SourceFiles::default() }
    }

    pub(super) fn with_sources(self, sources: SourceFiles) -> Self {
        Self { sources, ..self }
    }

    /// Records the settings that the group file gives to its products.
    pub(super) fn record_settings(&mut self, variables: &[YamlEntry]) {
        self.settings = variables.to_vec();
    }

    pub(super) fn add_file(
        &mut self,
        path: &str,
        header: &str,
        root: &YamlNode,
        sources: &SourceFiles,
    ) -> ExpandResult<()> {
        ExpansionSizeBudget::default().charge(root, root.at)?;
        let mut writer = YamlWriter {
            text: String::new(),
            at: SourcePosition { line: 1, column: 1 },
            origins: BTreeMap::new(),
            sources,
        };
        header.lines().for_each(|line| writer.end_line(line));
        writer.write_block(root, 0, false);
        if writer.text.len() > FILE_BYTES_MAX {
            let message = format!("the expanded file is larger than {FILE_BYTES_MAX} bytes");
            return Err(error(root.at, code::LIMIT, message, "repeat fewer blocks and named values"));
        }
        self.files.push((path.to_owned(), writer.text));
        self.origins.push(writer.origins);
        Ok(())
    }

    /// The paths of the user's files that the expansion read.
    pub fn source_paths(&self) -> impl Iterator<Item = &str> {
        self.sources.user_paths()
    }

    /// Moves a diagnostic about one of [`Self::files`] to the user's file that caused it. Returns `None` for a
    /// diagnostic about any other file.
    pub fn locate(&self, diagnostic: &ConfigDiagnostic) -> Option<ConfigDiagnostic> {
        let index = self.files.iter().position(|(path, _)| *path == diagnostic.file)?;
        let ConfigDiagnostic { line, column, code, message, remedy, .. } = diagnostic.clone();
        let origin = self.origins[index].range(..=SourcePosition { line, column }).next_back();
        let at = origin.map_or(self.start, |(_, origin)| *origin);
        let written = self.files[index].1.lines().nth((line as usize).saturating_sub(1)).unwrap_or_default();
        let cause = self.likely_cause(&message, written).map(|setting| setting.node.at);
        let [message, remedy] = [message, remedy].map(|text| self.restore_source_terms(index, &text, at));
        Some(self.sources.diagnostic(ExpansionError { at, code, message, remedy }, cause))
    }

    /// Rewrites a message about an expanded file, so that it shows the line numbers and result names from the user's
    /// source file.
    fn restore_source_terms(&self, index: usize, text: &str, at: SourcePosition) -> String {
        let text = text.replace(&result_prefix(SITE_OWNER), "");
        let mut parts = text.split(" line ");
        let mut restored = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (number, rest) = part.split_at(part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len()));
            let Ok(line) = number.parse::<u32>() else {
                restored += &format!(" line {part}");
                continue;
            };
            let origin = self.origins[index].range(SourcePosition { line, column: 1 }..).next();
            restored += &match origin.filter(|_| index > 0 || self.files.len() == 1) {
                Some((_, origin)) => format!(" {}{rest}", self.sources.describe_line(*origin, at)),
                // The line number cannot be translated, because the message is about the group file but the line is in
                // one of its runbooks.
                None => format!(" line {line} of the expanded runbook{rest}"),
            };
        }
        restored
    }

    /// Finds the user's setting that probably caused an error inside a built-in product. Prefers a setting whose value
    /// is quoted in the error message. Otherwise picks a setting that the message or the failing line refers to.
    fn likely_cause(&self, message: &str, line: &str) -> Option<&YamlEntry> {
        let is_quoted = |raw: &str| ['`', '"'].iter().any(|quote| message.contains(&format!("{quote}{raw}{quote}")));
        let quoted =
            self.settings.iter().find(|setting| setting.node.scalar().is_some_and(|value| is_quoted(&value.raw)));
        quoted.or_else(|| {
            [message, line].into_iter().find_map(|text| {
                let mut reads = ReferencedVariables::default();
                reads.add(&tree::string(self.start, text));
                self.settings.iter().find(|setting| reads.of_group(&setting.key))
            })
        })
    }
}

/// Formats the original group file as a YAML comment. This preserves the user's text on the coordinators and in their
/// backups.
pub fn format_header(source: &str) -> String {
    let source = source.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let lines =
        source.lines().map(|line| format!("# | {}", line.replace(needs_escape, " ")).trim_end().to_owned() + "\n");
    format!("# Generated by baton from this group file:\n{}", lines.collect::<String>())
}

/// Whether a character may not appear in YAML text, or is a line break to some parsers.
fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

struct YamlWriter<'a> {
    text: String,
    /// The position of the next character.
    at: SourcePosition,
    origins: BTreeMap<SourcePosition, SourcePosition>,
    sources: &'a SourceFiles,
}

impl YamlWriter<'_> {
    fn push(&mut self, text: &str) {
        self.text.push_str(text);
        self.at.column += text.chars().count() as u32;
    }

    fn end_line(&mut self, text: &str) {
        self.text.push_str(text);
        self.text.push('\n');
        self.at = SourcePosition { line: self.at.line + 1, column: 1 };
    }

    fn indent_to(&mut self, indent: usize) {
        self.push(&" ".repeat((indent + 1).saturating_sub(self.at.column as usize)));
    }

    fn mark(&mut self, origin: SourcePosition) {
        self.origins.insert(self.at, origin);
    }

    /// Writes a mapping or list with one key or item per line. Each step gets a comment that says where it was defined.
    fn write_block(&mut self, node: &YamlNode, indent: usize, has_steps: bool) {
        match &node.content {
            YamlContent::Scalar(_) => self.write_value(node, indent, false),
            YamlContent::Map(entries) => {
                for entry in entries {
                    self.indent_to(indent);
                    self.mark(entry.at);
                    self.push(&format!("{}:", format_key(&entry.key)));
                    let has_steps =
                        entry.key == "together" || (indent == 0 && matches!(entry.key.as_str(), "steps" | "prechecks"));
                    if is_inline(&entry.node) && (!has_steps || entry.node.items().is_empty()) {
                        self.push(" ");
                        self.write_value(&entry.node, indent, false);
                    } else {
                        self.end_line("");
                        self.write_block(&entry.node, indent + 2, has_steps);
                    }
                }
            }
            YamlContent::List(items) => {
                for item in items {
                    self.indent_to(indent);
                    if has_steps {
                        self.end_line(&format!("# {}", self.sources.label(item.at)));
                        self.indent_to(indent);
                    }
                    self.mark(item.at);
                    self.push("- ");
                    self.write_value(item, indent + 2, has_steps && !item.entries().is_empty());
                }
            }
        }
    }

    /// Writes a value at the current position, and ends the line.
    fn write_value(&mut self, node: &YamlNode, indent: usize, as_block: bool) {
        if as_block || !is_inline(node) {
            return self.write_block(node, indent, false);
        }
        self.write_inline(node);
        self.end_line("");
    }

    fn write_inline(&mut self, node: &YamlNode) {
        self.mark(node.at);
        match &node.content {
            YamlContent::Scalar(scalar) => match &scalar.value {
                Value::Null => self.push("null"),
                // Keep an unquoted value unquoted, so that validation can still warn if YAML may misread it.
                Value::String(text) if scalar.plain && is_safe_unquoted(text) => self.push(text),
                Value::String(text) => self.push(&quote(text)),
                _ => self.push(&scalar.raw),
            },
            YamlContent::List(items) => {
                self.push("[");
                for (index, item) in items.iter().enumerate() {
                    self.push(if index == 0 { "" } else { ", " });
                    self.write_inline(item);
                }
                self.push("]");
            }
            YamlContent::Map(entries) => {
                self.push("{");
                for (index, entry) in entries.iter().enumerate() {
                    self.push(if index == 0 { " " } else { ", " });
                    self.mark(entry.at);
                    self.push(&format!("{}: ", format_key(&entry.key)));
                    self.write_inline(&entry.node);
                }
                self.push(if entries.is_empty() { "}" } else { " }" });
            }
        }
    }
}

fn is_inline(node: &YamlNode) -> bool {
    fn width(node: &YamlNode) -> usize {
        match &node.content {
            YamlContent::Scalar(scalar) => scalar.raw.len() + 2,
            YamlContent::List(items) => 2 + items.iter().map(|item| width(item) + 2).sum::<usize>(),
            YamlContent::Map(entries) => {
                2 + entries.iter().map(|entry| entry.key.len() + width(&entry.node) + 4).sum::<usize>()
            }
        }
    }
    node.scalar().is_some() || width(node) <= INLINE_WIDTH
}

fn is_safe_unquoted(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '_'))
        && !text.ends_with(' ')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || " _-./@=()'".contains(c))
}

fn format_key(key: &str) -> String {
    if is_safe_unquoted(key) { key.to_owned() } else { quote(key) }
}

fn quote(text: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        '\n' => "\\n".to_owned(),
        c if needs_escape(c) => format!("\\u{:04x}", u32::from(c)),
        c => c.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}
