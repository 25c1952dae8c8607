//! Tests recovery after the agent is killed during a task: it checks the host first, and reports only what it can
//! verify.

use std::path::Path;

use baton_model::outcome::TaskOutcome;
use baton_proto::v1::from_agent::Message as Up;
use baton_test_kit::poll::until;
use baton_wire::agent as wire;

use super::LONG;
use crate::support::{
    exec, order,
    world::{AgentTestEnv, start_and_connect},
};

#[tokio::test]
async fn restarted_agent_does_not_repeat_interrupted_task() {
    let mut env = AgentTestEnv::new();
    let (mut coordinator, mut peer) = env.connect().await;
    let (effects, marker) = (env.path_string("effects"), env.path_string("marker"));
    // The script creates its marker file and keeps running, so its effect is visible before it exits.
    let script = format!("echo done >> {effects}; touch {marker}; sleep 300");
    let params = serde_json::json!({ "argv": ["/bin/sh", "-c", script], "creates": marker });
    let observed = exec("1", (1, 10), params, LONG);
    // The effect of this command cannot be observed.
    let unverifiable = order("2", (1, 10), &format!("echo begun >> {}; sleep 300", env.path_string("blind")), LONG);
    peer.execute(&observed).await;
    peer.execute(&unverifiable).await;
    until("the effects", || {
        env.line_count("effects") == 1 && env.line_count("blind") == 1 && Path::new(&marker).exists()
    })
    .await;
    env.kill();

    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    let report = peer.finished(&observed.task).await;
    assert_eq!(report.outcome, TaskOutcome::Changed, "{report:?}");
    assert!(report.summary.contains("interrupted"), "{report:?}");
    let seen = peer.log.iter().find_map(|message| match message {
        Up::Finished(finished) => Some(wire::parse_finished(finished.clone()).expect("well formed")),
        _ => None,
    });
    let report = match seen {
        Some((task, _, report)) if task == unverifiable.task => report,
        _ => peer.finished(&unverifiable.task).await,
    };
    assert_eq!(report.outcome, TaskOutcome::Unknown, "{report:?}");
    assert_eq!((env.line_count("effects"), env.line_count("blind")), (1, 1));
}

#[tokio::test]
async fn restarted_agent_kills_leftover_processes_before_rerunning_idempotent_task() {
    let mut env = AgentTestEnv::new();
    let (mut coordinator, mut peer) = env.connect().await;
    let (effects, gate) = (env.path_string("effects"), env.path_string("gate"));
    // The shell has a child process that would outlive it.
    let script =
        format!("echo $$ >> {effects}; (until [ -e {gate} ]; do sleep 0.05; done; echo late >> {effects}.late) & wait");
    let params = serde_json::json!({ "argv": ["/bin/sh", "-c", script], "repeatable": true });
    let order = exec("1", (1, 10), params, LONG);
    peer.execute(&order).await;
    until("the first execution", || env.line_count("effects") == 1).await;
    env.kill();
    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    until("the second execution", || env.line_count("effects") == 2).await;
    std::fs::write(env.path("gate"), "").expect("written");
    assert_eq!(peer.finished(&order.task).await.outcome, TaskOutcome::Changed);
    assert_eq!(
        env.line_count("effects.late"),
        1,
        "the first execution's child was killed before the second execution began"
    );
}

#[tokio::test]
async fn failed_rerun_of_interrupted_task_has_unknown_outcome() {
    let mut env = AgentTestEnv::new();
    let (mut coordinator, mut peer) = env.connect().await;
    let effects = env.path_string("effects");
    let script = format!("[ -e {effects} ] && exit 1; echo done >> {effects}; sleep 300");
    let params = serde_json::json!({ "argv": ["/bin/sh", "-c", script], "repeatable": true });
    let order = exec("1", (1, 10), params, LONG);
    peer.execute(&order).await;
    until("the effect", || env.line_count("effects") == 1).await;
    env.kill();
    let mut peer = start_and_connect(&mut env, &mut coordinator, 1).await;
    let report = peer.finished(&order.task).await;
    assert_eq!(report.outcome, TaskOutcome::Unknown, "{report:?}");
    let fault = report.fault.expect("a fault");
    assert!(fault.code == "BTN-0533" && fault.message.contains("its effect is unknown"), "{fault:?}");
}
