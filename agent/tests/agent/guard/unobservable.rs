//! Tests fencing when the agent cannot check whether a component is running. The agent stops such a component anyway. A
//! component that is not installed is not reported as running.

use std::time::Instant;

use baton_model::{
    assignment::{AssignedComponent, ComponentHealth, HostRole, StopAction},
    group::ComponentProbe,
    time::TimeSpan,
};
use baton_test_kit::poll::until;

use super::PROBE_INTERVAL;
use crate::{
    daemon::{DummyDaemon, assignment, lease},
    support::{AgentConnection, world::AgentTestEnv},
};

#[tokio::test]
async fn component_is_stopped_even_if_its_check_command_is_missing() {
    assert_stopped_despite_broken_check(|missing_path| serde_json::json!({ "argv": [missing_path] })).await;
}

#[tokio::test]
async fn component_is_stopped_even_if_its_check_needs_missing_secret() {
    // The policy allows the secret, but it does not exist.
    let secret = serde_json::json!({ "pieces": [{ "secret": "fdb" }] });
    assert_stopped_despite_broken_check(
        |_| serde_json::json!({ "argv": ["/bin/sh", "-c", "exit 1"], "environment": { "P": secret } }),
    )
    .await;
}

/// Asserts that the agent stops a component even if the stop action's `unless` check cannot run. The `unless` closure
/// receives the path of a missing program, and builds a check that uses it.
async fn assert_stopped_despite_broken_check(unless: impl Fn(&str) -> serde_json::Value) {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let missing_path = env.allow_program("nowhere");
    let (_coordinator, mut peer) = env.connect().await;
    let stop = Some(kill_unless(daemon.start(), unless(&missing_path)));
    let watched = AssignedComponent { stop, ..daemon.watched(PROBE_INTERVAL) };
    peer.assign((1, 10), &[assignment(HostRole::Standby, 10, None, vec![watched])]).await;
    peer.until_stopped(&daemon).await;
    peer.until("the host to be fenced", async |peer| peer.is_fenced()).await;
    assert!(peer.interventions.iter().all(|intervention| !intervention.failed), "{:?}", peer.interventions);
    // The host must keep being reported as fenced, although the stop action's `unless` check can never run.
    peer.during(2, |peer| assert!(peer.is_fenced(), "{:?}", peer.health_reports)).await;
}

/// The test's stop command sends a signal and returns immediately, as many real stop commands do.
#[tokio::test]
async fn supervisor_waits_briefly_for_component_to_exit() {
    for has_working_check in [false, true] {
        let peer = stop_slow_component(0.05, has_working_check, |pid| format!("kill {pid}")).await;
        assert!(peer.interventions.iter().all(|intervention| !intervention.failed), "{:?}", peer.interventions);
    }
}

/// The test's stop command fails on its second run because there is nothing left to stop, as many real stop commands
/// do.
#[tokio::test]
async fn component_that_exits_slowly_is_eventually_reported_as_stopped() {
    let peer = stop_slow_component(2.5, false, |pid| format!("mkdir $0 && kill {pid}")).await;
    assert!(
        peer.interventions.iter().any(|intervention| intervention.failed),
        "a failure was reported in the meantime: {:?}",
        peer.interventions
    );
}

/// Stops a component that exits slowly. Returns the session once the host is fenced.
async fn stop_slow_component(seconds: f32, has_working_check: bool, stop: impl Fn(u32) -> String) -> AgentConnection {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::slow(&mut env, "worker", seconds);
    let missing_path = env.allow_program("nowhere");
    let once = env.path_string("once");
    let (_coordinator, mut peer) = env.connect().await;
    let pid = daemon.start();
    until("its signal handlers", || daemon.is_up()).await;
    let mut stop = unless_missing(&missing_path, &["/bin/sh", "-c", &stop(pid), &once]);
    if has_working_check {
        stop.params["unless"] = serde_json::json!({ "argv": ["/bin/sh", "-c", format!("! kill -0 {pid}")] });
    }
    let watched = AssignedComponent { stop: Some(stop), ..daemon.watched(PROBE_INTERVAL) };
    peer.assign((1, 10), &[assignment(HostRole::Standby, 10, None, vec![watched])]).await;
    // Also wait for the process to exit. Until then, the stop action's `unless` check would report the component as
    // running.
    peer.until("the host to be fenced", async |peer| !daemon.is_running() && peer.is_fenced()).await;
    peer
}

/// A failed health probe does not prove that a component has stopped. If the component was seen running after its last
/// stop, the stop action must succeed again.
#[tokio::test]
async fn stop_is_not_confirmed_while_probe_still_sees_component_running() {
    let mut env = AgentTestEnv::new();
    let missing_path = env.allow_program("nowhere");
    let (once, up) = (env.path_string("once"), env.path_string("up"));
    std::fs::write(&up, "").expect("written");
    let (_coordinator, mut peer) = env.connect().await;
    // This stop command leaves the component running, and succeeds only on its first run.
    let stop = unless_missing(&missing_path, &["/bin/sh", "-c", "mkdir $0", &once]);
    let watched = component_with_command_probe(&["/bin/sh", "-c", "test -e $0", &up], stop);
    peer.assign((1, 10), &[assignment(HostRole::Standby, 10, None, vec![watched])]).await;
    let fails = |peer: &AgentConnection| {
        peer.interventions.iter().any(|intervention| {
            intervention.failed && intervention.what.contains("does not confirm that it has exited")
        })
    };
    peer.until("the failed stop report", async |peer| fails(peer)).await;
    std::fs::remove_file(&up).expect("removed");
    peer.during(2, |peer| assert!(!peer.is_fenced(), "{:?}", peer.health_reports)).await;
    std::fs::remove_dir(&once).expect("removed");
    peer.until("the host to be fenced", async |peer| peer.is_fenced()).await;
}

#[tokio::test]
async fn component_is_stopped_again_on_second_lease_expiry() {
    assert_stopped_on_each_expiry(false).await;
}

#[tokio::test]
async fn hung_probe_does_not_block_next_stop() {
    assert_stopped_on_each_expiry(true).await;
}

/// Lets the lease expire twice, with a renewal in between, and asserts that the agent stops the component both times.
///
/// If `hangs_after_stop` is set, the health probe starts hanging right after the first stop. Otherwise the probe first
/// reports the component as stopped, and starts hanging later.
async fn assert_stopped_on_each_expiry(hangs_after_stop: bool) {
    let mut env = AgentTestEnv::new();
    let missing_path = env.allow_program("nowhere");
    let (hangs, stops) = (env.path_string("hangs"), env.path_string("stops"));
    let (_coordinator, mut peer) = env.connect().await;
    let probe = ["/bin/sh", "-c", "[ ! -e $0 ] || exec /usr/bin/tail -f /dev/null; exit 1", &hangs];
    let script = if hangs_after_stop { ": > $1; echo stopped >> $0" } else { "echo stopped >> $0" };
    let stop = unless_missing(&missing_path, &["/bin/sh", "-c", script, &stops, &hangs]);
    let watched =
        AssignedComponent { timeout: TimeSpan::from_secs(3600), ..component_with_command_probe(&probe, stop) };
    let primary = assignment(HostRole::Primary, 10, lease(3_000), vec![watched]);
    let is_expired =
        |peer: &AgentConnection| peer.lease_reports.iter().all(|lease_report| lease_report.lease_left.0 == 0);
    peer.grant_lease(&primary).await;
    let before = env.line_count("stops");
    peer.renewals.clear();
    peer.until("its stop", async |peer| is_expired(peer) && env.line_count("stops") > before).await;
    if !hangs_after_stop {
        peer.until_health(ComponentHealth::Stopped).await;
        std::fs::write(&hangs, "").expect("written");
    }
    // Renew the lease, then let it expire again. The hung probe cannot tell whether the component was restarted in
    // between, so the agent must stop it again.
    peer.renew(1, &[primary]);
    peer.until("the lease again", async |peer| peer.has_lease()).await;
    let stopped = env.line_count("stops");
    peer.renewals.clear();
    peer.until("its stop again", async |_| env.line_count("stops") > stopped).await;
}

#[tokio::test]
async fn component_stop_is_reported_despite_concurrent_lease_renewal() {
    let watched = |daemon: &DummyDaemon, stop| AssignedComponent { stop: Some(stop), ..daemon.watched(PROBE_INTERVAL) };
    assert_stop_reported_after_renewal(ComponentHealth::Healthy, watched).await;
}

#[tokio::test]
async fn stopping_unhealthy_component_is_reported_despite_concurrent_lease_renewal() {
    assert_stop_reported_after_renewal(ComponentHealth::Failed, |_, stop| {
        component_with_command_probe(&["/bin/sh", "-c", "exit 1"], stop)
    })
    .await;
}

/// Asserts that the agent reports a component stop even if the lease is renewed while the stop is in progress.
/// Operators need this report, because nothing restarts the component automatically.
async fn assert_stop_reported_after_renewal(
    health: ComponentHealth,
    watched: impl Fn(&DummyDaemon, StopAction) -> AssignedComponent,
) {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let missing_path = env.allow_program("nowhere");
    let (stops, ends) = (env.path_string("stops"), env.path_string("ends"));
    let (_coordinator, mut peer) = env.connect().await;
    let script = format!("kill -9 {}; echo stopped >> $0; until test -e $1; do sleep 0.05; done", daemon.start());
    let stop = unless_missing(&missing_path, &["/bin/sh", "-c", &script, &stops, &ends]);
    let primary = assignment(HostRole::Primary, 10, lease(3_000), vec![watched(&daemon, stop)]);
    peer.renew(1, std::slice::from_ref(&primary));
    peer.assign((1, 10), std::slice::from_ref(&primary)).await;
    peer.until_health(health).await;
    peer.renewals.clear();
    peer.until("its stop", async |_| env.line_count("stops") > 0).await;
    peer.renew(1, &[primary]);
    peer.until("the lease again", async |peer| peer.has_lease()).await;
    std::fs::write(&ends, "").expect("written");
    peer.until("the intervention", async |peer| !peer.interventions.is_empty()).await;
    assert!(peer.interventions[0].what.starts_with("stopped worker: the lease of g"), "{:?}", peer.interventions);
}

#[tokio::test]
async fn stopped_component_is_polled_at_normal_interval() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let checks_file = env.path_string("looks");
    let (_coordinator, mut peer) = env.connect().await;
    let pid = daemon.start();
    let check_script = format!("echo looked >> $0; ! kill -0 {pid}");
    let unless = serde_json::json!({ "argv": ["/bin/sh", "-c", check_script, checks_file] });
    let watched = AssignedComponent { stop: Some(kill_unless(pid, unless)), ..daemon.watched(PROBE_INTERVAL) };
    let primary = assignment(HostRole::Primary, 10, lease(3_000), vec![watched]);
    // Start with this host as primary, with a valid lease and a running component.
    peer.renew(1, std::slice::from_ref(&primary));
    peer.assign((1, 10), &[primary]).await;
    peer.until_health(ComponentHealth::Healthy).await;
    peer.renewals.clear();
    peer.until_stopped(&daemon).await;
    peer.until_health(ComponentHealth::Stopped).await;
    let (started, before) = (Instant::now(), env.line_count("looks"));
    peer.during(2, |_| {}).await;
    let due = started.elapsed().as_millis() as u64 / PROBE_INTERVAL.0;
    let check_script = (env.line_count("looks") - before) as u64;
    assert!(check_script > 0 && check_script <= due + 3, "{check_script} checks ran, expected about {due}");
}

#[tokio::test]
async fn hung_probe_does_not_delay_stop_after_lease_expiry() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let missing_path = env.allow_program("nowhere");
    let (coordinator, mut peer) = env.connect().await;
    let pid = daemon.start();
    // The probe hangs for as long as the component is running.
    let asked = env.path_string("asked");
    let hangs = format!("echo asked >> {asked}; exec /usr/bin/tail --pid={pid} -f /dev/null");
    let hangs = serde_json::json!({ "argv": ["/bin/sh", "-c", hangs] });
    let watched = AssignedComponent {
        probe: Ok(ComponentProbe::Command(serde_json::from_value(hangs).expect("a command"))),
        timeout: TimeSpan::from_secs(3600),
        stop: Some(kill_unless(pid, serde_json::json!({ "argv": [missing_path] }))),
        ..daemon.watched(PROBE_INTERVAL)
    };
    let primary = assignment(HostRole::Primary, 10, lease(3_000), vec![watched]);
    peer.renew(1, std::slice::from_ref(&primary));
    peer.assign((1, 10), &[primary]).await;
    peer.until("the lease, and a probe", async |peer| env.line_count("asked") > 0 && peer.has_lease()).await;
    assert!(daemon.is_running());
    drop(peer);
    drop(coordinator);
    until("the component to stop", || !daemon.is_running()).await;
    assert!(env.line_count("asked") > 1, "the probe ran again after the lease expired");
}

/// A component with a command as its probe.
fn component_with_command_probe(probe: &[&str], stop: StopAction) -> AssignedComponent {
    let probe = serde_json::json!({ "argv": probe });
    AssignedComponent {
        component: "worker".parse().expect("a name"),
        probe: Ok(ComponentProbe::Command(serde_json::from_value(probe).expect("a command"))),
        every: PROBE_INTERVAL,
        timeout: TimeSpan::from_secs(20),
        checks: 3,
        exclusive: true,
        stop: Some(stop),
    }
}

/// Builds a stop action whose `unless` command does not exist.
fn unless_missing(missing_path: &str, argv: &[&str]) -> StopAction {
    StopAction {
        action: "exec.run".into(),
        params: serde_json::json!({ "argv": argv, "unless": { "argv": [missing_path] } }),
    }
}

fn kill_unless(pid: u32, unless: serde_json::Value) -> StopAction {
    let params = serde_json::json!({ "argv": ["/bin/sh", "-c", format!("kill -9 {pid}")], "unless": unless });
    StopAction { action: "exec.run".into(), params }
}

/// The host does not have the component's systemd unit, as if the product were not installed.
#[tokio::test]
async fn uninstalled_component_is_not_reported_as_running() {
    let mut env = AgentTestEnv::new();
    env.policy += "services = ['baton-nowhere']\n";
    let (_coordinator, mut peer) = env.connect().await;
    let service = serde_json::json!({ "name": "baton-nowhere" });
    let watched = AssignedComponent {
        component: "worker".parse().expect("a name"),
        probe: Ok(ComponentProbe::Service(serde_json::from_value(service.clone()).expect("a selector"))),
        every: PROBE_INTERVAL,
        timeout: TimeSpan::from_secs(2),
        checks: 3,
        exclusive: true,
        stop: Some(StopAction { action: "service.stop".into(), params: service }),
    };
    peer.assign((1, 10), &[assignment(HostRole::Standby, 10, None, vec![watched])]).await;
    peer.until("a health report", async |peer| !peer.health_reports.is_empty()).await;
    let unknown =
        |peer: &AgentConnection| peer.health_reports.iter().all(|seen| seen.health == ComponentHealth::Unknown);
    peer.during(2, |peer| assert!(unknown(peer), "{:?}", peer.health_reports)).await;
    assert!(peer.interventions.is_empty(), "{:?}", peer.interventions);
}
