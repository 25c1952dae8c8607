//! Tests the checks that can refuse a run, as well as rollback and alerts. The tests use a fake user-defined product
//! whose state is a few files that they edit.

use std::{fs, time::Duration};

use baton_system_tests::{
    TestInstallation, eventually,
    procedure::{HOSTS, gate, write},
};
use baton_test_kit::poll::poll_until;
use rustix::process::Signal;
use serde_json::Value;

/// The group file's component definition. The service counts as running on a host while the file `HOST.up` exists.
const COMPONENT: &str = r#"components:
  service:
    on: database
    exclusive: true
    every: 200ms
    checks: 1
    probe: { command: { argv: [/bin/sh, -c, 'test -e "$0"', "${vars.files}/${host.name}.up"], stopped: exit_code == 1 } }
    stop: { exec.run: { argv: [/bin/sh, -c, 'rm -f "$0"', "${vars.files}/${host.name}.up"], repeatable: true } }
"#;
/// The part of the group file that defines how to read the replication status. Each host reports the lines of its file
/// `HOST.state`.
const SAMPLE: &str = r#"samples:
  replication:
    on: database
    every: 1s
    action: { exec.check: { argv: [/bin/sh, -c, 'cat "$0"', "${vars.files}/${host.name}.state"] } }
    primary: fields.role == 'primary'
    healthy: fields.error == ''
    reason: fields.error
    position: fields.position
"#;
const STOP: &str = r#"  - name: Stop the service
    on: old.database
    exec.run: { argv: [/bin/sh, -c, 'rm -f "$0"', "${vars.files}/${host.name}.up"], repeatable: true }
    undo: { exec.run: { argv: [/bin/sh, -c, 'touch "$0"', "${vars.files}/${host.name}.up"], repeatable: true } }
"#;
const START: &str = r#"  - name: Start the service
    on: new.database
    exec.run: { argv: [/bin/sh, -c, 'touch "$0"', "${vars.files}/${host.name}.up"], repeatable: true }
"#;
const TRANSFER: &str = "  - role.transfer: { detach_old: false }\n";
const EDIT: &str = r#"  - name: Point the application at it
    on: app
    unreachable: skip
    file.replace: { path: "${vars.files}/app.conf", find: "${old.database.name}", with: "${new.database.name}" }
"#;

fn runbook(name: &str, head: &str, steps: &[&str]) -> String {
    format!("runbook: {name}\n{head}steps:\n{}", steps.concat())
}

fn start_installation(group: &str, runbooks: &[(&str, &str)]) -> TestInstallation {
    let world = TestInstallation::start(&HOSTS);
    world.write("db1.up", "");
    set_state(&world, "db1", "primary", "", 5);
    set_state(&world, "db2", "standby", "", 5);
    write(&world, &format!("{COMPONENT}{group}"), runbooks);
    world.apply("shop");
    wait_for(&world, "the service is healthy", |status| status["components"][0]["health"] == "healthy");
    world
}

fn set_state(world: &TestInstallation, host: &str, role: &str, error: &str, position: u64) {
    let next = world.write("next.state", &format!("role: {role}\nerror: {error}\nposition: {position}\n"));
    fs::rename(next, world.path(&format!("{host}.state"))).expect("renamed");
}

fn wait_for(world: &TestInstallation, description: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(description, || {
        let status = world.json(&["status", "shop"]);
        if condition(&status) { Ok(status) } else { Err(status.to_string()) }
    })
}

fn alert<'a>(status: &'a Value, key: &str) -> Option<&'a Value> {
    status["matters"].as_array()?.iter().find(|alert| alert["key"] == key)
}

fn wait_for_alert(world: &TestInstallation, key: &str) -> Value {
    let status = wait_for(world, key, |status| alert(status, key).is_some());
    alert(&status, key).expect("the alert is present").clone()
}

#[test]
fn unhealthy_standby_blocks_switchover_and_automatic_failover() {
    let switchover = runbook("switchover", "", &[STOP, TRANSFER, START]);
    let failover = runbook("failover", "kind: forced\n", &[STOP, TRANSFER, START]);
    let automatic = "automatic: { mode: on, any: [service], for: 500ms, grace: 1s, runbook: failover, \
        two_primaries: accepted, max_data_loss: 1m }\n";
    let world =
        start_installation(&format!("{SAMPLE}{automatic}"), &[("switchover", &switchover), ("failover", &failover)]);

    set_state(&world, "db1", "primary", "", 6);
    world.baton(&["switchover", "shop", "--yes"]).assert_refused("BTN-0262", &["b is not ready"]);

    set_state(&world, "db2", "standby", "duplicate key", 6);
    eventually("status names the problem", || {
        let table = world.baton(&["status", "shop"]).stdout;
        if table.contains("standby b is not ready: duplicate key") { Ok(()) } else { Err(table) }
    });
    world.baton(&["switchover", "shop", "--yes"]).assert_refused("BTN-0262", &["duplicate key", "--override standby="]);
    world
        .baton(&["failover", "shop", "--yes"])
        .assert_refused("BTN-0170", &["duplicate key", "--accept-data-loss=shop"]);
    assert!(world.path("db1.up").exists());

    fs::remove_file(world.path("db1.up")).expect("removed");
    assert_eq!(wait_for_alert(&world, "shop/automatic/missed")["grade"], "critical");
    assert_eq!(world.json(&["runs", "shop"]), serde_json::json!([]));

    // The refusal must not be taken for that of the next failure.
    fs::write(world.path("db1.up"), "").expect("written");
    wait_for(&world, "the end of the failure is recorded", |status| {
        status["automatic"]["judged"]
            .as_array()
            .and_then(|all| all.last())
            .is_some_and(|last| last["what"] == "the failure has ended")
    });
    fs::remove_file(world.path("db1.up")).expect("removed");
    wait_for_alert(&world, "shop/automatic/missed");

    set_state(&world, "db2", "standby", "", 6);
    wait_for(&world, "the failover has moved the role", |status| status["primary"] == "b");
    world.wait_for_end("shop-1", "succeeded");
}

#[test]
fn failed_switchover_rolls_back_and_raises_alert() {
    let check = "  - { name: Check, on: new.database, exec.check: { argv: [/bin/sh, -c, 'test -e \"$0\"', \"${vars.files}/ok\"] } }\n";
    let switchover = runbook("switchover", "on_failure: rollback\n", &[STOP, check, TRANSFER, START]);
    let world = start_installation("", &[("switchover", &switchover)]);
    let failed = world.baton(&["switchover", "shop", "--yes"]);
    assert_eq!(failed.code, 1, "{failed:?}");
    world.wait_for_end("shop-1", "rolled back");
    assert!(world.path("db1.up").exists());
    assert!(wait_for_alert(&world, "shop/rollback")["says"].to_string().contains("Check"));

    world.write("ok", "");
    wait_for(&world, "the service is healthy", |status| status["components"][0]["health"] == "healthy");
    // Coordinators sample health twice a second, and may have missed a primary that served for less than that.
    eventually("downtime is measured without an objective", || {
        assert_eq!(world.baton(&["switchover", "shop", "--yes"]).code, 0);
        assert_eq!(alert(&world.json(&["status", "shop"]), "shop/rollback"), None);
        let measured = poll_until(Duration::from_secs(3), "the end of the outage", || {
            let status = world.json(&["status", "shop"]);
            anyhow::ensure!(!status["outage"]["to"].is_null(), "{status}");
            Ok(())
        });
        measured.map_err(|error| format!("{error:#}"))
    });
}

#[test]
fn host_skipped_by_run_raises_alert_until_its_steps_are_executed() {
    let switchover = runbook("switchover", "", &[STOP, TRANSFER, START, EDIT]);
    let mut world = start_installation("", &[("switchover", &switchover)]);
    // The dry run predicts that the last step would fail, because its file does not exist yet.
    world.baton(&["switchover", "shop", "--yes"]).assert_refused("BTN-0818", &["app.conf", "--anyway"]);
    assert!(world.path("db1.up").exists());

    world.write("app.conf", "host = db1\n");
    world.cluster.kill_agent("app1");
    let view = world.wait_for_end(&world.start_run(&["switchover", "shop"]), "succeeded");
    assert!(view["steps"].to_string().contains("of 3 coordinators"), "the evidence for the skip: {view}");
    world.cluster.start_agent(&world.registry, "app1").expect("started");
    world.wait_for_agents(&HOSTS);
    assert_eq!(wait_for_alert(&world, "shop/skipped")["command"], "baton run shop catch-up");

    world.baton(&["run", "shop", "catch-up", "-i", "host=db2", "--yes"]).assert_refused("BTN-0263", &["db2"]);
    world.wait_for_end(&world.start_run(&["run", "shop", "catch-up"]), "succeeded");
    assert_eq!(world.read("app.conf"), "host = db2\n");
    assert_eq!(alert(&world.json(&["status", "shop"]), "shop/skipped"), None);
}

#[test]
fn run_is_refused_if_later_step_needs_missing_executable() {
    let step = |action: &str| format!("  - {{ on: new.database, {action}: {{ argv: [\"${{vars.files}}/hook\"] }} }}\n");
    let install = r#"  - on: new.database
    exec.run: { argv: [/bin/sh, -c, 'ln -sf /bin/true "$0"', "${vars.files}/hook"], repeatable: true }
"#;
    let runbooks = [
        ("run", runbook("run", "", &[STOP, TRANSFER, START, &step("exec.run")])),
        ("check", runbook("check", "", &[STOP, TRANSFER, START, &step("exec.check")])),
        ("wait", runbook("wait", "", &[STOP, TRANSFER, START, &step("wait.until")])),
        ("install", runbook("install", "", &[STOP, TRANSFER, START, install, &step("exec.run")])),
    ];
    let world = start_installation("", &runbooks.each_ref().map(|(name, text)| (*name, text.as_str())));
    let programs = format!("programs = ['/bin/sh', '{}']", world.path("hook").display());
    let path = world.cluster.agent_directory("db2").join("policy.toml");
    let policy = fs::read_to_string(&path).expect("the policy");
    fs::write(&path, policy.replace("programs = ['/bin/sh']", &programs)).expect("written");
    assert!(world.cluster.signal_agent("db2", Signal::HUP));
    eventually("the policy allows the program", || {
        let plan = world.json(&["plan", "shop", "run"])["observations"].to_string();
        if plan.contains("BTN-0403") { Err(plan) } else { Ok(()) }
    });

    for name in ["run", "check", "wait"] {
        world.baton(&["run", "shop", name, "--yes"]).assert_refused("BTN-0818", &["hook", "BTN-0441"]);
    }
    world.write("hook", "not executable");
    world.baton(&["run", "shop", "run", "--yes"]).assert_refused("BTN-0818", &["not an executable file"]);
    assert!(world.path("db1.up").exists());
    world.wait_for_end(&world.start_run(&["run", "shop", "install"]), "succeeded");
}

#[test]
fn failover_to_standby_that_was_offline_requires_accepting_data_loss() {
    let sample = format!("{SAMPLE}    connected: fields.role == 'standby'\n    max_lag: 2s\n");
    let failover = runbook("failover", "kind: forced\n", &[STOP, TRANSFER, START]);
    let world = start_installation(&sample, &[("failover", &failover)]);
    let replication = |status: &Value, member: usize| status["members"][member]["replication"].clone();
    let seen = |status: &Value, member| replication(status, member)["seen"].as_u64().unwrap_or_default();
    wait_for(&world, "the standby is ready", |status| replication(status, 1)["assessment"] == "ready");

    fs::remove_file(world.path("db2.state")).expect("removed");
    wait_for(&world, "the standby is down", |status| replication(status, 1)["assessment"] == "unknown");
    set_state(&world, "db1", "primary", "", 900);
    wait_for(&world, "the primary has run alone for longer than max_lag", |status| {
        seen(status, 0) > seen(status, 1) + 4000
    });
    fs::remove_file(world.path("db1.state")).expect("removed");
    wait_for(&world, "the primary is lost", |status| replication(status, 0)["role"] != "primary");
    set_state(&world, "db2", "disconnected", "", 5);
    world.baton(&["failover", "shop", "--yes"]).assert_refused("BTN-0170", &["--accept-data-loss=shop"]);
}

#[test]
fn outage_alert_is_raised_even_while_run_is_in_progress() {
    let long_step = |name: &str| format!("  - name: Wait\n    {}", gate("host:db1", name));
    let backup = runbook("backup", "", &[&long_step("backup")]);
    let failover =
        runbook("failover", "kind: forced\n", &[STOP, &long_step("before"), TRANSFER, &long_step("after"), START]);
    let world = start_installation("stateless: true\n", &[("backup", &backup), ("failover", &failover)]);
    let is_outage =
        |status: &Value| alert(status, "shop/serving/service").is_some_and(|alert| alert["grade"] == "critical");

    let run = world.start_run(&["run", "shop", "backup"]);
    world.wait_for_gate("backup", 1);
    fs::remove_file(world.path("db1.up")).expect("removed");
    wait_for(&world, "an outage during the backup", is_outage);
    world.release("backup");
    world.wait_for_end(&run, "succeeded");

    let run = world.start_run(&["failover", "shop"]);
    for gate in ["before", "after"] {
        world.wait_for_gate(gate, 1);
        let status = world.json(&["status", "shop"]);
        assert!(is_outage(&status), "{gate} the transfer: {status}");
        world.release(gate);
    }
    world.wait_for_end(&run, "succeeded");
    wait_for(&world, "the outage has ended", |status| !is_outage(status));
}

#[test]
fn invalid_policy_file_raises_alert_until_corrected() {
    let world = start_installation("", &[("stop", &runbook("stop", "", &[STOP]))]);
    let path = world.cluster.agent_directory("db2").join("policy.toml");
    let policy = fs::read_to_string(&path).expect("the policy");
    let is_reported =
        |status: &Value| status["matters"].to_string().contains("the policy file of db2 was not reloaded");
    for (text, is_refused) in [(format!("{policy}\npaths = []\n"), true), (policy, false)] {
        fs::write(&path, text).expect("written");
        assert!(world.cluster.signal_agent("db2", Signal::HUP));
        wait_for(&world, "status follows the reload", |status| is_reported(status) == is_refused);
    }

    // An invalid drop-in is reported even without a reload.
    let directory = world.cluster.agent_directory("db2").join("policy.d");
    fs::create_dir_all(&directory).expect("created");
    fs::write(directory.join("site.toml"), "servics = []\n").expect("written");
    wait_for(&world, "an alert", |status| status["matters"].to_string().contains("the agent would not start again"));
}
