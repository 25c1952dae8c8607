//! Tests that a PostgreSQL server's state is derived from its files and processes alone.

use baton_model::action::pg::{PgInstallation, PgServer};

use super::*;

fn process(pid: i32) -> ProcessInfo {
    let (parent, group, started_ticks, uid) = (1, pid, 1, 100);
    ProcessInfo { pid, parent, group, started_ticks, executable: None, arguments: Vec::new(), uid, unreadable: false }
}

/// Builds the status of a server whose postmaster has pid 10. `pids` are the live processes.
pub(crate) fn server_status(state: PgControlState, pids: &[i32], status: &str, is_marked: bool) -> LocalPgServerStatus {
    let control = PgControlData { system: 1, state, checkpoint: Lsn(1), timeline: 1, min_recovery_point: None };
    let lock = PostmasterPidFile { pid: Some(10), port: Some(5432), socket: None, status: status.to_owned() };
    LocalPgServerStatus {
        control,
        processes: pids.iter().map(|pid| process(*pid)).collect(),
        is_killed: false,
        is_locked: false,
        has_standby_signal: is_marked,
        promoted: None,
        lock,
    }
}

/// Returns the same server status after a promotion request.
pub(crate) fn promoted(snapshot: LocalPgServerStatus) -> LocalPgServerStatus {
    LocalPgServerStatus { promoted: Some("10 1".to_owned()), ..snapshot }
}

#[test]
fn server_counts_as_writable_unless_files_show_standby() {
    let cases: [(PgControlState, &[i32], &str, bool, PgServerMode); 13] = [
        (PgControlState::InProduction, &[], "ready", false, PgServerMode::Down),
        (PgControlState::InProduction, &[10, 11], "ready", false, PgServerMode::Writable),
        // `standby.signal` was created while the primary was running. It takes effect only at the next start.
        (PgControlState::InProduction, &[10, 11], "ready", true, PgServerMode::Writable),
        (PgControlState::InRecovery, &[10, 11], "ready", true, PgServerMode::ReadOnly),
        // The server crashed as a primary and is now starting as a standby.
        (PgControlState::InProduction, &[10], "starting", true, PgServerMode::ReadOnly),
        (PgControlState::InProduction, &[10], "starting", false, PgServerMode::Writable),
        // A standby is starting, and its postmaster has not written a status to the pid file yet. Baton once raised a
        // false alert for this state.
        (PgControlState::InProduction, &[10], "", true, PgServerMode::ReadOnly),
        (PgControlState::StoppedInRecovery, &[10], "", false, PgServerMode::Writable),
        (PgControlState::Stopped, &[10], "starting", false, PgServerMode::Writable),
        (PgControlState::StoppedInRecovery, &[10], "starting", false, PgServerMode::Writable),
        (PgControlState::StoppedInRecovery, &[10], "stopping", true, PgServerMode::ReadOnly),
        // The postmaster was killed, but a backend is still running.
        (PgControlState::InProduction, &[11], "ready", false, PgServerMode::Writable),
        (PgControlState::InRecovery, &[11], "ready", true, PgServerMode::Writable),
    ];
    for (state, pids, status, is_marked, mode) in cases {
        let snapshot = server_status(state, pids, status, is_marked);
        assert_eq!(snapshot.mode(), mode, "{state:?} {pids:?} {status} {is_marked}: {}", snapshot.describe());
    }
}

#[test]
fn standby_counts_as_writable_from_promotion_request_until_it_restarts() {
    let mode_of = |state: PgControlState, pids: &[i32], postmaster: &str| {
        let snapshot =
            LocalPgServerStatus { promoted: Some(postmaster.to_owned()), ..server_status(state, pids, "ready", true) };
        (snapshot.mode(), snapshot.accepts_writes())
    };
    assert_eq!(
        mode_of(PgControlState::InRecovery, &[10, 11], "10 1"),
        (PgServerMode::Writable, false),
        "the server is still replaying WAL"
    );
    assert_eq!(mode_of(PgControlState::InProduction, &[10, 11], "10 1"), (PgServerMode::Writable, true));
    assert_eq!(mode_of(PgControlState::StoppedInRecovery, &[], "10 1"), (PgServerMode::Down, false));
    // The postmaster has restarted since the promotion was requested, so that request no longer applies.
    assert_eq!(mode_of(PgControlState::InRecovery, &[10, 11], "10 0"), (PgServerMode::ReadOnly, false));
}

/// Regression test: `pg_rewind` recovers a crashed server in single-user mode. The agent mistook that process for a
/// writable server on a standby host, and killed it repeatedly.
#[test]
fn single_user_recovery_does_not_count_as_writable() {
    let of = |pid: i32, pids: &[i32]| {
        let known = server_status(PgControlState::InProduction, pids, "", false);
        let lock = PostmasterPidFile { pid: Some(pid), ..known.lock.clone() };
        LocalPgServerStatus { lock, ..known }.mode()
    };
    assert_eq!(of(-10, &[10]), PgServerMode::ReadOnly);
    assert_eq!(of(-10, &[]), PgServerMode::Down);
    assert_eq!(of(-9, &[10]), PgServerMode::Writable, "the lock file belongs to an earlier process");
    assert_eq!(of(10, &[10]), PgServerMode::Writable);
}

#[test]
fn wal_end_is_known_only_for_cleanly_stopped_primary() {
    let cases = [
        (PgControlState::Stopped, "stopped", Some(Lsn(2))),
        // A standby's last checkpoint is one that it replayed, and more WAL may follow it, so its end of WAL is
        // unknown.
        (PgControlState::StoppedInRecovery, "ended", None),
        (PgControlState::InRecovery, "ended", None),
        (PgControlState::InProduction, "dead", None),
        (PgControlState::InCrashRecovery, "dead", None),
        (PgControlState::Stopping, "dead", None),
    ];
    for (state, role, end) in cases {
        let snapshot = server_status(state, &[], "", true);
        assert_eq!((snapshot.role().as_str(), snapshot.wal_end()), (role, end), "{state:?}");
    }
    assert_eq!(
        server_status(PgControlState::Stopped, &[10], "starting", false).wal_end(),
        None,
        "the server is starting again"
    );
}

#[test]
fn port_and_socket_are_parsed_from_postmaster_pid_file() {
    let text = "4711\n/var/lib/postgresql/15/main\n1766200000\n5433\n/run/postgresql\nlocalhost\n  1234  5\nready   \n";
    let lock = PostmasterPidFile::parse(text);
    let expected = PostmasterPidFile {
        pid: Some(4711),
        port: Some(5433),
        socket: Some("/run/postgresql".into()),
        status: "ready".to_owned(),
    };
    assert_eq!(lock, expected);
    assert_eq!(PostmasterPidFile::parse("4711\n/data\n1\n5433\n\nlocalhost\n").socket, None, "no Unix socket");
    assert_eq!(PostmasterPidFile::parse(""), PostmasterPidFile::default());
}

/// Regression: a re-cloned server presented the other host's certificate to its clients.
#[test]
fn server_keeps_its_own_certificate_after_new_base_backup() {
    let home = tempfile::tempdir().expect("a directory");
    let (uid, gid) = ownership::of(&home.path().metadata().expect("the directory exists"));
    let (data, copy) = (home.path().join("data"), home.path().join("copy"));
    for (directory, host) in [(&data, "pg1"), (&copy, "pg2")] {
        fs::create_dir(directory).expect("the directory is created");
        fs::write(directory.join("server.crt"), host).expect("written");
    }
    fs::write(data.join("server.key"), "pg1").expect("written");
    std::os::unix::fs::symlink(home.path().join("renewed.key"), copy.join("server.key")).expect("linked");
    let (name, service, owner) = ("15/main".to_owned(), String::new(), String::new());
    let server = LocalPgServer { name, data: data.clone(), service, version: 15, owner, bin_dir: None, uid, gid };
    server.copy_host_specific_files(&data, &copy).expect("the files are copied");
    assert_eq!(fs::read_to_string(copy.join("server.crt")).expect("read"), "pg1");
    assert!(copy.join("server.key").is_symlink(), "the symlink to the renewed key is preserved");
}

/// Regression test: a running EDB Postgres server was reported as down, because its executable has a different name.
#[tokio::test]
async fn postgres_process_is_found_under_each_known_executable_name() {
    use std::process::Command;
    let home = tempfile::tempdir().expect("a directory");
    let directory = home.path().canonicalize().expect("real");
    for (name, is_server) in SERVER_PROGRAM_NAMES.map(|name| (name, true)).into_iter().chain([("sleep", false)]) {
        let program = directory.join(name);
        // Copy the program with `cp`. With `fs::copy`, a process forked by another test could inherit the open file,
        // which would prevent it from being executed.
        let copied = Command::new("cp").arg("/bin/sleep").arg(&program).status().expect("it starts");
        assert!(copied.success(), "{copied:?}");
        let mut server = Command::new(&program).arg("600").current_dir(&directory).spawn().expect("it starts");
        let found = processes::find_by_working_directory(&directory, &SERVER_PROGRAM_NAMES, None).await;
        server.kill().expect("the process is still running");
        server.wait().expect("the process exits");
        assert_eq!(found.expect("the process table is readable").len(), usize::from(is_server), "{name}");
    }
}

/// Regression test: for a server with an unsupported version, the error told the user to correct the server's name.
#[tokio::test]
async fn unsupported_server_version_is_distinguished_from_missing_server() {
    let home = tempfile::tempdir().expect("a directory");
    let data = home.path().display().to_string();
    let place = PgServer::Installation(PgInstallation { data, service: "postgresql".to_owned() });
    let find = || LocalPgServer::find(&place, Duration::from_secs(10));
    assert!(find().await.expect_err("the server is not installed").remedy.contains("Set server to a cluster"));
    for (version, remedy) in [("9.6", Some("pg_upgrade")), ("12", Some("pg_upgrade")), ("13", None)] {
        fs::write(home.path().join("PG_VERSION"), format!("{version}\n")).expect("written");
        let refused = find().await.err().map(|fault| fault.remedy);
        assert_eq!(refused.is_some(), remedy.is_some(), "{version}: {refused:?}");
        assert!(refused.unwrap_or_default().contains(remedy.unwrap_or_default()), "{version}");
    }
}

#[test]
fn positions_of_wal_senders_are_read_from_their_titles() {
    let mut status = server_status(PgControlState::InProduction, &[10, 11, 12], "ready", false);
    for (process, sent) in status.processes[1..].iter_mut().zip(["0/10", "0/20"]) {
        process.arguments = vec![format!("postgres: 15/main: walsender repl 10.0.0.2(4711) streaming {sent}")];
    }

    assert_eq!(status.sender_positions(), [(11, Lsn(0x10)), (12, Lsn(0x20))].into());
}
