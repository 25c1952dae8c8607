//! Disaster recovery: restarts the cluster from one coordinator's state or from a backup. Changes made after that state
//! was saved are lost.
//!
//! Hosts may remember epochs and other counters from the lost changes, so every such counter jumps past any value that
//! a host may have seen. A group's primary role cannot move until an operator has confirmed which member is primary.

use baton_model::{
    database::void_proof,
    ids::{Epoch, GroupName, RunId},
    outcome::Fault,
};

use crate::{
    command::ProposalResult,
    level::GatedClusterFeature,
    state::{Group, RecoveryRecord, ReplicatedState, RunPhase, run::StepStatus},
};

use super::{LogApplyContext, confirm_cause, group_not_found, raise_generation, record_history, with_run};

pub(super) fn recover(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    generation: u64,
    jump: u64,
    provisional: bool,
) -> Result<ProposalResult, Fault> {
    // Do not advance the counters if the restore is `provisional`, meaning that the former cluster may still be
    // running. The restored cluster contacts no host until it takes over, and advances the counters then.
    let advance = |number: u64| if provisional { number } else { jump_counter(number, jump) };
    raise_generation::raise(state, generation)?;
    state.begun = context.index;
    // `leap` is an upper bound on how far the counters advanced in lost log entries. Add up the bounds of all
    // recoveries, because entries lost in an earlier recovery are still missing.
    let lost = state.last_recovery.map_or(0, |before| before.leap);
    state.last_recovery =
        Some(RecoveryRecord { at: context.author.when, leap: lost.saturating_add(jump), provisional });
    for removed in state.removed.values_mut() {
        removed.epoch = Epoch(advance(removed.epoch.0));
        removed.revision = advance(removed.revision);
        removed.last_run = advance(removed.last_run);
        // Clear the list of hosts to notify of the group's removal. The group may have been recreated in the lost log
        // entries. If so, a removal notice would wrongly make its hosts stop fencing the primary.
        removed.hosts.clear();
    }
    let why = "the coordinators were recovered and may have lost recent changes: check the hosts";
    let mut open = Vec::new();
    for group in state.groups.values_mut() {
        // Advance the epoch past any value already used. Runbooks name files after the epoch, and would treat an
        // existing file as work already done.
        group.epoch = Epoch(advance(group.epoch.0));
        group.revision = advance(group.revision);
        group.last_run = advance(group.last_run);
        group.unsettled = Some(context.author.when);
        invalidate_synchronous_proof(group, context);
        group.disputed = None;
        // Require every host to acknowledge its lease again. A host that is unaware of the recovery may still get lease
        // renewals from the former coordinators, so it must not count as fenced.
        group.defined = context.index;
        group.holding.clear();
        if group.definition.automatic.is_some() && group.automatic.paused.is_none() {
            group.automatic.paused = Some(context.author.clone());
        }
        // The scheduled run may already have started or been canceled in the log entries that were lost.
        if let Some(booking) = group.booking.as_mut().filter(|booking| booking.missed.is_none()) {
            booking.missed = Some(why.to_owned());
        }
        open.extend(group.open_run.clone());
    }
    open.iter().try_for_each(|run| halt(state, context, run, why))?;
    Ok(ProposalResult::Done)
}

/// Blocks a group because a host has seen newer state than the coordinators have. The block lasts until an operator
/// confirms the primary, even if that host disconnects.
pub(super) fn dispute(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    evidence: &str,
) -> Result<ProposalResult, Fault> {
    let level = state.level;
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    if group.disputed.is_some() {
        return Ok(ProposalResult::Already);
    }
    group.disputed = Some(evidence.to_owned());
    group.unsettled.get_or_insert(context.author.when);
    invalidate_synchronous_proof(group, context);
    group.revision += 1;
    group.holding.clear();
    record_history(group, level, context, format!("the recorded state is outdated: {evidence}"));
    if let Some(run) = group.open_run.clone() {
        halt(state, context, &run, "a host has seen newer state than the coordinators")?;
    }
    Ok(ProposalResult::Done)
}

/// The lost log entries may have turned synchronous replication off, or changed its standbys. A failover must not rely
/// on what was recorded before them.
fn invalidate_synchronous_proof(group: &mut Group, context: &LogApplyContext<'_>) {
    if group.definition.replication.is_some() {
        group.replication.set.weaken(&Default::default());
    }
    if context.level.has(GatedClusterFeature::ReplicationProgress) {
        group.facts.values_mut().for_each(|fact| void_proof(fact, context.author.when));
    }
}

/// Adds `jump` to a counter and rounds the result up to the next thousand, so that operators can see the gap that
/// disaster recovery leaves in the numbering.
pub(super) fn jump_counter(number: u64, jump: u64) -> u64 {
    (number.saturating_add(jump) / 1000).saturating_add(1).saturating_mul(1000)
}

fn halt(state: &mut ReplicatedState, context: &LogApplyContext<'_>, id: &RunId, reason: &str) -> Result<(), Fault> {
    if state.runs.get(id).is_some_and(|run| run.phase == RunPhase::Checking) {
        return confirm_cause::cancel(state, context, id, reason).map(drop);
    }
    with_run(state, id, |_, run| {
        for step in run.steps.values_mut() {
            // Fail a step that is waiting for leases to end. A lease recorded as expired may have been granted again in
            // the lost log entries.
            if matches!(step.verdict, StepStatus::AwaitsLease { .. }) {
                step.verdict = StepStatus::Failed { why: reason.to_owned() };
                step.ended = Some(context.author.when);
            }
        }
        // Lost log entries may have sent tasks that the recovered state does not know about. Raise the run's fencing
        // token, so that hosts reject those tasks as stale. Tasks that the recovered state knows about continue.
        run.mark = context.index;
        run.phase = match std::mem::replace(&mut run.phase, RunPhase::Running) {
            RunPhase::Running => RunPhase::Halted { why: reason.to_owned() },
            RunPhase::Aborting => RunPhase::AbortHalted { why: reason.to_owned() },
            halted => halted,
        };
        let also = run.cancel_failback();
        run.record_event(context.author, format!("halted: {reason}{also}"));
        Ok(())
    })
}
