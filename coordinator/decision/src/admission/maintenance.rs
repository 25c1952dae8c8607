//! Checks what a run leaves in service while it restarts a server or takes a member out. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    action::Capability,
    ids::MemberName,
    outcome::Fault,
    plan::{ExecutionPlan, PlannedTask, RunbookKind},
    replication::{MemberReplicationStatus, ReplicationMode, ReplicationRole, StandbyProblem},
    runbook::STANDBY_GUARD,
};

type Members = BTreeMap<MemberName, MemberReplicationStatus>;

/// Refuses to restart the primary while no standby runs: whatever stopped them may keep it from starting too.
pub(super) fn last_server_refusal(plan: &ExecutionPlan, members: &Members) -> Option<Fault> {
    let restarts_primary = |task: &PlannedTask| {
        [Capability::StopsServer, Capability::StartsServer].iter().all(|own| task.spec().has(*own))
            && plan.member_of(&task.host).as_ref() == Some(&plan.old)
    };
    let may_run = |own: &MemberReplicationStatus| {
        own.status.role == ReplicationRole::Standby || own.problem == Some(StandbyProblem::NotSampled)
    };
    let is_last = members.len() > 1 && members.iter().all(|(name, own)| *name == plan.old || !may_run(own));
    let is_checked = plan.kind == RunbookKind::Maintenance && !plan.overrides.contains_key(STANDBY_GUARD);

    (is_checked && is_last && plan.tasks().any(restarts_primary)).then(|| {
        let message = format!("{} is the only running server of {}, and the run would stop it.", plan.old, plan.group);
        let remedy = format!("Nothing was stopped. Rejoin a standby first, or pass --override {STANDBY_GUARD}=REASON.");
        Fault::new(btn::STANDBY_NOT_READY, message, remedy)
    })
}

/// Warns that a run which works on one member after another omits those that are out of service already.
pub(super) fn omission_warning(plan: &ExecutionPlan, out_of_service: &BTreeSet<MemberName>) -> Option<String> {
    let is_rolling =
        plan.members_taken_out().next().is_some() && plan.tasks().any(|task| task.spec().has(Capability::StopsServer));
    let omitted = Vec::from_iter(out_of_service.iter().map(MemberName::as_str));

    (is_rolling && !omitted.is_empty()).then(|| format!("the run omits {}: rejoin it first", omitted.join(" and ")))
}

/// Warns if a member that the run takes out is the only synchronous standby at that time.
pub(super) fn durability_warning(
    plan: &ExecutionPlan,
    members: &Members,
    out_of_service: &BTreeSet<MemberName>,
) -> Option<String> {
    let is_in_service = |name: &&MemberName| {
        !out_of_service.contains(*name) && members.get(*name).is_some_and(|own| own.problem.is_none())
    };
    let standbys = Vec::from_iter(members.iter().filter(|(name, _)| **name != plan.old && is_in_service(name)));
    let [(_, only)] = standbys[..] else { return None };
    let taken_out = BTreeSet::from_iter(plan.members_taken_out().filter(is_in_service).map(MemberName::as_str));
    let taken_out = Vec::from_iter(taken_out);

    (only.status.mode == Some(ReplicationMode::Synchronous) && !taken_out.is_empty()).then(|| {
        format!(
            "no standby is left while {} is out of service: a lost primary would then lose commits. With \
             replication.synchronous.min, commits block instead",
            taken_out.join(" or ")
        )
    })
}
