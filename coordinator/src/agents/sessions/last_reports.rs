//! Stores each host's last report about each of its groups. The reports outlive the agent's session, because they
//! determine whether an unreachable host counts as fenced.
//!
//! A session that closes before its first heartbeat does not change the stored reports.

use std::collections::{BTreeMap, HashMap};

use baton_model::{
    assignment::{ComponentHealth, ComponentProbeResult, LeaseReport},
    ids::{ComponentName, GroupName, HostName},
};
use tokio::time::Instant;

/// Limit on the stored groups per host, and on the stored components per group.
const MAX_ENTRIES: usize = 4096;

/// A host's last report about one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastGroupReport {
    pub lease_report: LeaseReport,
    /// When the report arrived. Both timestamps use this process's monotonic clock.
    pub received_at: Instant,
    /// Set while the host runs a primary-only service that it must not run. Holds the time when this was first seen.
    /// The agent is trying to stop the service.
    pub misplaced_since: Option<Instant>,
}

impl LastGroupReport {
    /// Whether every exclusive component (primary-only service) on the host is either stopped or allowed to run.
    pub fn is_safe(&self) -> bool {
        self.lease_report.quiet || self.lease_report.lease_left.0 > 0 && self.misplaced_since.is_none()
    }
}

#[derive(Default)]
pub(super) struct LastHostReports(HashMap<HostName, BTreeMap<GroupName, StoredGroupReport>>);

struct StoredGroupReport {
    lease_report: LeaseReport,
    received_at: Instant,
    misplaced: BTreeMap<ComponentName, Instant>,
}

impl LastHostReports {
    /// Records a host's lease reports. Groups that are not listed keep their earlier report.
    pub fn record_lease_reports(&mut self, host: &HostName, lease_reports: &[LeaseReport], now: Instant) {
        if lease_reports.is_empty() {
            return;
        }
        let groups = self.0.entry(host.clone()).or_default();
        for lease_report in lease_reports {
            if let Some(stored) = groups.get_mut(&lease_report.group) {
                // The host has been assigned a new role, so discard the component states recorded for its old role. The
                // agent reports every component again.
                if stored.lease_report.index != lease_report.index {
                    stored.misplaced.clear();
                }
                (stored.lease_report, stored.received_at) = (lease_report.clone(), now);
                continue;
            }
            if groups.len() < MAX_ENTRIES {
                let stored = StoredGroupReport {
                    lease_report: lease_report.clone(),
                    received_at: now,
                    misplaced: BTreeMap::new(),
                };
                groups.insert(lease_report.group.clone(), stored);
            }
        }
    }

    pub fn record_observations(&mut self, host: &HostName, observations: &[ComponentProbeResult], now: Instant) {
        let Some(groups) = self.0.get_mut(host) else { return };
        for observation in observations {
            let Some(stored) = groups.get_mut(&observation.group) else { continue };
            if observation.health != ComponentHealth::Intruding {
                stored.misplaced.remove(&observation.component);
            } else if stored.misplaced.len() < MAX_ENTRIES {
                stored.misplaced.entry(observation.component.clone()).or_insert(now);
            }
        }
    }

    pub fn get(&self, host: &HostName, group: &GroupName) -> Option<LastGroupReport> {
        let stored = self.0.get(host)?.get(group)?;
        let misplaced_since = stored.misplaced.values().min().copied();
        Some(LastGroupReport {
            lease_report: stored.lease_report.clone(),
            received_at: stored.received_at,
            misplaced_since,
        })
    }
}
