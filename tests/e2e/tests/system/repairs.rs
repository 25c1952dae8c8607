//! Tests repairs in a group that has no `replication` section, as a user-defined product would have them.

use std::fs;

use baton_system_tests::{
    TestInstallation, eventually,
    procedure::{HOSTS, write},
};

const MOVE: &str = "runbook: move\nsteps:\n  - role.transfer: {}\n";
const RESTART: &str = r#"runbook: restart
inputs: { member: { type: member, required: true } }
steps:
  - on: input.member.database
    exec.run:
      argv: [/bin/sh, -c, 'echo >> "$0/restarts" && rm "$0/$1.down"', "${vars.files}", "${host.name}"]
      repeatable: true
"#;

/// Defines a worker on each database host, which counts as failed while the file `HOST.down` exists.
fn define(world: &TestInstallation) {
    let group = r#"components:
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
    write(world, group, &[("move", MOVE), ("restart", RESTART)]);
    world.apply("shop");

    // A probe that has never passed does not make its member count as failed.
    eventually("both workers are healthy", || {
        let components = world.json(&["status", "shop"])["components"].clone();
        if (0..2).all(|index| components[index]["health"] == "healthy") { Ok(()) } else { Err(components.to_string()) }
    });
}

fn wait_for_status(world: &TestInstallation, text: &str) {
    eventually(text, || {
        let status = world.json(&["status", "shop"]).to_string();
        if status.contains(text) { Ok(()) } else { Err(status) }
    });
}

#[test]
fn failed_standby_is_repaired_until_the_rate_limit() {
    let world = TestInstallation::start(&HOSTS);
    define(&world);
    for _ in 0..2 {
        world.write("db2.down", "");
        eventually("the repair", || if world.path("db2.down").exists() { Err("down".to_owned()) } else { Ok(()) });
    }
    world.write("db2.down", "");
    wait_for_status(&world, "rate limit");
    assert!(world.path("db2.down").exists());
    assert_eq!(fs::read_to_string(world.path("restarts")).expect("the repair ran").lines().count(), 2);
    assert_eq!(world.json(&["status", "shop"])["primary"], "a");
}
