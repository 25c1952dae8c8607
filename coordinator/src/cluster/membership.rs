//! Describes the cluster's membership, and computes the next step of a membership change that an operator requested.
//!
//! This module does no I/O and stores no plan. Each step is derived from the current membership, so a new leader or a
//! repeated command continues where the last attempt stopped.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::level::FeatureLevel;
use baton_log::{RaftNode, node_id::member_number};
use baton_model::outcome::Fault;

/// The maximum lag, in Raft log entries, at which a learner may become a voter. A learner this close catches up almost
/// immediately.
const MAX_PROMOTION_LAG: u64 = 100;
/// Upper bound on the steps of a membership change, as a guard against an endless loop.
const MAX_STEPS: usize = 64;
/// Limit on the hosts that are listed in one message.
const MAX_LISTED_HOSTS: usize = 4;

/// The state of a Raft member, as the leader sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftMemberState {
    pub name: String,
    pub is_voter: bool,
    /// The member responds and participates in the cluster.
    pub is_up: bool,
    /// The member restarted with a different disk.
    pub disk_lost: bool,
    /// The number of log entries that the member is missing, if known.
    pub lag: Option<u64>,
    /// Hosts that are connected to most of the other coordinators, but not to this one.
    pub unreachable_hosts: Vec<String>,
}

/// A coordinator with an empty log that announces its address and waits to be added.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoiningCoordinator {
    pub node_id: u64,
    pub address: String,
    pub level: FeatureLevel,
}

#[derive(Debug, Clone, Default)]
pub struct ClusterMembership {
    pub leader: u64,
    pub members: BTreeMap<u64, RaftMemberState>,
    /// Coordinators that are waiting to be added, by name.
    pub waiting: BTreeMap<String, JoiningCoordinator>,
    /// The coordinators that the operator's request names but that were already removed.
    pub removed: BTreeSet<String>,
    /// The feature level that a coordinator must support to read the log.
    pub level: FeatureLevel,
    /// A joint consensus change is still in progress.
    pub is_joint: bool,
}

/// A membership change requested by an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    Add(Vec<String>),
    /// Replaces coordinator `old` with `new`. The names are the same if only the disk is replaced.
    Replace {
        old: String,
        new: String,
    },
    /// Removes coordinators. If that reduces fault tolerance, the operator must agree by setting `down_to` to the
    /// number of voters that remain.
    Remove {
        names: Vec<String>,
        down_to: usize,
    },
}

impl MembershipChange {
    /// The coordinators that this change removes permanently.
    pub fn leaving(&self) -> &[String] {
        match self {
            MembershipChange::Replace { old, new } if old != new => std::slice::from_ref(old),
            MembershipChange::Add(_) | MembershipChange::Replace { .. } => &[],
            MembershipChange::Remove { names, .. } => names,
        }
    }
}

/// The next step of a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipStep {
    /// Add the coordinator as a learner.
    AddLearner(u64, RaftNode),
    /// Wait, because the coordinator is not ready for the next step. Holds its node id and the reason.
    Wait(u64, String),
    /// The leader itself is being removed, so leadership must be transferred first.
    TransferLeadership(u64),
    /// Make exactly these coordinators the voters. Former voters that are not listed are removed.
    SetVoters(BTreeSet<u64>),
    /// Remove a non-voter.
    RemoveLearner(u64),
    Done,
}

impl ClusterMembership {
    /// Returns the next step of a membership change. `begun` means that the change is already in progress, so the
    /// coordinators that it names may already have been removed.
    pub fn next_step(&self, change: &MembershipChange, begun: bool) -> Result<MembershipStep, Fault> {
        if self.is_joint {
            return Ok(MembershipStep::Wait(self.leader, "another membership change is still completing".to_owned()));
        }
        match change {
            MembershipChange::Add(names) => {
                for name in names {
                    if let Some(step) = self.join_step(name)? {
                        return Ok(step);
                    }
                }
                Ok(self.choose_voters(&BTreeSet::new(), names))
            }
            MembershipChange::Replace { old, new } if old == new => self.replace_disk(old, begun),
            MembershipChange::Replace { old, new } => {
                if !begun && !self.is_known(old) {
                    return Err(self.unknown_member_error(old));
                }
                if let Some(step) = self.join_step(new)? {
                    return Ok(step);
                }
                let step = self.removal_step(&self.find(old).into_iter().collect(), std::slice::from_ref(new));
                if let MembershipStep::SetVoters(after) = &step {
                    // If the replacement is already a voter, the cluster loses a voter and gains none. Refuse that if
                    // it reduces fault tolerance.
                    self.check_fault_tolerance(after, 0).map_err(|fault| {
                        if fault.code != btn::FAULT_TOLERANCE_REDUCED {
                            return fault;
                        }
                        let remedy = format!(
                            "Replace {old} with a coordinator that is not a voter yet, or remove it: \
                             \"baton cluster remove {old} --reason …\"."
                        );
                        Fault { remedy, ..fault }
                    })?;
                }
                Ok(step)
            }
            MembershipChange::Remove { names, down_to } => {
                if let Some(unknown) = names.iter().find(|name| !begun && !self.is_known(name)) {
                    return Err(self.unknown_member_error(unknown));
                }
                let leave: BTreeSet<u64> = names.iter().filter_map(|name| self.find(name)).collect();
                let step = self.removal_step(&leave, &[]);
                if let MembershipStep::SetVoters(after) = &step {
                    self.check_fault_tolerance(after, *down_to)?;
                }
                Ok(step)
            }
        }
    }

    /// Describes the change, with one sentence per step and one for the result.
    pub fn preview(&self, change: &MembershipChange) -> Result<Vec<String>, Fault> {
        let (mut simulated, mut text) = (self.clone(), Vec::new());
        simulated.is_joint = false;
        for number in 0..MAX_STEPS {
            let step = simulated.next_step(change, number > 0)?;
            text.extend(simulated.describe_step(&step));
            match step {
                MembershipStep::AddLearner(id, node) => {
                    simulated.waiting.remove(&node.name);
                    let member =
                        RaftMemberState { name: node.name, is_up: true, lag: Some(0), ..RaftMemberState::default() };
                    simulated.members.insert(id, member);
                }
                MembershipStep::Wait(id, _) => {
                    // Simulate the end of the wait: the coordinator is ready.
                    if let Some(member) = simulated.members.get_mut(&id) {
                        (member.is_up, member.disk_lost, member.lag, member.unreachable_hosts) =
                            (true, false, Some(0), Vec::new());
                    }
                }
                MembershipStep::TransferLeadership(to) => simulated.leader = to,
                MembershipStep::SetVoters(voters) => {
                    simulated.members.retain(|id, member| !member.is_voter || voters.contains(id));
                    simulated.members.iter_mut().for_each(|(id, member)| member.is_voter = voters.contains(id));
                }
                MembershipStep::RemoveLearner(id) => drop(simulated.members.remove(&id)),
                MembershipStep::Done => break,
            }
        }
        if text.is_empty() {
            text.push("Nothing to do: the membership is already as requested.".to_owned());
        }
        text.push(simulated.describe_fault_tolerance(self));
        Ok(text)
    }

    /// Whether a member has this name.
    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// Whether the name belongs to a current or removed member. Removed members count, so that an operator can repeat a
    /// removal.
    fn is_known(&self, name: &str) -> bool {
        self.has(name) || self.removed.contains(name)
    }

    fn find(&self, name: &str) -> Option<u64> {
        self.members.iter().find(|(_, member)| member.name == name).map(|(id, _)| *id)
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.members.iter().filter(|(_, member)| member.is_voter).map(|(id, _)| *id).collect()
    }

    /// The next step towards making this coordinator a caught-up member. `None` if it already is one.
    fn join_step(&self, name: &str) -> Result<Option<MembershipStep>, Fault> {
        if let Some((id, member)) = self.members.iter().find(|(_, member)| member.name == name) {
            // The learner was added under an outdated node id. Either its disk changed while it was joining, or the
            // leader took the id from an old announcement.
            if member.disk_lost && !member.is_voter {
                let has_new_id = self.waiting.get(name).is_some_and(|joining| joining.node_id != *id);
                let wait = MembershipStep::Wait(*id, format!("{name} has not announced its new node id"));
                return Ok(Some(if has_new_id { MembershipStep::RemoveLearner(*id) } else { wait }));
            }
            if member.disk_lost {
                return Err(Fault::new(
                    btn::NOT_WAITING_TO_JOIN,
                    format!("cannot add coordinator {name}: it restarted with a different disk."),
                    format!("Run \"baton cluster replace {name} --reason …\" to restore its membership."),
                ));
            }
            let wait = |reason: String| Ok(Some(MembershipStep::Wait(*id, reason)));
            return match member.lag {
                _ if member.is_voter => Ok(None),
                _ if !member.is_up => wait(format!("{name} is unreachable")),
                None => wait(format!("{name} is receiving the log")),
                Some(behind) if behind > MAX_PROMOTION_LAG => wait(format!("{name} is {behind} log entries behind")),
                // Do not make the learner a voter until the agents have connected to it. Otherwise it would report
                // their hosts as unreachable, and that report would count towards the majority that declares a host
                // failed.
                Some(_) if !member.unreachable_hosts.is_empty() => {
                    let named =
                        member.unreachable_hosts.iter().take(MAX_LISTED_HOSTS).cloned().collect::<Vec<_>>().join(", ");
                    let more = if member.unreachable_hosts.len() > MAX_LISTED_HOSTS { " and more" } else { "" };
                    wait(format!("{name} has no session with the agents of {named}{more}"))
                }
                Some(_) => Ok(None),
            };
        }
        let Some(joining) = self.waiting.get(name) else {
            return Err(Fault::new(
                btn::NOT_WAITING_TO_JOIN,
                format!("{name} is not waiting to join the cluster."),
                "Start it with an empty data directory, without --bootstrap, and with the other \
                 coordinators' addresses under [members]. It announces itself within five seconds. \"baton \
                 cluster members\" lists the waiting coordinators.",
            ));
        };
        let number = member_number(joining.node_id);
        if let Some((_, other)) = self.members.iter().find(|(id, _)| member_number(**id) == number) {
            return Err(Fault::new(
                btn::MEMBER_ID_IN_USE,
                format!("{name} has member id {number}, which {} already uses.", other.name),
                format!(
                    "Give {name} a different id in its coordinator.toml, both in \"id\" and under [members]. \
                 Then restart it."
                ),
            ));
        }
        if joining.level < self.level {
            return Err(Fault::new(
                btn::COORDINATOR_TOO_OLD,
                format!("cannot add {name}: it runs an older version than the leader."),
                "Install the leader's version and restart it.",
            ));
        }
        let node = RaftNode { name: name.to_owned(), address: joining.address.clone() };
        Ok(Some(MembershipStep::AddLearner(joining.node_id, node)))
    }

    /// Returns the next step in replacing a coordinator that has lost its disk. The old Raft member is removed first,
    /// so that its earlier log acknowledgements no longer count and its member id becomes free.
    fn replace_disk(&self, name: &str, begun: bool) -> Result<MembershipStep, Fault> {
        let Some(id) = self.find(name).filter(|id| self.members[id].disk_lost) else {
            if !begun && self.find(name).is_some_and(|id| self.members[&id].is_voter) {
                return Err(Fault::new(
                    btn::REPLACEMENT_NOT_NEEDED,
                    format!("cannot replace {name}: it is still a voter with its original disk."),
                    "If its disk is lost or was rolled back, start it with an empty data directory first. \
                     To replace it with another coordinator, give both names to \"baton cluster replace\".",
                ));
            }
            // The leader learns of a lost disk only when the coordinator responds to replication.
            let is_unconfirmed = |id: &u64| {
                let member = &self.members[id];
                member.is_voter && (!member.is_up || member.lag.is_none())
            };
            if let Some(id) = self.find(name).filter(is_unconfirmed) {
                return Ok(MembershipStep::Wait(id, format!("{name} has not responded to the leader")));
            }
            if !begun && self.find(name).is_none() && !self.waiting.contains_key(name) {
                return Err(self.unknown_member_error(name));
            }
            return Ok(self
                .join_step(name)?
                .unwrap_or_else(|| self.choose_voters(&BTreeSet::new(), &[name.to_owned()])));
        };
        if !self.waiting.contains_key(name) {
            return Err(Fault::new(
                btn::NOT_WAITING_TO_JOIN,
                format!(
                    "cannot replace {name} yet: it restarted with a different disk and has not announced its address."
                ),
                "Nothing was changed. Try again in five seconds.",
            ));
        }
        if !self.members[&id].is_voter {
            return Ok(MembershipStep::RemoveLearner(id));
        }
        let others: BTreeSet<u64> = self.voters().into_iter().filter(|other| *other != id).collect();
        Ok(MembershipStep::SetVoters(others))
    }

    /// The next step towards removing these members.
    fn removal_step(&self, leave: &BTreeSet<u64>, preferred: &[String]) -> MembershipStep {
        if let Some(learner) = leave.iter().find(|id| !self.members[*id].is_voter) {
            return MembershipStep::RemoveLearner(*learner);
        }
        let stays = |(id, member): &(&u64, &RaftMemberState)| member.is_voter && member.is_up && !leave.contains(*id);
        match self.members.iter().find(stays) {
            Some((successor, _)) if leave.contains(&self.leader) => MembershipStep::TransferLeadership(*successor),
            // The leader is the only voter. Its successor must become a voter and take over before the leader is
            // removed.
            None if leave.contains(&self.leader) => match self.eligible_learners(preferred).first() {
                Some(learner) => MembershipStep::SetVoters(self.voters().into_iter().chain([*learner]).collect()),
                None => self.choose_voters(leave, preferred),
            },
            _ => self.choose_voters(leave, preferred),
        }
    }

    /// The non-voters that are eligible to vote, preferred ones first.
    fn eligible_learners(&self, preferred: &[String]) -> Vec<u64> {
        let is_eligible = |member: &RaftMemberState| {
            let is_caught_up = member.lag.is_some_and(|behind| behind <= MAX_PROMOTION_LAG);
            !member.is_voter && !member.disk_lost && member.is_up && is_caught_up && member.unreachable_hosts.is_empty()
        };
        let mut learners: Vec<u64> =
            self.members.iter().filter(|(_, member)| is_eligible(member)).map(|(id, _)| *id).collect();
        learners.sort_by_key(|id| !preferred.contains(&self.members[id].name));
        learners
    }

    /// Chooses the new set of voters by promoting every eligible learner. If that would grow the cluster to an even
    /// number of voters, one learner is not promoted. Four voters tolerate no more failures than three.
    fn choose_voters(&self, without: &BTreeSet<u64>, preferred: &[String]) -> MembershipStep {
        let before = self.voters();
        let mut voters: BTreeSet<u64> = before.difference(without).copied().collect();
        let mut learners = self.eligible_learners(preferred);
        let votes = voters.len() + learners.len();
        if votes.is_multiple_of(2) && votes > before.len() {
            learners.pop();
        }
        voters.extend(learners);
        if voters == before { MembershipStep::Done } else { MembershipStep::SetVoters(voters) }
    }

    /// Rejects a change that reduces fault tolerance, unless the operator has accepted that.
    fn check_fault_tolerance(&self, after: &BTreeSet<u64>, down_to: usize) -> Result<(), Fault> {
        let up = |voters: &BTreeSet<u64>| voters.iter().filter(|id| self.members[*id].is_up).count();
        let left = |voters: &BTreeSet<u64>| up(voters).checked_sub(majority(voters.len()));
        let Some(tolerance_after) = left(after) else {
            return Err(Fault::new(
                btn::NO_QUORUM_LEFT,
                format!(
                    "cannot change the membership: only {1} of the {0} remaining coordinators are up.",
                    after.len(),
                    up(after)
                ),
                "A majority of them must be running. Start them, or remove different coordinators.",
            ));
        };
        let tolerance_before = left(&self.voters()).unwrap_or(0);
        if tolerance_after >= tolerance_before || down_to == after.len() {
            return Ok(());
        }
        Err(Fault::new(
            btn::FAULT_TOLERANCE_REDUCED,
            format!(
                "this change reduces the number of tolerated coordinator failures from {tolerance_before} to {tolerance_after}."
            ),
            format!("To accept that, pass --down-to {} (the number of coordinators that remain).", after.len()),
        ))
    }

    fn unknown_member_error(&self, name: &str) -> Fault {
        let known: Vec<&str> = self.members.values().map(|member| member.name.as_str()).collect();
        Fault::new(
            btn::NO_SUCH_COORDINATOR,
            format!("coordinator {name} does not exist (members: {}).", known.join(", ")),
            "",
        )
    }

    fn describe_step(&self, step: &MembershipStep) -> Option<String> {
        match step {
            MembershipStep::AddLearner(_, node) => {
                Some(format!("{} at {} joins and receives the log.", node.name, node.address))
            }
            MembershipStep::Wait(_, reason) => Some(format!("The change waits while {reason}.")),
            MembershipStep::TransferLeadership(to) => Some(format!("{} becomes the leader.", self.members[to].name)),
            MembershipStep::RemoveLearner(id) => Some(format!("{} is removed.", self.members[id].name)),
            MembershipStep::SetVoters(after) => {
                let before = self.voters();
                let new = self.format_members(after.difference(&before), ["becomes a voter", "become voters"]);
                let gone = self.format_members(before.difference(after), ["is removed", "are removed"]);
                Some(format!("{}.", new.into_iter().chain(gone).collect::<Vec<_>>().join(", and ")))
            }
            MembershipStep::Done => None,
        }
    }

    /// Formats `c4 is removed` or `c4 and c5 are removed`. `None` if the list is empty.
    fn format_members<'a>(&self, ids: impl Iterator<Item = &'a u64>, [of_one, of_more]: [&str; 2]) -> Option<String> {
        let names: Vec<&str> = ids.map(|id| self.members[id].name.as_str()).collect();
        let verb = if names.len() == 1 { of_one } else { of_more };
        (!names.is_empty()).then(|| format!("{} {verb}", names.join(" and ")))
    }

    fn describe_fault_tolerance(&self, before: &ClusterMembership) -> String {
        let text = |membership: &ClusterMembership| {
            let votes = membership.voters().len();
            format!("voters: {votes}, tolerated failures: {}", votes - majority(votes).min(votes))
        };
        let (now, then) = (text(before), text(self));
        let learners = self.members.iter().filter(|(_, member)| !member.is_voter).map(|(id, _)| id);
        let learners = self
            .format_members(learners, ["stays a non-voter", "stay non-voters"])
            .map_or_else(String::new, |text| format!(" {text}: an even number of voters tolerates no more failures."));
        if now == then {
            format!("Unchanged afterwards ({now}).{learners}")
        } else {
            format!("Changes from ({now}) to ({then}).{learners}")
        }
    }
}

fn majority(votes: usize) -> usize {
    votes / 2 + 1
}

#[cfg(test)]
mod tests;
