//! Kills a component that did not stop within its stop timeout: either a whole service or individual processes.
//!
//! This module kills only what the host's policy allows, and nothing that another group may run on this host.
//! `SharedHostState::is_stop_overdue` decides when to kill.
//!
//! The systemd unit or processes to kill are taken from the component's stop action. If the stop action names none, the
//! health probe's process selector is used. That is a last resort, because the selector may also match other instances
//! of the same program.

use std::time::Duration;

use baton_agent_mysql as mysql;
use baton_agent_postgresql::pg;
use baton_model::{
    action::{
        Action,
        mysql::MySqlServer,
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
        self, ActionContext,
        process::{StoppedProcesses, find_matching},
    },
    assignments::ComponentHostResources,
    host_state::ComponentKey,
    policy::policy_requirements,
    system::{
        processes::{self, ProcessInfo},
        services,
    },
};

/// Timeout for the policy check. If a program is on an unresponsive network share, its path is used unresolved.
const POLICY_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// What a component's stop action names.
enum NamedKillTarget {
    Service(service::ServiceStopParams),
    Processes(process::ProcessStopParams),
    Postgres(PgServer),
    MySql(MySqlServer),
}

/// The service or processes to kill for a component.
pub(super) struct ComponentKillTarget {
    named: Option<NamedKillTarget>,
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
        let named = match stop {
            Some(Action::ServiceStop(stop)) => Some(NamedKillTarget::Service(stop.clone())),
            Some(Action::ProcessStop(stop)) => Some(NamedKillTarget::Processes(without_grace(stop.clone()))),
            Some(Action::PgStop(stop)) => Some(NamedKillTarget::Postgres(stop.server.clone())),
            Some(Action::MySqlStop(stop)) => Some(NamedKillTarget::MySql(stop.server.clone())),
            _ => None,
        };
        let probed = match (probe, &named) {
            (Some(ComponentProbe::Process(selector)), None | Some(NamedKillTarget::Service(_))) => {
                Some(selector.clone())
            }
            _ => None,
        };
        (named.is_some() || probed.is_some()).then_some(Self { named, probed, others })
    }

    /// Whether the component's state is known only from a login, so that a server which hangs is never seen running.
    pub fn needs_login(&self) -> bool {
        matches!(self.named, Some(NamedKillTarget::MySql(_)))
    }

    /// Kills the target and returns a description of what was killed.
    pub async fn kill(&self, context: &ActionContext) -> Result<String, Fault> {
        let killed = match &self.named {
            Some(NamedKillTarget::Postgres(server)) => return pg::kill(server, context).await,
            Some(NamedKillTarget::MySql(server)) => return mysql::kill(server, context).await,
            Some(NamedKillTarget::Processes(named)) => kill_processes(named, context).await?,
            Some(NamedKillTarget::Service(service)) => match kill_service(service, context).await {
                Ok(()) => return Ok(format!("killed {}", service.name)),
                Err(fault) if fault.code == btn::PROCESSES_UNTRACKED && self.probed.is_some() => {
                    self.kill_probed(context).await?
                }
                Err(fault) => return Err(fault),
            },
            None => self.kill_probed(context).await?,
        };
        Ok(killed.unwrap_or_else(|| "found nothing to kill".to_owned()))
    }

    async fn kill_probed(&self, context: &ActionContext) -> Result<Option<String>, Fault> {
        let Some(probed) = &self.probed else { return Ok(None) };
        self.check_no_other_group_matches(probed).await?;
        kill_processes(&stop_for_selector(probed), context).await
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
