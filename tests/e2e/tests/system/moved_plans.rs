//! Tests that a group with a run in progress accepts neither another run nor a change to its files.

use baton_system_tests::{
    TestInstallation,
    procedure::{HOSTS, define, gate, write},
};

fn work() -> String {
    format!("runbook: work\nsteps:\n  - name: Work\n    {}", gate("app", "work"))
}
const MOVE: &str = "runbook: switchover\nsteps:\n  - role.transfer: {}\n";

#[test]
fn second_run_on_busy_group_is_refused() {
    let world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work()), ("switchover", MOVE)]);
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("work", 1);
    let remedy = format!("baton watch {run}");
    let expected = ["shop", run.as_str(), remedy.as_str()];
    world.baton(&["run", "shop", "work", "--yes"]).assert_refused("BTN-0101", &expected);
    world.baton(&["switchover", "shop", "--to", "b", "--yes"]).assert_refused("BTN-0101", &expected);
    // While a run is in progress, the group file and its runbooks cannot be changed either.
    write(&world, "description: other\n", &[("work", &work()), ("switchover", MOVE)]);
    let output = world.baton(&["apply", &world.path("shop.yaml").display().to_string()]);
    assert_ne!(output.code, 0, "a duplicate key must be refused: {output:?}");
    write(
        &world,
        "windows: { night: { days: [sun], from: '02:30', to: '05:00', time_zone: Europe/Berlin } }\n",
        &[("work", &work())],
    );
    world.baton(&["apply", &world.path("shop.yaml").display().to_string()]).assert_refused("BTN-0101", &[&run]);
    world.release("work");
    world.wait_for_end(&run, "succeeded");
    assert_eq!((world.effects("work"), world.json(&["status"])["groups"][0]["epoch"].as_u64()), (1, Some(1)));
    let next = world.baton(&["switchover", "shop", "--to", "b", "--yes"]);
    assert_eq!(next.code, 0, "the group is free again: {next:?}");
}
