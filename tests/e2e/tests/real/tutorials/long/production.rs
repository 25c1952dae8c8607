//! Cuts the power of the tutorial's primary.

use std::fs;

use anyhow::{Context as _, Result};
use baton_lab::virtual_host;

use crate::tutorials::{
    postgresql::{follow_sections, group_file, wait_until_protected, write_and_replicate},
    site::TutorialSite,
};

pub const UNITS: [&str; 3] = ["postgresql.service", "baton-agent.service", "baton-coordinator.service"];

pub fn install(site: &mut TutorialSite, file: &str) -> Result<()> {
    follow_sections(site, &[1, 2])?;
    fs::write(site.path("orders.yaml"), file)?;
    site.run("baton policy orders.yaml --to policy")?;
    follow_sections(site, &[4])?;
    site.run("baton apply orders.yaml --reason test")?;
    wait_until_protected(site, "db1", 1)?;
    write_and_replicate(site, "db1", "db2", 1)
}

#[test]
fn primary_serves_again_after_power_loss_without_automatic_failover() {
    if !virtual_host::is_supported() {
        return;
    }
    TutorialSite::run_scenario(|site| {
        install(site, &group_file())?;
        site.run("sed -i 's/mode: on/mode: observe/' orders.yaml && baton apply orders.yaml --reason test")?;
        site.run_on("db1", "test -e /etc/systemd/system/postgresql@15-orders.service.d/50-baton.conf")?;

        let host = site.hosts.get_mut("db1").context("unknown host")?;
        host.enable(&UNITS)?;
        host.cut_power();
        host.boot()?;
        wait_until_protected(site, "db1", 1)?;
        write_and_replicate(site, "db1", "db2", 2)
    });
}
