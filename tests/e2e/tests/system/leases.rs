//! Tests the CLI errors and status output for leases and automatic failover.

use baton_system_tests::{
    TestInstallation, eventually,
    procedure::{HOSTS, define, gate, write},
};

const COMPONENTS: &str =
    "components:\n  worker: { on: database, probe: { process: { program: baton-no-such-worker } }, exclusive: true }\n";
const NOTE: &str = "runbook: note\nsteps:\n  - on: app\n    file.line: { path: \"${vars.files}/notes\", line: x }\n";

#[test]
fn pausing_automatic_failover_requires_a_reason() {
    let world = TestInstallation::start(&HOSTS);
    define(&world, &[("note", NOTE)]);
    assert_eq!(world.baton(&["auto", "pause", "shop"]).code, 2, "a reason is required");
    let refused = world.baton(&["auto", "pause", "shop", "-r", " "]);
    assert!(refused.code == 5 && refused.stderr.contains("BTN-0122"), "{refused:?}");
    assert_eq!(world.baton(&["auto", "pause", "shop", "-r", "a disk is replaced"]).code, 0);
    let status = world.json(&["status", "shop"]);
    assert_eq!(status["automatic"]["paused"]["why"], "a disk is replaced", "{status}");
    let table = world.baton(&["status", "shop"]);
    assert!(
        table.stdout.contains("failover is paused by ") && table.stdout.contains("a disk is replaced"),
        "{table:?}"
    );
    assert_eq!(world.baton(&["auto", "resume", "shop"]).code, 0);
    assert!(world.json(&["status", "shop"])["automatic"]["paused"].is_null());
    assert_eq!(world.baton(&["auto", "rearm", "nobody", "-r", "x"]).code, 4, "there is no such group");
}

#[test]
fn enabling_automatic_failover_requires_fencing() {
    let world = TestInstallation::start(&HOSTS);
    let apply = |settings: &str| {
        let components = COMPONENTS.replace(", exclusive: true", "");
        // Use a one-hour failure threshold, so that the stopped worker does not trigger a failover during the test.
        let automatic = format!("automatic: {{ any: [worker], for: 1h, runbook: move, {settings} }}\n");
        let runbook = "runbook: move\nsteps:\n  - role.transfer: {}\n";
        write(&world, &format!("{components}{automatic}"), &[("move", runbook)]);
        world.baton(&["apply", &world.path("shop.yaml").display().to_string()])
    };
    apply("mode: on").assert_error(2, "BTN-0099", &["BTN-0012", "add a lease", "two_primaries: accepted"]);
    assert_eq!(world.json(&["status"])["groups"], serde_json::json!([]), "nothing is defined");
    let applied = apply("mode: on, to: a, two_primaries: accepted");
    assert_eq!(applied.code, 0, "{applied:?}");
    let warnings = world.json(&["status", "shop"])["warnings"].to_string();
    let reason = "its target a is already the primary";
    assert!(warnings.contains(&format!("automatic failover is on, but blocked: {reason}")), "{warnings}");
    let armed = world.baton(&["auto", "rearm", "shop", "-r", "looked into it"]);
    assert!(armed.code == 0 && armed.stdout.contains(reason), "{armed:?}");
}

/// Regression test: the leader did not resend a task to a restarted agent, so the step waited until its timeout. The
/// resend is needed in a group with a lease, where an agent does not start tasks that it received before its restart.
#[test]
fn restarted_agent_resumes_task_of_halted_run() {
    let mut world = TestInstallation::start(&HOSTS);
    let runbook = format!(
        "runbook: work\nsteps:\n  - together:\n      - name: Long\n        {}      - name: Wrong\n        on: app\n\
         \x20       exec.run: {{ argv: [/bin/sh, -c, 'exit 1'] }}\n",
        gate("host:db1", "long").replace("\n    ", "\n        ")
    );
    write(&world, &format!("{COMPONENTS}lease: 5s\n"), &[("work", &runbook)]);
    world.apply("shop");
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("long", 1);
    world.wait_for_run(&run, "is halted", |view| view["phase"] == "halted");
    world.cluster.kill_agent("db1");
    world.cluster.start_agent(&world.registry, "db1").expect("started");
    world.wait_for_gate("long", 2);
    world.release("long");
    eventually("the task takes effect exactly once", || {
        if world.effects("long") == 1 { Ok(()) } else { Err(world.read("begun.long")) }
    });
}
