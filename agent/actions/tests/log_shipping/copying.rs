//! Tests `mssql.log_shipping.copy`, which compares backup files by content instead of by name.

use std::fs;

use baton_agent_host::action::ActionFailure;
use baton_model::outcome::DryRunObservation;
use baton_sqlserver::world::fault::StatementFaultKind;
use serde_json::json;

use super::fixture::{LogShippingFixture, SECONDARY};

#[tokio::test]
async fn log_backups_to_copy_are_identified_by_header_not_name() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let files = fixture.create_five_log_backups().await;
    // Copy the first two backups to the secondary's directory under different names. Restore the first one, but not the
    // second.
    fs::copy(fixture.path("share").join(files[0]), fixture.path("own/other.trn")).expect("copied");
    fixture.act(&*fixture.apply()).await.expect("applied");
    fs::copy(fixture.path("share").join(files[1]), fixture.path("own/second.trn")).expect("copied");
    let effect = fixture.assert_changes(&*fixture.copy(json!({}))).await;
    assert_eq!(effect.data["copied"]["count"], 3, "{}", effect.data);
    assert_eq!((&effect.data["already"], &effect.data["applied"]), (&json!(1), &json!(1)));
    for file in &files[2..] {
        assert_eq!(
            fs::read(fixture.path("own").join(file)).expect("there"),
            fs::read(fixture.path("share").join(file)).expect("there")
        );
    }
    assert_eq!(fixture.files("own").len(), 5);
}

#[tokio::test]
async fn backup_headers_are_read_from_copied_files_if_share_is_inaccessible() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let files = fixture.create_five_log_backups().await;
    fs::write(fixture.path("share/readme.txt"), "text").expect("written");
    let share = format!("FROM DISK = N'{}", fixture.path_string("share"));
    fixture.inject_fault(SECONDARY, &share, None, StatementFaultKind::Refuse { number: 3201, text: None });
    let copy = fixture.copy(json!({}));
    assert!(matches!(fixture.observe(&*copy).await, Ok(DryRunObservation::CannotTell { .. })));
    let effect = fixture.act(&*copy).await.expect("copied");
    assert_eq!(effect.data["copied"]["count"], 5);
    assert_eq!(effect.data["left_out"]["count"], 1);
    let again = fixture.act(&*copy).await.expect("copied");
    assert_eq!((again.changed, &again.data["already"]), (Some(false), &json!(5)));
    let mut expected: Vec<String> = files.iter().map(|file| (*file).to_owned()).collect();
    expected.sort();
    assert_eq!(fixture.files("own"), expected, "no temporary files remain");
    assert!(copy.repeatable_without_check());
}

#[tokio::test]
async fn partial_copy_never_gets_final_file_name() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.create_five_log_backups().await;
    // Create incomplete files, as left by an earlier Baton attempt and by another program.
    fs::write(fixture.path("own/zz.trn.baton-copy"), "half").expect("written");
    fs::write(fixture.path("own/a.trn"), "half").expect("written");
    // The server crashes while reading the header of a copied file, so that file still has its temporary name.
    fixture.inject_fault(SECONDARY, ".baton-copy'", Some(1), StatementFaultKind::DieBefore);
    assert!(fixture.act(&*fixture.copy(json!({}))).await.is_err());
    let names = fixture.files("own");
    assert_eq!(names.iter().filter(|name| name.ends_with(".baton-copy")).count(), 1, "{names:?}");
    assert_eq!(names.len(), 2, "{names:?}");
    fixture.restart_after_exit(SECONDARY).await;
    let effect = fixture.assert_changes(&*fixture.copy(json!({}))).await;
    assert_eq!(effect.data["copied"]["count"], 5);
    assert_eq!(fixture.files("own").len(), 5);
    fixture.assert_changes(&*fixture.apply()).await;
}

#[tokio::test]
async fn copied_log_backup_is_renamed_if_file_name_is_taken() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.log_backup(1, "own", "log.trn").await;
    fixture.log_backup(2, "share", "log.trn").await;
    let before = fs::read(fixture.path("own/log.trn")).expect("there");
    let effect = fixture.assert_changes(&*fixture.copy(json!({}))).await;
    let name = effect.data["copied"]["first"][0]["file"].as_str().expect("a name").to_owned();
    assert!(name.ends_with("-log.trn"), "{name}");
    assert_eq!(fs::read(fixture.path("own/log.trn")).expect("there"), before);
    fixture.assert_changes(&*fixture.apply()).await;
}

#[tokio::test]
async fn copying_from_unreachable_share_fails_unless_explicitly_allowed() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.create_five_log_backups().await;
    fs::rename(fixture.path("share"), fixture.path("gone")).expect("renamed");
    assert_eq!(fixture.observe(&*fixture.copy(json!({}))).await.expect_err("it is down").code, "BTN-0675");
    let down = fixture.copy(json!({ "source_may_be_down": true }));
    let data = fixture.assert_unchanged(&*down).await;
    assert!(data["source_down"].as_str().expect("why").contains("No such file"), "{data}");
    assert_eq!(data["missing"], json!(["cannot determine which backups are missing: no log shipping record remains"]));
}

#[tokio::test]
async fn log_shipping_supports_directory_that_server_sees_under_another_path() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.create_five_log_backups().await;
    let elsewhere = fixture.copy(json!({ "destination_at_server": "/nowhere" }));
    let ended = fixture.act(&*elsewhere).await;
    assert!(matches!(&ended, Err(ActionFailure::Failed(fault)) if fault.code == "BTN-0676"), "{ended:?}");
    assert!(fixture.files("own").is_empty());
    // Use a symlink to simulate SQL Server seeing the directory under a different path than the agent.
    std::os::unix::fs::symlink(fixture.path("own"), fixture.path("seen")).expect("a link");
    fixture.assert_changes(&*fixture.copy(json!({ "destination_at_server": fixture.path_string("seen") }))).await;
    let seen = json!({ "directory": fixture.path_string("own"), "directory_at_server": fixture.path_string("seen") });
    fixture.assert_changes(&*fixture.action("mssql.log_shipping.apply", SECONDARY, seen)).await;
    let restored = fixture.statements(SECONDARY, "RESTORE LOG");
    assert!(restored.len() == 5 && restored.iter().all(|sql| sql.contains("/seen/")), "{restored:?}");
}

#[tokio::test]
async fn log_shipping_rejects_database_without_restore_history() {
    let fixture = LogShippingFixture::start().await;
    let fault = fixture.observe(&*fixture.copy(json!({}))).await.expect_err("the database does not exist");
    assert_eq!(fault.code, "BTN-0661");
    fixture.sql(SECONDARY, &["CREATE DATABASE [mgc]"]).await;
    let fault = fixture.observe(&*fixture.apply()).await.expect_err("the database has no restore history");
    assert_eq!(fault.code, "BTN-0662");
}
