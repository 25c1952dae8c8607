//! A standby whose host cannot run a database is not ready for a switchover.

use std::fs;

use anyhow::{Context as _, Result};
use baton_lab::postgresql::NAME;

use crate::healing::fixture::{HealingGroup, HealingOptions, with_group};

const MISSING: &str = "database postgres needs the library own, which is not installed";

/// Makes the server find the library `own`.
fn install_library(group: &HealingGroup, host: usize) -> Result<()> {
    let home = &group.servers[host].home;
    fs::copy(HealingOptions::default().bin_dir().join("../lib/pg_trgm.so"), home.join("own.so"))?;
    group.sql(host, &format!("ALTER SYSTEM SET dynamic_library_path = '$libdir:{}'", home.display()))?;
    group.sql(host, "SELECT pg_reload_conf()")
}

fn use_library(group: &HealingGroup) -> Result<()> {
    install_library(group, 0)?;
    let path = format!("SET dynamic_library_path = '{}'", group.servers[0].home.display());
    group.sql(0, &format!("{path}; CREATE FUNCTION show_limit() RETURNS float4 LANGUAGE c AS 'own'"))
}

/// The switchover is refused, or halts at a precheck if no sample has shown the problem yet.
fn expect_no_switchover(group: &HealingGroup) -> Result<()> {
    group.run("switchover", &["--to", "a2"]).err().context("the role has moved")?;
    if let Some(run) = group.status()?["open_run"]["id"].as_str() {
        group.command(&["abort", run])?;
    }
    Ok(())
}

#[test]
fn switchover_waits_until_the_target_has_the_library() {
    with_group(&HealingOptions::pair(), |group| {
        group.sql(0, "CREATE UNLOGGED TABLE empty ()")?;
        use_library(group)?;
        group.expect_no_harm(|group| expect_no_switchover(group))?;
        group.wait_for_replication(1, "reason", MISSING)?;
        group.wait_for_replication(1, "assessment", "not_ready")?;
        group.wait_for_output("status", &format!("{NAME}/databases/a2"))?;

        install_library(group, 1)?;
        group.wait_for_clean_status()?;
        group.run("switchover", &[])?;
        group.query(1, "show_limit()").map(drop)
    });
}
