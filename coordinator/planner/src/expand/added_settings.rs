//! Keeps a setting that was added to a released product version from capturing a site's own variable.
//!
//! Such a setting has the key `since`. If the site uses its name, the setting is renamed throughout its product.

use baton_model::yaml::{self, YamlContent, YamlEntry, YamlNode};

use super::{
    output::extract_original,
    product::LoadedProduct,
    settings::{ON_MEMBERS, expected_type, hosts_by_role},
    source::{ExpansionError, error},
    stamp::read_stamp,
    tree,
    variables::{ReferencedVariables, is_word},
};

/// The name under which a group file can always set an added setting.
pub fn qualified_name(setting: &str) -> String {
    format!("product__{setting}")
}

/// What the name of an added setting means in a group file.
enum NameOwner<'a> {
    Product,
    Site,
    /// The site's steps read this variable, and its value also suits the setting.
    Ambiguous(&'a YamlEntry),
}

/// Renames the added settings whose names are taken. Also returns a warning for each ambiguous variable.
pub fn avoid_collisions(
    mut products: Vec<LoadedProduct>,
    site: &YamlNode,
    reads: &ReferencedVariables,
    stored: &[&str],
) -> (Vec<LoadedProduct>, Vec<ExpansionError>) {
    let declared: Vec<YamlEntry> = products.iter().flat_map(|product| settings_of(&product.manifest)).collect();
    let mut warnings = Vec::new();

    for product in &mut products {
        for setting in settings_of(&product.manifest).into_iter().filter(is_added) {
            let is_taken = match find_owner(&setting, site, reads, &declared) {
                NameOwner::Product => false,
                NameOwner::Site => true,
                NameOwner::Ambiguous(variable) => {
                    let is_setting = stored.iter().any(|text| sets_setting(text, site, &product.id, &setting));
                    warnings.extend(warn_of_ambiguity(variable, &product.id, is_setting));
                    !is_setting
                }
            };
            if is_taken {
                product.manifest = rename_declaration(rename_reads(&product.manifest, &setting), &setting.key);
                product.renamed.push(setting);
            }
        }
    }
    (products, warnings)
}

fn settings_of(manifest: &YamlNode) -> Vec<YamlEntry> {
    manifest.entries_under("settings").to_vec()
}

fn is_added(setting: &YamlEntry) -> bool {
    setting.node.entry("since").is_some()
}

fn is_of_group(setting: &YamlEntry) -> bool {
    setting.node.entry("on").is_none()
}

fn find_owner<'a>(
    setting: &YamlEntry,
    site: &'a YamlNode,
    reads: &ReferencedVariables,
    declared: &[YamlEntry],
) -> NameOwner<'a> {
    let name = &setting.key;
    let is_declared_elsewhere = declared
        .iter()
        .any(|other| other.key == *name && is_of_group(other) == is_of_group(setting) && !is_added(other));
    if is_declared_elsewhere || !find_variables(site, setting, &qualified_name(name)).is_empty() {
        return NameOwner::Site;
    }

    // Without the setting, a variable that the site does not read is an error.
    let is_read = if is_of_group(setting) { reads.of_group(name) } else { reads.of_host_or_member(name) };
    if !is_read {
        return NameOwner::Product;
    }

    let given = find_variables(site, setting, name);
    let has_other_type = given.iter().any(|variable| expected_type(&variable.node, &setting.node).is_some());
    if has_other_type || (given.is_empty() && reads.is_optional(name)) {
        return NameOwner::Site;
    }

    let default = setting.node.get("default").map(YamlNode::to_json);
    let differing = given.into_iter().find(|variable| Some(variable.node.to_json()) != default);
    differing.map_or(NameOwner::Product, NameOwner::Ambiguous)
}

/// Returns the variables of this name wherever the setting applies: in the group, its members, or the hosts of a role.
fn find_variables<'a>(group: &'a YamlNode, setting: &YamlEntry, name: &str) -> Vec<&'a YamlEntry> {
    let section = |key: &str| group.entries_under(key).iter();
    let owners: Vec<&YamlNode> = match setting.node.get("on").and_then(YamlNode::text) {
        None => vec![group],
        Some(ON_MEMBERS) => section("members").map(|member| &member.node).collect(),
        Some(role) => {
            let hosts = hosts_by_role(group).remove(role).unwrap_or_default();
            section("hosts").filter(|host| hosts.contains(&host.key)).map(|host| &host.node).collect()
        }
    };
    owners.into_iter().filter_map(|owner| owner.get("vars")?.entry(name)).collect()
}

/// Whether `stored` is an expansion of the site's group in which the variable sets the setting.
fn sets_setting(stored: &str, site: &YamlNode, product: &str, setting: &YamlEntry) -> bool {
    let Ok(expanded) = yaml::parse("", stored) else { return false };
    let Some(original) = extract_original(stored).and_then(|text| yaml::parse("", &text).ok()) else { return false };
    let name_of = |group: &YamlNode| group.get("group").map(YamlNode::to_json);
    let revision = read_stamp(stored).and_then(|stamp| stamp.product_revisions.get(product).copied());
    let since = setting.node.get("since").and_then(|since| since.to_json().as_u64());

    name_of(&original) == name_of(site)
        && revision.map(u64::from) >= since
        && !find_variables(&original, setting, &setting.key).is_empty()
        && find_variables(&expanded, setting, &qualified_name(&setting.key)).is_empty()
}

fn warn_of_ambiguity(variable: &YamlEntry, product: &str, is_setting: bool) -> Vec<ExpansionError> {
    let name = &variable.key;
    let effect = match is_setting {
        true => "the product uses this value, as it does in the stored group",
        false => "the product ignores this value, unless the stored group already uses it",
    };
    let message = format!("your own steps read vars.{name}, which is also a setting of {product}: {effect}");
    let remedy = format!("set the product's value as {}, or rename your variable", qualified_name(name));
    error(variable.at, btn::CONTRADICTION, message, remedy)
}

fn rename_declaration(mut manifest: YamlNode, name: &str) -> YamlNode {
    let mut settings = settings_of(&manifest);
    for setting in settings.iter_mut().filter(|setting| setting.key == name) {
        setting.key = qualified_name(name);
    }
    let settings = tree::map(manifest.at, settings);
    tree::set(&mut manifest, "settings", settings);
    manifest
}

/// Makes a product's file read the setting under its qualified name.
pub fn rename_reads(node: &YamlNode, setting: &YamlEntry) -> YamlNode {
    match &node.content {
        YamlContent::List(items) => tree::list(node.at, items.iter().map(|item| rename_reads(item, setting)).collect()),
        YamlContent::Map(entries) => {
            let entries = entries.iter().map(|entry| entry.with_node(rename_reads(&entry.node, setting)));
            tree::map(node.at, entries.collect())
        }
        YamlContent::Scalar(_) => match node.text().filter(|text| text.contains(&setting.key)) {
            Some(text) => tree::string(node.at, rename_in_text(text, setting)),
            None => node.clone(),
        },
    }
}

fn rename_in_text(text: &str, setting: &YamlEntry) -> String {
    let mut renamed = text.to_owned();
    for (start, name) in text.rmatch_indices(&setting.key) {
        let Some(before) = text[..start].strip_suffix("vars.") else { continue };
        let end = start + name.len();
        let is_whole = !before.ends_with(is_word) && !text[end..].starts_with(is_word);
        if is_whole && before.ends_with('.') != is_of_group(setting) {
            renamed.replace_range(start..end, &qualified_name(name));
        }
    }
    renamed
}
