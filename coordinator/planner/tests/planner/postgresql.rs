//! Tests the PostgreSQL runbooks: the checks before the role transfer, and their order.

use std::collections::BTreeMap;

use baton_model::{
    expression::{Expression, ExpressionScope, TemplateRenderer},
    plan::{ExecutionPlan, PlanStep, PlannedTask, StepCondition, StepOperation},
    time::TimeSpan,
};
use baton_planner::{GroupPlanningState, PlanRequest, plan};
use serde_json::{Value, json};

use crate::{example::ProductExample, group_state, request};

/// The plan for the shipped group, whose primary is a1.
fn plan_shipped(runbook: &str, inputs: &[(&str, &str)]) -> ExecutionPlan {
    plan_with_facts(BTreeMap::new(), runbook, inputs)
}

/// Plans a runbook with `facts` stored by earlier runs.
fn plan_with_facts(facts: BTreeMap<String, Value>, runbook: &str, inputs: &[(&str, &str)]) -> ExecutionPlan {
    let (group, runbook) = ProductExample::read("postgresql", "example.yaml").expand(runbook);
    let primary = "a1".parse().expect("a name");
    let situation = GroupPlanningState { primary, member_statuses: BTreeMap::new(), facts, ..group_state() };
    let inputs = inputs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let request = PlanRequest { runbook: runbook.name.clone(), inputs, ..request() };
    plan(&group, &runbook, &situation, &request).unwrap_or_else(|fault| panic!("{fault}"))
}

/// Formats a step as its action and hosts.
fn describe_step(step: &PlanStep) -> String {
    match &step.work {
        StepOperation::Act { tasks } => {
            let hosts: Vec<&str> = tasks.iter().map(|task| task.host.as_str()).collect();
            format!("{} {}", tasks.first().map_or("nothing", |task| task.action.as_str()), hosts.join(" "))
        }
        StepOperation::Transfer { .. } => "transfer".to_owned(),
        _ => "other".to_owned(),
    }
}

/// Both PostgreSQL servers may have shut down cleanly while one of them is a week behind. A clean shutdown therefore
/// does not prove that a server is up to date, so the runbook compares timelines.
#[test]
fn runbook_named_return_compares_postgresql_timelines_before_moving_primary() {
    let plan = plan_shipped("return", &[]);
    let steps: Vec<&PlanStep> = plan.steps().collect();
    let transfer = steps.iter().position(|step| describe_step(step) == "transfer").expect("the role moves");
    let compares = |step: &PlanStep| match &step.work {
        StepOperation::Act { tasks } => tasks.iter().any(|task| task.params.to_string().contains("timeline ==")),
        _ => false,
    };
    let before = steps[..transfer].iter().filter(|step| compares(step));
    let compared: Vec<String> = before.map(|step| describe_step(step)).collect();
    assert_eq!(compared, ["pg.state pg1"]);
}

/// Returns the steps that are not skipped.
fn active_steps(plan: &ExecutionPlan) -> Vec<&PlanStep> {
    plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_))).collect()
}

/// The saved value `waited` records that commits wait for a synchronous standby. A failover uses it as proof that no
/// data is lost.
///
/// The runbook must clear this value first, and only then disable synchronous replication. Otherwise, if the primary
/// failed between the two steps, a standby would be promoted on outdated proof.
#[test]
fn record_of_synchronous_replication_is_cleared_before_switching_to_async() {
    let stored_facts = |inputs: &[(&str, &str)]| {
        let plan = plan_shipped("synchronous", inputs);
        let steps = active_steps(&plan).into_iter();
        steps
            .map(|step| format!("{}: {}", describe_step(step), step.keep.as_deref().unwrap_or_default()))
            .collect::<Vec<_>>()
    };
    assert_eq!(stored_facts(&[("on", "false")]), ["pg.state pg1: waited", "pg.synchronous pg1: synchronous"]);
    // Enabling synchronous replication saves two values, in this order. `synchronous` is needed to re-enable
    // synchronous replication after a promotion. `waited` is the proof that commits wait for the standby.
    assert_eq!(
        stored_facts(&[]),
        ["pg.state pg1 pg2: ", "pg.synchronous pg1: synchronous", "pg.synchronous pg1: waited"]
    );
}

/// Regression test: a promotion turns synchronous replication off, and it stayed off after the old primary had rejoined
/// as a standby. The next failover then could not prove that no data was lost.
#[test]
fn rejoin_reenables_synchronous_replication_after_failover() {
    let waits = |standbys: Value| {
        let facts = BTreeMap::from([("synchronous".to_owned(), json!({ "timeline": 1, "standbys": standbys }))]);
        let plan = plan_with_facts(facts, "rejoin", &[("member", "a2")]);
        active_steps(&plan).into_iter().map(describe_step).any(|step| step == "pg.synchronous pg1")
    };
    assert!(waits(json!(["pg1"])));
    assert!(!waits(json!([])), "an operator turned it off");
}

/// After a reboot, the primary's PostgreSQL server comes up as a read-only standby. Starting it is not enough, so the
/// runbook must promote it.
#[test]
fn start_runbook_promotes_primary_that_rebooted_as_standby() {
    let plan = plan_shipped("start", &[]);
    let steps: Vec<String> = plan.steps().map(describe_step).collect();
    let last = |wanted: &str| steps.iter().rposition(|step| step == wanted);
    assert!(last("pg.promote pg1").is_some() && last("pg.promote pg1") < last("pg.start pg1"), "{steps:?}");
}

/// A large primary that has crashed needs minutes to replay its WAL. The failover waits for it, because only that
/// server can prove that no data is lost.
#[test]
fn failover_allows_crashed_primary_time_for_wal_replay() {
    let plan = plan_shipped("failover", &[]);
    let starts = |step: &&&PlanStep| describe_step(step) == "pg.start pg1";
    let steps = active_steps(&plan);
    let longest = steps.iter().filter(starts).map(|step| step.timeout).max();
    assert!(longest >= Some(TimeSpan::from_secs(600)), "{longest:?}");
}

/// Returns the steps that would run if earlier steps had produced the results in `registered`. Also returns the
/// resulting expression scope.
fn steps_where<'a>(plan: &'a ExecutionPlan, registered: &Value) -> (Vec<&'a PlanStep>, ExpressionScope) {
    let mut scope = plan.scope.clone();
    scope.extend(registered.as_object().cloned().into_iter().flatten());
    let is_done = |step: &&PlanStep| match &step.condition {
        StepCondition::Always => true,
        StepCondition::Never(_) => false,
        StepCondition::Deferred(text) => Expression::parse(text)
            .and_then(|when| when.holds(&scope))
            .unwrap_or_else(|error| panic!("{text}: {error}")),
    };
    let steps = plan.steps().filter(is_done).collect();
    (steps, scope)
}

/// Renders a task's `proof` parameter.
fn proof_of(task: &PlannedTask, scope: &ExpressionScope) -> Value {
    let params = TemplateRenderer::new(scope).render(&task.params, &ExpressionScope::new());
    params.unwrap_or_else(|error| panic!("{error}"))["proof"].clone()
}

/// Returns the actions that would run if earlier steps had produced the results in `registered`. Also returns the
/// `proof` parameter of `pg.promote`, which is the evidence that no data is lost.
fn actions_and_proof(plan: &ExecutionPlan, registered: &Value) -> (Vec<String>, Value) {
    let (steps, scope) = steps_where(plan, registered);
    let promotes = steps.iter().find_map(|step| match &step.work {
        StepOperation::Act { tasks } => tasks.iter().find(|task| task.action == "pg.promote"),
        _ => None,
    });
    let proof = promotes.map_or(Value::Null, |task| proof_of(task, &scope));
    // Drop the steps that have no tasks. They target additional standbys, and the shipped group has none.
    let descriptions = steps
        .iter()
        .map(|step| describe_step(step))
        .filter(|descriptions| !descriptions.starts_with("nothing"))
        .collect();
    (descriptions, proof)
}

/// Regression: the old primary was always started and replayed its WAL, even if the standby already had all of it.
#[test]
fn crashed_primary_is_restarted_only_if_standby_lacks_wal() {
    let plan = plan_shipped("failover", &[]);
    let (stop, start, ready) = ("pg.stop pg1", "pg.start pg1", "pg.ready pg2");
    let (dead, rest) = (json!({ "role": "dead", "wal": 100 }), json!({ "role": "standby", "wal": 100 }));
    let stopped = json!({ "role": "stopped", "wal": 100 });
    let unread = json!({ "role": "dead", "wal": null });
    let cases = [
        (json!({ "stopped": dead, "complete": { "wal": 100 }, "rest": null }), vec![stop, ready], &dead),
        (json!({ "stopped": dead, "complete": null, "rest": rest }), vec![stop, ready, start, ready], &rest),
        (json!({ "stopped": unread, "complete": null, "rest": rest }), vec![stop, start, ready], &rest),
        (json!({ "stopped": stopped, "complete": { "wal": 100 }, "rest": null }), vec![stop, ready], &stopped),
        (json!({ "stopped": stopped, "complete": null, "rest": rest }), vec![stop, ready, start, ready], &rest),
        // The old primary's host is lost, so nothing can prove that the standby has all WAL.
        (json!({ "stopped": null, "complete": null, "rest": null }), vec![stop, start, ready], &Value::Null),
    ];
    for (registered, before, proof) in cases {
        let expected = [before, vec!["transfer", "pg.promote pg2", "pg.archive pg2"]].concat();
        let (steps, by) = actions_and_proof(&plan, &registered);
        assert_eq!((steps.iter().map(String::as_str).collect::<Vec<_>>(), &by), (expected, proof), "{registered}");
    }
}

/// Plans the failover with the given stored facts.
fn failover_with(facts: &Value) -> ExecutionPlan {
    plan_with_facts(facts.as_object().cloned().into_iter().flatten().collect(), "failover", &[])
}

/// Regression test: both hosts lost power. The old primary came back alone, was promoted and accepted writes.
///
/// When it failed again, the standby took over without those writes. The cause was a value saved by an earlier run,
/// which still said that replication was synchronous.
#[test]
fn failover_ignores_synchronous_replication_recorded_before_last_promotion() {
    let waited = |timeline: u32, standby: &str| json!({ "system": "7", "timeline": timeline, "standbys": [standby] });
    let (before, now) = (waited(1, "pg2"), waited(2, "pg2"));
    let promoted = json!({ "role": "primary", "system": "7", "timeline": 2, "wal": null });
    let to_be_promoted = json!({ "role": "standby", "timeline": 1, "wal": 9, "streaming": false, "standbys": [] });
    let on = |host: &str| json!({ "host": host, "system": "7", "timeline": 1, "standbys": ["pg2"] });
    let (own, of_another) = (on("pg1"), on("pg3"));
    for (facts, proof) in [
        (json!({ "synchronous": before, "waited": now }), &now),
        (json!({ "synchronous": before, "waited": promoted }), &Value::Null),
        (json!({ "synchronous": before, "waited": to_be_promoted }), &Value::Null),
        (json!({ "synchronous": before, "waited": null }), &Value::Null),
        (json!({ "waited": promoted }), &Value::Null),
        // These saved values are outdated: a later run changed the primary, but ended before it could update them.
        (json!({ "synchronous": before, "waited": waited(1, "pg1") }), &Value::Null),
        (json!({ "synchronous": own, "waited": own }), &own),
        // The saved values describe a different primary, pg3. The current primary was added after synchronous
        // replication was enabled, so they prove nothing about it.
        (json!({ "synchronous": of_another, "waited": of_another }), &Value::Null),
        // State written by the previous Baton version, which saved only the `synchronous` value and had no separate
        // proof (`waited`).
        (json!({ "synchronous": before }), &before),
        (json!({ "synchronous": waited(1, "pg1") }), &Value::Null),
    ] {
        let host_is_lost = json!({ "stopped": null, "complete": null, "rest": null });
        assert_eq!(&actions_and_proof(&failover_with(&facts), &host_is_lost).1, proof, "{facts}");
    }
}

#[test]
fn every_promotion_invalidates_stored_record_of_synchronous_replication() {
    for runbook in ["switchover", "switch-site", "patch", "failover", "force", "start"] {
        let plan = plan_shipped(runbook, &[]);
        let steps: Vec<&PlanStep> = plan.steps().collect();
        let promotes = steps.iter().position(|step| describe_step(step).contains("promote")).expect("a promotion");
        // The saved value `waited` proves that replication was synchronous, so every promotion must overwrite it.
        //
        // Normally a step before the promotion must do that, before the server accepts writes. But if the run has
        // already moved the primary role, the proof is already invalid. The promotion step itself may then overwrite
        // it.
        let moves = steps[..promotes].iter().any(|step| describe_step(step) == "transfer");
        let ends = if moves { &steps[promotes..=promotes] } else { &steps[..promotes] };
        assert!(ends.iter().any(|step| step.keep.as_deref() == Some("waited")), "{runbook}");
    }
}

/// The failover restarted the old primary as a standby to send its remaining WAL. The rollback must therefore promote
/// it, not just start it.
#[test]
fn failover_rollback_promotes_old_primary() {
    let dead = json!({ "role": "dead", "wal": 100 });
    for facts in [json!({}), json!({ "synchronous": { "timeline": 1, "standbys": ["pg2"] } })] {
        let plan = failover_with(&facts);
        // In this scenario the old primary is still replaying its WAL and has not yet reported its final WAL position.
        let (steps, scope) = steps_where(&plan, &json!({ "stopped": dead, "complete": null, "rest": null }));
        let undo = steps.iter().flat_map(|step| &step.undo).filter(|task| task.action == "pg.promote");
        let proofs: Vec<Value> = undo.map(|task| proof_of(task, &scope)).collect();
        assert_eq!(proofs, std::slice::from_ref(&dead), "{facts}");
    }
}
