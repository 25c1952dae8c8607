//! Table tests of the plan for a planned failover with CLUSTER_TYPE = NONE, for states that the simulator cannot reach
//! quickly.

use super::*;
use crate::clusterless::plan::{ClusterlessFailover, FailoverStage, NextStep};

fn failover_of(fixture: &AvailabilityGroupFixture, stage: FailoverStage) -> ClusterlessFailover {
    let state = fixture.state();
    ClusterlessFailover { stage, ..ClusterlessFailover::new(&state, state.primary().expect("a primary"), "S2") }
}

/// The group after S1 and S3 went offline with the setting raised.
fn offline() -> AvailabilityGroupFixture {
    let take_offline = |replica: &mut AvailabilityReplicaState| replica.role = AvailabilityReplicaRole::Resolving;
    let disconnect = |replica: &mut AvailabilityReplicaState| {
        (replica.connected, replica.required_secondaries) = (Some(false), Some(1));
    };
    clusterless().with_all(disconnect).with("S1", take_offline).with("S3", take_offline)
}

fn label(step: NextStep) -> String {
    match step {
        NextStep::Save(next) => format!("save {:?}", next.stage),
        NextStep::Wait { statements, .. } => {
            statements.iter().fold("wait".to_owned(), |text, one| format!("{text} {} {:?}", one.replica, one.statement))
        }
        NextStep::Impossible(_) => "impossible".to_owned(),
        NextStep::Done { .. } => "done".to_owned(),
    }
}

#[test]
fn target_is_promoted_only_while_no_commit_can_be_missing() {
    use FailoverStage::{Offline, Preparing, Promoting, Verified};
    let lowered = |replica: &mut AvailabilityReplicaState| replica.required_secondaries = Some(0);
    let raised = || clusterless().with_all(|replica| replica.required_secondaries = Some(1));
    let behind = |replica: &mut AvailabilityReplicaState| {
        replica.copies[0].synchronization = Some(DatabaseSynchronizationState::Synchronizing);
    };
    for (name, fixture, stage, expected) in [
        ("the setting comes first", clusterless(), Preparing, "wait S1 RequireSecondaries(1)"),
        ("synchronized afterwards", raised(), Preparing, "save Verified"),
        ("behind afterwards", raised().with("S2", behind), Preparing, "wait"),
        ("suspended afterwards", raised().with("S2", suspend("SUSPEND_FROM_USER")), Preparing, "impossible"),
        ("the source restarts before the check", offline(), Preparing, "wait"),
        ("the source may only be restarting", offline(), Verified, "wait S1 Offline"),
        ("offline", offline(), Offline, "save Promoting"),
        ("ready", offline(), Promoting, "wait S2 Promote"),
        ("the source is unreachable", offline().unreachable("S1"), Promoting, "wait"),
        ("the source is primary again", offline().with("S1", promote), Promoting, "wait S1 Offline"),
        ("the setting was lowered", offline().with("S1", lowered), Promoting, "save Preparing"),
        ("another replica is primary", offline().with("S3", promote), Promoting, "impossible"),
    ] {
        assert_eq!(label(failover_of(&clusterless(), stage).next_step(&fixture.state())), expected, "{name}");
    }
}

#[test]
fn failover_is_reverted_only_if_target_was_never_primary() {
    use FailoverStage::{Offline, Promoted, Promoting};
    let restarting = |replica: &mut AvailabilityReplicaState| replica.role = AvailabilityReplicaRole::Resolving;
    for (name, fixture, stage, expected) in [
        ("the target died before the statement", offline().unreachable("S2"), Offline, true),
        ("the target refused the statement", offline(), Promoting, true),
        ("the target died during the statement", offline().unreachable("S2"), Promoting, false),
        ("the target restarts after the statement", offline().with("S2", restarting), Promoting, false),
        ("the target is primary", offline().with("S2", promote), Offline, false),
        ("the target was primary", offline(), Promoted, false),
        ("the source is unreachable", offline().unreachable("S1"), Offline, false),
    ] {
        assert_eq!(failover_of(&clusterless(), stage).reverted(&fixture.state()).is_some(), expected, "{name}");
    }
}

/// Returns the failover as a later attempt reads it from its file.
fn reloaded(failover: &ClusterlessFailover) -> ClusterlessFailover {
    serde_json::from_str(&serde_json::to_string(failover).expect("JSON")).expect("a failover")
}

#[test]
fn interrupted_failover_is_reverted_only_if_target_confirms_its_role() {
    let restarting = |replica: &mut AvailabilityReplicaState| replica.role = AvailabilityReplicaRole::Resolving;
    let failover = failover_of(&clusterless(), FailoverStage::Offline);
    let revert = failover.reverted(&offline().state()).expect("the target is a secondary");
    assert_eq!(label(revert.next_step(&offline().unreachable("S2").state())), "wait S1 Promote");
    assert_eq!(label(reloaded(&revert).next_step(&offline().state())), "wait S1 Promote");
    // An operator may have promoted S2 between the attempts.
    for fixture in [offline().unreachable("S2"), offline().with("S2", restarting), offline().with("S2", promote)] {
        assert_eq!(reloaded(&failover).reverted(&fixture.state()), None);
        assert_eq!(label(reloaded(&revert).next_step(&fixture.state())), "wait");
    }
}

#[test]
fn commits_require_every_synchronous_secondary_during_failover() {
    let all_synchronous = clusterless().with_all(|replica| {
        replica.modes.values_mut().for_each(|modes| modes.availability = Some(ReplicaAvailabilityMode::Synchronous));
    });
    assert_eq!(failover_of(&all_synchronous, FailoverStage::Preparing).required, 2);
}

#[test]
fn copies_are_not_resumed_after_promotion_outside_baton() {
    let state = offline().with("S2", promote).state();
    let step = failover_of(&clusterless(), FailoverStage::Preparing).next_step(&state);
    assert!(matches!(&step, NextStep::Save(next) if next.replicating.is_empty()), "{step:?}");
}

#[test]
fn new_primary_with_blocked_commits_is_not_reported_complete() {
    let state = offline().with("S2", promote).state();
    assert_eq!(decision_label(decide_planned_failover(&state)), "behind BTN-0651");
}
