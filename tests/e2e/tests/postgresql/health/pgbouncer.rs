//! Runs the manual's PgBouncer recipe, with a short group file. Only its paths, addresses and ports are changed.

use std::{
    fs,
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

/// The code blocks of the manual's section on PgBouncer.
fn recipe(manual: &str) -> Vec<&str> {
    let section = manual.split("\n## PgBouncer\n").nth(1).expect("the manual has this section");
    let section = section.split("\n##").next().unwrap_or(section);
    let blocks = section.split("```").skip(1).step_by(2);
    blocks.map(|block| block.split_once('\n').map_or(block, |(_language, code)| code)).collect()
}

/// Starts PgBouncer and its agent. Adds the PgBouncer product to the group. Returns the PgBouncer process and the client
/// connection settings.
fn install(cluster: &mut PostgresTestCluster) -> Result<(TestChildProcess, Config)> {
    let home = cluster.directory.path().canonicalize()?.join("pgbouncer");
    let (primary, directory) = (cluster.server(0).clone(), home.display().to_string());
    let localize = |text: &&str| {
        let text = text.replace("/etc/pgbouncer", &directory).replace("/var/run/postgresql", &directory);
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
    let mut command = Command::new("/usr/sbin/pgbouncer");
    command.args(["-u", "postgres"]).arg(&file);
    let registry = &cluster.lab.world.registry;
    let daemon = TestChildProcess::start(registry, "pgbouncer", None, command, &home.join("log"))?;

    cluster.lab.cluster.add_agent(registry, "pool1", &TestAgentConfig { policy, ..TestAgentConfig::default() })?;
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
  pgbouncer: {{ config: {file:?}, socket_dir: {directory:?} }}
components: {{ writes: {{ probe: {{ process: {{ arguments_contain: \"${{host.vars.local_server.data}}\" }} }} }} }}
samples: {{ replication: {{ every: 1s, max_lag: 3s }} }}
lease: {{ lasts: 10s, stop_within: 100ms }}
",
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

#[test]
fn pgbouncer_recipe_sends_writes_only_to_the_primary() {
    const INSERT: &str = "INSERT INTO pooled DEFAULT VALUES";
    with_cluster(1, |cluster| {
        let (_pgbouncer, config) = install(cluster)?;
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
