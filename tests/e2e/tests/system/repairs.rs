//! Tests repairs, and the steps that a finished run owes. The groups have no `replication` section, as a user-defined
//! product would have them.

use baton_platform::identity::OperatorRole;
use baton_system_tests::{
    CommandOutput, TestInstallation, eventually,
    procedure::{HOSTS, write},
};

const MOVE: &str = "runbook: move\nsteps:\n  - role.transfer: {}\n";
const MOVE_WITH_HOOK: &str = r#"runbook: move
steps:
  - role.transfer: {}
  - on: app
    independent: hook
    exec.run: { argv: [/bin/sh, -c, 'test -e "$0/fixed" && sleep 0.5 && echo >> "$0/effect.hook"', "${vars.files}"] }
"#;
const MOVE_WITH_APPROVAL: &str = "runbook: move\nsteps:\n  - role.transfer: {}\n  - approval: Open the shop?\n";
const RESTART: &str = r#"runbook: restart
inputs: { member: { type: member, required: true } }
steps:
  - on: input.member.database
    exec.run:
      argv: [/bin/sh, -c, 'echo >> "$0/restarts" && rm "$0/$1.down"', "${vars.files}", "${host.name}"]
      repeatable: true
"#;

/// A worker on each database host, which counts as failed while the file `HOST.down` exists.
const REPAIRS: &str = r#"components:
  worker:
    on: database
    every: 100ms
    checks: 1
    probe: { command: { argv: [/bin/sh, -c, 'test ! -e "$0"', "${vars.files}/${host.name}.down"] } }
automatic:
  mode: on
  any: [worker]
  for: 1h
  runbook: move
  two_primaries: accepted
  repairs:
    restart: { when: member.reachable && member.failed, for: 1s, rate_limit: 2/1h }
"#;

/// Applies the test group under another name, so that each check has its own primary and run numbers.
fn define(world: &TestInstallation, name: &str, more: &str, transfer: &str) {
    write(world, more, &[("move", transfer), ("restart", RESTART)]);
    world.write("shop.yaml", &world.read("shop.yaml").replace("group: shop", &format!("group: {name}")));
    world.apply("shop");
}

#[track_caller]
fn expect(world: &TestInstallation, name: &str, code: i32, line: &str) -> CommandOutput {
    let output = world.baton_as(name, OperatorRole::Admin, &Vec::from_iter(line.split(' ')));
    assert_eq!(output.code, code, "{name}: {line}: {output:?}");
    output
}

fn check_standby_is_repaired_until_rate_limit(world: &TestInstallation) {
    define(world, "mill", REPAIRS, MOVE);
    // A probe that has never passed does not make its member count as failed.
    eventually("both workers are healthy", || {
        let components = world.json(&["status", "mill"])["components"].clone();
        if (0..2).all(|index| components[index]["health"] == "healthy") { Ok(()) } else { Err(components.to_string()) }
    });

    for _ in 0..2 {
        world.write("db2.down", "");
        eventually("the repair", || if world.path("db2.down").exists() { Err("down".to_owned()) } else { Ok(()) });
    }
    world.write("db2.down", "");
    eventually("the rate limit", || {
        let status = world.json(&["status", "mill"]).to_string();
        if status.contains("rate limit") { Ok(()) } else { Err(status) }
    });

    assert!(world.path("db2.down").exists());
    assert_eq!(world.lines("restarts"), 2);
    assert_eq!(world.json(&["status", "mill"])["primary"], "a");
}

fn check_retry_performs_hook_left_to_repairs(world: &TestInstallation) {
    define(world, "shop", &REPAIRS.replace("for: 1s", "for: 1h"), MOVE_WITH_HOOK);
    expect(world, "ana", 3, "run shop move --to b --yes");
    eventually("the repair", || world.summary("shop-2"));
    world.wait_for_end("shop-2", "aborted");
    expect(world, "ana", 3, "retry shop-1 --watch");
    expect(world, "ana", 3, "watch shop-1");

    world.write("fixed", "");
    // A repair that began before the fix can still fail.
    let earlier = world.json(&["status", "shop"])["open_run"]["id"].take();
    if let Some(run) = earlier.as_str() {
        world.baton(&["watch", run]);
    }
    expect(world, "ana", 0, "retry shop-1 2 --host app1");
    expect(world, "ana", 0, "watch shop-1");
    assert_eq!(world.effects("hook"), 1);
}

fn check_author_cannot_approve_in_later_runs(world: &TestInstallation) {
    define(world, "bank", "", MOVE_WITH_APPROVAL);
    world.write("access.yaml", "access: { ana: { role: admin }, laptop: { role: admin, same_as: ana } }\n");
    world.apply("access");
    expect(world, "ana", 3, "run bank move --to b --yes");

    let starts = ["run bank catch-up --yes", "run bank catch-up --yes", "retry bank-1 --watch"];
    for (start, number) in starts.into_iter().zip(2..) {
        expect(world, "ana", 1, &format!("abort bank-{} -r later --watch", number - 1));
        expect(world, "robot", 3, start);
        for name in ["ana", "laptop", "robot"] {
            for verb in ["approve", "skip"] {
                expect(world, name, 5, &format!("{verb} bank-{number} 2 -r mine")).assert_refused("BTN-0117", &[]);
            }
        }
    }

    expect(world, "ben", 0, "approve bank-4");
    expect(world, "ana", 0, "watch bank-1");
}

#[test]
fn repairs_and_retries_act_only_within_their_limits() {
    let world = TestInstallation::start(&HOSTS);
    check_retry_performs_hook_left_to_repairs(&world);
    check_author_cannot_approve_in_later_runs(&world);
    check_standby_is_repaired_until_rate_limit(&world);
}
