//! Runs the manual's group file for PostgreSQL with a virtual IP, PgBouncer and an application restart. Only its host
//! names and addresses are changed.
//!
//! Clients connect to PgBouncer on the application host, and PgBouncer connects to the virtual IP.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    cluster::BatonBinaries,
    namespaces::network::{HOSTS, OUTSIDE, address},
    virtual_host::VirtualHost,
};
use baton_test_kit::poll::poll_until;
use baton_test_kit::repository;

use crate::{
    host::{self, AGENT},
    pooled_clients::PooledClients,
    world::VirtualHostTestEnvironment,
};

const MANUAL: &str = "docs/products/postgresql-clients.md";
const DATABASE_POLICY: &str = include_str!("../../../../deploy/products/postgresql/policy.toml");
const SECTION: &str = "PgBouncer with a virtual IP";
const PLANNED_MOVES: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(120);
const APPLICATION_HOST: &str = OUTSIDE;
pub const VIRTUAL_IP: &str = "10.77.0.100";
const PASSWORD: &str = "test-password";

/// Dynamic shared memory uses files in the data directory, because `/dev/shm` is shared with the real machine.
const SERVER_SETTINGS: &str = "
listen_addresses = '*'
dynamic_shared_memory_type = mmap
shared_buffers = 8MB
wal_keep_size = 256MB
ssl = off
";
const HBA_RULES: &str = "host all all 10.77.0.0/24 scram-sha-256\nhost replication repl 10.77.0.0/24 scram-sha-256\n";
/// The settings that the manual leaves to the site.
const PGBOUNCER_SETTINGS: &str = "listen_addr = 127.0.0.1
unix_socket_dir = /var/run/postgresql
auth_type = md5
auth_file = /etc/pgbouncer/userlist.txt
log_connections = 0
log_disconnections = 0
";
/// A stand-in for the application, which records each of its starts.
const SHOP_UNIT: &str = "[Unit]
StartLimitIntervalSec=0
[Service]
ExecStartPre=/bin/sh -c 'echo started >> /var/log/shop'
ExecStart=/bin/sleep infinity
";

/// Returns the first code block in `language` of a section of the manual.
fn manual_block(section: &str, language: &str) -> Result<String> {
    let manual = repository::read(MANUAL);
    let (_, text) = manual.split_once(&format!("\n## {section}\n")).context("the manual lacks the section")?;
    let text = text.split("\n##").next().unwrap_or(text);
    let (_, block) = text.split_once(&format!("```{language}\n")).context("the section lacks the code block")?;
    Ok(block.split("```").next().unwrap_or(block).to_owned())
}

/// Replaces the manual's host names and addresses with those of the test network.
pub fn localize(text: &str) -> String {
    let hosts = [("pg1", "10.0.0.11", HOSTS[0]), ("pg2", "10.0.0.12", HOSTS[1]), ("app1", "10.0.0.21", OUTSIDE)];
    hosts.iter().fold(text.replace("10.0.0.10", VIRTUAL_IP), |text, (name, ip, node)| {
        text.replace(name, node).replace(ip, &address(node).to_string())
    })
}

fn append(host: &VirtualHost, path: &str, text: &str) -> Result<()> {
    host.write(path, &(fs::read_to_string(host.path(path))? + text))
}

fn sql(host: &VirtualHost, database: &str, statement: &str) -> Result<String> {
    host.run(120, &["runuser", "-u", "postgres", "--", "psql", "-XAt", "-d", database, "-c", statement])
}

/// Creates a primary on the first host and a streaming standby on the second, with Debian's tools.
pub fn install_databases(world: &VirtualHostTestEnvironment) -> Result<()> {
    let policy = DATABASE_POLICY.to_owned() + &localize(&manual_block(SECTION, "toml")?);
    for host in HOSTS.map(|name| &world.hosts[name]) {
        host.run(240, &["pg_createcluster", "--port=5432", "15", "main", "--", "--no-sync", "--wal-segsize=1"])?;
        append(host, "/etc/postgresql/15/main/postgresql.conf", SERVER_SETTINGS)?;
        append(host, "/etc/postgresql/15/main/pg_hba.conf", HBA_RULES)?;
        host.write("/etc/baton/policy.toml", &policy)?;
        append(host, "/etc/baton/agent.toml", "[secrets]\ndirectory = \"/etc/baton/secrets\"\n")?;
        host.write("/etc/baton/secrets/replication", PASSWORD)?;
        host.run(60, &["chmod", "-R", "go=", "/etc/baton/secrets"])?;
        host.run(60, &["systemctl", "daemon-reload"])?;
        host.run(120, &["systemctl", "restart", AGENT])?;
    }
    let [primary, standby] = HOSTS.map(|name| &world.hosts[name]);
    primary.run(120, &["systemctl", "start", "postgresql@15-main"])?;
    sql(primary, "postgres", &format!("CREATE ROLE repl LOGIN REPLICATION PASSWORD '{PASSWORD}'"))?;
    sql(primary, "postgres", &format!("CREATE ROLE shop LOGIN PASSWORD '{PASSWORD}'"))?;
    sql(primary, "postgres", "CREATE DATABASE orders OWNER shop")?;
    sql(primary, "orders", "SET ROLE shop; CREATE TABLE written (id bigint PRIMARY KEY)")?;

    let data = "/var/lib/postgresql/15/main";
    let upstream = format!("host={} user=repl password={PASSWORD} application_name={}", address(HOSTS[0]), HOSTS[1]);
    standby.run(60, &["rm", "-r", data])?;
    let copy = ["pg_basebackup", "--checkpoint=fast", "--write-recovery-conf", "-D", data, "-d", &upstream];
    standby.run(240, &[&["runuser", "-u", "postgres", "--"], &copy[..]].concat())?;
    standby.run(120, &["systemctl", "start", "postgresql@15-main"]).map(drop)
}

/// Boots a third host with an agent, PgBouncer and the application.
fn install_application_host(world: &mut VirtualHostTestEnvironment) -> Result<()> {
    let agent = BatonBinaries::locate()?.agent;
    let mut host = host::install(APPLICATION_HOST, &world.network, &world.cluster, &agent, &[])?;
    host.write("/etc/baton/policy.toml", &(manual_block("PgBouncer", "toml")? + "services = [\"shop\"]\n"))?;
    host.write("/etc/systemd/system/shop.service", SHOP_UNIT)?;
    host.boot()?;
    let settings = manual_block("PgBouncer", "ini")?.replace("10.0.0.11", VIRTUAL_IP) + PGBOUNCER_SETTINGS;
    host.write("/etc/pgbouncer/pgbouncer.ini", &settings)?;
    host.write("/etc/pgbouncer/userlist.txt", &format!("\"shop\" \"{PASSWORD}\"\n"))?;
    host.run(60, &["install", "-d", "-o", "postgres", "/var/run/postgresql"])?;
    host.run(120, &["systemctl", "start", "pgbouncer"])?;
    world.hosts.insert(APPLICATION_HOST, host);
    Ok(())
}

pub fn run(world: &VirtualHostTestEnvironment, runbook: &str) -> Result<()> {
    world.run_cli(&["run", "orders", runbook, "--yes", "--reason", "a test"])
}

pub fn wait_for_standby(world: &VirtualHostTestEnvironment, standby: usize) -> Result<()> {
    poll_until(TIMEOUT, "ready standby", || {
        let status = world.cluster.json(&["status", "orders"])?;
        ensure!(status["members"][standby]["replication"]["assessment"] == "ready", "{}", status["members"]);
        Ok(())
    })
}

pub fn has_virtual_ip(world: &VirtualHostTestEnvironment, host: &str) -> Result<bool> {
    Ok(world.run_on_host(host, &["ip", "-oneline", "address"])?.contains(&format!(" {VIRTUAL_IP}/")))
}

/// Checks that the server has every write that was acknowledged so far, and returns their number.
fn check_no_write_is_lost(server: &VirtualHost, clients: &PooledClients) -> Result<usize> {
    let acknowledged = clients.history().acknowledged.concat();
    let rows = sql(server, "orders", "SELECT id FROM written")?;
    let stored = rows.lines().map(str::parse).collect::<Result<BTreeSet<i64>, _>>()?;
    let lost: Vec<_> = acknowledged.iter().filter(|id| !stored.contains(id)).collect();
    ensure!(lost.is_empty(), "acknowledged writes are missing: {lost:?}");
    Ok(acknowledged.len())
}

#[test]
fn group_file_of_the_manual_has_at_most_twenty_lines() {
    let group = manual_block(SECTION, "yaml").expect("a group file");
    assert!(group.lines().count() <= 20, "{group}");
    assert!(group.contains("use: [postgresql@3, virtual-ip@1, pgbouncer@1]\n") && group.contains("service.restart"));
}

mod long {
    use super::*;

    #[test]
    fn clients_see_no_error_in_switchovers_and_reconnect_after_failover() {
        let Some(world) = VirtualHostTestEnvironment::build(&[]) else { return };
        world.run_scenario(|world| {
            install_databases(world)?;
            install_application_host(world)?;
            world.cluster.wait_for_agents(&[HOSTS[0], HOSTS[1], APPLICATION_HOST], TIMEOUT)?;
            let file = world.cluster.directory().join("orders.yaml");
            fs::write(&file, localize(&manual_block(SECTION, "yaml")?))?;
            world.run_cli(&["apply", &file.display().to_string(), "--reason", "a test"])?;
            run(world, "start")?;
            wait_for_standby(world, 1)?;
            run(world, "synchronous")?;

            let mut config = tokio_postgres::Config::new();
            config.host("127.0.0.1").port(6432).user("shop").password(PASSWORD).dbname("orders");
            let clients = PooledClients::start(File::open(world.network.file(APPLICATION_HOST))?, &config)?;
            clients.wait_for_writes(TIMEOUT)?;
            let mut primary = 0;
            for number in 1..=PLANNED_MOVES {
                primary = 1 - primary;
                wait_for_standby(world, primary)?;
                run(world, "switchover").with_context(|| format!("move {number}"))?;
                clients.wait_for_writes(TIMEOUT)?;
                let errors = clients.history().errors.clone();
                ensure!(errors.is_empty(), "clients saw errors in move {number}: {errors:?}");
                let has_moved = has_virtual_ip(world, HOSTS[primary])? && !has_virtual_ip(world, HOSTS[1 - primary])?;
                ensure!(has_moved, "after move {number}, the virtual IP is not on {} alone", HOSTS[primary]);
            }
            let writes = check_no_write_is_lost(&world.hosts[HOSTS[primary]], &clients)?;
            let slowest = clients.history().slowest_write;
            println!("{PLANNED_MOVES} switchovers: {writes} writes, no error; the slowest took {slowest:.1?}");

            wait_for_standby(world, 1 - primary)?;
            world.cut_power(HOSTS[primary])?;
            run(world, "failover")?;
            clients.wait_for_writes(TIMEOUT)?;
            let writes = check_no_write_is_lost(&world.hosts[HOSTS[1 - primary]], &clients)?;
            println!("after the failover: {writes} writes, none lost; errors: {:?}", clients.history().errors);

            let starts = world.run_on_host(APPLICATION_HOST, &["cat", "/var/log/shop"])?.lines().count();
            ensure!(
                starts == PLANNED_MOVES + 2,
                "expected one restart in start and in each move, but counted {starts}"
            );
            Ok(())
        });
    }
}
