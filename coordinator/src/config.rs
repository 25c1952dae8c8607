//! The coordinator's configuration file. An unknown key is an error that suggests the closest known key.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use baton_model::ids::SiteName;
use baton_platform::{
    config::ConfigSource,
    http_client::proxy::{HttpProxy, NoProxyList, ProxyAddress, ProxyLogin},
    path_checks::{ConfiguredPath, ConfiguredPathPurpose},
};
use serde::Deserialize;

mod validate;

pub use validate::InvalidSetting;

/// `coordinator.toml`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CoordinatorConfig {
    /// The cluster name. Nodes with a different name are refused.
    #[serde(default = "cluster")]
    pub cluster: String,
    /// This coordinator's member number, which is its key in `members`. Each new Raft log gets a node id that is
    /// generated from this number.
    pub id: u64,
    /// Where agents, operators and the other coordinators connect.
    pub listen: SocketAddr,
    /// The directory with `ca.pem`, `cert.pem` and `key.pem`.
    pub identity: PathBuf,
    /// The data directory, for the Raft log and its snapshots.
    pub data: PathBuf,
    /// The site where this coordinator runs, as group files name it. The forecast for the loss of a site uses it.
    #[serde(default)]
    pub site: Option<SiteName>,
    /// Every coordinator of the cluster, this one included, by number.
    pub members: BTreeMap<String, CoordinatorMemberConfig>,
    #[serde(default)]
    pub raft: RaftConfig,
    #[serde(default)]
    pub delivery: AgentTimingConfig,
    /// HTTP endpoints for load balancers and scripts. Disabled if omitted.
    #[serde(default)]
    pub http: Option<baton_web::HttpConfig>,
    /// How this coordinator sends notifications.
    #[serde(default)]
    pub notices: NotificationsConfig,
    /// The source of the secrets referenced in notices.yaml.
    #[serde(default)]
    pub secrets: SecretsConfig,
    /// systemd's credentials directory, from the environment.
    #[serde(skip)]
    pub credentials_directory: Option<PathBuf>,
}

impl CoordinatorConfig {
    /// Returns the paths in this configuration that notifications depend on, such as programs and secrets. `source` is
    /// the configuration file.
    pub fn named_files(&self, source: &ConfigSource) -> Vec<ConfiguredPath> {
        let of = |keys: &[&str], path: &Path, purpose| ConfiguredPath {
            location: source.location(keys),
            path: path.into(),
            purpose,
        };
        let (notices, secrets) = (&self.notices, &self.secrets);
        let programs = notices.programs.iter().enumerate().map(|(number, program)| {
            of(&["notices", "programs", &number.to_string()], Path::new(program), ConfiguredPathPurpose::Program)
        });
        let authorities =
            notices.ca_file.iter().map(|path| of(&["notices", "ca_file"], path, ConfiguredPathPurpose::Text));
        let secrets_dir =
            secrets.directory.iter().map(|path| of(&["secrets", "directory"], path, ConfiguredPathPurpose::Secrets));
        let command = secrets.command.first();
        let command =
            command.map(|program| of(&["secrets", "command", "0"], Path::new(program), ConfiguredPathPurpose::Program));
        programs.chain(authorities).chain(secrets_dir).chain(command).collect()
    }
}

fn cluster() -> String {
    "baton".to_owned()
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CoordinatorMemberConfig {
    pub name: String,
    /// `host:port` that agents, operators and coordinators dial.
    pub address: String,
}

/// Raft timing, in milliseconds.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftConfig {
    /// Default: a third of `election_min_ms`.
    pub heartbeat_ms: Option<u64>,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// Entries between snapshots.
    pub snapshot_every: u64,
}

impl RaftConfig {
    pub fn heartbeat_ms(&self) -> u64 {
        self.heartbeat_ms.unwrap_or(self.election_min_ms.div_ceil(3))
    }
}

impl Default for RaftConfig {
    /// The defaults suit a LAN: a killed leader is replaced within about a second.
    fn default() -> Self {
        Self { heartbeat_ms: None, election_min_ms: 300, election_max_ms: 500, snapshot_every: 2_000 }
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NotificationsConfig {
    /// Allowlist of programs that a notification channel may run. A file applied with `baton apply` cannot extend this
    /// list.
    pub programs: Vec<String>,
    /// Certificate authorities that are trusted in addition to those of the system.
    pub ca_file: Option<PathBuf>,
    /// `host:port` of the proxy for webhooks and liveness pings.
    pub proxy: Option<ProxyAddress>,
    pub proxy_login: Option<ProxyLogin>,
    pub no_proxy: NoProxyList,
    /// The name with which this coordinator greets a mail server.
    pub ehlo_name: Option<String>,
}

impl NotificationsConfig {
    pub fn http_proxy(&self) -> Option<HttpProxy> {
        let address = self.proxy.clone()?;
        Some(HttpProxy { address, login: self.proxy_login.clone(), no_proxy: self.no_proxy.clone() })
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SecretsConfig {
    /// A directory with one file per secret, readable only by the coordinator's user.
    pub directory: Option<PathBuf>,
    /// A command that prints a secret. The secret's name is appended to its arguments.
    pub command: Vec<String>,
}

/// Timing of agent heartbeats and of the commands sent to agents.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AgentTimingConfig {
    /// Time between an agent's heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// How long a host must be unreachable from a majority of coordinators before `unreachable: skip` skips it, in
    /// milliseconds.
    pub unreachable_after_ms: u64,
}

impl Default for AgentTimingConfig {
    fn default() -> Self {
        Self { heartbeat_ms: 2_000, unreachable_after_ms: 10_000 }
    }
}
