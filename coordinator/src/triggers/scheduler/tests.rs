//! Tests for starting scheduled runs, scheduling drills, and the conditions that block either.

use baton_engine::state::DrillRun;
use baton_model::author::ChangeAuthor;

use super::*;
use crate::fixtures::{UNFENCED, group_file, planned, stored};

const DAY: u64 = 86_400_000;
const DRILLS: &str = "drills: { there: failover, back: failover, every: 90d, window: noon }\n";
const FAILOVER: &str = "runbook: failover\nsteps:\n  - role.transfer: {}\n";
const STEPS: &str = "steps:\n  - { on: new.database, service.start: { name: db } }\n  - role.transfer: {}\n";

fn scheduled_run(plan: ExecutionPlan) -> ScheduledRun {
    let by = ChangeAuthor { who: ChangeActor::Operator("ana".to_owned()), when: Moment(1), why: String::new() };
    ScheduledRun {
        number: 7,
        at: Moment(1_000),
        by,
        runbook: plan.runbook.clone(),
        to: plan.new.clone(),
        inputs: BTreeMap::new(),
        shown: Some(Arc::new(plan)),
        drill: None,
        missed: None,
        site_move: None,
    }
}

#[test]
fn scheduled_run_stays_due_from_start_time_until_marked_as_missed() {
    let (mut group, plan) = planned(UNFENCED, STEPS);
    group.booking = Some(scheduled_run(plan));
    let mut state =
        ReplicatedState { groups: [("shop".parse().expect("a name"), group)].into(), ..ReplicatedState::default() };
    assert_eq!((due_runs(&state, Moment(999)).len(), due_runs(&state, Moment(1_000)).len()), (0, 1));
    let scheduled = state.groups.values_mut().find_map(|group| group.booking.as_mut()).expect("the run is scheduled");
    scheduled.missed = Some("too late".to_owned());
    assert!(due_runs(&state, Moment(1_000)).is_empty());
}

#[test]
fn changed_plan_permanently_blocks_scheduled_run() {
    let name: GroupName = "shop".parse().expect("a name");
    let (mut group, shown) = planned(UNFENCED, STEPS);
    let scheduled = scheduled_run(shown);
    assert_eq!(
        replan(&Default::default(), &name, &group, &scheduled, Moment(2_000)).map(|plan| plan.old.to_string()),
        Ok("a".to_owned())
    );
    let (edited, _) = planned(UNFENCED, &STEPS.replace("name: db", "name: web"));
    let refused = replan(&Default::default(), &name, &edited, &scheduled, Moment(2_000)).expect_err("another service");
    assert_eq!(
        refused,
        ScheduledRunBlocker::Permanent("the plan has changed since the run was scheduled: steps differ: 1".to_owned())
    );
    group.primary = "b".parse().expect("a name");
    let refused = replan(&Default::default(), &name, &group, &scheduled, Moment(2_000))
        .expect_err("the target is primary already");
    assert!(matches!(refused, ScheduledRunBlocker::Temporary(reason) if reason.starts_with("BTN-0133")));
}

#[test]
fn critical_alert_blocks_scheduled_role_transfer() {
    let (mut group, plan) = planned(UNFENCED, STEPS);
    let (_, stays) = planned(&group_file(), "steps:\n  - { on: database, service.start: { name: db } }\n");
    let mut scheduled = scheduled_run(plan.clone());
    let alert = |name: &str, severity: AlertSeverity| Alert {
        key: "k".to_owned(),
        grade: severity,
        group: Some(name.parse().expect("a name")),
        since: None,
        says: "service is down".to_owned(),
        command: None,
    };
    let critical = [alert("bank", AlertSeverity::Warning), alert("shop", AlertSeverity::Critical)];
    let blocker = unattended_transfer_blocker(&group, scheduled.drill.is_some(), &plan, &critical);
    assert_eq!(blocker.as_deref(), Some("a critical alert must be resolved first: service is down"));
    assert_eq!(
        unattended_transfer_blocker(&group, scheduled.drill.is_some(), &stays, &critical),
        None,
        "a run without a role transfer may fix the problem"
    );
    let harmless = [alert("shop", AlertSeverity::Warning), alert("bank", AlertSeverity::Critical)];
    group.automatic.paused = Some(ChangeAuthor {
        who: ChangeActor::Operator("eva".to_owned()),
        when: Moment(1),
        why: "new disk".to_owned(),
    });
    assert_eq!(
        unattended_transfer_blocker(&group, scheduled.drill.is_some(), &plan, &harmless),
        None,
        "an operator has approved this plan"
    );
    scheduled.drill = Some(DrillRun { back: None });
    let blocker = unattended_transfer_blocker(&group, scheduled.drill.is_some(), &plan, &harmless);
    assert_eq!(blocker.as_deref(), Some("automatic failover is paused by eva: new disk"));
}

#[test]
fn drill_is_blocked_if_failback_would_miss_maintenance_window() {
    let failover = "runbook: failover\nwindow: noon\nsteps:\n  - role.transfer: {}\n";
    let (group, stored) = stored(UNFENCED, failover);
    let failback_blocked = |runbook: &str, minutes: u64| {
        let back = DrillFailback { runbook: runbook.parse().expect("a name"), stay: TimeSpan::from_secs(minutes * 60) };
        super::failback_blocker(&group.name, &stored, &back, Moment(43_200_000))
    };
    assert_eq!(failback_blocked("failover", 30), None);
    let closed = "failback would be impossible: failover runs in window noon, which is closed at 1970-01-01 14:00 UTC";
    assert_eq!(failback_blocked("failover", 120).as_deref(), Some(closed));
    assert!(failback_blocked("return", 30).is_some_and(|reason| reason.starts_with("BTN-0109 ")));
}

#[test]
fn next_drill_is_scheduled_in_first_maintenance_window_after_interval() {
    let drills = "drills: { there: failover, back: failover, stay: 1h, every: 90d, window: noon }\n";
    let (definition, mut group) = stored(&format!("{UNFENCED}{drills}"), FAILOVER);
    let noon = |day: u64| Some(Moment(day * DAY + DAY / 2));
    let next = |group: &state::Group, day: u64| next_drill(group, &definition, Moment(day * DAY));
    // The group was defined on day 0, so its first drill is due on day 90.
    assert_eq!((next(&group, 3), next(&group, 200)), (noon(90), noon(200)));
    group.drill_put_off = Some(Moment(207 * DAY));
    assert_eq!(next(&group, 200), noon(207));
    let command =
        schedule_drill_command(&definition.name, definition.drills.as_ref().expect("drills are configured"), Moment(9));
    let LogCommand::BookDrill { there, back, .. } = command else { panic!("{command:?}") };
    assert_eq!((there.as_str(), back.runbook.as_str(), back.stay), ("failover", "failover", TimeSpan::from_secs(3600)));
}

/// Regression test: a missed run used to block all later drills until an operator cancelled it.
#[test]
fn missed_scheduled_run_stops_blocking_drills_after_one_week() {
    let (definition, mut group) = stored(&format!("{UNFENCED}{DRILLS}"), FAILOVER);
    let (_, plan) = planned(UNFENCED, STEPS);
    let missed = ScheduledRun { at: Moment(100 * DAY), missed: Some("db2 is lost".to_owned()), ..scheduled_run(plan) };
    assert!(
        !is_replaceable(&ScheduledRun { missed: None, ..missed.clone() }, Moment(200 * DAY)),
        "an operator scheduled it"
    );
    assert!(!is_replaceable(&missed, Moment(107 * DAY - 1)) && is_replaceable(&missed, Moment(107 * DAY)));
    group.booking = Some(missed);
    match drill_schedule_change(&definition.name, &group, Moment(107 * DAY)) {
        Some((_, LogCommand::BookDrill { at, .. })) => assert_eq!(at, Moment(107 * DAY + DAY / 2)),
        other => panic!("no drill is scheduled: {other:?}"),
    }
}

#[test]
fn scheduled_drill_becomes_outdated_after_config_or_role_change() {
    let is_outdated = |text: &str, actor: ChangeActor, change: &dyn Fn(&mut state::Group)| {
        let (definition, _) = stored(&format!("{UNFENCED}{DRILLS}"), FAILOVER);
        let (_, mut group) = stored(text, FAILOVER);
        let drill = DrillRun { back: definition.drills.as_ref().map(drill_failback) };
        let by = ChangeAuthor { who: actor, when: Moment(1), why: String::new() };
        let scheduled = ScheduledRun {
            number: 7,
            at: Moment(90 * DAY + DAY / 2),
            by,
            runbook: "failover".parse().expect("a name"),
            to: None,
            inputs: BTreeMap::new(),
            shown: None,
            drill: Some(drill),
            missed: None,
            site_move: None,
        };
        change(&mut group);
        super::is_outdated(&group, &scheduled)
    };
    let coordinator = || ChangeActor::Coordinator("c1".to_owned());
    let same = format!("{UNFENCED}{DRILLS}");
    assert!(!is_outdated(&same, coordinator(), &|_| ()));
    let others = [
        UNFENCED.to_owned(),
        same.replace("12:00", "11:00"),
        same.replace("every: 90d", "every: 91d"),
        same.replace("every: 90d", "stay: 2h, every: 90d"),
    ];
    for other in others {
        assert!(is_outdated(&other, coordinator(), &|_| ()), "{other}");
        assert!(!is_outdated(&other, ChangeActor::Operator("ana".to_owned()), &|_| ()), "an operator requested it");
    }
    assert!(is_outdated(&same, coordinator(), &|group| group.primary_since = Moment(30 * DAY)), "the role has moved");
}

#[test]
fn rehearsal_is_tried_once_per_window_until_one_passes() {
    let (mut definition, mut group) = stored(UNFENCED, FAILOVER);
    let schedule = serde_json::json!({ "every": "7d", "window": "noon", "runbook": "failover" });
    definition.rehearsal = Some(serde_json::from_value(schedule).expect("a schedule"));
    let noon = |day: u64| Moment(day * DAY + DAY / 2);
    let due_days = |group: &state::Group| {
        Vec::from_iter((10..19).filter(|day| rehearsals::due_rehearsal(group, &definition, noon(*day)).is_some()))
    };
    assert!(rehearsals::due_rehearsal(&group, &definition, Moment(10 * DAY)).is_none(), "the window is closed");
    assert_eq!(due_days(&group), Vec::from_iter(10..19));
    let (run, started): (baton_model::ids::RunId, _) = ("shop-1".parse().expect("a run"), Moment(noon(10).0 + 5_000));
    group.rehearsals =
        Some(state::RehearsalHistory { latest: run.clone(), latest_started: started, records: Vec::new() });
    assert_eq!(due_days(&group), Vec::from_iter(11..19), "it was preempted");
    let (runbook, member) = ("failover".parse().expect("a name"), "b".parse().expect("a name"));
    let passed = state::RehearsalRecord {
        run,
        runbook,
        member,
        ended: started,
        failure: None,
        last_passed: Some(started),
        result: Default::default(),
    };
    group.rehearsals.as_mut().expect("it was set").records.push(passed);
    assert_eq!(due_days(&group), [17, 18]);
}
