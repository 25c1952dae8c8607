//! Admission, rollback and alerts for a user-defined product, whose state is a few files that the tests edit.

use std::fs;

use baton_system_tests::{
    World, eventually,
    procedure::{HOSTS, gate, write},
};
use rustix::process::Signal;
use serde_json::Value;

/// The service runs on a host while the file `HOST.up` exists.
const COMPONENT: &str = r#"components:
  service:
    on: database
    exclusive: true
    every: 200ms
    checks: 1
    probe: { command: { argv: [/bin/sh, -c, 'test -e "$0"', "${vars.files}/${host.name}.up"], stopped: exit_code == 1 } }
    stop: { exec.run: { argv: [/bin/sh, -c, 'rm -f "$0"', "${vars.files}/${host.name}.up"], repeatable: true } }
"#;
/// Each host reports the lines of its file `HOST.state`.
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

fn start_world(group: &str, runbooks: &[(&str, &str)]) -> World {
    let world = World::start(&HOSTS);
    world.write("db1.up", "");
    set_state(&world, "db1", "primary", "", 5);
    set_state(&world, "db2", "standby", "", 5);
    write(&world, &format!("{COMPONENT}{group}"), runbooks);
    world.apply("shop");
    wait_for(&world, "the service is healthy", |status| status["components"][0]["health"] == "healthy");
    world
}

fn set_state(world: &World, host: &str, role: &str, error: &str, position: u64) {
    let next = world.write("next.state", &format!("role: {role}\nerror: {error}\nposition: {position}\n"));
    fs::rename(next, world.path(&format!("{host}.state"))).expect("renamed");
}

fn wait_for(world: &World, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    eventually(what, || {
        let status = world.json(&["status", "shop"]);
        if holds(&status) { Ok(status) } else { Err(status.to_string()) }
    })
}

fn alert<'a>(status: &'a Value, key: &str) -> Option<&'a Value> {
    status["matters"].as_array()?.iter().find(|alert| alert["key"] == key)
}

fn wait_for_alert(world: &World, key: &str) -> Value {
    let status = wait_for(world, key, |status| alert(status, key).is_some());
    alert(&status, key).expect("it was waited for").clone()
}

#[test]
fn unfit_standby_blocks_switchover_and_automatic_failover() {
    let switchover = runbook("switchover", "", &[STOP, TRANSFER, START]);
    let failover = runbook("failover", "kind: forced\n", &[STOP, TRANSFER, START]);
    let automatic =
        "automatic: { mode: on, any: [service], for: 500ms, grace: 1s, runbook: failover, two_primaries: accepted }\n";
    let world = start_world(&format!("{SAMPLE}{automatic}"), &[("switchover", &switchover), ("failover", &failover)]);

    set_state(&world, "db1", "primary", "", 6);
    world.baton(&["switchover", "shop", "--yes"]).is_refused("BTN-0262", &["b is not ready"]);

    set_state(&world, "db2", "standby", "duplicate key", 6);
    eventually("status names the problem", || {
        let table = world.baton(&["status", "shop"]).stdout;
        if table.contains("standby b is not ready: duplicate key") { Ok(()) } else { Err(table) }
    });
    world.baton(&["switchover", "shop", "--yes"]).is_refused("BTN-0262", &["duplicate key", "--override standby="]);
    world.baton(&["failover", "shop", "--yes"]).is_refused("BTN-0170", &["duplicate key", "--accept-data-loss=shop"]);
    assert!(world.path("db1.up").exists());

    fs::remove_file(world.path("db1.up")).expect("removed");
    assert_eq!(wait_for_alert(&world, "shop/automatic/missed")["grade"], "critical");
    assert_eq!(world.json(&["runs", "shop"]), serde_json::json!([]));

    set_state(&world, "db2", "standby", "", 6);
    wait_for(&world, "the failover has moved the role", |status| status["primary"] == "b");
    world.ends("shop-1", "succeeded");
}

#[test]
fn failed_switchover_rolls_back_and_raises_an_alert() {
    let check = "  - { name: Check, on: new.database, exec.check: { argv: [/bin/sh, -c, 'test -e \"$0\"', \"${vars.files}/ok\"] } }\n";
    let switchover = runbook("switchover", "on_failure: rollback\n", &[STOP, check, TRANSFER, START]);
    let world = start_world("", &[("switchover", &switchover)]);
    let failed = world.baton(&["switchover", "shop", "--yes"]);
    assert_eq!(failed.code, 1, "{failed:?}");
    world.ends("shop-1", "rolled back");
    assert!(world.path("db1.up").exists());
    assert!(wait_for_alert(&world, "shop/rollback")["says"].to_string().contains("Check"));

    world.write("ok", "");
    wait_for(&world, "the service is healthy", |status| status["components"][0]["health"] == "healthy");
    assert_eq!(world.baton(&["switchover", "shop", "--yes"]).code, 0);
    let status =
        wait_for(&world, "downtime is measured without an objective", |status| !status["outage"]["to"].is_null());
    assert_eq!(alert(&status, "shop/rollback"), None);
}

#[test]
fn predicted_failure_after_transfer_refuses_switchover() {
    let switchover = runbook("switchover", "", &[STOP, TRANSFER, START, EDIT]);
    let world = start_world("", &[("switchover", &switchover)]);
    world.baton(&["switchover", "shop", "--yes"]).is_refused("BTN-0818", &["app.conf", "--anyway"]);
    assert!(world.path("db1.up").exists());
}

#[test]
fn skipped_host_stays_an_alert_until_it_catches_up() {
    let switchover = runbook("switchover", "", &[STOP, TRANSFER, START, EDIT]);
    let mut world = start_world("", &[("switchover", &switchover)]);
    world.write("app.conf", "host = db1\n");
    world.cluster.kill_agent("app1");
    world.ends(&world.begin(&["switchover", "shop"]), "succeeded");
    world.cluster.start_agent(&world.registry, "app1").expect("started");
    world.ready(&HOSTS);
    assert_eq!(wait_for_alert(&world, "shop/skipped")["command"], "baton run shop catch-up");

    world.baton(&["run", "shop", "catch-up", "-i", "host=db2", "--yes"]).is_refused("BTN-0263", &["db2"]);
    world.ends(&world.begin(&["run", "shop", "catch-up"]), "succeeded");
    assert_eq!(world.read("app.conf"), "host = db2\n");
    assert_eq!(alert(&world.json(&["status", "shop"]), "shop/skipped"), None);
}

#[test]
fn outage_alert_follows_probes_during_runs() {
    let long_step = |name: &str| format!("  - name: Wait\n    {}", gate("host:db1", name));
    let backup = runbook("backup", "", &[&long_step("backup")]);
    let failover =
        runbook("failover", "kind: forced\n", &[STOP, &long_step("before"), TRANSFER, &long_step("after"), START]);
    let world = start_world("", &[("backup", &backup), ("failover", &failover)]);
    let is_outage =
        |status: &Value| alert(status, "shop/serving/service").is_some_and(|alert| alert["grade"] == "critical");

    let run = world.begin(&["run", "shop", "backup"]);
    world.begun("backup", 1);
    fs::remove_file(world.path("db1.up")).expect("removed");
    wait_for(&world, "an outage during the backup", is_outage);
    world.release("backup");
    world.ends(&run, "succeeded");

    let run = world.begin(&["failover", "shop"]);
    for gate in ["before", "after"] {
        world.begun(gate, 1);
        let status = world.json(&["status", "shop"]);
        assert!(is_outage(&status), "{gate} the transfer: {status}");
        world.release(gate);
    }
    world.ends(&run, "succeeded");
    wait_for(&world, "the outage has ended", |status| !is_outage(status));
}

#[test]
fn refused_policy_file_is_an_alert_until_corrected() {
    let world = start_world("", &[("stop", &runbook("stop", "", &[STOP]))]);
    let path = world.cluster.agent_directory("db2").join("policy.toml");
    let policy = fs::read_to_string(&path).expect("the policy");
    let is_reported =
        |status: &Value| status["matters"].to_string().contains("the policy file of db2 was not reloaded");
    for (text, is_refused) in [(format!("{policy}\npaths = []\n"), true), (policy, false)] {
        fs::write(&path, text).expect("written");
        assert!(world.cluster.signal_agent("db2", Signal::HUP));
        wait_for(&world, "status follows the reload", |status| is_reported(status) == is_refused);
    }
}

#[test]
fn check_refuses_a_probe_with_an_invalid_expression() {
    let world = World::start(&[]);
    let connection = "connection: { host: 127.0.0.1, database: shop, user: baton }";
    for probe in [
        format!("sql: {{ {connection}, sql: select 1 as one, expect: 'rows[0].one = 1' }}"),
        format!("sql: {{ {connection}, sql: select 1 as one, expect: 'row.one == 1' }}"),
        "command: { argv: [/bin/true], stopped: \"output = '${host.name}'\" }".to_owned(),
    ] {
        let stop = runbook("stop", "", &[STOP]);
        write(&world, &format!("components: {{ db: {{ on: database, probe: {{ {probe} }} }} }}\n"), &[("stop", &stop)]);
        let checked = world.baton(&["check", &world.path("shop.yaml").display().to_string()]);
        assert_eq!(checked.code, 2, "{probe}: {checked:?}");
        assert!(format!("{checked:?}").contains("shop.yaml:"), "{checked:?}");
    }
}
