//! Runs the manual's PgBouncer recipe, with a short group file. Only its paths, addresses and ports are changed.
//! Further tests use other entries, and disturb PgBouncer.

use std::{
    collections::BTreeMap,
    fs,
    path::PathBuf,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{cluster::TestAgentConfig, postgresql::servers::chown_to_postgres, processes::TestChildProcess};
use baton_test_kit::poll::poll_until;
use baton_test_kit::repository;
use tokio_postgres::{Config, NoTls};

use super::{PostgresTestCluster, TIMEOUT, with_cluster};

const MANUAL: &str = "docs/products/postgresql-clients.md";
const MANUAL_ENTRY: &str = "orders = host=10.0.0.11 port=5432";

/// The code blocks of the manual's section on PgBouncer.
fn recipe(manual: &str) -> Vec<&str> {
    let section = manual.split("\n## PgBouncer\n").nth(1).expect("the manual has this section");
    let section = section.split("\n##").next().unwrap_or(section);
    let blocks = section.split("```").skip(1).step_by(2);
    blocks.map(|block| block.split_once('\n').map_or(block, |(_language, code)| code)).collect()
}

fn home(cluster: &PostgresTestCluster) -> Result<PathBuf> {
    Ok(cluster.directory.path().canonicalize()?.join("pgbouncer"))
}

fn start_pgbouncer(cluster: &PostgresTestCluster) -> Result<TestChildProcess> {
    let (home, mut command) = (home(cluster)?, Command::new("/usr/sbin/pgbouncer"));
    command.args(["-u", "postgres"]).arg(home.join("pgbouncer.ini"));
    Ok(TestChildProcess::start(&cluster.lab.world.registry, "pgbouncer", None, command, &home.join("log"))?)
}

/// Starts PgBouncer and its agent. Adds the PgBouncer product to the group. Returns the PgBouncer process and the client
/// connection settings. `entries` replaces the manual's entry, and `more` is added to the group file.
fn install(cluster: &mut PostgresTestCluster, entries: &str, more: &str) -> Result<(TestChildProcess, Config)> {
    install_with_settings(cluster, entries, more, "")
}

/// `own_settings` is added to `vars.pgbouncer`.
fn install_with_settings(
    cluster: &mut PostgresTestCluster,
    entries: &str,
    more: &str,
    own_settings: &str,
) -> Result<(TestChildProcess, Config)> {
    let home = home(cluster)?;
    let (primary, directory) = (cluster.server(0).clone(), home.display().to_string());
    let localize = |text: &&str| {
        let text = text
            .replace(MANUAL_ENTRY, entries)
            .replace("/etc/pgbouncer", &directory)
            .replace("/var/run/postgresql", &directory);
        let text = text.replace("10.0.0.11", &primary.address).replace("10.0.0.12", &cluster.server(1).address);
        text.replace("port=5432", &format!("port={}", primary.port))
    };
    let blocks: Vec<String> = recipe(&repository::read(MANUAL)).iter().map(localize).collect();
    let [settings, policy, products] = blocks.try_into().ok().context("the recipe has three blocks")?;

    fs::create_dir(&home)?;
    chown_to_postgres(&home)?;
    let (file, users) = (home.join("pgbouncer.ini"), home.join("userlist.txt"));
    let own = format!("unix_socket_dir = {directory}\nauth_type = md5\nauth_file = {}\n", users.display());
    fs::write(&file, settings + &own)?;
    fs::write(&users, "\"postgres\" \"test\"\n")?;
    cluster.sql(0, "CREATE DATABASE orders")?;
    let (daemon, registry) = (start_pgbouncer(cluster)?, &cluster.lab.world.registry);

    let policy = if own_settings.is_empty() { policy } else { policy + "secrets = ['pgbouncer_password']\n" };
    let secrets = BTreeMap::from([("pgbouncer_password".to_owned(), "test".to_owned())]);
    let agent = TestAgentConfig { policy, secrets, ..TestAgentConfig::default() };
    cluster.lab.cluster.add_agent(registry, "pool1", &agent)?;
    cluster.lab.cluster.wait_for_agents(&["pool1"], TIMEOUT)?;
    let hosts = cluster.lab.world.servers.iter().map(|server| {
        let location = format!("{{ data: {:?}, service: {} }}", server.data(), server.service());
        format!("  {}: {{ address: {}, vars: {{ local_server: {location} }} }}\n", server.name, server.address)
    });
    let group = format!(
        "group: orders
primary: a1
members: {{ a1: {{ site: east, hosts: {{ database: pg1 }} }}, a2: {{ site: west, hosts: {{ database: pg2 }} }} }}
{products}{}vars:
  version: 15
  port: {}
  replicator: postgres
  pgbouncer: {{ config: {file:?}, socket_dir: {directory:?}, {own_settings} }}
components: {{ writes: {{ probe: {{ process: {{ arguments_contain: \"${{host.vars.local_server.data}}\" }} }} }} }}
samples: {{ replication: {{ every: 1s, max_lag: 3s }} }}
{more}",
        hosts.collect::<String>(),
        primary.port
    );
    let path = home.join("orders.yaml");
    fs::write(&path, group)?;
    cluster.lab.cluster.json(&["apply", &path.display().to_string(), "--reason", "use built-in products"])?;
    let mut config = Config::new();
    config.host_path(&home).port(6432).user("postgres").password("test").dbname("orders");
    Ok((daemon, config))
}

/// Runs one transaction through PgBouncer, on a new connection.
async fn execute(config: &Config, sql: &str) -> Result<()> {
    let (client, connection) = config.connect(NoTls).await?;
    tokio::spawn(connection);
    Ok(tokio::time::timeout(TIMEOUT, client.batch_execute(sql)).await.context("PgBouncer is still paused")??)
}

fn admin(cluster: &PostgresTestCluster, statement: &str) -> Result<()> {
    let mut command = Command::new("runuser");
    command.args(["-u", "postgres", "--", "psql", "-Xw", "-p", "6432", "-U", "pgbouncer", "-c", statement, "-h"]);
    let output = command.arg(home(cluster)?).current_dir("/").output()?;
    ensure!(output.status.success(), "{statement}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Waits until a client can write through this entry.
fn wait_for_write(cluster: &PostgresTestCluster, config: &Config, entry: &str) -> Result<()> {
    let config = config.clone().dbname(entry).clone();
    poll_until(TIMEOUT, &format!("write through {entry}"), || {
        let write = async { tokio::time::timeout(TIMEOUT, execute(&config, "SELECT txid_current()")).await };
        cluster.runtime.block_on(write)?
    })
}

#[test]
fn switchover_changes_only_the_host_of_every_entry() {
    let entries = "* = host=10.0.0.11 port=5432
reports = host=10.0.0.11 port=5432 dbname=orders pool_size=40";
    let names = ["orders", "postgres", "reports"];
    with_cluster(1, |cluster| {
        let (pgbouncer, config) = install(cluster, entries, "")?;
        let file = home(cluster)?.join("pgbouncer.ini");
        let [old, new] = [0, 1].map(|server| format!("host={} ", cluster.server(server).address));
        let expected = fs::read_to_string(&file)?.replace(&old, &new);
        // PgBouncer hides a database of the entry `*` that is paused after its last client has left.
        names.iter().try_for_each(|name| wait_for_write(cluster, &config, name))?;
        cluster.wait_until_ready(1)?;
        cluster.run("switchover", &[])?.expect(0, &[])?;
        let found = fs::read_to_string(&file)?;
        ensure!(found == expected, "expected:\n{expected}\nfound:\n{found}");
        names.iter().try_for_each(|name| wait_for_write(cluster, &config, name))?;
        drop(pgbouncer);
        let _restarted = start_pgbouncer(cluster)?;
        wait_for_write(cluster, &config, names[0])
    });
}

mod long {
    use super::*;

    #[test]
    fn login_detects_that_the_primary_rejects_pgbouncer() {
        with_cluster(1, |cluster| {
            let login = format!("login_user: postgres, login_host: {:?}", home(cluster)?);
            let (_pgbouncer, config) = install_with_settings(cluster, MANUAL_ENTRY, "", &login)?;
            wait_for_write(cluster, &config, "orders")?;
            cluster.wait_until_ready(1)?;
            cluster.run("switchover", &[])?.expect(0, &[])?;
            cluster.wait_for_alert("serving/pgbouncer", false)?;
            cluster.sql(1, "ALTER DATABASE orders ALLOW_CONNECTIONS false")?;
            admin(cluster, "RECONNECT orders")?;
            cluster.wait_for_alert("serving/pgbouncer", true)?;
            cluster.sql(1, "ALTER DATABASE orders ALLOW_CONNECTIONS true")?;
            cluster.wait_for_alert("serving/pgbouncer", false)
        });
    }

    #[test]
    fn switchover_needs_an_entry_but_no_running_pgbouncer() {
        const OTHER_ENTRY: &str = "other = host=127.0.0.1 port=1";
        with_cluster(1, |cluster| {
            let (pgbouncer, config) = install(cluster, OTHER_ENTRY, "")?;
            cluster.wait_until_ready(1)?;
            let output = cluster.run("switchover", &[])?;
            ensure!(output.code != Some(0) && output.text.contains("has no entry orders"), "{output:?}");
            cluster.insert(0)?;

            drop(pgbouncer);
            let file = home(cluster)?.join("pgbouncer.ini");
            let entry = format!("orders = host={} port={}", cluster.server(0).address, cluster.server(0).port);
            fs::write(&file, fs::read_to_string(&file)?.replace(OTHER_ENTRY, &entry))?;
            cluster.wait_until_ready(1)?;
            cluster.run("switchover", &[])?.expect(0, &[])?;
            cluster.wait_for_alert("serving/pgbouncer", true)?;
            let _restarted = start_pgbouncer(cluster)?;
            wait_for_write(cluster, &config, "orders")?;
            cluster.wait_for_alert("serving/pgbouncer", false)
        });
    }

    #[test]
    fn repair_restores_pgbouncer_after_a_pause_or_an_edit() {
        with_cluster(1, |cluster| {
            let repairs = "automatic: { mode: on, for: 1h, repairs: { start: { when: 'false' } } }\n";
            // Only the probe has seen that `reports` belongs to the primary.
            let entries = format!("{MANUAL_ENTRY}\nreports = host=10.0.0.11 port=5432 dbname=orders");
            let (_pgbouncer, config) = install(cluster, &entries, repairs)?;
            let file = home(cluster)?.join("pgbouncer.ini");
            let original = fs::read_to_string(&file)?;
            let edited = original.replace(&cluster.server(0).address, &cluster.server(1).address);
            for (text, statement) in [(&original, "PAUSE"), (&original, "PAUSE orders"), (&edited, "RELOAD")] {
                wait_for_write(cluster, &config, "orders")?;
                cluster.wait_for_alert("serving/pgbouncer", false)?;
                fs::write(&file, text)?;
                admin(cluster, statement)?;
                cluster.wait_for_alert("serving/pgbouncer", true)?;
            }
            wait_for_write(cluster, &config, "orders")?;
            ensure!(fs::read_to_string(&file)? == original, "the repair changed more than the host");
            cluster.wait_for_alert("serving/pgbouncer", false)
        });
    }

    #[test]
    fn pgbouncer_recipe_sends_writes_only_to_the_primary() {
        const INSERT: &str = "INSERT INTO pooled DEFAULT VALUES";
        with_cluster(1, |cluster| {
            let (_pgbouncer, config) = install(cluster, MANUAL_ENTRY, "")?;
            let create = "CREATE TABLE IF NOT EXISTS pooled (id serial)";
            poll_until(TIMEOUT, "connection through PgBouncer", || cluster.runtime.block_on(execute(&config, create)))?;

            let is_done = Arc::new(AtomicBool::new(false));
            let start_client = |_| {
                let (config, is_done) = (config.clone(), Arc::clone(&is_done));
                cluster.runtime.spawn(async move {
                    while !is_done.load(Ordering::Relaxed) {
                        execute(&config, INSERT).await?;
                        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
                    }
                    execute(&config, INSERT).await
                })
            };
            let clients: Vec<_> = (0..3).map(start_client).collect();
            cluster.run("switchover", &[])?.expect(0, &[])?;
            is_done.store(true, Ordering::Relaxed);
            for client in clients {
                cluster.runtime.block_on(client)?.context("a client saw an error during the switchover")?;
            }

            cluster.wait_until_ready(0)?;
            cluster.server(1).power_off()?;
            cluster.run("failover", &[])?.expect(0, &[])?;
            cluster.wait_until_primary(0)?;
            cluster.runtime.block_on(execute(&config, INSERT))?;
            ensure!(cluster.query(0, "pg_is_in_recovery()")? == "false");
            Ok(())
        });
    }
}
