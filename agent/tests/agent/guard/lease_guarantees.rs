//! Tests the lease guarantee for an unreachable host: either its primary-only components stop in time, or its agent has
//! reported beforehand that it cannot stop them.

use std::{cell::RefCell, io::Write};

use baton_model::{
    assignment::{AssignedComponent, ComponentHealth, HostRole, StopAction},
    group::{ComponentProbe, Lease},
    time::TimeSpan,
};
use baton_test_kit::poll::until;
use serde_json::{Value, json};

use super::{PROBE_INTERVAL, start_primary};
use crate::{
    daemon::{DummyDaemon, assignment, lease},
    support::{
        AgentConnection,
        world::{AgentTestEnv, start_and_connect},
    },
};

fn is_fenced(peer: &AgentConnection) -> bool {
    peer.lease_reports.iter().any(|lease_report| lease_report.quiet)
}

fn shell(script: &str) -> Value {
    json!({ "argv": ["/bin/sh", "-c", script] })
}

/// Builds a component whose stop action runs `script`. The component counts as stopped if the `unless` script succeeds.
fn stopped_by(daemon: &DummyDaemon, script: &str, unless: &str) -> AssignedComponent {
    let mut params = shell(script);
    params["unless"] = shell(unless);
    AssignedComponent { stop: Some(StopAction { action: "exec.run".into(), params }), ..daemon.watched(PROBE_INTERVAL) }
}

#[tokio::test]
async fn component_is_killed_when_stop_times_out_after_lease_expiry() {
    let mut env = AgentTestEnv::new();
    let daemon = RefCell::new(DummyDaemon::new(&mut env, "worker"));
    let mut coordinator = env.coordinator("c1").await;
    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    let pid = daemon.borrow_mut().start();
    // The stop command never finishes, like one that waits for work to drain.
    let watched = stopped_by(&daemon.borrow(), "while :; do sleep 1; done", &format!("! kill -0 {pid}"));
    let probe = json!({ "program": env.path_string("worker") });
    let probe = Ok(ComponentProbe::Process(serde_json::from_value(probe).expect("a selector")));
    let lease = Some(Lease { lasts: TimeSpan(3_000), stop_within: TimeSpan(1_000) });
    let primary = assignment(HostRole::Primary, 10, lease, vec![AssignedComponent { probe, ..watched }]);
    peer.renew(1, std::slice::from_ref(&primary));
    peer.assign((1, 10), &[primary]).await;
    peer.until("the lease", async |peer| peer.lease_reports.iter().any(|lease_report| lease_report.lease_left.0 > 0))
        .await;
    peer.renewals.clear();
    peer.until("the component to stop", async |_| !daemon.borrow_mut().is_running()).await;
    peer.until("the intervention", async |peer| {
        peer.interventions.iter().any(|intervention| intervention.what.contains("by force"))
    })
    .await;
}

#[tokio::test]
async fn host_is_not_reported_fenced_while_probe_sees_component_running() {
    let mut env = AgentTestEnv::new();
    let daemon = RefCell::new(DummyDaemon::new(&mut env, "worker"));
    let stop = DummyDaemon::new(&mut env, "unit").watched(PROBE_INTERVAL).stop;
    let mut coordinator = env.coordinator("c1").await;
    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    // Simulate an operator who starts the server by hand. The configured stop action targets a different process, so it
    // cannot stop this one.
    daemon.borrow_mut().start();
    let watched = AssignedComponent { stop, ..daemon.borrow().watched(PROBE_INTERVAL) };
    peer.assign((1, 10), &[assignment(HostRole::Standby, 10, None, vec![watched])]).await;
    let intrudes = |peer: &AgentConnection| {
        let matches_text = |what: &str| what.contains("something else started it");
        peer.health_reports.iter().any(|seen| seen.health == ComponentHealth::Intruding && matches_text(&seen.what))
    };
    peer.until("the report of the running component", async |peer| {
        assert!(!is_fenced(peer), "{:?}", peer.health_reports);
        intrudes(peer)
    })
    .await;
    daemon.borrow_mut().kill();
    peer.until("the host to be fenced", async |peer| is_fenced(peer)).await;
}

#[tokio::test]
async fn copy_of_component_running_in_container_does_not_block_fencing() {
    if !rustix::process::geteuid().is_root() {
        assert!(std::env::var_os("CI").is_none(), "a container needs root");
        eprintln!("NOT TRIED: a container needs root");
        return;
    }
    let mut env = AgentTestEnv::new();
    let daemon = RefCell::new(DummyDaemon::new(&mut env, "worker"));
    let mut other = DummyDaemon::new(&mut env, "worker");
    let mut coordinator = env.coordinator("c1").await;
    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    other.start_contained();
    until("the container", || other.is_up()).await;
    daemon.borrow_mut().start();
    let program = json!({ "program": env.path_string("worker") });
    let watched = AssignedComponent {
        probe: Ok(ComponentProbe::Process(serde_json::from_value(program.clone()).expect("a selector"))),
        stop: Some(StopAction { action: "process.stop".into(), params: program }),
        ..daemon.borrow().watched(PROBE_INTERVAL)
    };
    let sees =
        |peer: &AgentConnection, health: ComponentHealth| peer.health_reports.iter().any(|seen| seen.health == health);
    peer.assign((1, 10), &[assignment(HostRole::Primary, 10, None, vec![watched.clone()])]).await;
    peer.until("a healthy report", async |peer| sees(peer, ComponentHealth::Healthy)).await;
    daemon.borrow_mut().kill();
    peer.until("a failure report", async |peer| sees(peer, ComponentHealth::Failed)).await;
    peer.assign((1, 11), &[assignment(HostRole::Standby, 11, None, vec![watched])]).await;
    peer.until("the host to be fenced", async |peer| is_fenced(peer)).await;
}

#[tokio::test]
async fn stop_denied_by_policy_is_reported_before_lease_expires() {
    let mut env = AgentTestEnv::new();
    let daemon = RefCell::new(DummyDaemon::new(&mut env, "worker"));
    let policy = std::mem::take(&mut env.policy);
    let mut coordinator = env.coordinator("c1").await;
    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    let primary = assignment(HostRole::Primary, 10, lease(60_000), vec![daemon.borrow().watched(PROBE_INTERVAL)]);
    peer.renew(1, std::slice::from_ref(&primary));
    peer.assign((1, 10), &[primary]).await;
    let leased = |peer: &AgentConnection| peer.lease_reports.iter().any(|lease_report| lease_report.lease_left.0 > 0);
    let reports_unable = |peer: &AgentConnection, what: &str| {
        peer.lease_reports
            .iter()
            .any(|lease_report| lease_report.unable.as_ref().is_some_and(|unable| unable.contains(what)))
    };
    peer.until("a refusal", async |peer| leased(peer) && reports_unable(peer, "BTN-0403")).await;
    std::fs::write(env.path("policy.toml"), policy).expect("written");
    env.signal(libc::SIGHUP);
    peer.until("the policy error to clear", async |peer| leased(peer) && !reports_unable(peer, "")).await;
}

#[tokio::test]
async fn missing_stop_command_is_reported_before_lease_expires() {
    let mut env = AgentTestEnv::new();
    let daemon = RefCell::new(DummyDaemon::new(&mut env, "worker"));
    let missing_path = env.path_string("nowhere");
    env.policy = env.policy.replace("programs = [", &format!("programs = ['{missing_path}', "));
    let mut coordinator = env.coordinator("c1").await;
    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    let params = json!({ "argv": [missing_path], "repeatable": true });
    let stop = Some(StopAction { action: "exec.run".into(), params });
    let watched = AssignedComponent { stop, ..daemon.borrow().watched(PROBE_INTERVAL) };
    let primary = assignment(HostRole::Primary, 10, lease(60_000), vec![watched]);
    peer.renew(1, std::slice::from_ref(&primary));
    peer.assign((1, 10), &[primary]).await;
    peer.until("the preflight failure", async |peer| {
        peer.lease_reports
            .iter()
            .any(|lease_report| lease_report.unable.as_ref().is_some_and(|unable| unable.contains("does not exist")))
    })
    .await;
}

#[tokio::test]
async fn host_removed_from_group_stays_fenced_across_restart() {
    let mut env = AgentTestEnv::new();
    let daemon = RefCell::new(DummyDaemon::new(&mut env, "worker"));
    let mut coordinator = env.coordinator("c1").await;
    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    let standby = assignment(HostRole::Standby, 10, lease(60_000), vec![daemon.borrow().watched(PROBE_INTERVAL)]);
    peer.assign((1, 10), &[standby]).await;
    peer.assigned(10).await;
    peer.assign((1, 11), &[]).await;
    peer.assigned(11).await;
    daemon.borrow_mut().start();
    peer.until("the component to stop", async |_| !daemon.borrow_mut().is_running()).await;
    env.kill();
    daemon.borrow_mut().start();
    let unresponsive = env.coordinator("c2").await;
    env.start(&[&unresponsive]);
    until("the component to stop after the restart", || !daemon.borrow_mut().is_running()).await;
}

#[tokio::test]
async fn agent_can_be_configured_to_leave_components_running_at_shutdown() {
    let mut env = AgentTestEnv::new();
    env.configuration = "on_stop = \"leave_running\"\n".to_owned();
    let daemon = RefCell::new(DummyDaemon::new(&mut env, "worker"));
    let mut coordinator = env.coordinator("c1").await;
    let mut peer = start_primary(&mut env, &mut coordinator, &daemon, 60_000).await;
    daemon.borrow_mut().start();
    peer.until("healthy", async |peer| peer.health_reports.iter().any(|seen| seen.health == ComponentHealth::Healthy))
        .await;
    env.signal(libc::SIGTERM);
    env.wait_for_exit().await;
    assert!(daemon.borrow_mut().is_running());
}

#[tokio::test]
async fn component_started_on_standby_is_stopped_promptly_despite_long_probe_interval() {
    let mut env = AgentTestEnv::new();
    let daemon = RefCell::new(DummyDaemon::new(&mut env, "worker"));
    let mut coordinator = env.coordinator("c1").await;
    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    let watched = daemon.borrow().watched(TimeSpan::from_secs(3600));
    peer.assign((1, 10), &[assignment(HostRole::Standby, 10, None, vec![watched])]).await;
    peer.until("the host to be fenced", async |peer| is_fenced(peer)).await;
    daemon.borrow_mut().start();
    peer.until("the component to stop", async |_| !daemon.borrow_mut().is_running()).await;
}

/// Fencing must not depend on logging, because the failure that cuts off a host's network may also block the disk that
/// holds its log.
#[tokio::test]
async fn fencing_works_while_log_writes_block() {
    let mut env = AgentTestEnv::new();
    let daemon = RefCell::new(DummyDaemon::new(&mut env, "worker"));
    let log = env.path("pipe");
    let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
    rustix::fs::mknodat(rustix::fs::CWD, &log, rustix::fs::FileType::Fifo, mode, 0).expect("a pipe");
    let mut options = std::fs::OpenOptions::new();
    let options = std::os::unix::fs::OpenOptionsExt::custom_flags(options.read(true).write(true), libc::O_NONBLOCK);
    // Fill the pipe, which is never read.
    let mut pipe = options.open(&log).expect("both ends");
    while pipe.write_all(&[b'.'; 4096]).is_ok() {}
    env.configuration = format!("[log]\nfile = {log:?}\n");
    let mut coordinator = env.coordinator("c1").await;
    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    daemon.borrow_mut().start();
    let standby = assignment(HostRole::Standby, 10, None, vec![daemon.borrow().watched(PROBE_INTERVAL)]);
    peer.assign((1, 10), &[standby]).await;
    peer.until("the component to stop", async |_| !daemon.borrow_mut().is_running()).await;
}
