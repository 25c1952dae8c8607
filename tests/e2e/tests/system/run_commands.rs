//! Tests the operator commands that confirm and approve the steps of a run.

use baton_platform::identity::OperatorRole;
use baton_system_tests::{
    TestInstallation,
    procedure::{HOSTS, define, gate},
};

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
