//! Starts PostgreSQL servers with what restores, crashes and administrators leave in their files.

use std::{fs, os::unix::process::CommandExt as _, process::Command};

use baton_lab::postgresql::{PostgresServer, servers};
use baton_test_kit::poll::until;
use serde_json::{Value, json};

use super::pg::PostgresPairFixture;

pub fn append(server: &PostgresServer, file: &str, lines: &str) {
    let path = server.data().join(file);
    fs::write(&path, fs::read_to_string(&path).unwrap_or_default() + lines + "\n").expect("written");
}

pub fn follow_params(server: &PostgresServer, upstream: &PostgresServer, at_worst: &str) -> Value {
    let upstream = json!({ "host": upstream.address, "port": upstream.port, "user": "postgres" });
    json!({ "server": server.location(), "name": server.name, "upstream": upstream, "at_worst": at_worst })
}

pub fn promote_params(server: &PostgresServer) -> Value {
    json!({ "server": server.location(), "accept_data_loss": true })
}

/// Checks that the standby has exactly the primary's rows, including a new one.
pub async fn assert_replicates(standby: &PostgresServer, primary: &PostgresServer) {
    primary.run("INSERT INTO t VALUES (1000)").await.expect("it takes writes");
    primary.wait_for_standbys(1).await.expect("the standby has caught up");
    let sum = async |server: &PostgresServer| -> i64 {
        let client = server.client().await.expect("the server responds");
        client.query_one("SELECT sum(n) FROM t", &[]).await.expect("a row").get(0)
    };
    assert_eq!(sum(standby).await, sum(primary).await);
}

/// With the new history file from the archive, PostgreSQL replays its own WAL past the fork point, and then streams the
/// new timeline.
#[tokio::test]
async fn diverged_server_that_streams_the_new_timeline_is_rewound() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
    agent.prepare("pg.force_promote", &promote_params(b)).await;
    a.run("INSERT INTO t SELECT generate_series(1, 1000)").await.expect("it takes writes");
    a.kill().expect("it runs");
    let history = fs::read(b.data().join("pg_wal/00000002.history")).expect("read");
    fs::write(a.home.join("00000002.history"), history).expect("archived");
    let upstream = format!("host={} port={} user=postgres", b.address, b.port);
    let archive = a.home.display();
    append(
        a,
        "postgresql.auto.conf",
        &format!("restore_command = 'cp {archive}/%f %p'\nprimary_conninfo = '{upstream}'"),
    );
    // pg.start would keep it on its own timeline.
    append(a, "standby.signal", "");
    a.boot().expect("it starts");
    let segments = format!("{}/pg_wal/000000020*", a.data().display());
    until("a segment of timeline 2", || glob::glob(&segments).expect("a pattern").next().is_some()).await;

    agent.next_run();
    let report = agent.perform("1", "pg.follow", &follow_params(a, b, "copy")).await;
    assert_eq!(report.data["how"], "after a rewind", "{report:?}");
    assert_replicates(a, b).await;
}

#[tokio::test]
async fn old_primary_with_included_recovery_target_stays_a_standby() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
    fs::create_dir(a.data().join("conf.d")).expect("made");
    append(a, "conf.d/restore.conf", "recovery_target_time = '2020-01-01'\nrecovery_target_action = promote");
    append(a, "postgresql.conf", "include_dir 'conf.d'");
    agent.prepare("pg.stop", &json!({ "server": a.location() })).await;
    agent.prepare("pg.force_promote", &promote_params(b)).await;
    agent.prepare("pg.follow", &follow_params(a, b, "follow")).await;
    assert_replicates(a, b).await;
    assert!(!a.is_writable().await.expect("the server responds"));
}

#[tokio::test]
async fn standby_that_is_held_to_its_timeline_follows_a_promotion() {
    let pair = PostgresPairFixture::new().await;
    let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
    agent.prepare("pg.stop", &json!({ "server": a.location() })).await;
    append(a, "postgresql.conf", "recovery_target_timeline = 'current'");
    agent.prepare("pg.start", &json!({ "server": a.location(), "role": "standby" })).await;
    agent.prepare("pg.force_promote", &promote_params(b)).await;
    agent.prepare("pg.follow", &follow_params(a, b, "follow")).await;
    assert_replicates(a, b).await;
}

#[tokio::test]
async fn standby_with_serializable_default_is_sampled() {
    let pair = PostgresPairFixture::new().await;
    pair.b.run_init_script("stop").expect("it stops");
    append(&pair.b, "postgresql.conf", "default_transaction_isolation = serializable");
    pair.b.run_init_script("start").expect("it starts");
    let report = pair.agent().perform("1", "pg.state", &json!({ "server": pair.b.location() })).await;
    assert_eq!(report.data["role"], "standby", "{report:?}");
}

/// After a power cut, a process of another server may have the pid that is in the lock file.
#[tokio::test]
async fn server_starts_although_its_old_pid_is_in_use() {
    let pair = PostgresPairFixture::new().await;
    let lock_file = pair.b.data().join("postmaster.pid");
    let lock = fs::read_to_string(&lock_file).expect("read");
    pair.b.run_init_script("stop").expect("it stops");
    let (uid, gid) = servers::account().expect("the servers' user");
    let mut other = Command::new("sleep").arg("60").current_dir("/").uid(uid).gid(gid).spawn().expect("it starts");
    fs::write(&lock_file, format!("{}\n{}", other.id(), lock.split_once('\n').expect("lines").1)).expect("written");
    let params = json!({ "server": pair.b.location(), "role": "standby" });
    let report = pair.agent().perform("1", "pg.start", &params).await;
    other.kill().and_then(|()| other.wait()).expect("it ends");
    assert!(report.outcome.is_success(), "{report:?}");
    assert_replicates(&pair.b, &pair.a).await;
}

#[tokio::test]
async fn server_is_not_restarted_while_its_socket_directory_is_missing() {
    // Only root reaches a deleted socket.
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let pair = PostgresPairFixture::new().await;
    let (agent, b) = (pair.agent(), &pair.b);
    let directory = b.home.join("run");
    let create_directory = || {
        fs::create_dir(&directory).expect("made");
        servers::chown_to_postgres(&directory).expect("it belongs to the server");
    };
    b.run_init_script("stop").expect("it stops");
    create_directory();
    append(b, "postgresql.conf", &format!("unix_socket_directories = '{}'", directory.display()));
    b.run_init_script("start").expect("it starts");
    let postmaster = b.postmaster();

    fs::remove_dir_all(&directory).expect("removed");
    let restart = json!({ "server": b.location(), "role": "standby" });
    let refusal = agent.perform("1", "pg.restart", &restart).await.fault.expect("a refusal");
    assert!(refusal.message.contains("the directory of its Unix socket is missing"), "{refusal}");
    agent.next_run();
    let followed = agent.perform("1", "pg.follow", &follow_params(b, &pair.a, "follow")).await;
    assert_eq!(b.postmaster(), postmaster, "{followed:?}");
    assert_replicates(b, &pair.a).await;

    create_directory();
    agent.prepare("pg.restart", &restart).await;
    assert!(directory.join(format!(".s.PGSQL.{}", b.port)).exists());
    assert_replicates(b, &pair.a).await;
}

mod long {
    use super::*;

    #[tokio::test]
    async fn rewound_server_whose_upstream_has_removed_the_wal_is_copied() {
        let pair = PostgresPairFixture::new().await;
        let agent = pair.agent();
        agent.prepare("pg.force_promote", &promote_params(&pair.b)).await;
        pair.a.run("INSERT INTO t SELECT generate_series(1, 1000)").await.expect("it takes writes");
        pair.a.kill().expect("it runs");

        let new_segment = ["INSERT INTO t VALUES (1)", "SELECT pg_switch_wal()", "CHECKPOINT"];
        for sql in
            ["ALTER SYSTEM SET wal_keep_size = 0", "SELECT pg_reload_conf()"].iter().chain(&new_segment.repeat(3))
        {
            pair.b.run(sql).await.expect("the new primary removes its WAL");
        }

        let report = agent.perform("1", "pg.follow", &follow_params(&pair.a, &pair.b, "copy")).await;
        assert_eq!(report.data["how"], "as a new copy", "{report:?}");
        assert!(report.data["why"].to_string().contains("it needs WAL that"), "{report:?}");
        assert_replicates(&pair.a, &pair.b).await;
    }
}
