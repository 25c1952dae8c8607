//! A PgBouncer on the clients' host, which Baton repoints with `pgbouncer@1`.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};
use baton_lab::{
    cluster::TestAgentConfig,
    namespaces::network::{self, OUTSIDE},
    postgresql::{PostgresServer, PostgresServersWithBaton, servers::chown_to_postgres},
};

use super::RECOVERY_TIMEOUT;
use crate::{
    installed,
    postgresql::external_process::{HaToolCommand, HaToolDaemonProcess},
};

const HOST: &str = "pool";
const PORT: u16 = 6432;
const MANUAL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/products/postgresql-clients.md");

pub struct PgBouncer {
    /// The first server, with PgBouncer's address in place of its own.
    pub endpoint: PostgresServer,
    _process: HaToolDaemonProcess,
}

impl PgBouncer {
    /// Starts PgBouncer with the manual's settings and its agent, and adds both to the group file.
    pub fn install(lab: &mut PostgresServersWithBaton, home: &Path) -> Result<Self> {
        let program = installed::program("pgbouncer").context("not installed: apt-get install pgbouncer")?;
        let (world, file, users) = (&lab.world, home.join("pgbouncer.ini"), home.join("users.txt"));
        let (mut endpoint, address) = (world.servers[0].clone(), network::address(OUTSIDE).to_string());
        fs::create_dir(home)?;
        fs::write(&users, "\"postgres\" \"\"\n")?;
        let text = format!(
            "[databases]\npostgres = host={} port={}\n\n[pgbouncer]\n{}listen_addr = {address}\n\
             unix_socket_dir = {}\nauth_type = trust\nauth_file = {}\n",
            endpoint.address,
            endpoint.port,
            read_recommended_settings()?,
            home.display(),
            users.display(),
        );
        fs::write(&file, text)?;
        [home, &file].into_iter().try_for_each(chown_to_postgres)?;

        let command = HaToolCommand::new(&program, &[&file.display().to_string()]);
        let mut process = HaToolDaemonProcess::new("pgbouncer", HOST, command, home);
        process.start(&world.registry)?;

        let psql = world.client_programs.join("psql");
        let policy = format!("users = [\"postgres\"]\nprograms = [{psql:?}]\npaths = [{file:?}]\n");
        lab.cluster.add_agent(&world.registry, HOST, &TestAgentConfig { policy, ..TestAgentConfig::default() })?;
        lab.cluster.wait_for_agents(&[HOST], RECOVERY_TIMEOUT)?;
        lab.group_file.add_product("pgbouncer@1")?;
        lab.group_file.merge(&format!(
            "roles: {{ pgbouncer: [{HOST}] }}\nhosts: {{ {HOST}: {{ address: {address} }} }}\n\
             vars: {{ pgbouncer: {{ database: postgres, config: {file:?}, socket_dir: {home:?} }} }}"
        ))?;
        (endpoint.address, endpoint.port) = (address, PORT);
        Ok(Self { endpoint, _process: process })
    }
}

/// Returns the lines of the section `[pgbouncer]` in the manual's example.
fn read_recommended_settings() -> Result<String> {
    let page = fs::read_to_string(MANUAL).with_context(|| format!("cannot read {MANUAL}"))?;
    let section = page.split_once("\n[pgbouncer]\n").and_then(|(_, rest)| rest.split_once("```"));
    Ok(section.with_context(|| format!("{MANUAL} has no section [pgbouncer]"))?.0.to_owned())
}
