//! Test cases for a SysV service backed by a real process, and for processes matched by a selector.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Mutex,
};

use async_trait::async_trait;
use baton_agent::executor::failpoints::Failpoint;
use baton_model::{outcome::TaskOutcome, time::TimeSpan};
use baton_test_kit::poll::until;
use serde_json::{Value, json};

use super::{
    agent::CrashableAgent,
    case::{ActionUndoMethod, SystemUnderTest},
};

rows! {
    service_start_is_idempotent("service.start");
    service_stop_is_idempotent("service.stop");
    service_restart_is_not_retried_after_crash("service.restart");
    service_reload_is_repeated_after_crash("service.reload");
    service_running_check_is_read_only("service.running");
    service_stopped_check_is_read_only("service.stopped");
    process_stop_is_idempotent("process.stop");
    process_running_check_is_read_only("process.running");
}

const SHORT: TimeSpan = TimeSpan::from_secs(2);

/// A SysV init script. It appends a line to `$d/asked` for each command that changes the service's state.
const SCRIPT: &str = r#"#!/bin/sh
d=${0%/*}; p=$d/pid
running() { [ -s $p ] && grep -q '^State:.[^Z]' /proc/$(cat $p)/status 2>/dev/null; }
case $1 in
start) running && exit 0; echo start >> $d/asked; setsid sleep 1000 >/dev/null 2>&1 & echo $! > $p ;;
stop) running || exit 0; echo stop >> $d/asked; kill $(cat $p); while running; do sleep 0.01; done; rm -f $p ;;
reload) echo reload >> $d/asked ;;
status) running || exit 3; echo is running ;;
esac
exit 0
"#;

/// A SysV init service named `pom`, backed by a real process.
pub struct SysvServiceFixture {
    directory: tempfile::TempDir,
    /// The init script command to count. Each call of that command counts as one effect of the action.
    counted: &'static str,
    /// Whether the service is running in the initial state.
    initially_running: bool,
}

impl SysvServiceFixture {
    pub fn new(counted: &'static str, runs: bool) -> Self {
        let service = Self { directory: tempfile::tempdir().expect("a directory"), counted, initially_running: runs };
        fs::write(service.path("pom"), SCRIPT).expect("written");
        fs::set_permissions(service.path("pom"), fs::Permissions::from_mode(0o755)).expect("set");
        service.command(if runs { "start" } else { "stop" });
        service
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().canonicalize().expect("real").join(name)
    }

    fn command(&self, verb: &str) {
        let status = Command::new(self.path("pom")).arg(verb).stdout(Stdio::null()).status().expect("it starts");
        assert!(status.success(), "{verb}: {status:?}");
    }

    pub fn is_running(&self) -> bool {
        let pid = fs::read_to_string(self.path("pid")).unwrap_or_default();
        is_running(pid.trim())
    }

    pub fn agent(&self) -> CrashableAgent {
        let mut agent = CrashableAgent::new();
        agent.init_scripts = Some(self.path(""));
        agent
    }

    fn params(&self) -> Value {
        json!({ "name": "pom", "manager": "sysv" })
    }
}

fn is_running(pid: &str) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status"));
    !pid.is_empty()
        && status.is_ok_and(|text| text.lines().any(|line| line.starts_with("State:") && !line.contains('Z')))
}

#[async_trait]
impl SystemUnderTest for SysvServiceFixture {
    async fn snapshot(&self, _kept: &Path) -> String {
        // The snapshot records only whether the service is running, because its pid changes on restart.
        if self.is_running() { "pom runs\n".to_owned() } else { "pom does not run\n".to_owned() }
    }

    fn effects(&self) -> Option<usize> {
        let asked = fs::read_to_string(self.path("asked")).unwrap_or_default();
        Some(asked.lines().filter(|line| *line == self.counted).count())
    }

    async fn undo(&self) {
        self.command(if self.initially_running { "start" } else { "stop" });
    }

    async fn inject_failure(&self) {
        self.command(if self.initially_running { "stop" } else { "start" });
    }
}

impl Drop for SysvServiceFixture {
    fn drop(&mut self) {
        if self.is_running() {
            self.command("stop");
        }
    }
}

async fn service_start_is_idempotent(action: &'static str) {
    let service = SysvServiceFixture::new("start", false);
    let undo = ActionUndoMethod::Action("service.stop", service.params());
    service.agent().test_change(action, service.params(), undo, &service).await;
}

async fn service_stop_is_idempotent(action: &'static str) {
    let service = SysvServiceFixture::new("stop", true);
    let undo = ActionUndoMethod::Action("service.start", service.params());
    service.agent().test_change(action, service.params(), undo, &service).await;
}

async fn service_restart_is_not_retried_after_crash(action: &'static str) {
    let service = SysvServiceFixture::new("start", true);
    service.agent().test_unobservable(action, service.params(), &service).await;
    assert!(service.is_running());
}

async fn service_reload_is_repeated_after_crash(action: &'static str) {
    let service = SysvServiceFixture::new("reload", true);
    let agent = service.agent();
    for (point, total) in [(Failpoint::Started, 1), (Failpoint::Acted, 3), (Failpoint::Finished, 4)] {
        agent.next_run();
        let report = agent.perform_with_crash(action, &service.params(), point).await;
        assert_eq!((report.outcome, service.effects()), (TaskOutcome::Changed, Some(total)), "{point:?}: {report:?}");
    }
}

async fn service_running_check_is_read_only(action: &'static str) {
    let service = SysvServiceFixture::new("start", true);
    service.agent().test_check(action, service.params(), SHORT, &service).await;
}

async fn service_stopped_check_is_read_only(action: &'static str) {
    let service = SysvServiceFixture::new("start", false);
    service.agent().test_check(action, service.params(), SHORT, &service).await;
}

/// Two running processes of a test program. Actions select them by the path of the executable.
struct WorkerProcessFixture {
    directory: tempfile::TempDir,
    children: Mutex<Vec<Child>>,
}

const WORKER: &str = "#!/bin/bash\ntrap 'exit' TERM\n[ -p $0.fifo ] || mkfifo $0.fifo; exec 3<> $0.fifo\necho up >> \"$0.up\"\nwhile :; do read -t 0.05 <&3; done\n";

impl WorkerProcessFixture {
    async fn new() -> Self {
        let workers = Self { directory: tempfile::tempdir().expect("a directory"), children: Mutex::default() };
        fs::write(workers.program(), WORKER).expect("written");
        fs::set_permissions(workers.program(), fs::Permissions::from_mode(0o755)).expect("set");
        workers.undo().await;
        workers
    }

    fn program(&self) -> PathBuf {
        self.directory.path().canonicalize().expect("real").join("worker")
    }

    fn params(&self) -> Value {
        json!({ "program": self.program() })
    }

    fn reap(&self) -> usize {
        let mut children = self.children.lock().expect("the lock is not poisoned");
        children.retain_mut(|child| child.try_wait().expect("a child").is_none());
        children.len()
    }
}

#[async_trait]
impl SystemUnderTest for WorkerProcessFixture {
    async fn snapshot(&self, _kept: &Path) -> String {
        format!("{} workers\n", self.reap())
    }

    async fn undo(&self) {
        let up = self.program().with_extension("up");
        let _ = fs::remove_file(&up);
        assert_eq!(self.reap(), 0, "the old ones are gone");
        for _ in 0..2 {
            let child = Command::new(self.program()).spawn().expect("started");
            self.children.lock().expect("the lock is not poisoned").push(child);
        }
        until("the workers", || fs::read_to_string(&up).unwrap_or_default().lines().count() == 2).await;
    }

    async fn inject_failure(&self) {
        self.kill_all();
    }
}

impl WorkerProcessFixture {
    fn kill_all(&self) {
        for child in self.children.lock().expect("the lock is not poisoned").iter_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for WorkerProcessFixture {
    fn drop(&mut self) {
        self.kill_all();
    }
}

async fn process_stop_is_idempotent(action: &'static str) {
    let workers = WorkerProcessFixture::new().await;
    let mut params = workers.params();
    params["grace"] = json!("5s");
    params["settle"] = json!("100ms");
    CrashableAgent::new().test_change(action, params, ActionUndoMethod::RestoreFixture, &workers).await;
}

async fn process_running_check_is_read_only(action: &'static str) {
    let workers = WorkerProcessFixture::new().await;
    CrashableAgent::new().test_check(action, workers.params(), SHORT, &workers).await;
}
