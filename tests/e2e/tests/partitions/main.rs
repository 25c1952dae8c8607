//! Network partition tests for a primary-only service with automatic failover. The service must never run on two hosts
//! at once. The tests check this against timestamps that the service and its clients record, using one shared clock.

use baton_lab::namespaces::{
    NamespaceLabOptions, NetworkNamespaceLab, group::GroupFailoverTimings, world::DEFAULT_TIMINGS,
};
use baton_system_tests::namespaces::{UnwrapWithErrorChain, build_namespace_lab};

mod health_endpoints;
mod primary_cut;
mod stopped_agent;

mod long {
    mod clocks;
    mod faults;
    mod in_flight_order;
    mod one_coordinator;
    mod one_way;
}

/// Builds the network namespace test environment with the settings that most tests need.
fn build_default_lab() -> NetworkNamespaceLab {
    build_namespace_lab(&NamespaceLabOptions::default())
}

/// Returns options with which coordinators take 7.5 s instead of 1.5 s to notice an unreachable host. Until then, the
/// leader keeps sending tasks to that host. `failover_delay` is how long a failure must last before it triggers a
/// failover.
fn long_sessions(failover_delay: &str) -> NamespaceLabOptions {
    let timings = GroupFailoverTimings {
        lease: "{ lasts: 15s, stop_within: 1s }".to_owned(),
        automatic: format!("for: {failover_delay}, grace: 1s, cooldown: 1s"),
        ..GroupFailoverTimings::default()
    };
    NamespaceLabOptions {
        pace: timings,
        times: Some(DEFAULT_TIMINGS.replace("heartbeat_ms = 300", "heartbeat_ms = 1500")),
        ..NamespaceLabOptions::default()
    }
}

/// Reads a number from an environment variable, with a default.
fn env_count(variable: &str, otherwise: usize) -> usize {
    std::env::var(variable).map_or(otherwise, |text| text.parse().expect("a number"))
}

/// Returns the other one of the two hosts.
fn other(host: &str) -> &'static str {
    if host == "h1" { "h2" } else { "h1" }
}

/// Returns the name of the group member that the host belongs to.
fn member(host: &str) -> &'static str {
    if host == "h1" { "a" } else { "b" }
}

/// Returns whether any coordinator's log shows that this task was dispatched to its agent.
fn was_ordered(world: &NetworkNamespaceLab, task: &str) -> bool {
    let log_text = format!("order dispatched task={task} ");
    let logs = (0..world.cluster.coordinator_count()).map(|number| world.cluster.coordinator_log(number));
    logs.into_iter().any(|log| std::fs::read_to_string(log).is_ok_and(|text| text.contains(&log_text)))
}
