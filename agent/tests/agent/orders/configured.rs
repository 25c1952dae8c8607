//! Tests that each key of `agent.toml` takes effect, and that `--check-config` reports errors without starting the
//! agent.

use std::{fs, os::unix::fs::PermissionsExt, process::Command};

use baton_model::order::TaskOrder;
use baton_proto::v1::from_agent::Message as Up;
use baton_test_kit::poll::until;
use serde_json::{Value, json};

use super::LONG;
use crate::support::{AgentConnection, agent_identity, exec, order, world::AgentTestEnv};

#[test]
fn check_config_flag_reports_errors_without_starting_agent() {
    let env = AgentTestEnv::new();
    let identity = agent_identity(&env.authority, env.directory.path(), "db1");
    let (state, policy) = (env.path("state"), env.path("policy.toml"));
    fs::write(&policy, &env.policy).expect("written");
    let good = format!(
        "identity = {identity:?}\ncoordinators = [\"127.0.0.1:7400\"]\nstate = {state:?}\npolicy = {policy:?}\n"
    );
    for (text, is_good, expected) in [
        (good.clone(), true, "configuration is valid for host db1"),
        (format!("{good}[secrets]\ndirectory = \"/nowhere\"\n"), true, "/nowhere cannot be used: No such file"),
        (good.replace("agent-db1", "nobody"), false, "nobody"),
        (good.replace("policy.toml", "nothing.toml"), false, "nothing.toml"),
        (good.replace(&format!("{state:?}"), &format!("{policy:?}")), false, "cannot write its journal in"),
        (good.replace("127.0.0.1:7400", "c1"), false, "invalid address `c1`"),
    ] {
        let file = env.path("own.toml");
        fs::write(&file, text).expect("written");
        let mut agent = Command::new(env!("CARGO_BIN_EXE_baton-agent"));
        let output = agent.arg("--check-config").arg("--config").arg(&file).output().expect("it runs");
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        assert!(output.status.success() == is_good && printed.contains(expected), "{printed}");
    }
    assert!(!state.exists());
}

fn heartbeat_times(peer: &AgentConnection) -> Vec<u64> {
    let of = |message: &Up| match message {
        Up::Heartbeat(beat) => Some(beat.sent_monotonic_ms),
        _ => None,
    };
    peer.log.iter().filter_map(of).collect()
}

#[tokio::test]
async fn agent_applies_configuration_file_settings() {
    let mut env = AgentTestEnv::new();
    env.policy += "services = ['app']\n";
    fs::create_dir(env.path("scripts")).expect("made");
    let script = env.path("scripts/app");
    fs::write(&script, "#!/bin/sh\necho app is running\n").expect("written");
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("set");
    env.configuration = format!(
        "heartbeat_max = \"800ms\"\ntasks_max = 1\ninit_scripts = {:?}\n\
         [log]\nformat = \"json\"\nfilter = \"baton_agent::session=info\"\nfile = {:?}\n",
        env.path("scripts"),
        env.path("agent.log"),
    );
    let (_coordinator, mut peer) = env.connect().await;
    assert!(env.path("state/journal.redb").exists());

    // The coordinator asked for one heartbeat per second. A shorter gap proves that the agent applied `heartbeat_max`
    // from its configuration.
    peer.until("two heartbeats soon after each other", async |peer| {
        heartbeat_times(peer).windows(2).any(|two| two[1] - two[0] < 950)
    })
    .await;

    let (effects, gate) = (env.path_string("effects"), env.path_string("gate"));
    let script = format!("until [ -e {gate} ]; do sleep 0.05; done; sleep 0.3; echo first >> {effects}");
    let first = order("1", (1, 10), &script, LONG);
    let second = order("2", (1, 10), &format!("echo second >> {effects}"), LONG);
    for order in [&first, &second] {
        peer.execute(order).await;
        peer.accepted(&order.task).await;
    }
    fs::write(&gate, "").expect("written");
    peer.finished(&second.task).await;
    assert_eq!(fs::read_to_string(&effects).expect("read"), "first\nsecond\n");

    let params = json!({ "name": "app", "manager": "sysv" });
    let status_order = TaskOrder { action: "service.running".into(), ..exec("3", (1, 10), params, LONG) };
    let report = peer.run(&status_order).await;
    assert!(report.fault.is_none(), "{report:?}");

    let log = || fs::read_to_string(env.path("agent.log")).unwrap_or_default();
    until("the session's log message", || log().contains("session established")).await;
    let log = log();
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert!(lines.iter().all(|line| line["message"] != "agent started"), "{log}");
}
