//! The versions of products: their changelogs, and the label with which an expanded group file names them.

use std::fmt;

use baton_model::{
    diagnostic::ConfigDiagnostic,
    yaml::{YamlEntry, YamlNode},
};

use super::{
    product::BuiltInProduct,
    source::{ExpandResult, SourceFiles, error},
    tree,
};

const ENTRY_KEYS: [&str; 3] = ["summary", "earlier_versions_unsafe", "after_upgrade"];
const COPY_PREFIX: &str = " (copy of ";

/// A product's name and version, written as `postgresql@3`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProductVersion {
    pub name: String,
    pub version: u64,
}

impl ProductVersion {
    pub fn parse(text: &str) -> Option<Self> {
        let (name, version) = text.rsplit_once('@')?;
        Some(Self { name: name.to_owned(), version: version.parse().ok()? })
    }
}

impl fmt::Display for ProductVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.name, self.version)
    }
}

/// One of the products that the `product` key of an expanded group file lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProductLabel {
    pub product: ProductVersion,
    /// The built-in product from which this one was exported. It stays the same if the copy is renamed.
    pub copy_of: Option<ProductVersion>,
}

impl ProductLabel {
    /// Parses a value such as `ours@3 (copy of postgresql@3), pgbouncer@1`. The key is free text in a plain group file,
    /// so anything without a version is skipped.
    pub fn parse_all(text: &str) -> Vec<Self> {
        let parse = |item: &str| {
            let (product, copy_of) = match item.strip_suffix(')').and_then(|item| item.split_once(COPY_PREFIX)) {
                Some((product, original)) => (product, ProductVersion::parse(original)),
                None => (item, None),
            };
            Some(Self { product: ProductVersion::parse(product)?, copy_of })
        };
        text.split(", ").filter_map(parse).collect()
    }

    /// The version whose known problems this product has.
    pub fn origin(&self) -> &ProductVersion {
        self.copy_of.as_ref().unwrap_or(&self.product)
    }
}

impl fmt::Display for ProductLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.copy_of {
            Some(original) if *original != self.product => write!(f, "{}{COPY_PREFIX}{original})", self.product),
            _ => write!(f, "{}", self.product),
        }
    }
}

/// What changed in one version of a product.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangelogEntry {
    pub version: u64,
    pub summary: String,
    /// Whether this version fixes a problem that can lose data or leave the service down.
    pub earlier_versions_unsafe: bool,
    /// What the operator must do after applying this version. `GROUP` stands for the group's name.
    pub after_upgrade: Option<String>,
}

/// A product's version, origin and changelog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProductHistory {
    pub label: ProductLabel,
    /// Ordered by version.
    pub changelog: Vec<ChangelogEntry>,
}

impl ProductHistory {
    /// Reads the history of a built-in product.
    pub fn of_built_in(product: BuiltInProduct) -> Result<Self, Vec<ConfigDiagnostic>> {
        let mut sources = SourceFiles::default();
        let manifest = super::manifest::of_built_in(product, &mut sources);
        manifest.and_then(|manifest| Self::read(&manifest)).map_err(|errors| sources.diagnostics(errors))
    }

    /// Reads and validates the keys `product`, `version`, `copy_of` and `changelog` of a `product.yaml`.
    pub(super) fn read(manifest: &YamlNode) -> ExpandResult<Self> {
        let name = manifest.get("product").and_then(YamlNode::text);
        let version = manifest.get("version").and_then(|version| version.to_json().as_u64());
        let (Some(name), Some(version)) = (name, version) else {
            let remedy = "start the file with product: NAME and version: NUMBER";
            return Err(error(manifest.at, btn::MISSING_KEY, "the product has no name or no version", remedy));
        };
        let copy_of = manifest.get("copy_of").map(|node| {
            let text = tree::text_of(node, "\"copy_of\"")?;
            ProductVersion::parse(text).ok_or_else(|| {
                let message = format!("\"copy_of\" must be a product with its version, not {text:?}");
                error(node.at, btn::WRONG_VALUE, message, "write it as postgresql@3")
            })
        });
        let entries = tree::entries_of(manifest, "changelog")?.iter().map(|entry| read_entry(entry, version));
        let mut changelog = entries.collect::<ExpandResult<Vec<_>>>()?;
        changelog.sort_by_key(|entry| entry.version);
        let product = ProductVersion { name: name.to_owned(), version };
        Ok(Self { label: ProductLabel { product, copy_of: copy_of.transpose()? }, changelog })
    }

    /// Returns the entries that are new to a group whose `product` key was `previous`. A group that named this product
    /// without a version used copied runbooks, which are older than every version.
    pub fn entries_since(&self, previous: &str) -> impl Iterator<Item = &ChangelogEntry> {
        let name = &self.label.product.name;
        let version_in = |old: ProductLabel| {
            // Between two revisions of a copy, the copy's own version numbers count.
            let old = if self.label.copy_of.is_some() { &old.product } else { old.origin() };
            (old.name == *name).then_some(old.version)
        };
        let since = ProductLabel::parse_all(previous).into_iter().find_map(version_in);
        let since = since.or((previous == name).then_some(0));
        self.changelog.iter().filter(move |entry| since.is_some_and(|since| entry.version > since))
    }
}

fn read_entry(entry: &YamlEntry, latest: u64) -> ExpandResult<ChangelogEntry> {
    let version = entry.key.parse::<u64>().ok().filter(|version| (1..=latest).contains(version)).ok_or_else(|| {
        let message = format!("the changelog has an entry for {:?}, which is not a version of this product", entry.key);
        error(entry.at, btn::WRONG_VALUE, message, format!("use a number from 1 to {latest}, or raise \"version\""))
    })?;
    tree::check_keys(&entry.node, &ENTRY_KEYS, "a changelog entry")?;
    let text = |key: &str| entry.node.get(key).map(|node| tree::text_of(node, &format!("{key:?}"))).transpose();
    let summary = text("summary")?.ok_or_else(|| {
        let message = format!("the changelog entry for version {version} has no summary");
        error(entry.at, btn::MISSING_KEY, message, format!("write {version}: {{ summary: TEXT }}"))
    })?;
    let earlier_versions_unsafe = entry.node.get("earlier_versions_unsafe").map_or(Ok(false), |node| {
        let value = node.to_json();
        value.as_bool().ok_or_else(|| {
            let message = format!("\"earlier_versions_unsafe\" must be true or false, not {value}");
            error(node.at, btn::WRONG_VALUE, message, "")
        })
    })?;
    let after_upgrade = text("after_upgrade")?.map(str::to_owned);
    Ok(ChangelogEntry { version, summary: summary.to_owned(), earlier_versions_unsafe, after_upgrade })
}
