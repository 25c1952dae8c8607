//! The interface to this host's service managers, which report a service's state and start or stop it. It is
//! implemented for systemd, SysV scripts, Windows and custom commands.
//!
//! A manager may accept a start or stop request that then has no effect, so callers check the state afterwards.

use async_trait::async_trait;
use baton_model::{action::service::ServiceManagerSpec, outcome::Fault};

use crate::action::{ActionContext, ActionFailure};

#[cfg_attr(unix, path = "services/linux.rs")]
#[cfg_attr(windows, path = "services/windows/own.rs")]
mod own;
pub mod scm;
// Allow dead code on Windows, because only the systemd manager calls some of this module's functions.
#[cfg_attr(windows, allow(dead_code))]
pub mod scripts;
#[cfg_attr(windows, path = "services/windows/systemd.rs")]
pub mod systemd;
mod upstart;

#[cfg(windows)]
pub use own::{LocalScm, open_service, service_of, to_io_error};
pub use own::{ServiceStateChangeStream, local_scm, systemd_of};
use scripts::CustomCommandServiceManager;

/// The state of a service as reported by its manager, with a human-readable description.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ManagedServiceState {
    Running(String),
    Stopped(String),
    /// The service was started, but its start command has exited, as in systemd's "active (exited)". It is unknown
    /// whether the programs that the command launched are still running.
    Exited(String),
    /// The service should have running processes, but the service manager sees none. They have died, or the manager has
    /// lost track of them.
    Untracked(String),
    /// The service is starting or stopping.
    Transitioning(String),
    /// The manager answered, but the answer does not show the state.
    Unknown(String),
    /// The manager does not know the service.
    Missing(String),
}

impl ManagedServiceState {
    pub fn text(&self) -> &str {
        match self {
            ManagedServiceState::Running(text)
            | ManagedServiceState::Stopped(text)
            | ManagedServiceState::Exited(text)
            | ManagedServiceState::Untracked(text)
            | ManagedServiceState::Transitioning(text)
            | ManagedServiceState::Unknown(text)
            | ManagedServiceState::Missing(text) => text,
        }
    }

    /// Returns the same state with `prefix` added to the start of its description.
    pub fn with_prefix(self, prefix: &str) -> Self {
        let with = |text: String| format!("{prefix}; {text}");
        match self {
            ManagedServiceState::Running(text) => ManagedServiceState::Running(with(text)),
            ManagedServiceState::Stopped(text) => ManagedServiceState::Stopped(with(text)),
            ManagedServiceState::Exited(text) => ManagedServiceState::Exited(with(text)),
            ManagedServiceState::Untracked(text) => ManagedServiceState::Untracked(with(text)),
            ManagedServiceState::Transitioning(text) => ManagedServiceState::Transitioning(with(text)),
            ManagedServiceState::Unknown(text) => ManagedServiceState::Unknown(with(text)),
            ManagedServiceState::Missing(text) => ManagedServiceState::Missing(with(text)),
        }
    }
}

/// The outcome of starting a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceStartOutcome {
    /// The service is expected to keep running, but its start is not confirmed. The caller must check its state.
    LongRunning,
    /// The service should keep running, and the manager has confirmed that it started. If it is later reported as
    /// stopped, it has exited and is not merely slow to start.
    Started,
    /// The service ran to completion successfully.
    Completed(String),
}

/// A message in the systemd journal.
pub struct JournalEntry {
    /// The position of this entry.
    pub cursor: String,
    pub message: String,
}

#[async_trait]
pub trait ServiceManager: Send + Sync {
    async fn state(&self, name: &str, context: &ActionContext) -> Result<ManagedServiceState, Fault>;
    /// Returns the service's state, and a flag that says whether the state is certain. The flag is true if the manager
    /// tracks the service's processes, and always false if the state comes from a status script.
    async fn state_with_certainty(
        &self,
        name: &str,
        context: &ActionContext,
    ) -> Result<(ManagedServiceState, bool), Fault> {
        Ok((self.state(name, context).await?, false))
    }
    /// Returns when the manager has finished the start.
    async fn start(&self, name: &str, context: &ActionContext) -> Result<ServiceStartOutcome, ActionFailure>;
    /// Whether a start of this service would continue if the future of [`Self::start`] were dropped.
    async fn starts_in_background(&self, _name: &str) -> Result<bool, Fault> {
        Ok(false)
    }
    /// Returns when the manager has finished the stop, with a note for the operator if there is one.
    async fn stop(&self, name: &str, context: &ActionContext) -> Result<Option<String>, ActionFailure>;
    /// The last messages that the service has logged, if the manager keeps them.
    async fn last_messages(&self, _name: &str, _context: &ActionContext) -> Result<Vec<String>, Fault> {
        Ok(Vec::new())
    }
    /// If an earlier stop had side effects that the next start must revert, describes the necessary change.
    async fn stop_side_effects(&self, _name: &str, _context: &ActionContext) -> Result<Option<String>, Fault> {
        Ok(None)
    }
    /// Reverts those side effects once the service is running. Returns a note for the operator if there is one.
    async fn revert_stop_side_effects(&self, _name: &str, _context: &ActionContext) -> Result<Option<String>, Fault> {
        Ok(None)
    }
    /// Whether the manager may restart a service that it reports as stopped, unless `stop` is called.
    async fn may_restart(&self, _name: &str, _context: &ActionContext) -> Result<bool, Fault> {
        Ok(false)
    }
    /// Fails if the manager knows that the service has no reload operation.
    async fn check_reloadable(&self, name: &str, _context: &ActionContext) -> Result<(), Fault> {
        Err(reload_unsupported_error(name, MANAGER_CANNOT_RELOAD))
    }
    /// Returns when the manager has finished the reload.
    async fn reload_service(&self, name: &str, _context: &ActionContext) -> Result<(), ActionFailure> {
        Err(reload_unsupported_error(name, MANAGER_CANNOT_RELOAD).into())
    }
    /// Processes that still run although the service is stopped; empty if the manager knows of none.
    async fn leftover_processes(&self, _name: &str, _context: &ActionContext) -> Result<Vec<String>, Fault> {
        Ok(Vec::new())
    }
    /// If the service needs this agent's permission to start and the agent currently denies it, returns the reason.
    /// systemd would refuse to start such a service. Otherwise returns `None`.
    async fn start_denial_reason(&self, _name: &str, _context: &ActionContext) -> Result<Option<String>, Fault> {
        Ok(None)
    }
    /// Kills all processes of the service. The caller must check the state afterwards to see whether the service stays
    /// down.
    async fn kill(&self, name: &str, _context: &ActionContext) -> Result<(), Fault> {
        Err(untracked_processes_error(name))
    }
    /// Subscribes to the manager's notifications of state changes; `None` if it sends none.
    async fn changes(&self, _name: &str, _context: &ActionContext) -> Result<Option<ServiceStateChangeStream>, Fault> {
        Ok(None)
    }
}

const MANAGER_CANNOT_RELOAD: &str = "its service manager has no reload operation";

fn reload_unsupported_error(name: &str, reason: &str) -> Fault {
    let remedy = "Use service.restart, or run the service's own reload command with exec.run.";
    Fault::new(btn::CANNOT_RELOAD, format!("cannot reload service {name}: {reason}."), remedy)
}

fn untracked_processes_error(name: &str) -> Fault {
    let message = format!("cannot kill service {name}: its service manager does not track its processes.");
    Fault::new(btn::PROCESSES_UNTRACKED, message, own::UNTRACKED_PROCESSES_REMEDY)
}

/// Returns the service manager that a step's `manager` parameter selects: custom commands, or one of the host's own
/// managers.
pub async fn manager(manager: &ServiceManagerSpec, context: &ActionContext) -> Result<Box<dyn ServiceManager>, Fault> {
    match manager {
        ServiceManagerSpec::Commands { start, stop, status } => Ok(Box::new(CustomCommandServiceManager {
            start: start.clone(),
            stop: stop.clone(),
            status: status.clone(),
        })),
        ServiceManagerSpec::Auto if let Some(api) = &context.host().scm => Ok(Box::new(scm::Scm::new(api.clone()))),
        host_manager => own::manager(host_manager, context).await,
    }
}
