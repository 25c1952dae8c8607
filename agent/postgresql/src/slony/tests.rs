//! Tests of the Slony actions that need no database server, such as the rejection of invalid parameters.

use std::{
    os::unix::process::CommandExt as _,
    process::{Child, Command},
    time::Duration,
};

use baton_action_kit::ActionTestFixture;
use baton_agent_host::action::ActionFailure;
use baton_test_kit::poll::wait_for;
use serde_json::{Value, json};

use super::{
    init::{self, TablesAndSequencesToReplicate},
    node::SlonyNode,
};
use crate::test_binder::action;

const LONG: Duration = Duration::from_secs(20);

fn server(name: &str, port: usize) -> Value {
    json!({ "name": name, "address": "127.0.0.1", "port": port, "user": "slony" })
}

/// Returns a tuple for each Slony action: its name, the names of its parameters that identify a server, and its other
/// parameters. The server parameters are in the order in which the action validates them.
fn actions() -> Vec<(&'static str, Vec<&'static str>, Value)> {
    let with_primary = || json!({ "primary": "A0" });
    vec![
        ("slony.state", vec!["server"], json!({})),
        ("slony.origin", vec!["server"], json!({})),
        ("slony.evidence", vec!["server"], json!({})),
        ("slony.advance_sequences", vec!["server"], json!({})),
        ("slony.drop", vec!["server"], json!({})),
        ("slony.copy", vec!["from", "to"], json!({})),
        ("slony.start", vec!["server"], json!({})),
        ("slony.init", vec!["origin"], with_primary()),
        ("slony.join", vec!["origin", "subscriber"], with_primary()),
        ("slony.subscribe", vec!["origin", "subscriber"], with_primary()),
        ("slony.caught_up", vec!["origin", "subscriber"], json!({})),
        ("slony.columns", vec!["origin", "subscriber"], json!({})),
        ("slony.move_set", vec!["old_origin", "new_origin"], json!({})),
        ("slony.failover", vec!["failed", "backup"], json!({})),
        ("slony.verify", vec!["origin"], json!({})),
        ("slony.lost_rows", vec!["server"], json!({ "evidence": {} })),
    ]
}

async fn rejection_message(name: &str, params: Value) -> String {
    let fixture = ActionTestFixture::new();
    match action(name, params).act(&fixture.context("1", LONG)).await {
        Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault)) => fault.to_string(),
        Ok(effect) => panic!("{name}: {effect:?}"),
    }
}

#[tokio::test]
async fn slony_actions_reject_invalid_parameters() {
    for (name, servers, mut params) in actions() {
        for (number, key) in servers.iter().enumerate() {
            params[*key] = server(&format!("A{number}"), number + 1);
        }
        params["databases"] = json!(["fdb"]);
        let changed = |key: &str, value: Value| {
            let mut changed = params.clone();
            changed[key] = value;
            changed
        };
        let bad_cluster = rejection_message(name, changed("cluster", json!("no name"))).await;
        assert!(
            bad_cluster.starts_with("BTN-0730 \"no name\" is not a valid Slony cluster name"),
            "{name}: {bad_cluster}"
        );
        let no_databases = rejection_message(name, changed("databases", json!([]))).await;
        assert!(no_databases.starts_with("BTN-0730 the list of databases is empty"), "{name}: {no_databases}");
        for key in servers {
            let mut bad_server = params[key].clone();
            bad_server["address"] = json!("no address");
            let bad_server = rejection_message(name, changed(key, bad_server)).await;
            assert!(bad_server.starts_with("BTN-0730 address \"no address\""), "{name}, {key}: {bad_server}");
        }
        if params.get("primary").is_some() {
            let wrong_direction = rejection_message(name, changed("primary", json!("B"))).await;
            assert!(
                wrong_direction.starts_with("BTN-0740 refusing to copy from A0: the primary is B"),
                "{name}: {wrong_direction}"
            );
        }
    }
}

#[tokio::test]
async fn slony_init_script_uses_configured_cluster_name_and_comment() {
    let fixture = ActionTestFixture::new();
    let server = serde_json::from_value(server("A", 5433)).expect("a server");
    let node = SlonyNode::of(&server, "fdb", "shop", &fixture.context("1", LONG)).await.expect("a node");
    let conninfo = "host=127.0.0.1 port=5433 dbname=fdb user=slony connect_timeout=5";
    assert_eq!((node.schema().as_str(), node.conninfo().as_str()), ("_shop", conninfo));
    let empty = TablesAndSequencesToReplicate::default();
    let script = init::build_init_script(&node, &empty, "Everything").expect("a script");
    let text = script.text();
    assert!(text.starts_with("cluster name = shop;\n") && text.contains("comment = 'Everything');"), "{text}");
}

/// A child process that is killed when the test ends.
struct KillOnDropChild(Child);

impl Drop for KillOnDropChild {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a process with this name that ignores SIGTERM.
async fn spawn_ignoring_sigterm(fixture: &ActionTestFixture, name: &str, script: &str) -> KillOnDropChild {
    let body = "trap '' TERM; mkfifo $0.fifo; exec 3<> $0.fifo; : > $0.up; read -r _ <&3";
    let path = fixture.script(script, body);
    let started = KillOnDropChild(Command::new("/bin/bash").arg0(name).arg(path).spawn().expect("started"));
    let up = fixture.path(&format!("{script}.up"));
    wait_for(|| up.exists()).await;
    started
}

#[tokio::test]
async fn slony_stop_terminates_only_processes_with_matching_arguments() {
    let (fixture, elsewhere) = (ActionTestFixture::new(), ActionTestFixture::new());
    let _own = [
        spawn_ignoring_sigterm(&fixture, "slon", "edb").await,
        spawn_ignoring_sigterm(&fixture, "bash", "watchdog").await,
    ];
    let mut other = spawn_ignoring_sigterm(&elsewhere, "slon", "edb").await;
    let stop = json!({
        "server": server("A", 1), "databases": ["fdb"], "arguments_contain": fixture.path(""),
        "watchdogs": [fixture.path("watchdog")], "grace": "300ms",
    });
    // The timeout is shorter than the default grace period, so the test passes only if the step's `grace` is used.
    let context = fixture.context("1", Duration::from_secs(9));
    let effect = action("slony.stop", stop).act(&context).await.expect("the matching processes are terminated");
    assert_eq!(effect.data, json!({ "slons": 1, "watchdogs": 1 }));
    assert!(other.0.try_wait().expect("a child").is_none(), "an unrelated slon was terminated");
}
