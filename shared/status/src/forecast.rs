//! The forecast: what would happen if the primary's server, its host or its site were lost now.

use std::fmt;

use baton_model::{
    data_loss::format_duration,
    group::RecoveryObjective,
    ids::{MemberName, RunbookName},
    time::TimeSpan,
};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// What is lost. Each scope includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LossScope {
    /// The primary's server process. Its host and its data remain.
    Server,
    /// All hosts of the primary member.
    Host,
    Site,
}

impl LossScope {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Host => "host",
            Self::Site => "site",
        }
    }
}

/// How the service returns, from best to worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Recovery {
    Automatic,
    Manual,
    /// No run restores the service until something else is repaired.
    #[default]
    None,
}

impl Recovery {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Automatic => "automatic",
            Self::Manual => "manual",
            Self::None => "none",
        }
    }
}

/// Whether acknowledged commits can be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataLoss {
    None,
    Possible,
}

/// The forecast for one loss.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossForecast {
    pub loss: LossScope,
    /// The name of the member, the hosts or the site that is lost.
    pub of: String,
    #[serde(flatten)]
    pub outcome: ForecastOutcome,
    /// The outcome as a sentence.
    pub says: String,
}

/// The best way to restore the service after a loss.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForecastOutcome {
    pub recovery: Recovery,
    /// The coordinators lose their quorum. An operator must restore it before anything else can happen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub loses_quorum: bool,
    pub runbook: Option<RunbookName>,
    /// The new primary. `None` if the runbook restarts the current one.
    pub to: Option<MemberName>,
    /// The command for a manual recovery; `…` marks values that the operator must fill in.
    pub command: Option<String>,
    pub data_loss: Option<DataLoss>,
    /// The target's replication lag, if it is known.
    pub lag: Option<TimeSpan>,
    /// The expected downtime. An operator's delay comes on top.
    pub downtime: Option<TimeSpan>,
    /// Whether an earlier run has timed the steps. Otherwise `downtime` is a lower bound.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub timed: bool,
    /// Why the outcome is not better.
    pub reason: Option<String>,
    /// A condition of the outcome that Baton cannot check.
    pub assumes: Option<String>,
}

impl LossForecast {
    pub fn new(loss: LossScope, of: String, outcome: ForecastOutcome) -> Self {
        Self { loss, of, says: outcome.to_string(), outcome }
    }

    /// The loss as a condition, such as `if site east is lost`.
    pub fn condition(&self) -> String {
        match self.loss {
            LossScope::Server => format!("if the server of {} fails", self.of),
            LossScope::Host if self.of.contains(',') => format!("if hosts {} are lost", self.of),
            LossScope::Host | LossScope::Site => format!("if {} {} is lost", self.loss.as_str(), self.of),
        }
    }
}

impl fmt::Display for LossForecast {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.condition(), self.says)
    }
}

impl ForecastOutcome {
    /// No run can restore the service.
    pub fn blocked(reason: impl Into<String>) -> Self {
        Self { reason: Some(reason.into()), ..Self::default() }
    }

    /// Returns the objective that this outcome would miss, as it is written in the group file.
    pub fn missed_objective(&self, objective: &RecoveryObjective) -> Option<String> {
        let loses_more = |limit: &TimeSpan| match self.data_loss {
            Some(DataLoss::None) => false,
            Some(DataLoss::Possible) => limit.0 == 0 || self.lag.is_some_and(|lag| lag > *limit),
            None => true,
        };
        let takes_longer = |limit: &TimeSpan| self.downtime.is_none_or(|downtime| downtime > *limit);
        let data = objective.lose_at_most.filter(loses_more).map(|limit| format!("lose_at_most: {limit}"));
        data.or_else(|| objective.back_within.filter(takes_longer).map(|limit| format!("back_within: {limit}")))
    }
}

impl fmt::Display for ForecastOutcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.recovery, &self.command, &self.to) {
            (Recovery::Automatic, _, Some(to)) => write!(formatter, "automatic failover to {to}")?,
            (Recovery::Automatic, _, None) => write!(formatter, "automatic restart")?,
            (Recovery::Manual, Some(command), _) => write!(formatter, "run \"{command}\"")?,
            (Recovery::Manual, None, _) | (Recovery::None, ..) => write!(formatter, "the service stays down")?,
        }
        if let Some(runbook) = self.runbook.as_ref().filter(|_| self.loses_quorum) {
            write!(formatter, ", confirm the primary and run {runbook}")?;
        }
        match (self.data_loss, self.lag) {
            (Some(DataLoss::None), _) => write!(formatter, ", no data loss")?,
            (Some(DataLoss::Possible), Some(lag)) => {
                write!(formatter, ", may lose commits (lag now {})", format_duration(lag))?;
            }
            (Some(DataLoss::Possible), None) => write!(formatter, ", may lose commits (lag unknown)")?,
            (None, _) => {}
        }
        if let Some(downtime) = self.downtime {
            let rounded = TimeSpan::from_secs(downtime.0.div_ceil(1_000));
            write!(formatter, ", {} {rounded}", if self.timed { "about" } else { "at least" })?;
        }
        self.reason.iter().try_for_each(|reason| write!(formatter, "; {reason}"))?;
        self.assumes.iter().try_for_each(|condition| write!(formatter, "; assumes that {condition}"))
    }
}
