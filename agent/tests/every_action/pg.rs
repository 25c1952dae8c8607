//! Test cases for streaming replication between two real PostgreSQL servers. If no action can undo a change, the data
//! directories are restored from copies.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use async_trait::async_trait;
use baton_action_kit::ports::reserve_port;
use baton_lab::postgresql::{PostgresServer, PostgresServerOptions, servers};
use baton_model::{
    outcome::{TaskOutcome, TaskReport},
    time::TimeSpan,
};
use baton_test_kit::poll::poll_until;
use serde_json::json;

use super::{
    agent::CrashableAgent,
    case::{ActionUndoMethod, SystemUnderTest},
    pg_leftovers::{append, follow_params},
};

rows! {
    side by side in long;
    pg_promote_and_follow_are_idempotent("pg.promote", "pg.force_promote", "pg.follow");
    pg_stop_and_start_are_idempotent("pg.stop", "pg.start");
    maintenance_checks_change_nothing("pg.check_restart", "pg.check_databases", "pg.check_consumers");
    pg_shut_down_keeps_the_role("pg.shut_down");
    pg_finish_shutdown_stops_only_a_stopping_primary("pg.finish_shutdown");
    pg_sync_slots_is_idempotent("pg.sync_slots");
    pg_maintenance_is_idempotent("pg.restart", "pg.archive", "pg.set_password");
    pg_checks_and_synchronous_replication_are_idempotent("pg.state", "pg.ready", "pg.check_login", "pg.synchronous");
}

const SHORT: TimeSpan = TimeSpan::from_secs(10);

pub struct PostgresPairFixture {
    pub home: tempfile::TempDir,
    pub a: PostgresServer,
    pub b: PostgresServer,
    /// Further standbys of `a`. They are not part of snapshots or of the initial state.
    pub extra_standbys: Vec<PostgresServer>,
    /// Whether `b` streams in the initial state, if both servers are running.
    pub is_replicating: bool,
    /// Whether each server is running in the initial state.
    initially_running: [bool; 2],
}

impl PostgresPairFixture {
    /// Starts two PostgreSQL servers: the primary `a`, and a streaming standby whose application name is `b`.
    pub async fn new() -> Self {
        Self::with_extra_standbys(&[]).await
    }

    /// Like [`Self::new`], with further standbys that have these names and addresses.
    pub async fn with_extra_standbys(extra: &[(&str, &str)]) -> Self {
        let home = tempfile::Builder::new().prefix("baton-pg-").tempdir().expect("a directory");
        fs::set_permissions(home.path(), fs::Permissions::from_mode(0o755)).expect("permissions");
        let mut programs: Vec<PathBuf> =
            glob::glob("/usr/lib/postgresql/*/bin").expect("a pattern").flatten().collect();
        programs.sort();
        let endpoint = |(name, address): (&str, &str)| (name.to_owned(), address.to_owned(), reserve_port());
        let endpoints = [("a", "127.0.22.1"), ("b", "127.0.22.2")].iter().chain(extra).copied().map(endpoint).collect();
        let programs = programs.pop().expect("PostgreSQL's server programs are installed");
        let built = servers::build(home.path(), &PostgresServerOptions { programs, endpoints, fsync: false }).await;
        let mut built = built.unwrap_or_else(|error| panic!("{error:?}")).into_iter();
        let (Some(a), Some(b)) = (built.next(), built.next()) else { panic!("two servers") };
        let mut pair =
            Self { home, a, b, extra_standbys: built.collect(), is_replicating: true, initially_running: [true, true] };
        pair.a.run("CREATE TABLE t (n int); INSERT INTO t SELECT generate_series(1, 100)").await.expect("a table");
        pair.a.wait_for_standbys(1).await.expect("the standby has replayed the table");
        pair.save_initial_state();
        pair.a.wait_for_standbys(1).await.expect("the standby is streaming again");
        pair
    }

    fn both(&self) -> [&PostgresServer; 2] {
        [&self.a, &self.b]
    }

    pub fn agent(&self) -> CrashableAgent {
        let mut agent = CrashableAgent::new();
        agent.init_scripts = Some(self.home.path().canonicalize().expect("real").join("init.d"));
        agent
    }

    /// Saves the servers' current state as the initial state.
    pub fn save_initial_state(&mut self) {
        self.initially_running = self.both().map(|server| server.postmaster().is_some());
        for server in self.both() {
            if server.postmaster().is_some() {
                server.run_init_script("stop").expect("it stops");
            }
            copy(&server.data(), &server.home.join("beginning"));
        }
        self.start();
    }

    fn start(&self) {
        for (server, _) in self.both().into_iter().zip(self.initially_running).filter(|(_, runs)| *runs) {
            server.run_init_script("start").unwrap_or_else(|error| panic!("{error:?}"));
        }
    }
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status().expect("it starts");
    assert!(status.success(), "{status:?}");
}

#[async_trait]
impl SystemUnderTest for PostgresPairFixture {
    async fn snapshot(&self, _kept: &Path) -> String {
        let mut text = String::new();
        for server in self.both() {
            let Ok(client) = server.client().await else {
                text += &format!("{} does not answer\n", server.name);
                continue;
            };
            let sql =
                "SELECT pg_is_in_recovery(), (SELECT count(*) FROM t), current_setting('synchronous_standby_names')";
            let row = client.query_one(sql, &[]).await.expect("a row");
            let (in_recovery, rows, sync_standbys): (bool, i64, String) = (row.get(0), row.get(1), row.get(2));
            text += &format!(
                "{}: only answers: {in_recovery}, {rows} rows, commits wait for {sync_standbys:?}\n",
                server.name
            );
        }
        text
    }

    async fn undo(&self) {
        for server in self.both() {
            server.stop_immediately().expect("it ends");
            copy(&server.home.join("beginning"), &server.data());
        }
        self.start();
        if self.is_replicating && self.initially_running == [true, true] {
            self.a.wait_for_standbys(1).await.expect("the standby is streaming again");
        }
    }

    /// Kills the primary.
    async fn inject_failure(&self) {
        self.a.kill().expect("it runs");
    }
}

impl Drop for PostgresPairFixture {
    fn drop(&mut self) {
        self.both().into_iter().chain(&self.extra_standbys).for_each(|server| drop(server.stop_immediately()));
    }
}

async fn pg_stop_and_start_are_idempotent(stop: &'static str, start: &'static str) {
    let pair = PostgresPairFixture::new().await;
    let agent = pair.agent();
    let stop_params = json!({ "server": pair.a.location(), "checkpoint": true });
    let start_params = json!({ "server": pair.a.location(), "role": "primary" });
    agent.test_change(stop, stop_params.clone(), ActionUndoMethod::Action(start, start_params.clone()), &pair).await;
    agent.prepare(stop, &stop_params).await;
    agent.test_change(start, start_params.clone(), ActionUndoMethod::Action(stop, stop_params), &pair).await;

    // `pg.stop` must read a crashed server's final WAL position without starting the server. The test verifies that
    // position by starting the server as a standby and checking how far it replays.
    agent.prepare(start, &start_params).await;
    pair.a.kill().expect("it runs");
    let read = json!({ "server": pair.a.location(), "checkpoint": false, "read_log": true });
    let read = agent.perform("1", stop, &read).await;
    let replayed = agent.perform("2", start, &json!({ "server": pair.a.location(), "role": "standby" })).await;
    let end = |report: &TaskReport| {
        report.data["wal"].as_u64().unwrap_or_else(|| panic!("no end of WAL reported: {report:?}"))
    };
    // Allow the two WAL positions to differ by a page header. If the last WAL record fills its page, the next record
    // begins after the header of the next page.
    let between = end(&read).checked_sub(end(&replayed));
    assert!(between.is_some_and(|bytes| bytes <= 40), "{read:?} {replayed:?}");

    // Simulate a failover while an operator is restarting the primary, so that `pg.stop` runs while the server is down.
    // When the server comes back, it must not write beyond the WAL position that `pg.stop` reported.
    pair.undo().await;
    agent.next_run();
    pair.a.run_init_script("stop").expect("it stops");
    let found = agent.perform("1", stop, &json!({ "server": pair.a.location(), "checkpoint": false })).await;
    pair.a.run_init_script("start").expect("it starts");
    assert!(found.outcome == TaskOutcome::Changed && found.data["wal"].is_u64(), "{found:?}");
    assert!(
        !pair.a.is_writable().await.expect("the server responds"),
        "the server accepts writes past the reported end of WAL: {found:?}"
    );
}

/// The replication slots of a standby.
struct StandbySlots<'a>(&'a PostgresServer);

#[async_trait]
impl SystemUnderTest for StandbySlots<'_> {
    async fn snapshot(&self, _kept: &Path) -> String {
        let sql =
            "SELECT coalesce(string_agg(concat(slot_name, ' ', restart_lsn), ', '), '') FROM pg_replication_slots";
        self.0.client().await.expect("the standby responds").query_one(sql, &[]).await.expect("a row").get(0)
    }

    async fn undo(&self) {
        self.0.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots").await.expect("dropped");
    }
}

async fn pg_sync_slots_is_idempotent(sync_slots: &'static str) {
    let pair = PostgresPairFixture::new().await;
    let agent = pair.agent();
    pair.a.run("SELECT pg_create_physical_replication_slot('barman', true)").await.expect("a slot");
    agent.next_run();
    let on_primary = json!({ "server": pair.a.location(), "permanent": ["barman"], "standbys": ["b"] });
    let read = agent.perform("0", sync_slots, &on_primary).await;
    assert_eq!(read.data["member_slots"], json!([]), "only logical slots need member slots: {read:?}");
    let (copy, slots) =
        (json!({ "server": pair.b.location(), "permanent": ["barman"], "primary": read.data }), StandbySlots(&pair.b));
    agent.test_change(sync_slots, copy.clone(), ActionUndoMethod::RestoreFixture, &slots).await;

    agent.prepare("pg.force_promote", &json!({ "server": pair.b.location(), "accept_data_loss": true })).await;
    agent.next_run();
    let late = agent.perform("1", sync_slots, &copy).await;
    assert!(late.fault.as_ref().is_some_and(|fault| fault.code == "BTN-0837"), "copied after a promotion: {late:?}");
}

/// A pair whose state is the result of one query on the server `b`.
struct QueriedPair<'a>(&'a PostgresPairFixture, &'a str);

#[async_trait]
impl SystemUnderTest for QueriedPair<'_> {
    async fn snapshot(&self, _kept: &Path) -> String {
        let Ok(client) = self.0.b.client().await else { return "b does not answer".to_owned() };
        client.query_one(self.1, &[]).await.expect("a row").get(0)
    }

    async fn undo(&self) {
        self.0.undo().await;
    }
}

/// Gives a standby a setting that awaits a restart.
struct PendingRestart<'a>(&'a PostgresPairFixture);

#[async_trait]
impl SystemUnderTest for PendingRestart<'_> {
    async fn snapshot(&self, kept: &Path) -> String {
        QueriedPair(self.0, "SHOW max_connections").snapshot(kept).await
    }

    async fn undo(&self) {
        self.0.undo().await;
        self.0.b.run("ALTER SYSTEM SET max_connections = 60").await.expect("a setting");
    }
}

async fn pg_maintenance_is_idempotent(restart: &'static str, archive: &'static str, set_password: &'static str) {
    let mut pair = PostgresPairFixture::new().await;
    let (agent, server) = (pair.agent(), pair.b.location());
    PendingRestart(&pair).undo().await;
    let params = json!({ "server": server, "role": "standby" });
    agent.test_change(restart, params, ActionUndoMethod::RestoreFixture, &PendingRestart(&pair)).await;

    pair.undo().await;
    pair.a.run("SELECT pg_switch_wal()").await.expect("a complete segment");
    pair.a.run_init_script("stop").expect("it stops");
    // The archive is in the data directory, so that restoring the fixture empties it.
    let command = "ALTER SYSTEM SET archive_command = 'mkdir -p archive && test ! -f archive/%f && cp %p archive/%f'";
    for sql in ["ALTER SYSTEM SET archive_mode = on", command, "SELECT pg_promote()"] {
        pair.b.run(sql).await.expect("a statement");
    }
    pair.save_initial_state();
    let files = "SELECT count(*)::text FROM pg_ls_dir('archive', true, false) AS file WHERE file ~ '^00000001.{16}$'";
    let (params, archived) = (json!({ "server": server }), QueriedPair(&pair, files));
    agent.test_change(archive, params, ActionUndoMethod::RestoreFixture, &archived).await;

    agent.next_run();
    let set =
        agent.perform("1", set_password, &json!({ "server": server, "user": "postgres", "password": "it's" })).await;
    let verifier = QueriedPair(&pair, "SELECT coalesce(rolpassword, '') FROM pg_authid WHERE rolname = 'postgres'");
    assert!(verifier.snapshot(Path::new("")).await.starts_with("SCRAM-SHA-256$"), "{set:?}");
}

/// A server that is down needs a restart, so only an invalid file makes that check fail.
struct InvalidConfiguration<'a>(&'a PostgresPairFixture);

#[async_trait]
impl SystemUnderTest for InvalidConfiguration<'_> {
    async fn snapshot(&self, _: &Path) -> String {
        format!("{:?}", self.0.b.postmaster())
    }

    async fn inject_failure(&self) {
        self.0.b.run("ALTER SYSTEM SET shared_preload_libraries = 'absent'").await.expect("a setting");
    }
}

async fn maintenance_checks_change_nothing(restart: &'static str, databases: &'static str, consumers: &'static str) {
    let pair = PostgresPairFixture::new().await;
    let (agent, standby) = (pair.agent(), json!({ "server": pair.b.location(), "role": "standby" }));
    agent.test_check(restart, standby, SHORT, &InvalidConfiguration(&pair)).await;
    agent.test_check(databases, json!({ "server": pair.a.location() }), SHORT, &pair).await;
    agent.test_check(consumers, json!({ "server": pair.a.location() }), SHORT, &pair).await;
}

async fn pg_shut_down_keeps_the_role(shut_down: &'static str) {
    let pair = PostgresPairFixture::new().await;
    let (agent, params) = (pair.agent(), json!({ "server": pair.a.location() }));
    let undo = ActionUndoMethod::Action("pg.start", json!({ "server": pair.a.location(), "role": "primary" }));
    agent.test_change(shut_down, params.clone(), undo, &pair).await;

    agent.prepare(shut_down, &params).await;
    assert!(pair.a.postmaster().is_none() && !pair.a.data().join("standby.signal").exists());
}

async fn pg_finish_shutdown_stops_only_a_stopping_primary(finish: &'static str) {
    let pair = PostgresPairFixture::new().await;
    let (agent, params) = (pair.agent(), json!({ "server": pair.a.location() }));
    let session = pair.a.client().await.expect("a session");
    session.batch_execute("CREATE UNLOGGED TABLE cache AS SELECT 1").await.expect("a table");
    assert_eq!(agent.perform("1", finish, &params).await.outcome, TaskOutcome::Unchanged);

    // A smart shutdown waits for the session.
    let postmaster = std::fs::read_to_string(pair.a.data().join("postmaster.pid")).expect("a pid file");
    let pid = postmaster.lines().next().expect("a pid");
    assert!(Command::new("kill").args(["-TERM", pid]).status().expect("kill").success());
    let refusal = async { while pair.a.client().await.is_ok() {} };
    tokio::time::timeout(SHORT.to_std(), refusal).await.expect("the server refuses new sessions");
    agent.prepare(finish, &params).await;
    assert!(pair.a.postmaster().is_none());

    agent.prepare("pg.start", &json!({ "server": pair.a.location(), "role": "primary" })).await;
    let rows = pair.a.client().await.expect("a session").query("TABLE cache", &[]).await.expect("the table");
    assert_eq!(rows.len(), 1);
}

async fn pg_checks_and_synchronous_replication_are_idempotent(
    state: &'static str,
    ready: &'static str,
    check_login: &'static str,
    synchronous: &'static str,
) {
    let pair = PostgresPairFixture::new().await;
    let agent = pair.agent();
    let sync_standbys = |names: &[&str]| json!({ "server": pair.a.location(), "standbys": names });
    let undo = ActionUndoMethod::Action(synchronous, sync_standbys(&[]));
    agent.test_change(synchronous, sync_standbys(&["b"]), undo, &pair).await;
    let primary = json!({ "server": pair.a.location(), "expect": "role == 'primary' && size(standbys) == 1" });
    agent.test_check(state, primary, SHORT, &pair).await;
    let close = json!({ "server": pair.b.location(), "lag": "1MiB" });
    agent.test_check(ready, close, SHORT, &pair).await;
    let upstream = json!({ "host": pair.a.address, "port": pair.a.port, "user": "postgres" });
    let login = json!({ "server": pair.b.location(), "upstream": upstream });
    agent.test_check(check_login, login, SHORT, &pair).await;

    // The standby is streaming, but nothing proves that it has all the WAL: the primary's agent is unreachable, and
    // synchronous replication is off. The standby must not count as ready.
    agent.next_run();
    let unproven = agent.perform("1", ready, &json!({ "server": pair.b.location(), "proof": null })).await;
    assert!(unproven.fault.as_ref().is_some_and(|fault| fault.code == "BTN-0833"), "{unproven:?}");

    // Regression test: Patroni puts `primary_conninfo`, which holds the standby's name, in postgresql.conf. The agent
    // did not find the name in that file, and so did not recognize the standby as synchronous.
    let waited = agent.perform("2", synchronous, &sync_standbys(&["b"])).await;
    let [own, main] = ["postgresql.auto.conf", "postgresql.conf"].map(|name| pair.b.data().join(name));
    let [written, before] = [&own, &main].map(|file| fs::read_to_string(file).expect("read"));
    let (moved, left): (Vec<&str>, Vec<&str>) = written.lines().partition(|line| line.starts_with("primary_conninfo"));
    assert!(!moved.is_empty(), "{written}");
    fs::write(&own, left.join("\n") + "\n").expect("written");
    fs::write(&main, before + &moved.join("\n") + "\n").expect("written");
    let proven = agent.perform("3", ready, &json!({ "server": pair.b.location(), "proof": waited.data })).await;
    assert!(proven.fault.is_none(), "{waited:?} {proven:?}");
}

async fn pg_promote_and_follow_are_idempotent(
    promote: &'static str,
    force_promote: &'static str,
    follow: &'static str,
) {
    let mut pair = PostgresPairFixture::new().await;
    let agent = pair.agent();
    for slot in ["barman", "b"] {
        let sql = format!("SELECT pg_create_physical_replication_slot('{slot}')");
        pair.a.run(&sql).await.expect("a slot");
    }
    // Create an unused replication slot on the standby, such as Patroni leaves behind when it is removed.
    pair.b.run("SELECT pg_create_physical_replication_slot('patroni_a', true)").await.expect("a slot");
    // Give the primary a hand-written `primary_conninfo`. Its options must be preserved when the server becomes a
    // standby.
    let main = pair.a.data().join("postgresql.conf");
    let own = format!("primary_conninfo = 'host={} keepalives_idle=7'\n", pair.b.address);
    fs::write(&main, fs::read_to_string(&main).expect("read") + &own).expect("written");
    // This setting takes effect at the standby's next restart.
    pair.b.run("ALTER SYSTEM SET primary_slot_name = 'b'").await.expect("a setting");
    agent.next_run();
    let stopped = agent.perform("0", "pg.stop", &json!({ "server": pair.a.location() })).await;
    assert_eq!(stopped.outcome, TaskOutcome::Changed, "{stopped:?}");
    pair.save_initial_state();
    let proven = json!({ "server": pair.b.location(), "proof": stopped.data });
    agent.test_change(promote, proven.clone(), ActionUndoMethod::RestoreFixture, &pair).await;
    let accepted = json!({ "server": pair.b.location(), "accept_data_loss": true });
    agent.test_change(force_promote, accepted, ActionUndoMethod::RestoreFixture, &pair).await;

    agent.next_run();
    let promoted = agent.perform("0", promote, &proven).await;
    assert!(
        promoted.summary.contains("pg_drop_replication_slot('patroni_a')"),
        "the summary must warn about the unused slot: {promoted:?}"
    );
    pair.save_initial_state();
    // `upstream` describes the new primary, and needs only its address and a user. `server` describes the local server
    // that is to follow it, including its service and data directory.
    let upstream = json!({ "host": pair.b.address, "port": pair.b.port, "user": "postgres" });
    let behind = json!({ "server": pair.a.location(), "name": "a", "upstream": upstream, "at_worst": "rewind" });
    agent.test_change(follow, behind.clone(), ActionUndoMethod::RestoreFixture, &pair).await;
    agent.prepare(follow, &behind).await;
    let client = pair.a.client().await.expect("the server responds");
    let left = client.query("SELECT slot_name::text FROM pg_replication_slots", &[]).await.expect("its slots");
    let left: Vec<String> = left.iter().map(|row| row.get(0)).collect();
    assert_eq!(left, ["barman"], "the backup tool's slot stays, and that of the former standby goes");
    let row = client.query_one("SELECT conninfo FROM pg_stat_wal_receiver", &[]).await.expect("it streams");
    // Strip the quotes, because PostgreSQL shows the connection string either as written or in normalized form.
    let used = row.get::<_, String>(0).replace('\'', "");
    assert!(used.contains("keepalives_idle=7"), "it has lost an option of its connection: {used}");
    diverged_primary_is_rewound_using_archive(follow).await;
}

/// Regression test. A crashed old primary could not start as a standby, because the WAL archive already held the new
/// timeline. After that failed start, `pg_rewind` rejected the server, and the agent fell back to a full base backup.
///
/// In this test, some of the WAL that `pg_rewind` needs exists only in the archive.
async fn diverged_primary_is_rewound_using_archive(follow: &str) {
    let pair = PostgresPairFixture::new().await;
    let agent = pair.agent();
    let [log, archive] = ["data/pg_wal", "archive"].map(|directory| pair.a.home.join(directory));
    let fetch = format!("cp {}/%f %p", archive.display());
    pair.a.run(&format!("ALTER SYSTEM SET restore_command = '{fetch}'")).await.expect("a setting");
    pair.a.run("ALTER SYSTEM SET primary_conninfo = 'host=b keepalives_idle=7'").await.expect("a setting");
    agent.prepare("pg.force_promote", &json!({ "server": pair.b.location(), "accept_data_loss": true })).await;
    for sql in ["INSERT INTO t VALUES (0)", "SELECT pg_switch_wal()", "CHECKPOINT"] {
        pair.a.run(sql).await.expect("it takes writes");
    }
    let client = pair.a.client().await.expect("the server responds");
    let row = client.query_one("SELECT pg_walfile_name(redo_lsn) FROM pg_control_checkpoint()", &[]).await;
    let needed: String = row.expect("a row").get(0);
    pair.a.kill().expect("it runs");
    copy(&log, &archive);
    copy(&pair.b.data().join("pg_wal/00000002.history"), &archive.join("00000002.history"));
    let names = fs::read_dir(&log).expect("read").flatten().filter_map(|entry| entry.file_name().into_string().ok());
    for old in names.filter(|name| name.len() == needed.len() && *name < needed) {
        fs::remove_file(log.join(old)).expect("removed");
    }
    agent.next_run();
    // Simulate an earlier attempt that was killed during WAL replay: it had backed up the configuration files and
    // cleared `primary_conninfo`.
    let backup_directory = agent.run_directory().join("postgresql");
    fs::create_dir_all(&backup_directory).expect("made");
    for name in ["postgresql.conf", "postgresql.auto.conf", "pg_hba.conf"] {
        fs::copy(pair.a.data().join(name), backup_directory.join(name)).expect("copied");
    }
    append(&pair.a, "postgresql.auto.conf", "primary_conninfo = ''");
    let rewound = agent.perform("1", follow, &follow_params(&pair.a, &pair.b, "rewind")).await;
    assert_eq!(rewound.data["how"], "after a rewind", "{rewound:?}");
    let saved = glob::glob(&format!("{}.diverged-wal/1-*/{needed}", pair.a.data().display())).expect("a pattern");
    assert_eq!(saved.count(), 1, "the diverged WAL was not saved: {rewound:?}");
    let settings = fs::read_to_string(pair.a.data().join("postgresql.auto.conf")).expect("read");
    assert!(settings.contains(&fetch), "it has its archive again: {settings}");
    assert!(settings.contains("keepalives_idle=''7''"), "it has lost an option of its connection: {settings}");
}

/// A standby briefly reports "streaming" on each connection attempt, even if its upstream server then rejects it.
///
/// Regression test: a switchover precheck passed at such a moment, and the primary was stopped although the standby
/// could not receive the remaining WAL.
#[tokio::test]
async fn standby_rejected_by_upstream_never_counts_as_streaming() {
    let pair = PostgresPairFixture::new().await;
    let agent = pair.agent();
    for sql in [
        "ALTER SYSTEM SET primary_slot_name = 'lost'",
        "ALTER SYSTEM SET wal_retrieve_retry_interval = '1ms'",
        "SELECT pg_reload_conf()",
    ] {
        pair.b.run(sql).await.expect("it asks for a slot that is not there");
    }
    let log = pair.a.home.join("log");
    poll_until(Duration::from_secs(60), "refusal of the standby", || {
        anyhow::ensure!(fs::read_to_string(&log)?.contains("replication slot \"lost\" does not exist"), "it streams");
        Ok(())
    })
    .expect("it is refused");
    let standby = json!({ "server": pair.b.location() });
    for _ in 0..20 {
        agent.next_run();
        let ready = agent.perform("1", "pg.ready", &standby).await;
        assert!(
            ready.fault.as_ref().is_some_and(|fault| fault.message.contains("not streaming from any server")),
            "{ready:?}"
        );
        let state = agent.perform("2", "pg.state", &standby).await;
        assert_eq!(state.data["streaming"], false, "{state:?}");
    }

    agent.next_run();
    let upstream = json!({ "host": pair.a.address, "port": pair.a.port, "user": "postgres" });
    let params = json!({ "server": pair.b.location(), "name": "b", "upstream": upstream });
    let followed = agent.perform("1", "pg.follow", &params).await;
    assert_eq!(followed.data["how"], "as it is", "{followed:?}");
    let ready = agent.perform("2", "pg.ready", &standby).await;
    assert!(ready.fault.is_none(), "{ready:?}");
}

#[tokio::test]
async fn promotion_fails_without_timeout_when_server_dies() {
    let pair = PostgresPairFixture::new().await;
    let (agent, params) = (pair.agent(), json!({ "server": pair.b.location(), "accept_data_loss": true }));
    pair.b.freeze_process("startup");
    let kill = tokio::time::timeout(Duration::from_secs(60), async {
        while !pair.b.data().join("promote").exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        pair.b.kill().expect("it ends");
    });
    let (report, killed) = tokio::join!(agent.perform("1", "pg.force_promote", &params), kill);
    killed.expect("the promotion was requested");
    assert!(report.fault.as_ref().is_some_and(|fault| fault.message.contains("stopped during its")), "{report:?}");
}

/// Regression test: a primary's disk filled up in the middle of a WAL record. After the failover, that server was
/// reported as a working standby, but it received no WAL and crashed with a PANIC a minute later.
#[tokio::test]
async fn server_with_partial_wal_record_becomes_standby_without_rewind() {
    let pair = PostgresPairFixture::new().await;
    let agent = pair.agent();
    let client = pair.a.client().await.expect("the server responds");
    let last = client.query_one("SELECT pg_walfile_name(pg_current_wal_insert_lsn() + 1)", &[]).await;
    let last: String = last.expect("a row").get(0);
    // Write a WAL record that is longer than a WAL segment. No commit follows, so no data file on either server depends
    // on the record.
    pair.a.run("SELECT pg_logical_emit_message(false, 'test', repeat('x', 17000000))").await.expect("a record");
    pair.a.run("SELECT pg_switch_wal()").await.expect("it is on the disk");
    pair.a.wait_for_standbys(1).await.expect("both have it");
    for server in pair.both() {
        server.power_off().expect("it ends");
        for file in fs::read_dir(server.data().join("pg_wal")).expect("its log").flatten() {
            let name = file.file_name().into_string().expect("a name");
            if name.len() == last.len() && name > last {
                fs::remove_file(file.path()).expect("removed");
            }
        }
    }
    pair.b.boot().expect("it starts");
    agent.prepare("pg.force_promote", &json!({ "server": pair.b.location(), "accept_data_loss": true })).await;

    agent.next_run();
    let upstream = json!({ "host": pair.b.address, "port": pair.b.port, "user": "postgres" });
    let params = json!({ "server": pair.a.location(), "name": "a", "upstream": upstream });
    let followed = agent.perform("1", "pg.follow", &params).await;
    assert_eq!(followed.data["how"], "as it is", "{followed:?}");
    pair.b.run("INSERT INTO t VALUES (0)").await.expect("it takes writes");
    pair.b.wait_for_standbys(1).await.expect("the old primary has that write");
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_that_cannot_be_checked_count_as_ahead() {
    let agent = CrashableAgent::new();
    agent.next_run();
    let params = json!({ "server": { "data": "/nonexistent", "service": "none" }, "slots": ["audit"] });
    assert_eq!(agent.perform("1", "pg.check_consumers", &params).await.data, json!({ "slots": ["audit"] }));
}
