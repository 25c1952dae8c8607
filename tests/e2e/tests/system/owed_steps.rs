//! Tests retries and approvals of the steps that a finished run owes.

use baton_platform::identity::OperatorRole;
use baton_system_tests::{
    CommandOutput, TestInstallation, eventually,
    procedure::{HOSTS, define, write},
};

const MOVE_WITH_HOOK: &str = r#"runbook: move
steps:
  - role.transfer: {}
  - on: app
    independent: hook
    exec.run: { argv: [/bin/sh, -c, 'test -e "$0/fixed" && sleep 0.5 && echo >> "$0/effect.hook"', "${vars.files}"] }
"#;
const MOVE_WITH_APPROVAL: &str = "runbook: move\nsteps:\n  - role.transfer: {}\n  - approval: Open the shop?\n";
const RESTART: &str = "runbook: restart\nsteps:\n  - { on: app, exec.check: { argv: [/bin/sh, -c, 'true'] } }\n";
const REPAIRS: &str = "components:
  worker: { on: database, every: 200ms, checks: 1, probe: { command: { argv: [/bin/sh, -c, 'true'] } } }
automatic:
  mode: on
  any: [worker]
  for: 1h
  runbook: move
  two_primaries: accepted
  repairs:
    restart: { when: member.reachable && member.failed, for: 1h }
";

#[track_caller]
fn expect(world: &TestInstallation, name: &str, code: i32, line: &str) -> CommandOutput {
    let output = world.baton_as(name, OperatorRole::Admin, &Vec::from_iter(line.split(' ')));
    assert_eq!(output.code, code, "{name}: {line}: {output:?}");
    output
}

/// Returns once the first repair has failed at the hook too.
fn leave_hook_to_repairs() -> TestInstallation {
    let world = TestInstallation::start(&HOSTS);
    write(&world, REPAIRS, &[("move", MOVE_WITH_HOOK), ("restart", RESTART)]);
    world.apply("shop");
    expect(&world, "ana", 3, "run shop move --to b --yes");
    eventually("the repair", || world.summary("shop-2"));
    world.wait_for_end("shop-2", "aborted");
    world
}

#[test]
fn retry_performs_hook_that_was_left_to_repairs() {
    let world = leave_hook_to_repairs();
    expect(&world, "ana", 3, "retry shop-1 --watch");
    expect(&world, "ana", 3, "watch shop-1");

    world.write("fixed", "");
    // A repair that began before the fix can still fail.
    let earlier = world.json(&["status", "shop"])["open_run"]["id"].take();
    if let Some(run) = earlier.as_str() {
        world.baton(&["watch", run]);
    }
    expect(&world, "ana", 0, "retry shop-1 2 --host app1");
    expect(&world, "ana", 0, "watch shop-1");
    assert_eq!(world.effects("hook"), 1);
}

#[test]
fn author_cannot_approve_own_step_in_later_runs() {
    let world = TestInstallation::start(&HOSTS);
    define(&world, &[("move", MOVE_WITH_APPROVAL)]);
    world.write("access.yaml", "access: { ana: { role: admin }, laptop: { role: admin, same_as: ana } }\n");
    world.apply("access");
    expect(&world, "ana", 3, "run shop move --to b --yes");

    let starts = ["run shop catch-up --yes", "run shop catch-up --yes", "retry shop-1 --watch"];
    for (start, number) in starts.into_iter().zip(2..) {
        expect(&world, "ana", 1, &format!("abort shop-{} -r later --watch", number - 1));
        expect(&world, "robot", 3, start);
        for name in ["ana", "laptop", "robot"] {
            for verb in ["approve", "skip"] {
                expect(&world, name, 5, &format!("{verb} shop-{number} 2 -r mine")).assert_refused("BTN-0117", &[]);
            }
        }
    }

    expect(&world, "ben", 0, "approve shop-4");
    expect(&world, "ana", 0, "watch shop-1");
}
