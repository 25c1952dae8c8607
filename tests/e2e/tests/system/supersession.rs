//! Tests failovers, aborts and owed steps when a host is lost during a run.

use baton_system_tests::{
    TestInstallation,
    procedure::{HOSTS, gate},
    world::eventually,
};

use crate::named_groups::define_group;

#[test]
fn interrupted_run_leaves_no_step_forgotten() {
    let mut world = TestInstallation::start(&HOSTS);
    assert_failed_hook_stays_owed(&world);
    assert_failover_restores_file_of_superseded_run(&world);
    assert_failover_halts_after_passing_unfenced_primary(&mut world);
    assert_abort_leaves_undo_on_lost_primary_for_catch_up(&mut world);
    // This part is last, because it leaves db1 down.
    assert_failover_restarts_application_of_superseded_run(&mut world);
}

/// An action that appends a line to the file `GROUP.NAME`.
fn record(name: &str) -> String {
    format!("exec.run: {{ argv: [/bin/sh, -c, 'echo done >> \"$0\"', \"${{vars.files}}/${{group.name}}.{name}\"] }}")
}

/// Returns how often the actions made by [`record`] have run.
fn counts<const N: usize>(world: &TestInstallation, group: &str, names: [&str; N]) -> [usize; N] {
    names.map(|name| world.lines(&format!("{group}.{name}")))
}

fn restart_agent(world: &mut TestInstallation, host: &str) {
    world.cluster.start_agent(&world.registry, host).expect("the agent starts");
    world.wait_for_agents(&[host]);
}

/// Starts a switchover that has stopped the application and the old primary, and is now working on the target.
fn interrupted_switchover(world: &TestInstallation, group: &str) -> String {
    let switchover = format!(
        "runbook: switchover\nsteps:\n  - {{ name: Stop the shop, on: app, {}, undo: {{ {} }} }}\n  \
         - {{ on: old.database, {}, undo: {{ {} }} }}\n  - name: Prepare\n    {}  - role.transfer: {{}}\n",
        record("app.stopped"),
        record("app.started"),
        record("db.stopped"),
        record("db.started"),
        gate("new.database", group),
    );
    let failover = format!(
        "runbook: failover\nkind: forced\nsteps:\n  - role.transfer: {{}}\n  - {{ on: new.database, {} }}\n",
        record("promoted")
    );
    define_group(world, group, "stateless: true\n", &[("switchover", &switchover), ("failover", &failover)]);
    let run = world.start_run(&["switchover", group]);
    world.wait_for_gate(group, 1);
    run
}

fn alerts(world: &TestInstallation, group: &str) -> String {
    world.baton(&["status", group, "-o", "json"]).document()["matters"].to_string()
}

fn assert_failover_restarts_application_of_superseded_run(world: &mut TestInstallation) {
    let run = interrupted_switchover(world, "shop");
    world.cluster.kill_agent("db1");
    let plan = world.json(&["plan", "shop", "failover"]);
    assert_eq!(plan["plan"]["supersedes"], run.as_str());
    assert!(plan["warnings"].to_string().contains("Stop the shop"), "{}", plan["warnings"]);
    let output = world.baton(&["failover", "shop", "--yes", "--override", "lease=db1 is off"]);
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(counts(world, "shop", ["promoted", "app.started", "db.started"]), [1, 1, 0]);
    // The agent ran the failover's task only after it had killed the switchover's.
    world.release("shop");
    assert_eq!(world.effects("shop"), 0);
    assert!(world.show(&run)["why"].to_string().contains("superseded by shop-2"));
}

fn assert_abort_leaves_undo_on_lost_primary_for_catch_up(world: &mut TestInstallation) {
    let run = interrupted_switchover(world, "billing");
    world.cluster.kill_agent("db1");
    assert_eq!(world.baton(&["abort", &run, "--reason", "db1 is lost"]).code, 0);
    world.wait_for_end(&run, "aborted");
    assert_eq!(counts(world, "billing", ["db.started", "app.started"]), [0, 1]);
    restart_agent(world, "db1");
    assert_eq!(world.baton(&["run", "billing", "catch-up", "--yes"]).code, 0);
    assert_eq!(world.lines("billing.db.started"), 1);
}

fn assert_failed_hook_stays_owed(world: &TestInstallation) {
    let switchover = format!(
        "runbook: switchover\nsteps:\n  - role.transfer: {{}}\n  - hook: after_promote\n  - {{ on: old.database, {} }}\n",
        record("repointed")
    );
    let hooks = format!(
        "hooks:\n  after_promote:\n    - {{ name: Read the address, on: app, register: address, exec.run: {{ argv: [/bin/sh, -c, 'cat \"$0\"', \"${{vars.files}}/address\"] }} }}\n    \
         - {{ when: address.exit_code == 0, on: app, {} }}\n",
        record("routed")
    );
    define_group(world, "stock", &hooks, &[("switchover", &switchover)]);
    assert_eq!(world.baton(&["switchover", "stock", "--yes"]).code, 3);
    assert_eq!(counts(world, "stock", ["repointed", "routed"]), [1, 0]);
    assert_eq!(world.baton(&["abort", "stock-1", "--reason", "later"]).code, 0);
    eventually("an alert about the owed steps", || {
        let alerts = alerts(world, "stock");
        (alerts.contains("left steps undone: Read the address") && alerts.contains("critical"))
            .then_some(())
            .ok_or(alerts)
    });
    world.write("address", "10.0.0.2");
    assert_eq!(world.baton(&["run", "stock", "catch-up", "--yes"]).code, 0);
    assert_eq!(counts(world, "stock", ["repointed", "routed"]), [1, 1]);
    assert!(!alerts(world, "stock").contains("stock-1"), "{}", alerts(world, "stock"));
}

fn assert_failover_halts_after_passing_unfenced_primary(world: &mut TestInstallation) {
    let failover = format!(
        "runbook: failover\nkind: forced\nsteps:\n  - name: Prepare\n    {}  - role.transfer: {{}}\n  - {{ on: new.database, {} }}\n",
        gate("new.database", "ledger"),
        record("promoted")
    );
    define_group(world, "ledger", "stateless: true\n", &[("failover", &failover)]);
    let run = world.start_run(&["failover", "ledger"]);
    world.wait_for_gate("ledger", 1);

    world.cluster.kill_agent("db1");
    eventually("the loss of db1", || {
        let alerts = alerts(world, "ledger");
        if alerts.contains("db1") { Ok(()) } else { Err(alerts) }
    });
    world.release("ledger");
    world.wait_for_run(&run, "halts", |view| view["phase"] == "halted");
    assert!(world.baton(&["show", &run]).stdout.contains(&format!("baton override {run} lease")));
    assert_eq!(world.lines("ledger.promoted"), 0);

    assert_eq!(world.baton(&["override", &run, "lease", "--reason", "db1 is off"]).code, 0);
    assert_eq!(world.baton(&["retry", &run]).code, 0);
    world.wait_for_end(&run, "succeeded");
    assert_eq!(world.lines("ledger.promoted"), 1);
    restart_agent(world, "db1");
}

fn assert_failover_restores_file_of_superseded_run(world: &TestInstallation) {
    let switchover = r#"runbook: switchover
steps:
  - name: Close the shop
    on: app
    file.line: { path: "${vars.files}/proxy.conf", matching: open, line: closed }
    undo: { file.restore: { path: "${vars.files}/proxy.conf" } }
  - confirm: Go on?
  - role.transfer: {}
"#;
    let failover = "runbook: failover\nkind: forced\nsteps:\n  - role.transfer: {}\n";
    world.write("proxy.conf", "open\n");
    define_group(world, "portal", "stateless: true\n", &[("switchover", switchover), ("failover", failover)]);

    assert_eq!(world.baton(&["switchover", "portal", "--yes"]).code, 3);
    assert_eq!(world.baton(&["failover", "portal", "--yes", "--reason", "test"]).code, 0);
    assert_eq!(world.read("proxy.conf"), "open\n");
    assert!(!alerts(world, "portal").contains("portal-1"), "{}", alerts(world, "portal"));
}
