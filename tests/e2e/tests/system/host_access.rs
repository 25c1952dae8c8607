//! Tests an admin whose access is restricted to certain groups. That admin must not be able to run anything on the
//! hosts of other groups, or to change the cluster.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::SystemTime,
};

use baton_model::time::Moment;
use baton_platform::identity::OperatorRole;
use baton_proto::v1::{ClusterRequest, operator_client::OperatorClient};
use baton_system_tests::{TestInstallation, calls, eventually, world::CommandOutput};

use crate::clocks::{make_leader, restart_with_clock};

const ACCESS: &str = "access: { team: { role: admin, groups: [\"test-*\"] } }\n";

/// Writes a group file whose runbook `work` runs on `host`, and returns its path. The runbook has a precheck, and a
/// step that creates the file `GROUP.ran`.
fn group_file(world: &TestInstallation, group: &str, host: &str) -> String {
    let files = world.path("").display().to_string();
    let runbook = format!(
        "runbook: work\nprechecks:\n  - {{ name: Check, on: app, exec.check: {{ argv: [/bin/sh, -c, 'exit 0'] }} }}\n\
         steps:\n  - {{ on: app, exec.run: {{ argv: [/bin/sh, -c, 'touch \"$0\"', '{files}{group}.ran'], repeatable: true }} }}\n"
    );
    world.write(&format!("{group}-work.yaml"), &runbook);
    let text = format!(
        "group: {group}\nprimary: a\nmembers:\n  a: {{ hosts: {{ database: {host} }} }}\n  b: {{ hosts: {{ database: {group}-b }} }}\n\
         roles: {{ app: {host} }}\nhosts: {{ {host}: {{ address: 127.0.0.1 }}, {group}-b: {{ address: 127.0.0.1 }} }}\n\
         vars: {{ files: '{}' }}\nrunbooks: {{ work: {group}-work.yaml }}\n",
        files.trim_end_matches('/'),
    );
    world.write(&format!("{group}.yaml"), &text).display().to_string()
}

#[track_caller]
fn assert_succeeds(output: CommandOutput) {
    assert_eq!(output.code, 0, "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn access_file_binds_scheduled_runs_and_new_leaders() {
    let mut world = TestInstallation::start(&["db1"]);
    tokio::task::block_in_place(|| assert_scheduled_run_is_dropped_without_host_access(&mut world));
    assert_new_leader_enforces_access_file(&world).await;
}

/// Runs can be scheduled only to the minute, so the test moves every clock ahead instead of waiting.
fn assert_scheduled_run_is_dropped_without_host_access(world: &mut TestInstallation) {
    let [shop, copy] = ["shop", "test-shop"].map(|group| group_file(world, group, "db1"));
    assert_succeeds(world.baton(&["apply", &shop, &copy, "--reason", "a test"]));
    let at = Moment((SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 600) * 1000).utc();
    let mut schedule =
        world.cluster.command(&["run", "test-shop", "work", "--yes", "--at", at.trim_end_matches(" UTC")]);
    let team = world.cluster.operator("team", OperatorRole::Admin).expect("an identity");
    assert_succeeds(CommandOutput::of(
        schedule.env("TZ", "UTC").env("BATON_IDENTITY", team).output().expect("baton runs"),
    ));

    world.write("access.yaml", ACCESS);
    world.apply("access");
    let _leftovers = [0, 1, 2].map(|number| restart_with_clock(world, number, "+600"));
    eventually("the scheduled run is dropped", || {
        assert!(!world.path("test-shop.ran").exists(), "the run has started");
        let bookings = world.baton(&["schedule", "list", "-o", "json"]).stdout;
        if bookings.contains("team may not use host db1") { Ok(()) } else { Err(bookings) }
    });
    world.wait_for_agents(&["db1"]);
}

/// A coordinator is the leader for a moment before it has applied its first entry. The clients call all the time, so
/// that some calls arrive in that moment.
async fn assert_new_leader_enforces_access_file(world: &TestInstallation) {
    let identity = world.cluster.operator("team", OperatorRole::Admin).expect("an identity");
    let is_over = Arc::new(AtomicBool::new(false));
    let keep_calling = |number: usize| {
        let mut client = OperatorClient::new(calls::channel(&world.cluster, number, &identity));
        let is_over = is_over.clone();
        tokio::spawn(async move {
            // No coordinator has this name, so a call that gets past the access file fails with another code.
            let request = ClusterRequest { verb: "transfer".to_owned(), to: "c9".to_owned(), ..Default::default() };
            let mut codes = BTreeSet::new();
            while !is_over.load(Ordering::Relaxed) {
                let refusal = client.cluster(request.clone()).await.expect_err("c9 does not exist");
                codes.extend(baton_wire::fault::from_status(&refusal).map(|fault| fault.code));
            }
            codes
        })
    };
    let clients = [0, 1, 2].map(keep_calling);
    tokio::task::block_in_place(|| (1..=6).for_each(|round| make_leader(world, round % 3)));
    is_over.store(true, Ordering::Relaxed);
    for client in clients {
        assert_eq!(Vec::from_iter(client.await.expect("the client does not panic")), ["BTN-0224"]);
    }
}
