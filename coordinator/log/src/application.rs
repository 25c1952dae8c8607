//! The interface between the Raft log and the replicated state.
//!
//! The log passes entries to the application one at a time as bytes, and gets bytes back. A [`RaftApplication`] must be
//! deterministic: it must not use clocks, randomness, files or the network. Every node applies each entry
//! independently, and again after a restart.

/// One committed entry, ready to be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppliedEntry<'a> {
    /// The log index. It increases with every entry, but has gaps where Raft's internal entries are.
    pub index: u64,
    /// Term of the leader that wrote the entry. There is at most one leader per term, so the term is a fencing token.
    pub term: u64,
    /// The proposed bytes.
    pub payload: &'a [u8],
}

/// A point-in-time copy of the replicated state, wrapped in a closure. Calling the closure serializes the copy.
pub type DeferredSnapshot = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// A deterministic state machine that changes only by applying log entries.
pub trait RaftApplication: Send + Sync + 'static {
    /// Applies a log entry and returns the response for its proposer. An invalid command is not an error: it gets a
    /// response too.
    ///
    /// An error means that a newer version wrote the entry and this binary cannot interpret it. The node then stops
    /// before that entry until it is upgraded, because skipping the entry would make its state diverge. A panic also
    /// stops the node.
    fn apply(&mut self, entry: AppliedEntry<'_>) -> Result<Vec<u8>, String>;

    /// Serializes the whole state for [`RaftApplication::restore`].
    fn snapshot(&self) -> Vec<u8>;

    /// Captures the state for a snapshot and returns a closure that serializes it later. Only the capture blocks new
    /// entries and readers. Override this method if cloning the state is faster than [`RaftApplication::snapshot`].
    fn freeze(&self) -> DeferredSnapshot {
        let snapshot = self.snapshot();
        Box::new(|| snapshot)
    }

    /// Returns whether this state was restored from a backup and the restored cluster has not yet taken over from the
    /// old one. Until it does, it does not tell the old cluster's coordinators to stop.
    fn is_provisional(&self) -> bool {
        false
    }

    /// Fails if [`RaftApplication::restore`] would. Such a snapshot must not replace the stored one.
    fn check_snapshot(&self, _snapshot: &[u8]) -> Result<(), String> {
        Ok(())
    }

    /// Replaces the state with the output of [`RaftApplication::snapshot`], possibly from an older version.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String>;
}
