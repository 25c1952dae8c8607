//! The replicated state, as the log sees it.
//!
//! This is the whole contract between consensus and the engine: bytes in, bytes out, one entry
//! after another, the same on every node. An [`Application`] uses no clock, randomness, files or
//! network, because every node computes each entry again, and so does a node that restarts.

/// One committed entry, ready to be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppliedEntry<'a> {
    /// Position in the log. Grows with every entry, but not by one: the log has entries of its own.
    pub index: u64,
    /// Term of the leader that wrote the entry. At most one leader per term, so it fences by itself.
    pub term: u64,
    /// What was proposed.
    pub payload: &'a [u8],
}

/// A copy of the state at one moment, which still has to become bytes.
pub type Frozen = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// A deterministic state. The only way to change it is an entry.
pub trait Application: Send + Sync + 'static {
    /// Changes the state, and returns the answer for the proposer. An entry that is wrong gets an
    /// answer too. An error means that this program cannot know the entry, because a newer version
    /// wrote it. It stops this node before the entry until the program knows it, since a node that
    /// skipped it would differ from the others. A panic stops the node as well.
    fn apply(&mut self, entry: AppliedEntry<'_>) -> Result<Vec<u8>, String>;

    /// The whole state, so that [`Application::restore`] can rebuild it.
    fn snapshot(&self) -> Vec<u8>;

    /// Does the same as [`Application::snapshot`] in two parts. Entries and readers wait only for
    /// the first one, so this pays if a copy of the state is quicker than its bytes.
    fn freeze(&self) -> Frozen {
        let snapshot = self.snapshot();
        Box::new(|| snapshot)
    }

    /// Whether this state was restored from a backup and has not replaced the former cluster yet. Until then the
    /// former coordinators are not told to stop.
    fn is_provisional(&self) -> bool {
        false
    }

    /// Replaces the state with one that [`Application::snapshot`] wrote, perhaps an older version of it.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String>;
}
