//! The view of a site move.

use baton_engine::{
    progress::{GateDecision, decide_gate, pending_gate_decision},
    state::{ReplicatedState, Run, SiteMove, SiteMoveGroup},
};
use baton_model::{ended_run::RunResult, time::Moment};
use baton_status::view::{SiteMoveGroupView, SiteMovePhase, SiteMoveView};

use super::run::summary;
use crate::authorization::VisibleGroups;

/// Returns `None` if the caller may see none of the groups.
pub fn view(
    state: &ReplicatedState,
    site_move: &SiteMove,
    visible: &VisibleGroups,
    now: Moment,
) -> Option<SiteMoveView> {
    let groups = site_move.in_order().into_iter().filter(|group| visible.contains(&group.run.group));
    let groups: Vec<_> = groups.map(|group| group_view(state, group, now)).collect();
    let mut left_behind = site_move.left_behind.clone();
    left_behind.retain(|group, _| visible.contains(group));
    let ends = site_move.groups.values().filter_map(|group| Some(group.result.as_ref()?.ended));
    (!groups.is_empty() || !left_behind.is_empty()).then(|| SiteMoveView {
        id: site_move.id.clone(),
        from: site_move.id.site.clone(),
        to: site_move.to.clone(),
        forced: site_move.forced,
        phase: phase(state, site_move, now),
        started: site_move.started.clone(),
        aborted: site_move.aborted.clone(),
        ended: ends.max().filter(|_| site_move.is_finished()),
        groups,
        left_behind,
        refused: None,
        now,
    })
}

fn phase(state: &ReplicatedState, site_move: &SiteMove, now: Moment) -> SiteMovePhase {
    let mut groups = site_move.groups.values();
    if !site_move.is_finished() {
        let mut open = groups.filter(|group| group.result.is_none()).filter_map(|group| state.runs.get(&group.run));
        return if open.all(|run| needs_operator(state, run, now)) {
            SiteMovePhase::Waiting
        } else {
            SiteMovePhase::Running
        };
    }
    let has_succeeded =
        |group: &SiteMoveGroup| group.result.as_ref().is_some_and(|run| run.end == RunResult::Succeeded);
    match site_move.aborted {
        Some(_) => SiteMovePhase::Aborted,
        None if site_move.left_behind.is_empty() && groups.all(has_succeeded) => SiteMovePhase::Succeeded,
        None => SiteMovePhase::Incomplete,
    }
}

/// Whether the run waits for an operator, itself or through the runs that it waits for.
fn needs_operator<'s>(state: &'s ReplicatedState, mut run: &'s Run, now: Moment) -> bool {
    for _ in 0..state.groups.len() {
        match decide_gate(state, run) {
            Some(GateDecision::WaitFor(id)) if let Some(other) = state.runs.get(&id) => run = other,
            _ => return summary(run, now).waiting && pending_gate_decision(state, run).is_none(),
        }
    }
    true
}

fn group_view(state: &ReplicatedState, group: &SiteMoveGroup, now: Moment) -> SiteMoveGroupView {
    let (run, result) = (state.runs.get(&group.run), group.result.as_ref());
    let summary = run.map(|run| summary(run, now));
    let state_name = match (&summary, result.map(|result| result.end)) {
        (Some(summary), _) => summary.state(),
        (None, Some(RunResult::Succeeded)) => "succeeded",
        (None, Some(RunResult::RolledBack)) => "rolled back",
        (None, Some(RunResult::Aborted)) => "aborted",
        (None, None) => "unknown",
    };
    let reason = summary.as_ref().map(|summary| summary.why.clone()).filter(|reason| !reason.is_empty());
    SiteMoveGroupView {
        group: group.run.group.clone(),
        order: group.order,
        depends_on: group.depends_on.clone(),
        run: group.run.clone(),
        runbook: group.runbook.clone(),
        old: group.old.clone(),
        new: group.new.clone(),
        state: state_name.to_owned(),
        detail: reason.or_else(|| describe_current_step(run?)).unwrap_or_default(),
        transferred: run.map_or(result.is_some_and(|result| result.moved_to.is_some()), |run| run.transferred),
        outage: run.map_or(result.and_then(|result| result.outage), |run| run.outage),
        summary,
    }
}

fn describe_current_step(run: &Run) -> Option<String> {
    let id = run.current_steps().into_iter().next().filter(|_| !run.phase.is_finished())?;
    Some(format!("step {id}: {}", run.name_of(run.source_step(&id)?)))
}
