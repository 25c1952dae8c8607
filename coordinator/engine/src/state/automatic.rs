//! A group's automatic failover state, and the actions that agents took on its hosts on their own initiative.
//!
//! This state outlives runs: once automatic failover is blocked, it stays blocked across restarts.

use std::collections::{BTreeMap, VecDeque};

use baton_model::{
    assignment::AgentIntervention,
    author::ChangeAuthor,
    ids::{GroupName, HostName, RunId},
    outcome::Fault,
    time::{Moment, TimeSpan},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// Maximum number of failover decisions kept per group.
pub const DECISIONS_MAX: usize = 20;
/// Maximum number of alerts kept per group about actions that agents took on their own. The Raft log has all of them.
pub const ALERTS_MAX: usize = 50;
/// Maximum length of the text of a decision or alert.
pub const TEXT_BYTES_MAX: usize = 1100;

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct AutomaticFailoverState {
    /// Set while automatic failover is paused. Records who paused it and why.
    pub paused: Option<ChangeAuthor>,
    /// Whether `paused` comes from a planned stop, and ends when a primary accepts writes again. Since feature level 9.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_group_stopped: bool,
    pub limited: Option<AutomaticFailoverLockout>,
    /// When the most recent automatic failover was confirmed and began its first step.
    pub fired: Option<Moment>,
    /// Recent decisions to fail over that were not carried out. Either automatic failover was in observe-only mode, or
    /// the run was canceled before its first step.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub judged: VecDeque<FailoverDecision>,
}

impl AutomaticFailoverState {
    /// Returns the remaining cooldown between automatic runs. `None` if the next run may start.
    pub fn remaining_cooldown(&self, cooldown: TimeSpan, now: Moment) -> Option<TimeSpan> {
        let since = now.since(self.fired?);
        (since < cooldown).then(|| TimeSpan(cooldown.0 - since.0))
    }
    /// Records a decision, evicting the oldest if the list is full.
    pub fn record_decision(&mut self, at: Moment, what: String) {
        if self.judged.len() == DECISIONS_MAX {
            self.judged.pop_front();
        }
        self.judged.push_back(FailoverDecision { at, what });
    }
}

impl super::Group {
    /// Returns the refusal of an automatic failover during the cooldown.
    pub fn cooldown_refusal(&self, name: &GroupName, now: Moment) -> Option<Fault> {
        let cooldown = self.definition.automatic.as_ref()?.cooldown;
        let since = TimeSpan(cooldown.0 - self.automatic.remaining_cooldown(cooldown, now)?.0);
        let message = format!(
            "automatic failover of {name} is in its cooldown of {cooldown}: the last automatic run started {since} ago."
        );
        Some(Fault::new(
            btn::AUTOMATIC_COOLDOWN,
            message,
            "Wait until the cooldown ends, or start the runbook manually.",
        ))
    }
}

/// Blocks further automatic failovers of a group after one has begun its first step. While the lockout is set,
/// synchronization is treated as off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AutomaticFailoverLockout {
    pub by: RunId,
    pub since: Moment,
    /// The failure that triggered the run.
    pub why: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailoverDecision {
    pub at: Moment,
    pub what: String,
}

/// An alert about an action that an agent took on its host on its own initiative.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AgentInterventionAlert {
    pub host: HostName,
    pub deed: AgentIntervention,
    /// When the alert was recorded in the log.
    pub recorded: Moment,
}

/// Recent actions that agents took on their own initiative, and the sequence number of the last action recorded for
/// each host.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct AgentInterventionAlerts {
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub latest: VecDeque<AgentInterventionAlert>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub heard: BTreeMap<HostName, u64>,
}

impl AgentInterventionAlerts {
    pub fn is_empty(&self) -> bool {
        self.latest.is_empty() && self.heard.is_empty()
    }
}
