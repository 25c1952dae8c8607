//! Builds the snapshots of groups, and gathers the evidence that decisions request.

use std::{collections::BTreeSet, sync::Arc};

use baton_decision::{
    Failure, GroupSnapshot,
    admission::RunTrigger,
    evidence::{CheckedPlan, Evidence, EvidenceRequest},
    failover, repairs,
};
use baton_engine::{lease::lease_holders, state};
use baton_log::RaftLog;
use baton_model::{
    group::Group,
    ids::{GroupName, RunId},
    outcome::Fault,
    plan::ExecutionPlan,
    time::{Moment, TimeSpan},
};
use baton_platform::clock::Clock;
use parking_lot::Mutex;

use super::logins::SLOW_LOGIN_TIMEOUT;
use crate::{
    admission::readiness_task::RunbookReadinessChecker,
    agents::sessions::AgentSessionRegistry,
    blocking,
    peers::reachability::{ReachabilityPoller, ReachabilitySnapshot},
    proposer::RaftProposer,
    state::replica::StateReplica,
};

/// Clones share state.
#[derive(Clone)]
pub struct GroupObserver {
    pub proposer: RaftProposer,
    pub reachability: ReachabilityPoller,
    pub readiness: RunbookReadinessChecker,
    pub clock: Arc<dyn Clock>,
    /// How long a host may be unreachable while its agent restarts.
    pub reconnect_time: TimeSpan,
    /// The runs whose failure condition is being rechecked.
    pub rechecking: Arc<Mutex<BTreeSet<RunId>>>,
}

impl GroupObserver {
    pub(super) fn log(&self) -> &RaftLog<StateReplica> {
        self.readiness.admission().log
    }

    pub(super) fn sessions(&self) -> &AgentSessionRegistry {
        self.readiness.admission().sessions
    }

    pub(super) fn clock(&self) -> Moment {
        Moment(self.clock.monotonic_ms())
    }

    pub(super) fn snapshot(&self, name: &GroupName, survey: &ReachabilitySnapshot) -> Option<GroupSnapshot> {
        let mut snapshot = self.readiness.snapshot(name, survey, self.clock())?;
        snapshot.reconnect_time = self.reconnect_time;
        // A new leader checks a silent host before its first poll has completed.
        if survey.coordinators == 0 {
            snapshot.voters = self.reachability.voters();
        }
        Some(snapshot)
    }

    pub(super) async fn gather(
        &self,
        snapshot: &GroupSnapshot,
        request: &EvidenceRequest,
        failure: Option<&Failure>,
    ) -> Evidence {
        match request {
            EvidenceRequest::HostCheck { host, unreachable_after } => {
                self.check_host(snapshot, host, *unreachable_after).await
            }
            EvidenceRequest::StandbyLogins => {
                Evidence::StandbyLogins(self.check_logins(snapshot.name(), SLOW_LOGIN_TIMEOUT).await)
            }
            EvidenceRequest::SilentHosts(hosts) => {
                let watched = Vec::from_iter(snapshot.policy().into_iter().flat_map(|own| own.condition.components()));
                Evidence::SilentHosts(
                    self.check_silent_hosts(snapshot.group(), &snapshot.definition, &watched, hosts).await,
                )
            }
            EvidenceRequest::ReplicationLogins => {
                Evidence::ReplicationLogins(self.readiness.retry_logins(snapshot).await)
            }
            EvidenceRequest::FailoverPlan { to, .. } => {
                Evidence::Plan(self.check_plan(|| failover::plan(snapshot, to.clone(), failure)).await)
            }
            EvidenceRequest::RepairPlan { repair, .. } => {
                Evidence::Plan(self.check_plan(|| repairs::plan(snapshot, repair)).await)
            }
        }
    }

    async fn check_plan(&self, plan: impl FnOnce() -> Result<Arc<ExecutionPlan>, Fault>) -> Result<CheckedPlan, Fault> {
        let plan = blocking::run_now(plan)?;
        let admission = self.readiness.admission().check_start(&plan, RunTrigger::Automatic).await;
        Ok(CheckedPlan { plan, admission })
    }

    /// Whether a primary whose agent is silent may still serve.
    pub async fn may_primary_serve(&self, group: &state::Group, definition: &Group) -> bool {
        if group.primary_database_host().is_some() {
            return !self.check_logins(&definition.name, SLOW_LOGIN_TIMEOUT).await.succeeded.is_empty();
        }

        let components = Vec::from_iter(definition.components.keys());
        let hosts = BTreeSet::from_iter(lease_holders(group).cloned());
        !group.suspension.hosts.is_empty()
            || !self.check_silent_hosts(group, definition, &components, &hosts).await.is_empty()
    }
}
