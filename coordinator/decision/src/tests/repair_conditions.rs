//! Tests when a repair's condition holds, and when the repair starts.

use baton_engine::state::RepairHistory;
use baton_model::replication::{ReplicationRole, ReplicationState, StandbyProblem};

use super::{
    Server::*,
    leader::{describe, first_recovery},
    *,
};

fn needs_detach(snapshot: &GroupSnapshot) -> bool {
    repairs::evaluate(snapshot).unwrap().iter().any(|repair| repair.name.as_str() == "detach")
}

fn needed_repairs(snapshot: &GroupSnapshot) -> Vec<String> {
    repairs::evaluate(snapshot).unwrap().iter().map(|repair| format!("{} {}", repair.name, repair.member)).collect()
}

#[test]
fn standby_without_agent_stays_synchronous_while_it_confirms_commits() {
    for (is_confirming, expected) in [(true, ""), (false, "detach b")] {
        let mut snapshot = observe(&Setup { servers: 2, ..USUAL }.snapshot(), &[UP, HostLost]);
        let sender = json!({ "name": "b", "state": "streaming", "sync": "quorum", "is_confirming": is_confirming });
        let data = &mut sample_mut(&mut snapshot, "a").data;
        (data["role"], data["system"], data["timeline"]) = (json!("primary"), json!("1"), json!(1));
        data["standbys"] = json!([sender]);

        assert_eq!(needed_repairs(&snapshot).join(", "), expected, "confirming: {is_confirming}");
    }
}

#[test]
fn lost_standby_is_detached_although_a_catalog_lock_fails_the_probes() {
    for is_catalog_locked in [true, false] {
        let mut snapshot = observe(&Setup { servers: 2, ..USUAL }.snapshot(), &[Down, HostLost]);
        let primary = status_mut(&mut snapshot, "a");
        primary.status.role = ReplicationRole::Primary;
        primary.blocked_commits = Some("b is lost".to_owned());
        let data = &mut sample_mut(&mut snapshot, "a").data;
        (data["role"], data["system"], data["timeline"]) = (json!("primary"), json!("1"), json!(1));
        data["is_catalog_locked"] = json!(is_catalog_locked);

        assert_eq!(needs_detach(&snapshot), is_catalog_locked);
    }
}

/// The group file may name the wrong primary, and a start would promote it beside the real one.
#[test]
fn primary_that_was_only_seen_as_standby_is_not_started() {
    for was_primary in [true, false] {
        let mut snapshot = observe(&Setup { servers: 2, ..USUAL }.snapshot(), &[Down, UP]);
        status_mut(&mut snapshot, "a").status.role = ReplicationRole::Standby;
        if !was_primary {
            let as_standby = sample_mut(&mut snapshot, "b").clone();
            *sample_mut(&mut snapshot, "a") = as_standby;
        }

        assert_eq!(needed_repairs(&snapshot).iter().any(|repair| repair == "start a"), was_primary);
    }
}

#[test]
fn standby_whose_agent_has_just_connected_stays_attached() {
    for (connected_for, seen, expected) in [(1, None, false), (100, None, true), (100, Some(LOSS_TIME), false)] {
        let mut snapshot = observe(&USUAL.snapshot(), &[UP, UP, UP]);
        let standby = status_mut(&mut snapshot, "c");
        standby.problem = Some(StandbyProblem::NoAnswer);
        standby.status.role = ReplicationRole::Unknown;
        standby.seen = seen;
        let agent = snapshot.agents.get_mut(&name::<HostName>("c")).unwrap();
        agent.connected_for = Some(TimeSpan::from_secs(connected_for));

        assert_eq!(needs_detach(&snapshot), expected, "connected for {connected_for} s, seen at {seen:?}");
    }
}

#[test]
fn disconnected_standby_is_detached_only_if_primary_responded_since() {
    let interrupted = Moment(LOSS_TIME.0 - 500);
    for (responded, expected) in [(Moment(LOSS_TIME.0 - 1_000), false), (LOSS_TIME, true)] {
        let mut snapshot = observe(&USUAL.snapshot(), &[UP, UP, UP]);
        status_mut(&mut snapshot, "a").seen = Some(responded);
        status_mut(&mut snapshot, "c").status.state = ReplicationState::Disconnected;
        sample_mut(&mut snapshot, "c").progress.interrupted_since = Some(interrupted);

        assert_eq!(needs_detach(&snapshot), expected, "the primary responded at {responded:?}");
    }
}

#[test]
fn failed_repair_is_retried_sooner_while_commits_are_blocked() {
    for (blocked_commits, expected) in [(None, "300000: detach c"), (Some("c is lost"), "10000: detach c")] {
        let mut snapshot = observe(&USUAL.snapshot(), &[UP, UP, HostLost]);
        status_mut(&mut snapshot, "a").blocked_commits = blocked_commits.map(str::to_owned);
        let history = RepairHistory { failures: 4, failed_at: LOSS_TIME, ..RepairHistory::default() };
        group_mut(&mut snapshot).repairs.insert(name("detach"), [(name("c"), history)].into());

        assert_eq!(ModelLeader::new(snapshot).run(600, |_| true).map(describe).as_deref(), Some(expected));
    }
}

/// The primary's own agent has stopped it, as after its lease has expired.
fn stopped_by_agent(automation: Automation) -> ModelLeader {
    let mut snapshot = observe(&Setup { automation, ..USUAL }.snapshot(), &[Down, UP, UP]);
    let epoch = snapshot.group().epoch;
    let lease = json!({ "group": "orders", "epoch": epoch, "index": 1, "lease_left": TimeSpan(0), "quiet": true });
    for agent in snapshot.agents.values_mut() {
        agent.lease = serde_json::from_value(lease.clone()).unwrap();
        agent.probes.iter_mut().for_each(|probe| probe.evidence.history.stopped_by_agent = Some(LOSS_TIME));
    }
    ModelLeader::new(snapshot)
}

#[test]
fn primary_stopped_by_its_agent_restarts_in_every_mode() {
    for automation in [Automation::On, Automation::Observe, Automation::Paused, Automation::Disarmed] {
        assert_eq!(first_recovery(&mut stopped_by_agent(automation)), "0: auto-start a", "{automation:?}");
    }
}

#[test]
fn failover_waits_for_restart_of_primary_stopped_by_its_agent() {
    let mut leader = stopped_by_agent(Automation::On);
    leader.hangs = |request| matches!(request, EvidenceRequest::RepairPlan { .. });
    assert_eq!(first_recovery(&mut leader), "10100: failover to b");
}
