//! Tests the checks that can refuse a run, as well as rollback and alerts. The tests use a fake user-defined product
//! whose state is a few files that they edit.

use std::{fs, time::Duration};

use baton_system_tests::{
    TestInstallation, eventually,
    procedure::{HOSTS, gate},
};
use baton_test_kit::poll::poll_until;
use rustix::process::Signal;
use serde_json::Value;

use crate::named_groups::define_group;

/// The group file's component. The service counts as running on a host while the file `GROUP.HOST.up` exists.
const COMPONENT: &str = r#"components:
  service:
    on: database
    exclusive: true
    every: 200ms
    checks: 1
    probe: { command: { argv: [/bin/sh, -c, 'test -e "$0"', "${vars.files}/${group.name}.${host.name}.up"], stopped: exit_code == 1 } }
    stop: { exec.run: { argv: [/bin/sh, -c, 'rm -f "$0"', "${vars.files}/${group.name}.${host.name}.up"], repeatable: true } }
"#;
/// The part of the group file that defines how to read the replication status. Each host reports the lines of its file
/// `GROUP.HOST.state`.
const SAMPLE: &str = r#"samples:
  replication:
    on: database
    every: 1s
    action: { exec.check: { argv: [/bin/sh, -c, 'cat "$0"', "${vars.files}/${group.name}.${host.name}.state"] } }
    primary: fields.role == 'primary'
    healthy: fields.error == ''
    reason: fields.error
    position: fields.position
"#;
const STOP: &str = r#"  - name: Stop the service
    on: old.database
    exec.run: { argv: [/bin/sh, -c, 'rm -f "$0"', "${vars.files}/${group.name}.${host.name}.up"], repeatable: true }
    undo: { exec.run: { argv: [/bin/sh, -c, 'touch "$0"', "${vars.files}/${group.name}.${host.name}.up"], repeatable: true } }
"#;
const START: &str = r#"  - name: Start the service
    on: new.database
    exec.run: { argv: [/bin/sh, -c, 'touch "$0"', "${vars.files}/${group.name}.${host.name}.up"], repeatable: true }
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

fn define_service(world: &TestInstallation, group: &str, more: &str, runbooks: &[(&str, &str)]) {
    world.write(&format!("{group}.db1.up"), "");
    define_group(world, group, &format!("{COMPONENT}{more}"), runbooks);
    wait_for_service(world, group);
}

fn set_state(world: &TestInstallation, host: &str, role: &str, error: &str, position: u64) {
    let next = world.write("next.state", &format!("role: {role}\nerror: {error}\nposition: {position}\n"));
    fs::rename(next, world.path(&format!("shop.{host}.state"))).expect("renamed");
}

fn wait_for(world: &TestInstallation, group: &str, description: &str, condition: impl Fn(&Value) -> bool) -> Value {
    eventually(description, || {
        let status = world.json(&["status", group]);
        if condition(&status) { Ok(status) } else { Err(status.to_string()) }
    })
}

fn wait_for_service(world: &TestInstallation, group: &str) {
    wait_for(world, group, "the service is healthy", |status| status["components"][0]["health"] == "healthy");
}

fn alert<'a>(status: &'a Value, key: &str) -> Option<&'a Value> {
    status["matters"].as_array()?.iter().find(|alert| alert["key"] == key)
}

fn wait_for_alert(world: &TestInstallation, key: &str) -> Value {
    let (group, _) = key.split_once('/').expect("the key begins with its group");
    let status = wait_for(world, group, key, |status| alert(status, key).is_some());
    alert(&status, key).expect("the alert is present").clone()
}

#[test]
fn faults_of_a_group_raise_alerts_and_block_moves() {
    let mut world = TestInstallation::start(&HOSTS);
    assert_unhealthy_standby_blocks_moves(&world);
    assert_rollback_raises_alert(&world);
    assert_skipped_host_raises_alert_until_catch_up(&mut world);
    assert_outage_raises_alert_during_run(&world);
    // This part is last, because it leaves an invalid file behind.
    assert_invalid_policy_raises_alert(&world);
}

fn assert_unhealthy_standby_blocks_moves(world: &TestInstallation) {
    let switchover = runbook("switchover", "", &[STOP, TRANSFER, START]);
    let failover = runbook("failover", "kind: forced\n", &[STOP, TRANSFER, START]);
    let automatic = "automatic: { mode: on, any: [service], for: 500ms, grace: 1s, runbook: failover, \
        two_primaries: accepted, max_data_loss: 1m }\n";
    set_state(world, "db1", "primary", "", 5);
    set_state(world, "db2", "standby", "", 5);
    define_service(
        world,
        "shop",
        &format!("{SAMPLE}{automatic}"),
        &[("switchover", &switchover), ("failover", &failover)],
    );

    set_state(world, "db1", "primary", "", 6);
    world.baton(&["switchover", "shop", "--yes"]).assert_refused("BTN-0262", &["b is not ready"]);

    set_state(world, "db2", "standby", "duplicate key", 6);
    eventually("status names the problem", || {
        let table = world.baton(&["status", "shop"]).stdout;
        if table.contains("standby b is not ready: duplicate key") { Ok(()) } else { Err(table) }
    });
    world.baton(&["switchover", "shop", "--yes"]).assert_refused("BTN-0262", &["duplicate key", "--override standby="]);
    world
        .baton(&["failover", "shop", "--yes"])
        .assert_refused("BTN-0170", &["duplicate key", "--accept-data-loss=shop"]);
    assert!(world.path("shop.db1.up").exists());

    fs::remove_file(world.path("shop.db1.up")).expect("removed");
    assert_eq!(wait_for_alert(world, "shop/automatic/missed")["grade"], "critical");
    assert_eq!(world.json(&["runs", "shop"]), serde_json::json!([]));

    // The refusal must not be taken for that of the next failure.
    fs::write(world.path("shop.db1.up"), "").expect("written");
    wait_for(world, "shop", "the end of the failure is recorded", |status| {
        status["automatic"]["judged"]
            .as_array()
            .and_then(|all| all.last())
            .is_some_and(|last| last["what"] == "the failure has ended")
    });
    fs::remove_file(world.path("shop.db1.up")).expect("removed");
    wait_for_alert(world, "shop/automatic/missed");

    set_state(world, "db2", "standby", "", 6);
    wait_for(world, "shop", "the failover has moved the role", |status| status["primary"] == "b");
    world.wait_for_end("shop-1", "succeeded");
}

fn assert_rollback_raises_alert(world: &TestInstallation) {
    let check = "  - { name: Check, on: new.database, exec.check: { argv: [/bin/sh, -c, 'test -e \"$0\"', \"${vars.files}/ok\"] } }\n";
    let switchover = runbook("switchover", "on_failure: rollback\n", &[STOP, check, TRANSFER, START]);
    define_service(world, "billing", "", &[("switchover", &switchover)]);
    let failed = world.baton(&["switchover", "billing", "--yes"]);
    assert_eq!(failed.code, 1, "{failed:?}");
    world.wait_for_end("billing-1", "rolled back");
    assert!(world.path("billing.db1.up").exists());
    assert!(wait_for_alert(world, "billing/rollback")["says"].to_string().contains("Check"));

    world.write("ok", "");
    wait_for_service(world, "billing");
    // Coordinators sample health twice a second, and may have missed a primary that served for less than that.
    eventually("downtime is measured without an objective", || {
        assert_eq!(world.baton(&["switchover", "billing", "--yes"]).code, 0);
        assert_eq!(alert(&world.json(&["status", "billing"]), "billing/rollback"), None);
        let measured = poll_until(Duration::from_secs(3), "the end of the outage", || {
            let status = world.json(&["status", "billing"]);
            anyhow::ensure!(!status["outage"]["to"].is_null(), "{status}");
            Ok(())
        });
        measured.map_err(|error| format!("{error:#}"))
    });
}

fn assert_skipped_host_raises_alert_until_catch_up(world: &mut TestInstallation) {
    let switchover = runbook("switchover", "", &[STOP, TRANSFER, START, EDIT]);
    define_service(world, "stock", "", &[("switchover", &switchover)]);
    // The dry run predicts that the last step would fail, because its file does not exist yet.
    world.baton(&["switchover", "stock", "--yes"]).assert_refused("BTN-0818", &["app.conf", "--anyway"]);
    assert!(world.path("stock.db1.up").exists());

    world.write("app.conf", "host = db1\n");
    world.cluster.kill_agent("app1");
    let view = world.wait_for_end(&world.start_run(&["switchover", "stock"]), "succeeded");
    assert!(view["steps"].to_string().contains("of 3 coordinators"), "the evidence for the skip: {view}");
    world.cluster.start_agent(&world.registry, "app1").expect("started");
    world.wait_for_agents(&HOSTS);
    assert_eq!(wait_for_alert(world, "stock/skipped")["command"], "baton run stock catch-up");

    world.baton(&["run", "stock", "catch-up", "-i", "host=db2", "--yes"]).assert_refused("BTN-0263", &["db2"]);
    world.wait_for_end(&world.start_run(&["run", "stock", "catch-up"]), "succeeded");
    assert_eq!(world.read("app.conf"), "host = db2\n");
    assert_eq!(alert(&world.json(&["status", "stock"]), "stock/skipped"), None);
}

fn assert_outage_raises_alert_during_run(world: &TestInstallation) {
    let long_step = |name: &str| format!("  - name: Wait\n    {}", gate("host:db1", name));
    let backup = runbook("backup", "", &[&long_step("backup")]);
    let failover =
        runbook("failover", "kind: forced\n", &[STOP, &long_step("before"), TRANSFER, &long_step("after"), START]);
    define_service(world, "ledger", "stateless: true\n", &[("backup", &backup), ("failover", &failover)]);
    let is_outage =
        |status: &Value| alert(status, "ledger/serving/service").is_some_and(|alert| alert["grade"] == "critical");

    let run = world.start_run(&["run", "ledger", "backup"]);
    world.wait_for_gate("backup", 1);
    fs::remove_file(world.path("ledger.db1.up")).expect("removed");
    wait_for(world, "ledger", "an outage during the backup", is_outage);
    world.release("backup");
    world.wait_for_end(&run, "succeeded");

    let run = world.start_run(&["failover", "ledger"]);
    for gate in ["before", "after"] {
        world.wait_for_gate(gate, 1);
        let status = world.json(&["status", "ledger"]);
        assert!(is_outage(&status), "{gate} the transfer: {status}");
        world.release(gate);
    }
    world.wait_for_end(&run, "succeeded");
    wait_for(world, "ledger", "the outage has ended", |status| !is_outage(status));
}

fn assert_invalid_policy_raises_alert(world: &TestInstallation) {
    let path = world.cluster.agent_directory("db2").join("policy.toml");
    let policy = fs::read_to_string(&path).expect("the policy");
    let is_reported =
        |status: &Value| status["matters"].to_string().contains("the policy file of db2 was not reloaded");
    for (text, is_refused) in [(format!("{policy}\npaths = []\n"), true), (policy, false)] {
        fs::write(&path, text).expect("written");
        assert!(world.cluster.signal_agent("db2", Signal::HUP));
        wait_for(world, "shop", "status follows the reload", |status| is_reported(status) == is_refused);
    }

    // An invalid drop-in is reported even without a reload.
    let directory = world.cluster.agent_directory("db2").join("policy.d");
    fs::create_dir_all(&directory).expect("created");
    fs::write(directory.join("site.toml"), "servics = []\n").expect("written");
    wait_for(world, "shop", "an alert", |status| {
        status["matters"].to_string().contains("the agent would not start again")
    });
}
