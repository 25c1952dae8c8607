//! Applies Raft log entries to the replicated state. Nothing else changes the state. Each command has its own file.
//!
//! Every node applies the same entries in the same order and must produce identical bytes. No code here may read a
//! clock, use randomness or do I/O.

use baton_model::{
    audit::AuditRecord,
    author::ChangeAuthor,
    digest::Digest,
    ids::{GroupName, RunId},
    outcome::Fault,
};

use crate::{
    audit,
    command::{LogCommand, Proposal, ProposalResult},
    level::{FeatureLevel, GatedClusterFeature},
    state::{GROUP_HISTORY_MAX, Group, HistoryEvent, REQUESTS_MAX, ReplicatedState, Run, RunPhase},
};

mod abort_run;
mod acknowledge_fence;
mod recover_cluster;
mod scheduled_runs;
mod scheduled_site_moves;
mod confirm_cause;
mod confirm_primary;
mod confirm_step;
mod declare_lost;
mod define_access;
mod define_group;
mod ended_runs;
mod follow_up;
pub(crate) mod emergency;
mod end_lease;
mod events;
mod expire_task;
mod gate;
mod lease_holders;
mod notifications;
mod open_window;
mod override_guard;
mod owed_steps;
mod pause_automatic;
mod raise_generation;
mod raise_level;
mod record_interventions;
mod record_dispatch;
mod record_readiness;
mod record_sample;
mod record_outage;
mod rehearsal;
mod repair;
mod report_connection_checks;
mod report_task;
mod resume_run;
mod retry_owed_steps;
mod retry_tasks;
mod revoke;
mod site_move;
mod skip_tasks;
mod skip_unreachable;
mod start_run;

pub use define_group::group_busy;
pub use scheduled_runs::{check_replaceable, check_schedulable};
pub use site_move::site_move_not_found;
pub use skip_tasks::{skips_approval, skips_confirmation};
pub use start_run::{automatic_start_blocker, blocking_run, check_data_loss_accepted, start_blocker};

/// Returns whether `command` is a host's report that has no effect on the state. The leader keeps such reports out of
/// the Raft log, so that one host cannot fill the log.
pub fn is_redundant(state: &ReplicatedState, command: &LogCommand) -> bool {
    match command {
        LogCommand::ReportTask { task, .. } | LogCommand::DeclineTask { task, .. } => {
            !report_task::is_awaited(state, task)
        }
        LogCommand::RecordDeeds { host, deeds: interventions } => {
            !record_interventions::has_new_interventions(state, host, interventions)
        }
        _ => false,
    }
}

/// The index and term of a Raft log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogPosition {
    pub index: u64,
    pub term: u64,
}

/// Context for applying one Raft log entry, including the entry's index and author. Every command handler receives it.
struct LogApplyContext<'a> {
    index: u64,
    author: &'a ChangeAuthor,
    /// The cluster's feature level (the log format that all coordinators support) before this entry is applied.
    level: FeatureLevel,
}

/// Applies one Raft log entry to the state. A rejected command only updates the applied index and the request
/// deduplication table.
pub fn apply(state: &mut ReplicatedState, position: LogPosition, proposal: &Proposal) -> ProposalResult {
    apply_with_audit(state, position, proposal).0
}

/// Like [`apply`], but also returns the new audit trail line.
pub fn apply_with_audit(
    state: &mut ReplicatedState,
    position: LogPosition,
    proposal: &Proposal,
) -> (ProposalResult, Option<AuditRecord>) {
    assert!(position.index > state.index, "entry {} after {} was applied", position.index, state.index);
    state.index = position.index;
    state.latest = state.latest.max(proposal.author.when);
    if let Some(request) = &proposal.request
        && let Some(result) = state.cached_result(request)
    {
        return (result.clone(), None);
    }
    let groups = proposal.command.groups(state);
    let epochs: Vec<_> = groups.iter().map(|group| audit::epoch(state, group)).collect();
    let context = LogApplyContext { index: position.index, author: &proposal.author, level: state.level };
    let before: Vec<_> = groups.iter().filter_map(|group| events::capture(state, &proposal.command, group)).collect();
    let result = match dispatch(state, &context, &proposal.command) {
        Ok(result) => result,
        Err(fault) => ProposalResult::Refused { fault },
    };
    let mut line = None;
    if !matches!(result, ProposalResult::Refused { .. } | ProposalResult::Already) {
        for name in &groups {
            if let Some(group) = state.groups.get_mut(name) {
                group.update_failsafe(position.index);
            }
        }
        for before in before {
            events::record(state, &context, &proposal.command, before);
        }
        let record = serde_json::to_string(&(&state.audit.digest, position.index, proposal))
            .expect("proposals have string keys and no failing serializers");
        state.audit.entries += 1;
        state.audit.digest = Digest::of_bytes(record.as_bytes());
        let moved = groups.iter().zip(epochs).filter(|(group, epoch)| {
            audit::may_move_role(&proposal.command) && epoch.is_some() && audit::epoch(state, group) != *epoch
        });
        line = audit::audit_line(state, position.index, proposal, &result, moved.map(|(group, _)| group));
        if let Some(line) = &line {
            state.audit.trail = Some(line.head());
        }
    }
    if let Some(request) = &proposal.request {
        if state.requests.len() == REQUESTS_MAX {
            state.requests.pop_front();
        }
        state.requests.push_back((request.clone(), result.clone()));
    }
    (result, line)
}

fn dispatch(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    command: &LogCommand,
) -> Result<ProposalResult, Fault> {
    confirm_primary::check_command_allowed(state, command)?;
    match command {
        LogCommand::DefineGroup { group, definition, as_before } => {
            let result = define_group::define(state, context, group, definition, as_before.as_ref())?;
            if result != ProposalResult::Already {
                rehearsal::preempt(state, context, group, "new group files")?;
            }
            Ok(result)
        }
        LogCommand::RemoveGroup { group } => define_group::remove(state, group),
        LogCommand::DefineAccess { access } => Ok(define_access::define(state, access)),
        LogCommand::StartRun { plan, digest, acceptance, cause } => {
            let options = start_run::RunStartOptions {
                acceptance: acceptance.as_deref(),
                cause: cause.as_deref(),
                ..Default::default()
            };
            start_run::start(state, context, plan, digest, &options)
        }
        LogCommand::StartRepair { plan, digest, repair } => {
            let options = start_run::RunStartOptions { repair: Some(repair), ..Default::default() };
            start_run::start(state, context, plan, digest, &options)
        }
        LogCommand::BookRun { at, inputs, plan } => scheduled_runs::schedule_run(state, context, *at, inputs, plan),
        LogCommand::BookDrill { group, at, there, back } => {
            scheduled_runs::schedule_drill(state, context, group, *at, there, back)
        }
        LogCommand::BookSiteMove { at, start, inputs } => {
            scheduled_site_moves::schedule(state, context, *at, start, inputs)
        }
        LogCommand::PutOffDrill { group } => scheduled_runs::postpone_drill(state, context, group),
        LogCommand::Unbook { group } => state
            .scheduled_with(group)
            .iter()
            .try_fold(ProposalResult::Already, |_, name| scheduled_runs::cancel(state, context, name)),
        LogCommand::StartBooked { booking, plan, digest } => {
            scheduled_runs::start(state, context, *booking, plan, digest)
        }
        LogCommand::MissBooking { group, booking, why: reason } => {
            scheduled_runs::record_missed(state, context, group, *booking, reason)
        }
        LogCommand::RecordSample { group, sample, host, sampled } => {
            record_sample::record(state, group, sample, host, sampled)
        }
        LogCommand::ConfirmCause { run, evidence } => confirm_cause::confirm(state, context, run, evidence),
        LogCommand::CallOffRun { run, why: reason } => confirm_cause::cancel(state, context, run, reason),
        LogCommand::EndLease { run, step, index, host, how } => {
            end_lease::end(state, context, run, step, *index, host, how)
        }
        LogCommand::ReopenLease { run, step, index, host, why: reason } => {
            end_lease::reopen(state, context, run, step, *index, host, reason)
        }
        LogCommand::RecordHolding { group, host, epoch, index } => {
            Ok(lease_holders::confirm_holder(state, group, host, *epoch, index.unwrap_or(0)))
        }
        LogCommand::DoubtHolding { group, host, epoch, why: reason } => {
            Ok(lease_holders::unconfirm_holder(state, group, host, *epoch, reason))
        }
        LogCommand::SuspendLease { group, host, epoch, suspended } => {
            Ok(lease_holders::set_suspended(state, group, host, *epoch, *suspended, context.index))
        }
        LogCommand::RecordEmergency { group, host, record } => {
            emergency::record(state, context, group, host, record.as_ref())
        }
        LogCommand::RecordLostPrimary { group, epoch } => emergency::record_lost_primary(state, context, group, *epoch),
        LogCommand::ForgetLease { group, defined } => Ok(lease_holders::forget_old_lease(state, group, *defined)),
        LogCommand::GiveUpLease { run, step, index, why: reason } => {
            end_lease::give_up(state, context, run, step, *index, reason)
        }
        LogCommand::SetAutomatic { group, word } => pause_automatic::set_automatic(state, context, group, *word),
        LogCommand::RecordJudgement { group, what: message } => {
            pause_automatic::record_decision(state, context, group, message)
        }
        LogCommand::RecordReadiness { group, found } => record_readiness::record(state, context, group, found),
        LogCommand::RecordServing { run, outage } => Ok(record_outage::record(state, run, outage)),
        LogCommand::RecordDeeds { host, deeds: interventions } => {
            record_interventions::record(state, context, host, interventions)
        }
        LogCommand::ReportTask { task, report } => report_task::report(state, context, task, report),
        LogCommand::DeclineTask { task, fault } => report_task::decline(state, context, task, fault),
        LogCommand::ExpireTask { task } => expire_task::expire(state, context, task),
        LogCommand::RecordDispatch { tasks } => record_dispatch::record(state, tasks),
        LogCommand::SkipUnreachable { task, evidence, at_rest } => {
            skip_unreachable::skip(state, context, task, evidence, *at_rest)
        }
        LogCommand::AcknowledgeFence { run, host, index } => {
            acknowledge_fence::acknowledge(state, context, run, host, *index)
        }
        LogCommand::ConfirmStep { run, step } => confirm_step::confirm(state, context, run, step),
        LogCommand::OpenWindow { run, stage, clocks, coordinators } => {
            open_window::open(state, context, run, *stage, clocks, *coordinators)
        }
        LogCommand::ReportSightings { run, step, index, sightings, coordinators } => {
            let options = report_connection_checks::ConnectionCheckResults {
                index: *index,
                checks: sightings,
                coordinators: *coordinators,
            };
            report_connection_checks::report(state, context, run, step, &options)
        }
        LogCommand::OverrideGuard { run, guard } => override_guard::override_guard(state, context, run, guard),
        LogCommand::RetryTasks { run, target } if retry_owed_steps::applies_to(state, run) => {
            retry_owed_steps::retry(state, context, run, target)
        }
        LogCommand::RetryTasks { run, target } => retry_tasks::retry(state, context, run, target),
        LogCommand::SkipTasks { run, target } if owed_steps::is_owed_by(state, run) => {
            owed_steps::waive(state, context, run, target)
        }
        LogCommand::SkipTasks { run, target } => skip_tasks::skip(state, context, run, target),
        LogCommand::ResumeRun { run } => resume_run::resume(state, context, run),
        LogCommand::AbortRun { run } => abort_run::abort(state, context, run),
        LogCommand::PauseRun { run, before } => gate::pause(state, context, run, before.as_ref()),
        LogCommand::ResolveGate { run } => gate::resolve(state, context, run),
        LogCommand::StartSiteMove { start } => site_move::start(state, context, start),
        LogCommand::ControlSiteMove { id, action } => site_move::control(state, context, id, *action),
        LogCommand::DeclareLost { group, member } => declare_lost::declare(state, context, group, member),
        LogCommand::DefineNotices { source, events } => Ok(notifications::define(state, context, source, *events)),
        LogCommand::NoteMatters { begun, ended, forgotten } => {
            Ok(notifications::record_alerts(state, context, begun, ended, forgotten))
        }
        LogCommand::RecordTold { channel, taken } => Ok(notifications::record_delivery(state, context, channel, taken)),
        LogCommand::RecordChannelTest { channel, passed } => Ok(notifications::record_test(state, channel, *passed)),
        LogCommand::RecordDiscovery { .. } => Ok(ProposalResult::Done),
        LogCommand::RaiseGeneration { generation } => raise_generation::raise(state, *generation),
        LogCommand::BeginAnew { generation, leap, provisional, .. } => {
            recover_cluster::recover(state, context, *generation, *leap, *provisional)
        }
        LogCommand::DisputeGroup { group, evidence } => recover_cluster::dispute(state, context, group, evidence),
        LogCommand::ConfirmPrimary { group, member } => confirm_primary::confirm(state, context, group, member),
        LogCommand::RaiseLevel { level } => Ok(raise_level::raise(state, *level)),
        LogCommand::ChangeMembers { .. } => Ok(ProposalResult::Done),
        LogCommand::Revoke { identity, id, replaced_until } => {
            revoke::revoke(state, context, identity, id.as_ref(), *replaced_until)
        }
    }
}

/// Calls `work` with mutable access to both the state and one run. The run is removed from the state during the call to
/// satisfy the borrow checker.
fn with_run<T>(
    state: &mut ReplicatedState,
    id: &RunId,
    work: impl FnOnce(&mut ReplicatedState, &mut Run) -> Result<T, Fault>,
) -> Result<T, Fault> {
    let mut run = state.runs.remove(id).ok_or_else(|| run_not_found(id))?;
    let was_open = !run.phase.is_finished();
    let result = work(state, &mut run);
    let ends = was_open && run.phase.is_finished();
    state.runs.insert(id.clone(), run);
    if ends {
        close_run(state, id);
    }
    result
}

/// Like [`with_run`], for a report that may arrive after its run was removed. Such a report changes nothing.
fn with_run_if_known(
    state: &mut ReplicatedState,
    id: &RunId,
    work: impl FnOnce(&mut ReplicatedState, &mut Run) -> Result<ProposalResult, Fault>,
) -> Result<ProposalResult, Fault> {
    if !state.runs.contains_key(id) {
        return Ok(ProposalResult::Already);
    }
    with_run(state, id, work)
}

/// Appends an operator action that is not part of a run to the group's history.
fn record_history(group: &mut Group, level: FeatureLevel, context: &LogApplyContext<'_>, message: String) {
    if !level.has(GatedClusterFeature::GroupHistory) {
        return;
    }
    if group.record.len() == GROUP_HISTORY_MAX {
        group.record.pop_front();
    }
    group.record.push_back(HistoryEvent { author: context.author.clone(), what: message });
}

/// Marks the group as no longer busy and records the result of the run that has just finished.
fn close_run(state: &mut ReplicatedState, id: &RunId) {
    if let Some(group) = state.groups.get_mut(&id.group)
        && group.open_run.as_ref() == Some(id)
    {
        group.open_run = None;
        if state.level.has(GatedClusterFeature::Supersession) {
            crate::lease::forget_other_candidates(group);
        }
    }
    if state.runs.get(id).is_some_and(|run| run.plan.is_rehearsal()) {
        ended_runs::record_summary(state, id);
        rehearsal::record_end(state, id);
    } else {
        record_consequences(state, id);
    }
    ended_runs::prune(state, &id.group);
}

fn record_consequences(state: &mut ReplicatedState, id: &RunId) {
    if state.level.has(GatedClusterFeature::SettledRuns) {
        settle_aborted_run(state, id);
    }
    if state.level.has(GatedClusterFeature::ScheduledRuns) {
        ended_runs::record_summary(state, id);
        scheduled_runs::update_after_transfer(state, id);
    }
    if state.level.has(GatedClusterFeature::RunFollowUp) {
        follow_up::record(state, id);
    }
    if state.level.has(GatedClusterFeature::OwedSteps) {
        owed_steps::record(state, id);
    }
    site_move::record_end(state, id);
    repair::record_end(state, id);
}

/// Marks an earlier aborted run as resolved, if run `id` has now succeeded with the same runbook, target and inputs.
/// Until then the aborted run counts as unresolved, because it may have left changes on hosts.
fn settle_aborted_run(state: &mut ReplicatedState, id: &RunId) {
    let Some(run) = state.runs.get(id).filter(|run| run.phase == RunPhase::Succeeded) else { return };
    let is_the_same = |aborted: &&Run| {
        let (aborted, plan) = (&aborted.plan, &run.plan);
        (&aborted.runbook, &aborted.new, &aborted.inputs) == (&plan.runbook, &plan.new, &plan.inputs)
    };
    let aborted = state.unresolved_aborted_run(&id.group).filter(is_the_same).map(|aborted| aborted.id.clone());
    if let Some(id) = aborted
        && let Some(aborted) = state.runs.get_mut(&id)
    {
        aborted.settled = true;
    }
}

fn run_not_found(id: &RunId) -> Fault {
    Fault::new(btn::NO_SUCH_RUN, format!("there is no run {id}."), "List the runs with \"baton runs\".")
}

fn group_not_found(group: &GroupName) -> Fault {
    Fault::new(btn::NO_SUCH_GROUP, format!("there is no group {group}."), "List the groups with \"baton status\".")
}
