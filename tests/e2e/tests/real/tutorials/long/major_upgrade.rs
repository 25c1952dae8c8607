//! Follows `docs/how-to/major-upgrade.md`.

use std::env;

use anyhow::{Context as _, ensure};
use baton_system_tests::code_blocks::read_code_blocks;

use super::production::install;
use crate::tutorials::{
    postgresql::{group_file, query, wait_until_protected, write_and_replicate},
    site::{DATABASE_HOSTS, TutorialSite},
};

#[test]
#[ignore = "needs PostgreSQL 17 in BATON_POSTGRESQL"]
fn major_upgrade_keeps_the_data_and_protects_the_group_again() {
    TutorialSite::run_scenario(|site| {
        let versions = env::var("BATON_POSTGRESQL").context("BATON_POSTGRESQL is not set")?;
        install(site, &group_file())?;
        for host in DATABASE_HOSTS {
            site.run(&format!("tar -C '{versions}' -c usr/lib/postgresql/17 | ssh root@{host} tar -C / -x"))?;
        }

        read_code_blocks("how-to/major-upgrade.md").iter().try_for_each(|block| site.follow(block))?;
        wait_until_protected(site, "db1", 1)?;
        ensure!(query(site, "db2", "SHOW server_version")?.starts_with("17."));
        write_and_replicate(site, "db1", "db2", 2)?;

        site.run("baton switchover orders --yes")?;
        wait_until_protected(site, "db2", 1)?;
        write_and_replicate(site, "db2", "db1", 3)
    });
}
