//! Test cases for MariaDB and MySQL. Each action depends on the ones before it, so whole procedures are repeated, with
//! the agent killed in every step.

use std::{path::Path, time::Duration};

use async_trait::async_trait;
use baton_action_kit::ActionTestFixture;
use baton_agent::executor::failpoints::Failpoint;
use baton_lab::{
    horizon::LoopbackAddressRange,
    mariadb::{self, Flavor, MariaDbServer},
    processes::TestProcessRegistry,
};
use baton_model::{
    action::Action,
    database::{Database, mysql::MySql},
    outcome::TaskOutcome,
    replication::ReplicationRole,
};
use serde_json::{Value, json};

use super::{agent::CrashableAgent, agent_process::FAILPOINTS, case::SystemUnderTest};

mod single_actions;

rows! {
    side by side in long;
    role_moves_despite_crashes(
        "mysql.state", "mysql.read_options", "mysql.save_events", "mysql.disable_events", "mysql.stop",
        "mysql.wait_for_source", "mysql.catch_up", "mysql.promote", "mysql.follow", "mysql.restore_events",
        "mysql.end_sessions", "mysql.start"
    );
    memory_table_refuses_check_and_planned_stop("mysql.check_unreplicated");
    clone_is_repeated_after_crash("mysql.choose_rejoin", "mysql.disconnect", "mysql.clone");
}

const PASSWORD: &str = "lab-password";

struct ServerPair {
    servers: [MariaDbServer; 2],
    registry: TestProcessRegistry,
    _network: LoopbackAddressRange,
    _directory: tempfile::TempDir,
}

#[async_trait]
impl SystemUnderTest for ServerPair {
    async fn snapshot(&self, _: &Path) -> String {
        let query = "SELECT @@read_only + 0, (SELECT GROUP_CONCAT(status) FROM information_schema.events)";
        let describe = |server: &MariaDbServer| format!("{:?} {:?}", server.sql(query).ok(), server.upstream().ok());
        self.servers.each_ref().map(describe).join("\n")
    }
}

impl ServerPair {
    fn start(flavor: Flavor) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let network = LoopbackAddressRange::claim_any().expect("addresses");
        let (registry, _) = TestProcessRegistry::create_with_cleanup(directory.path()).expect("a registry");
        let mut servers = [1, 2]
            .map(|id| MariaDbServer::new(flavor, directory.path(), id.into(), network.address(id).to_string(), 3308));
        let tls = if flavor == Flavor::MariaDb { "" } else { ", MASTER_SSL=1" };
        mariadb::install_group(&registry, &mut servers, PASSWORD, tls).expect("two servers");
        Self { servers, registry, _network: network, _directory: directory }
    }

    fn with_server(&self, host: usize, mut params: Value) -> Value {
        let MariaDbServer { flavor, address, port, .. } = &self.servers[host];
        let client = flavor.bin_dir().join(flavor.name());
        params["server"] = json!({
            "flavor": flavor.name(), "client": client, "host": address, "port": port, "user": "baton",
            "password": PASSWORD, "environment": { "MYSQL_HOME": "/nonexistent" },
        });
        params
    }

    /// Performs a step with a crash, and checks that another attempt changes nothing. Returns the step's data.
    async fn perform(
        &self,
        agent: &CrashableAgent,
        host: usize,
        action: &'static str,
        params: Value,
        point: Failpoint,
    ) -> Value {
        agent.next_run();
        let params = self.with_server(host, params);
        let is_check = baton_model::action::ActionSpec::of(action).is_check();
        let report =
            agent.perform_with_crash(action, &params, if is_check { Failpoint::Received } else { point }).await;
        assert!(matches!(report.outcome, TaskOutcome::Changed | TaskOutcome::Unchanged), "{action}: {report:?}");

        let before = self.snapshot(Path::new("")).await;
        let again = agent.attempt("1", 2, action, &params).await;
        assert!(again.fault.is_none(), "{action}, {point:?}: {again:?}");
        assert_eq!(self.snapshot(Path::new("")).await, before, "{action}, {point:?}");
        report.data
    }
}

#[expect(clippy::too_many_arguments, reason = "each action is listed once")]
async fn role_moves_despite_crashes(
    state: &'static str,
    read_options: &'static str,
    save_events: &'static str,
    disable_events: &'static str,
    stop: &'static str,
    wait_for_source: &'static str,
    catch_up: &'static str,
    promote: &'static str,
    follow: &'static str,
    restore_events: &'static str,
    end_sessions: &'static str,
    start: &'static str,
) {
    let (agent, pair) = (CrashableAgent::new(), ServerPair::start(Flavor::MariaDb));
    pair.servers[0].sql("CREATE EVENT shop.tick ON SCHEDULE EVERY 1 DAY DO DO 0").expect("an event");
    let addresses = pair.servers.each_ref().map(|server| server.address.clone());
    let semi_sync =
        json!({ "timeout_ms": 700, "after_commit": true, "replica_count": 1, "waits_without_replica": true });

    for (round, point) in FAILPOINTS.into_iter().enumerate() {
        let (old, new) = (round % 2, 1 - round % 2);
        let source = json!({ "source": addresses[old] });
        pair.perform(
            &agent,
            old,
            state,
            json!({ "tables": true, "servers": addresses, "expect": "is_writable && has_own_data" }),
            point,
        )
        .await;
        let options = pair.perform(&agent, new, read_options, json!({ "earlier": { "output": "" } }), point).await;
        pair.perform(&agent, old, save_events, source.clone(), point).await;
        pair.perform(&agent, old, disable_events, json!({}), point).await;
        pair.perform(&agent, old, stop, json!({ "mode": "kill" }), point).await;
        pair.perform(&agent, old, start, json!({ "asynchronous": true }), point).await;
        pair.perform(&agent, old, stop, json!({ "mode": "wait" }), point).await;
        let fetch = json!({ "old_primary": addresses[old], "servers": addresses, "options": options, "fence": true });
        pair.perform(&agent, new, catch_up, fetch, point).await;
        pair.perform(&agent, new, wait_for_source, source, point).await;
        pair.perform(&agent, new, promote, json!({ "semi_sync": semi_sync, "alone": true }), point).await;
        pair.perform(&agent, old, follow, json!({ "source": addresses[new], "options": options }), point).await;
        let sampled = json!({ "sampled": { "is_scheduler_on": false, "enabled": { "`shop`.`tick`": true } } });
        pair.perform(&agent, new, restore_events, if round % 2 == 0 { json!({}) } else { sampled }, point).await;
        pair.perform(&agent, old, end_sessions, json!({}), point).await;

        let query = "SELECT @@read_only + 0, @@rpl_semi_sync_master_enabled + 0, status FROM information_schema.events";
        let states = [old, new].map(|host| pair.servers[host].sql(query).expect("a result"));
        assert_eq!(states, ["1\t0\tSLAVESIDE_DISABLED", "0\t1\tENABLED"], "{point:?}");
        assert_eq!(pair.servers[old].upstream().expect("a status").as_ref(), Some(&addresses[new]));
    }
}

async fn memory_table_refuses_check_and_planned_stop(check: &'static str) {
    let (agent, pair) = (CrashableAgent::new(), ServerPair::start(Flavor::MariaDb));
    pair.servers[0].sql("CREATE TABLE shop.carts (id INT) ENGINE = MEMORY").expect("a table");
    pair.perform(&agent, 0, check, json!({}), Failpoint::Received).await;
    pair.servers[0].sql("INSERT INTO shop.carts VALUES (1)").expect("a row");

    for (action, params) in [(check, json!({})), ("mysql.stop", json!({ "mode": "wait" }))] {
        let report = agent.perform_in_planned_move(action, &pair.with_server(0, params)).await;
        assert!(report.fault.as_ref().is_some_and(|fault| fault.message.contains("shop.carts")), "{report:?}");
        assert_eq!(pair.servers[0].sql("SELECT @@read_only + 0").expect("a result"), "0");
    }

    pair.perform(&agent, 0, check, json!({ "disposable_tables": ["shop.*"] }), Failpoint::Received).await;
    let stop = json!({ "mode": "wait", "disposable_tables": ["shop.carts"] });
    assert_eq!(agent.perform_in_planned_move("mysql.stop", &pair.with_server(0, stop)).await.fault, None);

    // The server is read-only now. Only a planned move looks at its tables.
    let stop = json!({ "mode": "wait" });
    let repeated = agent.perform_in_planned_move("mysql.stop", &pair.with_server(0, stop.clone())).await;
    assert!(repeated.fault.as_ref().is_some_and(|fault| fault.message.contains("shop.carts")), "{repeated:?}");
    pair.perform(&agent, 0, "mysql.stop", stop, Failpoint::Acted).await;
}

async fn clone_is_repeated_after_crash(choose_rejoin: &'static str, disconnect: &'static str, clone: &'static str) {
    let flavor = Flavor::MySql("8.4");
    if !flavor.bin_dir().exists() {
        return eprintln!("NOT TRIED: MySQL is not installed");
    }
    let (agent, pair) = (CrashableAgent::new(), ServerPair::start(flavor));
    let errant = "SET GLOBAL super_read_only = 0; CREATE DATABASE errant; SET GLOBAL super_read_only = 1";
    pair.servers[1].sql(errant).expect("an errant transaction");
    let source = json!({ "source": pair.servers[0].address });

    assert_eq!(
        pair.perform(&agent, 1, choose_rejoin, source.clone(), Failpoint::Received).await["method"],
        "save_and_clone"
    );
    let params = json!({ "source": source["source"], "semi_sync": { "timeout_ms": 60_000 } });
    pair.perform(&agent, 1, disconnect, params, Failpoint::Acted).await;
    let receiver = "SELECT service_state FROM performance_schema.replication_connection_status";
    assert_eq!(pair.servers[1].sql(receiver).expect("a result"), "OFF");
    let params = json!({ "source": source["source"], "options": { "output": ", SOURCE_SSL=1" } });
    pair.perform(&agent, 1, clone, params, Failpoint::Acted).await;
    assert_eq!(pair.perform(&agent, 1, choose_rejoin, source, Failpoint::Received).await["method"], "follow");
}

#[tokio::test(flavor = "multi_thread")]
async fn sample_survives_diagnostics_that_fail_or_hang() {
    let (fixture, pair) = (ActionTestFixture::new(), ServerPair::start(Flavor::MariaDb));
    let mut params = pair.with_server(1, json!({ "tables": true }));
    let client = params["server"]["client"].clone();

    let mut unchecked = Vec::new();
    for (fault, is_broken) in [("exit 1", true), (":", false), ("exit 1", true), ("exec sleep 600", true)] {
        let script = format!(
            r#"sql=$(cat); case $sql in *"AS size"* | *information_schema.events*) {fault};; esac; exec {client} "$@" <<< "$sql""#
        );
        params["server"]["client"] = json!(fixture.script("client", &script));
        let action = baton_agent_actions::bind(&Action::parse("mysql.state", &params).expect("parameters"));
        let context = fixture.sample_context(Duration::from_secs(10));
        let data = action.expect("an action").act(&context).await.expect("a sample").data;

        let status = <dyn Database>::status(&MySql, &"h2".parse().expect("a name"), &data, None).expect("a status");
        assert_eq!((status.role, status.objects_unknown), (ReplicationRole::Standby, is_broken), "{fault}");
        unchecked.push(status.warnings.iter().filter(|own| own.starts_with("not checked")).count());
    }
    // A single failure after a success raises no warning.
    assert_eq!(unchecked, [2, 0, 0, 2]);
}
