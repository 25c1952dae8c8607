//! Detects that the replicated state is older than what the agents have seen. Recovers by advancing the cluster's
//! counters, such as epochs and run numbers, past the values that the agents report.
//!
//! The state becomes outdated when the coordinators are rolled back, restored from a backup, or bootstrapped again. A
//! cluster that was restored from a backup is provisional at first: it takes over only once the agents confirm that no
//! other cluster is running.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_engine::command::LogCommand;
use baton_log::{RaftLog, node_id};
use baton_model::{
    author::ChangeActor,
    fence::LeaderTerm,
    group::Group,
    ids::{GroupName, HostName, MemberName},
    outcome::Fault,
};
use baton_status::view::{ClusterView, RecoveryObstacle};

use crate::{
    agents::sessions::AgentSessionRegistry,
    leader_task::{LeaderTask, LeaderTaskActivation},
    peers::discovery::PeerAnnouncements,
    proposer::{ProposalError, RaftProposer},
    state::replica::StateReplica,
};

mod conflict;
mod target;
mod agent_reports;

pub use agent_reports::AgentConnectionReports;
use conflict::LeaderIdentity;
pub use target::RecoveredClusterCounters;

/// After a restore, how long to watch for contact from coordinators of the former cluster. A running coordinator
/// contacts its peers several times within this interval.
const FORMER_MEMBER_WINDOW: Duration = Duration::from_secs(5);
const OTHER_CLUSTER_SEEN: &str = "another cluster was running after the restore; unless it is permanently gone, empty this coordinator's \
 data directory and replace it in that cluster";

/// The leader task that detects outdated state and performs disaster recovery. Cheap to clone.
#[derive(Clone)]
pub struct ClusterRecovery {
    pub log: RaftLog<StateReplica>,
    pub proposer: RaftProposer,
    pub sessions: AgentSessionRegistry,
    pub announcements: PeerAnnouncements,
}

/// The part of the cluster's status that concerns recovery.
pub struct DisasterRecoveryStatus {
    hosts_ahead: BTreeMap<HostName, String>,
    restore_pending: Option<String>,
    pub obstacle: Option<RecoveryObstacle>,
}

impl DisasterRecoveryStatus {
    pub fn add_to(self, view: ClusterView) -> ClusterView {
        let Self { hosts_ahead, restore_pending, obstacle } = self;
        ClusterView { hosts_ahead, restore_pending, recovery_obstacle: obstacle, ..view }
    }
}

impl LeaderTask for ClusterRecovery {
    const NAME: &'static str = "recovery";
    const INTERVAL: Duration = Duration::from_millis(500);
    // Run immediately after an election. A lost part of the Raft log is detected when a host reports a higher log index
    // than the leader has. If the check were delayed, the log could grow past that index and hide the loss.
    const WAKES_ON_ELECTION: bool = true;
    type TermState = ();

    async fn tick(&mut self, _: LeaderTaskActivation, (): &mut ()) -> Duration {
        if self.is_provisional() {
            self.take_over_if_safe().await;
        } else {
            self.check_hosts().await;
        }
        Self::INTERVAL
    }
}

impl ClusterRecovery {
    async fn take_over_if_safe(&self) {
        // A missing agent session proves nothing until agents and coordinators have had time to connect.
        let is_settled = self.sessions.is_warmed_up();
        if self.log.former_member_called_within(FORMER_MEMBER_WINDOW)
            || is_settled && self.session_survey().await.other_coordinator().is_some()
        {
            // Another cluster is running. Mark all groups as outdated (disputed), so that this restored cluster takes
            // over only on an operator's command. The mark stays even if the other cluster becomes unreachable later,
            // because that cluster may only be restarting.
            let undisputed: Vec<GroupName> = self.log.with(|replica| {
                let groups = replica.state.groups.iter().filter(|(_, group)| group.disputed.is_none());
                groups.map(|(name, _)| name.clone()).collect()
            });
            self.dispute(undisputed.into_iter().map(|group| (group, OTHER_CLUSTER_SEEN.to_owned()))).await;
        } else if is_settled
            && let Err(error) = self.take_over(self.proposer.local_actor(), "no other cluster is running", 0).await
        {
            tracing::debug!(%error, "the restored cluster cannot take over from the former cluster yet");
        }
    }

    /// Fails if another cluster was seen since the restore. In that case only `baton cluster recover` can complete the
    /// takeover.
    fn check_no_other_cluster_was_seen(&self) -> Result<(), Fault> {
        if self.is_disputed() {
            Err(Fault::new(btn::CLUSTER_RECOVERY_REFUSED, format!("{OTHER_CLUSTER_SEEN}."), ""))
        } else {
            Ok(())
        }
    }

    pub fn is_provisional(&self) -> bool {
        self.log.with(|replica| replica.state.is_provisional())
    }

    pub async fn status(&self) -> DisasterRecoveryStatus {
        let restore_pending = match self.is_provisional() {
            true => Some(match self.check_no_other_cluster_was_seen().and(self.check_no_other_cluster(0).await) {
                Ok(()) => "it is waiting for agents to connect".to_owned(),
                Err(fault) => fault.message.trim_end_matches('.').to_owned(),
            }),
            false => None,
        };
        let hosts_ahead = self.check_hosts().await;
        let needs_recovery = !hosts_ahead.is_empty() || restore_pending.is_some() || self.is_disputed();
        let obstacle = if needs_recovery { self.find_obstacle().await } else { None };
        DisasterRecoveryStatus { hosts_ahead, restore_pending, obstacle }
    }

    /// Whether any group's recorded state is known to be outdated.
    pub fn is_disputed(&self) -> bool {
        self.log.with(|replica| replica.state.groups.values().any(|group| group.disputed.is_some()))
    }

    /// Makes the checks of `baton cluster recover`.
    async fn find_obstacle(&self) -> Option<RecoveryObstacle> {
        // Each of these waits for unresponsive coordinators.
        let (recovered_on, checked, survey) =
            tokio::join!(self.recovered_on(), self.check_no_other_cluster(u32::MAX), self.session_survey());
        if let Some(name) = recovered_on {
            return Some(RecoveryObstacle::RecoveredOn(name));
        }
        // After a start, the command itself waits for the agents to connect.
        if !self.sessions.is_warmed_up() {
            return None;
        }
        if let Err(fault) = checked {
            return Some(RecoveryObstacle::OtherCluster(fault.remedy));
        }
        let hosts: Vec<String> = survey.unreporting_hosts().into_iter().map(str::to_owned).collect();
        (!hosts.is_empty()).then_some(RecoveryObstacle::UnreportingHosts(hosts))
    }

    /// If the hosts follow a later generation, returns its leader, which may still have the newer state. Returns `None`
    /// if that coordinator responds as a member of this cluster, because it has then lost that state.
    pub async fn recovered_on(&self) -> Option<String> {
        let reports = self.sessions.high_water_marks();
        let (_, newest) = reports.iter().max_by_key(|(_, marks)| (marks.generation, marks.term))?;
        let is_later = newest.generation > self.log.with(|replica| replica.state.generation);
        if !is_later || newest.leader.is_empty() || self.is_provisional() {
            return None;
        }
        let responds = self.session_survey().await.known_safe.contains(&newest.leader);
        (!responds).then(|| newest.leader.clone())
    }

    /// Returns the connected hosts that have seen newer state than this leader, each with the evidence. Also marks the
    /// groups of those hosts as outdated (disputed).
    pub async fn check_hosts(&self) -> BTreeMap<HostName, String> {
        let mut reports = self.sessions.high_water_marks();
        let leader = self.identity();
        self.log.with(|replica| reports.retain(|(_, marks)| conflict::find(&replica.state, &leader, marks).is_some()));
        // Confirm leadership after collecting the hosts' reports. Agents see only committed state. So if a host knows
        // newer state than a confirmed leader, the cluster must have lost log entries.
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
                for group in groups.filter(|group| state.groups[group].disputed.is_none()) {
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
            let command = LogCommand::DisputeGroup { group: group.clone(), evidence };
            if let Err(error) = self.proposer.propose_own("", command).await {
                tracing::warn!(%group, %error, "cannot mark the group as disputed; the next check tries again");
            }
        }
    }

    /// Returns evidence from a connected host that `member` was not the most recent primary, if there is any. Only
    /// reports about the highest epoch that any of the group's hosts has seen are considered.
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

    /// Returns the groups for which connected hosts have role assignments but which are missing from the replicated
    /// state.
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
            name: leadership.leader.map(|node| node.name),
        }
    }

    pub async fn session_survey(&self) -> AgentConnectionReports {
        AgentConnectionReports::gather(
            &self.log,
            &self.sessions,
            &self.announcements,
            self.log.peer_log_positions().await.into_keys(),
        )
    }

    /// Fails if another cluster may still be running. `unheard` is the number of disconnected hosts that the caller is
    /// willing to ignore.
    pub async fn check_no_other_cluster(&self, unheard: u32) -> Result<(), Fault> {
        if self.is_provisional() && self.log.former_member_called_within(FORMER_MEMBER_WINDOW) {
            return Err(Fault::new(
                btn::CLUSTER_RECOVERY_REFUSED,
                "a coordinator of the former cluster is still running, and has newer state than the backup.",
                "If a majority of the former cluster is running, empty this coordinator's data directory \
                 and add this coordinator back with \"baton cluster replace\". Otherwise, either keep the \
                 newer state by running \"baton cluster force-quorum\" for the coordinator that has it, or \
                 stop that coordinator.",
            ));
        }
        self.session_survey().await.check(unheard)
    }

    /// Computes the counters for a disaster recovery on this coordinator: the new cluster generation, and how far to
    /// advance epochs and run numbers. Every recovery increases the generation.
    pub fn target(&self) -> RecoveredClusterCounters {
        let (reports, now) = (self.sessions.high_water_marks(), self.proposer.now());
        let number = node_id::member_number(self.log.id());
        self.log.with(|replica| RecoveredClusterCounters::above(&replica.state, &reports, number, now))
    }

    /// Makes this cluster, which was restored from a backup, the one that the hosts obey. Fails if another cluster may
    /// still be running.
    pub async fn take_over(&self, actor: ChangeActor, reason: &str, unheard: u32) -> Result<(), ProposalError> {
        self.check_no_other_cluster_was_seen().map_err(ProposalError::Refused)?;
        self.check_no_other_cluster(unheard).await.map_err(ProposalError::Refused)?;
        // Choose the new generation first, and only then check whether the takeover is still pending. If a concurrent
        // caller completes the takeover after that check, the generation chosen here is outdated. The engine then
        // refuses this second attempt.
        let target = self.target();
        if !self.is_provisional() {
            return Ok(());
        }
        match self.recover(actor, reason, None, target).await {
            Err(_) if !self.is_provisional() => Ok(()),
            result => result,
        }
    }

    /// Recovers the cluster with the generation and counters in `target`. An operator must then confirm the primary of
    /// every group.
    pub async fn recover(
        &self,
        actor: ChangeActor,
        reason: &str,
        request: Option<String>,
        target: RecoveredClusterCounters,
    ) -> Result<(), ProposalError> {
        let RecoveredClusterCounters { generation, leap } = target;
        let description = "above the numbers that the agents report".to_owned();
        let command = LogCommand::BeginAnew { generation, leap, what: description, provisional: false };
        self.proposer.propose(actor, reason, request, command).await?;
        tracing::warn!(generation, "the cluster is recovered; the primary of each group must be confirmed");
        Ok(())
    }
}
