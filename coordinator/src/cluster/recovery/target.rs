//! Chooses the counters with which a cluster continues after disaster recovery: its generation (which every recovery
//! increases), and the groups' epochs and run numbers. They must exceed every value that the hosts have seen.

use std::{collections::BTreeSet, sync::Arc};

use baton_engine::state::ReplicatedState;
use baton_model::{ids::HostName, time::Moment};
use baton_proto::v1::HighWaterMarks;

use super::conflict::recorded_numbers;

/// How many extra run numbers to skip in a recovery, to cover runs that had started but had not yet reached any host.
const RUN_MARGIN: u64 = 100;
/// Prevents two coordinators that recover independently from choosing the same cluster generation. Each picks a
/// generation that equals its member id modulo this value. This works as long as their member ids differ by less than
/// this value.
const GENERATION_SPREAD: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveredClusterCounters {
    pub generation: u64,
    /// The minimum increase of the epochs and run numbers of all groups.
    pub leap: u64,
}

impl RecoveredClusterCounters {
    /// Chooses a generation and counters above everything that the hosts have seen. `number` is the recovering
    /// coordinator's member id.
    pub fn above(
        state: &ReplicatedState,
        reports: &[(HostName, Arc<HighWaterMarks>)],
        number: u64,
        now: Moment,
    ) -> Self {
        let seen = reports.iter().map(|(_, marks)| marks.generation);
        let mut generation = seen.fold(state.generation, u64::max) + 1;
        let gaps = reports.iter().flat_map(|(_, marks)| &marks.groups).map(|marks| {
            let (epoch, last_run) = recorded_numbers(state, marks).unwrap_or_default();
            marks.epoch.saturating_sub(epoch).max(marks.last_run.saturating_sub(last_run))
        });
        let mut leap = gaps.max().unwrap_or(0) + RUN_MARGIN;

        // A disconnected host or an older agent does not report its counters. Estimate them from the clock instead,
        // assuming at most one run per second.
        //
        // If the estimate is too low, the host's first report raises an alert.
        let reporting: BTreeSet<&HostName> = reports.iter().map(|(host, _)| host).collect();
        if state.groups.values().flat_map(|group| &group.definition.hosts).any(|host| !reporting.contains(host)) {
            generation = generation.max(now.0 / 1000);
            let before_restore =
                state.last_recovery.filter(|recovery| recovery.provisional).map_or(0, |recovery| recovery.leap);
            leap = leap.max(before_restore + Self::estimate_runs(state, now));
        }
        // Derive the generation from the member id, so that two coordinators that recover independently get different
        // generations. All hosts then follow the same coordinator: the one with the higher generation.
        Self { generation: generation + number.wrapping_sub(generation) % GENERATION_SPREAD, leap }
    }

    /// Returns an upper bound on the number of runs that may have started since the last log entry in `state`.
    pub fn estimate_runs(state: &ReplicatedState, now: Moment) -> u64 {
        now.since(state.latest).0 / 1000 + RUN_MARGIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::recovery::conflict::tests::in_agreement;

    const NOW: Moment = Moment(1_795_309_259_000);

    #[test]
    fn recovery_derives_new_generation_from_agent_reports_instead_of_clock() {
        let (state, mut marks) = in_agreement();
        (marks.generation, marks.groups[0].last_run) = (40, 5_004);
        let hosts = state.groups.values().flat_map(|group| group.definition.hosts.clone());
        let reports: Vec<_> = hosts.map(|host| (host, Arc::new(marks.clone()))).collect();
        for now in [Moment(0), NOW] {
            assert_eq!(
                RecoveredClusterCounters::above(&state, &reports, 1, now),
                RecoveredClusterCounters { generation: 41, leap: 5_100 }
            );
        }
        assert!(
            RecoveredClusterCounters::above(&state, &reports[1..], 1, NOW).generation >= NOW.0 / 1000,
            "a host has not reported"
        );
    }

    #[test]
    fn concurrent_recoveries_choose_different_generations() {
        let (state, _) = in_agreement();
        let generations: BTreeSet<u64> =
            (1..=5).map(|number| RecoveredClusterCounters::above(&state, &[], number, NOW).generation).collect();
        assert_eq!(generations.len(), 5);
    }
}
