//! Replication health: one status per host, whatever the technology.

mod status;

pub use status::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus, STATUS_KEY};
