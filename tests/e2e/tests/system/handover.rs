//! Leader changes need no operator action: clients find the new leader, and watches, runs and sessions continue.

use std::process::{Child, Command};

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    procedure::{HOSTS, define, gate},
    world::in_background,
};
use rustix::process::{Pid, Signal, kill_process};

fn work() -> String {
    format!(
        "runbook: work\nsteps:\n  - name: First\n    {}  - name: Second\n    {}",
        gate("app", "first"),
        gate("host:db1", "second")
    )
}

/// A running `baton watch` process, killed on drop.
struct WatchProcess {
    child: Child,
    file: std::path::PathBuf,
}

impl WatchProcess {
    fn start(world: &TestInstallation, run: &str, more: &[&str]) -> Self {
        let mut arguments = vec!["watch", run];
        arguments.extend(more);
        let file = world.path(&format!("watched-{run}"));
        let command: Command = world.cluster.command(&arguments);
        Self { child: in_background(command, &file), file }
    }
    fn output(&self) -> String {
        std::fs::read_to_string(&self.file).unwrap_or_default()
    }
    fn wait_for_output(&self, expected: &str) {
        eventually(expected, || if self.output().contains(expected) { Ok(()) } else { Err(self.output()) });
    }
    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id() as i32).expect("a process");
        kill_process(pid, signal).expect("sent");
    }
    fn wait_for_exit(&mut self) -> i32 {
        let child = &mut self.child;
        let file = self.file.clone();
        eventually("the watch ends", || match child.try_wait().expect("poll the child process") {
            Some(status) => Ok(status.code().unwrap_or(-1)),
            None => Err(std::fs::read_to_string(&file).unwrap_or_default()),
        })
    }
}

impl Drop for WatchProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn watch_command_survives_leader_crash_and_reports_result() {
    let mut world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work())]);
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("first", 1);
    let mut watch = WatchProcess::start(&world, &run, &["-o", "json"]);
    watch.wait_for_output("\"running\"");
    let leader = world.cluster.leader().expect("a leader");
    world.cluster.kill_coordinator(leader);
    world.release("first");
    world.wait_for_gate("second", 1);
    world.release("second");
    assert_eq!(watch.wait_for_exit(), 0, "{}", watch.output());
    let output = watch.output();
    let last = output.lines().rfind(|line| line.starts_with('{')).expect("a line of JSON output");
    let last: serde_json::Value = serde_json::from_str(last).expect("a document");
    assert_eq!((&last["phase"], &last["id"]), (&"succeeded".into(), &run.as_str().into()), "{output}");
    assert_eq!((world.effects("first"), world.effects("second")), (1, 1));
}

#[test]
fn ctrl_c_stops_watch_command_but_not_run() {
    let world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work())]);
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("first", 1);
    let mut watch = WatchProcess::start(&world, &run, &[]);
    watch.wait_for_output("First");
    watch.signal(Signal::INT);
    assert_eq!(watch.wait_for_exit(), 130, "{}", watch.output());
    assert!(watch.output().contains(&format!("{run} continues")), "{}", watch.output());
    assert_eq!(world.show(&run)["phase"], "running");
    ["first", "second"].iter().for_each(|gate| world.release(gate));
    world.wait_for_end(&run, "succeeded");
    assert_eq!((world.effects("first"), world.effects("second")), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_leader_shutdown_transfers_leadership() {
    let mut world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work())]);
    let run = world.start_run(&["run", "shop", "work"]);
    world.wait_for_gate("first", 1);
    let term = world.json(&["cluster", "members"])["term"].as_u64().expect("a term");
    let leader = world.cluster.leader().expect("a leader");
    let status = world.cluster.stop_coordinator(leader).await.expect("the coordinator was running");
    assert!(status.success(), "{status:?}");
    let next = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    assert_ne!(next, leader);
    let after = world.json(&["cluster", "members"])["term"].as_u64().expect("a term");
    assert!(after > term, "term {after} after {term}");
    world.release("first");
    world.wait_for_gate("second", 1);
    world.cluster.start_coordinator(&world.registry, leader).expect("started");
    world.wait_for_agents(&HOSTS);
    // Transfer leadership with `baton cluster transfer` while a step's command is running.
    let to = format!("c{}", leader + 1);
    eventually("the leadership moves", || {
        let output = world.baton(&["cluster", "transfer", "--to", &to]);
        match world.cluster.leader() {
            Ok(now) if now == leader => Ok(()),
            other => Err(format!("{other:?}; {output:?}")),
        }
    });
    world.release("second");
    let view = world.wait_for_end(&run, "succeeded");
    assert_eq!((world.effects("first"), world.effects("second")), (1, 1), "{view}");
    assert_eq!((world.lines("begun.first"), world.lines("begun.second")), (1, 1), "{view}");
}

#[test]
fn followers_redirect_clients_to_leader() {
    let mut world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work())]);
    ["first", "second"].iter().for_each(|gate| world.release(gate));
    for number in 0..3 {
        let address = world.cluster.coordinator_address(number).to_string();
        let run = world.baton(&["--coordinator", &address, "run", "shop", "work", "--yes"]);
        assert_eq!(run.code, 0, "{number}: {run:?}");
        // Check that this coordinator reports the current leader. Poll, because leadership may have just moved.
        eventually("the leader is named", || {
            let status = world.baton(&["--coordinator", &address, "status", "-o", "json"]).document();
            let leader = format!("c{}", world.cluster.leader().map_err(|error| format!("{error:#}"))? + 1);
            if status["cluster"]["leader"] == leader { Ok(()) } else { Err(format!("{leader} leads: {status}")) }
        });
    }
    assert_eq!(world.effects("first"), 1, "only the first run may apply the change");
    // An isolated coordinator has no quorum, and responds that there is no leader.
    let leader = world.cluster.leader().expect("a leader");
    let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
    world.cluster.kill_coordinator(leader);
    world.cluster.kill_coordinator(one);
    let run_on_isolated = |world: &TestInstallation, number: usize| {
        let alone = world.cluster.coordinator_address(number).to_string();
        world.baton(&["--coordinator", &alone, "--timeout", "5s", "run", "shop", "work", "--yes", "--detach"])
    };
    run_on_isolated(&world, two).assert_error(6, "BTN-0804", &["majority"]);
    // A leader whose peers have died must also respond that there is no leader, even before it notices that it lost
    // leadership.
    world.cluster.start_coordinator(&world.registry, one).expect("started");
    let last = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    let other = if last == one { two } else { one };
    world.cluster.kill_coordinator(other);
    run_on_isolated(&world, last).assert_error(6, "BTN-0804", &["majority"]);
    world.cluster.start_coordinator(&world.registry, other).expect("started");
    world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    assert_eq!(
        world.json(&["runs", "shop"]).as_array().map(Vec::len),
        Some(3),
        "rejected requests must not start a run"
    );
}
