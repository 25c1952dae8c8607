//! The wording of a plan, for the terminal and the web console: every step and host, everything that would be
//! executed, and each cause of a failure once.

use std::{
    collections::{HashMap, HashSet},
    hash::Hash,
};

use baton_encoding::{count, join_truncated};
use baton_model::{
    ids::{HostName, MemberName, StepId},
    outcome::{DryRunObservation, Fault},
    plan::{
        ExecutionPlan, PlanDisplayText, PlanStep, PlannedTask, RunbookKind, StepCondition, StepFailurePolicy,
        StepOperation, UnreachableHostPolicy,
    },
};

use super::{
    PlanView, StatusGlyph,
    TextColor::{self, Active, Bad, Dim, Good, Plain, Warn},
    TextLine, condition,
};
use crate::view::TaskDryRunResult;

mod commands;
mod failures;

pub use commands::describe_stdin;
pub use failures::DryRunFailure;

/// Maximum number of hosts that a summary names. A step's results name all of them.
const HOSTS_MAX: usize = 4;

pub struct PlanText<'a> {
    /// Why the run would halt after the role has moved. `steps` refer to these causes, so they are shown first.
    pub halts: Vec<String>,
    pub steps: Vec<PlanStepText<'a>>,
    pub warnings: Vec<String>,
}

pub struct PlanStepText<'a> {
    pub step: &'a PlanStep,
    pub precheck: bool,
    /// Such as `service.stop on pom1, pom2`. Empty if the step has no tasks.
    pub actions: String,
    /// How the step runs, such as `2 at a time`.
    pub notes: Vec<(TextColor, String)>,
    pub lines: Vec<TextLine>,
}

impl PlanView {
    pub fn text(&self) -> PlanText<'_> {
        let plan = &self.plan;
        let failures = DryRunFailure::list(plan, &self.observations);
        let (halts, causes) = failures::merge(&self.fails_after_move, &failures, failures::HALT);
        let mut writer = PlanStepWriter {
            plan,
            observed: self.observations.iter().map(|task| ((&task.step, &task.host), task)).collect(),
            overwriting: plan.overwritten_data().into_iter().map(|data| &data.step.id).collect(),
            shown_causes: causes.into_iter().map(|fault| (fault.to_string(), None)).collect(),
        };
        let steps = plan.stages.iter().flat_map(|stage| stage.steps.iter().map(move |step| (stage, step)));
        let steps = steps.map(|(stage, step)| PlanStepText {
            step,
            precheck: stage.precheck,
            actions: summarize_tasks(step.tasks()),
            notes: writer.notes(step, stage.steps.len() > 1),
            lines: writer.lines(step, stage.precheck),
        });
        PlanText {
            halts,
            steps: steps.collect(),
            warnings: failures::merge(&self.warnings, &failures, failures::WARNING).0,
        }
    }

    /// Says whether the run can lose data.
    pub fn describe_kind(&self) -> (TextColor, &'static str) {
        match self.plan.kind {
            RunbookKind::Planned => (Good, "planned"),
            RunbookKind::Forced if !self.plan.may_lose_writes() => (Warn, "forced, without data loss"),
            RunbookKind::Forced => (Bad, "FORCED: data may be lost"),
            RunbookKind::Maintenance if self.plan.is_rehearsal() => (Good, "rehearsal"),
            RunbookKind::Maintenance => (Plain, "maintenance"),
        }
    }

    /// What an operator must know even without reading the steps, worst first. Omits `blockers`.
    pub fn risks(&self) -> Vec<TextLine> {
        let PlanText { halts, mut warnings, .. } = self.text();
        warnings.retain(|warning| !self.blockers.iter().any(|blocker| warning.ends_with(&blocker.to_string())));
        let halts = halts.iter().map(|halt| format!("would halt after the role has moved, with no rollback: {halt}"));
        let overwrites =
            (!self.plan.overwritten_data().is_empty()).then(|| format!("OVERWRITES DATA: {}", self.consequence));
        let overrides = self.plan.overrides.iter().map(|(guard, reason)| format!("{guard} is overridden: {reason}"));
        let critical = halts.chain(overwrites).map(|text| TextLine::new(Bad, text));
        critical.chain(overrides.chain(warnings).map(|text| TextLine::new(Warn, text))).collect()
    }
}

struct PlanStepWriter<'a> {
    plan: &'a ExecutionPlan,
    observed: HashMap<(&'a StepId, &'a HostName), &'a TaskDryRunResult>,
    overwriting: HashSet<&'a StepId>,
    /// The errors that have been shown in full, each with its task, or `None` if it is in `PlanText::halts`.
    shown_causes: HashMap<String, Option<(&'a StepId, &'a HostName)>>,
}

impl<'a> PlanStepWriter<'a> {
    fn notes(&self, step: &PlanStep, is_parallel: bool) -> Vec<(TextColor, String)> {
        if matches!(step.condition, StepCondition::Never(_)) {
            return Vec::new();
        }
        let rolls_back = step.on_failure == StepFailurePolicy::Rollback && self.plan.is_before_transfer(step);
        let notes = [
            is_parallel.then(|| "in parallel with the rest of its block".to_owned()),
            step.parallel.map(|parallel| format!("{parallel} at a time")),
            (step.retry.attempts > 1).then(|| format!("up to {} attempts", step.retry.attempts)),
            step.window.as_ref().map(|window| match self.plan.overrides.contains_key("window") {
                true => format!("ignores window {} (overridden)", window.name),
                false => format!("waits for window {} ({})", window.name, window.definition),
            }),
            (step.unreachable == UnreachableHostPolicy::Skip).then(|| "unreachable hosts are skipped".to_owned()),
            (step.on_failure == StepFailurePolicy::Continue).then(|| "continues on failure".to_owned()),
            rolls_back.then(|| "rolls back on failure".to_owned()),
        ];
        let overwrites = self.overwriting.contains(&step.id).then(|| (Bad, "OVERWRITES DATA".to_owned()));
        notes.into_iter().flatten().map(|note| (Dim, note)).chain(overwrites).collect()
    }

    fn lines(&mut self, step: &'a PlanStep, precheck: bool) -> Vec<TextLine> {
        let (plan, mut lines) = (self.plan, Vec::new());
        let mut add = |color: TextColor, text: String| lines.push(TextLine::new(color, text));
        let guard_name =
            |guard: &Option<String>| guard.as_ref().map_or(String::new(), |name| format!(" (safety check: {name})"));
        match &step.condition {
            StepCondition::Always => {}
            StepCondition::Never(when) => {
                let text = format!("skipped: {}", condition::describe_false(when));
                return vec![TextLine::marked(StatusGlyph::Skipped, Dim, text)];
            }
            StepCondition::Deferred(when) => {
                add(Dim, condition::describe_deferred(when, plan.steps().take_while(|other| other.id != step.id)));
            }
        }
        if let Some(refusal) = &step.refusal {
            let guard = guard_name(&refusal.guard);
            add(Dim, format!("the run cannot start unless this check passes{guard}: {}", refusal.remedy));
        }
        match &step.work {
            StepOperation::Act { tasks } if tasks.is_empty() => {
                add(Dim, "no host is selected: nothing to do".to_owned())
            }
            StepOperation::Act { tasks } => {
                let results =
                    tasks.iter().map(|task| (self.dry_run_result(step, task, precheck), task.host.to_string()));
                let results = group_by_key(results).into_iter().map(|(line, hosts)| TextLine { hosts, ..line });
                lines.extend(results);
                lines.extend(commands::describe(tasks, "", Some(&lines)));
            }
            StepOperation::Transfer { detach_old, because } => {
                let new = plan.new.as_ref().map_or("the target", |new| new.as_str());
                add(Warn, format!("point of no return: {new} becomes primary, epoch {}", plan.epoch.0 + 1));
                if *detach_old {
                    add(Warn, describe_detach(plan, &plan.old, because.as_ref()));
                }
            }
            StepOperation::Detach { member, maintenance: true, .. } => {
                add(Plain, format!("{member} gets no readers and no repairs, and cannot take over"));
            }
            StepOperation::Detach { member, because, .. } => add(Warn, describe_detach(plan, member, Some(because))),
            StepOperation::Rejoin { member } => add(Plain, format!("{member} is marked as a healthy standby again")),
            StepOperation::Rearm => add(Plain, "automatic failover is re-armed".to_owned()),
            StepOperation::ProveUnreachable { endpoints, from, guard } => {
                let (from, endpoints) =
                    (count(*from as usize, "coordinator"), endpoints.join(", ") + &guard_name(guard));
                add(Plain, format!("at least {from} must confirm that these endpoints are unreachable: {endpoints}"));
            }
            StepOperation::Confirm { text } => add(Warn, format!("requires confirmation: {text}")),
            StepOperation::Approval { text } => add(Warn, format!("requires approval by a second person: {text}")),
        }
        // A host may have several undo actions, which run in order.
        let by_host =
            group_by_key(step.undo.iter().filter(|_| plan.is_before_transfer(step)).map(|task| (&task.host, task)));
        for round in 0..by_host.iter().map(|(_, tasks)| tasks.len()).max().unwrap_or_default() {
            let tasks = Vec::from_iter(by_host.iter().filter_map(|(_, tasks)| tasks.get(round).copied().cloned()));
            lines.push(TextLine::new(Dim, format!("undo: {}", summarize_tasks(&tasks))));
            lines.extend(commands::describe(&tasks, "undo ", None));
        }
        lines
    }

    fn dry_run_result(&mut self, step: &'a PlanStep, task: &'a PlannedTask, precheck: bool) -> TextLine {
        use StatusGlyph::{Done, Failed, Pending, Unknown};
        let (glyph, color, text) = match self.observed.get(&(&step.id, &task.host)).copied() {
            _ if task.deferred => (Pending, Dim, "depends on the results of earlier steps".to_owned()),
            None => (Pending, Dim, "not checked".to_owned()),
            Some(TaskDryRunResult { fault: Some(fault), .. }) => {
                (Failed, Bad, format!("could not be checked: {}", self.describe_cause(fault, &step.id, &task.host)))
            }
            Some(observed) => match &observed.observation {
                None => (Unknown, Warn, "no response".to_owned()),
                Some(DryRunObservation::InPlace { note }) if note.is_empty() => {
                    (Done, Plain, "nothing to do".to_owned())
                }
                Some(DryRunObservation::InPlace { note }) => (Done, Plain, format!("nothing to do: {note}")),
                Some(DryRunObservation::CannotTell { why }) => (Unknown, Warn, format!("cannot determine: {why}")),
                Some(DryRunObservation::Differs { change }) => {
                    return describe_change(
                        step,
                        task,
                        precheck,
                        condition::describe_expectation(change, &task.params).trim_end(),
                    );
                }
            },
        };
        TextLine::marked(glyph, color, condition::describe_expectation(&text, &task.params))
    }

    /// Returns the error in full for the first step that has it, and a reference for later steps.
    fn describe_cause(&mut self, fault: &Fault, step: &'a StepId, host: &'a HostName) -> String {
        match *self.shown_causes.entry(fault.to_string()).or_insert(Some((step, host))) {
            Some((first, _)) if first == step => fault.to_string(),
            Some((first, host)) => format!("{}, as in step {first} on {host}", fault.code),
            None => format!("{}, as in the warning above", fault.code),
        }
    }
}

/// Describes a host that is not in the desired state. A precheck would fail now. A later read-only step may still be
/// satisfied by the steps before it.
fn describe_change(step: &PlanStep, task: &PlannedTask, precheck: bool, change: &str) -> TextLine {
    let unmet = |effect| (StatusGlyph::Pending, Plain, format!("condition not met yet; {effect} if it stays unmet"));
    let (glyph, color, verb) = match step.on_failure {
        _ if precheck => (StatusGlyph::Failed, Warn, "check fails now".to_owned()),
        _ if !task.spec().is_read_only() => (StatusGlyph::Change, Plain, "would change".to_owned()),
        StepFailurePolicy::Halt => unmet("the run waits or halts here"),
        StepFailurePolicy::Rollback => unmet("this step fails"),
        StepFailurePolicy::Continue => unmet("the run continues even"),
    };
    if !change.contains('\n') {
        return TextLine::marked(glyph, color, format!("{verb}: {change}"));
    }
    let diff_line = |line: &str| match line.as_bytes().first() {
        Some(b'+') => (Good, line.to_owned()),
        Some(b'-') => (Bad, line.to_owned()),
        Some(b'@') => (Active, line.to_owned()),
        _ => (Plain, line.to_owned()),
    };
    TextLine { block: change.lines().map(diff_line).collect(), ..TextLine::marked(glyph, color, format!("{verb}:")) }
}

fn describe_detach(plan: &ExecutionPlan, member: &MemberName, because: Option<&PlanDisplayText>) -> String {
    let reason = match because {
        Some(because) if because.deferred => " (reason depends on earlier steps)".to_owned(),
        Some(because) => format!(" ({})", because.text),
        None => String::new(),
    };
    format!("{member} is detached{reason}: {}", plan.describe_detachment())
}

fn summarize_tasks(tasks: &[PlannedTask]) -> String {
    let actions = group_by_key(tasks.iter().map(|task| (&task.action, &task.host))).into_iter();
    let actions = actions.map(|(action, hosts)| match hosts.len() {
        ..=HOSTS_MAX => format!("{action} on {}", join_truncated(hosts, HOSTS_MAX)),
        number => format!("{action} on {}", count(number, "host")),
    });
    Vec::from_iter(actions).join("; ")
}

/// Collects the values of equal keys, in the order in which the keys first appear.
fn group_by_key<K: Clone + Eq + Hash, V>(pairs: impl Iterator<Item = (K, V)>) -> Vec<(K, Vec<V>)> {
    let (mut groups, mut positions) = (Vec::new(), HashMap::new());
    for (key, value) in pairs {
        let position = *positions.entry(key.clone()).or_insert(groups.len());
        if position == groups.len() {
            groups.push((key, Vec::new()));
        }
        groups[position].1.push(value);
    }
    groups
}
