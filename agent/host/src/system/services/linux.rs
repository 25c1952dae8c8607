//! Chooses the service manager: systemd if it runs the host, and otherwise SysV scripts.

use std::{path::Path, sync::Arc};

use baton_model::{action::service::ServiceManagerSpec, outcome::Fault};

use super::{ServiceManager, scm::api::ScmApi, scripts::SysvServiceManager, systemd::SystemdManager};
use crate::{action::ActionContext, system::HostServiceEnvironment};

pub use super::systemd::ServiceStateChangeStream;

/// Remedy for a service whose manager does not track its processes.
pub const UNTRACKED_PROCESSES_REMEDY: &str = "Specify the systemd unit, or add a process probe to the component.";

/// Returns the requested service manager. `Auto` selects systemd if the host was booted with it, and SysV otherwise. If
/// `Auto` finds systemd unresponsive, it falls back to SysV, so only services with an init script can be controlled.
pub async fn manager(manager: &ServiceManagerSpec, context: &ActionContext) -> Result<Box<dyn ServiceManager>, Fault> {
    let host = context.host();
    let sysv = SysvServiceManager::new(&host.init_scripts);
    match manager {
        ServiceManagerSpec::Sysv => return Ok(Box::new(sysv)),
        ServiceManagerSpec::Systemd if !host.use_systemd => {
            let message = "this agent does not use systemd, because it was started with BATON_SYSTEMD=off";
            return Err(Fault::new(
                btn::NO_SYSTEMD,
                message,
                "Choose another manager in the step, or unset the variable.",
            ));
        }
        ServiceManagerSpec::Systemd => return Ok(Box::new(SystemdManager::connect(host.bus.as_deref()).await?)),
        ServiceManagerSpec::Auto if !has_systemd(host) => return Ok(Box::new(sysv)),
        // The caller has already handled `Commands`, the variant for custom start and stop commands.
        ServiceManagerSpec::Auto | ServiceManagerSpec::Commands { .. } => {}
    }
    Ok(match SystemdManager::connect(host.bus.as_deref()).await {
        Ok(systemd) => Box::new(systemd),
        Err(error) => Box::new(SysvServiceManager { systemd_error: Some(error), ..sysv }),
    })
}

/// Always `None`: Linux has no Service Control Manager.
pub fn local_scm() -> Option<Arc<dyn ScmApi>> {
    None
}

/// Connects to systemd; `None` if the host uses another init system.
pub async fn systemd_of(host: &HostServiceEnvironment) -> Result<Option<SystemdManager>, Fault> {
    if has_systemd(host) { SystemdManager::connect(host.bus.as_deref()).await.map(Some) } else { Ok(None) }
}

/// Whether the agent may use systemd, and the host was booted with it, checked as in sd_booted(3). A responding D-Bus
/// is not enough, because a container may have one without systemd.
fn has_systemd(host: &HostServiceEnvironment) -> bool {
    host.use_systemd && (host.bus.is_some() || Path::new("/run/systemd/system").is_dir())
}
