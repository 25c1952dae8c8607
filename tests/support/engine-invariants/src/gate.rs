//! Invariants of gates: no step passes a closed gate, a site move keeps its order, and no gate waits for ever.

use std::collections::BTreeSet;

use baton_model::group::DEPENDENCIES;

use baton_engine::{
    progress::{GateDecision, decide_gate},
    state::{ReplicatedState, Run, RunPhase},
};

pub(super) fn check(before: &ReplicatedState, after: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    for run in after.runs.values() {
        if !run.phase.is_abort() && run.gates.iter().any(|gate| gate.stage < run.next_stage()) {
            violations.push(format!("{} has started a step behind a closed gate", run.id));
        }
        violations.extend(check_order(before, after, run));
        violations.extend(check_progress(after, run));
    }
    violations
}

/// Compares the progress of dependent runs without reading their gates, so that a missing gate is detected too.
fn check_order(before: &ReplicatedState, after: &ReplicatedState, run: &Run) -> Option<String> {
    let site_move = after.site_move_of(run).filter(|_| !run.overrides.contains_key(DEPENDENCIES))?;
    let has_begun =
        |run: &Run, stage: usize| run.plan.stages[stage].steps.iter().any(|step| run.steps[&step.id].began.is_some());
    let begins = |stage| has_begun(run, stage) && !before.runs.get(&run.id).is_some_and(|run| has_begun(run, stage));
    if begins(run.plan.transfer_stage()?) {
        for dependency in site_move.dependencies_of(&run.id.group) {
            if dependency.result.is_none() || after.groups.get(&dependency.run.group)?.primary != dependency.new {
                return Some(format!("{} began its role transfer before {} had moved", run.id, dependency.run.group));
            }
        }
    }
    if !site_move.forced && begins(run.plan.stages.iter().position(|stage| !stage.precheck)?) {
        let dependents = site_move.groups.values().filter(|group| group.depends_on.contains(&run.id.group));
        for dependent in dependents.filter_map(|group| after.runs.get(&group.run)) {
            if Some(dependent.stage) < dependent.plan.transfer_stage() || dependent.phase == RunPhase::RolledBack {
                return Some(format!("{} began its steps while {} was not stopped", run.id, dependent.id.group));
            }
        }
    }
    None
}

/// Follows the runs that wait for each other. The last one must be working, or waiting for the leader or an operator.
fn check_progress(state: &ReplicatedState, run: &Run) -> Option<String> {
    let (mut waiting, mut visited) = (run, BTreeSet::new());
    while let GateDecision::WaitFor(id) = decide_gate(state, waiting)? {
        match state.runs.get(&id).filter(|other| !other.phase.is_finished() && visited.insert(&other.id)) {
            Some(other) => waiting = other,
            None => return Some(format!("{} waits for {id}, which has finished or is deadlocked", run.id)),
        }
    }
    None
}
