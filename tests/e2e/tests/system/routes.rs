//! What the tests of the add-ons for routing share: a group with repairs but no database, and its alerts.

use baton_system_tests::{TestInstallation, eventually};
use serde_json::Value;

const SWITCHOVER: &str = "runbook: switchover\nsteps:\n  - role.transfer: { detach_old: false }\n";
/// The end of a group file. Its own component never counts as failed for long enough, and its own repair never starts.
pub const AUTOMATIC: &str = "runbooks: { switchover: switchover.yaml, idle: idle.yaml }
components: { idle: { on: database, every: 5m, probe: { tcp: { host: 127.0.0.1, port: 1 } } } }
automatic:
  { mode: on, any: [idle], for: 1h, runbook: switchover, two_primaries: accepted, repairs: { idle: { when: 'false' } } }
";

/// Writes the runbooks that [`AUTOMATIC`] lists.
pub fn write_runbooks(world: &TestInstallation) {
    world.write("switchover.yaml", SWITCHOVER);
    world.write(
        "idle.yaml",
        "runbook: idle\nsteps:\n  - { on: old.database, wait.tcp: { host: 127.0.0.1, port: 1 } }\n",
    );
}

fn find_alert(world: &TestInstallation, component: &str) -> Option<Value> {
    let status = world.baton(&["status", "orders", "-o", "json"]).document();
    let key = format!("orders/serving/{component}");
    status["matters"].as_array()?.iter().find(|alert| alert["key"] == key).cloned()
}

/// Waits for a critical alert about the component that names `cause`, and returns its command.
pub fn wait_for_alert(world: &TestInstallation, component: &str, cause: &str) -> String {
    eventually(cause, || match find_alert(world, component) {
        Some(alert) if alert["grade"] == "critical" && alert["says"].to_string().contains(cause) => {
            Ok(alert["command"].as_str().unwrap_or_default().to_owned())
        }
        other => Err(format!("{other:?}")),
    })
}

pub fn wait_for_no_alert(world: &TestInstallation, component: &str) {
    eventually("the end of the alert", || find_alert(world, component).map_or(Ok(()), |alert| Err(alert.to_string())));
}
