//! Tests setting up, reading and removing log shipping. Its saved configuration outlives the removal.

use std::{fs, time::Duration};

use baton_agent_actions::action::{ActionFailure, HostAction};
use baton_model::{
    outcome::DryRunObservation,
    replication::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus, STATUS_KEY},
    time::TimeSpan,
};
use baton_sqlserver::world::fault::StatementFaultKind;
use serde_json::json;

use super::fixture::{DATABASE, LogShippingFixture, PRIMARY, SECONDARY};

fn primary(world: &LogShippingFixture) -> Box<dyn HostAction> {
    let parameters = json!({
        "backup_directory": world.path_string("share"), "backup_share": world.path_string("share"), "every": "1h", "retention": "24h",
        "secondary_server": SECONDARY, "secondary_database": "mgc_copy",
    });
    world.action("mssql.log_shipping.primary", PRIMARY, parameters)
}

fn secondary(world: &LogShippingFixture) -> Box<dyn HostAction> {
    let parameters = json!({
        "primary_server": PRIMARY, "primary_database": DATABASE, "source": world.path_string("share"),
        "destination": world.path_string("own"), "every": "1h", "retention": "48h",
    });
    world.action("mssql.log_shipping.secondary", SECONDARY, parameters)
}

fn remove(world: &LogShippingFixture) -> Box<dyn HostAction> {
    world.action("mssql.log_shipping.remove", SECONDARY, json!({}))
}

async fn set_up() -> LogShippingFixture {
    let world = LogShippingFixture::with_seeded_secondary().await;
    world.assert_changes(&*primary(&world)).await;
    world.assert_changes(&*secondary(&world)).await;
    world
}

#[tokio::test]
async fn log_shipping_setup_is_idempotent() {
    let world = set_up().await;
    let state = world.action("mssql.log_shipping.state", SECONDARY, json!({}));
    assert!(state.is_read_only());
    let data = world.act(&*state).await.expect("read").data;
    assert_eq!(data["copy"]["state"], "RESTORING");
    assert_eq!(data["shipping"]["primary_server"], PRIMARY);
    assert_eq!(data["shipping"]["source"], world.path_string("share"));
    assert!(data["standing"]["applied"].as_str().is_some_and(|lsn| lsn.len() > 5), "{data}");
    for (instance, procedure, given) in [
        (PRIMARY, "master.dbo.sp_add_log_shipping_primary_database", "@backup_retention_period = 1440"),
        (PRIMARY, "master.dbo.sp_add_log_shipping_primary_secondary", "@secondary_database = N'mgc_copy'"),
        (PRIMARY, "msdb.dbo.sp_add_jobschedule", "@freq_subday_interval = 60"),
        (SECONDARY, "master.dbo.sp_add_log_shipping_secondary_primary", "@file_retention_period = 2880"),
        (SECONDARY, "msdb.dbo.sp_add_jobschedule", "@freq_subday_interval = 60"),
    ] {
        let called = world.statements(instance, &format!("EXEC {procedure} "));
        assert!(!called.is_empty() && called.iter().all(|sql| sql.contains(given)), "{given}: {called:?}");
    }
    for instance in [PRIMARY, SECONDARY] {
        let alerts = "SELECT COUNT(*) AS jobs FROM msdb.dbo.log_shipping_monitor_alert";
        assert_eq!(world.query_scalar(instance, "master", alerts).await, "1", "{instance} has no alert job");
    }
    // Settings for another primary are not overwritten silently.
    let mut other = json!({ "primary_server": "SQLC", "primary_database": DATABASE });
    other["source"] = json!(world.path_string("share"));
    other["destination"] = json!(world.path_string("own"));
    world.assert_fails_with(&*world.action("mssql.log_shipping.secondary", SECONDARY, other), "BTN-0679").await;
}

#[tokio::test]
async fn log_shipping_state_reports_role_mode_and_job_failures() {
    let world = set_up().await;
    let status = async |instance| {
        let state = world.action("mssql.log_shipping.state", instance, json!({}));
        let data = world.act(&*state).await.expect("read").data;
        serde_json::from_value::<ReplicationStatus>(data[STATUS_KEY].clone()).expect("a status")
    };
    assert_eq!(status(PRIMARY).await, ReplicationStatus { role: ReplicationRole::Primary, ..Default::default() });
    let healthy = status(SECONDARY).await;
    assert_eq!((healthy.role, healthy.state), (ReplicationRole::Standby, ReplicationState::Replicating));
    assert_eq!(
        (healthy.mode, healthy.max_lag),
        (Some(ReplicationMode::Asynchronous), Some(TimeSpan::from_secs(45 * 60)))
    );

    let delay = "EXEC master.dbo.sp_change_log_shipping_secondary_database N'mgc', @restore_delay = 10";
    world.sql(SECONDARY, &[delay]).await;
    assert_eq!(status(SECONDARY).await.mode, Some(ReplicationMode::Delayed));

    fs::rename(world.path("share"), world.path("gone")).expect("renamed");
    world.sql(SECONDARY, &["EXEC msdb.dbo.sp_start_job N'LSCopy_SQLA_mgc'"]).await;
    assert_eq!(status(SECONDARY).await.state, ReplicationState::Disconnected);
    world.sql(PRIMARY, &["EXEC msdb.dbo.sp_start_job N'LSBackup_mgc'"]).await;
    assert!(status(PRIMARY).await.not_replicated.concat().contains("the backup job failed"));

    world.assert_changes(&*remove(&world)).await;
    assert_eq!(status(SECONDARY).await.state, ReplicationState::Broken);
    world.assert_changes(&*world.recover()).await;
    assert_eq!(status(SECONDARY).await.role, ReplicationRole::Primary);
}

#[tokio::test]
async fn log_shipping_configuration_is_saved_before_removal() {
    let world = set_up().await;
    let effect = world.assert_changes(&*remove(&world)).await;
    assert_eq!(effect.data["source"], world.path_string("share"));
    assert_eq!(effect.data["destination"], world.path_string("own"));
    // A repeated run reads the record from the host's own file.
    assert_eq!(world.assert_unchanged(&*remove(&world)).await, effect.data);
    let state = world.action("mssql.log_shipping.state", SECONDARY, json!({}));
    let data = world.act(&*state).await.expect("read").data;
    assert_eq!((&data["shipping"], &data["removed"]), (&json!(null), &effect.data));
}

/// An undo must restore the STANDBY mode. Otherwise an aborted run would leave the secondary database unreadable for
/// its users.
#[tokio::test]
async fn undoing_log_shipping_removal_restores_standby_settings() {
    let world = set_up().await;
    world
        .sql(
            SECONDARY,
            &[&format!(
                "EXEC master.dbo.sp_change_log_shipping_secondary_database @secondary_database = N'{DATABASE}', \
                 @restore_mode = 1, @disconnect_users = 1"
            )],
        )
        .await;
    world.assert_changes(&*remove(&world)).await;
    let undo = world.context("3/undo", Duration::from_secs(30));
    secondary(&world).act(&undo).await.expect("it is set up again");
    let state = world.action("mssql.log_shipping.state", SECONDARY, json!({}));
    let data = world.act(&*state).await.expect("read").data;
    assert_eq!(data["shipping"]["standby"], true, "{data}");
    assert_eq!(data["shipping"]["disconnect_users"], true, "{data}");
}

#[tokio::test]
async fn crash_during_log_shipping_removal_preserves_saved_configuration() {
    for injected in [
        StatementFaultKind::DieBefore,
        StatementFaultKind::DieAfter,
        StatementFaultKind::DropAfter,
        StatementFaultKind::FailAfterEffect { number: 32014, text: None },
    ] {
        let world = set_up().await;
        let expected = world.act(&*world.action("mssql.log_shipping.state", SECONDARY, json!({}))).await.expect("read");
        world.inject_fault(SECONDARY, "sp_delete_log_shipping_secondary_database", Some(1), injected.clone());
        let result = world.act(&*remove(&world)).await;
        if matches!(injected, StatementFaultKind::DieBefore | StatementFaultKind::DieAfter) {
            assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{injected:?}: {result:?}");
            world.wait_for_exit(SECONDARY).await;
            world.start_instance(SECONDARY).await;
        } else {
            result.expect("it is gone");
        }
        if injected == StatementFaultKind::DieBefore {
            assert!(matches!(world.observe(&*remove(&world)).await, Ok(DryRunObservation::Differs { .. })));
            world.act(&*remove(&world)).await.expect("removed");
        }
        assert_eq!(world.assert_unchanged(&*remove(&world)).await, expected.data["shipping"], "{injected:?}");
    }
}

#[tokio::test]
async fn log_shipping_removal_fails_if_configuration_cannot_be_saved() {
    let world = set_up().await;
    fs::write(world.path("agent/runs/g/log-shipping"), "in the way").expect("written");
    world.assert_fails_with(&*remove(&world), "BTN-0664").await;
    assert!(world.statements(SECONDARY, "EXEC master.dbo.sp_delete").is_empty());
}

#[tokio::test]
async fn unreachable_share_error_uses_saved_log_shipping_configuration() {
    let world = set_up().await;
    world.act(&*remove(&world)).await.expect("removed");
    fs::rename(world.path("share"), world.path("gone")).expect("renamed");
    let data = world.assert_unchanged(&*world.copy(json!({ "source_may_be_down": true }))).await;
    let missing = data["missing"].to_string();
    assert!(missing.contains("cannot determine which backups the primary took after"), "{missing}");
}

#[tokio::test]
async fn permission_error_identifies_instance_and_login() {
    let world = set_up().await;
    let mut connection = world.connection(SECONDARY);
    connection["user"] = json!("weak");
    let action = world.action("mssql.log_shipping.remove", SECONDARY, json!({ "connection": connection }));
    let fault = world.observe(&*action).await.expect_err("it may not");
    assert_eq!(fault.code, "BTN-0606");
    for part in [SECONDARY, "login weak"] {
        assert!(fault.message.contains(part), "{part:?} in {fault}");
    }
}

#[tokio::test]
async fn new_secondary_renames_diverged_log_backups() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    // The primary continues on its old recovery fork, and is then replaced by an earlier backup.
    for id in 1..=9 {
        world.insert(id).await;
    }
    world.log_backup(10, "share", "mgc_1.trn").await;
    let (old, new) = (world.path_string("full.bak"), world.path_string("new.bak"));
    let restore = format!("RESTORE DATABASE [{DATABASE}] FROM DISK = N'{old}' WITH REPLACE, RECOVERY");
    world.sql(PRIMARY, &[&restore, &format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{new}'")]).await;
    let seed = format!("RESTORE DATABASE [{DATABASE}] FROM DISK = N'{new}' WITH REPLACE, NORECOVERY");
    world.sql(SECONDARY, &[&seed]).await;
    world.log_backup(11, "share", "mgc_2.trn").await;

    assert_eq!(world.assert_changes(&*secondary(&world)).await.data["diverged"]["count"], 1);
    assert_eq!(world.files("share"), ["mgc_1.trn.diverged", "mgc_2.trn"]);
    for action in [world.copy(json!({})), world.apply(), world.recover()] {
        world.assert_changes(&*action).await;
    }
    assert_eq!(world.ids(SECONDARY).await, [0, 11]);
}
