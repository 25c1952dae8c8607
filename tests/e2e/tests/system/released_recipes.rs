//! Tests that the variables of earlier releases keep their meaning with today's products.

use baton_system_tests::{CommandOutput, TestInstallation};
use serde_json::Value;

const MARIADB: &str = "use: mariadb@1
primary: h1
members: { h1: { hosts: { db: h1 } }, h2: { hosts: { db: h2 } } }
hosts: { h1: { address: 127.0.0.1 }, h2: { address: 127.0.0.2 } }
vars: { dump: /var/lib/copy.sql, port: 6032 }
";
const HOOK: &str = "hooks: { after_promote: [{ on: new.db, exec.run: { argv: [/bin/echo, 'hook-${vars.port}'] } }] }";

fn baton(world: &TestInstallation, line: &str) -> CommandOutput {
    world.baton(&Vec::from_iter(line.split(' ')))
}

fn plan(world: &TestInstallation, arguments: &str) -> Value {
    let output = baton(world, &format!("plan {arguments} -o json"));
    assert_eq!(output.code, 0, "{output:?}");
    output.document()["plan"].take()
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
