//! `service.reload`: makes a running service reread its configuration. The effect cannot be observed, but a second
//! reload does no harm.

use async_trait::async_trait;
use baton_model::{
    action::service::ServiceReloadParams,
    outcome::{DryRunObservation, Fault},
};

use super::{DesiredServiceState, MIN_UPTIME, ServiceAction, validate};
use crate::{
    action::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction},
    system::services::{ManagedServiceState, ServiceManager},
};

struct ServiceReloadAction(ServiceAction);

impl BindAction for ServiceReloadParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        let service = validate(&self.name, &self.manager, self.ready.as_ref(), DesiredServiceState::Running, false)?;
        Ok(Box::new(ServiceReloadAction(service)))
    }
}

impl ServiceReloadAction {
    /// Returns the service's state. Fails if the service does not exist or has no reload operation.
    async fn state(&self, manager: &dyn ServiceManager, context: &ActionContext) -> Result<ManagedServiceState, Fault> {
        let state = manager.state(&self.0.name, context).await?;
        if let ManagedServiceState::Missing(detail) = &state {
            return Err(self.0.not_found_fault(detail));
        }
        manager.check_reloadable(&self.0.name, context).await?;
        Ok(state)
    }
}

#[async_trait]
impl HostAction for ServiceReloadAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let manager = self.0.service_manager(context).await?;
        let state = self.state(manager.as_ref(), context).await?;
        // A stopped service is not an error yet, because an earlier step may start it.
        let is_stopped = matches!(state, ManagedServiceState::Stopped(_));
        let warning = if is_stopped { "; the step fails unless it is started first" } else { "" };
        Ok(DryRunObservation::CannotTell { why: format!("reload {}: it is {}{warning}", self.0.name, state.text()) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (name, manager) = (&self.0.name, self.0.service_manager(context).await?);
        if let ManagedServiceState::Stopped(detail) = self.state(manager.as_ref(), context).await? {
            let message = format!("cannot reload service {name}: it is not running: {detail}.");
            return Err(Fault::new(btn::CANNOT_RELOAD, message, "Start the service, then retry the step.").into());
        }
        context.progress(format!("reloading {name}"), None);
        manager.reload_service(name, context).await?;
        // A reload often only sends a signal, and a service that cannot handle it exits a moment later.
        if context.sleep(MIN_UPTIME).await
            && let ManagedServiceState::Stopped(detail) = manager.state(name, context).await?
        {
            let message = format!("service {name} exited after it was reloaded: {detail}.");
            let remedy = "Check the service's log on the host, correct its configuration, then start it.";
            return Err(Fault::new(btn::RELOAD_FAILED, message, remedy).into());
        }
        self.0.wait_until_ready(manager.as_ref(), context).await?;
        Ok(ActionSuccess::new(format!("reloaded {name}")))
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}
