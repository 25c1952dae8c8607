//! Reboots the tutorial's hosts, with and without the recipe of `docs/how-to/production.md`.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use baton_lab::virtual_host;
use baton_system_tests::code_blocks::read_code_blocks;
use baton_test_kit::poll::poll_until;

use crate::tutorials::{
    postgresql::{follow_sections, group_file, query, wait_until_protected, write_and_replicate},
    site::{TIMEOUT, TutorialSite},
};

const UNITS: [&str; 3] = ["postgresql.service", "baton-agent.service", "baton-coordinator.service"];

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

#[test]
fn hosts_reboot_in_turn_without_a_failover() {
    if !virtual_host::is_supported() {
        return;
    }
    TutorialSite::run_scenario(|site| {
        let [drain, reboot, rejoin] = &read_code_blocks("how-to/production.md")[..] else {
            anyhow::bail!("the page has changed")
        };
        install(site, &group_file())?;

        for (host, other, rows) in [("db1", "db2", 3), ("db2", "db1", 5)] {
            // systemd would arm the real machine's watchdog for the reboot.
            site.hosts[host].write("/etc/systemd/system.conf.d/watchdog.conf", "[Manager]\nRebootWatchdogSec=off\n")?;
            site.run_on(host, "systemctl daemon-reload")?;
            // A test host does not boot into multi-user.target.
            site.run_on(host, "systemctl is-enabled baton-agent && systemctl is-enabled baton-coordinator")?;
            site.hosts[host].enable(&UNITS)?;
            let refusal = site.run_on(host, &reboot.text).err().context("the primary was rebooted")?;
            ensure!(refusal.to_string().contains("BTN-0485"), "{refusal}");
            site.run(&drain.text.replace("db1", host))?;

            let init = Path::new("/proc").join(&site.hosts[host].command(&[])[2]);
            // The shutdown may end the command before it returns.
            let outcome = site.run_on(host, &reboot.text);
            poll_until(TIMEOUT, "the shutdown", || (!init.exists()).then_some(()).context(format!("{outcome:?}")))?;
            query(site, other, "INSERT INTO writes DEFAULT VALUES")?;

            let stopped = site.hosts.get_mut(host).context("unknown host")?;
            stopped.cut_power();
            stopped.boot()?;
            site.run(&rejoin.text.replace("db1", host))?;
            wait_until_protected(site, other, 1)?;
            write_and_replicate(site, other, host, rows)?;
        }
        let runs = site.run("baton runs orders")?;
        ensure!(!runs.contains("failover"), "{runs}");
        Ok(())
    });
}
