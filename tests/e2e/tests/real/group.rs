//! Generates the group file and runbooks for a service, as an operator would write them. The group has one primary-only
//! service, a lease and automatic failover.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use baton_lab::namespaces::{
    group::MEMBERS,
    network::{HOSTS, address},
};

use crate::service::PackagedService;

/// A lease that is long enough not to expire when a busy machine delays the agent.
const LEASE: &str = "{ lasts: 6s, stop_within: 5s }";
const AUTOMATIC: &str = "for: 2s, grace: 3s, cooldown: 1s, runbook: failover";

/// Returns the name of the member on a host.
pub fn member(host: &str) -> &'static str {
    MEMBERS[usize::from(host != HOSTS[0])]
}

/// Writes the group and its runbooks to a subdirectory of `files`. Returns the path of the group file. `mode` is the
/// automatic failover mode.
pub fn write(files: &Path, service: &PackagedService, mode: &str) -> Result<PathBuf> {
    let (name, unit) = (service.name, service.unit);
    let directory = files.join(name);
    fs::create_dir_all(&directory)?;
    let action = |verb: &str| format!("service.{verb}: {{ name: \"{unit}\" }}");
    let stop = format!("  - on: old.server\n    {}\n", action("stop"));
    let begin = |on: &str| format!("  - on: {on}.server\n    {}\n", action("start"));
    let transfer = "  - role.transfer: { detach_old: false }\n";
    let moves = |stop: &str| format!("{stop}{transfer}{}", begin("new"));
    for (runbook, steps) in [
        ("start", begin("old")),
        ("switchover", moves(&format!("{stop}    undo: {{ {} }}\n", action("start")))),
        ("failover", moves(&format!("{stop}    unreachable: skip\n    timeout: 15s\n"))),
    ] {
        fs::write(directory.join(format!("{runbook}.yaml")), format!("runbook: {runbook}\nsteps:\n{steps}"))?;
    }
    let mut text = format!("group: {name}\nstateless: true\nprimary: {}\nmembers:\n", member(HOSTS[0]));
    for host in HOSTS {
        text += &format!("  {}: {{ hosts: {{ server: {host} }} }}\n", member(host));
    }
    text += "hosts:\n";
    for host in HOSTS {
        text += &format!("  {host}: {{ address: {} }}\n", address(host));
    }
    text += &format!(
        "components:
  {name}:
    on: server
    probe: {{ service: {{ name: \"{unit}\" }} }}
    exclusive: true
    every: 1s
    checks: 1
lease: {LEASE}
automatic: {{ mode: {mode}, any: [{name}], {AUTOMATIC} }}
runbooks: {{ start: start.yaml, switchover: switchover.yaml, failover: failover.yaml }}
"
    );
    let file = directory.join("group.yaml");
    fs::write(&file, text)?;
    Ok(file)
}
