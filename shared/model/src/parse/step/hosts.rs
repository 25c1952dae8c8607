//! Parses a step's host selectors.

use super::{StepParser, UNREACHABLE};
use crate::{
    diagnostic::closest_name,
    parse::names::YamlStringMode,
    runbook::HostSelector,
    yaml::{YamlContent, YamlEntry, YamlNode},
};

impl StepParser<'_, '_> {
    /// Parses the step's `on` key, which selects the target hosts. The key is required if the step runs a host action.
    pub(super) fn on(&mut self, node: &YamlNode, work: &YamlEntry, is_action: bool) -> Vec<HostSelector> {
        let Some(on) = node.entry("on") else {
            if is_action {
                let message = format!("{} has no target hosts: \"on\" is missing", work.key);
                self.faults.add(
                    work.at,
                    btn::MISSING_KEY,
                    message,
                    "add on: ROLE, old.ROLE, new.ROLE, others.ROLE or host:NAME",
                );
            }
            return Vec::new();
        };
        if !is_action && work.key != UNREACHABLE {
            let message = format!("{} does not run on hosts, so \"on\" is not allowed", work.key);
            self.faults.add(on.at, btn::CONTRADICTION, message, "remove \"on\"");
            return Vec::new();
        }
        let nodes: Vec<&YamlNode> = match &on.node.content {
            YamlContent::List(items) => items.iter().collect(),
            YamlContent::Scalar(_) | YamlContent::Map(_) => vec![&on.node],
        };
        if nodes.is_empty() {
            self.faults.add(
                on.node.at,
                btn::WRONG_VALUE,
                "\"on\" is an empty list",
                "write ROLE, old.ROLE, new.ROLE, others.ROLE or host:NAME",
            );
        }
        nodes.into_iter().filter_map(|node| self.selector(node)).collect()
    }

    pub(super) fn selector(&mut self, node: &YamlNode) -> Option<HostSelector> {
        let remedy = "write ROLE, old.ROLE, new.ROLE, others.ROLE or host:NAME";
        let Some(text) = node.scalar().filter(|scalar| !scalar.value.is_null()).map(|scalar| scalar.raw.as_str())
        else {
            let remedy = match node.entry("host") {
                Some(_) => "write host:NAME without a space after the colon",
                None => remedy,
            };
            self.faults.add(
                node.at,
                btn::WRONG_VALUE,
                "\"on\" must be a host selector or a list of host selectors",
                remedy,
            );
            return None;
        };
        let mut strings = YamlStringMode::Templates { names: &self.names, uses: self.uses };
        if strings.is_template(text) {
            strings.check_template(text, node.at, "\"on\"", false, self.faults)?;
        }
        match text.parse::<HostSelector>() {
            Ok(selector) => {
                if let HostSelector::Input { name, .. } = &selector {
                    self.check_member(name, node);
                }
                self.uses.selectors.push((selector.clone(), node.at));
                Some(selector)
            }
            Err(_) => {
                let remedy = match text.split_once('.') {
                    Some((side, role)) if !role.contains('.') => match closest_name(side, ["old", "new", "others"]) {
                        Some(side) => format!("did you mean {:?}?", format!("{side}.{role}")),
                        None => remedy.to_owned(),
                    },
                    _ if text.contains("${") => {
                        "templates are allowed only after host:, as in \"host:${input.name}\"".to_owned()
                    }
                    _ => remedy.to_owned(),
                };
                self.faults.add(node.at, btn::WRONG_VALUE, format!("{text:?} is not a valid host selector"), remedy);
                None
            }
        }
    }

    /// Checks that NAME in `input.NAME.ROLE` is a declared input of type member.
    fn check_member(&mut self, name: &str, node: &YamlNode) {
        if !self.names.inputs.contains(name) {
            let message = format!("input.{name} is used but not declared");
            let declare_hint = format!("add under inputs: {name}: {{ type: member, required: true }}");
            let known = self.names.inputs.iter().map(String::as_str);
            self.faults.unknown_name(node.at, message, name, known, &declare_hint);
        } else if !self.names.members.contains(name) {
            let message = format!("input {name:?} cannot select hosts: its type is not member");
            self.faults.add(node.at, btn::CONTRADICTION, message, "declare it with type: member");
        }
    }
}
