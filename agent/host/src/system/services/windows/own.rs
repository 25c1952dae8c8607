//! Chooses the service manager: always the Windows Service Control Manager.

use std::sync::Arc;

use baton_model::{action::service::ServiceManagerSpec, outcome::Fault};

use super::{ServiceManager, scm::api::ScmApi, systemd::SystemdManager};
use crate::{action::ActionContext, system::HostServiceEnvironment};

mod changes;
mod cluster;
mod enumerate;
mod scm_api;

pub use changes::ServiceStateChangeStream;
pub use enumerate::service_of;
pub use scm_api::{LocalScm, open_service, to_io_error};

/// Remedy for a service whose manager does not track its processes.
pub const UNTRACKED_PROCESSES_REMEDY: &str = "Add a process probe to the component.";

pub fn local_scm() -> Option<Arc<dyn ScmApi>> {
    Some(Arc::new(LocalScm))
}

/// Always fails: the caller has already handled the managers that Windows supports.
pub async fn manager(manager: &ServiceManagerSpec, _: &ActionContext) -> Result<Box<dyn ServiceManager>, Fault> {
    let name = if *manager == ServiceManagerSpec::Sysv { "sysv" } else { "systemd" };
    let message = format!("service manager {name} is not available on Windows.");
    Err(Fault::new(btn::MANAGER_NOT_ON_WINDOWS, message, "Omit \"manager\" to use the Windows service manager."))
}

/// Always `None`: Windows has no systemd.
pub async fn systemd_of(_: &HostServiceEnvironment) -> Result<Option<SystemdManager>, Fault> {
    Ok(None)
}
