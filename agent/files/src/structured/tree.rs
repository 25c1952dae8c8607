//! The tree that every format is parsed into, and the lookup of a key path in it.

use std::ops::Range;

use baton_model::action::file::{
    edit::EditedFileFormat,
    key_path::{KeyPath, KeyPathStep},
};

use super::{error::DocumentError, layout::line_number};

/// Maximum number of keys or lines that an error lists.
const LISTED_MAX: usize = 8;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum NodeKind {
    #[default]
    Mapping,
    List,
    /// An XML element. Its children are its attributes, followed by its child elements.
    Element,
    String,
    /// A number, a boolean, or another value that is compared as it is written.
    Literal,
    Null,
}

/// A key and its value, with their byte ranges in the text.
#[derive(Debug, Clone, Default)]
pub struct DocumentNode {
    /// The key. It is empty for a list item, and starts with `@` for an XML attribute.
    pub name: String,
    pub kind: NodeKind,
    /// The decoded value.
    pub text: String,
    pub children: Vec<DocumentNode>,
    /// From the start of the key to the end of the value.
    pub entry: Range<usize>,
    pub value: Range<usize>,
    /// YAML only: whether the node is in flow style, that is, in or inside brackets.
    pub is_flow: bool,
    /// Why neither this node nor anything below it can be edited.
    pub restriction: Option<&'static str>,
}

impl DocumentNode {
    pub fn new(kind: NodeKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into(), ..Self::default() }
    }

    pub fn child_elements(&self) -> impl DoubleEndedIterator<Item = &Self> {
        self.children.iter().filter(|child| child.kind == NodeKind::Element)
    }

    pub fn is_single_value(&self) -> bool {
        !matches!(self.kind, NodeKind::Mapping | NodeKind::List) && self.child_elements().next().is_none()
    }

    pub fn descendant(&self, indexes: &[usize]) -> &Self {
        indexes.iter().fold(self, |node, index| &node.children[*index])
    }

    pub fn descendant_mut(&mut self, indexes: &[usize]) -> &mut Self {
        indexes.iter().fold(self, |node, index| &mut node.children[*index])
    }

    /// Whether both trees have the same keys and values in the same order, wherever they are in the text.
    pub fn has_same_content(&self, other: &Self) -> bool {
        let is_indentation = |node: &Self| node.kind == NodeKind::Element && node.text.trim_ascii().is_empty();
        (&self.name, self.kind, self.children.len()) == (&other.name, other.kind, other.children.len())
            && (self.text == other.text || (is_indentation(self) && is_indentation(other)))
            && self.children.iter().zip(&other.children).all(|(one, other)| one.has_same_content(other))
    }

    pub fn check_editable(&self, text: &str) -> Result<(), DocumentError> {
        self.restriction.map_or(Ok(()), |reason| Err(DocumentError::layout(text, self.entry.start, reason)))
    }

    pub fn check_subtree_editable(&self, text: &str) -> Result<(), DocumentError> {
        self.check_editable(text)?;
        self.children.iter().try_for_each(|child| child.check_subtree_editable(text))
    }

    /// Follows the path as far as it exists. Returns the index of the child that each step selects.
    pub fn locate(&self, path: &KeyPath, format: EditedFileFormat, text: &str) -> Result<Vec<usize>, DocumentError> {
        let (mut node, mut indexes) = (self, Vec::new());
        node.check_editable(text)?;
        for step in &path.steps {
            match node.select(step, format, text)?.as_slice() {
                [] => break,
                [index] => {
                    indexes.push(*index);
                    node = &node.children[*index];
                    node.check_editable(text)?;
                }
                several => {
                    let line = |index: &usize| line_number(text, node.children[*index].entry.start);
                    let lines = several.iter().take(LISTED_MAX).map(line).collect();
                    return Err(DocumentError::Ambiguous { step: step.source.clone(), lines });
                }
            }
        }
        Ok(indexes)
    }

    /// Returns the indexes of all children that match the step.
    fn select(&self, step: &KeyPathStep, format: EditedFileFormat, text: &str) -> Result<Vec<usize>, DocumentError> {
        let refuse = |reason| Err(DocumentError::layout(text, self.entry.start, reason));
        match self.kind {
            NodeKind::Null => Ok(Vec::new()),
            NodeKind::String | NodeKind::Literal => refuse("the key path continues below a single value"),
            NodeKind::List => match step.name.parse::<usize>() {
                Ok(index) => Ok(Vec::from_iter((index < self.children.len()).then_some(index))),
                Err(_) => refuse("the value is a list, so the key path needs an index such as 0"),
            },
            NodeKind::Mapping | NodeKind::Element => {
                let matching = (0..self.children.len()).filter(|index| self.children[*index].matches(step, format));
                let found: Vec<usize> = match step.position {
                    Some(position) => matching.skip(position - 1).take(1).collect(),
                    None => matching.collect(),
                };
                if found.is_empty() && self.has_merge_key(format) {
                    return refuse("the mapping may inherit the key through a merge key (<<)");
                }
                if found.is_empty() && format == EditedFileFormat::Ini {
                    let is_prefix = |name: &str| name.trim_end().eq_ignore_ascii_case(&step.name);
                    let mut keys = self.children.iter().filter(|child| child.is_single_value());
                    if let Some(key) =
                        keys.find(|key| key.name.split_once(':').is_some_and(|(name, _)| is_prefix(name)))
                    {
                        let reason = "some programs end the key at the colon, and others at the equals sign";
                        return Err(DocumentError::layout(text, key.entry.start, reason));
                    }
                }
                Ok(found)
            }
        }
    }

    pub fn has_merge_key(&self, format: EditedFileFormat) -> bool {
        format == EditedFileFormat::Yaml && self.children.iter().any(|child| child.name == "<<")
    }

    fn matches(&self, step: &KeyPathStep, format: EditedFileFormat) -> bool {
        // Most programs ignore case in INI files, and would see `Host` and `host` as duplicates. MySQL also
        // treats `read-only` as `read_only`.
        let has_name = match format {
            EditedFileFormat::Ini => self.name.replace('-', "_").eq_ignore_ascii_case(&step.name.replace('-', "_")),
            _ => self.name == step.name,
        };
        let passes = |(name, value): &(String, String)| {
            let has_value = |child: &Self| child.text == *value || child.text.trim_ascii() == value;
            self.children.iter().any(|child| child.name == *name && has_value(child))
        };
        has_name && step.filters.iter().all(passes)
    }

    /// Describes what the node contains, to help with a misspelt key path.
    pub fn describe_children(&self) -> String {
        if self.kind == NodeKind::List {
            return format!("it is a list of {} item(s)", self.children.len());
        }
        let mut names: Vec<&str> = self.children.iter().map(|child| child.name.as_str()).collect();
        names.dedup();
        match names.len() {
            0 => "it is empty".to_owned(),
            1..=LISTED_MAX => format!("it has {}", names.join(", ")),
            count => format!("it has {} and {} more", names[..LISTED_MAX].join(", "), count - LISTED_MAX),
        }
    }
}
