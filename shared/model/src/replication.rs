//! Replication health: one technology-independent status per host, and one assessment per standby of whether it is
//! ready for promotion.
//!
//! A [`crate::database::Database`] converts the result of a periodic status query (a sample) into a
//! [`ReplicationStatus`]. The coordinator compares the standbys with the primary. Its assessment is used by the status
//! output, alerts, metrics, the data-loss estimate, and the checks before a run.

mod member_status;
mod progress;
mod replica;
pub mod slots;
mod status;

pub use member_status::{MemberReplicationStatus, StandbyProblem, StandbyPromotionReadiness};
pub use progress::ReplicationProgress;
pub use replica::{
    CommitQuorum, DISCARD_PERMIT_KEY, PLACEHOLDER_STANDBY, REPLICA_KEY, ReplicaState, ReplicationPosition,
    StreamPosition, WAL_AGE_KEY,
};
pub use status::{
    ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus, STATUS_KEY, TABLE_PREFIX, TableDefinitions,
};
