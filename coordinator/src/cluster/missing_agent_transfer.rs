//! Transfers Raft leadership when the leader has lacked an agent for some time, although other coordinators reach it.
//!
//! Only the leader samples hosts and sends orders, so a failover needs its connections to the standbys too.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use baton_engine::state::ReplicatedState;
use baton_log::RaftLog;
use baton_model::ids::HostName;

use super::leader_transfer::{find_successor, transfer_to};
use crate::{
    leader_task::{LeaderTask, LeaderTaskActivation},
    peers::reachability::{ReachabilityPoller, ReachabilitySnapshot},
    state::replica::StateReplica,
};

/// A failed transfer costs an election, after which every group's `grace` and `for` begin again.
const RETRY_DELAY: Duration = Duration::from_secs(300);

pub struct MissingAgentTransferTask {
    pub log: RaftLog<StateReplica>,
    pub reachability: ReachabilityPoller,
    /// This coordinator's name.
    pub local_name: String,
    /// The target of the last transfer, and its time, if it failed.
    pub last_failure: Option<(String, Instant)>,
}

impl LeaderTask for MissingAgentTransferTask {
    const NAME: &'static str = "leadership handover for missing agents";
    const INTERVAL: Duration = Duration::from_secs(5);
    type TermState = ();

    async fn tick(&mut self, _: LeaderTaskActivation, (): &mut Self::TermState) -> Duration {
        let survey = self.reachability.quick_snapshot().await;
        let successor =
            self.log.with(|replica| choose_successor(&self.local_name, || used_hosts(&replica.state), &survey));

        if let Some(successor) = successor
            && !has_just_failed(&successor, self.last_failure.as_ref(), Instant::now())
        {
            let has_moved = transfer_to(&self.log, &successor).await;
            self.last_failure = (!has_moved).then(|| (successor, Instant::now()));
        }
        Self::INTERVAL
    }
}

fn has_just_failed(successor: &str, last_failure: Option<&(String, Instant)>, now: Instant) -> bool {
    last_failure.is_some_and(|(target, at)| target == successor && now < *at + RETRY_DELAY)
}

fn used_hosts(state: &ReplicatedState) -> BTreeSet<HostName> {
    state.groups.values().flat_map(|group| &group.definition.hosts).cloned().collect()
}

/// A host that a majority cannot reach is no reason to move: a failover is the right response.
fn choose_successor(
    local_name: &str,
    used_hosts: impl FnOnce() -> BTreeSet<HostName>,
    survey: &ReachabilitySnapshot,
) -> Option<String> {
    let missing = survey.missing_agents.get(local_name)?;
    let is_gain = |host: &HostName| missing.contains(host) && survey.unreachable(host).is_none();
    find_successor(local_name, &used_hosts(), is_gain, survey)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(names: &[&str]) -> BTreeSet<HostName> {
        names.iter().map(|name| HostName::new(*name).expect("a name")).collect()
    }

    #[test]
    fn failed_transfer_delays_only_a_retry_to_the_same_voter() {
        let failed_at = Instant::now();
        let failure = ("c3".to_owned(), failed_at);
        let next_tick = failed_at + MissingAgentTransferTask::INTERVAL;

        assert!(has_just_failed("c3", Some(&failure), next_tick));
        assert!(!has_just_failed("c3", Some(&failure), failed_at + RETRY_DELAY));
        assert!(!has_just_failed("c1", Some(&failure), next_tick));
        assert!(!has_just_failed("c3", None, next_tick));
    }

    #[test]
    fn leader_without_a_standby_hands_over_only_to_an_electable_voter() {
        let successor = |change: &dyn Fn(&mut ReachabilitySnapshot)| {
            // c1 was lost together with db1.
            let mut survey = ReachabilitySnapshot {
                connected_hosts: [("c2".into(), hosts(&["db2"])), ("c3".into(), hosts(&["db2", "db3"]))].into(),
                missing_agents: [("c2".into(), hosts(&["db3"]).into())].into(),
                unreachable_voters: [("c3".into(), vec!["c1".into()])].into(),
                coordinators: 3,
                ..ReachabilitySnapshot::default()
            };
            change(&mut survey);
            choose_successor("c2", || hosts(&["db1", "db2", "db3"]), &survey)
        };

        assert_eq!(successor(&|_| {}).as_deref(), Some("c3"));
        assert_eq!(successor(&|survey| survey.missing_agents.clear()), None, "the agent may be about to connect");
        let both = || vec!["c1".to_owned(), "c2".to_owned()];
        let closed = successor(&|survey| survey.unreachable_voters = [("c3".into(), both())].into());
        assert_eq!(closed, None, "c3 would lose the election");
        let crossed = successor(&|survey| survey.connected_hosts.extend([("c3".to_owned(), hosts(&["db3"]))]));
        assert_eq!(crossed, None, "leadership would bounce back and forth");
        let minority = successor(&|survey| survey.connected_hosts.extend([("c1".to_owned(), hosts(&["db2"]))]));
        assert_eq!(minority, None, "a majority cannot reach db3");
    }
}
