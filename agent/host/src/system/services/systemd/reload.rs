//! Reloads a systemd service, and the running parts of a wrapper unit such as Debian's `postgresql`.

use baton_model::outcome::Fault;

use super::{SystemdManager, bus::call_systemd, jobs::SystemdJobKind};
use crate::{
    action::{ActionContext, ActionFailure},
    system::services::{ManagedServiceState, reload_unsupported_error},
};

impl SystemdManager {
    /// Returns the units that a reload of this service applies to. Fails if neither the service nor any of its parts
    /// has a reload operation.
    pub(super) async fn reloadable_units(&self, name: &str, context: &ActionContext) -> Result<Vec<String>, Fault> {
        let operation = format!("report whether {name} can be reloaded");
        let unit = self.unit(name).await?;
        let parts = self.parts(name, context).await?;
        let mut is_supported = call_systemd(&operation, unit.can_reload()).await?;
        // The parts of a wrapper can run while the wrapper itself is inactive, and then only they can be reloaded.
        let is_active = call_systemd(&operation, unit.active_state()).await? == "active";
        let mut units = Vec::from_iter((is_supported && (is_active || parts.is_empty())).then(|| name.to_owned()));
        // systemd may propagate the reload to the parts, but does not report their results.
        for part in parts {
            let can_reload = call_systemd(&operation, self.unit(&part.unit).await?.can_reload()).await?;
            is_supported |= can_reload;
            if can_reload && matches!(part.state, ManagedServiceState::Running(_)) {
                units.push(part.unit);
            }
        }
        if is_supported { Ok(units) } else { Err(reload_unsupported_error(name, "its unit has no ExecReload=")) }
    }

    pub(super) async fn reload_units(&self, name: &str, context: &ActionContext) -> Result<(), ActionFailure> {
        let units = self.reloadable_units(name, context).await?;
        if units.is_empty() {
            return Err(reload_unsupported_error(name, "none of its running units has ExecReload=").into());
        }
        for unit in units {
            self.run_job(&unit, SystemdJobKind::Reload, context).await?;
        }
        Ok(())
    }
}
