//! Tests of planned failover with one injected fault at a time. Whatever the outcome, the forced statement is never
//! sent.

use futures::future::join_all;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn planned_failover_swaps_roles_and_is_idempotent() {
    let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::Wsfc)).await;
    let observation = lab.observe("mssql.ag.failover", "S2", json!({})).await;
    assert!(observation.contains("fail over from S1 to S2"), "{observation}");
    let effect = lab.act("mssql.ag.failover", "S2", json!({}), 60).await.expect("moved");
    assert_eq!(effect.data["primary"], json!("S2"), "{effect:?}");
    assert_eq!(effect.data["from"], json!("S1"));
    assert_eq!((lab.role("S1"), lab.role("S2")), (ReplicaRole::Secondary, ReplicaRole::Primary));
    let observation = lab.observe("mssql.ag.failover", "S2", json!({})).await;
    assert!(observation.starts_with("in place"), "{observation}");
    let sent_count = lab.statement_count("] FAILOVER");
    let again = lab.act("mssql.ag.failover", "S2", json!({}), 60).await.expect("found");
    assert_eq!(
        (again.changed, lab.statement_count("] FAILOVER"), sent_count),
        (Some(false), 1, 1),
        "nothing was sent twice"
    );
    assert_eq!(lab.statement_count(FORCE), 0);
}

/// Undoing a failover moves the primary role back to the previous primary immediately.
#[tokio::test(flavor = "multi_thread")]
async fn immediate_failback_waits_for_old_primary_to_catch_up() {
    let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::Wsfc)).await;
    let quick = lab.control.world().expect("a world").options.synchronize_ms;
    lab.control.change(|world| world.options.synchronize_ms = 3_600_000).expect("set");
    lab.act("mssql.ag.failover", "S2", json!({}), 60).await.expect("moved");
    let observation = lab.observe("mssql.ag.failover", "S1", json!({})).await;
    assert!(observation.contains("once the target has caught up") && observation.contains("db1"), "{observation}");
    let (context, mut notes) = lab.fixture.context_with_notes("back", Duration::from_secs(60));
    let action = lab.bind_action("mssql.ag.failover", "S1", json!({}));
    let catches_up = async {
        notes.recv().await.expect("a progress note about the wait");
        lab.control.change(|world| world.options.synchronize_ms = quick).expect("set");
    };
    let (moved, ()) = tokio::join!(action.act(&context), catches_up);
    moved.expect("moved back");
    assert_eq!((lab.role("S1"), lab.role("S2")), (ReplicaRole::Primary, ReplicaRole::Secondary));
    assert_eq!((lab.statement_count("] FAILOVER"), lab.statement_count(FORCE)), (2, 0));
}

/// Runs a planned failover to S2 with one injected fault. Returns the result and the role of S2.
async fn failover_with_fault(
    fault_kind: StatementFaultKind,
    statement: &str,
    doubts: UnconfirmedSqlServerBehavior,
) -> (String, ReplicaRole) {
    let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::Wsfc).doubts(doubts)).await;
    let dies = matches!(fault_kind, StatementFaultKind::DieBefore | StatementFaultKind::DieAfter);
    lab.inject_fault("S2", statement, fault_kind);
    let acting = async { outcome_label(lab.act("mssql.ag.failover", "S2", json!({}), 45).await) };
    let reviving = async {
        if dies {
            lab.restart_after_exit("S2").await;
        }
    };
    let (result, ()) = tokio::join!(acting, reviving);
    assert_eq!(lab.statement_count(FORCE), 0, "a planned failover never forces");
    assert_eq!(lab.statement_count("SET (ROLE"), 0, "a planned failover never sets a role");
    (result, lab.role("S2"))
}

/// Injects each fault once into the failover statement, and asserts that the failover still succeeds. The cases run
/// concurrently, because each mostly waits to confirm that the statement had no effect.
async fn assert_failover_survives(faults: Vec<(StatementFaultKind, UnconfirmedSqlServerBehavior)>) {
    let each = faults.into_iter().map(|(fault_kind, doubts)| async move {
        let label = format!("{fault_kind:?}");
        let (result, role) = failover_with_fault(fault_kind, "] FAILOVER", doubts).await;
        assert!(result.starts_with("done"), "{label}: {result}");
        assert_eq!(role, ReplicaRole::Primary, "{label}");
    });
    join_all(each).await;
}

/// Pairs an injected fault with the simulator's default behavior. [`opposite`] pairs it with the opposite behavior.
fn usual(fault_kind: StatementFaultKind) -> (StatementFaultKind, UnconfirmedSqlServerBehavior) {
    (fault_kind, UnconfirmedSqlServerBehavior::default())
}

fn opposite(fault_kind: StatementFaultKind) -> (StatementFaultKind, UnconfirmedSqlServerBehavior) {
    (fault_kind, UnconfirmedSqlServerBehavior::opposite())
}

fn error(number: i32) -> (i32, Option<String>) {
    (number, None)
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_succeeds_if_statement_takes_effect_but_returns_error() {
    let after = |number| {
        let (number, text) = error(number);
        StatementFaultKind::FailAfterEffect { number, text }
    };
    let faults = [usual(after(41131)), usual(after(41149)), opposite(after(41131)), opposite(after(41149))];
    assert_failover_survives(faults.into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_retries_after_transient_error() {
    let refuse = |number| {
        let (number, text) = error(number);
        StatementFaultKind::Refuse { number, text }
    };
    assert_failover_survives([41131, 41104, 41190].map(|number| usual(refuse(number))).into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_succeeds_despite_connection_loss_during_statement() {
    assert_failover_survives(vec![
        usual(StatementFaultKind::DropBefore),
        usual(StatementFaultKind::DropAfter),
        opposite(StatementFaultKind::DropAfter),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_succeeds_despite_instance_crash_during_statement() {
    assert_failover_survives(vec![
        usual(StatementFaultKind::DieBefore),
        usual(StatementFaultKind::DieAfter),
        opposite(StatementFaultKind::DieAfter),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_completes_despite_late_or_missing_response() {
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
            "] FAILOVER",
            UnconfirmedSqlServerBehavior::default(),
        )
        .await;
        assert_eq!((result.as_str(), role), (expected, ReplicaRole::Secondary), "{number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_completes_when_primary_dies_midway() {
    for doubts in [UnconfirmedSqlServerBehavior::default(), UnconfirmedSqlServerBehavior::opposite()] {
        let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::Wsfc).doubts(doubts)).await;
        lab.inject_fault("S2", "] FAILOVER", StatementFaultKind::Delay { ms: 800 });
        let acting = async { outcome_label(lab.act("mssql.ag.failover", "S2", json!({}), 45).await) };
        let killing = async {
            while lab.statement_count("] FAILOVER") == 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            lab.kill("S1");
        };
        let (result, ()) = tokio::join!(acting, killing);
        assert!(result.starts_with("done"), "{result}");
        assert_eq!((lab.role("S2"), lab.statement_count(FORCE)), (ReplicaRole::Primary, 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_action_only_monitors_pacemaker_managed_failover() {
    let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::External)).await;
    lab.control.change(|world| world.manage("ag1")).expect("managed");
    let observation = lab.observe("mssql.ag.failover", "S2", json!({})).await;
    assert!(observation.contains("BTN-0641") && observation.contains("pcs resource move"), "{observation}");
    assert_eq!(outcome_label(lab.act("mssql.ag.failover", "S2", json!({}), 30).await), "BTN-0641");
    lab.control.change(|world| world.move_primary("ag1", "S2")).expect("moved");
    // As in a runbook: run the cluster's own command first, then this action, which waits for the failover in progress.
    lab.wait_until("S2 is being promoted", |world| world.groups["ag1"].replicas["S2"].role != ReplicaRole::Secondary)
        .await;
    let effect = lab.act("mssql.ag.failover", "S2", json!({}), 60).await.expect("Pacemaker moved it");
    assert_eq!(effect.data["primary"], json!("S2"), "{effect:?}");
    let forced = lab.act("mssql.ag.force_failover", "S3", json!({ "accept_data_loss": true }), 30).await;
    assert_eq!((outcome_label(forced).as_str(), lab.statement_count("ALTER ")), ("BTN-0641", 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn planned_failover_is_refused_for_clusterless_availability_group() {
    let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::None)).await;
    let observation = lab.observe("mssql.ag.failover", "S2", json!({})).await;
    assert!(observation.contains("BTN-0634"), "{observation}");
    assert_eq!(outcome_label(lab.act("mssql.ag.failover", "S2", json!({}), 30).await), "BTN-0634");
    assert_eq!(lab.statement_count("ALTER AVAILABILITY GROUP"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn planned_failover_reports_suspended_databases_on_old_primary() {
    let lab = SqlServerFixture::start(
        SqlServerFixtureConfig::new(ClusterType::Wsfc).doubts(UnconfirmedSqlServerBehavior::opposite()),
    )
    .await;
    let effect = lab.act("mssql.ag.failover", "S2", json!({}), 60).await.expect("moved");
    let paused = effect.data["paused"].as_array().expect("a list").clone();
    assert!(paused.iter().any(|one| one["replica"] == "S1" && one["database"] == "db1"), "{effect:?}");
    let effect = lab.act_and_assert_idempotent("mssql.ag.resume", "S1", json!({}), "SET HADR RESUME").await;
    assert_eq!(effect.data["replica"], json!("S1"));
    assert!(lab.act("mssql.ag.synchronized", "S1", json!({ "wait": true }), 30).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_agent_resumes_failover_in_progress() {
    for doubts in [UnconfirmedSqlServerBehavior::default(), UnconfirmedSqlServerBehavior::opposite()] {
        let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::Wsfc).doubts(doubts)).await;
        let dying = async { outcome_label(lab.act("mssql.ag.failover", "S2", json!({}), 45).await) };
        let sent = async {
            while lab.statement_count("] FAILOVER") == 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            biased;
            () = sent => {}
            ended = dying => panic!("the action finished before it was interrupted: {ended}"),
        }
        // Do what a restarted agent does: check the state, and run the action if the state differs or is unknown.
        let action = lab.bind_action("mssql.ag.failover", "S2", json!({}));
        assert!(action.repeatable() && action.repeatable_without_check());
        let observation = lab.observe("mssql.ag.failover", "S2", json!({})).await;
        assert!(!observation.starts_with("fault"), "{observation}");
        let result = outcome_label(lab.act("mssql.ag.failover", "S2", json!({}), 45).await);
        assert!(result.starts_with("done"), "{result}");
        assert_eq!((lab.role("S2"), lab.statement_count(FORCE)), (ReplicaRole::Primary, 0));
        assert!(lab.statement_count("] FAILOVER") <= 2, "sent {} times", lab.statement_count("] FAILOVER"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_replica_does_not_block_failover() {
    use baton_sqlserver::world::fault::ClientConnectionMode;
    let each = ["S3", "S1"].map(|unresponsive| async move {
        let mut lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::Wsfc)).await;
        lab.connect_timeout = "2s";
        lab.control.set_clients(unresponsive, ClientConnectionMode::Silent).expect("set");
        let result = outcome_label(lab.act("mssql.ag.failover", "S2", json!({}), 60).await);
        assert!(
            result.starts_with("done") && result.contains(&format!("{unresponsive} unreachable")),
            "{unresponsive}: {result}"
        );
        assert_eq!((lab.role("S2"), lab.statement_count(FORCE)), (ReplicaRole::Primary, 0), "{unresponsive}");
    });
    join_all(each).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn planned_failover_fails_without_cluster_quorum() {
    let each =
        [UnconfirmedSqlServerBehavior::default(), UnconfirmedSqlServerBehavior::opposite()].map(|doubts| async move {
            let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::Wsfc).doubts(doubts)).await;
            lab.control.set_quorum_lost(true).expect("set");
            lab.wait_until("no replica is primary", |world| !world.groups["ag1"].replicas["S1"].is_primary()).await;
            let failed = lab.act("mssql.ag.failover", "S2", json!({}), 8).await;
            assert!(failed.is_err(), "{failed:?}");
            assert_eq!(
                (
                    lab.role("S1") == ReplicaRole::Primary || lab.role("S2") == ReplicaRole::Primary,
                    lab.statement_count(FORCE)
                ),
                (false, 0)
            );
            lab.control.set_quorum_lost(false).expect("set");
            lab.wait_until_healthy().await;
        });
    join_all(each).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnected_replica_is_not_promoted_while_primary_is_up() {
    let lab = SqlServerFixture::start(SqlServerFixtureConfig::new(ClusterType::Wsfc)).await;
    lab.control.cut_link("S1", "S2").expect("cut");
    lab.wait_until("S2 is not ready", |world| !world.groups["ag1"].replicas["S1"].known.all_ready("S2")).await;
    assert_eq!(outcome_label(lab.act("mssql.ag.failover", "S2", json!({}), 3).await), "BTN-0633");
    let forced = lab.act("mssql.ag.force_failover", "S2", json!({ "accept_data_loss": true }), 30).await;
    assert_eq!(outcome_label(forced), "BTN-0639", "S1 answers as primary");
    assert_eq!((lab.statement_count("] FAILOVER"), lab.statement_count(FORCE)), (0, 0));
}
