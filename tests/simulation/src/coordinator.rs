//! A simulated coordinator: the complete real node on a simulated network, clock and disk.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use baton_coordinator::{
    cluster::restore,
    config::{
        AgentTimingConfig, CoordinatorConfig, CoordinatorMemberConfig, NotificationsConfig, RaftConfig, SecretsConfig,
    },
    node,
    state::replica::ApplyObserver,
};
use baton_log::StorageOptions;
use baton_platform::tls::{ConnectOptions, MtlsConnector, ReloadableTlsIdentity};
use tokio_util::sync::CancellationToken;

use crate::{
    clock::MachineClock, disk::SimulatedDisk, incarnation::SimulatedProcessInstance, network::SimulatedNetwork,
};

/// The initial coordinators of a simulation.
pub const NAMES: [&str; 3] = ["c1", "c2", "c3"];
/// The names of extra coordinators that some simulations start outside the cluster, so that an operator can add them
/// later.
pub const SPARE_COORDINATORS: [&str; 2] = ["c4", "c5"];
pub const CLUSTER: &str = "simulated";
pub const PORT: u16 = 7400;
/// The file extension of a backup that is to be restored. The file is placed next to the coordinator's data directory.
pub const BACKUP_EXTENSION: &str = "baton";
/// The Raft log's file name in the data directory.
const LOG_FILE: &str = "log.redb";

/// The configuration and resources for one simulated coordinator process, from its start to its exit.
pub struct SimulatedCoordinator {
    pub life: Arc<SimulatedProcessInstance>,
    pub clock: MachineClock,
    pub disk: SimulatedDisk,
    pub network: SimulatedNetwork,
    pub node: usize,
    pub tls: Arc<ReloadableTlsIdentity>,
    pub observer: Arc<dyn ApplyObserver>,
    /// The number of Raft log entries between two snapshots.
    pub snapshot_every: u64,
    /// The directory for the coordinator's files other than the Raft log. It is set only in simulations of disaster
    /// recovery. It is on the real file system, so simulated power cuts do not affect it.
    pub data: Option<PathBuf>,
    /// Whether the `[members]` table of this coordinator's configuration also lists the spare coordinators.
    pub lists_all: bool,
}

impl SimulatedCoordinator {
    fn config(&self) -> CoordinatorConfig {
        let number = |name: &str| {
            name.trim_start_matches('c').parse::<u64>().expect("coordinator names are c followed by a number")
        };
        let member = |name: &str| CoordinatorMemberConfig { name: name.to_owned(), address: format!("{name}:{PORT}") };
        let own = self.life.name.as_str();
        let known = NAMES.into_iter().chain(SPARE_COORDINATORS.into_iter().filter(|_| self.lists_all)).chain([own]);
        let members: BTreeMap<String, CoordinatorMemberConfig> =
            known.map(|name| (number(name).to_string(), member(name))).collect();
        CoordinatorConfig {
            site: None,
            cluster: CLUSTER.to_owned(),
            id: number(own),
            listen: ([10, 0, 0, 1], PORT).into(),
            identity: PathBuf::new(),
            data: self.data.clone().unwrap_or_default(),
            members,
            raft: RaftConfig {
                heartbeat_ms: Some(250),
                election_min_ms: 700,
                election_max_ms: 1_100,
                snapshot_every: self.snapshot_every,
            },
            delivery: AgentTimingConfig { heartbeat_ms: 1_000, unreachable_after_ms: 4_000 },
            http: None,
            notices: NotificationsConfig::default(),
            secrets: SecretsConfig::default(),
            credentials_directory: None,
        }
    }

    pub async fn run(self) -> Result<(), String> {
        let config = self.config();
        if let Some(data) = &self.data {
            let backup = data.with_extension(BACKUP_EXTENSION);
            if backup.exists() {
                self.restore(&config, data, &backup).await?;
            } else if restore::is_requested(data) {
                self.force_quorum(&config, data).await?;
            }
        }
        let dependencies = node::CoordinatorDependencies {
            clock: Arc::new(self.clock.clone()),
            connector: self.connector(),
            tls: self.tls.clone(),
            dial: self.network.dialler(self.node, &self.life),
            listener: Box::new(self.network.listen(self.node, &self.life)),
            storage: StorageOptions::backend(self.disk.open(&self.life)).inline_commit(),
            data: self.data.clone(),
            http_listener: None,
            observer: Some(self.observer.clone()),
        };
        let bootstrap = self.life.name == NAMES[0];
        node::run(config, dependencies, bootstrap, CancellationToken::new()).await.map_err(|error| format!("{error:#}"))
    }

    fn connector(&self) -> MtlsConnector {
        let dial = self.network.dialler(self.node, &self.life);
        MtlsConnector::new(dial, self.tls.clone(), ConnectOptions::default())
    }

    /// Runs force-quorum, which makes this coordinator the only member after the majority was lost. That code needs a
    /// real file, so the Raft log is copied from the simulated disk and back.
    async fn force_quorum(&self, config: &CoordinatorConfig, data: &Path) -> Result<(), String> {
        let log = data.join(LOG_FILE);
        fs::write(&log, self.disk.content()).map_err(|error| format_io_error(&log, &error))?;
        let own_node = node::local_node(config).map_err(|error| format!("{error:#}"))?;
        restore::execute_pending(config, own_node, &[]).await.map_err(|fault| fault.to_string())?;
        self.import_log(&log)
    }

    /// Restores the cluster from a backup, as `baton-coordinator --restore` does.
    async fn restore(&self, config: &CoordinatorConfig, data: &Path, backup: &Path) -> Result<(), String> {
        let (own_node, connector) = (node::local_node(config).map_err(|error| format!("{error:#}"))?, self.connector());
        restore::check_surviving_logs(config, &own_node, &connector).await.map_err(|fault| fault.to_string())?;
        restore::restore(config, own_node, backup, &self.clock).await.map_err(|fault| fault.to_string())?;
        self.import_log(&data.join(LOG_FILE))?;
        fs::remove_file(backup).map_err(|error| format_io_error(backup, &error))
    }

    /// Moves the log from the real file to the simulated disk.
    fn import_log(&self, log: &Path) -> Result<(), String> {
        self.disk.replace(fs::read(log).map_err(|error| format_io_error(log, &error))?);
        fs::remove_file(log).map_err(|error| format_io_error(log, &error))
    }
}

fn format_io_error(file: &Path, error: &io::Error) -> String {
    format!("{}: {error}", file.display())
}
