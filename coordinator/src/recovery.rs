//! Detects that the replicated state is older than what agents have seen, and recovers above their numbers.
//!
//! This happens when the coordinators are rolled back, restored from a backup, or bootstrapped again. A restored backup
//! stays provisional until the agents confirm that no other cluster is running.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_engine::{command::Command, level::Level};
use baton_log::{Log, node_id};
use baton_model::{
    author::Actor,
    fence::LeaderTerm,
    group::Group,
    ids::{GroupName, HostName, MemberName},
    outcome::Fault,
    view::ClusterView,
};

use crate::{
    greetings::Greetings,
    leader::{Activation, LeaderTask},
    proposer::{ProposalError, Proposer},
    replica::Replica,
    sessions::Sessions,
};

mod conflict;
mod target;
mod witnesses;

use conflict::LeaderIdentity;
pub use target::RecoveryTarget;
pub use witnesses::Witnesses;

/// A running coordinator calls its peers several times in this interval.
const FORMER_MEMBER_WINDOW: Duration = Duration::from_secs(5);
const OTHER_CLUSTER_SEEN: &str = "another cluster was running after the restore; unless it is gone for good, \
                                  empty this coordinator's data folder and replace it in that cluster";

/// A cheap handle.
#[derive(Clone)]
pub struct Recovery {
    pub log: Log<Replica>,
    pub proposer: Proposer,
    pub sessions: Sessions,
    pub greetings: Greetings,
}

/// The part of the cluster's status that concerns recovery.
pub struct RecoveryStatus {
    hosts_ahead: BTreeMap<HostName, String>,
    restore_pending: Option<String>,
}

impl RecoveryStatus {
    pub fn add_to(self, view: ClusterView) -> ClusterView {
        ClusterView { hosts_ahead: self.hosts_ahead, restore_pending: self.restore_pending, ..view }
    }
}

impl LeaderTask for Recovery {
    const NAME: &'static str = "recovery";
    const INTERVAL: Duration = Duration::from_millis(500);
    // The log soon grows past the index that a host reports.
    const WAKES_ON_ELECTION: bool = true;
    type TermState = ();

    async fn tick(&mut self, _: Activation, (): &mut ()) -> Duration {
        if self.is_provisional() {
            self.take_over_if_safe().await;
        } else {
            self.check_hosts().await;
        }
        Self::INTERVAL
    }
}

impl Recovery {
    async fn take_over_if_safe(&self) {
        // Until agents and empty coordinators have had the time to connect, their sessions prove nothing.
        let is_settled = self.sessions.is_settled();
        if self.log.former_member_called_within(FORMER_MEMBER_WINDOW)
            || is_settled && self.witnesses().await.other_coordinator().is_some()
        {
            // That cluster may only be restarting when it is next silent, so from now on an operator must decide.
            let undisputed: Vec<GroupName> = self.log.with(|replica| {
                let groups = replica.state.groups.iter().filter(|(_, group)| group.disputed.is_none());
                groups.map(|(name, _)| name.clone()).collect()
            });
            self.dispute(undisputed.into_iter().map(|group| (group, OTHER_CLUSTER_SEEN.to_owned()))).await;
        } else if is_settled
            && let Err(error) = self.take_over(self.proposer.itself(), "no other cluster is running", 0).await
        {
            tracing::debug!(%error, "the restored backup does not take over yet");
        }
    }

    /// Whether another cluster was seen since the restore. Only `baton cluster recover` takes over then.
    fn check_no_other_cluster_was_seen(&self) -> Result<(), Fault> {
        let is_disputed = self.log.with(|replica| replica.state.groups.values().any(|group| group.disputed.is_some()));
        if is_disputed { Err(Fault::new("BTN-0295", format!("{OTHER_CLUSTER_SEEN}."), "")) } else { Ok(()) }
    }

    pub fn is_provisional(&self) -> bool {
        self.log.with(|replica| replica.state.is_provisional())
    }

    pub async fn status(&self) -> RecoveryStatus {
        let restore_pending = match self.is_provisional() {
            true => Some(match self.check_no_other_cluster_was_seen().and(self.check_no_other_cluster(0).await) {
                Ok(()) => "it is waiting for agents to connect".to_owned(),
                Err(fault) => fault.message.trim_end_matches('.').to_owned(),
            }),
            false => None,
        };
        RecoveryStatus { hosts_ahead: self.check_hosts().await, restore_pending }
    }

    /// Returns the connected hosts that have seen newer state than this leader, each with the evidence. Their groups
    /// are marked as disputed before this returns.
    pub async fn check_hosts(&self) -> BTreeMap<HostName, String> {
        let mut reports = self.sessions.high_water_marks();
        let leader = self.identity();
        self.log.with(|replica| reports.retain(|(_, marks)| conflict::find(&replica.state, &leader, marks).is_some()));
        // Agents learn only committed state. So a leader that is confirmed after a report has all of it, unless
        // entries were lost.
        if reports.is_empty() || self.log.read_index().await.is_err() {
            return BTreeMap::new();
        }
        let leader = self.identity();
        let (mut hosts, mut disputes) = (BTreeMap::new(), BTreeMap::<GroupName, String>::new());
        self.log.with(|replica| {
            let state = &replica.state;
            for (host, marks) in reports {
                let Some(evidence) = conflict::find(state, &leader, &marks) else { continue };
                let groups = conflict::affected_groups(state, &host, &marks);
                for group in groups.filter(|group| state.level >= Level(7) && state.groups[group].disputed.is_none()) {
                    disputes.entry(group).or_insert_with(|| format!("{host} {evidence}"));
                }
                hosts.insert(host, evidence);
            }
        });
        self.dispute(disputes).await;
        hosts
    }

    async fn dispute(&self, disputes: impl IntoIterator<Item = (GroupName, String)>) {
        for (group, evidence) in disputes {
            tracing::error!(%group, "the recorded state is outdated: {evidence}");
            let command = Command::DisputeGroup { group: group.clone(), evidence };
            if let Err(error) = self.proposer.propose(self.proposer.itself(), "", None, command).await {
                tracing::warn!(%group, %error, "cannot mark the group as disputed; the next check tries again");
            }
        }
    }

    /// Evidence from a connected host that this member was not the primary in the newest epoch that the hosts have seen.
    pub fn evidence_against_primary(&self, group: &Group, member: &MemberName) -> Option<String> {
        let reports = self.sessions.high_water_marks();
        let of_hosts = reports.iter().filter(|(host, _)| group.hosts.contains_key(host));
        let of_group = of_hosts
            .filter_map(|(host, marks)| Some((host, marks.groups.iter().find(|of| of.group == group.name.as_str())?)));
        let epoch = of_group.clone().map(|(_, marks)| marks.epoch).max().filter(|epoch| *epoch > 0)?;
        let mut newest = of_group.filter(|(_, marks)| marks.epoch == epoch);
        if let Some((host, marks)) = newest.clone().find(|(_, marks)| !marks.primary.is_empty()) {
            let last = MemberName::new(marks.primary.as_str()).ok().filter(|last| last != member)?;
            return Some(format!("the agent of {host} reports that {last} was the last primary"));
        }
        let own_hosts = &group.members.get(member)?.hosts;
        let (host, _) = newest.find(|(host, _)| own_hosts.values().any(|hosts| hosts.0.contains(host)))?;
        Some(format!("the agent of {host} reports that {member} was not the primary in epoch {epoch}"))
    }

    /// The groups that connected hosts have assignments for, and that this state does not know.
    pub fn unknown_groups(&self) -> BTreeSet<GroupName> {
        let reports = self.sessions.high_water_marks();
        let assigned = reports.iter().flat_map(|(_, marks)| &marks.groups).filter(|marks| marks.epoch > 0);
        self.log.with(|replica| {
            let unknown = assigned.filter(|marks| conflict::recorded_numbers(&replica.state, marks).is_none());
            unknown.filter_map(|marks| GroupName::new(marks.group.as_str()).ok()).collect()
        })
    }

    fn identity(&self) -> LeaderIdentity {
        let leadership = self.log.leadership().borrow().clone();
        let generation = self.log.with(|replica| replica.state.generation);
        LeaderIdentity {
            cluster_id: self.log.lineage(),
            term: LeaderTerm { generation, term: leadership.term },
            name: leadership.leader.map(|node| node.name).unwrap_or_default(),
        }
    }

    pub async fn witnesses(&self) -> Witnesses {
        Witnesses::gather(&self.log, &self.sessions, &self.greetings, self.log.ends().await.into_keys())
    }

    /// Refuses if another cluster may still be running. `unheard` is the accepted number of disconnected hosts.
    pub async fn check_no_other_cluster(&self, unheard: u32) -> Result<(), Fault> {
        if self.is_provisional() && self.log.former_member_called_within(FORMER_MEMBER_WINDOW) {
            return Err(Fault::new(
                "BTN-0295",
                "a coordinator of the former cluster is still running, and has newer state than the backup.",
                "If a majority is running, empty this coordinator's data folder and replace it there. \
                 Otherwise force a quorum on the running one, or stop it.",
            ));
        }
        self.witnesses().await.check(unheard)
    }

    /// The generation and the numbers with which this coordinator would continue.
    pub fn target(&self) -> RecoveryTarget {
        let (reports, now) = (self.sessions.high_water_marks(), self.proposer.now());
        let number = node_id::member_number(self.log.id());
        self.log.with(|replica| RecoveryTarget::above(&replica.state, &reports, number, now))
    }

    /// Makes a restored backup the cluster that hosts obey, unless another one may still be running.
    pub async fn take_over(&self, who: Actor, why: &str, unheard: u32) -> Result<(), ProposalError> {
        self.check_no_other_cluster_was_seen().map_err(ProposalError::Refused)?;
        self.check_no_other_cluster(unheard).await.map_err(ProposalError::Refused)?;
        // The target is taken first: if another caller takes over meanwhile, the engine refuses this generation.
        let target = self.target();
        if !self.is_provisional() {
            return Ok(());
        }
        match self.recover(who, why, None, target).await {
            Err(_) if !self.is_provisional() => Ok(()),
            result => result,
        }
    }

    /// Continues at `target`. The primary of every group must then be confirmed.
    pub async fn recover(
        &self,
        who: Actor,
        why: &str,
        request: Option<String>,
        target: RecoveryTarget,
    ) -> Result<(), ProposalError> {
        let RecoveryTarget { generation, leap } = target;
        let what = "above the numbers that the agents report".to_owned();
        let command = Command::BeginAnew { generation, leap, what, provisional: false };
        self.proposer.propose(who, why, request, command).await?;
        tracing::warn!(generation, "the cluster is recovered; the primary of each group must be confirmed");
        Ok(())
    }
}
