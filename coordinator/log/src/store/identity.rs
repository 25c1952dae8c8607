//! The ids stored in a Raft log file: the disk id, the cluster history id (lineage), and the ids of the clusters that
//! disaster recovery replaced.

use std::fmt;
use std::io;
use std::num::ParseIntError;
use std::str::FromStr;

use bytes::Bytes;
use openraft::{AsyncRuntime, LogIdOptionExt};
use rand::Rng;
use serde::{Deserialize, Serialize};

use super::LogStore;
use super::committer::LogStoreChange;

/// The first four bytes of a cluster history id (lineage) that disaster recovery created. The other twelve bytes are
/// random.
const RECOVERY_PREFIX: &[u8] = b"anew";

/// A unique 16-byte random id for a disk or for a cluster's history (its lineage).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskOrClusterId([u8; 16]);

impl DiskOrClusterId {
    /// The placeholder lineage (cluster history id) of a cluster created before lineages existed.
    pub(crate) const NO_LINEAGE: Self = Self([0; 16]);

    pub(crate) fn new<R: AsyncRuntime>() -> Self {
        let mut bytes = [0; 16];
        R::thread_rng().fill_bytes(&mut bytes);
        Self(bytes)
    }

    /// Generates the history id (lineage) for a cluster that is created by disaster recovery.
    pub(crate) fn recovery_lineage<R: AsyncRuntime>() -> Self {
        let Self(mut bytes) = Self::new::<R>();
        bytes[..RECOVERY_PREFIX.len()].copy_from_slice(RECOVERY_PREFIX);
        Self(bytes)
    }

    pub(crate) fn is_recovery_lineage(self) -> bool {
        self.0.starts_with(RECOVERY_PREFIX)
    }

    /// Parses an id received from a peer. Returns `None` if an older version sent no id.
    pub(crate) fn from_wire(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    pub(crate) fn to_wire(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

/// Formats the id as text for storage outside the log, for example in a backup.
impl fmt::Display for DiskOrClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl FromStr for DiskOrClusterId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u128::from_str_radix(text, 16).map(|number| Self(number.to_be_bytes()))
    }
}

/// The ids stored in the log file.
#[derive(Debug, Default)]
pub(super) struct LogIdentity {
    pub(super) disk: Option<DiskOrClusterId>,
    pub(super) lineage: Option<DiskOrClusterId>,
    /// The history ids (lineages) of the clusters that this one replaced through disaster recovery. Older versions also
    /// stored the disk ids of those clusters here.
    pub(super) replaced_ids: Vec<DiskOrClusterId>,
    /// Whether a leader has detected that this log lacks entries that this node had acknowledged.
    pub(super) is_rolled_back: bool,
}

impl LogIdentity {
    /// Returns the history ids (lineages) of this cluster and of the clusters that it replaced.
    pub(super) fn ids(&self) -> Vec<DiskOrClusterId> {
        [self.lineage.unwrap_or(DiskOrClusterId::NO_LINEAGE)]
            .into_iter()
            .chain(self.replaced_ids.iter().copied())
            .collect()
    }
}

impl LogStore {
    /// Returns this disk's id, or `None` before [`LogStore::claim`] has been called.
    pub(crate) fn disk_id(&self) -> Option<DiskOrClusterId> {
        self.cache().identity.disk
    }

    /// Returns the lineage (history id) of this log's cluster, or `None` if the log was created before lineages
    /// existed.
    pub(crate) fn lineage(&self) -> Option<DiskOrClusterId> {
        self.cache().identity.lineage
    }

    /// See [`LogIdentity::ids`].
    pub(crate) fn ids(&self) -> Vec<DiskOrClusterId> {
        self.cache().identity.ids()
    }

    /// Returns whether `id`, a disk id or a cluster history id, belongs to a cluster that disaster recovery replaced.
    pub(crate) fn was_replaced(&self, id: DiskOrClusterId) -> bool {
        self.cache().identity.replaced_ids.contains(&id)
    }

    /// Term and index of the last entry.
    pub(crate) fn last_position(&self) -> (u64, u64) {
        self.cache().last.map_or((0, 0), |last| (**last.committed_leader_id(), last.index))
    }

    /// Whether the log has never had an entry.
    pub(crate) fn is_empty(&self) -> bool {
        self.cache().last.is_none()
    }

    /// Returns whether the log is empty or contains only the cluster's initial entry. Such a log has no data to lose.
    pub(crate) fn is_at_most_bootstrapped(&self) -> bool {
        self.cache().last.next_index() <= 1
    }

    /// Stores the cluster's lineage (history id). The write is durable on return.
    pub(crate) async fn set_lineage(&self, lineage: DiskOrClusterId) -> io::Result<()> {
        self.write(LogStoreChange::Lineage(lineage)).await?;
        self.cache().identity.lineage = Some(lineage);
        Ok(())
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.cache().identity.is_rolled_back
    }

    /// Records that this log has lost entries that it had acknowledged. The write is durable on return.
    pub(crate) async fn mark_rolled_back(&self) -> io::Result<()> {
        self.write(LogStoreChange::RolledBack).await?;
        self.cache().identity.is_rolled_back = true;
        Ok(())
    }
}
