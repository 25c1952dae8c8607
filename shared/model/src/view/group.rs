//! A group as it is shown: its members and their hosts, what is watched there, and what keeps the role from moving.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{HistoryLine, RunSummary};
use crate::{
    assignment::Health,
    author::Author,
    ended_run::Ends,
    group::Objective,
    ids::{ComponentName, Epoch, GroupName, HostName, HostRole, MemberName, RunId, RunbookName, SampleName},
    likeness::Differences,
    matter::Matter,
    outage::Outage,
    plan::Kind,
    readiness::Readiness,
    replication::MemberReplication,
    time::{Moment, Span},
};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GroupView {
    pub name: GroupName,
    pub description: String,
    /// The product whose runbooks it uses, as its file says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub product: Option<String>,
    pub primary: MemberName,
    pub epoch: Epoch,
    pub primary_since: Moment,
    pub revision: u64,
    pub members: Vec<MemberView>,
    /// Hosts of no member, by what they are to the group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub roles: BTreeMap<HostRole, Vec<HostView>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_run: Option<RunSummary>,
    /// The last run, if it was aborted and what it left done or undone is not settled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<RunSummary>,
    /// The last run that undid itself, until a run succeeds or an operator acknowledges it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback: Option<Rollback>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_hosts: Vec<SkippedHostView>,
    /// When a sample showed that synchronous replication, which a run had turned on, was off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub synchronous_off_since: Option<Moment>,
    pub runbooks: Vec<RunbookView>,
    /// What keeps the role from moving freely: a detached member, a failover that nobody has looked into. Empty when all is well.
    pub limits: Vec<String>,
    /// What an operator should look at although nothing is limited: samples that have become old, a failover that nothing
    /// fences, or that is on and could not act.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Exclusive components that run where the role is not. They stand above everything else.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dual_active: Vec<String>,
    /// Somebody else has moved the role, or a second member holds it: the group's samples have said so twice in a row.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drift: Option<DriftView>,
    /// When the cluster began anew, if nobody has confirmed the primary since. Until then nothing of the group moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsettled: Option<Moment>,
    /// Evidence from a host that the recorded state is outdated. The group is unsettled then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disputed: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub components: Vec<ComponentView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub automatic: Option<AutomaticView>,
    /// What agents did by themselves, the latest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<AlertView>,
    /// What operators did to the group beside its runs, and why: the latest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub record: Vec<HistoryLine>,
    /// Hosts that differ from the primary's, in what the group compares.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alike: Vec<LikenessView>,
    /// What was promised to the group's users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objective: Option<Objective>,
    /// How long nobody was served when the role moved, as it was last measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// By when the role is to move again, where the objective says how often.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill_due: Option<Moment>,
    /// A booked run, or one that has missed its time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub booking: Option<BookingView>,
    /// How the runs of each runbook have ended.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ends: BTreeMap<RunbookName, Ends>,
    /// What needs a person. Filled in if one group was asked for; for all groups it is in [`super::StatusView`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matters: Vec<Matter>,
    /// The coordinator's clock when this was made.
    #[serde(default)]
    pub now: Moment,
}

impl GroupView {
    /// Every host of the group once, those of no member too.
    pub fn hosts(&self) -> BTreeMap<&HostName, &HostView> {
        let of_members = self.members.iter().flat_map(|member| &member.hosts);
        of_members.chain(self.roles.values().flatten()).map(|host| (&host.name, host)).collect()
    }
}

/// A booked run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BookingView {
    pub group: GroupName,
    pub runbook: RunbookName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<MemberName>,
    pub at: Moment,
    pub by: Author,
    /// The run is a drill.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
    /// Why it did not start, and will not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed: Option<String>,
}

/// Another member than the recorded one says that it is primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriftView {
    pub member: MemberName,
    pub since: Moment,
    /// The recorded one says so too, or nobody knows whose data is newer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub both: bool,
    /// What each side says of itself.
    pub says: String,
}

/// A component on one host, as its agent last reported it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComponentView {
    pub component: ComponentName,
    pub host: HostName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberName>,
    pub exclusive: bool,
    /// None if the leader has no report about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// By the host's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Moment>,
    /// When it was asked last, by the host's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Moment>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub what: String,
    /// Why it is no alert if the component is down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_down: Option<ExpectedDown>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExpectedDown {
    /// Its `alert_when` is false.
    Configured,
    /// The open run has stopped it, or has yet to start it.
    ByRun,
}

/// A run that undid itself after a failed step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rollback {
    pub run: RunId,
    pub runbook: RunbookName,
    pub at: Moment,
    /// The failure that caused it.
    pub cause: String,
}

/// A host on which a run skipped steps because it was unreachable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedHostView {
    pub host: HostName,
    pub run: RunId,
    pub since: Moment,
    /// The names of the steps.
    pub steps: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseView {
    pub lasts: Span,
    pub stop_within: Span,
    /// Each host of the primary, with what was left of its lease at its agent's last report; none if it
    /// has no lease or is not heard.
    pub holders: BTreeMap<HostName, Option<Span>>,
}

/// Automatic failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomaticView {
    /// off, observe, on; manual only.
    pub mode: String,
    /// Why only by hand; what it starts, and when.
    pub what: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Author>,
    /// A failover began by itself. No other one begins until a switchback, or until an operator arms it again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limited: Option<LimitedView>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub judged: Vec<JudgedView>,
    /// Components whose failure starts it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub watches: Vec<ComponentName>,
    /// Those of `watches` whose failure alone is enough.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub watches_any: Vec<ComponentName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitedView {
    pub by: RunId,
    pub since: Moment,
    pub why: String,
    /// Always "off": kept for those who read it.
    pub synchronization: String,
    /// That run is over, and has not moved the role.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stayed: bool,
}

impl LimitedView {
    /// Why the group does not fail over by itself any more.
    pub fn told(&self) -> String {
        let Self { by, why, .. } = self;
        let what = match self.stayed {
            true => "a run began by itself and did not move the role",
            false => "it failed over by itself",
        };
        format!("{what} ({by}: {why}); none begins any more until it is switched back or armed again")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JudgedView {
    pub at: Moment,
    pub what: String,
}

impl JudgedView {
    /// How a verdict begins if the failover was due, and did not come about.
    pub const COULD_NOT: &str = "should have failed over and could not";
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertView {
    pub host: HostName,
    /// By the host's clock.
    pub at: Moment,
    pub what: String,
    /// It failed, and somebody must look.
    pub failed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunbookView {
    pub name: RunbookName,
    pub kind: Kind,
    pub description: String,
    /// It moves the role.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub transfers: bool,
    /// Inputs that have no value unless somebody gives one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub asks: Vec<String>,
    /// When it last moved the role successfully; none if no such run is remembered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub practised: Option<PractisedView>,
    /// Whether it could run if it were started now; none if that was not checked yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<ReadinessView>,
}

/// A run that showed that the role can move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PractisedView {
    pub run: RunId,
    /// When it was over.
    pub at: Moment,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
}

/// The result of the last checks of a runbook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadinessView {
    #[serde(flatten)]
    pub readiness: Readiness,
    /// Since when it has been ready, or not.
    pub since: Moment,
    /// Prechecks that do not count: only a disaster makes them true, or a person answers them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberView {
    pub name: MemberName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<String>,
    pub primary: bool,
    /// standby, primary, detached, lost.
    pub standing: String,
    /// Why it is no good standby: in the words of the run's step, or of whoever declared it lost.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub because: String,
    /// Since when it is no good standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Moment>,
    /// The run that left it detached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<RunId>,
    /// What to type so that it rejoins, where one of the group's runbooks does that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub way_back: Option<String>,
    /// The way back moves the role to the member, so the command only shows the plan.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub way_back_moves: bool,
    /// It is detached, but its hosts say that it follows the primary: somebody else has brought it back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows: bool,
    /// `None` if no replication sample covers the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<MemberReplication>,
    pub hosts: Vec<HostView>,
}

/// How a host differs from one of the primary, in one of the things that the group compares.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LikenessView {
    /// As the group calls it.
    pub name: SampleName,
    pub host: HostName,
    /// The host that it should be like.
    pub with: HostName,
    /// When one of the two last changed in it, as far as the leader knows.
    pub since: Moment,
    #[serde(flatten)]
    pub differences: Differences,
    /// Why it cannot be compared.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub unknown: String,
    /// The difference is only shown, and nobody has to act.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_told: bool,
}

impl LikenessView {
    /// The differences in words, with at most `names_max` names of each kind.
    pub fn told(&self, names_max: usize) -> String {
        match self.unknown.is_empty() {
            true => self.differences.told(names_max),
            false => format!("cannot be compared: {}", self.unknown),
        }
    }
}

/// How much memory a host has left, and how busy it is.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct HostRoom {
    pub memory_bytes: u64,
    /// The memory that programs can still get.
    pub memory_free_bytes: u64,
    pub processors: u32,
    /// The load average of the last minute.
    pub load: f64,
}

/// `baton hosts`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HostView {
    pub name: HostName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    pub groups: Vec<GroupName>,
    /// Coordinators that have a session with its agent now.
    pub reached_by: Vec<String>,
    /// Coordinators that were asked and have none.
    pub not_reached_by: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// When its last session with the leader ended, where it has none now and had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away_since: Option<Moment>,
    /// When the certificate of its agent ends, if the agent is connected and sends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_ends: Option<Moment>,
    /// As its agent last reported it, if the agent is connected and sends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<HostRoom>,
}
