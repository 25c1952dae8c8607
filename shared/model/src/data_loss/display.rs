//! Formats a data-loss estimate for operators: one sentence per database, and an overall verdict.

use super::{DataLossEstimate, DatabaseLossEstimate, EstimatedLoss, FailoverTargetEligibility, ReplicaPosition};
use crate::time::{Moment, TimeSpan};

/// Formats a duration, rounding up: `14 s`, `2 min 5 s`, `1 h 3 min`, `2 d 4 h`.
pub fn format_duration(span: TimeSpan) -> String {
    let seconds = span.as_millis().div_ceil(1000);
    let pair = |large: u64, large_unit: &str, small: u64, small_unit: &str| match small {
        0 => format!("{large} {large_unit}"),
        _ => format!("{large} {large_unit} {small} {small_unit}"),
    };
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => pair(seconds / 60, "min", seconds % 60, "s"),
        3600..86_400 => pair(seconds / 3600, "h", (seconds % 3600).div_ceil(60), "min"),
        _ => pair(seconds / 86_400, "d", (seconds % 86_400).div_ceil(3600), "h"),
    }
}

impl ReplicaPosition {
    /// The instance name, such as `SQL1`, or the host name if the instance never reported one.
    pub fn display_name(&self) -> Option<String> {
        self.replica.clone().or_else(|| self.host.as_ref().map(ToString::to_string))
    }
}

impl DatabaseLossEstimate {
    /// Describes the loss in one sentence, without the database name.
    pub fn describe_loss(&self, made: Moment) -> String {
        let target = self.target.display_name().unwrap_or_else(|| "the target".to_owned());
        let old = self.old.display_name().unwrap_or_else(|| "the primary".to_owned());
        let loss = match &self.loss {
            EstimatedLoss::NothingIfReady { seen } => format!(
                "nothing, if {target} was up when {old} failed (it reported ready for failover {} ago)",
                format_duration(made.since(*seen))
            ),
            EstimatedLoss::AtMost { commits: TimeSpan(0), since } => {
                format!(
                    "no sampled commit is lost, but those made in the {} since the last sample may be",
                    format_duration(*since)
                )
            }
            EstimatedLoss::AtMost { commits, since } => format!(
                "at most {} of commits, plus any made in the {} since the last sample",
                format_duration(*commits),
                format_duration(*since)
            ),
            EstimatedLoss::Unknown { why } => format!("unknown: {why}"),
        };
        match &self.fitness {
            FailoverTargetEligibility::Unfit(state) => {
                format!("target not usable: it is {state} on {target}; loss: {loss}")
            }
            FailoverTargetEligibility::Fit | FailoverTargetEligibility::Unknown => loss,
        }
    }

    /// Sort key that puts the worst database first.
    pub(crate) fn severity_key(&self) -> (u8, std::cmp::Reverse<u64>) {
        let unfit = matches!(self.fitness, FailoverTargetEligibility::Unfit(_));
        match &self.loss {
            _ if unfit => (0, std::cmp::Reverse(0)),
            EstimatedLoss::Unknown { .. } => (1, std::cmp::Reverse(0)),
            EstimatedLoss::AtMost { commits, since } => (2, std::cmp::Reverse(commits.0.saturating_add(since.0))),
            EstimatedLoss::NothingIfReady { .. } => (3, std::cmp::Reverse(0)),
        }
    }
}

impl DataLossEstimate {
    /// Summarizes the data loss of the worst database. That database determines the result, because a forced failover
    /// moves all databases together.
    pub fn verdict(&self) -> String {
        let Some(worst) = self.databases.first() else {
            let reason = self.cautions.first().map_or("no database was ever sampled", String::as_str);
            return format!("unknown: {reason}");
        };
        let others = match self.databases.len() {
            1 => String::new(),
            2 => " (the other database is no worse)".to_owned(),
            more => format!(" (the {} other databases are no worse)", more - 1),
        };
        format!("{}: {}{others}", worst.name, worst.describe_loss(self.made))
    }
}
