//! The state of a server, derived from its files and processes alone.

use baton_model::action::pg::Installation;

use super::*;

fn process(pid: i32) -> Seen {
    let (parent, group, started_ticks, uid) = (1, pid, 1, 100);
    Seen { pid, parent, group, started_ticks, executable: None, arguments: Vec::new(), uid, silent: false }
}

/// A look at a server whose postmaster has pid 10. `pids` are the processes that live.
pub(crate) fn look(state: State, pids: &[i32], status: &str, is_marked: bool) -> Look {
    let control = Control { system: 1, state, checkpoint: Lsn(1), timeline: 1 };
    let lock = Lock { pid: Some(10), port: Some(5432), socket: None, status: status.to_owned() };
    Look { control, processes: pids.iter().map(|pid| process(*pid)).collect(), is_marked, promoted: None, lock }
}

/// The same server after it was told to take writes.
pub(crate) fn promoted(look: Look) -> Look {
    Look { promoted: Some("10 1".to_owned()), ..look }
}

#[test]
fn a_server_takes_writes_until_its_files_say_otherwise() {
    let cases: [(State, &[i32], &str, bool, Mode); 13] = [
        (State::InProduction, &[], "ready", false, Mode::Down),
        (State::InProduction, &[10, 11], "ready", false, Mode::Writes),
        // The standby mark was put there while it runs, and counts only from the next start.
        (State::InProduction, &[10, 11], "ready", true, Mode::Writes),
        (State::InRecovery, &[10, 11], "ready", true, Mode::Follows),
        // It crashed as a primary and is started as a standby.
        (State::InProduction, &[10], "starting", true, Mode::Follows),
        (State::InProduction, &[10], "starting", false, Mode::Writes),
        // It has not written its status yet. The guard once raised an alert for such a standby.
        (State::InProduction, &[10], "", true, Mode::Follows),
        (State::StoppedInRecovery, &[10], "", false, Mode::Writes),
        (State::Stopped, &[10], "starting", false, Mode::Writes),
        (State::StoppedInRecovery, &[10], "starting", false, Mode::Writes),
        (State::StoppedInRecovery, &[10], "stopping", true, Mode::Follows),
        // Its postmaster was killed, and a backend lives on.
        (State::InProduction, &[11], "ready", false, Mode::Writes),
        (State::InRecovery, &[11], "ready", true, Mode::Writes),
    ];
    for (state, pids, status, is_marked, mode) in cases {
        let look = look(state, pids, status, is_marked);
        assert_eq!(look.mode(), mode, "{state:?} {pids:?} {status} {is_marked}: {}", look.told());
    }
}

#[test]
fn one_that_was_told_to_take_writes_counts_as_one_that_does_until_it_ends() {
    let told = |state: State, pids: &[i32], who: &str| {
        let look = Look { promoted: Some(who.to_owned()), ..look(state, pids, "ready", true) };
        (look.mode(), look.takes_writes())
    };
    assert_eq!(told(State::InRecovery, &[10, 11], "10 1"), (Mode::Writes, false), "it still replays");
    assert_eq!(told(State::InProduction, &[10, 11], "10 1"), (Mode::Writes, true));
    assert_eq!(told(State::StoppedInRecovery, &[], "10 1"), (Mode::Down, false));
    // The postmaster has started since, so the promotion is void.
    assert_eq!(told(State::InRecovery, &[10, 11], "10 0"), (Mode::Follows, false));
}

/// `pg_rewind` repairs a crashed server in single-user mode. On a host where nothing may take writes, the agent used to
/// kill it again and again.
#[test]
fn a_repair_in_single_user_mode_takes_no_writes_of_anybody() {
    let of = |pid: i32, pids: &[i32]| {
        let known = look(State::InProduction, pids, "", false);
        let lock = Lock { pid: Some(pid), ..known.lock.clone() };
        Look { lock, ..known }.mode()
    };
    assert_eq!(of(-10, &[10]), Mode::Follows);
    assert_eq!(of(-10, &[]), Mode::Down);
    assert_eq!(of(-9, &[10]), Mode::Writes, "the file is of an earlier one");
    assert_eq!(of(10, &[10]), Mode::Writes);
}

#[test]
fn only_one_that_took_writes_and_was_stopped_in_order_says_where_its_log_ends() {
    let cases = [
        (State::Stopped, "stopped", Some(Lsn(2))),
        // The last checkpoint is one that it replayed; what it received later lies behind that.
        (State::StoppedInRecovery, "ended", None),
        (State::InRecovery, "ended", None),
        (State::InProduction, "dead", None),
        (State::InCrashRecovery, "dead", None),
        (State::Stopping, "dead", None),
    ];
    for (state, role, end) in cases {
        let look = look(state, &[], "", true);
        assert_eq!((look.role(), look.end()), (role, end), "{state:?}");
    }
    assert_eq!(look(State::Stopped, &[10], "starting", false).end(), None, "it goes on");
}

#[test]
fn the_lock_file_tells_where_a_server_listens() {
    let text = "4711\n/var/lib/postgresql/15/main\n1766200000\n5433\n/run/postgresql\nlocalhost\n  1234  5\nready   \n";
    let lock = Lock::parse(text);
    let expected =
        Lock { pid: Some(4711), port: Some(5433), socket: Some("/run/postgresql".into()), status: "ready".to_owned() };
    assert_eq!(lock, expected);
    assert_eq!(Lock::parse("4711\n/data\n1\n5433\n\nlocalhost\n").socket, None, "it listens on none");
    assert_eq!(Lock::parse(""), Lock::default());
}

/// A server that had come back as a copy showed its clients the certificate of the other host.
#[test]
fn a_server_keeps_its_own_certificate_when_it_becomes_a_copy() {
    let home = tempfile::tempdir().expect("a directory");
    let (uid, gid) = ownership::of(&home.path().metadata().expect("it is there"));
    let (data, copy) = (home.path().join("data"), home.path().join("copy"));
    for (folder, host) in [(&data, "pg1"), (&copy, "pg2")] {
        fs::create_dir(folder).expect("made");
        fs::write(folder.join("server.crt"), host).expect("written");
    }
    fs::write(data.join("server.key"), "pg1").expect("written");
    std::os::unix::fs::symlink(home.path().join("renewed.key"), copy.join("server.key")).expect("linked");
    let (name, service, owner) = ("15/main".to_owned(), String::new(), String::new());
    let server = Server { name, data: data.clone(), service, version: 15, owner, uid, gid };
    server.keep_own_files(&data, &copy).expect("kept");
    assert_eq!(fs::read_to_string(copy.join("server.crt")).expect("read"), "pg1");
    assert!(copy.join("server.key").is_symlink(), "whoever renews the key writes elsewhere");
}

/// A server of EDB took writes, and counted as one that was down.
#[tokio::test]
async fn a_server_is_found_by_each_name_of_its_program() {
    use std::process::Command;
    let home = tempfile::tempdir().expect("a directory");
    let folder = home.path().canonicalize().expect("real");
    for (name, is_server) in SERVERS.map(|name| (name, true)).into_iter().chain([("sleep", false)]) {
        let program = folder.join(name);
        // `fs::copy` would leave the file open for writing in a process that another test starts, and it could not run.
        let copied = Command::new("cp").arg("/bin/sleep").arg(&program).status().expect("it starts");
        assert!(copied.success(), "{copied:?}");
        let mut server = Command::new(&program).arg("600").current_dir(&folder).spawn().expect("it starts");
        let found = processes::working_in(&folder, &SERVERS).await;
        server.kill().expect("it lives");
        server.wait().expect("it ends");
        assert_eq!(found.expect("an answer").len(), usize::from(is_server), "{name}");
    }
}

/// The site was told to correct the name of a server that was there.
#[tokio::test]
async fn a_server_that_is_too_old_is_told_from_one_that_is_not_there() {
    let home = tempfile::tempdir().expect("a directory");
    let data = home.path().display().to_string();
    let place = Place::Installation(Installation { data, service: "postgresql".to_owned() });
    let find = || Server::find(&place, Duration::from_secs(10));
    assert!(find().await.expect_err("there is none").remedy.contains("Correct server"));
    for (version, remedy) in [("9.6", Some("pg_upgrade")), ("12", Some("pg_upgrade")), ("13", None)] {
        fs::write(home.path().join("PG_VERSION"), format!("{version}\n")).expect("written");
        let refused = find().await.err().map(|fault| fault.remedy);
        assert_eq!(refused.is_some(), remedy.is_some(), "{version}: {refused:?}");
        assert!(refused.unwrap_or_default().contains(remedy.unwrap_or_default()), "{version}");
    }
}
