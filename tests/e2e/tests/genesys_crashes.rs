//! Crash tests for the Genesys Framework failover and switchback. At every step a process is killed: the leader, the
//! executing agent, or the SQL Server instance that the step uses. Both runs must always reach the same final state,
//! with no effect repeated. The checks use the services' journals and the simulator's state.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use anyhow::Result;
use baton_crashes::{
    drive::{RunExecutionTrace, RunObserver, drive, start_run},
    news::{ClusterLogEvent, ClusterLogReader},
};
use baton_lab::{
    cluster::{BatonBinaries, poll_until},
    genesys::{
        GenesysInstallation, GenesysSimulationSpeed, GenesysSite,
        installation::{ACCEPT_DATA_LOSS, NAME},
        site::GROUP,
    },
    horizon,
    sqlserver::SERVICE,
    story::genesys::{GenesysSnapshot, startup},
};

/// Timeout for a run including its injected faults, on a loaded machine.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a killed server stays down while a run waits for it.
const SERVER_DOWNTIME: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KillTarget {
    Leader,
    Agent,
    Instance,
}

/// The effects on services by (machine, service, verb), and how often each happened.
type ServiceEffectCounts = BTreeMap<(String, String, String), usize>;

/// Kills a process when each step is first dispatched, and retries a run that has halted because a server was killed.
struct CrashInjector {
    victim: KillTarget,
    ordered: BTreeSet<String>,
    /// The steps at which something was killed.
    killed: BTreeSet<String>,
    /// The killed server and when it was killed. It stays down until the run halts or has waited long enough.
    killed_server: Option<(String, Instant)>,
}

impl RunObserver<GenesysInstallation> for CrashInjector {
    async fn on_event(&mut self, lab: &mut GenesysInstallation, news: &ClusterLogEvent) -> Result<()> {
        let ClusterLogEvent::Ordered { coordinator, task } = news else { return Ok(()) };
        if !self.ordered.insert(task.step.clone()) {
            return Ok(());
        }
        restart_server(lab, self.killed_server.take()).await;
        if kill_target(lab, self.victim, *coordinator, &task.host) {
            if self.victim == KillTarget::Instance {
                self.killed_server = Some((task.host.clone(), Instant::now()));
            }
            self.killed.insert(task.step.clone());
        }
        Ok(())
    }

    async fn on_halt(&mut self, lab: &mut GenesysInstallation, reason: &str) -> Result<()> {
        restart_server(lab, self.killed_server.take()).await;
        // Only a killed server may halt the run, and the run must name it.
        assert_eq!(self.victim, KillTarget::Instance, "killed at {:?}: {reason}", self.killed);
        assert!(reason.contains("node") && reason.contains("BTN-"), "{reason}");
        eprintln!("halted and retried: {reason}");
        Ok(())
    }

    async fn on_tick(&mut self, lab: &mut GenesysInstallation, _: &RunExecutionTrace) -> Result<()> {
        if self.killed_server.as_ref().is_some_and(|(_, since)| since.elapsed() > SERVER_DOWNTIME) {
            restart_server(lab, self.killed_server.take()).await;
        }
        Ok(())
    }
}

/// Starts a run and drives it to completion while killing the target. Returns the steps that had a kill, and the number
/// of halts.
async fn run_with_kills(lab: &mut GenesysInstallation, args: &[&str], victim: KillTarget) -> (BTreeSet<String>, usize) {
    let mut chronicle = ClusterLogReader::of(&lab.cluster).expect("the logs");
    let run = start_run(&lab.cluster, args).expect("a run");
    let mut injector = CrashInjector { victim, ordered: BTreeSet::new(), killed: BTreeSet::new(), killed_server: None };
    let driven = drive(lab, &mut chronicle, &run, RUN_TIMEOUT, &mut injector).await;
    let outcome = driven.unwrap_or_else(|error| panic!("killed at {:?}: {error:#}", injector.killed));
    restart_server(lab, injector.killed_server.take()).await;
    (injector.killed, outcome.halts.len())
}

/// Starts a killed server again, as an administrator would.
async fn restart_server(lab: &GenesysInstallation, killed_server: Option<(String, Instant)>) {
    if let Some((host, _)) = killed_server {
        lab.world.fleet.service(&host, SERVICE, "start").await.expect("start the instance again");
    }
}

/// Kills the target with SIGKILL. Coordinators and agents are restarted immediately, as an init system would. Returns
/// false if the step has no such target.
fn kill_target(lab: &mut GenesysInstallation, victim: KillTarget, leader: usize, host: &str) -> bool {
    let registry = lab.world.fleet.registry();
    match victim {
        KillTarget::Leader => {
            lab.cluster.kill_coordinator(leader);
            lab.cluster.start_coordinator(registry, leader).expect("start the coordinator again");
        }
        KillTarget::Agent => {
            lab.cluster.kill_agent(host);
            lab.cluster.start_agent(registry, host).expect("start the agent again");
        }
        KillTarget::Instance => return lab.world.fleet.kill(host, SERVICE).expect("kill the instance"),
    }
    true
}

/// Counts the effects after the first `effects_before`. Excludes those on SQL Server, which these tests kill.
fn counts(lab: &GenesysInstallation, effects_before: usize) -> ServiceEffectCounts {
    let mut counts = ServiceEffectCounts::new();
    for effect in lab.world.effects().expect("the machines' records").split_off(effects_before) {
        if !effect.2.ends_with("-again") && effect.1 != SERVICE {
            *counts.entry(effect).or_default() += 1;
        }
    }
    counts
}

/// Returns the expected counts for a fault-free run, in which each effect of these stages happens exactly once.
fn once(stages: Vec<BTreeSet<(String, String, String)>>) -> ServiceEffectCounts {
    stages.into_iter().flatten().map(|effect| (effect, 1)).collect()
}

fn role(lab: &GenesysInstallation) -> (String, u64) {
    let status = poll_until(RUN_TIMEOUT, "an answer", || lab.cluster.json(&["status", NAME])).expect("status");
    (status["primary"].as_str().unwrap_or_default().to_owned(), status["epoch"].as_u64().unwrap_or_default())
}

async fn assert_survives_kills(victim: KillTarget) {
    let directory = tempfile::Builder::new().prefix("baton-system-").tempdir().expect("a folder");
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let binaries = BatonBinaries::locate().expect("the programs");
    let mut lab = GenesysInstallation::build(directory.path(), helper, binaries, GenesysSimulationSpeed::Quick, |_| {})
        .await
        .expect("a world");
    if victim == KillTarget::Instance {
        lab.disable_rollback().expect("applied");
    }
    let start = lab.cluster.baton(&["run", NAME, "start", "--yes"]).expect("baton");
    assert!(start.status.success(), "{}", String::from_utf8_lossy(&start.stderr));
    let initial = GenesysSnapshot::of(&lab.world).expect("the simulator's state");

    lab.crash(GenesysSite::One).expect("the power cut");
    lab.cluster.wait_for_leader(RUN_TIMEOUT).expect("a leader");
    let effects_before = lab.world.effects().expect("effects").len();
    let args = ["failover", NAME, ACCEPT_DATA_LOSS];
    // A host that was killed a moment ago does not count as unreachable yet.
    let (killed, halts) = run_with_kills(&mut lab, &args, victim).await;
    eprintln!("failover: {victim:?} killed at {killed:?}, halted {halts} times");
    assert!(killed.len() >= if victim == KillTarget::Instance { 3 } else { 8 }, "{killed:?}");
    assert_eq!(role(&lab), ("site2".to_owned(), 2));
    assert_eq!(
        lab.world.instances.control().primaries(GROUP).expect("the simulator's state"),
        [GenesysSite::Two.instance()]
    );
    assert_eq!(counts(&lab, effects_before), once(startup(GenesysSite::Two, &[])));

    lab.boot(GenesysSite::One).expect("site 1 is back");
    let effects_before = lab.world.effects().expect("effects").len();
    let forced = || {
        GenesysSite::BOTH.map(|site| lab.world.instances.requests_containing(&site.instance(), "FORCE_FAILOVER").len())
    };
    let before = forced();
    assert_eq!(before[0], 0, "nothing was forced at Node 1");
    let args = ["run", NAME, "switchback", ACCEPT_DATA_LOSS];
    let (killed, halts) = run_with_kills(&mut lab, &args, victim).await;
    eprintln!("switchback: {victim:?} killed at {killed:?}, halted {halts} times");
    assert!(killed.len() >= if victim == KillTarget::Instance { 14 } else { 30 }, "{killed:?}");
    assert_eq!(role(&lab), ("site1".to_owned(), 3));
    let forced =
        GenesysSite::BOTH.map(|site| lab.world.instances.requests_containing(&site.instance(), "FORCE_FAILOVER").len());
    assert_eq!(forced, before, "a switchback never forces a failover");
    let stops: BTreeSet<_> = startup(GenesysSite::Two, &[])
        .into_iter()
        .flatten()
        .map(|(machine, service, _)| (machine, service, "stop".to_owned()))
        .collect();
    let mut expected = startup(GenesysSite::One, &[GenesysSite::One]);
    expected.push(stops);
    assert_eq!(counts(&lab, effects_before), once(expected));
    let ended = poll_until(Duration::from_secs(60), "return to the initial state", || {
        let ended = GenesysSnapshot::of(&lab.world)?;
        anyhow::ensure!(ended == initial, ended.describe_difference(&initial));
        Ok(())
    });
    ended.unwrap_or_else(|error| panic!("the initial state was not restored: {error:#}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn genesys_runbooks_survive_leader_crash_at_every_step() {
    assert_survives_kills(KillTarget::Leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn genesys_runbooks_survive_agent_crash_at_every_step() {
    assert_survives_kills(KillTarget::Agent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn genesys_runbooks_survive_sql_server_crash_at_every_step() {
    assert_survives_kills(KillTarget::Instance).await;
}
