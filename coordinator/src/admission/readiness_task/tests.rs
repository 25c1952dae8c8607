//! Tests for the readiness check schedule and the handling of results. They need no hosts and no Raft log.

use super::*;
use crate::fixtures::{UNFENCED, stored};

const FAILOVER: &str = "runbook: failover\nsteps:\n  - role.transfer: {}\n";

const NOW: Moment = Moment(1_800_000_000_000);
const CHECK_INTERVAL: TimeSpan = TimeSpan::from_secs(900);

fn named<T: std::str::FromStr>(name: &str) -> T
where
    T::Err: std::fmt::Debug,
{
    name.parse().expect("a name")
}

#[test]
fn leader_change_does_not_shift_readiness_check_schedule() {
    let mut minutes = [0; 15];
    for number in 0..150 {
        let name: GroupName = named(&format!("shop-{number}"));
        let next = next_check_time(&name, CHECK_INTERVAL, NOW);
        let wait = next.since(NOW);
        assert!(TimeSpan(0) < wait && wait <= CHECK_INTERVAL, "{wait}");
        minutes[(wait.0 - 1) as usize / 60_000] += 1;
        // A coordinator that becomes leader halfway through the wait computes the same check time.
        assert_eq!(next_check_time(&name, CHECK_INTERVAL, NOW.plus(TimeSpan(wait.0 / 2))), next);
        assert_eq!(next_check_time(&name, CHECK_INTERVAL, next), next.plus(CHECK_INTERVAL));
    }
    assert!(minutes.iter().all(|groups| (1..=25).contains(groups)), "{minutes:?}");
}

#[test]
fn runbook_readiness_check_interval_comes_from_group_file() {
    let every = |ready: &str| stored(&format!("{UNFENCED}{ready}"), FAILOVER).0.readiness_interval();
    let intervals = ["", "ready: { every: 6h }\n", "ready: { mode: off }\n"].map(every);
    assert_eq!(intervals, [Some(CHECK_INTERVAL), Some(TimeSpan::from_secs(6 * 3600)), None]);
    let is_due = |every: Option<TimeSpan>| {
        RunbookReadinessSchedule { interval: every, next: NOW, ..RunbookReadinessSchedule::new() }.is_due(NOW)
    };
    assert_eq!(intervals.map(is_due), [true, true, false]);
}

#[test]
fn readiness_check_is_suspended_while_run_is_in_progress() {
    let mut schedule = RunbookReadinessSchedule {
        interval: Some(CHECK_INTERVAL),
        next: NOW,
        version: (1, 7, true),
        ..RunbookReadinessSchedule::new()
    };
    assert!(!schedule.is_due(NOW));
    schedule.version = (1, 7, false);
    assert!(schedule.is_due(NOW) && !schedule.is_due(Moment(NOW.0 - 1)));
}

#[test]
fn frequent_changes_do_not_cause_frequent_readiness_checks() {
    let mut schedule = RunbookReadinessSchedule { next: NOW.plus(CHECK_INTERVAL), ..RunbookReadinessSchedule::new() };
    schedule.schedule_soon(NOW);
    assert_eq!(schedule.next, NOW.plus(DEBOUNCE_DELAY));
    (schedule.last_checked, schedule.next) = (NOW, NOW.plus(CHECK_INTERVAL));
    schedule.schedule_soon(NOW.plus(TimeSpan(1)));
    assert_eq!(schedule.next, NOW.plus(MIN_CHECK_INTERVAL));
    // Simulate a readiness check that became due during a run. When the run finishes, the check is rescheduled for
    // shortly afterwards.
    let end = NOW.plus(CHECK_INTERVAL);
    schedule.schedule_soon(end);
    assert_eq!(schedule.next, end.plus(DEBOUNCE_DELAY));
}

fn not_ready(reason: &str) -> RunbookReadiness {
    RunbookReadiness::NotReady { because: Fault::new("BTN-0260", reason, "") }
}

#[test]
fn finished_run_triggers_readiness_recheck_only_if_runbook_was_not_ready() {
    for (readiness, is_due) in [(not_ready("a login."), true), (RunbookReadiness::Ready, false)] {
        let mut schedule = RunbookReadinessSchedule {
            interval: Some(CHECK_INTERVAL),
            next: NOW.plus(CHECK_INTERVAL),
            last_checked: NOW,
            ..RunbookReadinessSchedule::new()
        };
        let known = CachedRunbookReadiness {
            verdict: LatestRunbookReadiness { since: NOW, readiness },
            skipped: Vec::new(),
            findings: DryRunFindings::default(),
        };
        schedule.verdicts.insert(named("switchover"), known);
        schedule.schedule_soon(NOW);
        schedule.recheck_if_not_ready(&BTreeMap::new(), NOW);
        assert_eq!((schedule.is_due(NOW.plus(RECHECK_DELAY)), schedule.next), (is_due, NOW.plus(MIN_CHECK_INTERVAL)));
    }
}

#[test]
fn runbook_becomes_not_ready_after_two_consecutive_failures() {
    let runbook: RunbookName = named("switchover");
    let mut recorded = BTreeMap::new();
    let mut schedule = RunbookReadinessSchedule { next: NOW.plus(CHECK_INTERVAL), ..RunbookReadinessSchedule::new() };
    let mut check =
        |readiness: RunbookReadiness, minute: u64, recorded: &BTreeMap<RunbookName, LatestRunbookReadiness>| {
            let result = ReadinessCheckResult { readiness, skipped: Vec::new(), findings: DryRunFindings::default() };
            let now = NOW.plus(TimeSpan::from_secs(60 * minute));
            schedule.apply_results([(runbook.clone(), result)].into(), recorded, now);
            let known = schedule.verdicts.get(&runbook).map(|known| known.verdict.clone());
            (known, schedule.next, schedule.unrecorded_results(recorded))
        };
    let at = |minute: u64, readiness: RunbookReadiness| {
        Some(LatestRunbookReadiness { since: NOW.plus(TimeSpan::from_secs(60 * minute)), readiness })
    };

    let (known, next, changes) = check(not_ready("a login."), 0, &recorded);
    assert_eq!((known, next), (None, NOW.plus(MIN_CHECK_INTERVAL)));
    assert!(changes.is_empty());
    let (known, _, changes) = check(not_ready("a login."), 1, &recorded);
    assert_eq!((&known, changes.len()), (&at(1, not_ready("a login.")), 1));
    recorded.extend(known.map(|known| (runbook.clone(), known)));
    // A new reason is recorded, but the time at which the runbook became not ready is unchanged.
    let (known, _, changes) = check(not_ready("a disk."), 2, &recorded);
    assert_eq!((known, changes.len()), (at(1, not_ready("a disk.")), 1));
    let (known, _, changes) = check(RunbookReadiness::Ready, 3, &recorded);
    assert_eq!((known, changes.len()), (at(3, RunbookReadiness::Ready), 1));
    // After a single failed check, the runbook still counts as ready.
    assert_eq!(check(not_ready("a disk."), 4, &recorded).0, at(3, RunbookReadiness::Ready));
    assert_eq!(check(RunbookReadiness::Ready, 5, &recorded).0, at(3, RunbookReadiness::Ready));
}

#[test]
fn new_leader_keeps_runbook_readiness_recorded_by_previous_leader() {
    let runbook: RunbookName = named("switchover");
    let before = LatestRunbookReadiness { since: NOW, readiness: not_ready("5 GiB are needed.") };
    let recorded: BTreeMap<RunbookName, LatestRunbookReadiness> = [(runbook.clone(), before)].into();
    let mut schedule = RunbookReadinessSchedule::new();
    let result = ReadinessCheckResult {
        readiness: not_ready("4 GiB are needed."),
        skipped: Vec::new(),
        findings: DryRunFindings::default(),
    };
    schedule.apply_results([(runbook.clone(), result)].into(), &recorded, NOW.plus(CHECK_INTERVAL));
    assert_eq!(
        schedule.verdicts[&runbook].verdict,
        LatestRunbookReadiness { since: NOW, readiness: not_ready("4 GiB are needed.") }
    );
    assert!(schedule.unrecorded_results(&recorded).is_empty(), "only a number has changed");
}

#[test]
fn unreachable_host_does_not_replace_known_cause() {
    let runbook: RunbookName = named("switchover");
    let before = LatestRunbookReadiness { since: NOW, readiness: not_ready("the permit has expired.") };
    let recorded = BTreeMap::from([(runbook.clone(), before.clone())]);
    let because = Fault::new(btn::HOST_UNREACHABLE, "db1 is not connected to the leader.", "");
    let readiness = RunbookReadiness::NotReady { because };
    let result = ReadinessCheckResult { readiness, skipped: Vec::new(), findings: DryRunFindings::default() };
    let mut schedule = RunbookReadinessSchedule::new();
    schedule.apply_results([(runbook.clone(), result)].into(), &recorded, NOW.plus(RECHECK_DELAY));
    assert_eq!(schedule.verdicts[&runbook].verdict, before);
}

#[test]
fn new_leader_soon_rechecks_runbook_that_is_not_ready() {
    let recorded = [(named("switchover"), LatestRunbookReadiness { since: NOW, readiness: not_ready("a login.") })];
    let mut schedule = RunbookReadinessSchedule { interval: Some(CHECK_INTERVAL), ..RunbookReadinessSchedule::new() };
    schedule.recheck_if_not_ready(&recorded.into(), NOW);
    assert!(schedule.is_due(NOW.plus(RECHECK_DELAY)));
}
