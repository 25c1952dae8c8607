//! A fast POM lab, and runs in it that are driven to their end. A test can act at each order, at the moment when it is
//! sent.

use std::{future::Future, path::Path, process::Output, time::Duration};

use baton_crashes::first_orders::FirstOrders;
pub use baton_crashes::{drive::Way, first_orders::Order, news::Chronicle as Orders};
use baton_lab::{
    cluster::{Binaries, until},
    horizon,
    pom::{AVAILABILITY_GROUP, DATABASE, GROUP, POM_SERVERS, Pom, SERVERS, SERVICE, Setting},
    sqlserver::{self, world},
};

/// How long a run may take with all its accidents, on a loaded machine.
pub const WITHIN: Duration = Duration::from_secs(180);

/// Builds a fast lab.
pub async fn pom(directory: &Path, suspends: bool) -> Pom {
    let helper = horizon::helper().expect("cargo builds baton-lab before this test");
    let binaries = Binaries::beside_this().expect("the programs");
    let setting = Setting { suspends, timing: world::Options::quick(), warm_up_ms: 5, window: None };
    Pom::build(directory, helper, binaries, &setting, |_| {}).await.expect("a world")
}

/// Begins a switchover. Returns the run's name.
pub fn begin(pom: &Pom, to: &str) -> String {
    begin_with(pom, &["switchover", GROUP, "--to", to])
}

/// Begins to resume a member's data movement. Returns the run's name.
pub fn begin_to_resume(pom: &Pom, member: &str) -> String {
    begin_with(pom, &["run", GROUP, "resume-data-movement", "-i", &format!("member={member}")])
}

fn begin_with(pom: &Pom, words: &[&str]) -> String {
    // A replica that has just restarted is not ready for a moment.
    let said = until(WITHIN, "ready target", || {
        let said = start(pom, words);
        let message = String::from_utf8_lossy(&said.stderr);
        anyhow::ensure!(said.status.success() || !message.contains("BTN-0262"), "{message}");
        Ok(said)
    });
    let said = said.expect("the target is ready");
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    String::from_utf8_lossy(&said.stdout).trim().to_owned()
}

/// Asks for a run outside the maintenance window. Returns the output.
pub fn start(pom: &Pom, words: &[&str]) -> Output {
    let more = ["--yes", "--detach", "--reason", "a test", "--override", "window=a test"];
    pom.cluster.baton(&[words, &more].concat()).expect("run baton")
}

/// Stops POM on all its servers, as for maintenance.
pub fn stop(pom: &Pom) {
    let said = pom.cluster.baton(&["run", GROUP, "stop", "--yes", "--reason", "a test"]).expect("run baton");
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    assert!(POM_SERVERS.iter().all(|server| !pom.fleet.runs(server.0, SERVICE)), "POM is stopped");
}

/// Drives a run to its end. It confirms what a person is asked, and retries what has halted, after `mend`. `at` gets
/// the first order of every step, even while a command is running.
pub async fn drive(
    pom: &mut Pom,
    orders: &mut Orders,
    run: &str,
    at: impl AsyncFnMut(&mut Pom, &Order),
    mend: impl AsyncFnMut(&mut Pom, &str),
) -> Way {
    try_to_drive(pom, orders, run, at, mend).await.unwrap_or_else(|error| panic!("{error:#}"))
}

/// The same for a run that may fail.
pub async fn try_to_drive(
    pom: &mut Pom,
    orders: &mut Orders,
    run: &str,
    at: impl AsyncFnMut(&mut Pom, &Order),
    mend: impl AsyncFnMut(&mut Pom, &str),
) -> anyhow::Result<Way> {
    baton_crashes::drive::drive(pom, orders, run, WITHIN, &mut FirstOrders::new(at, mend)).await
}

/// The orders that are logged from now on.
pub fn from_now(pom: &Pom) -> Orders {
    Orders::of(&pom.cluster).expect("the logs")
}

/// Starts an instance again, and waits until it has recovered: it runs, and its replica is primary or receives data.
pub async fn recovered(pom: &Pom, machine: &str) {
    pom.fleet.service(machine, sqlserver::SERVICE, "start").await.expect("the instance starts");
    let instance = instance(machine);
    until(WITHIN, "instance that has recovered", || {
        let world = pom.instances.control().world()?;
        let primaries = pom.instances.control().primaries(AVAILABILITY_GROUP)?;
        let hadr = world.database(instance, DATABASE).and_then(|database| database.hadr.as_ref());
        let well = hadr.is_some_and(|hadr| hadr.suspended.is_some() || hadr.movement.moves());
        anyhow::ensure!(primaries.len() == 1 && (primaries[0] == instance || well), "{primaries:?}, {hadr:?}");
        Ok(())
    })
    .expect("recovered");
}

pub fn instance(machine: &str) -> &'static str {
    SERVERS.iter().find(|server| server.0 == machine).expect("a database server").1
}

/// A mend that does nothing.
pub fn nothing() -> impl Future<Output = ()> {
    std::future::ready(())
}
