use baton_model::{assignment::Stop, fence::LeaderTerm};

use super::*;

const LASTS: Span = Span(5_000);
const WITHIN: Span = Span(2_000);
const NOW: Moment = Moment(1);

fn key() -> Key {
    ("g".parse().expect("a name"), "worker".parse().expect("a name"))
}

fn watched(exclusive: bool) -> Watched {
    Watched {
        component: key().1,
        probe: Err(Fault::new("BTN-0174", "no", "")),
        every: Span(1_000),
        timeout: Span(1_000),
        checks: 3,
        exclusive,
        stop: Some(Stop { action: "process.stop".into(), params: serde_json::Value::Null }),
    }
}

fn assignment(part: Part, index: u64) -> Assignment {
    Assignment {
        group: key().0,
        epoch: Epoch(3),
        index,
        member: None,
        part,
        lease: Some(Lease { lasts: LASTS, stop_within: WITHIN }),
        components: vec![watched(true)],
        forced: false,
    }
}

fn assigned(list: Vec<Assignment>) -> Arc<Assigned> {
    let index = list.iter().map(|assignment| assignment.index).max().unwrap_or(0);
    Arc::new(Assigned { generation: 1, index, list })
}

fn leader() -> Leader {
    Leader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() }
}

fn state(assignment: Assignment, now_ms: u64) -> HostState {
    HostState::new(assigned(vec![assignment]), leader(), now_ms, now_ms, NOW)
}

fn renewal(index: u64) -> Renewal {
    Renewal { group: key().0, epoch: Epoch(3), index, lasts: LASTS }
}

fn duty(state: &HostState, now_ms: u64) -> Duty {
    state.duties(now_ms)[0].2
}

fn why(state: &HostState, now_ms: u64) -> Option<Why> {
    match duty(state, now_ms) {
        Duty::Ask(_) => None,
        Duty::Stop(stopping) => Some(stopping.why),
    }
}

fn quiet(state: &HostState, now_ms: u64) -> bool {
    state.lease_reports(now_ms)[0].quiet
}

#[test]
fn who_may_serve() {
    let no_lease = |part| Assignment { lease: None, ..assignment(part, 1) };
    let cases = [
        (no_lease(Part::Primary), None),
        (no_lease(Part::Standby), Some(Why::Standby)),
        (no_lease(Part::Yielding), Some(Why::Yielding)),
        (no_lease(Part::Shared), None),
        (assignment(Part::Shared, 1), None),
        (assignment(Part::Standby, 1), Some(Why::Standby)),
        (assignment(Part::Primary, 1), Some(Why::LeaseOver)),
    ];
    for (assignment, expected) in cases {
        let harmless = Assignment { components: vec![watched(false)], ..assignment.clone() };
        assert_eq!(why(&state(assignment.clone(), 0), 60_000), expected, "{assignment:?}");
        assert_eq!(why(&state(harmless, 0), 60_000), None);
    }
}

#[test]
fn a_lease_is_renewed_by_the_leader_in_its_own_term_alone() {
    let mut state = state(assignment(Part::Primary, 10), 1_000);
    assert_eq!(why(&state, 1_999), None, "the first word is waited for");
    for (from, term) in [("c2", 2), ("c1", 1), ("c1", 3), ("c1", 0)] {
        assert_eq!(state.confirmed(from, term, 1_500, &[renewal(10)], 1_600), None);
    }
    assert_eq!(why(&state, 2_000), Some(Why::LeaseOver));
    assert_eq!(state.confirmed("c1", 2, 1_500, &[renewal(10)], 2_100), Some(None));
    assert_eq!(why(&state, 2_100), None);
    assert_eq!(state.lease_reports(2_100)[0].lease_left, Span(4_400));
    assert_eq!(why(&state, 6_500), Some(Why::LeaseOver));
}

#[test]
fn quiet_is_what_was_seen_after_the_word_came() {
    let mut state = state(assignment(Part::Standby, 10), 0);
    assert!(!quiet(&state, 0));
    // This look began under the assignment before, so it does not count for the present one.
    state.saw(&key(), Health::Stopped, "gone".into(), Some(9), 0, NOW);
    assert!(!quiet(&state, 0));
    state.saw(&key(), Health::Stopped, "gone".into(), Some(10), 0, NOW);
    assert!(quiet(&state, 0));
    state.saw(&key(), Health::Intruding, "runs".into(), None, 0, NOW);
    assert!(!quiet(&state, 0));
    state.saw(&key(), Health::Stopped, "gone".into(), Some(10), 0, NOW);
    state.assign(assigned(vec![assignment(Part::Standby, 10)]), 0, NOW);
    assert!(quiet(&state, 0), "the same word again");
    state.assign(assigned(vec![assignment(Part::Standby, 11)]), 0, NOW);
    assert!(!quiet(&state, 0));
    // A host without exclusive components is quiet. One that may serve never is.
    let nothing = Assignment { components: vec![watched(false)], ..assignment(Part::Yielding, 12) };
    state.assign(assigned(vec![nothing]), 0, NOW);
    assert!(quiet(&state, 0));
    let mut state = self::state(assignment(Part::Primary, 12), 0);
    state.saw(&key(), Health::Stopped, "gone".into(), Some(12), 60_000, NOW);
    assert!(!quiet(&state, 60_000), "a renewal may be on its way");
}

#[test]
fn an_order_of_a_leased_group_waits_for_a_leader_that_is_certain() {
    let mut state = state(assignment(Part::Standby, 10), 0);
    let may = |state: &HostState, told_ms, now_ms| state.may_begin(&key().0, Some(told_ms), now_ms).is_ok();
    assert!(!may(&state, 10, 20));
    assert!(state.may_begin(&"other".parse().expect("a name"), None, 20).is_ok(), "a group without a lease");
    state.confirmed("c1", 2, 10, &[], 20);
    assert!(may(&state, 15, 20));
    assert!(!state.tick(1_000) && !state.tick(1_100));
    assert!(state.tick(6_101), "it stood still for longer than a lease");
    state.confirmed("c1", 2, 6_102, &[], 6_110);
    assert!(!may(&state, 15, 6_110) && may(&state, 6_105, 6_110));
    state.accept_leader(Leader { coordinator: "c2".into(), ..leader() });
    assert!(!may(&state, 6_105, 6_110), "somebody else rules");
}

#[test]
fn the_watchdog_lives_while_serving_is_allowed_or_everything_is_stopped() {
    let mut state = state(assignment(Part::Primary, 10), 0);
    assert_eq!(state.watchdog_demand(500), WatchdogDemand::Alive(WITHIN));
    state.tick(1_500);
    assert_eq!(state.watchdog_demand(1_500), WatchdogDemand::Fencing, "the first word did not come");
    state.saw(&key(), Health::Stopped, "gone".into(), Some(10), 1_600, NOW);
    assert_eq!(state.watchdog_demand(1_600), WatchdogDemand::Off);
    state.confirmed("c1", 2, 1_700, &[renewal(10)], 1_700);
    assert_eq!(state.watchdog_demand(1_700), WatchdogDemand::Alive(WITHIN));
    // The component was seen stopped before it was allowed to run. That no longer counts.
    state.tick(7_000);
    assert_eq!(state.watchdog_demand(7_000), WatchdogDemand::Fencing);
    state.assign(assigned(vec![assignment(Part::Yielding, 11)]), 7_100, NOW);
    assert_eq!(state.watchdog_demand(7_100), WatchdogDemand::Fencing, "the role goes, and it is not stopped yet");
    state.saw(&key(), Health::Stopped, "gone".into(), Some(11), 7_200, NOW);
    assert_eq!(state.watchdog_demand(7_200), WatchdogDemand::Off);
    assert_eq!(
        self::state(assignment(Part::Standby, 1), 0).watchdog_demand(0),
        WatchdogDemand::Off,
        "a standby has nothing to lose"
    );
}

#[test]
fn the_watchdog_resets_no_host_on_which_a_leader_waits_for_a_slow_stop() {
    let other = Assignment {
        group: "other".parse().expect("a name"),
        lease: Some(Lease { lasts: LASTS, stop_within: Span(60_000) }),
        ..assignment(Part::Primary, 10)
    };
    let moves = |part, index| Assignment { part, index, ..other.clone() };
    let renewals = [renewal(10), Renewal { group: other.group.clone(), ..renewal(10) }];
    let list = assigned(vec![assignment(Part::Primary, 10), other.clone()]);
    let mut state = HostState::new(list, leader(), 0, 0, NOW);
    state.confirmed("c1", 2, 1_000, &renewals, 1_000);
    assert_eq!(state.watchdog_demand(1_000), WatchdogDemand::Alive(WITHIN));
    state.assign(assigned(vec![assignment(Part::Primary, 10), moves(Part::Yielding, 11)]), 2_000, NOW);
    state.confirmed("c1", 2, 4_000, &renewals, 4_000);
    assert_eq!(state.watchdog_demand(8_999), WatchdogDemand::Patient(WITHIN), "it may take a minute");
    assert_eq!(state.watchdog_demand(9_000), WatchdogDemand::Fencing, "nobody hears this host");
    state.assign(assigned(vec![assignment(Part::Primary, 10), moves(Part::Standby, 12)]), 5_000, NOW);
    assert_eq!(state.watchdog_demand(5_000), WatchdogDemand::Fencing, "another member may serve");

    // The agent exits while its leases are valid.
    let mut ends = HostState::new(assigned(vec![assignment(Part::Primary, 10), other.clone()]), leader(), 0, 0, NOW);
    ends.confirmed("c1", 2, 1_000, &renewals, 1_000);
    ends.retire(2_000);
    assert_eq!(
        (ends.watchdog_demand(5_999), ends.watchdog_demand(6_000)),
        (WatchdogDemand::Patient(WITHIN), WatchdogDemand::Fencing)
    );
}

#[test]
fn what_is_seen_is_told_once_for_each_change_and_all_of_it_after_a_word() {
    let mut state = state(assignment(Part::Standby, 10), 0);
    let (first, version) = state.seen_since(0);
    assert_eq!((first.len(), first[0].health), (1, Health::Unknown));
    state.saw(&key(), Health::Stopped, "gone".into(), Some(10), 0, Moment(5));
    let (seen, version) = state.seen_since(version);
    assert_eq!((seen[0].health, seen[0].since), (Health::Stopped, Moment(5)));
    state.saw(&key(), Health::Stopped, "gone".into(), Some(10), 0, Moment(9));
    assert_eq!(state.seen_since(version), (Vec::new(), version), "the same again");
    assert_eq!((state.seen_since(0).0[0].since, state.seen_since(0).0[0].at), (Moment(5), Moment(9)));
    state.assign(assigned(vec![assignment(Part::Standby, 11)]), 0, NOW);
    assert_eq!(state.seen_since(version).0.len(), 1);
    state.assign(assigned(Vec::new()), 0, NOW);
    assert_eq!(state.seen_since(0).0, Vec::new(), "a group that is not ours any more");
}

fn stopping(state: &HostState, now_ms: u64) -> Stopping {
    match duty(state, now_ms) {
        Duty::Stop(stopping) => stopping,
        Duty::Ask(_) => panic!("it may run"),
    }
}

#[test]
fn what_does_not_stop_in_time_is_ended_by_force_where_nobody_waits_for_it() {
    // Whether force is due for a component that has had to stop since `since_ms`.
    let out = |state: &HostState, since_ms: u64, now_ms: u64| {
        state.is_out_of_time(&key().0, &stopping(state, now_ms), since_ms, now_ms)
    };
    for part in [Part::Standby, Part::Primary] {
        let state = state(assignment(part, 10), 0);
        assert!(!out(&state, 10_000, 11_999) && out(&state, 10_000, 12_000), "{part:?}");
    }
    let no_lease = state(Assignment { lease: None, ..assignment(Part::Standby, 10) }, 0);
    assert!(!out(&no_lease, 0, 3_600_000), "no time was given");

    // The leader hears from this host, and waits.
    let mut yielding = state(assignment(Part::Yielding, 10), 0);
    yielding.confirmed("c1", 2, 10_000, &[], 10_000);
    assert!(!out(&yielding, 10_000, 14_999) && out(&yielding, 10_000, 15_000), "it is cut off for a whole lease");
    yielding.confirmed("c1", 2, 14_000, &[], 15_000);
    assert!(!out(&yielding, 10_000, 15_000));

    // A forced run does not wait beyond stop_within, although the leader hears the host.
    let mut forced = state(Assignment { forced: true, ..assignment(Part::Yielding, 10) }, 0);
    forced.confirmed("c1", 2, 10_000, &[], 10_000);
    assert!(!out(&forced, 10_000, 11_999) && out(&forced, 10_000, 12_000));

    // The lease is valid, and the agent is told to stop.
    let mut ends = state(assignment(Part::Primary, 10), 0);
    ends.confirmed("c1", 2, 10_000, &[renewal(10)], 10_000);
    ends.retire(10_000);
    assert!(!out(&ends, 10_000, 14_999) && out(&ends, 10_000, 15_000), "the lease is over");
    ends.confirmed("c1", 2, 69_000, &[renewal(10)], 69_000);
    assert!(!out(&ends, 10_000, 69_999) && out(&ends, 10_000, 70_000), "the agent does not wait for ever");
}

#[test]
fn a_change_of_leader_takes_no_time_from_what_is_stopping() {
    let mut yielding = state(assignment(Part::Yielding, 10), 0);
    yielding.confirmed("c1", 2, 13_000, &[], 13_000);
    // The next leader has sent its assignment, and has not answered a heartbeat yet.
    yielding.accept_leader(Leader { term: LeaderTerm { generation: 1, term: 3 }, coordinator: "c2".into() });
    yielding.assign(assigned(vec![assignment(Part::Yielding, 11)]), 14_000, NOW);
    let out = |now_ms| yielding.is_out_of_time(&key().0, &stopping(&yielding, now_ms), 10_000, now_ms);
    assert!(!out(17_999) && out(18_000));
}

#[test]
fn an_agent_that_is_told_to_end_waits_as_long_as_its_slowest_group_may_take_to_stop() {
    let of =
        |stop_within| Assignment { lease: Some(Lease { lasts: LASTS, stop_within }), ..assignment(Part::Primary, 1) };
    assert_eq!(state(of(WITHIN), 0).farewell(), Span::from_secs(60));
    assert_eq!(state(of(Span::from_secs(300)), 0).farewell(), Span::from_secs(300));
}

#[test]
fn a_host_that_could_not_stop_something_says_so_under_its_lease_once_it_has_looked() {
    let unable = |state: &HostState| {
        let lease_report = state.lease_reports(0).remove(0);
        if lease_report.untried { "untried".to_owned() } else { lease_report.unable.unwrap_or_default() }
    };
    let mut state = state(assignment(Part::Primary, 10), 0);
    assert_eq!(unable(&state), "untried");
    assert_eq!(state.lease_reports(0)[0].unable, None, "nobody knows anything against it");
    state.tried_out(&key(), Some("BTN-0403".to_owned()));
    assert_eq!(unable(&state), "worker: BTN-0403");
    state.tried_out(&key(), None);
    assert_eq!(unable(&state), "");
    state.assign(assigned(vec![assignment(Part::Yielding, 11)]), 0, NOW);
    assert_eq!(unable(&state), "", "it is the same component");
    let other = Watched { stop: None, ..watched(true) };
    state.assign(assigned(vec![Assignment { components: vec![other], ..assignment(Part::Primary, 12) }]), 0, NOW);
    assert_eq!(unable(&state), "untried");
    state.backed(Backing { lack: Some("no watchdog".to_owned()) });
    assert_eq!(state.lease_reports(0)[0].unable.as_deref(), Some("no watchdog"));
    let promised = [
        Assignment { lease: None, ..assignment(Part::Primary, 13) },
        Assignment { components: vec![watched(false)], ..assignment(Part::Primary, 13) },
    ];
    for nothing in promised {
        state.assign(assigned(vec![nothing]), 0, NOW);
        assert_eq!(unable(&state), "", "nothing is promised");
    }
}

#[test]
fn a_component_may_be_started_where_the_guard_leaves_it_alone_and_coordinators_have_said_so_since_the_boot() {
    let permission = |state: &HostState, now_ms| state.permissions(now_ms)[0].1;
    let no_lease = |part| state(Assignment { lease: None, ..assignment(part, 10) }, 0);
    let denied = Permission::Denied(Why::Standby);
    for (part, before, after) in [
        (Part::Primary, Permission::Awaited, Permission::Granted),
        (Part::Shared, Permission::Awaited, Permission::Granted),
        (Part::Standby, denied, denied),
    ] {
        // The role may have moved while this host was off.
        let mut state = no_lease(part);
        assert_eq!(permission(&state, 60_000), before, "{part:?}");
        state.heard([key().0]);
        assert_eq!(permission(&state, 60_000), after, "{part:?}");
    }

    let mut leased = state(assignment(Part::Primary, 10), 0);
    leased.heard([key().0]);
    assert_eq!(permission(&leased, 500), Permission::Awaited, "its first word is not there");
    assert_eq!(permission(&leased, 1_000), Permission::Denied(Why::LeaseOver));
    leased.confirmed("c1", 2, 2_000, &[renewal(10)], 2_000);
    assert_eq!(permission(&leased, 6_999), Permission::Granted);
    assert_eq!(permission(&leased, 7_000), Permission::Denied(Why::LeaseOver));
    assert_eq!(leased.permission(&key(), 7_000), Some(Permission::Denied(Why::LeaseOver)));
    leased.assign(assigned(Vec::new()), 7_000, NOW);
    assert_eq!(leased.permission(&key(), 7_000), None, "nobody says anything of it");
}

#[test]
fn what_starts_at_boot_is_told_of_its_own_group() {
    let mut state = state(assignment(Part::Standby, 10), 0);
    let other = ("other".parse().expect("a name"), key().1);
    let found = [(key(), "worker starts".to_owned()), (other, "another starts".to_owned())];
    state.found_to_start_at_boot(found.into());
    assert_eq!(state.lease_reports(0)[0].starts_at_boot.as_deref(), Some("worker starts"));
}

#[test]
fn a_host_that_was_never_measured_stays_a_standby_and_nothing_follows_from_its_silence() {
    let of = |part, lease| {
        let mut state = state(Assignment { lease, ..assignment(part, 7) }, 0);
        state.found_unmeasured("nobody has measured it".to_owned());
        state
    };
    let lease = assignment(Part::Standby, 7).lease;
    let code = |state: &HostState, group: Option<&GroupName>| state.may_take_over(group).err().map(|fault| fault.code);
    let (standby, group) = (of(Part::Standby, lease), key().0);
    assert_eq!(code(&standby, Some(&group)).as_deref(), Some("BTN-0566"));
    assert_eq!(code(&standby, None).as_deref(), Some("BTN-0566"));
    let refused = standby.may_begin(&group, Some(0), 0).expect_err("refused");
    // A running agent does not know what was measured beside it.
    assert!(refused.code == "BTN-0566" && refused.remedy.contains("then restart its agent"), "{refused}");
    assert_eq!(standby.lease_reports(0)[0].unable.as_deref(), Some("nobody has measured it"));
    assert_eq!(code(&standby, Some(&"other".parse().expect("a name"))), None);
    // A primary must be able to hand over its role.
    assert_eq!(code(&of(Part::Primary, lease), Some(&group)), None);
    assert_eq!(code(&of(Part::Standby, None), Some(&group)), None, "nobody relies on it");
}
