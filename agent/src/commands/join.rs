//! `baton-agent join`: obtains a host's first certificate and writes the files that the agent needs to start. Existing
//! files are never modified.

use std::{
    io,
    path::{self, Path, PathBuf},
};

use anyhow::{Context as _, Result};
use baton_platform::{
    address::HostPort,
    atomic_file::{self, AtomicWriteOptions, OverwritePolicy},
    config::ConfigSource,
    enrolment, os, private_files,
};

use crate::config::AgentConfig;

/// The default policy for a new host, which denies every change.
const POLICY: &str = "# Agent policy: everything is denied by default. The sample policy.toml explains every key.\n\
                      # Lets admins inspect this host with \"baton init\".\n\
                      discovery = true\n";

/// Joins this host to the cluster and returns a summary for the operator.
pub async fn join(config: &Path, line: Option<String>) -> Result<String> {
    let line = enrolment::read_invitation(line).context("read the invitation")?;
    if config.exists() {
        let configuration: AgentConfig = ConfigSource::read(config)?.parse()?;
        let joined = enrolment::join(&line, "agent", &configuration.identity, print_progress).await?;
        return Ok(format!("saved the certificate for {} in {}", joined.identity, configuration.identity.display()));
    }
    let paths = AgentFilePaths::next_to_config(config, &enrolment::default_identity_dir(config, "agent"))
        .context("find the current directory")?;
    let joined = enrolment::join(&line, "agent", &paths.identity, print_progress).await?;
    private_files::create_dir_all(&paths.secrets).with_context(|| format!("create {}", paths.secrets.display()))?;
    if !paths.policy.exists() {
        write(&paths.policy, POLICY)?;
    }
    write(config, &paths.configuration(&joined.coordinators))?;
    Ok(format!(
        "saved the certificate for {} in {}\nwrote {}; set the agent's permissions in {}",
        joined.identity,
        paths.identity.display(),
        config.display(),
        paths.policy.display()
    ))
}

fn print_progress(message: &str) {
    eprintln!("{message}");
}

fn write(path: &Path, text: &str) -> Result<()> {
    let options =
        AtomicWriteOptions { mode: Some(0o644), replace: OverwritePolicy::Refused, ..AtomicWriteOptions::default() };
    atomic_file::write(path, text.as_bytes(), &options)?;
    Ok(())
}

/// Default file locations for an agent without a configuration.
struct AgentFilePaths {
    identity: PathBuf,
    policy: PathBuf,
    secrets: PathBuf,
}

impl AgentFilePaths {
    /// All paths are made absolute, because the service has a different working directory than the `join` command.
    fn next_to_config(config: &Path, identity: &Path) -> io::Result<Self> {
        let at = |name: &str| path::absolute(config.with_file_name(name));
        Ok(Self { identity: path::absolute(identity)?, policy: at("policy.toml")?, secrets: at("secrets")? })
    }

    /// Renders a configuration file with only the required keys. All other keys have defaults.
    fn configuration(&self, coordinators: &[HostPort]) -> String {
        let coordinators: Vec<String> = coordinators.iter().map(HostPort::to_string).collect();
        format!(
            "# Made by baton-agent join. The sample agent.toml explains every key.\n\
             identity = {:?}\ncoordinators = {coordinators:?}\nstate = {:?}\npolicy = {:?}\n\n\
             [secrets]\ndirectory = {:?}\n",
            self.identity,
            os::AGENT_STATE,
            self.policy,
            self.secrets
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::Policy;

    #[test]
    fn join_command_generates_valid_configuration_and_policy() {
        let config = Path::new("/etc/baton/agent.toml");
        let coordinators = ["c1.example.org:7400", "[::1]:7400"];
        let coordinators = coordinators.map(|address| address.parse::<HostPort>().expect("an address"));
        let paths = AgentFilePaths::next_to_config(config, Path::new("/etc/baton/identity")).expect("absolute paths");
        let text = paths.configuration(&coordinators);
        let read: AgentConfig = baton_platform::config::parse(&text, config).expect("the configuration parses");
        read.check().expect("the configuration is valid");
        assert_eq!(read.coordinators, coordinators);
        assert_eq!((read.identity, read.policy), ("/etc/baton/identity".into(), "/etc/baton/policy.toml".into()));
        assert_eq!(read.secrets.directory, Some("/etc/baton/secrets".into()));
        let policy = Policy::parse(Path::new("policy.toml"), POLICY).expect("a policy");
        assert!(policy.warnings().is_empty());
        assert_eq!(policy.check_discovery(), Ok(()));
    }

    #[test]
    fn join_command_makes_relative_paths_absolute() {
        let paths = AgentFilePaths::next_to_config(Path::new("agent.toml"), Path::new("identity"))
            .expect("a current directory");
        let AgentFilePaths { identity, policy, secrets } = paths;
        assert!([identity, policy, secrets].iter().all(|path| path.is_absolute()));
    }
}
