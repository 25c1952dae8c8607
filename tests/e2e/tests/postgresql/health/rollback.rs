//! Tests runs in which the standby becomes unhealthy after the prechecks have passed. The rollback must leave the old
//! primary accepting writes.

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::poll::poll_until;

use super::{PostgresTestCluster, TIMEOUT, downtime, with_cluster, with_version_1_cluster};

/// Applies the runbooks with an added `confirm` step as a breakpoint, so that a test can inject its fault after all
/// checks have passed. Each breakpoint is a file, and the start of the step before which the run waits.
fn apply_with_breakpoints(cluster: &PostgresTestCluster, breakpoints: &[(&str, &str)]) -> Result<()> {
    let (file, baton) = (&cluster.lab.group_file, &cluster.lab.cluster);
    for (runbook, step) in breakpoints {
        file.edit_product(baton, runbook, step, &format!("  - confirm: Continue\n{step}"))?;
    }
    // Remove the `automatic` section, because an automatic failover cannot use a runbook that waits for a confirmation.
    file.apply_overrides(
        baton,
        "{ automatic: null, vars: { patch: [/usr/lib/postgresql/15/bin/pg_isready, --version] } }",
    )
}

/// Runs a runbook, and calls `fault` while the run waits at the added `confirm` step. The run must then fail with
/// `reason`, and be rolled back.
fn expect_rollback(
    cluster: &PostgresTestCluster,
    runbook: &str,
    reason: &str,
    fault: impl FnOnce() -> Result<()>,
) -> Result<()> {
    cluster.wait_for_replay(0, 1)?;
    cluster.wait_until_ready(1)?;
    let previous = cluster.newest_run()?;
    cluster.run(runbook, &["--detach"])?.expect(0, &[])?;
    let id = cluster.newest_run()?.context("no run has started")?;
    poll_until(TIMEOUT, "breakpoint", || {
        let view = cluster.lab.cluster.json(&["show", &id])?;
        ensure!(view["steps"].as_array().into_iter().flatten().any(|step| step["state"] == "waiting"));
        Ok(())
    })?;
    fault()?;
    cluster.lab.cluster.json(&["confirm", &id, "--reason", "test"])?;
    let run = cluster.wait_for_run_after(previous.as_deref())?;
    // A run ends as "aborted" instead of "rolled back" if it leaves changes behind, such as the packages that the
    // `patch` runbook installed.
    let phase = if runbook == "patch" { "aborted" } else { "rolled back" };
    ensure!(run["phase"] == phase, "{runbook} is {}: {}", run["phase"], run["why"]);
    ensure!(run.to_string().contains(reason), "{runbook} does not mention {reason:?}");
    // Commit locally, because the synchronous standby may still be unhealthy and would block the write.
    cluster.sql(0, "SET synchronous_commit = local; INSERT INTO orders DEFAULT VALUES")?;
    cluster.wait_for_alert("rollback", true)
}

#[test]
fn switchover_rolls_back_only_when_target_stops() {
    with_cluster(1, |cluster| {
        downtime::check_switchover(cluster)?;
        cluster.wait_until_ready(0)?;
        cluster.run("switchover", &[])?.expect(0, &[])?;

        apply_with_breakpoints(cluster, &[("switchover.yaml", "  - include: switch_over")])?;
        expect_rollback(cluster, "switchover", "not running", || cluster.server(1).run_init_script("stop"))
    });
}

mod long {
    use super::*;

    #[test]
    fn failover_that_could_lose_data_rolls_back_to_old_primary() {
        with_version_1_cluster(1, |cluster| {
            apply_with_breakpoints(cluster, &[("failover.yaml", "  - name: Stop the old primary")])?;
            expect_rollback(cluster, "failover", "BTN-0835", || cluster.server(1).run_init_script("stop"))?;
            cluster.server(1).boot()?;
            cluster.wait_for_replay(0, 1)?;

            // The failover restarts the crashed primary in standby mode, in order to fetch its WAL. The rollback must
            // therefore promote that server back to primary.
            cluster.run("synchronous", &[])?.expect(0, &[])?;
            expect_rollback(cluster, "failover", "paused", || {
                cluster.sql(1, "SELECT pg_wal_replay_pause()")?;
                cluster.server(0).power_off()
            })?;
            let setting = cluster.query(0, "current_setting('synchronous_standby_names')")?;
            ensure!(setting.contains("pg2"), "the rollback turned synchronous replication off");
            Ok(())
        });
    }

    /// Later versions terminate the query instead.
    #[test]
    fn switchover_rolls_back_when_wal_replay_is_blocked() {
        with_version_1_cluster(1, |cluster| {
            let (file, baton) = (&cluster.lab.group_file, &cluster.lab.cluster);
            file.edit_product(baton, "product.yaml", "timeout: 10s, pg.ready", "timeout: 3s, pg.ready")?;
            file.edit_product(baton, "patch.yaml", "timeout: 30s", "timeout: 3s")?;
            // The `before_stop` hook would be too late in `patch`.
            let breakpoints =
                [("switchover.yaml", "  - include: switch_over"), ("patch.yaml", "  - name: Read the WAL position")];
            apply_with_breakpoints(cluster, &breakpoints)?;

            expect_rollback(cluster, "switchover", "long_report", || cluster.block_replay(0, 1).map(drop))?;
            cluster.sql(1, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")?;

            let postmaster = cluster.server(0).postmaster();
            expect_rollback(cluster, "patch", "long_report", || cluster.block_replay(0, 1).map(drop))?;
            ensure!(cluster.server(0).postmaster() == postmaster, "patch stopped the primary");
            Ok(())
        });
    }
}
