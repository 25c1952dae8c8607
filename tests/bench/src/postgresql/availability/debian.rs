//! Moves the servers and their agents to hosts with systemd, where they run under the units of their Debian packages.

use std::{fs, path::Path};

use anyhow::Result;
use baton_lab::{postgresql::PostgresServersWithBaton, virtual_host::VirtualHost};
use baton_test_kit::postgresql::{major_version, run};

use super::{RECOVERY_TIMEOUT, hosts::Hosts};
use crate::installation::binaries;

const AGENT: &str = "baton-agent.service";
const AGENT_UNIT: &str = include_str!("../../../../../deploy/systemd/baton-agent.service");
const COMMAND_SECONDS: u32 = 60;

/// Also changes the group file, which must not have been applied yet. The servers keep their data and their settings.
pub async fn move_to_systemd(
    lab: &mut PostgresServersWithBaton,
    hosts: &Hosts,
    root: &Path,
) -> Result<Vec<VirtualHost>> {
    let version = major_version(&lab.world.client_programs)?.to_string();
    // Restore the product's defaults, which the lab overrides for its init scripts.
    lab.group_file
        .merge(r#"components: { writes: { probe: { process: { arguments_contain: "${vars.process_match}" } } } }"#)?;
    for server in &lab.world.servers {
        lab.group_file
            .merge(&format!("hosts: {{ {}: {{ vars: {{ local_server: {version}/main }} }} }}", server.name))?;
        lab.cluster.stop_agent(&server.name).await;
        server.run_init_script("stop")?;
    }

    let mut machines = Vec::new();
    for (host, server) in lab.world.servers.iter().enumerate() {
        let directory = lab.cluster.agent_directory(&server.name);
        let group_file = lab.group_file.path().display().to_string();
        let policy = run(&mut lab.cluster.command(&["policy", &group_file, "--host", &server.name]))?;
        fs::write(directory.join("policy.toml"), policy)?;

        let machine = boot_host(&hosts.namespace(host), root, &fs::read_to_string(directory.join("agent.toml"))?)?;
        let (data, port) = (format!("--datadir={}", server.data().display()), format!("--port={}", server.port));
        machine.run(COMMAND_SECONDS, &["pg_createcluster", &data, &port, &version, "main"])?;
        machine.run(COMMAND_SECONDS, &["systemctl", "start", &format!("postgresql@{version}-main"), AGENT])?;
        machine.enable(&["postgresql.service", AGENT])?;
        machines.push(machine);
    }

    let names: Vec<&str> = lab.world.servers.iter().map(|server| server.name.as_str()).collect();
    lab.cluster.wait_for_agents(&names, RECOVERY_TIMEOUT)?;
    Ok(machines)
}

/// The host shares the directory `root` with this machine, so that commits are flushed to a real disk.
fn boot_host(namespace: &Path, root: &Path, agent_settings: &str) -> Result<VirtualHost> {
    let mut machine = VirtualHost::make(Some(namespace.to_owned()))?;
    // Hide this machine's own servers.
    machine.create_opaque_dir("/etc/postgresql")?;

    let shared = root.display().to_string();
    machine.share(root, &shared)?;
    // `share` has created a file as the mount point.
    fs::remove_file(machine.path(&shared))?;
    machine.create_opaque_dir(&shared)?;

    machine.share(&binaries()?.agent, "/usr/bin/baton-agent")?;
    machine.write(&format!("/etc/systemd/system/{AGENT}"), AGENT_UNIT)?;
    // The lab's settings keep the agent away from this machine's watchdog.
    let settings = agent_settings.split_inclusive('\n').filter(|line| !line.starts_with("init_scripts"));
    machine.write("/etc/baton/agent.toml", &settings.collect::<String>())?;

    machine.boot()?;
    Ok(machine)
}
