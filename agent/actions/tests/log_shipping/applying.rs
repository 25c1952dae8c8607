//! Tests `mssql.log_shipping.apply`: the whole chain is applied, or nothing.

use std::{fs, time::Duration};

use baton_agent_actions::action::ActionFailure;
use baton_model::outcome::DryRunObservation;
use baton_sqlserver::world::fault::StatementFaultKind;
use serde_json::json;

use super::fixture::{DATABASE, LogShippingFixture, PRIMARY, SECONDARY};

/// Returns a fixture with five log backups copied to the secondary's local directory.
async fn with_copied_backups() -> LogShippingFixture {
    let world = LogShippingFixture::with_seeded_secondary().await;
    world.create_five_log_backups().await;
    world.assert_changes(&*world.copy(json!({}))).await;
    world
}

/// Returns how many times each log backup was restored.
async fn restore_counts(world: &LogShippingFixture) -> Vec<i64> {
    const SQL: &str = "SELECT b.last_lsn, COUNT(*) AS times FROM msdb.dbo.restorehistory r \
                       JOIN msdb.dbo.backupset b ON b.backup_set_id = r.backup_set_id \
                       WHERE r.restore_type = 'L' GROUP BY b.last_lsn ORDER BY b.last_lsn";
    world.rows(SECONDARY, "master", SQL).await.iter().filter_map(|row| row.int("times")).collect()
}

#[tokio::test]
async fn log_backups_are_applied_in_lsn_order() {
    let world = with_copied_backups().await;
    let effect = world.assert_changes(&*world.apply()).await;
    assert_eq!(effect.data["applied"]["count"], 5);
    let order: Vec<_> =
        effect.data["applied"]["first"].as_array().expect("a list").iter().map(|one| one["file"].clone()).collect();
    assert_eq!(order, ["mgc_20240105.trn", "mgc_20240101.trn", "zz.trn", "mgc (copy).trn", "a.trn"]);
    assert_eq!(restore_counts(&world).await, [1; 5]);
    assert_eq!(world.state(SECONDARY).await, "RESTORING");

    world.assert_changes(&*world.recover()).await;
    assert_eq!(world.state(SECONDARY).await, "ONLINE");
    assert_eq!(world.ids(SECONDARY).await, [0, 1, 2, 3, 4, 5]);
    // Running the action again changes nothing.
    assert_eq!(world.assert_unchanged(&*world.apply()).await["applied"]["count"], 0);
}

#[tokio::test]
async fn missing_log_backup_fails_before_any_restore() {
    let world = with_copied_backups().await;
    fs::remove_file(world.path("own/zz.trn")).expect("removed");
    let Ok(DryRunObservation::Differs { change }) = world.observe(&*world.apply()).await else {
        panic!("it cannot be applied")
    };
    assert!(change.starts_with("no log backup can be applied"), "{change}");
    let before = world.statements(SECONDARY, "RESTORE LOG").len();
    let fault = world.assert_fails_with(&*world.apply(), "BTN-0668").await;
    for part in ["after mgc_20240101.trn (to LSN", "before mgc (copy).trn (from LSN", "nothing was restored"] {
        assert!(fault.message.contains(part), "{part:?} in {fault}");
    }
    assert_eq!(world.statements(SECONDARY, "RESTORE LOG").len(), before);
    assert!(restore_counts(&world).await.is_empty());
    // After the missing file is copied again, the whole chain can be applied.
    world.assert_changes(&*world.copy(json!({}))).await;
    world.assert_changes(&*world.apply()).await;
}

#[tokio::test]
async fn log_apply_fails_if_backups_end_before_target_lsn() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    world.log_backup(1, "own", "1.trn").await;
    let apply = |until: &str| {
        let parameters = json!({ "directory": world.path_string("own"), "until_lsn": until });
        world.action("mssql.log_shipping.apply", SECONDARY, parameters)
    };
    let fault = world.assert_fails_with(&*apply("9999999999999999999999999"), "BTN-0668").await;
    assert!(fault.message.contains("must reach LSN 9999999999999999999999999"), "{fault}");
    assert!(restore_counts(&world).await.is_empty());
    world.assert_changes(&*apply("1")).await;
}

#[tokio::test]
async fn log_apply_resumes_after_crash_between_backup_files() {
    for injected in [StatementFaultKind::DieBefore, StatementFaultKind::DieAfter] {
        let world = with_copied_backups().await;
        world.inject_fault(SECONDARY, "zz.trn' WITH", Some(1), injected.clone());
        let result = world.act(&*world.apply()).await;
        assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{injected:?}: {result:?}");
        world.wait_for_exit(SECONDARY).await;
        world.start_instance(SECONDARY).await;
        assert_eq!(world.state(SECONDARY).await, "RESTORING");
        let effect = world.assert_changes(&*world.apply()).await;
        let left = if injected == StatementFaultKind::DieAfter { 2 } else { 3 };
        assert_eq!(effect.data["applied"]["count"], left, "{injected:?}");
        assert_eq!(restore_counts(&world).await, [1; 5], "{injected:?}");
    }
}

#[tokio::test]
async fn log_apply_resumes_after_server_is_killed_during_restore() {
    let world = with_copied_backups().await;
    world.inject_fault(SECONDARY, "zz.trn' WITH", Some(1), StatementFaultKind::Delay { ms: 60_000 });
    let apply = world.apply();
    let killing = async {
        world.wait_for_restore("zz.trn").await;
        world.kill(SECONDARY);
        // Clear the injected delay. If the instance was killed before recording that the delay had fired, it would
        // apply the delay again.
        world.update_simulation(|state| state.faults.clear());
    };
    let (result, ()) = tokio::join!(world.act(&*apply), killing);
    assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{result:?}");
    world.start_instance(SECONDARY).await;
    assert_eq!(world.assert_changes(&*apply).await.data["applied"]["count"], 3);
    assert_eq!(restore_counts(&world).await, [1; 5]);
}

#[tokio::test]
async fn log_apply_succeeds_when_restore_response_is_lost() {
    let world = with_copied_backups().await;
    world.inject_fault(SECONDARY, "zz.trn' WITH", Some(1), StatementFaultKind::DropAfter);
    world.assert_changes(&*world.apply()).await;
    assert_eq!(restore_counts(&world).await, [1; 5]);
}

#[tokio::test]
async fn log_apply_succeeds_if_restore_works_but_returns_error() {
    let world = with_copied_backups().await;
    world.inject_fault(
        SECONDARY,
        "zz.trn' WITH",
        Some(1),
        StatementFaultKind::FailAfterEffect { number: 3013, text: None },
    );
    world.assert_changes(&*world.apply()).await;
    assert_eq!(restore_counts(&world).await, [1; 5]);
}

#[tokio::test]
async fn interrupted_log_restore_is_retried_with_restart() {
    let world = with_copied_backups().await;
    world.inject_fault(SECONDARY, "zz.trn' WITH", Some(1), StatementFaultKind::Refuse { number: 4319, text: None });
    world.assert_changes(&*world.apply()).await;
    let tries: Vec<String> =
        world.statements(SECONDARY, "RESTORE LOG").into_iter().filter(|sql| sql.contains("zz.trn")).collect();
    assert_eq!(tries.len(), 2, "{tries:?}");
    assert!(!tries[0].contains("RESTART") && tries[1].ends_with(", RESTART"), "{tries:?}");
}

#[tokio::test]
async fn new_data_file_is_moved_to_secondary_data_directory() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    world.update_simulation(|state| {
        state.servers.get_mut(SECONDARY).expect("an instance").data_directory = "/srv/sql".to_owned();
        state.database_mut(PRIMARY, DATABASE).expect("the shipped one").added.push("mgc_2".to_owned());
    });
    world.log_backup(1, "own", "1.trn").await;
    world.log_backup(2, "own", "2.trn").await;
    world.assert_changes(&*world.apply()).await;
    assert_eq!(restore_counts(&world).await, [1; 2]);
    let statements = world.statements(SECONDARY, "RESTORE LOG");
    assert!(
        statements.len() == 3 && statements[1].ends_with(", NORECOVERY, MOVE N'mgc_2' TO N'/srv/sql/mgc_2.ndf'"),
        "{statements:?}"
    );
}

#[tokio::test]
async fn restore_error_identifies_instance_and_error_number() {
    let world = with_copied_backups().await;
    world.inject_fault(SECONDARY, "zz.trn' WITH", None, StatementFaultKind::Refuse { number: 3203, text: None });
    let fault = world.assert_fails_with(&*world.apply(), "BTN-0610").await;
    for part in [SECONDARY, "login baton", "3203"] {
        assert!(fault.message.contains(part), "{part:?} in {fault}");
    }
    assert_eq!(restore_counts(&world).await, [1; 2], "earlier restores are kept");
}

#[tokio::test]
async fn log_apply_kills_sessions_reading_standby_database() {
    let world = with_copied_backups().await;
    let (first, undo) = (world.path_string("own/mgc_20240105.trn"), world.path_string("undo.tuf"));
    world.sql(SECONDARY, &[&format!("RESTORE LOG [{DATABASE}] FROM DISK = N'{first}' WITH STANDBY = N'{undo}'")]).await;
    let mut reader = world.session(SECONDARY, DATABASE).await.expect("readable");
    reader.batch("SELECT id FROM note").await.expect("read");
    let effect = world.assert_changes(&*world.apply()).await;
    assert!(effect.summary.contains("reader sessions killed: sa on"), "{}", effect.summary);
    assert_eq!(effect.data["applied"]["count"], 4);
    assert!(reader.batch("SELECT id FROM note").await.is_err(), "its session is gone");
}

#[tokio::test]
async fn database_recovery_kills_sessions_reading_standby_database() {
    let world = with_copied_backups().await;
    let (first, undo) = (world.path_string("own/mgc_20240105.trn"), world.path_string("undo.tuf"));
    world.sql(SECONDARY, &[&format!("RESTORE LOG [{DATABASE}] FROM DISK = N'{first}' WITH STANDBY = N'{undo}'")]).await;
    let _reader = world.session(SECONDARY, DATABASE).await.expect("readable");
    let effect = world.assert_changes(&*world.recover()).await;
    assert!(effect.summary.contains("sessions killed: sa on"), "{}", effect.summary);
    assert_eq!(world.ids(SECONDARY).await, [0, 1]);
    // The remaining backups can no longer be applied, and the fault says so.
    let fault = world.assert_fails_with(&*world.apply(), "BTN-0667").await;
    assert!(fault.message.contains("4 log backups"), "{fault}");
}

#[tokio::test]
async fn database_recovery_rechecks_state_after_lost_response() {
    for injected in [
        StatementFaultKind::DropAfter,
        StatementFaultKind::FailAfterEffect { number: 3013, text: None },
        StatementFaultKind::DropBefore,
    ] {
        let world = LogShippingFixture::with_seeded_secondary().await;
        world.inject_fault(SECONDARY, "WITH RECOVERY", Some(1), injected.clone());
        match world.act(&*world.recover()).await {
            Ok(effect) => assert_eq!(effect.changed, Some(true), "{injected:?}"),
            // The session broke before the effect. The failure says so, and a retry succeeds.
            Err(failure) => {
                assert_eq!(injected, StatementFaultKind::DropBefore, "{failure}");
                world.act(&*world.recover()).await.expect("done");
            }
        }
        world.assert_unchanged(&*world.recover()).await;
    }
}

#[tokio::test]
async fn kill_connections_terminates_and_reports_all_sessions() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    world.act(&*world.recover()).await.expect("online");
    let kill = world.action("mssql.kill_connections", SECONDARY, json!({}));
    world.assert_unchanged(&*kill).await;
    let mut sessions = Vec::new();
    for _ in 0..3 {
        sessions.push(world.session(SECONDARY, DATABASE).await.expect("a session"));
    }
    let effect = world.assert_changes(&*kill).await;
    assert_eq!(effect.data["ended"][0]["times"], 3, "{}", effect.data);
    for session in &mut sessions {
        assert!(session.batch("SELECT 1").await.is_err());
    }
    assert!(world.session(SECONDARY, DATABASE).await.is_ok(), "nobody is locked out");
    // The session ends between the listing and the KILL.
    let _late = world.session(SECONDARY, DATABASE).await.expect("a session");
    world.inject_fault(SECONDARY, "KILL", Some(1), StatementFaultKind::Refuse { number: 6106, text: None });
    world.act(&*kill).await.expect("nobody is left");
}

#[tokio::test]
async fn log_apply_skips_files_outside_log_chain() {
    let world = with_copied_backups().await;
    world.sql(PRIMARY, &["CREATE DATABASE [mgccomp]"]).await;
    let other = world.path_string("own/mgccomp.bak");
    world.sql(PRIMARY, &[&format!("BACKUP DATABASE [mgccomp] TO DISK = N'{other}'")]).await;
    fs::write(world.path("own/later.trn.wrk"), "half").expect("written");
    fs::write(world.path("own/readme.txt"), "text").expect("written");
    fs::copy(world.path("own/zz.trn"), world.path("own/zz again.trn")).expect("copied");
    let effect = world.assert_changes(&*world.apply()).await;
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
    let world = LogShippingFixture::with_seeded_secondary().await;
    world.log_backup(1, "own", "1.trn").await;
    world.log_backup(2, "own", "2.trn").await;
    world.update_simulation(|state| state.options.restore_ms = 6_000);
    let (sender, mut notes) = tokio::sync::mpsc::channel(64);
    world.apply().act(&world.context_with_notes("1", Duration::from_secs(60), Some(sender))).await.expect("applied");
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
async fn cancelled_log_apply_restores_no_further_files() {
    let world = with_copied_backups().await;
    world.inject_fault(SECONDARY, "zz.trn' WITH", Some(1), StatementFaultKind::Delay { ms: 60_000 });
    let context = world.context("1", Duration::from_secs(60));
    let ending = async {
        world.wait_for_restore("zz.trn' WITH").await;
        context.cancel_token().cancel();
    };
    let action = world.apply();
    let (result, ()) = tokio::join!(action.act(&context), ending);
    assert!(matches!(result, Err(ActionFailure::UnknownOutcome(_))), "{result:?}");
    assert_eq!(restore_counts(&world).await, [1; 2]);
    world.assert_changes(&*world.apply()).await;
    assert_eq!(restore_counts(&world).await, [1; 5]);
}

#[tokio::test]
async fn manually_recovered_secondary_is_rejected() {
    let world = with_copied_backups().await;
    world.assert_changes(&*world.apply()).await;
    world.sql(SECONDARY, &[&format!("RESTORE DATABASE [{DATABASE}] WITH RECOVERY")]).await;
    // The recover action finds the database already online. That must not be recorded as Baton having recovered it.
    world.assert_unchanged(&*world.recover()).await;
    fs::rename(world.path("share"), world.path("gone")).expect("renamed");
    for action in [world.apply(), world.copy(json!({ "source_may_be_down": true }))] {
        assert_eq!(world.observe(&*action).await.expect_err("it is open").code, "BTN-0689");
        world.assert_fails_with(&*action, "BTN-0689").await;
    }
}

#[tokio::test]
async fn incomplete_log_backup_is_skipped() {
    let world = LogShippingFixture::with_seeded_secondary().await;
    let [.., last] = world.create_five_log_backups().await;
    for directory in ["share", "own"] {
        let whole = fs::read(world.path("share").join(last)).expect("a backup");
        fs::write(world.path(directory).join(last), &whole[..whole.len() / 2]).expect("written");
    }
    for action in [world.copy(json!({})), world.apply()] {
        let effect = world.assert_changes(&*action).await;
        assert!(effect.summary.contains("skipped: a.trn (its header (\"*** INCOMPLETE ***\")"), "{}", effect.summary);
    }
    assert_eq!(restore_counts(&world).await, [1; 4]);
}
