//! Fencing tests with a real `baton-agent` supervising a real process. Primary-only components must not run on any
//! other host, whether or not a coordinator is reachable.

mod http_status;
mod lease_guarantees;
mod unobservable;

use std::{
    cell::RefCell,
    time::{Duration, Instant},
};

use baton_test_kit::poll::until;

use crate::daemon::{DummyDaemon, assignment, lease};
use crate::support::{
    AgentConnection, MockCoordinator, exec, order, shell_unless,
    world::{AgentTestEnv, start_and_connect},
};
use baton_model::{
    assignment::{ComponentHealth, HostRole},
    group::FIRST_MESSAGE_TIMEOUT,
    outcome::TaskOutcome,
    time::TimeSpan,
};
use baton_proto::v1::{self as pb, from_agent::Message as Up, to_agent::Message as Down};

const PROBE_INTERVAL: TimeSpan = TimeSpan(200);
const LONG: TimeSpan = TimeSpan::from_secs(60);

/// Starts an agent as primary. It keeps its lease for as long as the test renews it.
async fn start_primary(
    env: &mut AgentTestEnv,
    daemon: &DummyDaemon,
    lasts_ms: u64,
) -> (MockCoordinator, AgentConnection) {
    let (coordinator, mut peer) = env.connect().await;
    peer.grant_lease(&assignment(HostRole::Primary, 10, lease(lasts_ms), vec![daemon.watched(PROBE_INTERVAL)])).await;
    (coordinator, peer)
}

#[tokio::test]
async fn component_started_on_standby_is_stopped_and_reported() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, mut peer) = env.connect().await;
    peer.assign_and_wait(assignment(HostRole::Standby, 10, None, vec![daemon.watched(PROBE_INTERVAL)])).await;
    peer.until("the host to be fenced", async |peer| {
        peer.lease_reports.iter().any(|lease_report| lease_report.quiet && lease_report.index == 10)
    })
    .await;
    for round in 1..=2 {
        daemon.start();
        peer.until_stopped(&daemon).await;
        peer.until("the intervention", async |peer| {
            let mut numbers: Vec<u64> = peer.interventions.iter().map(|intervention| intervention.number).collect();
            numbers.dedup();
            numbers.len() >= round
        })
        .await;
    }
    let intervention = peer.interventions.last().expect("an intervention");
    assert!(
        !intervention.failed && intervention.what.contains("stopped worker: it was running on db1"),
        "{intervention:?}"
    );
    peer.until_health(ComponentHealth::Stopped).await;
}

#[tokio::test]
async fn expired_lease_stops_component_without_network() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (coordinator, mut peer) = env.connect().await;
    let primary = assignment(HostRole::Primary, 10, lease(4_000), vec![daemon.watched(TimeSpan::from_secs(3600))]);
    peer.grant_lease(&primary).await;
    daemon.start();
    // The component keeps running past one lease duration while the lease is renewed.
    peer.during(5, |_| {}).await;
    assert!(daemon.is_running());
    drop(peer);
    drop(coordinator);
    until("the component to stop", || !daemon.is_running()).await;
}

#[tokio::test]
async fn restarted_agent_stops_component_when_no_coordinator_responds() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, mut peer) = start_primary(&mut env, &daemon, 60_000).await;
    daemon.start();
    peer.until_health(ComponentHealth::Healthy).await;
    env.kill();
    drop(peer);
    assert!(daemon.is_running(), "an agent that is dead stops nothing");
    let unresponsive = env.coordinator("c2").await;
    // The restarted agent gets no lease renewal, so it stops the component long before the one-minute lease would
    // expire.
    env.start(&[&unresponsive]);
    until("the component to stop", || !daemon.is_running()).await;
}

#[tokio::test]
async fn primary_without_lease_may_restart_its_agent_but_not_reboot() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, peer) = env.connect().await;
    peer.assign((1, 10), &[assignment(HostRole::Primary, 10, None, Vec::new())]).await;
    until("its refusal", || env.run_with_flag("--may-reboot").1.contains("BTN-0485 this host is primary of g")).await;
    assert!(env.run_with_flag("--may-restart").0);
    peer.assign((1, 11), &[assignment(HostRole::Standby, 11, None, Vec::new())]).await;
    until("its consent", || env.run_with_flag("--may-reboot").0).await;
}

#[tokio::test]
async fn restart_is_refused_until_policy_allows_stored_probes() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, peer) = env.connect().await;
    let component = serde_json::json!({
        "component": "web", "probe": { "Ok": { "command": { "argv": ["/bin/true", "web"] } } },
        "every": "1s", "timeout": "1s", "checks": 3, "exclusive": false,
    });
    let component = serde_json::from_value(component).expect("a component");
    peer.assign((1, 10), &[assignment(HostRole::Standby, 10, None, vec![component])]).await;

    let entry = r#"commands = [{ argv = ["/bin/true", "web"] }]"#;
    until("its refusal", || {
        let (may, output) = env.run_with_flag("--may-restart");
        !may && output.contains("BTN-0412") && output.contains(entry)
    })
    .await;
    assert!(env.run_with_flag("--may-reboot").1.contains("BTN-0412"));

    std::fs::write(env.path("policy.toml"), entry).expect("written");
    until("its consent", || env.run_with_flag("--may-restart").0).await;
}

#[tokio::test]
async fn agent_stops_primary_only_components_before_shutting_down() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, mut peer) = start_primary(&mut env, &daemon, 60_000).await;
    daemon.start();
    peer.until_health(ComponentHealth::Healthy).await;
    // `--may-restart` must refuse, because restarting the agent would stop the component that may run only on the
    // primary.
    until("its refusal", || {
        let (may, output) = env.run_with_flag("--may-restart");
        !may && output.contains("BTN-0485 this host is primary of g")
    })
    .await;
    assert!(env.run_with_flag("--may-remove").1.contains("BTN-0485 this host is primary of g"));
    env.signal(libc::SIGTERM);
    env.wait_for_exit().await;
    assert!(!daemon.is_running(), "it was stopped before the agent ended");
    assert!(env.run_with_flag("--may-restart").0, "nothing is left to interrupt");
    assert!(env.run_with_flag("--may-remove").0);
    // The agent may have exited before it could report that it stopped the component. Its journal keeps the report, so
    // the restarted agent sends it.
    let mut coordinator = env.coordinator("c2").await;
    let mut peer = start_and_connect(&mut env, &mut coordinator, 2).await;
    peer.until("the intervention", async |peer| {
        peer.interventions
            .iter()
            .any(|intervention| !intervention.failed && intervention.what.contains("the agent is shutting down"))
    })
    .await;
}

#[tokio::test]
async fn restarted_agent_keeps_component_running_if_lease_is_renewed_promptly() {
    // On a slow machine the first lease renewal may arrive too late, and the agent is then right to stop the component.
    // Repeat the scenario until the renewal arrives in time.
    while !restart_renewed_in_time().await {}
}

/// Restarts the agent, and returns whether its first lease renewal arrived in time. If it did, asserts that the
/// component kept running.
async fn restart_renewed_in_time() -> bool {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (mut coordinator, peer) = start_primary(&mut env, &daemon, 60_000).await;
    daemon.start();
    env.kill();
    let (confirms, renews) = (peer.confirmed_term, peer.renewals.clone());
    let started = Instant::now();
    env.start(&[&coordinator]);
    let mut peer = coordinator.accept_session().await;
    (peer.confirmed_term, peer.renewals) = (confirms, renews);
    peer.until("a lease again", async |peer| peer.has_lease()).await;
    if started.elapsed() >= FIRST_MESSAGE_TIMEOUT.to_std() {
        return false;
    }
    peer.during(2, |_| {}).await;
    assert!(daemon.is_running());
    assert!(peer.interventions.is_empty(), "{:?}", peer.interventions);
    true
}

#[tokio::test]
async fn agent_paused_longer_than_lease_discards_tasks_sent_during_pause() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (mut coordinator, mut peer) = start_primary(&mut env, &daemon, 3_000).await;
    daemon.start();
    let script = format!("echo done >> {}", env.path_string("effects"));
    let before = order("1", (1, 10), &script, LONG);
    assert_eq!(peer.run(&before).await.outcome, TaskOutcome::Changed, "executed while the leader is confirmed");
    peer.until_health(ComponentHealth::Healthy).await;

    env.signal(libc::SIGSTOP);
    let late = order("2", (1, 11), &script, LONG);
    peer.execute(&late).await;
    // Keep the agent process paused for longer than its three-second lease.
    tokio::time::sleep(Duration::from_millis(4_500)).await;
    assert!(daemon.is_running(), "the paused agent cannot stop it");
    env.signal(libc::SIGCONT);
    until("the component to stop", || !daemon.is_running()).await;
    // After the pause, the agent opens a new session. It executes only the tasks that are sent on that session.
    let (confirms, renews) = (peer.confirmed_term, peer.renewals.clone());
    let (mut peer, acknowledged) = coordinator.accept_as_leader(1).await;
    assert_eq!(env.line_count("effects"), 1);
    assert!(!acknowledged.open_tasks.contains(&late.task), "the stale task was not accepted");
    (peer.confirmed_term, peer.renewals) = (confirms, renews);
    let again = order("3", (1, 12), &script, LONG);
    assert_eq!(peer.run(&again).await.outcome, TaskOutcome::Changed);
    assert_eq!(env.line_count("effects"), 2);
}

#[tokio::test]
async fn task_does_not_start_until_leader_is_confirmed() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, mut peer) = env.connect().await;
    let standby = assignment(HostRole::Standby, 10, lease(60_000), vec![daemon.watched(PROBE_INTERVAL)]);
    peer.assign_and_wait(standby).await;
    let script = format!("echo done >> {}", env.path_string("effects"));
    let refused = order("1", (1, 10), &script, TimeSpan(1_000));
    peer.execute(&refused).await;
    peer.accepted(&refused.task).await;
    let report = peer.finished(&refused.task).await;
    assert_eq!((report.outcome, report.fault.expect("a fault").code.as_str()), (TaskOutcome::Refused, "BTN-0445"));
    let waits = order("2", (1, 10), &script, LONG);
    peer.execute(&waits).await;
    peer.accepted(&waits.task).await;
    let beats = |peer: &AgentConnection| peer.log.iter().filter(|message| matches!(message, Up::Heartbeat(_))).count();
    let before = beats(&peer);
    peer.until("some heartbeats", async |peer| beats(peer) >= before + 2).await;
    assert_eq!(env.line_count("effects"), 0);
    peer.confirmed_term = 1;
    assert_eq!(peer.finished(&waits.task).await.outcome, TaskOutcome::Changed);
    assert_eq!(env.line_count("effects"), 1);
}

/// An agent restart interrupts a task, and the task cannot resume. The agent must report it as "failed", not "refused".
/// The task may already have changed the host, and aborting a run does not undo "refused" tasks.
#[tokio::test]
async fn interrupted_task_that_cannot_resume_is_reported_as_failed() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (mut coordinator, mut peer) = env.connect().await;
    let standby = assignment(HostRole::Standby, 10, lease(60_000), vec![daemon.watched(PROBE_INTERVAL)]);
    peer.assign_and_wait(standby).await;
    peer.confirmed_term = 1;
    let params = shell_unless(&format!("echo half >> {}; sleep 600", env.path_string("effects")), "exit 1");
    let order = exec("1", (1, 10), params, TimeSpan::from_secs(10));
    peer.execute(&order).await;
    peer.until("the task's partial effect", async |_| env.line_count("effects") == 1).await;
    env.kill();
    // The mock coordinator never confirms its leadership to the restarted agent, so the task cannot resume and times
    // out.
    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    let report = peer.finished(&order.task).await;
    assert_eq!((report.outcome, env.line_count("effects")), (TaskOutcome::Failed, 1), "{report:?}");
}

#[tokio::test]
async fn role_assignment_from_old_leader_or_with_stale_fencing_token_is_rejected() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (mut old, mut new) = (env.coordinator("c1").await, env.coordinator("c2").await);
    env.start(&[&old, &new]);
    let (mut deposed, mut leader) = (old.accept_session().await, new.accept_session().await);
    deposed.announce_leader(1).await;
    leader.announce_leader(2).await;
    let of = |part, index| assignment(part, index, None, vec![daemon.watched(PROBE_INTERVAL)]);
    leader.assign((2, 10), &[of(HostRole::Primary, 10)]).await;
    leader.assigned(10).await;
    daemon.start();
    deposed.assign((1, 11), &[of(HostRole::Standby, 11)]).await;
    deposed.assign((2, 11), &[of(HostRole::Standby, 11)]).await;
    leader.assign((1, 11), &[of(HostRole::Standby, 11)]).await;
    leader.assign((2, 9), &[of(HostRole::Standby, 9)]).await;
    // Send a valid role assignment last. Once it is acknowledged, the agent has also processed the invalid ones.
    leader.assign((2, 12), &[of(HostRole::Primary, 12)]).await;
    leader.assigned(12).await;
    leader
        .until("the lease report", async |peer| peer.lease_reports.iter().any(|lease_report| lease_report.index == 12))
        .await;
    deposed.until("refusals", async |_| env.log().matches("rejected assignment").count() == 4).await;
    assert!(daemon.is_running());
    for answered in deposed.log.iter().chain(&leader.log) {
        assert!(!matches!(answered, Up::Assigned(answer) if answer.index == 9 || answer.index == 11), "{answered:?}");
    }
    // Send an empty list of role assignments, which removes this host from the group.
    leader.assign((2, 13), &[]).await;
    leader.assigned(13).await;
    leader.until("empty lease reports", async |peer| peer.lease_reports.is_empty()).await;
}

#[tokio::test]
async fn host_reports_fenced_only_after_all_components_stop() {
    let mut env = AgentTestEnv::new();
    let stubborn = DummyDaemon::stubborn(&mut env, "stubborn");
    let (_coordinator, mut peer) = env.connect().await;
    let of = |part, index| assignment(part, index, lease(60_000), vec![stubborn.watched(PROBE_INTERVAL)]);
    peer.renew(1, &[of(HostRole::Primary, 10)]);
    peer.assign((1, 10), &[of(HostRole::Primary, 10)]).await;
    stubborn.start();
    peer.until("serving", async |peer| {
        let healthy = peer.has_health(ComponentHealth::Healthy);
        healthy && peer.has_lease()
    })
    .await;
    peer.assign((1, 11), &[of(HostRole::Yielding, 11)]).await;
    // The new role assignment ends the lease. The component ignores SIGTERM, and the host must not be reported as
    // fenced while the component still runs.
    peer.until("the host to be fenced", async |peer| {
        let Some(lease_report) = peer.lease_reports.iter().find(|lease_report| lease_report.index == 11) else {
            return false;
        };
        assert_eq!(lease_report.lease_left, TimeSpan(0));
        assert!(!lease_report.quiet || !stubborn.is_running(), "reported as fenced while the component runs");
        lease_report.quiet
    })
    .await;
}

#[tokio::test]
async fn restarted_agent_resends_component_stop_report_until_coordinator_records_it() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (coordinator, mut peer) = env.connect().await;
    peer.assign_and_wait(assignment(HostRole::Standby, 10, None, vec![daemon.watched(PROBE_INTERVAL)])).await;
    drop(peer);
    drop(coordinator);
    daemon.start();
    until("the component to stop", || !daemon.is_running()).await;
    until("the log message about the stop", || env.log().contains("stopped worker")).await;
    env.kill();

    let mut coordinator = env.coordinator("c2").await;
    let mut peer = start_and_connect(&mut env, &mut coordinator, 2).await;
    // The agent resends its report of the component stop until a coordinator has recorded it.
    peer.until("the intervention, twice", async |peer| peer.interventions.len() >= 2).await;
    assert_eq!(peer.interventions[0], peer.interventions[1]);
    let number = peer.interventions[0].number;
    peer.send(Down::DeedsKept(pb::DeedsKept { number })).await;
    // Acknowledge the report of the first component stop. From then on, the agent must send only reports of later
    // stops.
    daemon.start();
    peer.until("the next", async |peer| peer.interventions.iter().any(|intervention| intervention.number > number))
        .await;
    peer.during(4, |_| {}).await;
    let first_new =
        peer.interventions.iter().position(|intervention| intervention.number > number).expect("a new intervention");
    assert!(
        peer.interventions[first_new..].iter().all(|intervention| intervention.number > number),
        "{:?}",
        peer.interventions
    );
}

#[tokio::test]
async fn component_stop_denied_by_policy_is_reported_as_failed() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    env.policy = String::new();
    let (_coordinator, mut peer) = env.connect().await;
    daemon.start();
    let standby = assignment(HostRole::Standby, 10, None, vec![daemon.watched(PROBE_INTERVAL)]);
    peer.assign((1, 10), &[standby]).await;
    peer.until("the intervention", async |peer| !peer.interventions.is_empty()).await;
    let intervention = &peer.interventions[0];
    assert!(intervention.failed && intervention.what.contains("BTN-0403"), "{intervention:?}");
    peer.until_health(ComponentHealth::Intruding).await;
    assert!(daemon.is_running() && peer.lease_reports.iter().all(|lease_report| !lease_report.quiet));
    peer.during(2, |_| {}).await;
    let numbers: std::collections::BTreeSet<u64> =
        peer.interventions.iter().map(|intervention| intervention.number).collect();
    assert_eq!(numbers.len(), 1, "reported once, not at every interval");
}

#[tokio::test]
async fn component_process_death_is_reported_immediately() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, mut peer) = env.connect().await;
    let non_exclusive =
        baton_model::assignment::AssignedComponent { exclusive: false, ..daemon.watched(PROBE_INTERVAL) };
    peer.assign((1, 10), &[assignment(HostRole::Standby, 10, None, vec![non_exclusive])]).await;

    peer.until_health(ComponentHealth::Failed).await;
    assert!(peer.lease_reports.iter().all(|lease_report| lease_report.quiet), "nothing exclusive is here");
    daemon.start();
    peer.until_health(ComponentHealth::Healthy).await;
    daemon.kill();
    peer.until("failed at once", async |peer| {
        assert!(!peer.has_health(ComponentHealth::Unknown), "a death counts at once");
        peer.has_health(ComponentHealth::Failed)
    })
    .await;
}

#[tokio::test]
async fn hung_agent_stops_feeding_watchdog() {
    use std::io::Read;
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let device = env.path("watchdog");
    let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
    rustix::fs::mknodat(rustix::fs::CWD, &device, rustix::fs::FileType::Fifo, mode, 0).expect("a pipe");
    let mut options = std::fs::OpenOptions::new();
    let reader = std::os::unix::fs::OpenOptionsExt::custom_flags(options.read(true), libc::O_NONBLOCK)
        .open(&device)
        .expect("the reader's end");
    env.configuration = format!("[watchdog]\ndevice = {device:?}\nmode = \"required\"\n");
    let reader = RefCell::new(reader);
    let take = || {
        let mut buffer = [0; 4096];
        let length = reader.borrow_mut().read(&mut buffer).unwrap_or(0);
        buffer[..length].to_vec()
    };
    let (mut coordinator, mut peer) = start_primary(&mut env, &daemon, 60_000).await;
    for _ in 0..5 {
        peer.until("a sign of life", async |_| !take().is_empty()).await;
    }
    env.signal(libc::SIGSTOP);
    until("earlier keepalives to drain", || take().is_empty()).await;
    // A fixed sleep, because the test asserts that nothing is written.
    tokio::time::sleep(Duration::from_millis(1_000)).await;
    assert_eq!(take(), b"", "a hung agent does not feed the watchdog");
    env.signal(libc::SIGCONT);
    until("a sign of life", || !take().is_empty()).await;
    drop(peer);
    let mut peer = coordinator.accept_session().await;
    peer.announce_leader(1).await;
    // On a standby there is nothing to fence, so the agent disarms the watchdog device. It does so by writing the Linux
    // watchdog's "magic close" character.
    let standby = assignment(HostRole::Standby, 11, lease(60_000), vec![daemon.watched(PROBE_INTERVAL)]);
    peer.assign((1, 11), &[standby]).await;
    peer.until("the host to be fenced", async |peer| peer.is_fenced()).await;
    let mut last = Vec::new();
    until("the end", || {
        last.extend(take());
        last.last() == Some(&b'V')
    })
    .await;
}

#[tokio::test]
async fn agent_restarts_do_not_extend_wait_for_first_lease_renewal() {
    let mut env = AgentTestEnv::new();
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, peer) = start_primary(&mut env, &daemon, 60_000).await;
    daemon.start();
    env.kill();
    drop(peer);
    let unresponsive = env.coordinator("c2").await;

    for round in (2..40).take_while(|_| daemon.is_running()) {
        env.start(&[&unresponsive]);
        until("its start", || env.log().matches("agent started").count() == round).await;
        // A newly started agent waits a limited time for its first lease renewal. Kill each agent process before that
        // wait ends, to check that restarts do not extend it.
        tokio::time::sleep(Duration::from_millis(600)).await;
        env.kill();
    }
    assert!(!daemon.is_running(), "restarts must not extend the wait for the first renewal");
}
