//! Tests when `pg.follow` rewinds or copies a server, and which of the host's files and settings it keeps.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

use baton_lab::postgresql::{PostgresServer, servers::chown_to_postgres};
use baton_model::outcome::TaskReport;
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    pg::PostgresPairFixture,
    pg_discard::{query, wait_until},
    pg_leftovers::{append, assert_replicates, follow_params, promote_params},
};

/// The programs that the fixture's servers use.
pub fn bin_dir() -> PathBuf {
    glob::glob("/usr/lib/postgresql/*/bin").expect("a pattern").flatten().max().expect("PostgreSQL is installed")
}

#[track_caller]
pub fn assert_fails(report: &TaskReport, text: &str) {
    assert!(report.fault.as_ref().is_some_and(|fault| format!("{fault:?}").contains(text)), "{text}: {report:?}");
}

#[track_caller]
fn assert_follows(report: &TaskReport, how: &str) {
    assert_eq!(report.data["how"], how, "{report:?}");
}

async fn follow(agent: &CrashableAgent, params: &Value) -> TaskReport {
    agent.next_run();
    agent.perform("1", "pg.follow", params).await
}

fn count_old_directories(server: &PostgresServer) -> usize {
    glob::glob(&format!("{}.before-*", server.data().display())).expect("a pattern").count()
}

/// Only a base backup repairs this.
fn lose_wal(server: &PostgresServer) {
    server.stop_immediately().expect("it stops");
    fs::remove_dir_all(server.data().join("pg_wal")).expect("removed");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn misconfigured_standby_is_not_rebuilt() {
        let pair = PostgresPairFixture::new().await;
        let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
        let file = b.data().join("postgresql.conf");
        let correct = fs::read(&file).expect("read");

        for (line, cause) in [
            ("shared_bufers = 1", "shared_bufers"),
            ("shared_preload_libraries = 'absent'", "exits before recovery begins"),
        ] {
            b.run_init_script("stop").expect("it stops");
            append(b, "postgresql.conf", line);
            assert_fails(&follow(&agent, &follow_params(b, a, "copy")).await, cause);

            fs::write(&file, &correct).expect("written");
            assert_follows(&follow(&agent, &follow_params(b, a, "copy")).await, "as it is");
            assert_eq!(count_old_directories(b), 0, "{line}");
        }
    }

    #[tokio::test]
    async fn useless_base_backup_is_not_repeated() {
        let pair = PostgresPairFixture::new().await;
        let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
        let mut params = follow_params(b, a, "copy");
        params["limit_rebuilds"] = json!(true);
        let file = b.data().join("pg_hba.conf");
        let correct = fs::read(&file).expect("read");

        // PostgreSQL reads this file so late that the failure looks like one of recovery.
        b.run_init_script("stop").expect("it stops");
        append(b, "pg_hba.conf", "nonsense");
        assert_fails(&follow(&agent, &params).await, "its recovery fails");
        assert_fails(&follow(&agent, &params).await, "BTN-0847");
        assert_eq!(count_old_directories(b), 1);

        // The limit ends once the standby has streamed.
        fs::write(&file, correct).expect("written");
        assert_follows(&follow(&agent, &params).await, "as it is");
        lose_wal(b);
        assert_follows(&follow(&agent, &params).await, "as a new copy");
        assert_eq!(count_old_directories(b), 2);
    }

    #[tokio::test]
    async fn group_access_survives_switchover_and_base_backup() {
        let mut pair = PostgresPairFixture::new().await;
        let modes = [("", 0o750), ("postgresql.auto.conf", 0o640)];
        for (server, (name, mode)) in [&pair.a, &pair.b].into_iter().flat_map(|own| modes.map(|mode| (own, mode))) {
            fs::set_permissions(server.data().join(name), fs::Permissions::from_mode(mode)).expect("permissions");
        }
        // A server reads the mode of its directory when it starts.
        pair.save_initial_state();
        let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
        a.wait_for_standbys(1).await.expect("the standby streams");
        let with_password = |server, upstream| {
            let mut params = follow_params(server, upstream, "copy");
            params["upstream"]["password"] = json!("replication-password");
            params
        };

        lose_wal(b);
        assert_follows(&follow(&agent, &with_password(b, a)).await, "as a new copy");
        a.wait_for_standbys(1).await.expect("the copy has caught up");
        agent.prepare("pg.stop", &json!({ "server": a.location() })).await;
        agent.prepare("pg.force_promote", &promote_params(b)).await;
        assert_follows(&follow(&agent, &with_password(a, b)).await, "as it is");

        assert!(!a.data().join("baton.pgpass").exists(), "a backup could not read the passfile");
        for (server, (name, mode)) in [a, b].into_iter().flat_map(|own| modes.map(|mode| (own, mode))) {
            let path = server.data().join(name);
            assert_eq!(path.metadata().expect("it exists").permissions().mode() & 0o777, mode, "{}", path.display());
        }
    }

    #[tokio::test]
    async fn empty_data_directory_is_filled_only_in_place() {
        let pair = PostgresPairFixture::new().await;
        let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
        let (data, lost) = (b.data(), b.data().with_extension("lost"));
        b.stop_immediately().expect("it stops");
        fs::rename(&data, &lost).expect("moved");
        fs::create_dir(&data).expect("made");
        // PostgreSQL refuses this mode, which `mkdir` usually gives.
        fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).expect("permissions");
        chown_to_postgres(&data).expect("it belongs to the server");
        fs::rename(lost.join("postgresql.conf"), data.join("postgresql.conf")).expect("moved");

        let mut params = follow_params(b, a, "copy");
        params["bin_dir"] = json!(bin_dir());
        let refused = follow(&agent, &params).await;
        assert!(refused.fault.is_some() && !data.join("PG_VERSION").exists(), "{refused:?}");

        params["in_place"] = json!(true);
        assert_follows(&follow(&agent, &params).await, "as a new copy");
        assert_replicates(b, a).await;
    }

    #[tokio::test]
    async fn rewind_keeps_logs_and_the_hosts_own_files() {
        let pair = PostgresPairFixture::new().await;
        let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
        let files = ["log/postgresql.log", "conf.d/site.conf", "tls/db.key"];
        for (server, file) in [a, b].into_iter().flat_map(|own| files.map(|file| (own, own.data().join(file)))) {
            let directory = file.parent().expect("a directory");
            fs::create_dir(directory).expect("made");
            fs::write(&file, &server.name).expect("written");
            chown_to_postgres(directory).and_then(|()| chown_to_postgres(&file)).expect("they belong to the server");
        }
        agent.prepare("pg.force_promote", &promote_params(b)).await;
        a.run("INSERT INTO t SELECT generate_series(1, 1000)").await.expect("it takes writes");
        a.kill().expect("it runs");

        // A directory that the server's user cannot move must stop the rewind before it makes the data unusable.
        let params = follow_params(a, b, "rewind");
        if rustix::process::geteuid().is_root() {
            let directory = a.data().join("conf.d");
            std::os::unix::fs::chown(&directory, Some(0), Some(0)).expect("it belongs to root");
            assert_fails(&follow(&agent, &params).await, "conf.d, so the data is left as it is");
            chown_to_postgres(&directory).expect("it belongs to the server");
        }

        assert_follows(&follow(&agent, &params).await, "after a rewind");
        for file in files {
            assert_eq!(fs::read_to_string(a.data().join(file)).expect("read"), "a", "{file}");
        }
    }

    #[tokio::test]
    async fn standby_without_application_name_gets_its_name() {
        let pair = PostgresPairFixture::new().await;
        let (a, b) = (&pair.a, &pair.b);
        let has_sender =
            |name| format!("SELECT count(*) = 1 FROM pg_stat_replication WHERE application_name = '{name}'");
        append(
            b,
            "postgresql.auto.conf",
            &format!("primary_conninfo = 'host={} port={} user=postgres'", a.address, a.port),
        );
        b.run("SELECT pg_reload_conf()").await.expect("a reload");
        wait_until(a, &has_sender("walreceiver")).await;

        pair.agent().prepare("pg.follow", &follow_params(b, a, "follow")).await;
        wait_until(a, &has_sender("b")).await;
    }

    #[tokio::test]
    async fn restarted_standby_keeps_its_own_slot_while_the_primary_has_it() {
        let pair = PostgresPairFixture::new().await;
        let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
        a.run("SELECT pg_create_physical_replication_slot('own', true)").await.expect("a slot");
        b.run("ALTER SYSTEM SET primary_slot_name = 'own'").await.expect("a setting");
        b.stop_immediately().expect("it stops");
        agent.prepare("pg.follow", &follow_params(b, a, "follow")).await;
        assert_eq!(query(a, "SELECT active FROM pg_replication_slots").await, "true", "the slot is abandoned");

        b.stop_immediately().expect("it stops");
        wait_until(a, "SELECT NOT active FROM pg_replication_slots").await;
        a.run("SELECT pg_drop_replication_slot('own')").await.expect("dropped");
        agent.prepare("pg.follow", &follow_params(b, a, "follow")).await;
        assert_replicates(b, a).await;
    }

    #[tokio::test]
    async fn rejoin_does_not_replay_past_a_standbys_recovery_target() {
        let pair = PostgresPairFixture::new().await;
        let (agent, a, b) = (pair.agent(), &pair.a, &pair.b);
        b.run("ALTER SYSTEM SET recovery_target_name = 'before'").await.expect("a setting");
        b.run_init_script("stop").expect("it stops");
        a.run("SELECT pg_create_restore_point('before')").await.expect("a restore point");
        a.run("CREATE TABLE later ()").await.expect("a table");

        // The runbook has this step first.
        agent.perform("1", "pg.stop", &json!({ "server": b.location(), "checkpoint": false })).await;
        assert_fails(&follow(&agent, &follow_params(b, a, "copy")).await, "recovery_target_name is set");

        b.run_init_script("start").expect("it starts");
        wait_until(b, "pg_is_wal_replay_paused() AND to_regclass('later') IS NULL").await;
    }
}
