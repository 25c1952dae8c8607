//! Patches, restarts and reboots the tutorial's hosts under a writer, as the manual says.

use std::{
    fs::{self, File},
    path::Path,
    sync::{Arc, Mutex},
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::{namespaces::network, virtual_host};
use baton_model::outage::Outage;
use baton_status::view::RunView;
use baton_system_tests::code_blocks::{ManualCodeBlock, read_code_blocks};
use baton_test_kit::poll::poll_until;
use tokio_postgres::NoTls;

use super::production::UNITS;
use crate::tutorials::{
    postgresql::{PAGE, allow_remote_writes, install_postgresql, query, wait_until_protected},
    site::{PASSWORD, SPARE_HOST, TIMEOUT, TutorialSite, address_of},
};

/// Like Debian's package, the installer keeps the server stopped while it works.
const SETTINGS: &str = "  patch: [/bin/sh, -c, 'systemctl stop postgresql@15-orders; sleep 20; \
    systemctl start postgresql@15-orders']\nreplication: { synchronous: { count: 1 } }\nautomatic: { mode: on }\n";
const REPLACE_BINARY: &str = "cd /usr/lib/postgresql/15/bin; cp postgres new; mv new postgres";
/// A longer time between two commits is a blocked commit, even on a busy machine.
const BLOCKED_MS: u64 = 3000;
/// The time that the writer needs to find the primary again.
const RECONNECT_MS: u64 = 300;

/// The time of each acknowledged commit in milliseconds, and whether an error preceded it.
type Commits = Arc<Mutex<Vec<(u64, bool)>>>;

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

/// Commits until the test drops the result.
fn start_writer(site: &TutorialSite, servers: &[&str]) -> Result<Commits> {
    let hosts = Vec::from_iter(servers.iter().map(|host| address_of(host).to_string())).join(",");
    let login = format!(
        "host={hosts} port=5433 user=replicator password={PASSWORD} dbname=postgres connect_timeout=1 \
         target_session_attrs=read-write"
    );
    let namespace = File::open(site.workstation_network())?;
    let commits = Commits::default();

    let own = Arc::downgrade(&commits);
    let write = async move {
        while own.strong_count() > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let Ok((client, connection)) = tokio_postgres::connect(&login, NoTls).await else { continue };
            tokio::spawn(connection);

            let mut is_first = true;
            while client.batch_execute("INSERT INTO orders DEFAULT VALUES").await.is_ok() {
                let Some(commits) = own.upgrade() else { return };
                commits.lock().unwrap().push((now_ms(), std::mem::take(&mut is_first)));
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    };
    thread::spawn(move || {
        network::enter(&namespace);
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(write);
    });
    Ok(commits)
}

/// Follows the tutorial up to the first `apply`. A third server gets what `db2` gets.
fn install(site: &TutorialSite, servers: &[&str]) -> Result<()> {
    servers.iter().try_for_each(|host| install_postgresql(site, host))?;
    let blocks = read_code_blocks(PAGE).into_iter().filter(|block| block.language == "sh");

    for block in blocks.take_while(|block| !block.section.starts_with("5.")) {
        let mut text = block.text.clone();
        if servers.contains(&SPARE_HOST) {
            text = text.replace("db1 and db2", "db1 and db2 and db3").replace("db1,db2", "db1,db2,db3");
            text = text.replace("orders db1 db2", "orders db1 db2 db3");
            let for_db3 = block.text.lines().filter(|line| line.starts_with("ssh root@db2"));
            text.extend(for_db3.map(|line| line.replace("db2", SPARE_HOST) + "\n"));
        }
        let is_init = text.starts_with("baton init");
        site.follow(&ManualCodeBlock { text, section: String::new(), language: block.language.clone() })?;

        if servers.contains(&SPARE_HOST) && block.machines() == ["db2"] {
            site.run_on(SPARE_HOST, &block.text.replace("db2", SPARE_HOST))?;
        }
        if is_init {
            let file = site.path("orders.yaml");
            fs::write(&file, fs::read_to_string(&file)?.trim_end().to_owned() + "\n" + SETTINGS)?;
            site.run("rm -r policy && baton policy orders.yaml --to policy")?;
        }
    }
    site.run("baton apply orders.yaml --reason test")?;
    wait_until_protected(site, "db1", servers.len() - 1)
}

fn reboot(site: &mut TutorialSite, host: &str, command: &str, units: &[&str]) -> Result<()> {
    // systemd would arm the real machine's watchdog for the reboot.
    site.hosts[host].write("/etc/systemd/system.conf.d/watchdog.conf", "[Manager]\nRebootWatchdogSec=off\n")?;
    site.run_on(host, "systemctl daemon-reload")?;
    // A test host does not boot into multi-user.target.
    site.hosts[host].enable(units)?;

    let init = Path::new("/proc").join(&site.hosts[host].command(&[])[2]);
    // The shutdown may end the command before it returns.
    let outcome = site.run_on(host, command);
    poll_until(TIMEOUT, "the shutdown", || (!init.exists()).then_some(()).context(format!("{outcome:?}")))?;

    let stopped = site.hosts.get_mut(host).context("unknown host")?;
    stopped.cut_power();
    stopped.boot()
}

/// Reboots every host, and returns the last primary.
fn reboot_in_turn(
    site: &mut TutorialSite,
    servers: &[&'static str],
    mut primary: &'static str,
) -> Result<&'static str> {
    let [drain, command, rejoin] = &read_code_blocks("how-to/production.md")[..] else { bail!("the page has changed") };

    for &host in servers.iter().rev() {
        let (command, units) = match host {
            SPARE_HOST => (command.text.replace("baton-coordinator --may-restart && ", ""), &UNITS[..2]),
            _ => (command.text.clone(), &UNITS[..]),
        };
        let mut drain = drain.text.trim().replace("db1", host);
        if host == primary {
            let refusal = site.run_on(host, &command).err().context("the primary was rebooted")?;
            ensure!(refusal.to_string().contains("BTN-0485"), "{refusal}");
            primary = if host == "db1" { "db2" } else { "db1" };
            drain += &format!(" --to {primary}");
        }

        site.run(&drain)?;
        reboot(site, host, &command, units)?;
        site.run(&rejoin.text.replace("db1", host))?;
        wait_until_protected(site, primary, servers.len() - 1)?;
    }

    reboot(site, "witness", &command.text.replace("baton-agent --may-reboot && ", ""), &UNITS[2..])?;
    wait_until_protected(site, primary, servers.len() - 1).map(|()| primary)
}

fn read_outages(site: &TutorialSite) -> Result<Vec<(String, Outage)>> {
    let mut outages = Vec::new();
    for id in site.run("baton runs orders | grep -o 'orders-[0-9]*' | sort -u")?.lines() {
        let run: RunView = serde_json::from_str(&site.try_run(&format!("baton show {id} -o json"))?.stdout)?;
        ensure!(run.summary.runbook.as_str() != "failover", "{id} is a failover");
        outages.extend(run.outage.map(|outage| (run.summary.runbook.to_string(), outage)));
    }
    Ok(outages)
}

/// Checks that each failed or blocked commit belongs to a reported downtime, which is at least as long.
fn check_downtime(commits: &[(u64, bool)], outages: &[(String, Outage)]) -> Result<()> {
    let gaps = commits.windows(2).map(|pair| (pair[0].0, pair[1].0, pair[1].1));
    let mut interruptions = 0;

    for (from, to, _) in gaps.filter(|(from, to, has_failed)| *has_failed || to - from > BLOCKED_MS) {
        let overlaps = |outage: &Outage| outage.from.0 <= to && outage.to.is_some_and(|end| end.0 >= from);
        let found = outages.iter().find(|(_, outage)| overlaps(outage));
        let (runbook, outage) =
            found.with_context(|| format!("no commit for {} ms from {from}: {outages:?}", to - from))?;

        let reported = outage.max_duration(outage.from).0;
        println!("{runbook}: the writer lost {} ms, and Baton reports {reported} ms", to - from);
        ensure!(reported + RECONNECT_MS >= to - from, "{runbook} reports too little downtime");
        interruptions += 1;
    }
    ensure!(interruptions == outages.len(), "{interruptions} interruptions, but {outages:?}");
    Ok(())
}

fn maintain(site: &mut TutorialSite, servers: &[&'static str]) -> Result<()> {
    install(site, servers)?;
    query(site, "db1", "CREATE TABLE orders ()")?;
    allow_remote_writes(site)?;
    let commits = start_writer(site, servers)?;
    poll_until(TIMEOUT, "a first commit", || commits.lock().unwrap().first().copied().context("none"))?;

    // No server has followed another yet, so each still has its own settings.
    servers.iter().try_for_each(|host| site.run_on(host, REPLACE_BINARY).map(drop))?;
    site.run("baton run orders restart --reason test --yes")?;
    for host in servers {
        site.run_on(
            host,
            "! readlink /proc/$(head -n 1 /var/lib/postgresql/15/orders/postmaster.pid)/exe | grep deleted",
        )?;
    }
    wait_until_protected(site, "db1", servers.len() - 1)?;

    site.run("baton run orders patch --to db2 --reason test --yes")?;
    wait_until_protected(site, "db2", servers.len() - 1)?;
    let primary = reboot_in_turn(site, servers, "db2")?;
    let outages = read_outages(site)?;

    let finished = now_ms();
    let commits = poll_until(TIMEOUT, "a last commit", || {
        Some(commits.lock().unwrap().clone()).filter(|all| all.last() > Some(&(finished, true))).context("none")
    })?;
    let stored: usize = query(site, primary, "SELECT count(*) FROM orders")?.parse()?;
    ensure!(stored >= commits.len(), "{stored} of {} rows", commits.len());
    check_downtime(&commits, &outages)
}

#[test]
fn maintenance_of_a_pair_blocks_commits_only_as_reported() {
    if virtual_host::is_supported() {
        TutorialSite::run_scenario(|site| maintain(site, &["db1", "db2"]));
    }
}

#[test]
fn maintenance_of_three_servers_blocks_commits_only_as_reported() {
    if virtual_host::is_supported() {
        TutorialSite::run_with_three_servers(|site| maintain(site, &["db1", "db2", SPARE_HOST]));
    }
}
