//! Tests that a plan announces the wait for a maintenance window, and that the coordinators' clocks end it.

use std::time::{SystemTime, UNIX_EPOCH};

use baton_system_tests::{
    TestInstallation, eventually,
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

#[test]
fn maintenance_window_opens_when_majority_of_coordinator_clocks_agree() {
    let mut world = TestInstallation::start(&HOSTS);
    define(&world, "later");
    let plan = world.json(&["plan", "shop", "work"]);
    assert!(plan["warnings"].to_string().contains("would wait for window later, which opens 20"), "{plan}");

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
