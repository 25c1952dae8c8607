//! Site moves that start at a set time, and the failback of a site's drill. Each group holds its own scheduled run, and
//! those of one move share their number.

use std::collections::BTreeMap;

use baton_model::{
    ended_run::FinishedRunSummary,
    ids::{GroupName, SiteMoveId},
    outcome::Fault,
    time::Moment,
};

use super::{
    LogApplyContext,
    scheduled_runs::{
        check_no_open_drill, check_replaceable, check_schedulable, drill_schedule, reviewed_schedule, store_schedule,
    },
};
use crate::{
    command::{ProposalResult, SiteMoveRun, SiteMoveStart},
    state::{DrillRun, ReplicatedState, ScheduledRun, ScheduledSiteMove, SiteMoveGroup},
};

pub(super) fn schedule(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    at: Moment,
    start: &SiteMoveStart,
    inputs: &BTreeMap<GroupName, BTreeMap<String, String>>,
) -> Result<ProposalResult, Fault> {
    for SiteMoveRun { plan, drill, .. } in &start.runs {
        check_schedulable(plan, at, context.author.when)?;
        check_no_open_drill(state, plan)?;
        check_replaceable(state, &plan.group, drill.is_some())?;
    }
    let site_move = Some(ScheduledSiteMove { from: start.from.clone(), to: start.to.clone() });
    for SiteMoveRun { plan, drill, .. } in &start.runs {
        let scheduled = reviewed_schedule(context, at, inputs.get(&plan.group).unwrap_or(&BTreeMap::new()), plan);
        let scheduled = ScheduledRun { drill: drill.clone(), site_move: site_move.clone(), ..scheduled };
        store_schedule(state, context, &plan.group, scheduled)?;
    }
    Ok(ProposalResult::Done)
}

/// Checks that a scheduled move was not cancelled, and that a drill can schedule its failback.
pub(super) fn check_start(state: &ReplicatedState, start: &SiteMoveStart) -> Result<(), Fault> {
    let is_scheduled = |run: &&SiteMoveRun| {
        let scheduled = state.groups.get(&run.plan.group).and_then(|group| group.booking.as_ref());
        scheduled.is_some_and(|scheduled| Some(scheduled.number) == start.scheduled && scheduled.missed.is_none())
    };
    if start.scheduled.is_some() && !start.runs.iter().any(|run| is_scheduled(&run)) {
        let message = format!("cannot start the move of site {}: it is no longer scheduled.", start.from);
        return Err(Fault::new(btn::NO_LONGER_SCHEDULED, message, "See \"baton schedule list\"."));
    }
    let mut drills = start.runs.iter().filter(|run| run.drill.is_some() && !is_scheduled(run));
    drills.try_for_each(|run| check_replaceable(state, &run.plan.group, true))
}

pub(super) fn record_start(state: &mut ReplicatedState, number: u64) {
    for group in state.groups.values_mut() {
        group.booking.take_if(|scheduled| scheduled.number == number);
    }
}

/// Schedules the way back, once every run of a drill has succeeded.
pub(super) fn schedule_failback(state: &mut ReplicatedState, id: &SiteMoveId) {
    let Some(site_move) = state.site_move(id) else { return };
    let failback = |group: &SiteMoveGroup| {
        group.result.as_ref().filter(|result| FinishedRunSummary::is_successful_transfer(result))?;
        let back = state.runs.get(&group.run)?.drill.as_ref()?.back.as_ref()?;
        let (at, to, drill) = (state.latest.plus(back.stay), Some(group.old.clone()), Some(DrillRun { back: None }));
        let scheduled = drill_schedule(state.index, at, &site_move.started, &back.runbook, to, drill);
        let site_move = Some(ScheduledSiteMove { from: site_move.to.clone(), to: id.site.clone() });
        Some((group.run.group.clone(), ScheduledRun { site_move, ..scheduled }))
    };
    let failbacks: Option<Vec<_>> = site_move.groups.values().map(failback).collect();
    for (name, scheduled) in failbacks.into_iter().flatten() {
        if let Some(group) = state.groups.get_mut(&name) {
            group.booking = Some(scheduled);
        }
    }
}
