//! A test environment for PostgreSQL streaming replication: real servers, the built-in product, and continuously
//! writing clients. For comparison, it can also perform the same switchover with a plain script instead of Baton.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Result, ensure};
use baton_test_kit::postgresql::{find_programs, major_version};

use crate::{
    cluster::{BatonBinaries, TestAgentConfig, TestBatonCluster, TestClusterNetwork},
    group_file::LabGroupFile,
    horizon::LoopbackAddressRange,
    packages::DatabaseBinaries,
    processes::TestProcessRegistry,
};

pub mod rehearsal;
pub mod servers;
pub mod writer;

pub use servers::{PostgresServer, PostgresServerOptions};
pub use writer::{ObservedOutage, PostgresWriteClients};

/// The newest version of the product `postgresql`. Labs, tests and benchmarks use it unless they ask for another.
pub const PRODUCT_VERSION: u32 = 3;
/// The name of the Baton group that manages the PostgreSQL servers.
pub const NAME: &str = "orders";
/// The host names, in the same order as their group members.
pub const HOSTS: [&str; 2] = ["pg1", "pg2"];
pub const MEMBERS: [&str; 2] = ["a1", "a2"];
/// For the versions that have a lease. It does not expire on a busy machine. `stop_within` adds to the clients' downtime,
/// and killing a server whose lease has expired loses no data.
const LEASE: &str = "lease: { lasts: 10s, stop_within: 100ms }\n";
const AGENT_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const PROMOTE: &str = "SELECT pg_promote(true, 60)";

/// A running PostgreSQL primary and its standbys, each on its own loopback address, without Baton.
pub struct PostgresTestServers {
    pub servers: Vec<PostgresServer>,
    pub registry: TestProcessRegistry,
    pub network: LoopbackAddressRange,
    /// The directory with `pg_isready`.
    pub client_programs: PathBuf,
    /// The version of the product that the group file uses.
    pub product_version: u32,
    version: u32,
}

/// Returns what a group file lists under `use`. Version 1 needs [`LabGroupFile::copy_postgresql_1`].
pub fn product_reference(version: u32) -> String {
    if version == 1 { "./group.product".to_owned() } else { format!("postgresql@{version}") }
}

impl PostgresTestServers {
    /// Builds a primary and one standby.
    pub async fn build(directory: &Path, programs: &DatabaseBinaries) -> Result<Self> {
        Self::build_with_standbys(directory, programs, 1).await
    }

    /// Builds the primary `pg1` and its standbys `pg2`, `pg3` and so on. In the Baton group, they become the members
    /// `a1`, `a2` and so on.
    pub async fn build_with_standbys(directory: &Path, programs: &DatabaseBinaries, standbys: u8) -> Result<Self> {
        let network = LoopbackAddressRange::claim_any()?;
        let (registry, _) = TestProcessRegistry::create_with_cleanup(directory)?;
        let port = network.database_port();
        let location = |number: u8| (format!("pg{number}"), network.address(number).to_string(), port);
        let setting = PostgresServerOptions {
            programs: programs.postgres.clone(),
            endpoints: (1..=standbys + 1).map(location).collect(),
            fsync: true,
        };
        for (name, ..) in &setting.endpoints {
            registry.add_data(&directory.canonicalize()?.join(name).join("data"))?;
        }
        let servers = servers::build(directory, &setting).await?;
        // Some builds of old versions have only the server's programs.
        let has_clients = programs.postgres_binary("pg_isready").is_file();
        let client_programs = if has_clients { programs.postgres.clone() } else { find_programs()? };
        let version = major_version(&programs.postgres)?;
        Ok(Self { servers, registry, network, client_programs, product_version: PRODUCT_VERSION, version })
    }

    /// Performs a switchover as a hand-written script would: stops the old primary, promotes the standby, and restarts
    /// the old primary as a standby. It performs no safety checks.
    pub fn switch_over_by_script(&self, old: usize, new: usize) -> Result<()> {
        let (old, new) = (&self.servers[old], &self.servers[new]);
        let data = |server: &PostgresServer| server.data().display().to_string();
        psql(old, "CHECKPOINT")?;
        old.postgres("pg_ctl", &["-D", &data(old), "-m", "fast", "-w", "-s", "stop"])?;
        psql(new, PROMOTE)?;
        let conninfo = format!("host={} port={} user=postgres application_name={}", new.address, new.port, old.name);
        let file = old.data().join("postgresql.auto.conf");
        let settings = fs::read_to_string(&file)? + &format!("primary_conninfo = '{conninfo}'\n");
        fs::write(&file, settings)?;
        let signal = old.data().join("standby.signal");
        fs::write(&signal, "")?;
        servers::chown_to_postgres(&signal)?;
        old.run_init_script("start")
    }

    /// Promotes a standby. If the primary is down, this is the only step that a hand-written failover script needs.
    pub fn promote(&self, server: usize) -> Result<()> {
        psql(&self.servers[server], PROMOTE)
    }

    /// Starts an agent for each server, and waits until all are connected.
    pub fn add_agents(&self, cluster: &mut TestBatonCluster) -> Result<()> {
        cluster.add_to_agent_path(&self.client_programs);
        for server in &self.servers {
            let location = server.data().display().to_string();
            let (programs, copies) = (self.client_programs.join("*"), self.rehearsal_directory().join("**"));
            let policy = format!(
                "postgres = [{location:?}]\nservices = [{:?}]\nsecrets = [\"replication\"]\nprograms = [{programs:?}]\n\
                 paths = [{copies:?}, {:?}]\n",
                server.service(),
                self.rehearsal_directory(),
            );
            let setting = TestAgentConfig {
                policy,
                secrets: BTreeMap::from([("replication".to_owned(), "not asked for".to_owned())]),
                init_scripts: server.home.parent().map(|dir| dir.join("init.d")),
                ..TestAgentConfig::default()
            };
            cluster.add_agent(&self.registry, &server.name, &setting)?;
        }
        let hosts: Vec<&str> = self.servers.iter().map(|server| server.name.as_str()).collect();
        cluster.wait_for_agents(&hosts, AGENT_CONNECT_TIMEOUT)
    }

    /// Returns a group file that only describes the servers, and leaves every timeout to the product.
    pub fn minimal_group_text(&self) -> String {
        let (mut members, mut hosts) = (String::new(), String::new());
        for (server, number) in self.servers.iter().zip(1..) {
            let (name, site) = (&server.name, if number == 1 { "east" } else { "west" });
            members += &format!(
                "
  a{number}: {{ site: {site}, hosts: {{ database: {name} }} }}"
            );
            // The servers share a machine, so each has its own data directory.
            let location = format!("{{ data: {:?}, service: {} }}", server.data(), server.service());
            hosts += &format!(
                "
  {name}: {{ address: {}, vars: {{ local_server: {location} }} }}",
                server.address
            );
        }
        format!(
            r#"group: {NAME}
use: {product}
primary: a1
members:{members}
hosts:{hosts}
vars: {{ version: {version}, bin_dir: {bin_dir:?}, port: {port}, replicator: postgres }}
components:
  writes:
    probe: {{ process: {{ arguments_contain: "${{host.vars.local_server.data}}" }} }}
"#,
            product = product_reference(self.product_version),
            version = self.version,
            bin_dir = self.client_programs,
            port = self.servers[0].port,
        )
    }

    /// Returns the group file. `mode` is the automatic failover mode.
    pub fn group_text(&self, mode: &str) -> String {
        let target = if self.servers.len() > HOSTS.len() { ", to: a2" } else { "" };
        let lease = if self.product_version < 3 { LEASE } else { "" };
        format!(
            "{}    every: 200ms\n{lease}automatic: {{ mode: {mode}, grace: 3s, cooldown: 1s{target} }}\n",
            self.minimal_group_text(),
        )
    }

    pub fn rehearsal_directory(&self) -> PathBuf {
        self.servers[0].home.with_file_name("rehearsal")
    }

    /// The last lines of the servers' logs.
    pub fn log_tails(&self) -> String {
        self.servers.iter().map(PostgresServer::log_tail).collect::<Vec<_>>().join("\n")
    }
}

/// Runs SQL with `psql`, as an operator would.
fn psql(server: &PostgresServer, sql: &str) -> Result<()> {
    let target = format!("host={} port={} user=postgres dbname=postgres", server.address, server.port);
    server.postgres("psql", &["-X", "-q", "-A", "-t", "-d", &target, "-c", sql]).map(drop)
}

/// The PostgreSQL servers with Baton installed.
pub struct PostgresServersWithBaton {
    // This field is declared first so that it is dropped first. Processes started by Baton must exit before the
    // PostgreSQL servers do.
    pub cluster: TestBatonCluster,
    pub world: PostgresTestServers,
    pub group_file: LabGroupFile,
}

impl Drop for PostgresTestServers {
    fn drop(&mut self) {
        if let Err(error) = self.registry.sweep() {
            eprintln!("some lab processes may still be running: {error}");
        }
    }
}

impl PostgresServersWithBaton {
    /// Installs Baton on running servers, and checks that this restarts none of them.
    pub fn take_over(
        world: PostgresTestServers,
        directory: &Path,
        binaries: BatonBinaries,
        mut progress: impl FnMut(&str),
    ) -> Result<Self> {
        let before: Vec<Option<i32>> = world.servers.iter().map(PostgresServer::postmaster).collect();
        let range = world.network.address(1).octets();
        progress("starting three coordinators and an agent for each server");
        let mut network = TestClusterNetwork::loopback([range[1], range[2]]);
        network.sites = &["east", "west", "north"];
        let mut cluster = TestBatonCluster::start_on(network, &world.registry, &directory.join("baton"), binaries)?;
        world.add_agents(&mut cluster)?;
        let installation = Self { cluster, world, group_file: LabGroupFile::new(directory.join("files/group.yaml")) };
        progress(&format!("applying the group, which uses postgresql@{}", installation.world.product_version));
        installation.apply("observe", "the lab's first day")?;
        let after: Vec<Option<i32>> = installation.world.servers.iter().map(PostgresServer::postmaster).collect();
        ensure!(
            before == after,
            "installing Baton restarted a server: postmaster PIDs changed from {before:?} to {after:?}"
        );
        Ok(installation)
    }

    /// Writes and applies the group file. `mode` is the automatic failover mode.
    pub fn apply(&self, mode: &str, reason: &str) -> Result<()> {
        self.write_group(mode)?;
        self.group_file.apply(&self.cluster, reason)
    }

    /// Adds `rehearsal@1` to the group file, and applies it. `settings` are further entries of a YAML flow mapping.
    pub fn apply_rehearsal(&self, settings: &str) -> Result<()> {
        let directory = self.world.rehearsal_directory();
        fs::create_dir_all(&directory)?;
        self.group_file.add_product("rehearsal@1")?;
        self.group_file.merge(&rehearsal::format_settings(&directory, settings))?;
        self.group_file.apply(&self.cluster, "add rehearsals")
    }

    /// Writes the group file without applying it. `mode` is the automatic failover mode.
    pub fn write_group(&self, mode: &str) -> Result<()> {
        if self.world.product_version == 1 {
            self.group_file.copy_postgresql_1()?;
        }
        self.group_file.write(&self.world.group_text(mode))
    }

    /// Simulates a power failure of a host: kills its server and its agent together.
    pub fn crash(&mut self, server: usize) -> Result<()> {
        let host = self.world.servers[server].name.clone();
        self.cluster.kill_agent(&host);
        self.world.servers[server].kill()
    }

    /// Boots the host. Its PostgreSQL server stays down, because no systemd unit starts it in this setup.
    pub fn boot(&mut self, server: usize) -> Result<()> {
        let host = self.world.servers[server].name.clone();
        self.cluster.start_agent(&self.world.registry, &host)?;
        self.cluster.wait_for_agents(&[&host], AGENT_CONNECT_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use baton_test_kit::products;

    use super::*;

    #[test]
    fn default_product_version_is_the_newest() {
        let versions = products::versions();
        let newest = versions.iter().filter_map(|(id, _)| id.strip_prefix("postgresql@")?.parse::<u32>().ok()).max();
        assert_eq!(newest, Some(PRODUCT_VERSION));
    }
}
