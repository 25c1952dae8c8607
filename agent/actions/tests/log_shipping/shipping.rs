//! Tests setting up, reading and removing log shipping. Its record outlives the removal.

use std::{fs, time::Duration};

use baton_agent_actions::action::{Failure, Perform};
use baton_model::{
    outcome::Observation,
    replication::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus, STATUS_KEY},
    time::Span,
};
use baton_sqlserver::world::fault::What;
use serde_json::json;

use super::world::{DATABASE, PRIMARY, SECONDARY, World};

fn primary(world: &World) -> Box<dyn Perform> {
    let parameters = json!({
        "backup_directory": world.text("share"), "backup_share": world.text("share"), "every": "1h", "retention": "24h",
        "secondary_server": SECONDARY, "secondary_database": "mgc_copy",
    });
    world.action("mssql.log_shipping.primary", PRIMARY, parameters)
}

fn secondary(world: &World) -> Box<dyn Perform> {
    let parameters = json!({
        "primary_server": PRIMARY, "primary_database": DATABASE, "source": world.text("share"),
        "destination": world.text("own"), "every": "1h", "retention": "48h",
    });
    world.action("mssql.log_shipping.secondary", SECONDARY, parameters)
}

fn remove(world: &World) -> Box<dyn Perform> {
    world.action("mssql.log_shipping.remove", SECONDARY, json!({}))
}

async fn set_up() -> World {
    let world = World::shipped().await;
    world.changes(&*primary(&world)).await;
    world.changes(&*secondary(&world)).await;
    world
}

#[tokio::test]
async fn log_shipping_is_set_up_once_and_read() {
    let world = set_up().await;
    let state = world.action("mssql.log_shipping.state", SECONDARY, json!({}));
    assert!(state.only_observes());
    let data = world.act(&*state).await.expect("read").data;
    assert_eq!(data["copy"]["state"], "RESTORING");
    assert_eq!(data["shipping"]["primary_server"], PRIMARY);
    assert_eq!(data["shipping"]["source"], world.text("share"));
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
        assert_eq!(world.one(instance, "master", alerts).await, "1", "{instance} would stand still unheard");
    }
    // Settings for another primary are not overwritten silently.
    let mut other = json!({ "primary_server": "SQLC", "primary_database": DATABASE });
    other["source"] = json!(world.text("share"));
    other["destination"] = json!(world.text("own"));
    world.refused(&*world.action("mssql.log_shipping.secondary", SECONDARY, other), "BTN-0679").await;
}

#[tokio::test]
async fn state_reports_role_mode_and_job_failures() {
    let world = set_up().await;
    let status = async |instance| {
        let state = world.action("mssql.log_shipping.state", instance, json!({}));
        let data = world.act(&*state).await.expect("read").data;
        serde_json::from_value::<ReplicationStatus>(data[STATUS_KEY].clone()).expect("a status")
    };
    assert_eq!(status(PRIMARY).await, ReplicationStatus { role: ReplicationRole::Primary, ..Default::default() });
    let healthy = status(SECONDARY).await;
    assert_eq!((healthy.role, healthy.state), (ReplicationRole::Standby, ReplicationState::Replicating));
    assert_eq!((healthy.mode, healthy.max_lag), (Some(ReplicationMode::Asynchronous), Some(Span::from_secs(45 * 60))));

    let delay = "EXEC master.dbo.sp_change_log_shipping_secondary_database N'mgc', @restore_delay = 10";
    world.sql(SECONDARY, &[delay]).await;
    assert_eq!(status(SECONDARY).await.mode, Some(ReplicationMode::Delayed));

    fs::rename(world.path("share"), world.path("gone")).expect("renamed");
    world.sql(SECONDARY, &["EXEC msdb.dbo.sp_start_job N'LSCopy_SQLA_mgc'"]).await;
    assert_eq!(status(SECONDARY).await.state, ReplicationState::Disconnected);
    world.sql(PRIMARY, &["EXEC msdb.dbo.sp_start_job N'LSBackup_mgc'"]).await;
    assert!(status(PRIMARY).await.not_replicated.concat().contains("the backup job failed"));

    world.changes(&*remove(&world)).await;
    assert_eq!(status(SECONDARY).await.state, ReplicationState::Broken);
    world.changes(&*world.recover()).await;
    assert_eq!(status(SECONDARY).await.role, ReplicationRole::Primary);
}

#[tokio::test]
async fn what_log_shipping_knew_is_kept_before_it_is_removed() {
    let world = set_up().await;
    let effect = world.changes(&*remove(&world)).await;
    assert_eq!(effect.data["source"], world.text("share"));
    assert_eq!(effect.data["destination"], world.text("own"));
    // A repeated run reads the record from the host's own file.
    assert_eq!(world.unchanged(&*remove(&world)).await, effect.data);
    let state = world.action("mssql.log_shipping.state", SECONDARY, json!({}));
    let data = world.act(&*state).await.expect("read").data;
    assert_eq!((&data["shipping"], &data["removed"]), (&json!(null), &effect.data));
}

/// Readers of a STANDBY copy would have none after an abort.
#[tokio::test]
async fn an_undone_removal_restores_logs_as_before() {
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
    world.changes(&*remove(&world)).await;
    let undo = world.context("3/undo", Duration::from_secs(30));
    secondary(&world).act(&undo).await.expect("it is set up again");
    let state = world.action("mssql.log_shipping.state", SECONDARY, json!({}));
    let data = world.act(&*state).await.expect("read").data;
    assert_eq!(data["shipping"]["standby"], true, "{data}");
    assert_eq!(data["shipping"]["disconnect_users"], true, "{data}");
}

#[tokio::test]
async fn a_crash_around_the_removal_loses_nothing_that_it_knew() {
    for what in [What::DieBefore, What::DieAfter, What::DropAfter, What::FailAfterEffect { number: 32014, text: None }]
    {
        let world = set_up().await;
        let expected = world.act(&*world.action("mssql.log_shipping.state", SECONDARY, json!({}))).await.expect("read");
        world.mishap(SECONDARY, "sp_delete_log_shipping_secondary_database", Some(1), what.clone());
        let ended = world.act(&*remove(&world)).await;
        if matches!(what, What::DieBefore | What::DieAfter) {
            assert!(matches!(ended, Err(Failure::Unclear(_))), "{what:?}: {ended:?}");
            world.died(SECONDARY).await;
            world.run(SECONDARY).await;
        } else {
            ended.expect("it is gone");
        }
        if what == What::DieBefore {
            assert!(matches!(world.observe(&*remove(&world)).await, Ok(Observation::Differs { .. })));
            world.act(&*remove(&world)).await.expect("removed");
        }
        assert_eq!(world.unchanged(&*remove(&world)).await, expected.data["shipping"], "{what:?}");
    }
}

#[tokio::test]
async fn nothing_is_removed_where_it_cannot_be_kept() {
    let world = set_up().await;
    fs::write(world.path("agent/runs/g/log-shipping"), "in the way").expect("written");
    world.refused(&*remove(&world), "BTN-0664").await;
    assert!(world.statements(SECONDARY, "EXEC master.dbo.sp_delete").is_empty());
}

#[tokio::test]
async fn a_dead_share_is_told_with_what_the_removed_record_knew() {
    let world = set_up().await;
    world.act(&*remove(&world)).await.expect("removed");
    fs::rename(world.path("share"), world.path("gone")).expect("renamed");
    let data = world.unchanged(&*world.copy(json!({ "source_may_be_down": true }))).await;
    let missing = data["missing"].to_string();
    assert!(missing.contains("is not known here"), "{missing}");
}

#[tokio::test]
async fn a_login_without_rights_is_named_with_the_remedy() {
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
    let world = World::shipped().await;
    // The primary goes on in its old fork, and is then replaced by an earlier backup.
    for id in 1..=9 {
        world.insert(id).await;
    }
    world.log_backup(10, "share", "mgc_1.trn").await;
    let (old, new) = (world.text("full.bak"), world.text("new.bak"));
    let restore = format!("RESTORE DATABASE [{DATABASE}] FROM DISK = N'{old}' WITH REPLACE, RECOVERY");
    world.sql(PRIMARY, &[&restore, &format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{new}'")]).await;
    let seed = format!("RESTORE DATABASE [{DATABASE}] FROM DISK = N'{new}' WITH REPLACE, NORECOVERY");
    world.sql(SECONDARY, &[&seed]).await;
    world.log_backup(11, "share", "mgc_2.trn").await;

    assert_eq!(world.changes(&*secondary(&world)).await.data["diverged"]["count"], 1);
    assert_eq!(world.files("share"), ["mgc_1.trn.diverged", "mgc_2.trn"]);
    for action in [world.copy(json!({})), world.apply(), world.recover()] {
        world.changes(&*action).await;
    }
    assert_eq!(world.ids(SECONDARY).await, [0, 11]);
}
