//! Filters Raft traffic that openraft must not see: RPCs addressed to a lost disk, RPCs from another cluster, and all
//! traffic of a rolled-back disk.
//!
//! A disk that was rolled back, for example to a VM snapshot, keeps its node id. The leader detects this when the node
//! lacks entries that it acknowledged in the current term, and notifies it. The node records this and stays out of the
//! cluster until its data directory is emptied.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use baton_proto::v1::RaftRoute;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::store::{DiskOrLineageId, LogStore};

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
    /// The node's log belongs to a different cluster with the same name.
    #[error("its Raft log belongs to a different cluster")]
    ForeignLineage,
    /// A disaster recovery excluded this node.
    #[error("the cluster was recovered without it")]
    LeftBehind,
}

/// Which side of an RPC a rejection refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RejectedRpcParty {
    Caller,
    Called,
}

/// The metadata key for the rejection reason. Older callers read only the message.
const KEY: &str = "baton-estranged";
const REASONS: [(&str, RejectedRpcParty, PeerQuarantineReason); 6] = [
    ("called-disk", RejectedRpcParty::Called, PeerQuarantineReason::DiskReplaced),
    ("called-rolled-back", RejectedRpcParty::Called, PeerQuarantineReason::RolledBack),
    ("caller-disk", RejectedRpcParty::Caller, PeerQuarantineReason::DiskReplaced),
    ("caller-removed", RejectedRpcParty::Caller, PeerQuarantineReason::Removed),
    ("lineage", RejectedRpcParty::Caller, PeerQuarantineReason::ForeignLineage),
    ("caller-left-behind", RejectedRpcParty::Caller, PeerQuarantineReason::LeftBehind),
];

/// The Raft role in which a peer calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RaftCallerRole {
    Leader,
    Other,
}

#[derive(Default)]
struct RaftPeerObservations {
    /// For each follower: this node's term as leader, and the highest index that the follower acknowledged in it.
    acknowledged: BTreeMap<u64, (u64, u64)>,
    /// The last call from a coordinator of the cluster that this one replaces.
    former_member_called: Option<Instant>,
}

/// Tracks quarantined peers and filters Raft RPCs. Clones share state.
#[derive(Clone)]
pub(crate) struct RaftPeerFilter {
    store: LogStore,
    node_id: u64,
    /// See [`crate::RaftApplication::is_provisional`].
    is_provisional: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The quarantine reason of each quarantined node, by node id. This node is included if its peers reject it.
    quarantined: Arc<watch::Sender<BTreeMap<u64, PeerQuarantineReason>>>,
    observations: Arc<Mutex<RaftPeerObservations>>,
}

impl RaftPeerFilter {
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
        self.lock().former_member_called.is_some_and(|at| at.elapsed() < window)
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

    /// The id of this node's disk, which older versions check in calls and replies.
    pub(crate) fn disk(&self) -> Bytes {
        to_wire(self.store.disk_id())
    }

    /// Accepts or rejects an RPC addressed to this member number. Any resulting state change is durable on return.
    pub(crate) async fn admit(&self, route: &RaftRoute, caller: RaftCallerRole) -> Result<(), Status> {
        let (theirs, own) = (DiskOrLineageId::from_wire(&route.lineage), self.store.lineage());
        // A log adopts the lineage (cluster history id) of its first leader if the log has no data to lose or was
        // created before lineages existed.
        let is_foreign = theirs != own
            && !self.store.is_at_most_bootstrapped()
            && own.is_some_and(|own| theirs.is_some() || own.is_recovery_lineage());
        if is_foreign {
            return Err(self.refuse_foreign(route, theirs));
        }
        if route.to != self.node_id {
            // A lagging peer may still address a rejoined member by its former id.
            if self.store.is_empty() {
                self.quarantine(self.node_id, PeerQuarantineReason::DiskReplaced);
            }
            return Err(refusal(RejectedRpcParty::Called, PeerQuarantineReason::DiskReplaced));
        }
        if route.to_rolled_back && !self.store.is_rolled_back() {
            self.store.mark_rolled_back().await.map_err(storage_error)?;
            self.quarantine(self.node_id, PeerQuarantineReason::RolledBack);
        }
        if self.store.is_rolled_back() {
            return Err(refusal(RejectedRpcParty::Called, PeerQuarantineReason::RolledBack));
        }
        if caller == RaftCallerRole::Leader {
            if let Some(lineage) = theirs.filter(|_| theirs != own) {
                self.store.set_lineage(lineage).await.map_err(storage_error)?;
            }
            // Observations from this node's time as leader are now stale. A peer that is still quarantined will reject
            // the next RPC.
            self.lock().acknowledged.clear();
            self.retain(|id, reason| {
                id != self.node_id && id != route.from && reason != PeerQuarantineReason::RolledBack
            });
        }
        Ok(())
    }

    fn refuse_foreign(&self, route: &RaftRoute, lineage: Option<DiskOrLineageId>) -> Status {
        let ids = [DiskOrLineageId::from_wire(&route.from_disk), Some(lineage.unwrap_or(DiskOrLineageId::NO_LINEAGE))];
        let is_former_member = ids.into_iter().flatten().any(|id| self.store.was_replaced(id));
        if is_former_member {
            self.lock().former_member_called = Some(Instant::now());
            // While this restored cluster is provisional, the former cluster may still be healthy and see this node as
            // a member that lost its disk.
            if (self.is_provisional)() {
                return refusal(RejectedRpcParty::Called, PeerQuarantineReason::DiskReplaced);
            }
        }
        let reason =
            if is_former_member { PeerQuarantineReason::LeftBehind } else { PeerQuarantineReason::ForeignLineage };
        self.quarantine(route.from, reason);
        refusal(RejectedRpcParty::Caller, reason)
    }

    /// The refusal for a candidate that is no longer a member.
    pub(crate) fn refuse_removed() -> Status {
        refusal(RejectedRpcParty::Caller, PeerQuarantineReason::Removed)
    }

    /// Handles a response to an outgoing RPC. If this returns an error, the response must be discarded.
    pub(crate) fn on_response(&self, id: u64) -> Result<(), Status> {
        // An older version responds even after being notified that its disk was rolled back.
        if self.is_rolled_back(id) {
            return Err(refusal(RejectedRpcParty::Called, PeerQuarantineReason::RolledBack));
        }
        self.retain(|other, _| other != id);
        Ok(())
    }

    /// Handles the rejection of an outgoing RPC.
    pub(crate) fn on_rejection(&self, id: u64, status: &Status) {
        let Some(reason) = status.metadata().get(KEY) else { return };
        match REASONS.iter().find(|(key, ..)| reason.as_bytes() == key.as_bytes()) {
            // A mismatch of lineages (cluster history ids) does not show which of the two nodes is in the wrong
            // cluster.
            Some((_, RejectedRpcParty::Called, cause) | (_, _, cause @ PeerQuarantineReason::ForeignLineage)) => {
                self.quarantine(id, *cause)
            }
            Some((_, RejectedRpcParty::Caller, cause)) => self.quarantine(self.node_id, *cause),
            None => {}
        }
    }

    /// The highest index that the follower has acknowledged to this node as the leader of this term.
    pub(crate) fn acknowledged(&self, id: u64, term: u64) -> Option<u64> {
        self.lock().acknowledged.get(&id).filter(|(known, _)| *known == term).map(|(_, index)| *index)
    }

    /// Records that the follower has persisted the entry at `index`.
    pub(crate) fn acknowledge(&self, id: u64, term: u64, index: u64) {
        let mut observations = self.lock();
        let known = observations.acknowledged.entry(id).or_default();
        *known = (*known).max((term, index));
    }

    /// Handles a follower that lacks the entry at `index`. `acknowledged` is the highest index that the follower had
    /// acknowledged before the request was sent.
    ///
    /// If this returns an error, the response must be hidden from openraft, which assumes that acknowledged entries are
    /// never lost.
    pub(crate) fn on_missing_entry(&self, id: u64, index: u64, acknowledged: Option<u64>) -> Result<(), Status> {
        if acknowledged.is_none_or(|acknowledged| index > acknowledged) {
            return Ok(());
        }
        self.quarantine(id, PeerQuarantineReason::RolledBack);
        Err(refusal(RejectedRpcParty::Called, PeerQuarantineReason::RolledBack))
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

    /// Whether the quarantine is permanent, so that no later RPC can lift it.
    fn is_final(&self, id: u64, reason: PeerQuarantineReason) -> bool {
        id == self.node_id && matches!(reason, PeerQuarantineReason::LeftBehind | PeerQuarantineReason::RolledBack)
    }

    fn lock(&self) -> MutexGuard<'_, RaftPeerObservations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn refusal(about: RejectedRpcParty, reason: PeerQuarantineReason) -> Status {
    let party = match about {
        RejectedRpcParty::Caller => "the caller",
        RejectedRpcParty::Called => "the called node",
    };
    let mut status = Status::failed_precondition(format!("{party}: {reason}"));
    if let Some(&(key, ..)) = REASONS.iter().find(|(_, of, known)| (*of, *known) == (about, reason)) {
        status.metadata_mut().insert(KEY, MetadataValue::from_static(key));
    }
    status
}

fn to_wire(id: Option<DiskOrLineageId>) -> Bytes {
    id.map(DiskOrLineageId::to_wire).unwrap_or_default()
}

fn storage_error(error: std::io::Error) -> Status {
    Status::unavailable(format!("Raft log storage error: {error}"))
}
