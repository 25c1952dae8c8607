//! Group and runbook files for the end-to-end tests, in the form that an operator would write.

use std::fmt::Write as _;

use crate::TestInstallation;

/// The hosts in the test group `shop` that run an agent. They are the database hosts of members `a` and `b`, and an
/// application server. The group also has a host named `ghost`, which never runs an agent.
pub const HOSTS: [&str; 3] = ["db1", "db2", "app1"];

/// Writes and applies the test group `shop` with these runbooks, given as (name, YAML) pairs.
pub fn define(world: &TestInstallation, runbooks: &[(&str, &str)]) {
    write(world, "", runbooks);
    world.apply("shop");
}

/// Writes the group file and runbooks of the test group `shop` without applying them. `more` holds extra lines for the
/// group file.
pub fn write(world: &TestInstallation, more: &str, runbooks: &[(&str, &str)]) {
    let mut text = String::from(
        "group: shop\ndescription: a shop and its database\nprimary: a\n\
         members:\n  a: { hosts: { database: db1 } }\n  b: { hosts: { database: db2 } }\n\
         roles: { app: app1, ghosts: ghost }\n\
         hosts:\n  db1: { address: 127.0.0.1 }\n  db2: { address: 127.0.0.1 }\n  app1: { address: 127.0.0.1 }\n  ghost: { address: 127.0.0.1 }\n",
    );
    let _ = writeln!(text, "vars: {{ files: {:?} }}", world.path("").display().to_string().trim_end_matches('/'));
    text.push_str(more);
    text.push_str("runbooks:\n");
    for (name, runbook) in runbooks {
        let _ = writeln!(text, "  {name}: {name}.yaml");
        world.write(&format!("{name}.yaml"), runbook);
    }
    world.write("shop.yaml", &text);
}

/// Returns the YAML of a gate: a runbook step that blocks until the test releases it, and then records its effect in a
/// file.
pub fn gate(on: &str, name: &str) -> String {
    format!(
        "on: {on}\n    exec.run: {{ argv: [/bin/sh, \"${{vars.files}}/gate.sh\", \"${{vars.files}}\", \"{name}\"], creates: \"${{vars.files}}/effect.{name}\" }}\n"
    )
}
