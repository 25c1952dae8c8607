//! Reads a `product.yaml`, together with the file that it extends.

use baton_model::yaml::YamlNode;

use super::{
    group::merge,
    product::{BuiltInProduct, LoadedProduct},
    settings::hosts_by_role,
    source::{ExpandResult, SourceFiles, error},
    tree,
};

pub const MANIFEST: &str = "product.yaml";

/// Merges a product's file into the one that its `extends` names, which `read` parses. Its `cases` come after those.
pub fn with_base(own: YamlNode, read: impl FnOnce(&str) -> ExpandResult<YamlNode>) -> ExpandResult<YamlNode> {
    let Some(file) = own.get("extends") else { return Ok(own) };
    let base = read(tree::text_of(file, "\"extends\"")?)?;
    if let Some(nested) = base.entry("extends") {
        return Err(error(nested.at, btn::CONTRADICTION, "an extended file cannot extend another", "merge the two"));
    }

    let cases = [tree::items_of(&base, "cases")?, tree::items_of(&own, "cases")?].concat();
    let mut merged = merge(&base, &own)?;
    if !cases.is_empty() {
        tree::set(&mut merged, "cases", tree::list(own.at, cases));
    }
    Ok(merged)
}

pub fn of_built_in(product: BuiltInProduct, sources: &mut SourceFiles) -> ExpandResult<YamlNode> {
    let mut read = |file: &str| {
        let text = product.files.iter().find(|(name, _)| *name == file).map_or("", |(_, text)| text);
        sources.parse_built_in_file(&format!("{}/{file}", product.id), text)
    };
    with_base(read(MANIFEST)?, read)
}

/// Fails if the group file has a key that the product lists under `refuses`.
pub fn check_refused_keys(id: &str, manifest: &YamlNode, site: &YamlNode) -> ExpandResult<()> {
    for refused in tree::entries_of(manifest, "refuses")? {
        if let Some(found) = refused.key.split('.').try_fold(site, |node, key| node.get(key)) {
            let message = format!("{id} does not allow {}", refused.key);
            return Err(error(found.at, btn::CONTRADICTION, message, refused.node.text().unwrap_or_default()));
        }
    }
    Ok(())
}

/// Gives the members' hosts the role that add-ons expect, where a product has another name for it. A group without
/// add-ons, or with that role, stays as it is.
pub fn add_role_aliases(site: &YamlNode, products: &[LoadedProduct]) -> ExpandResult<YamlNode> {
    let mut site = site.clone();
    for product in products.iter().filter(|_| products.len() > 1) {
        for alias in tree::entries_of(&product.manifest, "role_aliases")? {
            let role = tree::text_of(&alias.node, "a host role")?;
            let Some(members) = site.get("members").filter(|_| !hosts_by_role(&site).contains_key(&alias.key)) else {
                continue;
            };

            let members = tree::map_values(members, |member| {
                let mut member = member.node.clone();
                if let Some(mut hosts) = member.get("hosts").cloned()
                    && let Some(own) = hosts.get(role).cloned()
                {
                    tree::set(&mut hosts, &alias.key, own);
                    tree::set(&mut member, "hosts", hosts);
                }
                Ok(member)
            })?;
            tree::set(&mut site, "members", members);
        }
    }
    Ok(site)
}
