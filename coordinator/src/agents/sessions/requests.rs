//! Sends requests to agents outside of runs: dry runs, status queries, and reads of files that tasks produced.
//!
//! The replicated state does not depend on these requests. Every caller gets a timely response or an error.

use std::{sync::Arc, time::Duration};

use baton_model::{
    ids::HostName,
    outcome::{DryRunObservation, Fault},
};
use baton_proto::v1::{Observe, Sample, to_agent::Message};
use baton_wire::length::check_to_agent;
use serde_json::Value;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::{AgentSessionRegistry, FilePart, MAX_QUEUED_FILE_PARTS, PendingRequests, SessionRegistryState};

/// An agent refuses queries beyond its own limit, which the groups of a site move can exceed on a shared host. This
/// limit per host leaves room for samples.
const CONCURRENT_DRY_RUNS_MAX: usize = 32;

impl AgentSessionRegistry {
    /// Asks a host what an action would change, without changing anything.
    pub async fn observe(
        &self,
        host: &HostName,
        action: &str,
        params: &Value,
        timeout: Duration,
    ) -> Result<DryRunObservation, Fault> {
        let (action, params, timeout_ms) = (action.to_owned(), params.to_string().into(), timeout.as_millis() as u64);
        let timeout_error = Fault::new(
            btn::HOST_TIMED_OUT,
            format!("host {host} did not respond to the dry run of {action} within {timeout:?}."),
            "Try again. If the problem persists, check the agent on the host.",
        );
        let message = |request| Message::Observe(Observe { request, action, params, timeout_ms });
        let new_slots = || Arc::new(Semaphore::new(CONCURRENT_DRY_RUNS_MAX));
        let slots = self.lock().dry_run_slots.entry(host.clone()).or_insert_with(new_slots).clone();
        let Ok(_slot) = tokio::time::timeout(timeout, slots.acquire()).await else { return Err(timeout_error) };
        self.send_request(host, |inner| &mut inner.observing, message, timeout).await.unwrap_or(Err(timeout_error))
    }

    pub fn complete_observation(&self, host: &HostName, request: u64, response: Result<DryRunObservation, Fault>) {
        self.complete_request(host, |inner| &mut inner.observing, request, response);
    }

    /// Asks a host for the result of a read-only action.
    pub async fn sample(
        &self,
        host: &HostName,
        action: &str,
        params: &Value,
        timeout: Duration,
    ) -> Result<Value, Fault> {
        let (action, params, timeout_ms) = (action.to_owned(), params.to_string().into(), timeout.as_millis() as u64);
        let timeout_error = Fault::new(
            btn::HOST_TIMED_OUT,
            format!("host {host} did not respond to the periodic query {action} within {timeout:?}."),
            "Check the agent on the host; it may be running an older version.",
        );
        let message = |request| Message::Sample(Sample { request, action, params, timeout_ms });
        self.send_request(host, |inner| &mut inner.sampling, message, timeout).await.unwrap_or(Err(timeout_error))
    }

    pub fn complete_sample(&self, host: &HostName, request: u64, response: Result<Value, Fault>) {
        self.complete_request(host, |inner| &mut inner.sampling, request, response);
    }

    /// Sends one request to an agent. Returns `None` if the host is connected but did not respond in time.
    async fn send_request<T>(
        &self,
        host: &HostName,
        pending: fn(&mut SessionRegistryState) -> &mut PendingRequests<T>,
        message: impl FnOnce(u64) -> Message,
        timeout: Duration,
    ) -> Option<Result<T, Fault>> {
        let Some(session) = self.session_of(host) else { return Some(Err(not_connected_error(host))) };
        let request = self.next_request();
        let message = message(request);
        if let Err(fault) = check_to_agent(&message) {
            return Some(Err(fault));
        }
        let (sender, receiver) = oneshot::channel();
        pending(&mut self.lock()).insert(request, (host.clone(), sender));
        let response = match self.send(host, session, message) {
            true => tokio::time::timeout(timeout + Duration::from_secs(1), receiver).await,
            // The message could not be sent. Drop the pending request, so that waiting for the response fails at once.
            false => {
                drop(pending(&mut self.lock()).remove(&request));
                Ok(receiver.await)
            }
        };
        pending(&mut self.lock()).remove(&request);
        // If the session has closed, no response can arrive.
        response.ok().map(|response| response.unwrap_or_else(|_| Err(not_connected_error(host))))
    }

    fn complete_request<T>(
        &self,
        host: &HostName,
        pending: fn(&mut SessionRegistryState) -> &mut PendingRequests<T>,
        request: u64,
        response: Result<T, Fault>,
    ) {
        let mut inner = self.lock();
        let pending = pending(&mut inner);
        if pending.get(&request).is_some_and(|(asked, _)| asked == host)
            && let Some((_, sender)) = pending.remove(&request)
        {
            let _ = sender.send(response);
        }
    }

    /// Requests a task's file from a host.
    pub fn read_file(
        &self,
        host: &HostName,
        task: baton_proto::v1::TaskId,
        name: &str,
    ) -> Result<mpsc::Receiver<FilePart>, Fault> {
        let session = self.session_of(host).ok_or_else(|| not_connected_error(host))?;
        let request = self.next_request();
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_FILE_PARTS);
        self.lock().reading.insert(request, (host.clone(), sender));
        let message = Message::ReadFile(baton_proto::v1::ReadFile { request, task: Some(task), name: name.to_owned() });
        if self.send(host, session, message) {
            return Ok(receiver);
        }
        self.lock().reading.remove(&request);
        Err(not_connected_error(host))
    }

    /// Forwards a chunk of a file to its reader. The transfer is dropped if the reader falls [`MAX_QUEUED_FILE_PARTS`]
    /// chunks behind, because a slow operator terminal must not block the session and its heartbeats.
    pub fn file_part(&self, host: &HostName, request: u64, part: FilePart) {
        let last = part.as_ref().map_or(true, |(_, last)| *last);
        let mut inner = self.lock();
        let Some((asked, sender)) = inner.reading.get(&request) else { return };
        if asked != host {
            return;
        }
        let queued = sender.try_send(part).is_ok();
        if last || !queued {
            inner.reading.remove(&request);
        }
    }
}

fn not_connected_error(host: &HostName) -> Fault {
    Fault::new(
        btn::HOST_UNREACHABLE,
        format!("{host} is not connected to the leader."),
        "Check that its agent is running with \"baton hosts\".",
    )
}

#[cfg(test)]
mod tests {
    use baton_proto::v1::Hello;

    use super::*;

    #[tokio::test]
    async fn agent_disconnect_during_request_returns_unreachable_error() {
        let (sessions, _events) = AgentSessionRegistry::new();
        let host: HostName = "h1".parse().expect("a name");
        let mut opened = sessions.open(&host, Hello::default());
        let asked = sessions.observe(&host, "exec.run", &Value::Null, Duration::from_secs(3_600));
        let disconnect = async {
            opened.messages.recv().await.expect("the request");
            sessions.close(&host, opened.id);
        };
        let (response, ()) = tokio::join!(asked, disconnect);
        assert_eq!(response.expect_err("the host disconnected").code, "BTN-0140");
    }
}
