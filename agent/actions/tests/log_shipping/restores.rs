//! Tests `mssql.restore`: it never replaces a database that may still be needed.

use std::fs;

use baton_agent_actions::action::{ActionFailure, HostAction};
use baton_model::outcome::DryRunObservation;
use baton_sqlserver::world::fault::StatementFaultKind;
use serde_json::{Value, json};

use super::fixture::{DATABASE, LogShippingFixture, PRIMARY, SECONDARY};

/// Creates a fixture with a full backup and three log backups in the secondary's local directory, and no database on
/// the secondary.
async fn with_backup_files() -> (LogShippingFixture, Vec<String>) {
    let world = LogShippingFixture::start().await;
    world.sql(PRIMARY, &[&format!("CREATE DATABASE [{DATABASE}]")]).await;
    world.write(PRIMARY, "CREATE TABLE note (id int, text nvarchar(100))").await;
    world.insert(0).await;
    let (full, before) = (world.path_string("own/full.bak"), world.path_string("own/before.bak"));
    world.sql(PRIMARY, &[&format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{before}'")]).await;
    world.sql(PRIMARY, &[&format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{full}'")]).await;
    let mut paths = vec![full];
    for number in 1..=3u32 {
        let file = format!("{}.trn", 9 - number);
        world.log_backup(number, "own", &file).await;
        paths.insert(0, world.path_string(&format!("own/{file}")));
    }
    (world, paths)
}

fn restore(world: &LogShippingFixture, paths: &[String], more: Value) -> Box<dyn HostAction> {
    let mut parameters = json!({ "paths": paths });
    for (key, value) in more.as_object().expect("a map") {
        parameters[key] = value.clone();
    }
    world.action("mssql.restore", SECONDARY, parameters)
}

#[tokio::test]
async fn restore_applies_files_in_order_and_honors_recovery_mode() {
    let (world, paths) = with_backup_files().await;
    let effect = world.assert_changes(&*restore(&world, &paths, json!({}))).await;
    assert_eq!(effect.data["logs"], 3);
    assert_eq!(world.state(SECONDARY).await, "RESTORING");
    world.assert_changes(&*restore(&world, &paths, json!({ "then": "recovery" }))).await;
    assert_eq!(world.ids(SECONDARY).await, [0, 1, 2, 3]);
}

#[tokio::test]
async fn restore_moves_files_to_server_data_directory() {
    let (world, paths) = with_backup_files().await;
    world.update_simulation(|state| {
        state.servers.get_mut(SECONDARY).expect("an instance").data_directory = "/srv/sql".to_owned();
    });
    world.assert_changes(&*restore(&world, &paths, json!({ "then": "recovery" }))).await;
    assert_eq!(world.ids(SECONDARY).await, [0, 1, 2, 3]);
    let statements = world.statements(SECONDARY, "RESTORE DATABASE [mgc] FROM");
    let moves = "MOVE N'mgc' TO N'/srv/sql/mgc.mdf', MOVE N'mgc_log' TO N'/srv/sql/mgc_log.ldf'";
    assert!(
        statements.len() == 2 && !statements[0].contains("MOVE") && statements[1].contains(moves),
        "{statements:?}"
    );
}

#[tokio::test]
async fn restore_refuses_to_overwrite_database_with_newer_log() {
    let (world, paths) = with_backup_files().await;
    world.assert_changes(&*restore(&world, &paths, json!({}))).await;
    let before = vec![world.path_string("own/before.bak")];
    let fault = world.assert_fails_with(&*restore(&world, &before, json!({})), "BTN-0687").await;
    assert!(fault.message.contains("but the files only reach"), "{fault}");
    assert_eq!(world.statements(SECONDARY, "RESTORE DATABASE").len(), 1);
    world.assert_changes(&*restore(&world, &before, json!({ "replace": true }))).await;
}

#[tokio::test]
async fn restore_with_missing_backup_fails_before_any_change() {
    let (world, mut paths) = with_backup_files().await;
    let second = paths.remove(1);
    assert_eq!(world.observe(&*restore(&world, &paths, json!({}))).await.expect_err("a gap").code, "BTN-0668");
    paths.insert(1, second);
    fs::remove_file(&paths[1]).expect("removed");
    assert_eq!(world.observe(&*restore(&world, &paths, json!({}))).await.expect_err("a file").code, "BTN-0688");
    let only_logs = vec![paths[0].clone()];
    let fault = world.observe(&*restore(&world, &only_logs, json!({}))).await.expect_err("no full backup");
    assert_eq!(fault.code, "BTN-0683");
    assert!(world.statements(SECONDARY, "RESTORE DATABASE").is_empty());
}

#[tokio::test]
async fn restore_resumes_after_server_crash() {
    for (statement, injected) in [
        ("7.trn' WITH", StatementFaultKind::DieAfter),
        ("7.trn' WITH", StatementFaultKind::DieBefore),
        ("full.bak' WITH FILE", StatementFaultKind::DieAfter),
    ] {
        let (world, paths) = with_backup_files().await;
        let action = restore(&world, &paths, json!({ "then": "recovery" }));
        world.inject_fault(SECONDARY, statement, Some(1), injected.clone());
        assert!(matches!(world.act(&*action).await, Err(ActionFailure::UnknownOutcome(_))), "{injected:?}");
        world.wait_for_exit(SECONDARY).await;
        world.start_instance(SECONDARY).await;
        world.assert_changes(&*action).await;
        assert_eq!(world.ids(SECONDARY).await, [0, 1, 2, 3], "{injected:?}");
        assert_eq!(world.statements(SECONDARY, "RESTORE DATABASE [mgc] FROM").len(), 1, "{injected:?}");
    }
}

#[tokio::test]
async fn connection_loss_during_restore_gives_unknown_outcome() {
    for statement in ["7.trn' WITH", "WITH RECOVERY"] {
        let (world, paths) = with_backup_files().await;
        let action = restore(&world, &paths, json!({ "then": "recovery" }));
        world.inject_fault(SECONDARY, statement, Some(1), StatementFaultKind::DropBefore);
        let result = world.act(&*action).await;
        assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{statement}: {result:?}");
        world.assert_changes(&*action).await;
        assert_eq!(world.ids(SECONDARY).await, [0, 1, 2, 3], "{statement}");
    }
}

#[tokio::test]
async fn restore_does_not_overwrite_database_in_use() {
    let (world, paths) = with_backup_files().await;
    world.sql(SECONDARY, &["CREATE DATABASE [mgc]"]).await;
    let fault = world.assert_fails_with(&*restore(&world, &paths, json!({})), "BTN-0687").await;
    assert!(fault.message.contains("database mgc already exists and is ONLINE"), "{fault}");
    let replace = restore(&world, &paths, json!({ "replace": true, "then": "recovery" }));
    let user = world.session(SECONDARY, DATABASE).await.expect("a session");
    let fault = world.assert_fails_with(&*replace, "BTN-0686").await;
    assert!(fault.message.contains("sa on"), "{fault}");
    let mut connection = world.connection(SECONDARY);
    connection["user"] = json!("blind");
    let blind = world.action("mssql.kill_connections", SECONDARY, json!({ "connection": connection }));
    assert_eq!(world.observe(&*blind).await.expect_err("it sees nobody").code, "BTN-0606");
    world.assert_fails_with(&*blind, "BTN-0606").await;
    drop(user);
    let kill = world.action("mssql.kill_connections", SECONDARY, json!({}));
    world.act(&*kill).await.expect("nobody is left");
    world.assert_changes(&*replace).await;
    // The database has changed since, so the same files do not replace it.
    let again = restore(&world, &paths, json!({ "replace": true }));
    world.assert_fails_with(&*again, "BTN-0685").await;
    assert_eq!(world.ids(SECONDARY).await, [0, 1, 2, 3]);
}

/// Creates a fixture with a full backup of `mgc` on one recovery fork, and a log backup that begins on the previous
/// fork and ends on the next one.
async fn with_backups_across_forks() -> (LogShippingFixture, Vec<String>) {
    let world = LogShippingFixture::start().await;
    world.sql(PRIMARY, &[&format!("CREATE DATABASE [{DATABASE}]")]).await;
    world.write(PRIMARY, "CREATE TABLE note (id int, text nvarchar(100))").await;
    world.insert(0).await;
    let [before, full, log] = ["own/before.bak", "own/full.bak", "own/log.trn"].map(|file| world.path_string(file));
    world.sql(PRIMARY, &[&format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{before}'")]).await;
    let recovers = async |number: u32| {
        let tail = world.path_string(&format!("own/tail-{number}.trn"));
        let tail = format!("BACKUP LOG [{DATABASE}] TO DISK = N'{tail}' WITH NORECOVERY, COPY_ONLY");
        world.sql(PRIMARY, &[&tail, &format!("RESTORE DATABASE [{DATABASE}] WITH RECOVERY")]).await;
    };
    recovers(1).await;
    world.insert(1).await;
    world.sql(PRIMARY, &[&format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{full}' WITH COPY_ONLY")]).await;
    recovers(2).await;
    world.insert(2).await;
    world.sql(PRIMARY, &[&format!("BACKUP LOG [{DATABASE}] TO DISK = N'{log}' WITH COPY_ONLY")]).await;
    (world, vec![full, log])
}

#[tokio::test]
async fn restore_fails_on_log_backup_from_other_recovery_fork() {
    let (world, paths) = with_backups_across_forks().await;
    let fault = world.assert_fails_with(&*restore(&world, &paths, json!({})), "BTN-0668").await;
    assert!(fault.message.contains("another recovery fork") && fault.remedy.contains("a full backup"), "{fault}");
    let proven = restore(&world, &paths, json!({ "leave_out_unproven": true }));
    let effect = world.assert_changes(&*proven).await;
    assert!(effect.summary.contains("skipped:") && effect.summary.contains("log.trn"), "{}", effect.summary);
    assert_eq!((&effect.data["logs"], &effect.data["left_out"]["count"]), (&json!(0), &json!(1)), "{}", effect.data);
    assert_eq!(world.state(SECONDARY).await, "RESTORING");
    assert_eq!(world.statements(SECONDARY, "RESTORE LOG").len(), 0);
    // A later observation reports the same.
    let Ok(DryRunObservation::InPlace { note }) = world.observe(&*proven).await else { panic!("in place") };
    assert!(note.contains("skipped:"), "{note}");
    let parameters = json!({ "paths": paths, "leave_out_unproven": true, "then": "recovery" });
    let fault = world.try_action("mssql.restore", SECONDARY, parameters).err().expect("refused");
    assert_eq!(fault.code, "BTN-0498", "{fault}");
}

#[tokio::test]
async fn gap_in_log_chain_is_never_skipped() {
    let (world, mut paths) = with_backup_files().await;
    paths.remove(1);
    let fault =
        world.assert_fails_with(&*restore(&world, &paths, json!({ "leave_out_unproven": true })), "BTN-0668").await;
    assert!(fault.message.contains("a log backup is missing before"), "{fault}");
}
