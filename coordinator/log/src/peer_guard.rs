//! Refuses Raft traffic that openraft must not see: calls for a disk that was lost, calls from another cluster, and
//! all traffic of a disk that was rolled back.
//!
//! A disk that was rolled back, for example to a snapshot of its virtual machine, keeps its node id. The leader
//! detects it when it lacks entries that it acknowledged in this term, and tells it. The node records that, and takes
//! no part in the cluster until its data folder is emptied.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use baton_proto::v1::RaftRoute;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::store::{LogStore, RandomId};

/// Why a coordinator and this one refuse each other's calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Estranged {
    /// It came back with another disk, and has forgotten what it acknowledged.
    #[error("it has another disk than before")]
    Disk,
    /// Its disk was rolled back, and lacks entries that it acknowledged.
    #[error("its disk was rolled back to an earlier state")]
    PutBack,
    /// It was removed from the cluster with the disk that it has.
    #[error("it was removed from the cluster")]
    Removed,
    /// Its log is of another cluster with the same name.
    #[error("its log is of another cluster")]
    Lineage,
    /// The cluster was recovered without it.
    #[error("the cluster was recovered without it")]
    LeftBehind,
}

/// The coordinator that a refusal is about: the one that called, or the one that was called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RefusedParty {
    Caller,
    Called,
}

/// The metadata key that carries the reason for a refusal. Older callers only read the text.
const KEY: &str = "baton-estranged";
const REASONS: [(&str, RefusedParty, Estranged); 6] = [
    ("called-disk", RefusedParty::Called, Estranged::Disk),
    ("called-rolled-back", RefusedParty::Called, Estranged::PutBack),
    ("caller-disk", RefusedParty::Caller, Estranged::Disk),
    ("caller-removed", RefusedParty::Caller, Estranged::Removed),
    ("lineage", RefusedParty::Caller, Estranged::Lineage),
    ("caller-left-behind", RefusedParty::Caller, Estranged::LeftBehind),
];

/// The Raft role in which a peer calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    Leader,
    Other,
}

#[derive(Default)]
struct Observations {
    /// For each follower: this node's term as leader, and the highest index that the follower acknowledged in it.
    acknowledged: BTreeMap<u64, (u64, u64)>,
    /// The last call from a coordinator of the cluster that this one replaces.
    former_member_called: Option<Instant>,
}

/// A cheap handle.
#[derive(Clone)]
pub(crate) struct PeerGuard {
    store: LogStore,
    node_id: u64,
    /// See [`crate::Application::is_provisional`].
    is_provisional: Arc<dyn Fn() -> bool + Send + Sync>,
    /// By node id. This node is included if the others refuse it.
    estranged: Arc<watch::Sender<BTreeMap<u64, Estranged>>>,
    observations: Arc<Mutex<Observations>>,
}

impl PeerGuard {
    pub(crate) fn new(
        store: LogStore,
        node_id: u64,
        is_provisional: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        let itself = store.is_rolled_back().then_some((node_id, Estranged::PutBack));
        let estranged = Arc::new(watch::Sender::new(itself.into_iter().collect()));
        Self { store, node_id, is_provisional: Arc::new(is_provisional), estranged, observations: Arc::default() }
    }

    pub(crate) fn estranged(&self) -> watch::Receiver<BTreeMap<u64, Estranged>> {
        self.estranged.subscribe()
    }

    pub(crate) fn former_member_called_within(&self, window: Duration) -> bool {
        self.lock().former_member_called.is_some_and(|at| at.elapsed() < window)
    }

    /// The route for a call of this node. A node that was rolled back makes no calls.
    pub(crate) fn route(&self, format: u32, cluster: String, to: u64) -> Result<RaftRoute, Status> {
        if self.store.is_rolled_back() {
            return Err(Status::failed_precondition(format!("this node: {}", Estranged::PutBack)));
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
        to_wire(self.store.disk())
    }

    /// Accepts or refuses a call for this member's number. Whatever the node learns from it is durable on return.
    pub(crate) async fn admit(&self, route: &RaftRoute, caller: Caller) -> Result<(), Status> {
        let (theirs, own) = (RandomId::from_wire(&route.lineage), self.store.lineage());
        // A log with nothing to lose takes the lineage of its first leader. So does a log that predates lineages.
        let is_foreign =
            theirs != own && !self.store.is_young() && own.is_some_and(|own| theirs.is_some() || own.is_anew());
        if is_foreign {
            return Err(self.refuse_foreign(route, theirs));
        }
        if route.to != self.node_id {
            // A member that has rejoined may still be called by its former id, by a peer that lags behind.
            if self.store.is_empty() {
                self.estrange(self.node_id, Estranged::Disk);
            }
            return Err(refusal(RefusedParty::Called, Estranged::Disk));
        }
        if route.to_rolled_back && !self.store.is_rolled_back() {
            self.store.mark_rolled_back().await.map_err(unwritten)?;
            self.estrange(self.node_id, Estranged::PutBack);
        }
        if self.store.is_rolled_back() {
            return Err(refusal(RefusedParty::Called, Estranged::PutBack));
        }
        if caller == Caller::Leader {
            if let Some(lineage) = theirs.filter(|_| theirs != own) {
                self.store.set_lineage(lineage).await.map_err(unwritten)?;
            }
            // What this node observed as leader no longer holds. A peer that is still unfit refuses the next call.
            self.lock().acknowledged.clear();
            self.retain(|id, why| id != self.node_id && id != route.from && why != Estranged::PutBack);
        }
        Ok(())
    }

    fn refuse_foreign(&self, route: &RaftRoute, lineage: Option<RandomId>) -> Status {
        let ids = [RandomId::from_wire(&route.from_disk), Some(lineage.unwrap_or(RandomId::NO_LINEAGE))];
        let is_former_member = ids.into_iter().flatten().any(|id| self.store.was_left(id));
        if is_former_member {
            self.lock().former_member_called = Some(Instant::now());
            // The former cluster may be healthy. To it, this node is a member that has lost its disk.
            if (self.is_provisional)() {
                return refusal(RefusedParty::Called, Estranged::Disk);
            }
        }
        let why = if is_former_member { Estranged::LeftBehind } else { Estranged::Lineage };
        self.estrange(route.from, why);
        refusal(RefusedParty::Caller, why)
    }

    /// The refusal for a candidate that is no longer a member.
    pub(crate) fn refuse_removed() -> Status {
        refusal(RefusedParty::Caller, Estranged::Removed)
    }

    /// A call of this node was answered. If this returns an error, the answer must not be used.
    pub(crate) fn answered(&self, id: u64) -> Result<(), Status> {
        // An older version answers although it was told that it was rolled back.
        if self.is_rolled_back(id) {
            return Err(refusal(RefusedParty::Called, Estranged::PutBack));
        }
        self.retain(|other, _| other != id);
        Ok(())
    }

    /// A call of this node was refused.
    pub(crate) fn refused(&self, id: u64, status: &Status) {
        let Some(reason) = status.metadata().get(KEY) else { return };
        match REASONS.iter().find(|(word, ..)| reason.as_bytes() == word.as_bytes()) {
            // Different lineages do not say which of the two nodes is in the wrong cluster.
            Some((_, RefusedParty::Called, why) | (_, _, why @ Estranged::Lineage)) => self.estrange(id, *why),
            Some((_, RefusedParty::Caller, why)) => self.estrange(self.node_id, *why),
            None => {}
        }
    }

    /// The highest index that the follower has acknowledged to this node as the leader of this term.
    pub(crate) fn acknowledged(&self, id: u64, term: u64) -> Option<u64> {
        self.lock().acknowledged.get(&id).filter(|(known, _)| *known == term).map(|(_, index)| *index)
    }

    /// The follower has written the entry with this index to its disk.
    pub(crate) fn acknowledge(&self, id: u64, term: u64, index: u64) {
        let mut observations = self.lock();
        let known = observations.acknowledged.entry(id).or_default();
        *known = (*known).max((term, index));
    }

    /// The follower lacks the entry with this index. `acknowledged` is from before the request was sent. If this
    /// returns an error, openraft must not see the answer, because it relies on acknowledgements.
    pub(crate) fn lacks(&self, id: u64, index: u64, acknowledged: Option<u64>) -> Result<(), Status> {
        if acknowledged.is_none_or(|acknowledged| index > acknowledged) {
            return Ok(());
        }
        self.estrange(id, Estranged::PutBack);
        Err(refusal(RefusedParty::Called, Estranged::PutBack))
    }

    fn is_rolled_back(&self, id: u64) -> bool {
        self.estranged.borrow().get(&id) == Some(&Estranged::PutBack)
    }

    fn estrange(&self, id: u64, why: Estranged) {
        self.estranged.send_if_modified(|known| {
            let is_final = known.get(&id).is_some_and(|before| self.is_final(id, *before));
            !is_final && known.insert(id, why) != Some(why)
        });
    }

    /// Clears the refusals of all nodes for which `keep` is false.
    fn retain(&self, keep: impl Fn(u64, Estranged) -> bool) {
        self.estranged.send_if_modified(|known| {
            let before = known.len();
            known.retain(|id, why| keep(*id, *why) || self.is_final(*id, *why));
            known.len() != before
        });
    }

    /// No later call takes these back.
    fn is_final(&self, id: u64, why: Estranged) -> bool {
        id == self.node_id && matches!(why, Estranged::LeftBehind | Estranged::PutBack)
    }

    fn lock(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn refusal(about: RefusedParty, why: Estranged) -> Status {
    let whose = match about {
        RefusedParty::Caller => "the caller",
        RefusedParty::Called => "the called node",
    };
    let mut status = Status::failed_precondition(format!("{whose}: {why}"));
    if let Some(&(word, ..)) = REASONS.iter().find(|(_, of, known)| (*of, *known) == (about, why)) {
        status.metadata_mut().insert(KEY, MetadataValue::from_static(word));
    }
    status
}

fn to_wire(id: Option<RandomId>) -> Bytes {
    id.map(RandomId::to_wire).unwrap_or_default()
}

fn unwritten(error: std::io::Error) -> Status {
    Status::unavailable(format!("the log's storage: {error}"))
}
