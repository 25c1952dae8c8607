//! Tests PostgreSQL topologies with delayed standbys, cascading standbys, and standbys at different WAL positions.

use anyhow::{Result, ensure};
use baton_lab::postgresql::NAME;

use crate::health::{PostgresTestCluster, with_cluster, with_version_1_cluster};

fn synchronous_standbys(cluster: &PostgresTestCluster, primary: usize) -> Result<String> {
    cluster.query(primary, "current_setting('synchronous_standby_names')")
}

#[test]
fn delayed_standby_keeps_its_delay_across_a_switchover() {
    with_version_1_cluster(2, |cluster| {
        cluster.set(2, "recovery_min_apply_delay", "1h")?;
        let (rows, postmaster) = (cluster.count_rows(2)?, cluster.server(2).postmaster());
        cluster.insert(0)?;
        cluster.run("synchronous", &[])?.expect(0, &[])?;
        cluster.run("switchover", &["--to", "a2"])?.expect(0, &[])?;
        ensure!(synchronous_standbys(cluster, 1)? == r#"1 ("pg1")"#);
        cluster.insert(1)?;
        cluster.rejoin(2, &[])?;
        ensure!(cluster.server(2).postmaster() == postmaster, "the delayed standby was restarted");
        ensure!(cluster.count_rows(2)? == rows, "the delayed standby has lost its delay");

        cluster.set(2, "recovery_min_apply_delay", "0")?;
        cluster.wait_for_replay(1, 2)
    });
}

#[test]
fn plan_warns_when_another_standby_is_ahead_of_target() {
    with_version_1_cluster(2, |cluster| {
        cluster.set(1, "primary_conninfo", "")?;
        cluster.wait_for_sql(1, "NOT EXISTS (SELECT FROM pg_stat_wal_receiver)")?;
        cluster.insert(0)?;
        cluster.wait_for_replay(0, 1)?;
        let text = cluster.baton(&["plan", NAME, "force", "--to", "a2"])?.text;
        ensure!(text.contains("a3 is further ahead than a2"), "the plan does not name the better standby: {text}");

        cluster.sql(0, "ALTER SYSTEM SET hot_standby = off")?;
        cluster.run("switchover", &["--to", "a3"])?.expect(5, &["hot_standby"])?;
        cluster.sql(0, "ALTER SYSTEM RESET hot_standby")?;

        // Make pg2 a cascading standby of pg3. Baton must not choose a cascading standby as the synchronous one.
        let upstream = cluster.server(2);
        let conninfo = format!("host={} port={} user=postgres application_name=pg2", upstream.address, upstream.port);
        cluster.set(1, "primary_conninfo", &conninfo)?;
        cluster.wait_for_sql(2, "EXISTS (SELECT FROM pg_stat_replication WHERE state = 'streaming')")?;
        cluster.run("synchronous", &[])?.expect(0, &[])?;
        ensure!(synchronous_standbys(cluster, 0)? == r#"1 ("pg3")"#);

        let standby = cluster.server(1);
        standby.run_init_script("stop")?;
        standby.postgres("pg_checksums", &["--disable", "-D", &standby.data().display().to_string()])?;
        let text = cluster.baton(&["plan", NAME, "rejoin", "-i", "member=a2"])?.text;
        ensure!(text.contains("wal_log_hints"), "{text}");
        Ok(())
    });
}

#[test]
fn automatic_failover_without_targets_skips_stopped_standby() {
    with_cluster(2, |cluster| {
        cluster.server(1).run_init_script("stop")?;
        cluster.wait_for_member(1, "stopped standby", |replication| replication["role"] == "down")?;
        cluster.lab.group_file.write(&cluster.lab.world.group_text("on").replace(", to: a2", ""))?;
        // These repairs would start the stopped servers again.
        cluster.lab.group_file.merge("automatic: { repairs: { start: null, rejoin: null } }")?;
        cluster.lab.group_file.apply(&cluster.lab.cluster, "test")?;
        cluster.wait_until_ready(2)?;
        cluster.insert(0)?;
        let rows = cluster.count_rows(0)?;
        cluster.server(0).kill()?;
        cluster.wait_until_primary(2)?;
        ensure!(cluster.count_rows(2)? == rows, "commits were lost");
        cluster.insert(2)
    });
}
