use baton_model::{assignment::StopAction, fence::LeaderTerm};

use super::*;

mod availability;

const LEASE_DURATION: TimeSpan = TimeSpan(5_000);
const STOP_TIMEOUT: TimeSpan = TimeSpan(2_000);
const NOW: Moment = Moment(1);

fn key() -> ComponentKey {
    ("g".parse().expect("a name"), "worker".parse().expect("a name"))
}

fn watched(exclusive: bool) -> AssignedComponent {
    AssignedComponent {
        component: key().1,
        probe: Err(Fault::new("BTN-0174", "no", "")),
        every: TimeSpan(1_000),
        timeout: TimeSpan(1_000),
        checks: 3,
        exclusive,
        stop: Some(StopAction { action: "process.stop".into(), params: serde_json::Value::Null }),
    }
}

fn assignment(part: HostRole, index: u64) -> RoleAssignment {
    RoleAssignment {
        lease: Some(Lease { lasts: LEASE_DURATION, stop_within: STOP_TIMEOUT }),
        components: vec![watched(true)],
        ..crate::lease::tests::assignment(part, 3, index)
    }
}

fn assigned(list: Vec<RoleAssignment>) -> Arc<StoredRoleAssignments> {
    let index = list.iter().map(|assignment| assignment.index).max().unwrap_or(0);
    Arc::new(StoredRoleAssignments { generation: 1, index, list })
}

fn leader() -> AcceptedLeader {
    AcceptedLeader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() }
}

fn state(assignment: RoleAssignment, now_ms: u64) -> HostState {
    HostState::new(assigned(vec![assignment]), leader(), now_ms, now_ms, NOW)
}

fn renewal(index: u64) -> LeaseRenewalMessage {
    LeaseRenewalMessage { group: key().0, epoch: Epoch(3), index, lasts: LEASE_DURATION }
}

fn supervisor_action(state: &HostState, now_ms: u64) -> ComponentSupervisorAction {
    state.supervisor_actions(now_ms)[0].2
}

fn stop_reason(state: &HostState, now_ms: u64) -> Option<ComponentStopReason> {
    match supervisor_action(state, now_ms) {
        ComponentSupervisorAction::Probe(_) => None,
        ComponentSupervisorAction::Stop(stopping) => Some(stopping.reason),
    }
}

fn is_quiet(state: &HostState, now_ms: u64) -> bool {
    state.lease_reports(now_ms)[0].quiet
}

#[test]
fn reason_to_stop_component_depends_on_host_role_and_lease() {
    let no_lease = |part| RoleAssignment { lease: None, ..assignment(part, 1) };
    let cases = [
        (no_lease(HostRole::Primary), None),
        (no_lease(HostRole::Standby), Some(ComponentStopReason::Standby)),
        (no_lease(HostRole::Yielding), Some(ComponentStopReason::Yielding)),
        (no_lease(HostRole::Shared), None),
        (assignment(HostRole::Shared, 1), None),
        (assignment(HostRole::Standby, 1), Some(ComponentStopReason::Standby)),
        (assignment(HostRole::Primary, 1), Some(ComponentStopReason::LeaseExpired)),
    ];
    for (assignment, expected) in cases {
        let harmless = RoleAssignment { components: vec![watched(false)], ..assignment.clone() };
        assert_eq!(stop_reason(&state(assignment.clone(), 0), 60_000), expected, "{assignment:?}");
        assert_eq!(stop_reason(&state(harmless, 0), 60_000), None);
    }
}

#[test]
fn lease_is_renewed_only_by_current_leader_and_term() {
    let mut state = state(assignment(HostRole::Primary, 10), 1_000);
    assert_eq!(stop_reason(&state, 1_999), None, "still waiting for the first renewal");
    for (from, term) in [("c2", 2), ("c1", 1), ("c1", 3), ("c1", 0)] {
        assert_eq!(state.on_heartbeat_reply(from, term, 1_500, &[renewal(10)], 1_600), None);
    }
    assert_eq!(stop_reason(&state, 2_000), Some(ComponentStopReason::LeaseExpired));
    assert_eq!(state.on_heartbeat_reply("c1", 2, 1_500, &[renewal(10)], 2_100), Some(None));
    assert_eq!(stop_reason(&state, 2_100), None);
    assert_eq!(state.lease_reports(2_100)[0].lease_left, TimeSpan(4_400));
    assert_eq!(stop_reason(&state, 6_500), Some(ComponentStopReason::LeaseExpired));
}

#[test]
fn component_seen_stopped_under_older_assignment_does_not_count_as_fenced() {
    let mut state = state(assignment(HostRole::Standby, 10), 0);
    assert!(!is_quiet(&state, 0));
    // This probe started under the previous role assignment, so it does not count for the current one.
    state.record_observation(&key(), ComponentHealth::Stopped, "gone".into(), Some(9), 0, NOW);
    assert!(!is_quiet(&state, 0));
    state.record_observation(&key(), ComponentHealth::Stopped, "gone".into(), Some(10), 0, NOW);
    assert!(is_quiet(&state, 0));
    state.record_observation(&key(), ComponentHealth::Intruding, "runs".into(), None, 0, NOW);
    assert!(!is_quiet(&state, 0));
    state.record_observation(&key(), ComponentHealth::Stopped, "gone".into(), Some(10), 0, NOW);
    state.assign(assigned(vec![assignment(HostRole::Standby, 10)]), 0, NOW);
    assert!(is_quiet(&state, 0), "duplicate assignment");
    state.assign(assigned(vec![assignment(HostRole::Standby, 11)]), 0, NOW);
    assert!(!is_quiet(&state, 0));
    // The `quiet` flag tells the Raft leader that a host has stopped serving. A non-primary host always sets it if it
    // has no primary-only components. A primary never sets it.
    let nothing = RoleAssignment { components: vec![watched(false)], ..assignment(HostRole::Yielding, 12) };
    state.assign(assigned(vec![nothing]), 0, NOW);
    assert!(is_quiet(&state, 0));
    let mut state = self::state(assignment(HostRole::Primary, 12), 0);
    state.record_observation(&key(), ComponentHealth::Stopped, "gone".into(), Some(12), 60_000, NOW);
    assert!(!is_quiet(&state, 60_000), "a renewal may be in flight");
}

#[test]
fn task_needs_recent_leader_contact_if_its_group_uses_a_lease() {
    let mut state = state(assignment(HostRole::Standby, 10), 0);
    let may_start =
        |state: &HostState, received_ms, now_ms| state.may_begin(&key().0, Some(received_ms), now_ms).is_ok();
    assert!(!may_start(&state, 10, 20));
    assert!(state.may_begin(&"other".parse().expect("a name"), None, 20).is_ok(), "a group without a lease");
    state.on_heartbeat_reply("c1", 2, 10, &[], 20);
    assert!(may_start(&state, 15, 20));
    assert!(!state.tick(1_000) && !state.tick(1_100));
    assert!(state.tick(6_101), "paused for longer than a lease");
    state.on_heartbeat_reply("c1", 2, 6_102, &[], 6_110);
    assert!(!may_start(&state, 15, 6_110) && may_start(&state, 6_105, 6_110));
    state.accept_leader(AcceptedLeader { coordinator: "c2".into(), ..leader() });
    assert!(!may_start(&state, 6_105, 6_110), "the leader has changed");
}

#[test]
fn watchdog_is_not_fed_after_lease_expiry_until_components_stop() {
    let mut state = state(assignment(HostRole::Primary, 10), 0);
    assert_eq!(state.watchdog_demand(500), DesiredWatchdogState::Alive(STOP_TIMEOUT));
    state.tick(1_500);
    assert_eq!(state.watchdog_demand(1_500), DesiredWatchdogState::Fencing, "the first renewal did not arrive");
    state.record_observation(&key(), ComponentHealth::Stopped, "gone".into(), Some(10), 1_600, NOW);
    assert_eq!(state.watchdog_demand(1_600), DesiredWatchdogState::Off);
    state.on_heartbeat_reply("c1", 2, 1_700, &[renewal(10)], 1_700);
    assert_eq!(state.watchdog_demand(1_700), DesiredWatchdogState::Alive(STOP_TIMEOUT));
    // The component was last observed stopped before the lease was renewed. It may have started since, so that
    // observation no longer counts.
    state.tick(7_000);
    assert_eq!(state.watchdog_demand(7_000), DesiredWatchdogState::Fencing);
    state.assign(assigned(vec![assignment(HostRole::Yielding, 11)]), 7_100, NOW);
    assert_eq!(state.watchdog_demand(7_100), DesiredWatchdogState::Fencing, "demoting, but not stopped yet");
    state.record_observation(&key(), ComponentHealth::Stopped, "gone".into(), Some(11), 7_200, NOW);
    assert_eq!(state.watchdog_demand(7_200), DesiredWatchdogState::Off);
    assert_eq!(
        self::state(assignment(HostRole::Standby, 1), 0).watchdog_demand(0),
        DesiredWatchdogState::Off,
        "a standby needs no watchdog"
    );
}

#[test]
fn watchdog_is_fed_during_slow_stop_while_leader_is_reachable() {
    let other = RoleAssignment {
        group: "other".parse().expect("a name"),
        lease: Some(Lease { lasts: LEASE_DURATION, stop_within: TimeSpan(60_000) }),
        ..assignment(HostRole::Primary, 10)
    };
    let moves = |part, index| RoleAssignment { part, index, ..other.clone() };
    let renewals = [renewal(10), LeaseRenewalMessage { group: other.group.clone(), ..renewal(10) }];
    let list = assigned(vec![assignment(HostRole::Primary, 10), other.clone()]);
    let mut state = HostState::new(list, leader(), 0, 0, NOW);
    state.on_heartbeat_reply("c1", 2, 1_000, &renewals, 1_000);
    assert_eq!(state.watchdog_demand(1_000), DesiredWatchdogState::Alive(STOP_TIMEOUT));
    state.assign(assigned(vec![assignment(HostRole::Primary, 10), moves(HostRole::Yielding, 11)]), 2_000, NOW);
    state.on_heartbeat_reply("c1", 2, 4_000, &renewals, 4_000);
    assert_eq!(state.watchdog_demand(8_999), DesiredWatchdogState::Stopping(STOP_TIMEOUT), "it may take a minute");
    assert_eq!(state.watchdog_demand(9_000), DesiredWatchdogState::Fencing, "contact with the leader is lost");
    state.assign(assigned(vec![assignment(HostRole::Primary, 10), moves(HostRole::Standby, 12)]), 5_000, NOW);
    assert_eq!(state.watchdog_demand(5_000), DesiredWatchdogState::Fencing, "another member may serve");

    // The agent exits while its leases are valid.
    let mut exiting =
        HostState::new(assigned(vec![assignment(HostRole::Primary, 10), other.clone()]), leader(), 0, 0, NOW);
    exiting.on_heartbeat_reply("c1", 2, 1_000, &renewals, 1_000);
    exiting.begin_shutdown(2_000);
    assert_eq!(
        (exiting.watchdog_demand(5_999), exiting.watchdog_demand(6_000)),
        (DesiredWatchdogState::Stopping(STOP_TIMEOUT), DesiredWatchdogState::Fencing)
    );
}

#[test]
fn component_state_is_reported_after_change_or_new_role_assignment() {
    let mut state = state(assignment(HostRole::Standby, 10), 0);
    let (first, version) = state.changes_since(0);
    assert_eq!((first.len(), first[0].health), (1, ComponentHealth::Unknown));
    state.record_observation(&key(), ComponentHealth::Stopped, "gone".into(), Some(10), 0, Moment(5));
    let (seen, version) = state.changes_since(version);
    assert_eq!((seen[0].health, seen[0].since), (ComponentHealth::Stopped, Moment(5)));
    state.record_observation(&key(), ComponentHealth::Stopped, "gone".into(), Some(10), 0, Moment(9));
    assert_eq!(state.changes_since(version), (Vec::new(), version), "unchanged observation");
    assert_eq!((state.changes_since(0).0[0].since, state.changes_since(0).0[0].at), (Moment(5), Moment(9)));
    state.assign(assigned(vec![assignment(HostRole::Standby, 11)]), 0, NOW);
    assert_eq!(state.changes_since(version).0.len(), 1);
    state.assign(assigned(Vec::new()), 0, NOW);
    assert_eq!(state.changes_since(0).0, Vec::new(), "the group is no longer assigned");
}

fn stopping(state: &HostState, now_ms: u64) -> RequiredComponentStop {
    match supervisor_action(state, now_ms) {
        ComponentSupervisorAction::Stop(stopping) => stopping,
        ComponentSupervisorAction::Probe(_) => panic!("it may run"),
    }
}

#[test]
fn component_is_killed_after_stop_timeout_unless_leader_awaits_graceful_stop() {
    // Whether to kill a component that has been required to stop since `since_ms`.
    let should_kill = |state: &HostState, since_ms: u64, now_ms: u64| {
        state.should_kill(&key().0, &stopping(state, now_ms), since_ms, now_ms)
    };
    for part in [HostRole::Standby, HostRole::Primary] {
        let state = state(assignment(part, 10), 0);
        assert!(!should_kill(&state, 10_000, 11_999) && should_kill(&state, 10_000, 12_000), "{part:?}");
    }
    let no_lease = state(RoleAssignment { lease: None, ..assignment(HostRole::Standby, 10) }, 0);
    assert!(!should_kill(&no_lease, 0, 3_600_000), "no stop timeout without a lease");

    // The host is handing over the primary role. The Raft leader is in contact with it, and waits for it to report that
    // the component has stopped.
    let mut yielding = state(assignment(HostRole::Yielding, 10), 0);
    yielding.on_heartbeat_reply("c1", 2, 10_000, &[], 10_000);
    assert!(
        !should_kill(&yielding, 10_000, 14_999) && should_kill(&yielding, 10_000, 15_000),
        "it is cut off for a whole lease"
    );
    yielding.on_heartbeat_reply("c1", 2, 14_000, &[], 15_000);
    assert!(!should_kill(&yielding, 10_000, 15_000));

    // If the operator forced the run, the component is killed after `stop_within`, even while the Raft leader is in
    // contact.
    let mut forced = state(RoleAssignment { forced: true, ..assignment(HostRole::Yielding, 10) }, 0);
    forced.on_heartbeat_reply("c1", 2, 10_000, &[], 10_000);
    assert!(!should_kill(&forced, 10_000, 11_999) && should_kill(&forced, 10_000, 12_000));

    // The agent shuts down while its lease is valid.
    let mut exiting = state(assignment(HostRole::Primary, 10), 0);
    exiting.on_heartbeat_reply("c1", 2, 10_000, &[renewal(10)], 10_000);
    exiting.begin_shutdown(10_000);
    assert!(!should_kill(&exiting, 10_000, 14_999) && should_kill(&exiting, 10_000, 15_000), "the lease has expired");
    exiting.on_heartbeat_reply("c1", 2, 69_000, &[renewal(10)], 69_000);
    assert!(
        !should_kill(&exiting, 10_000, 69_999) && should_kill(&exiting, 10_000, 70_000),
        "the agent does not wait for ever"
    );
}

#[test]
fn leader_change_does_not_shorten_stop_timeout() {
    let mut yielding = state(assignment(HostRole::Yielding, 10), 0);
    yielding.on_heartbeat_reply("c1", 2, 13_000, &[], 13_000);
    // The new leader has sent its role assignment, but has not responded to a heartbeat yet.
    yielding.accept_leader(AcceptedLeader { term: LeaderTerm { generation: 1, term: 3 }, coordinator: "c2".into() });
    yielding.assign(assigned(vec![assignment(HostRole::Yielding, 11)]), 14_000, NOW);
    let should_kill = |now_ms| yielding.should_kill(&key().0, &stopping(&yielding, now_ms), 10_000, now_ms);
    assert!(!should_kill(17_999) && should_kill(18_000));
}

#[test]
fn agent_shutdown_waits_for_longest_group_stop_timeout() {
    let of = |stop_within| RoleAssignment {
        lease: Some(Lease { lasts: LEASE_DURATION, stop_within }),
        ..assignment(HostRole::Primary, 1)
    };
    assert_eq!(state(of(STOP_TIMEOUT), 0).shutdown_grace_period(), TimeSpan::from_secs(60));
    assert_eq!(state(of(TimeSpan::from_secs(300)), 0).shutdown_grace_period(), TimeSpan::from_secs(300));
}

#[test]
fn lease_report_shows_whether_agent_can_stop_component() {
    let unable = |state: &HostState| {
        let lease_report = state.lease_reports(0).remove(0);
        if lease_report.untried { "untried".to_owned() } else { lease_report.unable.unwrap_or_default() }
    };
    let mut state = state(assignment(HostRole::Primary, 10), 0);
    assert_eq!(unable(&state), "untried");
    assert_eq!(state.lease_reports(0)[0].unable, None, "no problem is known yet");
    state.record_stop_preflight(&key(), Some("BTN-0403".to_owned()));
    assert_eq!(unable(&state), "worker: BTN-0403");
    state.record_stop_preflight(&key(), None);
    assert_eq!(unable(&state), "");
    state.assign(assigned(vec![assignment(HostRole::Yielding, 11)]), 0, NOW);
    assert_eq!(unable(&state), "", "it is the same component");
    let other = AssignedComponent { stop: None, ..watched(true) };
    state.assign(
        assigned(vec![RoleAssignment { components: vec![other], ..assignment(HostRole::Primary, 12) }]),
        0,
        NOW,
    );
    assert_eq!(unable(&state), "untried");
    state
        .set_watchdog_status(WatchdogStatus { unavailable_reason: Some("no watchdog".to_owned()), is_nowayout: false });
    assert_eq!(state.lease_reports(0)[0].unable.as_deref(), Some("no watchdog"));
    let unfenced = [
        RoleAssignment { lease: None, ..assignment(HostRole::Primary, 13) },
        RoleAssignment { components: vec![watched(false)], ..assignment(HostRole::Primary, 13) },
    ];
    for nothing in unfenced {
        state.assign(assigned(vec![nothing]), 0, NOW);
        assert_eq!(unable(&state), "", "no fencing is required");
    }
}

#[test]
fn component_start_requires_role_assignment_confirmed_since_boot() {
    let permission = |state: &HostState, now_ms| state.permissions(now_ms)[0].1;
    let no_lease = |part| state(RoleAssignment { lease: None, ..assignment(part, 10) }, 0);
    let denied = ComponentStartPermission::Denied(ComponentStopReason::Standby);
    for (part, before, after) in [
        (HostRole::Primary, ComponentStartPermission::Unconfirmed, ComponentStartPermission::Granted),
        (HostRole::Shared, ComponentStartPermission::Unconfirmed, ComponentStartPermission::Granted),
        (HostRole::Standby, denied, denied),
    ] {
        // Even without a lease, a start needs a coordinator's confirmation, because the primary role may have moved
        // while this host was off.
        let mut state = no_lease(part);
        assert_eq!(permission(&state, 60_000), before, "{part:?}");
        state.mark_confirmed([key().0]);
        assert_eq!(permission(&state, 60_000), after, "{part:?}");
    }

    let mut leased = state(assignment(HostRole::Primary, 10), 0);
    leased.mark_confirmed([key().0]);
    assert_eq!(permission(&leased, 500), ComponentStartPermission::Unconfirmed, "no renewal has arrived yet");
    assert_eq!(permission(&leased, 1_000), ComponentStartPermission::Denied(ComponentStopReason::LeaseExpired));
    leased.on_heartbeat_reply("c1", 2, 2_000, &[renewal(10)], 2_000);
    assert_eq!(permission(&leased, 6_999), ComponentStartPermission::Granted);
    assert_eq!(permission(&leased, 7_000), ComponentStartPermission::Denied(ComponentStopReason::LeaseExpired));
    assert_eq!(
        leased.permission(&key(), 7_000),
        Some(ComponentStartPermission::Denied(ComponentStopReason::LeaseExpired))
    );
    leased.assign(assigned(Vec::new()), 7_000, NOW);
    assert_eq!(leased.permission(&key(), 7_000), None, "the group is no longer assigned");
}

#[test]
fn components_enabled_at_boot_are_reported_per_group() {
    let mut state = state(assignment(HostRole::Standby, 10), 0);
    let other = ("other".parse().expect("a name"), key().1);
    let found = [(key(), "worker starts".to_owned()), (other, "another starts".to_owned())];
    state.set_enabled_at_boot(found.into());
    assert_eq!(state.lease_reports(0)[0].starts_at_boot.as_deref(), Some("worker starts"));
}

#[test]
fn full_disk_is_reported_until_it_has_room() {
    let mut state = state(assignment(HostRole::Primary, 10), 0);
    for problem in [Some("the disk is full".to_owned()), None] {
        state.set_disk_problem(problem.clone());
        assert_eq!(state.lease_reports(0)[0].starts_at_boot, problem);
    }
}

#[test]
fn host_that_has_not_run_self_test_cannot_become_leased_primary() {
    let of = |part, lease| {
        let mut state = state(RoleAssignment { lease, ..assignment(part, 7) }, 0);
        state.set_unmeasured("nobody has measured it".to_owned());
        state
    };
    let lease = assignment(HostRole::Standby, 7).lease;
    let code = |state: &HostState, group: Option<&GroupName>| state.may_take_over(group).err().map(|fault| fault.code);
    let (standby, group) = (of(HostRole::Standby, lease), key().0);
    assert_eq!(code(&standby, Some(&group)).as_deref(), Some("BTN-0566"));
    assert_eq!(code(&standby, None).as_deref(), Some("BTN-0566"));
    let refused = standby.may_begin(&group, Some(0), 0).expect_err("refused");
    // The remedy must mention a restart, because a running agent does not reload the self-test result.
    assert!(refused.code == "BTN-0566" && refused.remedy.contains("then restart the agent"), "{refused}");
    assert_eq!(standby.lease_reports(0)[0].unable.as_deref(), Some("nobody has measured it"));
    assert_eq!(code(&standby, Some(&"other".parse().expect("a name"))), None);
    // A host that is already primary passes the check, because it must still be able to hand over its role.
    assert_eq!(code(&of(HostRole::Primary, lease), Some(&group)), None);
    assert_eq!(code(&of(HostRole::Standby, None), Some(&group)), None, "the group has no lease");
}

fn failsafe_assignment(part: HostRole, standbys: &[&str]) -> RoleAssignment {
    let failsafe_standbys = standbys.iter().map(|host| host.parse().expect("a name")).collect();
    RoleAssignment { failsafe_standbys, ..assignment(part, 1) }
}

/// A primary in failsafe mode whose lease runs from 10 s to 15 s.
fn failsafe_primary(standbys: &[&str]) -> HostState {
    let mut state = state(failsafe_assignment(HostRole::Primary, standbys), 10_000);
    state.on_heartbeat_reply("c1", 2, 10_000, &[renewal(1)], 10_000);
    state
}

#[test]
fn failsafe_heartbeat_extends_lease_from_its_start() {
    let mut state = failsafe_primary(&["h2"]);
    assert!(state.due_heartbeats(11_999).is_empty());
    let heartbeat = state.due_heartbeats(12_000).remove(0);
    assert!(state.confirm_heartbeat(&heartbeat, 12_500));
    assert!(state.due_heartbeats(12_999).is_empty());
    assert_eq!(state.due_heartbeats(13_000).len(), 1);
    assert_eq!(stop_reason(&state, 16_999), None);
    assert_eq!(stop_reason(&state, 17_000), Some(ComponentStopReason::LeaseExpired));
    assert!(state.may_begin(&key().0, Some(16_000), 16_000).is_err(), "tasks still need a leader");
}

#[test]
fn primary_without_failsafe_standbys_writes_no_heartbeat() {
    assert!(failsafe_primary(&[]).due_heartbeats(14_000).is_empty());
}

#[test]
fn failsafe_heartbeat_does_not_revive_expired_lease() {
    let mut state = failsafe_primary(&["h2"]);
    let heartbeat = state.due_heartbeats(14_000).remove(0);
    assert!(!state.confirm_heartbeat(&heartbeat, 15_000));
    assert!(state.due_heartbeats(15_000).is_empty());
}

#[test]
fn failsafe_heartbeat_is_void_after_demotion_or_new_standby() {
    for next in
        [failsafe_assignment(HostRole::Yielding, &["h2"]), failsafe_assignment(HostRole::Primary, &["h2", "h3"])]
    {
        let mut state = failsafe_primary(&["h2"]);
        let heartbeat = state.due_heartbeats(12_000).remove(0);
        state.assign(assigned(vec![next]), 12_100, NOW);
        assert!(!state.confirm_heartbeat(&heartbeat, 12_200));
    }
}

#[test]
fn failsafe_heartbeat_from_before_machine_pause_is_void() {
    let mut state = failsafe_primary(&["h2"]);
    let heartbeat = state.due_heartbeats(12_000).remove(0);
    state.on_machine_pause(12_100);
    assert!(!state.confirm_heartbeat(&heartbeat, 12_200));
}

#[test]
fn restarted_agent_obtains_lease_from_failsafe_heartbeat() {
    let mut state = state(failsafe_assignment(HostRole::Primary, &["h2"]), 10_000);
    let heartbeat = state.due_heartbeats(10_000).remove(0);
    assert!(state.confirm_heartbeat(&heartbeat, 10_200));
    assert_eq!(state.permission(&key(), 14_000), Some(ComponentStartPermission::Granted));
}
