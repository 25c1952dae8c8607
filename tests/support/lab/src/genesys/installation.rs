//! Installs Baton on the simulated Genesys Framework: starts an agent on every machine, applies the group file, and
//! provides a client that writes to each database.
//!
//! The group file uses the built-in product `genesys-framework@1`, as a customer's would.

use std::{
    collections::BTreeMap,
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
    group_file::LabGroupFile,
    horizon::LoopbackAddressRange,
    machine::TestAgentPolicy,
    ports,
    sqlserver::{self, SqlServerWriter, writer},
};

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
    pub group_file: LabGroupFile,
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
        report_progress("starting an agent on each machine, and applying the group, which uses genesys-framework@1");
        let group_file = world.install(&mut cluster, directory, ["site1", "site2"])?;
        Ok(Self { cluster, genesys: world, group_file })
    }

    /// Makes a failed switchback halt instead of rolling back, for tests that retry it.
    pub fn disable_rollback(&self) -> Result<()> {
        self.group_file.disable_rollback(&self.cluster, "switchback.yaml")
    }

    /// See [`SimulatedGenesys::start_writers`].
    pub async fn start_writers(&self, pause: Duration) -> Result<BTreeMap<String, SqlServerWriter>> {
        self.genesys.start_writers(pause).await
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

impl SimulatedGenesys {
    /// Starts an agent on each machine, writes the group file below `directory`, and applies it.
    pub fn install(
        &self,
        cluster: &mut TestBatonCluster,
        directory: &Path,
        site_names: [&str; 2],
    ) -> Result<LabGroupFile> {
        let hosts: Vec<&str> = self.fleet.machines().map(|machine| machine.name.as_str()).collect();
        for host in &hosts {
            cluster.add_agent(self.fleet.registry(), host, &self.fleet.agent_config(host, &agent_policy())?)?;
        }
        cluster.wait_for_agents(&hosts, AGENT_CONNECT_TIMEOUT)?;
        let group_file = LabGroupFile::new(directory.join("files/group.yaml"));
        group_file.write(&self.group_text(site_names))?;
        group_file.apply(cluster, "initial lab setup")?;
        Ok(group_file)
    }

    fn group_text(&self, site_names: [&str; 2]) -> String {
        let (mut members, mut hosts, mut connections) = (String::new(), String::new(), String::new());
        for (site, site_name) in GenesysSite::BOTH.into_iter().zip(site_names) {
            let (name, node, conf, backup) = (site.name(), site.node(), site.conf(), site.backup());
            members += &format!(
                "\n  {name}: {{ site: {site_name}, hosts: {{ database: {node}, config: {conf}, config-backup: {backup}, \
                 scs: {conf}, message-server: {conf} }} }}"
            );
            for host in site.machines() {
                let (address, vars) = (self.fleet.machine(&host).address, self.host_vars(site, &host));
                hosts += &format!("\n  {host}: {{ address: {address}, site: {site_name}, vars: {{ {vars} }} }}");
            }
            // The simulated SQL Server instances use self-signed certificates.
            connections += &format!("\n  {node}: {{ tls: trust }}");
        }
        // All simulated services run the same program, so the probes tell them apart by their arguments.
        let probes = [CONFIG, CONFIG_BACKUP, SCS, MESSAGE].map(|service| {
            let process = format!("{{ arguments_contain: \"${{host.vars.process}}{service}\" }}");
            format!("\n  {service}: {{ probe: {{ process: {process} }} }}")
        });
        let [sql_port, config, scs, message, proxy] =
            [sqlserver::PORT, CONFIG_PORT, SCS_PORT, MESSAGE_PORT, PROXY_PORT].map(ports::actual);
        let both = |machine: fn(GenesysSite) -> String| GenesysSite::BOTH.map(machine).join(", ");
        format!(
            r#"group: {NAME}
description: Framework of the lab
use: genesys-framework@1
primary: site1
members:{members}
roles: {{ site-scs: [{apps}], config-proxy: [{apps}, {backups}], components: [{apps}] }}
hosts:{hosts}
vars:
  ag: {GROUP}
  databases: {DATABASES:?}
  logins: [sa]
  sql_user: sa
  share: "{share}/"
  services: {{ sql: {sql}, config: {CONFIG}, config-backup: {CONFIG_BACKUP}, scs: {SCS}, message-server: {MESSAGE},
    site-scs: {SITE_SCS}, config-proxy: {PROXY} }}
  programs: {{ config: baton-lab, scs: baton-lab, message-server: baton-lab }}
  components: {components:?}
  managers: {{ sql: sysv, site: sysv, controlled: sysv }}
  ports: {{ sql: {sql_port}, config: {config}, scs: {scs}, message-server: {message}, config-proxy: {proxy} }}
  names: {{ config: {CONFIG_NAME}, config-backup: {CONFIG_BACKUP_NAME} }}
  point_name: /usr/local/lib/baton/point-name
connections:{connections}
components:{probes}
samples: {{ ag: {{ every: 1s }} }}
"#,
            apps = both(GenesysSite::apps),
            backups = both(GenesysSite::backup),
            share = self.share.display(),
            sql = sqlserver::SERVICE,
            components = COMPONENTS.map(|(name, _)| name),
            probes = probes.concat(),
        )
    }

    /// Returns the entries of a host's `vars`. The simulated machines share a file system, so each has its own paths.
    fn host_vars(&self, site: GenesysSite, host: &str) -> String {
        let machine = self.fleet.machine(host);
        if host == site.node() {
            let (instance, backups) = (site.instance(), machine.path("/var/backup"));
            return format!("dns_name: {}, instance: {instance}, backups: \"{}/\"", machine.address, backups.display());
        }
        let program = |name: &str| machine.path("/bin").join(name);
        let programs = if host == site.conf() {
            format!("local_point_name: {:?}", program("point-name"))
        } else {
            format!("local_lookup: {:?}, local_proxy_connected: {:?}", program("look-up"), program("proxy-connected"))
        };
        format!("{programs}, process: \"machine-service {} \"", machine.root.display())
    }

    /// Starts a client for each database. Each writes to whichever node is writable.
    pub async fn start_writers(&self, pause: Duration) -> Result<BTreeMap<String, SqlServerWriter>> {
        let mut writers = BTreeMap::new();
        for database in DATABASES {
            writer::prepare(&self.database(GenesysSite::One, database)).await?;
            let endpoints = GenesysSite::BOTH.map(|site| self.database(site, database)).to_vec();
            writers.insert(database.to_owned(), SqlServerWriter::start(endpoints, pause));
        }
        Ok(writers)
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
