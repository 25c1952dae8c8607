//! Follows `docs/how-to/emergency.md` while a client writes.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use baton_lab::virtual_host;
use baton_system_tests::code_blocks::read_code_blocks;
use baton_test_kit::poll::poll_until;

use super::production::install;
use crate::tutorials::{
    postgresql::{group_file, query, wait_until_protected},
    site::{DATABASE_HOSTS, TIMEOUT, TutorialSite},
};

const ACKNOWLEDGED: &str = "/run/postgresql/acknowledged";

fn start_writer(site: &TutorialSite, host: &str) -> Result<()> {
    let insert = r#"psql -Xq -p 5433 -c "INSERT INTO orders VALUES ($id)" 2>/dev/null"#;
    let script = format!(
        ": > {ACKNOWLEDGED}\nwhile sleep 0.2; do id=$(date +%s%N); {insert} && echo $id >> {ACKNOWLEDGED}; done\n"
    );
    site.hosts[host].write("/var/lib/postgresql/writer", &script)?;
    site.run_on(host, "systemd-run --unit=writer --uid=postgres /bin/sh /var/lib/postgresql/writer").map(drop)
}

fn acknowledged(site: &TutorialSite, host: &str) -> Result<BTreeSet<String>> {
    Ok(site.run_on(host, &format!("cat {ACKNOWLEDGED}"))?.lines().map(str::to_owned).collect())
}

fn wait_for_commits(site: &TutorialSite, host: &str) -> Result<()> {
    let before = acknowledged(site, host)?.len();
    poll_until(TIMEOUT, "commits", || {
        ensure!(acknowledged(site, host)?.len() > before + 3, "{host} does not commit");
        Ok(())
    })
}

#[test]
fn emergency_control_and_leaving_baton_lose_no_row() {
    if !virtual_host::is_supported() {
        return;
    }
    TutorialSite::run_scenario(|site| {
        let [take_control, hand_back, remove] = &read_code_blocks("how-to/emergency.md")[..] else {
            bail!("the page has changed")
        };
        install(site, &group_file())?;
        query(site, "db1", "CREATE TABLE orders (id bigint)")?;
        DATABASE_HOSTS.iter().try_for_each(|host| start_writer(site, host))?;

        site.run_on("witness", "systemctl stop baton-coordinator")?;
        site.run_on("db2", "systemctl stop baton-coordinator postgresql@15-orders")?;
        site.wait_for_output("ssh root@db1 pg_lsclusters 15 orders", "down")?;
        site.follow(take_control)?;
        wait_for_commits(site, "db1")?;

        site.run_on("witness", "systemctl start baton-coordinator")?;
        site.run_on("db2", "systemctl start baton-coordinator postgresql@15-orders")?;
        site.wait_for_output("baton status orders", "db1 is under emergency control")?;
        site.follow(hand_back)?;
        wait_until_protected(site, "db1", 1)?;
        site.run("baton switchover orders --yes")?;
        wait_until_protected(site, "db2", 1)?;

        site.follow(remove)?;
        for host in DATABASE_HOSTS {
            poll_until(TIMEOUT, "no start condition", || {
                site.run_on(host, "! ls /etc/systemd/system/*/50-baton.conf")
            })?;
        }
        for host in DATABASE_HOSTS {
            site.run_on(host, "baton-agent --may-remove; systemctl stop baton-agent baton-coordinator")?;
            site.run_on(host, "rm -rf /run/baton-agent; systemctl restart postgresql@15-orders")?;
        }
        wait_for_commits(site, "db2")?;

        let written = &acknowledged(site, "db1")? | &acknowledged(site, "db2")?;
        let stored = query(site, "db2", "SELECT id FROM orders")?.lines().map(str::to_owned).collect();
        ensure!(written.is_subset(&stored), "lost: {:?}", &written - &stored);
        Ok(())
    });
}
