//! Tests the rules that keep a healthy primary running.

use baton_model::{
    assignment::{LeaseSuspension, StandbyFence, StopAction},
    group::ComponentProbe,
    replication::CommitQuorum,
};

use super::*;

fn fenced_by_standbys(part: HostRole) -> RoleAssignment {
    let mut assignment = RoleAssignment { lease: None, ..assignment(part, 1) };
    let quorum = CommitQuorum { required_acks: 1, standbys: ["b".to_owned()].into() };
    assignment.supervision.standby_fence = Some(StandbyFence { unreachable_after: TimeSpan(2_000), quorum });
    assignment
}

fn with_suspension(suspension: LeaseSuspension) -> RoleAssignment {
    let mut assignment = assignment(HostRole::Primary, 1);
    assignment.supervision.suspension = suspension;
    assignment
}

fn observe(state: &mut HostState, health: ComponentHealth) {
    state.record_observation(&key(), health, String::new(), (health == ComponentHealth::Stopped).then_some(1), 0, NOW);
}

#[test]
fn primary_without_confirmation_stops_only_for_blocked_commit() {
    let mut state = state(fenced_by_standbys(HostRole::Primary), 0);
    state.begin_shutdown(0);
    assert_eq!((state.is_role_confirmed(&key().0, 60_000), stop_reason(&state, 60_000)), (Some(false), None));

    let check = state.due_commit_check(&key().0, 60_000).unwrap();
    state.record_commit_check(&check, true, 60_010);
    assert_eq!(state.is_role_confirmed(&key().0, 61_000), Some(true));

    // The host is paused for most of the first minute.
    let check = state.due_commit_check(&key().0, 61_000).unwrap();
    for now_ms in (120_000..133_000).step_by(1_000) {
        assert_eq!(stop_reason(&state, now_ms), None);
        state.record_commit_check(&check, false, now_ms);
    }
    assert_eq!(stop_reason(&state, 133_000), Some(ComponentStopReason::Unconfirmed));

    state.confirm_role(&key().0, 133_000);
    assert_eq!(stop_reason(&state, 133_000), None);
}

/// Checks the gate as often as the agent does, and returns the last decision.
fn check_gate_during(state: &mut HostState, from_ms: u64, until_ms: u64) -> GateDecision {
    let decisions = Vec::from_iter((from_ms..=until_ms).step_by(50).map(|now_ms| state.check_gate(&key().0, now_ms)));
    *decisions.last().unwrap()
}

#[test]
fn only_majority_or_flushed_commit_keeps_gate_open() {
    let mut state = state(fenced_by_standbys(HostRole::Primary), 0);
    ["c1", "c2"].into_iter().for_each(|name| state.record_epoch_answer(&key().0, name, 3, 0));
    state.record_epoch_answer(&key().0, "c1", 3, 1_400);
    state.confirm_role(&key().0, 1_400);
    assert_eq!(check_gate_during(&mut state, 0, 1_450), GateDecision::Open);
    assert_eq!(state.check_gate(&key().0, 1_500), GateDecision::Close);
    assert_eq!(state.is_role_confirmed(&key().0, 1_500), Some(false));

    let check = state.due_commit_check(&key().0, 1_500).unwrap();
    state.record_commit_check(&check, true, 1_510);
    assert_eq!(check_gate_during(&mut state, 1_550, 2_950), GateDecision::Open);
    assert_eq!(state.check_gate(&key().0, 3_000), GateDecision::Close);

    ["c2", "c3"].into_iter().for_each(|name| state.record_epoch_answer(&key().0, name, 3, 3_000));
    assert_eq!(state.check_gate(&key().0, 3_050), GateDecision::Open);
}

#[test]
fn paused_agent_seeks_confirmation_before_it_closes_gate() {
    let mut state = state(fenced_by_standbys(HostRole::Primary), 0);
    state.record_epoch_answer(&key().0, "c1", 1, 0);
    assert_eq!(state.check_gate(&key().0, 0), GateDecision::Open);

    assert_eq!(check_gate_during(&mut state, 60_000, 60_450), GateDecision::Undecided);
    assert_eq!(state.check_gate(&key().0, 60_500), GateDecision::Close);
    assert_eq!(state.check_gate(&key().0, 90_000), GateDecision::Close, "a pause reopens nothing");
}

#[test]
fn asynchronous_primary_never_closes_gate() {
    let mut assignment = fenced_by_standbys(HostRole::Primary);
    assignment.supervision.standby_fence.as_mut().unwrap().quorum = CommitQuorum::default();
    assert_eq!(check_gate_during(&mut state(assignment, 0), 0, 5_000), GateDecision::Open);
}

#[test]
fn write_past_closed_gate_stops_primary_until_confirmed() {
    let mut state = state(fenced_by_standbys(HostRole::Primary), 0);
    assert_eq!(check_gate_during(&mut state, 0, 1_500), GateDecision::Close);
    assert_eq!(stop_reason(&state, 1_500), None);

    state.record_gate_bypass(&key().0, 1_600);
    assert_eq!(stop_reason(&state, 1_600), Some(ComponentStopReason::GateBypassed));

    state.record_epoch_answer(&key().0, "c1", 1, 1_700);
    assert_eq!(stop_reason(&state, 1_700), None);
}

#[test]
fn component_that_exits_after_abandoned_stop_counts_as_stopped_by_agent() {
    use ComponentHealth::{Failed, Healthy, Intruding, Stopped, Unknown};

    // Whether the stop was sent, the observations with their times in seconds, and the expected result.
    let cases = [
        (true, vec![(0, Intruding), (2, Healthy), (30, Failed)], true),
        (true, vec![(2, Healthy), (30, Unknown), (31, Failed)], true),
        (true, vec![(2, Unknown), (4, Healthy), (5, Failed)], true),
        (true, vec![(2, Failed), (4, Healthy), (5, Failed)], false),
        (true, vec![(2, Stopped), (4, Healthy), (5, Failed)], false),
        (true, vec![(2, Healthy), (3_600, Failed)], false),
        (false, vec![(2, Healthy), (30, Failed)], false),
    ];
    for (is_sent, observations, expected) in cases {
        let mut state = state(assignment(HostRole::Primary, 1), 0);
        let ComponentSupervisorAction::Stop(stopping) = state.supervisor_actions(60_000)[0].2 else { panic!() };
        state.record_agent_stop(&key(), &stopping, NOW);
        if is_sent {
            state.record_stop_sent(&key());
        }

        for &(seconds, health) in &observations {
            state.record_observation(&key(), health, String::new(), None, 0, Moment(NOW.0 + seconds * 1_000));
        }
        assert_eq!(state.evidence(&key()).history.stopped_by_agent.is_some(), expected, "{observations:?}");
    }
}

#[test]
fn crash_after_restart_is_not_blamed_on_earlier_stop() {
    let mut state = state(assignment(HostRole::Primary, 1), 0);
    state.record_kept_down(&key(), state.assigned().list[0].epoch, NOW);
    state.record_stop_sent(&key());
    observe(&mut state, ComponentHealth::Unknown);

    state.record_task(&key().0, &StopAction { action: "service.start".to_owned(), params: serde_json::json!({}) });
    observe(&mut state, ComponentHealth::Healthy);
    observe(&mut state, ComponentHealth::Failed);
    assert_eq!(state.evidence(&key()).history.stopped_by_agent, None);
}

#[test]
fn unconfirmed_primary_with_failed_server_gives_up_virtual_ip() {
    let mut assignment = fenced_by_standbys(HostRole::Primary);
    let probe = ComponentProbe::parse(serde_json::json!({ "virtual_ip": { "address": "10.0.0.10/24" } })).unwrap();
    assignment
        .components
        .insert(0, AssignedComponent { component: "ip".parse().unwrap(), probe: Ok(probe), ..watched(true) });
    assignment.supervision.server_probes = [key().1].into();
    let mut state = state(assignment, 0);
    assert_eq!(stop_reason(&state, 15_000), None);

    observe(&mut state, ComponentHealth::Failed);
    assert_eq!(stop_reason(&state, 15_000), Some(ComponentStopReason::Unconfirmed));
    assert_eq!(state.supervisor_actions(15_000)[1].2, ComponentSupervisorAction::Probe(1));
}

#[test]
fn only_suspension_before_shutdown_leaves_components_running() {
    for is_late in [false, true] {
        let mut state = state(with_suspension(LeaseSuspension::Available), 0);
        state.request_suspension(0);
        assert!(state.awaits_suspension() && state.lease_reports(0)[0].wants_suspension);

        if is_late {
            state.begin_shutdown(0);
        }
        state.assign(assigned(vec![with_suspension(LeaseSuspension::Granted)]), 0, NOW);
        if !is_late {
            state.begin_shutdown(0);
        }

        assert_eq!(stop_reason(&state, 60_000), is_late.then_some(ComponentStopReason::AgentShutdown));
        assert_eq!(state.watchdog_demand(60_000) == DesiredWatchdogState::Off, !is_late);
    }
}

#[test]
fn host_with_nowayout_watchdog_requests_no_suspension() {
    let mut state = state(with_suspension(LeaseSuspension::Available), 0);
    state.set_watchdog_status(WatchdogStatus { unavailable_reason: None, is_nowayout: true });
    state.request_suspension(0);
    assert!(!state.awaits_suspension());
}

#[test]
fn new_definition_is_doubted_across_restart_until_host_confirms_it() {
    let mut standby = assignment(HostRole::Standby, 1);
    standby.supervision.was_never_primary = true;
    let mut first = HostState::default();
    first.assign(assigned(vec![standby.clone()]), 0, NOW);
    let doubts = |state: &HostState| {
        let history = state.evidence(&key()).history;
        (history.never_passed, history.predates_definition)
    };

    let mut restarted = state(standby.clone(), 0);
    restarted.restore_history(&first.stored_history());
    assert_eq!(doubts(&restarted), (true, true));
    observe(&mut restarted, ComponentHealth::Stopped);
    restarted.record_passed(&key(), &watched(true), false);
    assert_eq!(doubts(&restarted), (false, false));

    first.assign(assigned(vec![RoleAssignment { epoch: Epoch(4), ..standby }]), 0, NOW);
    assert_eq!(doubts(&first), (true, false), "after a move, fencing comes first");
}

#[test]
fn only_shared_probe_of_idle_standby_counts_as_passed_there() {
    // The role, whether the component is primary-only, whether a task is running, and the expected result.
    for case @ (part, exclusive, is_task_running, expected) in [
        (HostRole::Standby, false, false, true),
        (HostRole::Standby, false, true, false),
        (HostRole::Standby, true, false, false),
        (HostRole::Primary, false, false, false),
    ] {
        let mut state = state(RoleAssignment { components: vec![watched(exclusive)], ..assignment(part, 1) }, 0);
        state.record_passed(&key(), &watched(exclusive), is_task_running);
        assert_eq!(state.evidence(&key()).history.passed_as_standby, expected, "{case:?}");
    }
}

#[test]
fn pass_as_standby_is_forgotten_after_task_that_stops_something() {
    for (action, expected) in [("service.start", true), ("service.stop", false)] {
        let standby = RoleAssignment { components: vec![watched(false)], ..assignment(HostRole::Standby, 1) };
        let mut state = state(standby, 0);
        state.record_passed(&key(), &watched(false), false);

        state.record_task(&key().0, &StopAction { action: action.to_owned(), params: serde_json::json!({}) });
        assert_eq!(state.evidence(&key()).history.passed_as_standby, expected, "{action}");
    }
}

#[test]
fn host_is_quiet_only_if_seen_stopped_after_promotion() {
    let mut state = state(fenced_by_standbys(HostRole::Yielding), 0);
    state.set_promoting([key().0].into());
    observe(&mut state, ComponentHealth::Stopped);
    assert!(!is_quiet(&state, 0));

    state.set_promoting(BTreeSet::new());
    assert!(!is_quiet(&state, 0));
    observe(&mut state, ComponentHealth::Stopped);
    assert!(is_quiet(&state, 0));
}
