//! The evidence that a decision can request from the hosts. The leader gathers it, and the forecast assumes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_engine::{
    failure_detection::{CoordinatorHealthReport, StandbyLogins},
    state::RepairTarget,
};
use baton_model::{
    ids::{HostName, MemberName, RunId},
    outcome::Fault,
    plan::ExecutionPlan,
    time::{Moment, TimeSpan},
};

use crate::{
    Candidate,
    admission::{RunAdmissionDecision, readiness::DryRunFindings},
};

/// The responses to the requests of earlier decisions.
pub type GatheredEvidence = BTreeMap<EvidenceRequest, Evidence>;

/// A request for a plan names the state that it is for, so that a later decision cannot use an outdated one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvidenceRequest {
    /// Whether the standbys and the other coordinators have lost the primary's silent host too.
    HostCheck { host: HostName, unreachable_after: TimeSpan },
    /// Whether the standbys can log in to the primary.
    StandbyLogins,
    /// Whether these hosts still serve, although their agents are silent.
    SilentHosts(BTreeSet<HostName>),
    /// Whether the standbys can replicate from each other.
    ReplicationLogins,
    /// The result of [`crate::failover::plan`] and of its dry run.
    FailoverPlan { to: Option<MemberName>, revision: u64, supersedes: Option<RunId> },
    /// The result of [`crate::repairs::plan`] and of its dry run.
    RepairPlan { repair: RepairTarget, revision: u64, last_run: u64 },
}

pub enum Evidence {
    HostCheck {
        /// On the monotonic clock.
        began: Moment,
        logins: StandbyLogins,
        reports: Vec<CoordinatorHealthReport>,
    },
    StandbyLogins(StandbyLogins),
    /// The hosts that still serve, each with the reason.
    SilentHosts(BTreeMap<HostName, String>),
    ReplicationLogins(DryRunFindings),
    Plan(Result<CheckedPlan, Fault>),
}

pub struct CheckedPlan {
    pub plan: Arc<ExecutionPlan>,
    pub admission: RunAdmissionDecision,
}

impl EvidenceRequest {
    pub(crate) fn candidate(&self) -> Candidate {
        match self {
            Self::HostCheck { .. } => Candidate::FastFailover,
            Self::RepairPlan { repair, .. } => Candidate::Repair(repair.clone()),
            Self::StandbyLogins | Self::SilentHosts(_) | Self::ReplicationLogins | Self::FailoverPlan { .. } => {
                Candidate::Failover
            }
        }
    }
}
