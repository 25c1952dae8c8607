//! Tests that notifications still arrive when the leader that sends them crashes. No notification is lost, and
//! duplicates have the same id. The webhook and mail servers are started by this test and listen on loopback.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::OpenOptions,
    io::Write as _,
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    procedure::define,
    receivers::{ReceivedMessages, mail_server, webhook_server},
};
use serde_json::Value;

const WORK: &str = "runbook: work\nsteps:\n  - confirm: Is everybody out?\n";

/// Adds `/bin/sh` to the programs that may be run to send notifications, and restarts the coordinators. This list can
/// only be set in each coordinator's configuration file.
fn allow_programs(world: &mut TestInstallation) {
    for number in 0..3 {
        let path = world.cluster.coordinator_directory(number).join("coordinator.toml");
        let mut file = OpenOptions::new().append(true).open(path).expect("open coordinator.toml");
        file.write_all(b"\n[notices]\nprograms = [\"/bin/sh\"]\n").expect("written");
        world.cluster.kill_coordinator(number);
    }
    for number in 0..3 {
        world.cluster.start_coordinator(&world.registry, number).expect("started");
    }
    world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
}

/// Groups the notification ids by message text.
fn ids(notifications: &[Value]) -> BTreeMap<String, BTreeSet<String>> {
    let mut ids: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for notification in notifications {
        let field = |key: &str| notification[key].as_str().expect("text").to_owned();
        ids.entry(field("says")).or_default().insert(field("id"));
    }
    ids
}

fn check_delivery_despite_leader_crash(world: &mut TestInstallation) {
    define(world, &[("work", WORK)]);
    let (posted, mailed, responds) =
        (ReceivedMessages::default(), ReceivedMessages::default(), Arc::new(AtomicBool::new(false)));
    let (page, mail) =
        (webhook_server(Ipv4Addr::LOCALHOST, posted.clone(), responds.clone()), mail_server(mailed.clone()));
    let file = world.path("told").display().to_string();
    let channels = format!(
        "notices: test\nchannels:\n  page: {{ webhook: \"http://127.0.0.1:{page}/\", from: info }}\n  \
         own: {{ program: [/bin/sh, -c, 'cat >> \"$0\"', {file:?}], from: info }}\n  \
         mail: {{ mail: [ops@example.org], via: \"127.0.0.1:{mail}\", from: info }}\n"
    );
    world.write("notices.yaml", &channels);
    world.apply("notices");

    let run = world.start_run(&["run", "shop", "work"]);
    let posts = || posted.lock().expect("the mutex is not poisoned").clone();
    eventually("the run's start notification is sent", || {
        if posts().is_empty() { Err("nothing".to_owned()) } else { Ok(()) }
    });
    // The webhook has received the notification but has not replied, so the leader has not recorded the delivery. Kill
    // the leader now.
    let leader = world.cluster.leader().expect("a leader");
    world.cluster.kill_coordinator(leader);
    let before = posts().len();
    responds.store(true, Ordering::SeqCst);
    eventually("the next leader sends it again", || {
        if posts().len() > before { Ok(()) } else { Err(format!("{before}")) }
    });
    let output = world.baton(&["confirm", &run, "--reason", "they are"]);
    assert_eq!(output.code, 0, "{output:?}");

    let events = ["started", "has succeeded"].map(|label| format!("{run} (work) {label}"));
    let has_all = |label: &str, delivered: String| {
        let missing = events.iter().find(|event| !delivered.contains(*event));
        missing.map_or(Ok(()), |event| Err(format!("{label} was not notified that {event}: {delivered}")))
    };
    eventually("all channels have received both notifications", || {
        has_all("the page", format!("{:?}", posts()))?;
        has_all("the program", world.read("told"))?;
        has_all("the mail server", mailed.lock().expect("the mutex is not poisoned").concat())
    });
    let own: Vec<Value> =
        world.read("told").lines().map(|line| serde_json::from_str(line).expect("a notice")).collect();
    for delivered in [ids(&posts()), ids(&own)] {
        assert!(delivered.values().all(|ids| ids.len() == 1), "duplicates must have the same id: {delivered:#?}");
    }
    eventually("all deliveries are recorded", || {
        let view = world.cluster.json(&["notifications"]).map_err(|error| format!("{error:#}"))?;
        let channels = view["channels"].as_array().cloned().unwrap_or_default();
        let is_delivered = |channel: &Value| channel["owed"] == 0 && channel["heard"]["says"].is_string();
        if channels.len() == 3 && channels.iter().all(is_delivered) { Ok(()) } else { Err(view.to_string()) }
    });
}

fn doctor(world: &TestInstallation) -> String {
    world.baton(&["doctor"]).stdout
}

/// Tests the channel `chat`, which fails at first and passes in the end.
fn check_doctor_requires_passed_test(world: &TestInstallation) {
    let port = webhook_server(Ipv4Addr::LOCALHOST, ReceivedMessages::default(), Arc::new(AtomicBool::new(true)));
    let apply = |url: &str| {
        world.write("notices.yaml", &format!("notices: test\nchannels:\n  chat: {{ webhook: \"{url}\" }}\n"));
        world.apply("notices");
    };

    apply("${secret('never-stored')}");
    assert_eq!(world.baton(&["notifications", "test", "chat"]).code, 1);
    assert!(doctor(world).contains("channel chat has failed its last test"), "{}", doctor(world));

    apply(&format!("http://127.0.0.1:{port}/"));
    assert!(doctor(world).contains("channel chat has not been tested"), "{}", doctor(world));
    assert_eq!(world.baton(&["notifications", "test", "chat"]).code, 0);
}

#[test]
fn channel_tests_and_notifications_survive_coordinator_crashes() {
    let mut world = TestInstallation::start(&[]);
    check_doctor_requires_passed_test(&world);

    allow_programs(&mut world);
    let report = doctor(&world);
    assert!(report.contains("notifications") && !report.contains("channel chat"), "after a restart: {report}");

    check_delivery_despite_leader_crash(&mut world);
}
