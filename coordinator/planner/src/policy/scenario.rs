//! Enumerates the ways to start a runbook: every primary, every target, and every combination of inputs.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    group::Group,
    ids::{MemberName, RunbookName},
    outcome::Fault,
    runbook::{HostSelector, Runbook, RunbookInput, RunbookInputType, StepDefinition, collect_strings, expressions_of},
};
use serde_json::{Value, json};

use crate::validate::has_target;

/// Maximum number of scenarios of one runbook. It limits the time and memory that planning takes.
const SCENARIOS_MAX: usize = 50_000;

#[derive(Clone)]
pub(super) struct PolicyScenario<'a> {
    pub(super) old: &'a MemberName,
    pub(super) new: Option<&'a MemberName>,
    pub(super) accepted_data_loss: bool,
    /// The value of each input. `None` stands for any value that an operator may type.
    pub(super) inputs: BTreeMap<&'a str, Option<Value>>,
}

pub(super) fn list_scenarios<'a>(
    group: &'a Group,
    name: &RunbookName,
    runbook: &'a Runbook,
) -> Result<Vec<PolicyScenario<'a>>, Fault> {
    let members = || group.members.keys();
    let targets: Vec<Option<&MemberName>> = match (runbook.has_transfer(), has_target(runbook)) {
        (true, _) => members().map(Some).collect(),
        (false, true) => members().map(Some).chain([None]).collect(),
        (false, false) => vec![None],
    };
    let mut scenarios = Vec::new();
    for old in members() {
        for &new in targets.iter().filter(|new| !runbook.has_transfer() || **new != Some(old)) {
            for &accepted_data_loss in data_loss_values(runbook) {
                scenarios.push(PolicyScenario { old, new, accepted_data_loss, inputs: BTreeMap::new() });
            }
        }
    }
    let inputs: Vec<(&str, Vec<Option<Value>>)> = runbook
        .inputs
        .iter()
        .map(|(name, input)| (name.as_str(), input_values(group, input, selects_host(runbook, name))))
        .collect();
    if inputs.iter().fold(scenarios.len(), |count, (_, values)| count.saturating_mul(values.len())) > SCENARIOS_MAX {
        let message = format!(
            "cannot compute the policies of group {}: runbook {name} has more than {SCENARIOS_MAX} combinations of \
             primary, target and inputs.",
            group.name
        );
        return Err(Fault::new(btn::TOO_MANY_VARIANTS, message, "Split it into runbooks with fewer inputs."));
    }
    for (input_name, values) in inputs {
        let mut combined = Vec::new();
        for scenario in &scenarios {
            for value in &values {
                let mut scenario = scenario.clone();
                scenario.inputs.insert(input_name, value.clone());
                combined.push(scenario);
            }
        }
        scenarios = combined;
    }
    Ok(scenarios)
}

fn data_loss_values(runbook: &Runbook) -> &'static [bool] {
    const NAME: &str = "accepted_data_loss";
    let in_steps = runbook.all_steps().flat_map(StepDefinition::expressions).any(|one| one.references().contains(NAME));
    if in_steps || runbook.require.iter().any(|rule| rule.expect.contains(NAME)) { &[false, true] } else { &[false] }
}

fn input_values(group: &Group, input: &RunbookInput, selects_host: bool) -> Vec<Option<Value>> {
    let members = || group.members.keys().map(MemberName::as_str);
    // An input that selects a host can sensibly be only the name of a host or of its member.
    let names = || members().chain(group.all_hosts().map(|host| host.as_str())).collect::<BTreeSet<_>>().into_iter();
    let mut values: Vec<Option<Value>> = match input.kind {
        RunbookInputType::Boolean => vec![Some(json!(false)), Some(json!(true))],
        RunbookInputType::Choice => input.choices.iter().map(|choice| Some(json!(choice))).collect(),
        RunbookInputType::Member => members().map(|member| Some(json!(member))).collect(),
        RunbookInputType::String if selects_host => names().map(|name| Some(json!(name))).collect(),
        RunbookInputType::List if selects_host => names().map(|name| Some(json!([name]))).collect(),
        RunbookInputType::String | RunbookInputType::List | RunbookInputType::Integer => vec![None],
    };
    let omitted = input.default.clone().or((!input.required).then_some(Value::Null));
    if omitted.is_some() && !values.contains(&omitted) {
        values.push(omitted);
    }
    values
}

fn selects_host(runbook: &Runbook, input: &str) -> bool {
    let names = BTreeSet::from([format!("input.{input}")]);
    runbook.all_steps().any(|step| step.on.iter().any(|selector| selector_reads(step, selector, &names)))
}

/// Whether the host that a selector names depends on one of `names`, directly or through the step's loop item.
pub(super) fn selector_reads(step: &StepDefinition, selector: &HostSelector, names: &BTreeSet<String>) -> bool {
    let HostSelector::Host(text) = selector else { return false };
    expressions_of(text).iter().any(|expression| {
        expression.reads(names) || (expression.references().contains("item") && loop_reads(step, names))
    })
}

/// Whether the list that the step loops over depends on one of `names`.
pub(super) fn loop_reads(step: &StepDefinition, names: &BTreeSet<String>) -> bool {
    let mut texts = Vec::new();
    step.for_each.iter().for_each(|list| collect_strings(list, &mut texts));
    texts.into_iter().flat_map(expressions_of).any(|expression| expression.reads(names))
}
