//! Tests what status and plans report about a primary that hangs or has a logical replication slot.

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use crate::health::{PostgresTestCluster, TIMEOUT, with_cluster};

#[test]
fn problems_of_the_primary_are_reported() {
    with_cluster(1, |cluster| {
        check_hung_primary(cluster)?;
        check_logical_slot(cluster)
    });
}

fn check_hung_primary(cluster: &PostgresTestCluster) -> Result<()> {
    cluster.wait_until_ready(1)?;
    cluster.server(0).freeze_postmaster()?;
    let alert = poll_until(TIMEOUT, "alert about the hung server", || {
        let status = cluster.lab.cluster.baton(&["status", NAME, "-o", "json"])?;
        let alerts = serde_json::from_slice::<Value>(&status.stdout)?["matters"].take();
        let alert = alerts.as_array().into_iter().flatten().find(|alert| alert["key"] == "orders/serving/answers");
        alert.cloned().with_context(|| alerts.to_string())
    });
    cluster.server(0).thaw();

    let alert = alert?;
    ensure!(alert["grade"] == "critical", "{alert}");
    cluster.wait_for_alert("serving/answers", false)
}

fn check_logical_slot(cluster: &PostgresTestCluster) -> Result<()> {
    cluster.sql(0, "ALTER SYSTEM SET wal_level = logical")?;
    cluster.server(0).run_init_script("stop")?;
    cluster.server(0).run_init_script("start")?;
    cluster.sql(0, "SELECT pg_create_logical_replication_slot('debezium', 'pgoutput')")?;

    let text = cluster.baton(&["plan", NAME, "switchover"])?.text;
    ensure!(text.contains("debezium"), "the plan does not name the slot: {text}");
    cluster.wait_for_member(0, "warning about the slot", |status| status["warnings"].to_string().contains("debezium"))
}
