//! A coordinator of the simulation: the whole node, over a simulated network, clock and disk.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use baton_coordinator::{
    anew,
    config::{Config, Delivery, Member, Notices, Raft, Secrets},
    node,
    replica::ApplyObserver,
};
use baton_log::Storage;
use baton_platform::tls::{ConnectOptions, Connector, ReloadableTls};
use tokio_util::sync::CancellationToken;

use crate::{clock::MachineClock, disk::Disk, life::Life, network::Network};

/// The coordinators with which a world begins.
pub const NAMES: [&str; 3] = ["c1", "c2", "c3"];
/// More coordinators, which run in some worlds until an operator adds them to the cluster.
pub const NEWCOMERS: [&str; 2] = ["c4", "c5"];
pub const CLUSTER: &str = "simulated";
pub const PORT: u16 = 7400;
/// The ending of a backup that waits beside a coordinator's data folder to be restored.
pub const BACKUP: &str = "baton";
/// The file of the log in the data folder.
const LOG: &str = "log.redb";

/// What one life of the coordinator process starts with.
pub struct Coordinator {
    pub life: Arc<Life>,
    pub clock: MachineClock,
    pub disk: Disk,
    pub network: Network,
    pub node: usize,
    pub tls: Arc<ReloadableTls>,
    pub observer: Arc<dyn ApplyObserver>,
    /// Entries between two snapshots.
    pub snapshot_every: u64,
    /// The folder for files beside the log, in worlds in which the cluster may begin anew. It is in the real file
    /// system, so simulated power cuts do not affect it.
    pub data: Option<PathBuf>,
    /// Whether `[members]` also lists the newcomers, as an operator writes it once they may have joined.
    pub lists_all: bool,
}

impl Coordinator {
    fn config(&self) -> Config {
        let number = |name: &str| name.trim_start_matches('c').parse::<u64>().expect("a c and its number");
        let member = |name: &str| Member { name: name.to_owned(), address: format!("{name}:{PORT}") };
        let own = self.life.name.as_str();
        let known = NAMES.into_iter().chain(NEWCOMERS.into_iter().filter(|_| self.lists_all)).chain([own]);
        let members: BTreeMap<String, Member> = known.map(|name| (number(name).to_string(), member(name))).collect();
        Config {
            cluster: CLUSTER.to_owned(),
            id: number(own),
            listen: ([10, 0, 0, 1], PORT).into(),
            identity: PathBuf::new(),
            data: self.data.clone().unwrap_or_default(),
            members,
            raft: Raft {
                heartbeat_ms: 250,
                election_min_ms: 700,
                election_max_ms: 1_100,
                snapshot_every: self.snapshot_every,
            },
            delivery: Delivery { heartbeat_ms: 1_000, unreachable_after_ms: 4_000 },
            http: None,
            notices: Notices::default(),
            secrets: Secrets::default(),
            credentials_directory: None,
        }
    }

    pub async fn run(self) -> Result<(), String> {
        let config = self.config();
        if let Some(data) = &self.data {
            let backup = data.with_extension(BACKUP);
            if backup.exists() {
                self.restore(&config, data, &backup).await?;
            } else if anew::is_wished(data) {
                self.begin_anew(&config, data).await?;
            }
        }
        let world = node::World {
            clock: Arc::new(self.clock.clone()),
            connector: self.connector(),
            tls: self.tls.clone(),
            dial: self.network.dialler(self.node, &self.life),
            listener: self.network.listen(self.node, &self.life),
            storage: Storage::backend(self.disk.open(&self.life)).inline_commit(),
            data: self.data.clone(),
            pages: None,
            observer: Some(self.observer.clone()),
        };
        let bootstrap = self.life.name == NAMES[0];
        node::run(config, world, bootstrap, CancellationToken::new()).await.map_err(|error| format!("{error:#}"))
    }

    fn connector(&self) -> Connector {
        let dial = self.network.dialler(self.node, &self.life);
        Connector::new(dial, self.tls.clone(), ConnectOptions::default())
    }

    /// Begins the cluster anew with this coordinator alone, after the majority was lost.
    /// The log becomes a real file for that time.
    async fn begin_anew(&self, config: &Config, data: &Path) -> Result<(), String> {
        let log = data.join(LOG);
        fs::write(&log, self.disk.content()).map_err(|error| failed(&log, &error))?;
        let itself = node::itself(config).map_err(|error| format!("{error:#}"))?;
        anew::carry_out(config, itself, &[]).await.map_err(|fault| fault.to_string())?;
        self.take_in(&log)
    }

    /// Begins the cluster anew with a backup, as `baton-coordinator --restore` does.
    async fn restore(&self, config: &Config, data: &Path, backup: &Path) -> Result<(), String> {
        let (itself, connector) = (node::itself(config).map_err(|error| format!("{error:#}"))?, self.connector());
        anew::survivors(config, &itself, &connector).await.map_err(|fault| fault.to_string())?;
        anew::restore(config, itself, backup, &self.clock).await.map_err(|fault| fault.to_string())?;
        self.take_in(&data.join(LOG))?;
        fs::remove_file(backup).map_err(|error| failed(backup, &error))
    }

    /// Moves the log from the real file to the simulated disk.
    fn take_in(&self, log: &Path) -> Result<(), String> {
        self.disk.replace(fs::read(log).map_err(|error| failed(log, &error))?);
        fs::remove_file(log).map_err(|error| failed(log, &error))
    }
}

fn failed(file: &Path, error: &io::Error) -> String {
    format!("{}: {error}", file.display())
}
