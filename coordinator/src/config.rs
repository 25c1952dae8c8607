//! The coordinator's configuration file. An unknown key is an error, which names the nearest known one.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use baton_platform::{
    address::Address,
    config::Source,
    named_files::{Named, Purpose},
};
use serde::Deserialize;

mod misfit;

pub use misfit::Misfit;

/// `coordinator.toml`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The installation's name: nodes of another one are refused.
    #[serde(default = "cluster")]
    pub cluster: String,
    /// This coordinator's key in `members`. Its Raft node id is generated from it for each new log.
    pub id: u64,
    /// Where agents, operators and the other coordinators connect.
    pub listen: SocketAddr,
    /// `ca.pem`, `cert.pem`, `key.pem`.
    pub identity: PathBuf,
    /// The folder of the log and its snapshots.
    pub data: PathBuf,
    /// Every coordinator of the cluster, this one included, by number.
    pub members: BTreeMap<String, Member>,
    #[serde(default)]
    pub raft: Raft,
    #[serde(default)]
    pub delivery: Delivery,
    /// The pages for load balancers and scripts. Without this there are none.
    #[serde(default)]
    pub http: Option<baton_web::Http>,
    /// How notices leave this coordinator.
    #[serde(default)]
    pub notices: Notices,
    /// Where the secrets are that notices.yaml names.
    #[serde(default)]
    pub secrets: Secrets,
    /// systemd's folder of credentials, from the environment.
    #[serde(skip)]
    pub credentials_directory: Option<PathBuf>,
}

impl Config {
    /// The files that notices need. `source` is the file that this was read from.
    pub fn named_files(&self, source: &Source) -> Vec<Named> {
        let of = |keys: &[&str], path: &Path, purpose| Named { place: source.place(keys), path: path.into(), purpose };
        let (notices, secrets) = (&self.notices, &self.secrets);
        let programs = notices.programs.iter().enumerate().map(|(number, program)| {
            of(&["notices", "programs", &number.to_string()], Path::new(program), Purpose::Program)
        });
        let authorities = notices.ca_file.iter().map(|path| of(&["notices", "ca_file"], path, Purpose::Text));
        let folder = secrets.directory.iter().map(|path| of(&["secrets", "directory"], path, Purpose::Secrets));
        let command = secrets.command.first();
        let command = command.map(|program| of(&["secrets", "command", "0"], Path::new(program), Purpose::Program));
        programs.chain(authorities).chain(folder).chain(command).collect()
    }
}

fn cluster() -> String {
    "baton".to_owned()
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    pub name: String,
    /// `host:port` that agents, operators and coordinators dial.
    pub address: String,
}

/// Timing of the log, in milliseconds.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Raft {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// Entries between snapshots.
    pub snapshot_every: u64,
}

impl Default for Raft {
    /// For a LAN: a killed leader is replaced within about a second.
    fn default() -> Self {
        Self { heartbeat_ms: 100, election_min_ms: 300, election_max_ms: 500, snapshot_every: 2_000 }
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Notices {
    /// The programs that a channel may run. No others are run, whoever applies files.
    pub programs: Vec<String>,
    /// Certificate authorities that are trusted in addition to those of the system.
    pub ca_file: Option<PathBuf>,
    /// `host:port` of the proxy through which notices leave the network.
    pub proxy: Option<Address>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Secrets {
    /// The folder with one file for each secret, which only the coordinator's user can read.
    pub directory: Option<PathBuf>,
    /// A program and its arguments; the secret's name is added.
    pub command: Vec<String>,
}

/// How orders reach agents.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Delivery {
    /// Time between an agent's heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// How long a host must be out of reach of a majority before `unreachable: skip` skips it, in milliseconds.
    pub unreachable_after_ms: u64,
}

impl Default for Delivery {
    fn default() -> Self {
        Self { heartbeat_ms: 2_000, unreachable_after_ms: 10_000 }
    }
}
