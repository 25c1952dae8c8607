//! Words the errors of a dry run: one sentence for each task in a `PlanView`, and one for each cause in its text.

use std::collections::HashMap;

use baton_encoding::join_truncated;
use baton_model::{
    ids::HostName,
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, UnreachableHostPolicy},
};

use super::{HOSTS_MAX, group_by_key};
use crate::view::TaskDryRunResult;

/// A task whose dry run returned an error.
#[derive(Clone, Copy)]
pub struct DryRunFailure<'a> {
    pub step: &'a PlanStep,
    pub host: &'a HostName,
    pub fault: &'a Fault,
}

/// Returns the parts of a failure's sentence that follow the step and the host: the effect and the cause.
type FailureWording = fn(&DryRunFailure) -> (&'static str, String);

/// A warning has only the error code, because the full error is shown next to its step.
pub(super) const WARNING: FailureWording = |DryRunFailure { step, fault, .. }| {
    let is_skipped = step.unreachable == UnreachableHostPolicy::Skip && fault.is_unreachable();
    (if is_skipped { " would be skipped" } else { " would fail now" }, format!(" ({})", fault.code))
};
pub(super) const HALT: FailureWording = |failure| ("", format!(": {}", failure.fault));

impl<'a> DryRunFailure<'a> {
    pub fn list(plan: &'a ExecutionPlan, observations: &'a [TaskDryRunResult]) -> Vec<Self> {
        let steps: HashMap<_, _> = plan.steps().map(|step| (&step.id, step)).collect();
        let failures = observations.iter().filter_map(|observed| {
            Some(Self { step: steps.get(&observed.step)?, host: &observed.host, fault: observed.fault.as_ref()? })
        });
        failures.filter(|failure| failure.fault.code != btn::DEPENDS_ON_EARLIER_STEPS).collect()
    }

    /// The entry of `PlanView::warnings`.
    pub fn warning(&self) -> String {
        describe(&[*self], WARNING)
    }

    /// The entry of `PlanView::fails_after_move`.
    pub fn halt(&self) -> String {
        describe(&[*self], HALT)
    }
}

/// Describes failures with one cause, such as `steps 1, 2 would fail now on db1, db2 (BTN-0140)`.
fn describe(failures: &[DryRunFailure], wording: FailureWording) -> String {
    let (effect, cause) = wording(&failures[0]);
    let hosts_by_step = group_by_key(failures.iter().map(|own| ((&own.step.id, &own.step.name), own.host)));
    let places = group_by_key(hosts_by_step.into_iter().map(|(step, hosts)| (hosts, step))).into_iter();
    let places = places.map(|(hosts, steps)| {
        let steps = match steps[..] {
            [(id, name)] => format!("step {id} \"{name}\""),
            _ => format!("steps {}", join_truncated(steps.iter().map(|(id, _)| id), usize::MAX)),
        };
        format!("{steps}{effect} on {}", join_truncated(hosts, HOSTS_MAX))
    });
    format!("{}{cause}", Vec::from_iter(places).join("; "))
}

/// Merges the sentences of failures with the same cause, and keeps all other sentences. Also returns the errors of the
/// failures that it found.
pub(super) fn merge<'a>(
    sentences: &[String],
    failures: &[DryRunFailure<'a>],
    wording: FailureWording,
) -> (Vec<String>, Vec<&'a Fault>) {
    let known: HashMap<_, _> = failures.iter().map(|failure| (describe(&[*failure], wording), *failure)).collect();
    let by_cause = group_by_key(sentences.iter().map(|sentence| match known.get(sentence) {
        Some(failure) => (wording(failure), Some(*failure)),
        None => (("", sentence.clone()), None),
    }));
    let merged = by_cause.into_iter().map(|((_, sentence), failures)| {
        Option::<Vec<_>>::from_iter(failures).map_or(sentence, |failures| describe(&failures, wording))
    });
    (merged.collect(), sentences.iter().filter_map(|sentence| Some(known.get(sentence)?.fault)).collect())
}
