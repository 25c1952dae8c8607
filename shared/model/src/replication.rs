//! Replication health: one technology-independent status per host, and one assessment per standby.
//!
//! A [`ReplicationStatusSource`] converts the result of a periodic status query (a sample) into a
//! [`ReplicationStatus`]. [`assess`] compares the standbys with the primary. The status output, alerts, metrics,
//! data-loss estimate and checks before a run all use that assessment.

mod assessment;
mod availability_group;
mod expressions;
mod postgresql;
mod progress;
mod source;
mod status;

pub use assessment::{
    GroupReplicationSamples, HostReplicationSample, MemberReplicationStatus, StandbyProblem, StandbyPromotionReadiness,
    assess,
};
pub use expressions::{ReplicationStatusExpressions, output_scope};
pub use postgresql::{void_contradicted_proof, voided_proof_time};
pub use progress::ReplicationProgress;
pub use source::ReplicationStatusSource;
pub use status::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus, STATUS_KEY};
