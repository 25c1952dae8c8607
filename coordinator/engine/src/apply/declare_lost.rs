//! Declares a member permanently lost, so that the role can move without waiting for it.

use baton_model::{
    ids::{GroupName, MemberName},
    outcome::Fault,
};

use crate::{
    command::ProposalResult,
    level::GatedClusterFeature,
    state::{MemberUnavailability, ReplicatedState},
};

use super::{LogApplyContext, define_group::group_busy, group_not_found, record_history};

pub(super) fn declare(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    member: &MemberName,
) -> Result<ProposalResult, Fault> {
    let level = state.level;
    // A failover that is to supersede this run may be waiting for the declaration.
    let has_halted_after_transfer = level.has(GatedClusterFeature::Supersession)
        && state.open_run(name).is_some_and(|run| run.transferred && run.phase.is_halted());
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    if let Some(open) = group.active_run().filter(|_| !has_halted_after_transfer) {
        return Err(group_busy(name, open));
    }
    if context.author.why.trim().is_empty() {
        return Err(Fault::new(
            btn::REASON_REQUIRED,
            format!("declaring {member} lost needs a reason."),
            "Give one with --reason.",
        ));
    }
    if *member == group.primary || !group.definition.members.contains(member) {
        return Err(Fault::new(
            btn::CANNOT_DECLARE_LOST,
            format!("{member} cannot be declared lost: it is primary of {name}, or not a member."),
            format!("Members: {}.", join(group.definition.members.iter())),
        ));
    }
    group.emergency.retain(|_, own| own.member != *member);
    let mut since = context.author.when;
    if let Some(MemberUnavailability::Lost { since: before, why }) = group.standings.get(member) {
        // Declaring a member lost again with a different reason replaces the stored reason. The group's history keeps
        // both.
        if !level.has(GatedClusterFeature::GroupHistory) || *why == context.author.why {
            return Ok(ProposalResult::Already);
        }
        since = *before;
    }
    group.standings.insert(member.clone(), MemberUnavailability::Lost { since, why: context.author.why.clone() });
    group.revision += 1;
    record_history(group, level, context, format!("{member} declared lost"));
    Ok(ProposalResult::Done)
}

fn join<'a>(members: impl Iterator<Item = &'a MemberName>) -> String {
    members.map(|member| member.as_str()).collect::<Vec<_>>().join(", ")
}
