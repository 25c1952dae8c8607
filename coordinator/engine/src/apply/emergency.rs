//! Records what happens outside Baton's control.

use baton_model::{
    assignment::EmergencyHost,
    ids::{Epoch, GroupName, HostName, RunId},
    outcome::Fault,
    runbook::ADOPT,
};

use super::{LogApplyContext, group_not_found, record_history, with_run};
use crate::{
    command::ProposalResult,
    progress,
    state::{MemberUnavailability, ReplicatedState, SynchronousSet},
};

pub(super) fn record(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    host: &HostName,
    record: Option<&EmergencyHost>,
) -> Result<ProposalResult, Fault> {
    let open = state
        .open_run(name)
        .filter(|run| record.is_some() && run.plan.runbook.as_str() != ADOPT)
        .map(|run| run.id.clone());
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    if !group.definition.hosts.contains(host) || (group.emergency.get(host) == record && open.is_none()) {
        return Ok(ProposalResult::Already);
    }

    let before = group.emergency.remove(host);
    group.emergency.extend(record.map(|own| (host.clone(), own.clone())));
    // This outdates the plans that admission has already accepted.
    group.revision += 1;

    // The host may have the only copy of its commits.
    match record.or(before.as_ref()).map(|own| &own.member) {
        Some(member) if *member != group.primary => {
            group.replication.possibly_diverged.insert(member.clone());
            progress::discard_permits::revoke(&mut group.replication);
            // A member that serves is not lost, which would prevent its adoption.
            if record.is_none() || matches!(group.standings.get(member), Some(MemberUnavailability::Lost { .. })) {
                let by = RunId { group: name.clone(), number: group.last_run };
                let because = "it has served under emergency control".to_owned();
                group
                    .standings
                    .insert(member.clone(), MemberUnavailability::Detached { by, since: context.author.when, because });
            }
        }
        _ if group.definition.replication.is_some() => group.replication.set.weaken(&SynchronousSet::default()),
        _ => {}
    }

    record_history(group, state.level, context, describe(host, record));

    // The next step of the open run or its rollback might start another server.
    if let Some(id) = open {
        with_run(state, &id, |state, run| {
            progress::abandon(state, run, context.author, format!("ended by emergency control of {host}"));
            run.mark = context.index;
            run.settled = run.repair.is_some() || run.cause.is_some();
            Ok(())
        })?;
    }
    Ok(ProposalResult::Done)
}

pub(crate) fn describe(host: &HostName, record: Option<&EmergencyHost>) -> String {
    match record {
        Some(own) if own.has_served => {
            format!("{host} serves under emergency control, which began at {}", own.control.since.utc())
        }
        Some(own) => format!("emergency control of {host} began at {}", own.control.since.utc()),
        None => format!("emergency control of {host} ended"),
    }
}

pub(super) fn record_lost_primary(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    name: &GroupName,
    epoch: Option<Epoch>,
) -> Result<ProposalResult, Fault> {
    let group = state.groups.get_mut(name).ok_or_else(|| group_not_found(name))?;
    let was_lost = group.is_primary_lost();
    group.primary_lost_in = epoch;
    if group.is_primary_lost() {
        let event = "the primary is down: a standby that is promoted by hand keeps running";
        record_history(group, state.level, context, event.to_owned());
    } else if was_lost {
        record_history(group, state.level, context, "a standby that is promoted by hand is stopped again".to_owned());
    }
    Ok(ProposalResult::Done)
}
