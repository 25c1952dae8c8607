//! Tests that a coordinator without a quorum shows its last known state, in the CLI and in the console.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::Child,
    time::{Duration, Instant},
};

use baton_platform::identity::OperatorRole;
use baton_proto::v1::{ClusterRequest, GetRequest, operator_client::OperatorClient};
use baton_system_tests::{
    TestInstallation, calls, eventually,
    procedure::{self, HOSTS},
    world::in_background,
};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::clocks::make_leader;

/// The time within which a status must appear. The tests retry, because a busy machine can exceed it at any time.
const RESPONSE_TIME: Duration = Duration::from_secs(3);
const COMPONENT: &str =
    "components:\n  db: { on: database, every: 1s, probe: { command: { argv: [/bin/sh, -c, 'exit 0'] } } }\n";

/// Starts a cluster with the group `shop`, and with this leader.
fn start(leader: usize) -> TestInstallation {
    let world = TestInstallation::start(&HOSTS);
    make_leader(&world, leader);
    procedure::write(&world, COMPONENT, &[("switchover", "runbook: switchover\nsteps:\n  - role.transfer: {}\n")]);
    world.apply("shop");
    wait_for_replication(&world);
    world
}

/// Waits until c3 has applied the whole log.
fn wait_for_replication(world: &TestInstallation) {
    let applied = world.json(&["cluster", "members"])["applied"].as_u64();
    eventually("c3 has applied the log", || {
        let view = tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
            let identity = world.cluster.operator("operator", OperatorRole::Admin).expect("an identity");
            let request = ClusterRequest { verb: "status".to_owned(), ..Default::default() };
            OperatorClient::new(calls::channel(&world.cluster, 2, &identity)).cluster(request).await
        });
        let view: Value =
            serde_json::from_slice(&view.map_err(|status| status.to_string())?.get_ref().json).expect("JSON");
        if view["applied"].as_u64() >= applied { Ok(()) } else { Err(view.to_string()) }
    });
}

/// Checks both forms of `baton status` while only c3, the last configured coordinator, responds.
fn assert_c3_shows_stale_status(world: &TestInstallation) {
    for (arguments, group) in [(&["status"][..], "/groups/0"), (&["status", "shop"], "")] {
        let view = eventually("a stale status appears in time", || {
            let started = Instant::now();
            let output = world.baton(&[arguments, &["-o", "json"]].concat());
            assert!(output.code == 6 && output.stderr.contains("BTN-0804"), "{output:?}");
            let (took, view) = (started.elapsed(), output.document());
            let health = view.pointer(&format!("{group}/components/0/health"));
            if took < RESPONSE_TIME && health == Some(&json!("healthy")) {
                Ok(view)
            } else {
                Err(format!("{took:?}: {view}"))
            }
        });
        let stale = &view["stale"];
        assert_eq!((&stale["coordinator"], &stale["unreachable"]), (&json!("c3"), &json!(["c1", "c2"])), "{view}");
        assert!(stale["age_ms"].as_u64() > Some(1_000), "{view}");
        let group = view.pointer(group).expect("the group");
        assert_eq!((&group["primary"], &group["runbooks"][0]["ready"]), (&json!("a"), &Value::Null), "{view}");
        let alerts = view["matters"].as_array().expect("alerts");
        assert_eq!((&alerts[0]["key"], &alerts[0]["grade"]), (&json!("coordinators/quorum"), &json!("critical")));
        assert!(alerts.iter().all(|alert| alert["command"].is_null()), "{view}");
    }
    let text = world.baton(&["status"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.starts_with("!! STALE: coordinator c3 has no quorum"), "{text}");
    for part in ["lease stop when it expires", "Start baton-coordinator on c1, c2", "shop a (last known)"] {
        assert!(text.contains(part), "no {part:?} in {text}");
    }
}

#[test]
fn follower_shows_stale_status_only_without_a_quorum() {
    let mut world = start(0);
    check_status_waits_for_election(&world);

    make_leader(&world, 0);
    let revoked = world.cluster.operator("eva", OperatorRole::Viewer).expect("an identity");
    world.write("access.yaml", "access: { team: { role: viewer, groups: ['test-*'] } }\n");
    world.apply("access");
    assert_eq!(world.baton(&["revoke", "operator/eva", "--reason", "a test"]).code, 0);
    wait_for_replication(&world);
    [0, 1].into_iter().for_each(|number| world.cluster.kill_coordinator(number));
    assert_c3_shows_stale_status(&world);
    check_stale_status_is_opt_in_and_obeys_access_rules(&world, &revoked);

    world.cluster.kill_coordinator(2);
    world.cluster.start_coordinator(&world.registry, 2).expect("started");
    assert_c3_shows_stale_status(&world);
    world.baton(&["status", "other"]).assert_error(6, "BTN-0110", &["no quorum"]);

    world.cluster.start_coordinator(&world.registry, 0).expect("started");
    assert_eq!(world.json(&["status"])["stale"], Value::Null);
}

/// A running `baton web`, which is killed on drop.
struct ConsoleProcess(Child);

impl Drop for ConsoleProcess {
    fn drop(&mut self) {
        self.0.kill().expect("the console is killed");
        self.0.wait().expect("the console exits");
    }
}

fn http_get(host: &str, path: &str) -> String {
    let mut connection = TcpStream::connect(host).expect("the console listens");
    write!(connection, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").expect("sent");
    let mut response = String::new();
    connection.read_to_string(&mut response).expect("a response");
    response
}

fn check_stale_status_is_opt_in_and_obeys_access_rules(world: &TestInstallation, revoked: &Path) {
    let limited = world.baton_as("team", OperatorRole::Viewer, &["status", "-o", "json"]).document();
    assert_eq!((&limited["stale"]["coordinator"], &limited["groups"]), (&json!("c3"), &json!([])));
    for refused in
        [world.baton_as("team", OperatorRole::Viewer, &["status", "shop"]), world.baton_with(revoked, &["status"])]
    {
        assert_eq!((refused.code, refused.stdout.as_str()), (5, ""), "{refused:?}");
    }

    let identity = world.cluster.operator("operator", OperatorRole::Admin).expect("an identity");
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let mut c3 = OperatorClient::new(calls::channel(&world.cluster, 2, &identity));
        for (kind, name, allow_stale) in [("status", "", false), ("group", "shop", false), ("files", "shop", true)] {
            let request = GetRequest { kind: kind.to_owned(), name: name.to_owned(), allow_stale };
            let refused = c3.get(request).await.expect_err("there is no quorum");
            assert!(baton_wire::fault::redirect(&refused).is_some(), "{kind}: {refused}");
        }
    });
}

fn check_status_waits_for_election(world: &TestInstallation) {
    eventually("the status waits for an election", || {
        let leader = world.cluster.leader().map_err(|error| format!("{error:#}"))?;
        assert!(world.cluster.signal_coordinator(leader, Signal::STOP));
        let output = world.baton(&["status", "-o", "json"]);
        assert!(world.cluster.signal_coordinator(leader, Signal::CONT));
        if output.code == 0 && output.document()["stale"].is_null() { Ok(()) } else { Err(output.stderr) }
    });
}

mod long {
    use super::*;

    #[test]
    fn leader_with_frozen_peers_shows_stale_status_and_console() {
        let world = start(2);
        [0, 1].into_iter().for_each(|number| assert!(world.cluster.signal_coordinator(number, Signal::STOP)));
        assert_c3_shows_stale_status(&world);

        let output = world.path("web.log");
        let _console = ConsoleProcess(in_background(world.cluster.command(&["web", "--no-open"]), &output));
        let (host, login) = eventually("the console prints its address", || {
            let text = fs::read_to_string(&output).expect("the console's output");
            let address = text.split_once('\n').and_then(|(line, _)| line.strip_prefix("http://")?.split_once('/'));
            address.map(|(host, path)| (host.to_owned(), format!("/{path}"))).ok_or(text.clone())
        });
        let redirect = http_get(&host, &login);
        let base = redirect.lines().find_map(|line| line.strip_prefix("location: ")).expect("a redirect");
        let runs = http_get(&host, &format!("{base}runs"));
        assert!(runs.contains("BTN-0804") && !runs.contains("BTN-0803"), "{runs}");
        for path in ["", "group/shop"] {
            let page = eventually("the page appears in time", || {
                let (started, page) = (Instant::now(), http_get(&host, &format!("{base}{path}")));
                if started.elapsed() < RESPONSE_TIME { Ok(page) } else { Err(format!("{:?}", started.elapsed())) }
            });
            assert!(page.contains("Coordinator c3 has no quorum") && page.contains("shop"), "{page}");
            assert!(!page.contains("<form") && !page.contains("/plan/"), "{page}");
        }
    }
}
