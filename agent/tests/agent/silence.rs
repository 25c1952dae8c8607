//! Tests a real `baton-agent` on a host with a hung network share or log file. Heartbeats, leases, other tasks and
//! fencing must keep working.

mod share;

use std::{fs::File, io::Write, os::unix::fs::OpenOptionsExt};

use crate::daemon::{DummyDaemon, assignment, lease};
use crate::support::{exec, order, world::AgentTestEnv};
use baton_model::{
    assignment::{ComponentHealth, HostRole},
    order::TaskOrder,
    outcome::TaskOutcome,
    time::TimeSpan,
};
use baton_proto::v1::{self as pb, from_agent::Message as Up, to_agent::Message as Down};
use baton_wire::agent as wire;
use share::{HungNetworkShare, can_mount};

const PROBE_INTERVAL: TimeSpan = TimeSpan(200);
const LONG: TimeSpan = TimeSpan::from_secs(60);

#[tokio::test]
async fn hung_network_share_does_not_block_lease_or_other_tasks() {
    if !can_mount() {
        return;
    }
    let mut env = AgentTestEnv::new();
    let root = env.directory.path().canonicalize().expect("real");
    let daemon = DummyDaemon::new(&mut env, "worker");
    let _share = HungNetworkShare::at(&root.join("share"));
    let (_coordinator, mut peer) = env.connect().await;
    let primary = assignment(HostRole::Primary, 10, lease(20_000), vec![daemon.watched(PROBE_INTERVAL)]);
    peer.grant_lease(&primary).await;
    daemon.start();
    peer.until_health(ComponentHealth::Healthy).await;

    // Request the same action both as a dry run and as a real task.
    let params = serde_json::json!({ "from": root.join("share/log1.trn"), "to": root.join("log1.trn") });
    let timeout = TimeSpan::from_secs(15);
    peer.send(Down::Observe(pb::Observe {
        request: 7,
        action: "file.copy".into(),
        params: serde_json::to_vec(&params).expect("JSON").into(),
        timeout_ms: timeout.0,
    }))
    .await;
    let copy = TaskOrder { action: "file.copy".into(), ..exec("1", (1, 10), params, timeout) };
    peer.execute(&copy).await;
    peer.accepted(&copy.task).await;
    let other = order("2", (1, 10), &format!("echo done >> {}", env.path_string("effects")), LONG);
    assert_eq!(peer.run(&other).await.outcome, TaskOutcome::Changed);
    let report = peer.finished(&copy.task).await;
    assert_eq!((report.outcome, report.fault.expect("a fault").code.as_str()), (TaskOutcome::Failed, "BTN-0467"));
    let observed = |message: &Up| match message {
        Up::Observed(observed) => Some(wire::parse_observed(observed.clone()).expect("well formed").1),
        _ => None,
    };
    let logged = peer.log.iter().find_map(observed);
    let answer = match logged {
        Some(answer) => answer,
        None => peer.wait("Observed", observed).await,
    };
    assert_eq!(answer.expect_err("the share hangs").code, "BTN-0467");
    assert!(daemon.is_running() && peer.interventions.is_empty(), "the lease expired: {:?}", peer.interventions);
}

/// The failure that cuts off a host's network may also block the disk that holds its log.
#[tokio::test]
async fn fencing_works_while_log_pipe_is_full() {
    let mut env = AgentTestEnv::new();
    let log = env.path("pipe");
    let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
    rustix::fs::mknodat(rustix::fs::CWD, &log, rustix::fs::FileType::Fifo, mode, 0).expect("a pipe");
    let mut full_pipe =
        File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(&log).expect("opened");
    // Fill the pipe, so that the agent's next log write blocks.
    while full_pipe.write(&[b'x'; 512]).is_ok_and(|written| written > 0) {}
    env.configuration = format!("log.file = {log:?}\n");
    let daemon = DummyDaemon::new(&mut env, "worker");
    let (_coordinator, mut peer) = env.connect().await;
    peer.assign_and_wait(assignment(HostRole::Standby, 10, None, vec![daemon.watched(PROBE_INTERVAL)])).await;
    daemon.start();
    peer.until_stopped(&daemon).await;
}
