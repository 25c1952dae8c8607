//! Decides when a successor may open, after the standbys have fenced a primary that may still be running.
//!
//! That primary can still acknowledge a local commit, or one whose client cancels the wait for a standby. Its agent
//! closes it to clients less than `unreachable_after` after the last confirmation of its role, which came from:
//!
//! - the standbys, no later than they last received WAL. Those that fenced it include one of every commit quorum.
//! - a majority of the coordinators. One that has applied the role transfer confirms nothing more, and any majority
//!   includes one of those that confirmed.
//!
//! So the successor waits until both are that old. The wait changes no state, and a new leader starts it again.

use std::collections::BTreeMap;

use baton_model::{
    action::ReplicaOperation,
    ids::HostName,
    replication::{ReplicaState, WAL_AGE_KEY},
    time::TimeSpan,
};

use crate::state::{Group, Run};

/// A replaced primary that may still admit clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnclosedPrimary {
    pub host: HostName,
    /// It has closed this long after the last confirmation.
    pub timeout: TimeSpan,
    /// For at least this long, the standbys that fenced it have received no WAL.
    pub wal_age: TimeSpan,
}

/// Returns the old primary, if the run's next steps must wait for it to close.
pub fn unclosed_primary(group: &Group, run: &Run) -> Option<UnclosedPrimary> {
    let hosts = &group.definition.replication.as_ref()?.hosts;
    let (old, new) = (hosts.get(&run.plan.old)?, hosts.get(run.plan.new.as_ref()?)?);
    let replicas = &run.replication.replicas;
    let is_stopped = |state: &ReplicaState| !state.is_primary && state.position.is_some();
    if replicas.get(old).is_some_and(is_stopped) || replicas.get(new).is_some_and(|state| state.is_primary) {
        return None;
    }

    let wal_age = run.replication.fenced_by.iter().map(|standby| wal_age(run, standby)).min()?;
    Some(UnclosedPrimary { host: old.clone(), timeout: group.confirmation_timeout(), wal_age })
}

/// Zero unless every stop of the standby's replication has reported the age.
fn wal_age(run: &Run, standby: &HostName) -> TimeSpan {
    let tasks = run.steps.values().flat_map(|step| &step.tasks);
    let stops =
        tasks.filter(|task| task.host == *standby && task.spec().replica == Some(ReplicaOperation::StopReplication));
    let ages = stops.filter_map(|task| task.report.as_ref()).map(|report| report.data[WAL_AGE_KEY].as_u64());
    TimeSpan(ages.min().flatten().unwrap_or(0))
}

/// The leader's wait for an [`UnclosedPrimary`]. Times are in milliseconds on its monotonic clock.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClosingWait {
    timeout_ms: u64,
    /// When the standbys' last confirmation expires.
    standbys_until_ms: u64,
    /// The same for each voter that has applied the role transfer.
    voters_until_ms: BTreeMap<String, u64>,
}

impl ClosingWait {
    pub fn new(primary: &UnclosedPrimary, now_ms: u64) -> Self {
        let standbys_until_ms = now_ms + primary.timeout.0.saturating_sub(primary.wal_age.0);
        Self { timeout_ms: primary.timeout.0, standbys_until_ms, voters_until_ms: BTreeMap::new() }
    }

    /// Records a voter that has applied the role transfer. `is_silent` says that it has had no heartbeat from the old
    /// primary for the timeout.
    pub fn record_voter(&mut self, voter: &str, is_silent: bool, now_ms: u64) {
        let until_ms = if is_silent { now_ms } else { now_ms + self.timeout_ms };
        let known_ms = self.voters_until_ms.entry(voter.to_owned()).or_insert(until_ms);
        *known_ms = until_ms.min(*known_ms);
    }

    pub fn is_over(&self, voters: usize, now_ms: u64) -> bool {
        let expired = self.voters_until_ms.values().filter(|until_ms| **until_ms <= now_ms).count();
        self.standbys_until_ms <= now_ms && expired > voters / 2
    }
}
