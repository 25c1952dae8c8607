//! Tests of forced failover: when it is refused, and the resulting state.

use baton_sqlserver::world::{SimulationState, database::DatabaseState};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn forced_failover_requires_dead_primary_and_accepted_data_loss() {
    let each =
        [UnconfirmedSqlServerBehavior::default(), UnconfirmedSqlServerBehavior::opposite()].map(|doubts| async move {
            let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::Wsfc).doubts(doubts)).await;
            lab.control.change(|world| set_required_secondaries(world, 1)).expect("set");
            let accepted = json!({ "accept_data_loss": true });
            for (target, expected) in [("S2", "BTN-0638"), ("S3", "BTN-0639")] {
                assert_eq!(
                    outcome_label(lab.act("mssql.ag.force_failover", target, accepted.clone(), 30).await),
                    expected,
                    "{target}"
                );
            }
            lab.kill("S1");
            let refused = lab.act("mssql.ag.force_failover", "S3", json!({ "accept_data_loss": false }), 45).await;
            assert_eq!((outcome_label(refused).as_str(), lab.statement_count(FORCE)), ("BTN-0637", 0));
            let effect = lab.act("mssql.ag.force_failover", "S3", accepted.clone(), 45).await.expect("forced");
            assert_eq!((lab.role("S3"), lab.statement_count(FORCE)), (ReplicaRole::Primary, 1), "{effect:?}");
            assert!(effect.data["had"]["db1"]["last_hardened_lsn"].is_string(), "{effect:?}");
            // No secondary is synchronized now, so commits would hang unless the action lifts the requirement. The result
            // reports the previous value.
            assert_eq!(effect.data["required_synchronized_secondaries"], json!(1), "{effect:?}");
            assert_eq!(required_secondaries(&lab, "S3"), 0);
            let suspended = effect.data["suspended"].as_array().expect("a list").clone();
            assert!(suspended.iter().any(|one| one["replica"] == "S2" && one["database"] == "db1"), "{effect:?}");
            let again = lab.act("mssql.ag.force_failover", "S3", accepted, 45).await.expect("found");
            assert_eq!((again.changed, lab.statement_count(FORCE)), (Some(false), 1));
            // The old primary is back, with log that the new one never received.
            lab.start_instance("S1");
            lab.wait_until("S1 is back, suspended", |world| {
                let copy = world.copy("S1", "ag1", "db1").and_then(|copy| copy.hadr.as_ref());
                world.groups["ag1"].replicas["S1"].role == ReplicaRole::Secondary
                    && copy.is_some_and(|hadr| hadr.suspended.is_some())
            })
            .await;
            assert_eq!(
                outcome_label(lab.act("mssql.ag.synchronized", "S1", json!({ "wait": true }), 30).await),
                "BTN-0644"
            );
            let effect = lab.act_and_assert_idempotent("mssql.ag.resume", "S1", json!({}), "SET HADR RESUME").await;
            let description = effect.data["resumed"]["db1"]["words"].as_str().unwrap_or_default();
            assert!(description.contains("is discarded"), "{effect:?}");
            let wait = json!({ "wait": true, "state": "synchronizing" });
            assert!(lab.act("mssql.ag.synchronized", "S1", wait, 30).await.is_ok());
        });
    futures::future::join_all(each).await;
}

fn set_required_secondaries(world: &mut SimulationState, secondaries: i32) {
    let group = world.groups.get_mut("ag1").expect("the group");
    group.store.required_synchronized = secondaries;
    group.replicas.values_mut().for_each(|replica| replica.known.required_synchronized = secondaries);
}

fn required_secondaries(lab: &SqlServerFixture, name: &str) -> i32 {
    lab.control.world().expect("a world").groups["ag1"].replicas[name].known.required_synchronized
}

/// Uses a clusterless group. Microsoft's documentation calls this a manual failover without data loss.
#[tokio::test(flavor = "multi_thread")]
async fn clusterless_failover_demotes_live_primary_without_data_loss() {
    let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::None)).await;
    lab.control.change(|world| set_required_secondaries(world, 1)).expect("set");
    let observation = lab.observe("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true })).await;
    assert!(observation.contains("demote S1") && observation.contains("no data is lost"), "{observation}");
    let refused = lab.act("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": false }), 30).await;
    assert_eq!((outcome_label(refused).as_str(), lab.statement_count("ALTER ")), ("BTN-0637", 0));
    let lagging = lab.act("mssql.ag.force_failover", "S3", json!({ "accept_data_loss": true }), 30).await;
    assert_eq!((outcome_label(lagging).as_str(), lab.statement_count("ALTER ")), ("BTN-0639", 0));
    let effect = lab
        .act_and_assert_idempotent("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true }), FORCE)
        .await;
    assert_eq!((lab.role("S1"), lab.role("S2")), (ReplicaRole::Secondary, ReplicaRole::Primary));
    assert_eq!((lab.statement_count("] OFFLINE"), lab.statement_count("SET (ROLE = SECONDARY)")), (1, 1), "{effect:?}");
    assert_eq!(required_secondaries(&lab, "S2"), 0, "{effect:?}");
    // The site had set the required number of synchronized secondaries to 1, so the result reports that value for the
    // operator to restore.
    assert_eq!(effect.data["required_synchronized_secondaries"], json!(1), "{effect:?}");
    // Check that no data was lost: every commit that the old primary S1 acknowledged is below the recovery LSN of the
    // new primary S2.
    let world = lab.control.world().expect("a world");
    let copy = |name: &str| world.copy(name, "ag1", "db1").expect("a copy");
    let recovery = copy("S2").hadr.as_ref().map(|hadr| hadr.recovery);
    assert!(recovery >= Some(copy("S1").end), "{recovery:?}");
}

/// The primary's site is gone, and the surviving instance has been restarted since.
#[tokio::test(flavor = "multi_thread")]
async fn forced_failover_works_on_replica_restarted_without_primary() {
    let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::None)).await;
    lab.kill("S1");
    lab.kill("S2");
    lab.start_instance("S2");
    lab.wait_until("S2 waits for a role", |world| {
        world.groups["ag1"].replicas["S2"].role == ReplicaRole::Secondary
            && world.copy("S2", "ag1", "db1").is_some_and(|copy| copy.state == DatabaseState::RecoveryPending)
    })
    .await;
    let observation = lab.observe("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true })).await;
    assert!(observation.contains("db1, db2 cannot be recovered until the replica has a role"), "{observation}");
    let result = outcome_label(lab.act("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true }), 45).await);
    assert!(result.starts_with("done"), "{result}");
    assert_eq!((lab.role("S2"), lab.statement_count(FORCE)), (ReplicaRole::Primary, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_failover_is_not_resent_after_ambiguous_error() {
    for fault_kind in [
        StatementFaultKind::FailAfterEffect { number: 41131, text: None },
        StatementFaultKind::DropAfter,
        StatementFaultKind::Hang,
    ] {
        let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::None)).await;
        lab.kill("S1");
        let label = format!("{fault_kind:?}");
        lab.inject_fault("S2", FORCE, fault_kind);
        let result = lab.act("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true }), 45).await;
        assert!(result.is_ok(), "{label}: {result:?}");
        assert_eq!((lab.role("S2"), lab.statement_count(FORCE)), (ReplicaRole::Primary, 1), "{label}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_failover_is_refused_if_secondary_still_reaches_primary() {
    use baton_sqlserver::world::fault::ClientConnectionMode;
    let mut lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::Wsfc)).await;
    lab.connect_timeout = "2s";
    lab.control.set_clients("S1", ClientConnectionMode::Silent).expect("set");
    let force = |target: &'static str| {
        let lab = &lab;
        async move {
            outcome_label(lab.act("mssql.ag.force_failover", target, json!({ "accept_data_loss": true }), 60).await)
        }
    };
    let (synchronized, lagging) = tokio::join!(force("S2"), force("S3"));
    assert_eq!((synchronized.as_str(), lagging.as_str()), ("BTN-0638", "BTN-0639"));
    assert_eq!((lab.role("S1"), lab.statement_count(FORCE)), (ReplicaRole::Primary, 0));
}
