//! Simulated actions, which the agent's executor runs in place of the real ones. They change the [`SimulatedHosts`].
//!
//! Each action can fail, hang or have an unknown outcome. For some actions, the agent can check afterwards whether they
//! took effect.
//!
//! The actions follow the contract of [`HostAction`]. Cancelling an action also stops what it started, and an action
//! that reports a definite failure had no effect. A simulated action is idempotent exactly when the real one is,
//! because the executor relies on that.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use baton_agent::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction},
    fencing::watchdog::SimulatedWatchdog,
    probe::ProbeResult,
    runner::ActionFactory,
    system::HostSimulator,
};
use baton_model::{
    action::Action,
    group::ComponentProbe,
    outcome::{DryRunObservation, Fault},
    time::TimeSpan,
};

use crate::{
    incarnation::SimulatedProcessInstance,
    simulated_hosts::{HostJobHandle, HostOperation, SimulatedHosts, SimulatedJobOutcome},
    simulator::TICK_MS,
};

/// The timeout for checking a service's state. The check waits if the service is starting or stopping.
const OBSERVE_TIMEOUT: Duration = Duration::from_secs(3);
/// How many milliseconds the simulated watchdog waits beyond the agent's requested timeout before it resets the host. A
/// real device has such a delay too. It gives the agent time to kill services that do not stop.
const WATCHDOG_GRACE_MS: u64 = 2_000;

/// A handle through which one simulated agent process reads and changes its simulated host.
#[derive(Clone)]
pub struct AgentHandleToSimulatedHost {
    pub hosts: SimulatedHosts,
    pub host: String,
    pub process: Arc<SimulatedProcessInstance>,
}

enum SimulatedActionKind {
    Change { work: HostOperation, observable: bool, repeatable: bool, blind: bool },
    Check { service: String, runs: bool },
    Pause(Duration),
}

struct SimulatedAction {
    access: AgentHandleToSimulatedHost,
    kind: SimulatedActionKind,
}

impl AgentHandleToSimulatedHost {
    pub fn bind(&self) -> ActionFactory {
        let access = self.clone();
        Arc::new(move |action| {
            let kind = action_kind(action)?;
            Ok(Box::new(SimulatedAction { access: access.clone(), kind }) as Box<dyn HostAction>)
        })
    }
}

fn action_kind(action: &Action) -> Result<SimulatedActionKind, Fault> {
    let service = |work| SimulatedActionKind::Change { work, observable: true, repeatable: true, blind: true };
    Ok(match action {
        Action::ServiceStart(start) => service(HostOperation::Start(start.name.clone())),
        Action::ServiceStop(stop) => service(HostOperation::Stop(stop.name.clone())),
        Action::ServiceRunning(running) => SimulatedActionKind::Check { service: running.name.clone(), runs: true },
        Action::ServiceStopped(stopped) => SimulatedActionKind::Check { service: stopped.name.clone(), runs: false },
        Action::WaitPause(pause) => SimulatedActionKind::Pause(pause.lasts.to_std()),
        Action::SqlExec(exec) => {
            let key = exec.statements.first().and_then(|statement| statement.params.first());
            let key = key.and_then(|key| key.as_str()).unwrap_or_default().to_owned();
            let observable = exec.unless.is_some();
            SimulatedActionKind::Change {
                work: HostOperation::Insert(key),
                observable,
                repeatable: observable || exec.repeatable,
                blind: exec.repeatable,
            }
        }
        Action::ExecRun(run) => {
            let key = run.argv.get(1).cloned().unwrap_or_default();
            let observable = run.creates.is_some() || run.unless.is_some();
            SimulatedActionKind::Change {
                work: HostOperation::Once(key),
                observable,
                repeatable: observable || run.repeatable,
                blind: run.repeatable,
            }
        }
        other => return Err(fault(format!("action {} is not supported by the simulation", other.name()))),
    })
}

fn fault(message: String) -> Fault {
    Fault::new("BTN-0498", message, "")
}

impl SimulatedAction {
    fn runs(&self, service: &str) -> bool {
        self.access.hosts.runs(&self.access.host, service)
    }

    async fn wait_until_stable(&self, service: &str) -> bool {
        let deadline = tokio::time::Instant::now() + OBSERVE_TIMEOUT;
        while self.access.hosts.is_changing(&self.access.host, service) {
            if tokio::time::Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
        }
        true
    }

    async fn is_in_desired_state(&self, work: &HostOperation) -> Option<bool> {
        let host = &self.access.host;
        Some(match work {
            HostOperation::Start(service) if self.wait_until_stable(service).await => self.runs(service),
            HostOperation::Stop(service) if self.wait_until_stable(service).await => !self.runs(service),
            HostOperation::Start(_) | HostOperation::Stop(_) => return None,
            HostOperation::Insert(key) | HostOperation::Once(key) => self.access.hosts.is_marked(host, key),
        })
    }
}

/// Cancels a running job on a simulated host when this guard is dropped.
struct RunningJobGuard<'a> {
    access: &'a AgentHandleToSimulatedHost,
    waiting: HostJobHandle,
}

impl Drop for RunningJobGuard<'_> {
    fn drop(&mut self) {
        // Cancel the job only if the simulated agent process is alive. A crashed process cannot clean up its jobs.
        if !self.access.process.is_dead() {
            self.access.hosts.cancel_job(&self.access.host, self.waiting.id);
        }
    }
}

#[async_trait]
impl HostAction for SimulatedAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let SimulatedActionKind::Change { work, observable, .. } = &self.kind else {
            return Ok(DryRunObservation::CannotTell { why: "the action is only a check".to_owned() });
        };
        let AgentHandleToSimulatedHost { hosts, host, process: life } = &self.access;
        if let Some(task) = context.task() {
            hosts.kill_orphans(host, task, life);
        }
        let mut rng = hosts.rng(&["observe", host, &format!("{work:?}")]);
        tokio::time::sleep(Duration::from_millis(TICK_MS * rng.up_to(3))).await;
        if !observable {
            return Ok(DryRunObservation::CannotTell { why: "the effect cannot be observed".to_owned() });
        }
        if !hosts.are_faults_disabled() && context.task().is_some() {
            match rng.up_to(99) {
                0..=1 => return Ok(DryRunObservation::CannotTell { why: "the host did not respond".to_owned() }),
                2 => return Err(fault("the host could not be queried".to_owned())),
                _ => {}
            }
        }
        Ok(match self.is_in_desired_state(work).await {
            Some(true) => DryRunObservation::InPlace { note: format!("{work:?}") },
            Some(false) => DryRunObservation::Differs { change: format!("{work:?}") },
            None => DryRunObservation::CannotTell { why: "the service is starting or stopping".to_owned() },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let AgentHandleToSimulatedHost { hosts, host, process: life } = &self.access;
        match &self.kind {
            SimulatedActionKind::Pause(duration) => {
                tokio::time::sleep(*duration).await;
                Ok(ActionSuccess::new("paused".to_owned()))
            }
            SimulatedActionKind::Check { service, runs } => loop {
                if self.runs(service) == *runs {
                    return Ok(ActionSuccess::new(format!("{service} is in the expected state")));
                }
                tokio::select! {
                    () = context.cancelled() => return Err(fault(format!("{service} is not in the expected state")).into()),
                    () = tokio::time::sleep(Duration::from_millis(10 * TICK_MS)) => {}
                }
            },
            SimulatedActionKind::Change { work, .. } => {
                let guard = RunningJobGuard {
                    access: &self.access,
                    waiting: hosts.start_job(host, work.clone(), context.task().cloned(), life),
                };
                let outcome = tokio::select! {
                    biased;
                    outcome = guard.waiting.wait() => outcome,
                    () = context.cancelled() => SimulatedJobOutcome::Unclear,
                };
                match outcome {
                    SimulatedJobOutcome::Done => Ok(ActionSuccess::new(format!("{work:?}"))),
                    SimulatedJobOutcome::Failed => Err(fault(format!("{work:?} failed")).into()),
                    SimulatedJobOutcome::Unclear => {
                        Err(ActionFailure::UnknownOutcome(fault(format!("the outcome of {work:?} is unknown"))))
                    }
                }
            }
        }
    }

    fn repeatable(&self) -> bool {
        matches!(self.kind, SimulatedActionKind::Change { repeatable: true, .. } | SimulatedActionKind::Check { .. })
    }

    fn repeatable_without_check(&self) -> bool {
        matches!(self.kind, SimulatedActionKind::Change { blind: true, .. } | SimulatedActionKind::Check { .. })
    }
}

#[async_trait]
impl HostSimulator for AgentHandleToSimulatedHost {
    async fn answer(&self, probe: &ComponentProbe) -> ProbeResult {
        let mut rng = self.hosts.rng(&["probe", &self.host]);
        tokio::time::sleep(Duration::from_millis(TICK_MS * rng.up_to(2))).await;
        match probe {
            ComponentProbe::Service(service) if self.hosts.runs(&self.host, &service.name) => {
                ProbeResult::Healthy("the service is running".to_owned())
            }
            ComponentProbe::Service(_) => ProbeResult::Unhealthy("the service is not running".to_owned()),
            _ => ProbeResult::Unknown("the simulation supports only service probes".to_owned()),
        }
    }

    async fn kill(&self, service: &str) -> Result<(), Fault> {
        let mut rng = self.hosts.rng(&["kill", &self.host]);
        tokio::time::sleep(Duration::from_millis(TICK_MS * rng.up_to(5))).await;
        if !self.process.is_dead() {
            self.hosts.kill(&self.host, service);
        }
        Ok(())
    }
}

/// The agent's handle to the host's watchdog.
impl SimulatedWatchdog for AgentHandleToSimulatedHost {
    fn feed(&mut self, within: TimeSpan) {
        if !self.process.is_dead() {
            self.hosts.set_watchdog(&self.host, Some((within.0 + WATCHDOG_GRACE_MS) / TICK_MS));
        }
    }

    fn close(&mut self) {
        if !self.process.is_dead() {
            self.hosts.set_watchdog(&self.host, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::trace::SimulationTrace;

    /// Returns the flags that the agent's executor reads to decide whether it may repeat an action.
    fn repeat_rules(perform: &dyn HostAction) -> [bool; 2] {
        [perform.repeatable(), perform.repeatable_without_check()]
    }

    #[test]
    fn simulated_actions_have_same_idempotency_as_real_actions() {
        let hosts = SimulatedHosts::new(1, &["e1"], SimulationTrace::default());
        let simulated =
            AgentHandleToSimulatedHost { hosts, host: "e1".to_owned(), process: SimulatedProcessInstance::start("e1") }
                .bind();
        let connection = json!({ "host": "e1", "database": "ledger", "user": "baton" });
        let statements = json!([{ "sql": "insert", "params": ["key"] }]);
        let unless = json!({ "sql": "is it there?" });
        let argv = json!(["/sim/once", "key"]);
        let all: [(&str, Value); 12] = [
            ("service.start", json!({ "name": "app" })),
            ("service.stop", json!({ "name": "app" })),
            ("service.running", json!({ "name": "app" })),
            ("service.stopped", json!({ "name": "app" })),
            ("sql.exec", json!({ "connection": connection, "statements": statements })),
            ("sql.exec", json!({ "connection": connection, "statements": statements, "repeatable": true })),
            ("sql.exec", json!({ "connection": connection, "statements": statements, "unless": unless })),
            ("exec.run", json!({ "argv": argv })),
            ("exec.run", json!({ "argv": argv, "repeatable": true })),
            ("exec.run", json!({ "argv": argv, "creates": "/sim/3" })),
            ("exec.run", json!({ "argv": argv, "unless": { "argv": ["/sim/there"] } })),
            ("exec.run", json!({ "argv": argv, "creates": "/sim/3", "repeatable": true })),
        ];
        for (name, params) in all {
            let action = Action::parse(name, &params).unwrap_or_else(|error| panic!("{name}: {error}"));
            let real = baton_agent::bind(&action).unwrap_or_else(|fault| panic!("{name}: {fault}"));
            let simulated_action = simulated(&action).unwrap_or_else(|fault| panic!("{name}: {fault}"));
            assert_eq!(repeat_rules(simulated_action.as_ref()), repeat_rules(real.as_ref()), "{name} {params}");
        }
    }
}
