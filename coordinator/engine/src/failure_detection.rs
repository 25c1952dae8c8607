//! Decides whether the primary has failed, from the coordinators' reports on its components and how long the failure
//! has lasted.
//!
//! Each failure needs a majority, so one coordinator's broken uplink cannot trigger a failover. A coordinator that did
//! not respond counts as seeing no failure. No code here reads a clock: timestamps are parameters.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    assignment::{ComponentHealth, ComponentProbeResult},
    group::FailoverCondition,
    ids::{ComponentName, GroupName, HostName},
    time::{Moment, TimeSpan},
};

mod judgement;

pub use judgement::{
    CounterEvidence, PrimaryVerdict, failing_on_target, failure_shared_with, judge_primary, stopped_by_agent,
};

/// One coordinator's view of host connectivity and component health.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CoordinatorHealthReport {
    pub coordinator: String,
    /// Whether this coordinator has been running long enough for hosts to connect. Until then, a disconnected host does
    /// not count as unreachable.
    pub is_warmed_up: bool,
    /// The hosts connected to this coordinator.
    pub connected: BTreeSet<HostName>,
    /// The latest component reports from those hosts.
    pub observations: BTreeMap<HostName, Vec<ComponentProbeResult>>,
}

/// The failure condition to evaluate, and the hosts that it applies to.
#[derive(Debug, Clone, Copy)]
pub struct FailureDetectionInput<'a> {
    pub group: &'a GroupName,
    pub condition: &'a FailoverCondition,
    /// The primary's components, and the hosts of each.
    pub hosts: &'a BTreeMap<ComponentName, Vec<HostName>>,
    /// Number of voting coordinators.
    pub coordinators: usize,
}

/// Selects which observations count as evidence that a component has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequiredFailureEvidence {
    /// Any failed probe, or an unreachable host.
    Unweighed,
    /// The failure of a probe that has passed before, or an unreachable host.
    Any,
    /// Only the failure of such a probe, unless a commit contradicts it.
    Reported,
}

/// Describes the failure of a component on a host as seen by one coordinator, if any.
fn observed_failure(
    report: &CoordinatorHealthReport,
    input: &FailureDetectionInput<'_>,
    evidence: RequiredFailureEvidence,
    component: &ComponentName,
    host: &HostName,
) -> Option<String> {
    if !report.connected.contains(host) {
        return (report.is_warmed_up && evidence != RequiredFailureEvidence::Reported)
            .then(|| "unreachable".to_owned());
    }
    let mut seen = report.observations.get(host)?.iter();
    let seen = seen.find(|seen| seen.group == *input.group && seen.component == *component)?;
    let is_credible = match evidence {
        RequiredFailureEvidence::Unweighed => true,
        RequiredFailureEvidence::Any => !seen.evidence.history.never_passed,
        RequiredFailureEvidence::Reported => !seen.evidence.history.never_passed && !seen.evidence.server_commits,
    };
    (is_credible && seen.health == ComponentHealth::Failed).then(|| seen.what.clone())
}

/// Returns a description of the component's failure on `host` if a majority of coordinators sees that failure.
fn majority_failure(
    input: &FailureDetectionInput<'_>,
    reports: &[CoordinatorHealthReport],
    evidence: RequiredFailureEvidence,
    component: &ComponentName,
    host: &HostName,
) -> Option<String> {
    // Key the failures by coordinator name, so that a coordinator that reported twice counts only once.
    let mut failures: BTreeMap<&str, String> = BTreeMap::new();
    for report in reports {
        if let Some(description) = observed_failure(report, input, evidence, component, host) {
            failures.insert(&report.coordinator, description);
        }
    }
    if failures.len() <= input.coordinators / 2 {
        return None;
    }
    let description: BTreeSet<&String> = failures.values().collect();
    let description: Vec<&str> = description.into_iter().map(String::as_str).collect();
    Some(format!(
        "probe {component} on {host}: {} (reported by {} of {} coordinators)",
        description.join("; "),
        failures.len(),
        input.coordinators
    ))
}

/// Returns a description of the failure if a majority of coordinators currently sees the group's failover condition.
pub fn detect_failure(input: &FailureDetectionInput<'_>, reports: &[CoordinatorHealthReport]) -> Option<String> {
    detect_with_evidence(input, reports, RequiredFailureEvidence::Any)
}

/// Like [`detect_failure`], but a probe that has never passed counts too. This must not lead to a failover.
pub fn has_failed_probe(input: &FailureDetectionInput<'_>, reports: &[CoordinatorHealthReport]) -> bool {
    detect_with_evidence(input, reports, RequiredFailureEvidence::Unweighed).is_some()
}

/// Returns whether at least one coordinator sees a failure. Agents report to each coordinator separately, so a majority
/// may follow shortly even if [`detect_failure`] finds nothing yet.
pub fn is_suspected(input: &FailureDetectionInput<'_>, reports: &[CoordinatorHealthReport]) -> bool {
    let alone = FailureDetectionInput { coordinators: 1, ..*input };
    reports.iter().any(|report| detect_failure(&alone, std::slice::from_ref(report)).is_some())
}

/// Returns how long a failure must last before it is confirmed. Normally this is `holds_for`, from the group's
/// automatic failover policy.
///
/// If the only evidence is an unreachable host, it is at least `reconnect_time`. An agent is briefly unreachable when
/// it restarts or rotates its certificate, even though the primary is healthy.
pub fn required_duration(
    input: &FailureDetectionInput<'_>,
    reports: &[CoordinatorHealthReport],
    holds_for: TimeSpan,
    reconnect_time: TimeSpan,
) -> TimeSpan {
    if is_reported(input, reports) { holds_for } else { holds_for.max(reconnect_time) }
}

/// Returns whether the agents' own reports meet the failover condition, without counting unreachable hosts.
pub fn is_reported(input: &FailureDetectionInput<'_>, reports: &[CoordinatorHealthReport]) -> bool {
    detect_with_evidence(input, reports, RequiredFailureEvidence::Reported).is_some()
}

/// The results of the standbys' attempts to log in to the primary. A standby that could not try is in neither set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StandbyLogins {
    pub succeeded: BTreeSet<HostName>,
    pub failed: BTreeSet<HostName>,
    /// The primary has standbys, but none of their agents has responded.
    pub is_unanswered: bool,
}

impl StandbyLogins {
    /// Whether at least one standby tried, and none succeeded.
    pub fn have_all_failed(&self) -> bool {
        self.succeeded.is_empty() && !self.failed.is_empty()
    }
}

/// Returns a description of the failure if the primary's database host is lost: a majority of coordinators cannot reach
/// its agent, no standby can log in to it, and the group's failover condition holds.
///
/// Such a failure is confirmed at once. The logins rule out an agent that is only restarting.
pub fn detect_host_loss(
    input: &FailureDetectionInput<'_>,
    reports: &[CoordinatorHealthReport],
    host: &HostName,
    logins: &StandbyLogins,
) -> Option<String> {
    let missing = reports.iter().filter(|report| report.is_warmed_up && !report.connected.contains(host));
    let missing: BTreeSet<&str> = missing.map(|report| report.coordinator.as_str()).collect();
    if missing.len() <= input.coordinators / 2 || !logins.have_all_failed() {
        return None;
    }
    let standbys: Vec<&str> = logins.failed.iter().map(HostName::as_str).collect();
    Some(format!("{}; {} cannot log in to {host}", detect_failure(input, reports)?, standbys.join(" and ")))
}

fn detect_with_evidence(
    input: &FailureDetectionInput<'_>,
    reports: &[CoordinatorHealthReport],
    evidence: RequiredFailureEvidence,
) -> Option<String> {
    let hosts = |component: &ComponentName| input.hosts.get(component).map_or(&[][..], Vec::as_slice);
    let found = |component: &ComponentName| -> Vec<Option<String>> {
        hosts(component).iter().map(|host| majority_failure(input, reports, evidence, component, host)).collect()
    };
    let somewhere = |component: &ComponentName| found(component).iter().any(Option::is_some);
    // `Iterator::all` returns true for an empty list. Without the emptiness check, a component with no hosts would
    // count as failed on all hosts.
    let everywhere = |component: &ComponentName| {
        let found = found(component);
        !found.is_empty() && found.iter().all(Option::is_some)
    };
    if !input.condition.holds(somewhere, everywhere) {
        return None;
    }
    let mut failures: Vec<String> = Vec::new();
    for component in input.condition.components() {
        for description in found(component).into_iter().flatten() {
            if !failures.contains(&description) {
                failures.push(description);
            }
        }
    }
    Some(failures.join("; "))
}

/// Tracks how long a failure condition has held continuously, as observed by the current leader.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FailureDetector {
    /// The epoch being monitored. Failures of an earlier primary do not count.
    epoch: u64,
    since: Option<Moment>,
    /// The time at which the grace period ends. Failures seen before this time are ignored.
    grace_until: Moment,
}

/// The result of one failure detection check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailureDetectionResult {
    /// There is no failure, or the grace period is still running.
    NoFailure,
    /// The failover condition has been true since `since`, but not yet for the required duration.
    Pending { since: Moment, description: String },
    /// The failover condition has been true for the required duration, so the failure is confirmed.
    Confirmed { since: Moment, description: String },
}

impl FailureDetector {
    /// Creates a detector that ignores failures during an initial grace period. Services need time to start, and a new
    /// leader has no health reports yet.
    pub fn start(epoch: u64, now: Moment, grace: TimeSpan) -> Self {
        Self { epoch, since: None, grace_until: now.plus(grace) }
    }

    pub fn grace_until(&self) -> Moment {
        self.grace_until
    }

    /// Updates the detector with the result of one health check. `busy` means that the group cannot fail over now, for
    /// example because a run is unfinished. Timestamps must come from a monotonic clock.
    pub fn check(
        &mut self,
        epoch: u64,
        now: Moment,
        verdict: Option<String>,
        busy: bool,
        holds_for: TimeSpan,
        grace: TimeSpan,
    ) -> FailureDetectionResult {
        if busy || epoch != self.epoch {
            *self = Self::start(epoch, now, grace);
            return FailureDetectionResult::NoFailure;
        }
        let Some(description) = verdict else {
            self.since = None;
            return FailureDetectionResult::NoFailure;
        };
        if now < self.grace_until {
            return FailureDetectionResult::NoFailure;
        }
        let since = *self.since.get_or_insert(now);
        if now.since(since) >= holds_for {
            FailureDetectionResult::Confirmed { since, description }
        } else {
            FailureDetectionResult::Pending { since, description }
        }
    }
}

/// Chooses when the leader next polls the coordinators for health reports: at the normal interval, or sooner if an
/// earlier poll could confirm a failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailureDetectionPollTimer {
    usual: TimeSpan,
    early: TimeSpan,
}

impl FailureDetectionPollTimer {
    /// The initial delay before repolling when only some coordinators see a failure. It doubles each time, because a
    /// single coordinator may be unable to reach a host for days.
    const EARLY: TimeSpan = TimeSpan(5);

    pub fn new(usual: TimeSpan) -> Self {
        Self { usual, early: Self::EARLY }
    }

    /// Returns the delay until the next poll. `due_in` is the time left until the earliest pending failure would be
    /// confirmed. `suspected` is the result of [`is_suspected`].
    pub fn next(&mut self, due_in: Option<TimeSpan>, suspected: bool) -> TimeSpan {
        let next = if suspected { self.early } else { self.usual };
        self.early = if suspected { TimeSpan(self.early.0 * 2).min(self.usual) } else { Self::EARLY };
        next.min(due_in.unwrap_or(self.usual)).max(TimeSpan(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
        text.parse().expect("a name")
    }

    /// Builds a coordinator's health report from one character per component: `+` healthy, `-` failed, `?` unknown, or
    /// a space if the host has no session.
    fn coordinator_report(coordinator: &str, states: &[(&str, &str, char)]) -> CoordinatorHealthReport {
        let mut report = CoordinatorHealthReport {
            coordinator: coordinator.to_owned(),
            is_warmed_up: true,
            ..CoordinatorHealthReport::default()
        };
        for (component, host, symbol) in states {
            if *symbol == ' ' {
                continue;
            }
            report.connected.insert(name(host));
            let health = match symbol {
                '+' => ComponentHealth::Healthy,
                '-' => ComponentHealth::Failed,
                _ => ComponentHealth::Unknown,
            };
            report.observations.entry(name(host)).or_default().push(ComponentProbeResult {
                repairable: false,
                evidence: Default::default(),
                group: name("dm"),
                component: name(component),
                health,
                since: Moment(0),
                at: Moment(0),
                what: "it is dead".to_owned(),
            });
        }
        report
    }

    fn with_input<T>(coordinators: usize, answer: impl Fn(&FailureDetectionInput<'_>) -> T) -> T {
        let condition = FailoverCondition { any: vec![name("daemon")], all: vec![name("agent")] };
        let hosts = BTreeMap::from([
            (name("daemon"), vec![name("dm1")]),
            (name("agent"), vec![name("a1"), name("a2"), name("a3")]),
        ]);
        answer(&FailureDetectionInput { group: &name("dm"), condition: &condition, hosts: &hosts, coordinators })
    }

    fn detect(reports: &[CoordinatorHealthReport], coordinators: usize) -> Option<String> {
        with_input(coordinators, |input| detect_failure(input, reports))
    }

    fn report_for_all_components(coordinator: &str, daemon: char, agents: &str) -> CoordinatorHealthReport {
        let agents: Vec<char> = agents.chars().collect();
        coordinator_report(
            coordinator,
            &[
                ("daemon", "dm1", daemon),
                ("agent", "a1", agents[0]),
                ("agent", "a2", agents[1]),
                ("agent", "a3", agents[2]),
            ],
        )
    }

    #[test]
    fn failure_is_detected_when_majority_sees_configured_condition() {
        let unanimous =
            |daemon: char, agents: &str| ["c1", "c2", "c3"].map(|name| report_for_all_components(name, daemon, agents));
        assert_eq!(detect(&unanimous('+', "+++"), 3), None);
        let failures = detect(&unanimous('-', "+++"), 3).expect("the daemon is dead");
        assert_eq!(failures, "probe daemon on dm1: it is dead (reported by 3 of 3 coordinators)");
        assert_eq!(detect(&unanimous('?', "+++"), 3), None, "unknown is not failed");
        assert_eq!(detect(&unanimous('+', "-++"), 3), None, "one agent of three");
        assert_eq!(detect(&unanimous('+', "--+"), 3), None, "two agents of three");
        assert!(detect(&unanimous('+', "---"), 3).is_some(), "all agents");
        assert!(detect(&unanimous(' ', "+++"), 3).expect("the daemon's host is unreachable").contains("unreachable"));
        assert!(detect(&unanimous('+', "-- "), 3).is_some(), "an agent on an unreachable host counts as failed");
    }

    #[test]
    fn minority_of_coordinators_cannot_confirm_failure() {
        assert_eq!(
            detect(
                &[
                    report_for_all_components("c1", ' ', "   "),
                    report_for_all_components("c2", '+', "+++"),
                    report_for_all_components("c3", '+', "+++")
                ],
                3
            ),
            None
        );
        assert_eq!(detect(&[report_for_all_components("c1", ' ', "   ")], 3), None, "the others do not answer");
        assert_eq!(
            detect(&[report_for_all_components("c1", '-', "+++"), report_for_all_components("c1", '-', "+++")], 3),
            None,
            "a duplicate report counts once"
        );
        let young =
            |name: &str| CoordinatorHealthReport { is_warmed_up: false, ..report_for_all_components(name, ' ', "   ") };
        assert_eq!(detect(&[young("c1"), young("c2"), young("c3")], 3), None, "all have just been started");
        assert!(
            detect(
                &[
                    report_for_all_components("c1", ' ', "+++"),
                    report_for_all_components("c2", '-', "+++"),
                    report_for_all_components("c3", '+', "+++")
                ],
                3
            )
            .is_some()
        );
        assert!(detect(&[report_for_all_components("c1", '-', "+++")], 1).is_some());
        assert_eq!(
            detect(&[report_for_all_components("c1", '-', "+++"), report_for_all_components("c2", '-', "+++")], 4),
            None,
            "half is no majority"
        );
    }

    #[test]
    fn failure_seen_by_only_one_coordinator_is_reported_as_suspected() {
        let suspected = |reports: &[CoordinatorHealthReport]| with_input(3, |input| is_suspected(input, reports));
        assert!(suspected(&[
            report_for_all_components("c1", '-', "+++"),
            report_for_all_components("c2", '+', "+++"),
            report_for_all_components("c3", '+', "+++")
        ]));
        assert!(
            !suspected(&[report_for_all_components("c1", '+', "-++"), report_for_all_components("c2", '+', "+-+")]),
            "no coordinator sees all three agents failed"
        );
        assert!(!suspected(&[report_for_all_components("c1", '?', "+++")]));
    }

    /// Regression test: with a fixed poll interval, a failure that had to last 100 ms triggered a failover only after
    /// 250 to 500 ms.
    #[test]
    fn poll_interval_shortens_when_failure_is_suspected_or_nearly_confirmed() {
        let mut interval = FailureDetectionPollTimer::new(TimeSpan(250));
        assert_eq!(interval.next(None, false), TimeSpan(250));
        assert_eq!(interval.next(Some(TimeSpan(100)), false), TimeSpan(100));
        assert_eq!(
            interval.next(Some(TimeSpan::from_secs(30)), false),
            TimeSpan(250),
            "the normal interval is the upper limit"
        );
        assert_eq!(interval.next(Some(TimeSpan(0)), false), TimeSpan(1));
        let early: Vec<u64> = (0..8).map(|_| interval.next(None, true).0).collect();
        assert_eq!(early, [5, 10, 20, 40, 80, 160, 250, 250]);
        assert_eq!((interval.next(None, false), interval.next(None, true)), (TimeSpan(250), TimeSpan(5)));
    }

    /// Regression test: with a short failure threshold, a healthy primary was stopped because its agent was killed and
    /// restarted a second later.
    #[test]
    fn restarting_agent_does_not_count_as_host_failure() {
        let (at_once, reconnect_time) = (TimeSpan(100), TimeSpan::from_secs(4));
        let required = |reports: &[CoordinatorHealthReport], holds_for: TimeSpan| {
            with_input(3, |input| required_duration(input, reports, holds_for, reconnect_time))
        };
        let unanimous =
            |daemon: char, agents: &str| ["c1", "c2", "c3"].map(|name| report_for_all_components(name, daemon, agents));
        assert_eq!(required(&unanimous('-', "+++"), at_once), at_once, "the agent reported the failure");
        assert_eq!(required(&unanimous(' ', "+++"), at_once), reconnect_time);
        assert_eq!(required(&unanimous(' ', "---"), at_once), at_once, "others have failed as well");
        assert_eq!(required(&unanimous('+', "-- "), at_once), reconnect_time, "the unreachable host may be healthy");
        assert_eq!(required(&unanimous(' ', "+++"), TimeSpan::from_secs(30)), TimeSpan::from_secs(30));
        let single_report = [
            report_for_all_components("c1", ' ', "+++"),
            report_for_all_components("c2", '-', "+++"),
            report_for_all_components("c3", '+', "+++"),
        ];
        assert_eq!(required(&single_report, at_once), reconnect_time);
    }

    /// Detects the loss of dm1 from one daemon state per responding coordinator, and one login result per standby.
    fn host_loss(daemons: &str, logins: &[bool]) -> Option<String> {
        let reports = daemons.chars().zip(["c1", "c2", "c3"]);
        let reports: Vec<_> = reports.map(|(daemon, name)| report_for_all_components(name, daemon, "+++")).collect();
        let standbys = |result: bool| {
            logins.iter().zip(["s1", "s2"]).filter(|(login, _)| **login == result).map(|(_, host)| name(host)).collect()
        };
        let logins = StandbyLogins { succeeded: standbys(true), failed: standbys(false), is_unanswered: false };
        with_input(3, |input| detect_host_loss(input, &reports, &name("dm1"), &logins))
    }

    #[test]
    fn host_is_lost_when_majority_and_standbys_cannot_reach_it() {
        assert_eq!(
            host_loss("  ", &[false, false]).as_deref(),
            Some("probe daemon on dm1: unreachable (reported by 2 of 3 coordinators); s1 and s2 cannot log in to dm1")
        );
        assert!(host_loss(" + ", &[false]).is_some());
    }

    #[test]
    fn host_is_not_lost_without_majority_of_coordinators() {
        assert_eq!(host_loss(" ", &[false, false]), None);
        assert_eq!(host_loss(" ++", &[false, false]), None);
        assert_eq!(host_loss(" --", &[false, false]), None, "the agent still reports, so the usual rule applies");
    }

    #[test]
    fn host_is_not_lost_unless_every_attempted_login_failed() {
        assert_eq!(host_loss("   ", &[false, true]), None);
        assert_eq!(host_loss("   ", &[]), None, "no standby tried");
    }

    #[test]
    fn failure_must_persist_continuously_after_grace_period() {
        let (holds_for, grace) = (TimeSpan::from_secs(10), TimeSpan::from_secs(30));
        let at = |seconds: u64| Moment(seconds * 1000);
        let bad = || Some("dead".to_owned());
        let mut detector = FailureDetector::start(1, at(0), grace);
        let mut see =
            |seconds, verdict, busy, epoch| detector.check(epoch, at(seconds), verdict, busy, holds_for, grace);
        assert_eq!(see(10, bad(), false, 1), FailureDetectionResult::NoFailure, "during the grace period");
        assert_eq!(
            see(31, bad(), false, 1),
            FailureDetectionResult::Pending { since: at(31), description: "dead".into() }
        );
        assert_eq!(see(35, None, false, 1), FailureDetectionResult::NoFailure);
        assert!(
            matches!(see(40, bad(), false, 1), FailureDetectionResult::Pending { .. }),
            "an interruption restarts the timer"
        );
        assert_eq!(
            see(50, bad(), false, 1),
            FailureDetectionResult::Confirmed { since: at(40), description: "dead".into() }
        );
        assert_eq!(see(60, bad(), true, 1), FailureDetectionResult::NoFailure, "a run is open");
        assert_eq!(see(80, bad(), false, 1), FailureDetectionResult::NoFailure, "a new grace period follows the run");
        assert!(matches!(see(91, bad(), false, 1), FailureDetectionResult::Pending { .. }));
        assert_eq!(see(92, bad(), false, 2), FailureDetectionResult::NoFailure, "another primary");
    }
}
