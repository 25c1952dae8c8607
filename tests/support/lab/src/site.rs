//! Two sites under one Baton cluster: the PostgreSQL, Genesys Framework, Persistent Chat and Data Mover labs, and an
//! application that depends on PostgreSQL. Each site has one coordinator, and the third is at a witness site.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Result;

use crate::{
    cluster::{BUSY_MACHINE_RAFT_TIMING, BatonBinaries, TestBatonCluster, TestClusterNetwork},
    data_mover::{DataMoverInstallation, DataMoverSite, installation::DataMoverGroupOptions},
    genesys::{GenesysSimulationSpeed, GenesysSite, SimulatedGenesys},
    group_file::LabGroupFile,
    horizon::LoopbackAddressRange,
    packages::DatabaseBinaries,
    persistent_chat::{PersistentChatSite, SimulatedPersistentChat},
    postgresql::{PostgresServer, PostgresTestServers},
};

pub mod web;
pub mod web_server;

use web::WebApplication;

/// Timeout for any expected event.
pub const EVENT_TIMEOUT: Duration = Duration::from_secs(120);
const SITE_NAMES: [&str; 2] = ["east", "west"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LabSite {
    East,
    West,
}

impl LabSite {
    pub const BOTH: [Self; 2] = [Self::East, Self::West];

    /// Returns this site's element of a pair. The initial primary of each product lab is at east.
    pub fn select<T>(self, [east, west]: [T; 2]) -> T {
        match self {
            Self::East => east,
            Self::West => west,
        }
    }

    pub fn index(self) -> usize {
        self.select([0, 1])
    }

    pub fn name(self) -> &'static str {
        self.select(SITE_NAMES)
    }

    pub fn other(self) -> Self {
        self.select([Self::West, Self::East])
    }
}

pub struct SiteLab {
    // Declared first so that Baton exits before the servers that it manages.
    pub cluster: TestBatonCluster,
    pub web: WebApplication,
    pub genesys: SimulatedGenesys,
    pub chat: SimulatedPersistentChat,
    pub mover: DataMoverInstallation<()>,
    pub postgres: PostgresTestServers,
}

/// A site without power.
pub struct LostSite {
    site: LabSite,
    coordinator: usize,
}

impl SiteLab {
    /// Builds both sites in `directory`, which PostgreSQL's OS user must be able to enter, and applies the five groups.
    pub async fn build(
        directory: &Path,
        programs: &DatabaseBinaries,
        helper: PathBuf,
        binaries: BatonBinaries,
        mut progress: impl FnMut(&str),
    ) -> Result<Self> {
        baton_platform::tls::install_crypto_provider();
        progress(
            "building east and west: PostgreSQL, a web application, Genesys Framework, Persistent Chat, Data Mover",
        );
        let [postgres_home, web_home, genesys_home, chat_home] =
            ["postgresql", "web", "genesys", "chat"].map(|name| directory.join(name));
        fs::create_dir_all(&postgres_home)?;
        let postgres = PostgresTestServers::build(&postgres_home, programs).await?;
        let web = WebApplication::build(&web_home, helper.clone(), &postgres.servers[0]).await?;
        let (network, speed) = (LoopbackAddressRange::claim_any()?, GenesysSimulationSpeed::Quick);
        let genesys = SimulatedGenesys::build(&genesys_home, network, helper.clone(), speed).await?;
        let chat = SimulatedPersistentChat::build_machines(&chat_home, helper.clone(), &binaries, false).await?;
        let options = DataMoverGroupOptions { automatic: "off", probe_interval: "1s", ..Default::default() };
        let mover =
            DataMoverInstallation::build_machines(&directory.join("mover"), programs.clone(), helper, options).await?;

        progress("starting three coordinators and the agents, and applying the groups");
        let [_, x, y, _] = postgres.network.address(1).octets();
        let mut network = TestClusterNetwork::loopback([x, y]);
        network.timing_config += BUSY_MACHINE_RAFT_TIMING;
        let mut cluster = TestBatonCluster::start_on(network, &postgres.registry, &directory.join("baton"), binaries)?;
        postgres.add_agents(&mut cluster)?;
        let orders = LabGroupFile::new(postgres_home.join("files/group.yaml"));
        orders.write(&postgres.group_text("observe"))?;
        // The timing of the PostgreSQL lab is too tight for a machine that runs five products.
        orders.merge("{ lease: { lasts: 10s, stop_within: 1s }, components: { writes: { every: 1s } } }")?;
        orders.apply(&cluster, "initial lab setup")?;
        web.install(&mut cluster)?;
        genesys.install(&mut cluster, &genesys_home, SITE_NAMES)?;
        chat.install(&mut cluster, SITE_NAMES)?;
        mover.install(&mut cluster)?;
        Ok(Self { cluster, web, genesys, chat, mover, postgres })
    }

    pub fn database(&self, site: LabSite) -> &PostgresServer {
        &self.postgres.servers[site.index()]
    }

    /// Kills every process of a site. The current leader counts as the site's coordinator, which is the worst case.
    pub fn crash(&mut self, site: LabSite) -> Result<LostSite> {
        let coordinator = self.cluster.wait_for_leader(EVENT_TIMEOUT)?;
        self.cluster.kill_coordinator(coordinator);
        for host in agent_hosts(site).concat() {
            self.cluster.kill_agent(&host);
        }
        // The application dies first, because in a power failure it would not see its database fail.
        self.web.fleet.crash(site.select(web::HOSTS))?;
        self.database(site).power_off()?;
        self.genesys.crash(site.select(GenesysSite::BOTH))?;
        for machine in site.select(PersistentChatSite::BOTH).machines() {
            self.chat.fleet.crash(&machine)?;
        }
        let (mover, side) = (&self.mover.data_mover, site.select(DataMoverSite::BOTH));
        mover.kill_repository(side)?;
        for machine in side.machines() {
            mover.fleet.crash(machine)?;
        }
        Ok(LostSite { site, coordinator })
    }

    /// Restores power. As in the product labs, only Baton, the Persistent Chat services and Data Mover's repository
    /// start at boot.
    pub async fn boot(&mut self, LostSite { site, coordinator }: LostSite) -> Result<()> {
        self.cluster.start_coordinator(&self.postgres.registry, coordinator)?;
        self.chat.start_services(site.select(PersistentChatSite::BOTH)).await?;
        self.mover.data_mover.start_repository(site.select(DataMoverSite::BOTH)).await?;
        let registries = [
            &self.postgres.registry,
            self.web.fleet.registry(),
            self.genesys.fleet.registry(),
            self.chat.fleet.registry(),
            self.mover.data_mover.fleet.registry(),
        ];
        for (registry, hosts) in registries.into_iter().zip(agent_hosts(site)) {
            hosts.iter().try_for_each(|host| self.cluster.start_agent(registry, host))?;
        }
        let hosts = self.cluster.agents();
        self.cluster.wait_for_agents(&Vec::from_iter(hosts.iter().map(String::as_str)), EVENT_TIMEOUT)
    }
}

/// Returns a site's hosts with an agent: those of PostgreSQL, the application, Genesys, Persistent Chat and Data Mover.
fn agent_hosts(site: LabSite) -> [Vec<String>; 5] {
    [
        vec![site.select(crate::postgresql::HOSTS).to_owned()],
        vec![site.select(web::HOSTS).to_owned()],
        site.select(GenesysSite::BOTH).machines().into(),
        site.select(PersistentChatSite::BOTH).agents().into(),
        site.select(DataMoverSite::BOTH).machines().map(str::to_owned).into(),
    ]
}
