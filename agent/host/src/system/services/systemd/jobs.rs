//! Submits systemd start, stop, restart and reload jobs and waits for their results.
//!
//! A finished job does not prove that the service is running, so the unit's state is checked too. If the service exited
//! immediately or was never started, the error gives the reason.

use std::time::Duration;

use baton_model::outcome::Fault;
use futures::StreamExt;

use super::{
    SystemdManager,
    bus::{UnitProxy, bus_failure, call_systemd},
    unit_name,
};
use crate::{
    action::{ActionContext, ActionFailure},
    system::services::{ManagedServiceState, ServiceStartOutcome},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SystemdJobKind {
    Start,
    Stop,
    Restart,
    Reload,
}

impl SystemdJobKind {
    fn verb(self) -> &'static str {
        match self {
            SystemdJobKind::Start => "start",
            SystemdJobKind::Stop => "stop",
            SystemdJobKind::Restart => "restart",
            SystemdJobKind::Reload => "reload",
        }
    }

    fn code(self) -> &'static str {
        match self {
            SystemdJobKind::Start | SystemdJobKind::Restart => btn::SERVICE_NOT_STARTED,
            SystemdJobKind::Stop => btn::SERVICE_NOT_STOPPED,
            SystemdJobKind::Reload => btn::RELOAD_FAILED,
        }
    }
}

impl SystemdManager {
    /// Submits a job and waits for it to finish. Waits for systemd's signal and also polls, in case the signal was
    /// missed.
    pub(super) async fn run_job(
        &self,
        name: &str,
        job: SystemdJobKind,
        context: &ActionContext,
    ) -> Result<(), ActionFailure> {
        let operation = format!("{} {name}", job.verb());
        let unit = self.unit(name).await?;
        if matches!(job, SystemdJobKind::Start | SystemdJobKind::Restart) {
            self.wait_for_permit(&unit, name, context).await?;
        }
        self.subscribe().await?;
        let mut removed = call_systemd("subscribe", self.manager.receive_job_removed()).await?;
        if job != SystemdJobKind::Stop {
            // Keep the unit loaded. Otherwise systemd would unload a unit that failed to start, and the reason would be
            // lost.
            let _ = call_systemd("keep the unit loaded", unit.hold()).await;
        }
        let full = unit_name(name);
        let tried_before = call_systemd(&operation, unit.inactive_exit_timestamp_monotonic()).await?;
        let job_path = match job {
            SystemdJobKind::Start => call_systemd(&operation, self.manager.start_unit(&full, "replace")).await?,
            SystemdJobKind::Stop => call_systemd(&operation, self.manager.stop_unit(&full, "replace")).await?,
            SystemdJobKind::Restart => call_systemd(&operation, self.manager.restart_unit(&full, "replace")).await?,
            // A reload must not replace a pending stop.
            SystemdJobKind::Reload => call_systemd(&operation, self.manager.reload_unit(&full, "fail")).await?,
        };
        let mut poll = tokio::time::interval(Duration::from_secs(1));
        poll.tick().await;
        let result = loop {
            tokio::select! {
                signal = removed.next() => match signal {
                    Some(signal) => {
                        let removed_job = signal.args().map_err(|error| bus_failure(&operation, &error.to_string()))?;
                        if removed_job.job == job_path {
                            break removed_job.result.clone();
                        }
                    }
                    None => return Err(ActionFailure::UnknownOutcome(bus_failure(&operation, "the bus closed the connection"))),
                },
                // A unit stays active after a failed reload, so only the signal has that job's result.
                _ = poll.tick(), if job != SystemdJobKind::Reload => {
                    let (id, current) = call_systemd(&operation, unit.job()).await.map_err(ActionFailure::UnknownOutcome)?;
                    if id == 0 || current != job_path {
                        // The job has ended, but its completion signal was not received. The caller finds out whether
                        // it succeeded from the unit's state.
                        break "done".to_owned();
                    }
                }
                () = context.cancelled() => {
                    return Err(ActionFailure::UnknownOutcome(Fault::new(
                        job.code(),
                        format!("the task timed out while waiting for systemd to {operation}."),
                        "Increase the step's timeout, or run \"systemctl status\" on the host.",
                    )));
                }
            }
        };
        if result == "done" || result == "skipped" {
            return Ok(());
        }
        if result == "assert" {
            return Err(ActionFailure::Failed(self.failed_assertion_error(&unit, name).await));
        }
        let (state, _) = self.evaluate_state(name, context, 0).await?;
        let last_result = self.last_result(&unit, name).await?;
        // Detect whether systemd attempted the start at all. After a unit hits its start rate limit, systemd skips the
        // start, and the reported result still describes the previous attempt.
        let is_untried = call_systemd(&operation, unit.inactive_exit_timestamp_monotonic()).await? == tried_before;
        let limit = last_result.as_deref() == Some("start-limit-hit")
            || (job == SystemdJobKind::Start && result == "failed" && is_untried);
        let last_result = last_result.map(|last_result| format!(", {last_result}")).unwrap_or_default();
        let remedy = if limit {
            format!(
                "The unit hit systemd's start rate limit. Fix the cause of its exits, run \"systemctl \
                 reset-failed {full}\" on the host, then retry the step."
            )
        } else {
            format!("Run \"systemctl status {full}\" on the host, fix the cause, then retry the step.")
        };
        let message = format!("systemd could not {operation}: {result}{last_result}; the unit is {}.", state.text());
        Err(ActionFailure::Failed(Fault::new(job.code(), message, remedy)))
    }

    /// Returns the result of the service's last run, unless it was a success.
    pub(super) async fn last_result(&self, unit: &UnitProxy<'static>, name: &str) -> Result<Option<String>, Fault> {
        if !unit_name(name).ends_with(".service") {
            return Ok(None);
        }
        let result =
            call_systemd(&format!("report the last result of {name}"), self.service(unit, name).await?.result())
                .await?;
        Ok(Some(result).filter(|result| result != "success"))
    }

    /// Verifies that a unit is running after systemd has finished its start job. A unit that is down at this point will
    /// not come up later, so there is no need to wait.
    pub(super) async fn verify_start(
        &self,
        name: &str,
        context: &ActionContext,
    ) -> Result<ServiceStartOutcome, ActionFailure> {
        let unit = self.unit(name).await?;
        let operation = format!("report the start result of {name}");
        let (state, _) = self.evaluate_state(name, context, 0).await?;
        let ManagedServiceState::Stopped(observed) = state else { return Ok(ServiceStartOutcome::Started) };
        let full = unit_name(name);
        let is_tested = call_systemd(&operation, unit.condition_timestamp_monotonic()).await? > 0;
        if is_tested && !call_systemd(&operation, unit.condition_result()).await? {
            let message = format!("systemd did not start {name}: a start condition of the unit was not met.");
            let remedy = format!("Run \"systemctl status {full}\" on the host to see which condition failed.");
            return Err(ActionFailure::Failed(Fault::new(btn::SERVICE_NOT_STARTED, message, remedy)));
        }
        let last_result = self.last_result(&unit, name).await?;
        if last_result.is_none() && full.ends_with(".service") {
            let service = self.service(&unit, name).await?;
            if call_systemd(&operation, service.kind()).await? == "oneshot" {
                return Ok(ServiceStartOutcome::Completed(format!(
                    "its commands completed successfully, and it is {observed}"
                )));
            }
        }
        let message = format!("service {name} exited immediately after starting: {observed}.");
        let remedy = format!("Run \"journalctl -u {full}\" on the host, fix the cause, then retry the step.");
        Err(ActionFailure::Failed(Fault::new(btn::SERVICE_NOT_STARTED, message, remedy)))
    }
}
