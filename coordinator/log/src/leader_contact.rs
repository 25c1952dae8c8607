//! Tracks how long this node has been out of contact with every leader, and what the voters of its election reported.
//!
//! A leader confirms its leadership with appends to a majority, and every election needs a vote from that majority. No
//! earlier leader can therefore have been confirmed after the latest contact of any voter, the candidate included.

use std::time::Duration;

use openraft::Instant;
use parking_lot::Mutex;

/// This node's contact with leaders.
pub(crate) struct LeaderContact<I>(Mutex<ContactTimes<I>>);

struct ContactTimes<I> {
    /// When this node last sent or received an append.
    own: I,
    /// The term of this node's latest election, and the latest contact of its voters.
    election: Option<(u64, I)>,
}

impl<I: Instant> LeaderContact<I> {
    /// The start counts as a contact, because an earlier process may have answered a leader until then.
    pub(crate) fn new() -> Self {
        Self(Mutex::new(ContactTimes { own: I::now(), election: None }))
    }

    /// Call this before the append is sent or processed, so that no later vote can omit it.
    pub(crate) fn record_append(&self) {
        self.0.lock().own = I::now();
    }

    pub(crate) fn silent_for(&self) -> Duration {
        self.0.lock().own.elapsed()
    }

    /// Records a vote for this node. Neither the voter nor this node has had contact with a leader for `silent_for`.
    pub(crate) fn record_vote(&self, term: u64, silent_for: Duration) {
        let (mut times, contact) = (self.0.lock(), I::now() - silent_for);
        times.election = times.election.max(Some((term, contact)));
    }

    /// How long ago a leader of a term before `term` can last have been confirmed. Zero if no vote was needed.
    pub(crate) fn silent_before(&self, term: u64) -> Duration {
        let election = self.0.lock().election.filter(|(elected, _)| *elected == term);
        election.map_or(Duration::ZERO, |(_, contact)| contact.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn latest_contact_of_any_voter_counts_for_its_term_only() {
        let contact = LeaderContact::<std::time::Instant>::new();
        for (term, minutes) in [(6, 0), (7, 5), (7, 2), (7, 9), (6, 0)] {
            contact.record_vote(term, minutes * MINUTE);
        }
        assert_eq!(contact.silent_before(7).as_secs() / 60, 2);
        assert_eq!([6, 8].map(|term| contact.silent_before(term)), [Duration::ZERO; 2]);
    }
}
