//! `pgbench` saturates the machine while the group has its default settings. `BATON_MINUTES` sets the duration.

use std::{thread, time::Duration};

use anyhow::ensure;

use crate::healing::{
    fixture::{HealingOptions, minutes_or, with_group},
    witness::read_alerts,
};

/// `BATON_MINUTES` also applies to the much longer unattended test.
const DURATION_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[test]
fn saturated_primary_causes_no_failover_or_critical_alert() {
    let seconds = minutes_or(1.0).min(DURATION_MAX).as_secs().to_string();
    with_group(&HealingOptions::default(), |group| {
        let (primary, started) = (&group.servers[0], group.query(0, "pg_postmaster_start_time()")?);
        let threads = thread::available_parallelism()?.to_string();
        let pgbench = |arguments: &[&str]| {
            primary
                .postgres("pgbench", &[&["-h", &primary.address, "-U", "postgres"], arguments, &["postgres"]].concat())
        };
        pgbench(&["--initialize", "--scale=10"])?;
        let mut critical = Vec::new();
        let report = thread::scope(|scope| {
            let load = scope.spawn(|| pgbench(&["--client=64", "--jobs", &threads, "--time", &seconds]));
            while !load.is_finished() {
                critical.extend(read_alerts(group)?.into_iter().filter(|alert| alert.is_critical));
                thread::sleep(POLL_INTERVAL);
            }
            load.join().expect("pgbench does not panic")
        });
        ensure!(critical.is_empty(), "critical alerts were raised: {critical:#?}");
        println!("{}", report?);
        ensure!(group.wait_until_healthy()? == 0, "the primary has moved");
        ensure!(group.query(0, "pg_postmaster_start_time()")? == started, "the primary was restarted");
        Ok(())
    });
}
