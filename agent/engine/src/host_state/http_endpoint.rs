//! Tells the health checks of a load balancer from occasional requests for this host's role.

use std::collections::BTreeMap;

use baton_model::{assignment::HttpEndpointState, ids::GroupName};

use super::HostState;

/// Cloud load balancers check as rarely as every 30 seconds.
const POLL_INTERVAL_MAX_MS: u64 = 35_000;
const POLLS_MIN: u32 = 5;
const UNPOLLED_AFTER_MS: u64 = 2 * POLL_INTERVAL_MAX_MS;

#[derive(Debug, Clone, Default)]
pub(super) struct HttpEndpointUsage {
    is_disabled: bool,
    /// For each group, the number of consecutive requests, and the time of the last, or else of the assignment.
    requests: BTreeMap<GroupName, (u32, u64)>,
}

impl HttpEndpointUsage {
    pub(super) fn track_groups<'a>(&mut self, groups: impl IntoIterator<Item = &'a GroupName>, now_ms: u64) {
        let carry_over = |group: &GroupName| (group.clone(), self.requests.get(group).copied().unwrap_or((0, now_ms)));
        self.requests = groups.into_iter().map(carry_over).collect();
    }

    fn count_requests(&self, group: &GroupName, now_ms: u64) -> u32 {
        match self.requests.get(group) {
            Some(&(count, last_ms)) if now_ms.saturating_sub(last_ms) <= POLL_INTERVAL_MAX_MS => count,
            _ => 0,
        }
    }

    pub(super) fn report(&self, group: &GroupName, now_ms: u64) -> Option<HttpEndpointState> {
        if self.is_disabled {
            return Some(HttpEndpointState::Disabled);
        }
        let &(_, last_ms) = self.requests.get(group)?;
        if now_ms.saturating_sub(last_ms) >= UNPOLLED_AFTER_MS {
            return Some(HttpEndpointState::Unpolled);
        }
        (self.count_requests(group, now_ms) >= POLLS_MIN).then_some(HttpEndpointState::Polled)
    }

    fn record_request(&mut self, group: &GroupName, now_ms: u64) {
        let count = self.count_requests(group, now_ms).saturating_add(1);
        self.requests.insert(group.clone(), (count, now_ms));
    }
}

impl HostState {
    pub fn set_http_disabled(&mut self) {
        self.http_endpoint.is_disabled = true;
    }

    /// Counts an HTTP request for this host's role. A request for an unknown group is ignored.
    pub fn record_role_request(&mut self, group: &str, now_ms: u64) {
        if let Some(assignment) = self.assigned.list.iter().find(|of| of.group.as_str() == group) {
            self.http_endpoint.record_request(&assignment.group, now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_requests_count_as_polling() {
        let group: GroupName = "shop".parse().expect("a name");
        for (count, interval_ms, is_polled) in [(1, 0, false), (9, 60_000, false), (5, 2_000, true), (5, 30_000, true)]
        {
            let mut usage = HttpEndpointUsage::default();
            (1..=count).for_each(|request| usage.record_request(&group, request * interval_ms));

            let last_ms = count * interval_ms;
            assert_eq!(usage.report(&group, last_ms).is_some(), is_polled, "{count} every {interval_ms} ms");
            assert_eq!(usage.report(&group, last_ms + POLL_INTERVAL_MAX_MS + 1), None);
            assert_eq!(usage.report(&group, last_ms + UNPOLLED_AFTER_MS), Some(HttpEndpointState::Unpolled));
        }
    }

    #[test]
    fn silence_counts_from_first_assignment_until_a_request() {
        let group: GroupName = "shop".parse().expect("a name");
        let mut usage = HttpEndpointUsage::default();
        usage.track_groups([&group], 100_000);
        usage.track_groups([&group], 150_000);

        assert_eq!(usage.report(&group, 169_999), None);
        assert_eq!(usage.report(&group, 170_000), Some(HttpEndpointState::Unpolled));
        usage.record_request(&group, 170_000);
        assert_eq!(usage.report(&group, 170_000), None);
    }
}
