//! Filters out Raft RPCs that openraft must not see: those addressed to the id that a node had before it lost its disk,
//! those from another cluster, and those to or from a node with a rolled-back disk.
//!
//! A node keeps its id when its disk is rolled back, for example to a VM snapshot. The leader detects the rollback when
//! the node lacks entries that it acknowledged in the current term. The leader then notifies the node. The node records
//! the rollback and stays out of the cluster until its data directory is emptied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use baton_proto::v1::RaftRoute;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::store::{DiskOrClusterId, LogStore};

/// The reason a coordinator is quarantined, so that no Raft RPCs are exchanged with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PeerQuarantineReason {
    /// The node restarted with a different disk and has lost the entries it acknowledged.
    #[error("its disk was replaced")]
    DiskReplaced,
    /// The node's disk was rolled back and lacks entries that it acknowledged.
    #[error("its disk was rolled back to an earlier state")]
    RolledBack,
    /// The node was removed from the cluster and still has its old disk.
    #[error("it was removed from the cluster")]
    Removed,
    /// The node's log belongs to a different cluster, although both clusters have the same name.
    #[error("its Raft log belongs to a different cluster")]
    ForeignLineage,
    /// A disaster recovery excluded this node.
    #[error("the cluster was recovered without it")]
    LeftBehind,
}

/// Which node is the cause of a rejected RPC: the sender (`Caller`) or the receiver (`Called`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RpcPartyAtFault {
    Caller,
    Called,
}

/// The gRPC metadata key that carries the reason for a rejected RPC. Older coordinator versions ignore it and read only
/// the error message.
const KEY: &str = "baton-estranged";
const REASONS: [(&str, RpcPartyAtFault, PeerQuarantineReason); 6] = [
    ("called-disk", RpcPartyAtFault::Called, PeerQuarantineReason::DiskReplaced),
    ("called-rolled-back", RpcPartyAtFault::Called, PeerQuarantineReason::RolledBack),
    ("caller-disk", RpcPartyAtFault::Caller, PeerQuarantineReason::DiskReplaced),
    ("caller-removed", RpcPartyAtFault::Caller, PeerQuarantineReason::Removed),
    ("lineage", RpcPartyAtFault::Caller, PeerQuarantineReason::ForeignLineage),
    ("caller-left-behind", RpcPartyAtFault::Caller, PeerQuarantineReason::LeftBehind),
];

/// Whether the peer that sent an RPC is acting as the Raft leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RaftCallerRole {
    Leader,
    Other,
}

#[derive(Default)]
struct RaftPeerObservations {
    /// Maps each follower's id to `(term, index)`: the highest log index that the follower acknowledged while this node
    /// was leader in that term.
    acknowledged: BTreeMap<u64, (u64, u64)>,
    /// The last time that a coordinator of the old cluster contacted this node. The old cluster is the one that
    /// disaster recovery replaced.
    former_member_called: Option<Instant>,
}

/// Tracks quarantined peers and filters Raft RPCs. Clones share state.
#[derive(Clone)]
pub(crate) struct RaftPeerValidator {
    store: LogStore,
    node_id: u64,
    /// Returns whether this cluster was restored from a backup and has not yet taken over from the old one. See
    /// [`crate::RaftApplication::is_provisional`].
    is_provisional: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The quarantine reason of each quarantined node, by node id. This node is included if its peers reject it.
    quarantined: Arc<watch::Sender<BTreeMap<u64, PeerQuarantineReason>>>,
    observations: Arc<Mutex<RaftPeerObservations>>,
}

impl RaftPeerValidator {
    pub(crate) fn new(
        store: LogStore,
        node_id: u64,
        is_provisional: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        let own_entry = store.is_rolled_back().then_some((node_id, PeerQuarantineReason::RolledBack));
        let quarantined = Arc::new(watch::Sender::new(own_entry.into_iter().collect()));
        Self { store, node_id, is_provisional: Arc::new(is_provisional), quarantined, observations: Arc::default() }
    }

    pub(crate) fn quarantined(&self) -> watch::Receiver<BTreeMap<u64, PeerQuarantineReason>> {
        self.quarantined.subscribe()
    }

    pub(crate) fn former_member_called_within(&self, window: Duration) -> bool {
        self.observations.lock().former_member_called.is_some_and(|at| at.elapsed() < window)
    }

    /// Builds the routing header for an outgoing RPC. Fails if this node's disk was rolled back.
    pub(crate) fn route(&self, format: u32, cluster: String, to: u64) -> Result<RaftRoute, Status> {
        if self.store.is_rolled_back() {
            return Err(Status::failed_precondition(format!(
                "this node is quarantined: {}",
                PeerQuarantineReason::RolledBack
            )));
        }
        Ok(RaftRoute {
            format,
            cluster,
            from: self.node_id,
            to,
            from_disk: self.disk(),
            to_disk: Bytes::new(),
            lineage: to_wire(self.store.lineage()),
            to_rolled_back: self.is_rolled_back(to),
        })
    }

    /// Returns the id of this node's disk. Older coordinator versions check this id in RPC requests and replies.
    pub(crate) fn disk(&self) -> Bytes {
        to_wire(self.store.disk_id())
    }

    /// Accepts or rejects an incoming RPC. The caller has already checked that the RPC is meant for this coordinator.
    /// It may still use the node id that this coordinator had before it lost its disk. Any resulting state change is on
    /// disk before this function returns.
    pub(crate) async fn admit(&self, route: &RaftRoute, caller: RaftCallerRole) -> Result<(), Status> {
        let (theirs, own) = (DiskOrClusterId::from_wire(&route.lineage), self.store.lineage());
        // Reject a sender whose cluster id (lineage) differs from this node's, because it belongs to another cluster.
        // Skip the check if this node's log has no data to lose, or predates these ids. Such a log adopts the id of the
        // first leader that contacts it.
        let is_foreign = theirs != own
            && !self.store.is_at_most_bootstrapped()
            && own.is_some_and(|own| theirs.is_some() || own.is_recovery_lineage());
        if is_foreign {
            return Err(self.refuse_foreign(route, theirs));
        }
        if route.to != self.node_id {
            // The RPC uses a node id that this coordinator had before it lost its disk. Quarantine this node only if
            // its log is still empty. Otherwise it has already rejoined, and the sender has not learned the new id yet.
            if self.store.is_empty() {
                self.quarantine(self.node_id, PeerQuarantineReason::DiskReplaced);
            }
            return Err(refusal(RpcPartyAtFault::Called, PeerQuarantineReason::DiskReplaced));
        }
        if route.to_rolled_back && !self.store.is_rolled_back() {
            self.store.mark_rolled_back().await.map_err(storage_error)?;
            self.quarantine(self.node_id, PeerQuarantineReason::RolledBack);
        }
        if self.store.is_rolled_back() {
            return Err(refusal(RpcPartyAtFault::Called, PeerQuarantineReason::RolledBack));
        }
        if caller == RaftCallerRole::Leader {
            if let Some(lineage) = theirs.filter(|_| theirs != own) {
                self.store.set_lineage(lineage).await.map_err(storage_error)?;
            }
            // Another node is now the leader, so drop the acknowledgements and quarantine records from this node's time
            // as leader. If a peer should still be quarantined, it will reject the next RPC and be recorded again.
            self.observations.lock().acknowledged.clear();
            self.retain(|id, reason| {
                id != self.node_id && id != route.from && reason != PeerQuarantineReason::RolledBack
            });
        }
        Ok(())
    }

    fn refuse_foreign(&self, route: &RaftRoute, lineage: Option<DiskOrClusterId>) -> Status {
        let ids = [DiskOrClusterId::from_wire(&route.from_disk), Some(lineage.unwrap_or(DiskOrClusterId::NO_LINEAGE))];
        let is_former_member = ids.into_iter().flatten().any(|id| self.store.was_replaced(id));
        if is_former_member {
            self.observations.lock().former_member_called = Some(Instant::now());
            // This cluster was restored from a backup but has not taken over yet, and the old cluster may still be
            // healthy. Telling the sender that it was replaced would stop it. So reply as if this node had only lost
            // its disk.
            if (self.is_provisional)() {
                return refusal(RpcPartyAtFault::Called, PeerQuarantineReason::DiskReplaced);
            }
        }
        let reason =
            if is_former_member { PeerQuarantineReason::LeftBehind } else { PeerQuarantineReason::ForeignLineage };
        self.quarantine(route.from, reason);
        refusal(RpcPartyAtFault::Caller, reason)
    }

    /// Builds the error for a vote request from a node that was removed from the cluster.
    pub(crate) fn refuse_removed() -> Status {
        refusal(RpcPartyAtFault::Caller, PeerQuarantineReason::Removed)
    }

    /// Handles a response to an outgoing RPC. If this returns an error, the response must be discarded.
    pub(crate) fn on_response(&self, id: u64) -> Result<(), Status> {
        // Discard responses from a peer whose disk was rolled back. Older coordinator versions keep responding after
        // they are notified of the rollback.
        if self.is_rolled_back(id) {
            return Err(refusal(RpcPartyAtFault::Called, PeerQuarantineReason::RolledBack));
        }
        self.retain(|other, _| other != id);
        Ok(())
    }

    /// Handles the rejection of an outgoing RPC.
    pub(crate) fn on_rejection(&self, id: u64, status: &Status) {
        let Some(reason) = status.metadata().get(KEY) else { return };
        match REASONS.iter().find(|(key, ..)| reason.as_bytes() == key.as_bytes()) {
            // Quarantine the peer if its rejection says that the fault is on its side. Also quarantine it if the two
            // nodes belong to different clusters, even though it is not known which of them is misplaced.
            Some((_, RpcPartyAtFault::Called, cause) | (_, _, cause @ PeerQuarantineReason::ForeignLineage)) => {
                self.quarantine(id, *cause)
            }
            Some((_, RpcPartyAtFault::Caller, cause)) => self.quarantine(self.node_id, *cause),
            None => {}
        }
    }

    /// The highest index that the follower has acknowledged to this node as the leader of this term.
    pub(crate) fn acknowledged(&self, id: u64, term: u64) -> Option<u64> {
        self.observations.lock().acknowledged.get(&id).filter(|(known, _)| *known == term).map(|(_, index)| *index)
    }

    /// Records that the follower has persisted the entry at `index`.
    pub(crate) fn acknowledge(&self, id: u64, term: u64, index: u64) {
        let mut observations = self.observations.lock();
        let known = observations.acknowledged.entry(id).or_default();
        *known = (*known).max((term, index));
    }

    /// Handles a follower's response that it lacks the entry at `index`. `acknowledged` is the highest index that the
    /// follower had acknowledged before the request was sent.
    ///
    /// Returns an error if the follower has lost an acknowledged entry. The caller must then hide the response from
    /// openraft, which assumes that this never happens.
    pub(crate) fn on_missing_entry(&self, id: u64, index: u64, acknowledged: Option<u64>) -> Result<(), Status> {
        if acknowledged.is_none_or(|acknowledged| index > acknowledged) {
            return Ok(());
        }
        self.quarantine(id, PeerQuarantineReason::RolledBack);
        Err(refusal(RpcPartyAtFault::Called, PeerQuarantineReason::RolledBack))
    }

    fn is_rolled_back(&self, id: u64) -> bool {
        self.quarantined.borrow().get(&id) == Some(&PeerQuarantineReason::RolledBack)
    }

    fn quarantine(&self, id: u64, reason: PeerQuarantineReason) {
        self.quarantined.send_if_modified(|known| {
            let is_final = known.get(&id).is_some_and(|before| self.is_final(id, *before));
            !is_final && known.insert(id, reason) != Some(reason)
        });
    }

    /// Lifts the quarantine of all nodes for which `keep` is false.
    fn retain(&self, keep: impl Fn(u64, PeerQuarantineReason) -> bool) {
        self.quarantined.send_if_modified(|known| {
            let before = known.len();
            known.retain(|id, reason| keep(*id, *reason) || self.is_final(*id, *reason));
            known.len() != before
        });
    }

    /// Returns whether the quarantine of node `id` is permanent, so that no later RPC can lift it.
    fn is_final(&self, id: u64, reason: PeerQuarantineReason) -> bool {
        id == self.node_id && matches!(reason, PeerQuarantineReason::LeftBehind | PeerQuarantineReason::RolledBack)
    }
}

fn refusal(about: RpcPartyAtFault, reason: PeerQuarantineReason) -> Status {
    let party = match about {
        RpcPartyAtFault::Caller => "the caller",
        RpcPartyAtFault::Called => "the called node",
    };
    let mut status = Status::failed_precondition(format!("{party}: {reason}"));
    if let Some(&(key, ..)) = REASONS.iter().find(|(_, of, known)| (*of, *known) == (about, reason)) {
        status.metadata_mut().insert(KEY, MetadataValue::from_static(key));
    }
    status
}

fn to_wire(id: Option<DiskOrClusterId>) -> Bytes {
    id.map(DiskOrClusterId::to_wire).unwrap_or_default()
}

fn storage_error(error: std::io::Error) -> Status {
    Status::unavailable(format!("Raft log storage error: {error}"))
}
