//! Waits for the verdict that `baton status` gives a group in a product's lab.

use std::time::Duration;

use anyhow::ensure;
use baton_lab::cluster::TestBatonCluster;
use baton_test_kit::poll::poll_until;
use serde_json::Value;

/// Several periods of the slowest probe.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until the verdict is `service`, with `cause` in its cause, and the group has an alert.
#[track_caller]
pub fn wait_for_service(cluster: &TestBatonCluster, group: &str, service: &str, cause: &str) {
    wait_for(cluster, group, service, |verdict, alerts| {
        verdict["service"] == service && verdict["cause"].to_string().contains(cause) && !alerts.is_empty()
    });
}

/// Waits until the group serves, and has no alert.
#[track_caller]
pub fn wait_until_healthy(cluster: &TestBatonCluster, group: &str) {
    wait_for(cluster, group, "healthy", |verdict, alerts| {
        (verdict["service"] == "serving" || verdict["service"] == "primary_up") && alerts.is_empty()
    });
}

#[track_caller]
fn wait_for(cluster: &TestBatonCluster, group: &str, state: &str, is_reached: impl Fn(&Value, &[Value]) -> bool) {
    let reached = poll_until(TIMEOUT, &format!("{group} is {state}"), || {
        let status = cluster.json(&["status", group])?;
        let (verdict, alerts) = (&status["verdict"], status["matters"].as_array().map_or(&[][..], Vec::as_slice));
        ensure!(is_reached(verdict, alerts), "{verdict} {alerts:?}");
        Ok(())
    });
    reached.expect("status shows the verdict");
}
