//! Failover and fencing with a hung primary, an outdated policy, or synchronous replication turned off outside Baton.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{postgresql::NAME, story::command};
use baton_test_kit::poll::poll_until;

use super::{PostgresTestCluster, TIMEOUT, with_cluster, with_version_1_cluster};

fn replace_hung_primary(cluster: &PostgresTestCluster, old: usize, new: usize) -> Result<()> {
    cluster.wait_until_ready(new)?;
    cluster.insert(old)?;
    let rows = cluster.count_rows(old)?;
    let hung = cluster.server(old).postmaster();
    cluster.server(old).freeze_postmaster()?;
    cluster.wait_until_primary(new)?;
    // A synchronous standby fences the old primary, so the failover does not wait for this.
    poll_until(TIMEOUT, "end of the hung postmaster", || {
        ensure!(cluster.server(old).postmaster() != hung);
        Ok(())
    })?;
    ensure!(cluster.count_rows(new)? == rows, "commits were lost");
    cluster.insert(new)?;
    cluster.rejoin(old, &[])
}

mod long {
    use super::*;

    #[test]
    fn failover_fetches_missing_wal_from_hung_or_stopped_primary() {
        with_cluster(1, |cluster| {
            for (old, new, is_hung) in [(0, 1, true), (1, 0, false)] {
                cluster.wait_until_ready(new)?;
                cluster.server(new).run_init_script("stop")?;
                cluster.wait_for_member(new, "stopped standby", |replication| replication["role"] == "down")?;
                cluster.insert(old)?;
                let rows = cluster.count_rows(old)?;
                // Wait until Baton has polled the primary's replication status again. Baton considers the standby out of
                // date only if it has seen the primary running after the standby went down.
                let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
                cluster.wait_for_member(old, "newer sample", |replication| {
                    replication["seen"].as_u64().is_some_and(|seen| u128::from(seen) > now)
                })?;
                if is_hung {
                    cluster.server(old).freeze_postmaster()?;
                } else {
                    cluster.server(old).run_init_script("stop")?;
                }
                cluster.wait_for_member(old, "failed primary", |replication| replication["role"] != "primary")?;
                cluster.server(new).boot()?;
                cluster.wait_for_member(new, "stale standby", |replication| replication["problem"] == "stale")?;
                cluster.run("failover", &[])?.expect(0, &[])?;
                ensure!(cluster.count_rows(new)? == rows, "commits were lost");
                cluster.rejoin(old, &[])?;
            }
            Ok(())
        });
    }

    #[test]
    fn standby_is_no_split_brain_when_policy_forbids_stopping_it() {
        with_cluster(1, |cluster| {
            let change = "hosts: { pg2: { vars: { local_server: { service: not-in-policy } } } }";
            cluster.lab.group_file.apply_overrides(&cluster.lab.cluster, change)?;
            let health = poll_until(TIMEOUT, "policy error of the standby", || {
                let group = command::group(&cluster.lab.cluster, NAME)?;
                let mut components = group["components"].as_array().into_iter().flatten();
                let refused = components.find(|view| view["what"].to_string().contains("not-in-policy"));
                refused.map(|view| view["health"].clone()).with_context(|| group["components"].to_string())
            })?;
            ensure!(health == "unknown", "the standby is {health}");

            // A real second primary is still killed.
            cluster.sql(1, "SELECT pg_promote(wait => false)")?;
            poll_until(TIMEOUT, "end of the second primary", || {
                ensure!(cluster.server(1).postmaster().is_none());
                Ok(())
            })?;
            cluster.insert(0)
        });
    }

    #[test]
    fn hung_primary_is_killed_and_replaced() {
        with_cluster(1, |cluster| {
            let (file, baton) = (&cluster.lab.group_file, &cluster.lab.cluster);
            cluster.write_group("on")?;
            // An override would replace the whole command, and the product's own probe would not be tested.
            file.edit_product(baton, "product.yaml", r#"-t, "3""#, r#"-t, "2""#)?;
            // During the grace period after a run, this repair would compete with the failover.
            file.merge("automatic: { repairs: { start: null } }")?;
            file.apply_overrides(baton, "components: { answers: { every: 200ms } }")?;
            replace_hung_primary(cluster, 0, 1)?;
            cluster.run("synchronous", &[])?.expect(0, &[])?;
            replace_hung_primary(cluster, 1, 0)
        });
    }

    #[test]
    fn failover_refuses_promotion_after_synchronous_replication_was_disabled() {
        with_version_1_cluster(1, |cluster| {
            cluster.run("synchronous", &[])?.expect(0, &[])?;
            cluster.server(1).run_init_script("stop")?;
            cluster.wait_for_alert("commits-blocked", true)?;
            cluster.set(0, "synchronous_standby_names", "")?;
            cluster.insert(0)?;
            cluster.wait_for_alert("synchronous", true)?;
            cluster.wait_for_alert("commits-blocked", false)?;

            cluster.apply("on")?;
            cluster.lab.crash(0)?;
            cluster.server(1).boot()?;
            cluster.wait_for_member(1, "running standby", |replication| replication["role"] == "standby")?;
            // Start a manual failover, using `--override` to bypass the standby health check. An automatic failover may
            // already be running instead. Whichever failover runs must fail, because Baton cannot prove that the standby
            // has every commit.
            poll_until(TIMEOUT, "failover without a proof", || {
                let result = cluster.run("failover", &["--override", "standby=test"])?;
                let run = cluster.lab.cluster.json(&["show", &cluster.newest_run()?.unwrap_or_default()])?;
                let has_ended = run["over"] == true && run.to_string().contains("BTN-0833");
                ensure!(has_ended || cluster.query(1, "pg_is_in_recovery()")? == "false", "{}", result.text);
                Ok(())
            })?;
            ensure!(
                cluster.query(1, "pg_is_in_recovery()")? == "true",
                "the standby was promoted without the last commit"
            );
            Ok(())
        });
    }
}
