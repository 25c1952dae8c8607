//! Tracks how long ago a quorum last confirmed that this node's state was up to date.
//!
//! The leader computes this age from its followers' responses, and sends it to them with each append. A follower cannot
//! rely on contact with the leader alone: if both are cut off from the majority, the leader still keeps sending to it.
//! The age is used for display and checks only, never for elections.

use std::sync::Weak;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{AsyncRuntime, Instant, Raft, ServerState};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::application::RaftApplication;
use crate::machine::StateMachine;
use crate::raft::RaftTypes;

/// The special age value that a leader sends when no quorum has confirmed its state yet.
pub(crate) const NEVER_MS: u64 = u64::MAX;

/// Evidence that, at some point in time, a quorum had all log entries up to the index `committed`.
#[derive(Debug, Clone, Copy)]
struct QuorumConfirmation<I> {
    committed: u64,
    /// When this node received the confirmation. The `ago` field says how old the confirmation already was at that
    /// time.
    received: I,
    ago: Duration,
}

impl<I: Instant> QuorumConfirmation<I> {
    fn age(&self) -> Duration {
        self.received.elapsed().saturating_add(self.ago)
    }
}

#[derive(Debug)]
struct LatestQuorumConfirmations<I> {
    /// The latest confirmation whose entries have all been applied.
    applied: Option<QuorumConfirmation<I>>,
    /// A later confirmation whose entries have not all been applied yet.
    pending: Option<QuorumConfirmation<I>>,
}

/// Tracks the age of this node's latest quorum confirmation.
#[derive(Debug)]
pub(crate) struct QuorumConfirmationTracker<I> {
    started: I,
    applied: watch::Receiver<u64>,
    confirmations: Mutex<LatestQuorumConfirmations<I>>,
}

impl<I: Instant> QuorumConfirmationTracker<I> {
    pub(crate) fn new(applied: watch::Receiver<u64>) -> Self {
        Self {
            started: I::now(),
            applied,
            confirmations: Mutex::new(LatestQuorumConfirmations { applied: None, pending: None }),
        }
    }

    /// Records that a quorum confirmed all entries up to `committed`. `ago` is the confirmation's age.
    pub(crate) fn record_confirmation(&self, committed: u64, ago: Duration) {
        let mut confirmations = self.lock_and_advance();
        // Do not replace a confirmation that is still waiting for its entries to be applied. On a lagging node, each
        // confirmation would be replaced before its entries were applied, so none would ever take effect.
        if confirmations.pending.is_none() {
            confirmations.pending = Some(QuorumConfirmation { committed, received: I::now(), ago });
        }
    }

    /// Records the quorum confirmation that the leader sent with an append request. Its age is `ago_ms` plus the
    /// request's transit time.
    ///
    /// `answered_ms` is the time of this node's last reply, echoed by the leader. The request was sent after that
    /// reply, so its transit time is at most the time since `answered_ms`.
    pub(crate) fn record_from_leader(&self, committed: u64, ago_ms: u64, answered_ms: u64) {
        let transit_ms = match answered_ms {
            // Zero means that the leader is an older version, which does not echo the reply timestamp.
            0 => Some(0),
            // The subtraction gives `None` if the echoed timestamp is from before this node restarted.
            _ => self.now_ms().checked_sub(answered_ms),
        };
        if let Some(transit_ms) = transit_ms.filter(|_| ago_ms != NEVER_MS) {
            self.record_confirmation(committed, Duration::from_millis(ago_ms.saturating_add(transit_ms)));
        }
    }

    /// A monotonic timestamp that is meaningful only within this process. Never zero.
    pub(crate) fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).map_or(NEVER_MS, |passed| passed.saturating_add(1))
    }

    /// Time since a quorum last confirmed the applied state, or `None` if none has since startup.
    pub(crate) fn ago(&self) -> Option<Duration> {
        self.lock_and_advance().applied.map(|confirmation| confirmation.age())
    }

    /// Returns the age of the last quorum confirmation in milliseconds, which a leader sends with each append.
    pub(crate) fn ago_ms(&self) -> u64 {
        self.ago().map_or(NEVER_MS, |ago| u64::try_from(ago.as_millis()).unwrap_or(NEVER_MS))
    }

    fn lock_and_advance(&self) -> MutexGuard<'_, LatestQuorumConfirmations<I>> {
        let mut confirmations = self.confirmations.lock();
        let applied = *self.applied.borrow();
        if let Some(confirmation) = confirmations.pending.filter(|confirmation| confirmation.committed <= applied) {
            confirmations.pending = None;
            // Keep the more recent quorum confirmation. After a leader change, a confirmation that arrives later can be
            // older than the stored one.
            if confirmations.applied.is_none_or(|current| confirmation.age() < current.age()) {
                confirmations.applied = Some(confirmation);
            }
        }
        confirmations
    }
}

/// Periodically copies the quorum acknowledgement time from openraft while this node is the leader. Runs until the log
/// stops.
pub(crate) async fn watch<A: RaftApplication, R: AsyncRuntime>(
    raft: Raft<RaftTypes<R>, StateMachine<A>>,
    applied_term: watch::Receiver<u64>,
    tracker: Weak<QuorumConfirmationTracker<R::Instant>>,
    interval: Duration,
) {
    let metrics = raft.metrics();
    drop(raft);
    loop {
        R::sleep(interval).await;
        let Some(tracker) = tracker.upgrade() else { return };
        let confirmed = {
            // Keep this borrow short, because it blocks openraft's core task.
            let current = metrics.borrow_watched();
            if current.running_state.is_err() {
                return;
            }
            // Until an entry of its own term is applied, a leader may lack entries committed by earlier leaders.
            let is_leader = current.state == ServerState::Leader && *applied_term.borrow() == current.current_term;
            // A sole voter is its own quorum.
            let is_alone = current.membership_config.voter_ids().all(|id| id == current.id);
            let ago = if is_alone { Some(Duration::ZERO) } else { current.last_quorum_acked.map(|at| at.elapsed()) };
            let committed = current.cluster_committed.map_or(0, |last| last.index());
            ago.filter(|_| is_leader).map(|ago| (committed, ago))
        };
        if let Some((committed, ago)) = confirmed {
            tracker.record_confirmation(committed, ago);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn quorum_confirmation_counts_only_after_its_entries_are_applied() {
        let (applied, receiver) = watch::channel(4);
        let tracker = QuorumConfirmationTracker::<std::time::Instant>::new(receiver);
        assert_eq!((tracker.ago(), tracker.ago_ms()), (None, NEVER_MS));
        tracker.record_from_leader(4, NEVER_MS, 0);
        assert_eq!(tracker.ago(), None, "an unconfirmed leader provides no confirmation");
        tracker.record_confirmation(5, 2 * HOUR);
        assert_eq!(tracker.ago(), None, "entry 5 is not applied yet");
        // A later quorum confirmation does not replace the one that is waiting for its entries to be applied.
        tracker.record_confirmation(9, Duration::ZERO);
        applied.send_replace(5);
        assert!(tracker.ago().is_some_and(|ago| ago >= 2 * HOUR && ago < 3 * HOUR), "{tracker:?}");
        tracker.record_confirmation(5, Duration::ZERO);
        assert!(tracker.ago().is_some_and(|ago| ago < HOUR), "{tracker:?}");
        tracker.record_confirmation(5, 2 * HOUR);
        assert!(
            tracker.ago().is_some_and(|ago| ago < HOUR),
            "an older confirmation must not replace a newer one: {tracker:?}"
        );
    }

    #[test]
    fn quorum_confirmation_age_includes_request_transit_time() {
        let (_applied, receiver) = watch::channel(4);
        let started = std::time::Instant::now() - 2 * HOUR;
        let tracker =
            QuorumConfirmationTracker { started, ..QuorumConfirmationTracker::<std::time::Instant>::new(receiver) };
        tracker.record_from_leader(4, 0, tracker.now_ms() + 1_000_000);
        assert_eq!(tracker.ago(), None, "the reply predates this process");
        tracker.record_from_leader(4, 0, 1);
        assert!(tracker.ago().is_some_and(|ago| ago >= 2 * HOUR), "{tracker:?}");
        tracker.record_from_leader(4, 0, tracker.now_ms());
        assert!(tracker.ago().is_some_and(|ago| ago < HOUR), "{tracker:?}");
    }
}
