//! A copy of the synchronous standby confirms commits under its name, in a group that is not self-healing.

use anyhow::{Result, ensure};

use super::{PostgresTestCluster, with_version_1_cluster};
use crate::stray_copy::StandbyCopy;

fn check_shared_name_invalidates_proof(cluster: &PostgresTestCluster) -> Result<()> {
    let copy = StandbyCopy::take(cluster.server(1), &cluster.lab.world.registry)?;
    copy.start()?;
    cluster.wait_for_alert("shared-standby-name", true)?;
    cluster.wait_for_alert("synchronous", true)?;

    copy.remove()?;
    cluster.wait_for_alert("shared-standby-name", false)?;
    cluster.run("synchronous", &[])?.expect(0, &[])?;
    cluster.wait_for_alert("synchronous", false)?;
    cluster.insert(0)
}

#[test]
fn standby_that_a_copy_stood_in_for_is_not_promoted() {
    with_version_1_cluster(1, |cluster| {
        cluster.run("synchronous", &[])?.expect(0, &[])?;
        check_shared_name_invalidates_proof(cluster)?;

        let copy = StandbyCopy::take(cluster.server(1), &cluster.lab.world.registry)?;
        cluster.server(1).run_init_script("stop")?;
        copy.start()?;
        cluster.sql(0, "SET synchronous_commit = remote_apply; INSERT INTO orders DEFAULT VALUES")?;
        // A switchover plan takes a fresh sample of the primary.
        cluster.baton(&["plan", "orders", "switchover"])?;
        copy.stop()?;
        cluster.wait_for_alert("commits-blocked", true)?;
        cluster.lab.crash(0)?;
        cluster.server(1).boot()?;
        cluster.wait_for_member(1, "running standby", |replication| replication["role"] == "standby")?;
        let failover = cluster.run("failover", &[])?;
        ensure!(cluster.query(1, "pg_is_in_recovery()")? == "true", "the standby was promoted without the last commit");
        ensure!(failover.text.contains("lacks WAL that was confirmed under its name"), "{}", failover.text);
        Ok(())
    });
}
