//! Tracks fence requests until the hosts' acknowledgements are committed to the Raft log. A fence request tells a host
//! to cancel tasks that have an older fencing token.
//!
//! The replicated state lists a request as pending until its acknowledgement is applied, which takes a while. Without
//! this tracking, every dispatch pass would resend the request to thousands of hosts, and each response would add
//! another log entry.

use std::collections::{HashMap, HashSet};

use baton_engine::due::PendingFenceRequest;
use baton_model::ids::HostName;

use crate::agents::sessions::SessionId;

/// The fence requests in flight during one leader term.
#[derive(Default)]
pub struct FenceRequestTracker {
    /// Keyed by the request id of the fence message.
    pending: HashMap<u64, SentFenceRequest>,
}

struct SentFenceRequest {
    session: SessionId,
    fence: PendingFenceRequest,
    /// Whether the host has confirmed that it persisted the fencing token. If true, that confirmation is being
    /// committed to the Raft log.
    acknowledged: bool,
}

impl FenceRequestTracker {
    /// Returns the fence requests in `due` that have not been sent to their host in its current session.
    pub fn unsent<'d>(
        &self,
        due: &'d [PendingFenceRequest],
        session_of: impl Fn(&HostName) -> Option<SessionId>,
    ) -> Vec<(SessionId, &'d PendingFenceRequest)> {
        let pending: HashSet<(SessionId, &PendingFenceRequest)> =
            self.pending.values().map(|pending| (pending.session, &pending.fence)).collect();
        let connected = due.iter().filter_map(|fence| Some((session_of(&fence.host)?, fence)));
        connected.filter(|fence| !pending.contains(fence)).collect()
    }

    pub fn record_sent(&mut self, request: u64, session: SessionId, fence: PendingFenceRequest) {
        self.pending.insert(request, SentFenceRequest { session, fence, acknowledged: false });
    }

    /// Handles a host's response to a fence request, and returns the request that it acknowledges. Each request is
    /// returned at most once. The response must come from the same host and session, and `index` must not be older than
    /// the request's log index.
    pub fn acknowledge(
        &mut self,
        request: u64,
        host: &HostName,
        session: SessionId,
        index: u64,
    ) -> Option<PendingFenceRequest> {
        let pending = self.pending.get_mut(&request).filter(|pending| !pending.acknowledged)?;
        if pending.session != session || pending.fence.host != *host || index < pending.fence.index {
            self.pending.remove(&request);
            return None;
        }
        pending.acknowledged = true;
        Some(pending.fence.clone())
    }

    /// Forgets a fence request after the attempt to commit its acknowledgement has succeeded or failed. If the fence is
    /// still needed, the request is sent again.
    pub fn complete(&mut self, request: u64) {
        self.pending.remove(&request);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(host: &str, index: u64) -> PendingFenceRequest {
        PendingFenceRequest { run: "pom-1".parse().expect("a run"), host: host.parse().expect("a host"), index }
    }

    #[test]
    fn fencing_request_is_not_resent_while_its_result_awaits_commit() {
        let due = ["h1", "h2", "h3"].map(|host| fence(host, 7));
        let mut fences = FenceRequestTracker::default();
        let mut entries = 0;
        // Several dispatch passes run before anything is applied.
        for pass in 0..3_u64 {
            let missing: Vec<PendingFenceRequest> =
                fences.unsent(&due, |_| Some(1)).into_iter().map(|(_, fence)| fence.clone()).collect();
            for (at, fence) in missing.into_iter().enumerate() {
                let request = pass * 10 + at as u64;
                fences.record_sent(request, 1, fence.clone());
                entries += usize::from(fences.acknowledge(request, &fence.host, 1, 7).is_some());
                assert_eq!(fences.acknowledge(request, &fence.host, 1, 7), None, "a fence is acknowledged only once");
            }
        }
        assert_eq!(entries, 3);
        // Simulate a failed commit of one host's acknowledgement. Only that host's fence is sent again.
        fences.complete(0);
        assert_eq!(fences.unsent(&due, |_| Some(1)), [(1, &due[0])]);
    }

    #[test]
    fn fencing_request_is_resent_after_wrong_acknowledgement_or_reconnect() {
        let due = [fence("h1", 7)];
        let host = &due[0].host;
        let other: HostName = "h2".parse().expect("a host");
        for (from, session, index) in [(host, 1, 6), (host, 2, 7), (&other, 1, 7)] {
            let mut fences = FenceRequestTracker::default();
            fences.record_sent(1, 1, due[0].clone());
            assert_eq!(fences.acknowledge(1, from, session, index), None);
            assert_eq!(fences.unsent(&due, |_| Some(1)).len(), 1, "the fence is sent again");
        }
        let mut fences = FenceRequestTracker::default();
        fences.record_sent(1, 1, due[0].clone());
        assert!(fences.unsent(&due, |_| Some(1)).is_empty());
        assert_eq!(fences.unsent(&due, |_| Some(2)), [(2, &due[0])]);
        assert!(fences.unsent(&due, |_| None).is_empty());
    }
}
