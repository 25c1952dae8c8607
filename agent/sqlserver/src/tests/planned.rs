//! Tests of planned availability group failover, with one injected fault at a time. The forced failover statement must
//! never be sent, whatever the outcome.

use futures::future::join_all;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn planned_failover_swaps_roles_and_is_idempotent() {
    let servers = start_wsfc().await;
    let observation = servers.observe("mssql.ag.failover", "S2", json!({})).await;
    assert!(observation.contains("fail over from S1 to S2"), "{observation}");
    let effect = servers.act("mssql.ag.failover", "S2", json!({}), 60).await.expect("moved");
    assert_eq!(effect.data["primary"], json!("S2"), "{effect:?}");
    assert_eq!(effect.data["from"], json!("S1"));
    assert_eq!((servers.role("S1"), servers.role("S2")), (ReplicaRole::Secondary, ReplicaRole::Primary));
    let observation = servers.observe("mssql.ag.failover", "S2", json!({})).await;
    assert!(observation.starts_with("in place"), "{observation}");
    let sent_count = servers.statement_count("] FAILOVER");
    let again = servers.act("mssql.ag.failover", "S2", json!({}), 60).await.expect("found");
    assert_eq!(
        (again.changed, servers.statement_count("] FAILOVER"), sent_count),
        (Some(false), 1, 1),
        "nothing was sent twice"
    );
    assert_eq!(servers.statement_count(FORCE), 0);
}

/// Scenario: an undo moves the primary role back immediately after a failover, before the old primary has
/// resynchronized.
#[tokio::test(flavor = "multi_thread")]
async fn immediate_failback_waits_for_old_primary_to_catch_up() {
    let servers = start_wsfc().await;
    let quick = servers.control.world().expect("read the simulation state").options.synchronize_ms;
    servers.control.change(|simulation| simulation.options.synchronize_ms = 3_600_000).expect("set");
    servers.act("mssql.ag.failover", "S2", json!({}), 60).await.expect("moved");
    let observation = servers.observe("mssql.ag.failover", "S1", json!({})).await;
    assert!(observation.contains("once the target has caught up") && observation.contains("db1"), "{observation}");
    let (context, mut notes) = servers.fixture.context_with_notes("back", Duration::from_secs(60));
    let action = servers.bind_action("mssql.ag.failover", "S1", json!({}));
    let catches_up = async {
        notes.recv().await.expect("a progress note about the wait");
        servers.control.change(|simulation| simulation.options.synchronize_ms = quick).expect("set");
    };
    let (moved, ()) = tokio::join!(action.act(&context), catches_up);
    moved.expect("moved back");
    assert_eq!((servers.role("S1"), servers.role("S2")), (ReplicaRole::Primary, ReplicaRole::Secondary));
    assert_eq!((servers.statement_count("] FAILOVER"), servers.statement_count(FORCE)), (2, 0));
}

/// Runs a planned failover to S2 with one injected fault. Returns the result and the role of S2.
async fn failover_with_fault(
    fault_kind: StatementFaultKind,
    doubts: SqlServerBehaviorAssumptions,
) -> (String, ReplicaRole) {
    let servers = start_assuming(doubts).await;
    let dies = matches!(fault_kind, StatementFaultKind::DieBefore | StatementFaultKind::DieAfter);
    servers.inject_fault("S2", "] FAILOVER", fault_kind);
    let acting = servers.outcome("mssql.ag.failover", "S2", json!({}), 45);
    let reviving = async {
        if dies {
            servers.restart_after_exit("S2").await;
        }
    };
    let (result, ()) = tokio::join!(acting, reviving);
    assert_eq!(servers.statement_count(FORCE), 0, "a planned failover never forces");
    assert_eq!(servers.statement_count("SET (ROLE"), 0, "a planned failover never sets a role");
    (result, servers.role("S2"))
}

/// Injects each fault once into the failover statement, and asserts that the failover still succeeds. The cases run
/// concurrently, because each mostly waits to confirm that the statement had no effect.
async fn assert_failover_survives(faults: Vec<(StatementFaultKind, SqlServerBehaviorAssumptions)>) {
    let each = faults.into_iter().map(|(fault_kind, doubts)| async move {
        let label = format!("{fault_kind:?}");
        let (result, role) = failover_with_fault(fault_kind, doubts).await;
        assert!(result.starts_with("done"), "{label}: {result}");
        assert_eq!(role, ReplicaRole::Primary, "{label}");
    });
    join_all(each).await;
}

/// Pairs an injected fault with the simulator's default assumptions. The simulator needs assumptions wherever SQL
/// Server's real behavior is unconfirmed. [`opposite`] uses the opposite assumptions.
fn usual(fault_kind: StatementFaultKind) -> (StatementFaultKind, SqlServerBehaviorAssumptions) {
    (fault_kind, SqlServerBehaviorAssumptions::default())
}

fn opposite(fault_kind: StatementFaultKind) -> (StatementFaultKind, SqlServerBehaviorAssumptions) {
    (fault_kind, SqlServerBehaviorAssumptions::opposite())
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_succeeds_if_statement_takes_effect_but_returns_error() {
    let after = |number| StatementFaultKind::FailAfterEffect { number, text: None };
    let faults = [usual(after(41131)), usual(after(41149)), opposite(after(41131)), opposite(after(41149))];
    assert_failover_survives(faults.into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_retries_after_transient_error() {
    let refuse = |number| StatementFaultKind::Refuse { number, text: None };
    assert_failover_survives([41131, 41104, 41190].map(|number| usual(refuse(number))).into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_succeeds_despite_connection_loss_during_statement() {
    use StatementFaultKind::{DropAfter, DropBefore};
    assert_failover_survives(vec![usual(DropBefore), usual(DropAfter), opposite(DropAfter)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_succeeds_despite_instance_crash_during_statement() {
    use StatementFaultKind::{DieAfter, DieBefore};
    assert_failover_survives(vec![usual(DieBefore), usual(DieAfter), opposite(DieAfter)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_completes_when_statement_response_is_late_or_missing() {
    let late = [
        StatementFaultKind::AnswerLate { ms: 30_000 },
        StatementFaultKind::Hang,
        StatementFaultKind::Delay { ms: 1500 },
    ];
    assert_failover_survives(late.map(usual).into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn permanent_failover_error_leaves_roles_unchanged() {
    for (number, expected) in
        [(41142, "BTN-0610"), (15151, "BTN-0606"), (47104, "BTN-0641"), (41105, "BTN-0610"), (41125, "BTN-0610")]
    {
        let (result, role) = failover_with_fault(
            StatementFaultKind::Refuse { number, text: None },
            SqlServerBehaviorAssumptions::default(),
        )
        .await;
        assert_eq!((result.as_str(), role), (expected, ReplicaRole::Secondary), "{number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_completes_when_primary_dies_midway() {
    for doubts in both_assumptions() {
        let servers = start_assuming(doubts).await;
        servers.inject_fault("S2", "] FAILOVER", StatementFaultKind::Delay { ms: 800 });
        let acting = servers.outcome("mssql.ag.failover", "S2", json!({}), 45);
        let killing = async {
            while servers.statement_count("] FAILOVER") == 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            servers.kill("S1");
        };
        let (result, ()) = tokio::join!(acting, killing);
        assert!(result.starts_with("done"), "{result}");
        assert_eq!((servers.role("S2"), servers.statement_count(FORCE)), (ReplicaRole::Primary, 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_action_waits_for_pacemaker_failover_without_sending_sql() {
    let servers = SqlServerFixture::start(SqlServerFixtureConfig::new(AvailabilityGroupClusterType::External)).await;
    servers.control.change(|simulation| simulation.manage("ag1")).expect("managed");
    let observation = servers.observe("mssql.ag.failover", "S2", json!({})).await;
    assert!(observation.contains("BTN-0641") && observation.contains("pcs resource move"), "{observation}");
    assert_eq!(servers.outcome("mssql.ag.failover", "S2", json!({}), 30).await, "BTN-0641");
    servers.control.change(|simulation| simulation.move_primary("ag1", "S2")).expect("moved");
    // Wait until the simulated Pacemaker starts the failover that was requested above, as a runbook would request it.
    // The action then only has to wait for that failover to finish.
    servers
        .wait_until("S2 is being promoted", |simulation| {
            simulation.groups["ag1"].replicas["S2"].role != ReplicaRole::Secondary
        })
        .await;
    let effect = servers.act("mssql.ag.failover", "S2", json!({}), 60).await.expect("Pacemaker moved it");
    assert_eq!(effect.data["primary"], json!("S2"), "{effect:?}");
    let forced = servers.act("mssql.ag.force_failover", "S3", json!({ "accept_data_loss": true }), 30).await;
    assert_eq!((outcome_label(forced).as_str(), servers.statement_count("ALTER ")), ("BTN-0641", 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn planned_failover_reports_suspended_databases_on_old_primary() {
    let servers = start_assuming(SqlServerBehaviorAssumptions::opposite()).await;
    let effect = servers.act("mssql.ag.failover", "S2", json!({}), 60).await.expect("moved");
    let paused = effect.data["paused"].as_array().expect("a list").clone();
    assert!(paused.iter().any(|one| one["replica"] == "S1" && one["database"] == "db1"), "{effect:?}");
    let effect = servers.act_and_assert_idempotent("mssql.ag.resume", "S1", json!({}), "SET HADR RESUME").await;
    assert_eq!(effect.data["replica"], json!("S1"));
    assert!(servers.act("mssql.ag.synchronized", "S1", json!({ "wait": true }), 30).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_agent_resumes_failover_in_progress() {
    for doubts in both_assumptions() {
        let servers = start_assuming(doubts).await;
        let dying = servers.outcome("mssql.ag.failover", "S2", json!({}), 45);
        let sent = async {
            while servers.statement_count("] FAILOVER") == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            biased;
            () = sent => {}
            ended = dying => panic!("the action finished before it was interrupted: {ended}"),
        }
        // Do what a restarted agent does: check the state, and run the action if the state differs or is unknown.
        let action = servers.bind_action("mssql.ag.failover", "S2", json!({}));
        assert!(action.repeatable() && action.repeatable_without_check());
        let observation = servers.observe("mssql.ag.failover", "S2", json!({})).await;
        assert!(!observation.starts_with("fault"), "{observation}");
        let result = servers.outcome("mssql.ag.failover", "S2", json!({}), 45).await;
        assert!(result.starts_with("done"), "{result}");
        assert_eq!((servers.role("S2"), servers.statement_count(FORCE)), (ReplicaRole::Primary, 0));
        assert!(servers.statement_count("] FAILOVER") <= 2, "sent {} times", servers.statement_count("] FAILOVER"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_replica_does_not_block_failover() {
    use baton_sqlserver::world::fault::ClientConnectionMode;
    let each = ["S3", "S1"].map(|unresponsive| async move {
        let mut servers = start_wsfc().await;
        servers.connect_timeout = "2s";
        servers.control.set_clients(unresponsive, ClientConnectionMode::Silent).expect("set");
        let result = servers.outcome("mssql.ag.failover", "S2", json!({}), 60).await;
        assert!(
            result.starts_with("done") && result.contains(&format!("{unresponsive} unreachable")),
            "{unresponsive}: {result}"
        );
        assert_eq!((servers.role("S2"), servers.statement_count(FORCE)), (ReplicaRole::Primary, 0), "{unresponsive}");
    });
    join_all(each).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn planned_failover_fails_without_cluster_quorum() {
    let each = both_assumptions().map(|doubts| async move {
        let servers = start_assuming(doubts).await;
        servers.control.set_quorum_lost(true).expect("set");
        servers
            .wait_until("no replica is primary", |simulation| !simulation.groups["ag1"].replicas["S1"].is_primary())
            .await;
        let failed = servers.act("mssql.ag.failover", "S2", json!({}), 8).await;
        assert!(failed.is_err(), "{failed:?}");
        assert_eq!(
            (
                servers.role("S1") == ReplicaRole::Primary || servers.role("S2") == ReplicaRole::Primary,
                servers.statement_count(FORCE)
            ),
            (false, 0)
        );
        servers.control.set_quorum_lost(false).expect("set");
        servers.wait_until_healthy().await;
    });
    join_all(each).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnected_replica_is_not_promoted_while_primary_is_up() {
    let servers = start_wsfc().await;
    servers.control.cut_link("S1", "S2").expect("cut");
    servers
        .wait_until("S2 is not ready", |simulation| !simulation.groups["ag1"].replicas["S1"].known.all_ready("S2"))
        .await;
    assert_eq!(servers.outcome("mssql.ag.failover", "S2", json!({}), 3).await, "BTN-0633");
    let forced = servers.act("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true }), 30).await;
    assert_eq!(outcome_label(forced), "BTN-0639", "S1 answers as primary");
    assert_eq!((servers.statement_count("] FAILOVER"), servers.statement_count(FORCE)), (0, 0));
}
