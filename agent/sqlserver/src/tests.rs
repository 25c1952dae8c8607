//! Tests availability group actions against simulated instances, each in its own process.

use std::time::Duration;

use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::outcome::DryRunObservation;
use baton_sqlserver::{
    control::StatementFaultKind,
    world::{
        SqlServerBehaviorAssumptions,
        group::{AvailabilityGroupClusterType, ReplicaRole},
        server::{ServerPermission, SqlLoginAccount},
    },
};
use serde_json::{Value, json};

use super::test_support::{PASSWORD, SqlServerFixture, SqlServerFixtureConfig};
use crate::test_binder::action;

mod clusterless;
mod forced;
mod planned;
mod stalled;

const FORCE: &str = "FORCE_FAILOVER_ALLOW_DATA_LOSS";

async fn start_wsfc() -> SqlServerFixture {
    start_assuming(SqlServerBehaviorAssumptions::default()).await
}

async fn start_assuming(doubts: SqlServerBehaviorAssumptions) -> SqlServerFixture {
    SqlServerFixture::start(SqlServerFixtureConfig::new(AvailabilityGroupClusterType::Wsfc).doubts(doubts)).await
}

async fn start_clusterless() -> SqlServerFixture {
    SqlServerFixture::start(SqlServerFixtureConfig::new(AvailabilityGroupClusterType::None)).await
}

/// The simulator needs assumptions wherever SQL Server's real behavior is unconfirmed.
fn both_assumptions() -> [SqlServerBehaviorAssumptions; 2] {
    [SqlServerBehaviorAssumptions::default(), SqlServerBehaviorAssumptions::opposite()]
}

impl SqlServerFixture {
    async fn outcome(&self, name: &str, target: &str, extra_params: Value, seconds: u64) -> String {
        outcome_label(self.act(name, target, extra_params, seconds).await)
    }
    fn bind_action(&self, name: &str, target: &str, extra_params: Value) -> Box<dyn HostAction> {
        action(name, self.params_for(target, extra_params))
    }
    /// Runs the action and checks that the desired state is reached, then runs it again and asserts that it sends no
    /// statement.
    async fn act_and_assert_idempotent(
        &self,
        name: &str,
        target: &str,
        extra_params: Value,
        statement: &str,
    ) -> ActionSuccess {
        let observation = self.observe(name, target, extra_params.clone()).await;
        assert!(observation.starts_with("differs"), "{name}: {observation}");
        let effect = self
            .act(name, target, extra_params.clone(), 60)
            .await
            .unwrap_or_else(|failure| panic!("{name}: {failure:?}"));
        let observation = self.observe(name, target, extra_params.clone()).await;
        assert!(observation.starts_with("in place"), "{name} after {effect:?}: {observation}");
        let sent_count = self.statement_count(statement);
        assert!(sent_count > 0, "{name}: {statement:?} was never sent");
        let again = self
            .act(name, target, extra_params, 60)
            .await
            .unwrap_or_else(|failure| panic!("{name} again: {failure:?}"));
        assert_eq!(
            (again.changed, self.statement_count(statement)),
            (Some(false), sent_count),
            "{name} again: {again:?}"
        );
        effect
    }
    fn context(&self, step: &str, seconds: u64) -> ActionContext {
        self.fixture.context(step, Duration::from_secs(seconds))
    }
    async fn act(
        &self,
        name: &str,
        target: &str,
        extra_params: Value,
        seconds: u64,
    ) -> Result<ActionSuccess, ActionFailure> {
        self.bind_action(name, target, extra_params).act(&self.context(name, seconds)).await
    }
    async fn observe(&self, name: &str, target: &str, extra_params: Value) -> String {
        match self.bind_action(name, target, extra_params).observe(&self.context(name, 30)).await {
            Ok(DryRunObservation::InPlace { note }) => format!("in place: {note}"),
            Ok(DryRunObservation::Differs { change }) => format!("differs: {change}"),
            Ok(DryRunObservation::CannotTell { why }) => format!("cannot tell: {why}"),
            Err(fault) => format!("fault: {fault}"),
        }
    }
}

fn outcome_label(result: Result<ActionSuccess, ActionFailure>) -> String {
    match result {
        Ok(effect) => format!("done: {}", effect.summary),
        Err(ActionFailure::Failed(fault)) => fault.code,
        Err(ActionFailure::UnknownOutcome(fault)) => format!("unclear {}", fault.code),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn availability_group_role_action_reports_all_replicas() {
    let servers = start_wsfc().await;
    let effect = servers.act("mssql.ag.role", "S1", json!({ "is": "primary" }), 30).await.expect("read");
    let data = &effect.data;
    assert_eq!((&data["primary"], &data["cluster_type"]), (&json!("S1"), &json!("WSFC")), "{data}");
    assert_eq!(data["replicas"]["S2"]["role"], json!("SECONDARY"));
    assert_eq!(data["replicas"]["S2"]["databases"]["db1"]["synchronization_state"], json!("SYNCHRONIZED"));
    assert_eq!(data["replicas"]["S3"]["availability_mode"], json!("ASYNCHRONOUS_COMMIT"));
    assert_eq!(data["paused"], json!([]));
    assert_eq!(servers.outcome("mssql.ag.role", "S2", json!({ "is": "primary" }), 30).await, "BTN-0647");
    let expect = json!({ "expect": "primary == 'S1' && size(paused) == 0 && replicas.S3.role == 'SECONDARY'" });
    assert!(servers.act("mssql.ag.role", "S2", expect, 30).await.is_ok());
    let mut lowercase =
        servers.params_for("S1", json!({ "expect": "primary == 's1' && replicas.s1.role == 'PRIMARY'" }));
    lowercase["connection"]["server_name"] = json!("s1");
    let respelled = action("mssql.ag.role", lowercase).act(&servers.context("lowercase", 30)).await;
    respelled.expect("names have the case of server_name");
    servers.kill("S3");
    let effect = servers.act("mssql.ag.role", "S1", json!({}), 30).await.expect("the others answer");
    let error = effect.data["replicas"]["S3"]["error"].as_str().unwrap_or_default();
    assert!(error.contains("BTN-0601") && error.contains("S3 at 127."), "{error}");
    let gone = servers.act("mssql.ag.role", "S3", json!({ "is": "secondary" }), 30).await;
    assert_eq!(outcome_label(gone), "BTN-0601", "an unreachable instance does not count as a secondary");
}

/// Every login has the VIEW ANY DATABASE permission by default, but hardened installations revoke it.
#[tokio::test(flavor = "multi_thread")]
async fn databases_are_found_without_view_any_database_permission() {
    let mut config = SqlServerFixtureConfig::new(AvailabilityGroupClusterType::Wsfc);
    let permissions = [ServerPermission::ViewServerState, ServerPermission::ViewAnyDefinition];
    config.accounts.push(SqlLoginAccount {
        sees_no_databases: true,
        ..SqlLoginAccount::with_permissions("watcher", PASSWORD, &permissions)
    });
    let servers = SqlServerFixture::start(config).await;
    let mut params = servers.params_for("S2", json!({}));
    params["connection"]["user"] = json!("watcher");
    for replica in params["replicas"].as_array_mut().expect("a list") {
        replica["user"] = json!("watcher");
    }
    let effect = action("mssql.ag.synchronized", params).act(&servers.context("look", 30)).await.expect("synchronized");
    assert!(effect.summary.contains("db1, db2 synchronized"), "{effect:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn availability_group_status_includes_fields_for_data_loss_estimate() {
    let servers = start_wsfc().await;
    let data = servers.act("mssql.ag.sample", "S1", json!({}), 30).await.expect("taken").data;
    assert_eq!((&data["replica"], &data["role"]), (&json!("S1"), &json!("PRIMARY")));
    let rows = data["databases"].as_array().expect("rows");
    assert_eq!(rows.len(), 6, "{data}");
    let row = |replica: &str, name: &str| {
        rows.iter().find(|row| row["replica"] == replica && row["name"] == name).expect("a row").clone()
    };
    let own = row("S1", "db1");
    assert_eq!((&own["is_local"], &own["database_state"]), (&json!(true), &json!("ONLINE")));
    assert!(own["end_of_log_lsn"].as_str().is_some_and(|lsn| lsn.parse::<u128>().is_ok()), "{own}");
    assert!(
        own["last_commit_time"].as_str().is_some_and(|time| time.parse::<jiff::civil::DateTime>().is_ok()),
        "{own}"
    );
    let other = row("S2", "db1");
    assert_eq!((&other["is_local"], &other["is_failover_ready"]), (&json!(false), &json!(true)), "{other}");
    assert_eq!(row("S3", "db2")["is_failover_ready"], json!(false));
    let keys: Vec<&str> = own.as_object().expect("a row").keys().map(String::as_str).collect();
    let mut expected = vec![
        "name",
        "replica",
        "is_local",
        "is_joined",
        "synchronization_state",
        "is_failover_ready",
        "is_suspended",
        "end_of_log_lsn",
        "last_hardened_lsn",
        "last_commit_lsn",
        "last_commit_time",
        "recovery_lsn",
        "log_send_queue_kb",
        "database_state",
    ];
    expected.sort_unstable();
    let mut keys = keys;
    keys.sort_unstable();
    assert_eq!(keys, expected);
    let data = servers.act("mssql.ag.sample", "S2", json!({}), 30).await.expect("taken").data;
    assert_eq!(data["databases"].as_array().map(Vec::len), Some(2), "a secondary knows only itself");
    assert_eq!((&data["availability_mode"], &data["connected"]), (&json!("SYNCHRONOUS_COMMIT"), &json!(true)));
}

#[tokio::test(flavor = "multi_thread")]
async fn sample_names_stalled_replicas_that_block_log_truncation() {
    let servers = start_wsfc().await;
    let blocked = async |name| {
        servers.act("mssql.ag.sample", name, json!({}), 30).await.expect("taken").data["log_truncation_blocked"].take()
    };
    assert_eq!(blocked("S1").await, Value::Null, "a lagging asynchronous replica is healthy");
    servers.act("mssql.ag.suspend", "S2", json!({}), 30).await.expect("suspended");
    servers.kill("S3");
    // Only db1 has a write load, so only its log is held.
    servers
        .wait_until("S2 and S3 are behind", |simulation| {
            let end = |name| simulation.copy(name, "ag1", "db1").map(|copy| copy.end);
            end("S1") > end("S2") && !simulation.groups["ag1"].replicas["S1"].sessions["S3"].connected
        })
        .await;
    assert_eq!(blocked("S1").await, json!({ "replicas": ["S2", "S3"], "databases": ["db1"] }));
    assert_eq!(blocked("S2").await, Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn split_brain_blocks_all_availability_group_actions_except_status_sampling() {
    let servers = start_clusterless().await;
    servers
        .control
        .change(|simulation| {
            simulation.groups.get_mut("ag1").expect("the group").replicas.get_mut("S2").expect("S2").role =
                ReplicaRole::Primary
        })
        .expect("changed");
    servers
        .wait_until("both lead", |simulation| {
            ["S1", "S2"].iter().all(|name| simulation.groups["ag1"].replicas[*name].is_primary())
        })
        .await;
    let actions = [
        ("mssql.ag.failover", json!({})),
        ("mssql.ag.force_failover", json!({ "accept_data_loss": true })),
        ("mssql.ag.resume", json!({})),
        ("mssql.ag.suspend", json!({})),
        ("mssql.ag.set_mode", json!({ "availability": "synchronous" })),
        ("mssql.ag.synchronized", json!({ "wait": true })),
        ("mssql.ag.role", json!({ "wait": true, "is": "primary" })),
        ("mssql.ag.add", json!({ "database": "db3" })),
        ("mssql.ag.join", json!({ "database": "db1" })),
        ("mssql.ag.leave", json!({ "database": "db1" })),
    ];
    let servers = &servers;
    let all = actions.map(|(name, extra_params)| async move {
        let observation = servers.observe(name, "S3", extra_params.clone()).await;
        let done = servers.act(name, "S3", extra_params, 30).await;
        let fault = match done {
            Err(ActionFailure::Failed(fault)) => fault,
            other => panic!("{name}: {other:?}"),
        };
        assert!(observation.contains("BTN-0630") && fault.code == "BTN-0630", "{name}: {observation}; {fault}");
        assert!(fault.message.contains("S1") && fault.message.contains("S2"), "{name}: {fault}");
    });
    futures::future::join_all(all).await;
    assert_eq!(servers.statement_count("ALTER "), 0);
    assert!(servers.act("mssql.ag.sample", "S2", json!({}), 30).await.is_ok(), "sampling must work during split brain");
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_mode_becomes_manual_before_replica_switches_to_asynchronous_commit() {
    let servers = start_wsfc().await;
    servers
        .act_and_assert_idempotent(
            "mssql.ag.set_mode",
            "S3",
            json!({ "availability": "synchronous", "failover": "automatic" }),
            "MODIFY REPLICA",
        )
        .await;
    assert!(servers.act("mssql.ag.synchronized", "S3", json!({ "wait": true }), 30).await.is_ok());
    let back = json!({ "availability": "asynchronous", "failover": "manual" });
    let effect = servers
        .act_and_assert_idempotent("mssql.ag.set_mode", "S3", back, "AVAILABILITY_MODE = ASYNCHRONOUS_COMMIT")
        .await;
    assert_eq!(effect.data["set"], json!(["FAILOVER_MODE = MANUAL", "AVAILABILITY_MODE = ASYNCHRONOUS_COMMIT"]));
    assert_eq!(effect.data["primary"], json!("S1"));
    assert_eq!(servers.outcome("mssql.ag.synchronized", "S3", json!({ "wait": true }), 30).await, "BTN-0644");
    let unknown =
        servers.act("mssql.ag.set_mode", "S3", json!({ "replica": "S9", "availability": "synchronous" }), 30).await;
    assert_eq!(outcome_label(unknown), "BTN-0631");
    for fault_kind in [
        StatementFaultKind::DropAfter,
        StatementFaultKind::FailAfterEffect { number: 41183, text: None },
        StatementFaultKind::DropBefore,
    ] {
        servers.inject_fault("S1", "MODIFY REPLICA", fault_kind);
        let other = match servers.observe("mssql.ag.set_mode", "S3", json!({ "availability": "synchronous" })).await {
            observation if observation.starts_with("in place") => "asynchronous",
            _ => "synchronous",
        };
        let set = servers.act("mssql.ag.set_mode", "S3", json!({ "availability": other }), 30).await;
        assert!(set.is_ok(), "{set:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_movement_can_be_suspended_and_resumed() {
    let servers = start_wsfc().await;
    servers
        .act_and_assert_idempotent("mssql.ag.suspend", "S2", json!({ "databases": ["db1"] }), "SET HADR SUSPEND")
        .await;
    let role = servers.act("mssql.ag.role", "S1", json!({}), 30).await.expect("read");
    let paused = json!({ "replica": "S2", "database": "db1", "reason": "SUSPEND_FROM_USER", "diverged": false });
    assert_eq!(role.data["paused"], json!([paused]));
    assert_eq!(servers.outcome("mssql.ag.failover", "S2", json!({}), 30).await, "BTN-0633");
    assert_eq!(servers.statement_count("] FAILOVER"), 0);
    servers.inject_fault("S2", "SET HADR RESUME", StatementFaultKind::DropAfter);
    let nothing_paused = json!({ "expect": "size(paused) == 0", "wait": true });
    let (waited, _) = tokio::join!(
        servers.act("mssql.ag.role", "S1", nothing_paused, 60),
        servers.act_and_assert_idempotent("mssql.ag.resume", "S2", json!({ "databases": ["db1"] }), "SET HADR RESUME"),
    );
    assert!(waited.is_ok(), "{waited:?}");
    assert!(servers.act("mssql.ag.synchronized", "S2", json!({ "wait": true }), 30).await.is_ok());
    let end = |simulation: &baton_sqlserver::world::SimulationState| {
        simulation.copy("S1", "ag1", "db1").expect("the primary's").end.0
    };
    let before = end(&servers.control.world().expect("read the simulation state"));
    assert!(servers.act("mssql.ag.suspend", "S2", json!({}), 30).await.is_ok());
    servers.control.set_load("db1", 2000).expect("set");
    servers.wait_until("there is something to send", |simulation| end(simulation) > before + 2000).await;
    servers.control.set_send_limit("S2", Some(1)).expect("set");
    assert!(servers.act("mssql.ag.resume", "S2", json!({}), 30).await.is_ok());
    let (context, mut notes) = servers.fixture.context_with_notes("wait", Duration::from_secs(2));
    let waited = servers.bind_action("mssql.ag.synchronized", "S2", json!({ "wait": true })).act(&context).await;
    let fault = match waited {
        Err(ActionFailure::Failed(fault)) => fault,
        other => panic!("{other:?}"),
    };
    assert!(fault.code == "BTN-0645" && fault.message.contains("still unmet when the step timed out"), "{fault}");
    assert!(notes.recv().await.is_some_and(|note| note.note.contains("db1")), "progress was reported");
}

#[tokio::test(flavor = "multi_thread")]
async fn databases_leave_and_join_availability_group() {
    let servers = start_wsfc().await;
    assert_eq!(servers.outcome("mssql.ag.leave", "S1", json!({ "database": "db2" }), 30).await, "BTN-0648");
    servers.act_and_assert_idempotent("mssql.ag.leave", "S3", json!({ "database": "db2" }), "SET HADR OFF").await;
    servers.inject_fault("S3", "SET HADR AVAILABILITY GROUP", StatementFaultKind::Refuse { number: 35250, text: None });
    servers
        .act_and_assert_idempotent("mssql.ag.join", "S3", json!({ "database": "db2" }), "SET HADR AVAILABILITY GROUP")
        .await;
    servers
        .control
        .change(|simulation| {
            simulation.create_database("S1", "db3");
            let database = simulation.database_mut("S1", "db3").expect("made just now");
            database.last_full_backup = Some(database.end);
        })
        .expect("changed");
    assert_eq!(servers.outcome("mssql.ag.join", "S3", json!({ "database": "db3" }), 30).await, "BTN-0648");
    servers.act_and_assert_idempotent("mssql.ag.add", "S2", json!({ "database": "db3" }), "ADD DATABASE").await;
}
