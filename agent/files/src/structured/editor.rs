//! Sets, adds and removes keys in a parsed document, and verifies each change by parsing the result.

use baton_model::action::file::{
    edit::EditedFileFormat,
    key_path::{KeyPath, KeyPathStep},
};

use super::{
    error::DocumentError,
    ini::IniSyntax,
    json::JsonSyntax,
    layout::{Splice, apply_splices},
    tree::{DocumentNode, NodeKind},
    xml::XmlSyntax,
    yaml::YamlSyntax,
};

/// A value to write, with secrets substituted.
#[derive(Clone, Copy)]
pub struct NewValue<'a> {
    pub text: &'a str,
    /// False for a number or a boolean.
    pub is_string: bool,
}

/// How one file format is parsed and written.
pub trait DocumentSyntax {
    fn parse(&self, text: &str) -> Result<DocumentNode, DocumentError>;

    /// The node that `parse` returns for the value once it has replaced `old`.
    fn value_node(&self, _old: Option<&DocumentNode>, value: NewValue<'_>) -> DocumentNode {
        DocumentNode::new(if value.is_string { NodeKind::String } else { NodeKind::Literal }, value.text)
    }

    /// Replaces a single value. `new` has children only if `old` is null.
    fn replace(&self, text: &str, old: &DocumentNode, new: &DocumentNode) -> Result<Vec<Splice>, DocumentError>;

    /// The position that a new child gets among the children of `parent`.
    fn insertion_index(&self, parent: &DocumentNode, _new: &DocumentNode) -> usize {
        parent.children.len()
    }

    fn insert(&self, text: &str, parent: &DocumentNode, new: &DocumentNode) -> Result<Vec<Splice>, DocumentError>;

    fn remove(&self, text: &str, parent: &DocumentNode, index: usize) -> Result<Vec<Splice>, DocumentError>;
}

/// A document's text and its tree.
pub struct DocumentEditor {
    format: EditedFileFormat,
    syntax: &'static dyn DocumentSyntax,
    text: String,
    root: DocumentNode,
}

impl DocumentEditor {
    pub fn parse(format: EditedFileFormat, text: String) -> Result<Self, DocumentError> {
        // The YAML parser would take a NUL for the end of the file.
        if text.contains('\0') {
            return Err(DocumentError::Syntax("it contains NUL characters".to_owned()));
        }
        let syntax: &'static dyn DocumentSyntax = match format {
            EditedFileFormat::Json => &JsonSyntax,
            EditedFileFormat::Yaml => &YamlSyntax,
            EditedFileFormat::Xml => &XmlSyntax,
            EditedFileFormat::Ini => &IniSyntax,
        };
        Ok(Self { format, syntax, root: syntax.parse(&text)?, text })
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn root(&self) -> &DocumentNode {
        &self.root
    }

    /// The node at the path, if there is exactly one and it can be edited.
    pub fn find(&self, path: &KeyPath) -> Option<&DocumentNode> {
        let indexes = self.locate(path).ok().filter(|indexes| indexes.len() == path.steps.len())?;
        Some(self.root.descendant(&indexes))
    }

    /// Returns whether the text changed.
    pub fn set(&mut self, path: &KeyPath, value: NewValue<'_>, create: bool) -> Result<bool, DocumentError> {
        let indexes = self.locate(path)?;
        if indexes.len() < path.steps.len() {
            return self.add(path, &indexes, value, create).map(|()| true);
        }
        let old = self.root.descendant(&indexes);
        if !old.is_single_value() {
            let reason = "the key has other keys or items below it, and only a single value can be set";
            return Err(DocumentError::layout(&self.text, old.entry.start, reason));
        }
        if self.has_value(old, value) {
            return Ok(false);
        }
        let new = self.syntax.value_node(Some(old), value);
        let splices = self.syntax.replace(&self.text, old, &new)?;
        self.commit(splices, &indexes, |node| {
            node.text = new.text;
            if node.kind != NodeKind::Element {
                node.kind = new.kind;
            }
        })?;
        Ok(true)
    }

    /// Returns whether the key existed.
    pub fn unset(&mut self, path: &KeyPath) -> Result<bool, DocumentError> {
        let indexes = self.locate(path)?;
        let (Some((index, above)), Some(step)) = (indexes.split_last(), path.steps.last()) else { return Ok(false) };
        if indexes.len() < path.steps.len() {
            return Ok(false);
        }
        let parent = self.root.descendant(above);
        let node = &parent.children[*index];
        let refuse = |reason| Err(DocumentError::layout(&self.text, node.entry.start, reason));
        if parent.kind == NodeKind::List || step.position.is_some() {
            return refuse("an item cannot be removed by position, because a repeated step would remove the next one");
        }
        if parent.has_merge_key(self.format) {
            return refuse("the mapping may also inherit the key through a merge key (<<)");
        }
        node.check_subtree_editable(&self.text)?;
        let splices = self.syntax.remove(&self.text, parent, *index)?;
        self.commit(splices, above, |parent| drop(parent.children.remove(*index)))?;
        Ok(true)
    }

    /// Checks that setting the value again would change nothing.
    pub fn verify_set(&self, path: &KeyPath, value: NewValue<'_>) -> Result<(), DocumentError> {
        match self.find(path) {
            Some(node) if node.is_single_value() && self.has_value(node, value) => Ok(()),
            _ => Err(DocumentError::Verification(
                "after the step, this key path would not lead to the new value; the step sets the key twice, or \
                 changes a value that a filter depends on",
            )),
        }
    }

    /// Checks that removing the key again would change nothing.
    pub fn verify_unset(&self, path: &KeyPath) -> Result<(), DocumentError> {
        match self.locate(path) {
            Ok(indexes) if indexes.len() < path.steps.len() => Ok(()),
            _ => Err(DocumentError::Verification("another edit of the step would add this key again")),
        }
    }

    fn locate(&self, path: &KeyPath) -> Result<Vec<usize>, DocumentError> {
        self.root.locate(path, self.format, &self.text)
    }

    fn has_value(&self, node: &DocumentNode, value: NewValue<'_>) -> bool {
        let new = self.syntax.value_node(Some(node), value);
        node.text == new.text && (node.kind == new.kind || node.kind == NodeKind::Element)
    }

    /// Adds the part of the path that is missing below the node at `indexes`.
    fn add(
        &mut self,
        path: &KeyPath,
        indexes: &[usize],
        value: NewValue<'_>,
        create: bool,
    ) -> Result<(), DocumentError> {
        let parent = self.root.descendant(indexes);
        let (existing, missing) = path.steps.split_at(indexes.len());
        let is_second_root = self.format == EditedFileFormat::Xml && existing.is_empty();
        let leaves_gap = parent.kind == NodeKind::List && missing[0].name != parent.children.len().to_string();
        let can_create = !is_second_root && !leaves_gap && missing.iter().all(|step| step.position.is_none());
        if !(create && can_create) {
            let place = match existing {
                [] => "the file".to_owned(),
                steps => KeyPath { steps: steps.to_vec() }.to_string(),
            };
            let reason = format!("{place} has no {:?} ({})", missing[0].source, parent.describe_children());
            return Err(DocumentError::Missing { reason, can_create });
        }
        let leaf = self.syntax.value_node(None, value);
        if parent.kind == NodeKind::Null {
            let new = self.wrap(&missing[0], self.build(missing, leaf));
            let splices = self.syntax.replace(&self.text, parent, &new)?;
            return self.commit(splices, indexes, |node| *node = DocumentNode { name: node.name.clone(), ..new });
        }
        let mut new = self.build(missing, leaf);
        if parent.kind == NodeKind::List {
            new.name.clear();
        }
        let index = self.syntax.insertion_index(parent, &new);
        let splices = self.syntax.insert(&self.text, parent, &new)?;
        self.commit(splices, indexes, |parent| parent.children.insert(index, new))
    }

    /// Builds the node for the first of `steps`, with the other steps and then the value below it.
    fn build(&self, steps: &[KeyPathStep], leaf: DocumentNode) -> DocumentNode {
        let mut node = match steps.get(1) {
            Some(next) => self.wrap(next, self.build(&steps[1..], leaf)),
            None => leaf,
        };
        node.name.clone_from(&steps[0].name);
        if self.format == EditedFileFormat::Xml {
            let kind = |name: &str| if name.starts_with('@') { NodeKind::String } else { NodeKind::Element };
            // A new element gets the values of its filters, so that the key path finds it.
            let filters = steps[0]
                .filters
                .iter()
                .map(|(name, value)| DocumentNode { name: name.clone(), ..DocumentNode::new(kind(name), value) });
            node.kind = kind(&node.name);
            node.children = filters.chain(node.children).collect();
            node.children.sort_by_key(|child| child.kind == NodeKind::Element);
        }
        node
    }

    /// Builds the mapping or list in which `step` selects `child`.
    fn wrap(&self, step: &KeyPathStep, mut child: DocumentNode) -> DocumentNode {
        let is_list = step.name == "0" && self.format != EditedFileFormat::Ini;
        if is_list {
            child.name.clear();
        }
        let kind = if is_list { NodeKind::List } else { NodeKind::Mapping };
        DocumentNode { kind, children: vec![child], ..DocumentNode::default() }
    }

    /// Changes the text, provided that its new tree equals the old tree with `change` applied at `indexes`.
    fn commit(
        &mut self,
        splices: Vec<Splice>,
        indexes: &[usize],
        change: impl FnOnce(&mut DocumentNode),
    ) -> Result<(), DocumentError> {
        let mut expected = self.root.clone();
        change(expected.descendant_mut(indexes));
        let parsed = apply_splices(&self.text, splices).and_then(|text| Some((self.syntax.parse(&text).ok()?, text)));
        let (root, text) = parsed.ok_or(DocumentError::Verification("the edited file would not be valid"))?;
        if !root.has_same_content(&expected) {
            return Err(DocumentError::Verification("the edited file would differ in more than this key"));
        }
        (self.root, self.text) = (root, text);
        Ok(())
    }
}
