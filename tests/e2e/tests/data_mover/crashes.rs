//! Crash tests for each Data Mover runbook. At every step a process is killed: the leader, the executing agent, or all
//! coordinators. The run must always reach the same final state, with no effect repeated and only one side active at a
//! time. The checks use the services' journals and the client's record.

use std::{collections::BTreeMap, time::Duration};

use baton_lab::{
    cluster::poll_until,
    data_mover::{
        DataMoverInstallation, DataMoverJobClient, DataMoverSite, checker,
        installation::NAME,
        side::{SYNC, services},
    },
    horizon::properties,
    story::command,
};

use crate::driver::{self, DataMoverGroupOptions, FirstStepDispatch, drive};

const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KillTarget {
    Leader,
    Agent,
    Coordinators,
}

/// Kills the victim with SIGKILL and starts it again, as an init system would.
async fn kill_and_restart(lab: &mut DataMoverInstallation, victim: KillTarget, order: &FirstStepDispatch) {
    let coordinators = match victim {
        KillTarget::Agent => Vec::new(),
        KillTarget::Leader => vec![order.coordinator],
        KillTarget::Coordinators => (0..lab.cluster.coordinator_count()).collect(),
    };
    for number in &coordinators {
        lab.cluster.kill_coordinator(*number);
    }
    for number in coordinators {
        lab.cluster.start_coordinator(lab.world.fleet.registry(), number).expect("start the coordinator again");
    }
    if victim == KillTarget::Agent {
        lab.cluster.kill_agent(&order.host);
        lab.cluster.start_agent(lab.world.fleet.registry(), &order.host).expect("start the agent again");
    }
}

/// How often each service was started and stopped: (machine, service) → (starts, stops).
type StartStopCounts = BTreeMap<(String, String), (usize, usize)>;

fn effects(lab: &DataMoverInstallation, from: usize) -> StartStopCounts {
    let mut counted = StartStopCounts::new();
    for (machine, service, verb) in lab.world.effects().expect("journals").split_off(from) {
        let (starts, stops) = counted.entry((machine, service)).or_default();
        // Ignore no-ops on services that were already in the desired state.
        *starts += usize::from(verb == "start");
        *stops += usize::from(verb == "stop");
    }
    counted.retain(|_, count| *count != (0, 0));
    counted
}

/// The expected effects of a runbook: each service of `stopped` stops once, and each service of `started` starts once.
/// The synchronization service's counts are given separately.
fn expected(
    stopped: &[DataMoverSite],
    started: DataMoverSite,
    synchronization: &[(DataMoverSite, (usize, usize))],
) -> StartStopCounts {
    let mut effects = StartStopCounts::new();
    for (machine, service) in services() {
        let side = if DataMoverSite::Primary.machines().contains(&machine) {
            DataMoverSite::Primary
        } else {
            DataMoverSite::Secondary
        };
        let count = match service == SYNC {
            true => synchronization.iter().find(|(at, _)| *at == side).map_or((0, 0), |(_, count)| *count),
            false => (usize::from(side == started), usize::from(stopped.contains(&side))),
        };
        effects.insert((machine.to_owned(), service.to_owned()), count);
    }
    effects.retain(|_, count| *count != (0, 0));
    effects
}

/// Builds the test environment in its state before the `configure` runbook, with all services running on both sites.
async fn build_lab(directory: &std::path::Path) -> DataMoverInstallation {
    // Automatic failover is off here, and no lease expires while coordinators restart.
    let lab = driver::build(directory, &DataMoverGroupOptions::manual()).await;
    for side in DataMoverSite::BOTH {
        lab.world.start(side).await.expect("started");
    }
    lab
}

async fn run_without_kills(lab: &mut DataMoverInstallation, arguments: &[&str]) {
    drive(lab, arguments, async |_, _| {}).await;
}

/// Runs the command while killing the target process at every step, and asserts that the run had `steps` steps.
async fn run_with_kills(lab: &mut DataMoverInstallation, victim: KillTarget, arguments: &[&str], steps: usize) {
    let mut killed = 0;
    let ordered = drive(lab, arguments, async |lab, order| {
        killed += 1;
        kill_and_restart(lab, victim, order).await;
    })
    .await;
    assert_eq!(killed, ordered.len(), "a process was killed at every dispatched step");
    assert_eq!(killed, steps, "{ordered:?}");
}

const CONFIGURE: [&str; 3] = ["run", NAME, "configure"];
const FAILOVER: [&str; 2] = ["failover", NAME];
const SWITCHBACK: [&str; 3] = ["run", NAME, "switchback"];

/// Asserts that only the given site is active in this epoch, according to the Data Mover settings, the client's record
/// and the coordinators.
async fn assert_active_side(lab: &DataMoverInstallation, client: DataMoverJobClient, side: DataMoverSite, epoch: i64) {
    let fresh = client.wait_for_accepted_jobs(side.server(), 5, EVENT_TIMEOUT).await.expect("clients are served");
    assert_eq!(fresh.epoch, epoch);
    let text = lab.world.properties(side).expect("settings");
    assert_eq!(properties::value(&text, "cluster.epoch"), Some(epoch.to_string()));
    assert!(text.contains("jobs.max.concurrent = 20"), "{text}");
    assert_eq!(lab.world.running_on(side.other()), [""; 0]);
    let group = poll_until(EVENT_TIMEOUT, "answer", || command::group(&lab.cluster, NAME)).expect("status");
    assert_eq!((&group["primary"], &group["epoch"]), (&side.name().into(), &epoch.into()), "{group:#}");
    let record = client.stop().await.expect("a record");
    let verdict = checker::check_single_active_side(&record.acknowledged);
    assert_eq!(verdict.violations, [""; 0], "{}", verdict.summary());
    eprintln!("{}", verdict.summary());
}

async fn configure_survives(victim: KillTarget) {
    let directory = driver::temp_dir();
    let mut lab = build_lab(directory.path()).await;
    let client = lab.start_client().expect("a client");
    run_with_kills(&mut lab, victim, &CONFIGURE, 36).await;
    // The counts include the initial start of every service. Services on the secondary site are stopped either by their
    // agents or by the run.
    let sync = [(DataMoverSite::Primary, (0, 0)), (DataMoverSite::Secondary, (0, 1))];
    let mut once_more = expected(&DataMoverSite::BOTH, DataMoverSite::Primary, &sync);
    for (machine, service) in services() {
        once_more.entry((machine.to_owned(), service.to_owned())).or_default().0 += 1;
    }
    assert_eq!(effects(&lab, 0), once_more);
    assert_active_side(&lab, client, DataMoverSite::Primary, 1).await;
}

async fn failover_survives(victim: KillTarget) {
    let directory = driver::temp_dir();
    let mut lab = build_lab(directory.path()).await;
    run_without_kills(&mut lab, &CONFIGURE).await;
    let client = lab.start_client().expect("a client");
    client.wait_for_accepted_jobs("dm1", 5, EVENT_TIMEOUT).await.expect("dm1 serves");
    let effects_before = lab.world.effects().expect("journals").len();
    run_with_kills(&mut lab, victim, &FAILOVER, 27).await;
    let sync = [(DataMoverSite::Primary, (0, 1))];
    assert_eq!(effects(&lab, effects_before), expected(&[DataMoverSite::Primary], DataMoverSite::Secondary, &sync));
    assert_active_side(&lab, client, DataMoverSite::Secondary, 2).await;
}

async fn switchback_survives(victim: KillTarget) {
    let directory = driver::temp_dir();
    let mut lab = build_lab(directory.path()).await;
    run_without_kills(&mut lab, &CONFIGURE).await;
    let client = lab.start_client().expect("a client");
    client.wait_for_accepted_jobs("dm1", 5, EVENT_TIMEOUT).await.expect("dm1 serves");
    run_without_kills(&mut lab, &FAILOVER).await;
    client.wait_for_accepted_jobs("dm2", 5, EVENT_TIMEOUT).await.expect("dm2 serves");
    let effects_before = lab.world.effects().expect("journals").len();
    run_with_kills(&mut lab, victim, &SWITCHBACK, 48).await;
    let sync = [(DataMoverSite::Primary, (1, 0))];
    assert_eq!(effects(&lab, effects_before), expected(&[DataMoverSite::Secondary], DataMoverSite::Primary, &sync));
    let record = client.record();
    let of_secondary = record.acknowledged.iter().filter(|job| job.epoch == 2);
    let kept = checker::check_durability(
        of_secondary,
        &lab.world.repository(DataMoverSite::Primary).jobs().await.expect("jobs"),
    );
    assert!(kept.missing.is_empty() && kept.altered.is_empty() && kept.present > 0, "{kept:?}");
    assert_active_side(&lab, client, DataMoverSite::Primary, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configure_runbook_survives_leader_crash_at_every_step() {
    configure_survives(KillTarget::Leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configure_runbook_survives_agent_crash_at_every_step() {
    configure_survives(KillTarget::Agent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configure_runbook_survives_all_coordinators_crashing_at_every_step() {
    configure_survives(KillTarget::Coordinators).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_survives_leader_crash_at_every_step() {
    failover_survives(KillTarget::Leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_survives_agent_crash_at_every_step() {
    failover_survives(KillTarget::Agent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_survives_all_coordinators_crashing_at_every_step() {
    failover_survives(KillTarget::Coordinators).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchback_survives_leader_crash_at_every_step() {
    switchback_survives(KillTarget::Leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchback_survives_agent_crash_at_every_step() {
    switchback_survives(KillTarget::Agent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchback_survives_all_coordinators_crashing_at_every_step() {
    switchback_survives(KillTarget::Coordinators).await;
}
