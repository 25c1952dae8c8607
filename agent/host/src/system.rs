//! Low-level access to the machine: programs, processes, users, files and services.
//!
//! Actions decide what to do and call this module to do it. The module knows nothing about runs or runbooks. Tests
//! replace parts of it through [`HostServiceEnvironment`].

use std::{fmt, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use baton_model::{group::ComponentProbe, outcome::Fault};

use crate::probe_result::ProbeResult;

pub mod addresses;
pub mod blocking;
pub mod deadline;
pub mod event_log;
pub mod file_identity;
pub mod network;
pub mod ownership;
pub mod paths;
pub mod replace_file;
pub mod processes;
pub mod program;
pub mod supported_actions;
#[cfg_attr(windows, path = "system/real_path/windows.rs")]
pub mod real_path;
pub mod resources;
#[cfg_attr(windows, path = "system/sandbox/windows.rs")]
pub mod sandbox;
pub mod scratch;
pub mod services;
pub mod start_condition;
pub mod tcp_sockets;
pub mod tls_client;
#[cfg_attr(windows, path = "system/users/windows.rs")]
pub mod users;
#[cfg_attr(windows, path = "system/file_permissions/windows.rs")]
pub mod file_permissions;
pub mod files;

use start_condition::StartPermitProvider;

/// The settings and interfaces through which actions reach this machine's service managers. Tests and simulated hosts
/// override them.
#[derive(Debug, Clone)]
pub struct HostServiceEnvironment {
    /// Whether the agent may talk to systemd. If not, it works as on a host that was booted without systemd.
    pub use_systemd: bool,
    /// The D-Bus address of the system bus, or `None` for the default.
    pub bus: Option<String>,
    /// The directory of the SysV init scripts.
    pub init_scripts: PathBuf,
    /// The site's own copy of the wrapper script of `exec.powershell`.
    pub powershell_script: Option<PathBuf>,
    /// The proxy for the HTTPS requests of actions. Health probes never use it.
    pub https_proxy: Option<Arc<baton_platform::http_client::proxy::HttpProxy>>,
    /// The Windows Service Control Manager, or `None` on Linux.
    pub scm: Option<Arc<dyn services::scm::api::ScmApi>>,
    /// On a simulated host, the simulator that answers probes in place of the real machine.
    pub simulator: Option<Arc<dyn HostSimulator>>,
    /// The source of start permits: files that a systemd unit requires before it may start on this host. It is `None`
    /// if no unit on this host requires one.
    pub permits: Option<Arc<dyn StartPermitProvider>>,
    /// Finds a service's processes that were started outside its service manager. It is `None` during fencing, because
    /// the agent then uses each service's own probe to check that it has stopped.
    pub stray_process_detector: Option<Arc<dyn StrayProcessDetector>>,
    /// The systemd units on this host that belong to other failover groups. They are skipped when Baton lists the
    /// members of a wrapper unit. A wrapper unit, such as Debian's `postgresql`, only starts and stops other units.
    ///
    /// This field is set during fencing and when checking whether a unit may start. It is empty for runbook tasks.
    pub other_groups_units: Vec<String>,
    /// For a health probe, which belongs to no run: the directory that its group's runs share.
    pub group_directory: Option<PathBuf>,
    /// The agent's state directory, for what a sample must remember. A sample belongs to no group.
    pub state_directory: Option<PathBuf>,
}

/// Replaces the real machine on a simulated host. It answers health probes and kills services.
#[async_trait]
pub trait HostSimulator: Send + Sync {
    async fn answer(&self, probe: &ComponentProbe) -> ProbeResult;
    /// Kills all of the service's processes. The caller then checks that it has stopped.
    async fn kill(&self, service: &str) -> Result<(), Fault>;
}

/// Finds processes that are running although their service manager reports the service stopped, because they were
/// started manually or the init script does not track them.
#[async_trait]
pub trait StrayProcessDetector: fmt::Debug + Send + Sync {
    /// Describes a process of this service that is still running, and the probe that found it.
    async fn find_stray(&self, service: &str) -> Option<String>;
}

impl fmt::Debug for dyn HostSimulator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HostSimulator")
    }
}

impl Default for HostServiceEnvironment {
    fn default() -> Self {
        let init_scripts = PathBuf::from("/etc/init.d");
        Self {
            use_systemd: true,
            bus: None,
            init_scripts,
            powershell_script: None,
            https_proxy: None,
            scm: services::local_scm(),
            simulator: None,
            permits: None,
            stray_process_detector: None,
            other_groups_units: Vec::new(),
            group_directory: None,
            state_directory: None,
        }
    }
}
