//! Tests which steps follow a failure, and when.

use baton_model::outcome::Fault;

use super::{Server::*, *};

fn leader_of(setup: Setup, servers: &[Server]) -> ModelLeader {
    ModelLeader::new(observe(&setup.snapshot(), servers))
}

pub(super) fn describe((at, step): &(u64, NextStep)) -> String {
    match step {
        NextStep::Start(RunRequest { candidate: Candidate::Repair(repair), .. }) => {
            format!("{at}: {} {}", repair.name, repair.member)
        }
        NextStep::Start(run) => format!("{at}: failover to {}", run.plan.new.as_ref().unwrap()),
        NextStep::Record(record) => format!("{at}: {}", record.describe("failover")),
        NextStep::EndWait(command) => format!("{at}: {command:?}"),
    }
}

pub(super) fn first_recovery(leader: &mut ModelLeader) -> String {
    leader.run(60, is_recovery).map_or_else(|| "none".to_owned(), describe)
}

#[test]
fn first_recovery_depends_on_loss_and_automation() {
    let with = |automation| Setup { automation, ..USUAL };
    for (setup, servers, expected) in [
        (USUAL, [UP, UP, UP], "none"),
        (USUAL, [Down, UP, UP], "100: failover to b"),
        (USUAL, [HostLost, UP, UP], "2000: failover to b"),
        (USUAL, [HostLost, Impaired, UP], "2000: failover to c"),
        (USUAL, [HostLost, Impaired, Impaired], "2000: failover to b"),
        (USUAL, [HostLost, Running(20), UP], "2000: failover to c"),
        (USUAL, [HostLost, UP, HostLost], "none"),
        (USUAL, [Down, Down, Down], "3000: start a"),
        (with(Automation::InCooldown), [Down, UP, UP], "3000: start a"),
        (with(Automation::InCooldown), [HostLost, UP, UP], "2000: failover to b"),
        (with(Automation::Disarmed), [Down, UP, UP], "3000: start a"),
        (with(Automation::Paused), [Down, UP, UP], "none"),
        (with(Automation::Observe), [Down, UP, UP], "none"),
    ] {
        assert_eq!(first_recovery(&mut leader_of(setup, &servers)), expected, "{setup:?} {servers:?}");
    }
}

#[test]
fn new_leader_waits_for_grace_unless_host_is_lost() {
    for (primary, expected) in [(Down, "10100: failover to b"), (HostLost, "2000: failover to b")] {
        let mut leader = leader_of(USUAL, &[primary, UP, UP]);
        leader.health = assess(&leader.snapshot, GroupHealth::watched_since(LOSS_TIME));
        leader.hangs = |request| matches!(request, EvidenceRequest::RepairPlan { .. });
        assert_eq!(first_recovery(&mut leader), expected);
    }
}

#[test]
fn hung_dry_run_of_failover_does_not_hold_up_restart() {
    let mut leader = leader_of(USUAL, &[Down, UP, UP]);
    leader.hangs = |request| matches!(request, EvidenceRequest::FailoverPlan { .. });
    assert_eq!(first_recovery(&mut leader), "3000: start a");
}

#[test]
fn refusal_and_end_of_failure_are_recorded_once() {
    let base = USUAL.snapshot();
    let mut leader = ModelLeader::new(observe(&base, &[HostLost, UP, UP]));
    leader.can_log_in = true;
    assert_eq!(first_recovery(&mut leader), "none");
    assert!(leader.health.refused_runs()[0].reason.starts_with("b can still log in"));

    let now = leader.snapshot.clock;
    leader.snapshot = observe(&base, &[UP, UP, UP]);
    leader.advance_to(now);
    leader.run(120, |_| false);

    let [refusal, end] = &Vec::from_iter(leader.steps.iter().map(describe))[..] else { panic!("{:?}", leader.steps) };
    let reason = "should have failed over and could not: b can still log in to the primary, so check baton-agent on a";
    assert!(refusal.contains(reason) && end.ends_with("the failure has ended"), "{refusal}\n{end}");
    assert!(leader.health.is_quiet() && leader.health.refused_runs().is_empty());
}

#[test]
fn observe_mode_records_each_due_run_and_its_blocker() {
    let records = |servers: &[Server]| {
        let mut leader = leader_of(Setup { automation: Automation::Observe, ..USUAL }, servers);
        leader.run(60, |_| false);
        assert_eq!(leader.health.refused_runs(), []);
        Vec::from_iter(leader.steps.iter().map(describe))
    };

    let [failover, restart] = &records(&[Down, UP, UP])[..] else { panic!("two records") };
    assert!(
        failover.starts_with("100: would have started failover: probe writes on a") && !failover.contains("blocked")
    );
    assert_eq!(restart, "3000: would have started repair start of a: it has failed; no primary is up");
    assert!(records(&[Down, Down, Down])[0].contains("; but it was blocked: b is not ready"));
}

#[test]
fn target_that_shares_the_failure_is_passed_over() {
    let mut snapshot = observe(&USUAL.snapshot(), &[Down, UP, UP]);
    let mut probe = snapshot.probes_of(&name("a"))[0].clone();
    (probe.evidence.is_failing, probe.evidence.history.passed_as_standby) = (true, true);
    snapshot.reports.iter_mut().for_each(|report| drop(report.observations.insert(name("b"), vec![probe.clone()])));

    let mut leader = ModelLeader::new(snapshot);
    assert_eq!(first_recovery(&mut leader), "100: failover to c");
    let Some((_, NextStep::Start(run))) = leader.steps.last() else { panic!("a start") };
    assert_eq!(run.passed_over, ["the probe of writes fails on b too."]);
}

#[test]
fn timer_counts_only_once_a_poll_has_confirmed_its_condition() {
    let mut leader = leader_of(USUAL, &[Down, UP, UP]);
    leader.snapshot.clock = LOSS_TIME.plus(TimeSpan::from_secs(30));
    let decision = decide(&leader.snapshot, &leader.health, &leader.evidence);
    assert!(decision.step.is_none() && decision.requests.is_empty(), "{decision:?}");
}

#[test]
fn assessment_from_before_a_run_starts_nothing() {
    let mut leader = leader_of(USUAL, &[Down, UP, UP]);
    leader.advance_to(LOSS_TIME.plus(TimeSpan::from_secs(30)));
    let requests = |leader: &ModelLeader| decide(&leader.snapshot, &leader.health, &leader.evidence).requests.len();
    assert_eq!(requests(&leader), 2, "a failover and a restart");

    let group = Arc::make_mut(&mut leader.snapshot.state).groups.values_mut().next().unwrap();
    group.last_run += 1;
    group.epoch.0 += 1;
    assert_eq!(requests(&leader), 0);
}

#[test]
fn refused_start_backs_off_unless_its_plan_was_outdated() {
    for (code, retry) in [(btn::PLAN_OUTDATED, 300), (btn::INVALID_PLAN, 10_100)] {
        let mut leader = leader_of(USUAL, &[Down, UP, UP]);
        leader.hangs = |request| matches!(request, EvidenceRequest::RepairPlan { .. });
        let before = assess(&leader.snapshot, leader.health.clone());
        let (_, start) = leader.run(60, is_recovery).unwrap().clone();

        leader.health = assess(&leader.snapshot, before);
        let refused = ProposalOutcome::Refused(Fault::new(code, "refused.", ""));
        leader.health.record_outcome(&leader.snapshot, start, refused, leader.snapshot.clock);
        assert_eq!(first_recovery(&mut leader), format!("{retry}: failover to b"));
    }
}

#[test]
fn lost_standby_is_detached_after_its_delay() {
    let mut leader = leader_of(USUAL, &[UP, UP, HostLost]);
    assert_eq!(leader.run(60, |_| true).map(describe).as_deref(), Some("500: detach c"));
    assert_eq!(Vec::from_iter(leader.health.needed.iter().flatten().map(|own| own.name.as_str())), ["detach"]);
}

#[test]
fn host_check_older_than_last_heartbeat_is_ignored() {
    let mut leader = leader_of(USUAL, &[HostLost, UP, UP]);
    let request = EvidenceRequest::HostCheck { host: name("a"), unreachable_after: TimeSpan::from_secs(2) };
    let response = leader.respond(&request);
    leader.evidence.insert(request.clone(), response);
    assert!(decide(&leader.snapshot, &leader.health, &leader.evidence).failure.is_some());

    let heartbeat = leader.snapshot.clock.plus(TimeSpan(100));
    leader.snapshot.agents.values_mut().next().unwrap().last_heartbeat = Some(heartbeat);
    leader.snapshot.clock = heartbeat.plus(TimeSpan(1_500));
    let decision = decide(&leader.snapshot, &leader.health, &leader.evidence);
    assert!(decision.failure.is_none() && !decision.needs(&request), "{decision:?}");
}

#[test]
fn retry_of_a_refused_failover_does_not_advance_the_poll() {
    let mut leader = leader_of(USUAL, &[HostLost, UP, HostLost]);
    assert_eq!(first_recovery(&mut leader), "none");
    let decision = decide(&leader.snapshot, &leader.health, &leader.evidence);
    assert!(decision.wake.is_some() && decision.poll_at.is_none(), "{decision:?}");
}

#[test]
fn slow_check_of_one_repair_survives_the_retry_of_another() {
    let request = |repair: &str| EvidenceRequest::RepairPlan {
        repair: baton_engine::state::RepairTarget { name: name(repair), member: name("b") },
        revision: 1,
        last_run: 0,
    };
    assert!(Decision { requests: vec![request("detach")], ..Decision::default() }.needs(&request("rejoin")));
    assert!(!Decision::default().needs(&request("rejoin")));
}

#[test]
fn rejoin_is_promised_only_if_its_condition_may_hold() {
    let may_rejoin = |condition: Option<&str>, member: &str| {
        let mut snapshot = observe(&USUAL.snapshot(), &[UP, UP, HostLost]);
        let Some(baton_model::group::AutomaticFailoverSetting::Policy(policy)) =
            &mut Arc::make_mut(&mut snapshot.definition).automatic
        else {
            panic!("the product has a policy")
        };
        let repair = baton_engine::state::RepairTarget { name: name("rejoin"), member: name(member) };
        if let Some(condition) = condition {
            policy.repairs.get_mut(&repair.name).unwrap().when = condition.to_owned();
        }
        repairs::may_hold_on_return(&snapshot, &repair)
    };

    assert!(may_rejoin(None, "c") && may_rejoin(Some("member.detached && !member.failed"), "c"));
    let only_b = Some("member.detached && member.responding && member.name == 'b'");
    assert!(may_rejoin(only_b, "b") && !may_rejoin(only_b, "c"));
}

#[test]
fn repair_starts_after_mode_changes_from_observe_to_on() {
    let mut leader = leader_of(Setup { automation: Automation::Observe, ..USUAL }, &[UP, UP, HostLost]);
    assert!(leader.run(60, |_| true).map(describe).unwrap().contains("would have started repair detach of c"));

    let now = leader.snapshot.clock;
    leader.snapshot = observe(&USUAL.snapshot(), &[UP, UP, HostLost]);
    Arc::make_mut(&mut leader.snapshot.state).groups.values_mut().for_each(|group| group.revision += 1);
    leader.advance_to(now);
    assert_eq!(leader.run(60, |_| true).map(describe).as_deref(), Some("500: detach c"));
}

#[test]
fn needed_repairs_stay_current_during_a_pause() {
    let leader = leader_of(Setup { automation: Automation::Paused, ..USUAL }, &[UP, UP, UP]);
    assert_eq!(leader.health.needed, Some(BTreeSet::new()));
}
