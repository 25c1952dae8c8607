//! Tests how the Avaya POM runbooks halt, report errors and roll back when a SQL Server instance dies at a chosen step.
//! Killing it at every step is left to the crash matrix.
//!
//! The tests observe what a run did from POM's journals and from the statements sent to SQL Server.

use std::collections::BTreeMap;

use baton_lab::{
    pom::{AVAILABILITY_GROUP, AvayaPomLab, DATABASE, GROUP, POM_SERVERS, PORT, SERVERS, SERVICE},
    sqlserver::{self, world::group::AvailabilityGroupListener},
    story::{self, command},
};
use baton_test_kit::poll::poll_until;

use crate::driver::{
    FirstDispatchOfStep, Orders, RUN_TIMEOUT, RunExecutionTrace, drive, instance, pom, restart_instance, start_resume,
    start_switchover, stop, stop_and_resume, track_orders, try_to_drive,
};

/// The effects of a run, as recorded outside Baton.
#[derive(Debug, Clone, PartialEq, Eq)]
struct AvayaPomRunEffects {
    /// How often POM was started and stopped, keyed by server and by `start` or `stop`. The counts come from POM's own
    /// journals.
    pom: BTreeMap<(String, String), usize>,
    failovers: usize,
    /// The number of SET HADR RESUME statements sent.
    resumes: usize,
    forced: usize,
    primaries: Vec<String>,
    role: String,
    epoch: u64,
    /// The reason that `baton status` gives for why the old primary is not a working standby.
    detach_reason: String,
    /// Whether the previous primary's data movement is suspended.
    paused: bool,
}

async fn effects(pom: &AvayaPomLab) -> AvayaPomRunEffects {
    let mut counted = BTreeMap::new();
    for (machine, _) in POM_SERVERS {
        pom.fleet.wait_until_healthy(machine, PORT, RUN_TIMEOUT).await.expect("POM works");
        for effect in pom.fleet.effects(machine).expect("its journal") {
            // Ignore no-ops on services that were already in the desired state.
            if !effect.verb.ends_with("-again") {
                *counted.entry((machine.to_owned(), effect.verb)).or_default() += 1;
            }
        }
    }
    let count_requests =
        |expected: &str| SERVERS.iter().map(|server| pom.instances.requests_containing(server.1, expected).len()).sum();
    let group = poll_until(RUN_TIMEOUT, "answer", || command::group(&pom.cluster, GROUP)).expect("status");
    let member = group["members"].as_array().into_iter().flatten().find(|member| member["name"] == "db1").expect("db1");
    AvayaPomRunEffects {
        pom: counted,
        failovers: count_requests("availability group [pom] failover"),
        resumes: count_requests("set hadr resume"),
        forced: count_requests("force_failover"),
        primaries: pom.instances.control().primaries(AVAILABILITY_GROUP).expect("the simulator's state"),
        role: group["primary"].as_str().unwrap_or_default().to_owned(),
        epoch: group["epoch"].as_u64().unwrap_or_default(),
        detach_reason: member["because"].as_str().unwrap_or_default().to_owned(),
        paused: is_paused(pom, "pomdb1"),
    }
}

/// Whether a server's data movement is suspended, according to SQL Server's real state.
fn is_paused(pom: &AvayaPomLab, machine: &str) -> bool {
    let world = pom.instances.control().world().expect("the simulator's state");
    let hadr = world.database(instance(machine), DATABASE).and_then(|database| database.hadr.as_ref());
    hadr.is_some_and(|hadr| hadr.suspended.is_some())
}

/// Pauses an instance's data movement, as an administrator would.
fn pause(pom: &AvayaPomLab, instance: &str) {
    let pause = |world: &mut sqlserver::world::SimulationState| world.suspend_movement(instance, DATABASE);
    pom.instances.control().change(pause).expect("the simulator's state").expect("paused");
}

/// Builds the expected number of stops and starts for each POM server.
fn stop_start_counts(stops: usize, starts: usize) -> BTreeMap<(String, String), usize> {
    let of = |server: &(&str, u8)| {
        [("stop", stops), ("start", starts)].map(|(verb, count)| ((server.0.to_owned(), verb.to_owned()), count))
    };
    POM_SERVERS.iter().flat_map(of).collect()
}

/// Kills the SQL Server instance on `machine` when `step` is sent to an agent, and leaves it down until the run halts.
/// The halt reason must contain all the `expected` strings.
async fn kill_instance_at_step(
    pom: &mut AvayaPomLab,
    run: &str,
    orders: &mut Orders,
    step: &str,
    machine: &str,
    expected: &[&str],
) -> RunExecutionTrace {
    let outcome = drive(
        pom,
        orders,
        run,
        async |pom, order| {
            if order.step == step {
                pom.fleet.kill(machine, sqlserver::SERVICE).expect("kill the instance");
            }
        },
        async |pom, reason| {
            assert!(expected.iter().all(|word| reason.contains(word)), "expected all of {expected:?} in: {reason}");
            let stopped = POM_SERVERS.iter().all(|server| !pom.fleet.is_running(server.0, SERVICE));
            assert!(stopped, "POM must not start before its database has moved");
            restart_instance(pom, machine).await;
        },
    )
    .await;
    assert_eq!(outcome.view["phase"], "succeeded", "{outcome:#?}");
    eprintln!("{run}: {machine} killed at step {step}; halted: {:#?}", outcome.halts);
    outcome
}

/// The switchover target's SQL Server instance dies before it becomes primary, and stays down. The run must halt with
/// an error that names the instance, and continue after the instance restarts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_halts_until_dead_target_instance_restarts() {
    let directory = tempfile::tempdir().expect("a folder");
    let mut pom = pom(directory.path()).await;
    pom.disable_rollback().expect("applied");
    let mut orders = track_orders(&pom);
    let run = start_switchover(&pom, "db2");
    // Step 3 is the failover itself.
    let outcome = kill_instance_at_step(&mut pom, &run, &mut orders, "3", "pomdb2", &["step 3", "POMDB2"]).await;
    assert!(!outcome.halts.is_empty(), "{outcome:#?}");
    let effects = effects(&pom).await;
    assert_eq!((effects.forced, effects.role.as_str(), effects.primaries), (0, "db2", vec!["POMDB2".to_owned()]));
}

/// Crashes the old primary's SQL Server instance at three points.
///
/// First, during the failover. The run must succeed, but the status must not show the instance as healthy.
///
/// Second, just before data movement is resumed. The run must halt until the instance restarts.
///
/// Third, while the run is waiting for the instance. The run must keep waiting, and the task output must name the
/// instance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_halts_if_old_primary_crashes_before_replication_resumes() {
    let directory = tempfile::tempdir().expect("a folder");
    let mut pom = pom(directory.path()).await;
    pom.disable_rollback().expect("applied");
    let mut orders = track_orders(&pom);
    let run = start_switchover(&pom, "db2");
    kill_instance_at_step(&mut pom, &run, &mut orders, "3", "pomdb1", &["step 3", "POMDB1"]).await;
    let effects = effects(&pom).await;
    assert_eq!((effects.forced, effects.role.as_str(), effects.primaries), (0, "db2", vec!["POMDB2".to_owned()]));
    assert!(
        effects.detach_reason.starts_with("data movement paused on pomdb1"),
        "the old primary must not be reported as healthy: {:?}",
        effects.detach_reason
    );
    restart_instance(&pom, "pomdb1").await;

    stop(&pom);
    pause(&pom, "POMDB1");
    let mut orders = track_orders(&pom);
    let run = start_resume(&pom, "db1");
    let outcome = kill_instance_at_step(&mut pom, &run, &mut orders, "1", "pomdb1", &["step 1", "POMDB1"]).await;
    assert!(!outcome.halts.is_empty(), "{outcome:#?}");
    assert!(!is_paused(&pom, "pomdb1"));
    assert_eq!(command::group(&pom.cluster, GROUP).expect("status")["limits"], serde_json::json!([]));

    stop(&pom);
    let mut orders = track_orders(&pom);
    let run = start_resume(&pom, "db1");
    let awaited = async |pom: &mut AvayaPomLab, order: &FirstDispatchOfStep| {
        if order.step != "2" {
            return;
        }
        pom.fleet.kill("pomdb1", sqlserver::SERVICE).expect("kill the instance");
        poll_until(RUN_TIMEOUT, "task output naming the awaited instance", || {
            let view = pom.cluster.json(&["show", &run])?;
            let step = view["steps"].as_array().into_iter().flatten().find(|step| step["id"] == "2").cloned();
            let tasks_text = step.unwrap_or_default()["tasks"].to_string();
            anyhow::ensure!(tasks_text.contains("POMDB1"), "{tasks_text}");
            Ok(())
        })
        .expect("the task output names the instance");
        pom.fleet.service("pomdb1", sqlserver::SERVICE, "start").await.expect("the instance starts again");
    };
    let outcome =
        drive(&mut pom, &mut orders, &run, awaited, async |_, reason| panic!("unexpected halt: {reason}")).await;
    assert_eq!(outcome.view["phase"], "succeeded", "{outcome:#?}");
}

/// The old primary's SQL Server instance dies after the failover, before Baton checks whether data movement to it is
/// suspended. `baton status` then reports the state of data movement as unknown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_primary_lost_during_switchover_shows_as_paused_until_replication_resumes() {
    let directory = tempfile::tempdir().expect("a folder");
    let mut pom = pom(directory.path()).await;
    let mut orders = track_orders(&pom);
    let run = start_switchover(&pom, "db2");
    kill_instance_at_step(&mut pom, &run, &mut orders, "4", "pomdb1", &["step 4", "POMDB1"]).await;
    let group = command::group(&pom.cluster, GROUP).expect("status");
    assert_eq!(group["primary"], "db2");
    let limits = group["limits"].to_string();
    assert!(limits.contains("data movement paused on pomdb1, as far as is known: it could not be asked"), "{limits}");
    restart_instance(&pom, "pomdb1").await;
    stop_and_resume(&mut pom).await;
    assert!(!is_paused(&pom, "pomdb1"));
    assert_eq!(command::group(&pom.cluster, GROUP).expect("status")["limits"], serde_json::json!([]));
}

/// Replaces the availability group's listener, and returns the previous one.
fn exchange_listener(
    pom: &AvayaPomLab,
    listener: Option<AvailabilityGroupListener>,
) -> Option<AvailabilityGroupListener> {
    let exchange = |world: &mut sqlserver::world::SimulationState| {
        let group = world.groups.get_mut(AVAILABILITY_GROUP).expect("its availability group");
        std::mem::replace(&mut group.listener, listener)
    };
    pom.instances.control().change(exchange).expect("the simulator's state")
}

/// Aborts the run after the SQL Server failover, but before Baton records the new primary. The rollback must move the
/// database back to the old primary, even though data movement to it is suspended. It must also restart POM.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchover_aborted_after_database_failover_rolls_back_fully() {
    let directory = tempfile::tempdir().expect("a folder");
    let mut pom = pom(directory.path()).await;
    let mut orders = track_orders(&pom);
    let run = start_switchover(&pom, "db2");
    // Remove the availability group listener. The run then blocks before Baton records the new primary, so the test can
    // abort it at that point.
    let mut listener = None;
    let abort = async |pom: &mut AvayaPomLab, order: &FirstDispatchOfStep| match order.step.split('.').next() {
        Some("2") if listener.is_none() => listener = exchange_listener(pom, None),
        Some("5") => {
            pom.cluster.json(&["abort", &run, "--reason", "a test"]).expect("aborted");
            exchange_listener(pom, listener.take());
        }
        _ => {}
    };
    let ended =
        try_to_drive(&mut pom, &mut orders, &run, abort, async |_, reason| panic!("unexpected halt: {reason}")).await;
    let message = format!("{:#}", ended.expect_err("the run was aborted"));
    assert!(message.contains("rolled back"), "{message}");
    let effects = effects(&pom).await;
    assert_eq!((effects.failovers, effects.forced, effects.primaries), (2, 0, vec!["POMDB1".to_owned()]));
    assert_eq!((effects.role.as_str(), effects.epoch, effects.detach_reason.as_str()), ("db1", 1, ""));
    assert_eq!(effects.pom, stop_start_counts(1, 2));
    let starts =
        story::pom::effects(&pom).expect("POM's journals").into_iter().filter(|(_, effect)| effect.verb == "start");
    let last: Vec<String> = starts.map(|(machine, _)| machine).skip(POM_SERVERS.len()).collect();
    assert_eq!(last.first().map(String::as_str), Some("pom1"), "the primary POM server first: {last:?}");
}
