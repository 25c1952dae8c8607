//! Tests setting up, reading and removing log shipping. Baton saves the log shipping configuration before removing it.

use std::{fs, time::Duration};

use baton_agent_host::action::{ActionFailure, HostAction};
use baton_model::{
    outcome::DryRunObservation,
    replication::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus, STATUS_KEY},
    time::TimeSpan,
};
use baton_sqlserver::world::fault::StatementFaultKind;
use serde_json::json;

use super::fixture::{DATABASE, LogShippingFixture, PRIMARY, SECONDARY};

fn primary(fixture: &LogShippingFixture) -> Box<dyn HostAction> {
    let parameters = json!({
        "backup_directory": fixture.path_string("share"), "backup_share": fixture.path_string("share"), "every": "1h", "retention": "24h",
        "secondary_server": SECONDARY, "secondary_database": "mgc_copy",
    });
    fixture.action("mssql.log_shipping.primary", PRIMARY, parameters)
}

fn secondary(fixture: &LogShippingFixture) -> Box<dyn HostAction> {
    let parameters = json!({
        "primary_server": PRIMARY, "primary_database": DATABASE, "source": fixture.path_string("share"),
        "destination": fixture.path_string("own"), "every": "1h", "retention": "48h",
    });
    fixture.action("mssql.log_shipping.secondary", SECONDARY, parameters)
}

fn remove(fixture: &LogShippingFixture) -> Box<dyn HostAction> {
    fixture.action("mssql.log_shipping.remove", SECONDARY, json!({}))
}

pub async fn set_up() -> LogShippingFixture {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.assert_changes(&*primary(&fixture)).await;
    fixture.assert_changes(&*secondary(&fixture)).await;
    fixture
}

#[tokio::test]
async fn log_shipping_setup_is_idempotent() {
    let fixture = set_up().await;
    let state = fixture.action("mssql.log_shipping.state", SECONDARY, json!({}));
    let data = fixture.act(&*state).await.expect("read").data;
    assert_eq!(data["copy"]["state"], "RESTORING");
    assert_eq!(data["shipping"]["primary_server"], PRIMARY);
    assert_eq!(data["shipping"]["source"], fixture.path_string("share"));
    assert!(data["standing"]["applied"].as_str().is_some_and(|lsn| lsn.len() > 5), "{data}");
    for (instance, procedure, given) in [
        (PRIMARY, "master.dbo.sp_add_log_shipping_primary_database", "@backup_retention_period = 1440"),
        (PRIMARY, "master.dbo.sp_add_log_shipping_primary_secondary", "@secondary_database = N'mgc_copy'"),
        (PRIMARY, "msdb.dbo.sp_add_jobschedule", "@freq_subday_interval = 60"),
        (SECONDARY, "master.dbo.sp_add_log_shipping_secondary_primary", "@file_retention_period = 2880"),
        (SECONDARY, "msdb.dbo.sp_add_jobschedule", "@freq_subday_interval = 60"),
    ] {
        let called = fixture.statements(instance, &format!("EXEC {procedure} "));
        assert!(!called.is_empty() && called.iter().all(|sql| sql.contains(given)), "{given}: {called:?}");
    }
    for instance in [PRIMARY, SECONDARY] {
        let alerts = "SELECT COUNT(*) AS jobs FROM msdb.dbo.log_shipping_monitor_alert";
        assert_eq!(fixture.query_scalar(instance, "master", alerts).await, "1", "{instance} has no alert job");
    }
    // An existing configuration for a different primary server is not silently overwritten.
    let mut other = json!({ "primary_server": "SQLC", "primary_database": DATABASE });
    other["source"] = json!(fixture.path_string("share"));
    other["destination"] = json!(fixture.path_string("own"));
    fixture.assert_fails_with(&*fixture.action("mssql.log_shipping.secondary", SECONDARY, other), "BTN-0679").await;
}

#[tokio::test]
async fn given_settings_are_stored_on_both_servers() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let share = fixture.path_string("share");
    let of_primary = json!({
        "backup_threshold_minutes": 90, "alert_enabled": false, "history_retention_minutes": 100, "retention_minutes": 200,
    });
    let of_secondary = json!({
        "standby": true, "disconnect_users": true, "restore_delay_minutes": 5, "restore_threshold_minutes": 180,
        "alert_enabled": false, "history_retention_minutes": 300, "retention_minutes": 400,
    });
    let primary = json!({
        "backup_directory": share, "backup_share": share, "secondary_server": SECONDARY, "secondary_database": DATABASE,
        "settings": of_primary,
    });
    let secondary = json!({
        "primary_server": PRIMARY, "primary_database": DATABASE, "source": share, "destination": fixture.path_string("own"),
        "settings": of_secondary,
    });

    for (role, instance, parameters) in [("primary", PRIMARY, primary), ("secondary", SECONDARY, secondary)] {
        let expected = parameters["settings"].clone();
        fixture.assert_changes(&*fixture.action(&format!("mssql.log_shipping.{role}"), instance, parameters)).await;

        let state = fixture.action("mssql.log_shipping.state", instance, json!({}));
        assert_eq!(fixture.act(&*state).await.expect("read").data[format!("{role}_settings")], expected);
    }
}

#[tokio::test]
async fn log_shipping_state_reports_role_mode_and_job_failures() {
    let fixture = set_up().await;
    let status = async |instance| {
        let state = fixture.action("mssql.log_shipping.state", instance, json!({}));
        let data = fixture.act(&*state).await.expect("read").data;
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
    fixture.sql(SECONDARY, &[delay]).await;
    assert_eq!(status(SECONDARY).await.mode, Some(ReplicationMode::Delayed));

    fs::rename(fixture.path("share"), fixture.path("gone")).expect("renamed");
    fixture.sql(SECONDARY, &["EXEC msdb.dbo.sp_start_job N'LSCopy_SQLA_mgc'"]).await;
    assert_eq!(status(SECONDARY).await.state, ReplicationState::Disconnected);
    fixture.sql(PRIMARY, &["EXEC msdb.dbo.sp_start_job N'LSBackup_mgc'"]).await;
    assert!(status(PRIMARY).await.not_replicated.concat().contains("the backup job failed"));

    fixture.assert_changes(&*remove(&fixture)).await;
    assert_eq!(status(SECONDARY).await.state, ReplicationState::Broken);
    fixture.assert_changes(&*fixture.recover()).await;
    assert_eq!(status(SECONDARY).await.role, ReplicationRole::Primary);
}

#[tokio::test]
async fn log_shipping_configuration_is_saved_before_removal() {
    let fixture = set_up().await;
    let effect = fixture.assert_changes(&*remove(&fixture)).await;
    assert_eq!(effect.data["source"], fixture.path_string("share"));
    assert_eq!(effect.data["destination"], fixture.path_string("own"));
    // Repeating the removal returns the same configuration, read from the copy saved on the host.
    assert_eq!(fixture.assert_unchanged(&*remove(&fixture)).await, effect.data);
    let state = fixture.action("mssql.log_shipping.state", SECONDARY, json!({}));
    let data = fixture.act(&*state).await.expect("read").data;
    assert_eq!((&data["shipping"], &data["removed"]), (&json!(null), &effect.data));
}

/// Undoing the removal of log shipping must restore STANDBY mode. Otherwise an aborted run would leave the secondary
/// database unreadable.
#[tokio::test]
async fn undoing_log_shipping_removal_restores_standby_settings() {
    let fixture = set_up().await;
    fixture
        .sql(
            SECONDARY,
            &[&format!(
                "EXEC master.dbo.sp_change_log_shipping_secondary_database @secondary_database = N'{DATABASE}', \
                 @restore_mode = 1, @disconnect_users = 1"
            )],
        )
        .await;
    fixture.assert_changes(&*remove(&fixture)).await;
    let undo = fixture.context("3/undo", Duration::from_secs(30));
    secondary(&fixture).act(&undo).await.expect("it is set up again");
    let state = fixture.action("mssql.log_shipping.state", SECONDARY, json!({}));
    let data = fixture.act(&*state).await.expect("read").data;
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
        let fixture = set_up().await;
        let expected =
            fixture.act(&*fixture.action("mssql.log_shipping.state", SECONDARY, json!({}))).await.expect("read");
        fixture.inject_fault(SECONDARY, "sp_delete_log_shipping_secondary_database", Some(1), injected.clone());
        let result = fixture.act(&*remove(&fixture)).await;
        if matches!(injected, StatementFaultKind::DieBefore | StatementFaultKind::DieAfter) {
            assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{injected:?}: {result:?}");
            fixture.restart_after_exit(SECONDARY).await;
        } else {
            result.expect("log shipping was removed");
        }
        if injected == StatementFaultKind::DieBefore {
            assert!(matches!(fixture.observe(&*remove(&fixture)).await, Ok(DryRunObservation::Differs { .. })));
            fixture.act(&*remove(&fixture)).await.expect("removed");
        }
        assert_eq!(fixture.assert_unchanged(&*remove(&fixture)).await, expected.data["shipping"], "{injected:?}");
    }
}

#[tokio::test]
async fn log_shipping_removal_fails_if_configuration_cannot_be_saved() {
    let fixture = set_up().await;
    fs::write(fixture.path("agent/runs/g/log-shipping"), "in the way").expect("written");
    fixture.assert_fails_with(&*remove(&fixture), "BTN-0664").await;
    assert!(fixture.statements(SECONDARY, "EXEC master.dbo.sp_delete").is_empty());
}

#[tokio::test]
async fn copying_log_backups_uses_saved_configuration_when_share_is_unreachable() {
    let fixture = set_up().await;
    fixture.act(&*remove(&fixture)).await.expect("removed");
    fs::rename(fixture.path("share"), fixture.path("gone")).expect("renamed");
    let data = fixture.assert_unchanged(&*fixture.copy(json!({ "source_may_be_down": true }))).await;
    let missing = data["missing"].to_string();
    assert!(missing.contains("cannot determine which backups the primary took after"), "{missing}");
}

#[tokio::test]
async fn permission_error_identifies_instance_and_login() {
    let fixture = set_up().await;
    let mut connection = fixture.connection(SECONDARY);
    connection["user"] = json!("weak");
    let action = fixture.action("mssql.log_shipping.remove", SECONDARY, json!({ "connection": connection }));
    let fault = fixture.observe(&*action).await.expect_err("the login lacks permission");
    assert_eq!(fault.code, "BTN-0606");
    for part in [SECONDARY, "login weak"] {
        assert!(fault.message.contains(part), "{part:?} in {fault}");
    }
}

#[tokio::test]
async fn secondary_setup_renames_log_backups_from_abandoned_recovery_fork() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    // Write to the primary and take a log backup. Then restore an earlier full backup over the primary. The log backup
    // now belongs to an abandoned recovery fork.
    for id in 1..=9 {
        fixture.insert(id).await;
    }
    fixture.log_backup(10, "share", "mgc_1.trn").await;
    let (old, new) = (fixture.path_string("full.bak"), fixture.path_string("new.bak"));
    let restore = format!("RESTORE DATABASE [{DATABASE}] FROM DISK = N'{old}' WITH REPLACE, RECOVERY");
    fixture.sql(PRIMARY, &[&restore, &format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{new}'")]).await;
    let seed = format!("RESTORE DATABASE [{DATABASE}] FROM DISK = N'{new}' WITH REPLACE, NORECOVERY");
    fixture.sql(SECONDARY, &[&seed]).await;
    fixture.log_backup(11, "share", "mgc_2.trn").await;

    assert_eq!(fixture.assert_changes(&*secondary(&fixture)).await.data["diverged"]["count"], 1);
    assert_eq!(fixture.files("share"), ["mgc_1.trn.diverged", "mgc_2.trn"]);
    for action in [fixture.copy(json!({})), fixture.apply(), fixture.recover()] {
        fixture.assert_changes(&*action).await;
    }
    assert_eq!(fixture.ids(SECONDARY).await, [0, 11]);
}
