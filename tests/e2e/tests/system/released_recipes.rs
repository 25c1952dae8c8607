//! Tests that the commands and variables of earlier releases keep their meaning with today's products.

use baton_platform::identity::OperatorRole;
use baton_system_tests::{CommandOutput, TestInstallation};
use baton_test_kit::repository;
use serde_json::{Value, json};

const ORDERS: &str = "group: orders
use: postgresql@2
primary: a1
members:
  a1: { site: east, hosts: { database: pg1 } }
  a2: { site: east, hosts: { database: pg2 } }
  b1: { site: west, hosts: { database: pg3 } }
hosts: { pg1: { address: 127.0.0.1 }, pg2: { address: 127.0.0.2 }, pg3: { address: 127.0.0.3 } }
vars: { version: 15 }
";
const MARIADB: &str = "use: mariadb@1
primary: h1
members: { h1: { hosts: { db: h1 } }, h2: { hosts: { db: h2 } } }
hosts: { h1: { address: 127.0.0.1 }, h2: { address: 127.0.0.2 } }
vars: { dump: /var/lib/copy.sql, port: 6032 }
";
const HOOK: &str = "hooks: { after_promote: [{ on: new.db, exec.run: { argv: [/bin/echo, 'hook-${vars.port}'] } }] }";

fn start_orders() -> TestInstallation {
    let world = TestInstallation::start(&[]);
    world.write("orders.yaml", ORDERS);
    world.apply("orders");
    world
}

fn baton(world: &TestInstallation, line: &str) -> CommandOutput {
    world.baton(&Vec::from_iter(line.split(' ')))
}

fn plan(world: &TestInstallation, arguments: &str) -> Value {
    let output = baton(world, &format!("plan {arguments} -o json"));
    assert_eq!(output.code, 0, "{output:?}");
    output.document()["plan"].take()
}

#[test]
fn unlisted_aliases_apply_unless_the_site_has_the_runbook() {
    let world = start_orders();
    for (arguments, expected) in [
        ("orders switch-site", json!(["switchover", "b1", false])),
        ("orders switch-site --to a2 --override same-site=test", json!(["switchover", "a2", false])),
        ("orders force --to a2 --override target-running=test", json!(["failover", "a2", true])),
        ("orders return --to a2", json!(["failover", "a2", false])),
    ] {
        let plan = plan(&world, arguments);
        assert_eq!(json!([plan["runbook"], plan["new"], plan["loses_data"] == true]), expected, "{arguments}");
    }
    baton(&world, "plan orders switch-site --to a2").assert_refused("BTN-", &["the same site"]);
    assert!(!baton(&world, "status orders -o json").stdout.contains("switch-site"));

    world.write("own.yaml", "runbook: force\nsteps: [{ on: old.database, wait.pause: { lasts: 1s } }]");
    world.write("orders.yaml", &format!("{ORDERS}runbooks: {{ force: own.yaml }}"));
    world.apply("orders");
    assert_eq!(plan(&world, "orders force")["runbook"], "force");
}

#[test]
fn alias_needs_consent_and_access_to_its_target() {
    let world = start_orders();
    baton(&world, "run orders force --to b1 --yes -r test").assert_refused("BTN-", &["the loss was not accepted"]);

    world.write("access.yaml", "access: { oncall: { role: approver, runbooks: [force, switch-site, return] } }");
    world.apply("access");
    for (arguments, target) in [
        ("force --to b1 --accept-data-loss=orders", "failover"),
        ("return --to b1", "failover"),
        ("switch-site", "switchover"),
        ("switch-site --at 02:00", "switchover"),
    ] {
        let line = format!("run orders {arguments} --yes --anyway -r test");
        let output = world.baton_as("oncall", OperatorRole::Approver, &Vec::from_iter(line.split(' ')));
        output.assert_refused("BTN-", &[&format!("does not grant runbook {target}")]);
    }
}

#[test]
fn ambiguous_variable_is_the_sites_unless_stored_as_setting() {
    let world = TestInstallation::start(&[]);
    world.write("stored.yaml", &format!("group: stored\n{MARIADB}"));
    world.apply("stored");

    // The second round starts from the files that the first one has stored.
    for (group, port) in [("fresh", 3306), ("stored", 6032)].repeat(2) {
        let path = world.write(&format!("{group}.yaml"), &format!("group: {group}\n{MARIADB}{HOOK}"));
        let applied = world.baton(&["apply", &path.display().to_string()]);
        assert_eq!(applied.code, 0, "{applied:?}");

        let plan = plan(&world, &format!("{group} switchover")).to_string();
        assert!(plan.contains(&format!("\"port\":{port}")) && plan.contains("hook-6032"), "{group} lacks port {port}");
        assert!(applied.stderr.contains("product__port"), "{applied:?}");
    }
}

#[test]
fn horizon_rejoin_is_planned_without_an_earlier_failover() {
    let world = TestInstallation::start(&[]);
    world.write("horizon.yaml", &repository::read("deploy/products/horizon-daas/1/example-provider.yaml"));
    world.apply("horizon");
    assert_eq!(plan(&world, "desktone-provider rejoin -i member=b")["runbook"], "rejoin");
}
