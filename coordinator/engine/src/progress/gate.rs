//! Decides from the state of other groups whether the gate that holds a run opens.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    author::ChangeAuthor,
    ids::{GroupName, MemberName, RunId},
    time::Moment,
};

use super::{changes_without_undo, left_changes, rollback};
use crate::{
    level::GatedClusterFeature,
    state::{GateCondition, Group, ReplicatedState, Run, RunPhase, run::StepStatus},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GateDecision {
    Open,
    /// The gate stays closed until this unfinished run has made progress.
    WaitFor(RunId),
    Paused,
    /// No unfinished run will open the gate, and a rollback might not be safe.
    Blocked(String),
    /// The gate will never open, and a rollback returns the group to a working state.
    RollBack(String),
}

/// Returns `None` if no gate holds the run.
pub fn decide_gate(state: &ReplicatedState, run: &Run) -> Option<GateDecision> {
    Some(match &run.current_gate()?.condition {
        GateCondition::Resumed { .. } => GateDecision::Paused,
        GateCondition::DependentsStopped { runs } => check_dependents(state, run, runs),
        GateCondition::DependenciesMoved { primaries } => check_dependencies(state, run, primaries),
        GateCondition::DependenciesRestored { runs } => check_restored(state, run, runs),
    })
}

/// Returns the decision about the run's gate, unless the state already reflects it.
pub fn pending_gate_decision(state: &ReplicatedState, run: &Run) -> Option<GateDecision> {
    let recorded = run.current_gate()?.blocked.as_ref();
    decide_gate(state, run).filter(|decision| match decision {
        GateDecision::Open | GateDecision::RollBack(_) => true,
        GateDecision::Blocked(reason) => recorded != Some(reason),
        GateDecision::WaitFor(_) | GateDecision::Paused => recorded.is_some(),
    })
}

pub(crate) fn apply_gate_decision(run: &mut Run, decision: GateDecision, author: &ChangeAuthor, index: u64) {
    let Some(position) = run.current_gate_index() else { return };
    match decision {
        GateDecision::Open => drop(run.gates.remove(position)),
        GateDecision::WaitFor(_) | GateDecision::Paused => run.gates[position].blocked = None,
        GateDecision::Blocked(reason) => {
            run.record_event(author, format!("cannot continue: {reason}"));
            run.gates[position].blocked = Some(reason);
        }
        GateDecision::RollBack(cause) => rollback::begin(run, cause, author, index),
    }
}

/// Returns whether a gate holds the run, and records when the wait began.
pub(super) fn wait_at_gate(run: &mut Run, now: Moment) -> bool {
    let Some(position) = run.current_gate_index() else { return false };
    run.gates[position].reached.get_or_insert(now);
    // A maintenance window counts only if it is open after the gate has opened.
    for step in run.steps.values_mut().filter(|step| step.verdict == StepStatus::AwaitsWindow) {
        step.verdict = StepStatus::Open;
    }
    true
}

fn check_dependents(state: &ReplicatedState, run: &Run, dependents: &BTreeSet<RunId>) -> GateDecision {
    let related = state.site_move_of(run).into_iter().flat_map(|site_move| site_move.related_to(&run.id.group));
    let mut decision = GateDecision::Open;
    for id in related.map(|group| &group.run).chain(dependents) {
        let is_continuing =
            |other: &&Run| matches!(other.phase, RunPhase::Running | RunPhase::Halted { .. } | RunPhase::Succeeded);
        let Some(other) = state.runs.get(id).filter(is_continuing) else {
            return GateDecision::RollBack(format!("the related run {id} was aborted or rolled back"));
        };
        let is_ready = match dependents.contains(id) {
            true => has_stopped(other),
            false => other.plan.stages.get(other.stage).is_none_or(|stage| !stage.precheck),
        };
        if !is_ready && decision == GateDecision::Open {
            decision = GateDecision::WaitFor(id.clone());
        }
    }
    decision
}

/// Whether the run has finished the steps before its role transfer, and so have the runs of its own dependents.
fn has_stopped(run: &Run) -> bool {
    run.plan.transfer_stage().is_some_and(|transfer| run.stage >= transfer) && !awaits_dependents(run)
}

fn awaits_dependents(run: &Run) -> bool {
    run.gates.iter().any(|gate| matches!(gate.condition, GateCondition::DependentsStopped { .. }))
}

fn check_restored(state: &ReplicatedState, run: &Run, dependencies: &BTreeSet<RunId>) -> GateDecision {
    // A run with nothing to undo still waits for the sake of its own dependents, which wait only for this run.
    let has_dependents = state.dependents_of(&run.id.group).any(|name| state.open_run(name).is_some());
    let has_undo = run.plan.steps().any(|step| !step.undo.is_empty() && run.steps[&step.id].began.is_some());
    if !has_undo && !has_dependents {
        return GateDecision::Open;
    }
    // A run that still waits for its dependents has changed nothing, and ends because of this abort.
    let mut moving = dependencies.iter().filter_map(|id| state.moving_run(&id.group));
    if let Some(other) = moving.find(|other| !awaits_dependents(other)) {
        return GateDecision::WaitFor(other.id.clone());
    }
    if let Some(name) = state.moved_dependency(run) {
        return GateDecision::Blocked(format!("{name} has moved, so {} would use its former primary", run.id.group));
    }
    let aborted = |id: &RunId| state.unresolved_aborted_run(&id.group).filter(|other| other.id >= *id);
    match dependencies.iter().find_map(aborted).map(|other| &other.id) {
        Some(id) => GateDecision::Blocked(format!("{id} was not undone completely, so {} may be down", id.group)),
        None => GateDecision::Open,
    }
}

/// Waits for a state and not for particular runs, so that an operator can move a dependency with another runbook.
fn check_dependencies(state: &ReplicatedState, run: &Run, primaries: &BTreeMap<GroupName, MemberName>) -> GateDecision {
    if let Some(moving) = primaries.keys().find_map(|name| state.moving_run(name)) {
        return GateDecision::WaitFor(moving.id.clone());
    }
    let Some(problem) = primaries.iter().find_map(|(name, planned)| find_problem(state, run, name, planned)) else {
        return GateDecision::Open;
    };
    match rolled_back_dependency(state, run, primaries) {
        Some(Run { id, transferred: true, .. }) => {
            GateDecision::RollBack(format!("the dependency {} has moved back since {id}", id.group))
        }
        Some(Run { id, .. }) => {
            GateDecision::RollBack(format!("{id} was rolled back, so the dependency {} did not move", id.group))
        }
        None => GateDecision::Blocked(problem),
    }
}

fn find_problem(state: &ReplicatedState, run: &Run, name: &GroupName, planned: &MemberName) -> Option<String> {
    let Some(group) = state.groups.get(name) else { return Some(format!("group {name} does not exist")) };
    if group.unsettled.is_some() {
        return Some(format!("the primary of {name} has not been confirmed since disaster recovery"));
    }
    if group.primary != *planned {
        return Some(format!("the primary of {name} is {}, but this run was planned for {planned}", group.primary));
    }
    let promotion = state.promoting_run(name).filter(|promotion| promotion.ended >= Some(run.started.when))?;
    let is_completed = state.level.has(GatedClusterFeature::OwedSteps) && promotion.settled && group.owed.is_none();
    (promotion.phase != RunPhase::Succeeded && !is_completed)
        .then(|| format!("{} was aborted after the role had moved, so {name} may be down", promotion.id))
}

/// Returns a dependency's run if a switchover has rolled back all dependencies, or they have moved back, and this run
/// can be undone completely.
/// An operator's abort does not count, because the operator may be about to move the dependency in another way.
fn rolled_back_dependency<'s>(
    state: &'s ReplicatedState,
    run: &Run,
    primaries: &BTreeMap<GroupName, MemberName>,
) -> Option<&'s Run> {
    let site_move = state.site_move_of(run).filter(|site_move| !site_move.forced)?;
    let mut first = None;
    for (name, planned) in primaries {
        let moving = site_move.groups.get(name);
        if find_problem(state, run, name, moving.map_or(planned, |group| &group.old)).is_some() {
            return None;
        }
        if let Some(group) = moving {
            let is_back = |other: &&Run| match other.transferred {
                true => state.level.has(GatedClusterFeature::Supersession),
                false => other.rollback_cause.is_some() && is_restored(state, other),
            };
            first.get_or_insert(state.runs.get(&group.run).filter(is_back)?);
        }
    }
    first.filter(|_| changes_without_undo(run, state.level).is_none())
}

/// Whether a rollback has returned the group to a working state. In a group that repairs itself, what remains on a lost
/// target does not count.
fn is_restored(state: &ReplicatedState, run: &Run) -> bool {
    let repairs_itself = state.level.has(GatedClusterFeature::UnreachableHostDecision)
        && state.groups.get(&run.id.group).is_some_and(Group::has_active_repairs);
    repairs_itself || !left_changes(run, state.level)
}
