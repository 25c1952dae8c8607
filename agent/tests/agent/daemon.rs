//! A dummy process for the agent to supervise, and helpers that build role assignments for its group.

use std::{
    cell::RefCell,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use baton_model::{
    assignment::{AssignedComponent, HostRole, RoleAssignment, StopAction},
    group::{ComponentProbe, Lease},
    ids::Epoch,
    time::TimeSpan,
};
use serde_json::json;

use super::support::world::AgentTestEnv;

/// A shell script that runs until it is killed.
pub struct DummyDaemon {
    script: PathBuf,
    started: RefCell<Vec<Child>>,
}

impl DummyDaemon {
    pub fn new(env: &mut AgentTestEnv, name: &str) -> Self {
        Self::running(env, name, "")
    }

    /// A program that ignores SIGTERM.
    pub fn stubborn(env: &mut AgentTestEnv, name: &str) -> Self {
        Self::running(env, name, "trap '' TERM\n")
    }

    /// A program that takes this many seconds to exit after SIGTERM.
    pub fn slow(env: &mut AgentTestEnv, name: &str, seconds: f32) -> Self {
        Self::running(env, name, &format!("trap 'read -t {seconds} <&3; exit' TERM\n"))
    }

    fn running(env: &mut AgentTestEnv, name: &str, first: &str) -> Self {
        let script = env.directory.path().canonicalize().expect("real").join(name);
        // The script waits with the shell's `read` builtin, because forking would create a second process of the same
        // program.
        let waits = "[ -p $0.fifo ] || mkfifo $0.fifo; exec 3<> $0.fifo; : > $0.up\nwhile :; do read -t 0.05 <&3; done";
        let text = format!("#!/bin/bash\n{first}{waits}\n");
        std::fs::write(&script, text).expect("written");
        env.allow_program(name);
        Self { script, started: RefCell::default() }
    }

    /// Starts the program outside the agent, as an operator would. Returns its pid.
    pub fn start(&self) -> u32 {
        let mut command = Command::new("/bin/bash");
        let child = command.arg(&self.script).stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("started");
        let pid = child.id();
        self.started.borrow_mut().push(child);
        pid
    }

    /// Starts the program in its own PID namespace, as a container would. The agent must not mistake it for the
    /// component that it supervises.
    pub fn start_contained(&self) {
        let mut command = Command::new("unshare");
        command.args(["--pid", "--fork", "--kill-child", "/bin/bash"]).arg(&self.script);
        self.started.borrow_mut().push(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("started"));
    }

    /// Whether a started process has installed its signal handlers.
    pub fn is_up(&self) -> bool {
        self.script.with_extension("up").exists()
    }

    pub fn kill(&self) {
        for child in self.started.borrow_mut().iter_mut() {
            child.kill().expect("killed");
            child.wait().expect("gone");
        }
    }

    /// Whether any process that was started still runs.
    pub fn is_running(&self) -> bool {
        self.started.borrow_mut().iter_mut().any(|child| child.try_wait().expect("a child").is_none())
    }

    pub fn watched(&self, every: TimeSpan) -> AssignedComponent {
        let selector = json!({ "arguments_contain": self.script });
        let mut stop = selector.clone();
        stop["program"] = json!(self.script);
        stop["grace"] = json!("500ms");
        stop["settle"] = json!("0s");
        AssignedComponent {
            component: self.script.file_name().unwrap().to_str().unwrap().parse().expect("a name"),
            probe: Ok(ComponentProbe::Process(serde_json::from_value(selector).expect("a selector"))),
            every,
            timeout: TimeSpan::from_secs(2),
            checks: 3,
            exclusive: true,
            stop: Some(StopAction { action: "process.stop".into(), params: stop }),
        }
    }
}

impl Drop for DummyDaemon {
    fn drop(&mut self) {
        for child in self.started.borrow_mut().iter_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Builds a role assignment for group `g` in epoch 3.
pub fn assignment(
    part: HostRole,
    index: u64,
    lease: Option<Lease>,
    components: Vec<AssignedComponent>,
) -> RoleAssignment {
    let (group, member) = ("g".parse().expect("a name"), "m".parse().ok());
    RoleAssignment {
        group,
        epoch: Epoch(3),
        index,
        member,
        part,
        lease,
        components,
        forced: false,
        fast_detection: None,
        failsafe_standbys: Default::default(),
        supervision: Default::default(),
    }
}

/// A lease with a generous stop timeout, so that no component is killed for being slow.
pub fn lease(lasts_ms: u64) -> Option<Lease> {
    Some(Lease { lasts: TimeSpan(lasts_ms), stop_within: TimeSpan::from_secs(30) })
}
