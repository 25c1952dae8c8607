//! HTTP status endpoints for load balancers. They report each host's role, based on this coordinator's copy of the
//! replicated state and on the reports of the host's agent.
//!
//! Every coordinator responds, not only the leader. In a group with a lease, only the agent knows whether its lease is
//! valid. A host therefore counts as primary only while its agent is sending reports.
//!
//! A coordinator that has had no recent contact with a quorum may be partitioned and know only the old primary. It
//! reports no host as primary, and marks its response as in doubt.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use baton_engine::{assign, lease, state::Group};
use baton_log::RaftLog;
use baton_model::{
    assignment::HostRole,
    ids::{GroupName, HostName},
    time::{Moment, TimeSpan},
};
use baton_platform::clock::Clock;
use baton_web::{HostRoleProvider, HostRoleStatus, UNCONFIRMED_MAX};

use crate::{
    agents::sessions::AgentSessionRegistry,
    http::metrics::CoordinatorMetrics,
    state::{definitions, replica::StateReplica},
};

/// Serves role and health status from the local replica and the agent sessions.
pub struct HttpStatusProvider {
    log: RaftLog<StateReplica>,
    sessions: AgentSessionRegistry,
    clock: Arc<dyn Clock>,
    metrics: Option<Arc<CoordinatorMetrics>>,
}

impl HttpStatusProvider {
    /// `metrics` is `None` if metrics are disabled.
    pub fn new(
        log: RaftLog<StateReplica>,
        sessions: AgentSessionRegistry,
        clock: Arc<dyn Clock>,
        metrics: Option<Arc<CoordinatorMetrics>>,
    ) -> Arc<Self> {
        Arc::new(Self { log, sessions, clock, metrics })
    }

    /// Why the local state may be stale. `None` if a quorum was confirmed recently.
    fn stale_reason(&self, max_age: Duration) -> Option<String> {
        let Some(ago) = self.log.quorum_confirmation_age() else {
            return Some("no quorum since this coordinator started".to_owned());
        };
        if ago < max_age {
            return None;
        }
        let ago = TimeSpan::from_secs(ago.as_secs());
        let since = Moment(self.clock.now_unix_ms().saturating_sub(ago.as_millis())).utc();
        Some(format!("no quorum since {since} ({ago} ago)"))
    }

    /// The role according to the local replica, which may be stale.
    fn local_role_status(
        &self,
        name: &GroupName,
        group: &Group,
        yielding: bool,
        host: Option<&HostName>,
    ) -> Option<HostRoleStatus> {
        match host {
            Some(host) => {
                if !group.definition.hosts.contains(host) {
                    return None;
                }
                let member = definitions::group_of(group).ok()?.member_of(host).cloned();
                let part = assign::host_role_with(group, yielding, member.as_ref());
                // Check the lease only if this host holds one, which means that it has a component that must stop when
                // the lease expires. Any other host reports the role of the group member that it belongs to.
                let holds = lease::lease_holders(group).any(|holder| holder == host);
                let status = self.build_role_status(name, group, part, holds.then_some(host));
                Some(HostRoleStatus { member: member.map(|member| member.to_string()), ..status })
            }
            None => {
                let part = assign::host_role_with(group, yielding, Some(&group.primary));
                let holders: Vec<&HostName> = lease::lease_holders(group).collect();
                let each = holders.iter().map(|host| self.build_role_status(name, group, part, Some(host)));
                // The host with the worst status determines the group's status.
                let worst = each.min_by_key(|status| (status.primary, status.lease_left_ms));
                let status = worst.unwrap_or_else(|| self.build_role_status(name, group, part, None));
                Some(HostRoleStatus { member: Some(group.primary.to_string()), ..status })
            }
        }
    }

    /// The time remaining on the lease that the host's agent last reported.
    fn lease_remaining_ms(&self, host: &HostName, name: &GroupName, group: &Group) -> Option<u64> {
        let (lease_report, ago) = self.sessions.lease_report(host, name)?;
        let ago = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        (lease_report.epoch == group.epoch).then(|| lease_report.lease_left.as_millis().saturating_sub(ago))
    }

    fn build_role_status(
        &self,
        name: &GroupName,
        group: &Group,
        part: HostRole,
        host: Option<&HostName>,
    ) -> HostRoleStatus {
        let leased = group.definition.lease.is_some() && host.is_none_or(|host| !group.suspension.hosts.contains(host));
        let left = host.filter(|_| leased).map(|host| self.lease_remaining_ms(host, name, group));
        let why_not = match (part, left) {
            (HostRole::Primary, None) => None,
            (HostRole::Primary, Some(Some(left))) if left > 0 => None,
            (HostRole::Primary, Some(Some(_))) => Some("its lease has expired".to_owned()),
            (HostRole::Primary, Some(None)) => Some("its agent is not reporting to this coordinator".to_owned()),
            (HostRole::Yielding, _) => Some("it is being demoted".to_owned()),
            (HostRole::Standby, _) => Some("another member is primary".to_owned()),
            (HostRole::Shared, _) => Some("this host does not belong to a member".to_owned()),
        };
        HostRoleStatus {
            group: name.to_string(),
            primary: why_not.is_none(),
            member: None,
            epoch: group.epoch.0,
            lease_left_ms: left.flatten(),
            why_not,
            in_doubt: false,
        }
    }
}

#[async_trait]
impl HostRoleProvider for HttpStatusProvider {
    /// Returns the role status of a host. If `host` is `None`, reports whether the group's primary is serving on all of
    /// its lease-holding hosts.
    async fn role_status(&self, group: &str, host: Option<&str>) -> Option<HostRoleStatus> {
        let name = GroupName::new(group).ok()?;
        let host = host.map(HostName::new).transpose().ok()?;
        // Copy the group and release the Raft log lock, so that HTTP clients cannot slow down the log.
        let (group, yielding) = self.log.with(|replica| {
            let group = replica.state.groups.get(&name)?.clone();
            Some((group, assign::is_demoting(&replica.state, &name)))
        })?;
        let role_status = self.local_role_status(&name, &group, yielding, host.as_ref())?;
        let lease = group.definition.lease.as_ref().map(|rule| rule.lease.lasts.to_std());
        let unsettled =
            || group.unsettled.map(|_| "the primary has not been confirmed since the disaster recovery".to_owned());
        Some(
            match self
                .stale_reason(lease.map_or(UNCONFIRMED_MAX, |lasts| lasts.min(UNCONFIRMED_MAX)))
                .or_else(unsettled)
            {
                None => role_status,
                Some(reason) => HostRoleStatus { primary: false, why_not: Some(reason), in_doubt: true, ..role_status },
            },
        )
    }

    async fn healthy(&self) -> Result<(), String> {
        if let Some(reason) = self.stale_reason(UNCONFIRMED_MAX) {
            return Err(reason);
        }
        let leader = self.log.leadership().borrow().leader_id;
        match leader {
            Some(_) => Ok(()),
            None => Err("no leader is known".to_owned()),
        }
    }

    async fn metrics(&self) -> Option<String> {
        match &self.metrics {
            Some(metrics) => Some(metrics.render().await),
            None => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use baton_log::{RaftNode, RaftOptions, StorageOptions};
    use baton_platform::clock::SystemClock;

    use super::*;

    #[tokio::test]
    async fn coordinator_is_healthy_only_with_quorum() {
        let directory = tempfile::tempdir().expect("a directory");
        let unreachable_peer = |_: u64, node: &RaftNode| Err(format!("{node} is not there"));
        let storage = StorageOptions::file(directory.path().join("log.redb"));
        let log = RaftLog::open(RaftOptions::new(1, "c1"), storage, StateReplica::default(), unreachable_peer)
            .await
            .expect("the Raft log opens");
        let http_status =
            HttpStatusProvider::new(log.clone(), AgentSessionRegistry::new().0, Arc::new(SystemClock::new()), None);
        assert_eq!(http_status.healthy().await, Err("no quorum since this coordinator started".to_owned()));
        let node = RaftNode { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
        log.initialize([(1, node)].into()).await.expect("a cluster");
        let healthy = async {
            while http_status.healthy().await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), healthy).await.expect("its own vote is a majority");
    }
}
