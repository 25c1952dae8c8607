//! Tests `mssql.restore`, which must never replace a database that may still be needed.

use std::fs;

use baton_agent_host::action::{ActionFailure, HostAction};
use baton_model::outcome::DryRunObservation;
use baton_sqlserver::world::fault::StatementFaultKind;
use serde_json::{Value, json};

use super::fixture::{DATABASE, LogShippingFixture, PRIMARY, SECONDARY};

/// Creates a fixture with a full backup and three log backups in the secondary's local directory, and no database on
/// the secondary.
async fn with_backup_files() -> (LogShippingFixture, Vec<String>) {
    let fixture = LogShippingFixture::start().await;
    fixture.sql(PRIMARY, &[&format!("CREATE DATABASE [{DATABASE}]")]).await;
    fixture.write(PRIMARY, "CREATE TABLE note (id int, text nvarchar(100))").await;
    fixture.insert(0).await;
    let (full, before) = (fixture.path_string("own/full.bak"), fixture.path_string("own/before.bak"));
    fixture.sql(PRIMARY, &[&format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{before}'")]).await;
    fixture.sql(PRIMARY, &[&format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{full}'")]).await;
    let mut paths = vec![full];
    for number in 1..=3u32 {
        let file = format!("{}.trn", 9 - number);
        fixture.log_backup(number, "own", &file).await;
        paths.insert(0, fixture.path_string(&format!("own/{file}")));
    }
    (fixture, paths)
}

fn restore(fixture: &LogShippingFixture, paths: &[String], more: Value) -> Box<dyn HostAction> {
    let mut parameters = json!({ "paths": paths });
    for (key, value) in more.as_object().expect("a map") {
        parameters[key] = value.clone();
    }
    fixture.action("mssql.restore", SECONDARY, parameters)
}

#[tokio::test]
async fn restore_applies_files_in_order_and_honors_recovery_mode() {
    let (fixture, paths) = with_backup_files().await;
    let effect = fixture.assert_changes(&*restore(&fixture, &paths, json!({}))).await;
    assert_eq!(effect.data["logs"], 3);
    assert_eq!(fixture.state(SECONDARY).await, "RESTORING");
    fixture.assert_changes(&*restore(&fixture, &paths, json!({ "then": "recovery" }))).await;
    assert_eq!(fixture.ids(SECONDARY).await, [0, 1, 2, 3]);
}

#[tokio::test]
async fn restore_moves_files_to_server_data_directory() {
    let (fixture, paths) = with_backup_files().await;
    fixture.update_simulation(|state| {
        state.servers.get_mut(SECONDARY).expect("an instance").data_directory = "/srv/sql".to_owned();
    });
    fixture.assert_changes(&*restore(&fixture, &paths, json!({ "then": "recovery" }))).await;
    assert_eq!(fixture.ids(SECONDARY).await, [0, 1, 2, 3]);
    let statements = fixture.statements(SECONDARY, "RESTORE DATABASE [mgc] FROM");
    let moves = "MOVE N'mgc' TO N'/srv/sql/mgc.mdf', MOVE N'mgc_log' TO N'/srv/sql/mgc_log.ldf'";
    assert!(
        statements.len() == 2 && !statements[0].contains("MOVE") && statements[1].contains(moves),
        "{statements:?}"
    );
}

#[tokio::test]
async fn restore_refuses_to_overwrite_database_with_newer_log() {
    let (fixture, paths) = with_backup_files().await;
    fixture.assert_changes(&*restore(&fixture, &paths, json!({}))).await;
    let before = vec![fixture.path_string("own/before.bak")];
    let fault = fixture.assert_fails_with(&*restore(&fixture, &before, json!({})), "BTN-0687").await;
    assert!(fault.message.contains("but the files only reach"), "{fault}");
    assert_eq!(fixture.statements(SECONDARY, "RESTORE DATABASE").len(), 1);
    fixture.assert_changes(&*restore(&fixture, &before, json!({ "replace": true }))).await;
}

#[tokio::test]
async fn restore_with_missing_backup_fails_before_any_change() {
    let (fixture, mut paths) = with_backup_files().await;
    let second = paths.remove(1);
    assert_eq!(fixture.observe(&*restore(&fixture, &paths, json!({}))).await.expect_err("a gap").code, "BTN-0668");
    paths.insert(1, second);
    fs::remove_file(&paths[1]).expect("removed");
    assert_eq!(
        fixture.observe(&*restore(&fixture, &paths, json!({}))).await.expect_err("a missing file").code,
        "BTN-0688"
    );
    let only_logs = vec![paths[0].clone()];
    let fault = fixture.observe(&*restore(&fixture, &only_logs, json!({}))).await.expect_err("no full backup");
    assert_eq!(fault.code, "BTN-0683");
    assert!(fixture.statements(SECONDARY, "RESTORE DATABASE").is_empty());
}

#[tokio::test]
async fn restore_resumes_after_server_crash() {
    for (statement, injected) in [
        ("7.trn' WITH", StatementFaultKind::DieAfter),
        ("7.trn' WITH", StatementFaultKind::DieBefore),
        ("full.bak' WITH FILE", StatementFaultKind::DieAfter),
    ] {
        let (fixture, paths) = with_backup_files().await;
        let action = restore(&fixture, &paths, json!({ "then": "recovery" }));
        fixture.inject_fault(SECONDARY, statement, Some(1), injected.clone());
        assert!(matches!(fixture.act(&*action).await, Err(ActionFailure::UnknownOutcome(_))), "{injected:?}");
        fixture.restart_after_exit(SECONDARY).await;
        fixture.assert_changes(&*action).await;
        assert_eq!(fixture.ids(SECONDARY).await, [0, 1, 2, 3], "{injected:?}");
        assert_eq!(fixture.statements(SECONDARY, "RESTORE DATABASE [mgc] FROM").len(), 1, "{injected:?}");
    }
}

#[tokio::test]
async fn connection_loss_during_restore_gives_unknown_outcome() {
    for statement in ["7.trn' WITH", "WITH RECOVERY"] {
        let (fixture, paths) = with_backup_files().await;
        let action = restore(&fixture, &paths, json!({ "then": "recovery" }));
        fixture.inject_fault(SECONDARY, statement, Some(1), StatementFaultKind::DropBefore);
        let result = fixture.act(&*action).await;
        assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{statement}: {result:?}");
        fixture.assert_changes(&*action).await;
        assert_eq!(fixture.ids(SECONDARY).await, [0, 1, 2, 3], "{statement}");
    }
}

#[tokio::test]
async fn restore_does_not_overwrite_database_in_use() {
    let (fixture, paths) = with_backup_files().await;
    fixture.sql(SECONDARY, &["CREATE DATABASE [mgc]"]).await;
    let fault = fixture.assert_fails_with(&*restore(&fixture, &paths, json!({})), "BTN-0687").await;
    assert!(fault.message.contains("database mgc already exists and is ONLINE"), "{fault}");
    let replace = restore(&fixture, &paths, json!({ "replace": true, "then": "recovery" }));
    let user = fixture.session(SECONDARY, DATABASE).await.expect("a session");
    let fault = fixture.assert_fails_with(&*replace, "BTN-0686").await;
    assert!(fault.message.contains("sa on"), "{fault}");
    let mut connection = fixture.connection(SECONDARY);
    connection["user"] = json!("blind");
    let blind = fixture.action("mssql.kill_connections", SECONDARY, json!({ "connection": connection }));
    assert_eq!(fixture.observe(&*blind).await.expect_err("the login cannot see other sessions").code, "BTN-0606");
    fixture.assert_fails_with(&*blind, "BTN-0606").await;
    drop(user);
    let kill = fixture.action("mssql.kill_connections", SECONDARY, json!({}));
    fixture.act(&*kill).await.expect("connections killed");
    fixture.assert_changes(&*replace).await;
    // The database has changed since it was restored, so restoring the same files again is refused.
    let again = restore(&fixture, &paths, json!({ "replace": true }));
    fixture.assert_fails_with(&*again, "BTN-0685").await;
    assert_eq!(fixture.ids(SECONDARY).await, [0, 1, 2, 3]);
}

/// Creates a fixture whose backups of the database `mgc` span three successive recovery forks. The full backup is taken
/// on the second fork. The log backup begins on the first fork and ends on the third.
async fn with_backups_across_forks() -> (LogShippingFixture, Vec<String>) {
    let fixture = LogShippingFixture::start().await;
    fixture.sql(PRIMARY, &[&format!("CREATE DATABASE [{DATABASE}]")]).await;
    fixture.write(PRIMARY, "CREATE TABLE note (id int, text nvarchar(100))").await;
    fixture.insert(0).await;
    let [before, full, log] = ["own/before.bak", "own/full.bak", "own/log.trn"].map(|file| fixture.path_string(file));
    fixture.sql(PRIMARY, &[&format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{before}'")]).await;
    let recovers = async |number: u32| {
        let tail = fixture.path_string(&format!("own/tail-{number}.trn"));
        let tail = format!("BACKUP LOG [{DATABASE}] TO DISK = N'{tail}' WITH NORECOVERY, COPY_ONLY");
        fixture.sql(PRIMARY, &[&tail, &format!("RESTORE DATABASE [{DATABASE}] WITH RECOVERY")]).await;
    };
    recovers(1).await;
    fixture.insert(1).await;
    fixture.sql(PRIMARY, &[&format!("BACKUP DATABASE [{DATABASE}] TO DISK = N'{full}' WITH COPY_ONLY")]).await;
    recovers(2).await;
    fixture.insert(2).await;
    fixture.sql(PRIMARY, &[&format!("BACKUP LOG [{DATABASE}] TO DISK = N'{log}' WITH COPY_ONLY")]).await;
    (fixture, vec![full, log])
}

#[tokio::test]
async fn restore_fails_on_log_backup_from_other_recovery_fork() {
    let (fixture, paths) = with_backups_across_forks().await;
    let fault = fixture.assert_fails_with(&*restore(&fixture, &paths, json!({})), "BTN-0668").await;
    assert!(fault.message.contains("another recovery fork") && fault.remedy.contains("a full backup"), "{fault}");
    let proven = restore(&fixture, &paths, json!({ "leave_out_unproven": true }));
    let effect = fixture.assert_changes(&*proven).await;
    assert!(effect.summary.contains("skipped:") && effect.summary.contains("log.trn"), "{}", effect.summary);
    assert_eq!((&effect.data["logs"], &effect.data["left_out"]["count"]), (&json!(0), &json!(1)), "{}", effect.data);
    assert_eq!(fixture.state(SECONDARY).await, "RESTORING");
    assert_eq!(fixture.statements(SECONDARY, "RESTORE LOG").len(), 0);
    // A later dry run also reports the skipped backup.
    let Ok(DryRunObservation::InPlace { note }) = fixture.observe(&*proven).await else { panic!("in place") };
    assert!(note.contains("skipped:"), "{note}");
    let parameters = json!({ "paths": paths, "leave_out_unproven": true, "then": "recovery" });
    let fault = fixture.try_action("mssql.restore", SECONDARY, parameters).err().expect("refused");
    assert_eq!(fault.code, "BTN-0498", "{fault}");
}

#[tokio::test]
async fn gap_in_log_chain_is_never_skipped() {
    let (fixture, mut paths) = with_backup_files().await;
    paths.remove(1);
    let fault =
        fixture.assert_fails_with(&*restore(&fixture, &paths, json!({ "leave_out_unproven": true })), "BTN-0668").await;
    assert!(fault.message.contains("a log backup is missing before"), "{fault}");
}
