//! Servers that run, but have lost a file or would not start again.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use baton_lab::postgresql::servers::chown_to_postgres;
use serde_json::json;

use crate::{
    pg::PostgresPairFixture,
    pg_leftovers::{append, assert_replicates, follow_params},
    pg_upkeep::{assert_fault, expect_success, mentions, perform, query, quorum_params, wait_for_sample},
};

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("permissions");
}

async fn assert_start_obstacle(pair: &PostgresPairFixture, obstacle: &str) {
    let state = wait_for_sample(&pair.a, |state| mentions(&state.start_error, obstacle)).await;
    assert!(state.replica.is_some_and(|replica| replica.would_not_start));

    for action in ["pg.check_restart", "pg.restart"] {
        assert_fault(&perform(pair, action, &pair.a, json!({ "role": "primary" })).await, obstacle);
    }
}

#[tokio::test]
async fn only_real_start_obstacles_refuse_a_restart() {
    let pair = PostgresPairFixture::new().await;
    let (a, data, postmaster) = (&pair.a, pair.a.data(), pair.a.postmaster());

    // PostgreSQL lists both lines as errors, but starts with them.
    append(a, "postgresql.conf", "default_text_search_config = 'public.of_another_database'");
    append(a, "pg_hba.conf", "hostssl all all 192.0.2.0/24 md5");
    expect_success(&pair, "pg.check_restart", a, json!({ "role": "primary" })).await;

    let rules = fs::read(data.join("pg_hba.conf")).expect("read");
    append(a, "pg_hba.conf", "nonsense");
    assert_start_obstacle(&pair, "pg_hba.conf, line").await;
    fs::write(data.join("pg_hba.conf"), rules).expect("written");

    set_mode(&data, 0o770);
    assert_start_obstacle(&pair, "the data directory").await;
    set_mode(&data, 0o700);

    let (key, certificate) = (data.join("server.key"), data.join("server.crt"));
    let request = "req -x509 -nodes -newkey rsa:2048 -subj /CN=a -keyout server.key -out server.crt";
    let created = Command::new("openssl").args(request.split(' ')).current_dir(&data).output().expect("openssl");
    assert!(created.status.success(), "{created:?}");
    chown_to_postgres(&key).and_then(|()| chown_to_postgres(&certificate)).expect("they belong to the server");
    append(a, "postgresql.conf", "ssl = on");
    a.run("SELECT pg_reload_conf()").await.expect("a reload");

    set_mode(&key, 0o660);
    assert_start_obstacle(&pair, "the private key server.key").await;
    set_mode(&key, 0o600);
    expect_success(&pair, "pg.check_restart", a, json!({ "role": "primary" })).await;

    fs::remove_file(&certificate).expect("removed");
    assert_start_obstacle(&pair, "ssl_cert_file").await;
    assert_eq!(a.postmaster(), postmaster);
}

#[tokio::test]
async fn damaged_database_is_only_a_partial_outage() {
    let pair = PostgresPairFixture::new().await;
    let a = &pair.a;
    a.run("CREATE DATABASE shop ALLOW_CONNECTIONS false").await.expect("a database");
    let oid = query(a, "SELECT oid FROM pg_database WHERE datname = 'shop'").await;
    fs::remove_file(a.data().join(format!("base/{oid}/pg_filenode.map"))).expect("removed");
    a.run("ALTER DATABASE shop ALLOW_CONNECTIONS true").await.expect("a setting");

    let state = wait_for_sample(a, |state| mentions(&state.unusable_data, "database shop admits no connection")).await;
    assert_eq!(state.cannot_commit, None);
    expect_success(&pair, "pg.check_unreplicated", a, json!({})).await;
}

#[tokio::test]
async fn library_without_its_dependency_is_a_database_problem() {
    let pair = PostgresPairFixture::new().await;
    let (a, file) = (&pair.a, pair.a.home.join("own.so"));
    let directory = query(a, "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'").await;
    let mut library = fs::read(Path::new(&directory).join("pg_trgm.so")).expect("read");
    fs::write(&file, &library).expect("written");
    let create = format!("CREATE FUNCTION show_limit() RETURNS float4 LANGUAGE c AS '{}'", file.display());
    a.run(&create).await.expect("a function");

    let name = library.windows(9).position(|bytes| bytes == b"libc.so.6").expect("it needs libc");
    library[name + 3] = b'?';
    fs::remove_file(&file).and_then(|()| fs::write(&file, library)).expect("replaced");

    let report = expect_success(&pair, "pg.check_databases", a, json!({})).await;
    assert!(report.data["problems"].to_string().contains("cannot be loaded without lib?.so.6"), "{report:?}");
}

#[tokio::test]
async fn servers_are_managed_without_their_sockets() {
    // Only root reaches a deleted socket.
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let pair = PostgresPairFixture::new().await;
    let (a, b) = (&pair.a, &pair.b);
    let [socket_a, socket_b] = [a, b].map(|server| server.home.join(format!(".s.PGSQL.{}", server.port)));

    fs::remove_file(&socket_a).expect("removed");
    wait_for_sample(a, |state| mentions(&state.unusable_data, "the Unix socket")).await;
    expect_success(&pair, "replica.set_synchronous", a, quorum_params(1, &["b"])).await;
    expect_success(&pair, "replica.set_synchronous", a, quorum_params(0, &[])).await;
    expect_success(&pair, "pg.restart", a, json!({ "role": "primary" })).await;
    assert!(socket_a.exists());
    assert_replicates(b, a).await;

    // A restart would end the pause.
    let postmaster = b.postmaster();
    b.run("SELECT pg_wal_replay_pause()").await.expect("a pause");
    fs::remove_file(&socket_b).expect("removed");
    wait_for_sample(b, |state| state.paused && !state.is_closed).await;
    let followed = perform(&pair, "pg.follow", b, follow_params(b, a, "follow")).await;
    assert_eq!(b.postmaster(), postmaster, "{followed:?}");

    b.run("SELECT pg_wal_replay_resume()").await.expect("it resumes");
    wait_for_sample(b, |state| state.is_closed).await;
    expect_success(&pair, "pg.follow", b, follow_params(b, a, "follow")).await;
    assert!(socket_b.exists());
    assert_replicates(b, a).await;
}
