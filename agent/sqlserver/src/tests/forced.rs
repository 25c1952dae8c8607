//! Tests of forced failover: when it is refused, and the resulting state.

use baton_sqlserver::world::{SimulationState, database::DatabaseState};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn forced_failover_requires_dead_primary_and_accepted_data_loss() {
    let each = both_assumptions().map(|doubts| async move {
        let servers = start_assuming(doubts).await;
        servers.control.change(|simulation| set_required_secondaries(simulation, 1)).expect("set");
        let accepted = json!({ "accept_data_loss": true });
        for (target, expected) in [("S2", "BTN-0638"), ("S3", "BTN-0639")] {
            assert_eq!(
                servers.outcome("mssql.ag.force_failover", target, accepted.clone(), 30).await,
                expected,
                "{target}"
            );
        }
        servers.kill("S1");
        let refused = servers.act("mssql.ag.force_failover", "S3", json!({ "accept_data_loss": false }), 45).await;
        assert_eq!((outcome_label(refused).as_str(), servers.statement_count(FORCE)), ("BTN-0637", 0));
        let effect = servers.act("mssql.ag.force_failover", "S3", accepted.clone(), 45).await.expect("forced");
        assert_eq!((servers.role("S3"), servers.statement_count(FORCE)), (ReplicaRole::Primary, 1), "{effect:?}");
        assert!(effect.data["had"]["db1"]["last_hardened_lsn"].is_string(), "{effect:?}");
        // No secondary is synchronized now, so the action must set the required number of synchronized secondaries
        // to 0, or commits would hang. The result reports the previous number.
        assert_eq!(effect.data["required_synchronized_secondaries"], json!(1), "{effect:?}");
        assert_eq!(required_secondaries(&servers, "S3"), 0);
        let suspended = effect.data["suspended"].as_array().expect("a list").clone();
        assert!(suspended.iter().any(|one| one["replica"] == "S2" && one["database"] == "db1"), "{effect:?}");
        let again = servers.act("mssql.ag.force_failover", "S3", accepted, 45).await.expect("found");
        assert_eq!((again.changed, servers.statement_count(FORCE)), (Some(false), 1));
        // Restart the old primary S1. It has transaction log that the new primary never received.
        servers.start_instance("S1");
        servers
            .wait_until("S1 is back, suspended", |simulation| {
                let copy = simulation.copy("S1", "ag1", "db1").and_then(|copy| copy.hadr.as_ref());
                simulation.groups["ag1"].replicas["S1"].role == ReplicaRole::Secondary
                    && copy.is_some_and(|hadr| hadr.suspended.is_some())
            })
            .await;
        assert_eq!(servers.outcome("mssql.ag.synchronized", "S1", json!({ "wait": true }), 30).await, "BTN-0644");
        let effect = servers.act_and_assert_idempotent("mssql.ag.resume", "S1", json!({}), "SET HADR RESUME").await;
        let description = effect.data["resumed"]["db1"]["words"].as_str().unwrap_or_default();
        assert!(description.contains("is discarded"), "{effect:?}");
        let wait = json!({ "wait": true, "state": "synchronizing" });
        assert!(servers.act("mssql.ag.synchronized", "S1", wait, 30).await.is_ok());
    });
    futures::future::join_all(each).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requirement_is_restored_only_with_enough_synchronous_secondaries() {
    let servers = start_wsfc().await;
    for (count, remaining, setting) in [(2, json!(2), 0), (1, json!(null), 1), (2, json!(null), 1)] {
        let effect = servers.act("mssql.ag.require_secondaries", "S1", json!({ "count": count }), 30).await;
        assert_eq!(effect.expect("a result").data["required_synchronized_secondaries"], remaining);
        assert_eq!(required_secondaries(&servers, "S1"), setting);
    }
}

pub(super) fn set_required_secondaries(simulation: &mut SimulationState, secondaries: i32) {
    let group = simulation.groups.get_mut("ag1").expect("the group");
    group.store.required_synchronized = secondaries;
    group.replicas.values_mut().for_each(|replica| replica.known.required_synchronized = secondaries);
}

pub(super) fn required_secondaries(servers: &SqlServerFixture, name: &str) -> i32 {
    servers.control.world().expect("read the simulation state").groups["ag1"].replicas[name].known.required_synchronized
}

/// The availability group has CLUSTER_TYPE = NONE. Microsoft's documentation calls this procedure a manual failover
/// without data loss.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_type_none_failover_demotes_running_primary_without_data_loss() {
    let servers = start_clusterless().await;
    servers.control.change(|simulation| set_required_secondaries(simulation, 1)).expect("set");
    let observation = servers.observe("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true })).await;
    assert!(observation.contains("demote S1") && observation.contains("no data is lost"), "{observation}");
    let refused = servers.act("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": false }), 30).await;
    assert_eq!((outcome_label(refused).as_str(), servers.statement_count("ALTER ")), ("BTN-0637", 0));
    let lagging = servers.act("mssql.ag.force_failover", "S3", json!({ "accept_data_loss": true }), 30).await;
    assert_eq!((outcome_label(lagging).as_str(), servers.statement_count("ALTER ")), ("BTN-0639", 0));
    let effect = servers
        .act_and_assert_idempotent("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true }), FORCE)
        .await;
    assert_eq!((servers.role("S1"), servers.role("S2")), (ReplicaRole::Secondary, ReplicaRole::Primary));
    assert_eq!(
        (servers.statement_count("] OFFLINE"), servers.statement_count("SET (ROLE = SECONDARY)")),
        (1, 1),
        "{effect:?}"
    );
    assert_eq!(required_secondaries(&servers, "S2"), 0, "{effect:?}");
    // The action reset the required number of synchronized secondaries from 1 to 0. The result reports the old value,
    // so that the operator can restore it.
    assert_eq!(effect.data["required_synchronized_secondaries"], json!(1), "{effect:?}");
    // Check that no data was lost: every commit that the old primary S1 acknowledged is below the recovery LSN of the
    // new primary S2.
    let simulation = servers.control.world().expect("read the simulation state");
    let copy = |name: &str| simulation.copy(name, "ag1", "db1").expect("a copy");
    let recovery = copy("S2").hadr.as_ref().map(|hadr| hadr.recovery);
    assert!(recovery >= Some(copy("S1").end), "{recovery:?}");
}

/// Scenario: the primary is lost, and the surviving secondary restarts afterwards. Its databases then stay in
/// RECOVERY_PENDING until the failover.
#[tokio::test(flavor = "multi_thread")]
async fn forced_failover_works_on_replica_restarted_while_primary_is_down() {
    let servers = start_clusterless().await;
    servers.kill("S1");
    servers.kill("S2");
    servers.start_instance("S2");
    servers
        .wait_until("S2 waits for a role", |simulation| {
            simulation.groups["ag1"].replicas["S2"].role == ReplicaRole::Secondary
                && simulation.copy("S2", "ag1", "db1").is_some_and(|copy| copy.state == DatabaseState::RecoveryPending)
        })
        .await;
    let observation = servers.observe("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true })).await;
    assert!(observation.contains("db1, db2 cannot be recovered until the replica has a role"), "{observation}");
    let result = servers.outcome("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true }), 45).await;
    assert!(result.starts_with("done"), "{result}");
    assert_eq!((servers.role("S2"), servers.statement_count(FORCE)), (ReplicaRole::Primary, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_failover_is_not_resent_after_ambiguous_error() {
    for fault_kind in [
        StatementFaultKind::FailAfterEffect { number: 41131, text: None },
        StatementFaultKind::DropAfter,
        StatementFaultKind::Hang,
    ] {
        let servers = start_clusterless().await;
        servers.kill("S1");
        let label = format!("{fault_kind:?}");
        servers.inject_fault("S2", FORCE, fault_kind);
        let result = servers.act("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true }), 45).await;
        assert!(result.is_ok(), "{label}: {result:?}");
        assert_eq!((servers.role("S2"), servers.statement_count(FORCE)), (ReplicaRole::Primary, 1), "{label}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_failover_is_refused_if_secondary_still_reaches_primary() {
    use baton_sqlserver::world::fault::ClientConnectionMode;
    let mut servers = start_wsfc().await;
    servers.connect_timeout = "2s";
    servers.control.set_clients("S1", ClientConnectionMode::Silent).expect("set");
    let force = |target: &'static str| {
        let servers = &servers;
        async move { servers.outcome("mssql.ag.force_failover", target, json!({ "accept_data_loss": true }), 60).await }
    };
    let (synchronized, lagging) = tokio::join!(force("S2"), force("S3"));
    assert_eq!((synchronized.as_str(), lagging.as_str()), ("BTN-0638", "BTN-0639"));
    assert_eq!((servers.role("S1"), servers.statement_count(FORCE)), (ReplicaRole::Primary, 0));
}
