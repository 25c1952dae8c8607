//! Tests a reconnect storm during a run. The leader crashes, which ends every agent session. When it restarts, all
//! agents reconnect at once, and must not block each other.
//!
//! The agents are fakes, each with its own certificate and connection. The default test uses five hundred. The test
//! with five thousand takes minutes and 3 GB of memory: `tests/long storm`.

use std::{
    fs,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use baton_platform::{
    backoff::{Backoff, BackoffOptions},
    ca::{CertificateAuthority, CertificateOptions},
    clock::SystemClock,
    dial::TcpDialer,
    random::RandomSource,
    tls::{ConnectOptions, MtlsConnector, ReloadableTlsIdentity},
};
use baton_proto::v1::{
    self as pb, agent_sessions_client::AgentSessionsClient, from_agent::Message as Up, to_agent::Message as Down,
};
use baton_system_tests::{TestInstallation, WAIT_TIMEOUT, fault_target::ProcessUnderTest};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use crate::{assert_recovered, finish_run, make_leader, start_gated_run};

/// Extra timeout per agent, long enough for a busy machine.
const TIMEOUT_PER_AGENT: Duration = Duration::from_millis(60);
/// The memory that a coordinator may use per session, above its baseline. This is several times the measured value.
const MAX_KIB_PER_SESSION: u64 = 400;

#[derive(Default)]
struct ConnectedAgentCounters {
    /// The number of agents that are currently connected.
    present: AtomicUsize,
    /// Agents that are connected and have acknowledged the leader.
    acknowledged: AtomicUsize,
}

/// Increments a counter, and decrements it on drop.
struct CounterGuard<'a>(&'a AtomicUsize);

impl<'a> CounterGuard<'a> {
    fn increment(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for CounterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Behaves like an agent: holds a session, and reconnects with backoff when it ends.
async fn run_fake_agent(channel: Channel, random: RandomSource, counters: Arc<ConnectedAgentCounters>) {
    let mut backoff = Backoff::new(BackoffOptions::default());
    loop {
        if session(channel.clone(), &counters).await {
            backoff.reset();
        }
        tokio::time::sleep(backoff.next(&random)).await;
    }
}

/// Runs one fake agent session until it ends. Returns whether the coordinator accepted the session.
async fn session(channel: Channel, counters: &ConnectedAgentCounters) -> bool {
    let (up, messages) = tokio::sync::mpsc::channel(16);
    let hello = Up::Hello(pb::Hello { version: "0".into(), boot: "crowd".into(), cluster: String::new() });
    up.try_send(pb::FromAgent { message: Some(hello) }).expect("there is room");
    let Ok(down) = AgentSessionsClient::new(channel).session(ReceiverStream::new(messages)).await else { return false };
    let mut down = down.into_inner();
    let Ok(Some(pb::ToAgent { message: Some(Down::Welcome(welcome)) })) = down.message().await else { return false };
    let _present = CounterGuard::increment(&counters.present);
    let mut acknowledged = None;
    let mut heartbeats = tokio::time::interval(Duration::from_millis(welcome.heartbeat_ms));
    let mut sequence = 0;
    loop {
        let answer = tokio::select! {
            _ = heartbeats.tick() => {
                sequence += 1;
                Up::Heartbeat(pb::Heartbeat { sequence, ..Default::default() })
            }
            message = down.message() => match message {
                Ok(Some(pb::ToAgent { message: Some(Down::Reign(reign)) })) => {
                    acknowledged.get_or_insert_with(|| CounterGuard::increment(&counters.acknowledged));
                    let pb::Reign { request, generation, term, .. } = reign;
                    Up::Acknowledged(pb::Acknowledged { request, generation, term, ..Default::default() })
                }
                Ok(Some(_)) => continue,
                _ => return true,
            },
        };
        if up.send(pb::FromAgent { message: Some(answer) }).await.is_err() {
            return true;
        }
    }
}

fn identities(world: &TestInstallation, hosts: usize) -> Vec<PathBuf> {
    let ca = CertificateAuthority::open(&world.cluster.directory().join("ca")).expect("the authority");
    let dir = world.root().join("crowd");
    let issue = |number: usize| {
        let host = format!("crowd{number:05}").parse().expect("a name");
        let issued = ca.issue_agent(&host, &CertificateOptions::default(), &SystemClock::new()).expect("issued");
        let identity_dir = dir.join(host.as_str());
        issued.write(&identity_dir).expect("written");
        identity_dir
    };
    fs::create_dir_all(&dir).expect("a folder");
    (0..hosts).map(issue).collect()
}

fn raise_open_files(needed: u64) {
    let now = getrlimit(Resource::Nofile);
    let enough = |limit: Option<u64>| limit.is_none_or(|limit| limit >= needed);
    assert!(enough(now.maximum), "{needed} open files are needed: raise the hard limit (ulimit -Hn)");
    if !enough(now.current) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(needed), maximum: now.maximum }).expect("below the maximum");
    }
}

/// The process's resident memory in KiB.
fn memory(world: &TestInstallation, process: ProcessUnderTest<'_>) -> u64 {
    let status =
        fs::read_to_string(format!("/proc/{}/status", process.process(world))).expect("the process is running");
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("its memory");
    line.split_whitespace().nth(1).and_then(|number| number.parse().ok()).expect("a number")
}

/// Waits until `count` reaches `hosts`. The timeout grows with the number of hosts and is not a performance target.
fn until(description: &str, hosts: usize, mut count: impl FnMut() -> usize) {
    let timeout = WAIT_TIMEOUT + TIMEOUT_PER_AGENT * u32::try_from(hosts).expect("a few thousand");
    let started = Instant::now();
    loop {
        let found = count();
        if found >= hosts {
            break;
        }
        assert!(
            started.elapsed() < timeout,
            "timed out after {timeout:?} waiting for: {description}; {found} of {hosts}"
        );
        thread::sleep(Duration::from_millis(20));
    }
    eprintln!("{description}: {hosts} after {:?}", started.elapsed());
}

fn reconnect_all(hosts: usize) {
    raise_open_files(hosts as u64 * 2 + 1024);
    let (mut world, run) = start_gated_run();
    let number = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    let process = ProcessUnderTest::Coordinator(number);
    let identities = identities(&world, hosts);
    let before = memory(&world, process);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
    let counters = Arc::new(ConnectedAgentCounters::default());
    let present = || counters.present.load(Ordering::Relaxed);
    // Counts the agents that have acknowledged the leader. The fake agents connect to only one coordinator, which may
    // lose leadership on a busy machine. If some acknowledgements are missing, make that coordinator the leader again.
    let acknowledged = |world: &TestInstallation| match counters.acknowledged.load(Ordering::Relaxed) {
        fewer if fewer < hosts => {
            make_leader(world, number);
            fewer
        }
        all => all,
    };
    let random = RandomSource::from_system();
    for identity in &identities {
        let _inside = runtime.enter();
        let tls = ReloadableTlsIdentity::load(identity).expect("an identity");
        let connector = MtlsConnector::new(Arc::new(TcpDialer), tls, ConnectOptions::default());
        let channel = connector.channel(&world.cluster.coordinator_address(number).into());
        tokio::spawn(run_fake_agent(channel, random.fork(), counters.clone()));
    }
    until("agents connected", hosts, present);
    until("leader acknowledged", hosts, || acknowledged(&world));

    process.kill(&mut world);
    world.release("first");
    world.wait_for_gate("second", 1);
    until("agents disconnected", hosts, || hosts - present());
    process.start(&mut world);
    until("agents reconnected", hosts, present);
    // Check that the restarted coordinator still serves operators, and that all the agents acknowledge it as leader.
    let output = world.baton(&["status"]);
    assert_eq!(output.code, 0, "{output:?}");
    until("acknowledged again", hosts, || acknowledged(&world));
    let after = memory(&world, process);
    assert!(
        after < before + MAX_KIB_PER_SESSION * hosts as u64 + 65_536,
        "{before} KiB, and with {hosts} sessions {after}"
    );
    finish_run(&world, &run);
    let found = world.json(&["hosts"]);
    let found = found
        .as_array()
        .expect("a list")
        .iter()
        .filter(|host| host["name"].as_str().is_some_and(|name| name.starts_with("crowd")));
    assert_eq!(found.count(), hosts);
    assert_recovered(&mut world);
    drop(runtime);
}

#[test]
fn run_survives_five_hundred_agents_reconnecting_at_once() {
    reconnect_all(500);
}

#[test]
#[ignore = "takes minutes and 3 GB of memory; see the module documentation"]
fn run_survives_five_thousand_agents_reconnecting_at_once() {
    reconnect_all(5000);
}
