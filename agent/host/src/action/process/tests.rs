//! Tests with real processes: one that ignores TERM, one that a watchdog restarts, one with
//! children.

use std::{
    path::PathBuf,
    process::{Child, Command},
};

use baton_model::time::TimeSpan;
use baton_test_kit::poll::block_until;

use super::*;
use crate::test_support;

/// Creates and starts shell scripts at paths that are unique on this machine, and kills their processes when dropped.
struct ProcessFixture {
    files: test_support::ActionTestFixture,
    children: Vec<Child>,
}

impl ProcessFixture {
    fn new() -> Self {
        Self { files: test_support::ActionTestFixture::new(), children: Vec::new() }
    }
    fn script(&self, name: &str, body: &str) -> PathBuf {
        self.files.script(name, body).into()
    }
    fn start(&mut self, path: &Path) -> i32 {
        let child = Command::new(path).spawn().unwrap();
        let pid = child.id() as i32;
        self.children.push(child);
        // Wait for the script's ready file, which shows that bash is running the script and has set its signal traps.
        block_until("the process", || ready_file(path).exists());
        pid
    }
}

impl Drop for ProcessFixture {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
        // Also kill the scripts' descendants, which have the fixture's directory in their command line.
        let directory = self.files.directory.path().to_str().unwrap();
        let all = std::fs::read_dir("/proc").unwrap().flatten();
        let pids = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        for observed in
            pids.filter_map(processes::read_process).filter(|observed| observed.command_line().contains(directory))
        {
            if let Ok(Some(handle)) = ProcessHandle::open(&observed) {
                let _ = handle.signal(Signal::KILL);
            }
        }
    }
}

/// The file that a script creates when it is ready.
fn ready_file(path: &Path) -> PathBuf {
    PathBuf::from(format!("{}.up", path.display()))
}

/// Whether the process has exec'd `sleep`. During the exec it has no arguments.
fn is_sleeping(pid: i32) -> bool {
    processes::read_process(pid).is_some_and(|observed| observed.arguments.last().is_some_and(|last| last == "1000"))
}

fn stop_of(path: &Path) -> ProcessStopParams {
    ProcessStopParams {
        program: Some(path.to_str().unwrap().to_owned()),
        arguments_contain: None,
        user: None,
        watchdogs: Vec::new(),
        grace: TimeSpan(300),
        settle: TimeSpan(400),
    }
}

async fn perform(params: &ProcessStopParams) -> Result<StoppedProcesses, Fault> {
    perform_under("/**", params).await
}

async fn perform_under(programs: &str, params: &ProcessStopParams) -> Result<StoppedProcesses, Fault> {
    let policy = Policy::parse(Path::new("policy"), &format!("programs = ['{programs}']")).unwrap();
    stop(params, &Arc::new(policy), Instant::now() + Duration::from_secs(30), &|_| {}).await
}

#[test]
fn process_error_hides_command_line_password() {
    let arguments = ["slon", "slony", "dbname=fdb user=slony password=hunter2"].map(str::to_owned).to_vec();
    let (executable, unreadable) = (None, false);
    let observed =
        ProcessInfo { pid: 7, parent: 1, group: 7, started_ticks: 1, executable, arguments, uid: 0, unreadable };
    let fault = cannot_terminate_fault(&observed, "it hangs");
    assert!(fault.message.contains("(slon slony dbname=fdb user=slony password=[hidden])"), "{fault}");
}

#[tokio::test]
async fn process_stop_refuses_process_that_only_imitates_an_allowed_program() {
    let mut fixture = ProcessFixture::new();
    let path = fixture.script("guise", "mkfifo $0.fifo; exec 3<> $0.fifo; : > $0.up; read -r _ <&3");
    let real = path.canonicalize().unwrap();
    let observed = processes::read_process(fixture.start(&path)).unwrap();
    // The process name matches the selector, but the agent's policy allows neither bash nor the script's real path.
    let by_arguments = ProcessStopParams { program: None, arguments_contain: stop_of(&path).program, ..stop_of(&path) };
    let other = Arc::new(Policy::parse(Path::new("policy"), "programs = ['/opt/absent/guise']").unwrap());
    for stop in [&stop_of(&path), &by_arguments] {
        let fault = perform_under("/opt/absent/guise", stop).await.unwrap_err();
        assert_eq!(fault.code, "BTN-0403", "{fault}");
        assert_eq!(
            check_stop_permitted(stop, &other).await.unwrap_err().code,
            "BTN-0403",
            "a dry run reports the same error"
        );
    }
    assert!(observed.is_alive());
    perform_under(real.to_str().unwrap(), &by_arguments).await.unwrap();
    assert!(!observed.is_alive());
}

/// Baton cannot tell whether a matching process inside a container is the one to stop or belongs to another service
/// that runs the same program.
#[tokio::test]
async fn containerized_process_is_neither_terminated_nor_reported_stopped() {
    if !test_support::is_root() {
        return;
    }
    let mut fixture = ProcessFixture::new();
    let path = fixture.script("worker", "mkfifo $0.fifo; exec 3<> $0.fifo; : > $0.up; read -r _ <&3");
    let mut contained = Command::new("unshare");
    fixture.children.push(contained.args(["--pid", "--fork", "--kill-child"]).arg(&path).spawn().unwrap());
    block_until("the process", || ready_file(&path).exists());
    let params = stop_of(&path);
    let mut observed = vec![observe_stop(&params).await.unwrap()];
    for running in [true, false] {
        let check =
            ProcessRunningParams { program: params.program.clone(), arguments_contain: None, user: None, running };
        observed.push(observe_running(&check).await.unwrap().0);
    }
    for observed in observed {
        assert!(
            matches!(&observed, DryRunObservation::CannotTell { why } if why.contains("runs in a container")),
            "{observed:?}"
        );
    }
    assert_eq!(perform(&params).await.unwrap_err().code, "BTN-0470");
    assert!(fixture.children[0].try_wait().unwrap().is_none(), "the process was terminated");
}

#[tokio::test]
async fn process_exiting_on_sigterm_is_observed_as_stopped() {
    let mut fixture = ProcessFixture::new();
    // Use a single process: a child of the shell would also match until it execs another program.
    let path = fixture.script("worker", "exec -a $0 sleep 1000");
    let child = Command::new(&path).spawn().unwrap();
    let pid = child.id() as i32;
    fixture.children.push(child);
    block_until("the process", || is_sleeping(pid));
    let params = stop_of(&path);
    assert!(
        matches!(observe_stop(&params).await.unwrap(), DryRunObservation::Differs { change } if change.contains(&format!("worker[{pid}]")))
    );
    assert_eq!(perform(&params).await.unwrap().terminated, [format!("worker[{pid}]")]);
    // The process has not been waited for. It is a zombie and counts as gone.
    assert!(Path::new(&format!("/proc/{pid}")).exists());
    assert!(matches!(observe_stop(&params).await.unwrap(), DryRunObservation::InPlace { .. }));
    assert_eq!(perform(&params).await.unwrap(), StoppedProcesses::default());
}

#[tokio::test]
async fn process_ignoring_sigterm_is_killed_after_grace_period() {
    let mut fixture = ProcessFixture::new();
    let path = fixture.script("stubborn", "trap '' TERM; mkfifo $0.fifo; exec 3<> $0.fifo; : > $0.up; read -r _ <&3");
    let pid = fixture.start(&path);
    let before = Instant::now();
    let stopped = perform(&stop_of(&path)).await.unwrap();
    assert!(before.elapsed() >= Duration::from_millis(300), "the grace period was not observed");
    assert_eq!(stopped.killed, [format!("stubborn[{pid}]")]);
}

const WATCHDOG: &str = "touch $0.up; while :; do ${0%/*}/worker & wait $!; done";

#[tokio::test]
async fn process_stop_error_names_watchdog_that_restarted_process() {
    let mut fixture = ProcessFixture::new();
    let worker = fixture.script("worker", "touch $0.up; exec -a $0 sleep 1000");
    let watchdog = fixture.script("watchdog", WATCHDOG);
    let pid = fixture.start(&watchdog);
    block_until("the process", || ready_file(&worker).exists());
    let params = ProcessStopParams { settle: TimeSpan(20_000), ..stop_of(&worker) };
    let fault = perform(&params).await.unwrap_err();
    assert_eq!(fault.code, "BTN-0513");
    assert!(fault.message.contains(&format!("started by watchdog[{pid}]")), "{fault}");
}

#[tokio::test]
async fn listed_watchdogs_are_terminated_before_their_workers() {
    let mut fixture = ProcessFixture::new();
    let worker = fixture.script("worker", "touch $0.up; exec -a $0 sleep 1000");
    let watchdog = fixture.script("watchdog", WATCHDOG);
    let pid = fixture.start(&watchdog);
    block_until("the process", || ready_file(&worker).exists());
    let program = Some(watchdog.to_str().unwrap().to_owned());
    let params = ProcessStopParams {
        watchdogs: vec![ProcessSelector { program, ..ProcessSelector::default() }],
        ..stop_of(&worker)
    };
    let stopped = perform(&params).await.unwrap();
    assert_eq!(stopped.terminated[0], format!("watchdog[{pid}]"));
    assert_eq!(stopped.terminated.len(), 2, "{stopped:?}");
    assert!(matches!(observe_stop(&params).await.unwrap(), DryRunObservation::InPlace { .. }));
}

#[tokio::test]
async fn process_selector_requires_matching_user_and_arguments() {
    let mut fixture = ProcessFixture::new();
    let path = fixture.script("worker", "touch $0.up; exec -a $0 sleep 1000");
    let pid = fixture.start(&path);
    block_until("the process", || is_sleeping(pid));
    let is_root = rustix::process::geteuid().is_root();
    let (own, other) = (rustix::process::geteuid().as_raw().to_string(), if is_root { "nobody" } else { "root" });
    let own = own.as_str();
    for (user, text, should_match) in
        [(own, "worker 1000", true), (own, "master", false), (other, "worker 1000", false)]
    {
        let params = ProcessStopParams {
            user: Some(user.to_owned()),
            arguments_contain: Some(text.to_owned()),
            ..stop_of(&path)
        };
        let observed = observe_stop(&params).await.unwrap();
        assert_eq!(matches!(observed, DryRunObservation::Differs { .. }), should_match, "{params:?}: {observed:?}");
        for running in [true, false] {
            let ProcessStopParams { program, arguments_contain, user, .. } = params.clone();
            let check = ProcessRunningParams { program, arguments_contain, user, running };
            let (observed, _) = observe_running(&check).await.unwrap();
            assert_eq!(
                matches!(observed, DryRunObservation::InPlace { .. }),
                should_match == running,
                "{check:?}: {observed:?}"
            );
        }
    }
}

#[tokio::test]
async fn reused_pid_is_not_signalled() {
    let mut fixture = ProcessFixture::new();
    let path = fixture.script("worker", "touch $0.up; exec -a $0 sleep 1000");
    let pid = fixture.start(&path);
    block_until("the process", || is_sleeping(pid));
    let observed = processes::read_process(pid).unwrap();
    let earlier = ProcessInfo { started_ticks: observed.started_ticks - 1, ..observed.clone() };
    assert!(ProcessHandle::open(&earlier).unwrap().is_none(), "got a handle to another process with the same pid");
    assert!(ProcessHandle::open(&observed).unwrap().is_some());
}
