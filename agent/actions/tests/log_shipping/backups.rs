//! Tests `mssql.backup`: a step recognises its own backups and never touches others.

use std::{
    fs,
    time::{Duration, Instant},
};

use baton_agent_actions::{
    action::{ActionFailure, HostAction},
    host::sqlserver::SqlServerSession,
};
use baton_model::outcome::DryRunObservation;
use baton_sqlserver::world::fault::StatementFaultKind;
use serde_json::{Value, json};

use super::fixture::{DATABASE, LogShippingFixture, PRIMARY};

fn backup(world: &LogShippingFixture, file: &str, more: Value) -> Box<dyn HostAction> {
    let mut parameters = json!({ "path": world.path_string(file) });
    for (key, value) in more.as_object().expect("a map") {
        parameters[key] = value.clone();
    }
    world.action("mssql.backup", PRIMARY, parameters)
}

#[tokio::test]
async fn repeated_backup_step_recognizes_existing_backup() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    for kind in ["full", "log"] {
        let action = backup(&world, kind, json!({ "kind": kind }));
        let effect = world.assert_changes(&*action).await;
        assert!(effect.summary.contains(", verified"), "{}", effect.summary);
        assert_eq!(world.assert_unchanged(&*action).await["first_lsn"], effect.data["first_lsn"]);
        assert_eq!(
            world.statements(PRIMARY, "BACKUP").iter().filter(|sql| sql.contains(&format!("/{kind}'"))).count(),
            1
        );
        assert_eq!(world.statements(PRIMARY, "RESTORE VERIFYONLY").len(), if kind == "full" { 1 } else { 2 });
    }
    let effect =
        world.assert_changes(&*backup(&world, "apart.bak", json!({ "copy_only": true, "verify": false }))).await;
    assert!(!effect.summary.contains("verified"), "{}", effect.summary);
    assert_eq!(world.statements(PRIMARY, "RESTORE VERIFYONLY").len(), 2, "verification was not requested");
    let is_copy_only = |sql: &String| sql.contains("/apart.bak'") && sql.contains("COPY_ONLY");
    assert!(world.statements(PRIMARY, "BACKUP").iter().any(is_copy_only));
}

#[tokio::test]
async fn foreign_backup_file_is_never_overwritten_or_appended() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    let before = fs::read(world.path("full.bak")).expect("there");
    let fault = world.assert_fails_with(&*backup(&world, "full.bak", json!({})), "BTN-0680").await;
    assert!(fault.message.contains("a backup of mgc"), "{fault}");
    fs::write(world.path("text.bak"), "text").expect("written");
    world.assert_fails_with(&*backup(&world, "text.bak", json!({})), "BTN-0680").await;
    assert_eq!(fs::read(world.path("full.bak")).expect("there"), before);
    // A backup made by another step is foreign too.
    let action = backup(&world, "own.bak", json!({}));
    world.assert_changes(&*action).await;
    let result = action.act(&world.context("2", Duration::from_secs(30))).await;
    assert!(matches!(&result, Err(ActionFailure::Failed(fault)) if fault.code == "BTN-0680"), "{result:?}");
}

#[tokio::test]
async fn interrupted_backup_is_repeated_only_if_incomplete() {
    for (injected, expected_count) in
        [(StatementFaultKind::DieBefore, 2), (StatementFaultKind::DieAfter, 1), (StatementFaultKind::DropAfter, 1)]
    {
        let world = LogShippingFixture::with_seeded_secondary().await;
        let action = backup(&world, "mine.bak", json!({}));
        world.inject_fault(PRIMARY, "BACKUP DATABASE [mgc] TO DISK", Some(1), injected.clone());
        let result = world.act(&*action).await;
        if injected == StatementFaultKind::DropAfter {
            result.expect("the file says that it was made");
        } else {
            assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{injected:?}: {result:?}");
            world.wait_for_exit(PRIMARY).await;
            world.start_instance(PRIMARY).await;
            world.act(&*action).await.expect("made");
        }
        world.assert_unchanged(&*action).await;
        let sent = world.statements(PRIMARY, "BACKUP DATABASE").iter().filter(|sql| sql.contains("mine.bak")).count();
        assert_eq!(sent, expected_count, "{injected:?}");
    }
    // This run began the file and it cannot be read, so the step may replace it.
    let world = LogShippingFixture::with_seeded_secondary().await;
    let action = backup(&world, "mine.bak", json!({}));
    world.inject_fault(
        PRIMARY,
        "BACKUP DATABASE [mgc] TO DISK",
        Some(1),
        StatementFaultKind::Refuse { number: 3202, text: None },
    );
    world.assert_fails_with(&*action, "BTN-0610").await;
    let whole = fs::read(world.path("full.bak")).expect("a backup");
    fs::write(world.path("mine.bak"), &whole[..whole.len() / 2]).expect("written");
    world.assert_changes(&*action).await;
}

#[tokio::test]
async fn tail_log_backup_disconnects_users_and_leaves_database_restoring() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    let mut user = world.session(PRIMARY, DATABASE).await.expect("a session");
    world.insert(1).await;
    let action = backup(&world, "tail.trn", json!({ "kind": "tail" }));
    let Ok(DryRunObservation::Differs { .. }) = world.observe(&*action).await else { panic!("not yet") };
    world.act(&*action).await.expect("made");
    assert_eq!(world.state(PRIMARY).await, "RESTORING");
    assert!(user.batch("SELECT 1").await.is_err());
    world.assert_unchanged(&*action).await;
    // Bring the database online again. The first tail-log backup holds the only copy of its log, so the next backup
    // must not overwrite the file.
    world.sql(PRIMARY, &[&format!("RESTORE DATABASE [{DATABASE}] WITH RECOVERY")]).await;
    world.insert(2).await;
    let effect = world.act(&*action).await.expect("another one");
    assert_eq!(effect.data["position"], 2, "{effect:?}");
    world.assert_unchanged(&*action).await;
}

/// A run may be aborted while the tail-log backup is running. The database is still online at that point, but the
/// backup would later leave it RESTORING.
#[tokio::test]
async fn database_recovery_waits_for_running_tail_log_backup() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    world.update_simulation(|state| state.options.backup_ms = 5_000);
    world.act(&*world.action("mssql.kill_connections", PRIMARY, json!({}))).await.expect("nobody uses it");
    let tail = format!("BACKUP LOG [{DATABASE}] TO DISK = N'{}' WITH NORECOVERY", world.path_string("tail.trn"));
    let mut session = world.session(PRIMARY, "master").await.expect("a session");
    let recover = world.action("mssql.log_shipping.recover", PRIMARY, json!({}));
    let undone = async {
        let running = "SELECT session_id FROM sys.dm_exec_requests WHERE command = 'BACKUP LOG'";
        let until = Instant::now() + Duration::from_secs(30);
        while world.rows(PRIMARY, "master", running).await.is_empty() {
            assert!(Instant::now() < until, "no backup runs");
            tokio::task::yield_now().await;
        }
        assert!(matches!(world.observe(&*recover).await, Ok(DryRunObservation::Differs { .. })), "it is not over yet");
        world.act(&*recover).await
    };
    let (backup, undone) = tokio::join!(session.batch(&tail), undone);
    backup.expect("made");
    assert_ne!(undone.expect("opened").changed, Some(false));
    assert_eq!(world.state(PRIMARY).await, "ONLINE");
}

#[tokio::test]
async fn tail_log_backup_succeeds_despite_reconnecting_clients() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    let client = async |mut session: SqlServerSession| {
        loop {
            while session.batch("SELECT 1").await.is_ok() {}
            session = loop {
                match world.session(PRIMARY, DATABASE).await {
                    Ok(again) => break again,
                    Err(_) => tokio::task::yield_now().await,
                }
            };
        }
    };
    let mut clients = Vec::new();
    for _ in 0..10 {
        clients.push(client(world.session(PRIMARY, DATABASE).await.expect("a session")));
    }
    let action = backup(&world, "tail.trn", json!({ "kind": "tail" }));
    let effect = tokio::select! {
        expected_count = world.act(&*action) => expected_count.expect("made"),
        _ = futures::future::join_all(clients) => unreachable!("they come back for ever"),
    };
    assert!(effect.summary.contains("sessions killed: sa on"), "{}", effect.summary);
    assert_eq!(world.state(PRIMARY).await, "RESTORING");
}

#[tokio::test]
async fn backup_step_fails_if_verification_fails() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    let action = backup(&world, "mine.bak", json!({}));
    world.inject_fault(PRIMARY, "RESTORE VERIFYONLY", Some(1), StatementFaultKind::Refuse { number: 3189, text: None });
    world.assert_fails_with(&*action, "BTN-0682").await;
    assert!(matches!(world.observe(&*action).await, Ok(DryRunObservation::Differs { .. })), "not verified yet");
    let effect = world.act(&*action).await.expect("verified");
    assert_eq!(effect.changed, Some(false), "made by the first attempt");
}
