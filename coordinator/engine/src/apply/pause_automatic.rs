//! Pauses, resumes or rearms automatic failover.
//!
//! After an automatic failover, further ones are blocked until an operator rearms the group. The operator is expected
//! to inspect the group first, so rearming also clears the unresolved status of an aborted run.

use baton_model::{author::ChangeAuthor, ids::GroupName, outcome::Fault};

use crate::{
    command::{AutomaticFailoverAction, ProposalResult},
    level::GatedClusterFeature,
    state::ReplicatedState,
};

use super::{LogApplyContext, define_group::group_busy, group_not_found, record_history};

pub(super) fn set_automatic(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    action: AutomaticFailoverAction,
) -> Result<ProposalResult, Fault> {
    let level = state.level;
    let settles = level.has(GatedClusterFeature::SettledRuns) && action == AutomaticFailoverAction::Rearm;
    let aborted_run = state.unresolved_aborted_run(name).filter(|_| settles).map(|run| run.id.clone());
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    if context.author.why.trim().is_empty() && action != AutomaticFailoverAction::Resume {
        return Err(Fault::new(
            btn::REASON_REQUIRED,
            format!("cannot {verb} automatic failover of {name} without a reason.", verb = action.as_str()),
            "Give one with --reason.",
        ));
    }
    match action {
        AutomaticFailoverAction::Pause => {
            // Pausing again with a different reason replaces the stored reason. The group's history keeps both.
            let is_unchanged = |paused: &ChangeAuthor| {
                !level.has(GatedClusterFeature::GroupHistory) || paused.why == context.author.why
            };
            if group.automatic.paused.as_ref().is_some_and(is_unchanged) {
                return Ok(ProposalResult::Already);
            }
            group.automatic.paused = Some(context.author.clone());
        }
        AutomaticFailoverAction::PauseKeepRunning => {
            group.automatic.paused = Some(context.author.clone());
            group.suspension.is_requested = true;
        }
        AutomaticFailoverAction::Resume => {
            group.suspension.is_requested = false;
            if group.automatic.paused.take().is_none() {
                return Ok(ProposalResult::Already);
            }
        }
        AutomaticFailoverAction::Rearm => {
            // Automatic failover cannot be rearmed while the group has an unfinished run.
            if let Some(open) = group.active_run() {
                return Err(group_busy(name, open));
            }
            let rollback = group.rollback.take();
            group.owed.take_if(|owed| Some(&owed.run) == aborted_run.as_ref());
            match group.automatic.limited.take() {
                Some(limited) => {
                    let ChangeAuthor { who, when, why } = context.author;
                    let message = format!("rearmed by {who} ({why}) after {run}", run = limited.by);
                    group.automatic.record_decision(*when, super::confirm_cause::truncate_text(&message));
                }
                None if aborted_run.is_none() && rollback.is_none() => return Ok(ProposalResult::Already),
                None => {}
            }
        }
    }
    group.automatic.is_group_stopped &= action == AutomaticFailoverAction::Rearm;
    record_history(group, level, context, format!("automatic failover: {}", action.as_str()));
    if let Some(id) = aborted_run
        && let Some(run) = state.runs.get_mut(&id)
    {
        run.settled = true;
        run.record_event(context.author, "the changes left by this run were marked as resolved");
    }
    Ok(ProposalResult::Done)
}

/// Records what automatic failover would have done. Used in observe-only mode, where it detects failures but does not
/// act.
pub(super) fn record_decision(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    message: &str,
) -> Result<ProposalResult, Fault> {
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    group.automatic.record_decision(context.author.when, super::confirm_cause::truncate_text(message));
    Ok(ProposalResult::Done)
}
