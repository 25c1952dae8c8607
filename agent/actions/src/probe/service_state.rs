//! Probes a component through its service manager, and detects changes immediately through systemd's signals. The
//! connection to systemd stays open between checks and is reopened if it breaks. An unreachable manager or an unknown
//! unit never counts as a stopped service.

use baton_agent_host::{
    action::ActionContext,
    probe_result::ProbeResult,
    system::services::{self, ManagedServiceState, ServiceManager, ServiceStateChangeStream},
};
use baton_model::{action::service::ServiceManagerSpec, group::ServiceProbe};

pub(super) struct ServiceStateProbe {
    name: String,
    manager: ServiceManagerSpec,
    connection: Option<ServiceManagerConnection>,
    /// Whether systemd itself reported the service as running, starting or stopping at the last check.
    was_up: bool,
}

/// An open connection to a service manager, with its stream of state changes.
struct ServiceManagerConnection {
    manager: Box<dyn ServiceManager>,
    changes: ServiceStateChangeStream,
    /// The last reported state, whether polled or signalled.
    last_state: String,
}

impl ServiceStateProbe {
    pub(super) fn new(probe: &ServiceProbe) -> Self {
        Self { name: probe.name.clone(), manager: probe.manager.clone(), connection: None, was_up: false }
    }

    pub(super) async fn check(&mut self, context: &ActionContext) -> ProbeResult {
        let query = async {
            // A connection that broke since the last check says nothing about the service. Retry over a new one.
            if self.connection.is_some()
                && let Ok(state) = self.state(context).await
            {
                return Ok(state);
            }
            self.connection = None;
            self.state(context).await
        };
        let state = tokio::select! {
            state = query => state,
            () = context.cancelled() => {
                self.connection = None;
                return ProbeResult::Unknown(format!("timed out asking the service manager for the state of {}", self.name));
            }
        };
        let state = match state {
            Ok(state) => state,
            Err(reason) => {
                self.connection = None;
                return ProbeResult::Unknown(reason);
            }
        };
        let (state, is_certain) = state;
        let is_up = matches!(state, ManagedServiceState::Running(_) | ManagedServiceState::Transitioning(_));
        let was_up = std::mem::replace(&mut self.was_up, is_certain && is_up);
        match state {
            ManagedServiceState::Running(text) => ProbeResult::Healthy(text),
            ManagedServiceState::Transitioning(text) => ProbeResult::Transitioning(text),
            ManagedServiceState::Stopped(text) if is_certain && was_up => ProbeResult::Died(text),
            ManagedServiceState::Stopped(text) => ProbeResult::Unhealthy(text),
            ManagedServiceState::Exited(text) | ManagedServiceState::Untracked(text) => ProbeResult::Unknown(format!(
                "{text}: {} has no long-running process; probe the unit that has one",
                self.name
            )),
            ManagedServiceState::Unknown(text) | ManagedServiceState::Missing(text) => ProbeResult::Unknown(text),
        }
    }

    /// Returns the service's state, and whether it comes from the service manager instead of from a script. Subscribes
    /// to systemd's signals before reading the state, so that no change is missed.
    async fn state(&mut self, context: &ActionContext) -> Result<(ManagedServiceState, bool), String> {
        if self.connection.is_none() {
            let manager = services::manager(&self.manager, context).await.map_err(|fault| fault.to_string())?;
            match manager.changes(&self.name, context).await.map_err(|fault| fault.to_string())? {
                Some(changes) => {
                    self.connection = Some(ServiceManagerConnection { manager, changes, last_state: String::new() })
                }
                None => {
                    return manager.state_with_certainty(&self.name, context).await.map_err(|fault| fault.to_string());
                }
            }
        }
        let connection = self.connection.as_mut().expect("made just above");
        if !connection.changes.discard_pending() {
            return Err("the connection to the system bus was lost".to_owned());
        }
        let (state, known) =
            connection.manager.state_with_certainty(&self.name, context).await.map_err(|fault| fault.to_string())?;
        state.text().clone_into(&mut connection.last_state);
        Ok((state, known))
    }

    /// Resolves when systemd reports a new state for the service, or when the connection breaks.
    pub(super) async fn changed(&mut self) {
        let Some(connection) = &mut self.connection else { return std::future::pending().await };
        loop {
            match connection.changes.next().await {
                Some(state) if state == connection.last_state => {}
                Some(state) => {
                    connection.last_state = state;
                    return;
                }
                None => break,
            }
        }
        self.connection = None;
    }
}
