//! A process that the agent can guard, and the group that it belongs to.

use std::{
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use baton_model::{
    assignment::{Assignment, Part, Stop, Watched},
    group::{ComponentProbe, Lease},
    ids::Epoch,
    time::Span,
};
use serde_json::json;

use super::support::world::World;

/// A program that waits for ever.
pub struct Daemon {
    script: PathBuf,
    started: Vec<Child>,
}

impl Daemon {
    pub fn new(world: &mut World, name: &str) -> Self {
        Self::running(world, name, "")
    }

    /// A program that ignores SIGTERM.
    pub fn stubborn(world: &mut World, name: &str) -> Self {
        Self::running(world, name, "trap '' TERM\n")
    }

    /// A program that takes this many seconds to end after SIGTERM.
    pub fn slow(world: &mut World, name: &str, seconds: f32) -> Self {
        Self::running(world, name, &format!("trap 'read -t {seconds} <&3; exit' TERM\n"))
    }

    fn running(world: &mut World, name: &str, first: &str) -> Self {
        let script = world.directory.path().canonicalize().expect("real").join(name);
        // It waits without a fork. A fork would be a second process of the same program.
        let waits = "[ -p $0.fifo ] || mkfifo $0.fifo; exec 3<> $0.fifo; : > $0.up\nwhile :; do read -t 0.05 <&3; done";
        let text = format!("#!/bin/bash\n{first}{waits}\n");
        std::fs::write(&script, text).expect("written");
        world.policy = world.policy.replace("programs = [", &format!("programs = ['{}', ", script.display()));
        Self { script, started: Vec::new() }
    }

    /// Starts the program, as a person would by hand. Returns its process id.
    pub fn start(&mut self) -> u32 {
        let mut command = Command::new("/bin/bash");
        let child = command.arg(&self.script).stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("started");
        let pid = child.id();
        self.started.push(child);
        pid
    }

    /// Starts the program in a container, where it is not this host's component.
    pub fn start_contained(&mut self) {
        let mut command = Command::new("unshare");
        command.args(["--pid", "--fork", "--kill-child", "/bin/bash"]).arg(&self.script);
        self.started.push(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("started"));
    }

    /// Whether a process that was started has set its traps.
    pub fn is_up(&self) -> bool {
        self.script.with_extension("up").exists()
    }

    pub fn kill(&mut self) {
        for child in &mut self.started {
            child.kill().expect("killed");
            child.wait().expect("gone");
        }
    }

    /// Whether any process that was started still runs.
    pub fn runs(&mut self) -> bool {
        self.started.iter_mut().any(|child| child.try_wait().expect("a child").is_none())
    }

    pub fn watched(&self, every: Span) -> Watched {
        let selector = json!({ "arguments_contain": self.script });
        let mut stop = selector.clone();
        stop["program"] = json!(self.script);
        stop["grace"] = json!("500ms");
        stop["settle"] = json!("0s");
        Watched {
            component: self.script.file_name().unwrap().to_str().unwrap().parse().expect("a name"),
            probe: Ok(ComponentProbe::Process(serde_json::from_value(selector).expect("a selector"))),
            every,
            timeout: Span::from_secs(2),
            checks: 3,
            exclusive: true,
            stop: Some(Stop { action: "process.stop".into(), params: stop }),
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        for child in &mut self.started {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The assignment of group `g` in epoch 3.
pub fn assignment(part: Part, index: u64, lease: Option<Lease>, components: Vec<Watched>) -> Assignment {
    let (group, member) = ("g".parse().expect("a name"), "m".parse().ok());
    Assignment { group, epoch: Epoch(3), index, member, part, lease, components, forced: false }
}

/// A lease that leaves time for any stop. A component that is late would be killed.
pub fn lease(lasts_ms: u64) -> Option<Lease> {
    Some(Lease { lasts: Span(lasts_ms), stop_within: Span::from_secs(30) })
}
