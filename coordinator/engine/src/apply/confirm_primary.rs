//! Handles an operator's confirmation of which member is primary after disaster recovery. Until the primary is
//! confirmed, the group's hosts get no role assignments and the primary role cannot move.
//!
//! This is the only command that changes the primary without a run. It records a change of primary whose Raft log
//! entries were lost in the disaster.

use baton_model::{
    ids::{Epoch, GroupName, MemberName, RunId},
    outcome::Fault,
    plan::ExecutionPlan,
};

use crate::{
    command::{LogCommand, ProposalResult},
    state::{Group, MemberUnavailability, ReplicatedState, Run, run::GroupStateBeforeRun},
};

use super::{LogApplyContext, group_not_found, record_history};

pub(super) fn confirm(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    member: &MemberName,
) -> Result<ProposalResult, Fault> {
    let level = state.level;
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    if !group.definition.members.contains(member) {
        let members: Vec<&str> = group.definition.members.iter().map(MemberName::as_str).collect();
        let message = format!("{member} is not a member of group {name}.");
        let remedy = format!(
            "Choose one of: {members}. If the group file has changed, apply it first.",
            members = members.join(", ")
        );
        return Err(Fault::new(btn::CANNOT_CONFIRM_PRIMARY, message, remedy));
    }
    if group.unsettled.is_none() {
        if group.primary == *member {
            return Ok(ProposalResult::Already);
        }
        return Err(Fault::new(
            btn::CANNOT_CONFIRM_PRIMARY,
            format!("{name} needs no confirmation: {primary} is its recorded primary.", primary = group.primary),
            format!(
                "Run \"baton switchover {name}\" to move the role. If it has already moved, run \"baton adopt \
                 {name} --reason …\"."
            ),
        ));
    }
    if context.author.why.trim().is_empty() {
        let message = format!("confirming the primary of {name} needs a reason.");
        return Err(Fault::new(btn::REASON_REQUIRED, message, "Give one with --reason."));
    }
    group.unsettled = None;
    group.disputed = None;
    group.revision += 1;
    record_history(group, level, context, format!("{member} confirmed as primary after disaster recovery"));
    if group.primary != *member {
        let run = group.open_run.as_ref().and_then(|id| state.runs.get_mut(id));
        record_moved_role(name, group, run, member, context);
    }
    Ok(ProposalResult::Done)
}

/// Records `member` as the primary. Called if the operator confirms a different primary than the one in the recovered
/// state.
///
/// An unfinished run of the group can continue only if it was going to promote `member`. Aborting that run does not
/// restore the previous primary.
fn record_moved_role(
    name: &GroupName,
    group: &mut Group,
    run: Option<&mut Run>,
    member: &MemberName,
    context: &LogApplyContext<'_>,
) {
    let old = std::mem::replace(&mut group.primary, member.clone());
    group.epoch = Epoch(group.epoch.0 + 1);
    group.primary_since = context.author.when;
    group.standings.remove(member);
    group.lease_before = None;
    group.doubted.clear();
    group.suspension.hosts.clear();
    let last = RunId { group: name.clone(), number: group.last_run };
    let by = group.open_run.clone().unwrap_or(last);
    let because = "another member was confirmed as primary after disaster recovery";
    let detached = MemberUnavailability::Detached { by, since: context.author.when, because: because.to_owned() };
    group.standings.insert(old, detached);
    crate::progress::discard_permits::revoke(&mut group.replication);
    group.replication.refused_discards.clear();
    crate::progress::record_unproven_transfer(group, context.author.when);
    if let Some(run) = run {
        run.transferred = true;
        run.before = GroupStateBeforeRun::default();
        run.record_event(context.author, format!("{member} is primary already"));
    }
}

/// After disaster recovery, rejects commands that could move the primary role until an operator has confirmed which
/// member is primary. Also refuses to continue a run whose plan assumes a different primary.
pub(super) fn check_command_allowed(state: &ReplicatedState, command: &LogCommand) -> Result<(), Fault> {
    let (name, run) = match command {
        LogCommand::StartRun { plan, .. }
        | LogCommand::StartRepair { plan, .. }
        | LogCommand::StartBooked { plan, .. } => (&plan.group, None),
        LogCommand::RemoveGroup { group } => (group, None),
        LogCommand::AbortRun { run } => (&run.group, None),
        LogCommand::ResumeRun { run } | LogCommand::RetryTasks { run, .. } | LogCommand::SkipTasks { run, .. } => {
            (&run.group, state.runs.get(run).filter(|run| !run.phase.is_finished()))
        }
        _ => return Ok(()),
    };
    let Some(group) = state.groups.get(name) else { return Ok(()) };
    let plan = match command {
        LogCommand::StartRun { plan, .. }
        | LogCommand::StartRepair { plan, .. }
        | LogCommand::StartBooked { plan, .. } => Some(&**plan),
        _ => run.map(|run| &*run.plan),
    };
    if let Some(fault) = unconfirmed_primary_error(name, group).or_else(|| blocked_by_other_group(state, plan?)) {
        return Err(fault);
    }
    let Some(run) = run else { return Ok(()) };
    let moves = run.plan.transfer_stage().is_some() && !run.phase.is_abort();
    let can_continue = match run.transferred {
        true => moves && run.plan.new.as_ref() == Some(&group.primary),
        false => run.plan.old == group.primary,
    };
    if can_continue {
        return Ok(());
    }
    let message = format!(
        "{run} cannot continue: it was planned for a different primary, and {primary} is now primary \
                 of {name}.",
        run = run.id,
        primary = group.primary
    );
    Err(Fault::new(
        btn::PRIMARY_UNCONFIRMED,
        message,
        format!("Abort it with \"baton abort {run} --reason …\".", run = run.id),
    ))
}

/// Returns an error if the plan's group shares a host with another group whose primary has not been confirmed since
/// disaster recovery. The coordinators send no role assignments to such a host, so its agent would stop any service
/// that the run starts there.
pub(super) fn blocked_by_other_group(state: &ReplicatedState, plan: &ExecutionPlan) -> Option<Fault> {
    let group = state.groups.get(&plan.group)?;
    if group.definition.lease.is_none() && plan.transfer_stage().is_none() {
        return None;
    }
    let others = state.groups.iter().filter(|(name, _)| **name != plan.group);
    let (other, host) =
        others.filter(|(_, other)| other.blocks_assignments(state.last_recovery)).find_map(|(name, other)| {
            let host = other.definition.hosts.intersection(&group.definition.hosts).next()?;
            Some((name, host))
        })?;
    Some(Fault::new(
        btn::PRIMARY_UNCONFIRMED,
        format!(
            "{host} receives no updates for {group} until the primary of {other}, which shares this host, \
                 is confirmed.",
            group = plan.group
        ),
        format!(
            "Check which member is primary, then run \"baton cluster confirm-primary {other} MEMBER \
                 --reason …\"."
        ),
    ))
}

/// Returns an error if the group's primary has not been confirmed since disaster recovery, or if there is evidence that
/// the group's recorded state is outdated.
pub(super) fn unconfirmed_primary_error(name: &GroupName, group: &Group) -> Option<Fault> {
    if let Some(evidence) = &group.disputed {
        let message = format!("the recorded state of {name} is outdated: {evidence}.");
        return Some(Fault::new(btn::PRIMARY_UNCONFIRMED, message, "Run \"baton cluster recover --reason …\"."));
    }
    group.unsettled.map(|_| {
        Fault::new(
            btn::PRIMARY_UNCONFIRMED,
            format!("the primary of {name} has not been confirmed since disaster recovery."),
            format!(
                "Check which member is primary, then run \"baton cluster confirm-primary {name} MEMBER \
                 --reason …\"."
            ),
        )
    })
}
