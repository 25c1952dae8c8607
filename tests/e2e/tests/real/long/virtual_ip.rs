//! Checks where the add-on `virtual-ip` leaves the address when a move does not go as planned.

use std::{fs, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::namespaces::network::HOSTS;
use baton_test_kit::poll::poll_until;
use serde_json::json;

use crate::{
    host::AGENT,
    pgbouncer::{VIRTUAL_IP, has_virtual_ip, install_databases, localize, run, wait_for_standby},
    world::VirtualHostTestEnvironment,
};

const EXAMPLE: &str = include_str!("../../../../../deploy/products/virtual-ip/1/example.yaml");
const TIMEOUT: Duration = Duration::from_secs(90);
/// Repairs would hide the states that this test checks.
const AUTOMATIC: &str = "automatic: { mode: on, grace: 3s, repairs: null }\n";
/// An add-on whose step fails after the address has been removed, and before the role moves.
const FAILING_ADD_ON: &str = "product: failing
version: 1
description: Fail just before the role moves
hooks:
  fence: [{ name: Fail, on: new.database, timeout: 1s, wait.tcp: { host: 127.0.0.1, port: 1 } }]
";

/// This version has a lease.
fn example() -> String {
    EXAMPLE.replace("postgresql@3", "postgresql@2")
}

fn apply(world: &VirtualHostTestEnvironment, group: &str) -> Result<()> {
    let file = world.cluster.directory().join("orders.yaml");
    fs::write(&file, localize(group))?;
    world.run_cli(&["apply", &file.display().to_string(), "--reason", "a test"])
}

/// Waits until exactly these hosts have the address.
fn wait_for_holders(world: &VirtualHostTestEnvironment, expected: &[&str]) -> Result<()> {
    poll_until(TIMEOUT, &format!("virtual IP on {expected:?}"), || {
        for host in HOSTS {
            ensure!(has_virtual_ip(world, host)? == expected.contains(&host), "not as expected on {host}");
        }
        Ok(())
    })
}

fn wait_for_component(world: &VirtualHostTestEnvironment, host: &str, health: &str) -> Result<()> {
    poll_until(TIMEOUT, &format!("{health} virtual IP on {host}"), || {
        let status = world.cluster.json(&["status", "orders"])?;
        let mut components = status["components"].as_array().into_iter().flatten();
        let is_found =
            components.any(|one| one["component"] == "virtual-ip" && one["host"] == host && one["health"] == health);
        ensure!(is_found, "{}", status["components"]);
        Ok(())
    })
}

fn wait_for_primary(world: &VirtualHostTestEnvironment, member: &str) -> Result<()> {
    poll_until(TIMEOUT, &format!("{member} as primary"), || {
        let status = world.cluster.json(&["status", "orders"])?;
        ensure!(status["primary"] == member && status["open_run"].is_null(), "{status}");
        Ok(())
    })
}

/// Runs a runbook that must not succeed, and returns its output.
fn run_to_failure(world: &VirtualHostTestEnvironment, runbook: &str) -> Result<String> {
    let output = world.cluster.baton(&["run", "orders", runbook, "--yes", "--reason", "a test"])?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(!output.status.success(), "{text}");
    Ok(text)
}

fn assign_for_first_time(world: &VirtualHostTestEnvironment) -> Result<()> {
    apply(world, &(example() + AUTOMATIC))?;
    wait_for_standby(world, 1)?;
    wait_for_component(world, HOSTS[0], "failed")?;
    run(world, "synchronous")?;
    wait_for_holders(world, &[])?;
    let read_pid = || world.run_on_host(HOSTS[0], &["head", "-1", "/var/lib/postgresql/15/main/postmaster.pid"]);
    let pid = read_pid()?;
    run(world, "start")?;
    ensure!(read_pid()? == pid, "start restarted the primary");
    wait_for_primary(world, "a1")?;
    wait_for_holders(world, &[HOSTS[0]])
}

fn roll_back_switchover(world: &VirtualHostTestEnvironment) -> Result<()> {
    let directory = world.cluster.directory().join("failing");
    fs::create_dir(&directory)?;
    fs::write(directory.join("product.yaml"), FAILING_ADD_ON)?;
    apply(world, &example().replace("virtual-ip@1", "./failing, virtual-ip@1"))?;
    let output = run_to_failure(world, "switchover")?;
    ensure!(output.contains(&format!("removed {VIRTUAL_IP}/")), "{output}");
    wait_for_primary(world, "a1")?;
    wait_for_holders(world, &[HOSTS[0]])?;
    apply(world, &example())
}

fn reboot_primary(world: &mut VirtualHostTestEnvironment) -> Result<()> {
    world.cut_power(HOSTS[0])?;
    // A virtual host's network namespace outlives its power, unlike a real host's addresses.
    let namespace = format!("--net={}", world.network.file(HOSTS[0]).display());
    let remove = [namespace.as_str(), "ip", "-4", "address", "flush", "to", VIRTUAL_IP];
    ensure!(Command::new("nsenter").args(remove).status()?.success(), "cannot remove the address");
    world.restore_power(HOSTS[0])?;
    world.cluster.wait_for_agents(&HOSTS, TIMEOUT)?;
    wait_for_component(world, HOSTS[0], "failed")?;
    run(world, "start")?;
    wait_for_holders(world, &[HOSTS[0]])
}

fn fail_over_from_isolated_primary(world: &mut VirtualHostTestEnvironment) -> Result<()> {
    wait_for_standby(world, 1)?;
    run(world, "synchronous")?;
    apply(world, &(example() + AUTOMATIC))?;
    wait_for_component(world, HOSTS[0], "healthy")?;
    world.network.unplug(HOSTS[0])?;
    wait_for_primary(world, "a2")?;
    wait_for_holders(world, &[HOSTS[1]])?;
    world.network.heal()?;
    wait_for_component(world, HOSTS[0], "stopped")?;
    apply(world, &example())?;
    world.run_cli(&[
        "run",
        "orders",
        "rejoin",
        "-i",
        "member=a1",
        "--accept-data-loss=orders",
        "--yes",
        "-r",
        "a test",
    ])?;
    wait_for_holders(world, &[HOSTS[1]])
}

fn fail_over_from_frozen_agent(world: &VirtualHostTestEnvironment) -> Result<()> {
    let signal = |name: &str| world.run_on_host(HOSTS[1], &["systemctl", "kill", "--kill-who=main", "-s", name, AGENT]);
    wait_for_standby(world, 0)?;
    signal("STOP")?;
    poll_until(TIMEOUT, "unreachable agent", || {
        let hosts = world.cluster.json(&["hosts"])?;
        let mut views = hosts.as_array().into_iter().flatten();
        ensure!(views.any(|view| view["name"] == HOSTS[1] && view["reached_by"] == json!([])), "{hosts}");
        Ok(())
    })?;
    let output = run_to_failure(world, "failover")?;
    ensure!(output.contains("BTN-0545"), "{output}");
    wait_for_holders(world, &[HOSTS[1]])?;
    signal("CONT")?;
    wait_for_holders(world, &[])?;
    let status = world.cluster.json(&["status", "orders"])?;
    let halted = status["open_run"]["id"].as_str().context("the run is not open")?;
    world.run_cli(&["retry", halted, "--reason", "a test"])?;
    wait_for_holders(world, &[HOSTS[0]])
}

mod release {
    use super::*;

    #[test]
    fn only_the_primary_has_the_address_after_each_failure() {
        let Some(world) = VirtualHostTestEnvironment::build(&[]) else { return };
        world.run_scenario(|world| {
            install_databases(world)?;
            world.cluster.wait_for_agents(&HOSTS, TIMEOUT)?;
            assign_for_first_time(world)?;
            println!("start assigned the address");
            roll_back_switchover(world)?;
            println!("a rollback restored it");
            reboot_primary(world)?;
            println!("start assigned it after a reboot");
            fail_over_from_isolated_primary(world)?;
            println!("an isolated primary dropped it");
            fail_over_from_frozen_agent(world)
        });
    }
}
