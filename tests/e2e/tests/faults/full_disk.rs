//! Tests a coordinator or agent whose disk fills up while a run is in progress.

use std::fmt::Write as _;

use baton_system_tests::{
    TestInstallation, eventually,
    fault_target::ProcessUnderTest,
    procedure::{HOSTS, write},
    small_disk::{SizeLimitedTmpfs, can_mount},
};

use serde_json::Value;

use super::{
    assert_caught_up, assert_recovered, finish_run, follower, make_leader, retry, start_gated_run, start_next_run,
};

/// The size of the test file system. It is large enough for everything that a test writes before it fills the disk.
const MEBIBYTES: u32 = 32;

/// Repeatedly applies large group files with distinct descriptions until the process exits. Returns the last
/// acknowledged description and the number of acknowledged writes.
fn write_until_exit(world: &mut TestInstallation, target: ProcessUnderTest<'_>) -> (String, usize) {
    let (mut last, mut acknowledged) = (String::new(), 0);
    for number in 0.. {
        if target.exit_status(world).is_some() {
            return (last, acknowledged);
        }
        assert!(number < 400, "the process kept writing although its disk was full: {}", target.log(world));
        let mut text = format!("group: ledger-{}\ndescription: number {number}\nprimary: a\n", number % 4);
        text.push_str("members:\n  a: { hosts: { database: db1 } }\n  b: { hosts: { database: db2 } }\n");
        text.push_str("hosts:\n  db1: { address: 127.0.0.1 }\n  db2: { address: 127.0.0.1 }\nvars:\n");
        for line in 0..600 {
            let _ = writeln!(text, "  note{line}: \"{number} {}\"", "x".repeat(200));
        }
        let path = world.write("ledger.yaml", &text);
        let output = world.baton(&["apply", &path.display().to_string(), "--reason", "a test"]);
        // A request may fail with exit code 6 if the leader has just exited. A full disk on one coordinator must not
        // cause any other failure.
        if output.code == 0 {
            (last, acknowledged) = (format!("number {number}"), acknowledged + 1);
        } else {
            assert_eq!(output.code, 6, "{output:?}");
        }
    }
    unreachable!("the loop ends by its bound")
}

fn has_description(world: &TestInstallation, text: &str) -> bool {
    (0..4).any(|number| {
        let group = format!("ledger-{number}");
        let view = world.cluster.json(&["status", &group]);
        view.is_ok_and(|view| view["description"] == text || view["groups"][0]["description"] == text)
    })
}

/// `is_leader` selects whether the leader's or a follower's disk fills up. The disk must outlive the installation.
fn fill_disk_of_coordinator(world: &mut TestInstallation, run: &str, is_leader: bool) -> SizeLimitedTmpfs {
    let number = follower(world);
    let target = ProcessUnderTest::Coordinator(number);
    target.kill(world);
    let data = world.cluster.coordinator_directory(number).join("data");
    let disk = SizeLimitedTmpfs::over(&data, MEBIBYTES);
    target.start(world);
    world.wait_for_agents(&HOSTS);
    if is_leader {
        make_leader(world, number);
    }

    disk.fill();
    let (last, acknowledged) = write_until_exit(world, target);
    let name = format!("c{}", number + 1);
    let file = data.join("log.redb").display().to_string();
    target.expect_exit_with(world, &["BTN-0164", &name, &file, "No space left on device", "free space"]);
    assert!(acknowledged > 0, "the other coordinators acknowledged no write");
    // Restart with the disk still full, as systemd would. Either opening the log or the first write fails.
    target.restart_and_expect_exit_with(world, &["BTN-016", &name, &file, "No space left on device", "free space"]);

    finish_run(world, run);
    disk.free();
    target.start(world);
    assert_recovered(world);
    assert_caught_up(world, number, run, "succeeded");
    // Make the recovered coordinator the leader, to check that it has every write that the cluster acknowledged.
    make_leader(world, number);
    assert!(has_description(world, &last), "{last} was acknowledged");
    disk
}

#[test]
fn full_disk_of_agent_or_follower_loses_and_repeats_nothing() {
    if !can_mount() {
        return;
    }
    let mut world = TestInstallation::start(&HOSTS);
    let agent_disk = fill_disk_of_agent(&mut world);

    let run = start_next_run(&world);
    let follower_disk = fill_disk_of_coordinator(&mut world, &run, false);
    drop((world, agent_disk, follower_disk));
}

/// Defines the group `shop`. The disk must outlive the installation.
fn fill_disk_of_agent(world: &mut TestInstallation) -> SizeLimitedTmpfs {
    let target = ProcessUnderTest::Agent("app1");
    target.kill(world);
    let state = world.cluster.agent_directory("app1").join("state");
    let disk = SizeLimitedTmpfs::over(&state, MEBIBYTES);
    target.start(world);
    world.wait_for_agents(&HOSTS);
    // Use many steps, so that their journal entries eventually fill the disk.
    let mut steps = String::from("runbook: many\nsteps:\n");
    for number in 0..60 {
        let _ = write!(
            steps,
            "  - name: Line {number}\n    on: app\n    exec.run: {{ argv: [/bin/sh, -c, 'echo {number} >> \"${{vars.files}}/many\"; head -c 14000 /dev/zero | tr \"\\0\" x'], \
             unless: {{ argv: [/bin/sh, -c, 'grep -qx {number} \"${{vars.files}}/many\"'] }} }}\n"
        );
    }
    write(world, "", &[("many", &steps), ("work", &super::work())]);
    world.write("many", "");
    world.apply("shop");
    disk.fill();
    let run = world.start_run(&["run", "shop", "many"]);
    let file = state.join("journal.redb").display().to_string();
    // Two outcomes are valid, depending on which write hits the full disk first. If it is a journal write, the agent
    // exits. If it is a task's output, the task fails. In both cases the error must suggest a fix.
    let ended = eventually("the agent ends, or the run halts", || match target.exit_status(world) {
        Some(_) => Ok(true),
        None if world.summary(&run).is_ok_and(|summary| summary["phase"] == "halted") => Ok(false),
        None => Err(target.log(world)),
    });
    if ended {
        target.wait_for_log_line(world, 0, &["BTN-0451", &file, "No space left on device", "not full"]);
        target.restart_and_expect_exit_with(world, &["BTN-0451", &file, "No space left on device", "not full"]);
    } else {
        let view = world.show(&run);
        let faults: Vec<&Value> = view["steps"]
            .as_array()
            .expect("steps")
            .iter()
            .flat_map(|step| step["tasks"].as_array().expect("tasks"))
            .map(|task| &task["fault"])
            .filter(|fault| !fault.is_null())
            .collect();
        let [fault] = faults[..] else { panic!("one task failed: {view}") };
        let fault_text = fault.to_string();
        assert!(fault_text.contains("BTN-04") && fault_text.contains("No space left on device"), "{fault_text}");
        assert!(fault_text.contains("has free space") || fault_text.contains("has free disk space"), "{fault_text}");
    }
    // The rest of the cluster still responds normally.
    let output = world.baton(&["status"]);
    assert_eq!(output.code, 0, "{output:?}");
    let before = world.lines("many");

    disk.free();
    if !ended {
        retry(world, &run);
    }
    // A journal write can also end the agent just after the run has halted.
    eventually("the run succeeds", || {
        if target.exit_status(world).is_some() {
            target.start(world);
        }
        match world.summary(&run).is_ok_and(|summary| summary["phase"] == "succeeded") {
            true => Ok(()),
            false => Err(target.log(world)),
        }
    });
    let lines = world.read("many");
    let numbers: Vec<usize> = lines.lines().map(|line| line.parse().expect("a number")).collect();
    assert_eq!(numbers, (0..60).collect::<Vec<_>>(), "each line once, {before} of them before the disk was freed");
    world.wait_for_agents(&HOSTS);
    disk
}

mod long {
    use super::*;

    #[test]
    fn leader_with_full_disk_exits_and_new_leader_continues_run() {
        if !can_mount() {
            return;
        }
        let (mut world, run) = start_gated_run();
        let disk = fill_disk_of_coordinator(&mut world, &run, true);
        drop((world, disk));
    }
}
