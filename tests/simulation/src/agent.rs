//! Runs a simulated agent. It uses the agent's real code, assembled as in `baton-agent`, on a simulated host, disk and
//! network.

use std::{path::PathBuf, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use baton_agent::{
    executor::{self, TaskExecutor, failpoints::FailpointHook},
    fencing::{
        supervisor,
        watchdog::{Watchdog, WatchdogMode, WatchdogOptions},
    },
    policy::Policy,
    runner::ActionRunner,
    secrets::{Secret, SecretProvider},
    session::{self, revoked_coordinators::RevokedCoordinators},
    state::{journal::Journal, shared_state::SharedHostState},
    system::{HostServiceEnvironment, HostSimulator},
};
use baton_model::{ids::HostName, outcome::Fault};
use baton_platform::{
    address::HostPort,
    backoff::BackoffOptions,
    random::RandomSource,
    tls::{ConnectOptions, MtlsConnector, ReloadableTlsIdentity},
};
use tokio_util::sync::CancellationToken;

use crate::{
    clock::MachineClock, database::actions::DatabaseHost, disk::SimulatedDisk, network::SimulatedNetwork,
    simulated_action::AgentHandleToSimulatedHost,
};

const POLICY: &str = "services = ['*']\nprograms = ['/sim/*', '/usr/bin/apt-get', '/usr/lib/postgresql/15/bin/pg_isready']\n\
    postgres = ['15/main']\nsecrets = ['replication']\npaths = ['/sim/*']\ndatabases = ['*']";

/// The real store reads files on another thread.
struct AnySecret;

#[async_trait::async_trait]
impl SecretProvider for AnySecret {
    async fn secret(&self, _: &str) -> Result<Secret, Fault> {
        Ok(Secret::new("simulated".to_owned()))
    }
}

/// The configuration and resources for one simulated agent process, from its start to its exit.
pub struct SimulatedAgent {
    pub host_access: AgentHandleToSimulatedHost,
    /// Replaces the services of `host_access`.
    pub database: Option<DatabaseHost>,
    pub clock: MachineClock,
    pub disk: SimulatedDisk,
    pub network: SimulatedNetwork,
    pub node: usize,
    pub tls: Arc<ReloadableTlsIdentity>,
    pub crash: Arc<dyn FailpointHook>,
    pub directory: PathBuf,
    pub coordinators: Vec<HostPort>,
    pub seed: u64,
    /// An id of the machine's current boot. The next field, `rebooted`, is true if this is the first agent process
    /// since that boot.
    pub machine: String,
    pub rebooted: bool,
    pub has_watchdog: bool,
    /// Whether the agent discovers coordinators that its configuration does not list.
    pub discovers_coordinators: bool,
}

impl SimulatedAgent {
    /// Runs the simulated agent. Returns only if its journal fails.
    pub async fn run(self) -> Result<(), String> {
        let life = self.host_access.process.clone();
        let clock = Arc::new(self.clock.clone());
        let mut journal = Journal::open_backend(self.disk.open(&life)).map_err(|error| error.to_string())?;
        let now_ms = baton_platform::clock::Clock::boot_ms(clock.as_ref());
        journal.begin_waiting_on(&self.machine, self.rebooted, now_ms).map_err(|error| error.to_string())?;
        let host_state = SharedHostState::new(clock.clone(), journal.ledger());
        let random = RandomSource::from_seed(self.seed);
        let policy = Policy::parse(&self.directory.join("policy.toml"), POLICY).map_err(|error| error.to_string())?;
        let (simulator, bind): (Arc<dyn HostSimulator>, _) = match self.database.clone() {
            Some(database) => (Arc::new(database.clone()), database.bind()),
            None => (Arc::new(self.host_access.clone()), self.host_access.bind()),
        };
        let host = HostServiceEnvironment { simulator: Some(simulator), ..HostServiceEnvironment::default() };
        let host_name = self.host_access.host.parse::<HostName>().map_err(|error| error.to_string())?;
        let performer =
            ActionRunner { policy: Arc::new(ArcSwap::from_pointee(policy)), secrets: Arc::new(AnySecret), host, bind };
        let options = executor::ExecutorOptions {
            host_name: host_name.clone(),
            state_directory: self.directory.clone(),
            runner: performer.clone(),
            clock: clock.clone(),
            tasks_max: 8,
            observations_max: 8,
            crash: self.crash.clone(),
            host_state: host_state.clone(),
        };
        let (executor, handle) = TaskExecutor::new(options, journal);
        let stop = CancellationToken::new();
        let watchdog = if self.has_watchdog {
            Watchdog::simulated(Box::new(self.host_access.clone()))
        } else {
            let none = WatchdogOptions { mode: WatchdogMode::Off, ..WatchdogOptions::default() };
            Watchdog::new(none)
        };
        let guarding = supervisor::FencingSupervisorOptions {
            host_name,
            performer,
            clock: clock.clone(),
            executor: handle.clone(),
            permits: None,
            random: random.fork(),
            watchdog,
        };
        tokio::spawn(supervisor::run(guarding, host_state.clone(), CancellationToken::new()));
        let connector =
            MtlsConnector::new(self.network.dialler(self.node, &life), self.tls.clone(), ConnectOptions::default());
        let session = session::CoordinatorSessionOptions {
            connector,
            clock,
            boot: format!("{:016x}", random.next_u64()),
            random,
            backoff: BackoffOptions::default(),
            cluster: String::new(),
            heartbeat_max: Duration::from_secs(10),
            state_directory: self.directory.clone(),
            host_state: host_state.clone(),
            confirmations: Default::default(),
            gauge: Default::default(),
            directory: Default::default(),
            revoked_coordinators: RevokedCoordinators::new(self.coordinators.len()),
        };
        for address in &self.coordinators {
            tokio::spawn(session::maintain_session(session.clone(), address.clone(), handle.clone(), stop.clone()));
        }
        if self.discovers_coordinators {
            std::fs::create_dir_all(&self.directory).map_err(|error| error.to_string())?;
            let file = self.coordinators.clone();
            tokio::spawn(session::discovery::maintain_discovered_sessions(session, file, handle.clone(), stop.clone()));
        }
        drop(handle);
        let ended = executor.run(stop.clone()).await;
        stop.cancel();
        // After a journal failure, keep the agent alive until all primary-only services on its host have stopped, as
        // the real agent does.
        if ended.is_err() {
            supervisor::wait_until_fenced(&host_state).await;
        }
        ended.map_err(|error| error.to_string())
    }
}
