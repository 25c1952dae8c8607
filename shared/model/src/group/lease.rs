//! The lease: how long a primary may keep serving without a renewal from the coordinators.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::time::TimeSpan;

/// The minimum lease duration. With a shorter lease, a slow disk or a scheduler pause would stop services.
pub const LASTS_MIN: TimeSpan = TimeSpan(1_000);
pub const LASTS_MAX: TimeSpan = TimeSpan::from_secs(600);

/// The settings of the primary's lease. The agent measures the lease from the moment when it sent its renewal request.
/// Coordinators treat the lease as expired only after a longer time, [`Lease::guaranteed_expiry`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(from = "RawLease", into = "RawLease")]
#[schemars(with = "RawLease")]
pub struct Lease {
    /// How long the lease is valid after a renewal. When it expires, the agent stops the primary-only components.
    pub lasts: TimeSpan,
    /// Time allowed for stopping the primary-only components. After that they are killed. If that fails too, the
    /// watchdog resets the host.
    pub stop_within: TimeSpan,
}

/// A lease, written as a duration such as `15s` or as `{ lasts, stop_within }`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "Lease")]
pub enum RawLease {
    Lasts(TimeSpan),
    Both(RawLeaseFields),
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "LeaseParts")]
pub struct RawLeaseFields {
    /// How long the lease is valid after a renewal. When it expires, the agent stops the primary-only components.
    pub lasts: TimeSpan,
    /// Time allowed for stopping the primary-only components after the lease expires.
    #[serde(default = "stop_within")]
    pub stop_within: TimeSpan,
}

fn stop_within() -> TimeSpan {
    TimeSpan::from_secs(10)
}

/// How long a newly started agent waits for its first message from a coordinator. If none arrives, it stops the
/// primary-only components.
pub const FIRST_MESSAGE_TIMEOUT: TimeSpan = TimeSpan(1_000);
/// Maximum delay after the lease expires until the agent begins to stop components. This allows for an agent that
/// crashes at that moment and is restarted by systemd a second later.
pub const STOP_DELAY_MAX: TimeSpan = TimeSpan(3_000);
/// How long a crashed or disconnected agent may take to reconnect. If the agent reconnects within this time, it has not
/// yet stopped any component.
pub const AGENT_RECONNECT_TIME: TimeSpan = TimeSpan(FIRST_MESSAGE_TIMEOUT.0 + STOP_DELAY_MAX.0);
/// A wait for lease expiry is extended by the wait divided by this number, as a margin for clock drift. One tenth
/// covers chrony, which slews a clock by up to 1/12 (`maxslewrate`).
const CLOCK_DRIFT_DIVISOR: u64 = 10;

impl Lease {
    /// The limits of a group that its standbys fence: `lasts` is the maximum age of an order, and expires nothing.
    pub fn timeouts_without_lease(unreachable_after: TimeSpan) -> Self {
        Self {
            lasts: TimeSpan(unreachable_after.0 * 2).max(TimeSpan::from_secs(5)),
            stop_within: TimeSpan::from_secs(2),
        }
    }

    /// Returns how long after the last renewal all primary-only components are guaranteed to have stopped.
    ///
    /// It is the sum of the lease duration, `stop_within`, [`STOP_DELAY_MAX`] and [`FIRST_MESSAGE_TIMEOUT`], plus 10%
    /// for clock drift. Only coordinators use this value.
    pub fn guaranteed_expiry(&self) -> TimeSpan {
        let counted = self.lasts.0 + self.stop_within.0 + FIRST_MESSAGE_TIMEOUT.0 + STOP_DELAY_MAX.0;
        TimeSpan(counted + counted.div_ceil(CLOCK_DRIFT_DIVISOR))
    }
}

/// The maximum real time that can pass while a host's clock measures `counted`.
pub fn with_clock_drift(counted: TimeSpan) -> TimeSpan {
    TimeSpan(counted.0.saturating_add(counted.0.div_ceil(CLOCK_DRIFT_DIVISOR)))
}

/// Time from the end of an election to the new leader's first lease renewal. The leader must first announce itself,
/// send role assignments and receive a renewal request.
const FIRST_RENEWAL: TimeSpan = TimeSpan(500);
/// Number of renewal requests per lease period.
pub const RENEWALS_PER_LEASE: u32 = 5;

/// Returns the shortest lease that does not expire when the Raft leader fails, and an explanation of the calculation.
/// Assumes that an election takes at most twice `election_max`.
pub fn minimum_duration(election_max: TimeSpan) -> (TimeSpan, String) {
    let renewal_gap = election_max.0 * 2 + FIRST_RENEWAL.0;
    // Up to a fifth of the lease may already have elapsed when the leader fails.
    let renewals = u64::from(RENEWALS_PER_LEASE);
    let minimum = TimeSpan((renewal_gap * renewals).div_ceil(renewals - 1));
    let explanation = format!(
        "a new leader's first renewal can take 2 x {election_max} (election_max_ms) + {FIRST_RENEWAL} after \
         the old leader fails, and 1/{RENEWALS_PER_LEASE} of the lease may already have elapsed: (2 x \
         {election_max} + {FIRST_RENEWAL}) x {RENEWALS_PER_LEASE}/{} = {minimum}",
        RENEWALS_PER_LEASE - 1
    );
    (minimum, explanation)
}

impl From<RawLease> for Lease {
    fn from(file: RawLease) -> Self {
        match file {
            RawLease::Lasts(lasts) => Self { lasts, stop_within: stop_within() },
            RawLease::Both(RawLeaseFields { lasts, stop_within }) => Self { lasts, stop_within },
        }
    }
}

impl From<Lease> for RawLease {
    fn from(lease: Lease) -> Self {
        Self::Both(RawLeaseFields { lasts: lease.lasts, stop_within: lease.stop_within })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minimum_lease_duration_allows_for_leader_election() {
        let (minimum, explanation) = minimum_duration(TimeSpan(500));
        assert_eq!(minimum, TimeSpan(1_875));
        assert!(explanation.ends_with("(2 x 500ms + 500ms) x 5/4 = 1s875ms"), "{explanation}");
    }

    #[test]
    fn guaranteed_lease_expiry_allows_for_slow_host_clock() {
        let lease: Lease = serde_json::from_str("\"10s\"").expect("a lease");
        assert_eq!(lease, Lease { lasts: TimeSpan::from_secs(10), stop_within: TimeSpan::from_secs(10) });
        assert!(lease.guaranteed_expiry().0 > lease.lasts.0 + lease.stop_within.0 + FIRST_MESSAGE_TIMEOUT.0);
        // Computes the real time that passes while the lease holder's clock, running 1/12 slow, measures `counted`.
        let slow = |counted: u64| counted * 12 / 11;
        for lasts in [LASTS_MIN, TimeSpan::from_secs(60), LASTS_MAX] {
            let lease = Lease { lasts, ..lease };
            assert!(
                lease.guaranteed_expiry().0
                    >= slow(lasts.0 + lease.stop_within.0 + FIRST_MESSAGE_TIMEOUT.0 + STOP_DELAY_MAX.0),
                "{lasts}"
            );
        }
        let written = serde_json::to_string(&lease).expect("text");
        assert_eq!(serde_json::from_str::<Lease>(&written).expect("read back"), lease);
    }
}
