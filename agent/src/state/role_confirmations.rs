//! Tracks when the coordinators last confirmed this host's role. A confirmation means that no other host had become
//! primary at that time.
//!
//! In groups without a lease, the HTTP endpoints for load balancers rely on this. A response from one coordinator is
//! not enough, because a partitioned coordinator keeps naming the old primary. So the time of a confirmation is the
//! last time that a majority of the coordinators agreed on the role.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use baton_model::ids::GroupName;
use baton_proto::v1::Confirmation;
use parking_lot::Mutex;

/// Maximum heartbeat interval on a host that load balancers query. It is short enough that several heartbeats are sent
/// before a role confirmation expires.
pub const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(3);

/// The last confirmation time per group, in milliseconds on the clock that includes suspend. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct RoleConfirmations(Arc<Mutex<BTreeMap<GroupName, u64>>>);

impl RoleConfirmations {
    /// Records the response to a heartbeat sent at `sent_ms`. `reported` lists the groups that this host included in
    /// that heartbeat.
    pub fn record_response(&self, sent_ms: u64, response: Confirmation, reported: impl IntoIterator<Item = GroupName>) {
        // The response says how long ago a majority of the coordinators last agreed on the role. Subtract that from the
        // time the heartbeat was sent, not from the time the response arrived. The confirmation then never appears
        // newer than it is.
        if let Some(at_ms) = sent_ms.checked_sub(response.majority_ago_ms) {
            self.record(
                at_ms,
                reported.into_iter().filter(|group| response.groups.iter().any(|of| of == group.as_str())),
            );
        }
    }

    /// Returns when a coordinator last confirmed this host's role in the group, or `None` if that has not happened
    /// since the agent started.
    pub fn last(&self, group: &str) -> Option<u64> {
        self.0.lock().get(group).copied()
    }

    fn record(&self, at_ms: u64, groups: impl IntoIterator<Item = GroupName>) {
        let mut last = self.0.lock();
        for group in groups {
            let known = last.entry(group).or_insert(at_ms);
            *known = at_ms.max(*known);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups() -> [GroupName; 2] {
        ["g", "h"].map(|name| name.parse().expect("a name"))
    }

    #[test]
    fn role_confirmation_is_timed_from_last_agreement_of_coordinator_majority() {
        let confirmations = RoleConfirmations::default();
        let confirm = |sent_ms, groups: &[&str], majority_ago_ms| {
            let groups = groups.iter().map(|group| (*group).to_owned()).collect();
            confirmations.record_response(
                sent_ms,
                Confirmation { groups, majority_ago_ms, voters: None },
                self::groups(),
            );
        };
        confirm(10_000, &[], 0);
        assert_eq!(confirmations.last("g"), None, "g has another primary, or its primary is unknown");
        confirm(10_000, &["g"], 20_000);
        assert_eq!(confirmations.last("g"), None, "a confirmation from before this host booted is ignored");
        confirm(10_000, &["g", "another"], 4_000);
        assert_eq!((confirmations.last("g"), confirmations.last("h")), (Some(6_000), None));
        assert_eq!(confirmations.last("another"), None, "this host did not report that group");
        // A partitioned coordinator still responds, but confirms nothing newer.
        confirm(20_000, &["g"], 14_000);
        confirm(21_000, &["g"], 15_500);
        assert_eq!(confirmations.last("g"), Some(6_000));
    }
}
