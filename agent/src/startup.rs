//! Loads and validates what an agent needs to start: its configuration, policy and identity.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, bail};
use arc_swap::ArcSwap;
use baton_model::ids::HostName;
use baton_platform::{
    config::ConfigSource, identity::Identity, os_version, path_checks, private_files, tls::ReloadableTlsIdentity,
};

use crate::{
    config::AgentConfig,
    policy::Policy,
    runner::ActionRunner,
    secrets::SecretStore,
    system::{HostServiceEnvironment, file_permissions},
};

pub struct AgentStartup {
    pub source: ConfigSource,
    pub configuration: AgentConfig,
    pub policy: Policy,
    pub tls_identity: Arc<ReloadableTlsIdentity>,
    pub host_name: HostName,
    pub host: HostServiceEnvironment,
    pub warnings: Vec<String>,
    /// Those of the warnings that are about this host's operating system.
    pub outdated: Vec<String>,
}

pub fn load(path: &Path) -> anyhow::Result<AgentStartup> {
    let source = ConfigSource::read(path)?;
    let configuration: AgentConfig = source.parse()?;
    configuration.check().with_context(|| format!("invalid configuration in {}", path.display()))?;

    let policy = Policy::load(&configuration.policy)?;
    let tls_identity = ReloadableTlsIdentity::load(&configuration.identity)?;
    let Identity::Agent { host } = tls_identity.identity() else {
        bail!(
            "BTN-0304 the certificate in {} belongs to {}, not to an agent. Create an agent certificate \
             with \"baton ca agent HOST\", and store it in a directory that only the agent uses.",
            configuration.identity.display(),
            tls_identity.identity()
        );
    };
    let host_name = HostName::new(host.as_str()).context("the certificate does not contain a valid host name")?;

    let files = [path, &configuration.policy].into_iter().chain(configuration.powershell_script.as_deref());
    let mut warnings: Vec<String> =
        files.filter_map(|file| Some(file_permissions::find_insecure_path(file)?.to_string())).collect();
    warnings.extend(configuration.warnings(&source));
    warnings.extend(path_checks::path_warnings(configuration.named_files(&source), private_files::this_user()));
    warnings.extend_from_slice(policy.warnings());
    let outdated = os_version::version_warnings();
    warnings.extend_from_slice(&outdated);

    let host = host_from_config(&configuration)?;
    Ok(AgentStartup { source, configuration, policy, tls_identity, host_name, host, warnings, outdated })
}

pub fn host_from_config(configuration: &AgentConfig) -> anyhow::Result<HostServiceEnvironment> {
    let mut host = HostServiceEnvironment { bus: configuration.bus.clone(), ..HostServiceEnvironment::default() };
    host.use_systemd = match std::env::var_os("BATON_SYSTEMD").unwrap_or_default() {
        value if value.is_empty() => true,
        value if value == "off" => false,
        value => bail!("BTN-0481 the environment variable BATON_SYSTEMD is {value:?}: set it to \"off\", or unset it"),
    };
    host.https_proxy = configuration.outbound.clone().map(Arc::new);
    host.state_directory = Some(configuration.state.clone());
    host.powershell_script.clone_from(&configuration.powershell_script);
    if let Some(directory) = &configuration.init_scripts {
        host.init_scripts = directory.clone();
    }
    Ok(host)
}

/// The drop-ins and start permits of a systemd that this agent does not use belong to another agent.
pub fn systemd_root(configuration: &AgentConfig, host: &HostServiceEnvironment) -> PathBuf {
    if host.use_systemd {
        configuration.host_root.clone().unwrap_or_else(|| "/".into())
    } else {
        configuration.state.clone()
    }
}

pub fn credentials() -> Option<PathBuf> {
    std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from)
}

pub fn action_runner(
    configuration: &AgentConfig,
    policy: Arc<ArcSwap<Policy>>,
    host: HostServiceEnvironment,
) -> ActionRunner {
    let secrets = Arc::new(SecretStore::new(configuration.secret_store_options(credentials())));
    ActionRunner { policy, secrets, host, bind: Arc::new(crate::bind) }
}
