//! Tests the steps that wait for the coordinators to agree: that a service is down, or that a maintenance window is
//! open. Both must work while one coordinator is down.

use std::{
    net::TcpListener,
    time::{SystemTime, UNIX_EPOCH},
};

use baton_system_tests::{
    TestInstallation,
    procedure::{HOSTS, gate, write},
    world::format_run,
};

fn define_precheck(world: &TestInstallation, port: u16, from: u32) {
    let runbook = format!(
        "runbook: work\nprechecks:\n  - name: The chat is gone\n    on: app\n    coordinators.unreachable: {{ tcp: [\"${{host.address}}:{port}\"], from: {from} }}\n    guard: alive\nsteps:\n  - name: Work\n    {}",
        gate("app", "work")
    );
    write(world, "", &[("work", &runbook)]);
    world.apply("shop");
}

/// Leaves one coordinator down.
fn check_unreachability_precheck(world: &mut TestInstallation) {
    world.release("work");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    define_precheck(world, port, 2);

    let output = world.baton(&["run", "shop", "work", "--yes"]);
    assert_eq!((output.code, world.lines("begun.work")), (3, 0), "{output:?}");
    let view = world.show("shop-1");
    let reason = view["why"].as_str().expect("why");
    assert!(
        reason.contains(&format!("an endpoint is still reachable: c1 connects to 127.0.0.1:{port}; c2 connects")),
        "{reason}"
    );
    assert_eq!(view["steps"][0]["state"], "failed", "{}", format_run(&view));

    // Stop the service and one coordinator. The precheck must pass with the results of the remaining two coordinators.
    drop(listener);
    let leader = world.cluster.leader().expect("a leader");
    world.cluster.kill_coordinator(leader);
    assert_eq!(world.baton(&["retry", "shop-1", "--watch"]).code, 0);
    let view = world.wait_for_end("shop-1", "succeeded");
    let note = view["steps"][0]["note"].as_str().expect("a note");
    assert!(note.starts_with("2 of 3 coordinators could not connect to any endpoint. Results: c"), "{note}");
    assert!(
        note.contains(&format!("127.0.0.1:{port} unreachable (refused)"))
            && !note.contains(&format!("c{}:", leader + 1)),
        "{note}"
    );
    let lines = view["history"].as_array().into_iter().flatten().filter_map(|line| line["what"].as_str());
    let lines: Vec<&str> = lines.filter(|what| what.starts_with("step p1: ")).collect();
    assert_eq!(lines.len(), 2, "both results must be in the history: {lines:?}");

    // The precheck must fail if it requires results from three coordinators while only two are running. It must also
    // fail if it requires more coordinators than the cluster has. An operator can still override it.
    define_precheck(world, port, 3);
    let output = world.baton(&["run", "shop", "work", "--yes"]);
    assert_eq!(output.code, 3, "{output:?}");
    let reason = world.show("shop-2")["why"].to_string();
    assert!(reason.contains("requires 3 coordinators, but only 2 of 3 had a conclusive result"), "{reason}");
    assert_eq!(world.baton(&["abort", "shop-2", "--reason", "a test", "--watch"]).code, 1);
    define_precheck(world, port, 4);
    let warnings = world.json(&["plan", "shop", "work"])["warnings"].to_string();
    assert!(
        warnings.contains("would fail: it needs confirmation from 4 coordinators, but the cluster has 3"),
        "{warnings}"
    );
    let output = world.baton(&["run", "shop", "work", "--yes"]);
    assert_eq!(output.code, 3, "{output:?}");
    let reason = world.show("shop-3")["why"].to_string();
    assert!(reason.contains("the check requires 4 coordinators, but the cluster has 3"), "{reason}");
    assert_eq!(world.baton(&["abort", "shop-3", "--reason", "a test", "--watch"]).code, 1);
    let over = ["run", "shop", "work", "--yes", "--override", "alive=seen by eye"];
    assert_eq!(world.baton(&over).code, 0);
    let view = world.wait_for_end("shop-4", "succeeded");
    let step = &view["steps"][0];
    assert_eq!((&step["state"], &step["note"]), (&"skipped".into(), &"alive is overridden: seen by eye".into()));
    assert_eq!(world.effects("work"), 1, "the step takes effect once, and is unchanged afterwards");
}

/// Returns the time `hours` from now, as `HH:MM` in UTC.
fn hours_from_now(hours: i64) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let minutes = now.saturating_add_signed(hours * 3600) / 60;
    format!("{:02}:{:02}", minutes / 60 % 24, minutes % 60)
}

/// Applies a group with two maintenance windows: `later` opens in three hours, and `present` is already open. The
/// runbook waits for the one named by `window`.
fn define_windows(world: &TestInstallation, window: &str) {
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

fn check_window_opens_with_two_clocks(world: &TestInstallation) {
    define_windows(world, "later");
    let plan = world.json(&["plan", "shop", "work"]);
    assert!(plan["warnings"].to_string().contains("would wait for window later, which opens 20"), "{plan}");

    define_windows(world, "present");
    let run = world.start_run(&["run", "shop", "work"]);
    let view = world.wait_for_end(&run, "succeeded");
    assert_eq!((world.effects("night"), world.effects("beside")), (1, 1));

    let mut lines = view["history"].as_array().into_iter().flatten().filter_map(|line| line["what"].as_str());
    let opened = lines.find(|what| what.starts_with("window present is open")).unwrap_or_default();
    assert!(opened.contains("according to 2 of 3 coordinators") && opened.contains("starting step 2.1"), "{view}");
}

#[test]
fn steps_proceed_only_when_enough_coordinators_agree() {
    let mut world = TestInstallation::start(&HOSTS);
    check_unreachability_precheck(&mut world);
    check_window_opens_with_two_clocks(&world);
}
