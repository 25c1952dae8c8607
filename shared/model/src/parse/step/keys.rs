//! Parses the options common to all steps, and suggests corrections for unknown keys.

use serde_json::{Map, Value};

use super::{NON_ACTION_STEPS, OWN_KEYS, RunbookStepContext, StepParser, UNREACHABLE};
use crate::{
    action::ActionCatalogueEntry as Action,
    action::{ActionParams as _, exec::ExecRunParams, service::ServiceStartParams},
    diagnostic::closest_name,
    parse::{
        format_names,
        names::{YamlStringMode, check_identifier},
        rules,
        schema_check::SchemaValidator,
    },
    runbook::StepOptions,
    schema,
    yaml::{YamlEntry, YamlNode},
};

/// Step keys from other automation tools, such as Ansible, each with the Baton key to suggest instead.
const FOREIGN_KEY_HINTS: &[(&str, &str)] = &[
    ("hosts", "on"),
    ("host", "on"),
    ("where", "on"),
    ("if", "when"),
    ("condition", "when"),
    ("loop", "for"),
    ("with_items", "for"),
    ("foreach", "for"),
    ("for_each", "for"),
    ("retries", "retry"),
    ("ignore_errors", "on_failure: continue"),
    ("rollback", "undo"),
    ("parallelism", "parallel"),
    ("title", "name"),
    ("description", "name"),
    ("manual", "confirm"),
    ("pause", "confirm"),
    ("shell", ExecRunParams::SPEC.name),
    ("command", ExecRunParams::SPEC.name),
    ("script", ExecRunParams::SPEC.name),
    ("service", ServiceStartParams::SPEC.name),
];

impl StepParser<'_, '_> {
    /// Parses the keys of [`StepOptions`] and reports unknown keys.
    pub(super) fn options(&mut self, entries: &[YamlEntry], catalogue: &[Action]) -> StepOptions {
        let schema = schema::step_types();
        let mut read = Map::new();
        for entry in entries {
            let key = entry.key.as_str();
            if let Some(of_key) = schema["properties"].get(key) {
                let before = self.faults.list.len();
                let mut shape = SchemaValidator { root: schema, strings: YamlStringMode::Literal, faults: self.faults };
                let value = shape.read(&entry.node, of_key, &format!("{key:?}"), entry.at);
                if self.faults.list.len() == before {
                    read.insert(entry.key.clone(), value);
                }
            } else if !OWN_KEYS.contains(&key)
                && !NON_ACTION_STEPS.contains(&key)
                && !catalogue.iter().any(|action| action.spec.name == key)
            {
                self.unknown_key(entry, catalogue);
            }
        }
        for key in ["register", "keep"] {
            if let Some(entry) = entries.iter().find(|entry| entry.key == key)
                && let Some(name) = entry.node.text()
            {
                check_identifier(
                    name,
                    if key == "register" { "a result" } else { "a fact" },
                    entry.node.at,
                    self.faults,
                );
            }
        }
        serde_json::from_value(Value::Object(read)).unwrap_or_default()
    }

    pub(super) fn unknown_key(&mut self, entry: &YamlEntry, catalogue: &[Action]) {
        let schema = schema::step_types();
        let options = schema["properties"].as_object().into_iter().flat_map(Map::keys).map(String::as_str);
        let actions = catalogue.iter().map(|action| action.spec.name);
        let known: Vec<&str> =
            OWN_KEYS.iter().copied().chain(options).chain(NON_ACTION_STEPS.iter().copied()).chain(actions).collect();
        let foreign = FOREIGN_KEY_HINTS.iter().find(|(theirs, _)| *theirs == entry.key).map(|(_, ours)| *ours);
        let family = entry.key.split_once('.').map(|(family, _)| family);
        let hint = match entry.key.as_str() {
            "<<" => Some("YAML merge keys are not supported; repeat the keys instead"),
            "together" => Some(
                "\"together\" must be the only key of its entry and cannot be nested; list its steps in the \
                 enclosing block",
            ),
            _ => None,
        };
        if let Some(remedy) = hint {
            self.faults.add(entry.at, btn::UNKNOWN_KEY, format!("unknown key {:?} in a step", entry.key), remedy);
            return;
        }
        let remedy = match (foreign.or_else(|| closest_name(&entry.key, known.iter().copied())), family) {
            (Some(name), _) => format!("did you mean {name:?}?"),
            (None, Some(family)) if known.iter().any(|name| name.starts_with(&format!("{family}."))) => {
                let of_family: Vec<&str> =
                    known.iter().copied().filter(|name| name.starts_with(&format!("{family}."))).collect();
                format!("available actions: {}", format_names(&of_family))
            }
            _ => {
                let mut families: Vec<&str> =
                    catalogue.iter().filter_map(|action| action.spec.name.split('.').next()).collect();
                families.dedup();
                format!(
                    "the action families are {}; other step keys are {}, {}",
                    families.join(", "),
                    OWN_KEYS.join(", "),
                    "timeout, retry, register and so on"
                )
            }
        };
        self.faults.add(entry.at, btn::UNKNOWN_KEY, format!("unknown key {:?} in a step", entry.key), remedy);
    }

    /// Validates the `guard` key, which gives a safety check a name so that an operator can override it. Only two kinds
    /// of step may have it: `coordinators.unreachable` steps, and prechecks with a `refuse` key.
    pub(super) fn check_guard(&mut self, guard: &str, entry: &YamlEntry, work: &YamlEntry, refuses: bool) {
        if work.key == UNREACHABLE || refuses {
            return rules::check_guard(guard, entry.node.at, self.faults);
        }
        let message = format!("\"guard\" is not allowed on {}", work.key);
        let remedy = format!("remove \"guard\"; it applies only to {UNREACHABLE} and to prechecks with \"refuse\"");
        self.faults.add(entry.at, btn::CONTRADICTION, message, remedy);
    }

    /// Parses a precheck's `refuse` key, and returns its message for the operator. If a precheck with this key fails,
    /// the run is not created. The key is allowed only on prechecks that run on hosts.
    pub(super) fn refuse(
        &mut self,
        entry: &YamlEntry,
        step: &YamlNode,
        work: &YamlEntry,
        on_hosts: bool,
        context: RunbookStepContext,
    ) -> String {
        let remedy = self.display_text(&entry.node, "\"refuse\"");
        if remedy.trim().is_empty() && entry.node.scalar().is_some() {
            let message = "\"refuse\" has an empty message";
            self.faults.add(
                entry.at,
                btn::WRONG_VALUE,
                message,
                "describe what the operator must do before the run can start",
            );
        }
        if !context.precheck {
            let message = "\"refuse\" is allowed only in prechecks";
            self.faults.add(entry.at, btn::CONTRADICTION, message, "move the step to prechecks, or remove \"refuse\"");
        } else if !on_hosts {
            let message = format!("\"refuse\" is not allowed on {}", work.key);
            let remedy = "remove \"refuse\"; it applies only to actions that are checked on hosts";
            self.faults.add(entry.at, btn::CONTRADICTION, message, remedy);
        }
        if let Some(on_failure) = step.entry("on_failure").filter(|entry| entry.node.text() == Some("continue")) {
            let message = "on_failure: continue conflicts with \"refuse\", which prevents the run from starting";
            self.faults.add(on_failure.at, btn::CONTRADICTION, message, "remove either \"on_failure\" or \"refuse\"");
        }
        remedy
    }

    /// Rejects the `holds` key on a step that is not a precheck. On a precheck, `holds: now` means that it should pass
    /// at any time. `holds: later` means that it passes only when the runbook is needed, for example during an outage.
    pub(super) fn check_holds(&mut self, step: &YamlNode, context: RunbookStepContext) {
        if let Some(entry) = step.entry("holds").filter(|_| !context.precheck) {
            let message = "\"holds\" is allowed only in prechecks";
            self.faults.add(entry.at, btn::CONTRADICTION, message, "remove \"holds\"");
        }
    }

    /// Rejects keys that apply only to host actions, on a step that does not run on a host.
    pub(super) fn refuse_host_keys(&mut self, entries: &[YamlEntry], work: &YamlEntry) {
        const HOST_KEYS: &[&str] = &[
            "parallel",
            "unreachable",
            "retry",
            "undo",
            "register",
            "keep",
            "on_failure",
            "overwrites_data",
            "saved_to",
            "depends_on_earlier_steps",
        ];
        for entry in entries.iter().filter(|entry| HOST_KEYS.contains(&entry.key.as_str())) {
            let message = format!("{:?} is not allowed on {}", entry.key, work.key);
            self.faults.add(entry.at, btn::CONTRADICTION, message, "remove the key");
        }
    }
}
