//! Expands a group file: merges its products into it, and expands all of its runbooks.

use baton_model::{
    diagnostic::closest_name,
    expression::ExpressionScope,
    lint::resolve_runbook_path,
    yaml::{SourcePosition, YamlEntry, YamlNode},
};
use serde_json::json;

use super::{
    ExpansionFileSources, added_settings,
    cause::SettingIndex,
    hooks::{HookSteps, SITE_OWNER},
    manifest,
    output::{ExpandedFiles, format_header},
    product::{LoadedProduct, PRODUCT_KEYS, SourceDirectory, load_products},
    runbook, settings,
    source::{ExpandResult, SourceFiles, error, unknown_name},
    stamp::format_stamp,
    steps::FileScope,
    substitute::{NamedValues, condition_source, evaluate, resolve_keys},
    tree,
    variables::ReferencedVariables,
};

/// The group file keys that are consumed by expansion and do not appear in the expanded file.
pub const EXPANSION_KEYS: [&str; 5] = ["use", "hooks", "let", "defaults", "blocks"];
/// The sections in which several products can each define entries.
const NAMED_SECTIONS: [&str; 6] = ["components", "samples", "alike", "connections", "windows", "runbooks"];

pub fn needs_expansion(root: &YamlNode) -> bool {
    EXPANSION_KEYS.iter().any(|key| root.entry(key).is_some()) || find_misspelled_key(root).is_some()
}

/// Finds a key such as `uses`, and the key that was meant. The checks of a plain file could not suggest it, because they
/// do not know [`EXPANSION_KEYS`].
fn find_misspelled_key(root: &YamlNode) -> Option<(&YamlEntry, &'static str)> {
    root.entries()
        .iter()
        .find_map(|entry| Some((entry, closest_name(&entry.key, EXPANSION_KEYS).filter(|meant| *meant != entry.key)?)))
}

/// One input to the merged group file: a product, or the user's own group file. Includes the names and defaults that
/// its steps can use.
struct GroupDefinitionSource {
    /// The keys that this file contributes to the expanded group file.
    definition: YamlNode,
    scope: FileScope,
    directory: SourceDirectory,
}

pub fn expand(
    sources: &mut SourceFiles,
    site: &YamlNode,
    text: &str,
    inputs: ExpansionFileSources<'_>,
) -> ExpandResult<ExpandedFiles> {
    if let Some((YamlEntry { key, at, .. }, meant)) = find_misspelled_key(site) {
        return Err(error(*at, btn::UNKNOWN_KEY, format!("unknown key {key:?}"), format!("did you mean {meant:?}?")));
    }
    let path = sources.user_paths().next().unwrap_or_default().to_owned();
    let beside_site = SourceDirectory::Beside(path.clone());
    let products = load_products(&path, site, sources, inputs)?;
    let mut reads = ReferencedVariables::default();
    reads.add(site);
    for own in tree::entries_of(site, "runbooks")?.iter().filter(|entry| !entry.node.is_null()) {
        reads.add(&beside_site.parse(tree::text_of(&own.node, "a runbook path")?, own.node.at, sources, inputs)?);
    }
    let (products, mut warnings) = added_settings::avoid_collisions(products, site, &reads, inputs.stored);
    let mut expansion = ExpandedFiles::new(site.at);
    expansion.products = products.iter().map(|product| product.history.clone()).collect();
    expansion.record_settings(SettingIndex::new(site, &products));
    let as_written = site;
    let site = manifest::add_role_aliases(site, &products)?;
    let site = if products.is_empty() { site } else { settings::resolve(&site, &products, &reads)? };
    warnings.extend(settings::host_setting_warnings(&site, &products)?);
    expansion.warnings = sources.diagnostics(warnings);
    let vars = site.get("vars").map_or_else(|| json!({}), |vars| settings::unescape(&vars.to_json()));
    let has_drills = site.get("drills").is_some_and(tree::is_map);
    let is_automatic = site.get("automatic").and_then(|section| section.get("mode")?.text()) == Some("on");
    let variables = [
        ("vars", vars),
        ("feature_level", json!(inputs.level)),
        ("has_drills", json!(has_drills)),
        ("is_automatic", json!(is_automatic)),
    ];
    let outer =
        FileScope::with_variables(ExpressionScope::from(variables.map(|(name, value)| (name.to_owned(), value))));

    let (mut hooks, mut parts) = (HookSteps::default(), Vec::new());
    let (mut of_products, mut needs) = (Vec::new(), Vec::new());
    for product in &products {
        let manifest = apply_cases(&product.manifest, &outer)?;
        manifest::check_refused_keys(&product.id, &manifest, as_written)?;
        needs.extend(tree::entries_of(&manifest, "needs")?.iter().map(|need| (&product.id, need.clone())));
        let file = tree::without(&manifest, &PRODUCT_KEYS);
        of_products.push((file, product.name.as_str(), product.directory.clone()));
    }
    for (file, owner, directory) in of_products.into_iter().chain([(site.clone(), SITE_OWNER, beside_site)]) {
        let scope = outer.for_file(&file)?;
        hooks.add(&file, &scope, owner)?;
        parts.push(GroupDefinitionSource { definition: expand_definition(&file, &site, &scope)?, scope, directory });
    }
    let used_at = site.get("use").map_or(site.at, |used| used.at);
    let mut group = merge_definitions(&parts, &products, used_at)?;
    // Standbys that fence the primary take the place of a lease.
    let has_standby_fence =
        group.get("replication").and_then(|section| section.get("fencing")?.text()) == Some("standbys");
    let is_missing = |key: &str| group.entry(key).is_none() && !(key == "lease" && has_standby_fence);
    if let Some((product, need)) = needs.iter().find(|(_, need)| is_missing(&need.key)) {
        let message = format!("{product} needs the key {:?} in this group", need.key);
        return Err(error(used_at, btn::MISSING_KEY, message, need.node.text().unwrap_or_default()));
    }

    let (mut paths, mut runbooks) = (Vec::new(), Vec::new());
    for listed in tree::entries_of(&group, "runbooks")? {
        let lists_it = |part: &GroupDefinitionSource| {
            part.definition.get("runbooks").is_some_and(|all| all.get(&listed.key).is_some_and(|file| !file.is_null()))
        };
        let Some(index) = parts.iter().rposition(lists_it) else { continue };
        let owner = &parts[index];
        let mut read = |file: &str| owner.directory.parse(file, listed.node.at, sources, inputs);
        let root = read(tree::text_of(&listed.node, "a runbook path")?)?;
        let root = match index < products.len() {
            true => tree::without(&manifest::with_base(root, read)?, &["extends"]),
            false => root,
        };
        let renamed = products.get(index).map_or(&[][..], |product| &product.renamed);
        let root = renamed.iter().fold(root, |root, setting| added_settings::rename_reads(&root, setting));
        let group_name = site.get("group").and_then(YamlNode::scalar).map_or("", |name| &name.raw);
        let file = format!("{}.runbooks/{}.yaml", file_name(group_name), file_name(&listed.key));
        runbooks.push((resolve_runbook_path(&path, &file), runbook::expand(&root, &owner.scope, &hooks)?));
        paths.push(listed.with_node(tree::string(listed.node.at, file)));
    }
    if let Some(at) = group.get("runbooks").map(|listed| listed.at) {
        tree::set(&mut group, "runbooks", tree::map(at, paths));
    }
    expansion.add_file(&path, &(format_header(text) + &format_stamp(&products, inputs.level)), &group, sources)?;
    for (path, root) in runbooks {
        expansion.add_file(&path, "", &root, sources)?;
    }
    Ok(expansion)
}

/// Makes a name safe to use in a file path. An invalid name is reported later, when the expanded files are validated.
fn file_name(name: &str) -> String {
    name.replace(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_' | '.'), "_")
}

/// Expands the sections of a product or group file that are copied into the resulting group file.
fn expand_definition(file: &YamlNode, site: &YamlNode, scope: &FileScope) -> ExpandResult<YamlNode> {
    tree::map_values(&tree::without(file, &EXPANSION_KEYS), |section| {
        let node = match section.key.as_str() {
            "vars" | "members" | "hosts" => return Ok(section.node.clone()),
            _ => scope.names.substitute(&section.node)?,
        };
        let keys: Vec<&str> = node.entries().iter().map(|entry| entry.key.as_str()).collect();
        match section.key.as_str() {
            "components" | "samples" | "alike" => tree::map_values(&evaluate_conditions(&node, scope)?, |item| {
                let item = resolve_keys(
                    &item.node,
                    &["on", "every", "timeout", "exclusive", "serves_clients"],
                    &scope.variables,
                )?;
                tree::map_values(&item, |entry| match entry.key.as_str() {
                    "stop" | "action" => scope.defaults.apply(&entry.node),
                    _ => Ok(entry.node.clone()),
                })
            }),
            "connections" => {
                let enabled = evaluate_conditions(&node, scope)?;
                expand_connections(&tree::map_values(&enabled, |entry| apply_cases(&entry.node, scope))?, site)
            }
            "runbooks" | "automatic" | "lease" | "replication" => resolve_keys(&node, &keys, &scope.variables),
            _ => Ok(node),
        }
    })
}

/// Evaluates each entry's `when` condition to true or false. A condition can read only `vars`, `feature_level`,
/// `has_drills` and `is_automatic`. If it is false, the entry's other keys are dropped, because they may read settings
/// that are not set.
fn evaluate_conditions(section: &YamlNode, scope: &FileScope) -> ExpandResult<YamlNode> {
    tree::map_values(section, |entry| {
        let Some(when) = entry.node.get("when") else { return Ok(entry.node.clone()) };
        let condition = tree::string(when.at, format!("${{{}}}", condition_source(when)?));
        let value = evaluate(&scope.names.substitute(&condition)?, &scope.variables)?;
        let mut evaluated = match value.as_bool() {
            Some(true) => entry.node.clone(),
            Some(false) => tree::map(entry.node.at, Vec::new()),
            None => return Err(error(when.at, btn::WRONG_VALUE, "\"when\" must be true or false", "")),
        };
        tree::set(&mut evaluated, "when", tree::from_json(when.at, &value));
        Ok(evaluated)
    })
}

/// Merges into a connection or a product each of its `cases` whose `when` is true. This lets a setting add or remove keys, so that a
/// group without the setting needs no newer feature level.
fn apply_cases(connection: &YamlNode, scope: &FileScope) -> ExpandResult<YamlNode> {
    let mut merged = tree::without(connection, &["cases"]);
    for case in tree::items_of(connection, "cases")? {
        if case.get("when").is_none() {
            return Err(error(case.at, btn::MISSING_KEY, "this case lacks \"when\"", "add a condition over vars"));
        }
        let evaluated = evaluate_conditions(&tree::map(case.at, vec![tree::entry("case", case.clone())]), scope)?;
        for entry in evaluated.entries() {
            merged = merge(&merged, &tree::without(&entry.node, &["when"]))?;
        }
    }
    Ok(merged)
}

/// Removes the entries whose `when` is false. This runs after the merge, so that the user's group file can disable an
/// entry that a product defines.
fn remove_disabled(group: &YamlNode) -> ExpandResult<YamlNode> {
    tree::map_values(group, |section| {
        if !matches!(section.key.as_str(), "components" | "samples" | "alike" | "connections") {
            return Ok(section.node.clone());
        }
        let is_disabled = |entry: &&YamlEntry| entry.node.get("when").is_some_and(|when| when.to_json() == false);
        let disabled: Vec<&str> =
            section.node.entries().iter().filter(is_disabled).map(|entry| entry.key.as_str()).collect();
        tree::map_values(&tree::without(&section.node, &disabled), |entry| Ok(tree::without(&entry.node, &["when"])))
    })
}

/// Replaces each connection that has `on: ROLE` with one connection per host of that role, named after the host.
fn expand_connections(connections: &YamlNode, site: &YamlNode) -> ExpandResult<YamlNode> {
    let roles = settings::hosts_by_role(site);
    let mut expanded = connections.clone();
    for connection in connections.entries() {
        let Some(on) = connection.node.get("on") else { continue };
        let role = tree::text_of(on, "\"on\"")?;
        let hosts = roles.get(role).ok_or_else(|| {
            let message = format!("no host has the host role {role:?}");
            unknown_name(on.at, btn::UNKNOWN_NAME, message, role, roles.keys().map(String::as_str))
        })?;
        expanded = tree::without(&expanded, &[&connection.key]);
        // Skip undefined hosts. They are reported later, when the expanded files are validated.
        for host in hosts.iter().filter_map(|name| site.get("hosts")?.entry(name)) {
            let mut fields = host.node.clone();
            tree::set(&mut fields, "name", tree::string(host.at, &host.key));
            let own =
                NamedValues::replacing([("host", fields)]).substitute(&tree::without(&connection.node, &["on"]))?;
            tree::set(&mut expanded, &host.key, own);
        }
    }
    Ok(expanded)
}

/// Merges the products in `use` order, and then the group file, which is the last of `parts`.
fn merge_definitions(
    parts: &[GroupDefinitionSource],
    products: &[LoadedProduct],
    used_at: SourcePosition,
) -> ExpandResult<YamlNode> {
    let (of_products, site) = (&parts[..products.len()], &parts[products.len()].definition);
    let mut merged = tree::map(site.at, Vec::new());
    let mut optional_repairs = Vec::new();
    for part in of_products {
        // An add-on has no failover policy of its own. Its repairs join those of a group that has some.
        let only_repairs = part
            .definition
            .entry("automatic")
            .filter(|automatic| matches!(automatic.node.entries(), [only] if only.key == "repairs"));
        optional_repairs.extend(only_repairs.map(|automatic| tree::map(automatic.at, vec![automatic.clone()])));
        let definition = tree::without(&part.definition, if only_repairs.is_some() { &["automatic"] } else { &[] });
        for entry in definition.entries() {
            let Some(existing) = merged.get(&entry.key) else { continue };
            let duplicate = match NAMED_SECTIONS.contains(&entry.key.as_str()) {
                true => entry.node.entries().iter().find(|inner| existing.entry(&inner.key).is_some()),
                false => Some(entry),
            };
            if let Some(YamlEntry { key, at, .. }) = duplicate {
                return Err(error(
                    *at,
                    btn::CONTRADICTION,
                    format!("two products define {key:?}"),
                    "use only one of them",
                ));
            }
        }
        merged = merge(&merged, &definition)?;
    }
    let has_repairs =
        |file: &YamlNode| file.get("automatic").and_then(|own| own.get("repairs")).is_some_and(tree::is_map);
    if has_repairs(&merged) || has_repairs(site) {
        merged = optional_repairs.iter().try_fold(merged, |merged, repairs| merge(&merged, repairs))?;
    }
    let manual_only = |group: &YamlNode| Some(group.get("automatic")?.get("manual_only")?.text()?.to_owned());
    let forbidden = manual_only(&merged);
    let merged = remove_disabled(&merge(&merged, site)?)?;
    if let Some(reason) = forbidden.filter(|_| merged.get("automatic").is_some_and(|own| own.get("repairs").is_some()))
    {
        let at = site.entry("automatic").map_or(site.at, |entry| entry.at);
        let message = format!("the product allows no automatic repairs: {reason}");
        return Err(error(at, btn::CONTRADICTION, message, "remove \"repairs\""));
    }
    // Put the keys of the user's group file first, in their original order, because a file's type is recognized by its
    // first key.
    let mut entries = merged.entries().to_vec();
    entries.sort_by_key(|entry| site.entries().iter().position(|own| own.key == entry.key).unwrap_or(usize::MAX));
    if !products.is_empty() {
        if let Some(label) = site.entry("product") {
            return Err(error(
                label.at,
                btn::CONTRADICTION,
                "\"product\" cannot be combined with \"use\"",
                "remove \"product\"",
            ));
        }
        let labels: Vec<String> = products.iter().map(|product| product.history.label.to_string()).collect();
        entries.insert(entries.len().min(1), tree::entry("product", tree::string(used_at, labels.join(", "))));
    }
    Ok(tree::map(site.at, entries))
}

/// Merges `over` into `under`. Mappings are merged key by key, any other value replaces the old one, and an explicit
/// `null` removes the key.
///
/// A key with an empty value changes nothing. Otherwise, commenting out the last entry of a section would remove the
/// product's entries too.
pub fn merge(under: &YamlNode, over: &YamlNode) -> ExpandResult<YamlNode> {
    if !tree::is_map(under) || !tree::is_map(over) {
        return Ok(over.clone());
    }
    let mut merged = under.clone();
    for entry in over.entries() {
        let removes = entry.node.is_null() && entry.node.scalar().is_some_and(|scalar| !scalar.raw.is_empty());
        match under.get(&entry.key) {
            Some(_) if removes => merged = tree::without(&merged, &[&entry.key]),
            None if removes => {
                let message = format!("cannot remove {:?}: no product defines it", entry.key);
                let known = under.entries().iter().map(|entry| entry.key.as_str());
                return Err(unknown_name(entry.at, btn::UNKNOWN_NAME, message, &entry.key, known));
            }
            Some(_) if entry.node.is_null() => {}
            Some(existing) if let Some(other) = other_kind(existing, entry) => {
                tree::set(&mut merged, &entry.key, other)
            }
            Some(existing) => tree::set(&mut merged, &entry.key, merge(existing, &entry.node)?),
            None => merged = tree::map(merged.at, [merged.entries(), std::slice::from_ref(entry)].concat()),
        }
    }
    Ok(merged)
}

/// Returns the probe or action of `entry` if it is of another kind than `existing`. A component or sample has only one, so
/// they cannot be merged.
fn other_kind(existing: &YamlNode, entry: &YamlEntry) -> Option<YamlNode> {
    let given = Vec::from_iter(entry.node.entries().iter().filter(|own| !own.node.is_null()).cloned());
    let differs = matches!((existing.entries(), &given[..]), ([old], [new]) if old.key != new.key);
    (differs && ["probe", "stop", "action"].contains(&entry.key.as_str())).then(|| tree::map(entry.node.at, given))
}
