//! Avaya POM and Genesys Framework on an availability group with CLUSTER_TYPE = NONE, as in containers.

use std::time::Duration;

use baton_lab::{
    genesys::{self as genesys_lab, GenesysSite},
    pom::{AVAILABILITY_GROUP, DATABASE, GROUP},
    sqlserver::{
        SqlServerSimulationController, SqlServerWriter,
        control::{StatementFault, StatementFaultKind},
        world::group::AvailabilityGroupClusterType,
        writer,
    },
};

use crate::{
    genesys,
    operator::{GroupCliRunner, WAIT_TIMEOUT},
    pom,
};

fn remove_cluster_manager(control: &SqlServerSimulationController, name: &str) {
    let changed = control.change(|world| {
        let group = world.groups.get_mut(name).expect("the availability group");
        (group.cluster, group.owner) = (AvailabilityGroupClusterType::None, None);
    });
    changed.expect("the simulator's state");
}

/// Asserts that the client writes again, and that `primary` has every write that was ever acknowledged to it.
async fn assert_no_write_lost(
    control: &SqlServerSimulationController,
    client: &SqlServerWriter,
    primary: &str,
    database: &str,
) {
    client.wait_for_writes(3, WAIT_TIMEOUT).await.expect("writes");
    let acknowledged = client.record().acknowledged;
    let lost = &acknowledged - &writer::hardened(control, primary, database).expect("the rows");
    assert!(lost.is_empty(), "{primary} lacks {lost:?} of {} rows in {database}", acknowledged.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pom_moves_there_and_back_without_losing_writes() {
    let directory = tempfile::tempdir().expect("a directory");
    let lab = pom::install(directory.path()).await;
    let (operator, control) = (GroupCliRunner { cluster: &lab.cluster, group: GROUP }, lab.instances.control());
    remove_cluster_manager(control, AVAILABILITY_GROUP);
    let client = lab.start_writer();
    client.wait_for_writes(3, WAIT_TIMEOUT).await.expect("writes");

    // The first attempt is refused after the primary went offline, so the run must bring that primary back.
    let refusal = StatementFault {
        instance: Some("POMDB2".to_owned()),
        statement: "FORCE_FAILOVER".to_owned(),
        times: Some(1),
        what: StatementFaultKind::Refuse { number: 15151, text: None },
    };
    control.add_fault(refusal).expect("a fault");
    for (member, phase, primary) in
        [("db2", "rolled back", "POMDB1"), ("db2", "succeeded", "POMDB2"), ("db1", "succeeded", "POMDB1")]
    {
        operator.wait_for_assessment(member, "ready", "");
        operator.run_to(&["switchover", GROUP, "--to", member, "--override", "window=a test"], phase);
        pom::assert_serving(&lab, primary).await;
        assert_no_write_lost(control, &client, primary, DATABASE).await;
        operator.wait_for_assessment("db3", "ready", "");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn genesys_moves_there_and_back_without_losing_writes() {
    let directory = tempfile::tempdir().expect("a directory");
    let lab = genesys::install(directory.path()).await;
    let (operator, control) = (genesys::operator(&lab), lab.genesys.instances.control());
    remove_cluster_manager(control, genesys_lab::site::GROUP);
    let clients = lab.start_writers(Duration::from_millis(100)).await.expect("writers");
    for site in [GenesysSite::Two, GenesysSite::One] {
        operator.wait_for_assessment(&site.name(), "ready", "");
        operator.run_to(&genesys::SWITCHBACK, "succeeded");
        genesys::assert_serving(&lab, site);
        for (database, client) in &clients {
            assert_no_write_lost(control, client, &site.instance(), database).await;
        }
    }
}
