//! Installs Baton on the simulated Genesys Framework: starts an agent on every machine, applies the group file, and
//! provides a client that writes to each database.
//!
//! Baton's shipped group file is used as a customer would use it: only names and addresses are filled in.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Result;

use super::{
    GenesysSimulationSpeed, GenesysSite, SimulatedGenesys,
    site::{
        COMPONENTS, CONFIG, CONFIG_BACKUP, CONFIG_BACKUP_NAME, CONFIG_NAME, CONFIG_PORT, DATABASES, GROUP, MESSAGE,
        MESSAGE_PORT, PROXY, PROXY_PORT, SCS, SCS_PORT, SITE_SCS,
    },
    world::PASSWORD,
};
use crate::{
    cluster::{BatonBinaries, TestBatonCluster},
    horizon::LoopbackAddressRange,
    machine::TestAgentPolicy,
    sqlserver::{self, SqlServerWriter, writer},
};

/// The Genesys runbooks that ship with Baton, as pairs of file name and content.
const SHIPPED_RUNBOOKS: &[(&str, &str)] = &[
    ("start.yaml", include_str!("../../../../../deploy/runbooks/genesys-framework/start.yaml")),
    ("failover.yaml", include_str!("../../../../../deploy/runbooks/genesys-framework/failover.yaml")),
    ("switchback.yaml", include_str!("../../../../../deploy/runbooks/genesys-framework/switchback.yaml")),
    ("reseed.yaml", include_str!("../../../../../deploy/runbooks/genesys-framework/reseed.yaml")),
    ("add-database.yaml", include_str!("../../../../../deploy/runbooks/genesys-framework/add-database.yaml")),
];

/// The name of the Baton group that manages Genesys Framework.
pub const NAME: &str = "framework";
/// The flag that accepts data loss for this group.
pub const ACCEPT_DATA_LOSS: &str = "--accept-data-loss=framework";
const AGENT_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A simulated Genesys Framework with Baton installed on its machines.
pub struct GenesysInstallation {
    // This field is declared first so that it is dropped first. The processes that Baton started must exit before the
    // simulated Genesys Framework does.
    pub cluster: TestBatonCluster,
    pub genesys: SimulatedGenesys,
    files: PathBuf,
}

impl GenesysInstallation {
    /// Builds the simulated Genesys Framework in `directory` and installs Baton on it. Returns when all Baton agents
    /// are connected.
    pub async fn build(
        directory: &Path,
        helper: PathBuf,
        binaries: BatonBinaries,
        pace: GenesysSimulationSpeed,
        mut report_progress: impl FnMut(&str),
    ) -> Result<Self> {
        baton_platform::tls::install_crypto_provider();
        let network = LoopbackAddressRange::claim_any()?;
        let range = network.address(1).octets();
        report_progress("building two sites: machines, SQL Server in an availability group");
        let world = SimulatedGenesys::build(directory, network, helper, pace).await?;
        report_progress("starting three coordinators");
        let registry = world.fleet.registry();
        let mut cluster = TestBatonCluster::start(registry, &directory.join("baton"), [range[1], range[2]], binaries)?;
        report_progress("starting an agent on each machine");
        let machines: Vec<String> = world.fleet.machines().map(|machine| machine.name.clone()).collect();
        for machine in &machines {
            cluster.add_agent(registry, machine, &world.fleet.agent_config(machine, &agent_policy())?)?;
        }
        let installation = Self { cluster, genesys: world, files: directory.join("files") };
        installation.write_files()?;
        let names: Vec<&str> = machines.iter().map(String::as_str).collect();
        installation.cluster.wait_for_agents(&names, AGENT_CONNECT_TIMEOUT)?;
        report_progress("applying the group");
        installation.apply("initial lab setup")?;
        Ok(installation)
    }

    /// Runs `baton apply` on the group file.
    pub fn apply(&self, reason: &str) -> Result<()> {
        let path = self.files.join("group.yaml");
        self.cluster.json(&["apply", &path.display().to_string(), "--reason", reason]).map(drop)
    }

    /// Replaces text in the group file or a runbook, and applies the group.
    pub fn edit(&self, file: &str, from: &str, to: &str) -> Result<()> {
        sqlserver::replace_in_file(&self.files.join(file), from, to)?;
        self.apply("an edit")
    }

    /// Makes a failed switchback halt instead of rolling back, for tests that retry it.
    pub fn disable_rollback(&self) -> Result<()> {
        self.edit("switchback.yaml", "on_failure: rollback", "on_failure: halt")
    }

    fn write_files(&self) -> Result<()> {
        fs::create_dir_all(&self.files)?;
        for (name, text) in SHIPPED_RUNBOOKS {
            fs::write(self.files.join(name), text)?;
        }
        self.write_group(&DATABASES)
    }

    /// Writes the group's file with these databases.
    pub fn write_group(&self, databases: &[&str]) -> Result<()> {
        Ok(fs::write(self.files.join("group.yaml"), self.group_text(databases))?)
    }

    /// Returns the shipped group file with this environment's names and addresses.
    fn group_text(&self, databases: &[&str]) -> String {
        let (mut members, mut hosts, mut connections) = (String::new(), String::new(), String::new());
        for site in GenesysSite::BOTH {
            let (name, node, conf) = (site.name(), site.node(), site.conf());
            members += &format!(
                "  {name}: {{ site: {name}, hosts: {{ database: {node}, config: {conf}, config-backup: {}, scs: {conf}, message-server: {conf} }} }}\n",
                site.backup()
            );
            for machine in site.machines() {
                let machine = self.genesys.fleet.machine(&machine);
                let vars = match machine.name == node {
                    true => format!(
                        "connection: {node}, instance: {}, backups: \"{}/\"",
                        site.instance(),
                        machine.path("/var/backup").display()
                    ),
                    false => {
                        let path = |program: &str| machine.path("/bin").join(program).display().to_string();
                        [("proxy_connected", "proxy-connected"), ("point_name", "point-name"), ("lookup", "look-up")]
                            .map(|(key, program)| format!("{key}: {:?}", path(program)))
                            .join(", ")
                            + &format!(", process: \"machine-service {} \"", machine.root.display())
                    }
                };
                hosts += &format!(
                    "  {}: {{ address: {}, site: {name}, vars: {{ {vars} }} }}\n",
                    machine.name, machine.address
                );
            }
            connections += &format!(
                "  {node}: {{ kind: sqlserver, host: {}, database: master, user: sa, password: \"${{secret('sql')}}\", tls: trust, server_name: {} }}\n",
                self.genesys.fleet.machine(&node).address,
                site.instance()
            );
        }
        let both = |machine: fn(GenesysSite) -> String| GenesysSite::BOTH.map(machine).join(", ");
        let components = COMPONENTS.map(|(name, _)| name).join(", ");
        let exclusive =
            [("config", CONFIG), ("config-backup", CONFIG_BACKUP), ("scs", SCS), ("message-server", MESSAGE)];
        let exclusive = exclusive.map(|(role, service)| {
            format!(
                "  {service}: {{ on: {role}, exclusive: true, probe: {{ process: {{ program: baton-lab, arguments_contain: \"${{host.vars.process}}{service}\" }} }}, \
                 stop: {{ service.stop: {{ name: {service}, manager: sysv }} }} }}\n"
            )
        });
        format!(
            "group: {NAME}\ndescription: Framework of the lab\nproduct: genesys-framework\nprimary: site1\nmembers:\n{members}roles:\n  \
             site-scs: [{apps}]\n  config-proxy: [{apps}, {backups}]\n  components: [{apps}]\nhosts:\n{hosts}vars:\n  ag: {GROUP}\n  \
             databases: [{}]\n  logins: [sa]\n  share: \"{}/\"\n  services: {{ sql: {}, config: {CONFIG}, config-backup: {CONFIG_BACKUP}, scs: {SCS}, \
             message-server: {MESSAGE}, site-scs: {SITE_SCS}, config-proxy: {PROXY} }}\n  components: [{components}]\n  \
             managers: {{ sql: sysv, site: sysv, controlled: sysv }}\n  ports: {{ sql: {}, config: {CONFIG_PORT}, scs: {SCS_PORT}, \
             message-server: {MESSAGE_PORT}, config-proxy: {PROXY_PORT} }}\n  \
             proxy_connected: /usr/local/lib/baton/proxy-connected\n  \
             names: {{ config: {CONFIG_NAME}, config-backup: {CONFIG_BACKUP_NAME} }}\n  \
             point_name: /usr/local/lib/baton/point-name\ncomponents:\n{exclusive}connections:\n{connections}samples:\n  \
             ag: {{ on: database, every: 1s, action: {{ mssql.ag.sample: {{ group: \"${{vars.ag}}\", connection: \"${{host.vars.connection}}\" }} }} }}\n\
             runbooks: {{ start: start.yaml, failover: failover.yaml, switchback: switchback.yaml, reseed: reseed.yaml, add-database: add-database.yaml }}\n\
             automatic: {{ manual_only: \"the vendor's procedure requires an operator's decision\" }}\n",
            databases.join(", "),
            self.genesys.share.display(),
            sqlserver::SERVICE,
            sqlserver::PORT,
            exclusive = exclusive.concat(),
            apps = both(GenesysSite::apps),
            backups = both(GenesysSite::backup),
        )
    }

    /// Starts a client for each database. Each writes to whichever node is writable.
    pub async fn start_writers(&self, pause: Duration) -> Result<BTreeMap<String, SqlServerWriter>> {
        let mut writers = BTreeMap::new();
        for database in DATABASES {
            writer::prepare(&self.genesys.database(GenesysSite::One, database)).await?;
            let endpoints = GenesysSite::BOTH.map(|site| self.genesys.database(site, database)).to_vec();
            writers.insert(database.to_owned(), SqlServerWriter::start(endpoints, pause));
        }
        Ok(writers)
    }

    /// Simulates a power failure of a whole site: its machines, their agents, and its coordinator.
    pub fn crash(&mut self, site: GenesysSite) -> Result<usize> {
        let killed = self.genesys.crash(site)?;
        for machine in site.machines() {
            self.cluster.kill_agent(&machine);
        }
        let coordinator = usize::from(site.number()) - 1;
        self.cluster.kill_coordinator(coordinator);
        Ok(killed + 1)
    }

    /// Boots the site's machines, starting only the Baton agents and the site's coordinator.
    pub fn boot(&mut self, site: GenesysSite) -> Result<()> {
        let registry = self.genesys.fleet.registry();
        self.cluster.start_coordinator(registry, usize::from(site.number()) - 1)?;
        let machines = site.machines();
        for machine in &machines {
            self.cluster.start_agent(registry, machine)?;
        }
        let names: Vec<&str> = machines.iter().map(String::as_str).collect();
        self.cluster.wait_for_agents(&names, AGENT_CONNECT_TIMEOUT)
    }
}

/// Builds the security policy for the Baton agents on the Genesys machines.
fn agent_policy() -> TestAgentPolicy {
    TestAgentPolicy {
        databases: vec!["*".to_owned()],
        secrets: BTreeMap::from([("sql".to_owned(), PASSWORD.to_owned())]),
        ..TestAgentPolicy::default()
    }
}
