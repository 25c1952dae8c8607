//! `wait.tcp`, `wait.http` and `wait.until`: read-only actions that poll until a condition is met. They report progress
//! whenever the result of a poll changes. On timeout, the error includes the last result.

use std::time::Duration;

use async_trait::async_trait;
use baton_model::{
    action::wait::{ReadinessProbe, TcpProbe, WaitHttpParams, WaitTcpParams, WaitUntilParams},
    outcome::{DryRunObservation, Fault},
    time::TimeSpan,
};
use serde_json::Value;

use super::{
    ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction,
    exec::check::{CheckCommandOutcome, ExecCheckAction},
};

pub mod http;
pub mod log;
mod pause;
pub mod probe;
mod response;

use probe::ProbeOutcome;
use response::HttpResponseCheck;

/// Minimum poll interval, even if the runbook sets a shorter one.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);

impl BindAction for WaitTcpParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        let target = TcpProbe { host: self.host.clone(), port: self.port };
        let wait_for = if self.closed { ExpectedProbeResult::Closed } else { ExpectedProbeResult::Success };
        Ok(Box::new(WaitAction {
            condition: WaitCondition::Probe(ReadinessProbe::Tcp(target), wait_for),
            every: self.every,
        }))
    }
}

impl BindAction for WaitHttpParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        let probe = self.probe();
        http::check(&probe)?;
        let condition = if self.headers.is_empty() && self.expect.is_none() {
            WaitCondition::Probe(ReadinessProbe::Http(probe), ExpectedProbeResult::Success)
        } else {
            WaitCondition::Response(Box::new(HttpResponseCheck::new(self)?))
        };
        Ok(Box::new(WaitAction { condition, every: self.every }))
    }
}

impl BindAction for WaitUntilParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        let program = ExecCheckAction::new("wait.until", self.check())?;
        Ok(Box::new(WaitAction { condition: WaitCondition::Program(Box::new(program)), every: self.every }))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedProbeResult {
    Success,
    /// The port refuses connections. A timeout does not count, because the service may still be running.
    Closed,
}

enum WaitCondition {
    Probe(ReadinessProbe, ExpectedProbeResult),
    Program(Box<ExecCheckAction>),
    Response(Box<HttpResponseCheck>),
}

impl WaitCondition {
    fn description(&self) -> String {
        match self {
            WaitCondition::Probe(probe, _) => probe::describe_probe(probe),
            WaitCondition::Program(program) => program.describe(),
            WaitCondition::Response(check) => check.request.url.clone(),
        }
    }

    /// Checks the condition once. If it is met, returns a description and data for later steps. Otherwise returns a
    /// description of the result as the error.
    async fn check(&self, context: &ActionContext) -> Result<(String, Value), String> {
        match self {
            WaitCondition::Probe(probe, wait_for) => match (wait_for, probe::run_probe(probe, context).await) {
                (ExpectedProbeResult::Success, ProbeOutcome::Passed(detail))
                | (ExpectedProbeResult::Closed, ProbeOutcome::Refused(detail)) => Ok((detail, Value::Null)),
                (
                    _,
                    ProbeOutcome::Passed(detail)
                    | ProbeOutcome::Refused(detail)
                    | ProbeOutcome::NotYet(detail)
                    | ProbeOutcome::NotRun(detail),
                ) => Err(detail),
            },
            WaitCondition::Response(check) => check.run_once(context).await.map(|detail| (detail, Value::Null)),
            WaitCondition::Program(program) => match program.run_once(context).await {
                CheckCommandOutcome::Expected { description: detail, data } => Ok((detail, data)),
                CheckCommandOutcome::Unexpected(detail) => Err(detail),
                CheckCommandOutcome::NotRun(fault) => Err(fault.to_string()),
            },
        }
    }
}

struct WaitAction {
    condition: WaitCondition,
    every: TimeSpan,
}

#[async_trait]
impl HostAction for WaitAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(match self.condition.check(context).await {
            Ok((detail, _)) => DryRunObservation::InPlace { note: detail },
            Err(detail) => DryRunObservation::Differs { change: format!("wait: {detail}") },
        })
    }

    fn program_path(&self) -> Option<&str> {
        match &self.condition {
            WaitCondition::Program(program) => program.program_path(),
            WaitCondition::Probe(..) | WaitCondition::Response(_) => None,
        }
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let started = tokio::time::Instant::now();
        let mut last = String::new();
        loop {
            let detail = match self.condition.check(context).await {
                Ok((summary, data)) => return Ok(ActionSuccess::unchanged(summary, data)),
                Err(detail) => detail,
            };
            // Keep the previous result if the deadline interrupted this check, because an interrupted check is less
            // informative.
            if last.is_empty() || !context.is_cancelled() {
                if detail != last {
                    context.progress(&detail, None);
                }
                last = detail;
            }
            if !context.sleep(self.every.to_std().max(POLL_INTERVAL_MIN)).await {
                break;
            }
        }
        let waited = TimeSpan(started.elapsed().as_millis() as u64);
        Err(ActionFailure::Failed(Fault::new(
            btn::WAIT_TIMED_OUT,
            format!("timed out after {waited} waiting for {}; last result: {last}.", self.condition.description()),
            "Find out why the condition is not met and retry the step, or increase the step's timeout.",
        )))
    }
}

#[cfg(test)]
mod tests;
