//! The cluster begins anew with what one coordinator knows, or with a backup. What happened since
//! that state is not known here.
//!
//! So every number that hosts remember leaps above what they may have seen, and a group's role does
//! not move before a person has confirmed its primary.

use baton_model::{
    ids::{Epoch, GroupName, RunId},
    outcome::Fault,
};

use crate::{
    command::Answer,
    state::{Anew, Phase, State, run::Verdict},
};

use super::{Context, confirm_cause, no_group, note, raise_generation, with_run};

const WHY: &str = "the cluster has begun anew: see what was done meanwhile";

pub(super) fn begin(
    state: &mut State,
    context: &Context<'_>,
    generation: u64,
    leap: u64,
    provisional: bool,
) -> Result<Answer, Fault> {
    // A provisional state contacts no host, so its numbers are raised when it takes over.
    let advance = |number: u64| if provisional { number } else { beyond(number, leap) };
    raise_generation::raise(state, generation)?;
    state.begun = context.index;
    // What was lost before is still unknown.
    let lost = state.anew.map_or(0, |before| before.leap);
    state.anew = Some(Anew { at: context.author.when, leap: lost.saturating_add(leap), provisional });
    for removed in state.removed.values_mut() {
        removed.epoch = Epoch(advance(removed.epoch.0));
        removed.revision = advance(removed.revision);
        removed.last_run = advance(removed.last_run);
        // The group may have been defined again since. Its hosts would stop guarding what must not run there.
        removed.hosts.clear();
    }
    let mut open = Vec::new();
    for group in state.groups.values_mut() {
        // Runbooks name files and components after the epoch, and take whatever has the same number for done.
        group.epoch = Epoch(advance(group.epoch.0));
        group.revision = advance(group.revision);
        group.last_run = advance(group.last_run);
        group.unsettled = Some(context.author.when);
        group.disputed = None;
        // Silence proves something only of hosts that know of the new beginning. Coordinators that
        // were left behind may still renew the leases of the others.
        group.defined = context.index;
        group.holding.clear();
        if group.definition.automatic.is_some() && group.automatic.paused.is_none() {
            group.automatic.paused = Some(context.author.clone());
        }
        // The booked run may have taken place meanwhile, or somebody may have removed the booking.
        if let Some(booking) = group.booking.as_mut().filter(|booking| booking.missed.is_none()) {
            booking.missed = Some(WHY.to_owned());
        }
        open.extend(group.open_run.clone());
    }
    open.iter().try_for_each(|run| halt(state, context, run, WHY))?;
    Ok(Answer::Done)
}

/// Stops acting on a group whose recorded state a host contradicts. This lasts until an operator confirms the
/// primary, even if the host disconnects or the log grows past the evidence.
pub(super) fn dispute(
    state: &mut State,
    context: &Context<'_>,
    name: &GroupName,
    evidence: &str,
) -> Result<Answer, Fault> {
    let level = state.level;
    let group = state.groups.get_mut(name).ok_or_else(|| no_group(name))?;
    if group.disputed.is_some() {
        return Ok(Answer::Already);
    }
    group.disputed = Some(evidence.to_owned());
    group.unsettled.get_or_insert(context.author.when);
    group.revision += 1;
    group.holding.clear();
    note(group, level, context, format!("the recorded state is outdated: {evidence}"));
    if let Some(run) = group.open_run.clone() {
        halt(state, context, &run, "a host has seen newer state than the coordinators")?;
    }
    Ok(Answer::Done)
}

/// The next full thousand, so that people see that numbers may be missing.
pub(super) fn beyond(number: u64, leap: u64) -> u64 {
    (number.saturating_add(leap) / 1000).saturating_add(1).saturating_mul(1000)
}

fn halt(state: &mut State, context: &Context<'_>, id: &RunId, why: &str) -> Result<(), Fault> {
    if state.runs.get(id).is_some_and(|run| run.phase == Phase::Checking) {
        return confirm_cause::call_off(state, context, id, why).map(drop);
    }
    with_run(state, id, |_, run| {
        for step in run.steps.values_mut() {
            // A lease that had ended may have been granted again.
            if matches!(step.verdict, Verdict::AwaitsLease { .. }) {
                step.verdict = Verdict::Failed { why: why.to_owned() };
                step.ended = Some(context.author.when);
            }
        }
        // Hosts may hold orders that this state does not know, perhaps until their agents are back.
        // The mark makes those stale. The tasks for which this state waits go on.
        run.mark = context.index;
        run.phase = match std::mem::replace(&mut run.phase, Phase::Running) {
            Phase::Running => Phase::Halted { why: why.to_owned() },
            Phase::Aborting => Phase::AbortHalted { why: why.to_owned() },
            halted => halted,
        };
        let also = run.forget_way_back();
        run.note(context.author, format!("halted: {why}{also}"));
        Ok(())
    })
}
