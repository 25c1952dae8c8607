//! Default parameters for actions. A key is an action, or a family such as `pg.*`.

use baton_model::{
    action::ActionCatalogueEntry,
    parse::merge_params,
    schema,
    yaml::{YamlContent, YamlEntry, YamlNode},
};

use super::{
    source::{ExpandResult, error, unknown_name},
    substitute::NamedValues,
    tree,
};

/// Default parameters by action name. Earlier entries take precedence.
#[derive(Debug, Clone, Default)]
pub struct ActionDefaults(Vec<(&'static str, YamlNode)>);

impl ActionDefaults {
    /// Adds a file's `defaults`, which take precedence over the existing ones. A longer pattern overrides a shorter one.
    pub fn add(&mut self, entries: &[YamlEntry], names: &NamedValues) -> ExpandResult<()> {
        let mut entries: Vec<&YamlEntry> = entries.iter().collect();
        entries.sort_by_key(|entry| (!is_wildcard(&entry.key), entry.key.len()));
        for entry in entries {
            let actions: Vec<_> =
                schema::actions().iter().filter(|action| matches(&entry.key, action.spec.name)).collect();
            if actions.is_empty() {
                let message = format!("no action matches {:?} in defaults", entry.key);
                let known = schema::actions().iter().map(|action| action.spec.name);
                return Err(unknown_name(entry.at, btn::UNKNOWN_KEY, message, &entry.key, known));
            }
            let params = names.substitute(&entry.node)?;
            if !tree::is_map(&params) {
                let message = format!("the defaults of {} must be a mapping (key: value)", entry.key);
                return Err(error(entry.at, btn::WRONG_VALUE, message, "add its parameters below it"));
            }
            let mut known: Vec<&str> = actions.iter().flat_map(|action| parameter_names(action)).collect();
            known.sort_unstable();
            known.dedup();
            tree::check_keys(&params, &known, &format!("the defaults of {}", entry.key))?;
            for action in actions {
                let accepted =
                    params.entries().iter().filter(|param| parameter_names(action).any(|name| name == param.key));
                self.0.insert(0, (action.spec.name, tree::map(params.at, accepted.cloned().collect())));
            }
        }
        Ok(())
    }

    /// Adds the default parameters to a step's action and to its `undo` actions. Also works on any other mapping from
    /// action name to parameters.
    pub fn apply(&self, step: &YamlNode) -> ExpandResult<YamlNode> {
        if let YamlContent::List(items) = &step.content {
            return Ok(tree::list(step.at, items.iter().map(|item| self.apply(item)).collect::<ExpandResult<_>>()?));
        }
        tree::map_values(step, |entry| match entry.key.as_str() {
            "undo" => self.apply(&entry.node),
            key => {
                let defaults = self.0.iter().filter(|(action, _)| *action == key);
                Ok(defaults.fold(entry.node.clone(), |own, (_, default)| merge_params(default, &own)))
            }
        })
    }
}

pub fn is_wildcard(pattern: &str) -> bool {
    pattern.ends_with(".*")
}

fn matches(pattern: &str, action: &str) -> bool {
    if is_wildcard(pattern) { action.starts_with(pattern.trim_end_matches('*')) } else { pattern == action }
}

fn parameter_names(action: &ActionCatalogueEntry) -> impl Iterator<Item = &str> {
    action.schema.as_value()["properties"].as_object().into_iter().flat_map(|names| names.keys()).map(String::as_str)
}
