//! Detects split brain from the clients' acknowledged writes. It uses no other input, so the result stays valid under
//! any injected fault.

use std::time::Duration;

/// A write that a server acknowledged, timed with the machine's monotonic clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcknowledgedWrite {
    pub service: &'static str,
    pub host: &'static str,
    pub begun_ns: u64,
    pub ended_ns: u64,
}

/// A period in which only one host accepted a service's writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeriodAsPrimary {
    pub host: &'static str,
    pub first_ns: u64,
    pub last_ns: u64,
    pub writes: usize,
}

/// Returns the successive periods in which each host accepted a service's writes. `Err` on split brain.
pub fn primary_periods(service: &str, writes: &[AcknowledgedWrite]) -> Result<Vec<PeriodAsPrimary>, String> {
    let mut writes: Vec<&AcknowledgedWrite> = writes.iter().filter(|write| write.service == service).collect();
    writes.sort_by_key(|write| write.begun_ns);
    let mut periods: Vec<PeriodAsPrimary> = Vec::new();
    for write in writes {
        match periods.last_mut() {
            Some(period) if period.host == write.host => {
                period.last_ns = period.last_ns.max(write.ended_ns);
                period.writes += 1;
            }
            Some(period) if period.last_ns >= write.begun_ns => {
                let overlap = Duration::from_nanos(period.last_ns - write.begun_ns);
                return Err(format!(
                    "split brain: two hosts accepted writes for {service} at once, for {overlap:?}: \
                     {period:?} and {write:?}"
                ));
            }
            _ => {
                let AcknowledgedWrite { host, begun_ns, ended_ns, .. } = *write;
                periods.push(PeriodAsPrimary { host, first_ns: begun_ns, last_ns: ended_ns, writes: 1 });
            }
        }
    }
    Ok(periods)
}

/// Returns the longest gap between two consecutive periods.
pub fn longest_gap(periods: &[PeriodAsPrimary]) -> Duration {
    let gaps = periods.windows(2).map(|pair| pair[1].first_ns - pair[0].last_ns);
    Duration::from_nanos(gaps.max().unwrap_or(0))
}

fn write(host: &'static str, begun_ns: u64, ended_ns: u64) -> AcknowledgedWrite {
    AcknowledgedWrite { service: "db", host, begun_ns, ended_ns }
}

#[test]
fn writes_are_sorted_and_grouped_into_periods_per_primary() {
    let other = AcknowledgedWrite { service: "web", ..write("h2", 12, 13) };
    let writes = [write("h1", 10, 15), write("h1", 0, 5), other, write("h2", 30, 31), write("h1", 50, 60)];
    let periods = primary_periods("db", &writes).expect("the writes do not overlap");
    let actual: Vec<_> =
        periods.iter().map(|period| (period.host, period.first_ns, period.last_ns, period.writes)).collect();
    assert_eq!(actual, [("h1", 0, 15, 2), ("h2", 30, 31, 1), ("h1", 50, 60, 1)]);
    assert_eq!(longest_gap(&periods), Duration::from_nanos(19));
}

#[test]
fn overlapping_writes_on_two_hosts_are_reported_as_split_brain() {
    let during = [write("h1", 0, 5), write("h1", 10, 20), write("h2", 20, 21)];
    assert!(primary_periods("db", &during).expect_err("the writes overlap").contains("at once, for 0ns"));
    // A long write on h1 is still in progress when h2 accepts a write. The overlap must be detected even though the
    // most recently started write on h1 has already finished.
    let spanned = [write("h1", 0, 100), write("h1", 10, 11), write("h2", 40, 50)];
    assert!(primary_periods("db", &spanned).expect_err("the writes overlap").contains("at once, for 60ns"));
}
