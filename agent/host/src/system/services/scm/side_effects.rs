//! Applies, records and reverts the side effects of stopping a Windows service. Each is recorded before it is applied,
//! so that an interrupted stop can be undone.

use baton_model::outcome::Fault;

use super::{
    Scm,
    api::{ScmExit, ScmServiceState, ScmStartType, ScmStopRecord},
    rules,
};
use crate::action::ActionContext;

impl Scm {
    pub(super) async fn stop_record(&self, name: &str, context: &ActionContext) -> Result<ScmStopRecord, Fault> {
        Ok(self.call(name, context, |api, name| api.read_stop_record(name)).await?.unwrap_or_default())
    }

    /// Stops the running services that depend on this one, and returns their names.
    pub(super) async fn stop_dependents(&self, name: &str, context: &ActionContext) -> Result<Vec<String>, Fault> {
        let all = self.call(name, context, |api, name| api.dependents(name)).await?.unwrap_or_default();
        let mut running = Vec::new();
        // Check that every dependent service may be stopped before stopping any of them.
        for dependent in &all {
            if self.status(dependent, context).await?.is_none_or(|status| status.state == ScmServiceState::Stopped) {
                continue;
            }
            context.policy().check_service(dependent).map_err(|mut fault| {
                fault.message = format!("{dependent} depends on {name} and would stop with it: {}", fault.message);
                fault
            })?;
            self.ensure_not_clustered(dependent, context).await?;
            running.push(dependent.clone());
        }
        if running.is_empty() {
            return Ok(running);
        }
        // An earlier attempt may have stopped some of them already.
        let earlier = self.stop_record(name, context).await?.dependents;
        let stopped = all.into_iter().filter(|dependent| running.contains(dependent) || earlier.contains(dependent));
        self.record_dependents(name, stopped.collect(), context).await?;
        for dependent in &running {
            self.stop_one(dependent, context).await?;
        }
        Ok(running)
    }

    /// Starts the dependent services that were stopped with this one. Returns a note for the operator.
    pub(super) async fn start_dependents(&self, name: &str, context: &ActionContext) -> Result<Option<String>, Fault> {
        let dependents = self.stop_record(name, context).await?.dependents;
        if dependents.is_empty() {
            return Ok(None);
        }
        let mut notes = Vec::new();
        for dependent in dependents.iter().rev() {
            if let Some(reason) = self.skip_reason(dependent, context).await? {
                notes.push(format!("did not start its dependent service {dependent}, because {reason}"));
                continue;
            }
            self.start_dependent(dependent, context).await.map_err(|fault| {
                let message = format!(
                    "{name} is running, but its dependent service {dependent} did not start: {}",
                    fault.message
                );
                Fault::new(
                    btn::DEPENDENT_NOT_STARTED,
                    message,
                    format!("{} To leave {dependent} stopped, disable it.", fault.remedy),
                )
            })?;
            notes.push(format!("also started its dependent service {dependent}"));
        }
        self.record_dependents(name, Vec::new(), context).await?;
        Ok(Some(notes.join("; ")))
    }

    async fn start_dependent(&self, name: &str, context: &ActionContext) -> Result<(), Fault> {
        context.policy().check_service(name)?;
        self.start_one(name, context).await
    }

    /// Returns why a dependent service must stay stopped. Its situation may have changed since the stop.
    async fn skip_reason(&self, name: &str, context: &ActionContext) -> Result<Option<String>, Fault> {
        if let Some(reason) = context.host().permits.as_ref().and_then(|permits| permits.service_denial_reason(name)) {
            return Ok(Some(reason));
        }
        let is_disabled_by_operator = self.call(name, context, |api, name| {
            Ok(api.config(name)?.start_type == ScmStartType::Disabled
                && api.read_stop_record(name)?.start_type.is_none())
        });
        Ok(match is_disabled_by_operator.await? {
            None => Some("it no longer exists".to_owned()),
            Some(true) => Some("it is disabled".to_owned()),
            Some(false) => None,
        })
    }

    async fn record_dependents(&self, name: &str, names: Vec<String>, context: &ActionContext) -> Result<(), Fault> {
        let written = self.call(name, context, move |api, name| {
            api.write_stop_record(name, &ScmStopRecord { dependents: names, ..api.read_stop_record(name)? })
        });
        written.await.map(drop)
    }

    /// Disables the service if Windows may restart it after this exit.
    pub(super) async fn prevent_restart(
        &self,
        name: &str,
        exit: ScmExit,
        context: &ActionContext,
    ) -> Result<(), Fault> {
        if exit == ScmExit::Clean {
            return Ok(());
        }
        let disabled = self.call(name, context, move |api, name| {
            let config = api.config(name)?;
            if !rules::may_restart_after(&exit, config) {
                return Ok(());
            }
            let record = ScmStopRecord { start_type: Some(config.start_type), ..api.read_stop_record(name)? };
            api.write_stop_record(name, &record)?;
            api.set_start_type(name, ScmStartType::Disabled)?;
            tracing::warn!(service = name, "disabled the service until the next service.start, to prevent a restart");
            Ok(())
        });
        disabled.await.map(drop).map_err(|fault| {
            let message = format!("cannot disable service {name}, so Windows may restart it: {}", fault.message);
            let remedy = "Disable the service on the host, or allow the agent's user to configure it.";
            Fault::new(btn::CANNOT_DISABLE_SERVICE, message, remedy)
        })
    }

    /// Enables a service that the agent has disabled. A start type that an operator has set since then is kept.
    pub(super) async fn restore_start_type(&self, name: &str, context: &ActionContext) -> Result<(), Fault> {
        let restored = self.call(name, context, |api, name| {
            let mut record = api.read_stop_record(name)?;
            let Some(start_type) = record.start_type.take() else { return Ok(()) };
            if api.config(name)?.start_type == ScmStartType::Disabled {
                api.set_start_type(name, start_type)?;
            }
            api.write_stop_record(name, &record)
        });
        restored.await.map(drop)
    }
}
