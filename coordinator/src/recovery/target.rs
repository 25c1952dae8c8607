//! Chooses the generation and the numbers with which a recovered cluster continues: above all that hosts have seen.

use std::{collections::BTreeSet, sync::Arc};

use baton_engine::state::State;
use baton_model::{ids::HostName, time::Moment};
use baton_proto::v1::HighWaterMarks;

use super::conflict::recorded_numbers;

/// A margin for runs that had started and had not reached a host.
const RUN_MARGIN: u64 = 100;
/// Coordinators whose numbers differ by less than this never choose the same generation.
const GENERATION_SPREAD: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryTarget {
    pub generation: u64,
    /// By how much the epochs and run numbers of all groups are raised, at least.
    pub leap: u64,
}

impl RecoveryTarget {
    /// `number` is the recovering coordinator's, from the configuration.
    pub fn above(state: &State, reports: &[(HostName, Arc<HighWaterMarks>)], number: u64, now: Moment) -> Self {
        let seen = reports.iter().map(|(_, marks)| marks.generation);
        let mut generation = seen.fold(state.generation, u64::max) + 1;
        let gaps = reports.iter().flat_map(|(_, marks)| &marks.groups).map(|marks| {
            let (epoch, last_run) = recorded_numbers(state, marks).unwrap_or_default();
            marks.epoch.saturating_sub(epoch).max(marks.last_run.saturating_sub(last_run))
        });
        let mut leap = gaps.max().unwrap_or(0) + RUN_MARGIN;

        // A host that is disconnected or runs an older agent reports nothing. For such a host the clock gives a
        // lower bound: older versions took the generation from it, and there is at most one run a second. If that
        // is too low, the host's first report raises an alert.
        let reporting: BTreeSet<&HostName> = reports.iter().map(|(host, _)| host).collect();
        if state.groups.values().flat_map(|group| &group.definition.hosts).any(|host| !reporting.contains(host)) {
            generation = generation.max(now.0 / 1000);
            let before_restore = state.anew.filter(|anew| anew.provisional).map_or(0, |anew| anew.leap);
            leap = leap.max(before_restore + Self::estimate_runs(state, now));
        }
        // If two coordinators recover without seeing each other, all hosts must choose the same one.
        Self { generation: generation + number.wrapping_sub(generation) % GENERATION_SPREAD, leap }
    }

    /// The most runs that can have started since the state's last entry.
    pub fn estimate_runs(state: &State, now: Moment) -> u64 {
        now.since(state.latest).0 / 1000 + RUN_MARGIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::conflict::tests::in_agreement;

    const NOW: Moment = Moment(1_795_309_259_000);

    #[test]
    fn target_follows_the_reports_and_ignores_the_clock() {
        let (state, mut marks) = in_agreement();
        (marks.generation, marks.groups[0].last_run) = (40, 5_004);
        let hosts = state.groups.values().flat_map(|group| group.definition.hosts.clone());
        let reports: Vec<_> = hosts.map(|host| (host, Arc::new(marks.clone()))).collect();
        for now in [Moment(0), NOW] {
            assert_eq!(RecoveryTarget::above(&state, &reports, 1, now), RecoveryTarget { generation: 41, leap: 5_100 });
        }
        assert!(RecoveryTarget::above(&state, &reports[1..], 1, NOW).generation >= NOW.0 / 1000, "a host is silent");
    }

    #[test]
    fn coordinators_that_recover_at_once_choose_different_generations() {
        let (state, _) = in_agreement();
        let generations: BTreeSet<u64> =
            (1..=5).map(|number| RecoveryTarget::above(&state, &[], number, NOW).generation).collect();
        assert_eq!(generations.len(), 5);
    }
}
