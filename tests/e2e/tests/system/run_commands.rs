//! Tests the operator commands that control a run: halt, retry, skip, resume, abort, confirm and approve. Also tests
//! tasks whose outcome is unknown.

use baton_platform::identity::OperatorRole;
use baton_system_tests::{
    TestInstallation, eventually,
    procedure::{HOSTS, define, gate},
};

/// A runbook step that fails until the file `good` exists, and counts how often it runs.
const FLAKY: &str =
    "exec.run: { argv: [/bin/sh, -c, 'echo x >> \"$0/tries\"; test -e \"$0/good\"', \"${vars.files}\"] }";

#[test]
fn failed_step_can_be_retried_or_skipped() {
    let world = TestInstallation::start(&HOSTS);
    let runbook = format!(
        "runbook: work\nsteps:\n  - name: Flaky\n    on: app\n    {FLAKY}\n  - name: After\n    {}",
        gate("app", "after")
    );
    define(&world, &[("work", &runbook)]);
    world.release("after");

    let output = world.baton(&["run", "shop", "work", "--yes"]);
    assert_eq!((output.code, world.lines("tries"), world.effects("after")), (3, 1, 0), "{output:?}");
    world.baton(&["resume", "shop-1"]).assert_refused("BTN-0123", &["step 1", "BTN-0533", "baton retry shop-1"]);
    world.baton(&["skip", "shop-1"]).assert_refused("BTN-0122", &["--reason"]);
    world.baton(&["retry", "shop-1", "2"]).assert_refused("BTN-0119", &["1 on app1"]);
    assert_eq!(world.baton(&["retry", "shop-1", "--watch"]).code, 3);
    assert_eq!((world.lines("tries"), world.effects("after")), (2, 0));
    world.write("good", "");
    assert_eq!(world.baton(&["retry", "shop-1", "1", "--host", "app1", "--watch"]).code, 0);
    let view = world.wait_for_end("shop-1", "succeeded");
    assert_eq!(view["steps"][0]["tasks"][0]["attempt"], 3, "{view}");
    assert_eq!((world.lines("tries"), world.effects("after")), (3, 1));
    world.baton(&["retry", "shop-1"]).assert_refused("BTN-01", &["succeeded"]);

    std::fs::remove_file(world.path("good")).expect("removed");
    assert_eq!(world.baton(&["run", "shop", "work", "--yes"]).code, 3);
    assert_eq!(world.baton(&["skip", "shop-2", "1", "--reason", "done by hand", "--watch"]).code, 0);
    let view = world.wait_for_end("shop-2", "succeeded");
    let task = &view["steps"][0]["tasks"][0];
    assert_eq!(task["state"], "skipped", "{view}");
    assert!(
        task["summary"].as_str().expect("why").contains("operator: done by hand"),
        "the summary must name the operator and the reason: {view}"
    );
}

#[test]
fn approval_step_requires_second_operator() {
    let world = TestInstallation::start(&HOSTS);
    let runbook = format!(
        "runbook: work\nprechecks:\n  - confirm: Is the shop closed?\nsteps:\n  - name: Sign\n    approval: May ${{vars.files}} be changed?\n  - name: Work\n    {}",
        gate("app", "work")
    );
    define(&world, &[("work", &runbook)]);
    world.release("work");
    let output = world.baton_as("otto", OperatorRole::Approver, &["run", "shop", "work", "--yes"]);
    assert_eq!(output.code, 3, "{output:?}");
    let view = world.show("shop-1");
    assert_eq!((&view["waiting"], &view["phase"]), (&true.into(), &"running".into()), "{view}");
    assert_eq!(view["steps"][0]["question"], "Is the shop closed?", "{view}");
    assert_eq!(world.baton_as("otto", OperatorRole::Approver, &["confirm", "shop-1"]).code, 0);
    let waits = |view: &serde_json::Value| view["steps"][1]["state"] == "waiting";
    world.wait_for_run("shop-1", "waits for an approval", waits);
    world
        .baton_as("otto", OperatorRole::Approver, &["confirm", "shop-1"])
        .assert_refused("BTN-0151", &["baton approve"]);
    world.baton_as("otto", OperatorRole::Approver, &["approve", "shop-1"]).assert_refused("BTN-0117", &["otto"]);
    world
        .baton_as("otto", OperatorRole::Approver, &["skip", "shop-1", "1", "-r", "x"])
        .assert_refused("BTN-0117", &["otto"]);
    world
        .baton_as("anna", OperatorRole::Operator, &["approve", "shop-1"])
        .assert_refused("BTN-0305", &["requires approver"]);
    assert_eq!(world.effects("work"), 0);
    assert_eq!(world.baton_as("anne", OperatorRole::Approver, &["approve", "shop-1"]).code, 0);
    let view = world.wait_for_end("shop-1", "succeeded");
    assert!(view["steps"][1]["note"].as_str().expect("a note").contains("approved by"), "{view}");
    assert_eq!(world.effects("work"), 1);
    world.baton(&["confirm", "shop-1"]).assert_refused("BTN-01", &["shop-1"]);
}

#[test]
fn unreachable_host_is_skipped_when_step_allows() {
    let mut world = TestInstallation::start(&HOSTS);
    let runbook = format!(
        "runbook: work\nsteps:\n  - name: Tell everybody\n    on: [app, old.database]\n    unreachable: skip\n    exec.run: {{ argv: [/bin/sh, -c, 'echo told >> \"$0/told\"', \"${{vars.files}}\"] }}\n  - name: Work\n    {}",
        gate("old.database", "work")
    );
    define(&world, &[("work", &runbook)]);
    world.release("work");
    world.cluster.kill_agent("app1");
    eventually("app1 is disconnected", || {
        let hosts = world.json(&["hosts"]);
        let app = hosts.as_array().into_iter().flatten().find(|host| host["name"] == "app1").cloned();
        let reached = app.map(|host| host["reached_by"].to_string()).unwrap_or_default();
        if reached == "[]" { Ok(()) } else { Err(reached) }
    });
    let plan = world.json(&["plan", "shop", "work"]);
    assert!(plan["warnings"].to_string().contains("would be skipped on app1"), "{plan}");
    assert_eq!(world.baton(&["run", "shop", "work", "--yes"]).code, 0);
    let view = world.show("shop-1");
    let tasks = view["steps"][0]["tasks"].as_array().expect("tasks");
    let of = |host: &str| tasks.iter().find(|task| task["host"] == host).expect("a task");
    assert_eq!((&of("app1")["state"], &of("db1")["state"]), (&"skipped".into(), &"changed".into()), "{view}");
    assert!(of("app1")["summary"].as_str().expect("why").contains("of 3 coordinators"), "the evidence: {view}");
    assert_eq!((world.lines("told"), world.effects("work")), (1, 1));
}
