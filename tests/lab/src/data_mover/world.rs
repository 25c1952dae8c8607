//! The machines of both sides with everything on them, the repositories, and their accidents.

use std::{
    collections::BTreeMap,
    fs,
    io::Write as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};

use super::{
    Component, Repository, Side,
    repository::REPLICATOR,
    side::{
        AGENT, AGENT_PROPERTIES, BROKER, BROKER_PORT, COPIES, DAEMON, DAEMON_PORT, DSA, ON_SERVER, PROPERTIES, REST,
        REST_PORT, SYNC, services,
    },
};
use crate::{
    horizon::{
        Endpoint, Network,
        postgres::{Place, Server, User},
    },
    machine::{Fleet, Machine, Service, Work},
    packages::Programs,
    processes::{Process, kill_until_gone, registry},
};

/// The settings that dmcluster makes for replication. The second one shortens the pause before another attempt to
/// connect.
const REPLICATES: &str = "wal_level = logical\nwal_retrieve_retry_interval = 200ms\n";

/// A component of a side that can be killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Daemon,
    Rest,
    Repository,
    Broker,
    OneAgent,
    AllAgents,
}

impl Fault {
    /// The name of the component, for people.
    pub fn words(self) -> &'static str {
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

/// The simulated product.
#[derive(Debug)]
pub struct World {
    pub fleet: Fleet,
    servers: BTreeMap<Side, Server>,
    repositories: BTreeMap<Side, Repository>,
    /// The connection to each repository as its superuser.
    administrators: BTreeMap<Side, Endpoint>,
}

impl World {
    /// Builds all machines. Only the repositories run.
    pub async fn build(directory: &Path, network: Network, programs: &Programs, helper: PathBuf) -> Result<Self> {
        let mut fleet = Fleet::build(&directory.join("world"), network, helper)?;
        let user = User::needed()?;
        if let Some(user) = user {
            user.can_enter(fleet.directory())?;
        }
        let (owner, superuser) = (password(), password());
        let address = |fleet: &Fleet, side: Side, port| SocketAddr::from((fleet.network().address(side.host(0)), port));
        let port = fleet.network().database_port();
        let repositories: BTreeMap<Side, Repository> = Side::BOTH
            .map(|side| (side, Repository { address: address(&fleet, side, port), password: owner.clone() }))
            .into();
        let mut servers = Vec::new();
        for side in Side::BOTH {
            let service = |name: &str, component| Service { name: name.to_owned(), work: Work::DataMover(component) };
            let properties = fleet.directory().join(side.server()).join(PROPERTIES.trim_start_matches('/'));
            let daemon = Component::Daemon {
                host: side.server().to_owned(),
                properties: properties.clone(),
                broker: address(&fleet, side, BROKER_PORT),
                repository: repositories[&side].clone(),
            };
            let on_server = [
                service(DAEMON, daemon),
                service(REST, Component::Rest { daemon: address(&fleet, side, DAEMON_PORT) }),
                service(BROKER, Component::Broker),
                service(DSA, Component::Dsa),
                service(SYNC, Component::Sync),
            ];
            let machine = fleet.add(side.server(), side.host(0), &on_server)?;
            for (number, name) in (1..).zip(side.agents()) {
                let agent = Component::Agent { broker: address(&fleet, side, BROKER_PORT) };
                let machine = fleet.add(name, side.host(number), &[service(AGENT, agent)])?;
                settings(&machine.path(AGENT_PROPERTIES), include_str!("files/agent.properties"))?;
            }
            fs::create_dir_all(machine.path(COPIES))?;
            settings(&properties, include_str!("files/daemon.properties"))?;
            fleet.registry().add_data(&data(&machine))?;
            servers.push(Server::new(place(&machine, repositories[&side].address), programs, user));
        }
        Server::initialize(&servers, &superuser).await?;
        let servers: BTreeMap<Side, Server> = Side::BOTH.into_iter().zip(servers).collect();
        for (side, server) in &servers {
            let path = data(fleet.machine(side.server())).join("postgresql.conf");
            let mut file = fs::OpenOptions::new().append(true).open(path).context("the repository's settings")?;
            file.write_all(REPLICATES.as_bytes())?;
            server.start().await?;
            repositories[side].create(&superuser).await?;
        }
        repositories[&Side::Secondary].subscribe_to(&repositories[&Side::Primary], &superuser).await?;
        for note in ["installed", "configured"] {
            repositories[&Side::Primary].add_event(note).await?;
        }
        let administrators = repositories.iter().map(|(side, one)| (*side, one.administrator(&superuser))).collect();
        Ok(Self { fleet, servers, repositories, administrators })
    }

    pub fn repository(&self, side: Side) -> &Repository {
        &self.repositories[&side]
    }

    /// The connection to a side's repository as its superuser.
    pub fn administrator(&self, side: Side) -> &Endpoint {
        &self.administrators[&side]
    }

    /// Interrupts the replication from the primary repository. The secondary one goes on trying.
    pub async fn cut_replication(&self) -> Result<()> {
        let primary = self.administrator(Side::Primary);
        primary.run("keep the replicator out", &format!("alter role {REPLICATOR} nologin")).await?;
        // This is not in the same transaction. Otherwise the replicator could log in again before the change counts.
        Ok(primary.run("end its session", "select pg_terminate_backend(pid) from pg_stat_replication").await?)
    }

    /// Lets the secondary repository log in again.
    pub async fn mend_replication(&self) -> Result<()> {
        let login = format!("alter role {REPLICATOR} login");
        Ok(self.administrator(Side::Primary).run("let the replicator in", &login).await?)
    }

    /// How many jobs the primary repository has and the secondary one does not.
    pub async fn unsynchronized(&self) -> Result<usize> {
        let taken = self.repository(Side::Primary).jobs().await?;
        let arrived = self.repository(Side::Secondary).jobs().await?;
        Ok(taken.keys().filter(|number| !arrived.contains_key(*number)).count())
    }

    /// A side's REST service.
    pub fn rest(&self, side: Side) -> SocketAddr {
        self.fleet.machine(side.server()).at(REST_PORT)
    }

    /// The daemon's settings as they are now.
    pub fn properties(&self, side: Side) -> Result<String> {
        let path = self.fleet.machine(side.server()).path(PROPERTIES);
        fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
    }

    /// Starts all services of a side by hand.
    pub async fn start(&self, side: Side) -> Result<()> {
        for machine in side.agents() {
            self.start_service(machine, AGENT).await?;
        }
        for service in ON_SERVER {
            self.start_service(side.server(), service).await?;
        }
        Ok(())
    }

    /// Starts a service by hand. Somebody may stop it before its script has seen it run, so its journal shows whether
    /// it started.
    pub async fn start_service(&self, machine: &str, service: &str) -> Result<()> {
        let started = || -> Result<usize> {
            let effects = self.effects()?;
            Ok(effects.iter().filter(|one| one.0 == machine && one.1 == service && one.2 == "start").count())
        };
        let before = started()?;
        match self.fleet.service(machine, service, "start").await {
            Err(error) if started()? == before => Err(error),
            _ => Ok(()),
        }
    }

    /// The running services of Data Mover, as `MACHINE/SERVICE`, without the repositories.
    pub fn running(&self) -> Vec<String> {
        let runs = |(machine, service): &(&str, &str)| self.fleet.runs(machine, service);
        services().into_iter().filter(runs).map(|(machine, service)| format!("{machine}/{service}")).collect()
    }

    /// The running services of a side.
    pub fn running_on(&self, side: Side) -> Vec<String> {
        let here = |name: &String| name.split('/').next().is_some_and(|machine| side.machines().contains(&machine));
        self.running().into_iter().filter(here).collect()
    }

    /// Kills the component that the fault names, with SIGKILL.
    pub fn strike(&self, side: Side, fault: Fault) -> Result<()> {
        let server = |service| self.fleet.kill(side.server(), service);
        let agents = |count| -> Result<bool> {
            side.agents()
                .into_iter()
                .take(count)
                .try_fold(true, |all, machine| Ok(all & self.fleet.kill(machine, AGENT)?))
        };
        let ran = match fault {
            Fault::Daemon => server(DAEMON)?,
            Fault::Rest => server(REST)?,
            Fault::Broker => server(BROKER)?,
            Fault::Repository => self.kill_repository(side)? > 0,
            Fault::OneAgent => agents(1)?,
            Fault::AllAgents => agents(3)?,
        };
        ensure!(ran, "{} did not run on the {} servers", fault.words(), side.name());
        Ok(())
    }

    /// Kills all processes of a side's database server with SIGKILL. Returns how many died.
    pub fn kill_repository(&self, side: Side) -> Result<usize> {
        Ok(kill_until_gone(|| self.repository_processes(side), Duration::from_secs(10))?)
    }

    /// All processes of a side's database server.
    pub fn repository_processes(&self, side: Side) -> Vec<Process> {
        let data = data(self.fleet.machine(side.server()));
        let members = self.fleet.registry().members_on(side.server(), &data).unwrap_or_default();
        members.into_iter().filter(|process| process.name == "postgres").collect()
    }

    /// Starts a side's database server again. It recovers from its crash.
    pub async fn start_repository(&self, side: Side) -> Result<()> {
        registry::forget_dead_server(&data(self.fleet.machine(side.server())));
        Ok(self.servers[&side].start().await?)
    }

    /// All starts and stops of services, in order of time: (machine, service, verb).
    pub fn effects(&self) -> Result<Vec<(String, String, String)>> {
        let mut effects = Vec::new();
        for machine in self.fleet.machines().filter(|machine| machine.effects().exists()) {
            let noted = self.fleet.effects(&machine.name)?;
            effects.extend(noted.into_iter().map(|one| (one.at, machine.name.clone(), one.what, one.verb)));
        }
        effects.sort();
        Ok(effects.into_iter().map(|(_, machine, what, verb)| (machine, what, verb)).collect())
    }
}

/// Writes a file of settings, and creates its folder.
fn settings(path: &Path, text: &str) -> Result<()> {
    fs::create_dir_all(path.parent().context("settings lie in a folder")?)?;
    fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

fn data(machine: &Machine) -> PathBuf {
    machine.path("/var/repository")
}

fn place(machine: &Machine, address: SocketAddr) -> Place {
    Place { data: data(machine), log: machine.log("repository"), address }
}

fn password() -> String {
    use rand::RngExt as _;
    (0..4).map(|_| format!("{:08x}", rand::rng().random::<u32>())).collect()
}
