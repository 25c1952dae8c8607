//! Steps that change member roles: role transfer, detach and rejoin.
//!
//! Nothing else in a run changes the primary or a member's status. All checks happen before any state changes.

use baton_model::{
    author::ChangeAuthor,
    ids::{Epoch, MemberName},
    plan::{PlanDisplayText, PlanStep},
};

use super::messages;
use crate::{
    level::{FeatureLevel, GatedClusterFeature},
    state::{
        Group, MemberUnavailability, ReplicatedState, Run,
        run::{GroupStateBeforeRun, StepStatus},
    },
};

/// Transfers the primary role. This is the only place where a run changes the primary, and it cannot be rolled back.
pub(super) fn transfer(
    state: &mut ReplicatedState,
    run: &mut Run,
    step: &PlanStep,
    detach_old: bool,
    because: Option<&PlanDisplayText>,
    author: &ChangeAuthor,
) -> StepStatus {
    // Render the reason before changing state, because rendering can fail.
    let because =
        match because.map(|sentence| messages::render_detach_reason(run, step, sentence, state.level)).transpose() {
            Ok(because) => because.unwrap_or_default(),
            Err(why) => return StepStatus::Failed { why },
        };
    let proof = match super::proof::for_transfer(state, run) {
        Ok(proof) => proof,
        Err(why) => return StepStatus::Failed { why },
    };
    let Some(new) = run.plan.new.clone() else {
        return StepStatus::Failed { why: "the plan names no target for the role".to_owned() };
    };
    let level = state.level;
    let Some(group) = state.groups.get_mut(&run.plan.group) else {
        return StepStatus::Failed { why: format!("group {} is gone", run.plan.group) };
    };
    // Fail if the group's epoch has changed since the plan was made, unless a disaster recovery changed it. A recovery
    // advances the epoch but keeps the primary. It also raises `last_run` above this run's number, which is how it is
    // detected here.
    let is_current_epoch = group.epoch == run.plan.epoch || run.id.number < group.last_run;
    if !is_current_epoch || group.primary != run.plan.old {
        return StepStatus::Failed {
            why: format!(
                "the role has moved since the plan was made: {primary} is primary in epoch {epoch}, but the \
                 plan expects {old} in epoch {old_epoch}",
                primary = group.primary,
                epoch = group.epoch,
                old = run.plan.old,
                old_epoch = run.plan.epoch
            ),
        };
    }
    for (member, status) in &group.standings {
        let MemberUnavailability::Detached { by, because, .. } = status else { continue };
        if *by == run.id {
            if *member == new {
                return StepStatus::Failed { why: format!("this run has detached {new}: {because}") };
            }
            continue;
        }
        // An earlier run took this member out of replication, and it has not rejoined. This run could start only
        // because it had a step to rejoin the member, but that step was skipped. So do not move the primary role, not
        // even to a different member.
        if !run.plan.overrides.contains_key("detached") && (group.definition.replication.is_none() || *member == new) {
            let why =
                format!("{member} has been detached since {by} and has not rejoined: its rejoin step was skipped");
            return StepStatus::Failed { why };
        }
    }
    let old = std::mem::replace(&mut group.primary, new.clone());
    group.epoch = Epoch(group.epoch.0 + 1);
    group.primary_since = author.when;
    group.revision += 1;
    group.standings.remove(&new);
    if group.definition.replication.is_none() && level.has(GatedClusterFeature::EmergencyControl) {
        group.replication.possibly_diverged.remove(&new);
    }
    group.lease_before = None;
    if level.has(GatedClusterFeature::Supersession) {
        crate::lease::forget_other_candidates(group);
    } else {
        group.holding.clear();
    }
    group.doubted.clear();
    group.suspension.hosts.clear();
    if run.plan.is_failover() && !std::mem::take(&mut group.emergency).is_empty() {
        // Admission allows this only if those hosts are unreachable. One that returns is recorded again.
        run.record_event(author, "emergency control has ended with the loss of its hosts");
    }
    if detach_old {
        group
            .standings
            .insert(old.clone(), MemberUnavailability::Detached { by: run.id.clone(), since: author.when, because });
    }
    super::discard_permits::record_transfer(group, run, proof.as_ref(), level);
    super::synchronous_set::record_transfer(group, run, proof, author.when, level);
    let note = format!("{new} is primary of {} in epoch {}, after {old}", run.plan.group, group.epoch);
    run.transferred = true;
    // Discard the saved member statuses, because an abort no longer restores them once the role has moved.
    run.before = GroupStateBeforeRun::default();
    run.record_event(author, note.clone());
    StepStatus::Done { note, by: None }
}

/// Saves a member's status before this run changes it, so that an abort can restore the status if the primary role has
/// not moved.
fn save_member_status(run: &mut Run, group: &Group, member: &MemberName, level: FeatureLevel) {
    if level.has(GatedClusterFeature::PreciseUndo) && !run.transferred {
        run.before.standings.entry(member.clone()).or_insert_with(|| group.standings.get(member).cloned());
    }
}

/// Restores the members' statuses when a run is aborted before the primary role has moved.
///
/// A member that the run rejoined is marked as out of replication (detached) again. A member that the run detached
/// becomes a standby again, but only if all the run's changes were undone (`undone`).
pub(super) fn restore_statuses(state: &mut ReplicatedState, run: &mut Run, author: &ChangeAuthor, undone: bool) {
    let GroupStateBeforeRun { standings: statuses, limited } = std::mem::take(&mut run.before);
    let Some(group) = state.groups.get_mut(&run.plan.group) else { return };
    for (member, before) in statuses {
        let now = group.standings.get(&member);
        if now == before.as_ref() || (before.is_none() && !undone) {
            continue;
        }
        let restored = match before {
            Some(before) => {
                let label = if matches!(before, MemberUnavailability::Lost { .. }) { "lost" } else { "detached" };
                group.standings.insert(member.clone(), before);
                label
            }
            None => {
                group.standings.remove(&member);
                "a standby"
            }
        };
        group.revision += 1;
        run.record_event(author, format!("{member} is {restored} again because the role did not move"));
    }
    if let Some(limited) = limited
        && group.automatic.limited.is_none()
    {
        run.record_event(
            author,
            format!(
                "automatic failover is disarmed again (since {run}) because the role did not move",
                run = limited.by
            ),
        );
        group.automatic.limited = Some(limited);
    }
}

pub(super) fn rejoin(state: &mut ReplicatedState, run: &mut Run, member: &MemberName) -> StepStatus {
    let level = state.level;
    let Some(group) = state.groups.get_mut(&run.plan.group) else {
        return StepStatus::Failed { why: format!("group {} is gone", run.plan.group) };
    };
    if *member == group.primary {
        return StepStatus::Failed { why: format!("{member} is primary; only another member can rejoin") };
    }
    save_member_status(run, group, member, level);
    group.standings.remove(member);
    if run.repair.is_none() {
        super::outdated_primary::accept(group);
    }
    group.forget_rejoin_attempts(member, run);
    group.replication.possibly_diverged.remove(member);
    if let Some(host) = group.definition.replication.as_ref().and_then(|rule| rule.hosts.get(member)) {
        group.replication.refused_discards.remove(host);
    }
    group.revision += 1;
    StepStatus::Done { note: format!("{member} is a standby again"), by: None }
}

/// Marks a member as detached: it is not a usable standby until it rejoins. A member that was declared lost stays lost.
pub(super) fn detach(
    state: &mut ReplicatedState,
    run: &mut Run,
    step: &PlanStep,
    member: &MemberName,
    because: &PlanDisplayText,
    author: &ChangeAuthor,
) -> StepStatus {
    let because = match messages::render_detach_reason(run, step, because, state.level) {
        Ok(because) => because,
        Err(why) => return StepStatus::Failed { why },
    };
    let level = state.level;
    let Some(group) = state.groups.get_mut(&run.plan.group) else {
        return StepStatus::Failed { why: format!("group {} is gone", run.plan.group) };
    };
    if *member == group.primary || !group.definition.members.contains(member) {
        return StepStatus::Failed { why: format!("cannot detach {member}: it is the primary or not a member") };
    }
    if let Some(MemberUnavailability::Lost { why, .. }) = group.standings.get(member) {
        return StepStatus::Done { note: format!("{member} was declared lost before: {why}"), by: None };
    }
    save_member_status(run, group, member, level);
    let note = format!("{because}: {member} is detached until it has rejoined");
    group
        .standings
        .insert(member.clone(), MemberUnavailability::Detached { by: run.id.clone(), since: author.when, because });
    group.revision += 1;
    run.record_event(author, note.clone());
    StepStatus::Done { note, by: None }
}

/// Allows the group to fail over automatically again.
pub(super) fn rearm(state: &mut ReplicatedState, run: &mut Run, author: &ChangeAuthor) -> StepStatus {
    let level = state.level;
    let remembers = level.has(GatedClusterFeature::PreciseUndo) && !run.transferred;
    let Some(group) = state.groups.get_mut(&run.plan.group) else {
        return StepStatus::Failed { why: format!("group {} is gone", run.plan.group) };
    };
    let note = match group.automatic.limited.take() {
        Some(limited) => {
            let note = format!("automatic failover rearmed (disarmed since {run})", run = limited.by);
            run.before.limited = remembers.then_some(limited);
            note
        }
        // Do not claim in this message that a failover is now possible. Automatic failover is enabled (armed), but a
        // member that has not rejoined can still block it.
        None => "automatic failover was armed already".to_owned(),
    };
    run.record_event(author, note.clone());
    StepStatus::Done { note, by: None }
}
