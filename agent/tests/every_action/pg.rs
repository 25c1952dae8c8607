//! Rows for PostgreSQL's own replication between two real servers. If no action undoes a change, the servers' files are
//! copied back.

use std::{
    fs,
    net::TcpListener,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use async_trait::async_trait;
use baton_lab::{
    cluster::until,
    postgresql::{Server, Setting, servers},
};
use baton_model::{
    outcome::{Outcome, Report},
    time::Span,
};
use serde_json::json;

use super::{
    agent::Agent,
    cycle::go_through,
    row::{Outside, Row, Undo},
};

rows! {
    side by side;
    a_standby_takes_over("pg.promote", "pg.force_promote", "pg.follow");
    a_server_ends_and_comes_back("pg.stop", "pg.start");
    a_pair_is_asked("pg.state", "pg.ready", "pg.synchronous");
}

const SHORT: Span = Span::from_secs(10);

struct Pair {
    home: tempfile::TempDir,
    a: Server,
    b: Server,
    /// Whether each server runs at the beginning.
    runs: [bool; 2],
}

impl Pair {
    /// `a` is primary, and `b` streams from it under the name `b`.
    async fn new() -> Self {
        let home = tempfile::Builder::new().prefix("baton-pg-").tempdir().expect("a directory");
        fs::set_permissions(home.path(), fs::Permissions::from_mode(0o755)).expect("permissions");
        let mut programs: Vec<PathBuf> =
            glob::glob("/usr/lib/postgresql/*/bin").expect("a pattern").flatten().collect();
        programs.sort();
        let place = |(name, address): (&str, &str)| {
            let port = TcpListener::bind((address, 0)).and_then(|socket| socket.local_addr()).expect("a port").port();
            (name.to_owned(), address.to_owned(), port)
        };
        let places = [("a", "127.0.22.1"), ("b", "127.0.22.2")].map(place).into();
        let programs = programs.pop().expect("PostgreSQL's server programs are installed");
        let built = servers::build(home.path(), &Setting { programs, places, fsync: false }).await;
        let mut built = built.unwrap_or_else(|error| panic!("{error:?}")).into_iter();
        let (Some(a), Some(b)) = (built.next(), built.next()) else { panic!("two servers") };
        let mut pair = Self { home, a, b, runs: [true, true] };
        pair.a.run("CREATE TABLE t (n int); INSERT INTO t SELECT generate_series(1, 100)").await.expect("a table");
        pair.a.is_followed_by(1).await.expect("it has the table");
        pair.begin();
        pair.a.is_followed_by(1).await.expect("it follows again");
        pair
    }

    fn both(&self) -> [&Server; 2] {
        [&self.a, &self.b]
    }

    fn agent(&self) -> Agent {
        let mut agent = Agent::new();
        agent.init_scripts = Some(self.home.path().canonicalize().expect("real").join("init.d"));
        agent
    }

    /// Takes the present state of the servers as the beginning.
    fn begin(&mut self) {
        self.runs = self.both().map(|server| server.postmaster().is_some());
        for server in self.both() {
            if server.postmaster().is_some() {
                server.script("stop").expect("it stops");
            }
            copy(&server.data(), &server.home.join("beginning"));
        }
        self.start();
    }

    fn start(&self) {
        for (server, _) in self.both().into_iter().zip(self.runs).filter(|(_, runs)| *runs) {
            server.script("start").unwrap_or_else(|error| panic!("{error:?}"));
        }
    }
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status().expect("it starts");
    assert!(status.success(), "{status:?}");
}

#[async_trait]
impl Outside for Pair {
    async fn picture(&self, _kept: &Path) -> String {
        let mut text = String::new();
        for server in self.both() {
            let Ok(client) = server.client().await else {
                text += &format!("{} does not answer\n", server.name);
                continue;
            };
            let sql =
                "SELECT pg_is_in_recovery(), (SELECT count(*) FROM t), current_setting('synchronous_standby_names')";
            let row = client.query_one(sql, &[]).await.expect("a row");
            let (follows, rows, waits): (bool, i64, String) = (row.get(0), row.get(1), row.get(2));
            text += &format!("{}: only answers: {follows}, {rows} rows, commits wait for {waits:?}\n", server.name);
        }
        text
    }

    async fn undo(&self) {
        for server in self.both() {
            server.end().expect("it ends");
            copy(&server.home.join("beginning"), &server.data());
        }
        self.start();
        if self.runs == [true, true] {
            self.a.is_followed_by(1).await.expect("it follows again");
        }
    }

    /// Kills the primary.
    async fn spoil(&self) {
        self.a.kill().expect("it runs");
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        self.both().into_iter().for_each(|server| drop(server.end()));
    }
}

async fn a_server_ends_and_comes_back(stop: &'static str, start: &'static str) {
    let pair = Pair::new().await;
    let agent = pair.agent();
    let ended = json!({ "server": pair.a.place(), "checkpoint": true });
    let begun = json!({ "server": pair.a.place(), "role": "primary" });
    go_through(&agent, &Row::changes(stop, ended.clone(), Undo::Action(start, begun.clone()), &pair)).await;
    agent.prepare(stop, &ended).await;
    go_through(&agent, &Row::changes(start, begun.clone(), Undo::Action(stop, ended), &pair)).await;

    // The agent finds the end of a dead server's log without a start, at the position that a replay reaches.
    agent.prepare(start, &begun).await;
    pair.a.kill().expect("it runs");
    let read = json!({ "server": pair.a.place(), "checkpoint": false, "read_log": true });
    let read = agent.perform("1", stop, &read).await;
    let replayed = agent.perform("2", start, &json!({ "server": pair.a.place(), "role": "standby" })).await;
    let end = |report: &Report| report.data["wal"].as_u64().unwrap_or_else(|| panic!("it ends nowhere: {report:?}"));
    // If the last record fills its page, the next one would begin behind the header of the next page.
    let between = end(&read).checked_sub(end(&replayed));
    assert!(between.is_some_and(|bytes| bytes <= 40), "{read:?} {replayed:?}");

    // A person restarts the primary, and a failover begins while it is down. Its log must end where the step says.
    pair.undo().await;
    agent.next_run();
    pair.a.script("stop").expect("it stops");
    let found = agent.perform("1", stop, &json!({ "server": pair.a.place(), "checkpoint": false })).await;
    pair.a.script("start").expect("it starts");
    assert!(found.outcome == Outcome::Changed && found.data["wal"].is_u64(), "{found:?}");
    assert!(!pair.a.writes().await.expect("it answers"), "it takes writes behind the proof: {found:?}");
}

async fn a_pair_is_asked(state: &'static str, ready: &'static str, synchronous: &'static str) {
    let pair = Pair::new().await;
    let agent = pair.agent();
    let waits = |names: &[&str]| json!({ "server": pair.a.place(), "standbys": names });
    let undo = Undo::Action(synchronous, waits(&[]));
    go_through(&agent, &Row::changes(synchronous, waits(&["b"]), undo, &pair)).await;
    let primary = json!({ "server": pair.a.place(), "expect": "role == 'primary' && size(standbys) == 1" });
    go_through(&agent, &Row::checks(state, primary, SHORT, &pair)).await;
    let close = json!({ "server": pair.b.place(), "lag": "1MiB" });
    go_through(&agent, &Row::checks(ready, close, SHORT, &pair)).await;

    // The primary's agent is out of reach, and commits have waited for nobody. The standby streams all the same.
    agent.next_run();
    let unproven = agent.perform("1", ready, &json!({ "server": pair.b.place(), "proof": null })).await;
    assert!(unproven.fault.as_ref().is_some_and(|fault| fault.code == "BTN-0833"), "{unproven:?}");

    // Patroni writes the standby's name into postgresql.conf. Each commit had waited for it, and it counted as nameless.
    let waited = agent.perform("2", synchronous, &waits(&["b"])).await;
    let [own, main] = ["postgresql.auto.conf", "postgresql.conf"].map(|name| pair.b.data().join(name));
    let [written, before] = [&own, &main].map(|file| fs::read_to_string(file).expect("read"));
    let (moved, left): (Vec<&str>, Vec<&str>) = written.lines().partition(|line| line.starts_with("primary_conninfo"));
    assert!(!moved.is_empty(), "{written}");
    fs::write(&own, left.join("\n") + "\n").expect("written");
    fs::write(&main, before + &moved.join("\n") + "\n").expect("written");
    let proven = agent.perform("3", ready, &json!({ "server": pair.b.place(), "proof": waited.data })).await;
    assert!(proven.fault.is_none(), "{waited:?} {proven:?}");
}

async fn a_standby_takes_over(promote: &'static str, force_promote: &'static str, follow: &'static str) {
    let mut pair = Pair::new().await;
    let agent = pair.agent();
    for slot in ["barman", "b"] {
        let sql = format!("SELECT pg_create_physical_replication_slot('{slot}')");
        pair.a.run(&sql).await.expect("a slot");
    }
    // Patroni makes slots on standbys too, and nobody uses them once it is gone.
    pair.b.run("SELECT pg_create_physical_replication_slot('patroni_a', true)").await.expect("a slot");
    // It has always been primary, and its site has written there what it needs as a standby.
    let main = pair.a.data().join("postgresql.conf");
    let own = format!("primary_conninfo = 'host={} keepalives_idle=7'\n", pair.b.address);
    fs::write(&main, fs::read_to_string(&main).expect("read") + &own).expect("written");
    // It asks for its slot from its next start on.
    pair.b.run("ALTER SYSTEM SET primary_slot_name = 'b'").await.expect("a setting");
    agent.next_run();
    let stopped = agent.perform("0", "pg.stop", &json!({ "server": pair.a.place() })).await;
    assert_eq!(stopped.outcome, Outcome::Changed, "{stopped:?}");
    pair.begin();
    let proven = json!({ "server": pair.b.place(), "proof": stopped.data });
    go_through(&agent, &Row::changes(promote, proven.clone(), Undo::World, &pair)).await;
    let accepted = json!({ "server": pair.b.place(), "accept_data_loss": true });
    go_through(&agent, &Row::changes(force_promote, accepted, Undo::World, &pair)).await;

    agent.next_run();
    let promoted = agent.perform("0", promote, &proven).await;
    assert!(promoted.summary.contains("pg_drop_replication_slot('patroni_a')"), "it fills the disk: {promoted:?}");
    pair.begin();
    // The server to follow, with a user that it admits. `place()` has the service and data directory of the other one.
    let upstream = json!({ "host": pair.b.address, "port": pair.b.port, "user": "postgres" });
    let behind = json!({ "server": pair.a.place(), "name": "a", "upstream": upstream, "at_worst": "rewind" });
    go_through(&agent, &Row::changes(follow, behind.clone(), Undo::World, &pair)).await;
    agent.prepare(follow, &behind).await;
    let client = pair.a.client().await.expect("it answers");
    let left = client.query("SELECT slot_name::text FROM pg_replication_slots", &[]).await.expect("its slots");
    let left: Vec<String> = left.iter().map(|row| row.get(0)).collect();
    assert_eq!(left, ["barman"], "the backup tool's slot stays, and that of the former standby goes");
    let row = client.query_one("SELECT conninfo FROM pg_stat_wal_receiver", &[]).await.expect("it streams");
    // PostgreSQL shows the string either as it was written or in normalized form.
    let used = row.get::<_, String>(0).replace('\'', "");
    assert!(used.contains("keepalives_idle=7"), "it has lost an option of its connection: {used}");
    a_primary_that_went_on_alone_is_rewound(follow).await;
}

/// Its archive knows the new timeline, so it did not start as a standby after its crash. `pg_rewind` refused it then, and
/// all of its data was copied. Its log back to the fork is in the archive alone.
async fn a_primary_that_went_on_alone_is_rewound(follow: &str) {
    let pair = Pair::new().await;
    let agent = pair.agent();
    let [log, archive] = ["data/pg_wal", "archive"].map(|folder| pair.a.home.join(folder));
    let fetch = format!("cp {}/%f %p", archive.display());
    pair.a.run(&format!("ALTER SYSTEM SET restore_command = '{fetch}'")).await.expect("a setting");
    pair.a.run("ALTER SYSTEM SET primary_conninfo = 'host=b keepalives_idle=7'").await.expect("a setting");
    agent.prepare("pg.force_promote", &json!({ "server": pair.b.place(), "accept_data_loss": true })).await;
    for sql in ["INSERT INTO t VALUES (0)", "SELECT pg_switch_wal()", "CHECKPOINT"] {
        pair.a.run(sql).await.expect("it takes writes");
    }
    let client = pair.a.client().await.expect("it answers");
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
    // An earlier attempt was killed while the server replayed its log alone.
    let kept = agent.kept().join("postgresql");
    fs::create_dir_all(&kept).expect("made");
    for name in ["postgresql.conf", "postgresql.auto.conf", "pg_hba.conf"] {
        fs::copy(pair.a.data().join(name), kept.join(name)).expect("copied");
    }
    let own = pair.a.data().join("postgresql.auto.conf");
    fs::write(&own, fs::read_to_string(&own).expect("read") + "primary_conninfo = ''\n").expect("written");
    let upstream = json!({ "host": pair.b.address, "port": pair.b.port, "user": "postgres" });
    let wish = json!({ "server": pair.a.place(), "name": "a", "upstream": upstream, "at_worst": "rewind" });
    let rewound = agent.perform("1", follow, &wish).await;
    assert_eq!(rewound.data["how"], "after a rewind", "{rewound:?}");
    let settings = fs::read_to_string(pair.a.data().join("postgresql.auto.conf")).expect("read");
    assert!(settings.contains(&fetch), "it has its archive again: {settings}");
    assert!(settings.contains("keepalives_idle=''7''"), "it has lost an option of its connection: {settings}");
}

/// Such a standby reports "streaming" for a moment of each attempt. The precheck of a switchover held at such a moment,
/// and the primary was stopped for a standby that could not get the rest of its log.
#[tokio::test]
async fn a_standby_that_its_upstream_refuses_never_counts_as_streaming() {
    let pair = Pair::new().await;
    let agent = pair.agent();
    for sql in [
        "ALTER SYSTEM SET primary_slot_name = 'lost'",
        "ALTER SYSTEM SET wal_retrieve_retry_interval = '1ms'",
        "SELECT pg_reload_conf()",
    ] {
        pair.b.run(sql).await.expect("it asks for a slot that is not there");
    }
    let log = pair.a.home.join("log");
    until(Duration::from_secs(60), "refusal of the standby", || {
        anyhow::ensure!(fs::read_to_string(&log)?.contains("replication slot \"lost\" does not exist"), "it streams");
        Ok(())
    })
    .expect("it is refused");
    let standby = json!({ "server": pair.b.place() });
    for _ in 0..20 {
        agent.next_run();
        let ready = agent.perform("1", "pg.ready", &standby).await;
        assert!(ready.fault.as_ref().is_some_and(|fault| fault.message.contains("streams from nobody")), "{ready:?}");
        let state = agent.perform("2", "pg.state", &standby).await;
        assert_eq!(state.data["streaming"], false, "{state:?}");
    }

    agent.next_run();
    let upstream = json!({ "host": pair.a.address, "port": pair.a.port, "user": "postgres" });
    let wish = json!({ "server": pair.b.place(), "name": "b", "upstream": upstream });
    let followed = agent.perform("1", "pg.follow", &wish).await;
    assert_eq!(followed.data["how"], "as it is", "{followed:?}");
    let ready = agent.perform("2", "pg.ready", &standby).await;
    assert!(ready.fault.is_none(), "{ready:?}");
}

/// A primary's disk was full. After the failover it was reported as following, received nothing, and ended with a PANIC
/// a minute later.
#[tokio::test]
async fn a_server_whose_log_ends_with_half_a_record_follows_as_it_is() {
    let pair = Pair::new().await;
    let agent = pair.agent();
    let client = pair.a.client().await.expect("it answers");
    let last = client.query_one("SELECT pg_walfile_name(pg_current_wal_insert_lsn() + 1)", &[]).await;
    let last: String = last.expect("a row").get(0);
    // It is longer than a segment. No commit follows, so no file of either server depends on it.
    pair.a.run("SELECT pg_logical_emit_message(false, 'test', repeat('x', 17000000))").await.expect("a record");
    pair.a.run("SELECT pg_switch_wal()").await.expect("it is on the disk");
    pair.a.is_followed_by(1).await.expect("both have it");
    for server in pair.both() {
        server.cut().expect("it ends");
        for file in fs::read_dir(server.data().join("pg_wal")).expect("its log").flatten() {
            let name = file.file_name().into_string().expect("a name");
            if name.len() == last.len() && name > last {
                fs::remove_file(file.path()).expect("removed");
            }
        }
    }
    pair.b.boot().expect("it starts");
    agent.prepare("pg.force_promote", &json!({ "server": pair.b.place(), "accept_data_loss": true })).await;

    agent.next_run();
    let upstream = json!({ "host": pair.b.address, "port": pair.b.port, "user": "postgres" });
    let wish = json!({ "server": pair.a.place(), "name": "a", "upstream": upstream });
    let followed = agent.perform("1", "pg.follow", &wish).await;
    assert_eq!(followed.data["how"], "as it is", "{followed:?}");
    pair.b.run("INSERT INTO t VALUES (0)").await.expect("it takes writes");
    pair.b.is_followed_by(1).await.expect("the old primary has that write");
}
