//! Tests of planned failover with CLUSTER_TYPE = NONE: the statements, interruptions, and the undo.

use baton_sqlserver::world::SimulationState;
use futures::future::join_all;

use super::*;

const FAILOVER: &str = "mssql.ag.failover";
/// Every statement of a failover from S1 to S2, in order, with the instance that receives it.
const SEQUENCE: [(&str, &str); 7] = [
    ("S1", "TO_COMMIT = 1"),
    ("S1", "] OFFLINE"),
    ("S3", "] OFFLINE"),
    ("S2", FORCE),
    ("S2", "TO_COMMIT = 0"),
    ("S1", "SET (ROLE = SECONDARY)"),
    ("S1", "SET HADR RESUME"),
];

fn is_suspended(simulation: &SimulationState, instance: &str, database: &str) -> bool {
    let copy = simulation.copy(instance, "ag1", database).and_then(|copy| copy.hadr.as_ref());
    copy.expect("a joined copy").suspended.is_some()
}

impl SqlServerFixture {
    fn received_at(&self, instance: &str, text: &str) -> Option<i64> {
        self.control
            .received(instance)
            .into_iter()
            .find(|request| request.text.contains(text))
            .map(|request| request.at)
    }

    /// Asserts that `primary` accepts writes, that the others replicate from it, and that the setting is 0 again.
    fn assert_settled(&self, primary: &str, case: &str) {
        let simulation = self.control.world().expect("read the simulation state");
        for (name, replica) in &simulation.groups["ag1"].replicas {
            let role = if name == primary { ReplicaRole::Primary } else { ReplicaRole::Secondary };
            assert_eq!(replica.role, role, "{case}: {name}");
            assert!(!["db1", "db2"].iter().any(|database| is_suspended(&simulation, name, database)), "{case}: {name}");
        }
        assert_eq!(simulation.groups["ag1"].replicas[primary].known.required_synchronized, 0, "{case}");
        assert!(simulation.accepts_writes(primary, "db1"), "{case}");
    }

    /// Starts a failover to S2 and drops it, as a crash of the agent would, once `instance` has received `statement`.
    async fn interrupt_at(&self, instance: &str, statement: &str) {
        self.inject_fault(instance, statement, StatementFaultKind::Hang);
        let received = self.wait_until(statement, |_| self.received_at(instance, statement).is_some());
        tokio::select! {
            biased;
            () = received => {}
            ended = self.act(FAILOVER, "S2", json!({}), 60) => panic!("ended before {statement}: {ended:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clusterless_failover_follows_documented_sequence_and_returns() {
    let servers = start_clusterless().await;
    let effect = servers.act_and_assert_idempotent(FAILOVER, "S2", json!({}), FORCE).await;
    assert_eq!((&effect.data["from"], &effect.data["paused"]), (&json!("S1"), &json!([])), "{effect:?}");
    servers.assert_settled("S2", "there");
    let times = SEQUENCE.map(|(instance, statement)| servers.received_at(instance, statement).expect(statement));
    assert!(times.is_sorted(), "{times:?}");
    servers.act(FAILOVER, "S1", json!({}), 60).await.expect("moved back");
    servers.assert_settled("S1", "back");
}

#[tokio::test(flavor = "multi_thread")]
async fn clusterless_failover_keeps_administrators_setting_and_suspension() {
    let servers = start_clusterless().await;
    servers.control.change(|simulation| forced::set_required_secondaries(simulation, 1)).expect("set");
    servers.act("mssql.ag.suspend", "S3", json!({ "databases": ["db2"] }), 30).await.expect("suspended");
    servers.act(FAILOVER, "S2", json!({}), 60).await.expect("moved");
    let simulation = servers.control.world().expect("read the simulation state");
    assert_eq!((is_suspended(&simulation, "S3", "db1"), is_suspended(&simulation, "S3", "db2")), (false, true));
    assert_eq!((forced::required_secondaries(&servers, "S2"), servers.statement_count("TO_COMMIT =")), (1, 0));
    assert!(simulation.accepts_writes("S2", "db1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn clusterless_failover_sends_nothing_if_data_could_be_lost() {
    let servers = start_clusterless().await;
    assert_eq!(outcome_label(servers.act(FAILOVER, "S3", json!({}), 30).await), "BTN-0633");
    servers.kill("S1");
    assert_eq!(outcome_label(servers.act(FAILOVER, "S2", json!({}), 30).await), "BTN-0634");
    assert_eq!(servers.statement_count("ALTER "), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_statement_returns_role_to_old_primary() {
    let each = [SEQUENCE[1], SEQUENCE[3]].map(|(instance, statement)| async move {
        let servers = start_clusterless().await;
        servers.inject_fault(instance, statement, StatementFaultKind::Refuse { number: 15151, text: None });
        assert_eq!(outcome_label(servers.act(FAILOVER, "S2", json!({}), 60).await), "BTN-0653", "{statement}");
        servers.assert_settled("S1", statement);
    });
    join_all(each).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clusterless_failover_warns_about_old_primary_that_was_not_demoted() {
    let servers = start_clusterless().await;
    servers.inject_fault("S1", SEQUENCE[5].1, StatementFaultKind::DieBefore);
    let summary = servers.act(FAILOVER, "S2", json!({}), 60).await.expect("moved").summary;
    assert!(summary.contains("cannot reach S1") && summary.contains(SEQUENCE[5].1), "{summary}");
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn interrupted_clusterless_failover_is_finished_by_retry() {
        for (instance, statement) in SEQUENCE {
            let servers = start_clusterless().await;
            servers.interrupt_at(instance, statement).await;
            let observation = servers.observe(FAILOVER, "S2", json!({})).await;
            assert!(observation.starts_with("differs"), "{statement}: {observation}");
            servers
                .act(FAILOVER, "S2", json!({}), 60)
                .await
                .unwrap_or_else(|failure| panic!("{statement}: {failure:?}"));
            servers.assert_settled("S2", statement);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn interrupted_clusterless_failover_is_reverted_by_undo() {
        for (instance, statement) in SEQUENCE {
            let servers = start_clusterless().await;
            servers.interrupt_at(instance, statement).await;
            // The undo of the shipped runbooks.
            for (name, params) in [
                ("mssql.ag.resume", json!({})),
                ("mssql.ag.synchronized", json!({ "wait": true })),
                (FAILOVER, json!({})),
            ] {
                let result = servers.bind_action(name, "S1", params).act(&servers.context("3/undo", 60)).await;
                result.unwrap_or_else(|failure| panic!("{statement}: {name}: {failure:?}"));
            }
            servers.assert_settled("S1", statement);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn interrupted_clusterless_failover_survives_instance_restart() {
        for (instance, statement) in &SEQUENCE[..5] {
            for kind in [StatementFaultKind::DieBefore, StatementFaultKind::DieAfter] {
                let (servers, case) = (start_clusterless().await, format!("{instance} {statement} {kind:?}"));
                servers.inject_fault(instance, statement, kind);
                let (result, ()) =
                    tokio::join!(servers.act(FAILOVER, "S2", json!({}), 90), servers.restart_after_exit(instance));
                result.unwrap_or_else(|failure| panic!("{case}: {failure:?}"));
                let simulation = servers.control.world().expect("read the simulation state");
                assert_eq!(servers.control.primaries("ag1").expect("the primaries"), ["S2"], "{case}");
                assert!(simulation.accepts_writes("S2", "db1"), "{case}");
            }
        }
    }
}
