//! The agent's configuration file. It contains no secrets and no host name; the host name comes from the certificate.
//! `--check-config` validates the file without starting the agent.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use baton_model::time::TimeSpan;
use baton_platform::{
    address::HostPort,
    config::ConfigSource,
    http_client::proxy::HttpProxy,
    path_checks::{self, ConfiguredPath, ConfiguredPathPurpose},
    private_files,
    telemetry::LogFormat,
};
use serde::Deserialize;

use crate::{
    fencing::watchdog::{self, WatchdogOptions},
    secrets::{SecretCommand, SecretStoreOptions},
    state::journal,
};

/// The contents of the agent's TOML configuration file.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgentConfig {
    /// The directory with ca.pem, cert.pem and key.pem.
    pub identity: PathBuf,
    /// The addresses of all coordinators.
    pub coordinators: Vec<HostPort>,
    /// The directory for the journal and the tasks' files. Only the agent uses it.
    pub state: PathBuf,
    pub policy: PathBuf,
    /// The expected cluster name. If empty, the name is not checked.
    #[serde(default)]
    pub cluster: String,
    #[serde(default)]
    pub secrets: SecretsConfig,
    #[serde(default = "heartbeat_max")]
    pub heartbeat_max: TimeSpan,
    /// The maximum number of tasks that run concurrently.
    #[serde(default = "tasks_max")]
    pub tasks_max: usize,
    #[serde(default)]
    pub log: AgentLogConfig,
    /// The HTTP endpoints for load balancers and scripts. Disabled if unset.
    #[serde(default)]
    pub http: Option<baton_web::HttpConfig>,
    /// The proxy for the HTTPS requests of `http.request` and `wait.http`.
    #[serde(default)]
    pub outbound: Option<HttpProxy>,
    /// Whether the agent stops the primary-only components when it shuts down. This applies only if the host is a
    /// primary that holds a lease. If unset, it has the lease suspended, and stops them only if that fails.
    #[serde(default)]
    pub on_stop: Option<AgentShutdownBehavior>,
    /// The host's watchdog, which resets the host if the agent hangs.
    #[serde(default)]
    pub watchdog: WatchdogOptions,
    /// The D-Bus system bus address, if it differs from the default.
    #[serde(default)]
    pub bus: Option<String>,
    /// The directory of SysV scripts, if it is not /etc/init.d.
    #[serde(default)]
    pub init_scripts: Option<PathBuf>,
    /// A copy of `baton-cmdlet.ps1` that PowerShell runs under the host's own execution policy.
    #[serde(default)]
    pub powershell_script: Option<PathBuf>,
    /// The directory where the host's /etc/systemd and /run are mounted, for an agent in a container. Defaults to /.
    #[serde(default)]
    pub host_root: Option<PathBuf>,
}

/// What the agent does with primary-only (exclusive) components on shutdown. After the agent has exited, nothing can
/// stop them when the lease expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentShutdownBehavior {
    /// Stop the primary-only components before the agent exits.
    StopComponents,
    /// Leave the primary-only components running. The operator must ensure that the primary role does not move while
    /// the agent is stopped.
    LeaveRunning,
}

/// Where secrets are read from. systemd credentials are always tried first.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SecretsConfig {
    pub directory: Option<PathBuf>,
    /// The command that fetches a secret, as a program and its arguments. The secret's name is appended as an argument.
    pub command: Vec<String>,
    pub command_timeout: Option<TimeSpan>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AgentLogConfig {
    pub format: LogFormat,
    /// The log file. If unset, the agent logs to stderr.
    pub file: Option<PathBuf>,
    /// The log filter. Defaults to `info`.
    pub filter: Option<String>,
}

fn heartbeat_max() -> TimeSpan {
    TimeSpan::from_secs(10)
}

fn tasks_max() -> usize {
    16
}

const COMMAND_TIMEOUT: TimeSpan = TimeSpan::from_secs(10);

/// An invalid setting in a configuration that parsed successfully.
#[derive(Debug, thiserror::Error)]
#[error("BTN-0481 {key} {reason}")]
pub struct InvalidSettingError {
    key: &'static str,
    reason: &'static str,
}

impl AgentConfig {
    /// Validates the settings that parsing alone cannot check.
    pub fn check(&self) -> Result<(), InvalidSettingError> {
        let unusable = |key, reason| Err(InvalidSettingError { key, reason });
        if self.coordinators.is_empty() {
            return unusable("coordinators", "is empty: list the addresses of all coordinators");
        }
        if self.tasks_max == 0 || self.tasks_max > 1024 {
            return unusable("tasks_max", "must be from 1 to 1024");
        }
        if self.heartbeat_max.as_millis() < 50 {
            return unusable("heartbeat_max", "must be 50ms or more");
        }
        if let Some((key, reason)) = watchdog::validate_options(&self.watchdog) {
            return unusable(key, reason);
        }
        Ok(())
    }

    /// Returns one warning per setting that is accepted but probably a mistake. `source` is the file that the
    /// configuration was read from.
    pub fn warnings(&self, source: &ConfigSource) -> Vec<String> {
        let warning = |(number, address): (usize, &HostPort)| {
            let is_repeated = self.coordinators[..number].contains(address);
            let problem =
                is_repeated.then_some("listed twice: replace it with another coordinator's address, or remove it");
            let problem = problem.or_else(|| address.warning())?;
            Some(format!("BTN-0323 {}: {address}: {problem}", source.location(&["coordinators", &number.to_string()])))
        };
        self.coordinators.iter().enumerate().filter_map(warning).collect()
    }

    /// Returns the files and directories named in the configuration that the agent does not open at startup. `source`
    /// is the file that the configuration was read from.
    pub fn named_files(&self, source: &ConfigSource) -> Vec<ConfiguredPath> {
        // Only the log file's directory must exist, because the log file itself is created on demand.
        let log = self.log.file.as_ref().and_then(|file| Some(file.parent()?.to_owned()));
        let log = log.filter(|directory| directory != Path::new(""));
        let command = self.secrets.command.first().map(PathBuf::from);
        let named: [(&[&str], Option<PathBuf>, ConfiguredPathPurpose); 6] = [
            (&["secrets", "directory"], self.secrets.directory.clone(), ConfiguredPathPurpose::Secrets),
            (&["secrets", "command", "0"], command, ConfiguredPathPurpose::Program),
            (&["log", "file"], log, ConfiguredPathPurpose::Directory),
            (&["init_scripts"], self.init_scripts.clone(), ConfiguredPathPurpose::Directory),
            (&["powershell_script"], self.powershell_script.clone(), ConfiguredPathPurpose::Text),
            (&["host_root"], self.host_root.clone(), ConfiguredPathPurpose::Directory),
        ];
        let given = named.into_iter().filter_map(|(keys, path, purpose)| Some((keys, path?, purpose)));
        given.map(|(keys, path, purpose)| ConfiguredPath { location: source.location(keys), path, purpose }).collect()
    }

    /// Checks that the journal can be written in the state directory. Returns an error if the agent could not start, or
    /// a warning for a lesser problem. `source` is the configuration file.
    pub fn check_state_directory(&self, source: &ConfigSource) -> anyhow::Result<Option<String>> {
        let state = &self.state;
        let Some(found) = path_checks::check_data_directory(state, journal::FILE, private_files::this_user()) else {
            return Ok(None);
        };
        let message = format!(
            "BTN-0451 {}: the agent cannot write its journal in {}: {}. Check that this is a directory the \
             agent can write to, and that its disk has free space",
            source.location(&["state"]),
            state.display(),
            found.reason
        );
        if found.prevents_start { Err(anyhow::Error::msg(message)) } else { Ok(Some(message)) }
    }

    /// Builds the secret store options. `credentials_directory` is the systemd credentials directory, taken from the
    /// environment.
    pub fn secret_store_options(&self, credentials_directory: Option<PathBuf>) -> SecretStoreOptions {
        let timeout: Duration = self.secrets.command_timeout.unwrap_or(COMMAND_TIMEOUT).to_std();
        let command = SecretCommand { argv: self.secrets.command.clone(), timeout };
        SecretStoreOptions {
            credentials_directory,
            directory: self.secrets.directory.clone(),
            command: (!command.argv.is_empty()).then_some(command),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = r#"
        identity = "/etc/baton/identity"
        coordinators = ["c1.example.org:7400", "[::1]:7400"]
        state = "/var/lib/baton-agent"
        policy = "/etc/baton/policy.toml"
        heartbeat_max = "2s"
        [secrets]
        directory = "/etc/baton/secrets"
        command = ["/usr/bin/pass", "show"]
        command_timeout = "3s"
        [log]
        format = "json"
        [http]
        listen = "127.0.0.1:7410"
        [watchdog]
        device = "/dev/watchdog1"
        mode = "required"
    "#;

    #[test]
    fn every_config_table_rejects_unknown_keys() {
        let read: AgentConfig = baton_platform::config::parse(SAMPLE, Path::new("agent.toml")).expect("read");
        read.check().expect("usable");
        assert_eq!(read.coordinators[1].host(), "::1");
        let command = read.secret_store_options(None).command.expect("a command");
        assert_eq!((command.argv.join(" ").as_str(), command.timeout.as_secs()), ("/usr/bin/pass show", 3));
        let open = baton_test_kit::config::tables_accepting_unknown_keys::<AgentConfig>(SAMPLE);
        assert!(open.is_empty(), "{open:?}");
    }

    #[test]
    fn duplicate_or_malformed_coordinator_address_only_warns() {
        for (address, problem) in [("c1.example.org:7400", "listed twice"), ("10.0.0.1.2:7400", "an IPv4 address has")]
        {
            let source = ConfigSource::new(Path::new("agent.toml"), &SAMPLE.replace("[::1]:7400", address));
            let read: AgentConfig = source.parse().expect("read");
            read.check().expect("usable");
            let message = read.warnings(&source);
            let expected = format!("BTN-0323 agent.toml:3:48: {address}: {problem}");
            assert!(message.len() == 1 && message[0].starts_with(&expected), "{message:?}");
        }
    }

    #[test]
    fn config_without_coordinators_is_rejected() {
        let text = SAMPLE.replace(r#"["c1.example.org:7400", "[::1]:7400"]"#, "[]");
        let read: AgentConfig = baton_platform::config::parse(&text, Path::new("agent.toml")).expect("read");
        assert!(read.check().expect_err("refused").to_string().contains("coordinators"));
    }
}
