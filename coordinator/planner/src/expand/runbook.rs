//! Expands one runbook into the plain format.

use baton_model::yaml::{YamlContent, YamlNode};

use super::{
    defaults::is_wildcard,
    hooks::HookSteps,
    source::ExpandResult,
    steps::{FileScope, INHERITED_KEYS, single_steps},
    tree,
};

/// Whether the runbook uses a key that coordinators do not know.
pub fn needs_expansion(root: &YamlNode) -> bool {
    let is_expanded = |step: &YamlNode| {
        let has_shared_options =
            step.entry("together").is_some() && INHERITED_KEYS.iter().any(|key| step.entry(key).is_some());
        has_shared_options
            || single_steps(step).iter().any(|step| step.entry("include").or(step.entry("hook")).is_some())
    };
    root.entry("let").or(root.entry("blocks")).is_some()
        || root.get("defaults").is_some_and(|defaults| defaults.entries().iter().any(|entry| is_wildcard(&entry.key)))
        || ["prechecks", "steps"].iter().filter_map(|key| root.get(key)).flat_map(YamlNode::items).any(is_expanded)
}

/// Expands a runbook. `outer` is the scope of the product or group file that lists it.
pub fn expand(root: &YamlNode, outer: &FileScope, hooks: &HookSteps) -> ExpandResult<YamlNode> {
    let scope = outer.for_file(root)?;
    let mut prechecks = scope.expand_steps(tree::items_of(root, "prechecks")?)?;
    let mut steps = scope.expand_steps(tree::items_of(root, "steps")?)?;
    hooks.insert(root, &mut prechecks, &mut steps)?;
    let head = tree::without(root, &[&FileScope::KEYS[..], &["prechecks", "steps"]].concat());
    let mut runbook = tree::map_values(&head, |entry| {
        let node = scope.names.substitute(&entry.node)?;
        match (entry.key.as_str(), &node.content, &entry.node.content) {
            ("target" | "require", _, YamlContent::List(rules)) => Ok(tree::list(
                node.at,
                rules.iter().map(|rule| expand_rule(rule, &scope)).collect::<ExpandResult<_>>()?,
            )),
            _ => Ok(node),
        }
    })?;
    for (key, list) in [("prechecks", prechecks), ("steps", steps)] {
        if root.entry(key).is_some() || !list.is_empty() {
            tree::set(&mut runbook, key, tree::list(root.entry(key).map_or(root.at, |entry| entry.at), list));
        }
    }
    Ok(runbook)
}

fn expand_rule(rule: &YamlNode, scope: &FileScope) -> ExpandResult<YamlNode> {
    if !tree::is_map(rule) {
        return scope.names.substitute(rule);
    }
    tree::map_values(rule, |entry| match entry.key.as_str() {
        "expect" => scope.names.substitute_expression(&entry.node),
        _ => scope.names.substitute(&entry.node),
    })
}
