//! Keeps the digests of this coordinator's most recent states, so that they can be compared with the state of a
//! coordinator that lags behind.

use std::collections::VecDeque;

use baton_engine::state::ReplicatedState;
use baton_model::digest::Digest;

const MAX_DIGESTS: usize = 1024;

/// The digests of recent states, each with its Raft log index, in ascending order.
#[derive(Debug, Default)]
pub struct RecentStateDigests(VecDeque<(u64, Digest)>);

impl RecentStateDigests {
    pub fn record(&mut self, state: &ReplicatedState) {
        if self.0.len() == MAX_DIGESTS {
            self.0.pop_front();
        }
        self.0.push_back((state.index, state.audit.digest.clone()));
    }

    /// Whether this node's state had a different digest at the given Raft log index. Returns false if the index is
    /// outside the recorded range.
    pub fn differs(&self, index: u64, digest: &str) -> bool {
        let is_applied = self.0.back().is_some_and(|(last, _)| index <= *last);
        is_applied && self.0.iter().rfind(|(at, _)| *at <= index).is_some_and(|(_, own)| own.0 != digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_digests_are_compared_at_same_log_index() {
        let digests = RecentStateDigests([(4, Digest("a".to_owned())), (7, Digest("b".to_owned()))].into());
        let same = [(4, "a"), (6, "a"), (7, "b"), (3, "x"), (8, "x")];
        assert_eq!(same.map(|(index, digest)| digests.differs(index, digest)), [false; 5]);
        assert!(digests.differs(4, "b") && digests.differs(7, "a"));
    }
}
