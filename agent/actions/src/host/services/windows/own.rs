//! Chooses the service manager: always the Windows Service Control Manager.

use baton_model::{action::service::ServiceManagerSpec, outcome::Fault};

use super::{ServiceManager, scm::Scm, systemd::SystemdManager};
use crate::{action::ActionContext, host::HostServiceEnvironment};

pub use super::scm::ServiceStateChangeStream;

/// Remedy for a service whose manager does not track its processes.
pub const UNTRACKED_PROCESSES_REMEDY: &str = "Add a process probe to the component.";

pub async fn manager(manager: &ServiceManagerSpec, _: &ActionContext) -> Result<Box<dyn ServiceManager>, Fault> {
    let other = match manager {
        ServiceManagerSpec::Systemd => "systemd",
        ServiceManagerSpec::Sysv => "sysv",
        ServiceManagerSpec::Auto | ServiceManagerSpec::Commands { .. } => return Ok(Box::new(Scm::default())),
    };
    let message = format!("service manager {other} is not available on Windows.");
    Err(Fault::new("BTN-0563", message, "Omit \"manager\" to use the Windows service manager."))
}

/// Always `None`: Windows has no systemd.
pub async fn systemd_of(_: &HostServiceEnvironment) -> Result<Option<SystemdManager>, Fault> {
    Ok(None)
}
