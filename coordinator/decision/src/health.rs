//! Assesses a group after each poll of the coordinators: what has failed, and since when. This is all that a leader
//! remembers about a group, and a new leader starts afresh.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use baton_engine::{
    failure_detection::{
        CoordinatorHealthReport, FailureDetectionResult, FailureDetector, detect_failure, failure_shared_with,
        is_suspected, required_duration,
    },
    state::{OpenRunClass, RepairTarget, RunPhase},
    supersession::PlannedDowntime,
};
use baton_model::{
    group::FailoverPolicy,
    ids::{Epoch, HostName, MemberName, RunId},
    time::{Moment, TimeSpan},
};
use baton_planner::assign::hosts_of_components;

use crate::{
    Candidate, GroupSnapshot, crash_loop,
    failover::policy::{is_suspended, watched_policy},
    rejection::TARGET_RETRY,
    repairs::{self, auto_start, stuck_runs},
};

mod attempts;

pub use attempts::ProposalOutcome;

/// All times are on the monotonic clock.
#[derive(Debug, Clone, Default)]
pub struct GroupHealth {
    pub(crate) assessed_at: Moment,
    pub(crate) assessed: Option<GroupVersion>,
    pub(crate) primary: PrimaryHealth,
    detector: Option<FailureDetector>,
    was_suspended: bool,
    /// What the latest run may have stopped, and once it has ended, until when that is no failure.
    planned: Option<(PlannedDowntime, Option<Moment>)>,
    /// The standbys that have shared the primary's failure, and until when that counts against them.
    pub(crate) shared_until: BTreeMap<MemberName, Moment>,
    /// Since when the condition of each repair has held.
    pub(crate) holding: BTreeMap<RepairTarget, Moment>,
    /// The repairs that ran, or whose condition held, when the conditions were last evaluated.
    pub needed: Option<BTreeSet<RepairTarget>>,
    /// Since when a majority has lacked each host.
    pub(crate) unreachable: BTreeMap<HostName, Moment>,
    /// Since when the unfinished run has been in its hook during an outage.
    pub(crate) hook_outage: BTreeMap<RunId, Moment>,
    attempts: attempts::Attempts,
}

/// Changes whenever a run begins or ends, or outdates a plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupVersion {
    pub epoch: Epoch,
    revision: u64,
    last_run: u64,
    has_open_run: bool,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) enum PrimaryHealth {
    /// No failure is known, or automatic failover is suspended.
    #[default]
    NoFailure,
    /// Only a minority of the coordinators sees a failure.
    Suspected,
    /// The failure counts if it lasts until this time.
    Failing(Moment),
    Failed(Failure),
}

/// A failure of the primary that has lasted long enough.
#[derive(Debug, Clone, PartialEq)]
pub struct Failure {
    pub description: String,
    pub held_for: TimeSpan,
    /// Whether the primary passes its probes, and commits between its crashes.
    pub is_crash_loop: bool,
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}, for {}", self.description, self.held_for)
    }
}

impl GroupVersion {
    pub fn of(snapshot: &GroupSnapshot) -> Self {
        let group = snapshot.group();
        Self {
            epoch: group.epoch,
            revision: group.revision,
            last_run: group.last_run,
            has_open_run: group.open_run.is_some(),
        }
    }
}

pub fn assess(snapshot: &GroupSnapshot, previous: GroupHealth) -> GroupHealth {
    let mut health = previous;
    let version = GroupVersion::of(snapshot);
    if let Some(before) = health.assessed.filter(|before| before.revision != version.revision) {
        health.attempts.note_new_revision(before.epoch != version.epoch);
    }

    match watched_policy(snapshot) {
        Some(policy) => health.assess_primary(snapshot, policy),
        None => {
            (health.primary, health.detector) = (PrimaryHealth::NoFailure, None);
            health.attempts.note_new_revision(true);
        }
    }

    let (evaluated, open_repair) = (repairs::evaluate(snapshot), snapshot.state.open_repair(snapshot.name()));
    if let Some(holding) = &evaluated {
        health.needed = Some(holding.iter().chain(&open_repair).cloned().collect());
    }
    let mut holding = evaluated.filter(|_| repairs::active_policy(snapshot).is_some()).unwrap_or_default();
    holding.extend(auto_start::find_needed(snapshot, health.attempts.restarted_after));
    // A repair starts again only if its condition still holds for the whole delay after the run.
    holding.retain(|repair| Some(repair) != open_repair.as_ref());

    health.attempts.retain_repairs(&holding);
    track(&mut health.holding, holding, snapshot.clock);
    track(&mut health.unreachable, stuck_runs::find_unreachable_hosts(snapshot), snapshot.clock);
    track(&mut health.hook_outage, stuck_runs::find_hook_in_outage(snapshot), snapshot.clock);

    GroupHealth { assessed_at: snapshot.clock, assessed: Some(version), ..health }
}

/// Keeps the start times of the keys that are still `current`, and starts the others now.
fn track<K: Ord>(since: &mut BTreeMap<K, Moment>, current: impl IntoIterator<Item = K>, now: Moment) {
    let with_start = |key| {
        let start = since.get(&key).copied().unwrap_or(now);
        (key, start)
    };
    *since = current.into_iter().map(with_start).collect();
}

/// Describes a failure that no probe detects: the primary's server runs on an old copy of its data, or keeps crashing.
pub(crate) fn detect_unusable_primary(snapshot: &GroupSnapshot) -> Option<String> {
    let (state, name, now) = (&snapshot.state, snapshot.name(), snapshot.now);
    // That is no reason to supersede another run, but the failover's own run checks its cause again.
    let is_recheck = state.open_run(name).is_some_and(|run| run.phase == RunPhase::Checking);
    if !is_recheck && state.open_run_class(name).is_some_and(OpenRunClass::has_control) {
        return None;
    }
    if state.groups.get(name)?.replication.is_primary_outdated {
        return Some("the primary was restarted on an old copy of its data".to_owned());
    }
    crash_loop::detect(state, name, now)
}

impl GroupHealth {
    /// The policy's grace period begins at `since`.
    pub fn watched_since(since: Moment) -> Self {
        Self { assessed_at: since, ..Self::default() }
    }

    /// Whether no timer runs and nothing remains to be recorded.
    pub fn is_quiet(&self) -> bool {
        self.primary == PrimaryHealth::NoFailure && self.holding.is_empty() && self.attempts.is_settled()
    }

    /// Whether a majority may see a failure very soon, because agents report to each coordinator separately.
    pub fn is_suspected(&self) -> bool {
        self.primary == PrimaryHealth::Suspected
    }

    fn assess_primary(&mut self, snapshot: &GroupSnapshot, policy: &FailoverPolicy) {
        let (clock, group) = (snapshot.clock, snapshot.group());
        self.track_planned_downtime(snapshot, policy.grace);
        let reports = self.without_planned_downtime(snapshot, &snapshot.reports);
        let input = snapshot.detection_input(&policy.condition);
        let by_probes = detect_failure(&input, &reports);
        let is_crash_loop = by_probes.is_none() && !group.replication.is_primary_outdated;
        if by_probes.is_some() {
            self.track_shared_failures(snapshot, policy, &reports);
        }

        // The grace period begins when the suspension is seen to have ended.
        let is_suspended = is_suspended(snapshot);
        let is_busy = std::mem::replace(&mut self.was_suspended, is_suspended) || is_suspended;
        let verdict = by_probes.or_else(|| detect_unusable_primary(snapshot));
        let is_failing = verdict.is_some() && !is_suspended;
        if !is_failing {
            self.attempts.forget_failover();
        }
        self.attempts.has_failure_ended = !is_failing && !is_suspended;

        let holds_for = required_duration(&input, &reports, policy.holds_for, snapshot.reconnect_time);
        let watched_since = if self.assessed.is_none() { self.assessed_at } else { clock };
        let detector =
            self.detector.get_or_insert_with(|| FailureDetector::start(group.epoch.0, watched_since, policy.grace));
        self.primary = match detector.check(group.epoch.0, clock, verdict, is_busy, holds_for, policy.grace) {
            FailureDetectionResult::Confirmed { since, description } => {
                PrimaryHealth::Failed(Failure { description, held_for: clock.since(since), is_crash_loop })
            }
            FailureDetectionResult::Pending { since, .. } => PrimaryHealth::Failing(since.plus(holds_for)),
            FailureDetectionResult::NoFailure if is_failing => PrimaryHealth::Failing(detector.grace_until()),
            FailureDetectionResult::NoFailure if !is_busy && is_suspected(&input, &reports) => PrimaryHealth::Suspected,
            FailureDetectionResult::NoFailure => PrimaryHealth::NoFailure,
        };
    }

    /// Planned downtime lasts for the grace period after its run, because services need time to start.
    fn track_planned_downtime(&mut self, snapshot: &GroupSnapshot, grace: TimeSpan) {
        let current = PlannedDowntime::of(&snapshot.state, snapshot.name(), snapshot.now);
        if current != PlannedDowntime::default() {
            self.planned = Some((current, None));
        } else {
            self.planned.take_if(|(_, until)| *until.get_or_insert(snapshot.clock.plus(grace)) < snapshot.clock);
        }
    }

    /// Returns the reports without the outages that a run may have caused on purpose.
    pub(crate) fn without_planned_downtime<'r>(
        &self,
        snapshot: &GroupSnapshot,
        reports: &'r [CoordinatorHealthReport],
    ) -> Cow<'r, [CoordinatorHealthReport]> {
        let current = PlannedDowntime::of(&snapshot.state, snapshot.name(), snapshot.now);
        let recent = self.planned.as_ref().filter(|(_, until)| until.is_none_or(|until| snapshot.clock <= until));
        let planned = Some(&current).filter(|own| **own != PlannedDowntime::default());
        let Some(planned) = planned.or(recent.map(|(planned, _)| planned)) else { return Cow::Borrowed(reports) };

        let mut reports = reports.to_vec();
        for report in &mut reports {
            report.observations.retain(|host, _| !planned.stopped.contains(host));
            report.connected.extend(planned.rebooting.iter().cloned());
        }
        Cow::Owned(reports)
    }

    /// When a common cause ends, a standby's probe may pass first. It therefore shares the failure until the primary has
    /// been probed again.
    fn track_shared_failures(
        &mut self,
        snapshot: &GroupSnapshot,
        policy: &FailoverPolicy,
        reports: &[CoordinatorHealthReport],
    ) {
        let (definition, input) = (&snapshot.definition, snapshot.detection_input(&policy.condition));
        let probes = reports.iter().flat_map(|report| &report.observations);
        let failing = probes.filter(|(_, probes)| probes.iter().any(|own| own.evidence.history.passed_as_standby));
        let standbys = BTreeSet::from_iter(failing.filter_map(|(host, _)| definition.member_of(host)));

        for member in standbys {
            let hosts = hosts_of_components(definition, member);
            let shared = failure_shared_with(&input, reports, &hosts);
            if let Some(probe) = shared.and_then(|component| definition.components.get(component)) {
                let until = snapshot.clock.plus(TARGET_RETRY).plus(probe.every).plus(probe.timeout);
                self.shared_until.insert(member.clone(), until);
            }
        }
    }

    pub(crate) fn retry_time(&self, candidate: &Candidate) -> Option<Moment> {
        self.attempts.retry_time(candidate)
    }
}
