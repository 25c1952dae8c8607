//! Writes the group configuration and the runbooks for the network namespace tests. The group fails over automatically.
//! It has one service, which may run only on the host that holds the primary's lease.
//!
//! The timings are as short as a small machine allows, so that fifty failovers take only minutes.

use std::{fs, path::Path, time::Duration};

use anyhow::Result;

use super::{
    component,
    network::{HOSTS, address},
};

pub const GROUP: &str = "svc";
/// The name of the group member on each of the two hosts.
pub const MEMBERS: [&str; 2] = ["a", "b"];

/// The time allowed for stopping the test service when its lease expires (the lease's `stop_within` setting). All tests
/// use the same value.
pub const STOP_WITHIN: Duration = Duration::from_secs(1);

/// A script that starts the test service, and exits once the service has written to its activity log. It detaches the
/// service with `setsid`, because the agent kills every process that remains in a script's session after the script
/// exits.
const START_SCRIPT: &str = r#"#!/bin/sh
size() { cat "$1/record" 2>/dev/null | wc -c; }
before=$(size "$2")
env -i setsid "$1" exclusive-component "$2" "$3" "$4" </dev/null >>"$2/output" 2>&1 &
for _ in $(seq 200); do
  [ "$(size "$2")" != "$before" ] && exit 0
  sleep 0.02
done
exit 1
"#;

/// A runbook that appends one line to a file, so that a test can count how often it ran.
const NOTE_RUNBOOK: &str = "runbook: note
steps:
  - name: Note it
    on: old.service
    timeout: 20s
    exec.run: { argv: [/bin/sh, -c, 'echo noted >>\"$0/notes\"', \"${host.vars.directory}\"] }
";

/// A failover step that appends one line to a file on the old primary. It is skipped if that host is unreachable.
const OLD_PRIMARY_NOTE_STEP: &str = "  - name: Note that it leaves
    on: old.service
    timeout: 2s
    unreachable: skip
    exec.run: { argv: [/bin/sh, -c, 'echo left >>\"$0/farewells\"', \"${host.vars.directory}\"], repeatable: true }
";

/// The lease and automatic failover timings of the test group, and the health probe of its service.
#[derive(Debug, Clone)]
pub struct GroupFailoverTimings {
    pub lease: String,
    pub automatic: String,
    pub every: String,
    pub probe: TestServiceProbeKind,
}

/// The kind of health probe that checks whether the primary-only test service is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TestServiceProbeKind {
    /// A process probe, which detects a crash immediately.
    Process,
    /// A TCP probe, which detects a crash only at the next poll.
    Port,
}

impl Default for GroupFailoverTimings {
    fn default() -> Self {
        // Make the lease last longer than it takes to detect a failure. If a failover did not wait for the lease to
        // expire, the tests would then notice.
        Self {
            lease: "{ lasts: 4s, stop_within: 1s }".to_owned(),
            automatic: "for: 500ms, grace: 1s, cooldown: 1s".to_owned(),
            every: "500ms".to_owned(),
            probe: TestServiceProbeKind::Process,
        }
    }
}

/// Returns the runbook steps that start the test service. `on` is `old` for the old primary or `new` for the new one.
/// `epoch` is a runbook expression, whose value is passed to the service as its epoch.
fn start(on: &str, epoch: &str) -> String {
    format!(
        "  - name: Start it
    on: {on}.service
    timeout: 20s
    exec.run: {{ argv: [/bin/sh, \"${{vars.start}}\", \"${{vars.helper}}\", \"${{host.vars.directory}}\", \"${{host.name}}\", \"{epoch}\"], repeatable: true }}
  - name: It answers
    on: {on}.service
    timeout: 10s
    wait.tcp: {{ host: 127.0.0.1, port: {}, every: 100ms }}
",
        component::PORT
    )
}

fn stop(unreachable: &str) -> String {
    format!(
        "  - name: Stop it
    on: old.service
    timeout: 5s
    unreachable: {unreachable}
    process.stop: {{ program: \"${{vars.helper}}\", arguments_contain: \"{} ${{host.vars.directory}} \", grace: 1s, settle: 1ms }}
",
        component::SUBCOMMAND
    )
}

/// Writes the group file and the runbooks to the directory `files`. On each host, the test service uses the directory
/// `root/HOST`. `mode` is the automatic failover mode.
pub fn write(files: &Path, root: &Path, helper: &Path, timings: &GroupFailoverTimings, mode: &str) -> Result<()> {
    fs::create_dir_all(files)?;
    let write = |name: &str, text: &str| fs::write(files.join(name), text);
    write("start.sh", START_SCRIPT)?;
    let next = "${string(group.epoch + 1)}";
    let transfer = "  - role.transfer: { detach_old: false }\n";
    let failover =
        format!("runbook: failover\nsteps:\n{OLD_PRIMARY_NOTE_STEP}{}{transfer}{}", stop("skip"), start("new", next));
    write("failover.yaml", &failover)?;
    let rearm = "  - automatic.rearm: {}\n";
    let switchback = format!("runbook: switchback\nsteps:\n{}{transfer}{}{rearm}", stop("fail"), start("new", next));
    write("switchback.yaml", &switchback)?;
    write("start.yaml", &format!("runbook: start\nsteps:\n{}", start("old", "${string(group.epoch)}")))?;
    write("note.yaml", NOTE_RUNBOOK)?;
    let mut text =
        format!("group: {GROUP}\ndescription: one that must not run twice\nstateless: true\nprimary: a\nmembers:\n");
    for (member, host) in MEMBERS.iter().zip(HOSTS) {
        text += &format!("  {member}: {{ hosts: {{ service: {host} }} }}\n");
    }
    text += "hosts:\n";
    for host in HOSTS {
        let (address, directory) = (address(host), root.join(host));
        text += &format!("  {host}: {{ address: {address}, vars: {{ directory: {directory:?} }} }}\n");
    }
    let process_match = format!(
        "program: \"${{vars.helper}}\", arguments_contain: \"{} ${{host.vars.directory}} \"",
        component::SUBCOMMAND
    );
    let probe = match timings.probe {
        TestServiceProbeKind::Process => format!("    probe: {{ process: {{ {process_match} }} }}\n"),
        TestServiceProbeKind::Port => format!(
            "    probe: {{ tcp: {{ host: 127.0.0.1, port: {} }} }}\n    stop: {{ process.stop: {{ {process_match}, grace: 2s, settle: 1ms }} }}\n",
            component::PORT
        ),
    };
    text += &format!(
        "vars: {{ helper: {helper:?}, start: {:?} }}
components:
  service:
    on: service
{probe}    exclusive: true
    every: {}
    timeout: 1s
    checks: 1
lease: {}
automatic: {{ mode: {mode}, any: [service], {}, runbook: failover }}
runbooks: {{ failover: failover.yaml, switchback: switchback.yaml, start: start.yaml, note: note.yaml }}
",
        files.join("start.sh"),
        timings.every,
        timings.lease,
        timings.automatic,
    );
    write("group.yaml", &text)?;
    Ok(())
}
