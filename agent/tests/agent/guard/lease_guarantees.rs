//! Tests the lease guarantee for an unreachable host: either its primary-only components stop in time, or its agent has
//! reported beforehand that it cannot stop them.

use baton_model::{
    assignment::{AssignedComponent, ComponentHealth, HostRole, StopAction},
    group::{ComponentProbe, Lease},
    time::TimeSpan,
};
use baton_test_kit::poll::until;
use serde_json::json;

use super::{PROBE_INTERVAL, start_primary};
use crate::{
    daemon::{DummyDaemon, assignment, lease},
    support::{AgentConnection, shell_unless, world::AgentTestEnv},
};

/// Builds a component whose stop action runs `script`. The component counts as stopped if the `unless` script succeeds.
fn stopped_by(daemon: &DummyDaemon, script: &str, unless: &str) -> AssignedComponent {
    let params = shell_unless(script, unless);
    AssignedComponent { stop: Some(StopAction { action: "exec.run".into(), params }), ..daemon.watched(PROBE_INTERVAL) }
}

#[tokio::test]
async fn component_is_killed_when_stop_times_out_after_lease_expiry() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, mut peer) = env.connect().await;
    let pid = daemon.start();
    // The stop command never finishes, like one that waits for work to drain.
    let watched = stopped_by(&daemon, "while :; do sleep 1; done", &format!("! kill -0 {pid}"));
    let probe = json!({ "program": env.path_string("worker") });
    let probe = Ok(ComponentProbe::Process(serde_json::from_value(probe).expect("a selector")));
    let lease = Some(Lease { lasts: TimeSpan(3_000), stop_within: TimeSpan(1_000) });
    let primary = assignment(HostRole::Primary, 10, lease, vec![AssignedComponent { probe, ..watched }]);
    peer.grant_lease(&primary).await;
    peer.renewals.clear();
    peer.until_stopped(&daemon).await;
    peer.until("the intervention", async |peer| {
        peer.interventions.iter().any(|intervention| intervention.what.contains("by force"))
    })
    .await;
}

#[tokio::test]
async fn host_is_not_reported_fenced_while_probe_sees_component_running() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let stop = DummyDaemon::new(&mut env, "unit").watched(PROBE_INTERVAL).stop;
    let (_coordinator, mut peer) = env.connect().await;
    // Simulate an operator who starts the server by hand. The configured stop action targets a different process, so it
    // cannot stop this one.
    daemon.start();
    let watched = AssignedComponent { stop, ..daemon.watched(PROBE_INTERVAL) };
    peer.assign((1, 10), &[assignment(HostRole::Standby, 10, None, vec![watched])]).await;
    let intrudes = |peer: &AgentConnection| {
        let matches_text = |what: &str| what.contains("something else started it");
        peer.health_reports.iter().any(|seen| seen.health == ComponentHealth::Intruding && matches_text(&seen.what))
    };
    peer.until("the report of the running component", async |peer| {
        assert!(!peer.is_fenced(), "{:?}", peer.health_reports);
        intrudes(peer)
    })
    .await;
    daemon.kill();
    peer.until("the host to be fenced", async |peer| peer.is_fenced()).await;
}

#[tokio::test]
async fn copy_of_component_running_in_container_does_not_block_fencing() {
    if !rustix::process::geteuid().is_root() {
        assert!(std::env::var_os("CI").is_none(), "a container needs root");
        eprintln!("NOT TRIED: a container needs root");
        return;
    }
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let other = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, mut peer) = env.connect().await;
    other.start_contained();
    until("the container", || other.is_up()).await;
    daemon.start();
    let program = json!({ "program": env.path_string("worker") });
    let watched = AssignedComponent {
        probe: Ok(ComponentProbe::Process(serde_json::from_value(program.clone()).expect("a selector"))),
        stop: Some(StopAction { action: "process.stop".into(), params: program }),
        ..daemon.watched(PROBE_INTERVAL)
    };
    peer.assign((1, 10), &[assignment(HostRole::Primary, 10, None, vec![watched.clone()])]).await;
    peer.until_health(ComponentHealth::Healthy).await;
    daemon.kill();
    peer.until_health(ComponentHealth::Failed).await;
    peer.assign((1, 11), &[assignment(HostRole::Standby, 11, None, vec![watched])]).await;
    peer.until("the host to be fenced", async |peer| peer.is_fenced()).await;
}

fn reports_unable(peer: &AgentConnection, text: &str) -> bool {
    peer.lease_reports.iter().any(|report| report.unable.as_ref().is_some_and(|unable| unable.contains(text)))
}

#[tokio::test]
async fn stop_denied_by_policy_is_reported_before_lease_expires() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let policy = std::mem::take(&mut env.policy);
    let (_coordinator, mut peer) = env.connect().await;
    let primary = assignment(HostRole::Primary, 10, lease(60_000), vec![daemon.watched(PROBE_INTERVAL)]);
    peer.renew(1, std::slice::from_ref(&primary));
    peer.assign((1, 10), &[primary]).await;

    peer.until("a refusal", async |peer| peer.has_lease() && reports_unable(peer, "BTN-0403")).await;
    std::fs::write(env.path("policy.toml"), policy).expect("written");
    env.signal(libc::SIGHUP);
    peer.until("the policy error to clear", async |peer| peer.has_lease() && !reports_unable(peer, "")).await;
}

#[tokio::test]
async fn missing_stop_command_is_reported_before_lease_expires() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let missing_path = env.allow_program("nowhere");
    let (_coordinator, mut peer) = env.connect().await;
    let params = json!({ "argv": [missing_path], "repeatable": true });
    let stop = Some(StopAction { action: "exec.run".into(), params });
    let watched = AssignedComponent { stop, ..daemon.watched(PROBE_INTERVAL) };
    let primary = assignment(HostRole::Primary, 10, lease(60_000), vec![watched]);
    peer.renew(1, std::slice::from_ref(&primary));
    peer.assign((1, 10), &[primary]).await;
    peer.until("the preflight failure", async |peer| reports_unable(peer, "does not exist")).await;
}

#[tokio::test]
async fn host_removed_from_group_stays_fenced_across_restart() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, mut peer) = env.connect().await;
    let standby = assignment(HostRole::Standby, 10, lease(60_000), vec![daemon.watched(PROBE_INTERVAL)]);
    peer.assign_and_wait(standby).await;
    peer.assign((1, 11), &[]).await;
    peer.assigned(11).await;
    daemon.start();
    peer.until_stopped(&daemon).await;
    env.kill();
    daemon.start();
    let unresponsive = env.coordinator("c2").await;
    env.start(&[&unresponsive]);
    until("the component to stop after the restart", || !daemon.is_running()).await;
}

#[tokio::test]
async fn agent_can_be_configured_to_leave_components_running_at_shutdown() {
    let mut env = AgentTestEnv::new();
    env.configuration = "on_stop = \"leave_running\"\n".to_owned();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, mut peer) = start_primary(&mut env, &daemon, 60_000).await;
    daemon.start();
    peer.until_health(ComponentHealth::Healthy).await;
    env.signal(libc::SIGTERM);
    env.wait_for_exit().await;
    assert!(daemon.is_running());
}

#[tokio::test]
async fn component_started_on_standby_is_stopped_promptly_despite_long_probe_interval() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, mut peer) = env.connect().await;
    let watched = daemon.watched(TimeSpan::from_secs(3600));
    peer.assign((1, 10), &[assignment(HostRole::Standby, 10, None, vec![watched])]).await;
    peer.until("the host to be fenced", async |peer| peer.is_fenced()).await;
    daemon.start();
    peer.until_stopped(&daemon).await;
}
