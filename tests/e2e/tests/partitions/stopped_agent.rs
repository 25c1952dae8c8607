//! Tests a primary whose agent is paused for longer than its lease, and then resumes.
//!
//! Baton guarantees that the resumed agent executes no stale task, and that the standby starts only after the lease has
//! expired. The old primary's service stops in time only if its host has a running agent or a watchdog.
//!
//! With a paused agent and no watchdog, the host does not notice the expiry and the service keeps running. Baton cannot
//! prevent split brain in that case, unless the service itself rejects an old epoch.

use std::time::Duration;

use anyhow::ensure;
use baton_lab::namespaces::{NamespaceLabOptions, world::until};
use rustix::process::Signal;

use crate::{UnwrapWithErrorChain, build_namespace_lab, long_sessions, was_ordered};

#[test]
fn watchdog_resets_host_with_hung_agent_before_standby_starts() {
    let mut world = build_namespace_lab(&NamespaceLabOptions { watchdogs: true, ..NamespaceLabOptions::default() });
    let epoch = world.until_active("h1").or_panic();
    world.until_served("h1", epoch, Duration::from_secs(3)).or_panic();
    assert_eq!(world.watchdogs["h1"].resets(), 0, "a healthy host is not reset");
    assert!(world.cluster.signal_agent("h1", Signal::STOP));
    let new_epoch = world.until_taken_over("h2", epoch).or_panic();
    assert_eq!((new_epoch, world.watchdogs["h1"].resets()), (epoch + 1, 1));
    let gap = world.check_invariants().or_panic().smallest_gap();
    world.cluster.start_agent(&world.registry, "h1").or_panic();
    world.until_settled().or_panic();
    world.until_served("h2", new_epoch, Duration::from_secs(3)).or_panic();
    world.check_invariants().or_panic();
    println!("gap {gap:?}");
}

mod long {
    use super::*;

    mod release {
        use super::*;

        #[test]
        fn resumed_agent_ignores_stale_task_after_failover() {
            let world = build_namespace_lab(&long_sessions("3s"));
            let epoch = world.until_active("h1").or_panic();
            // Automatic failover is suppressed for a grace period after each run. A run has just started the service, so wait
            // for that period to end.
            world.until_served("h1", epoch, Duration::from_secs(2)).or_panic();
            // Kill the service and let the agent report it. Then pause the agent, so that the failover's first task stays
            // queued in the agent's connection.
            assert!(world.kill_component("h1"));
            until("the component is reported as failed", || {
                let status = world.status()?;
                let components = status["components"].as_array().into_iter().flatten();
                let mut here = components.filter(|component| component["host"] == "h1");
                ensure!(here.all(|component| component["health"] == "failed"), "{status}");
                Ok(())
            })
            .or_panic();
            assert!(world.cluster.signal_agent("h1", Signal::STOP));
            let new_epoch = world.until_taken_over("h2", epoch).or_panic();
            assert_eq!(new_epoch, epoch + 1);
            assert!(was_ordered(&world, "svc-2/1@h1#1"), "the order was never sent, so the test proves nothing");
            assert!(world.cluster.signal_agent("h1", Signal::CONT));
            world.until_settled().or_panic();
            world.until_served("h2", new_epoch, Duration::from_secs(4)).or_panic();
            let farewells = std::fs::read_to_string(world.component_dir("h1").join("farewells")).unwrap_or_default();
            assert_eq!(farewells, "", "the stale order was executed");
            let verdict = world.check_invariants().or_panic();
            assert_eq!(verdict.run_periods.len(), 2, "{verdict:?}");
        }
    }
}
