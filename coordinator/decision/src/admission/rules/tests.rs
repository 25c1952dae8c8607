use serde_json::{Value, json};

use super::*;
use crate::fixtures::{group_file, planned};

const PLANNED: &str = "steps:\n  - role.transfer: {}\n";
const FORCED: &str = "kind: forced\nsteps:\n  - role.transfer: {}\n";
const VERIFIED: &str = "kind: forced
steps:
  - role.transfer: {}
  - { on: new.database, pg.promote: { server: 15/main, proof: {} } }
";
const SCHEDULED: RunTrigger = RunTrigger::Scheduled { must_complete: true };

fn evidence(primary_role: &str, target_role: &str, problem: Value) -> RunAdmissionEvidence<'static> {
    let replication = json!({
        "a": { "sample": "replication", "host": "db1", "role": primary_role },
        "b": { "sample": "replication", "host": "db2", "role": target_role, "problem": problem, "reason": "why" },
    });
    RunAdmissionEvidence {
        replication: serde_json::from_value(replication).expect("members"),
        ..RunAdmissionEvidence::default()
    }
}

fn outcome(decision: &RunAdmissionDecision) -> &str {
    match (decision.blockers.first(), decision.data_at_risk.is_empty()) {
        (Some(blocker), _) => &blocker.code,
        (None, false) => "acceptance",
        (None, true) => "starts",
    }
}

#[test]
fn run_trigger_and_kind_determine_whether_unready_standby_blocks_start() {
    use RunTrigger::{Automatic, Operator};
    for (steps, trigger, primary, target, problem, expected) in [
        (PLANNED, Operator, "primary", "standby", Value::Null, "starts"),
        (PLANNED, Operator, "primary", "standby", json!("paused"), "BTN-0262"),
        (PLANNED, Operator, "primary", "standby", json!("disconnected"), "BTN-0262"),
        (PLANNED, Operator, "primary", "unknown", json!("not_sampled"), "starts"),
        (PLANNED, SCHEDULED, "primary", "unknown", json!("no_answer"), "BTN-0262"),
        (FORCED, Operator, "unknown", "standby", Value::Null, "acceptance"),
        (FORCED, Operator, "unknown", "standby", json!("stale"), "acceptance"),
        (FORCED, Operator, "unknown", "down", json!("down"), "BTN-0262"),
        (FORCED, Operator, "unknown", "standalone", json!("writable"), "BTN-0262"),
        (VERIFIED, Automatic, "primary", "standby", json!("disconnected"), "starts"),
        (FORCED, Automatic, "down", "standby", json!("stale"), "BTN-0262"),
        (VERIFIED, Automatic, "down", "standby", json!("stale"), "starts"),
        (VERIFIED, Automatic, "unknown", "standby", json!("stale"), "BTN-0262"),
        (VERIFIED, Operator, "down", "standby", json!("paused"), "BTN-0262"),
    ] {
        let (_, mut plan) = planned(&group_file(), steps);
        let evidence = evidence(primary, target, problem.clone());
        assert_eq!(outcome(&decide(&plan, trigger, &evidence)), expected, "{steps} {trigger:?} {primary} {problem}");
        plan.overrides.insert(STANDBY_GUARD.to_owned(), "checked by hand".to_owned());
        let overridden = if steps == VERIFIED { "starts" } else { "acceptance" };
        assert_eq!(outcome(&decide(&plan, Operator, &evidence)), overridden, "{steps} {primary} {problem}");
    }
}

#[test]
fn switchover_is_refused_if_target_does_not_catch_up() {
    let (_, plan) = planned(&group_file(), PLANNED);
    let evidence = RunAdmissionEvidence {
        missed_catch_up: Some(Duration::from_secs(10)),
        ..evidence("primary", "standby", Value::Null)
    };
    let blocker = decide(&plan, RunTrigger::Operator, &evidence).first_blocker().expect("refused");
    assert!(blocker.message.contains("within 10s") && blocker.remedy.contains("--override standby="), "{blocker}");
}

#[test]
fn automatic_failover_is_refused_while_target_host_is_unreachable() {
    let (_, plan) = planned(&group_file(), FORCED);
    let evidence =
        RunAdmissionEvidence { unreachable_target_host: "db2".parse().ok(), ..RunAdmissionEvidence::default() };
    assert_eq!(outcome(&decide(&plan, RunTrigger::Automatic, &evidence)), "BTN-0262");
    assert_eq!(outcome(&decide(&plan, RunTrigger::Operator, &evidence)), "acceptance");
}

#[test]
fn plan_announces_wait_for_lease_of_unreachable_primary() {
    let (_, plan) = planned(&group_file(), FORCED);
    let holders = (vec!["db1".parse().unwrap()], TimeSpan::from_secs(20));
    let evidence = RunAdmissionEvidence { unreachable_lease_holders: Some(holders), ..RunAdmissionEvidence::default() };
    let warnings = decide(&plan, RunTrigger::Operator, &evidence).warnings;
    let expected = "cannot reach db1, so the role transfer waits for the lease to expire, which takes up to 20s";
    assert_eq!(warnings.last().map(String::as_str), Some(expected));
}

#[test]
fn failover_warns_when_replication_status_is_unknown() {
    let (_, plan) = planned(&group_file(), FORCED);
    let decision = decide(&plan, RunTrigger::Operator, &RunAdmissionEvidence::default());
    assert_eq!((outcome(&decision), decision.warnings.len()), ("acceptance", 1));
}

#[test]
fn overwriting_the_last_data_copy_without_backup_requires_consent() {
    let at_risk = RunAdmissionEvidence {
        with_unreplicated_writes: ["b".parse().expect("a name")].into(),
        ..RunAdmissionEvidence::default()
    };
    for (keys, trigger, evidence, expected) in [
        ("overwrites_data: true", RunTrigger::Operator, &at_risk, "acceptance"),
        ("overwrites_data: true", SCHEDULED, &at_risk, "BTN-0170"),
        ("overwrites_data: true", RunTrigger::Operator, &evidence("primary", "standby", Value::Null), "starts"),
        ("overwrites_data: 1 == 2", RunTrigger::Operator, &at_risk, "starts"),
        ("overwrites_data: true, saved_to: /backup", RunTrigger::Operator, &at_risk, "starts"),
        ("overwrites_data: true, saved_to: false", RunTrigger::Automatic, &at_risk, "BTN-0170"),
        ("overwrites_data: true, saved_to: ''", RunTrigger::Automatic, &at_risk, "BTN-0170"),
    ] {
        let steps = format!("steps:\n  - {{ on: 'host:db2', exec.run: {{ argv: [/bin/restore] }}, {keys} }}\n");
        let (_, plan) = planned(&group_file(), &steps);
        assert_eq!(outcome(&decide(&plan, trigger, evidence)), expected, "{keys} {trigger:?}");
    }
}

#[test]
fn planned_slony_failover_needs_acceptance() {
    let node = "{ name: n, address: h, port: 1, user: u }";
    let step = format!("{{ on: new.database, slony.failover: {{ databases: [d], failed: {node}, backup: {node} }} }}");
    let (_, plan) = planned(&group_file(), &format!("{PLANNED}  - {step}\n"));
    let decision = decide(&plan, RunTrigger::Operator, &RunAdmissionEvidence::default());
    assert_eq!((outcome(&decision), plan.loses_data), ("acceptance", false));
    assert!(decision.warnings.iter().any(|warning| warning.starts_with("slony.failover can lose data")));
    assert!(baton_planner::summary::summarize(&plan).contains("from a may be lost"));
}
