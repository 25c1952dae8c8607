//! Tests the add-on `dns@1`, and the manual's example of `dns.record`, against a real BIND server.

use std::collections::BTreeMap;

use baton_lab::{
    bind::{ADDRESS, BindTestServer, KEY_SECRET, ZONE},
    cluster::TestAgentConfig,
};
use baton_system_tests::{TestInstallation, eventually};
use baton_test_kit::repository;

use crate::routes::{AUTOMATIC, wait_for_alert, wait_for_no_alert, write_runbooks};

const NAME: &str = "orders.example.test";
const MANUAL: &str = "docs/reference/actions/dns.md";

/// Starts an installation whose hosts `db1` and `db2` may change `NAME`.
fn start_installation() -> TestInstallation {
    let mut world = TestInstallation::start(&[]);
    let agent = TestAgentConfig {
        policy: format!("secrets = ['dns_key']\ndns_names = ['{NAME}']\n"),
        secrets: BTreeMap::from([("dns_key".to_owned(), KEY_SECRET.to_owned())]),
        ..TestAgentConfig::default()
    };
    for host in ["db1", "db2"] {
        world.cluster.add_agent(&world.registry, host, &agent).expect("an agent");
    }
    world.wait_for_agents(&["db1", "db2"]);
    world
}

/// Applies the group `orders` with the add-on. `more` holds the rest of its file.
fn apply_add_on(world: &TestInstallation, bind: &BindTestServer, db2_vars: &str, more: &str) {
    let port = bind.port;
    let group = format!(
        "group: orders
use: dns@1
stateless: true
primary: a1
members: {{ a1: {{ hosts: {{ database: db1 }} }}, a2: {{ hosts: {{ database: db2 }} }} }}
hosts: {{ db1: {{ address: 127.0.0.1 }}, db2: {{ address: 127.0.0.2{db2_vars} }} }}
vars: {{ dns: {{ name: {NAME}, zone: {ZONE}, server: {ADDRESS}, port: {port} }} }}
{more}"
    );
    world.write("orders.yaml", &group);
    world.apply("orders");
}

#[test]
fn dns_name_follows_the_primary_in_planned_and_forced_moves() {
    let bind = BindTestServer::start(&["orders 60 A 10.0.0.21"]).expect("BIND starts");
    let world = start_installation();
    assert_abort_restores_record_in_example_of_manual(&world, &bind);
    bind.update(&format!("delete {NAME} A")).expect("the example's record is deleted");

    let steps = "steps:\n  - role.transfer: { detach_old: false }\n";
    world.write("switchover.yaml", &format!("runbook: switchover\n{steps}"));
    world.write("failover.yaml", &format!("runbook: failover\nkind: forced\n{steps}"));
    let runbooks = "runbooks: { switchover: switchover.yaml, failover: failover.yaml }\n";
    apply_add_on(&world, &bind, ", vars: { dns_value: 192.0.2.2 }", runbooks);

    for (runbook, expected) in [("switchover", "5 A 192.0.2.2"), ("failover", "5 A 127.0.0.1")] {
        let output = world.baton(&[runbook, "orders", "--yes", "--reason", "a test"]);
        assert!(output.code == 0 && !format!("{output:?}").contains(KEY_SECRET), "{output:?}");
        assert_eq!(bind.dig(NAME, "A").expect("an answer"), [expected]);
    }

    bind.update(&format!("add {NAME} 5 A 192.0.2.99")).expect("another owner's update");
    let plan = world.baton(&["plan", "orders", "switchover"]);
    assert!(plan.stdout.contains("BTN-0595") && plan.stdout.contains("192.0.2.99"), "{plan:?}");
}

fn assert_abort_restores_record_in_example_of_manual(world: &TestInstallation, bind: &BindTestServer) {
    let manual = repository::read(MANUAL);
    let example = manual.split("```yaml\n").nth(1).and_then(|text| text.split("```").next()).expect("the example");
    let example = example.replace("10.0.0.53", &format!("{ADDRESS}\n    port: {}", bind.port));
    let example = example.replace("shop.example.com", NAME).replace("example.com", ZONE);
    world.write("maintenance.yaml", &format!("runbook: maintenance\n{example}  - confirm: Continue\n"));
    let group = "group: website
primary: a1
members: { a1: { hosts: { app: db1 } }, a2: { hosts: { app: db2 } } }
hosts: { db1: { address: 127.0.0.1 }, db2: { address: 127.0.0.2 } }
runbooks: { maintenance: maintenance.yaml }
";
    world.write("website.yaml", group);
    world.apply("website");

    let run = world.start_run(&["run", "website", "maintenance"]);
    world.wait_for_run(&run, "has changed the record", |view| {
        view["steps"][0]["tasks"][0]["summary"].as_str().is_some_and(|summary| summary.contains("-> 10.0.0.99"))
    });
    assert_eq!(bind.dig(NAME, "A").expect("an answer"), ["60 A 10.0.0.99"]);
    assert_eq!(world.baton(&["abort", &run, "--reason", "a test"]).code, 0);
    world.wait_for_end(&run, "rolled back");
    assert_eq!(bind.dig(NAME, "A").expect("an answer"), ["60 A 10.0.0.21"]);
}

mod long {
    use super::*;

    #[test]
    fn repair_restores_the_record_but_not_one_of_another_owner() {
        let (bind, world) = (BindTestServer::start(&[]).expect("BIND starts"), start_installation());
        write_runbooks(&world);
        apply_add_on(&world, &bind, "", AUTOMATIC);
        let wait_for_primary = || {
            eventually("the primary's address", || {
                let answer = bind.dig(NAME, "A").expect("an answer");
                if answer == ["5 A 127.0.0.1"] { Ok(()) } else { Err(format!("{answer:?}")) }
            });
        };
        let set =
            |value: &str| bind.update(&format!("delete {NAME} A\nupdate add {NAME} 5 A {value}")).expect("updated");
        wait_for_primary();
        set("127.0.0.2");
        wait_for_primary();

        set("192.0.2.99");
        assert_eq!(wait_for_alert(&world, "dns", "192.0.2.99"), "baton plan orders restore-dns");
        assert_eq!(bind.dig(NAME, "A").expect("an answer"), ["5 A 192.0.2.99"]);
        let output =
            world.baton(&["run", "orders", "restore-dns", "-i", "replace=192.0.2.99", "--yes", "-r", "a test"]);
        assert_eq!(output.code, 0, "{output:?}");
        wait_for_no_alert(&world, "dns");

        drop(bind);
        wait_for_alert(&world, "dns", "cannot connect to the DNS server");
        let status = world.json(&["status", "orders"]);
        assert!(status["primary"] == "a1" && !status["repairs"].to_string().contains("failures"), "{status}");
    }
}
