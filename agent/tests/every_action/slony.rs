//! Test cases for Slony-I on two real PostgreSQL servers with real slon daemons. If no action can undo a change, the
//! databases are recreated from copies.

use std::{
    fmt::Write as _,
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use baton_model::{outcome::TaskOutcome, time::TimeSpan};
use baton_test_kit::poll::block_until;
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    appliances::{DATABASES, SlonyFixture, SlonyTestServer, processes, signal},
    case::{ActionUndoMethod, SystemUnderTest},
    services::SysvServiceFixture,
};

rows! {
    side by side in long;
    slony_move_set_is_idempotent("slony.move_set");
    slony_init_and_drop_are_idempotent("slony.init", "slony.drop");
    slony_start_and_stop_are_idempotent("slony.start", "slony.stop");
    slony_fence_stops_only_services_of_replaced_origin("slony.fence");
    slony_join_is_idempotent("slony.join");
    slony_subscribe_is_idempotent("slony.subscribe");
    slony_copy_is_idempotent("slony.copy");
    slony_checks_are_read_only("slony.caught_up", "slony.verify", "slony.origin", "slony.state", "slony.columns");
    slony_failover_actions_are_idempotent("slony.evidence", "slony.lost_rows", "slony.advance_sequences", "slony.failover");
}

/// Timeout for a check action that is expected to fail immediately. Check actions that fail only by timing out use
/// `WAIT_TIMEOUT` instead.
const SHORT: TimeSpan = TimeSpan::from_secs(15);
const WAIT_TIMEOUT: TimeSpan = TimeSpan::from_secs(4);

/// Two Slony servers, with copies of their databases in the initial state.
struct SlonyPairFixture {
    fixture: SlonyFixture,
    /// Whether each server's slon daemons are running in the initial state.
    slons: [bool; 2],
    /// The index of the server that is down in the initial state, if any.
    down_server: Option<usize>,
    /// The fault that the test injects to make a read-only check action fail.
    fault: InjectedSlonyFault,
}

enum InjectedSlonyFault {
    /// Kills the PostgreSQL server with this index.
    KillServer(usize),
    /// Kills the slon daemons, then inserts a row on the first server.
    StopReplication,
    /// Kills the slon daemons, then drops the schema on the first server.
    DropSchema,
}

impl SlonyPairFixture {
    /// Saves the databases' current state as the initial state.
    async fn new(fixture: SlonyFixture, slons: [bool; 2]) -> Self {
        let pair = Self { fixture, slons, down_server: None, fault: InjectedSlonyFault::KillServer(0) };
        pair.kill_slons();
        pair.shorten_slon_intervals();
        for appliance in pair.both() {
            let client = appliance.client("postgres").await;
            for database in DATABASES {
                run(&client, &format!("DROP DATABASE IF EXISTS {database}_beginning")).await;
                run(&client, &format!("CREATE DATABASE {database}_beginning TEMPLATE {database}")).await;
            }
        }
        pair.start_slons();
        pair
    }

    fn both(&self) -> [&SlonyTestServer; 2] {
        [&self.fixture.a, &self.fixture.b]
    }

    fn runs(&self, appliance: &SlonyTestServer) -> bool {
        // The pid file shows whether the server is running, because the fixture removes it when it kills the server.
        self.fixture.home.path().join(appliance.name).join("data/postmaster.pid").exists()
    }

    /// Shortens the polling intervals of the slon daemons, effective from their next start. This speeds up the tests,
    /// which mostly wait for slon while moving a replication set.
    fn shorten_slon_intervals(&self) {
        for script in self.both().into_iter().flat_map(|appliance| DATABASES.map(|database| appliance.script(database)))
        {
            let text = fs::read_to_string(&script).expect("a script");
            fs::write(script, text.replace("-s 200 -t 1000", "-s 50 -t 250")).expect("written");
        }
    }

    /// Kills the Slony replication daemons (slon) on both servers.
    fn kill_slons(&self) {
        for appliance in self.both() {
            // Repeat until none is left, because slon's watchdog process may start a new daemon in the meantime.
            block_until("the slons are gone", || {
                let pids = appliance.slon_pids();
                pids.iter().for_each(|pid| signal(*pid, libc::SIGKILL));
                pids.is_empty()
            });
        }
    }

    fn start_slons(&self) {
        for (appliance, wanted) in self.both().into_iter().zip(self.slons) {
            if !wanted {
                continue;
            }
            for database in DATABASES {
                let status = Command::new(appliance.script(database)).status().expect("started");
                assert!(status.success(), "{status:?}");
            }
            let all = 2 * DATABASES.len();
            block_until("a watchdog and a worker for each database", || appliance.slon_pids().len() == all);
        }
    }

    /// Waits until each Slony node has confirmed the other node's events. Until then, the databases keep changing and
    /// snapshots cannot be compared.
    async fn wait_for_confirmations(&self, database: &str) {
        let confirmed_sql = "WITH own AS (SELECT _slony.getlocalnodeid('_slony') AS id),
            told AS (SELECT coalesce(max(ev_seqno), 0) AS last FROM _slony.sl_event, own WHERE ev_origin = id AND ev_type <> 'SYNC')
            SELECT bool_and(last <= coalesce((SELECT max(con_seqno) FROM _slony.sl_confirm WHERE con_origin = id AND con_received = no_id), 0))
            FROM _slony.sl_node, own, told WHERE no_id <> id";
        let end = Instant::now() + Duration::from_secs(60);
        for appliance in self.both() {
            let client = appliance.client(database).await;
            while client.query_one(confirmed_sql, &[]).await.expect("nodes").get::<_, Option<bool>>(0) == Some(false) {
                assert!(Instant::now() < end, "{database} on {}: events were not confirmed in time", appliance.name);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    async fn describe(&self, appliance: &SlonyTestServer) -> String {
        let mut text = format!("{}: its server runs: {}\n", appliance.name, self.runs(appliance));
        for database in DATABASES {
            let _ = writeln!(text, "{database} has a slon: {}", !slons(appliance, database).is_empty());
            if !self.runs(appliance) {
                continue;
            }
            let client = appliance.client(database).await;
            let mut append_query = async |what: &str, sql: &str| {
                let rows = client.query(sql, &[]).await.unwrap_or_else(|error| panic!("{what}: {error:?}"));
                let cells: Vec<String> = rows.iter().map(|row| row.get::<_, String>(0)).collect();
                let _ = writeln!(text, "{database} {what}: {}", cells.join("; "));
            };
            append_query(
                "schemas",
                "SELECT nspname::text FROM pg_namespace WHERE nspname IN ('_slony', 'baton') ORDER BY 1",
            )
            .await;
            append_query(
                "triggers",
                "SELECT tgrelid::regclass::text || ' ' || tgname::text || ' ' || tgenabled::text FROM pg_trigger WHERE NOT tgisinternal
                   AND tgrelid::regclass::text IN ('appliance', 'session', 'keyless') ORDER BY 1",
            )
            .await;
            for table in ["appliance", "session", "keyless"] {
                let columns = if table == "session" { "id || ' ' || note" } else { "t::text" };
                let sql = format!(
                    "SELECT count(*) || ' ' || coalesce(md5(string_agg({columns}, ',' ORDER BY {columns})), '-') FROM {table} t"
                );
                append_query(table, &sql).await;
            }
            append_query("sequence", "SELECT last_value::text FROM session_id_seq").await;
            let slony = client.query_one("SELECT to_regnamespace('_slony') IS NOT NULL", &[]).await.expect("a row");
            if !slony.get::<_, bool>(0) {
                continue;
            }
            append_query("local node", "SELECT _slony.getlocalnodeid('_slony')::text").await;
            append_query("nodes", "SELECT no_id::text FROM _slony.sl_node ORDER BY 1").await;
            append_query("sets", "SELECT set_id || ' of ' || set_origin || ' ' || (set_locked IS NOT NULL) FROM _slony.sl_set ORDER BY 1").await;
            append_query("tables", "SELECT tab_relname::text FROM _slony.sl_table ORDER BY 1").await;
            append_query(
                "subscriptions",
                "SELECT sub_set || ' from ' || sub_provider || ' to ' || sub_receiver || ' ' || sub_active FROM _slony.sl_subscribe ORDER BY 1",
            )
            .await;
            append_query("paths", "SELECT pa_server || ' for ' || pa_client FROM _slony.sl_path ORDER BY 1").await;
        }
        text
    }
}

fn slons(appliance: &SlonyTestServer, database: &str) -> Vec<i32> {
    let own = format!("{}dbname={database} ", appliance.conninfo_prefix());
    processes(|arguments| {
        arguments.first().is_some_and(|name| name.ends_with("slon"))
            && arguments.iter().any(|one| one.starts_with(&own))
    })
}

async fn run(client: &tokio_postgres::Client, sql: &str) {
    client.batch_execute(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
}

#[async_trait]
impl SystemUnderTest for SlonyPairFixture {
    async fn snapshot(&self, _kept: &Path) -> String {
        for database in DATABASES {
            let has_slons = |appliance| self.runs(appliance) && !slons(appliance, database).is_empty();
            if self.both().into_iter().all(has_slons) {
                self.wait_for_confirmations(database).await;
            }
        }
        let mut text = String::new();
        for appliance in self.both() {
            text.push_str(&self.describe(appliance).await);
        }
        text
    }

    async fn undo(&self) {
        self.kill_slons();
        for (number, appliance) in self.both().into_iter().enumerate() {
            if self.down_server == Some(number) {
                continue;
            }
            if !self.runs(appliance) {
                appliance.start();
            }
            let client = appliance.client("postgres").await;
            for database in DATABASES {
                run(&client, &format!("DROP DATABASE {database} WITH (FORCE)")).await;
                run(&client, &format!("CREATE DATABASE {database} TEMPLATE {database}_beginning")).await;
            }
        }
        self.start_slons();
    }

    async fn inject_failure(&self) {
        match self.fault {
            InjectedSlonyFault::KillServer(number) => self.both()[number].kill(),
            InjectedSlonyFault::StopReplication => {
                self.kill_slons();
                for database in DATABASES {
                    run(&self.fixture.a.client(database).await, "INSERT INTO session (note) VALUES ('late')").await;
                }
            }
            InjectedSlonyFault::DropSchema => {
                self.kill_slons();
                run(&self.fixture.a.client(DATABASES[0]).await, "DROP SCHEMA _slony CASCADE").await;
            }
        }
    }
}

fn with_databases(mut params: Value) -> Value {
    params["databases"] = json!(DATABASES);
    params
}

async fn slony_copy_is_idempotent(copy: &'static str) {
    let fixture = SlonyFixture::start().await;
    for database in DATABASES {
        let sql = "INSERT INTO session (note) SELECT 'note ' || n FROM generate_series(1, 50) n";
        run(&fixture.a.client(database).await, sql).await;
    }
    let pair = SlonyPairFixture::new(fixture, [false, false]).await;
    let params = with_databases(json!({ "from": pair.fixture.a.server(), "to": pair.fixture.b.server() }));
    CrashableAgent::new().test_change(copy, params, ActionUndoMethod::RestoreFixture, &pair).await;
}

async fn slony_init_and_drop_are_idempotent(init: &'static str, drop: &'static str) {
    let pair = SlonyPairFixture::new(SlonyFixture::start().await, [false, false]).await;
    let agent = CrashableAgent::new();
    let one = with_databases(json!({ "origin": pair.fixture.a.server(), "primary": "A" }));
    let none = with_databases(json!({ "server": pair.fixture.a.server() }));
    agent.test_change(init, one.clone(), ActionUndoMethod::Action(drop, none.clone()), &pair).await;
    agent.prepare(init, &one).await;
    agent.test_change(drop, none, ActionUndoMethod::Action(init, one), &pair).await;
}

/// Builds the action parameters for both Slony servers, with the first server as the origin.
fn both(fixture: &SlonyFixture) -> Value {
    with_databases(json!({ "origin": fixture.a.server(), "subscriber": fixture.b.server(), "primary": "A" }))
}

async fn slony_start_and_stop_are_idempotent(start: &'static str, stop: &'static str) {
    let fixture = SlonyFixture::start().await;
    fixture.assert_changes("slony.init", with_databases(json!({ "origin": fixture.a.server(), "primary": "A" }))).await;
    // Keep the slon daemons stopped. They would replicate Slony events to the other node, and the test could not undo
    // that.
    let pair = SlonyPairFixture::new(fixture, [false, false]).await;
    let (agent, a) = (CrashableAgent::new(), &pair.fixture.a);
    let running = with_databases(json!({ "server": a.server(), "scripts": a.scripts() }));
    let ended = with_databases(json!({ "server": a.server(), "arguments_contain": a.conninfo_prefix() }));
    agent.test_change(start, running.clone(), ActionUndoMethod::Action(stop, ended.clone()), &pair).await;
    agent.prepare(start, &running).await;
    agent.test_change(stop, ended, ActionUndoMethod::Action(start, running), &pair).await;
}

async fn slony_fence_stops_only_services_of_replaced_origin(fence: &'static str) {
    let (fixture, service) = (SlonyFixture::replicated().await, SysvServiceFixture::new("stop", true));
    let (origin, subscriber) = (fixture.a.server(), fixture.b.server());
    let params = |server: &Value, primary: &Value| {
        with_databases(json!({ "server": server, "primary": primary, "services": ["pom"], "manager": "sysv" }))
    };

    for spared in [params(&subscriber, &origin), params(&origin, &subscriber)] {
        assert_eq!(service.agent().perform("0", fence, &spared).await.outcome, TaskOutcome::Unchanged);
        assert!(service.is_running(), "{spared}");
    }

    let replaced = params(&origin, &origin);
    service.agent().test_change(fence, replaced, ActionUndoMethod::RestoreFixture, &service).await;
}

async fn slony_join_is_idempotent(join: &'static str) {
    let fixture = SlonyFixture::start().await;
    fixture.assert_changes("slony.init", with_databases(json!({ "origin": fixture.a.server(), "primary": "A" }))).await;
    let (agent, pair) = (CrashableAgent::new(), SlonyPairFixture::new(fixture, [false, false]).await);
    let mut joined = both(&pair.fixture);
    joined["complete_set"] = json!(true);
    agent.test_change(join, joined, ActionUndoMethod::RestoreFixture, &pair).await;
}

async fn slony_subscribe_is_idempotent(subscribe: &'static str) {
    let fixture = SlonyFixture::start().await;
    fixture.assert_changes("slony.init", both(&fixture)).await;
    let pair = SlonyPairFixture::new(fixture, [true, true]).await;
    CrashableAgent::new().test_change(subscribe, both(&pair.fixture), ActionUndoMethod::RestoreFixture, &pair).await;
}

async fn slony_move_set_is_idempotent(move_set: &'static str) {
    let pair = SlonyPairFixture::new(SlonyFixture::replicated().await, [true, true]).await;
    let (a, b) = (pair.fixture.a.server(), pair.fixture.b.server());
    let there = with_databases(json!({ "old_origin": a, "new_origin": b }));
    let back = with_databases(json!({ "old_origin": b, "new_origin": a }));
    CrashableAgent::new().test_change(move_set, there, ActionUndoMethod::Action(move_set, back), &pair).await;
}

async fn slony_checks_are_read_only(
    caught_up: &'static str,
    verify: &'static str,
    origin: &'static str,
    state: &'static str,
    columns: &'static str,
) {
    let mut pair = SlonyPairFixture::new(SlonyFixture::replicated().await, [true, true]).await;
    let (a, b) = (pair.fixture.a.server(), pair.fixture.b.server());
    let agent = CrashableAgent::new();
    let between = with_databases(json!({ "origin": a, "subscriber": b }));
    pair.fault = InjectedSlonyFault::StopReplication;
    agent.test_check(caught_up, between.clone(), WAIT_TIMEOUT, &pair).await;
    agent.test_check(verify, between.clone(), WAIT_TIMEOUT, &pair).await;
    pair.fault = InjectedSlonyFault::DropSchema;
    agent.test_check(origin, with_databases(json!({ "server": a, "local_id": 1 })), SHORT, &pair).await;
    pair.fault = InjectedSlonyFault::KillServer(0);
    agent.test_check(state, with_databases(json!({ "server": a })), SHORT, &pair).await;
    agent.test_check(columns, between, SHORT, &pair).await;
}

async fn slony_failover_actions_are_idempotent(
    evidence: &'static str,
    lost_rows: &'static str,
    advance_sequences: &'static str,
    failover: &'static str,
) {
    let fixture = SlonyFixture::replicated().await;
    for appliance in [&fixture.a, &fixture.b] {
        fixture.stop_slons(appliance).await;
    }
    let (a, b) = (fixture.a.server(), fixture.b.server());
    let of_b = with_databases(json!({ "server": b }));
    let known = fixture.act(evidence, of_b.clone()).await.expect("evidence").data;
    for database in DATABASES {
        run(&fixture.a.client(database).await, "INSERT INTO session (note) VALUES ('lost')").await;
    }
    let mut pair = SlonyPairFixture::new(fixture, [false, false]).await;
    pair.fault = InjectedSlonyFault::KillServer(1);
    CrashableAgent::new().test_check(evidence, of_b, SHORT, &pair).await;
    pair.fault = InjectedSlonyFault::KillServer(0);
    let lost = with_databases(json!({ "server": a, "evidence": known }));
    CrashableAgent::new().test_check(lost_rows, lost, SHORT, &pair).await;

    pair.down_server = Some(0);
    pair.fixture.a.kill();
    let ahead = with_databases(json!({ "server": b, "by": 1_000_000 }));
    CrashableAgent::new().test_change(advance_sequences, ahead, ActionUndoMethod::RestoreFixture, &pair).await;
    let forced = with_databases(json!({ "failed": a, "backup": b }));
    CrashableAgent::new().test_change(failover, forced, ActionUndoMethod::RestoreFixture, &pair).await;
}
