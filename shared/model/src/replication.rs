//! Replication health: one status per host, whatever the technology, and one assessment per standby.
//!
//! A [`ReplicationSource`] turns the answer of a group's sample into a [`ReplicationStatus`]. [`assess`] compares the
//! standbys with the primary. Status, alerts, metrics, the data-loss estimate and admission all use that result.

mod assessment;
mod availability_group;
mod expressions;
mod postgresql;
mod progress;
mod source;
mod status;

pub use assessment::{Assessment, HostSample, MemberReplication, SampleEvidence, StandbyProblem, assess};
pub use expressions::{StatusExpressions, output_scope};
pub use postgresql::{void_contradicted_proof, voided_proof_time};
pub use progress::ReplicationProgress;
pub use source::ReplicationSource;
pub use status::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus, STATUS_KEY};
