//! Tests the rule of consent by cases, and as a property of the built-in products and of random runbooks.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::{
    command::{LogCommand, ProposalResult, TaskSelector},
    level::FeatureLevel,
    state::{MemberUnavailability, ReplicatedState},
};
use baton_model::{
    ids::{RunbookName, TaskId},
    time::Moment,
};
use baton_planner::{
    PlanRequest,
    expand::{ExpansionFileSources, NEWEST_LEVEL, expand_group},
};
use baton_test_kit::{products, repository};
use proptest::{prelude::*, sample::select};
use serde_json::json;

use super::*;
use crate::{
    admission::{GroupObservation, RunAdmissionDecision},
    fixtures::{RunFixture, stored, stored_files},
};

const GROUP: &str = "group: shop
primary: a
members: { a: { hosts: { db: db1 } }, b: { hosts: { db: db2 } } }
roles: { tools: admin }
hosts: { db1: { address: 10.0.0.1 }, db2: { address: 10.0.0.2 }, admin: { address: 10.0.0.3 } }
components:
  db: { on: db, exclusive: true, probe: { service: { name: db } } }
samples:
  replication:
    on: db
    every: 5s
    action: { exec.check: { argv: [/bin/lag] } }
    primary: output == ''
    healthy: 'true'
    lag: int(output)
runbooks: { failover: failover.yaml }
";
const LEASE: &str = "lease: { lasts: 10s, stop_within: 5s }\n";
const FAILOVER: &str = "kind: forced\nsteps:\n  - role.transfer: {}\n";
const TRIGGERS: [RunTrigger; 3] =
    [RunTrigger::Operator, RunTrigger::Automatic, RunTrigger::Scheduled { must_complete: false }];

fn automatic(keys: &str) -> String {
    format!("automatic: {{ mode: on, any: [db], runbook: failover, {keys} }}\n")
}

/// What is known of the members other than the primary.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Standbys {
    Unsampled,
    Failing,
    Down,
    Writable,
    /// They replicate with this lag in seconds, if it is known.
    Replicating(Option<u64>),
    /// A failover without a proof has left them behind.
    Detached,
}

const STANDBYS: [Standbys; 8] = [
    Standbys::Unsampled,
    Standbys::Failing,
    Standbys::Down,
    Standbys::Writable,
    Standbys::Replicating(None),
    Standbys::Replicating(Some(0)),
    Standbys::Replicating(Some(20)),
    Standbys::Detached,
];

#[derive(Debug, Clone, Copy)]
struct Situation {
    standbys: Standbys,
    is_primary_reachable: bool,
    overridden: Option<&'static str>,
    trigger: RunTrigger,
}

const USUAL: Situation = Situation {
    standbys: Standbys::Replicating(Some(0)),
    is_primary_reachable: true,
    overridden: None,
    trigger: RunTrigger::Operator,
};

fn situations() -> Vec<Situation> {
    let mut all = Vec::new();
    for standbys in STANDBYS {
        for is_primary_reachable in [true, false] {
            let usual = Situation { standbys, is_primary_reachable, ..USUAL };
            all.extend(TRIGGERS.map(|trigger| Situation { trigger, ..usual }));
            all.extend(
                ["lease", "standby", "moved", "detached"].map(|own| Situation { overridden: Some(own), ..usual }),
            );
        }
    }
    all
}

impl Situation {
    fn observe(&self, definition: &Group) -> GroupObservation {
        let is_primary = |host: &HostName| definition.member_of(host) == Some(&definition.primary);
        let connected = definition.all_hosts().filter(|host| self.is_primary_reachable || !is_primary(host));

        let mut replication = BTreeMap::new();
        for (member, own) in &definition.members {
            let mut status = match self.standbys {
                Standbys::Unsampled => continue,
                _ if *member == definition.primary => json!({ "role": "primary" }),
                Standbys::Failing => json!({ "problem": "no_answer" }),
                Standbys::Down => json!({ "role": "down", "problem": "down" }),
                Standbys::Writable => json!({ "role": "primary", "problem": "writable", "has_own_writes": true }),
                Standbys::Replicating(lag) => json!({ "role": "standby", "lag": lag.map(TimeSpan::from_secs) }),
                Standbys::Detached => json!({ "role": "standby" }),
            };
            status["sample"] = json!("replication");
            status["host"] = json!(own.hosts.values().next().unwrap().0[0]);
            replication.insert(member.clone(), serde_json::from_value(status).unwrap());
        }
        GroupObservation { replication, connected: connected.cloned().collect(), ..GroupObservation::default() }
    }

    /// Returns `None` if the planner refuses the run.
    fn decide(
        &self,
        (definition, group): &(Group, state::Group),
        name: &RunbookName,
    ) -> Option<(ExecutionPlan, RunAdmissionDecision)> {
        let mut group = group.clone();
        let standbys = Vec::from_iter(definition.members.keys().filter(|member| **member != definition.primary));
        for member in standbys.iter().filter(|_| self.standbys == Standbys::Detached) {
            let by = format!("{}-1", definition.name).parse().unwrap();
            let standing = MemberUnavailability::Detached { by, since: Moment(1), because: String::new() };
            group.standings.insert((*member).clone(), standing);
        }

        let runbook = definitions::runbook_of(&group, definition.name.as_str(), name).unwrap();
        let standby = *standbys.last()?;
        let mut inputs = runbook.tried_with.clone();
        inputs.extend(runbook.required_inputs().map(|input| (input.to_owned(), standby.to_string())));
        let overridden = self.overridden.into_iter().chain(runbook.window.as_ref().map(|_| "window"));
        let snapshot = crate::fixtures::snapshot_of(group);
        let request = PlanRequest {
            inputs,
            overrides: overridden.map(|guard| (guard.to_owned(), "checked".to_owned())).collect(),
            ..snapshot.request(name, runbook.has_transfer().then(|| standby.clone()))
        };

        let plan = snapshot.plan_for_operator(&request).ok()?;
        let decision = self.observe(definition).decide(&snapshot.state, &plan, self.trigger);
        let plan = (*plan).clone();
        Some((plan, decision))
    }

    /// Returns the first blocker's code, "acceptance" or "starts".
    fn outcome(&self, keys: &str, runbook: &str) -> String {
        let group = stored(&format!("{GROUP}{keys}"), &format!("runbook: failover\n{runbook}"));
        let (_, decision) = self.decide(&group, &"failover".parse().unwrap()).expect("a plan");
        match decision.blockers.first() {
            Some(blocker) => blocker.code.clone(),
            None if self.trigger == RunTrigger::Operator && !decision.data_at_risk.is_empty() => "acceptance".into(),
            None => "starts".into(),
        }
    }

    /// Judges an admitted run by the names of its actions and by the situation, and not by the functions under test.
    fn check(&self, definition: &Group, plan: &ExecutionPlan, decision: &RunAdmissionDecision) {
        if !decision.blockers.is_empty() {
            return;
        }
        let context = format!("{} of {} in {self:?}", plan.runbook, plan.group);
        let uses = |step: &PlanStep, names: &[&str]| step.tasks().iter().any(|task| names.contains(&&*task.action));
        let is_forced = plan.kind == RunbookKind::Forced && plan.transfer_stage().is_some();
        let policy = definition.failover_policy().filter(|_| self.trigger == RunTrigger::Automatic);

        let is_fenced = definition.lease.is_some()
            || definition.replication.is_some()
            || plan.steps().any(|step| uses(step, &["fence.off"]));
        let is_vouched = self.overridden == Some("lease") || policy.is_some_and(|own| own.two_primaries.is_some());
        assert!(!is_forced || self.is_primary_reachable || is_fenced || is_vouched, "two writers: {context}");

        let needs_acceptance = plan.loses_data || !decision.data_at_risk.is_empty();
        if definition.stateless || (self.trigger == RunTrigger::Operator && needs_acceptance) {
            return;
        }
        let mut unconditional = plan.steps().filter(|step| step.condition == StepCondition::Always);
        let has_proof = unconditional.any(|step| uses(step, &["pg.promote", "replica.promote"])) && !plan.loses_data;
        let is_within_limit = match (self.standbys, policy.and_then(|own| own.max_data_loss)) {
            (Standbys::Replicating(Some(lag)), Some(limit)) => TimeSpan::from_secs(lag) < limit,
            _ => false,
        };
        assert!(!is_forced || has_proof || is_within_limit, "a forced move without consent: {context}");

        let is_unsaved = |step: &&PlanStep| step.overwrite.as_ref().is_some_and(|own| own.saved_to.is_none());
        for step in plan.steps_before_transfer().filter(is_unsaved).filter(|step| !step.tasks().is_empty()) {
            let is_proven = match self.standbys {
                Standbys::Replicating(_) => true,
                Standbys::Unsampled | Standbys::Failing | Standbys::Down => uses(step, &["pg.follow"]),
                Standbys::Writable | Standbys::Detached => false,
            };
            assert!(is_proven, "step {} overwrites data without consent: {context}", step.id);
        }
    }
}

#[test]
fn forced_move_without_proof_needs_consent() {
    let unattended = Situation { trigger: RunTrigger::Automatic, ..USUAL };
    let lagging = |lag| Situation { standbys: Standbys::Replicating(lag), ..unattended };
    let consent = format!("{LEASE}{}", automatic("max_data_loss: 20s"));

    assert_eq!(USUAL.outcome("", FAILOVER), "acceptance");
    assert_eq!(Situation { standbys: Standbys::Unsampled, ..USUAL }.outcome("", FAILOVER), "acceptance");
    assert_eq!(USUAL.outcome(&consent, FAILOVER), "acceptance", "the limit is for automatic failovers");
    assert_eq!(USUAL.outcome("stateless: true\n", FAILOVER), "starts");
    assert_eq!(unattended.outcome("", FAILOVER), btn::LOSS_NOT_ACCEPTED);
    assert_eq!(unattended.outcome("stateless: true\n", FAILOVER), "starts");
    assert_eq!(lagging(Some(15)).outcome(&consent, FAILOVER), "starts");
    assert_eq!(lagging(Some(16)).outcome(&consent, FAILOVER), btn::LOSS_NOT_ACCEPTED);
    assert_eq!(lagging(None).outcome(&consent, FAILOVER), btn::LOSS_NOT_ACCEPTED);
}

#[test]
fn limit_counts_commits_until_unreachable_primarys_lease_expires() {
    let cut_off = Situation { trigger: RunTrigger::Automatic, is_primary_reachable: false, ..USUAL };
    let outcome = |limit| cut_off.outcome(&format!("{LEASE}{}", automatic(limit)), FAILOVER);

    assert_eq!(outcome("max_data_loss: 15s"), btn::LOSS_NOT_ACCEPTED);
    assert_eq!(outcome("max_data_loss: 30s"), "starts");
}

#[test]
fn limit_counts_whole_silence_of_primary_without_lease() {
    let stored = stored(
        &format!("{GROUP}{}", automatic("max_data_loss: 1m, two_primaries: accepted")),
        &format!("runbook: failover\n{FAILOVER}"),
    );
    let cut_off = Situation { trigger: RunTrigger::Automatic, is_primary_reachable: false, ..USUAL };
    let (plan, _) = cut_off.decide(&stored, &"failover".parse().unwrap()).unwrap();
    let mut state = ReplicatedState { level: FeatureLevel::SUPPORTED, ..ReplicatedState::default() };
    state.groups.insert(plan.group.clone(), stored.1.clone());

    let is_refused = |silent_seconds: u64| {
        let mut observed = cut_off.observe(&stored.0);
        for (member, status) in &mut observed.replication {
            status.seen = Some(Moment(if *member == plan.old { 0 } else { silent_seconds * 1000 }));
        }
        let blockers = observed.decide(&state, &plan, RunTrigger::Automatic).blockers;
        blockers.iter().any(|fault| fault.code == btn::LOSS_NOT_ACCEPTED)
    };
    assert!(!is_refused(30) && is_refused(90));
}

/// Starts a run whose first step stops the old primary, and returns that task.
fn start_stopping(group_keys: &str, runbook_keys: &str, step_keys: &str) -> (RunFixture, TaskId) {
    let stop = format!("{{ on: old.db, service.stop: {{ name: db }}, {step_keys} }}");
    let steps = format!("{runbook_keys}steps:\n  - {stop}\n  - role.transfer: {{}}\n");
    let fixture = RunFixture::start(&format!("{GROUP}{group_keys}"), &steps);
    let step = fixture.run().current_steps().remove(0);
    let task = TaskId { run: fixture.run.clone(), step, host: "db1".parse().unwrap(), attempt: 1 };
    (fixture, task)
}

fn vouch(fixture: &mut RunFixture) {
    let command = LogCommand::OverrideGuard { run: fixture.run.clone(), guard: "lease".to_owned() };
    assert_eq!(fixture.apply_command("ana", command), ProposalResult::Done);
}

#[test]
fn primary_lost_during_run_is_skipped_only_with_fence_and_consent() {
    let is_skipped = |group_keys, runbook_keys| {
        let (fixture, task) = start_stopping(group_keys, runbook_keys, "unreachable: skip");
        check_automatic_skip(&fixture.state, &task).is_ok()
    };
    assert!(is_skipped(LEASE, "kind: forced\n"));
    assert!(!is_skipped(LEASE, ""), "a switchover has accepted no loss");

    let (mut fixture, task) = start_stopping("", "kind: forced\n", "unreachable: skip");
    assert!(check_automatic_skip(&fixture.state, &task).is_err());
    vouch(&mut fixture);
    assert!(check_automatic_skip(&fixture.state, &task).is_ok());
}

#[test]
fn operator_skips_unfenced_primary_only_after_vouching() {
    let (mut fixture, _) = start_stopping("stateless: true\n", "", "timeout: 1m");
    let skip = |fixture: &RunFixture, is_reachable: bool| {
        let target = TaskSelector { step: None, host: None };
        check_skip(&fixture.state, &fixture.run, &target, |_| is_reachable).map_err(|fault| fault.code.to_string())
    };

    assert_eq!(skip(&fixture, true), Ok(()));
    assert_eq!(skip(&fixture, false), Err(btn::OLD_PRIMARY_UNFENCED.to_string()));
    vouch(&mut fixture);
    assert_eq!(skip(&fixture, false), Ok(()));

    let (with_data, _) = start_stopping(LEASE, "", "timeout: 1m");
    assert_eq!(skip(&with_data, false), Err(btn::LOSS_NOT_ACCEPTED.to_string()));
}

#[test]
fn failover_past_lost_unfenced_primary_continues_only_after_vouching() {
    let steps = format!("{FAILOVER}  - {{ on: new.db, service.start: {{ name: db }} }}\n");
    let mut fixture = RunFixture::start(&format!("{GROUP}stateless: true\n"), &steps);
    let check = |fixture: &RunFixture, was_lost: bool| {
        check_passed_primary(&fixture.state, &fixture.run, |_, _| was_lost).map_err(|fault| fault.code.to_string())
    };

    assert_eq!(check(&fixture, false), Ok(()));
    assert_eq!(check(&fixture, true), Err(btn::OLD_PRIMARY_UNFENCED.to_string()));
    fixture.finish_task("2", "db2", baton_model::outcome::TaskOutcome::Refused);
    vouch(&mut fixture);
    assert_eq!(check(&fixture, true), Ok(()));
}

#[test]
fn skipping_step_that_keeps_data_needs_consent() {
    let wait = "on: new.db, wait.until: { argv: [/bin/caught-up] }";
    let dump = "on: 'host:db2', exec.run: { argv: [/bin/dump] }";
    let transfer = "role.transfer: {}";
    let restore = "on: 'host:db2', overwrites_data: true, saved_to: /backup, exec.run: { argv: [/bin/restore] }";
    let promote = "on: new.db, pg.promote: { server: 15/main, proof: {} }";
    let mysql_stop = "on: old.db, mysql.stop: { server: \
        { flavor: mysql, client: /bin/mysql, host: db1, user: baton, password: \"${secret('db')}\" } }";
    let mysql_catch_up =
        mysql_stop.replace("old.db, mysql.stop: {", "new.db, mysql.catch_up: { old_primary: db1, servers: [db1],");
    let cases: [(&str, &[&str], bool); 11] = [
        ("", &[wait, transfer], true),
        ("", &[mysql_stop, transfer], true),
        ("", &[&mysql_catch_up, transfer], true),
        ("", &[promote, transfer], true),
        ("", &[dump, restore, transfer], true),
        ("", &["on: 'host:db2', exec.check: { argv: [/bin/tables] }", dump, restore], true),
        ("", &[dump, transfer], false),
        ("", &[restore, transfer], false),
        ("", &["on: new.db, service.stop: { name: app }", restore, transfer], false),
        ("", &[wait, promote, transfer], false),
        ("stateless: true\n", &[wait, transfer], false),
    ];

    for (group_keys, steps, needs_consent) in cases {
        let list = String::from_iter(steps.iter().map(|step| format!("  - {{ {step} }}\n")));
        let mut fixture = RunFixture::start(&format!("{GROUP}{group_keys}"), &format!("steps:\n{list}"));
        let step = fixture.run().current_steps().remove(0);
        let host = fixture.run().steps[&step].tasks[0].host.clone();
        fixture.finish_task(&step.0, host.as_str(), baton_model::outcome::TaskOutcome::Failed);

        assert_eq!(skip_risk(fixture.run(), &step, None).is_some(), needs_consent, "{list}");

        for step in [None, Some(step)] {
            let checked = check_skipped_safeguard(&fixture.state, &fixture.run, &TaskSelector { step, host: None });
            assert_eq!(checked.is_err_and(|fault| fault.code == btn::LOSS_NOT_ACCEPTED), needs_consent, "{list}");
        }
    }
}

#[test]
fn sql_hook_does_not_void_proof_of_promotion() {
    let connection = "{ kind: postgres, host: db2, database: shop, user: baton }";
    let promote = |keys: &str| {
        format!(
            "{FAILOVER}  - {{ on: new.db, exec.check: {{ argv: [/bin/true] }}, register: checked }}
  - {{ on: new.db, pg.promote: {{ server: 15/main, proof: {{}} }}, {keys} }}
  - {{ on: new.db, sql.exec: {{ connection: {connection}, statements: [{{ sql: ANALYZE }}] }} }}\n"
        )
    };

    assert_eq!(USUAL.outcome("", &promote("timeout: 1m")), "starts");
    assert_eq!(USUAL.outcome("", &promote("when: checked.exit_code == 1")), "acceptance");
}

#[test]
fn unreachable_primary_without_fence_needs_operators_word() {
    let cut_off = Situation { is_primary_reachable: false, ..USUAL };
    let power_off = |on_failure: &str| {
        let device = "{ argv: [/usr/sbin/fence_x], password: \"${secret('bmc')}\", host: db1, address: db1, port: 22 }";
        let step = format!("{{ on: new.db, on_failure: {on_failure}, fence.off: {{ device: {device} }} }}");
        FAILOVER.replace("steps:", &format!("steps:\n  - {step}"))
    };

    assert_eq!(cut_off.outcome("", FAILOVER), btn::OLD_PRIMARY_UNFENCED);
    assert_eq!(cut_off.outcome("stateless: true\n", FAILOVER), btn::OLD_PRIMARY_UNFENCED);
    assert_eq!(cut_off.outcome("", &power_off("continue")), btn::OLD_PRIMARY_UNFENCED);
    assert_eq!(cut_off.outcome("", &power_off("halt")), "acceptance");
    assert_eq!(cut_off.outcome(LEASE, FAILOVER), "acceptance");
    assert_eq!(Situation { overridden: Some("lease"), ..cut_off }.outcome("", FAILOVER), "acceptance");
}

#[test]
fn failover_counts_as_ready_although_it_needs_operators_word() {
    let group = stored(GROUP, &format!("runbook: failover\n{FAILOVER}"));
    let cut_off = Situation { is_primary_reachable: false, ..USUAL };
    let (_, mut decision) = cut_off.decide(&group, &"failover".parse().unwrap()).expect("a plan");
    assert_eq!(decision.blockers.len(), 1);

    decision.assume_primary_is_off();
    assert_eq!(decision.first_blocker_or_unready_target(), None);
}

#[test]
fn switchover_that_skips_its_primary_or_its_check_needs_consent() {
    let cut_off = Situation { is_primary_reachable: false, ..USUAL };
    let switchover = |unreachable: &str| {
        let stop = format!("{{ on: old.db, unreachable: {unreachable}, service.stop: {{ name: db }} }}");
        format!("steps:\n  - {stop}\n  - role.transfer: {{}}\n")
    };

    assert_eq!(USUAL.outcome("", &switchover("skip")), "starts");
    assert_eq!(cut_off.outcome("", &switchover("fail")), "starts", "it waits for the host");
    assert_eq!(cut_off.outcome("", &switchover("skip")), btn::OLD_PRIMARY_UNFENCED);
    assert_eq!(cut_off.outcome(LEASE, &switchover("skip")), "acceptance");
    assert_eq!(Situation { overridden: Some("standby"), ..USUAL }.outcome("", &switchover("fail")), "acceptance");
}

#[test]
fn overwrite_in_rejoin_concerns_the_rejoining_member() {
    for on in ["old.db", "input.member.db", "tools"] {
        let rejoin = format!(
            "runbook: failover
inputs: {{ member: {{ type: member, required: true }} }}
steps:
  - {{ on: {on}, overwrites_data: true, exec.run: {{ argv: [/usr/bin/rsync] }} }}
  - role.rejoined: {{ member: \"${{input.member}}\" }}\n"
        );
        let risks = |standbys| {
            let decided = Situation { standbys, ..USUAL }.decide(&stored(GROUP, &rejoin), &"failover".parse().unwrap());
            decided.expect("a plan").1.data_at_risk.join("; ")
        };

        assert_eq!(risks(Standbys::Replicating(Some(0))), "", "{on}");
        assert!(risks(Standbys::Detached).starts_with("step 1 overwrites b, which may hold the only copy"), "{on}");
        assert!(risks(Standbys::Unsampled).starts_with("step 1 overwrites b, and no sample shows"), "{on}");
    }
}

#[test]
fn overwriting_the_primary_or_by_undeclared_action_needs_consent() {
    let restore = "mssql.restore: { connection: { kind: sqlserver, host: db, database: master, user: baton }, \
                   database: shop, paths: [/backup], replace: true }";
    let writable = Situation { standbys: Standbys::Writable, ..USUAL };

    assert_eq!(USUAL.outcome("", &format!("steps:\n  - {{ on: old.db, {restore} }}\n")), "acceptance");
    assert_eq!(USUAL.outcome("", &format!("steps:\n  - {{ on: 'host:db2', {restore} }}\n")), "starts");
    assert_eq!(writable.outcome("", &format!("steps:\n  - {{ on: 'host:db2', {restore} }}\n")), "acceptance");
}

#[test]
fn overwriting_shared_host_needs_backup_or_consent() {
    let restore = |keys: &str| {
        format!("steps:\n  - {{ on: tools, overwrites_data: true, {keys}exec.run: {{ argv: [/bin/restore] }} }}\n")
    };
    let saved = restore("saved_to: /backup, ");

    assert_eq!(USUAL.outcome("", &restore("")), "acceptance");
    assert_eq!(USUAL.outcome("", &saved), "starts");
    let summary = baton_planner::summary::summarize(&crate::fixtures::planned(GROUP, &saved).1);
    assert!(summary.contains("overwrites the data of host admin, which is saved first: /backup"), "{summary}");
}

#[test]
fn catching_up_on_skipped_overwrite_needs_consent_despite_backup() {
    let restore = "on: 'host:db2', unreachable: skip, overwrites_data: true, saved_to: /backup, exec.run: { argv: [/bin/restore] }";
    let mut fixture = RunFixture::start(GROUP, &format!("steps:\n  - {{ {restore} }}\n"));
    let step = fixture.run().current_steps().remove(0);
    let task = TaskId { run: fixture.run.clone(), step, host: "db2".parse().unwrap(), attempt: 1 };
    fixture
        .apply_command("ana", LogCommand::SkipUnreachable { task, evidence: "no session".to_owned(), at_rest: true });

    let group = &fixture.state.groups[&fixture.run.group];
    let definition = definitions::group_of(group).unwrap();
    let request = crate::fixtures::snapshot_of(group.clone()).request(&CATCH_UP.parse().unwrap(), None);
    let planning_state = definitions::planning_state(&fixture.state, group);
    let plan = baton_planner::catch_up::plan(&definition, None, &group.skipped, &planning_state, &request).unwrap();

    let decision = USUAL.observe(&definition).decide(&fixture.state, &plan, RunTrigger::Operator);
    assert_eq!(decision.data_at_risk, ["step 1 overwrites b, whose data may have changed since the step was skipped"]);
}

#[test]
fn stored_group_without_consent_is_reported() {
    let consenting = format!("{GROUP}{LEASE}{}", automatic("max_data_loss: 1m"));
    let (_, mut group) = stored(&consenting, &format!("runbook: failover\n{FAILOVER}"));
    std::sync::Arc::make_mut(&mut group.definition).source.text = consenting.replace("max_data_loss: 1m", "for: 5s");

    let reason = crate::failover::policy::missing_consent(&group, &definitions::group_of(&group).unwrap());
    assert!(reason.expect("a reason").contains("add \"max_data_loss: 1m\" under automatic"));
}

fn random_step() -> impl Strategy<Value = String> {
    let work = select(vec![
        "service.stop: { name: db }",
        "exec.run: { argv: [/bin/promote] }",
        "overwrites_data: true, exec.run: { argv: [/bin/copy] }",
        "overwrites_data: true, saved_to: /backup, exec.run: { argv: [/bin/copy] }",
        "pg.promote: { server: 15/main, proof: {} }",
    ]);
    let on = select(vec!["old.db", "'host:db2'", "tools"]);
    let keys = select(vec!["", "unreachable: skip, ", "on_failure: continue, ", "when: old.name == 'b', "]);
    let action = (work, on, keys).prop_map(|(work, on, keys)| format!("  - {{ on: {on}, {keys}{work} }}\n"));
    prop_oneof![4 => action, 1 => Just("  - role.rejoined: { member: b }\n".to_owned())]
}

fn random_runbook() -> impl Strategy<Value = String> {
    let steps = || prop::collection::vec(random_step(), 1..4).prop_map(|steps| steps.concat());
    (select(vec!["forced", "planned", "maintenance"]), steps(), steps()).prop_map(|(kind, before, after)| {
        let transfer = if kind == "maintenance" { "" } else { "  - role.transfer: {}\n" };
        format!("runbook: failover\nkind: {kind}\nsteps:\n{before}{transfer}{after}")
    })
}

/// Checks the products whose ids start with `prefix`. Returns how many runs start without consent.
fn check_products(prefix: &str) -> usize {
    let read_file = |_: &str| Err(String::new());
    let (mut risky, mut planned, mut started) = (BTreeSet::new(), BTreeSet::new(), 0);

    // A tenant's plans need its provider. Its runbooks are those of the provider.
    let examples = products::examples().into_iter().filter(|(_, path)| !path.ends_with("example-tenant.yaml"));
    let mut examples = Vec::from_iter(examples.map(|(id, path)| (id, repository::read(&path))));
    // Data Mover's switchback starts only away from its home.
    let (id, at_home) = examples.iter().find(|(id, _)| id.starts_with("teradata")).unwrap();
    examples.push((id.clone(), at_home.replace("\nvars:\n", "\nvars:\n  home: secondary\n")));

    for (id, example) in examples.into_iter().filter(|(id, _)| id.starts_with(prefix)) {
        let sources = ExpansionFileSources {
            read_file: &read_file,
            built_in: &crate::tests::BUILT_IN_PRODUCTS,
            level: NEWEST_LEVEL,
            stored: &[],
        };
        let expansion = expand_group("example.yaml", &example, sources).unwrap().unwrap();
        let group = stored_files(&expansion.files);

        for name in group.0.runbooks.keys() {
            let runbook = definitions::runbook_of(&group.1, group.0.name.as_str(), name).unwrap();
            if runbook.kind != RunbookKind::Forced && runbook.all_steps().all(|step| step.overwrites_data.is_none()) {
                continue;
            }
            let decided = situations().into_iter().filter_map(|own| Some((own, own.decide(&group, name)?)));
            let decided = Vec::from_iter(decided);
            risky.insert(format!("{id} {name}"));
            planned.extend((!decided.is_empty()).then(|| format!("{id} {name}")));
            for (situation, (plan, decision)) in decided {
                situation.check(&group.0, &plan, &decision);
                started += usize::from(decision.blockers.is_empty() && decision.data_at_risk.is_empty());
            }
        }
    }
    assert_eq!(planned, risky);
    started
}

mod long {
    #[test]
    fn no_product_loses_data_without_proof_or_consent() {
        let started = super::check_products("");
        assert!(started > 100, "only {started} runs with a proof start");
    }
}

mod slow {
    use super::*;

    #[test]
    fn newest_postgresql_loses_no_data_without_proof_or_consent() {
        let started = check_products("postgresql@3");
        assert!(started > 10, "only {started} runs with a proof start");
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn no_random_runbook_loses_data_without_proof_or_consent(
            runbook in random_runbook(),
            lease in select(vec!["", LEASE]),
            keys in select(vec!["max_data_loss: 10s", "max_data_loss: 1m", "max_data_loss: 1m, two_primaries: accepted"]),
        ) {
            let policy = if runbook.contains("role.transfer") { automatic(keys) } else { String::new() };
            let group = stored(&format!("{GROUP}{lease}{policy}"), &runbook);

            for situation in situations() {
                if let Some((plan, decision)) = situation.decide(&group, &"failover".parse().unwrap()) {
                    situation.check(&group.0, &plan, &decision);
                }
            }
        }
    }
}
