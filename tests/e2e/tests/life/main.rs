//! Cluster lifecycle tests: coordinators are replaced, lost and restored while clients write, sites are connected by
//! WAN links, and the cluster runs for a long time.
//!
//! Nothing acknowledged to operators or clients may be lost. These tests are part of `tests/long`, because each takes
//! minutes.

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::ensure;
use baton_lab::{
    cluster::BatonBinaries,
    namespaces::{
        NamespaceLabOptions, NetworkNamespaceLab,
        component::now_ns,
        group::{GROUP, GroupFailoverTimings},
        network::{HOSTS, address},
        world::until,
    },
};
use baton_system_tests::namespaces::{UnwrapWithErrorChain, build_namespace_lab};
use serde_json::Value;

mod long {
    mod backup;
    mod endurance;
    mod lost_majority;
    mod replaced;
    mod wan;
}

/// The test service counts as stopped once it has written nothing for this long. A shorter silence could be just a
/// stall on a busy machine.
const STOPPED_AFTER: Duration = Duration::from_secs(1);

/// The host that currently runs the primary-only service, and the epoch in which it was started.
#[derive(Debug, Clone, Copy)]
struct ActivePrimary {
    host: &'static str,
    epoch: u64,
}

/// Builds the test environment with a lease that is long enough to survive a leader change on a busy machine.
fn build_lab() -> (NetworkNamespaceLab, ActivePrimary) {
    let timings =
        GroupFailoverTimings { lease: "{ lasts: 6s, stop_within: 1s }".to_owned(), ..GroupFailoverTimings::default() };
    let world = build_namespace_lab(&NamespaceLabOptions { pace: timings, ..NamespaceLabOptions::default() });
    let epoch = world.until_active("h1").or_panic();
    (world, ActivePrimary { host: "h1", epoch })
}

/// The name of the coordinator with this zero-based index.
fn name(coordinator: usize) -> String {
    format!("c{}", coordinator + 1)
}

/// Retries a `baton` command until it succeeds, and returns its output. Retries are needed because a new coordinator
/// takes a moment to announce itself, and agents need one heartbeat interval to notice dead coordinators.
fn retry_until_accepted(world: &NetworkNamespaceLab, args: &[&str]) -> String {
    let all = [args, &["--reason", "a test"]].concat();
    until(&args.join(" "), || {
        let output = world.cluster.baton(&all)?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    })
    // Include the diagnostics, because a halted run is the usual reason for a refusal.
    .map_err(|error| error.context(world.diagnostics()))
    .or_panic()
}

/// Defines an unused group as a marker. Tests later check that it still exists, to see whether the write survived a
/// recovery.
fn define(world: &NetworkNamespaceLab, group: &str) {
    let hosts = HOSTS.map(|host| format!("  {host}: {{ address: {} }}\n", address(host))).concat();
    let members = "  a: { hosts: { service: h1 } }\n  b: { hosts: { service: h2 } }\n";
    let path = world.cluster.directory().join(format!("{group}.yaml"));
    fs::write(&path, format!("group: {group}\nprimary: a\nmembers:\n{members}hosts:\n{hosts}")).expect("written");
    retry_until_accepted(world, &["apply", &path.display().to_string()]);
}

/// The sorted names of all defined groups.
fn groups(world: &NetworkNamespaceLab) -> Vec<String> {
    let status = world.cluster.json(&["status"]).or_panic();
    let names = status["groups"].as_array().into_iter().flatten().filter_map(|group| group["name"].as_str());
    let mut names: Vec<String> = names.map(str::to_owned).collect();
    names.sort();
    names
}

/// Returns the names of the coordinators that are Raft voters.
fn voters(world: &NetworkNamespaceLab) -> Vec<String> {
    let view = world.cluster.json(&["cluster", "members"]).or_panic();
    let members = view["members"].as_array().into_iter().flatten();
    let voters = members.filter(|member| member["spare"] != true && member["apart"] == Value::Null);
    voters.filter_map(|member| member["name"].as_str().map(str::to_owned)).collect()
}

/// Cuts the primary's host off from the coordinators, and calls `during_failover` while Baton fails over. Then heals
/// the network and returns the new primary.
fn fail_over_by_partition(
    world: &mut NetworkNamespaceLab,
    before: ActivePrimary,
    during_failover: impl FnOnce(&mut NetworkNamespaceLab),
) -> ActivePrimary {
    // Re-enable automatic failover, which is disabled after each automatic failover. Retry until Baton reports nothing
    // that would prevent a failover. Any such obstacle would remain after the partition.
    until("automatic failover can act", || {
        let armed = world.cluster.json(&["auto", "rearm", GROUP, "--reason", "the next one"])?;
        ensure!(armed["cannot_act"].is_null(), "{armed}");
        Ok(())
    })
    .or_panic();
    let next = if before.host == "h1" { "h2" } else { "h1" };
    for coordinator in world.cluster.running_coordinators() {
        world.network.cut(before.host, &name(coordinator)).or_panic();
    }
    during_failover(world);
    let epoch = world.until_taken_over(next, before.epoch).or_panic();
    assert_eq!(epoch, before.epoch + 1, "exactly one failover");
    world.until_served(next, epoch, Duration::from_secs(2)).or_panic();
    world.network.heal().or_panic();
    world.until_settled().or_panic();
    ActivePrimary { host: next, epoch }
}

/// Waits until the component has stopped because its lease is no longer renewed.
fn wait_until_component_stops(world: &NetworkNamespaceLab) {
    until("no component is active", || {
        // Take the current time before reading the component's write records, because reading them takes a while.
        let now = now_ns();
        let last_ns = world.active_periods().iter().map(|one| one.last_ns).max().unwrap_or(0);
        let idle = Duration::from_nanos(now.saturating_sub(last_ns));
        ensure!(idle > STOPPED_AFTER, "last write was only {idle:?} ago");
        Ok(())
    })
    .or_panic();
}

/// Performs the operator's steps after disaster recovery: confirms each group's primary, and starts the stopped
/// component.
fn resume_after_recovery(world: &NetworkNamespaceLab) -> ActivePrimary {
    for group in groups(world) {
        retry_until_accepted(world, &["cluster", "confirm-primary", &group, "a"]);
    }
    retry_until_accepted(world, &["run", GROUP, "start", "--yes"]);
    ActivePrimary { host: "h1", epoch: world.until_active("h1").or_panic() }
}

/// Restarts these coordinators with empty disks and adds them to the cluster, so that it has three voters again. Their
/// old data directories are kept as `data-before`.
fn rejoin_with_empty_disks(world: &mut NetworkNamespaceLab, coordinators: [usize; 2]) {
    for coordinator in coordinators {
        world.cluster.kill_coordinator(coordinator);
        move_data_aside(&world.cluster.coordinator_directory(coordinator));
        world.cluster.start_coordinator(&world.registry, coordinator).or_panic();
    }
    let [one, other] = coordinators.map(name);
    retry_until_accepted(world, &["cluster", "add", &one, &other, "--yes"]);
    assert_eq!(voters(world), ["c1", "c2", "c3"]);
}

fn move_data_aside(directory: &Path) {
    fs::rename(directory.join("data"), directory.join("data-before")).expect("renamed");
}

/// Returns how many tasks these coordinators have sent to agents, according to their logs.
fn count_orders(world: &NetworkNamespaceLab, coordinators: [usize; 2]) -> usize {
    let logs = coordinators.map(|coordinator| fs::read_to_string(world.cluster.coordinator_log(coordinator)));
    logs.into_iter().map(|log| log.expect("a log").matches("order dispatched task=").count()).sum()
}

/// Runs `baton-coordinator` in the given coordinator's network namespace, and returns its output. Outside that
/// namespace, the peers' addresses would belong to unrelated hosts.
fn run_coordinator_binary(world: &NetworkNamespaceLab, coordinator: usize, arguments: &[&str]) -> String {
    let program = BatonBinaries::locate().expect("the programs are built").coordinator;
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", world.network.file(&name(coordinator)).display())).arg("--").arg(program);
    let output = command.args(arguments).output().expect("run baton-coordinator");
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}
