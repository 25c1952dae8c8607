//! Tests whether a failover would help, and which standby it chooses.

use baton_model::{
    outcome::Fault,
    plan::PlannedTask,
    replication::{ReplicationRole, StandbyProblem},
};

use super::{Server::*, leader::first_recovery, *};

/// Returns a leader whose repairs never start, so that a restart does not precede the failover.
pub(super) fn leader_without_repairs(snapshot: GroupSnapshot) -> ModelLeader {
    let hangs = |request: &EvidenceRequest| matches!(request, EvidenceRequest::RepairPlan { .. });
    ModelLeader { hangs, ..ModelLeader::new(snapshot) }
}

#[test]
fn target_of_failed_failover_is_tried_last() {
    for (failed, expected) in [(&["b"][..], "c"), (&["b", "c"], "b"), (&["b", "c", "b"], "c")] {
        let mut snapshot = observe(&USUAL.snapshot(), &[Down, UP, UP]);
        snapshot.observed.failed_targets = failed.iter().map(|member| name(member)).collect();

        let expected = format!("100: failover to {expected}");
        assert_eq!(first_recovery(&mut ModelLeader::new(snapshot)), expected, "{failed:?}");
    }
}

#[test]
fn target_that_refuses_replication_logins_is_tried_last() {
    let mut snapshot = observe(&USUAL.snapshot(), &[Down, UP, UP]);
    let params = json!({ "upstream": { "host": "b" } });
    let login = PlannedTask { host: name("c"), action: "pg.check_login".to_owned(), params, deferred: false };
    snapshot.findings.update_login(&login, &Err(Fault::new(btn::REPLICATION_CONNECTION_FAILED, "refused.", "")));

    assert_eq!(first_recovery(&mut ModelLeader::new(snapshot)), "100: failover to c");
}

#[test]
fn standby_whose_promotion_would_fail_is_passed_over() {
    let mut snapshot = observe(&USUAL.snapshot(), &[Down, UP, UP]);
    status_mut(&mut snapshot, "b").problem = Some(StandbyProblem::Broken);

    let recovery = first_recovery(&mut leader_without_repairs(snapshot));
    assert!(recovery.ends_with("failover to c"), "{recovery}");
}

#[test]
fn primary_that_cannot_commit_keeps_its_role() {
    let mut snapshot = observe(&USUAL.snapshot(), &[UP, UP, UP]);
    status_mut(&mut snapshot, "a").cannot_commit = Some("default_transaction_read_only is on".to_owned());

    assert_eq!(first_recovery(&mut ModelLeader::new(snapshot)), "none");
}

#[test]
fn shared_failure_counts_until_primary_is_probed_again() {
    let after = observe(&Setup { servers: 2, ..USUAL }.snapshot(), &[Down, UP]);
    let mut probe = after.probes_of(&name("a"))[0].clone();
    (probe.evidence.is_failing, probe.evidence.history.passed_as_standby) = (true, true);
    let with_standby_probe = |probe: &ComponentProbeResult| {
        let mut snapshot = after.clone();
        for report in &mut snapshot.reports {
            report.observations.insert(name("b"), vec![probe.clone()]);
        }
        snapshot
    };
    let mut leader = leader_without_repairs(with_standby_probe(&probe));
    assert!(leader.run(1, is_recovery).is_none());

    // The common cause ends, and the standby's probe is the first to pass.
    (probe.health, probe.evidence.is_failing) = (ComponentHealth::Stopped, false);
    leader.snapshot.reports = with_standby_probe(&probe).reports;
    assert!(leader.run(3, is_recovery).is_none(), "the primary's probe may not have run yet");
    assert!(leader.run(60, is_recovery).is_some(), "the primary has failed on its own");
}

#[test]
fn crash_loop_fails_over_only_to_fully_ready_standby() {
    for (standbys, expected) in [
        ([UP, UP], "4000: failover to b"),
        ([Running(40), UP], "4000: failover to c"),
        ([Running(40), Running(40)], "none"),
        ([Impaired, Impaired], "none"),
    ] {
        let mut snapshot = observe(&USUAL.snapshot(), &[UP, standbys[0], standbys[1]]);
        let data = &mut sample_mut(&mut snapshot, "a").data;
        data["taken_ms"] = json!(30_000);
        data["crash_history"] = json!({ "crashes": 3, "first_crash": 10_000, "checkpointer_started": 30_000 });
        // Crashes are read from the replicated samples.
        group_mut(&mut snapshot).samples = snapshot.observed.samples.clone();

        assert_eq!(first_recovery(&mut ModelLeader::new(snapshot)), expected, "{standbys:?}");
    }
}

/// Without a synchronous standby, the proof needs a restart of the old primary.
#[test]
fn hung_primary_that_would_not_start_again_is_spared() {
    for (role, would_not_start, expected) in [
        (ReplicationRole::Unknown, false, "100: failover to b"),
        (ReplicationRole::Unknown, true, "none"),
        (ReplicationRole::Down, true, "100: failover to b"),
    ] {
        let mut snapshot = observe(&Setup { is_synchronous: false, ..USUAL }.snapshot(), &[Down, UP, UP]);
        status_mut(&mut snapshot, "a").status.role = role;
        sample_mut(&mut snapshot, "a").data["replica"]["would_not_start"] = json!(would_not_start);

        assert_eq!(first_recovery(&mut leader_without_repairs(snapshot)), expected, "{role:?} {would_not_start}");
    }
}
