//! The status view of a group: its members, hosts and components, and any restrictions on role transfers.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    assignment::{ComponentHealth, EmergencyHost},
    author::ChangeAuthor,
    digest::Digest,
    ended_run::RunResultCounts,
    group::RecoveryObjective,
    host_resources::HostResources,
    ids::{ComponentName, Epoch, GroupName, HostName, HostRole, MemberName, RunId, RunbookName, SampleName},
    outage::Outage,
    plan::RunbookKind,
    readiness::RunbookReadiness,
    replication::{MemberReplicationStatus, StandbyProblem},
    runbook::RunbookInput,
    time::{Moment, TimeSpan},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{
    AutoFailoverMode, ChangeHistoryEntry, ClientEndpointView, GroupReplicationView, MemberStanding, RepairView,
    RunSummary, StaleStateView,
};
use crate::{
    alert::Alert,
    config_drift::ConfigDrift,
    forecast::{ForecastOutcome, LossForecast, LossScope},
    verdict::GroupVerdict,
};

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GroupView {
    pub name: GroupName,
    pub description: String,
    /// The product whose runbooks the group uses, from the group file.
    pub product: Option<String>,
    pub primary: MemberName,
    pub epoch: Epoch,
    pub primary_since: Moment,
    pub revision: u64,
    pub members: Vec<MemberView>,
    /// Hosts that the whole group shares and that belong to no single member, by host role.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub roles: BTreeMap<HostRole, Vec<HostView>>,
    pub open_run: Option<RunSummary>,
    /// The group's last run, if it was aborted and left partial changes that have not been resolved yet.
    pub unfinished: Option<RunSummary>,
    /// The last run that was rolled back automatically. Cleared when a later run succeeds, or when an operator
    /// acknowledges the rollback.
    pub rollback: Option<RollbackRecord>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_hosts: Vec<SkippedHostView>,
    pub owed: Option<OwedStepsView>,
    /// The time at which monitoring found that synchronous replication was off, although a run had turned it on.
    pub synchronous_off_since: Option<Moment>,
    /// The synchronous standby set, if the group has a `replication` section.
    pub replication: Option<GroupReplicationView>,
    /// The group's repairs, highest priority first. Empty unless the automatic mode is `on`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repairs: Vec<RepairView>,
    pub runbooks: Vec<RunbookView>,
    /// The [`Digest::of_text`] of each stored runbook, by which the CLI recognizes copies that are known to be unsafe.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub runbook_digests: BTreeMap<RunbookName, Digest>,
    /// Absent if the group uses no built-in product, or if the coordinator is too old to report it.
    pub expansion: Option<ExpansionStamp>,
    /// Conditions that restrict a switchover or failover, such as an old primary that has not rejoined or a failover
    /// that no operator has reviewed. Empty for a healthy group.
    pub limits: Vec<String>,
    /// Problems that do not block a switchover or failover. For example, the replication status is outdated, automatic
    /// failover has no fencing, or automatic failover could not run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Components that must run only on the primary but are running on another member (split brain). This is the
    /// group's most severe problem.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dual_active: Vec<String>,
    /// The hosts whose power device said "off" while they responded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub wrong_power_devices: Vec<HostName>,
    /// Set if there is a second primary, or if the primary was changed outside Baton. It is set only after two
    /// consecutive replication checks have shown this.
    pub drift: Option<UnexpectedPrimaryView>,
    /// The time of the coordinator cluster's disaster recovery, if the group's primary has not been confirmed since
    /// then. The group is blocked until an operator confirms which member is primary.
    pub unsettled: Option<Moment>,
    /// Evidence from a host that the coordinators' record of this group is outdated. While this is set, the recorded
    /// primary is treated as unconfirmed.
    pub disputed: Option<String>,
    /// The hosts under emergency control.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub emergency: BTreeMap<HostName, EmergencyHost>,
    /// See [`super::ClusterView::recovery_obstacle`].
    pub recovery_obstacle: Option<super::RecoveryObstacle>,
    /// Set if this is the last known state of a coordinator without a quorum.
    pub stale: Option<StaleStateView>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub components: Vec<ComponentView>,
    pub lease: Option<LeaseView>,
    pub automatic: Option<AutoFailoverView>,
    /// Corrective actions that agents took without being instructed by a coordinator, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<AgentInterventionView>,
    /// Operator actions on the group other than runs, with their reasons, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub record: Vec<ChangeHistoryEntry>,
    /// Hosts whose configuration has drifted from the primary's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alike: Vec<ConfigDriftView>,
    /// The group's recovery objectives (RTO and RPO).
    pub objective: Option<RecoveryObjective>,
    /// The last measured downtime of a role transfer.
    pub outage: Option<Outage>,
    /// The last automatic failover that has moved the role and ended, while its run is kept.
    pub last_failover: Option<super::AutomaticFailoverView>,
    /// When the next drill is due, if the objective sets a drill interval.
    pub drill_due: Option<Moment>,
    /// The group's rehearsals and drills. An unfinished rehearsal is here and not in `open_run`, because it delays
    /// nothing.
    #[serde(default, skip_serializing_if = "super::FailoverTestsView::is_empty")]
    pub tests: super::FailoverTestsView,
    /// A pending or missed scheduled run.
    pub booking: Option<ScheduledRunView>,
    /// The number of past runs with each outcome, by runbook.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ends: BTreeMap<RunbookName, RunResultCounts>,
    /// The group's alerts. Only set when a single group is requested; otherwise they are in [`super::SystemStatusView`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub matters: Vec<Alert>,
    /// The coordinator's time when this view was generated.
    #[serde(default)]
    pub now: Moment,
    /// The component whose health means that the service is up.
    pub served_by: Option<ComponentName>,
    /// The endpoints through which clients reach the primary, in that order. Only set for a single group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<ClientEndpointView>,
    /// What would happen if the primary's server, host or site were lost now. Empty while a run moves the role,
    /// unless the primary or its host is down and that run has halted or is in a hook.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forecast: Vec<LossForecast>,
    /// [`GroupVerdict::of`] this view, for scripts. Older coordinators do not send it.
    pub verdict: Option<GroupVerdict>,
}

/// What a group file was expanded with. The CLI compares it with what it would use now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpansionStamp {
    /// The revision of each built-in product, by `NAME@VERSION`. A fix within a version raises it.
    pub product_revisions: BTreeMap<String, u32>,
}

impl GroupView {
    pub fn refused_runs(&self) -> impl Iterator<Item = &RefusedRunView> {
        self.automatic.iter().flat_map(|automatic| &automatic.refused)
    }

    pub fn refused_failover(&self) -> Option<&RefusedRunView> {
        self.refused_runs().find(|refused| refused.repair.is_none())
    }

    /// Whether an operator has paused automatic failover and repairs.
    pub fn is_paused(&self) -> bool {
        self.automatic.as_ref().is_some_and(|automatic| automatic.paused.is_some())
    }

    pub fn primary_replication(&self) -> Option<&MemberReplicationStatus> {
        self.members.iter().find(|member| member.primary)?.replication.as_ref()
    }

    pub fn replication_statuses(&self) -> impl Iterator<Item = &MemberReplicationStatus> {
        self.members.iter().filter_map(|member| member.replication.as_ref())
    }

    pub fn runbook(&self, name: &str) -> Option<&RunbookView> {
        self.runbooks.iter().find(|runbook| runbook.name.as_str() == name)
    }

    /// The runbook that replaces a lost primary.
    pub fn failover_runbook(&self) -> Option<&RunbookView> {
        let failovers = self.runbooks.iter().filter(|runbook| runbook.transfers && runbook.kind == RunbookKind::Forced);
        failovers.min_by_key(|runbook| runbook.name.as_str() != "failover")
    }

    pub fn forecast_for(&self, loss: LossScope) -> Option<&ForecastOutcome> {
        self.forecast.iter().find(|forecast| forecast.loss == loss).map(|forecast| &forecast.outcome)
    }

    /// Returns each host of the group once, including shared hosts that belong to no member.
    pub fn hosts(&self) -> BTreeMap<&HostName, &HostView> {
        let of_members = self.members.iter().flat_map(|member| &member.hosts);
        of_members.chain(self.roles.values().flatten()).map(|host| (&host.name, host)).collect()
    }
}

/// A scheduled run.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledRunView {
    pub group: GroupName,
    pub runbook: RunbookName,
    pub to: Option<MemberName>,
    pub at: Moment,
    pub by: ChangeAuthor,
    /// The run is a drill.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
    /// Why the run missed its start time. It will not be started.
    pub missed: Option<String>,
}

/// A member other than the recorded primary reports that it is primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnexpectedPrimaryView {
    pub member: MemberName,
    pub since: Moment,
    /// Whether it is unclear which member is the real primary. Either both members claim to be primary, or it is
    /// unknown which has newer data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub both: bool,
    /// A description of the role that each member reports for itself.
    pub says: String,
}

/// A component on one host, as its agent last reported it.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComponentView {
    pub component: ComponentName,
    pub host: HostName,
    pub member: Option<MemberName>,
    pub exclusive: bool,
    /// Whether the component is a virtual IP.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub virtual_ip: bool,
    /// Set if clients reach the primary through the component: the runbook that restores it.
    pub route: Option<RunbookName>,
    /// Whether the service is down while the component has failed on all of the primary's hosts. Default: `exclusive`.
    pub serves_clients: Option<bool>,
    /// Whether the runbook of the route can put the reported failure right.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repairable: bool,
    /// The probe fails, and has not passed on this host since it was defined. It starts no failover.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_passed: bool,
    /// The probe of the database server fails, but the server commits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub server_commits: bool,
    /// The longest time that the probes need to detect a failure. Older coordinators do not send it.
    pub detection_time: Option<TimeSpan>,
    /// The component's health, or `None` if the leader has received no report about it.
    pub health: Option<ComponentHealth>,
    /// When the health last changed, by the host's clock.
    pub since: Option<Moment>,
    /// When the component was last probed, by the host's clock.
    pub at: Option<Moment>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub what: String,
    /// Why the component is expected to be down, if it is. No alert is raised for it in that case.
    pub expected_down: Option<ExpectedDowntimeReason>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExpectedDowntimeReason {
    /// The component's `alert_when` condition in the group file is false.
    Configured,
    /// The run in progress has stopped the component, or has not started it yet.
    ByRun,
}

/// A run that was rolled back automatically after a failed step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RollbackRecord {
    pub run: RunId,
    pub runbook: RunbookName,
    pub at: Moment,
    /// The step failure that caused the rollback.
    pub cause: String,
}

/// The steps that failed, or were not reached, after the primary role had moved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwedStepsView {
    pub run: RunId,
    pub since: Moment,
    /// Why the latest attempt ended.
    pub cause: String,
    /// The names of the steps.
    pub steps: Vec<String>,
    /// Whether a repair retries the steps.
    pub is_retried: bool,
    /// Whether a step overwrites data, so that `catch-up` needs `--accept-data-loss`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overwrites_data: bool,
}

/// A host on which a run skipped steps because it was unreachable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedHostView {
    pub host: HostName,
    pub run: RunId,
    pub since: Moment,
    /// The names of the steps that were skipped on the host.
    pub steps: Vec<String>,
    /// Whether that run moved the primary role.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub transferred: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseView {
    pub lasts: TimeSpan,
    pub stop_within: TimeSpan,
    /// The time left on the lease of each host in the primary member, as last reported by the host's agent. `None` if
    /// the host has no lease or is unreachable.
    pub holders: BTreeMap<HostName, Option<TimeSpan>>,
}

/// The automatic failover status of a group.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutoFailoverView {
    pub mode: AutoFailoverMode,
    /// A description of the failover policy: why failover is manual only, or which runbook starts automatically and
    /// when.
    pub what: String,
    pub paused: Option<ChangeAuthor>,
    /// Whether the pause is that of a planned stop, which ends when a primary accepts writes again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub group_stopped: bool,
    /// Set if automatic failover is disabled because one has already happened. It stays disabled until a failback, or
    /// until an operator runs `baton auto rearm`.
    pub limited: Option<FailoverDisarmedView>,
    /// The latest decisions that started no run, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub judged: Vec<FailoverDecisionView>,
    /// What the current leader refuses now. Older coordinators do not send this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<RefusedRunView>,
    /// Why no automatic failover can start although it is on, with the remedy. Only a stored group can be in this state.
    pub missing_consent: Option<String>,
    /// Components whose failure triggers automatic failover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub watches: Vec<ComponentName>,
    /// The components in `watches` that trigger a failover on their own, without any other component failing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub watches_any: Vec<ComponentName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverDisarmedView {
    pub by: RunId,
    pub since: Moment,
    pub why: String,
    /// Always the string "off". The field is kept only for backward compatibility.
    pub synchronization: String,
    /// Whether the primary stayed the same, because the automatic failover run finished without transferring the role.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stayed: bool,
}

impl FailoverDisarmedView {
    /// Explains why further automatic failovers are disabled.
    pub fn describe(&self) -> String {
        let Self { by, why, .. } = self;
        let event = match self.stayed {
            true => "an automatic failover started but did not transfer the role",
            false => "an automatic failover occurred",
        };
        format!("{event} ({by}: {why}); automatic failover is disabled until the group is switched back or re-armed")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverDecisionView {
    pub at: Moment,
    pub what: String,
}

/// A failover or a repair that is due, but cannot start.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedRunView {
    pub since: Moment,
    /// `None` for a failover.
    pub repair: Option<RunbookName>,
    /// The member that the repair is for.
    pub member: Option<MemberName>,
    /// What keeps it from starting.
    pub reason: String,
    /// The whole sentence, with the cause of a failover.
    pub says: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentInterventionView {
    pub host: HostName,
    /// When the intervention happened, by the host's clock.
    pub at: Moment,
    pub what: String,
    /// The intervention failed and needs an operator's attention.
    pub failed: bool,
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunbookView {
    pub name: RunbookName,
    pub kind: RunbookKind,
    pub description: String,
    /// Whether the runbook transfers the primary role.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub transfers: bool,
    /// The names of the runbook inputs that have no default value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub asks: Vec<String>,
    /// The last run of this runbook that transferred the primary role successfully, if it is still in the run history.
    pub practised: Option<LastPrimaryChangeView>,
    /// Whether the runbook could run now; `None` if not checked yet.
    pub ready: Option<RunbookReadinessView>,
    /// The runbook's inputs. Only set when a single group is requested.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inputs: BTreeMap<String, RunbookInput>,
    /// The safety checks that a run can override. Only set when a single group is requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guards: Vec<String>,
}

/// A run that transferred the primary role successfully.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastPrimaryChangeView {
    pub run: RunId,
    /// When the run finished.
    pub at: Moment,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
    pub outage: Option<Outage>,
}

/// The latest readiness result of a runbook.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunbookReadinessView {
    #[serde(flatten)]
    pub readiness: RunbookReadiness,
    /// When the result of the runbook's readiness check last changed.
    pub since: Moment,
    /// The prechecks that the runbook readiness check skipped, because they pass only during an outage or need an
    /// operator's confirmation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberView {
    pub name: MemberName,
    pub site: Option<String>,
    pub primary: bool,
    pub standing: MemberStanding,
    /// Why the member is detached or lost, as stated by the runbook step or the operator.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub because: String,
    /// When the member became detached or lost.
    pub since: Option<Moment>,
    /// The run that marked the member as detached (no longer a valid standby).
    pub by: Option<RunId>,
    /// The command that brings a detached, lost or broken member back into replication, if one of the group's runbooks can do
    /// that.
    pub way_back: Option<String>,
    /// Whether the command in `way_back` uses a runbook that also makes this member primary. If so, the command only
    /// shows the plan and does not start a run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub way_back_moves: bool,
    /// Whether the member is replicating from the primary, even though Baton has recorded it as detached (not
    /// replicating). This happens if an operator restored its replication outside Baton.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows: bool,
    /// Whether the member is detached because it is out of service for maintenance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// Whether the member is missing, and the conditions of the group's repairs exclude its rejoin.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_manual_rejoin: bool,
    /// The member's replication status, or `None` if the group does not monitor its replication.
    pub replication: Option<MemberReplicationStatus>,
    pub hosts: Vec<HostView>,
    /// The highest replication lag seen in each minute of the last hour, oldest first. A new leader starts empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lag_history_ms: Vec<Option<u64>>,
    /// The member's hosts by host role. Only set when a single group is requested.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub roles: BTreeMap<HostRole, Vec<HostName>>,
}

/// The configuration differences between a host and its counterpart in the primary member. There is one such view per
/// host for each comparison that the group file defines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigDriftView {
    /// The comparison's name in the group file.
    pub name: SampleName,
    pub host: HostName,
    /// The host on the primary that this host is compared with.
    pub with: HostName,
    /// When the compared data last changed on either host, as observed by the leader.
    pub since: Moment,
    #[serde(flatten)]
    pub differences: ConfigDrift,
    /// Why the hosts cannot be compared.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub unknown: String,
    /// The difference is informational and raises no alert.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_told: bool,
}

impl ConfigDriftView {
    /// Describes the differences, listing at most `names_max` names of each kind.
    pub fn describe(&self, names_max: usize) -> String {
        match self.unknown.is_empty() {
            true => self.differences.describe(names_max),
            false => format!("cannot be compared: {}", self.unknown),
        }
    }
}

/// Two running agents that use one host's name, as after its machine was cloned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DuplicateAgentView {
    pub since: Moment,
    /// The addresses from which they connect, as far as they are known. With `is_refused`, only those of the clones.
    pub addresses: BTreeSet<String>,
    /// Whether the clones are refused, so that the agent at the host's address keeps its session and its leases.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
}

/// One row of `baton hosts`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HostView {
    pub name: HostName,
    pub address: Option<String>,
    pub groups: Vec<GroupName>,
    /// Coordinators that are connected to the host's agent.
    pub reached_by: Vec<String>,
    /// Coordinators that reported no connection to the host's agent.
    pub not_reached_by: Vec<String>,
    pub version: Option<String>,
    /// When the agent disconnected from the leader, if it is currently disconnected.
    pub away_since: Option<Moment>,
    /// When the agent's certificate expires, if the agent is connected and reports it.
    pub certificate_ends: Option<Moment>,
    /// Why the agent cannot load its identity files. It still uses those that it loaded earlier.
    pub identity_error: Option<String>,
    pub duplicate_agent: Option<DuplicateAgentView>,
    /// Whether the agent is disconnected because its certificate is revoked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revoked: bool,
    /// Memory and load, if the agent is connected and reports them.
    pub room: Option<HostResources>,
    /// Whether no step, probe or sample of the group runs on this host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_no_agent: bool,
}

impl HostView {
    /// Whether every coordinator that has reported lacks a connection to the agent.
    pub fn is_unreachable(&self) -> bool {
        self.reached_by.is_empty() && !self.not_reached_by.is_empty()
    }
}

impl MemberView {
    pub(crate) fn is_unreachable(&self) -> bool {
        self.hosts.iter().any(|host| host.is_unreachable() && !host.needs_no_agent)
    }

    /// Whether it should be a standby, but is detached, down or unreachable.
    pub fn is_missing(&self) -> bool {
        let is_down = self.replication.as_ref().is_some_and(|own| own.problem == Some(StandbyProblem::Down));
        match self.standing {
            MemberStanding::Detached => true,
            MemberStanding::Standby => is_down || self.is_unreachable(),
            _ => false,
        }
    }
}
