//! Records each component stop that the fencing supervisor initiates, called an intervention. A stop is first recorded
//! as pending, and later with its result.
//!
//! The task executor writes these records to the agent's journal. The supervisor waits only briefly for that write, so
//! that a slow disk does not delay a stop.

use std::{sync::Arc, time::Duration};

use baton_model::{
    ids::HostName,
    outcome::Fault,
    time::{Moment, TimeSpan},
};
use baton_platform::clock::Clock;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::{
    executor::ExecutorRequest,
    host_state::{ComponentKey, ComponentStopReason, RequiredComponentStop},
    interventions::NewComponentStopRecord,
    ledger::PendingComponentStop,
    system::event_log,
};

/// How long to wait for the journal write before stopping a component. There is no wait after lease expiry.
const JOURNAL_WRITE_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between repeated reports of a failed stop.
const FAILURE_REPORT_INTERVAL: TimeSpan = TimeSpan::from_secs(60);

pub(super) struct ComponentStopRecorder {
    pub key: ComponentKey,
    pub host: HostName,
    pub clock: Arc<dyn Clock>,
    /// The queue of events for the executor to journal. If a hung disk fills the queue, further events appear only in
    /// the agent's log.
    pub journal: mpsc::Sender<ExecutorRequest>,
    /// The stop that is in progress, if any.
    pub open: Option<ComponentStopInProgress>,
}

pub(super) struct ComponentStopInProgress {
    reason: String,
    failed_ms: Option<u64>,
}

impl ComponentStopRecorder {
    /// Records that the component is about to be stopped.
    pub async fn record_stop_started(&mut self, stopping: &RequiredComponentStop) {
        let Some(written) = self.begin(stopping) else { return };
        // Wait briefly for the journal write, except after lease expiry, when the stop must not be delayed.
        if stopping.reason != ComponentStopReason::LeaseExpired {
            let _ = timeout(JOURNAL_WRITE_TIMEOUT, written).await;
        }
    }

    /// Records a precautionary stop: the component was stopped without having been seen running, and is now allowed to
    /// run again. Precautionary stops on a standby are not recorded.
    pub fn record_precautionary_stop(&mut self, stopping: &RequiredComponentStop, summary: &str) {
        if stopping.reason != ComponentStopReason::Standby {
            let _ = self.begin(stopping);
        }
        self.record_stopped(summary);
    }

    /// Starts a record of the stop, unless one is already open. The returned receiver completes once the record is
    /// journaled.
    fn begin(&mut self, stopping: &RequiredComponentStop) -> Option<oneshot::Receiver<()>> {
        if self.open.is_some() {
            return None;
        }
        let (group, component) = self.key.clone();
        let reason = match stopping.reason {
            ComponentStopReason::Standby => format!("it was running on {}, which is not primary", self.host),
            ComponentStopReason::Yielding => format!("{} is giving up the primary role", self.host),
            ComponentStopReason::AgentShutdown => {
                "the agent is shutting down and could not fence it afterwards".to_owned()
            }
            ComponentStopReason::Unconfirmed => {
                "neither a coordinator nor the synchronous standbys confirmed the role".to_owned()
            }
            ComponentStopReason::GateBypassed => "a client wrote while the primary was closed".to_owned(),
            ComponentStopReason::LeaseExpired => format!("the lease of {group} expired in epoch {}", stopping.epoch),
        };
        tracing::warn!(%group, %component, reason, "stopping component");
        let pending_intervention = PendingComponentStop { at: self.now(), what: format!("stop {component}: {reason}") };
        self.open = Some(ComponentStopInProgress { reason, failed_ms: None });
        let (done, written) = oneshot::channel();
        let request = ExecutorRequest::PendingIntervention { group, component, pending_intervention, done };
        self.send(request);
        Some(written)
    }

    /// Records that the component has stopped.
    pub fn record_stopped(&mut self, summary: &str) {
        let Some(open) = self.open.take() else { return };
        let message = format!("stopped {}: {} ({summary})", self.key.1, open.reason);
        tracing::warn!(group = %self.key.0, "{message}");
        self.send_result(message, false, true);
    }

    /// Records that the stop was abandoned, because the component may run here again.
    pub fn record_abandoned(&mut self) {
        if let Some(open) = self.open.take() {
            let message = format!("abandoned the stop of {}, which may run again: {}", self.key.1, open.reason);
            tracing::info!(group = %self.key.0, "{message}");
            self.send_result(message, false, true);
        }
    }

    /// Records a failed stop, immediately at first and then periodically.
    pub fn record_failure(&mut self, fault: &Fault) {
        let now_ms = self.clock.boot_ms();
        let component = &self.key.1;
        let Some(open) = &mut self.open else { return };
        if open.failed_ms.is_some_and(|failed_ms| now_ms.saturating_sub(failed_ms) < FAILURE_REPORT_INTERVAL.0) {
            return;
        }
        open.failed_ms = Some(now_ms);
        let message = format!("could not stop {component}: {}; {fault}", open.reason);
        tracing::error!(group = %self.key.0, "{message}");
        self.send_result(message, true, false);
    }

    fn send_result(&self, message: String, failed: bool, ends: bool) {
        let (group, component) = self.key.clone();
        let result = NewComponentStopRecord {
            group,
            component,
            at: self.now(),
            description: message,
            failed,
            completes_pending: ends,
        };
        self.send(ExecutorRequest::InterventionResult(result));
    }

    fn send(&self, request: ExecutorRequest) {
        if let Some(event) = super::events::of_stop_record(&request) {
            event_log::report(event);
        }
        if self.journal.try_send(request).is_err() {
            tracing::error!(group = %self.key.0, component = %self.key.1, "intervention not journaled: the journal queue is full or closed");
        }
    }

    fn now(&self) -> Moment {
        Moment(self.clock.now_unix_ms())
    }
}

/// Closes the record of any unfinished stop when the component is no longer supervised or its definition has changed.
impl Drop for ComponentStopRecorder {
    fn drop(&mut self) {
        if let Some(open) = self.open.take()
            && !self.journal.is_closed()
        {
            let message =
                format!("abandoned the stop of {}, which was removed or reconfigured: {}", self.key.1, open.reason);
            tracing::info!(group = %self.key.0, "{message}");
            self.send_result(message, false, true);
        }
    }
}
