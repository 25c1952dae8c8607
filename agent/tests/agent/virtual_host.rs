//! Tests against a real systemd: the agent detects a unit's failure without polling, and a unit that is still stopping
//! does not count as stopped.

mod conditions;
mod nginx;
mod units;
mod host;

use std::time::Duration;

use crate::daemon::assignment;
use crate::support::{AgentConnection, world::AgentTestEnv};
use baton_agent::probe::{HealthProbe, ProbeResult};
use baton_model::{
    assignment::{AssignedComponent, ComponentHealth, HostRole, StopAction},
    group::ComponentProbe,
    time::TimeSpan,
};
use host::{LONG, VirtualHost, eventually};
use serde_json::json;
use tokio::time::timeout;

const TARGET: (&str, &str) = ("trial.target", "[Unit]\nRequires=dbus.service\nAfter=dbus.service\nAllowIsolate=yes\n");

async fn wait_for_signal(probe: &mut HealthProbe, by: &str) {
    timeout(LONG, probe.changed()).await.unwrap_or_else(|_| panic!("no signal received for {by}"));
}

/// Polls until the probe reports a healthy service. Waiting for a D-Bus signal is not enough, because it may belong to
/// an earlier change.
async fn wait_until_healthy(probe: &mut HealthProbe, host: &VirtualHost) {
    let is_healthy = async || matches!(probe.check(&host.context()).await, ProbeResult::Healthy(_));
    eventually("the service is healthy", is_healthy).await;
}

/// Discards the D-Bus signals that earlier changes have queued for the probe. No more arrive until the probe runs
/// again.
async fn drain_signals(probe: &mut HealthProbe) {
    const SIGNALS_MAX: usize = 100;
    for _ in 0..SIGNALS_MAX {
        if timeout(Duration::from_millis(500), probe.changed()).await.is_err() {
            return;
        }
    }
    panic!("a lost bus connection was signalled {SIGNALS_MAX} times");
}

#[tokio::test]
async fn systemd_probe_still_detects_unit_failure_after_dbus_restart() {
    let units = [TARGET, ("moverd.service", "[Service]\nExecStart=/bin/sleep infinity\n")];
    let Some(host) = VirtualHost::boot(&units).await else { return };
    let probe_config = json!({ "service": { "name": "moverd", "manager": "systemd" } });
    let mut probe = HealthProbe::new(&serde_json::from_value(probe_config).expect("a probe")).expect("a valid probe");

    let stopped = timeout(LONG, async {
        loop {
            // The bus socket exists before the bus accepts requests.
            match probe.check(&host.context()).await {
                ProbeResult::Unknown(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                other => break other,
            }
        }
    });
    let stopped = stopped.await.expect("systemd never answers");
    assert_eq!(stopped, ProbeResult::Unhealthy("inactive (dead)".to_owned()), "it was never seen to run");

    host.systemctl(&["start", "moverd"]).await;
    wait_for_signal(&mut probe, "the start").await;
    assert_eq!(probe.check(&host.context()).await, ProbeResult::Healthy("active (running)".to_owned()));

    host.systemctl(&["kill", "-s", "KILL", "moverd"]).await;
    wait_for_signal(&mut probe, "the kill").await;
    let mut answer = probe.check(&host.context()).await;
    if matches!(answer, ProbeResult::Healthy(_)) {
        // The signal received above came from starting the unit, so wait for the next one, which comes from killing it.
        wait_for_signal(&mut probe, "the kill").await;
        answer = probe.check(&host.context()).await;
    }
    assert_eq!(answer, ProbeResult::Died("failed (signal)".to_owned()));
    assert_eq!(
        probe.check(&host.context()).await,
        ProbeResult::Unhealthy("failed (signal)".to_owned()),
        "reported only once"
    );

    host.systemctl(&["start", "moverd"]).await;
    wait_until_healthy(&mut probe, &host).await;
    host.systemctl(&["kill", "-s", "KILL", "dbus.service"]).await;
    wait_for_signal(&mut probe, "the end of the bus").await;
    drain_signals(&mut probe).await;
    wait_until_healthy(&mut probe, &host).await;

    host.systemctl(&["stop", "moverd"]).await;
    wait_for_signal(&mut probe, "an orderly stop").await;
    let last = timeout(LONG, async {
        loop {
            match probe.check(&host.context()).await {
                ProbeResult::Healthy(_) | ProbeResult::Transitioning(_) => {
                    wait_for_signal(&mut probe, "the stop").await
                }
                other => break other,
            }
        }
    });
    assert_eq!(last.await.expect("the unit stops before the timeout"), ProbeResult::Died("inactive (dead)".to_owned()));
}

/// A unit that stays in "deactivating" until a marker file is created.
const SLOW_STOP_UNIT: &str = r#"
[Service]
ExecStart=/bin/sleep infinity
ExecStop=/bin/sh -c ': > /run/stopping; until test -e /run/allowed; do sleep 0.05; done'
"#;

#[tokio::test]
async fn stopping_systemd_unit_is_reported_dead_only_after_it_exits() {
    let Some(host) = VirtualHost::boot(&[TARGET, ("moverd.service", SLOW_STOP_UNIT)]).await else { return };
    let probe_config = json!({ "service": { "name": "moverd", "manager": "systemd" } });
    let mut probe = HealthProbe::new(&serde_json::from_value(probe_config).expect("a probe")).expect("a valid probe");
    host.systemctl(&["start", "moverd"]).await;
    wait_until_healthy(&mut probe, &host).await;
    host.systemctl(&["stop", "--no-block", "moverd"]).await;
    wait_for_signal(&mut probe, "the stop").await;
    assert_eq!(probe.check(&host.context()).await, ProbeResult::Transitioning("deactivating (stop)".to_owned()));
    std::fs::write(host.path("/run/allowed"), "").expect("written");
    let ended = timeout(LONG, async {
        loop {
            match probe.check(&host.context()).await {
                ProbeResult::Transitioning(_) => wait_for_signal(&mut probe, "the end").await,
                other => break other,
            }
        }
    });
    assert_eq!(
        ended.await.expect("the unit stops before the timeout"),
        ProbeResult::Died("inactive (dead)".to_owned())
    );
}

/// In this test, the stop command returns while systemd is still stopping the unit. The command has no check for its
/// result, and is not safe to repeat. So only the health probe can tell when the unit has stopped.
#[tokio::test]
async fn host_is_not_reported_fenced_while_systemd_unit_is_stopping() {
    let Some(host) = VirtualHost::boot(&[TARGET, ("moverd.service", SLOW_STOP_UNIT)]).await else { return };
    let mut env = AgentTestEnv::new();
    env.policy = "programs = ['/bin/sh']\nservices = ['moverd']\n".to_owned();
    env.configuration = format!("bus = {:?}\n", host.address());
    let (_coordinator, mut peer) = env.connect().await;
    host.systemctl(&["start", "moverd"]).await;
    let service = json!({ "name": "moverd", "manager": "systemd" });
    let script = "echo stopped >> $0; stopping=$1; shift; \"$@\" && until test -e $stopping; do sleep 0.05; done";
    let (stops, stopping) = (env.path_string("stops"), host.path("/run/stopping").display().to_string());
    let stop = ["/bin/sh", "-c", script, &stops, &stopping].map(str::to_owned);
    let argv: Vec<String> = stop.into_iter().chain(host.command(&["stop", "--no-block", "moverd"])).collect();
    let watched = AssignedComponent {
        component: "moverd".parse().expect("a name"),
        probe: Ok(ComponentProbe::Service(serde_json::from_value(service).expect("a service"))),
        every: TimeSpan(200),
        timeout: TimeSpan::from_secs(10),
        checks: 3,
        exclusive: true,
        stop: Some(StopAction { action: "exec.run".into(), params: json!({ "argv": argv }) }),
    };
    peer.assign((1, 10), &[assignment(HostRole::Standby, 10, None, vec![watched])]).await;
    let reports_stopping = |peer: &AgentConnection| {
        let is_deactivating = |what: &str| what.contains("deactivating");
        peer.health_reports.iter().any(|seen| seen.health == ComponentHealth::Intruding && is_deactivating(&seen.what))
    };
    peer.until("the unit to start deactivating", async |peer| {
        assert!(!peer.is_fenced(), "{:?}", peer.health_reports);
        reports_stopping(peer)
    })
    .await;
    peer.during(2, |peer| assert!(!peer.is_fenced(), "{:?}", peer.health_reports)).await;
    std::fs::write(host.path("/run/allowed"), "").expect("written");
    peer.until("the host to be fenced", async |peer| peer.is_fenced()).await;
    assert_eq!(env.line_count("stops"), 1);
}
