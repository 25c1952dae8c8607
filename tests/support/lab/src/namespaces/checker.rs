//! Detects split brain: checks whether the test service, which may run only on the primary, ever ran on two hosts at
//! once.
//!
//! The check reads only the logs of the service and its clients. It does not depend on Baton, so faults injected into
//! Baton cannot distort the result.

use std::{collections::BTreeMap, time::Duration};

/// The epoch that the test service logs if it was started manually. When Baton starts it, the service logs the group's
/// real epoch, which counts changes of primary.
pub const MANUAL_START_EPOCH: u64 = 0;

/// One period in which the primary-only test service ran on a host, from its first log line to its last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TestServiceActivePeriod {
    pub host: String,
    pub epoch: u64,
    pub first_ns: u64,
    pub last_ns: u64,
    /// The number of activity log lines and acknowledged writes in this period.
    pub event_count: u64,
}

/// A write that the primary-only test service acknowledged to a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteAcknowledgedByTestService {
    pub host: String,
    pub epoch: u64,
    pub at_ns: u64,
}

/// The result of a split-brain check that found no violation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SplitBrainCheckSummary {
    /// For each change of primary, the time between the last activity on the old host and the first activity on the new
    /// host.
    pub gaps: Vec<Duration>,
    /// All periods in which the service ran, sorted by start time. Periods that began with a manual start are excluded.
    pub run_periods: Vec<TestServiceActivePeriod>,
}

impl SplitBrainCheckSummary {
    pub fn smallest_gap(&self) -> Option<Duration> {
        self.gaps.iter().min().copied()
    }

    pub fn median_gap(&self) -> Option<Duration> {
        let mut sorted = self.gaps.clone();
        sorted.sort();
        sorted.get(sorted.len() / 2).copied()
    }
}

/// Checks that the primary-only service never ran on two hosts at once. Manually started instances are ignored, because
/// other tests check how quickly Baton stops those.
pub fn check_exclusivity(
    periods: &[TestServiceActivePeriod],
    acks: &[WriteAcknowledgedByTestService],
) -> Result<SplitBrainCheckSummary, String> {
    let mut periods: Vec<TestServiceActivePeriod> =
        periods.iter().filter(|run| run.epoch != MANUAL_START_EPOCH).cloned().collect();
    periods.sort_by_key(|run| run.first_ns);
    for ack in acks.iter().filter(|ack| ack.epoch != MANUAL_START_EPOCH) {
        let candidates = periods.iter_mut().rev();
        let mut candidates =
            candidates.filter(|run| run.host == ack.host && run.epoch == ack.epoch && run.first_ns <= ack.at_ns);
        let Some(period) = candidates.next() else {
            return Err(format!("no run of the component matches the acknowledged write {ack:?}"));
        };
        period.last_ns = period.last_ns.max(ack.at_ns);
        period.event_count += 1;
    }
    let mut holders: BTreeMap<u64, &str> = BTreeMap::new();
    for period in &periods {
        let holder = holders.entry(period.epoch).or_insert(&period.host);
        if *holder != period.host {
            return Err(format!("epoch {} was served by {holder} and by {}", period.epoch, period.host));
        }
    }
    for (at, later) in periods.iter().enumerate() {
        for earlier in &periods[..at] {
            if earlier.host != later.host && earlier.last_ns >= later.first_ns {
                let overlap = Duration::from_nanos(earlier.last_ns.min(later.last_ns) - later.first_ns);
                return Err(format!("both were active for {overlap:?}: {earlier:?} and {later:?}"));
            }
            if earlier.epoch > later.epoch {
                return Err(format!("an older epoch was served after a newer one: {earlier:?}, then {later:?}"));
            }
        }
    }
    let moves = periods.windows(2).filter(|pair| pair[0].host != pair[1].host);
    let gaps = moves.map(|pair| Duration::from_nanos(pair[1].first_ns - pair[0].last_ns)).collect();
    Ok(SplitBrainCheckSummary { gaps, run_periods: periods })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ran(host: &str, epoch: u64, first_ns: u64, last_ns: u64) -> TestServiceActivePeriod {
        TestServiceActivePeriod { host: host.to_owned(), epoch, first_ns, last_ns, event_count: 1 }
    }

    fn ack(host: &str, epoch: u64, at_ns: u64) -> WriteAcknowledgedByTestService {
        WriteAcknowledgedByTestService { host: host.to_owned(), epoch, at_ns }
    }

    #[test]
    fn split_brain_check_passes_when_hosts_are_never_active_together() {
        let ran = [ran("h1", 1, 0, 10), ran("h1", 1, 20, 30), ran("h2", 2, 35, 50), ran("h1", 3, 70, 90)];
        let report = check_exclusivity(&ran, &[ack("h2", 2, 55)]).expect("no violation");
        assert_eq!(report.gaps, [Duration::from_nanos(5), Duration::from_nanos(15)]);
        assert_eq!(report.smallest_gap(), Some(Duration::from_nanos(5)));
    }

    #[test]
    fn split_brain_is_detected_from_logs_or_client_acknowledgements() {
        let violation = |ran: &[TestServiceActivePeriod], acks: &[WriteAcknowledgedByTestService]| {
            check_exclusivity(ran, acks).expect_err("a violation")
        };
        assert!(violation(&[ran("h1", 1, 0, 10), ran("h2", 2, 10, 20)], &[]).contains("both were active"));
        // h1's long period (0 to 100) overlaps h2's period (50 to 60). Sorted by start time, h1's short period (10 to
        // 11) comes between them. A check that compared only adjacent periods would miss the overlap.
        let within = [ran("h1", 1, 0, 100), ran("h1", 1, 10, 11), ran("h2", 2, 50, 60)];
        assert!(violation(&within, &[]).contains("both were active for 10ns"), "{}", violation(&within, &[]));
        // The hosts' activity logs do not overlap. Only a late write acknowledgement from h1 reveals the split brain.
        let disjoint = [ran("h1", 1, 0, 10), ran("h2", 2, 20, 30)];
        assert!(check_exclusivity(&disjoint, &[]).is_ok());
        assert!(violation(&disjoint, &[ack("h1", 1, 25)]).contains("both were active"));
        assert!(violation(&disjoint, &[ack("h1", 2, 25)]).contains("no run of the component"));
    }

    #[test]
    fn split_brain_check_rejects_duplicate_or_decreasing_epochs() {
        let violation = |ran: &[TestServiceActivePeriod]| check_exclusivity(ran, &[]).expect_err("a violation");
        assert!(violation(&[ran("h1", 1, 0, 10), ran("h2", 1, 20, 30)]).contains("epoch 1 was served by h1 and by h2"));
        let back = [ran("h1", 1, 0, 10), ran("h2", 2, 20, 30), ran("h1", 1, 40, 50)];
        assert!(violation(&back).contains("an older epoch"));
        let manual_start = [ran("h1", 1, 0, 100), ran("h2", MANUAL_START_EPOCH, 20, 30)];
        assert!(check_exclusivity(&manual_start, &[]).is_ok());
    }
}
