//! Crash tests for the failover of a Horizon appliance. At every step a process is killed: the leader, the executing
//! agent, or all of them. The run must always continue automatically to the same final state, with no effect repeated.
//! The checks use the servers, the files and the appliance's scripts, not Baton's records.

use std::{
    collections::{BTreeMap, BTreeSet},
    os::unix::fs::PermissionsExt as _,
    time::Duration,
};

use baton_crashes::{
    drive::{drive, start_run},
    first_orders::{FirstStepDispatch, StepDispatchObserver},
    news::ClusterLogReader,
};
use baton_lab::{
    cluster::{BatonBinaries, poll_until},
    horizon::{self, ApplianceDatabase, AppliancePairMember, HorizonOrganization, appliance::ApplianceService},
    installation::{HorizonInstallation, HorizonLabSize},
    packages,
};

/// Timeout for a run including its injected faults, on a loaded machine.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);
const GROUP: &str = "desktone-provider";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KillTarget {
    Leader,
    Agent,
    CoordinatorsAndAgent,
}

async fn installation(directory: &std::path::Path) -> HorizonInstallation {
    let programs = packages::ensure(&packages::HORIZON, |line| eprintln!("{line}")).await.expect("packages");
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let binaries = BatonBinaries::locate().expect("the programs");
    let size = HorizonLabSize { tenant: false, thousands: 1 };
    HorizonInstallation::build(directory, programs, helper, binaries, size, |line| eprintln!("{line}"))
        .await
        .expect("a world")
}

fn directory() -> tempfile::TempDir {
    let open = std::fs::Permissions::from_mode(0o755);
    tempfile::Builder::new().prefix("baton-system-").permissions(open).tempdir().expect("a folder")
}

/// The effects on the new primary's appliance, as recorded outside Baton.
#[derive(Debug, PartialEq, Eq)]
struct ApplianceEffects {
    /// The starts and stops by (service, verb), from the appliance's own scripts.
    scripts: BTreeMap<(String, String), usize>,
    av_setups: i64,
    properties: BTreeMap<String, String>,
    slony_schema: bool,
    primary: String,
    epoch: u64,
}

async fn effects(installation: &HorizonInstallation, before: usize) -> ApplianceEffects {
    let world = &installation.world;
    let b = world.appliance(HorizonOrganization::Provider, AppliancePairMember::B);
    let mut scripts = BTreeMap::new();
    for effect in world.effects(b).expect("the appliance's record").iter().skip(before) {
        *scripts.entry((effect.subject.clone(), effect.verb.clone())).or_default() += 1;
    }
    let client = world.superuser(b, ApplianceDatabase::Fdb).connect().await.expect("connect to B");
    let count = |sql: &'static str| {
        let client = &client;
        async move { client.query_one(sql, &[]).await.expect(sql).get::<_, i64>(0) }
    };
    let av_setups = count("select count(*) from av_setup_run").await;
    let slony_schema = count("select count(*) from pg_namespace where nspname = '_slony'").await > 0;
    let root = b.root.display().to_string();
    let address = |text: String| text.replace(&b.address.to_string(), "B").replace(&b.peer.to_string(), "A");
    let properties = installation
        .properties()
        .expect("the files")
        .into_iter()
        .filter(|(path, _)| path.starts_with(&b.root))
        .map(|(path, text)| {
            let name = path.display().to_string().replace(&root, "");
            (name, address(String::from_utf8_lossy(&text).into_owned()))
        })
        .collect();
    let status = poll_until(RUN_TIMEOUT, "answer", || installation.cluster.json(&["status", GROUP])).expect("status");
    let group = if status["name"] == GROUP { status.clone() } else { status["groups"][0].clone() };
    ApplianceEffects {
        scripts,
        av_setups,
        properties,
        slony_schema,
        primary: group["primary"].as_str().unwrap_or_default().to_owned(),
        epoch: group["epoch"].as_u64().unwrap_or_default(),
    }
}

/// Fails over, killing `victim` when a step is first dispatched: at every step, or at `only` that step. Returns the
/// effects, the steps that had a kill, and all dispatched steps.
async fn fail_over(
    victim: Option<KillTarget>,
    only: Option<&str>,
) -> (ApplianceEffects, BTreeSet<String>, BTreeSet<String>) {
    let directory = directory();
    let mut installation = installation(directory.path()).await;
    let a = installation.world.appliance(HorizonOrganization::Provider, AppliancePairMember::A).clone();
    let b = installation.world.appliance(HorizonOrganization::Provider, AppliancePairMember::B).clone();
    installation.world.crash(&a, &[]).expect("the power cut");
    installation.cluster.kill_agent(&a.name);
    let before = installation.world.effects(&b).expect("the appliance's record").len();

    let mut chronicle = ClusterLogReader::of(&installation.cluster).expect("the logs");
    let run = start_run(&installation.cluster, &["failover", GROUP]).expect("a run");
    let mut killed = BTreeSet::new();
    let on_order = async |installation: &mut HorizonInstallation, order: &FirstStepDispatch| {
        if only.is_none_or(|only| only == order.step) {
            kill_and_restart(installation, victim, order.coordinator, &b.name);
            killed.insert(order.step.clone());
        }
    };
    let mut attendant = StepDispatchObserver::new(on_order, async |_: &mut HorizonInstallation, reason: &str| {
        panic!("{run} halts: {reason}")
    });
    let driven = drive(&mut installation, &mut chronicle, &run, RUN_TIMEOUT, &mut attendant).await;
    let ordered = driven.unwrap_or_else(|error| panic!("{error:#}")).ordered;
    for service in ApplianceService::ALL {
        installation.world.wait_until_ready(&b, service, Duration::from_secs(30)).await.expect("the service works");
    }
    (effects(&installation, before).await, killed, ordered)
}

/// Kills the victim with SIGKILL and starts it again, as an init system would.
fn kill_and_restart(installation: &mut HorizonInstallation, victim: Option<KillTarget>, leader: usize, agent: &str) {
    let coordinators = match victim {
        None => return,
        Some(KillTarget::Leader) => vec![leader],
        Some(KillTarget::Agent) => Vec::new(),
        Some(KillTarget::CoordinatorsAndAgent) => (0..installation.cluster.coordinator_count()).collect(),
    };
    for number in &coordinators {
        installation.cluster.kill_coordinator(*number);
    }
    let registry = installation.world.registry();
    if victim != Some(KillTarget::Leader) {
        installation.cluster.kill_agent(agent);
        installation.cluster.start_agent(registry, agent).expect("start the agent again");
    }
    for number in coordinators {
        installation.cluster.start_coordinator(registry, number).expect("start the coordinator again");
    }
}

/// Runs a failover without faults as a baseline, and checks its effects.
async fn baseline_effects() -> ApplianceEffects {
    let (effects, _, _) = fail_over(None, None).await;
    assert_eq!((effects.primary.as_str(), effects.epoch), ("b", 2));
    assert_eq!(effects.av_setups, 1);
    assert!(!effects.slony_schema);
    for service in ApplianceService::ALL {
        for verb in ["stop", "start"] {
            let count = effects.scripts.get(&(service.name().to_owned(), verb.to_owned()));
            assert_eq!(count, Some(&1), "{} {verb}: {:?}", service.name(), effects.scripts);
        }
    }
    effects
}

async fn assert_survives_kills(victim: KillTarget) {
    let expected = baseline_effects().await;
    let (effects, killed, ordered) = fail_over(Some(victim), None).await;
    eprintln!("{victim:?} killed at steps {killed:?}");
    assert_eq!(killed, ordered, "a process was killed at every dispatched step");
    assert!(killed.len() >= 12, "too few steps had a kill: {killed:?}");
    assert_eq!(effects, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn horizon_failover_survives_leader_crash_at_every_step() {
    assert_survives_kills(KillTarget::Leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn horizon_failover_survives_agent_crash_at_every_step() {
    assert_survives_kills(KillTarget::Agent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn horizon_failover_survives_all_coordinators_and_agent_crashing() {
    assert_survives_kills(KillTarget::CoordinatorsAndAgent).await;
}

/// Runs one failover per step, each in a new test environment, and kills the target process only at that step.
async fn assert_survives_single_kills(victim: KillTarget) {
    let expected = baseline_effects().await;
    let (_, _, steps) = fail_over(None, None).await;
    for step in &steps {
        let (effects, killed, _) = fail_over(Some(victim), Some(step)).await;
        eprintln!("{victim:?} killed at step {killed:?}");
        assert_eq!(killed.len(), 1);
        assert_eq!(effects, expected, "{victim:?} at step {step}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes seven minutes; the default tests kill at every step of a single run"]
async fn horizon_failover_survives_single_leader_crash_at_any_step() {
    assert_survives_single_kills(KillTarget::Leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes seven minutes; the default tests kill at every step of a single run"]
async fn horizon_failover_survives_single_agent_crash_at_any_step() {
    assert_survives_single_kills(KillTarget::Agent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes seven minutes; the default tests kill at every step of a single run"]
async fn horizon_failover_survives_coordinators_and_agent_crashing_at_any_step() {
    assert_survives_single_kills(KillTarget::CoordinatorsAndAgent).await;
}
