//! Follows `docs/tutorials/postgresql.md`.

use std::fs;

use anyhow::{Result, ensure};
use baton_lab::virtual_host;
use baton_system_tests::code_blocks::{ManualCodeBlock, read_code_blocks, read_page};
use baton_test_kit::poll::poll_until;

use super::site::{DATABASE_HOSTS, PASSWORD, TIMEOUT, TutorialSite, with_test_addresses};

pub const PAGE: &str = "tutorials/postgresql.md";
/// Settings for a small PostgreSQL server without fsync. Dynamic shared memory uses files in the data directory,
/// because `/dev/shm` is shared with the real machine.
pub const CONFIGURATION: &str = "
listen_addresses = '*'
dynamic_shared_memory_type = mmap
shared_buffers = 8MB
max_connections = 20
min_wal_size = 4MB
max_wal_size = 16MB
fsync = off
ssl = off
autovacuum = off
";
const COMMANDS_MAX: usize = 10;
const WORDS_MAX: usize = 1_200;
/// Calls the functions that `pg_rewind` needs.
const REWIND_QUERIES: &str = "SET ROLE replicator; SELECT pg_ls_dir($$.$$, true, false), pg_stat_file($$base$$, true), \
    pg_read_binary_file($$PG_VERSION$$), pg_read_binary_file($$PG_VERSION$$, 0, 1, true), pg_control_checkpoint()";
const INIT: &str = "baton init postgresql --group orders db1 db2";

/// Creates the `main` cluster, as Debian's package does. All clusters get settings for a small server, but the tutorial
/// must set `listen_addresses` itself.
pub fn install_postgresql(site: &TutorialSite, host: &str) -> Result<()> {
    let settings = CONFIGURATION.replace("listen_addresses = '*'\n", "");
    let defaults = format!("initdb_options = '--no-sync --wal-segsize=1'\ncluster_name = '%v/%c'\n{settings}");
    site.hosts[host].write("/etc/postgresql-common/createcluster.conf", &defaults)?;
    site.run_on(host, "pg_createcluster 15 main && systemctl start postgresql@15-main").map(drop)
}

pub fn query(site: &TutorialSite, host: &str, sql: &str) -> Result<String> {
    site.run_on(host, &format!("runuser -u postgres -- psql -XAt -h /run/postgresql -p 5433 -c '{sql}'"))
}

/// Lets a test's client write as the replication role, which is the only one that the tutorial admits from the network.
pub fn allow_remote_writes(site: &TutorialSite) -> Result<()> {
    query(site, "db1", "GRANT pg_write_all_data TO replicator").map(drop)
}

/// Writes the row with this number on `primary`, and waits until `standby` has all rows.
pub fn write_and_replicate(site: &TutorialSite, primary: &str, standby: &str, rows: usize) -> Result<()> {
    query(site, primary, "CREATE TABLE IF NOT EXISTS writes (id serial); INSERT INTO writes DEFAULT VALUES")?;
    poll_until(TIMEOUT, &format!("{rows} rows on the standby {standby}"), || {
        let found = query(site, standby, "SELECT pg_is_in_recovery(), count(*) FROM writes")?;
        ensure!(found == format!("t|{rows}"), "{found}");
        Ok(())
    })
}

/// Follows the sections of the tutorial that have these numbers.
pub fn follow_sections(site: &TutorialSite, numbers: &[u8]) -> Result<()> {
    let is_wanted =
        |block: &ManualCodeBlock| numbers.iter().any(|number| block.section.starts_with(&format!("{number}.")));
    if numbers.contains(&1) {
        DATABASE_HOSTS.iter().try_for_each(|host| install_postgresql(site, host))?;
    }
    read_code_blocks(PAGE).into_iter().filter(is_wanted).try_for_each(|block| site.follow(&block))
}

/// The tutorial's group file, with synchronous replication and automatic failover.
pub fn group_file() -> String {
    let blocks = read_code_blocks(PAGE).into_iter().filter(|block| block.language == "yaml");
    with_test_addresses(&blocks.map(|block| block.text).collect::<String>())
}

/// Waits until the primary itself reports these synchronous standbys, and status has no alert.
pub fn wait_until_protected(site: &TutorialSite, primary: &str, standbys: usize) -> Result<()> {
    poll_until(TIMEOUT, &format!("the synchronous standbys of {primary}"), || {
        let found = query(site, primary, "SELECT count(*) FROM pg_stat_replication WHERE sync_state <> $$async$$")?;
        ensure!(found == standbys.to_string(), "{found}");
        Ok(())
    })?;
    let line =
        "baton status orders -o json | jq -r '.matters // [] | map(.says) | join(\"; \") + \"|\" | \"alerts:\" + .'";
    site.wait_for_output(line, "alerts:|")
}

/// The page asks the reader to wait ten seconds after the last run.
fn wait_for_end_of_grace_period(site: &TutorialSite) -> Result<()> {
    site.wait_for_output("baton status orders", "synchronous: any 1 of db1")?;
    std::thread::sleep(std::time::Duration::from_secs(10));
    Ok(())
}

/// Checks that a setup script can be repeated, leaves no `--bootstrap` behind, and refuses to run on another host.
fn check_setup_scripts(site: &TutorialSite) -> Result<()> {
    site.run("ssh root@witness sh < setup/witness.sh")?;
    ensure!(site.run_on("witness", "stat -c '%U %a' /etc/baton/notices")? == "baton 700");
    ensure!(!site.run_on("db1", "systemctl show -p Environment baton-coordinator")?.contains("--bootstrap"));
    for (line, expected) in [
        ("ssh root@db2 sh < setup/db1.sh", "cannot set up db1: this is db2"),
        ("ssh root@db2 BATON_HOST=witness sh < setup/witness.sh", "/etc/baton/identity/cert.pem already exists"),
        ("ssh root@witness BATON_HOST=db1 sh < setup/db1.sh", "the package baton-agent is not installed"),
    ] {
        let output = site.try_run(line)?;
        ensure!(output.code == 1 && output.stderr.contains(expected), "{line}: {}", output.stderr);
    }
    Ok(())
}

/// Temporarily runs another server, without Debian's tools, and a script named `patroni` on the standby's host.
fn check_init_reports_other_programs(site: &TutorialSite) -> Result<()> {
    let (bin, data) = ("/usr/lib/postgresql/15/bin", "/var/lib/postgresql/other");
    site.hosts["db2"].write("/var/lib/postgresql/patroni", "sleep infinity\n")?;
    let script = format!(
        "install -d -o postgres {data}
         runuser -u postgres -- {bin}/initdb --no-sync --wal-segsize=1 {data}
         echo \"{CONFIGURATION}port = 5600\" >> {data}/postgresql.conf
         systemd-run --unit=patroni /bin/sh /var/lib/postgresql/patroni
         systemd-run --unit=other --uid=postgres {bin}/postgres -D {data}"
    );
    site.run_on("db2", &script)?;
    site.wait_for_output(INIT, "runs several PostgreSQL servers")?;
    site.wait_for_output(INIT, &format!("db2: PostgreSQL 15 in {data} on port 5600, primary"))?;
    site.wait_for_output(&format!("{INIT} --set cluster=orders"), "patroni is running on db2")?;
    ensure!(!site.path("orders.yaml").exists(), "a refused init wrote a file");
    site.run_on("db2", "systemctl stop other patroni").map(drop)
}

/// Checks that the page shows the group file that `baton init` wrote, apart from its comments.
fn check_generated_files(site: &TutorialSite, shown: &ManualCodeBlock) -> Result<()> {
    let file = fs::read_to_string(site.path("orders.yaml"))?;
    let lines = file.lines().filter_map(|line| line.split('#').next()).map(str::trim_end);
    ensure!(lines.filter(|line| !line.is_empty()).eq(with_test_addresses(&shown.text).lines()), "{file}");
    ensure!(!file.contains(PASSWORD), "the group file contains the password");
    let policy = site.run("baton policy orders.yaml --host db1")?;
    ensure!(policy == fs::read_to_string(site.path("policy/db1.toml"))?, "init wrote another policy");
    Ok(())
}

#[test]
fn postgresql_tutorial_stays_within_its_commands_and_words() {
    let blocks = read_code_blocks(PAGE);
    let on_workstation = blocks.iter().filter(|block| block.language == "sh" && block.machines().is_empty());
    let commands: Vec<String> = on_workstation.flat_map(ManualCodeBlock::commands).collect();
    assert!(commands.len() <= COMMANDS_MAX, "{commands:#?}");
    for command in &commands {
        // Text in single quotes runs on a host.
        let local: String = command.split('\'').step_by(2).collect();
        assert!(!local.contains([';', '&', '|', '(', '`']), "this line has several commands: {command}");
    }
    let words = read_page(PAGE).split_whitespace().count();
    assert!(words <= WORDS_MAX, "{words} words");
}

mod long {
    use super::*;

    mod release {
        use super::*;

        #[test]
        fn postgresql_tutorial_works_as_printed() {
            if !virtual_host::is_supported() {
                return;
            }
            TutorialSite::run_scenario(|site| {
                DATABASE_HOSTS.iter().try_for_each(|host| install_postgresql(site, host))?;
                for block in read_code_blocks(PAGE) {
                    if block.text.contains("systemctl kill") {
                        write_and_replicate(site, "db2", "db1", 2)?;
                        wait_for_end_of_grace_period(site)?;
                    }
                    site.follow(&block)?;
                    if block.text.starts_with("baton cluster init") {
                        write_and_replicate(site, "db1", "db2", 1)?;
                        check_setup_scripts(site)?;
                        check_init_reports_other_programs(site)?;
                    } else if block.text.starts_with("replication:") {
                        let file = site.path("orders.yaml");
                        fs::write(&file, fs::read_to_string(&file)? + &block.text)?;
                    } else if block.language == "yaml" {
                        check_generated_files(site, &block)?;
                    } else if block.language == "text" {
                        site.wait_for_output("baton status orders", &block.text)?;
                    }
                }
                // The generated policies do not allow discovery.
                site.wait_for_output(INIT, "discovery = true")?;
                write_and_replicate(site, "db1", "db2", 3)?;
                // A rejoin would hide a missing privilege behind a full copy.
                ensure!(query(site, "db1", "SELECT rolsuper FROM pg_roles WHERE rolname = $$replicator$$")? == "f");
                query(site, "db1", REWIND_QUERIES)?;
                site.check_agent_logs()
            });
        }
    }
}
