//! Kills a component that did not stop within its stop timeout: either a whole service or individual processes.
//!
//! This module kills only what the host's policy allows, and nothing that another group may run on this host.
//! `SharedHostState::is_stop_overdue` decides when to kill.
//!
//! The systemd unit or processes to kill are taken from the component's stop action. If the stop action names none, the
//! health probe's process selector is used. That is a last resort, because the selector may also match other instances
//! of the same program.

use std::time::Duration;

use baton_model::{
    action::{
        Action,
        pg::PgServer,
        process::{self, ProcessSelector},
        service,
    },
    group::ComponentProbe,
    outcome::Fault,
    time::TimeSpan,
};

use crate::{
    action::{
        self, ActionContext, pg,
        process::{StoppedProcesses, find_matching},
    },
    assignments::ComponentHostResources,
    host::{
        processes::{self, ProcessInfo},
        services,
    },
    host_state::ComponentKey,
    policy::policy_requirements,
};

/// Timeout for the policy check. If a program is on an unresponsive network share, its path is used unresolved.
const POLICY_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// The service or processes to kill for a component.
pub(super) struct ComponentKillTarget {
    /// The service named by the stop action. At most one of `service`, `processes` and `postgres` is set.
    service: Option<service::ServiceStopParams>,
    processes: Option<process::ProcessStopParams>,
    postgres: Option<PgServer>,
    /// The probe's process selector, used if the stop action names no processes.
    probed: Option<ProcessSelector>,
    /// The components that other groups may run on this host.
    others: Vec<(ComponentKey, ComponentHostResources)>,
}

impl ComponentKillTarget {
    /// Returns `None` if neither the stop action nor the probe names anything to kill.
    pub fn for_component(
        stop: Option<&Action>,
        probe: Option<&ComponentProbe>,
        others: Vec<(ComponentKey, ComponentHostResources)>,
    ) -> Option<Self> {
        let (service, processes, postgres) = match stop {
            Some(Action::ServiceStop(stop)) => (Some(stop.clone()), None, None),
            Some(Action::ProcessStop(stop)) => (None, Some(without_grace(stop.clone())), None),
            Some(Action::PgStop(stop)) => (None, None, Some(stop.server.clone())),
            _ => (None, None, None),
        };
        let probed = match probe {
            Some(ComponentProbe::Process(selector)) if processes.is_none() && postgres.is_none() => {
                Some(selector.clone())
            }
            _ => None,
        };
        let is_any = service.is_some() || processes.is_some() || postgres.is_some() || probed.is_some();
        is_any.then_some(Self { service, processes, postgres, probed, others })
    }

    /// Kills the target and returns a description of what was killed.
    pub async fn kill(&self, context: &ActionContext) -> Result<String, Fault> {
        if let Some(server) = &self.postgres {
            return pg::kill(server, context).await;
        }
        if let Some(service) = &self.service {
            match kill_service(service, context).await {
                Ok(()) => return Ok(format!("killed {}", service.name)),
                Err(fault) if fault.code == btn::PROCESSES_UNTRACKED && self.probed.is_some() => {}
                Err(fault) => return Err(fault),
            }
        }
        let killed = match (&self.processes, &self.probed) {
            (Some(named), _) => kill_processes(named, context).await?,
            (None, Some(probed)) => {
                self.check_no_other_group_matches(probed).await?;
                kill_processes(&stop_for_selector(probed), context).await?
            }
            (None, None) => None,
        };
        Ok(killed.unwrap_or_else(|| "found nothing to kill".to_owned()))
    }

    /// Returns an error if the probe's process selector matches a process that belongs to another group.
    async fn check_no_other_group_matches(&self, probed: &ProcessSelector) -> Result<(), Fault> {
        let matched = find_matching(probed).await?;
        for ((group, component), footprint) in &self.others {
            let mut other_processes = Vec::new();
            for selector in footprint.selectors() {
                // If another group's process selector cannot be evaluated, treat it as matching no process.
                other_processes.extend(find_matching(selector).await.unwrap_or_default());
            }
            let belongs_to_other = |process: &&ProcessInfo| {
                let is_found = other_processes
                    .iter()
                    .any(|other| (other.pid, other.started_ticks) == (process.pid, process.started_ticks));
                is_found || processes::unit_of(process.pid).is_some_and(|unit| footprint.has_unit(&unit))
            };
            if let Some(process) = matched.iter().find(belongs_to_other) {
                let message =
                    format!("refusing to kill {process}: it belongs to component {component} of group {group}");
                let remedy = "Change the stop action of the component that is being stopped: use service.stop or \
                 process.stop, and name only its own unit or processes.";
                return Err(Fault::new(btn::PROCESS_NOT_TERMINATED, message, remedy));
            }
        }
        Ok(())
    }
}

fn stop_for_selector(selector: &ProcessSelector) -> process::ProcessStopParams {
    let ProcessSelector { program, arguments_contain, user } = selector.clone();
    process::ProcessStopParams {
        program,
        arguments_contain,
        user,
        watchdogs: Vec::new(),
        grace: TimeSpan(0),
        settle: TimeSpan(0),
    }
}

/// Removes the grace period, because the stop timeout has already expired.
fn without_grace(stop: process::ProcessStopParams) -> process::ProcessStopParams {
    process::ProcessStopParams { grace: TimeSpan(0), settle: TimeSpan(0), ..stop }
}

async fn kill_service(service: &service::ServiceStopParams, context: &ActionContext) -> Result<(), Fault> {
    if let Some(simulator) = &context.host().simulator {
        return simulator.kill(&service.name).await;
    }
    context.policy().check_service(&service.name)?;
    services::manager(&service.manager, context).await?.kill(&service.name, context).await
}

/// Kills the matching processes. Returns `None` if no process matched.
async fn kill_processes(
    processes: &process::ProcessStopParams,
    context: &ActionContext,
) -> Result<Option<String>, Fault> {
    let needs = policy_requirements(&Action::ProcessStop(processes.clone()));
    context.policy().check_with_timeout(needs, POLICY_CHECK_TIMEOUT).await?;
    let ended = action::process::stop(processes, context.policy(), context.deadline(), &|_: String| {}).await?;
    Ok((ended != StoppedProcesses::default()).then(|| ended.summary()))
}

#[cfg(test)]
mod tests;
