//! Tests `mssql.log_shipping.apply`, which restores nothing unless the chain of log backups is complete.

use std::{fs, time::Duration};

use baton_agent_host::action::ActionFailure;
use baton_sqlserver::world::fault::StatementFaultKind;
use serde_json::json;

use super::fixture::{DATABASE, LogShippingFixture, PRIMARY, SECONDARY};

/// Returns a fixture with five log backups copied to the secondary's local directory.
async fn with_copied_backups() -> LogShippingFixture {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.create_five_log_backups().await;
    fixture.assert_changes(&*fixture.copy(json!({}))).await;
    fixture
}

/// Returns how many times each log backup was restored.
async fn restore_counts(fixture: &LogShippingFixture) -> Vec<i64> {
    const SQL: &str = "SELECT b.last_lsn, COUNT(*) AS times FROM msdb.dbo.restorehistory r \
                       JOIN msdb.dbo.backupset b ON b.backup_set_id = r.backup_set_id \
                       WHERE r.restore_type = 'L' GROUP BY b.last_lsn ORDER BY b.last_lsn";
    fixture.rows(SECONDARY, "master", SQL).await.iter().filter_map(|row| row.int("times")).collect()
}

#[tokio::test]
async fn log_backups_are_applied_in_lsn_order() {
    let fixture = with_copied_backups().await;
    let effect = fixture.assert_changes(&*fixture.apply()).await;
    assert_eq!(effect.data["applied"]["count"], 5);
    let order: Vec<_> =
        effect.data["applied"]["first"].as_array().expect("a list").iter().map(|one| one["file"].clone()).collect();
    assert_eq!(order, ["mgc_20240105.trn", "mgc_20240101.trn", "zz.trn", "mgc (copy).trn", "a.trn"]);
    assert_eq!(restore_counts(&fixture).await, [1; 5]);
    assert_eq!(fixture.state(SECONDARY).await, "RESTORING");

    fixture.assert_changes(&*fixture.recover()).await;
    assert_eq!(fixture.state(SECONDARY).await, "ONLINE");
    assert_eq!(fixture.ids(SECONDARY).await, [0, 1, 2, 3, 4, 5]);
    // Running the action again changes nothing.
    assert_eq!(fixture.assert_unchanged(&*fixture.apply()).await["applied"]["count"], 0);
}

#[tokio::test]
async fn missing_log_backup_fails_before_any_restore() {
    let fixture = with_copied_backups().await;
    fs::remove_file(fixture.path("own/zz.trn")).expect("removed");
    assert_eq!(fixture.observe(&*fixture.apply()).await.expect_err("the dry run fails").code, "BTN-0668");
    let before = fixture.statements(SECONDARY, "RESTORE LOG").len();
    let fault = fixture.assert_fails_with(&*fixture.apply(), "BTN-0668").await;
    for part in ["after mgc_20240101.trn (to LSN", "before mgc (copy).trn (from LSN", "nothing was restored"] {
        assert!(fault.message.contains(part), "{part:?} in {fault}");
    }
    assert_eq!(fixture.statements(SECONDARY, "RESTORE LOG").len(), before);
    assert!(restore_counts(&fixture).await.is_empty());
    // After the missing file is copied again, the whole chain can be applied.
    fixture.assert_changes(&*fixture.copy(json!({}))).await;
    fixture.assert_changes(&*fixture.apply()).await;
}

#[tokio::test]
async fn applying_log_backups_fails_if_they_end_before_target_lsn() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.log_backup(1, "own", "1.trn").await;
    let apply = |until: &str| {
        let parameters = json!({ "directory": fixture.path_string("own"), "until_lsn": until });
        fixture.action("mssql.log_shipping.apply", SECONDARY, parameters)
    };
    let fault = fixture.assert_fails_with(&*apply("9999999999999999999999999"), "BTN-0668").await;
    assert!(fault.message.contains("must reach LSN 9999999999999999999999999"), "{fault}");
    assert!(restore_counts(&fixture).await.is_empty());
    fixture.assert_changes(&*apply("1")).await;
}

#[tokio::test]
async fn applying_log_backups_resumes_after_crash_between_files() {
    for injected in [StatementFaultKind::DieBefore, StatementFaultKind::DieAfter] {
        let fixture = with_copied_backups().await;
        fixture.inject_fault(SECONDARY, "zz.trn' WITH", Some(1), injected.clone());
        let result = fixture.act(&*fixture.apply()).await;
        assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{injected:?}: {result:?}");
        fixture.restart_after_exit(SECONDARY).await;
        assert_eq!(fixture.state(SECONDARY).await, "RESTORING");
        let effect = fixture.assert_changes(&*fixture.apply()).await;
        let left = if injected == StatementFaultKind::DieAfter { 2 } else { 3 };
        assert_eq!(effect.data["applied"]["count"], left, "{injected:?}");
        assert_eq!(restore_counts(&fixture).await, [1; 5], "{injected:?}");
    }
}

#[tokio::test]
async fn applying_log_backups_resumes_after_server_is_killed_during_restore() {
    let fixture = with_copied_backups().await;
    fixture.inject_fault(SECONDARY, "zz.trn' WITH", Some(1), StatementFaultKind::Delay { ms: 60_000 });
    let apply = fixture.apply();
    let killing = async {
        fixture.wait_for_restore("zz.trn").await;
        fixture.kill(SECONDARY);
        // Clear the injected delay. The instance may have been killed before it marked the delay as used, and would
        // then repeat it after the restart.
        fixture.update_simulation(|state| state.faults.clear());
    };
    let (result, ()) = tokio::join!(fixture.act(&*apply), killing);
    assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{result:?}");
    fixture.start_instance(SECONDARY).await;
    assert_eq!(fixture.assert_changes(&*apply).await.data["applied"]["count"], 3);
    assert_eq!(restore_counts(&fixture).await, [1; 5]);
}

#[tokio::test]
async fn restore_that_took_effect_is_not_repeated_after_an_error() {
    for injected in [StatementFaultKind::DropAfter, StatementFaultKind::FailAfterEffect { number: 3013, text: None }] {
        let fixture = with_copied_backups().await;
        fixture.inject_fault(SECONDARY, "zz.trn' WITH", Some(1), injected.clone());
        fixture.assert_changes(&*fixture.apply()).await;
        assert_eq!(restore_counts(&fixture).await, [1; 5], "{injected:?}");
    }
}

#[tokio::test]
async fn interrupted_log_restore_is_retried_with_restart_option() {
    let fixture = with_copied_backups().await;
    fixture.refuse_once(SECONDARY, "zz.trn' WITH", 4319);
    fixture.assert_changes(&*fixture.apply()).await;
    let tries: Vec<String> =
        fixture.statements(SECONDARY, "RESTORE LOG").into_iter().filter(|sql| sql.contains("zz.trn")).collect();
    assert_eq!(tries.len(), 2, "{tries:?}");
    assert!(!tries[0].contains("RESTART") && tries[1].ends_with(", RESTART"), "{tries:?}");
}

#[tokio::test]
async fn new_data_file_is_moved_to_secondary_data_directory() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.update_simulation(|state| {
        state.servers.get_mut(SECONDARY).expect("an instance").data_directory = "/srv/sql".to_owned();
        state.database_mut(PRIMARY, DATABASE).expect("the log-shipped database").added.push("mgc_2".to_owned());
    });
    fixture.log_backup(1, "own", "1.trn").await;
    fixture.log_backup(2, "own", "2.trn").await;
    fixture.assert_changes(&*fixture.apply()).await;
    assert_eq!(restore_counts(&fixture).await, [1; 2]);
    let statements = fixture.statements(SECONDARY, "RESTORE LOG");
    assert!(
        statements.len() == 3 && statements[1].ends_with(", NORECOVERY, MOVE N'mgc_2' TO N'/srv/sql/mgc_2.ndf'"),
        "{statements:?}"
    );
}

#[tokio::test]
async fn restore_error_identifies_instance_and_error_number() {
    let fixture = with_copied_backups().await;
    fixture.inject_fault(SECONDARY, "zz.trn' WITH", None, StatementFaultKind::Refuse { number: 3203, text: None });
    let fault = fixture.assert_fails_with(&*fixture.apply(), "BTN-0610").await;
    for part in [SECONDARY, "login baton", "3203"] {
        assert!(fault.message.contains(part), "{part:?} in {fault}");
    }
    assert_eq!(restore_counts(&fixture).await, [1; 2], "earlier restores are kept");
}

#[tokio::test]
async fn applying_log_backups_kills_sessions_that_read_standby_database() {
    let fixture = with_copied_backups().await;
    let (first, undo) = (fixture.path_string("own/mgc_20240105.trn"), fixture.path_string("undo.tuf"));
    fixture
        .sql(SECONDARY, &[&format!("RESTORE LOG [{DATABASE}] FROM DISK = N'{first}' WITH STANDBY = N'{undo}'")])
        .await;
    let mut reader = fixture.session(SECONDARY, DATABASE).await.expect("readable");
    reader.batch("SELECT id FROM note").await.expect("read");
    let effect = fixture.assert_changes(&*fixture.apply()).await;
    assert!(effect.summary.contains("reader sessions killed: sa on"), "{}", effect.summary);
    assert_eq!(effect.data["applied"]["count"], 4);
    assert!(reader.batch("SELECT id FROM note").await.is_err(), "its session is gone");
}

#[tokio::test]
async fn database_recovery_kills_sessions_reading_standby_database() {
    let fixture = with_copied_backups().await;
    let (first, undo) = (fixture.path_string("own/mgc_20240105.trn"), fixture.path_string("undo.tuf"));
    fixture
        .sql(SECONDARY, &[&format!("RESTORE LOG [{DATABASE}] FROM DISK = N'{first}' WITH STANDBY = N'{undo}'")])
        .await;
    let _reader = fixture.session(SECONDARY, DATABASE).await.expect("readable");
    let effect = fixture.assert_changes(&*fixture.recover()).await;
    assert!(effect.summary.contains("sessions killed: sa on"), "{}", effect.summary);
    assert_eq!(fixture.ids(SECONDARY).await, [0, 1]);
    // After recovery, the remaining log backups can no longer be applied, and the error reports how many are left.
    let fault = fixture.assert_fails_with(&*fixture.apply(), "BTN-0667").await;
    assert!(fault.message.contains("4 log backups"), "{fault}");
}

#[tokio::test]
async fn database_recovery_rechecks_state_after_lost_response() {
    for injected in [
        StatementFaultKind::DropAfter,
        StatementFaultKind::FailAfterEffect { number: 3013, text: None },
        StatementFaultKind::DropBefore,
    ] {
        let fixture = LogShippingFixture::with_seeded_secondary().await;
        fixture.inject_fault(SECONDARY, "WITH RECOVERY", Some(1), injected.clone());
        match fixture.act(&*fixture.recover()).await {
            Ok(effect) => assert_eq!(effect.changed, Some(true), "{injected:?}"),
            // The connection was lost before the statement took effect, so the action fails and a retry succeeds.
            Err(failure) => {
                assert_eq!(injected, StatementFaultKind::DropBefore, "{failure}");
                fixture.act(&*fixture.recover()).await.expect("done");
            }
        }
        fixture.assert_unchanged(&*fixture.recover()).await;
    }
}

#[tokio::test]
async fn kill_connections_terminates_and_reports_all_sessions() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.act(&*fixture.recover()).await.expect("online");
    let kill = fixture.action("mssql.kill_connections", SECONDARY, json!({}));
    fixture.assert_unchanged(&*kill).await;
    let mut sessions = Vec::new();
    for _ in 0..3 {
        sessions.push(fixture.session(SECONDARY, DATABASE).await.expect("a session"));
    }
    let effect = fixture.assert_changes(&*kill).await;
    assert_eq!(effect.data["ended"][0]["times"], 3, "{}", effect.data);
    for session in &mut sessions {
        assert!(session.batch("SELECT 1").await.is_err());
    }
    assert!(fixture.session(SECONDARY, DATABASE).await.is_ok(), "new connections are still accepted");
    // Simulate a session that ends after it was listed but before it is killed: KILL returns error 6106.
    let _late = fixture.session(SECONDARY, DATABASE).await.expect("a session");
    fixture.refuse_once(SECONDARY, "KILL", 6106);
    fixture.act(&*kill).await.expect("a session that already ended is not an error");
}

#[tokio::test]
async fn applying_log_backups_skips_files_outside_log_chain() {
    let fixture = with_copied_backups().await;
    fixture.sql(PRIMARY, &["CREATE DATABASE [mgccomp]"]).await;
    let other = fixture.path_string("own/mgccomp.bak");
    fixture.sql(PRIMARY, &[&format!("BACKUP DATABASE [mgccomp] TO DISK = N'{other}'")]).await;
    fs::write(fixture.path("own/later.trn.wrk"), "half").expect("written");
    fs::write(fixture.path("own/readme.txt"), "text").expect("written");
    fs::copy(fixture.path("own/zz.trn"), fixture.path("own/zz again.trn")).expect("copied");
    let effect = fixture.assert_changes(&*fixture.apply()).await;
    let left_out = effect.data["left_out"]["first"].as_array().expect("a list").iter();
    let left_out: Vec<String> = left_out.map(|one| format!("{}: {}", one["file"], one["why"])).collect();
    assert_eq!(left_out.len(), 4, "{left_out:?}");
    for part in ["mgccomp", ".wrk", "readme.txt", "the same log as"] {
        assert!(left_out.iter().any(|line| line.contains(part)), "{part:?} in {left_out:?}");
    }
    assert_eq!(effect.data["applied"]["count"], 5);
}

#[tokio::test]
async fn long_restore_reports_per_file_and_overall_progress() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    fixture.log_backup(1, "own", "1.trn").await;
    fixture.log_backup(2, "own", "2.trn").await;
    fixture.update_simulation(|state| state.options.restore_ms = 6_000);
    let (sender, mut notes) = tokio::sync::mpsc::channel(64);
    fixture
        .apply()
        .act(&fixture.context_with_notes("1", Duration::from_secs(60), Some(sender)))
        .await
        .expect("applied");
    let mut received = Vec::new();
    while let Ok(note) = notes.try_recv() {
        received.push(note);
    }
    let within = |file: &str, range: std::ops::RangeInclusive<u8>| {
        received.iter().any(|note| {
            note.note.contains(file)
                && note.note.ends_with("percent")
                && note.percent.is_some_and(|all| range.contains(&all))
        })
    };
    assert!(within("file 1 of 2, 1.trn", 10..=50) && within("file 2 of 2, 2.trn", 60..=100), "{received:?}");
}

#[tokio::test]
async fn no_more_log_backups_are_restored_after_cancellation() {
    let fixture = with_copied_backups().await;
    fixture.inject_fault(SECONDARY, "zz.trn' WITH", Some(1), StatementFaultKind::Delay { ms: 60_000 });
    let context = fixture.context("1", Duration::from_secs(60));
    let ending = async {
        fixture.wait_for_restore("zz.trn' WITH").await;
        context.cancel_token().cancel();
    };
    let action = fixture.apply();
    let (result, ()) = tokio::join!(action.act(&context), ending);
    assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{result:?}");
    assert_eq!(restore_counts(&fixture).await, [1; 2]);
    fixture.assert_changes(&*fixture.apply()).await;
    assert_eq!(restore_counts(&fixture).await, [1; 5]);
}

#[tokio::test]
async fn applying_or_copying_log_backups_fails_on_manually_recovered_secondary() {
    let fixture = with_copied_backups().await;
    fixture.assert_changes(&*fixture.apply()).await;
    fixture.sql(SECONDARY, &[&format!("RESTORE DATABASE [{DATABASE}] WITH RECOVERY")]).await;
    // The database was recovered manually, so the recover action finds it already online. The action must not record
    // that Baton performed the recovery.
    fixture.assert_unchanged(&*fixture.recover()).await;
    fs::rename(fixture.path("share"), fixture.path("gone")).expect("renamed");
    for action in [fixture.apply(), fixture.copy(json!({ "source_may_be_down": true }))] {
        assert_eq!(fixture.observe(&*action).await.expect_err("the database is already online").code, "BTN-0689");
        fixture.assert_fails_with(&*action, "BTN-0689").await;
    }
}

#[tokio::test]
async fn incomplete_log_backup_is_skipped() {
    let fixture = LogShippingFixture::with_seeded_secondary().await;
    let [.., last] = fixture.create_five_log_backups().await;
    for directory in ["share", "own"] {
        let whole = fs::read(fixture.path("share").join(last)).expect("a backup");
        fs::write(fixture.path(directory).join(last), &whole[..whole.len() / 2]).expect("written");
    }
    for action in [fixture.copy(json!({})), fixture.apply()] {
        let effect = fixture.assert_changes(&*action).await;
        assert!(effect.summary.contains("skipped: a.trn (its header (\"*** INCOMPLETE ***\")"), "{}", effect.summary);
    }
    assert_eq!(restore_counts(&fixture).await, [1; 4]);
}

#[tokio::test]
async fn log_backup_that_ends_early_is_skipped() {
    // "Unexpected end of file", and "terminated while it was being created".
    for number in [3208, 3256] {
        let fixture = LogShippingFixture::with_seeded_secondary().await;
        let [.., last] = fixture.create_five_log_backups().await;
        let header = format!("HEADERONLY FROM DISK = N'{}'", fixture.path("own").join(last).display());
        fixture.assert_changes(&*fixture.copy(json!({}))).await;
        fixture.inject_fault(SECONDARY, &header, None, StatementFaultKind::Refuse { number, text: None });
        let effect = fixture.assert_changes(&*fixture.apply()).await;
        assert!(effect.summary.contains(&format!("its header cannot be read ({number})")), "{}", effect.summary);
    }
}
