//! The split-brain checker. It uses the clients' job history to determine whether the primary and secondary Data Mover
//! servers were ever active at once, and whether accepted jobs were lost.
//!
//! All simulated machines run on one host, so their timestamps come from the same monotonic clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::repository::RepositoryJobRow;

/// An accepted job, as recorded by the client.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct AcknowledgedJob {
    pub number: i64,
    /// The host that accepted the job.
    pub host: String,
    pub epoch: i64,
    pub at_ns: i64,
    /// When the client sent the request, in nanoseconds of the monotonic clock.
    pub sent_ns: i64,
    pub received_ns: i64,
}

/// A period in which one host accepted jobs as the primary, from its first job to its last. A period does not span
/// epochs; a new epoch starts whenever the primary changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostActivePeriod {
    pub epoch: i64,
    pub host: String,
    pub from_ns: i64,
    pub to_ns: i64,
    pub jobs: usize,
}

/// The result of checking a job history for split brain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SplitBrainReport {
    /// The periods in which a host accepted jobs, in chronological order.
    pub active_periods: Vec<HostActivePeriod>,
    /// Evidence of split brain or of an inconsistent history. It is empty if only one Data Mover server was active at a
    /// time.
    pub violations: Vec<String>,
}

impl SplitBrainReport {
    /// Formats the report for display.
    pub fn summary(&self) -> String {
        let format_period =
            |period: &HostActivePeriod| format!("epoch {}: {} ({} jobs)", period.epoch, period.host, period.jobs);
        let periods: Vec<String> = self.active_periods.iter().map(format_period).collect();
        let violations =
            if self.violations.is_empty() { String::new() } else { format!("; {}", self.violations.join("; ")) };
        periods.join(", ") + &violations
    }
}

/// Returns the current time of the monotonic clock, in nanoseconds. All processes in the test environment share this
/// clock.
pub fn monotonic_ns() -> i64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec * 1_000_000_000 + now.tv_nsec
}

/// Checks that the primary and secondary Data Mover servers never accepted jobs at the same time.
pub fn check_single_active_side(record: &[AcknowledgedJob]) -> SplitBrainReport {
    let mut violations = Vec::new();
    let mut by_epoch_and_host: BTreeMap<(i64, &str), HostActivePeriod> = BTreeMap::new();
    let mut numbers = BTreeSet::new();
    for one in record {
        if !(one.sent_ns..=one.received_ns).contains(&one.at_ns) {
            violations.push(format!("job {} has an acknowledgement time outside its request and response", one.number));
        }
        if !numbers.insert(one.number) {
            violations.push(format!("job {} was acknowledged twice", one.number));
        }
        let (host, at) = (one.host.clone(), one.at_ns);
        let period = by_epoch_and_host.entry((one.epoch, &one.host));
        let period = period.or_insert(HostActivePeriod { epoch: one.epoch, host, from_ns: at, to_ns: at, jobs: 0 });
        period.from_ns = period.from_ns.min(at);
        period.to_ns = period.to_ns.max(at);
        period.jobs += 1;
    }
    let mut periods: Vec<HostActivePeriod> = by_epoch_and_host.into_values().collect();
    periods.sort_by_key(|period| (period.from_ns, period.epoch));
    for (number, one) in periods.iter().enumerate() {
        for two in &periods[number + 1..] {
            let pair = format!("{} (epoch {}) and {} (epoch {})", one.host, one.epoch, two.host, two.epoch);
            if one.epoch == two.epoch {
                violations.push(format!("{pair} acknowledged in the same epoch"));
            } else if two.from_ns <= one.to_ns {
                let overlap = (one.to_ns.min(two.to_ns) - two.from_ns) as f64 / 1e6;
                violations.push(format!("{pair} were active at once for {overlap:.1} ms"));
            } else if two.epoch < one.epoch {
                violations.push(format!("{pair} acknowledged in the wrong order"));
            }
        }
    }
    SplitBrainReport { active_periods: periods, violations }
}

/// Returns the downtime of the change of primary that started `epoch`: the time from the last job accepted before that
/// epoch to the first job accepted in it. Returns `None` if either job does not exist.
pub fn outage(record: &[AcknowledgedJob], epoch: i64) -> Option<Duration> {
    let first = record.iter().filter(|one| one.epoch == epoch).map(|one| one.at_ns).min()?;
    let last = record.iter().filter(|one| one.epoch < epoch).map(|one| one.at_ns).max()?;
    Some(Duration::from_nanos(first.saturating_sub(last).max(0).unsigned_abs()))
}

/// The result of comparing a repository with the accepted jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobDurabilityReport {
    pub present: usize,
    /// Jobs that were accepted and are missing.
    pub missing: BTreeSet<i64>,
    /// Jobs that are stored but differ from what was accepted.
    pub altered: BTreeSet<i64>,
}

/// Compares a repository's jobs with the client's history.
pub fn check_durability<'a>(
    record: impl IntoIterator<Item = &'a AcknowledgedJob>,
    jobs: &BTreeMap<i64, RepositoryJobRow>,
) -> JobDurabilityReport {
    let mut report = JobDurabilityReport::default();
    for accepted in record {
        match jobs.get(&accepted.number) {
            None => drop(report.missing.insert(accepted.number)),
            Some(job) if job.host == accepted.host && job.epoch == accepted.epoch && job.at_ns <= accepted.at_ns => {
                report.present += 1
            }
            Some(_) => drop(report.altered.insert(accepted.number)),
        }
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledged(number: i64, host: &str, epoch: i64) -> AcknowledgedJob {
        let at = number * 1000;
        AcknowledgedJob { number, host: host.into(), epoch, at_ns: at, sent_ns: at - 10, received_ns: at + 10 }
    }

    fn violations(record: &[AcknowledgedJob]) -> String {
        check_single_active_side(record).violations.join("; ")
    }

    #[test]
    fn failover_and_switchback_are_not_reported_as_split_brain() {
        let record: Vec<AcknowledgedJob> = [(1, "dm1", 1), (2, "dm1", 1), (3, "dm2", 2), (4, "dm1", 3)]
            .map(|(number, host, epoch)| acknowledged(number, host, epoch))
            .into();
        let report = check_single_active_side(&record);
        assert_eq!(report.violations, [""; 0]);
        assert_eq!(
            report.active_periods.iter().map(|one| (one.epoch, one.jobs)).collect::<Vec<_>>(),
            [(1, 2), (2, 1), (3, 1)]
        );
    }

    #[test]
    fn checker_detects_split_brain_and_inconsistent_job_history() {
        let one = |number, host, epoch| acknowledged(number, host, epoch);
        assert!(violations(&[one(1, "dm1", 1), one(2, "dm2", 1)]).contains("same epoch"));
        assert!(violations(&[one(1, "dm1", 1), one(2, "dm2", 2), one(3, "dm1", 1)]).contains("active at once"));
        assert!(violations(&[one(1, "dm2", 2), one(2, "dm1", 1)]).contains("wrong order"));
        assert!(violations(&[one(1, "dm1", 1), one(1, "dm1", 1)]).contains("twice"));
        let late = AcknowledgedJob { at_ns: 5000, ..one(1, "dm1", 1) };
        assert!(violations(&[late]).contains("outside"));
    }

    #[test]
    fn downtime_is_measured_between_jobs_accepted_before_and_after_failover() {
        let record = [(1, "dm1", 1), (2, "dm1", 1), (7, "dm2", 2), (8, "dm2", 2)];
        let record = record.map(|(number, host, epoch)| acknowledged(number, host, epoch));
        assert_eq!(outage(&record, 2), Some(Duration::from_micros(5)));
        assert_eq!((outage(&record, 1), outage(&record, 3)), (None, None));
    }

    #[test]
    fn durability_check_reports_missing_and_altered_jobs() {
        let record = [acknowledged(1, "dm1", 1), acknowledged(2, "dm1", 1), acknowledged(3, "dm1", 1)];
        let job = |epoch| RepositoryJobRow { payload: String::new(), host: "dm1".into(), epoch, at_ns: 0 };
        let kept = check_durability(&record, &BTreeMap::from([(1, job(1)), (2, job(2))]));
        assert_eq!(
            kept,
            JobDurabilityReport { present: 1, missing: BTreeSet::from([3]), altered: BTreeSet::from([2]) }
        );
    }
}
