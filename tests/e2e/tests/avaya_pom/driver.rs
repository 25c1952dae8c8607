//! Builds an Avaya POM test environment with short timings, and drives runs to completion. A test can pass a callback
//! that is called when a step is dispatched to an agent.

use std::{path::Path, process::Output, time::Duration};

use baton_crashes::dispatch_observer::StepDispatchObserver;
pub use baton_crashes::{
    dispatch_observer::FirstDispatchOfStep, drive::RunExecutionTrace, log_events::ClusterLogReader as Orders,
};
use baton_lab::{
    cluster::BatonBinaries,
    horizon,
    pom::{AVAILABILITY_GROUP, AvayaPomLab, AvayaPomLabOptions, DATABASE, GROUP, POM_SERVERS, SERVERS, SERVICE},
    sqlserver::{self, world},
};
use baton_test_kit::poll::poll_until;

/// Timeout for a run including its injected faults, on a loaded machine.
pub const RUN_TIMEOUT: Duration = Duration::from_secs(180);

/// Builds an Avaya POM test environment with short timings.
pub async fn pom(directory: &Path) -> AvayaPomLab {
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let binaries = BatonBinaries::locate().expect("the programs");
    let setting = AvayaPomLabOptions { suspends: true, timing: world::SimulationTimings::quick(), warm_up_ms: 5 };
    AvayaPomLab::build(directory, helper, binaries, &setting, |_| {}).await.expect("build the test environment")
}

/// Starts a switchover and returns the run ID.
pub fn start_switchover(pom: &AvayaPomLab, to: &str) -> String {
    start_when_ready(pom, &["switchover", GROUP, "--to", to])
}

/// Starts resuming a member's data movement and returns the run ID.
pub fn start_resume(pom: &AvayaPomLab, member: &str) -> String {
    start_when_ready(pom, &["run", GROUP, "resume-data-movement", "-i", &format!("member={member}")])
}

fn start_when_ready(pom: &AvayaPomLab, args: &[&str]) -> String {
    // Retry if the run is refused because the target is not ready. That is normal for a replica that has just
    // restarted.
    let output = poll_until(RUN_TIMEOUT, "ready target", || {
        let output = request_run(pom, args);
        let message = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(output.status.success() || !message.contains("BTN-0262"), "{message}");
        Ok(output)
    });
    let output = output.expect("the target is ready");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Requests a run with the maintenance window overridden, and returns the command's output.
pub fn request_run(pom: &AvayaPomLab, args: &[&str]) -> Output {
    let more = ["--yes", "--detach", "--reason", "a test", "--override", "window=a test"];
    pom.cluster.baton(&[args, &more].concat()).expect("run baton")
}

/// Stops POM on all its servers, as for maintenance.
pub fn stop(pom: &AvayaPomLab) {
    let output = pom.cluster.baton(&["run", GROUP, "stop", "--yes", "--reason", "a test"]).expect("run baton");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(POM_SERVERS.iter().all(|server| !pom.fleet.is_running(server.0, SERVICE)), "POM is stopped");
}

/// Stops POM, and resumes the data movement of db1 in a run that must not halt.
pub async fn stop_and_resume(pom: &mut AvayaPomLab) {
    stop(pom);
    let mut orders = track_orders(pom);
    let run = start_resume(pom, "db1");
    let outcome = drive(pom, &mut orders, &run, async |_, _| {}, async |_, reason| panic!("{reason}")).await;
    assert_eq!(outcome.view["phase"], "succeeded", "{outcome:#?}");
}

/// Drives a run to completion, confirming each `confirm` step. If the run halts, calls `repair` and retries the run.
///
/// Calls `on_order` as soon as each step is first sent to an agent, even if a `baton` command is still running at that
/// moment.
pub async fn drive(
    pom: &mut AvayaPomLab,
    orders: &mut Orders,
    run: &str,
    on_order: impl AsyncFnMut(&mut AvayaPomLab, &FirstDispatchOfStep),
    repair: impl AsyncFnMut(&mut AvayaPomLab, &str),
) -> RunExecutionTrace {
    try_to_drive(pom, orders, run, on_order, repair).await.unwrap_or_else(|error| panic!("{error:#}"))
}

/// Like `drive`, for a run that may fail.
pub async fn try_to_drive(
    pom: &mut AvayaPomLab,
    orders: &mut Orders,
    run: &str,
    on_order: impl AsyncFnMut(&mut AvayaPomLab, &FirstDispatchOfStep),
    repair: impl AsyncFnMut(&mut AvayaPomLab, &str),
) -> anyhow::Result<RunExecutionTrace> {
    baton_crashes::drive::drive(pom, orders, run, RUN_TIMEOUT, &mut StepDispatchObserver::new(on_order, repair)).await
}

/// Starts watching the coordinators' logs for tasks that are dispatched to agents.
pub fn track_orders(pom: &AvayaPomLab) -> Orders {
    Orders::of(&pom.cluster).expect("the logs")
}

/// Restarts a SQL Server instance and waits until it has recovered. Its replica must then be the primary, be receiving
/// data, or have data movement suspended.
pub async fn restart_instance(pom: &AvayaPomLab, machine: &str) {
    pom.fleet.service(machine, sqlserver::SERVICE, "start").await.expect("the instance starts");
    let instance = instance(machine);
    poll_until(RUN_TIMEOUT, "instance that has recovered", || {
        let world = pom.instances.control().world()?;
        let primaries = pom.instances.control().primaries(AVAILABILITY_GROUP)?;
        let hadr = world.database(instance, DATABASE).and_then(|database| database.hadr.as_ref());
        let is_recovered = hadr.is_some_and(|hadr| hadr.suspended.is_some() || hadr.movement.is_receiving_log());
        anyhow::ensure!(primaries.len() == 1 && (primaries[0] == instance || is_recovered), "{primaries:?}, {hadr:?}");
        Ok(())
    })
    .expect("recovered");
}

pub fn instance(machine: &str) -> &'static str {
    SERVERS.iter().find(|server| server.0 == machine).expect("a database server").1
}
