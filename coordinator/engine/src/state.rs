//! The replicated state: who is primary, and every run. Ordered maps throughout, so that every node holds the same bytes.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use baton_model::{
    access::Access,
    audit::Head,
    bill::Samples,
    digest::Digest,
    ended_run::{EndedRun, Ends},
    ids::{Epoch, GroupName, HostName, MemberName, RunId, RunbookName},
    plan::SkippedWork,
    readiness::Verdict,
    runbook::ADOPT,
    time::Moment,
    view::Rollback,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    command::{Answer, Definition, LeaseRule},
    level::Level,
    progress,
};

pub mod automatic;
pub mod booking;
pub mod notices;
pub mod run;

pub use automatic::{Alert, Alerts, AutomaticState, Limited};
pub use booking::{Back, Booking, Drill};
pub use notices::NoticesState;
pub use run::{Happening, Phase, Run, StepState, TaskState, TaskStatus};

/// Answers remembered for requests that may be asked again.
pub const REQUESTS_MAX: usize = 512;
/// Ended runs kept per group; older ones leave the state.
pub const ENDED_RUNS_MAX: usize = 30;
/// Older runs that are kept as well, from level 4 on: those that accepted a loss of data or
/// overrode a guard, and those of which hosts keep files.
pub const EVIDENCE_RUNS_MAX: usize = 30;
/// Tasks in all ended runs of a group. Above this number only the newest run and those kept as evidence stay.
pub const ENDED_TASKS_MAX: usize = 100_000;
/// Bytes of output and data in all ended runs of a group. The newest run keeps all that it has.
pub const ENDED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bytes of a task's output that stay beyond that limit.
pub const OUTPUT_LEFT_BYTES: usize = 200;
/// Ended runs of which the group keeps a summary.
pub const REMEMBERED_RUNS_MAX: usize = 120;
/// Lines of a group's own record.
pub const RECORD_MAX: usize = 50;
/// Bytes of JSON that the hosts of one step may find together. `register` and `keep` copy it.
pub const FOUND_BYTES_MAX: usize = 256 * 1024;
/// Facts kept per group.
pub const FACTS_MAX: usize = 32;
/// Bytes of the reason why a member is detached.
pub const BECAUSE_BYTES_MAX: usize = 1024;
/// Identities whose older certificates are revoked.
pub const REVOKED_MAX: usize = 4096;
/// Names of removed groups remembered.
pub const REMOVED_MAX: usize = 4096;

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct State {
    /// Index of the last entry applied.
    pub index: u64,
    pub generation: u64,
    /// Index of the entry with which the cluster began anew, or zero. Hosts that go by an older
    /// assignment know nothing of this cluster. From level 5 on.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub begun: u64,
    /// When the cluster last began anew. From level 5 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anew: Option<Anew>,
    /// What every coordinator understands. Left out at the first level, because older coordinators
    /// must hold the same bytes.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level: Level,
    /// The latest stamp of any entry. Proposers stamp no earlier, so that time does not go back with the leader.
    #[serde(default)]
    pub latest: Moment,
    pub groups: BTreeMap<GroupName, Group>,
    /// A group that is defined again continues these numbers, because agents refuse runs and epochs
    /// that they have seen end.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removed: BTreeMap<GroupName, Removed>,
    pub runs: BTreeMap<RunId, Run>,
    /// Who may do what. `None`: certificates alone decide. From level 5 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<Arc<Access>>,
    /// Present once a file of notices was applied. From level 5 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notices: Option<NoticesState>,
    pub requests: VecDeque<(String, Answer)>,
    pub audit: AuditHead,
    /// Identities (`agent/db1`) whose certificates are revoked if they were made before this moment.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revoked: BTreeMap<String, Moment>,
    /// The ID of the latest revocation of these identities. It decides instead of the moment. From level 7 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revocation_ids: BTreeMap<String, String>,
    /// The IDs of earlier revocations of these identities, the latest last. From level 7 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub superseded_revocations: BTreeMap<String, VecDeque<String>>,
}

/// The cluster has begun anew from a state that may lack what hosts have seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Anew {
    pub at: Moment,
    /// How many runs, epochs and revisions of a group this state may lack.
    pub leap: u64,
    /// The state was restored from a backup and has not taken over from the former cluster yet. From level 7 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub provisional: bool,
}

/// Each entry's hash covers the one before, so a changed past shows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditHead {
    pub entries: u64,
    pub digest: Digest,
    /// Head of the audit trail, whose lines are kept when the entries are gone. From level 5 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trail: Option<Head>,
}

impl Default for AuditHead {
    fn default() -> Self {
        Self { entries: 0, digest: Digest::of_bytes(b""), trail: None }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Group {
    /// Shared, because it holds whole files: readers outside of the state's lock need no copy.
    pub definition: Arc<Definition>,
    /// Rises with every change of definition, role, standing or fact, because plans are made from these.
    pub revision: u64,
    pub epoch: Epoch,
    pub primary: MemberName,
    pub primary_since: Moment,
    /// Members that are not good standbys. A good one is not listed.
    pub standings: BTreeMap<MemberName, MemberCondition>,
    /// What steps with `keep` found, by name: outlives the run.
    pub facts: BTreeMap<String, Value>,
    /// Hosts' answers to the regular questions, by sample and by host.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub samples: Samples,
    pub open_run: Option<RunId>,
    pub last_run: u64,
    #[serde(default, skip_serializing_if = "AutomaticState::is_default")]
    pub automatic: AutomaticState,
    #[serde(default, skip_serializing_if = "Alerts::is_empty")]
    pub alerts: Alerts,
    /// What operators did to the group outside of its runs, and why: the latest last. From level 4 on.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub record: VecDeque<Happening>,
    /// Whether each runbook could run, and since when. From level 5 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub readiness: BTreeMap<RunbookName, Verdict>,
    /// What stays of each ended run when the run is forgotten: the latest last. From level 5 on.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub ended: VecDeque<EndedRun>,
    /// How each runbook's runs have ended, all of them. From level 5 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ends: BTreeMap<RunbookName, Ends>,
    /// A run that is to start at a time. From level 5 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub booking: Option<Booking>,
    /// No automatic drill begins before this moment. From level 5 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill_put_off: Option<Moment>,
    /// Holders whose agents have confirmed the lease of this file in this epoch. Only their silence
    /// proves, in time, that the lease has expired.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub holding: BTreeSet<HostName>,
    /// Holders whose silence proves nothing, with the reason where it is known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub doubted: BTreeMap<HostName, String>,
    /// The index of the entry that brought the definition; zero where that is not remembered.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub defined: u64,
    /// Leases of earlier files of this epoch, on which holders may still rely.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_before: Option<LeaseRule>,
    /// When the cluster began anew, if nobody has confirmed the group's primary since. From level 5 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsettled: Option<Moment>,
    /// Evidence from a host that this state is outdated, if that is why the group is unsettled. From level 7 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disputed: Option<String>,
    /// The last run that undid itself, until a run succeeds or an operator acknowledges it. From level 7 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback: Option<Rollback>,
    /// Hosts on which a run skipped steps because they were unreachable. From level 7 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub skipped: BTreeMap<HostName, SkippedWork>,
}

impl Group {
    /// When the role last moved with success. If that run is forgotten: since when the present
    /// primary has the role.
    pub fn practised(&self) -> Moment {
        self.ended.iter().rev().find(|run| run.is_practice()).map_or(self.primary_since, |run| run.ended)
    }

    /// Whether the group's hosts get no assignments, for any group. Their assignments are older
    /// than the cluster's new beginning, and nobody has confirmed the primary since. No host ever
    /// knew a group that was defined afterwards.
    pub fn silences_hosts(&self, anew: Option<Anew>) -> bool {
        self.disputed.is_some() || self.unsettled.is_some_and(|since| anew.is_none_or(|anew| since <= anew.at))
    }
}

fn is_zero(index: &u64) -> bool {
    *index == 0
}

/// What is left of a removed group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Removed {
    pub epoch: Epoch,
    pub revision: u64,
    pub last_run: u64,
    /// The member that was primary. `None` if the group was removed before this was recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<MemberName>,
    #[serde(default, skip_serializing_if = "AutomaticState::is_default")]
    pub automatic: AutomaticState,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub standings: BTreeMap<MemberName, MemberCondition>,
    /// Hosts that must hear of the removal. An agent that does not would stop components that still
    /// serve there. From level 4 on.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub hosts: BTreeSet<HostName>,
}

/// Why a member is not a good standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "standing")]
pub enum MemberCondition {
    /// Was primary; the role moved away without it. It must rejoin before the role moves again.
    Detached {
        by: RunId,
        since: Moment,
        /// In the words of the run's step; empty where it had none.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        because: String,
    },
    /// An operator says that it will not come back as it was.
    Lost { since: Moment, why: String },
}

impl State {
    /// See [`Anew::provisional`].
    pub fn is_provisional(&self) -> bool {
        self.anew.is_some_and(|anew| anew.provisional)
    }

    /// The open run of a group.
    pub fn open_run(&self, group: &GroupName) -> Option<&Run> {
        self.groups.get(group)?.open_run.as_ref().and_then(|run| self.runs.get(run))
    }

    /// In the order of their numbers.
    pub(crate) fn runs_of(&self, group: &GroupName) -> impl DoubleEndedIterator<Item = &Run> {
        let of = |number| RunId { group: group.clone(), number };
        self.runs.range(of(0)..=of(u64::MAX)).map(|(_, run)| run)
    }

    /// When somebody last did something to a group through Baton: its role was recorded, or a run has ended.
    pub fn last_touched(&self, group: &GroupName) -> Moment {
        let recorded = self.groups.get(group).map(|group| group.primary_since).unwrap_or_default();
        self.runs_of(group).filter_map(|run| run.ended).fold(recorded, Moment::max)
    }

    /// When the role last moved or a run last succeeded. Either may have repaired replication.
    pub fn last_success(&self, group: &GroupName) -> Moment {
        let recorded = self.groups.get(group).map(|group| group.primary_since).unwrap_or_default();
        let succeeded = self.runs_of(group).rev().find(|run| run.phase == Phase::Succeeded);
        succeeded.and_then(|run| run.ended).map_or(recorded, |ended| ended.max(recorded))
    }

    /// The last run that has ended and says how the group stands: it moved the role, or was aborted and left something.
    pub fn landmark(&self, group: &GroupName) -> Option<&Run> {
        let mut ended = self.runs_of(group).rev().filter(|run| run.phase.is_over());
        ended.find(|run| run.transferred || progress::leaves_something(run))
    }

    /// The run that was aborted before its end, until what it left on hosts is settled.
    pub fn given_up(&self, group: &GroupName) -> Option<&Run> {
        let (epoch, since) = self.groups.get(group).map(|group| (group.epoch, group.primary_since))?;
        let is_open = |run: &&Run| matches!(run.phase, Phase::Aborted { .. }) && !run.settled;
        // A run of a group that was removed meanwhile no longer counts. If the whole cluster has
        // begun anew, the epoch has leapt, but the role stayed where it was.
        let leapt = |run: &&Run| self.begun > 0 && run.ended.is_some_and(|ended| ended >= since);
        let is_of_now = |run: &&Run| run.plan.epoch.0 + u64::from(run.transferred) == epoch.0 || leapt(run);
        self.landmark(group).filter(is_open).filter(is_of_now)
    }

    /// The run that gave the present primary its role. `None` if it is forgotten, or if the role
    /// moved without Baton and was only recorded.
    pub fn mover(&self, group: &GroupName) -> Option<&Run> {
        let epoch = self.groups.get(group)?.epoch;
        let has_moved = |run: &&Run| run.transferred && run.plan.epoch.0 + 1 == epoch.0;
        self.runs_of(group).rev().find(has_moved).filter(|run| run.plan.runbook.as_str() != ADOPT)
    }

    /// Runs that have moved the role without clients being seen to be served again, the latest first.
    pub fn unserved(&self, group: &GroupName) -> impl Iterator<Item = &Run> {
        self.runs_of(group).rev().filter(|run| run.outage.is_some_and(|outage| outage.to.is_none()))
    }

    /// Runs numbered below this are over: their orders are refused even where the journal was pruned.
    pub fn floor(&self, group: &GroupName) -> u64 {
        self.groups.get(group).map_or(0, |group| group.open_run.as_ref().map_or(group.last_run + 1, |open| open.number))
    }

    pub fn answer_of(&self, request: &str) -> Option<&Answer> {
        self.requests.iter().find(|(id, _)| id == request).map(|(_, answer)| answer)
    }
}
