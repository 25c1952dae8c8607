//! Tests what `mssql.log_shipping.state` reports about each fault of a primary or a secondary.

use baton_sqlserver::world::{
    database::{DatabaseState, DatabaseUserAccessMode},
    server::SqlServerInstance,
};
use serde_json::{Value, json};

use super::{
    fixture::{DATABASE, LogShippingFixture, PRIMARY, SECONDARY},
    shipping::set_up,
};

type InjectFault = fn(&mut SqlServerInstance);

async fn sample(fixture: &LogShippingFixture, instance: &str) -> Value {
    fixture.act(&*fixture.action("mssql.log_shipping.state", instance, json!({}))).await.expect("a sample").data
}

/// Repairs the fault after the sample.
async fn sample_with(fixture: &LogShippingFixture, instance: &str, inject: InjectFault) -> Value {
    let mut healthy = None;
    fixture.update_simulation(|world| {
        let server = world.servers.get_mut(instance).expect("the instance");
        healthy = Some((server.databases.clone(), server.msdb.clone(), server.agent_running));
        inject(server);
    });

    let data = sample(fixture, instance).await;
    fixture.update_simulation(|world| {
        let server = world.servers.get_mut(instance).expect("the instance");
        (server.databases, server.msdb, server.agent_running) = healthy.expect("the earlier state");
    });
    data
}

fn disable_job(server: &mut SqlServerInstance, prefix: &str) {
    server.msdb.jobs.iter_mut().find(|job| job.name.starts_with(prefix)).expect("the job").enabled = false;
}

#[tokio::test]
async fn primary_sample_names_causes_of_failing_backups_or_commits() {
    let (unshipped, cannot_commit) = ("/replication/not_replicated/0", "/cannot_commit");
    let cases: [(InjectFault, &str, &str); 4] = [
        (|server| disable_job(server, "LSBackup"), unshipped, "LSBackup_mgc is disabled"),
        (|server| server.msdb.shipped_from.clear(), unshipped, "log shipping is not configured on the primary"),
        (|server| server.databases.get_mut(DATABASE).expect("mgc").read_only = true, cannot_commit, "SET READ_WRITE"),
        (
            |server| server.databases.get_mut(DATABASE).expect("mgc").access = DatabaseUserAccessMode::Restricted,
            cannot_commit,
            "SET MULTI_USER",
        ),
    ];

    let fixture = set_up().await;
    for (inject, field, expected) in cases {
        let data = sample_with(&fixture, PRIMARY, inject).await;
        let found = data.pointer(field).and_then(Value::as_str);
        assert!(found.is_some_and(|text| text.contains(expected)), "{expected}: {data}");
    }
}

#[tokio::test]
async fn secondary_sample_names_causes_of_failing_restores() {
    let cases: [(InjectFault, &str, &str, &str); 6] = [
        (|server| disable_job(server, "LSCopy"), "standby", "paused", "LSCopy_SQLA_mgc is disabled"),
        (|server| disable_job(server, "LSRestore"), "standby", "paused", "LSRestore_SQLA_mgc is disabled"),
        (|server| server.agent_running = false, "standby", "paused", "SQL Server Agent"),
        (|server| server.msdb.shipped_to.clear(), "standby", "broken", "not configured"),
        (
            |server| server.databases.get_mut(DATABASE).expect("mgc").state = DatabaseState::Suspect,
            "down",
            "broken",
            "SUSPECT",
        ),
        (|server| drop(server.databases.remove(DATABASE)), "down", "broken", "does not exist"),
    ];

    let fixture = set_up().await;
    for (inject, role, state, reason) in cases {
        let status = sample_with(&fixture, SECONDARY, inject).await["replication"].take();
        let is_explained = status["reason"].to_string().contains(reason);
        assert!(status["role"] == role && status["state"] == state && is_explained, "{reason}: {status}");
    }

    fixture.sql(SECONDARY, &["RESTORE DATABASE mgc WITH RECOVERY"]).await;
    assert_eq!(sample(&fixture, SECONDARY).await["replication"]["role"], "standalone");
}
