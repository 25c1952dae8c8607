//! Tests a stage with a thousand hosts that report one by one. To benchmark, use `BATON_HOSTS=5000` and `--release
//! --nocapture`.

use std::{sync::Arc, time::Instant};

use baton_engine::{
    apply::{LogPosition, apply},
    command::{LogCommand, Proposal},
    due::pending_work_except,
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    ids::StepId,
    outcome::TaskOutcome,
    plan::StepOperation,
};
use serde_json::{Map, Value, json};

use crate::fixture::*;

#[test]
fn step_on_thousand_hosts_completes_without_cloning_plan() {
    let many: usize = std::env::var("BATON_HOSTS").ok().and_then(|text| text.parse().ok()).unwrap_or(1000);
    let mut fixture = EngineFixture::new();
    let hosts: Vec<String> = (0..many).map(|n| format!("host{n:05}")).collect();
    let mut step = action_step("1", &hosts.iter().map(String::as_str).collect::<Vec<_>>());
    step.register = Some("found".to_owned());
    // In the second step, each host's parameters refer to that host's result from the first step.
    let mut next = step.clone();
    next.id = StepId("2".to_owned());
    let StepOperation::Act { tasks } = &mut next.work else { panic!("an action") };
    for task in tasks {
        (task.params, task.deferred) = (json!({ "name": "${found[host.name]}" }), true);
    }
    let mut plan = fixture.plan(vec![vec![step], vec![next]]);
    let names: Map<String, Value> = hosts.iter().map(|host| (host.clone(), json!({ "name": host }))).collect();
    plan.scope.insert("hosts".to_owned(), names.into());
    let run = started(fixture.try_start(plan));
    let plan = Arc::clone(&fixture.run(&run).plan);
    let began = Instant::now();
    let mut sent = std::collections::HashMap::new();
    for host in &hosts {
        for order in pending_work_except(&fixture.state, fixture.now, |task| sent.get(task).copied()).orders {
            sent.insert(order.task, order.index);
        }
        let task = fixture.task(&run, &format!("1@{host}#1"));
        let report = Box::new(fixture.build_report(TaskOutcome::Changed, Value::from(1)));
        let author = ChangeAuthor { who: ChangeActor::Agent(task.host.clone()), when: fixture.now, why: String::new() };
        let proposal = Proposal { author, request: None, command: LogCommand::ReportTask { task, report } };
        let position = LogPosition { index: fixture.state.index + 1, term: 3 };
        apply(&mut fixture.state, position, &proposal);
    }
    println!("{many} hosts: {:?}", began.elapsed());
    assert_eq!(sent.len(), many);
    assert_eq!(fixture.due().orders.len(), many, "the second stage is due everywhere");
    assert!(fixture.due().orders.iter().all(|order| order.params == json!({ "name": 1 })));
    assert_eq!(fixture.run(&run).registered["found"][&hosts[0]], json!(1));
    assert!(Arc::ptr_eq(&plan, &fixture.run(&run).plan), "the plan was copied");
}
