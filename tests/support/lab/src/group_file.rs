//! The short group file of a lab, which selects a built-in product with `use`. Tests change it as a site would: with
//! overrides and hooks, or by exporting the product.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use baton_model::yaml;
use serde_json::{Map, Value};

use crate::cluster::TestBatonCluster;

/// A group file on disk. Changes take effect at the next [`Self::apply`].
#[derive(Debug, Clone)]
pub struct LabGroupFile {
    path: PathBuf,
}

impl LabGroupFile {
    pub fn new(path: PathBuf) -> Self {
        Self { path }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Replaces the file's contents, and thereby discards all earlier changes.
    pub fn write(&self, text: &str) -> Result<()> {
        fs::create_dir_all(self.path.parent().context("the group file has no directory")?)?;
        fs::write(&self.path, text).with_context(|| format!("cannot write {}", self.path.display()))
    }

    /// Merges YAML into the file. Mappings merge, and other values replace. A `null` stays in the file, where it removes
    /// the product's key.
    pub fn merge(&self, overrides: &str) -> Result<()> {
        let mut group = self.read()?;
        merge_mappings(&mut group, parse_mapping("overrides", overrides)?);
        self.write(&format_group(group)?)
    }

    /// Appends a product to `use`, unless it is listed already.
    pub fn add_product(&self, product: &str) -> Result<()> {
        let mut products = match self.read()?.remove("use").context("the group uses no product")? {
            Value::Array(products) => products,
            single => vec![single],
        };
        if !products.contains(&product.into()) {
            products.push(product.into());
        }
        self.merge(&format!("use: {}", Value::Array(products)))
    }

    /// Replaces `from`, which must occur exactly once, in a source file of the product. The first edit exports the
    /// product, and makes the group use the copy. This is for changes that no override or hook can express.
    pub fn edit_product(&self, cluster: &TestBatonCluster, file: &str, from: &str, to: &str) -> Result<()> {
        let path = self.export_product(cluster)?.join(file);
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let count = text.matches(from).count();
        ensure!(count == 1, "{} contains {from:?} {count} times, expected once", path.display());
        Ok(fs::write(&path, text.replace(from, to))?)
    }

    /// Runs `baton apply` on the file.
    pub fn apply(&self, cluster: &TestBatonCluster, reason: &str) -> Result<()> {
        cluster.json(&["apply", &self.path.display().to_string(), "--reason", reason]).map(drop)
    }

    /// Merges YAML into the file, and applies it.
    pub fn apply_overrides(&self, cluster: &TestBatonCluster, overrides: &str) -> Result<()> {
        self.merge(overrides)?;
        self.apply(cluster, "change the configuration")
    }

    /// Makes a failed run of the product's runbook `file` halt instead of rolling back, and applies the group.
    pub fn disable_rollback(&self, cluster: &TestBatonCluster, file: &str) -> Result<()> {
        self.edit_product(cluster, file, "\non_failure: rollback\n", "\non_failure: halt\n")?;
        self.apply(cluster, "halt instead of rolling back")
    }

    /// Makes the last released `postgresql@1` the group's own copy of its product. Sites still have stored groups of it.
    pub fn copy_postgresql_1(&self) -> Result<()> {
        let directory = self.path.with_extension("product");
        fs::create_dir_all(&directory)?;
        baton_test_kit::products::unpack_released("99d06aab", "deploy/products/postgresql/1", &directory);
        Ok(())
    }

    /// Returns the directory of the group's own copy of its product. Exports the product if the group has no copy.
    fn export_product(&self, cluster: &TestBatonCluster) -> Result<PathBuf> {
        let directory = self.path.with_extension("product");
        let copy = format!("./{}", directory.file_name().context("the group file has no name")?.display());
        let group = self.read()?;
        let product = group.get("use").and_then(Value::as_str).context("the group must use exactly one product")?;
        if product != copy {
            if directory.exists() {
                fs::remove_dir_all(&directory)?;
            }
            cluster.json(&["product", "export", product, "--to", &directory.display().to_string()])?;
            self.merge(&format!("use: {copy}"))?;
        }
        Ok(directory)
    }

    fn read(&self) -> Result<Map<String, Value>> {
        let name = self.path.display().to_string();
        parse_mapping(&name, &fs::read_to_string(&self.path).with_context(|| format!("cannot read {name}"))?)
    }
}

fn parse_mapping(name: &str, text: &str) -> Result<Map<String, Value>> {
    let root = yaml::parse(name, text).map_err(|errors| anyhow!("cannot parse {name}: {errors:?}\n{text}"))?;
    serde_json::from_value(root.to_json()).with_context(|| format!("{name} must be a mapping:\n{text}"))
}

fn merge_mappings(target: &mut Map<String, Value>, overrides: Map<String, Value>) {
    for (key, value) in overrides {
        match (target.entry(key).or_insert(Value::Null), value) {
            (Value::Object(existing), Value::Object(fields)) => merge_mappings(existing, fields),
            (existing, value) => *existing = value,
        }
    }
}

/// Formats a group file with one line for each entry of each section. `group` comes first, because Baton recognizes
/// the type of a file by its first key.
fn format_group(mut group: Map<String, Value>) -> Result<String> {
    let mut text = format!("group: {}\n", group.remove("group").context("the file has no key \"group\"")?);
    for (section, value) in group {
        match value.as_object().filter(|entries| !entries.is_empty()) {
            Some(entries) => {
                text += &format!("{section}:\n");
                text.extend(entries.iter().map(|(key, value)| format!("  {key}: {value}\n")));
            }
            None => text += &format!("{section}: {value}\n"),
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrides_merge_mappings_replace_lists_and_keep_null() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = LabGroupFile::new(directory.path().join("group.yaml"));
        file.write(r"{ group: g, automatic: { mode: on }, vars: { list: [a, b], share: 'Z:\logs' } }")
            .expect("written");
        file.merge("{ automatic: null, vars: { list: [c] } }").expect("merged");
        let expected = "group: \"g\"\nautomatic: null\nvars:\n  list: [\"c\"]\n  share: \"Z:\\\\logs\"\n";
        assert_eq!(fs::read_to_string(file.path()).expect("the file"), expected);
    }
}
