//! Genesys Framework: unfit secondaries, a forced failover onto one, and the writes that a switchback discards.

use std::{path::Path, time::Duration};

use anyhow::ensure;
use baton_lab::{
    cluster::{Binaries, until},
    genesys::{
        Installation, Pace, Site,
        installation::{ACCEPT, NAME},
        site::{CONFIG, GROUP, MESSAGE, SCS},
    },
    horizon,
    sqlserver::{SERVICE, Writer, world::group::ClusterType, writer},
};
use baton_system_tests::table_tests;
use serde_json::Value;

use crate::{
    faults::{Fault, Secondary, refuse_next_failover, shorten_session_timeout},
    operator::{Operator, WITHIN},
};

const FAILOVER: [&str; 3] = ["failover", NAME, ACCEPT];
const SWITCHBACK: [&str; 3] = ["run", NAME, "switchback"];
const RESEED: [&str; 3] = ["run", NAME, "reseed"];

table_tests! {
    /// The fault, and what an accepted failover says to do first, if it is refused.
    const CASES: (Fault, Option<&str>);
    mod forced_failover => check_forced_failover;
    suspended: (Fault::Suspended, None),
    send_stalled: (Fault::SendStalled, None),
    disconnected: (Fault::Disconnected, None),
    suspect: (Fault::Suspect, Some("SET HADR OFF")),
    frozen: (Fault::Frozen, Some("restart it if it hangs")),
    not_joined: (Fault::NotJoined, None),
    stopped: (Fault::Stopped, Some("Start SQL Server")),
}

/// Installs Framework and starts it at site 1.
async fn install(directory: &Path) -> Installation {
    let helper = horizon::helper().expect("cargo builds baton-lab before this test");
    let binaries = Binaries::beside_this().expect("the programs");
    let lab = Installation::build(directory, helper, binaries, Pace::Quick, |_| {}).await.expect("an installation");
    shorten_session_timeout(lab.world.instances.control());
    operator(&lab).run_to(&["run", NAME, "start"], "succeeded");
    lab
}

fn operator(lab: &Installation) -> Operator<'_> {
    Operator { cluster: &lab.cluster, group: NAME }
}

fn node2<'a>(lab: &'a Installation, database: &'a str) -> Secondary<'a> {
    let (fleet, control) = (&lab.world.fleet, lab.world.instances.control());
    Secondary { fleet, control, machine: "node2", instance: "NODE2", primary: "NODE1", database }
}

fn assert_serving(lab: &Installation, site: Site) {
    assert_eq!(lab.world.instances.control().primaries(GROUP).expect("the primaries"), [site.instance()]);
    for service in [CONFIG, SCS, MESSAGE] {
        assert!(lab.world.fleet.runs(&site.conf(), service), "{service} is down at {}", site.name());
    }
}

/// Starts a switchback, and aborts it when the step whose name starts with `name` is running.
fn abort_switchback_at(lab: &Installation, name: &str) {
    let run = operator(lab).start(&SWITCHBACK);
    let running =
        |step: &Value| step["state"] == "running" && step["name"].as_str().is_some_and(|own| own.starts_with(name));
    let view = operator(lab).follow_until(&run, running);
    assert_eq!(view["phase"], "running", "{}", baton_crashes::drive::told(&view));
    operator(lab).abort(&run);
}

/// Installs Framework with a load on `logs1`, and with limits that make a fault show within seconds.
async fn install_with_load(directory: &Path) -> Installation {
    let lab = install(directory).await;
    lab.edit("group.yaml", "every: 1s", "every: 1s, max_lag: 4s").expect("a lower threshold");
    lab.edit("group.yaml", "tls: trust", "tls: trust, connect_timeout: 3s").expect("a shorter timeout");
    lab.world.instances.control().set_load("logs1", 5).expect("a load");
    lab
}

/// The failover works once the loss is accepted, or after the operator has done what its refusal says.
async fn check_forced_failover((fault, remedy): (Fault, Option<&str>)) {
    let directory = tempfile::tempdir().expect("a directory");
    let lab = install_with_load(directory.path()).await;
    let (operator, secondary) = (operator(&lab), node2(&lab, "logs1"));
    operator.wait_for_assessment("site2", "ready", "");
    secondary.inject(fault);
    let (assessment, reason) = fault.expected_status();
    operator.wait_for_assessment("site2", assessment, reason);
    lab.world.fleet.kill("node1", SERVICE).expect("killed");

    if let Some(remedy) = remedy {
        operator.assert_refused(&FAILOVER, remedy);
        match fault {
            Fault::Suspect => secondary.inject(Fault::NotJoined),
            _ => secondary.repair(fault).await,
        }
        until(WITHIN, "plan without a refusal", || {
            let warnings = lab.cluster.json(&["plan", NAME, "failover"])?["warnings"].to_string();
            ensure!(!warnings.contains("BTN-0106"), "{warnings}");
            Ok(())
        })
        .expect("the repair takes effect");
    }
    operator.run_to(&FAILOVER, "succeeded");
    assert_serving(&lab, Site::Two);
}

/// The runbook `switchback` moves the role in either direction, and is the only planned move of this product.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfit_secondary_shows_in_status_and_switchback_stops_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let lab = install_with_load(directory.path()).await;
    let (operator, secondary) = (operator(&lab), node2(&lab, "logs1"));
    let stops = || lab.world.effects().expect("the journals").into_iter().filter(|effect| effect.2 == "stop").count();

    for &(fault, _) in CASES {
        eprintln!("{fault:?}");
        operator.wait_for_assessment("site2", "ready", "");
        secondary.inject(fault);
        let (assessment, reason) = fault.expected_status();
        operator.wait_for_assessment("site2", assessment, reason);
        operator.wait_for_alert("standby/site2");
        operator.assert_refused(&["failover", NAME], "BTN-0");
        match fault {
            Fault::SendStalled => abort_switchback_at(&lab, "Wait until Node 1 has everything"),
            Fault::Disconnected => abort_switchback_at(&lab, "Wait until data moves"),
            Fault::Frozen => abort_switchback_at(&lab, "Node 1 runs as Secondary"),
            Fault::Suspect | Fault::NotJoined => operator.assert_refused(&SWITCHBACK, "baton run framework reseed"),
            // A switchback would start the instance.
            Fault::Stopped => operator.assert_refused(&FAILOVER, "Start SQL Server"),
            // See below.
            Fault::Suspended => {}
            Fault::RedoStalled => unreachable!("not in this table"),
        }
        assert_eq!(stops(), 0);
        assert_serving(&lab, Site::One);
        match fault {
            Fault::NotJoined => drop(operator.run_to(&[&RESEED[..], &["-i", "databases=logs1"]].concat(), "succeeded")),
            _ => secondary.repair(fault).await,
        }
    }

    // A switchback resumes a suspended copy before it stops anything.
    operator.wait_for_assessment("site2", "ready", "");
    secondary.inject(Fault::Suspended);
    operator.wait_for_assessment("site2", "not_ready", "suspended");
    refuse_next_failover(lab.world.instances.control(), "NODE2");
    // The phase is not "rolled back", because the resume and the backups have no undo.
    operator.run_to(&SWITCHBACK, "aborted");
    assert_serving(&lab, Site::One);
    operator.wait_for_alert("rollback");
    operator.wait_for_assessment("site2", "ready", "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn switchback_after_abort_writes_new_backup_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let lab = install(directory.path()).await;
    lab.world.instances.control().set_load("logs1", 5).expect("a load");
    node2(&lab, "logs1").inject(Fault::SendStalled);
    abort_switchback_at(&lab, "Wait until Node 1 has everything");
    node2(&lab, "logs1").repair(Fault::SendStalled).await;
    operator(&lab).run_to(&SWITCHBACK, "succeeded");
    assert_serving(&lab, Site::Two);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_writes_are_discarded_only_with_consent() {
    let directory = tempfile::tempdir().expect("a directory");
    let lab = install(directory.path()).await;
    let (operator, control) = (operator(&lab), lab.world.instances.control());
    let config = lab.world.database(Site::One, "config");
    writer::prepare(&config).await.expect("a table");
    node2(&lab, "config").inject(Fault::SendStalled);
    let client = Writer::start(vec![config], Duration::from_millis(25));
    client.has_written(3, WITHIN).await.expect("writes");
    let acknowledged = client.stop().await.acknowledged;
    lab.world.fleet.kill("node1", SERVICE).expect("killed");
    operator.run_to(&FAILOVER, "succeeded");
    control.heal().expect("healed");
    lab.world.fleet.service("node1", SERVICE, "start").await.expect("started");

    operator.assert_refused(&SWITCHBACK, "--accept-data-loss");
    operator.assert_refused(&RESEED, "--accept-data-loss");
    operator.wait_for_assessment("site1", "not_ready", "");
    assert!(acknowledged.is_subset(&writer::hardened(control, "NODE1", "config").expect("the rows")));

    operator.run_to(&[&SWITCHBACK[..], &[ACCEPT]].concat(), "succeeded");
    assert_serving(&lab, Site::One);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_failover_finishes_and_names_unjoined_database() {
    let directory = tempfile::tempdir().expect("a directory");
    let lab = install(directory.path()).await;
    node2(&lab, "logs1").inject(Fault::Suspended);
    node2(&lab, "logs2").inject(Fault::NotJoined);
    node2(&lab, "config").inject(Fault::Disconnected);
    lab.world.fleet.kill("node1", SERVICE).expect("killed");

    let view = operator(&lab).run_to(&FAILOVER, "succeeded");
    assert!(view["steps"].to_string().contains("not joined, and so unavailable: logs2"), "{view}");
    assert!(view["accepted_loss"].to_string().contains("the target has no copy of it"), "{view}");
    assert_serving(&lab, Site::Two);
    until(WITHIN, "warning about logs2", || {
        let members = operator(&lab).status()["members"].take();
        ensure!(members[1]["replication"].to_string().contains("logs2"), "{members}");
        Ok(())
    })
    .expect("status names the database");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_stops_for_pacemaker_but_not_for_cluster_type_none() {
    let directory = tempfile::tempdir().expect("a directory");
    let lab = install(directory.path()).await;
    let set_cluster_type = |cluster: ClusterType| {
        let changed = lab.world.instances.control().change(|world| {
            world.groups.get_mut(GROUP).expect("the availability group").cluster = cluster;
        });
        changed.expect("the simulator's state");
    };
    lab.world.fleet.kill("node1", SERVICE).expect("killed");

    set_cluster_type(ClusterType::External);
    let view = operator(&lab).run_to(&FAILOVER, "halted");
    assert!(baton_crashes::drive::told(&view).contains("cluster_type != 'EXTERNAL'"), "{}", view["why"]);
    assert!(lab.world.fleet.runs("conf1", CONFIG) && lab.world.instances.asked("NODE2", "force_failover").is_empty());
    operator(&lab).abort(view["id"].as_str().expect("the run's id"));

    set_cluster_type(ClusterType::None);
    operator(&lab).run_to(&FAILOVER, "succeeded");
    assert_serving(&lab, Site::Two);
}
