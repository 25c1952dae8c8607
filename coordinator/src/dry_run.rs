//! Asks hosts what a plan would find there now, before there is a run. A dry run asks for every
//! step, and a start only for the prechecks that can refuse it. The start of a drill or of a booked
//! run also asks for the steps after the move of the role.
//!
//! The run repeats its prechecks, because things may have changed meanwhile. The questions change
//! nothing on a host. If a host does not answer, the run does not begin.

use std::time::Duration;

use baton_model::{
    action::sql,
    ids::{HostName, StepId},
    outcome::{Fault, Observation},
    plan::{Condition, Plan, Refusal, Step, Task, Unreachable},
    view::ObservedTask,
};
use futures::{StreamExt as _, stream};

use crate::sessions::Sessions;

/// How long one host may take.
const PATIENCE: Duration = Duration::from_secs(15);
/// Hosts that are asked at the same time.
const ASKED_AT_ONCE: usize = 64;
/// Hosts that a refusal names. The others are only counted.
const NAMED_MAX: usize = 8;

/// Asks for everything that the plan would do.
pub async fn all_steps(sessions: &Sessions, plan: &Plan) -> Vec<ObservedTask> {
    ask(sessions, plan.steps()).await
}

/// Asks for the prechecks that can refuse the start, and with `after_transfer` for the steps after the role transfer.
pub async fn before_start(sessions: &Sessions, plan: &Plan, after_transfer: bool) -> Vec<ObservedTask> {
    let prechecks = refusing(plan).map(|(step, _)| step);
    let steps: Vec<&Step> = prechecks.chain(plan.halting_after_transfer().filter(|_| after_transfer)).collect();
    ask(sessions, steps).await
}

async fn ask<'a>(sessions: &Sessions, steps: impl IntoIterator<Item = &'a Step>) -> Vec<ObservedTask> {
    let asked: Vec<(StepId, Task, Option<String>)> = steps
        .into_iter()
        .flat_map(|step| {
            step.tasks().iter().map(|task| (step.id.clone(), task.clone(), doubt(step, task))).collect::<Vec<_>>()
        })
        .collect();
    stream::iter(asked)
        .map(|(step, task, doubt)| async move {
            let answer = if task.deferred {
                Err(Fault::new("BTN-0146", "its values depend on what earlier steps find.", ""))
            } else if let Some(doubt) = doubt {
                Ok(Observation::CannotTell { why: format!("not asked: {doubt}") })
            } else {
                sessions.observe(&task.host, &task.action, &task.params, PATIENCE).await
            };
            let (observation, fault) = match answer {
                Ok(observation) => (Some(observation), None),
                Err(fault) => (None, Some(fault)),
            };
            ObservedTask { step, host: task.host, observation, fault }
        })
        .buffered(ASKED_AT_ONCE)
        .collect()
        .await
}

/// Why a host is not asked. A dry run only asks for actions that certainly change nothing. A
/// precheck that can refuse the start is always asked for, and the agent prevents any change.
fn doubt(step: &Step, task: &Task) -> Option<String> {
    if step.refusal.is_some() { None } else { sql::doubt(&task.action, &task.params) }
}

/// The steps that can refuse a start, except for those that the operator has overridden.
fn refusing(plan: &Plan) -> impl Iterator<Item = (&Step, &Refusal)> {
    let heeded = |refusal: &Refusal| refusal.guard.as_ref().is_none_or(|guard| !plan.overrides.contains_key(guard));
    plan.steps()
        .filter(|step| !matches!(step.condition, Condition::Never(_)))
        .filter_map(|step| Some((step, step.refusal.as_ref()?)))
        .filter(move |(_, refusal)| heeded(refusal))
}

/// The refusal by the first precheck that does not certainly hold, with the answer of each host.
pub fn refusal(plan: &Plan, found: &[ObservedTask]) -> Option<Fault> {
    refusing(plan).find_map(|(step, refusal)| {
        let seen: Vec<String> = step.tasks().iter().filter_map(|task| against(step, &task.host, found)).collect();
        if seen.is_empty() {
            return None;
        }
        let more = match seen.len().saturating_sub(NAMED_MAX) {
            0 => String::new(),
            number => format!("; and {number} hosts more"),
        };
        let message = format!(
            "runbook {} of {} does not start: precheck {} \"{}\" does not hold: {}{more}.",
            plan.runbook,
            plan.group,
            step.id,
            step.name,
            seen.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join("; "),
        );
        let remedy = refused_to_look(step, found).map_or(&refusal.remedy, |fault| &fault.remedy);
        let remedy = remedy.trim().trim_end_matches('.');
        let remedy = match &refusal.guard {
            None => format!("{remedy}."),
            Some(guard) => format!(
                "{remedy}. Or let the run begin with --override {guard}=REASON: it then halts at that precheck, for you to decide."
            ),
        };
        Some(Fault::new("BTN-0106", message, remedy))
    })
}

/// The first fault, if hosts speak against the start only because their policy or a missing secret keeps them from
/// looking. The runbook's remedy would not help then.
fn refused_to_look<'a>(step: &Step, found: &'a [ObservedTask]) -> Option<&'a Fault> {
    let objects = |said: &&ObservedTask| !matches!(said.observation, Some(Observation::InPlace { .. }));
    let mut objections = found.iter().filter(|said| said.step == step.id).filter(objects);
    let first = objections.next()?.fault.as_ref().filter(|fault| fault.is_refusal())?;
    objections.all(|said| said.fault.as_ref().is_some_and(Fault::is_refusal)).then_some(first)
}

/// Why one host speaks against the start. A host that does not answer does too.
fn against(step: &Step, host: &HostName, found: &[ObservedTask]) -> Option<String> {
    let Some(said) = found.iter().find(|said| said.step == step.id && said.host == *host) else {
        return Some(format!("{host} was not asked"));
    };
    match (&said.observation, &said.fault) {
        (Some(Observation::InPlace { .. }), _) => None,
        (Some(Observation::Differs { change }), _) => Some(format!("on {host} is needed: {}", change.trim_end())),
        (Some(Observation::CannotTell { why }), _) => Some(format!("{host} cannot tell: {why}")),
        // The run skips such a host, or halts because of it.
        (None, Some(fault)) if fault.is_out_of_reach() && step.unreachable == Unreachable::Skip => None,
        (None, Some(fault)) => {
            Some(format!("{host} does not say: {} {}", fault.code, fault.message.trim_end_matches('.')))
        }
        (None, None) => Some(format!("{host} does not say")),
    }
}

#[cfg(test)]
mod tests;
