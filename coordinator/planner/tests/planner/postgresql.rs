//! Plans of the runbooks for PostgreSQL: what is proven before the role moves, and in which order.

use std::{collections::BTreeMap, fs, path::Path};

use baton_model::{
    expression::{Expression, Renderer, Scope},
    parse::{parse_group, parse_runbook},
    plan::{Condition, Plan, Step, Task, Work},
    time::Span,
};
use baton_planner::{Request, Situation, plan};
use serde_json::{Value, json};

use crate::{request, situation};

fn shipped(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/runbooks/postgresql").join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The plan for the shipped group, whose primary is a1.
fn planned(runbook: &str, inputs: &[(&str, &str)]) -> Plan {
    planned_with(BTreeMap::new(), runbook, inputs)
}

/// A plan with `facts`, which earlier runs have kept.
fn planned_with(facts: BTreeMap<String, Value>, runbook: &str, inputs: &[(&str, &str)]) -> Plan {
    let group = parse_group("group.yaml", &shipped("group.yaml")).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let runbook = parse_runbook(runbook, &shipped(runbook)).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let primary = "a1".parse().expect("a name");
    let situation = Situation { primary, standings: BTreeMap::new(), facts, ..situation() };
    let inputs = inputs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let request = Request { runbook: runbook.name.clone(), inputs, ..request() };
    plan(&group, &runbook, &situation, &request).unwrap_or_else(|fault| panic!("{fault}"))
}

/// The action of a step, and its hosts.
fn told(step: &Step) -> String {
    match &step.work {
        Work::Act { tasks } => {
            let hosts: Vec<&str> = tasks.iter().map(|task| task.host.as_str()).collect();
            format!("{} {}", tasks.first().map_or("nothing", |task| task.action.as_str()), hosts.join(" "))
        }
        Work::Transfer { .. } => "transfer".to_owned(),
        _ => "other".to_owned(),
    }
}

/// Both servers may have been stopped in order, one of them a week ago.
#[test]
fn the_role_returns_only_to_a_server_from_which_nobody_has_gone_on() {
    let plan = planned("return.yaml", &[]);
    let steps: Vec<&Step> = plan.steps().collect();
    let transfer = steps.iter().position(|step| told(step) == "transfer").expect("the role moves");
    let compares = |step: &Step| match &step.work {
        Work::Act { tasks } => tasks.iter().any(|task| task.params.to_string().contains("timeline ==")),
        _ => false,
    };
    let before = steps[..transfer].iter().filter(|step| compares(step));
    let compared: Vec<String> = before.map(|step| told(step)).collect();
    assert_eq!(compared, ["pg.state pg1"]);
}

/// The steps that run in the present situation.
fn done(plan: &Plan) -> Vec<&Step> {
    plan.steps().filter(|step| !matches!(step.condition, Condition::Never(_))).collect()
}

/// If the primary were lost in between, a standby would be promoted because of an outdated proof.
#[test]
fn a_proof_that_commits_waited_goes_before_they_wait_no_more() {
    let kept = |inputs: &[(&str, &str)]| {
        let plan = planned("synchronous.yaml", inputs);
        let steps = done(&plan).into_iter();
        steps.map(|step| format!("{}: {}", told(step), step.keep.as_deref().unwrap_or_default())).collect::<Vec<_>>()
    };
    assert_eq!(kept(&[("on", "false")]), ["pg.state pg1: waited", "pg.synchronous pg1: synchronous"]);
    // The wish comes first: without it, nothing lets commits wait again after a promotion.
    assert_eq!(kept(&[]), ["pg.state pg1 pg2: ", "pg.synchronous pg1: synchronous", "pg.synchronous pg1: waited"]);
}

/// After a promotion, commits wait for no standby. This once stayed so for good, and when the next
/// primary was lost, there was no proof that nothing was lost with it.
#[test]
fn commits_that_waited_before_a_failover_wait_again_once_the_old_primary_is_back() {
    let waits = |standbys: Value| {
        let facts = BTreeMap::from([("synchronous".to_owned(), json!({ "timeline": 1, "standbys": standbys }))]);
        let plan = planned_with(facts, "rejoin.yaml", &[("member", "a2")]);
        done(&plan).into_iter().map(told).any(|step| step == "pg.synchronous pg1")
    };
    assert!(waits(json!(["pg1"])));
    assert!(!waits(json!([])), "somebody has ended it");
}

/// After a boot the server is a standby to which nobody writes, and a start alone does not make it
/// a primary again.
#[test]
fn a_primary_that_came_back_as_a_standby_is_started_too() {
    let plan = planned("start.yaml", &[]);
    let steps: Vec<String> = plan.steps().map(told).collect();
    let last = |wanted: &str| steps.iter().rposition(|step| step == wanted);
    assert!(last("pg.promote pg1").is_some() && last("pg.promote pg1") < last("pg.start pg1"), "{steps:?}");
}

/// A large server replays its log for minutes, and only it can prove that nothing is lost.
#[test]
fn a_primary_that_has_died_has_the_time_to_replay_its_log_where_there_is_no_other_proof() {
    let plan = planned("failover.yaml", &[]);
    let starts = |step: &&&Step| told(step) == "pg.start pg1";
    let steps = done(&plan);
    let longest = steps.iter().filter(starts).map(|step| step.timeout).max();
    assert!(longest >= Some(Span::from_secs(600)), "{longest:?}");
}

/// The steps of the plan that run if earlier steps have registered `found`, and the values that their expressions see.
fn steps_where<'a>(plan: &'a Plan, found: &Value) -> (Vec<&'a Step>, Scope) {
    let mut scope = plan.scope.clone();
    scope.extend(found.as_object().cloned().into_iter().flatten());
    let is_done = |step: &&Step| match &step.condition {
        Condition::Always => true,
        Condition::Never(_) => false,
        Condition::Deferred(text) => Expression::parse(text)
            .and_then(|when| when.holds(&scope))
            .unwrap_or_else(|error| panic!("{text}: {error}")),
    };
    let steps = plan.steps().filter(is_done).collect();
    (steps, scope)
}

/// The proof that a task gets.
fn proof_of(task: &Task, scope: &Scope) -> Value {
    let params = Renderer::new(scope).render(&task.params, &Scope::new());
    params.unwrap_or_else(|error| panic!("{error}"))["proof"].clone()
}

/// What those steps do, and the proof for the promotion.
fn done_where(plan: &Plan, found: &Value) -> (Vec<String>, Value) {
    let (steps, scope) = steps_where(plan, found);
    let promotes = steps.iter().find_map(|step| match &step.work {
        Work::Act { tasks } => tasks.iter().find(|task| task.action == "pg.promote"),
        _ => None,
    });
    let proof = promotes.map_or(Value::Null, |task| proof_of(task, &scope));
    // Steps for further standbys do nothing here, since the shipped group has none.
    let told = steps.iter().map(|step| told(step)).filter(|told| !told.starts_with("nothing")).collect();
    (told, proof)
}

/// It used to be started each time, and replayed its log first, even if the standby had all of it.
#[test]
fn a_primary_that_has_died_is_started_only_where_the_standby_lacks_something() {
    let plan = planned("failover.yaml", &[]);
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
        // Its host is lost, and there is no proof.
        (json!({ "stopped": null, "complete": null, "rest": null }), vec![stop, start, ready], &Value::Null),
    ];
    for (found, before, proof) in cases {
        let expected = [before, vec!["transfer", "pg.promote pg2"]].concat();
        let (steps, by) = done_where(&plan, &found);
        assert_eq!((steps.iter().map(String::as_str).collect::<Vec<_>>(), &by), (expected, proof), "{found}");
    }
}

/// A plan of the failover, while the group keeps these facts.
fn failover_with(facts: &Value) -> Plan {
    planned_with(facts.as_object().cloned().into_iter().flatten().collect(), "failover.yaml", &[])
}

/// Both hosts had lost power. The old primary came back alone, was promoted and took writes. When it was lost again, the
/// standby took over without them, because commits had once waited for it.
#[test]
fn commits_that_waited_before_a_promotion_prove_nothing_after_it() {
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
        // The role has moved since, and the run ended before it could keep anything.
        (json!({ "synchronous": before, "waited": waited(1, "pg1") }), &Value::Null),
        (json!({ "synchronous": own, "waited": own }), &own),
        // The same, and the present primary is a member that was added after commits had begun to wait.
        (json!({ "synchronous": of_another, "waited": of_another }), &Value::Null),
        // These groups have no other fact from the version before.
        (json!({ "synchronous": before }), &before),
        (json!({ "synchronous": waited(1, "pg1") }), &Value::Null),
    ] {
        let host_is_lost = json!({ "stopped": null, "complete": null, "rest": null });
        assert_eq!(&done_where(&failover_with(&facts), &host_is_lost).1, proof, "{facts}");
    }
}

#[test]
fn each_promotion_ends_the_proof_that_commits_waited() {
    for file in ["switchover.yaml", "switch-site.yaml", "patch.yaml", "failover.yaml", "force.yaml", "start.yaml"] {
        let plan = planned(file, &[]);
        let steps: Vec<&Step> = plan.steps().collect();
        let promotes = steps.iter().position(|step| told(step).contains("promote")).expect("a promotion");
        // Once the role has moved, the proof names the new primary, and counts no more. If the role stays, only the fact
        // can say that, and the server must not take a write before.
        let moves = steps[..promotes].iter().any(|step| told(step) == "transfer");
        let ends = if moves { &steps[promotes..=promotes] } else { &steps[..promotes] };
        assert!(ends.iter().any(|step| step.keep.as_deref() == Some("waited")), "{file}");
    }
}

/// The old primary was started as a standby to send its remaining WAL, so a start alone does not restore it.
#[test]
fn failover_rollback_promotes_the_old_primary() {
    let dead = json!({ "role": "dead", "wal": 100 });
    for facts in [json!({}), json!({ "synchronous": { "timeline": 1, "standbys": ["pg2"] } })] {
        let plan = failover_with(&facts);
        // The old server is still replaying its WAL, and has not reported where that ends.
        let (steps, scope) = steps_where(&plan, &json!({ "stopped": dead, "complete": null, "rest": null }));
        let undo = steps.iter().flat_map(|step| &step.undo).filter(|task| task.action == "pg.promote");
        let proofs: Vec<Value> = undo.map(|task| proof_of(task, &scope)).collect();
        assert_eq!(proofs, std::slice::from_ref(&dead), "{facts}");
    }
}
