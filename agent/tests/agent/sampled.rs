//! Tests `Sample` requests, which run an action outside any run, against a real `baton-agent` process. The agent
//! returns the results of read-only actions and rejects mutating ones.

use std::time::{Duration, Instant};

use crate::support::{AgentConnection, world::AgentTestEnv};
use baton_model::outcome::Fault;
use baton_proto::v1::{self as pb, from_agent::Message as Up, to_agent::Message as Down};
use baton_wire::agent as wire;
use serde_json::{Value, json};

async fn sample(peer: &mut AgentConnection, action: &str, params: Value, timeout_ms: u64) -> Result<Value, Fault> {
    let params = params.to_string().into_bytes().into();
    peer.send(Down::Sample(pb::Sample { request: 9, action: action.into(), params, timeout_ms })).await;
    let (request, answer) = peer
        .wait("Sampled", |message| match message {
            Up::Sampled(sampled) => Some(wire::parse_sampled(sampled.clone()).expect("well formed")),
            _ => None,
        })
        .await;
    assert_eq!(request, 9);
    answer
}

#[tokio::test]
async fn agent_rejects_mutating_actions_outside_a_run() {
    let mut env = AgentTestEnv::new();
    let (_coordinator, mut peer) = env.connect().await;
    let until = |script: &str| json!({ "argv": ["/bin/sh", "-c", script] });
    let found = |output: &str| Ok(json!({ "exit_code": 0, "output": output, "left_out": 0 }));
    assert_eq!(sample(&mut peer, "wait.until", until("echo lag 7"), 5000).await, found("lag 7"));

    let (effects, marker) = (env.path_string("effects"), env.path_string("marker"));
    std::fs::write(&effects, "").expect("written");
    let mutating_actions = [
        ("exec.run", until(&format!("echo done >> {effects}"))),
        ("file.line", json!({ "path": effects, "line": "done" })),
    ];
    for (action, params) in mutating_actions {
        assert_eq!(sample(&mut peer, action, params, 5000).await.expect_err("refused").code, "BTN-0439", "{action}");
    }
    assert_eq!(env.line_count("effects"), 0, "nothing was done");
    let codes = [
        ("wait.until", json!({ "argv": ["/bin/rm", "-f", marker] }), "BTN-0403"),
        ("wait.until", json!({ "argw": [] }), "BTN-0497"),
        ("no.such", json!({}), "BTN-0497"),
    ];
    for (action, params, code) in codes {
        assert_eq!(sample(&mut peer, action, params, 5000).await.expect_err("refused").code, code, "{action}");
    }

    // A wait that never succeeds returns an error after the requested timeout.
    let begun = Instant::now();
    let fault = sample(&mut peer, "wait.until", until("exit 1"), 300).await.expect_err("it times out");
    assert!(["BTN-0440", "BTN-0541"].contains(&fault.code.as_str()), "{fault}");
    assert!(begun.elapsed() < Duration::from_secs(20), "{:?}", begun.elapsed());
    // The agent still responds after the timeout.
    assert_eq!(sample(&mut peer, "exec.check", until("exit 0"), 5000).await, found(""));
}
