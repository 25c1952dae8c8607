//! Parses a runbook's top-level keys and checks the rules that span its steps.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{
    DiagnosticSink, defaults,
    names::{CrossFileReferences, NamesInScope, YamlStringMode, check_identifier},
    rules,
    schema_check::SchemaValidator,
    step::{self, RunbookStepContext},
};
use crate::{
    action::{ActionSpec, Capability},
    digest::Digest,
    plan::{RunbookKind, StepFailurePolicy, UnreachableHostPolicy},
    runbook::{
        ActionDefinition, HostSelector, Runbook, RunbookFile, RunbookInput, RunbookInputType, SingleOrParallelSteps,
        StepDefinition, StepOperationDefinition,
    },
    schema,
    yaml::{SourcePosition, YamlContent, YamlEntry, YamlNode},
};

pub(super) fn read(
    root: &YamlNode,
    text: &str,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Option<Runbook> {
    let with_defaults = defaults::apply_defaults(root, faults);
    let root = with_defaults.as_ref().unwrap_or(root);
    let YamlContent::Map(entries) = &root.content else {
        faults.add(root.at, btn::NO_KIND, "the file is not a runbook", "start the file with runbook: NAME");
        return None;
    };
    let is_read_separately =
        |entry: &&YamlEntry| matches!(entry.key.as_str(), "defaults" | "prechecks" | "steps" | "target" | "require");
    let head: Vec<YamlEntry> = entries.iter().filter(|entry| !is_read_separately(entry)).cloned().collect();
    let head = YamlNode { at: root.at, content: YamlContent::Map(head) };
    let schema = schema::runbook_types();
    let decoded = SchemaValidator { root: schema, strings: YamlStringMode::Literal, faults }.read(
        &head,
        schema,
        "the runbook",
        root.at,
    );

    for key in ["inputs", "vars"] {
        for entry in root.entries_under(key) {
            check_identifier(&entry.key, if key == "inputs" { "an input" } else { "a variable" }, entry.at, faults);
        }
    }
    if let Some((window, at)) = root.get("window").and_then(|node| Some((node.text()?, node.at))) {
        uses.windows.push((window.to_owned(), at));
    }
    let inputs = root.entries_under("inputs");
    for entry in inputs {
        check_input(entry, &decoded["inputs"][&entry.key], uses, faults);
    }

    let mut names =
        NamesInScope { inputs: inputs.iter().map(|entry| entry.key.clone()).collect(), ..NamesInScope::default() };
    let names_member = |entry: &&YamlEntry| entry.node.get("type").and_then(YamlNode::text) == Some("member");
    names.members = inputs.iter().filter(names_member).map(|entry| entry.key.clone()).collect();
    names.known =
        ["host", "input", "facts", "accepted_data_loss", crate::group::DEPENDENCIES].map(str::to_owned).into();
    for key in ["prechecks", "steps"] {
        names.later.extend(registered(root.get(key)));
    }
    let target = rules::read(root.entry("target"), &names.inputs, uses, faults);
    let require = rules::read(root.entry("require"), &names.inputs, uses, faults);
    let precheck = RunbookStepContext { precheck: true, together: false, on_failure: StepFailurePolicy::Halt };
    let rolls_back = root.get("on_failure").and_then(YamlNode::text) == Some("rollback");
    let step = RunbookStepContext {
        precheck: false,
        on_failure: if rolls_back { StepFailurePolicy::Rollback } else { StepFailurePolicy::Halt },
        ..precheck
    };
    let prechecks = read_blocks(root.entry("prechecks"), precheck, &mut names, uses, faults);
    let steps = read_blocks(root.entry("steps"), step, &mut names, uses, faults);
    let misspelt = |entry: &YamlEntry| crate::diagnostic::closest_name(&entry.key, ["steps"]).is_some();
    if root.entry("steps").is_none() && !entries.iter().any(misspelt) {
        let remedy = "add \"steps:\" with one list item per step";
        faults.add(root.at, btn::MISSING_KEY, "the runbook has no steps", remedy);
    }
    let kind = check_kind(root, &steps, faults);
    check_rehearsal(root, &steps, faults);
    if root.get("kind").and_then(YamlNode::text) != Some("forced") {
        reject_data_loss_actions(root.get("steps"), faults);
    }

    let file = match serde_json::from_value::<RunbookFile>(decoded) {
        Ok(file) => file,
        Err(error) => {
            if faults.list.is_empty() {
                faults.add(root.at, btn::WRONG_VALUE, format!("cannot parse the runbook: {error}"), "");
            }
            return None;
        }
    };
    let tried_with = read_ready(root, &file, uses, faults);
    Some(Runbook {
        name: file.runbook,
        description: file.description,
        kind: file.kind.unwrap_or(kind),
        inputs: file.inputs,
        vars: file.vars,
        window: file.window,
        tried_with,
        target,
        require,
        prechecks,
        steps,
        digest: Digest::of_bytes(text.as_bytes()),
    })
}

fn check_input(entry: &YamlEntry, decoded: &Value, uses: &mut CrossFileReferences, faults: &mut DiagnosticSink<'_>) {
    // Deserialization fails only for errors that schema validation has already reported.
    let Ok(input) = serde_json::from_value::<RunbookInput>(decoded.clone()) else { return };
    let choice = input.kind == RunbookInputType::Choice;
    if choice && input.choices.is_empty() {
        let message = format!("input {:?} has type: choice but no choices", entry.key);
        faults.add(entry.at, btn::MISSING_KEY, message, "add choices: [first, second]");
    } else if !choice && !input.choices.is_empty() {
        let at = entry.node.entry("choices").map_or(entry.at, |choices| choices.at);
        faults.add(
            at,
            btn::CONTRADICTION,
            format!("input {:?} has choices, but its type is not choice", entry.key),
            "set type: choice",
        );
    }
    let Some(default) = entry.node.entry("default").filter(|default| !default.node.is_null()) else { return };
    if input.required {
        let message = format!("input {:?} is required and has a default", entry.key);
        faults.add(default.at, btn::CONTRADICTION, message, "remove \"required\" or \"default\"");
    }
    let at = default.node.at;
    if input.kind == RunbookInputType::Integer {
        // The input is declared as an integer, so do not warn that its default value is parsed as a number instead of a
        // string.
        faults.warnings.retain(|warning| (warning.line, warning.column) != (at.line, at.column));
    }
    match input.default.as_ref().map(|value| (value, input.check(value))) {
        Some((_, Err(error))) => {
            let number = default.node.scalar().filter(|scalar| scalar.value.is_number());
            let remedy = match number.filter(|_| input.kind == RunbookInputType::String) {
                Some(scalar) => format!("quote it: {:?}", scalar.raw),
                None => String::new(),
            };
            let message = format!("invalid default for input {:?}: {error}", entry.key);
            faults.add(at, btn::WRONG_VALUE, message, remedy);
        }
        Some((Value::String(name), Ok(()))) if input.kind == RunbookInputType::Member => {
            uses.members.push((name.clone(), default.node.at));
        }
        _ => {}
    }
}

/// Parses `ready.inputs`: the input values that Baton uses when it periodically checks whether the runbook could run.
/// Returns each value as it would be typed on the command line.
fn read_ready(
    root: &YamlNode,
    file: &RunbookFile,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> BTreeMap<String, String> {
    let inputs = root.get("ready").and_then(|ready| ready.get("inputs"));
    let mut read = BTreeMap::new();
    for entry in inputs.map_or(&[][..], YamlNode::entries) {
        let Some(input) = file.inputs.get(&entry.key) else {
            let message = format!("the runbook has no input {:?}", entry.key);
            faults.unknown_name(entry.at, message, &entry.key, file.inputs.keys().map(String::as_str), "remove it");
            continue;
        };
        // Skip an input whose value failed schema validation. That error has already been reported.
        let Some(value) = file.ready.inputs.get(&entry.key) else { continue };
        let typed = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        if let Err(error) = input.parse_value(&typed) {
            faults.add(entry.node.at, btn::WRONG_VALUE, format!("input {:?}: {error}", entry.key), "");
        } else if input.kind == RunbookInputType::Member {
            uses.members.push((typed.clone(), entry.node.at));
        }
        read.insert(entry.key.clone(), typed);
    }
    read
}

/// Returns the variable names that the steps in `list` define with `register`, each with its line number.
fn registered(list: Option<&YamlNode>) -> Vec<(String, u32)> {
    let mut found = Vec::new();
    for step in list.map_or(&[][..], YamlNode::items) {
        found.extend(registered(step.get("together")));
        if let Some(name) = step.get("register").and_then(YamlNode::text) {
            found.push((name.to_owned(), step.at.line));
        }
    }
    found
}

fn read_blocks(
    list: Option<&YamlEntry>,
    context: RunbookStepContext,
    names: &mut NamesInScope,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Vec<SingleOrParallelSteps> {
    let Some(entry) = list else { return Vec::new() };
    let precheck = context.precheck;
    let YamlContent::List(items) = &entry.node.content else {
        if !(precheck && entry.node.is_null()) {
            let message = format!("{:?} must be a list", entry.key);
            let remedy = "use one list item per step";
            let remedy = if precheck { format!("{remedy}, or remove it") } else { remedy.to_owned() };
            faults.add(entry.at, btn::WRONG_VALUE, message, remedy);
        }
        return Vec::new();
    };
    let mut blocks = Vec::new();
    for item in items {
        let Some(together) = item.entry("together") else {
            let steps: Vec<StepDefinition> = step::read(item, context, names, uses, faults).into_iter().collect();
            register_result(item, names);
            blocks.extend(steps.into_iter().map(SingleOrParallelSteps::One));
            continue;
        };
        for other in item.entries().iter().filter(|other| other.key != "together") {
            let message = format!("{:?} cannot be combined with \"together\"", other.key);
            faults.add(other.at, btn::CONTRADICTION, message, "move it into each step under \"together\"");
        }
        if together.node.items().is_empty() {
            faults.add(
                together.at,
                btn::WRONG_VALUE,
                "\"together\" must be a list of steps",
                "use one list item per step",
            );
        }
        let steps = together.node.items().iter();
        let steps = steps
            .filter_map(|node| step::read(node, RunbookStepContext { together: true, ..context }, names, uses, faults))
            .collect();
        together.node.items().iter().for_each(|node| register_result(node, names));
        blocks.push(SingleOrParallelSteps::Together(steps));
    }
    blocks
}

/// Adds the variable that the step defines with `register` to the names that later steps may use.
fn register_result(step: &YamlNode, names: &mut NamesInScope) {
    if let Some(name) = step.get("register").and_then(YamlNode::text) {
        names.later.remove(name);
        names.known.insert(name.to_owned());
    }
}

/// Rejects steps and undo actions that can lose data, unless the runbook's kind is `forced`. Prechecks need no such
/// check, because they are read-only.
fn reject_data_loss_actions(steps: Option<&YamlNode>, faults: &mut DiagnosticSink<'_>) {
    for step in steps.map_or(&[][..], YamlNode::items) {
        reject_data_loss_actions(step.get("together"), faults);
        let undo = step.get("undo");
        let undone = undo.into_iter().chain(undo.map_or(&[][..], YamlNode::items)).flat_map(YamlNode::entries);
        for entry in step.entries().iter().chain(undone).filter(|entry| ActionSpec::of(&entry.key).needs_forced_run()) {
            if let Some((message, remedy)) = ActionSpec::of(&entry.key).describe_unforced_loss() {
                faults.add(entry.at, btn::CONTRADICTION, message, remedy);
            }
        }
    }
}

/// Any other run ends a rehearsal at once, so a rehearsal may change nothing else. Its result is that of its only task.
fn check_rehearsal(root: &YamlNode, blocks: &[SingleOrParallelSteps], faults: &mut DiagnosticSink<'_>) {
    let rehearses = |action: &ActionDefinition| action.spec().has(Capability::Rehearses);
    let steps = Vec::from_iter(blocks.iter().flat_map(SingleOrParallelSteps::steps));
    let is_rehearsal =
        |step: &StepDefinition| matches!(&step.work, StepOperationDefinition::Action(action) if rehearses(action));
    let Some(step) = steps.iter().find(|step| is_rehearsal(step) || step.undo.iter().any(rehearses)) else { return };
    let is_plain = step.undo.is_empty()
        && step.when.is_none()
        && step.for_each.is_none()
        && step.on_failure == StepFailurePolicy::Halt
        && step.unreachable == UnreachableHostPolicy::Fail;
    let (message, remedy) = if steps.len() > 1 || root.get("kind").and_then(YamlNode::text) == Some("forced") {
        ("a rehearsal must be the only step of a runbook that is not forced", "move it to a runbook of its own")
    } else if !is_plain {
        ("a rehearsal cannot be skipped, repeated or undone", "remove when, for_each, undo, on_failure and unreachable")
    } else if !matches!(step.on[..], [HostSelector::New(_)]) {
        ("a rehearsal runs on its target member", "write \"on: new.ROLE\"")
    } else {
        return;
    };
    faults.add(SourcePosition { line: step.line, column: 1 }, btn::CONTRADICTION, message, remedy);
}

/// Infers the runbook's kind from its steps, and checks that an explicit `kind` agrees with them.
fn check_kind(root: &YamlNode, steps: &[SingleOrParallelSteps], faults: &mut DiagnosticSink<'_>) -> RunbookKind {
    let transfers: Vec<&StepDefinition> = steps
        .iter()
        .flat_map(SingleOrParallelSteps::steps)
        .filter(|step| matches!(step.work, StepOperationDefinition::Transfer { .. }))
        .collect();
    let items = root.get("steps").map_or(&[][..], YamlNode::items);
    let nodes = items.iter().filter_map(|item| item.entry("role.transfer"));
    for second in nodes.skip(1) {
        let first = transfers.first().map_or(0, |step| step.line);
        let message = format!("duplicate role.transfer (the first is in the step at line {first})");
        faults.add(second.at, btn::CONTRADICTION, message, "a run can move the role only once; remove one of them");
    }
    let forced = root.get("kind").and_then(YamlNode::text) == Some("forced");
    for step in items.iter().filter_map(|item| item.get("role.transfer")) {
        if let Some(because) = step.entry("because").filter(|_| !forced && step.entry("detach_old").is_none()) {
            let message =
                "\"because\" explains why the old primary is detached, but a planned runbook does not detach it";
            faults.add(because.at, btn::CONTRADICTION, message, "add detach_old: true, or remove \"because\"");
        }
    }
    let implied = if transfers.is_empty() { RunbookKind::Maintenance } else { RunbookKind::Planned };
    if let Some(kind) = root.get("kind")
        && let Some(written) = kind.text()
    {
        let error = match (written, transfers.is_empty()) {
            ("maintenance", false) => {
                Some(("a maintenance runbook cannot contain a role.transfer step", "set kind: planned or kind: forced"))
            }
            ("planned", true) => Some((
                "a planned runbook requires a role.transfer step",
                "set kind: maintenance, or add - role.transfer: {}",
            )),
            _ => None,
        };
        if let Some((message, remedy)) = error {
            faults.add(kind.at, btn::CONTRADICTION, message, remedy);
        }
    }
    implied
}
