//! Finds the products that a group file uses, and reads their files.
//!
//! A product is a reusable template for a group: a directory with runbooks and a `product.yaml`. That file is like a
//! group file, but has no members or hosts, and declares `settings`.

use std::collections::BTreeSet;

use baton_model::{
    diagnostic::ConfigDiagnostic,
    expression::StringTemplate,
    lint::resolve_runbook_path,
    schema,
    yaml::{SourcePosition, YamlContent, YamlEntry, YamlNode},
};
use serde_json::{Value, json};

use super::{
    ExpansionFileSources,
    changelog::{ProductHistory, ProductVersion},
    group::EXPANSION_KEYS,
    manifest::{self, MANIFEST},
    settings::describe_settings,
    source::{ExpandResult, SourceFiles, error, unknown_name},
    tree,
};

/// The keys of `product.yaml` that describe the product and do not become part of the group.
pub const PRODUCT_KEYS: [&str; 13] = [
    "role_aliases",
    "extends",
    "refuses",
    "note",
    "product",
    "version",
    "description",
    "requires",
    "needs",
    "settings",
    "changelog",
    "copy_of",
    "cases",
];
/// The keys that a product cannot set, because they describe a specific installation.
const SITE_KEYS: [&str; 7] = ["group", "use", "primary", "members", "roles", "hosts", "vars"];

/// A product that is compiled into `baton`.
#[derive(Debug, Clone, Copy)]
pub struct BuiltInProduct {
    /// The name and version, as in `postgresql@3`.
    pub id: &'static str,
    /// Counts the changes within this version. See `deploy/products/revisions.txt`.
    pub revision: u32,
    /// The name and text of each file.
    pub files: &'static [(&'static str, &'static str)],
}

impl BuiltInProduct {
    /// Whether it cannot move a role by itself, and only adds to another product.
    pub fn is_add_on(&self) -> bool {
        !self.files.iter().any(|(name, _)| name.ends_with("switchover.yaml") || name.ends_with("failover.yaml"))
    }
}

/// The directory against which a file's runbook paths are resolved.
#[derive(Debug, Clone)]
pub enum SourceDirectory {
    BuiltIn(BuiltInProduct),
    /// The directory of the user's file at this path.
    Beside(String),
}

impl SourceDirectory {
    /// Reads and parses a file. `at` is the position that refers to it.
    pub fn parse(
        &self,
        file: &str,
        at: SourcePosition,
        sources: &mut SourceFiles,
        inputs: ExpansionFileSources<'_>,
    ) -> ExpandResult<YamlNode> {
        match self {
            Self::BuiltIn(product) => match product.files.iter().find(|(name, _)| *name == file) {
                Some((_, text)) => sources.parse_built_in_file(&format!("{}/{file}", product.id), text),
                None => Err(error(at, btn::UNKNOWN_NAME, format!("product {} has no file {file:?}", product.id), "")),
            },
            Self::Beside(referrer) => {
                let path = resolve_runbook_path(referrer, file);
                let text = (inputs.read_file)(&path).map_err(|reason| {
                    let remedy = "a path is relative to the file that contains it";
                    error(at, btn::UNKNOWN_NAME, format!("cannot read {path}: {reason}"), remedy)
                })?;
                sources.parse_user_file(&path, &text)
            }
        }
    }
}

/// A product that a group file uses.
#[derive(Debug)]
pub struct LoadedProduct {
    pub name: String,
    /// The name and version, as in `postgresql@3`.
    pub id: String,
    /// The parsed `product.yaml`.
    pub manifest: YamlNode,
    pub directory: SourceDirectory,
    pub history: ProductHistory,
    /// The settings that have left their name to a variable of the site.
    pub renamed: Vec<YamlEntry>,
}

/// Loads the products under the `use` key of the group file at `path`.
pub fn load_products(
    path: &str,
    group: &YamlNode,
    sources: &mut SourceFiles,
    inputs: ExpansionFileSources<'_>,
) -> ExpandResult<Vec<LoadedProduct>> {
    let mut products: Vec<LoadedProduct> = Vec::new();
    for reference in product_references(group) {
        let product = load_product(path, reference, sources, inputs)?;
        if products.iter().any(|other| other.name == product.name) {
            let message = format!("product {} is used twice", product.name);
            return Err(error(reference.at, btn::CONTRADICTION, message, "remove one of them"));
        }
        for required in tree::items_of(&product.manifest, "requires")? {
            let name = tree::text_of(required, "a product under \"requires\"")?;
            if products.iter().all(|earlier| earlier.name != name) {
                let message = format!("{} requires the product {name}", product.id);
                let remedy = format!("list {name} before it under \"use\"");
                return Err(error(reference.at, btn::CONTRADICTION, message, remedy));
            }
        }
        products.push(product);
    }
    Ok(products)
}

/// Returns the items under the `use` key of a group file.
pub fn product_references(group: &YamlNode) -> &[YamlNode] {
    group.get("use").map_or(&[], |used| match &used.content {
        YamlContent::List(items) if !items.is_empty() => items.as_slice(),
        _ => std::slice::from_ref(used),
    })
}

/// Whether an item under `use` names the user's own directory instead of a built-in product.
pub fn is_directory(reference: &str) -> bool {
    reference.starts_with("./") || reference.starts_with("../")
}

fn load_product(
    group_path: &str,
    reference: &YamlNode,
    sources: &mut SourceFiles,
    inputs: ExpansionFileSources<'_>,
) -> ExpandResult<LoadedProduct> {
    let written = tree::text_of(reference, "a product under \"use\"")?;
    let directory = if is_directory(written) {
        SourceDirectory::Beside(resolve_runbook_path(group_path, &format!("{written}/{MANIFEST}")))
    } else {
        let product = find_built_in(written, reference.at, inputs.built_in)?;
        sources.record_product_use(product.id, reference.at);
        SourceDirectory::BuiltIn(product)
    };
    let mut read = |file: &str| directory.parse(file, reference.at, sources, inputs);
    let manifest = manifest::with_base(read(MANIFEST)?, read)?;
    let history = ProductHistory::read(&manifest)?;
    if let Some(entry) = SITE_KEYS.iter().find_map(|key| manifest.entry(key)) {
        let remedy = "move it to the group file; a product declares its variables under \"settings\"";
        return Err(error(
            entry.at,
            btn::UNKNOWN_KEY,
            format!("a product cannot have the key {:?}", entry.key),
            remedy,
        ));
    }
    let schema = schema::group_schema();
    let group_keys = schema["properties"].as_object().into_iter().flat_map(|keys| keys.keys()).map(String::as_str);
    let known: Vec<&str> = PRODUCT_KEYS.into_iter().chain(EXPANSION_KEYS).chain(group_keys).collect();
    tree::check_keys(&manifest, &known, MANIFEST)?;
    let (name, id) = (history.label.product.name.clone(), history.label.product.to_string());
    Ok(LoadedProduct { name, id, manifest, directory, history, renamed: Vec::new() })
}

fn find_built_in(written: &str, at: SourcePosition, built_in: &[BuiltInProduct]) -> ExpandResult<BuiltInProduct> {
    if let Some(product) = built_in.iter().find(|product| product.id == written) {
        return Ok(*product);
    }
    let name_of = |id: &str| id.split('@').next().unwrap_or_default().to_owned();
    Err(match built_in.iter().rfind(|product| name_of(product.id) == name_of(written)) {
        _ if written.contains(',') => {
            error(at, btn::WRONG_VALUE, "several products must be a list", format!("write use: [{written}]"))
        }
        Some(_) if let Some(next) = built_in.iter().find(|product| is_successor(product.id, written)) => {
            let remedy = format!("use {}: CHANGELOG.md has the steps; a stored group keeps working", next.id);
            error(at, btn::UNKNOWN_NAME, format!("{written} is no longer built in"), remedy)
        }
        Some(latest) if written.contains('@') => {
            let remedy = format!("upgrade baton, or use {}", latest.id);
            error(at, btn::UNKNOWN_NAME, format!("this baton does not have {written}"), remedy)
        }
        Some(latest) => {
            let remedy = format!("write {}, so that a newer baton does not change the group", latest.id);
            error(at, btn::WRONG_VALUE, format!("product {written} needs a version"), remedy)
        }
        None => {
            let message = format!("unknown product {written:?} (a directory starts with ./)");
            unknown_name(at, btn::UNKNOWN_NAME, message, written, built_in.iter().map(|product| product.id))
        }
    })
}

fn is_successor(id: &str, earlier: &str) -> bool {
    let versions = ProductVersion::parse(id).zip(ProductVersion::parse(earlier));
    versions.is_some_and(|(own, earlier)| own.name == earlier.name && own.version > earlier.version)
}

/// Describes a built-in product's settings, runbooks, hooks and secrets, for `baton product show`.
pub fn describe_product(product: BuiltInProduct) -> Result<Value, Vec<ConfigDiagnostic>> {
    let mut sources = SourceFiles::default();
    describe(product, &mut sources).map_err(|errors| sources.diagnostics(errors))
}

fn describe(product: BuiltInProduct, sources: &mut SourceFiles) -> ExpandResult<Value> {
    let mut files = Vec::new();
    for (name, text) in product.files.iter().filter(|(name, _)| name.ends_with(".yaml")) {
        files.push((*name, sources.parse_built_in_file(&format!("{}/{name}", product.id), text)?));
    }

    let description = |root: Option<&YamlNode>| Some(root?.get("description")?.text()?.to_owned());
    let manifest = &manifest::of_built_in(product, sources)?;
    let runbooks = tree::entries_of(manifest, "runbooks")?.iter().map(|runbook| {
        // A path that depends on a setting, as in `promote-${vars.kind}.yaml`, can select several files.
        let prefix = runbook.node.text().and_then(|path| path.split("${").next()).unwrap_or_default();
        let selected = files.iter().filter(|(name, _)| name.starts_with(prefix));
        let descriptions: Vec<String> = selected.filter_map(|(_, root)| description(Some(root))).collect();
        json!({ "name": runbook.key, "description": descriptions.join("; or: ") })
    });
    let templates =
        files.iter().flat_map(|(_, root)| tree::strings(root)).filter_map(|(text, _)| StringTemplate::parse(text).ok());
    let secrets: BTreeSet<String> =
        templates.flat_map(|template| template.secrets().map(str::to_owned).collect::<Vec<_>>()).collect();
    let changelog = ProductHistory::read(manifest)?.changelog.into_iter().map(|entry| {
        json!({
            "version": entry.version,
            "summary": entry.summary,
            "earlier_versions_unsafe": entry.earlier_versions_unsafe,
            "after_upgrade": entry.after_upgrade,
        })
    });
    Ok(json!({
        "product": product.id,
        "description": description(Some(manifest)).unwrap_or_default(),
        "note": manifest.get("note").and_then(YamlNode::text),
        "settings": describe_settings(manifest)?,
        "runbooks": runbooks.collect::<Vec<_>>(),
        "hooks": tree::entries_of(manifest, "hooks")?.iter().map(|hook| hook.key.as_str()).collect::<Vec<_>>(),
        "secrets": secrets,
        "changelog": changelog.collect::<Vec<_>>(),
    }))
}
