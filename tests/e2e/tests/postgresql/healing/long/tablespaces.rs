//! Tablespaces whose volume is not mounted, or is full.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::{NAME, servers};
use baton_system_tests::small_disk::{SizeLimitedTmpfs, can_mount};
use baton_test_kit::poll::poll_until;

use crate::healing::fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

/// What the second host sees as the local directory.
fn standby_volume(group: &HealingGroup) -> PathBuf {
    group.local_directory().with_file_name("pg2.local")
}

fn create_table_in_tablespace(group: &HealingGroup) -> Result<()> {
    group.sql(0, &format!("CREATE TABLESPACE space LOCATION '{}'", group.local_directory().display()))?;
    group.sql(0, "CREATE TABLE spaced TABLESPACE space AS SELECT generate_series(1, 1000)")
}

fn restart_standby_after(group: &mut HealingGroup, change: impl FnOnce() -> Result<()>) -> Result<()> {
    group.stop_agent(1);
    group.servers[1].run_init_script("stop")?;
    change()?;
    group.servers[1].run_init_script("start")?;
    group.start_agent(1)
}

fn only_entry(directory: &Path) -> Result<PathBuf> {
    Ok(fs::read_dir(directory)?.next().context("the directory is empty")??.path())
}

#[test]
fn standby_that_started_without_its_tablespace_needs_a_new_copy() {
    with_group(&HealingOptions::pair(), |group| {
        create_table_in_tablespace(group)?;
        // Otherwise the standby would replay the whole table after its restart.
        group.sql(0, "CHECKPOINT; CREATE TABLE after_checkpoint ()")?;
        poll_until(RECOVERY_TIMEOUT, "replay", || group.sql(1, "TABLE after_checkpoint"))?;
        group.sql(1, "CHECKPOINT")?;

        let files = only_entry(&standby_volume(group))?;
        let unmounted = standby_volume(group).with_extension("unmounted");
        restart_standby_after(group, || Ok(fs::rename(&files, &unmounted)?))?;
        group.wait_for_output("status", "is missing. Mount the volume")?;
        group.sql(0, "INSERT INTO spaced VALUES (0)")?;
        group.wait_for_output("status", "needs a new copy")?;

        restart_standby_after(group, || {
            fs::remove_dir_all(&files)?;
            Ok(fs::rename(&unmounted, &files)?)
        })?;
        group.wait_for_replication(1, "reason", "needs a new copy")?;
        ensure!(group.run("switchover", &["--to", "a2"]).is_err() && group.wait_for_writer()? == 0);

        group.run("rejoin", &["-i", "member=a2", &format!("--accept-data-loss={NAME}")])?;
        group.wait_until_healthy()?;
        group.run("switchover", &["--to", "a2"])?;
        ensure!(group.wait_until_healthy()? == 1 && group.query(1, "SELECT count(*) FROM spaced")? == "1001");
        group.wait_for_clean_status()
    });
}

#[test]
fn missing_or_full_temporary_tablespace_only_raises_alerts() {
    with_group(&HealingOptions::pair(), |group| {
        group.sql(0, &format!("CREATE TABLESPACE scratch LOCATION '{}'", group.local_directory().display()))?;
        group.configure_all("temp_tablespaces = scratch")?;
        group.sql(0, "CHECKPOINT; CREATE TABLE after_checkpoint ()")?;
        poll_until(RECOVERY_TIMEOUT, "replay", || group.sql(1, "TABLE after_checkpoint"))?;
        group.sql(1, "CHECKPOINT")?;

        // Only new processes see the empty volume.
        let files = only_entry(&standby_volume(group))?;
        ensure!(can_mount());
        let volume = SizeLimitedTmpfs::over(&standby_volume(group), 8);
        servers::chown_to_postgres(&standby_volume(group))?;
        restart_standby_after(group, || Ok(()))?;
        group.wait_for_output("status", "is missing. Mount the volume")?;
        group.wait_for_automatic_failover_forecast()?;
        group.power_off(0)?;
        ensure!(group.wait_for_writer()? == 1);

        fs::create_dir(&files)?;
        servers::chown_to_postgres(&files)?;
        group.sql(1, "CREATE TEMPORARY TABLE work AS SELECT 1")?;
        poll_until(RECOVERY_TIMEOUT, "the end of the alert", || {
            let status = group.status()?.to_string();
            ensure!(!status.contains("its tablespace"), "{status}");
            Ok(())
        })?;

        // The old primary is down, so it cannot tell that its emptied tablespace is temporary.
        fs::remove_dir_all(only_entry(&group.local_directory().with_file_name("pg1.local"))?)?;
        group.boot(0)?;
        poll_until(RECOVERY_TIMEOUT, "the automatic rejoin", || group.check_servers())?;

        volume.fill();
        group.wait_for_output("status", "a2 serves only in part: its tablespace in")?;
        ensure!(group.wait_for_writer()? == 1);
        Ok(())
    });
}
