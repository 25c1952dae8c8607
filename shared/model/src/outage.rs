//! Downtime during a role change: from the last successful probe on the old primary to the first on the new one.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::{Moment, TimeSpan};

/// The key in a task's result for the milliseconds that a primary kept serving before the task began to stop it.
pub const SERVED_MS_KEY: &str = "served_ms";

/// An upper bound on the downtime during a role change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Outage {
    pub from: Moment,
    /// Absent until a probe has succeeded on the new primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Moment>,
    /// The measurement uncertainty: the outage may have been this much shorter, because probes run at intervals.
    pub within: TimeSpan,
}

impl Outage {
    /// Returns the longest that the outage can have lasted. An ongoing outage is measured up to `now`.
    pub fn max_duration(&self, now: Moment) -> TimeSpan {
        self.to.unwrap_or(now).since(self.from)
    }

    /// Whether the outage met the downtime objective. Returns `None` if the outage is ongoing and still within the
    /// objective, or if the measurement is too imprecise to decide.
    pub fn meets_objective(&self, objective: TimeSpan, now: Moment) -> Option<bool> {
        let longest = self.max_duration(now);
        let shortest = TimeSpan(longest.0.saturating_sub(self.within.0));
        if shortest > objective { Some(false) } else { (longest <= objective && self.to.is_some()).then_some(true) }
    }
}

/// Rounds a downtime up to the precision that is displayed, so that it stays an upper bound.
pub fn round_downtime(span: TimeSpan) -> TimeSpan {
    let precision = match span.0 {
        0..10_000 => 100,
        10_000..3_600_000 => 1000,
        3_600_000..86_400_000 => 60_000,
        _ => 3_600_000,
    };
    TimeSpan(span.0.next_multiple_of(precision))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rto_compliance_is_unknown_when_outage_measurement_is_too_imprecise() {
        let outage = |to: Option<u64>| Outage { from: Moment(10_000), to: to.map(Moment), within: TimeSpan(5_000) };
        let meets = |to, now| outage(to).meets_objective(TimeSpan(20_000), Moment(now));
        assert_eq!((meets(Some(30_000), 99_000), meets(Some(35_001), 99_000)), (Some(true), Some(false)));
        assert_eq!(meets(Some(32_000), 99_000), None, "within the measurement uncertainty");
        assert_eq!((meets(None, 12_000), meets(None, 36_000)), (None, Some(false)), "the outage is ongoing");
    }
}
