//! Follows `docs/tutorials/your-application.md` with Debian's Redis package.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use baton_lab::{
    cluster::BatonBinaries,
    packages::{self, DebianPackage},
    virtual_host,
};
use baton_system_tests::code_blocks::read_code_blocks;
use baton_test_kit::poll::poll_until;

use super::{
    postgresql,
    site::{PASSWORD, TIMEOUT, TutorialSite},
};

const PAGE: &str = "tutorials/your-application.md";
const REDIS: [DebianPackage; 1] = [DebianPackage { name: "redis-server", purpose: "server for a tutorial's test" }];

fn redis(site: &TutorialSite, host: &str, command: &str) -> Result<String> {
    site.run_on(host, &format!("REDISCLI_AUTH={PASSWORD} redis-cli -e {command}"))
}

/// Makes the write with this number on `primary`, and waits until `replica` has all writes.
fn write_and_replicate(site: &TutorialSite, primary: &str, replica: &str, writes: usize) -> Result<()> {
    redis(site, primary, "INCR writes")?;
    poll_until(TIMEOUT, &format!("{writes} writes on the replica {replica}"), || {
        let found = redis(site, replica, "GET writes")?;
        ensure!(found == writes.to_string(), "{found}");
        Ok(())
    })
}

#[test]
fn application_tutorial_files_are_valid() -> Result<()> {
    let directory = tempfile::tempdir()?;
    for block in read_code_blocks(PAGE) {
        if let Some(name) = block.file_name() {
            fs::write(directory.path().join(name), &block.text)?;
        }
    }
    let mut check = Command::new(BatonBinaries::locate()?.baton);
    let output = check.args(["check", "shop.yaml"]).current_dir(directory.path()).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

mod long {
    use super::*;

    #[test]
    fn application_tutorial_works_as_printed() {
        if !virtual_host::is_supported() {
            return;
        }
        // The hosts have no network access, so fill apt's cache before their overlay file systems exist.
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(packages::fetch(&REDIS, |line| println!("{line}"))).expect("Debian's Redis package");
        TutorialSite::run_scenario(|site| {
            let installation = read_code_blocks(postgresql::PAGE);
            installation
                .iter()
                .filter(|block| block.section.starts_with("2. "))
                .try_for_each(|block| site.follow(block))?;

            let blocks = read_code_blocks(PAGE);
            for section in blocks.chunk_by(|one, next| one.section == next.section) {
                section.iter().try_for_each(|block| site.follow(block))?;
                match section[0].section.split(' ').next() {
                    Some("1.") => write_and_replicate(site, "db1", "db2", 1)?,
                    Some("5.") => write_and_replicate(site, "db2", "db1", 2)?,
                    Some("6.") => write_and_replicate(site, "db1", "db2", 3)?,
                    Some("7.") => write_and_replicate(site, "db2", "db1", 4)?,
                    _ => {}
                }
            }

            // The agent blocks writes on a second primary.
            redis(site, "db1", "REPLICAOF NO ONE")?;
            poll_until(TIMEOUT, "refused write on db1", || redis(site, "db1", "DEL probe 2>&1 | grep NOREPLICAS"))?;

            // The last block has the lines to add for production.
            let (file, lines) = (site.path("shop.yaml"), &blocks[blocks.len() - 1].text);
            fs::write(&file, fs::read_to_string(&file)? + lines)?;
            site.run("baton apply shop.yaml --reason 'add a lease'")?;
            site.wait_for_output("baton status shop", "lease of 15s: db2")?;

            // The suspended lease keeps Redis writable while the agent is away.
            poll_until(TIMEOUT, "consent to a restart", || site.run_on("db2", "baton-agent --may-restart"))?;
            site.run_on("db2", "systemctl stop baton-agent")?;
            redis(site, "db2", "SET probe 1 | grep OK")?;
            site.run_on("db2", "systemctl start baton-agent")?;
            site.check_agent_logs()
        });
    }
}
