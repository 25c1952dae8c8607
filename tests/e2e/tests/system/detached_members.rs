//! Tests a group member that a run has marked as detached, that is, in need of a rejoin. The member must appear as
//! detached in `baton status`, even after all coordinators restart. It cannot become primary until it has rejoined.

use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT,
    procedure::{HOSTS, define},
};

const SWITCHOVER: &str = "runbook: switchover
steps:
  - name: Look
    on: old.database
    exec.run: { argv: [/bin/sh, -c, 'exit 0'], repeatable: true }
    register: found
  - role.transfer: {}
  - role.detached:
      member: \"${old.name}\"
      because: \"data movement ${found.exit_code == 0 ? 'paused' : 'lost'} on ${old.database.name}\"
";
const REJOIN: &str = "runbook: rejoin
inputs: { member: { type: string, required: true } }
steps:
  - role.rejoined: { member: \"${input.member}\" }
";

#[test]
fn member_detached_from_replication_cannot_become_primary_until_rejoined() {
    let mut world = TestInstallation::start(&HOSTS);
    define(&world, &[("switchover", SWITCHOVER), ("rejoin", REJOIN)]);
    let output = world.baton(&["switchover", "shop", "--to", "b", "--yes"]);
    assert_eq!(output.code, 0, "{output:?}");

    for number in 0..world.cluster.coordinator_count() {
        world.cluster.kill_coordinator(number);
    }
    for number in 0..world.cluster.coordinator_count() {
        world.cluster.start_coordinator(&world.registry, number).expect("restarted");
    }
    world.cluster.wait_for_agents(&HOSTS, WAIT_TIMEOUT).expect("the agents connect");

    let limited = "limited: data movement paused on db1: a is detached (shop-1) and must rejoin";
    for args in [["status"].as_slice(), &["status", "shop"]] {
        let output = world.baton(args);
        assert!(
            output.stdout.contains(limited) && output.stdout.contains("baton run shop rejoin -i member=a"),
            "{output:?}"
        );
    }
    let group = &world.json(&["status", "shop"]);
    let member = group["members"].as_array().into_iter().flatten().find(|member| member["name"] == "a").expect("a");
    assert_eq!((&member["standing"], &member["by"]), (&"detached".into(), &"shop-1".into()), "{group}");
    assert_eq!(member["because"], "data movement paused on db1", "{group}");
    assert!(member["since"].is_u64(), "{group}");

    let reason = "detached since shop-1 (data movement paused on db1)";
    world.baton(&["switchover", "shop", "--to", "a", "--yes"]).assert_refused("BTN-0133", &[reason]);
    world.baton(&["switchover", "shop", "--yes"]).assert_refused("BTN-0134", &[reason]);

    let output = world.baton(&["run", "shop", "rejoin", "-i", "member=a", "--yes"]);
    assert_eq!(output.code, 0, "{output:?}");
    assert_eq!(world.json(&["status", "shop"])["limits"], serde_json::json!([]));
    assert_eq!(world.baton(&["switchover", "shop", "--yes"]).code, 0);
    assert_eq!(world.json(&["status"])["groups"][0]["primary"], "a");
}
