//! A simulated Lync Persistent Chat deployment in two data centres, with Baton installed. It has chat servers, a file
//! share, and two SQL Server instances that replicate the chat database `mgc` by log shipping. A fake PowerShell stands
//! in for Lync's management commands, and stores the chat pool's topology.
//!
//! The group file uses the built-in product `persistent-chat@1`, as a customer's would.
//! Tests read results from the simulated SQL Server's state and the fake PowerShell's call log, never from Baton's
//! reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};

use crate::{
    cluster::{
        BatonBinaries, TestBatonCluster,
        windows::{self, WineServer},
    },
    group_file::LabGroupFile,
    horizon::LoopbackAddressRange,
    machine::{ServiceDependency, SimulatedMachineFleet, SimulatedServiceDefinition, TestAgentPolicy},
    ports,
    sqlserver::{
        self, SqlServerEndpoint, SqlServerInstances, SqlServerSimulationBuilder, SqlServerSimulationController, writer,
    },
};

pub mod log_backups;
pub mod topology;

pub use topology::ChatPoolTopology;

/// The group's name.
pub const GROUP: &str = "persistent-chat";
pub const ACCEPT_DATA_LOSS: &str = "--accept-data-loss=persistent-chat";
/// The fully qualified domain name of the Lync Persistent Chat server pool.
pub const POOL: &str = "atl-cs-001.litwareinc.com";
/// The chat database, which fails over between the sites. The compliance database (`COMPLIANCE`) does not.
pub const DATABASE: &str = "mgc";
pub const COMPLIANCE: &str = "mgccomp";
/// The port of the chat servers.
pub const CHAT_PORT: u16 = 5041;
/// The name of the chat servers' service.
pub const CHAT: &str = "rtcchat";
const USER: &str = "sa";
const PASSWORD: &str = "Secret-of-the-lab-1";

/// Timeout for agents to connect and for services to start.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// One of the two data centres of the Persistent Chat deployment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PersistentChatSite {
    Atlanta,
    Dallas,
}

impl PersistentChatSite {
    pub const BOTH: [Self; 2] = [Self::Atlanta, Self::Dallas];

    /// Returns the site's name, which is also its member name in the Baton group.
    pub fn name(self) -> &'static str {
        match self {
            Self::Atlanta => "atlanta",
            Self::Dallas => "dallas",
        }
    }

    fn short(self) -> &'static str {
        match self {
            Self::Atlanta => "atl",
            Self::Dallas => "dal",
        }
    }

    /// Returns the name of the site's SQL Server instance, as reported by `@@SERVERNAME`.
    pub fn instance(self) -> String {
        format!("{}-SQL-1", self.short().to_uppercase())
    }

    /// Returns the name of the machine that runs the site's SQL Server instance.
    pub fn database(self) -> String {
        format!("{}-sql-1.litwareinc.com", self.short())
    }

    /// Returns the name of the server that mirrors this site's SQL Server instance (database mirroring). That server is
    /// not simulated.
    pub fn mirror(self) -> String {
        format!("{}-sql-2.litwareinc.com", self.short())
    }

    /// Returns the names of the site's two chat servers. The first one has the Lync Management Shell.
    pub fn chat(self) -> [String; 2] {
        [1, 2].map(|number| format!("{}-chat-{number}.litwareinc.com", self.short()))
    }

    pub fn tools(self) -> String {
        let [first, _] = self.chat();
        first
    }

    /// Returns the names of the site's machines that run a Baton agent.
    pub fn agents(self) -> [String; 2] {
        [self.database(), self.tools()]
    }

    pub fn machines(self) -> [String; 3] {
        let [first, second] = self.chat();
        [self.database(), first, second]
    }
}

/// The simulated Persistent Chat deployment with Baton installed.
pub struct PersistentChatLab<Cluster = TestBatonCluster> {
    // This field is declared first so that it is dropped first. Processes started by Baton must exit before the
    // simulated Persistent Chat machines are torn down.
    pub cluster: Cluster,
    pub fleet: SimulatedMachineFleet,
    pub instances: SqlServerInstances,
    pub group_file: LabGroupFile,
    directory: PathBuf,
    wine: Option<WineServer>,
}

/// The deployment without a Baton cluster of its own, for a lab in which several products share one.
pub type SimulatedPersistentChat = PersistentChatLab<()>;

impl SimulatedPersistentChat {
    /// Builds both data centres in `directory`, and starts their services.
    pub async fn build_machines(
        directory: &Path,
        helper: PathBuf,
        binaries: &BatonBinaries,
        standby: bool,
    ) -> Result<Self> {
        let wine = windows::is_windows_binary(&binaries.agent).then(WineServer::start).transpose()?;
        let network = LoopbackAddressRange::claim_any()?;
        let extension = binaries.agent.extension().unwrap_or_default();
        let shell = binaries.agent.with_file_name("baton-pwsh").with_extension(extension);
        ensure!(
            shell.is_file(),
            "baton-pwsh not found next to {}: run \"cargo build --workspace --bins\" first",
            binaries.agent.display()
        );
        let mut fleet = SimulatedMachineFleet::build(&directory.join("world"), network, helper)?;
        let directory = fleet.directory().to_owned();
        let instances = instances(&fleet, &directory, standby, wine.as_ref())?;
        add_machines(&mut fleet, &instances)?;
        ChatPoolTopology::create(&directory.join("tools"), &shell)?;
        for site in PersistentChatSite::BOTH {
            start(&fleet, site).await?;
        }
        let primary = endpoint(&fleet, PersistentChatSite::Atlanta, DATABASE);
        writer::prepare(&primary).await?;
        let group_file = LabGroupFile::new(directory.join("files/group.yaml"));
        Ok(Self { cluster: (), fleet, instances, group_file, directory, wine })
    }

    /// Starts the agents, and applies the group.
    pub fn install(&self, cluster: &mut TestBatonCluster, site_names: [&str; 2]) -> Result<()> {
        let hosts = PersistentChatSite::BOTH.map(PersistentChatSite::agents).concat();
        for host in &hosts {
            let config = self.fleet.agent_config(host, &agent_policy(&self.directory))?;
            cluster.add_agent(self.fleet.registry(), host, &config)?;
        }
        cluster.wait_for_agents(&hosts.iter().map(String::as_str).collect::<Vec<_>>(), STARTUP_TIMEOUT)?;
        self.wine.as_ref().map_or(Ok(()), WineServer::forget_last_service)?;
        self.group_file.write(&self.group_text(site_names))?;
        self.group_file.apply(cluster, "the lab's first day")
    }
}

impl PersistentChatLab {
    /// Builds the simulated Persistent Chat deployment in `directory`, installs Baton, and waits until all agents are
    /// connected. If the environment variable `BATON_WINDOWS` is set, the hosts run the Windows binaries under Wine.
    pub async fn build(
        directory: &Path,
        helper: PathBuf,
        binaries: BatonBinaries,
        standby: bool,
        mut progress: impl FnMut(&str),
    ) -> Result<Self> {
        let binaries = binaries.with_windows_agent_from_env()?;
        progress("building two data centres: SQL Server (simulated), chat servers, a share");
        let chat = SimulatedPersistentChat::build_machines(directory, helper, &binaries, standby).await?;
        progress("starting three coordinators, and an agent on each SQL Server and each server with the shell");
        let baton_dir = chat.directory.parent().context("the lab directory has no parent")?.join("baton");
        let range = chat.fleet.network().address(1).octets();
        let mut cluster = TestBatonCluster::start(chat.fleet.registry(), &baton_dir, [range[1], range[2]], binaries)?;
        progress("applying the group, which uses persistent-chat@1");
        chat.install(&mut cluster, PersistentChatSite::BOTH.map(PersistentChatSite::name))?;
        let SimulatedPersistentChat { cluster: (), fleet, instances, group_file, directory, wine } = chat;
        Ok(Self { cluster, fleet, instances, group_file, directory, wine })
    }

    pub fn wait_for_agents(&self, sites: &[PersistentChatSite]) -> Result<()> {
        let hosts: Vec<String> = sites.iter().flat_map(|site| site.agents()).collect();
        self.cluster.wait_for_agents(&hosts.iter().map(String::as_str).collect::<Vec<_>>(), STARTUP_TIMEOUT)
    }

    /// Simulates a power failure of these machines, possibly a whole data centre. Returns the number of processes
    /// killed.
    pub fn crash(&mut self, machines: &[String]) -> Result<usize> {
        let mut died = 0;
        for machine in machines {
            self.cluster.kill_agent(machine);
            died += self.fleet.crash(machine)?;
        }
        Ok(died)
    }

    /// Restarts a crashed data centre: its SQL Server instance, its chat servers and its agents.
    pub async fn boot(&mut self, site: PersistentChatSite) -> Result<()> {
        self.start_services(site).await?;
        self.start_agents(site)
    }

    pub fn start_agents(&mut self, site: PersistentChatSite) -> Result<()> {
        for host in site.agents() {
            self.cluster.start_agent(self.fleet.registry(), &host)?;
        }
        self.wait_for_agents(&[site])
    }

    /// Makes a failed step of the failback halt the run instead of rolling it back, for tests that retry every step.
    pub fn disable_rollback(&self) -> Result<()> {
        self.group_file.disable_rollback(&self.cluster, "failback.yaml")
    }
}

impl<Cluster> PersistentChatLab<Cluster> {
    /// Starts the services that start when a data centre boots.
    pub async fn start_services(&self, site: PersistentChatSite) -> Result<()> {
        start(&self.fleet, site).await
    }

    /// The control handle of the SQL Server simulator.
    pub fn control(&self) -> &SqlServerSimulationController {
        self.instances.control()
    }

    pub fn topology(&self) -> ChatPoolTopology {
        ChatPoolTopology::of(&self.directory.join("tools"))
    }

    /// Returns the settings with which the test client connects to a site's chat database (`mgc`).
    pub fn endpoint(&self, site: PersistentChatSite) -> SqlServerEndpoint {
        endpoint(&self.fleet, site, DATABASE)
    }

    /// The directory of the log backups that both sites share.
    pub fn share(&self) -> PathBuf {
        self.directory.join("share")
    }

    /// The destination directory of a site's log shipping copy job.
    pub fn copy_destination(&self, site: PersistentChatSite) -> PathBuf {
        copy_destination(&self.directory, site)
    }

    /// Returns the numbers of the test rows that a site's SQL Server instance has written durably to its transaction
    /// log.
    pub fn rows(&self, site: PersistentChatSite) -> Result<BTreeSet<i64>> {
        writer::hardened(self.control(), &site.instance(), DATABASE)
    }

    /// Queries a chat server's health endpoint, which returns 200 while the server can write to the chat database
    /// (`mgc`).
    pub async fn health(&self, machine: &str) -> Result<String> {
        self.fleet.wait_until_healthy(machine, CHAT_PORT, STARTUP_TIMEOUT).await
    }

    /// Formats a path for the hosts' operating system.
    fn host_path(&self, path: &Path) -> String {
        host_path(path, self.wine.as_ref())
    }

    fn group_text(&self, site_names: [&str; 2]) -> String {
        let address = |machine: &str| self.fleet.machine(machine).address;
        let (mut members, mut hosts) = (String::new(), String::new());
        for (site, site_name) in PersistentChatSite::BOTH.into_iter().zip(site_names) {
            let (name, database, mirror, tools) = (site.name(), site.database(), site.mirror(), site.tools());
            members += &format!(
                "\n  {name}: {{ site: {site_name}, hosts: {{ database: {database}, mirror: {mirror}, chat: {:?}, \
                 tools: {tools} }} }}",
                site.chat()
            );
            let received = self.host_path(&self.copy_destination(site));
            let vars = format!("{{ instance: {}, received: {received:?} }}", site.instance());
            hosts += &format!("\n  {database}: {{ address: {}, vars: {vars} }}", address(&database));
            hosts += &format!("\n  {mirror}: {{ address: {} }}", address(&database));
            hosts.extend(site.chat().map(|chat| format!("\n  {chat}: {{ address: {} }}", address(&chat))));
        }
        // The connection is overridden because the hosts' names do not resolve, and the certificates are self-signed.
        format!(
            r#"group: {GROUP}
description: the lab's pool
use: persistent-chat@1
primary: atlanta
members:{members}
hosts:{hosts}
vars:
  pool: {POOL}
  sql_port: {sql_port}
  chat_port: {chat_port}
  share: {share:?}
  separator: '{separator}'
  default_mirror_share: {mirror_share:?}
  shell: {shell:?}
connections: {{ sql: {{ host: "${{host.address}}", user: {USER}, tls: trust }} }}
components: {{ database: {{ every: 1s }} }}
samples: {{ log-shipping: {{ every: 1s }} }}
"#,
            sql_port = ports::actual(sqlserver::PORT),
            chat_port = ports::actual(CHAT_PORT),
            share = self.host_path(&self.share()),
            separator = if self.wine.is_some() { '\\' } else { '/' },
            mirror_share = self.host_path(&self.directory.join("mirroring")),
            shell = self.host_path(&self.topology().shell()),
        )
    }
}

fn host_path(path: &Path, wine: Option<&WineServer>) -> String {
    if wine.is_some() { windows::windows_path(path) } else { path.display().to_string() }
}

fn copy_destination(directory: &Path, site: PersistentChatSite) -> PathBuf {
    directory.join(format!("received-{}", site.name()))
}

fn endpoint(fleet: &SimulatedMachineFleet, site: PersistentChatSite, database: &str) -> SqlServerEndpoint {
    let address = fleet.machine(&site.database()).at(sqlserver::PORT);
    SqlServerEndpoint { address, database: database.to_owned(), user: USER.to_owned(), password: PASSWORD.to_owned() }
}

/// Returns the last IP address octet of a site's machine. `machine` is an index into [`PersistentChatSite::machines`].
fn host_number(site: PersistentChatSite, machine: usize) -> u8 {
    let first = match site {
        PersistentChatSite::Atlanta => 11,
        PersistentChatSite::Dallas => 21,
    };
    first + machine as u8
}

fn instances(
    fleet: &SimulatedMachineFleet,
    directory: &Path,
    standby: bool,
    wine: Option<&WineServer>,
) -> Result<SqlServerInstances> {
    let mut world = SqlServerSimulationBuilder::new().options(sqlserver::world::SimulationTimings::quick());
    for site in PersistentChatSite::BOTH {
        let address = fleet.network().address(host_number(site, 0));
        world = world.instance(&site.instance(), &format!("{address}:{}", ports::actual(sqlserver::PORT)), PASSWORD);
    }
    for instance in &mut world.instances {
        instance.databases.push(COMPLIANCE.to_owned());
    }
    let world = world.shipping(sqlserver::control::LogShippingSpec {
        primary: PersistentChatSite::Atlanta.instance(),
        secondary: PersistentChatSite::Dallas.instance(),
        database: DATABASE.to_owned(),
        share: host_path(&directory.join("share"), wine),
        destination: host_path(&copy_destination(directory, PersistentChatSite::Dallas), wine),
        standby,
    });
    fs::create_dir_all(copy_destination(directory, PersistentChatSite::Atlanta))?;
    SqlServerInstances::create(&directory.join("instances"), &world)
}

fn add_machines(fleet: &mut SimulatedMachineFleet, instances: &SqlServerInstances) -> Result<()> {
    let address = |fleet: &SimulatedMachineFleet, site| fleet.network().at(host_number(site, 0), sqlserver::PORT);
    let any_of: Vec<SocketAddr> = PersistentChatSite::BOTH.iter().map(|site| address(fleet, *site)).collect();
    for site in PersistentChatSite::BOTH {
        for (number, machine) in site.machines().iter().enumerate() {
            let service = match number {
                0 => instances.service(&site.instance()),
                _ => SimulatedServiceDefinition::application(CHAT, CHAT_PORT).with_dependency(
                    ServiceDependency::Writable {
                        any_of: any_of.clone(),
                        database: DATABASE.to_owned(),
                        user: USER.to_owned(),
                        password: PASSWORD.to_owned(),
                    },
                ),
            };
            fleet.add(machine, host_number(site, number), &[service])?;
        }
    }
    Ok(())
}

/// Starts a site's SQL Server instance, then its chat servers.
async fn start(fleet: &SimulatedMachineFleet, site: PersistentChatSite) -> Result<()> {
    fleet.service(&site.database(), sqlserver::SERVICE, "start").await?;
    for chat in site.chat() {
        fleet.service(&chat, CHAT, "start").await?;
    }
    Ok(())
}

/// Returns the agents' policy. It allows the `master` and chat databases, the log shipping directories, the fake
/// PowerShell, and the Lync cmdlets that the runbooks call.
fn agent_policy(directory: &Path) -> TestAgentPolicy {
    let directories = [
        directory.join("share"),
        copy_destination(directory, PersistentChatSite::Atlanta),
        copy_destination(directory, PersistentChatSite::Dallas),
    ];
    TestAgentPolicy {
        databases: vec!["master".to_owned(), DATABASE.to_owned()],
        programs: vec![ChatPoolTopology::of(&directory.join("tools")).shell().display().to_string()],
        paths: directories
            .iter()
            .flat_map(|path| [path.display().to_string(), format!("{}/*", path.display())])
            .collect(),
        cmdlets: [
            "*-CsPersistentChatState",
            "Set-CsPersistentChatActiveServer",
            "Get-CsService",
            "*-CsMirrorDatabase",
            "Get-CsDatabaseMirrorState",
        ]
        .map(str::to_owned)
        .to_vec(),
        secrets: BTreeMap::from([("sql".to_owned(), PASSWORD.to_owned())]),
    }
}
