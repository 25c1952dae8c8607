//! Transfers Raft leadership when the leader cannot reach a database primary that holds a lease, but other coordinators
//! can.
//!
//! Only the leader renews leases. Without a transfer, that primary would stop although it is healthy. No failover would
//! start either, because that needs a majority of coordinators that cannot reach it. If there is such a majority,
//! leadership does not move, and a failover is the right response.
//!
//! The new leader must reach every lease-holding host that the current leader reaches, so that leadership does not
//! bounce back and forth.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use baton_engine::{lease, state::ReplicatedState};
use baton_log::RaftLog;
use baton_model::{ids::HostName, time::TimeSpan};

use crate::{
    agents::{sessions::AgentSessionRegistry, silence},
    leader_task::{LeaderTask, LeaderTaskActivation},
    peers::reachability::{ReachabilityPoller, ReachabilitySnapshot},
    state::replica::StateReplica,
};

const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// Extra wait on top of the heartbeat interval, so that the other coordinators also have time to notice a dead host.
const DETECTION_MARGIN: Duration = Duration::from_millis(150);
/// Minimum interval between leadership transfer attempts.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The leader task that transfers leadership to a coordinator that reaches more lease holders.
pub struct LeaderTransferTask {
    pub log: RaftLog<StateReplica>,
    pub sessions: AgentSessionRegistry,
    pub reachability: ReachabilityPoller,
    /// This coordinator's name.
    pub local_name: String,
    /// The agents' heartbeat interval.
    pub heartbeat: Duration,
    /// The time of the last transfer attempt. It is kept across terms, in case this coordinator becomes leader again.
    pub last_attempt: Option<Instant>,
}

/// The hosts of primaries that hold a lease. Each field is recomputed only when its input changes, because there can be
/// tens of thousands of them.
#[derive(Default)]
pub struct LeaseHolderConnectivity {
    /// The log index at which `holders` and `shortest_lease` were read.
    index: u64,
    holders: BTreeSet<HostName>,
    /// The same hosts in the order of their groups, so that a change can be detected without sorting.
    holders_by_group: Vec<HostName>,
    shortest_lease: Option<TimeSpan>,
    reached: BTreeSet<HostName>,
    /// The unreachable holders, and since when.
    missing: BTreeMap<HostName, Instant>,
}

impl LeaseHolderConnectivity {
    fn update(&mut self, state: &ReplicatedState, reached: BTreeSet<HostName>) {
        let mut has_changed = reached != self.reached;
        self.reached = reached;
        if std::mem::replace(&mut self.index, state.index) != state.index {
            let holders = || state.groups.values().flat_map(lease::hosts_to_fence);
            if !self.holders_by_group.iter().eq(holders()) {
                self.holders_by_group = holders().cloned().collect();
                (self.holders, has_changed) = (holders().cloned().collect(), true);
            }
            self.shortest_lease = state.groups.values().filter_map(|group| group.order_lifetime()).min();
        }
        if has_changed {
            let since = |host| self.missing.get(host).copied().unwrap_or_else(Instant::now);
            self.missing = self.holders.difference(&self.reached).map(|host| (host.clone(), since(host))).collect();
        }
    }
}

impl LeaderTask for LeaderTransferTask {
    const NAME: &'static str = "leadership handover";
    const INTERVAL: Duration = TICK_INTERVAL;
    type TermState = LeaseHolderConnectivity;

    async fn tick(&mut self, _: LeaderTaskActivation, connectivity: &mut Self::TermState) -> Duration {
        let reached = silence::reachable_hosts(&self.log, &self.sessions);
        self.log.with(|replica| connectivity.update(&replica.state, reached));
        let LeaseHolderConnectivity { holders, shortest_lease, missing, .. } = connectivity;
        // The wait lets the other coordinators notice a dead host too. It is shorter for a short lease.
        let disconnect_timeout = shortest_lease.map_or(self.heartbeat, |lasts| self.heartbeat.min(lasts.to_std() / 10));
        let timed_out = missing.iter().any(|(host, since)| {
            since.elapsed() >= disconnect_timeout + DETECTION_MARGIN
                && !silence::may_be_reported_reachable(&self.log, &self.sessions, host)
        });
        if timed_out && self.last_attempt.is_none_or(|at| at.elapsed() >= RETRY_DELAY) {
            let survey = self.reachability.quick_snapshot().await;
            let timed = self.log.with(|replica| silence::host_timeouts(&replica.state).into_keys().collect());
            if let Some(successor) = better_connected_peer(&self.local_name, holders, &timed, &survey) {
                self.last_attempt = Some(Instant::now());
                transfer_to(&self.log, &successor).await;
            }
        }
        Self::INTERVAL
    }
}

/// Returns whether leadership has moved.
pub(super) async fn transfer_to(log: &RaftLog<StateReplica>, to: &str) -> bool {
    let members = log.status().members;
    let Some(id) = members.iter().find(|(_, member)| member.node.name == to).map(|(id, _)| *id) else { return false };
    tracing::warn!(to, "transferring leadership: the target reaches a host that this coordinator does not");
    let result = log.transfer_leadership(Some(id)).await;
    result.inspect_err(|error| tracing::warn!(%error, to, "leadership transfer failed")).is_ok()
}

/// Finds a coordinator that would be a better leader because it reaches more of the hosts that hold a lease. It must
/// reach all such hosts that this coordinator reaches, and at least one more. The additional host must be reachable by
/// a majority of coordinators, because one coordinator may simply be late in noticing that it is dead.
///
/// The hosts in `timed` have an `unreachable_after`, which rules that out. For them it is enough that no majority has
/// lost them. This matters when a coordinator runs on the primary's host, and is cut off from the leader with it.
fn better_connected_peer(
    local_name: &str,
    holders: &BTreeSet<HostName>,
    timed: &BTreeSet<HostName>,
    survey: &ReachabilitySnapshot,
) -> Option<String> {
    let is_alive = |host: &HostName| match timed.contains(host) {
        true => survey.unreachable(host).is_none(),
        false => survey.reached_by(host).len() > survey.coordinators / 2,
    };
    find_successor(local_name, holders, is_alive, survey)
}

/// Among the voters that can lead and reach every `relevant` host that this coordinator reaches, returns the one that
/// reaches the most further hosts that satisfy `is_gain`.
pub(super) fn find_successor(
    local_name: &str,
    relevant: &BTreeSet<HostName>,
    is_gain: impl Fn(&HostName) -> bool,
    survey: &ReachabilitySnapshot,
) -> Option<String> {
    let own = survey.connected_hosts.get(local_name)? & relevant;
    let better = survey.connected_hosts.iter().filter_map(|(name, hosts)| {
        let theirs = hosts & relevant;
        let more = theirs.difference(&own).filter(|host| is_gain(host)).count();
        (theirs.is_superset(&own) && more > 0 && survey.can_lead(name)).then_some((more, name))
    });
    better.max_by(|left, right| left.0.cmp(&right.0).then(right.1.cmp(left.1))).map(|(_, name)| name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(names: &[&str]) -> BTreeSet<HostName> {
        names.iter().map(|name| HostName::new(*name).expect("a host's name")).collect()
    }

    fn successor(holders: &[&str], answers: &[(&str, &[&str])]) -> Option<String> {
        let answers = answers.iter().map(|(name, reached)| ((*name).to_owned(), hosts(reached))).collect();
        better_connected_peer(
            "c1",
            &hosts(holders),
            &hosts(&["timed"]),
            &ReachabilitySnapshot { connected_hosts: answers, coordinators: 3, ..ReachabilitySnapshot::default() },
        )
    }

    #[test]
    fn leader_steps_down_if_majority_reaches_primary_but_it_cannot() {
        let db = ["db1"];
        assert_eq!(successor(&db, &[("c1", &[]), ("c2", &["db1"]), ("c3", &["db1"])]).as_deref(), Some("c2"));
        assert_eq!(successor(&db, &[("c1", &["db1"]), ("c2", &["db1"]), ("c3", &["db1"])]), None);
        // A majority cannot reach the host, so a failover is needed instead.
        assert_eq!(successor(&db, &[("c1", &[]), ("c2", &["db1"]), ("c3", &[])]), None);
        assert_eq!(successor(&db, &[("c1", &[]), ("c2", &["db1"])]), None, "one of three is no majority");
        // The unreachable host holds no lease, so leadership does not need to move.
        assert_eq!(successor(&[], &[("c1", &[]), ("c2", &["db1"]), ("c3", &["db1"])]), None);
    }

    #[test]
    fn one_peer_is_enough_for_a_host_with_unreachable_after() {
        let db = ["timed"];
        assert_eq!(successor(&db, &[("c1", &[]), ("c2", &["timed"])]).as_deref(), Some("c2"));
        assert_eq!(successor(&db, &[("c1", &[]), ("c2", &["timed"]), ("c3", &[])]), None);
    }

    #[test]
    fn new_leader_must_reach_all_currently_reachable_primaries() {
        let both = ["db1", "db2"];
        let crossed: &[(&str, &[&str])] = &[("c1", &["db1"]), ("c2", &["db2"]), ("c3", &["db2"])];
        assert_eq!(successor(&both, crossed), None, "otherwise leadership would bounce back and forth");
        let wide: &[(&str, &[&str])] = &[("c1", &["db1"]), ("c2", &["db2"]), ("c3", &["db1", "db2"])];
        assert_eq!(successor(&both, wide).as_deref(), Some("c3"));
    }
}
