//! Tests against real processes, including the test process itself.

use std::{
    os::unix::fs::PermissionsExt,
    process::{Command, Stdio},
};

use baton_model::action::process::ProcessSelector;
use baton_test_kit::poll::wait_for;
use rustix::io::Errno;

use super::*;
use crate::test_support::is_root;

fn selector(program: &str) -> ProcessSelector {
    ProcessSelector { program: Some(program.to_owned()), ..ProcessSelector::default() }
}

#[test]
fn selector_without_conditions_is_rejected() {
    assert_eq!(ProcessMatcher::new(&ProcessSelector::default()).unwrap_err(), ProcessSelectorError::Empty);
    assert_eq!(ProcessMatcher::new(&selector("")).unwrap_err(), ProcessSelectorError::Empty);
}

#[tokio::test]
async fn selector_with_unknown_user_returns_error() {
    let user = ProcessSelector { user: Some("nobody-such".into()), ..selector("slon") };
    let result = find(&ProcessMatcher::new(&user).unwrap()).await;
    assert_eq!(result.unwrap_err(), ProcessSelectorError::NoSuchUser("nobody-such".into()));
}

#[test]
fn process_is_alive_until_last_thread_exits() {
    const PROGRAM: &str = "import ctypes, sys, threading, time\n\
        sys.stdin.read()\n\
        threading.Thread(target=time.sleep, args=(600,)).start()\n\
        ctypes.CDLL(None).pthread_exit(None)";
    let mut command = Command::new("python3");
    let mut child = command.args(["-c", PROGRAM]).stdin(Stdio::piped()).spawn().unwrap();
    let pid = child.id() as i32;
    let process = read_process(pid).unwrap();
    // Closing the child's standard input makes its main thread exit.
    drop(child.stdin.take());
    while stat(pid).unwrap().state != 'Z' {
        std::thread::yield_now();
    }
    assert!(process.is_alive(), "its other thread is still running");
    child.kill().unwrap();
    while process.is_alive() {
        std::thread::yield_now();
    }
    assert!(is_zombie(pid) && is_gone(pid) && !is_gone(std::process::id() as i32));
    child.wait().unwrap();
    assert!(!is_zombie(pid) && is_gone(pid));
}

#[tokio::test]
async fn process_search_excludes_agent_and_ancestors() {
    let own = read_process(std::process::id() as i32).unwrap();
    let matcher = ProcessMatcher::new(&selector(own.executable.as_ref().unwrap().to_str().unwrap())).unwrap();
    assert!(matcher.resolved(None, &allow_any_path).matches(&own), "the selector does mean this process");
    assert!(find(&matcher).await.unwrap().matching.iter().all(|found| found.pid != own.pid));
    let mut pid = own.pid;
    while pid > 0 {
        assert!(protected_pids().contains(&pid));
        pid = stat(pid).map_or(0, |stat| stat.parent);
    }
    assert!(ProcessHandle::open(&own).is_err());
}

#[test]
fn process_is_matched_by_executable_path_file_name_or_script() {
    let process = |executable: &str, arguments: &[&str]| ProcessInfo {
        pid: 9,
        parent: 1,
        group: 9,
        started_ticks: 0,
        executable: Some(executable.into()),
        arguments: arguments.iter().map(|text| text.to_string()).collect(),
        uid: 0,
        unreadable: false,
    };
    let slon = process("/usr/lib/slon (deleted)", &["slon", "-f", "/etc/slon.conf"]);
    assert!(slon.is_executable_deleted() && !process("/usr/lib/slon", &["slon"]).is_executable_deleted());
    assert!(slon.is_program("slon", None) && slon.is_program("/usr/lib/slon", None));
    assert!(!slon.is_program("slo", None) && !slon.is_program("/usr/bin/slon", None));
    let script = process("/usr/bin/bash", &["/bin/bash", "-e", "/opt/app/watchdog.sh", "slon"]);
    assert!(script.is_program("watchdog.sh", None) && script.is_program("/opt/app/watchdog.sh", None));
    assert!(!script.is_program("slon", None), "an argument is not the program");
    assert!(!process("/usr/bin/vim", &["vim", "/opt/app/watchdog.sh"]).is_program("watchdog.sh", None));
    assert!(!process("/bin/sh", &["sh", "-c", "slon"]).is_program("slon", None));
}

#[tokio::test]
async fn process_search_lists_container_processes_separately_from_host_processes() {
    if !is_root() {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().canonicalize().unwrap().join("worker");
    let waits = "mkfifo $0.$$; exec 3<> $0.$$; : > $0.$$.up; read -r _ <&3";
    std::fs::write(&script, format!("#!/bin/bash\n{waits}\n")).unwrap();
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).unwrap();
    let up = |pid: u32| PathBuf::from(format!("{}.{pid}.up", script.display())).exists();
    let mut contained = Command::new("unshare");
    let mut contained = contained.args(["--pid", "--fork", "--kill-child"]).arg(&script).spawn().unwrap();
    let mut own = Command::new(&script).spawn().unwrap();
    // The containerized process has pid 1 in its own pid namespace.
    wait_for(|| up(1) && up(own.id())).await;
    let found = find(&ProcessMatcher::new(&selector(script.to_str().unwrap())).unwrap()).await;
    for child in [&mut contained, &mut own] {
        child.kill().unwrap();
        child.wait().unwrap();
    }
    let found = found.unwrap();
    let pids: Vec<i32> = found.matching.iter().map(|process| process.pid).collect();
    assert_eq!((pids, found.in_containers.len()), (vec![own.id() as i32], 1));
    assert_eq!(found.container_uncertainty(), None, "a host process matches");
    let alone = ProcessMatches { matching: Vec::new(), ..found };
    assert!(alone.container_uncertainty().is_some_and(|why| why.contains("runs in a container")), "{alone:?}");
}

#[test]
fn running_out_of_file_descriptors_is_not_treated_as_process_exit() {
    let read = |errno: Errno| {
        let enter = |path: &Path| if path.ends_with("cmdline") { Err(io::Error::from(errno)) } else { Ok(()) };
        table::read(std::process::id() as i32, &enter)
    };
    for errno in [Errno::MFILE, Errno::NFILE, Errno::NOMEM] {
        assert_eq!(read(errno).unwrap_err().raw_os_error(), Some(errno.raw_os_error()));
    }
    for errno in [Errno::NOENT, Errno::SRCH] {
        assert_eq!(read(errno).unwrap(), None);
    }
}

#[test]
fn process_search_result_is_uncertain_when_command_line_read_hangs() {
    let silent = |path: &Path| match path.ends_with("cmdline") {
        true => Err(io::Error::new(io::ErrorKind::TimedOut, "no answer")),
        false => Ok(()),
    };
    let own = table::read(std::process::id() as i32, &silent).unwrap().unwrap();
    assert!(own.unreadable && own.arguments.is_empty(), "{own:?}");
    let result = |selector: ProcessSelector| {
        let matcher = ProcessMatcher::new(&selector).unwrap();
        let resolved = matcher.resolved(None, &allow_any_path);
        (resolved.matches(&own), resolved.may_match(&own))
    };
    let program = own.executable.as_deref().and_then(Path::to_str).unwrap();
    assert!(result(selector(program)).0, "its executable is known");
    assert_eq!(result(selector("/usr/bin/slon")), (false, false));
    let arguments = ProcessSelector { arguments_contain: Some("--data /srv".into()), ..selector(program) };
    assert_eq!(result(arguments), (false, true));
    let doubtful = ProcessMatches { unreadable: vec![own.clone()], ..ProcessMatches::default() };
    assert!(doubtful.uncertainty().is_some_and(|why| why.contains(&own.to_string())), "{doubtful:?}");
    assert_eq!(ProcessMatches { matching: vec![own], ..doubtful }.uncertainty(), None);
}
