//! The settings and the history of a group's repairs, which together decide when a repair may start.

use std::collections::VecDeque;

use baton_model::{
    group::RepairRateLimit,
    ids::{MemberName, RunbookName},
    time::{Moment, TimeSpan},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The delay before the next attempt, after one, two, three and more failures in a row.
const BACKOFF: [TimeSpan; 4] =
    [TimeSpan::from_secs(1), TimeSpan::from_secs(10), TimeSpan::from_secs(60), TimeSpan::from_secs(300)];
/// A failure after this long without one counts as the first.
const FAILURE_MEMORY: TimeSpan = TimeSpan::from_secs(600);

/// The settings of a repair that the engine enforces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepairRule {
    pub runbook: RunbookName,
    pub priority: u32,
    #[schemars(with = "String")]
    pub rate_limit: RepairRateLimit,
}

/// Identifies a repair, and the member for which its condition held.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct RepairTarget {
    pub name: RunbookName,
    pub member: MemberName,
}

/// The recent attempts of one repair for one member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RepairHistory {
    /// The start times that count against the rate limit, oldest first.
    pub starts: VecDeque<Moment>,
    /// The number of failures since the last success.
    pub failures: usize,
    pub failed_at: Moment,
}

impl RepairHistory {
    /// Returns when the rate limit allows another start, or `None` if it does so at `now`.
    pub fn exhausted_until(&self, limit: RepairRateLimit, now: Moment) -> Option<Moment> {
        let RepairRateLimit::AtMost { count, per } = limit else { return None };
        let oldest = self.starts.iter().rev().nth(count - 1)?;
        Some(oldest.plus(per)).filter(|until| *until > now)
    }

    /// Returns when the repair may start again, or `None` if it may start at `now`.
    pub fn delayed_until(&self, limit: RepairRateLimit, now: Moment) -> Option<Moment> {
        let backoff = BACKOFF.iter().take(self.failures).next_back().map(|delay| self.failed_at.plus(*delay));
        backoff.filter(|until| *until > now).max(self.exhausted_until(limit, now))
    }

    /// Returns the number of failures in a row that still count at `now`.
    pub fn recent_failures(&self, now: Moment) -> usize {
        if now.since(self.failed_at) > FAILURE_MEMORY { 0 } else { self.failures }
    }

    pub(crate) fn record_start(&mut self, limit: RepairRateLimit, now: Moment) {
        let kept = match limit {
            RepairRateLimit::Unlimited => 0,
            RepairRateLimit::AtMost { count, .. } => count,
        };
        self.starts.push_back(now);
        self.starts.drain(..self.starts.len().saturating_sub(kept));
    }

    pub(crate) fn record_failure(&mut self, now: Moment) {
        self.failures = self.recent_failures(now) + 1;
        self.failed_at = now;
    }
}
