//! The Raft state machine: an in-memory [`RaftApplication`] and its last applied entry.
//!
//! Only snapshots are persisted. The log is the source of truth: after a restart, openraft restores the latest snapshot
//! and replays the remaining entries. A proposer gets its response only once the entry is visible in the state. The
//! lock is never held across an await.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::AsyncRuntime;
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use tokio::sync::watch;

use crate::application::{AppliedEntry, RaftApplication};
use crate::raft::{EntryPayload, LogId, RaftTypes, Snapshot, SnapshotMeta, StoredMembership};
use crate::store::LogStore;

/// Maximum number of entries applied per lock acquisition, so that readers are not starved.
const APPLY_CHUNK: usize = 256;

/// The application state with its last applied log id and membership.
struct StateMachineData<A> {
    application: A,
    applied: Option<LogId>,
    membership: StoredMembership,
}

/// A shared handle to the state machine, used both by openraft and by readers.
pub(crate) struct StateMachine<A> {
    state: Arc<RwLock<StateMachineData<A>>>,
    store: LogStore,
    applied: Arc<watch::Sender<u64>>,
    /// The term of the last applied entry. A new leader is not ready until this value equals its own term.
    applied_term: Arc<watch::Sender<u64>>,
    /// The first error with which the application rejected an entry or snapshot.
    refusal: Arc<OnceLock<String>>,
}

impl<A> Clone for StateMachine<A> {
    fn clone(&self) -> Self {
        Self {
            state: self.state.clone(),
            store: self.store.clone(),
            applied: self.applied.clone(),
            applied_term: self.applied_term.clone(),
            refusal: self.refusal.clone(),
        }
    }
}

impl<A: RaftApplication> StateMachine<A> {
    pub(crate) fn new(application: A, store: LogStore) -> Self {
        let state = StateMachineData { application, applied: None, membership: StoredMembership::default() };
        Self {
            state: Arc::new(RwLock::new(state)),
            store,
            applied: Arc::new(watch::Sender::new(0)),
            applied_term: Arc::new(watch::Sender::new(0)),
            refusal: Arc::default(),
        }
    }

    /// Calls `f` with the state, under the read lock.
    pub(crate) fn with<T>(&self, f: impl FnOnce(&A) -> T) -> T {
        f(&self.read().application)
    }

    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    pub(crate) fn applied_term(&self) -> watch::Receiver<u64> {
        self.applied_term.subscribe()
    }

    /// The application error that stopped this node, if any.
    pub(crate) fn refusal(&self) -> Option<&str> {
        self.refusal.get().map(String::as_str)
    }

    fn refuse(&self, reason: String) -> io::Error {
        let _ = self.refusal.set(reason.clone());
        io::Error::new(io::ErrorKind::InvalidData, reason)
    }

    fn read(&self) -> RwLockReadGuard<'_, StateMachineData<A>> {
        // Only `apply` and `restore` hold the lock for writing. If one of them has panicked, the
        // state is undefined and must not be used.
        self.state.read().expect("the application did not panic while it changed its state")
    }

    fn write(&self) -> RwLockWriteGuard<'_, StateMachineData<A>> {
        self.state.write().expect("the application did not panic while it changed its state")
    }

    fn publish_applied(&self, applied: Option<LogId>) {
        let Some(applied) = applied else { return };
        self.applied.send_replace(applied.index);
        let term = *applied.committed_leader_id();
        self.applied_term.send_if_modified(|t| std::mem::replace(t, *term) != *term);
    }
}

/// The result of applying a chunk of entries.
struct AppliedEntryBatch<R: AsyncRuntime> {
    /// The last applied entry.
    last: Option<LogId>,
    /// The responses to send, each with its proposer's responder.
    responses: Vec<(ApplyResponder<RaftTypes<R>>, Vec<u8>)>,
    /// The error, if any, that prevented the rest of the batch from being applied.
    failure: Option<io::Error>,
}

impl<A: RaftApplication> StateMachine<A> {
    /// Applies the entries under one lock. Responses are sent afterwards, once the new state is visible.
    fn apply_chunk<R: AsyncRuntime>(
        &self,
        chunk: Vec<io::Result<EntryResponder<RaftTypes<R>>>>,
    ) -> AppliedEntryBatch<R> {
        let mut responses = Vec::with_capacity(chunk.len());
        let mut failure = None;
        let mut state = self.write();
        for entry in chunk {
            let (entry, responder) = match entry {
                Ok(entry) => entry,
                Err(error) => {
                    failure = Some(error);
                    break;
                }
            };
            match state.apply(entry.log_id, entry.payload) {
                Ok(response) => responses.extend(responder.map(|r| (r, response))),
                Err(reason) => {
                    failure = Some(self.refuse(reason));
                    break;
                }
            }
        }
        AppliedEntryBatch { last: state.applied, responses, failure }
    }
}

/// Converts a panic in `f` into an error, which stops the node. Otherwise openraft would not notice the panic and would
/// keep leading without a state machine. The state lock stays poisoned, so the broken state cannot be read.
fn catch_panic<T>(operation: &str, f: impl FnOnce() -> T) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(f))
        .map_err(|_| io::Error::other(format!("the Raft state machine panicked in {operation}")))
}

impl<A: RaftApplication, R: AsyncRuntime> RaftStateMachine<RaftTypes<R>> for StateMachine<A> {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.read();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<RaftTypes<R>>>> + Unpin + Send,
    {
        let mut chunks = entries.ready_chunks(APPLY_CHUNK);
        while let Some(chunk) = chunks.next().await {
            let AppliedEntryBatch { last, responses, failure } = catch_panic("apply", || self.apply_chunk(chunk))?;
            self.publish_applied(last);
            for (responder, response) in responses {
                responder.send(response);
            }
            if let Some(failure) = failure {
                return Err(failure);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Bytes) -> io::Result<()> {
        catch_panic("check", || self.read().application.check_snapshot(&snapshot))?
            .map_err(|reason| self.refuse(reason))?;
        // Persist the snapshot first: once it is applied, openraft may purge the entries it covers.
        self.store.save_snapshot(meta, &snapshot).await?;
        catch_panic("restore", || {
            let mut state = self.write();
            state.application.restore(&snapshot).map_err(|reason| self.refuse(reason))?;
            state.applied = meta.last_log_id;
            state.membership = meta.last_membership.clone();
            io::Result::Ok(())
        })??;
        self.publish_applied(meta.last_log_id);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let snapshot = self.store.load_snapshot()?;
        Ok(snapshot.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

impl<A: RaftApplication> StateMachineData<A> {
    fn apply(&mut self, log_id: LogId, payload: EntryPayload) -> Result<Vec<u8>, String> {
        let response = match payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(log_id), membership);
                Vec::new()
            }
            EntryPayload::Normal(payload) => {
                let term = **log_id.committed_leader_id();
                self.application.apply(AppliedEntry { index: log_id.index(), term, payload: &payload.0 })?
            }
        };
        self.applied = Some(log_id);
        Ok(response)
    }
}

impl<A: RaftApplication, R: AsyncRuntime> RaftSnapshotBuilder<RaftTypes<R>> for StateMachine<A> {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (meta, frozen) = catch_panic("snapshot", || {
            let state = self.read();
            let meta = SnapshotMeta { last_log_id: state.applied, last_membership: state.membership.clone() };
            (meta, state.application.freeze())
        })?;
        // Serialize outside the lock, so that entries can still be applied.
        let snapshot = Bytes::from(catch_panic("snapshot", frozen)?);
        self.store.save_snapshot(&meta, &snapshot).await?;
        Ok(Snapshot { meta, snapshot })
    }
}
