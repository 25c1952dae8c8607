//! Decides whether the leader's request to run a task (a task order) is recent enough to act on. A request is rejected
//! if, after it arrived, the agent was paused or lost contact with the leader.
//!
//! Times are milliseconds on a clock that keeps counting during suspend. Contact with the leader is timed from when the
//! heartbeat was sent, not from when the response arrived, because the response may be long delayed.

use baton_model::{outcome::Fault, time::TimeSpan};

use crate::ledger::AcceptedLeader;

/// Tracks the last heartbeat response from a quorum-confirmed leader.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LeaderContactTracker {
    confirmed: Option<LeaderHeartbeatConfirmation>,
    /// When contact with the leader was last lost. Tasks received before then may not start until the leader resends
    /// them.
    lost_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct LeaderHeartbeatConfirmation {
    by: AcceptedLeader,
    sent_ms: u64,
}

impl LeaderContactTracker {
    /// Records a response to the heartbeat sent at `sent_ms`, from a leader that a quorum has confirmed.
    ///
    /// `shortest` is the shortest lease duration on this host. If more than that has passed since the previous answered
    /// heartbeat, contact with the leader was lost in between. The function then returns the time of that loss. Tasks
    /// received before that time may not start until the leader resends them.
    pub fn confirm(&mut self, by: &AcceptedLeader, sent_ms: u64, shortest: Option<TimeSpan>) -> Option<u64> {
        let mut gap = None;
        if let Some(before) = &self.confirmed {
            if sent_ms < before.sent_ms {
                return None;
            }
            if let Some(lease_duration) = shortest.filter(|lease_duration| sent_ms - before.sent_ms > lease_duration.0)
            {
                self.lost_ms = self.lost_ms.max(before.sent_ms + lease_duration.0);
                gap = Some(self.lost_ms);
            }
        }
        self.confirmed = Some(LeaderHeartbeatConfirmation { by: by.clone(), sent_ms });
        gap
    }

    /// Records that this process, or the whole machine, was paused until now.
    pub fn paused(&mut self, now_ms: u64) {
        self.lost_ms = now_ms;
        self.confirmed = None;
    }

    /// Whether a quorum-confirmed leader has responded within the last lease duration. It need not be the current
    /// leader: a new leader also waits a full lease duration before it treats this host as lost.
    pub fn has_recent_contact(&self, lease_duration: TimeSpan, now_ms: u64) -> bool {
        self.confirmed.as_ref().is_some_and(|confirmed| now_ms.saturating_sub(confirmed.sent_ms) < lease_duration.0)
    }

    /// Checks that a task order last received at `received_ms` is recent enough to start, given its group's lease
    /// duration.
    pub fn may_begin(
        &self,
        leader: &AcceptedLeader,
        lease_duration: TimeSpan,
        received_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<(), Fault> {
        let remedy = "Check that this host can reach the leader, then retry the step.";
        let refuse = |message: String| Err(Fault::new(btn::LEASE_NOT_HELD, message, remedy));
        let Some(confirmed) = self.confirmed.as_ref().filter(|confirmed| confirmed.by == *leader) else {
            return refuse(format!(
                "task order not started: this host has had no response from a quorum-confirmed leader in term {}",
                leader.term
            ));
        };
        let age = now_ms.saturating_sub(confirmed.sent_ms);
        if age >= lease_duration.0 {
            let age = TimeSpan(age);
            return refuse(format!(
                "task order not started: the last heartbeat confirmed by the leader is {age} old, and the lease \
                 duration is {lease_duration}"
            ));
        }
        if received_ms.is_none_or(|received_ms| received_ms <= self.lost_ms) {
            return refuse(
                "task order not started: it was received before this host last lost contact with the leader".to_owned(),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use baton_model::fence::LeaderTerm;

    use super::*;

    const LEASE_DURATION: TimeSpan = TimeSpan(1_000);

    fn leader(term: u64) -> AcceptedLeader {
        AcceptedLeader { term: LeaderTerm { generation: 1, term }, coordinator: "c1".into() }
    }

    fn may_start(freshness: &LeaderContactTracker, received_ms: u64, now_ms: u64) -> bool {
        freshness.may_begin(&leader(1), LEASE_DURATION, Some(received_ms), now_ms).is_ok()
    }

    #[test]
    fn task_starts_only_if_leader_contact_was_uninterrupted() {
        let mut freshness = LeaderContactTracker::default();
        assert!(!may_start(&freshness, 10, 10), "no leader is confirmed yet");
        freshness.confirm(&leader(1), 100, Some(LEASE_DURATION));
        assert!(may_start(&freshness, 50, 1_099) && !may_start(&freshness, 50, 1_100));
        assert!(freshness.may_begin(&leader(2), LEASE_DURATION, Some(50), 200).is_err(), "the leader has changed");
        assert!(
            freshness.may_begin(&leader(1), LEASE_DURATION, None, 200).is_err(),
            "the order predates an agent restart"
        );
        // As long as contact with the leader is uninterrupted, even an old task order may start.
        freshness.confirm(&leader(1), 1_100, Some(LEASE_DURATION));
        assert!(may_start(&freshness, 50, 1_200));
        // Contact with the leader was lost for a while. A task may now start only if it was received after the loss.
        freshness.confirm(&leader(1), 2_101, Some(LEASE_DURATION));
        assert!(
            !may_start(&freshness, 50, 2_102)
                && !may_start(&freshness, 2_100, 2_102)
                && may_start(&freshness, 2_101, 2_102)
        );
    }

    #[test]
    fn tasks_received_before_agent_was_paused_must_be_resent() {
        let mut freshness = LeaderContactTracker::default();
        freshness.confirm(&leader(1), 100, Some(LEASE_DURATION));
        freshness.paused(500);
        assert!(!may_start(&freshness, 400, 501));
        freshness.confirm(&leader(1), 510, Some(LEASE_DURATION));
        assert!(!may_start(&freshness, 400, 520) && may_start(&freshness, 505, 520));
    }

    #[test]
    fn leader_contact_is_timed_from_when_heartbeat_was_sent() {
        let mut freshness = LeaderContactTracker::default();
        freshness.confirm(&leader(1), 5_000, Some(LEASE_DURATION));
        freshness.confirm(&leader(1), 100, Some(LEASE_DURATION));
        assert!(may_start(&freshness, 4_000, 5_500), "an older response must not replace a newer one");
        let fault = freshness.may_begin(&leader(1), LEASE_DURATION, Some(1), 7_000).expect_err("too old");
        assert!(fault.to_string().contains("BTN-0445") && fault.message.contains("2s"), "{fault}");
    }
}
