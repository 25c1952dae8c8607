//! The automatic failover policy of a group.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::{FencingMode, Group, RepairDefinition};
use crate::{
    assignment::FastFailureDetection,
    database::SampledDatabase,
    ids::{ComponentName, MemberName, RunbookName},
    time::TimeSpan,
};

/// Whether, when and how a group fails over automatically.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "RawAutomaticFailoverSetting", into = "RawAutomaticFailoverSetting")]
#[schemars(with = "RawAutomaticFailoverSetting")]
#[schemars(rename = "Automatic")]
pub enum AutomaticFailoverSetting {
    /// The group must only be failed over manually. The value is the reason.
    ManualOnly(String),
    Policy(FailoverPolicy),
}

impl Group {
    /// Returns the settings for fast failure detection, if the group uses it.
    pub fn fast_detection(&self) -> Option<FastFailureDetection> {
        let policy = self.failover_policy()?;
        let replication = self.replication.as_ref()?;
        Some(FastFailureDetection {
            unreachable_after: policy.unreachable_after?,
            needs_leader_contact: replication.fencing == FencingMode::Quorum && !replication.failsafe_mode,
        })
    }

    /// How long the primary may commit after its last replication sample, before an automatic failover replaces it.
    /// `None` if the group has no such sample.
    pub fn unobserved_commits(&self, is_primary_unreachable: bool) -> Option<TimeSpan> {
        let samples = self.samples.values().filter(|sample| SampledDatabase::of(sample).is_some());
        let interval = samples.map(|sample| sample.every).max()?;

        let until_stopped = match (&self.lease, &self.automatic) {
            _ if !is_primary_unreachable => TimeSpan(0),
            (Some(lease), _) => lease.guaranteed_expiry(),
            (None, Some(AutomaticFailoverSetting::Policy(policy))) => policy.holds_for,
            (None, _) => TimeSpan(0),
        };
        Some(TimeSpan(interval.0.saturating_add(until_stopped.0)))
    }
}

/// When and how to trigger an automatic failover.
#[derive(Debug, Clone, PartialEq)]
pub struct FailoverPolicy {
    pub mode: FailoverPolicyMode,
    pub condition: FailoverCondition,
    /// How long the condition must hold.
    pub holds_for: TimeSpan,
    pub runbook: RunbookName,
    /// The members to fail over to, in order of preference. If it is empty, every standby is a candidate.
    pub to: Vec<MemberName>,
    /// How long the primary's agent may be silent before its host counts as lost.
    pub unreachable_after: Option<TimeSpan>,
    pub repairs: BTreeMap<RunbookName, RepairDefinition>,
    /// How long failures are ignored after a run of the group finishes or a new leader is elected.
    pub grace: TimeSpan,
    /// Minimum time between two automatic failovers.
    pub cooldown: TimeSpan,
    /// How much of the most recent writes an automatic failover without a proof may lose.
    pub max_data_loss: Option<TimeSpan>,
    /// Set if the operator accepts a temporary split brain, because nothing fences the old primary.
    pub two_primaries: Option<SplitBrainAcceptance>,
}

/// The condition that triggers an automatic failover. It holds in either of two cases. One is that a component listed
/// in `any` has failed on at least one of the primary's hosts. The other is that every component listed in `all` has
/// failed on all of the primary's hosts that run it. An empty list triggers nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverCondition {
    pub any: Vec<ComponentName>,
    pub all: Vec<ComponentName>,
}

impl FailoverCondition {
    /// Evaluates the condition. `somewhere` tests whether a component has failed on at least one host, and `everywhere`
    /// whether it has failed on all hosts that run it.
    pub fn holds(
        &self,
        somewhere: impl Fn(&ComponentName) -> bool,
        everywhere: impl Fn(&ComponentName) -> bool,
    ) -> bool {
        self.any.iter().any(somewhere) || (!self.all.is_empty() && self.all.iter().all(everywhere))
    }

    /// All components that the condition refers to.
    pub fn components(&self) -> impl Iterator<Item = &ComponentName> {
        self.any.iter().chain(&self.all)
    }
}

/// What the automatic failover policy does when its condition is met.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Mode")]
pub enum FailoverPolicyMode {
    Off,
    /// Only reports what it would do.
    #[default]
    Observe,
    On,
}

/// Explicit acceptance that the old primary may keep serving after a failover. `accepted` is the only value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "TwoPrimaries")]
pub enum SplitBrainAcceptance {
    Accepted,
}

/// A member, or a list of members.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "Targets")]
pub enum FailoverTargets {
    One(MemberName),
    Many(Vec<MemberName>),
}

impl FailoverPolicy {
    /// Returns the only member that the policy can fail over to, if it names exactly one.
    pub fn fixed_target(&self) -> Option<&MemberName> {
        self.to.first().filter(|_| self.to.len() == 1)
    }
}

/// The `automatic` section of a group file.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Automatic")]
pub struct RawAutomaticFailoverSetting {
    /// Allow only manual failover. The value is the reason, shown to anyone who tries to automate it. Cannot be
    /// combined with other keys.
    pub manual_only: Option<String>,
    pub mode: Option<FailoverPolicyMode>,
    /// Fail over if any of these components has failed on a host of the primary.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub any: Vec<ComponentName>,
    /// Fail over if all of these components have failed on every host of the primary that runs them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub all: Vec<ComponentName>,
    /// How long the condition must hold.
    #[serde(default, rename = "for", skip_serializing_if = "Option::is_none")]
    pub holds_for: Option<TimeSpan>,
    /// The runbook to run, by its name in the group.
    pub runbook: Option<RunbookName>,
    /// The member to fail over to, or a list of members in order of preference.
    pub to: Option<FailoverTargets>,
    /// How long the primary's agent may be silent before its host counts as lost, provided that no standby can log in
    /// to the primary either. Requires `replication`.
    pub unreachable_after: Option<TimeSpan>,
    /// Conditions under which a coordinator starts a runbook that does not move the primary role, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub repairs: BTreeMap<RunbookName, RepairDefinition>,
    /// How long failures are ignored after a run of the group finishes or a new leader is elected. Default: 30s.
    pub grace: Option<TimeSpan>,
    /// Minimum time between two automatic failovers. Default: 10m.
    pub cooldown: Option<TimeSpan>,
    /// Let a failover that has no proof start automatically, if it loses at most this much of the most recent writes.
    /// Default: it waits for an operator.
    pub max_data_loss: Option<TimeSpan>,
    /// Accept a temporary split brain after a failover, in a group where nothing fences the old primary.
    pub two_primaries: Option<SplitBrainAcceptance>,
}

/// How long the failure condition must hold by default. This is long enough to ignore a single lost probe.
const HOLDS_FOR: TimeSpan = TimeSpan::from_secs(30);
/// How long failures are ignored by default after a run or an election, because services need time to start.
const GRACE: TimeSpan = TimeSpan::from_secs(30);
/// The default minimum time between automatic failovers, so that a flapping component does not cause repeated
/// failovers.
const COOLDOWN: TimeSpan = TimeSpan::from_secs(600);

impl TryFrom<RawAutomaticFailoverSetting> for AutomaticFailoverSetting {
    type Error = String;
    fn try_from(file: RawAutomaticFailoverSetting) -> Result<Self, String> {
        let has_policy = file.mode.is_some()
            || file.runbook.is_some()
            || !file.any.is_empty()
            || !file.all.is_empty()
            || !file.repairs.is_empty();
        if let Some(reason) = file.manual_only {
            return if has_policy {
                Err("manual_only cannot be combined with other keys".to_owned())
            } else {
                Ok(Self::ManualOnly(reason))
            };
        }
        if file.any.is_empty() && file.all.is_empty() {
            return Err(
                "automatic requires \"any\" or \"all\": the components whose failure triggers a failover".to_owned()
            );
        }
        Ok(Self::Policy(FailoverPolicy {
            mode: file.mode.unwrap_or_default(),
            condition: FailoverCondition { any: file.any, all: file.all },
            holds_for: file.holds_for.unwrap_or(HOLDS_FOR),
            runbook: file.runbook.ok_or("automatic requires \"runbook\": the runbook to run")?,
            to: match file.to {
                None => Vec::new(),
                Some(FailoverTargets::One(member)) => vec![member],
                Some(FailoverTargets::Many(members)) => members,
            },
            unreachable_after: file.unreachable_after,
            repairs: file.repairs,
            grace: file.grace.unwrap_or(GRACE),
            cooldown: file.cooldown.unwrap_or(COOLDOWN),
            max_data_loss: file.max_data_loss,
            two_primaries: file.two_primaries,
        }))
    }
}

impl From<AutomaticFailoverSetting> for RawAutomaticFailoverSetting {
    fn from(automatic: AutomaticFailoverSetting) -> Self {
        match automatic {
            AutomaticFailoverSetting::ManualOnly(reason) => Self { manual_only: Some(reason), ..Self::default() },
            AutomaticFailoverSetting::Policy(policy) => Self {
                manual_only: None,
                mode: Some(policy.mode),
                any: policy.condition.any,
                all: policy.condition.all,
                holds_for: Some(policy.holds_for),
                runbook: Some(policy.runbook),
                to: match policy.to.as_slice() {
                    [] => None,
                    [member] => Some(FailoverTargets::One(member.clone())),
                    members => Some(FailoverTargets::Many(members.to_vec())),
                },
                unreachable_after: policy.unreachable_after,
                repairs: policy.repairs,
                grace: Some(policy.grace),
                cooldown: Some(policy.cooldown),
                max_data_loss: policy.max_data_loss,
                two_primaries: policy.two_primaries,
            },
        }
    }
}
