//! Stores step results. The step option `register` saves a result for later steps of the same run. The option `keep`
//! saves it on the group, as a "fact" for later runs.
//!
//! A step that was skipped or had nothing to do does not erase an existing value.

use baton_model::{
    action::Capability,
    ids::{GroupName, RunId, TaskId},
    outcome::{TaskOutcome, TaskReport},
    plan::PlanStep,
    time::Moment,
};
use serde_json::Value;

use crate::{
    level::GatedClusterFeature,
    state::{FACTS_MAX, ReplicatedState, Run, STEP_RESULT_BYTES_MAX, StepState, run::StepStatus},
};

/// Stores the step's result when its stage finishes. Returns `false`, and fails the step, if the result exceeds the
/// state's limits.
pub(super) fn store_result(state: &mut ReplicatedState, run: &mut Run, step: &PlanStep, now: Moment) -> bool {
    let proof = super::synchronous_set::registered_proof(state, run, step);
    let Some(step_state) = run.steps.get_mut(&step.id) else { return true };
    step_state.ended.get_or_insert(now);
    if step.register.is_none() && step.keep.is_none() {
        return true;
    }
    let result = proof.or_else(|| collect_results(step_state));
    let stored = match (&step.keep, &result) {
        // A skipped step has no result, so the value stored by an earlier run is kept.
        (None, _) | (_, None) => check_size(result.as_ref()),
        (Some(name), Some(value)) => {
            check_size(Some(value)).and_then(|()| store_fact(state, &run.plan.group, name, value, step_state))
        }
    };
    if let Err(reason) = stored {
        step_state.verdict = StepStatus::Failed { why: reason };
        return false;
    }
    if let Some(name) = &step.register {
        let value = result.unwrap_or_default();
        if value.is_null() && state.level.has(GatedClusterFeature::KeepKnownValues) {
            // This step has no result. Keep any value that another step has already stored under the same name.
            run.registered.entry(name.clone()).or_default();
        } else {
            run.registered.insert(name.clone(), value);
        }
    }
    true
}

/// Returns the result data of a step. For a step with one task, this is that task's data. Otherwise it is a map from
/// host name to data. Returns `None` if no host reported.
fn collect_results(step: &StepState) -> Option<Value> {
    match step.verdict {
        StepStatus::Open => {}
        StepStatus::Waiting
        | StepStatus::AwaitsWindow
        | StepStatus::Probing { .. }
        | StepStatus::AwaitsLease { .. }
        | StepStatus::Done { .. }
        | StepStatus::Skipped { .. }
        | StepStatus::Failed { .. } => return None,
    }
    let reported = step.tasks.iter().filter_map(|task| Some((&task.host, &task.report.as_ref()?.data)));
    let result: Vec<_> = reported.collect();
    match result.as_slice() {
        [] => None,
        [(_, only)] if step.tasks.len() == 1 => Some((*only).clone()),
        several => Some(several.iter().map(|(host, data)| (host.to_string(), (*data).clone())).collect()),
    }
}

fn check_size(result: Option<&Value>) -> Result<(), String> {
    let bytes = result.map_or(0, |value| value.to_string().len());
    if bytes <= STEP_RESULT_BYTES_MAX {
        return Ok(());
    }
    Err(format!("the results of its hosts total {bytes} bytes, which exceeds the limit of {STEP_RESULT_BYTES_MAX}"))
}

/// Stores a value as a group fact: a step result that later runs can read.
fn store_fact(
    state: &mut ReplicatedState,
    group: &GroupName,
    name: &str,
    result: &Value,
    step: &StepState,
) -> Result<(), String> {
    let Some(group) = state.groups.get_mut(group) else { return Ok(()) };
    let existing = group.facts.get(name);
    if existing.is_none() && group.facts.len() >= FACTS_MAX {
        return Err(format!("cannot store fact {name}: the group has reached the limit of {FACTS_MAX} facts"));
    }
    let value = match existing {
        Some(existing) if state.level.has(GatedClusterFeature::KeepKnownValues) => {
            let value = merge_fact(existing, result, step);
            if value == *existing {
                return Ok(());
            }
            check_size(Some(&value))?;
            value
        }
        _ => result.clone(),
    };
    group.facts.insert(name.to_owned(), value);
    group.revision += 1;
    Ok(())
}

/// Merges a step's new result into the value that the group stored from an earlier run. A host that reported no new
/// data keeps its old value. Hosts that are no longer in the step are removed.
fn merge_fact(existing: &Value, result: &Value, step: &StepState) -> Value {
    match (existing, result) {
        (existing, Value::Null) => existing.clone(),
        (Value::Object(existing), Value::Object(result)) if step.tasks.len() != 1 => {
            let of_host = |host: String| {
                let new = result.get(&host).filter(|data| !data.is_null());
                // A host that was skipped has no entry in the new result, so fall back to its stored value.
                let data = new.or_else(|| existing.get(&host)).or_else(|| result.get(&host))?.clone();
                Some((host, data))
            };
            Value::Object(step.tasks.iter().filter_map(|task| of_host(task.host.to_string())).collect())
        }
        (_, result) => result.clone(),
    }
}

/// Returns the result data that the same task produced in an earlier run of this runbook. This is needed when a host
/// finds the work already done and therefore reports no data.
pub(crate) fn previous_result(state: &ReplicatedState, run: &Run, id: &TaskId, report: &TaskReport) -> Option<Value> {
    if !state.level.has(GatedClusterFeature::KeepKnownValues) || report.outcome != TaskOutcome::Unchanged {
        return None;
    }
    let task = run.task(id).filter(|task| task.spec().has(Capability::RunsOnce))?;
    // A skipped program reports a dummy success code. The real exit code is in the earlier run that executed it.
    if !report.data.is_null() && !task.spec().has(Capability::RunsProgram) {
        return None;
    }
    run.planned_step(&id.step).filter(|step| step.register.is_some() || step.keep.is_some())?;
    let first = RunId { group: id.run.group.clone(), number: 0 };
    let earlier = state.runs.range(first..id.run.clone()).rev().map(|(_, earlier)| earlier);
    let same = earlier
        .filter(|earlier| earlier.plan.runbook == run.plan.runbook)
        .filter_map(|earlier| earlier.task(id))
        .filter(|earlier| earlier.action == task.action && earlier.params == task.params);
    same.filter_map(|earlier| earlier.report.as_ref()).map(|report| &report.data).find(|data| !data.is_null()).cloned()
}
