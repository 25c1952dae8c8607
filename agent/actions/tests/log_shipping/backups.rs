//! Tests `mssql.backup`: a step recognises the backups that it made itself, and never modifies any other backup file.

use std::{
    fs,
    time::{Duration, Instant},
};

use baton_agent_host::action::{ActionFailure, HostAction};
use baton_agent_sqlserver::client::SqlServerSession;
use baton_model::outcome::DryRunObservation;
use baton_sqlserver::world::fault::StatementFaultKind;
use serde_json::{Value, json};

use super::fixture::{DATABASE, LogShippingFixture, PRIMARY};

fn backup(fixture: &LogShippingFixture, file: &str, more: Value) -> Box<dyn HostAction> {
    let mut parameters = json!({ "path": fixture.path_string(file) });
    for (key, value) in more.as_object().expect("a map") {
        parameters[key] = value.clone();
    }
    fixture.action("mssql.backup", PRIMARY, parameters)
}

#[tokio::test]
async fn repeated_backup_step_recognizes_existing_backup() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    for kind in ["full", "log"] {
        let action = backup(&fixture, kind, json!({ "kind": kind }));
        let effect = fixture.assert_changes(&*action).await;
        assert!(effect.summary.contains(", verified"), "{}", effect.summary);
        assert_eq!(fixture.assert_unchanged(&*action).await["first_lsn"], effect.data["first_lsn"]);
        assert_eq!(
            fixture.statements(PRIMARY, "BACKUP").iter().filter(|sql| sql.contains(&format!("/{kind}'"))).count(),
            1
        );
        assert_eq!(fixture.statements(PRIMARY, "RESTORE VERIFYONLY").len(), if kind == "full" { 1 } else { 2 });
    }
    let effect =
        fixture.assert_changes(&*backup(&fixture, "apart.bak", json!({ "copy_only": true, "verify": false }))).await;
    assert!(!effect.summary.contains("verified"), "{}", effect.summary);
    assert_eq!(fixture.statements(PRIMARY, "RESTORE VERIFYONLY").len(), 2, "verification was not requested");
    let is_copy_only = |sql: &String| sql.contains("/apart.bak'") && sql.contains("COPY_ONLY");
    assert!(fixture.statements(PRIMARY, "BACKUP").iter().any(is_copy_only));
}

#[tokio::test]
async fn backup_never_overwrites_or_appends_to_file_it_did_not_create() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let before = fs::read(fixture.path("full.bak")).expect("there");
    let fault = fixture.assert_fails_with(&*backup(&fixture, "full.bak", json!({})), "BTN-0680").await;
    assert!(fault.message.contains("a backup of mgc"), "{fault}");
    fs::write(fixture.path("text.bak"), "text").expect("written");
    fixture.assert_fails_with(&*backup(&fixture, "text.bak", json!({})), "BTN-0680").await;
    assert_eq!(fs::read(fixture.path("full.bak")).expect("there"), before);
    // A backup file made by a different runbook step must not be overwritten either.
    let action = backup(&fixture, "own.bak", json!({}));
    fixture.assert_changes(&*action).await;
    let result = action.act(&fixture.context("2", Duration::from_secs(30))).await;
    assert!(matches!(&result, Err(ActionFailure::Failed(fault)) if fault.code == "BTN-0680"), "{result:?}");
}

#[tokio::test]
async fn interrupted_backup_is_repeated_only_if_incomplete() {
    for (injected, expected_count) in
        [(StatementFaultKind::DieBefore, 2), (StatementFaultKind::DieAfter, 1), (StatementFaultKind::DropAfter, 1)]
    {
        let fixture = LogShippingFixture::with_seeded_secondary().await;
        let action = backup(&fixture, "mine.bak", json!({}));
        fixture.inject_fault(PRIMARY, "BACKUP DATABASE [mgc] TO DISK", Some(1), injected.clone());
        let result = fixture.act(&*action).await;
        if injected == StatementFaultKind::DropAfter {
            result.expect("the backup file shows that the backup completed");
        } else {
            assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{injected:?}: {result:?}");
            fixture.restart_after_exit(PRIMARY).await;
            fixture.act(&*action).await.expect("made");
        }
        fixture.assert_unchanged(&*action).await;
        let sent = fixture.statements(PRIMARY, "BACKUP DATABASE").iter().filter(|sql| sql.contains("mine.bak")).count();
        assert_eq!(sent, expected_count, "{injected:?}");
    }
    // The step may replace an unreadable backup file that was created earlier in the same runbook run.
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let action = backup(&fixture, "mine.bak", json!({}));
    fixture.refuse_once(PRIMARY, "BACKUP DATABASE [mgc] TO DISK", 3202);
    fixture.assert_fails_with(&*action, "BTN-0610").await;
    let whole = fs::read(fixture.path("full.bak")).expect("a backup");
    fs::write(fixture.path("mine.bak"), &whole[..whole.len() / 2]).expect("written");
    fixture.assert_changes(&*action).await;
}

#[tokio::test]
async fn tail_log_backup_disconnects_users_and_leaves_database_restoring() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let mut user = fixture.session(PRIMARY, DATABASE).await.expect("a session");
    fixture.insert(1).await;
    let action = backup(&fixture, "tail.trn", json!({ "kind": "tail" }));
    let Ok(DryRunObservation::Differs { .. }) = fixture.observe(&*action).await else { panic!("not yet") };
    fixture.act(&*action).await.expect("made");
    assert_eq!(fixture.state(PRIMARY).await, "RESTORING");
    assert!(user.batch("SELECT 1").await.is_err());
    fixture.assert_unchanged(&*action).await;
    // Bring the database online again and take a second tail-log backup. It must not overwrite the first one, which is
    // the only copy of that part of the log.
    fixture.sql(PRIMARY, &[&format!("RESTORE DATABASE [{DATABASE}] WITH RECOVERY")]).await;
    fixture.insert(2).await;
    let effect = fixture.act(&*action).await.expect("a second tail-log backup");
    assert_eq!(effect.data["position"], 2, "{effect:?}");
    fixture.assert_unchanged(&*action).await;
}

/// A runbook run may be aborted while the tail-log backup is in progress. The database is still online then, but the
/// backup will leave it in RESTORING. So the recover action must wait for the backup to finish.
#[tokio::test]
async fn database_recovery_waits_for_running_tail_log_backup() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.update_simulation(|state| state.options.backup_ms = 5_000);
    fixture.act(&*fixture.action("mssql.kill_connections", PRIMARY, json!({}))).await.expect("connections killed");
    let tail = format!("BACKUP LOG [{DATABASE}] TO DISK = N'{}' WITH NORECOVERY", fixture.path_string("tail.trn"));
    let mut session = fixture.session(PRIMARY, "master").await.expect("a session");
    let recover = fixture.action("mssql.log_shipping.recover", PRIMARY, json!({}));
    let undone = async {
        let running = "SELECT session_id FROM sys.dm_exec_requests WHERE command = 'BACKUP LOG'";
        let until = Instant::now() + Duration::from_secs(30);
        while fixture.rows(PRIMARY, "master", running).await.is_empty() {
            assert!(Instant::now() < until, "no backup runs");
            tokio::task::yield_now().await;
        }
        assert!(
            matches!(fixture.observe(&*recover).await, Ok(DryRunObservation::Differs { .. })),
            "the tail-log backup is still running"
        );
        fixture.act(&*recover).await
    };
    let (backup, undone) = tokio::join!(session.batch(&tail), undone);
    backup.expect("made");
    assert_ne!(undone.expect("opened").changed, Some(false));
    assert_eq!(fixture.state(PRIMARY).await, "ONLINE");
}

#[tokio::test]
async fn tail_log_backup_succeeds_despite_reconnecting_clients() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let client = async |mut session: SqlServerSession| {
        loop {
            while session.batch("SELECT 1").await.is_ok() {}
            session = loop {
                match fixture.session(PRIMARY, DATABASE).await {
                    Ok(again) => break again,
                    Err(_) => tokio::task::yield_now().await,
                }
            };
        }
    };
    let mut clients = Vec::new();
    for _ in 0..10 {
        clients.push(client(fixture.session(PRIMARY, DATABASE).await.expect("a session")));
    }
    let action = backup(&fixture, "tail.trn", json!({ "kind": "tail" }));
    let effect = tokio::select! {
        expected_count = fixture.act(&*action) => expected_count.expect("made"),
        _ = futures::future::join_all(clients) => unreachable!("the clients reconnect forever"),
    };
    assert!(effect.summary.contains("sessions killed: sa on"), "{}", effect.summary);
    assert_eq!(fixture.state(PRIMARY).await, "RESTORING");
}

#[tokio::test]
async fn backup_step_fails_if_verification_fails() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let action = backup(&fixture, "mine.bak", json!({}));
    fixture.refuse_once(PRIMARY, "RESTORE VERIFYONLY", 3189);
    fixture.assert_fails_with(&*action, "BTN-0682").await;
    assert!(matches!(fixture.observe(&*action).await, Ok(DryRunObservation::Differs { .. })), "not verified yet");
    let effect = fixture.act(&*action).await.expect("verified");
    assert_eq!(effect.changed, Some(false), "made by the first attempt");
}
