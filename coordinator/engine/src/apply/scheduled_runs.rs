//! Scheduled runs, at most one per group. Forced runs and runs that can lose data cannot be scheduled, because no
//! operator may be present to review them.

use std::{collections::BTreeMap, sync::Arc};

use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    digest::Digest,
    ids::{GroupName, MemberName, RunId, RunbookName},
    outcome::Fault,
    plan::{ExecutionPlan, RunbookKind},
    runbook::ADOPT,
    time::{Moment, TimeSpan},
};

use crate::{
    command::ProposalResult,
    level::GatedClusterFeature,
    state::{DrillFailback, DrillRun, Group, ReplicatedState, Run, RunPhase, ScheduledRun},
};

use super::{
    LogApplyContext, confirm_cause::truncate_text, define_group::group_busy, group_not_found, record_history, start_run,
};

/// How long automatic drills are suspended after an operator postpones them.
const DRILL_POSTPONEMENT: TimeSpan = TimeSpan::from_secs(7 * 86_400);

/// Schedules the plan that the operator reviewed.
pub(super) fn schedule_run(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    at: Moment,
    inputs: &BTreeMap<String, String>,
    plan: &ExecutionPlan,
) -> Result<ProposalResult, Fault> {
    check_schedulable(plan, at, context.author.when)?;
    check_no_open_drill(state, plan)?;
    store_schedule(state, context, &plan.group, reviewed_schedule(context, at, inputs, plan))
}

pub(super) fn check_no_open_drill(state: &ReplicatedState, plan: &ExecutionPlan) -> Result<(), Fault> {
    // A failover drill ends by scheduling a failback, and a group can have only one scheduled run. So accept no other
    // scheduled run while a drill is running. Otherwise the primary role would never move back.
    let has_failback = |run: &&Run| run.drill.as_ref().is_some_and(|drill| drill.back.is_some());
    if let Some(run) = state.open_run(&plan.group).filter(has_failback) {
        let message =
            format!("cannot schedule a run: {run} is a drill, and its failback must be scheduled next.", run = run.id);
        return Err(Fault::new(
            btn::ALREADY_SCHEDULED,
            message,
            "Schedule the run after the failback. See \"baton schedule list\".",
        ));
    }
    Ok(())
}

pub(super) fn reviewed_schedule(
    context: &LogApplyContext<'_>,
    at: Moment,
    inputs: &BTreeMap<String, String>,
    plan: &ExecutionPlan,
) -> ScheduledRun {
    ScheduledRun {
        number: context.index,
        at,
        by: context.author.clone(),
        runbook: plan.runbook.clone(),
        to: plan.new.clone(),
        inputs: inputs.clone(),
        shown: Some(Arc::new(plan.clone())),
        drill: None,
        missed: None,
        site_move: None,
    }
}

pub(super) fn schedule_drill(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    at: Moment,
    runbook: &RunbookName,
    failback: &DrillFailback,
) -> Result<ProposalResult, Fault> {
    // Reject a drill while another run is unfinished, or the drill would start unexpectedly when that run ends.
    if let Some(open) = state.groups.get(name).and_then(Group::active_run) {
        return Err(group_busy(name, open));
    }
    let drill = Some(DrillRun { back: Some(failback.clone()) });
    store_schedule(state, context, name, drill_schedule(context.index, at, context.author, runbook, None, drill))
}

pub(super) fn drill_schedule(
    number: u64,
    at: Moment,
    by: &ChangeAuthor,
    runbook: &RunbookName,
    to: Option<MemberName>,
    drill: Option<DrillRun>,
) -> ScheduledRun {
    let (by, runbook) = (by.clone(), runbook.clone());
    ScheduledRun {
        number,
        at,
        by,
        runbook,
        to,
        inputs: BTreeMap::new(),
        shown: None,
        drill,
        missed: None,
        site_move: None,
    }
}

/// Checks that the group has no scheduled run that a new one may not replace.
pub fn check_replaceable(state: &ReplicatedState, name: &GroupName, is_drill: bool) -> Result<(), Fault> {
    let group = state.groups.get(name).ok_or_else(|| group_not_found(name))?;
    // The new scheduled run may replace the existing one in two cases: the existing one failed to start, or both are
    // failover drills.
    let is_replaceable = |existing: &ScheduledRun| {
        existing.missed.is_some() || (existing.is_drill_start() && existing.site_move.is_none() && is_drill)
    };
    if let Some(existing) = group.booking.as_ref().filter(|existing| !is_replaceable(existing)) {
        let message = format!(
            "{name} already has a scheduled run: {runbook} at {at}, scheduled by {author}.",
            runbook = existing.runbook,
            at = existing.at.utc(),
            author = existing.by.who
        );
        return Err(Fault::new(
            btn::ALREADY_SCHEDULED,
            message,
            format!("Cancel it first with \"baton schedule cancel {name}\"."),
        ));
    }
    Ok(())
}

pub(super) fn store_schedule(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    scheduled: ScheduledRun,
) -> Result<ProposalResult, Fault> {
    check_replaceable(state, name, scheduled.is_drill_start())?;
    let (level, group) = (state.level, state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?);
    let subject = if scheduled.drill.is_some() { "a drill" } else { scheduled.runbook.as_str() };
    let description = format!("scheduled {subject} for {at}", at = scheduled.at.utc());
    group.booking = Some(scheduled);
    record_history(group, level, context, description);
    Ok(ProposalResult::Done)
}

/// Updates the group's schedule after a run has moved the primary role. Removes any scheduled drill or failback,
/// because it was meant for the old primary. If the run was a drill and succeeded, schedules the failback.
pub(super) fn update_after_transfer(state: &mut ReplicatedState, id: &RunId) {
    let (number, latest) = (state.index, state.latest);
    let (Some(run), Some(group)) = (state.runs.get(id), state.groups.get_mut(&id.group)) else { return };
    if !run.transferred {
        return;
    }
    // Without this group, the rest of a site move would start alone. The scheduler refuses the whole move instead.
    group.booking.take_if(|scheduled| scheduled.drill.is_some() && scheduled.site_move.is_none());
    // The groups of a site move fail back together.
    let failback = run.drill.as_ref().and_then(|drill| drill.back.as_ref()).filter(|_| run.site_move.is_none());
    let Some(DrillFailback { runbook, stay }) = failback.filter(|_| run.phase == RunPhase::Succeeded) else { return };
    if group.booking.as_ref().is_none_or(|existing| existing.missed.is_some()) {
        let (at, to) = (run.ended.unwrap_or(latest).plus(*stay), Some(run.plan.old.clone()));
        group.booking = Some(drill_schedule(number, at, &run.started, runbook, to, Some(DrillRun { back: None })));
    }
}

/// Postpones automatic failover drills, and cancels a drill that is already scheduled. A drill's scheduled failback is
/// not cancelled.
pub(super) fn postpone_drill(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
) -> Result<ProposalResult, Fault> {
    let level = state.level;
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    let until = context.author.when.plus(DRILL_POSTPONEMENT);
    group.booking.take_if(|scheduled| scheduled.is_drill_start() && scheduled.site_move.is_none());
    group.drill_put_off = Some(until);
    record_history(group, level, context, format!("automatic drills postponed until {until}", until = until.utc()));
    Ok(ProposalResult::Done)
}

/// Checks that the plan can be scheduled. Also called when the plan is shown, so that the operator does not confirm a
/// plan that is then rejected.
pub fn check_schedulable(plan: &ExecutionPlan, at: Moment, now: Moment) -> Result<(), Fault> {
    check_unattended(plan)?;
    if at > now {
        return Ok(());
    }
    let message = format!("cannot schedule a run for {at}: that time is in the past.", at = at.utc());
    Err(Fault::new(btn::TIME_HAS_PASSED, message, "Specify a future time, or omit --at to start the run now."))
}

fn check_unattended(plan: &ExecutionPlan) -> Result<(), Fault> {
    let ExecutionPlan { group, runbook, .. } = plan;
    if plan.kind != RunbookKind::Forced && !plan.loses_data && runbook.as_str() != ADOPT {
        return Ok(());
    }
    let message = format!("cannot schedule {runbook} of {group}: it requires an operator when it starts.");
    Err(Fault::new(btn::NOT_SCHEDULABLE, message, "Start it manually, without --at."))
}

/// Cancels the group's scheduled run. An operator can cancel any scheduled run. A coordinator can cancel only a drill
/// that was scheduled automatically.
pub(super) fn cancel(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
) -> Result<ProposalResult, Fault> {
    let level = state.level;
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    let is_operator = matches!(context.author.who, ChangeActor::Operator(_));
    let Some(scheduled) = group.booking.take_if(|scheduled| is_operator || scheduled.is_automatic()) else {
        return Ok(ProposalResult::Already);
    };
    // When an operator cancels a drill, also postpone automatic drills. Otherwise the scheduler would immediately
    // schedule a new one.
    if is_operator && scheduled.is_drill_start() {
        group.drill_put_off = Some(context.author.when.plus(DRILL_POSTPONEMENT));
    }
    record_history(
        group,
        level,
        context,
        format!(
            "cancelled the scheduled run of {runbook} at {at}",
            runbook = scheduled.runbook,
            at = scheduled.at.utc()
        ),
    );
    Ok(ProposalResult::Done)
}

/// Starts a scheduled run. `plan` is freshly built and equivalent to the plan that was reviewed.
pub(super) fn start(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    number: u64,
    plan: &ExecutionPlan,
    digest: &Digest,
) -> Result<ProposalResult, Fault> {
    let scheduled = state.groups.get(&plan.group).and_then(|group| group.booking.as_ref());
    let Some(scheduled) = scheduled.filter(|scheduled| scheduled.number == number && scheduled.missed.is_none()) else {
        let message =
            format!("cannot start the scheduled run of {group}: it is no longer scheduled.", group = plan.group);
        let list = if state.level.has(GatedClusterFeature::ScheduleListRemedy) { "schedule list" } else { "bookings" };
        return Err(Fault::new(btn::NO_LONGER_SCHEDULED, message, format!("See \"baton {list}\".")));
    };
    check_unattended(plan)?;
    let description = match scheduled.drill {
        Some(_) => "started as a drill".to_owned(),
        None => format!("started as scheduled (requested at {at})", at = scheduled.by.when.utc()),
    };
    let drill = scheduled.drill.clone();
    let options =
        start_run::RunStartOptions { acceptance: None, cause: None, drill: drill.as_ref(), ..Default::default() };
    let result = start_run::start(state, context, plan, digest, &options)?;
    if let ProposalResult::Started { run } = &result
        && let Some(run) = state.runs.get_mut(run)
    {
        run.record_event(context.author, description);
    }
    if let Some(group) = state.groups.get_mut(&plan.group) {
        // Clear the group's scheduled run, but only if it is still the one that just started. A drill that finished
        // immediately has already scheduled its failback in that place.
        group.booking.take_if(|scheduled| scheduled.number == number);
    }
    Ok(result)
}

/// Records that a scheduled run did not start and will not be retried.
pub(super) fn record_missed(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    number: u64,
    reason: &str,
) -> Result<ProposalResult, Fault> {
    let level = state.level;
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    let Some(scheduled) =
        group.booking.as_mut().filter(|scheduled| scheduled.number == number && scheduled.missed.is_none())
    else {
        return Ok(ProposalResult::Already);
    };
    scheduled.missed = Some(truncate_text(reason));
    let message = format!(
        "the scheduled run of {runbook} at {at} did not start",
        runbook = scheduled.runbook,
        at = scheduled.at.utc()
    );
    record_history(group, level, context, message);
    Ok(ProposalResult::Done)
}
