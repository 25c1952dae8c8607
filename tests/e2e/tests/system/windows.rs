//! Tests steps that wait for a maintenance window. The wait appears in `baton status` and survives a crash of all
//! coordinators. It ends when an operator overrides the window, or when the window is open according to the
//! coordinators' clocks.

use std::time::{SystemTime, UNIX_EPOCH};

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    procedure::{HOSTS, gate, write},
    world::format_run,
};

/// Returns the time `hours` from now, as `HH:MM` in UTC.
fn hours_from_now(hours: i64) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let minutes = now.saturating_add_signed(hours * 3600) / 60;
    format!("{:02}:{:02}", minutes / 60 % 24, minutes % 60)
}

/// Applies a group with two maintenance windows: `later` opens in three hours, and `present` is already open. The
/// runbook waits for the one named by `window`.
fn define(world: &TestInstallation, window: &str) {
    let runbook = format!(
        "runbook: work\nsteps:\n  - name: Before\n    {}  - together:\n      - name: At night\n        window: {window}\n        {}      - name: Beside it\n        {}",
        gate("app", "${group.name}.before"),
        gate("app", "night").replace("\n    ", "\n        "),
        gate("old.database", "beside").replace("\n    ", "\n        "),
    );
    let windows = format!(
        "windows:\n  later: {{ from: \"{}\", to: \"{}\", time_zone: Etc/UTC }}\n  present: {{ from: \"{}\", to: \"{}\", time_zone: Europe/Berlin }}\n",
        hours_from_now(3),
        hours_from_now(4),
        // Start the `present` window at the current UTC time of day. The window is in Berlin time, which is one or two
        // hours ahead, so it is already open.
        hours_from_now(0),
        hours_from_now(4),
    );
    write(world, &windows, &[("work", &runbook)]);
    world.apply("shop");
    for gate in ["shop.before", "night", "beside"] {
        world.release(gate);
    }
}

fn assert_waits_for_window(world: &TestInstallation, run: &str) {
    let view = world.wait_for_run(run, "waits for its window", |view| {
        view["why"].as_str().is_some_and(|reason| reason.starts_with("step 2.1 waits for window later, which opens 20"))
    });
    assert_eq!((&view["phase"], &view["waiting"]), (&"running".into(), &false.into()), "{}", format_run(&view));
    assert_eq!((world.effects("shop.before"), world.lines("begun.night"), world.lines("begun.beside")), (1, 0, 0));
}

#[test]
fn step_keeps_waiting_for_maintenance_window_after_coordinator_restarts() {
    let mut world = TestInstallation::start(&HOSTS);
    define(&world, "later");
    let plan = world.json(&["plan", "shop", "work"]);
    let warning = plan["warnings"].as_array().and_then(|all| all.last()).expect("a warning").to_string();
    assert!(warning.contains("would wait for window later, which opens 20"), "{plan}");
    let run = world.start_run(&["run", "shop", "work"]);
    assert_waits_for_window(&world, &run);
    for args in [["status"].as_slice(), &["status", "shop"], &["show", &run]] {
        let output = world.baton(args);
        assert!(output.stdout.contains("waits for window later, which opens 20"), "{output:?}");
    }
    // Kill the leader, and then all coordinators. Each new leader must keep the step waiting for its maintenance
    // window.
    let leader = world.cluster.leader().expect("a leader");
    world.cluster.kill_coordinator(leader);
    assert_waits_for_window(&world, &run);
    world.cluster.start_coordinator(&world.registry, leader).expect("restarted");
    for number in 0..world.cluster.coordinator_count() {
        world.cluster.kill_coordinator(number);
    }
    for number in 0..world.cluster.coordinator_count() {
        world.cluster.start_coordinator(&world.registry, number).expect("restarted");
    }
    world.cluster.wait_for_agents(&HOSTS, WAIT_TIMEOUT).expect("the agents connect");
    assert_waits_for_window(&world, &run);

    world.baton(&["confirm", &run, "2.1", "--reason", "yes"]).assert_refused("BTN-0116", &["2.1"]);
    world.baton(&["override", &run, "window"]).assert_refused("BTN-0122", &["--reason"]);
    world.baton(&["override", &run, "windwo", "--reason", "hurry"]).assert_refused("BTN-0138", &["window"]);
    assert_eq!(world.baton(&["override", &run, "window", "--reason", "the manager said so", "--watch"]).code, 0);
    let view = world.wait_for_end(&run, "succeeded");
    assert_eq!((world.effects("night"), world.effects("beside")), (1, 1));
    let history = view["history"].as_array().expect("a record");
    let line = history.iter().find(|line| line["what"] == "override of window").expect("on the record");
    assert_eq!(line["author"]["why"], "the manager said so", "{line}");
}

#[test]
fn maintenance_window_opens_when_majority_of_coordinator_clocks_agree() {
    let mut world = TestInstallation::start(&HOSTS);
    define(&world, "present");
    // Kill one follower. The remaining two coordinators are still a majority.
    let leader = world.cluster.leader().expect("a leader");
    let other = (leader + 1) % world.cluster.coordinator_count();
    world.cluster.kill_coordinator(other);
    let run = world.start_run(&["run", "shop", "work"]);
    let view = world.wait_for_end(&run, "succeeded");
    assert_eq!((world.effects("night"), world.effects("beside")), (1, 1));
    let opened = eventually("the history records the open window", || {
        let lines = view["history"].as_array().into_iter().flatten();
        let mut lines = lines.filter_map(|line| line["what"].as_str());
        lines.find(|what| what.starts_with("window present is open")).map(str::to_owned).ok_or(format_run(&view))
    });
    assert!(opened.contains("according to 2 of 3 coordinators") && opened.contains("starting step 2.1"), "{opened}");
}
