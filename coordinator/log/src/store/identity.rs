//! The ids of this disk, of the cluster's history on it (its lineage), and of the clusters that it has replaced.

use std::fmt;
use std::io;
use std::num::ParseIntError;
use std::str::FromStr;

use bytes::Bytes;
use openraft::{AsyncRuntime, LogIdOptionExt};
use rand::Rng;
use serde::{Deserialize, Serialize};

use super::LogStore;
use super::committer::Change;

/// The first bytes of the lineage of a cluster that has begun anew. The other twelve are random enough.
const ANEW: &[u8] = b"anew";

/// Sixteen random bytes, which nothing else has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RandomId([u8; 16]);

impl RandomId {
    /// Stands for the lineage of a cluster that predates lineages.
    pub(crate) const NO_LINEAGE: Self = Self([0; 16]);

    pub(crate) fn new<R: AsyncRuntime>() -> Self {
        let mut bytes = [0; 16];
        R::thread_rng().fill_bytes(&mut bytes);
        Self(bytes)
    }

    /// The lineage of a cluster that has begun anew.
    pub(crate) fn anew<R: AsyncRuntime>() -> Self {
        let Self(mut bytes) = Self::new::<R>();
        bytes[..ANEW.len()].copy_from_slice(ANEW);
        Self(bytes)
    }

    pub(crate) fn is_anew(self) -> bool {
        self.0.starts_with(ANEW)
    }

    /// `None` if an older version sent nothing.
    pub(crate) fn from_wire(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    pub(crate) fn to_wire(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }
}

/// For copies outside of the log, for example in a backup.
impl fmt::Display for RandomId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl FromStr for RandomId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u128::from_str_radix(text, 16).map(|number| Self(number.to_be_bytes()))
    }
}

/// The ids that the file contains.
#[derive(Debug, Default)]
pub(super) struct Identity {
    pub(super) disk: Option<RandomId>,
    pub(super) lineage: Option<RandomId>,
    /// Lineages of the clusters that this one has replaced. Older versions also listed their disks.
    pub(super) left: Vec<RandomId>,
    /// A leader has found that this log lacks entries that it acknowledged.
    pub(super) is_rolled_back: bool,
}

impl Identity {
    /// The ids by which coordinators of this cluster, and of those before it, can be recognised.
    pub(super) fn ids(&self) -> Vec<RandomId> {
        [self.lineage.unwrap_or(RandomId::NO_LINEAGE)].into_iter().chain(self.left.iter().copied()).collect()
    }
}

impl LogStore {
    /// `None` before [`LogStore::claim`].
    pub(crate) fn disk(&self) -> Option<RandomId> {
        self.memory().identity.disk
    }

    /// The lineage of the cluster whose log this is. `None` if the log is older than lineages.
    pub(crate) fn lineage(&self) -> Option<RandomId> {
        self.memory().identity.lineage
    }

    /// See [`Identity::ids`].
    pub(crate) fn ids(&self) -> Vec<RandomId> {
        self.memory().identity.ids()
    }

    /// Whether the cluster has begun anew without the coordinator that has this disk or this history.
    pub(crate) fn was_left(&self, id: RandomId) -> bool {
        self.memory().identity.left.contains(&id)
    }

    /// Term and index of the last entry.
    pub(crate) fn end(&self) -> (u64, u64) {
        self.memory().last.map_or((0, 0), |last| (**last.committed_leader_id(), last.index))
    }

    /// Whether the log has never had an entry.
    pub(crate) fn is_empty(&self) -> bool {
        self.memory().last.is_none()
    }

    /// Whether the log has at most the entry that makes a cluster, so that nothing can be forgotten
    /// or overwritten.
    pub(crate) fn is_young(&self) -> bool {
        self.memory().last.next_index() <= 1
    }

    /// Durable on return.
    pub(crate) async fn set_lineage(&self, lineage: RandomId) -> io::Result<()> {
        self.write(Change::Lineage(lineage)).await?;
        self.memory().identity.lineage = Some(lineage);
        Ok(())
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.memory().identity.is_rolled_back
    }

    /// Durable on return.
    pub(crate) async fn mark_rolled_back(&self) -> io::Result<()> {
        self.write(Change::RolledBack).await?;
        self.memory().identity.is_rolled_back = true;
        Ok(())
    }
}
