//! Tests failovers, aborts and owed steps when a host is lost during a run.

use baton_system_tests::{
    TestInstallation,
    procedure::{HOSTS, gate, write},
    world::eventually,
};

/// An action that appends a line to the file `name`.
fn record(name: &str) -> String {
    format!("exec.run: {{ argv: [/bin/sh, -c, 'echo done >> \"$0\"', \"${{vars.files}}/{name}\"] }}")
}

/// Starts a switchover that has stopped the application and the old primary, and is now working on the target.
fn interrupted_switchover() -> (TestInstallation, String) {
    let world = TestInstallation::start(&HOSTS);
    let switchover = format!(
        "runbook: switchover\nsteps:\n  - {{ name: Stop the shop, on: app, {}, undo: {{ {} }} }}\n  \
         - {{ on: old.database, {}, undo: {{ {} }} }}\n  - name: Prepare\n    {}  - role.transfer: {{}}\n",
        record("app.stopped"),
        record("app.started"),
        record("db.stopped"),
        record("db.started"),
        gate("new.database", "prepare"),
    );
    let failover = format!(
        "runbook: failover\nkind: forced\nsteps:\n  - role.transfer: {{}}\n  - {{ on: new.database, {} }}\n",
        record("promoted")
    );
    write(&world, "stateless: true\n", &[("switchover", &switchover), ("failover", &failover)]);
    world.apply("shop");
    let run = world.start_run(&["switchover", "shop"]);
    world.wait_for_gate("prepare", 1);
    (world, run)
}

fn alerts(world: &TestInstallation) -> String {
    world.baton(&["status", "-o", "json"]).document()["matters"].to_string()
}

#[test]
fn failover_supersedes_switchover_and_restarts_application() {
    let (mut world, run) = interrupted_switchover();
    world.cluster.kill_agent("db1");
    let plan = world.json(&["plan", "shop", "failover"]);
    assert_eq!(plan["plan"]["supersedes"], run.as_str());
    assert!(plan["warnings"].to_string().contains("Stop the shop"), "{}", plan["warnings"]);
    let output = world.baton(&["failover", "shop", "--yes", "--override", "lease=db1 is off"]);
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(["promoted", "app.started", "db.started"].map(|name| world.lines(name)), [1, 1, 0]);
    // The agent ran the failover's task only after it had killed the switchover's.
    world.release("prepare");
    assert_eq!(world.effects("prepare"), 0);
    assert!(world.show(&run)["why"].to_string().contains("superseded by shop-2"));
}

#[test]
fn abort_leaves_undo_on_lost_primary_for_catch_up() {
    let (mut world, run) = interrupted_switchover();
    world.cluster.kill_agent("db1");
    assert_eq!(world.baton(&["abort", &run, "--reason", "db1 is lost"]).code, 0);
    world.wait_for_end(&run, "aborted");
    assert_eq!(["db.started", "app.started"].map(|name| world.lines(name)), [0, 1]);
    world.cluster.start_agent(&world.registry, "db1").expect("the agent starts");
    world.wait_for_agents(&["db1"]);
    assert_eq!(world.baton(&["run", "shop", "catch-up", "--yes"]).code, 0);
    assert_eq!(world.lines("db.started"), 1);
}

#[test]
fn failed_hook_holds_up_no_other_step_and_stays_owed() {
    let world = TestInstallation::start(&HOSTS);
    let switchover = format!(
        "runbook: switchover\nsteps:\n  - role.transfer: {{}}\n  - hook: after_promote\n  - {{ on: old.database, {} }}\n",
        record("repointed")
    );
    let hooks = format!(
        "hooks:\n  after_promote:\n    - {{ name: Read the address, on: app, register: address, exec.run: {{ argv: [/bin/sh, -c, 'cat \"$0\"', \"${{vars.files}}/address\"] }} }}\n    \
         - {{ when: address.exit_code == 0, on: app, {} }}\n",
        record("routed")
    );
    write(&world, &hooks, &[("switchover", &switchover)]);
    world.apply("shop");
    assert_eq!(world.baton(&["switchover", "shop", "--yes"]).code, 3);
    assert_eq!(["repointed", "routed"].map(|name| world.lines(name)), [1, 0]);
    assert_eq!(world.baton(&["abort", "shop-1", "--reason", "later"]).code, 0);
    eventually("an alert about the owed steps", || {
        let alerts = alerts(&world);
        (alerts.contains("left steps undone: Read the address") && alerts.contains("critical"))
            .then_some(())
            .ok_or(alerts)
    });
    world.write("address", "10.0.0.2");
    assert_eq!(world.baton(&["run", "shop", "catch-up", "--yes"]).code, 0);
    assert_eq!(["repointed", "routed"].map(|name| world.lines(name)), [1, 1]);
    assert!(!alerts(&world).contains("shop-1"), "{}", alerts(&world));
}

#[test]
fn failover_halts_if_it_has_passed_a_lost_primary_that_nothing_fences() {
    let mut world = TestInstallation::start(&HOSTS);
    let failover = format!(
        "runbook: failover\nkind: forced\nsteps:\n  - name: Prepare\n    {}  - role.transfer: {{}}\n  - {{ on: new.database, {} }}\n",
        gate("new.database", "prepare"),
        record("promoted")
    );
    write(&world, "stateless: true\n", &[("failover", &failover)]);
    world.apply("shop");
    let run = world.start_run(&["failover", "shop"]);
    world.wait_for_gate("prepare", 1);

    world.cluster.kill_agent("db1");
    eventually("the loss of db1", || if alerts(&world).contains("db1") { Ok(()) } else { Err(alerts(&world)) });
    world.release("prepare");
    world.wait_for_run(&run, "halts", |view| view["phase"] == "halted");
    assert!(world.baton(&["show", &run]).stdout.contains(&format!("baton override {run} lease")));
    assert_eq!(world.lines("promoted"), 0);

    assert_eq!(world.baton(&["override", &run, "lease", "--reason", "db1 is off"]).code, 0);
    assert_eq!(world.baton(&["retry", &run]).code, 0);
    world.wait_for_end(&run, "succeeded");
    assert_eq!(world.lines("promoted"), 1);
}

/// Lets a failover supersede a switchover that has performed `step` on the application server.
fn supersede_after(step: &str) -> TestInstallation {
    let world = TestInstallation::start(&HOSTS);
    let switchover = format!(
        "runbook: switchover\nsteps:\n  - {{ name: Close the shop, on: app, {step} }}\n  - confirm: Go on?\n  - role.transfer: {{}}\n"
    );
    let failover = "runbook: failover\nkind: forced\nsteps:\n  - role.transfer: {}\n";
    write(&world, "stateless: true\n", &[("switchover", &switchover), ("failover", failover)]);
    world.write("proxy.conf", "open\n");
    world.apply("shop");

    assert_eq!(world.baton(&["switchover", "shop", "--yes"]).code, 3);
    assert_eq!(world.baton(&["failover", "shop", "--yes", "--reason", "test"]).code, 0);
    world
}

#[test]
fn failover_restores_file_of_superseded_run() {
    let path = r#"path: "${vars.files}/proxy.conf""#;
    let world = supersede_after(&format!(
        "file.line: {{ {path}, matching: open, line: closed }}, undo: {{ file.restore: {{ {path} }} }}"
    ));
    assert_eq!(std::fs::read_to_string(world.path("proxy.conf")).expect("the file"), "open\n");
    assert!(!alerts(&world).contains("shop-1"), "{}", alerts(&world));
}
