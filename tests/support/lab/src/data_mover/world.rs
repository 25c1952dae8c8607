//! The simulated Teradata Data Mover environment: the machines and repositories of the primary and secondary sites, and
//! fault injection.

use std::{
    collections::BTreeMap,
    fs,
    io::Write as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::postgresql::PostgresOsUser;

use super::{
    DataMoverComponent, DataMoverRepository, DataMoverSite,
    repository::REPLICATOR,
    side::{
        AGENT, AGENT_PROPERTIES, BROKER, BROKER_PORT, COPIES, DAEMON, DAEMON_PORT, DSA, PROPERTIES, REST, REST_PORT,
        SERVER_SERVICES, SYNC, services,
    },
};
use crate::{
    horizon::{
        LoopbackAddressRange, PostgresEndpoint,
        postgres::{PostgresServerLocation, TestPostgresServer},
    },
    machine::{SimulatedMachine, SimulatedMachineFleet, SimulatedServiceDefinition, SimulatedServiceKind},
    packages::DatabaseBinaries,
    processes::{ProcessInfo, kill_until_gone, registry},
};

/// The PostgreSQL replication settings that the vendor's `dmcluster` tool applies, plus a shorter reconnect interval.
const REPLICATION_SETTINGS: &str = "wal_level = logical\nwal_retrieve_retry_interval = 200ms\n";

/// The Data Mover component to kill in an injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataMoverComponentToKill {
    Daemon,
    Rest,
    Repository,
    Broker,
    OneAgent,
    AllAgents,
}

impl DataMoverComponentToKill {
    /// Returns the component's display name.
    pub fn description(self) -> &'static str {
        match self {
            Self::Daemon => "the daemon",
            Self::Rest => "the REST service",
            Self::Repository => "the repository",
            Self::Broker => "ActiveMQ",
            Self::OneAgent => "one agent of three",
            Self::AllAgents => "all three agents",
        }
    }
}

/// The simulated Data Mover machines and repositories.
#[derive(Debug)]
pub struct SimulatedDataMover {
    pub fleet: SimulatedMachineFleet,
    servers: BTreeMap<DataMoverSite, TestPostgresServer>,
    repositories: BTreeMap<DataMoverSite, DataMoverRepository>,
    /// The superuser connection settings of each repository.
    administrators: BTreeMap<DataMoverSite, PostgresEndpoint>,
}

impl SimulatedDataMover {
    /// Builds all machines and starts only the repositories.
    pub async fn build(
        directory: &Path,
        network: LoopbackAddressRange,
        programs: &DatabaseBinaries,
        helper: PathBuf,
    ) -> Result<Self> {
        let mut fleet = SimulatedMachineFleet::build(&directory.join("world"), network, helper)?;
        let user = PostgresOsUser::detect()?;
        let (owner, superuser) = (random_password(), random_password());
        let address = |fleet: &SimulatedMachineFleet, side: DataMoverSite, port| fleet.network().at(side.host(0), port);
        let port = fleet.network().database_port();
        let repositories: BTreeMap<DataMoverSite, DataMoverRepository> = DataMoverSite::BOTH
            .map(|side| (side, DataMoverRepository { address: address(&fleet, side, port), password: owner.clone() }))
            .into();
        let mut servers = Vec::new();
        for side in DataMoverSite::BOTH {
            let service = |name: &str, component| SimulatedServiceDefinition {
                name: name.to_owned(),
                work: SimulatedServiceKind::DataMover(component),
            };
            let properties = fleet.directory().join(side.server()).join(PROPERTIES.trim_start_matches('/'));
            let daemon = DataMoverComponent::Daemon {
                host: side.server().to_owned(),
                properties: properties.clone(),
                broker: address(&fleet, side, BROKER_PORT),
                repository: repositories[&side].clone(),
            };
            let on_server = [
                service(DAEMON, daemon),
                service(REST, DataMoverComponent::Rest { daemon: address(&fleet, side, DAEMON_PORT) }),
                service(BROKER, DataMoverComponent::Broker),
                service(DSA, DataMoverComponent::Dsa),
                service(SYNC, DataMoverComponent::Sync),
            ];
            let machine = fleet.add(side.server(), side.host(0), &on_server)?;
            for (number, name) in (1..).zip(side.agents()) {
                let agent = DataMoverComponent::Agent { broker: address(&fleet, side, BROKER_PORT) };
                let machine = fleet.add(name, side.host(number), &[service(AGENT, agent)])?;
                write_settings(&machine.path(AGENT_PROPERTIES), include_str!("files/agent.properties"))?;
            }
            fs::create_dir_all(machine.path(COPIES))?;
            write_settings(&properties, include_str!("files/daemon.properties"))?;
            fleet.registry().add_data(&data_directory(&machine))?;
            servers.push(TestPostgresServer::new(
                server_location(&machine, repositories[&side].address),
                programs,
                &user,
            ));
        }
        TestPostgresServer::initialize(&servers, &superuser)?;
        let servers: BTreeMap<DataMoverSite, TestPostgresServer> =
            DataMoverSite::BOTH.into_iter().zip(servers).collect();
        for (side, server) in &servers {
            let path = data_directory(fleet.machine(side.server())).join("postgresql.conf");
            let mut file = fs::OpenOptions::new()
                .append(true)
                .open(path)
                .context("cannot open the repository's postgresql.conf")?;
            file.write_all(REPLICATION_SETTINGS.as_bytes())?;
            server.start().await?;
            repositories[side].create(&superuser).await?;
        }
        repositories[&DataMoverSite::Secondary]
            .subscribe_to(&repositories[&DataMoverSite::Primary], &superuser)
            .await?;
        for note in ["installed", "configured"] {
            repositories[&DataMoverSite::Primary].add_event(note).await?;
        }
        let administrators =
            repositories.iter().map(|(side, entry)| (*side, entry.superuser_endpoint(&superuser))).collect();
        Ok(Self { fleet, servers, repositories, administrators })
    }

    pub fn repository(&self, side: DataMoverSite) -> &DataMoverRepository {
        &self.repositories[&side]
    }

    /// Returns the superuser connection settings of the primary or secondary repository.
    pub fn administrator(&self, side: DataMoverSite) -> &PostgresEndpoint {
        &self.administrators[&side]
    }

    /// Interrupts replication from the primary repository. The secondary keeps retrying.
    pub async fn cut_replication(&self) -> Result<()> {
        let primary = self.administrator(DataMoverSite::Primary);
        primary.run("disable the replicator's login", &format!("alter role {REPLICATOR} nologin")).await?;
        // Disconnect the replication user only after `nologin` is committed, and so in a separate transaction.
        // Otherwise it could log in again in between.
        Ok(primary
            .run("terminate the replication session", "select pg_terminate_backend(pid) from pg_stat_replication")
            .await?)
    }

    /// Lets the secondary repository log in again.
    pub async fn restore_replication(&self) -> Result<()> {
        let login = format!("alter role {REPLICATOR} login");
        Ok(self.administrator(DataMoverSite::Primary).run("enable the replicator's login", &login).await?)
    }

    /// Counts the jobs that the primary repository has and the secondary lacks.
    pub async fn count_unreplicated_jobs(&self) -> Result<usize> {
        let primary_jobs = self.repository(DataMoverSite::Primary).jobs().await?;
        let secondary_jobs = self.repository(DataMoverSite::Secondary).jobs().await?;
        Ok(primary_jobs.keys().filter(|number| !secondary_jobs.contains_key(*number)).count())
    }

    /// Returns the address of the primary or secondary REST service.
    pub fn rest(&self, side: DataMoverSite) -> SocketAddr {
        self.fleet.machine(side.server()).at(REST_PORT)
    }

    /// Reads the daemon's current settings file.
    pub fn properties(&self, side: DataMoverSite) -> Result<String> {
        let path = self.fleet.machine(side.server()).path(PROPERTIES);
        fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
    }

    /// Starts all Data Mover services of the primary or secondary site without using Baton.
    pub async fn start(&self, side: DataMoverSite) -> Result<()> {
        for machine in side.agents() {
            self.start_service(machine, AGENT).await?;
        }
        for service in SERVER_SERVICES {
            self.start_service(side.server(), service).await?;
        }
        Ok(())
    }

    /// Starts a service without using Baton. A failure of the init script is ignored if the machine's log shows that
    /// the service did start. This happens when a Baton agent stops the service before the script sees it running.
    pub async fn start_service(&self, machine: &str, service: &str) -> Result<()> {
        let started = || -> Result<usize> {
            let effects = self.effects()?;
            Ok(effects.iter().filter(|entry| entry.0 == machine && entry.1 == service && entry.2 == "start").count())
        };
        let before = started()?;
        match self.fleet.service(machine, service, "start").await {
            Err(error) if started()? == before => Err(error),
            _ => Ok(()),
        }
    }

    /// Lists the running Data Mover services as `MACHINE/SERVICE`, excluding the repositories.
    pub fn running(&self) -> Vec<String> {
        let runs = |(machine, service): &(&str, &str)| self.fleet.is_running(machine, service);
        services().into_iter().filter(runs).map(|(machine, service)| format!("{machine}/{service}")).collect()
    }

    /// Lists the running services of the primary or secondary site.
    pub fn running_on(&self, side: DataMoverSite) -> Vec<String> {
        let here = |name: &String| name.split('/').next().is_some_and(|machine| side.machines().contains(&machine));
        self.running().into_iter().filter(here).collect()
    }

    /// Kills the given component with SIGKILL.
    pub fn inject_fault(&self, side: DataMoverSite, fault: DataMoverComponentToKill) -> Result<()> {
        let server = |service| self.fleet.kill(side.server(), service);
        let agents = |count| -> Result<bool> {
            side.agents()
                .into_iter()
                .take(count)
                .try_fold(true, |all, machine| Ok(all & self.fleet.kill(machine, AGENT)?))
        };
        let was_running = match fault {
            DataMoverComponentToKill::Daemon => server(DAEMON)?,
            DataMoverComponentToKill::Rest => server(REST)?,
            DataMoverComponentToKill::Broker => server(BROKER)?,
            DataMoverComponentToKill::Repository => self.kill_repository(side)? > 0,
            DataMoverComponentToKill::OneAgent => agents(1)?,
            DataMoverComponentToKill::AllAgents => agents(3)?,
        };
        ensure!(was_running, "{} was not running on the {} servers", fault.description(), side.name());
        Ok(())
    }

    /// Kills all processes of the primary or secondary database server with SIGKILL, and returns their number.
    pub fn kill_repository(&self, side: DataMoverSite) -> Result<usize> {
        Ok(kill_until_gone(|| self.repository_processes(side), Duration::from_secs(10))?)
    }

    /// Lists all processes of the primary or secondary database server.
    pub fn repository_processes(&self, side: DataMoverSite) -> Vec<ProcessInfo> {
        let data = data_directory(self.fleet.machine(side.server()));
        let members = self.fleet.registry().members_on(side.server(), &data).unwrap_or_default();
        members.into_iter().filter(|process| process.name == "postgres").collect()
    }

    /// Restarts the primary or secondary database server, which then performs crash recovery.
    pub async fn start_repository(&self, side: DataMoverSite) -> Result<()> {
        registry::clean_up_dead_server(&data_directory(self.fleet.machine(side.server())));
        Ok(self.servers[&side].start().await?)
    }

    /// Lists all service starts and stops in chronological order. Each entry has the machine, the service, and `start`
    /// or `stop`.
    pub fn effects(&self) -> Result<Vec<(String, String, String)>> {
        let mut effects = Vec::new();
        for machine in self.fleet.machines().filter(|machine| machine.effects().exists()) {
            let recorded = self.fleet.effects(&machine.name)?;
            effects
                .extend(recorded.into_iter().map(|entry| (entry.at, machine.name.clone(), entry.subject, entry.verb)));
        }
        effects.sort();
        Ok(effects.into_iter().map(|(_, machine, service, verb)| (machine, service, verb)).collect())
    }
}

/// Writes a settings file, creating its directory.
fn write_settings(path: &Path, text: &str) -> Result<()> {
    fs::create_dir_all(path.parent().context("the settings path has no parent directory")?)?;
    fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

fn data_directory(machine: &SimulatedMachine) -> PathBuf {
    machine.path("/var/repository")
}

fn server_location(machine: &SimulatedMachine, address: SocketAddr) -> PostgresServerLocation {
    PostgresServerLocation { data: data_directory(machine), log: machine.log("repository"), address }
}

fn random_password() -> String {
    use rand::RngExt as _;
    (0..4).map(|_| format!("{:08x}", rand::rng().random::<u32>())).collect()
}
