//! A group that was stopped on purpose stays stopped, and has lost nothing when it starts again.

use anyhow::{Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use crate::healing::fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

const CACHE: &str = "CREATE UNLOGGED TABLE cache AS SELECT 1";

fn stop(group: &HealingGroup) -> Result<()> {
    group.run("stop", &[])?;
    ensure!(group.servers.iter().all(|server| server.postmaster().is_none()), "a server is running");
    group.wait_for_output("status", &format!("baton run {NAME} start"))
}

fn check_whole(group: &HealingGroup) -> Result<()> {
    ensure!(group.wait_until_healthy()? == 0, "the role has moved");
    ensure!(group.query(0, "SELECT count(*) FROM cache")? == "1", "the unlogged table is empty");
    group.wait_for_clean_status()
}

/// A private start, as `pg_upgrade` does it, must not end the stop.
fn check_private_start(group: &HealingGroup) -> Result<()> {
    let server = &group.servers[0];
    let [data, log] = [server.data(), server.home.join("log")].map(|path| path.display().to_string());
    server.postgres("pg_ctl", &["start", "-D", &data, "-l", &log, "-o", "-p 50432 -c listen_addresses=''"])?;
    group.wait_for_output("status", "started without a TCP address")?;
    server.postgres("pg_ctl", &["stop", "-D", &data])?;
    ensure!(group.status()?["automatic"]["group_stopped"] == true, "the pause has ended");
    Ok(())
}

#[test]
fn stopped_group_waits_for_its_primary_and_heals_again_afterwards() {
    with_group(&HealingOptions::default(), |group| {
        group.sql(0, CACHE)?;
        stop(group)?;
        check_private_start(group)?;
        group.run("start", &[])?;
        check_whole(group)?;

        // The standbys return first. Without the pause, one of them would be promoted after the grace period.
        stop(group)?;
        group.power_off(0)?;
        (1..3).try_for_each(|host| group.servers[host].run_init_script("start"))?;
        poll_until(RECOVERY_TIMEOUT, "the end of the grace period", || {
            ensure!(group.query(1, "now() - pg_postmaster_start_time() > '15 s'")? == "true");
            Ok(())
        })?;
        group.boot(0)?;
        group.servers[0].run_init_script("start")?;
        check_whole(group)?;

        group.power_off(0)?;
        ensure!(group.wait_for_writer()? != 0, "a1 commits without power");
        Ok(())
    });
}
