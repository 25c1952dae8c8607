//! Tests `mssql.log_shipping.copy`: files are compared by their content and not by their names.

use std::fs;

use baton_agent_actions::action::ActionFailure;
use baton_model::outcome::DryRunObservation;
use baton_sqlserver::world::fault::StatementFaultKind;
use serde_json::json;

use super::fixture::{LogShippingFixture, SECONDARY};

#[tokio::test]
async fn log_copy_identifies_missing_backups_by_header() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    let files = world.create_five_log_backups().await;
    // Put the first two backups in the secondary's directory under other names. Only the first one is applied.
    fs::copy(world.path("share").join(files[0]), world.path("own/other.trn")).expect("copied");
    world.act(&*world.apply()).await.expect("applied");
    fs::copy(world.path("share").join(files[1]), world.path("own/second.trn")).expect("copied");
    let effect = world.assert_changes(&*world.copy(json!({}))).await;
    assert_eq!(effect.data["copied"]["count"], 3, "{}", effect.data);
    assert_eq!((&effect.data["already"], &effect.data["applied"]), (&json!(1), &json!(1)));
    for file in &files[2..] {
        assert_eq!(
            fs::read(world.path("own").join(file)).expect("there"),
            fs::read(world.path("share").join(file)).expect("there")
        );
    }
    assert_eq!(world.files("own").len(), 5);
}

#[tokio::test]
async fn log_copy_reads_local_headers_if_server_cannot_access_share() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    let files = world.create_five_log_backups().await;
    fs::write(world.path("share/readme.txt"), "text").expect("written");
    let share = format!("FROM DISK = N'{}", world.path_string("share"));
    world.inject_fault(SECONDARY, &share, None, StatementFaultKind::Refuse { number: 3201, text: None });
    let copy = world.copy(json!({}));
    assert!(matches!(world.observe(&*copy).await, Ok(DryRunObservation::CannotTell { .. })));
    let effect = world.act(&*copy).await.expect("copied");
    assert_eq!(effect.data["copied"]["count"], 5);
    assert_eq!(effect.data["left_out"]["count"], 1);
    let again = world.act(&*copy).await.expect("copied");
    assert_eq!((again.changed, &again.data["already"]), (Some(false), &json!(5)));
    let mut expected: Vec<String> = files.iter().map(|file| (*file).to_owned()).collect();
    expected.sort();
    assert_eq!(world.files("own"), expected, "nothing of our own is left");
    assert!(copy.repeatable_without_check());
}

#[tokio::test]
async fn partial_copy_never_gets_final_file_name() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    world.create_five_log_backups().await;
    // Create incomplete files, as left by an earlier Baton attempt and by another program.
    fs::write(world.path("own/zz.trn.baton-copy"), "half").expect("written");
    fs::write(world.path("own/a.trn"), "half").expect("written");
    // The server dies while it reads a copy's header, so the copy has no final name yet.
    world.inject_fault(SECONDARY, ".baton-copy'", Some(1), StatementFaultKind::DieBefore);
    assert!(world.act(&*world.copy(json!({}))).await.is_err());
    let names = world.files("own");
    assert_eq!(names.iter().filter(|name| name.ends_with(".baton-copy")).count(), 1, "{names:?}");
    assert_eq!(names.len(), 2, "{names:?}");
    world.wait_for_exit(SECONDARY).await;
    world.start_instance(SECONDARY).await;
    let effect = world.assert_changes(&*world.copy(json!({}))).await;
    assert_eq!(effect.data["copied"]["count"], 5);
    assert_eq!(world.files("own").len(), 5);
    world.assert_changes(&*world.apply()).await;
}

#[tokio::test]
async fn log_copy_renames_backup_if_file_name_is_taken() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    world.log_backup(1, "own", "log.trn").await;
    world.log_backup(2, "share", "log.trn").await;
    let before = fs::read(world.path("own/log.trn")).expect("there");
    let effect = world.assert_changes(&*world.copy(json!({}))).await;
    let name = effect.data["copied"]["first"][0]["file"].as_str().expect("a name").to_owned();
    assert!(name.ends_with("-log.trn"), "{name}");
    assert_eq!(fs::read(world.path("own/log.trn")).expect("there"), before);
    world.assert_changes(&*world.apply()).await;
}

#[tokio::test]
async fn log_copy_fails_on_unreachable_share_unless_explicitly_allowed() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    world.create_five_log_backups().await;
    fs::rename(world.path("share"), world.path("gone")).expect("renamed");
    assert_eq!(world.observe(&*world.copy(json!({}))).await.expect_err("it is down").code, "BTN-0675");
    let down = world.copy(json!({ "source_may_be_down": true }));
    let data = world.assert_unchanged(&*down).await;
    assert!(data["source_down"].as_str().expect("why").contains("No such file"), "{data}");
    assert_eq!(data["missing"], json!(["cannot determine which backups are missing: no log shipping record remains"]));
}

#[tokio::test]
async fn server_side_directory_path_is_validated_and_used() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    world.create_five_log_backups().await;
    let elsewhere = world.copy(json!({ "destination_at_server": "/nowhere" }));
    let ended = world.act(&*elsewhere).await;
    assert!(matches!(&ended, Err(ActionFailure::Failed(fault)) if fault.code == "BTN-0676"), "{ended:?}");
    assert!(world.files("own").is_empty());
    // The server sees the directory under another path.
    std::os::unix::fs::symlink(world.path("own"), world.path("seen")).expect("a link");
    world.assert_changes(&*world.copy(json!({ "destination_at_server": world.path_string("seen") }))).await;
    let seen = json!({ "directory": world.path_string("own"), "directory_at_server": world.path_string("seen") });
    world.assert_changes(&*world.action("mssql.log_shipping.apply", SECONDARY, seen)).await;
    let restored = world.statements(SECONDARY, "RESTORE LOG");
    assert!(restored.len() == 5 && restored.iter().all(|sql| sql.contains("/seen/")), "{restored:?}");
}

#[tokio::test]
async fn log_shipping_rejects_database_without_restore_history() {
    let world = LogShippingFixture::start().await;
    let fault = world.observe(&*world.copy(json!({}))).await.expect_err("there is none");
    assert_eq!(fault.code, "BTN-0661");
    world.sql(SECONDARY, &["CREATE DATABASE [mgc]"]).await;
    let fault = world.observe(&*world.apply()).await.expect_err("nothing is known");
    assert_eq!(fault.code, "BTN-0662");
}
