use proptest::prelude::*;

use super::*;

fn log(file: &str, first: u128, last: u128) -> BackupSetHeader {
    BackupSetHeader {
        file: file.to_owned(),
        position: 1,
        kind: BackupSetKind::Log,
        database: "mgc".to_owned(),
        name: String::new(),
        family: Some("f".to_owned()),
        first_fork: Some("r".to_owned()),
        fork: Some("r".to_owned()),
        set: None,
        first: SqlServerLsn(first),
        last: SqlServerLsn(last),
        database_backup: None,
        damaged: false,
        copy_only: false,
        tail: false,
        finished: String::new(),
    }
}

fn restored_to(lsn: u128) -> DatabaseRestorePosition {
    DatabaseRestorePosition {
        database: "mgc".to_owned(),
        family: Some("f".to_owned()),
        fork: Some("r".to_owned()),
        applied: SqlServerLsn(lsn),
    }
}

fn sets(headers: impl IntoIterator<Item = BackupSetHeader>) -> Vec<BackupFileContents> {
    headers.into_iter().map(|header| BackupFileContents::Sets(vec![header])).collect()
}

fn order(plan: &LogRestorePlan) -> Vec<(u128, u128)> {
    match &plan.verdict {
        LogBackupChainStatus::Apply(headers) => headers.iter().map(|header| (header.first.0, header.last.0)).collect(),
        other => panic!("not applicable: {other:?}"),
    }
}

#[track_caller]
fn expect_gap(plan: &LogRestorePlan) -> String {
    let LogBackupChainStatus::Gap(gap) = &plan.verdict else { panic!("expected a gap: {:?}", plan.verdict) };
    gap.to_string()
}

fn skip_reasons(plan: &LogRestorePlan) -> Vec<String> {
    plan.skipped.iter().map(|left| format!("{}: {}", left.place, left.why)).collect()
}

#[test]
fn log_backups_are_ordered_by_lsn_not_file_name() {
    let plan = plan_log_restore(
        &restored_to(10),
        &sets([log("a", 30, 40), log("z", 10, 20), log("m", 20, 30), log("old", 1, 10)]),
        None,
    );
    assert_eq!(order(&plan), [(10, 20), (20, 30), (30, 40)]);
    assert_eq!((plan.applied_before, plan.skipped.len()), (1, 0));
}

#[test]
fn log_chain_gap_error_reports_adjacent_files_and_lsns() {
    let files = sets([log("first.trn", 10, 20), log("third.trn", 30, 40)]);
    let gap = expect_gap(&plan_log_restore(&restored_to(10), &files, None));
    assert_eq!(gap, "after first.trn (to LSN 20) a log backup is missing before third.trn (from LSN 30)");
}

#[test]
fn log_chain_gap_lists_unreadable_files() {
    let mut files = sets([log("late.trn", 30, 40)]);
    files.push(BackupFileContents::Unreadable { file: "half.wrk".to_owned(), reason: "still being copied".to_owned() });
    let plan = plan_log_restore(&restored_to(10), &files, None);
    let text = expect_gap(&plan);
    assert!(text.starts_with("after the last applied LSN 10,") && text.ends_with("half.wrk"), "{text}");
    assert_eq!(skip_reasons(&plan), ["half.wrk: still being copied"]);
}

/// The restored full backup ends at LSN 20. The log backup named "within" ends before that LSN and is not needed. The
/// log backup named "beyond" contains that LSN, so it must be restored next.
#[test]
fn log_backup_overlapping_full_backup_continues_chain() {
    let files = sets([log("within", 5, 15), log("beyond", 15, 30), log("after", 30, 40)]);
    let plan = plan_log_restore(&restored_to(20), &files, None);
    assert_eq!((order(&plan), plan.applied_before), (vec![(15, 30), (30, 40)], 1));
    expect_gap(&plan_log_restore(&restored_to(20), &sets([log("after", 30, 40)]), None));
}

#[test]
fn log_chain_ending_before_target_lsn_is_reported_as_gap() {
    let files = sets([log("a", 10, 20)]);
    assert!(matches!(
        plan_log_restore(&restored_to(10), &files, Some(SqlServerLsn(20))).verdict,
        LogBackupChainStatus::Apply(_)
    ));
    let gap = expect_gap(&plan_log_restore(&restored_to(10), &files, Some(SqlServerLsn(21))));
    assert_eq!(gap, "after a (to LSN 20) a log backup is missing; the chain must reach LSN 21");
    let reached = plan_log_restore(&restored_to(20), &files, Some(SqlServerLsn(20)));
    assert_eq!((reached.verdict, reached.applied_before), (LogBackupChainStatus::UpToDate, 1));
}

#[test]
fn unrelated_backups_are_skipped_with_reason() {
    let other = BackupSetHeader { database: "mgccomp".to_owned(), ..log("comp.trn", 10, 20) };
    let namesake = BackupSetHeader { family: Some("g".to_owned()), ..log("namesake.trn", 10, 20) };
    let full = BackupSetHeader { kind: BackupSetKind::Full, ..log("full.bak", 5, 9) };
    let plan = plan_log_restore(&restored_to(10), &sets([other, namesake, full, log("a", 10, 20)]), None);
    assert_eq!(order(&plan), [(10, 20)]);
    assert_eq!(
        skip_reasons(&plan),
        [
            "comp.trn: it is a backup of database mgccomp",
            "full.bak: it is a full backup",
            "namesake.trn: it is a backup of a different database with the same name (family g)",
        ]
    );
}

#[test]
fn duplicate_log_backup_is_skipped_and_reported() {
    let plan =
        plan_log_restore(&restored_to(10), &sets([log("copy of a", 10, 20), log("a", 10, 20), log("b", 20, 30)]), None);
    assert_eq!(order(&plan), [(10, 20), (20, 30)]);
    assert_eq!(skip_reasons(&plan), ["copy of a: it contains the same log as a"]);
}

#[test]
fn copy_only_log_backup_does_not_break_chain() {
    let beside = BackupSetHeader { copy_only: true, ..log("beside", 10, 15) };
    let plan = plan_log_restore(&restored_to(10), &sets([beside, log("a", 10, 20), log("b", 20, 30)]), None);
    assert_eq!(order(&plan), [(10, 20), (20, 30)]);
    assert_eq!(skip_reasons(&plan), ["beside: other files contain the same log"]);
}

#[test]
fn damaged_log_backup_blocks_restore_unless_duplicate_exists() {
    let damaged = BackupSetHeader { damaged: true, ..log("b", 20, 30) };
    let files = [log("a", 10, 20), damaged.clone(), log("c", 30, 40)];
    assert_eq!(
        plan_log_restore(&restored_to(10), &sets(files.clone()), None).verdict,
        LogBackupChainStatus::Damaged(Box::new(damaged))
    );
    let with_copy = plan_log_restore(&restored_to(10), &sets(files.into_iter().chain([log("b again", 20, 30)])), None);
    assert_eq!(order(&with_copy), [(10, 20), (20, 30), (30, 40)]);
    assert_eq!(skip_reasons(&with_copy), ["b: it is damaged, and another file contains the same log"]);
}

#[test]
fn log_backup_ending_in_current_recovery_fork_continues_chain() {
    let spanning = BackupSetHeader { fork: Some("s".to_owned()), ..log("span", 10, 30) };
    let after = DatabaseRestorePosition { fork: Some("s".to_owned()), ..restored_to(20) };
    assert_eq!(order(&plan_log_restore(&after, &sets([spanning]), None)), [(10, 30)]);
    // A log backup from the abandoned recovery fork does not continue the chain, so the plan reports a gap.
    expect_gap(&plan_log_restore(&after, &sets([log("left", 10, 40)]), None));
}

#[test]
fn log_backup_from_other_recovery_fork_is_reported_as_gap() {
    let forked = |file: &str, first, last| BackupSetHeader {
        first_fork: Some("s".to_owned()),
        fork: Some("s".to_owned()),
        ..log(file, first, last)
    };
    let spanning = BackupSetHeader { fork: Some("s".to_owned()), ..log("span", 10, 20) };
    assert_eq!(
        order(&plan_log_restore(&restored_to(10), &sets([spanning, forked("b", 20, 30)]), None)),
        [(10, 20), (20, 30)]
    );
    let gap = expect_gap(&plan_log_restore(&restored_to(20), &sets([forked("b", 20, 30)]), None));
    assert!(gap.contains("another recovery fork: b (LSN 20 to 30) begins in fork s"), "{gap}");
}

#[test]
fn backup_set_location_includes_its_position_in_file() {
    let second = BackupSetHeader { position: 2, ..log("all.trn", 20, 30) };
    let plan =
        plan_log_restore(&restored_to(10), &[BackupFileContents::Sets(vec![second, log("all.trn", 10, 20)])], None);
    let LogBackupChainStatus::Apply(headers) = plan.verdict else { panic!("expected backups to apply") };
    assert_eq!(headers.iter().map(BackupSetHeader::location).collect::<Vec<_>>(), ["all.trn", "all.trn(2)"]);
}

#[test]
fn restore_starts_from_newest_undamaged_full_backup() {
    let full = |file: &str, last| BackupSetHeader { kind: BackupSetKind::Full, ..log(file, 1, last) };
    let damaged = BackupSetHeader { damaged: true, ..full("newest", 30) };
    let files = sets([full("old", 10), full("new", 20), damaged, log("log", 20, 40)]);
    assert_eq!(newest_full_backup("MGC", &files).map(|header| header.file.as_str()), Some("new"));
    assert_eq!(newest_full_backup("mgccomp", &files), None);
}

#[test]
fn lsn_parser_accepts_only_up_to_25_decimal_digits() {
    let text = "1234567890123456789012345";
    let lsn = SqlServerLsn::parse(text).expect("25 digits");
    assert_eq!(serde_json::to_value(lsn).expect("json"), text);
    assert_eq!(serde_json::from_value::<SqlServerLsn>(text.into()).expect("read back"), lsn);
    for wrong in ["", "-1", "1e3", "00000022:000001b0:0001", "12345678901234567890123456"] {
        assert_eq!(SqlServerLsn::parse(wrong), None, "{wrong}");
    }
}

/// Generates a chain of log backups of random lengths, starting at LSN 1000, and the number of those backups that are
/// already applied.
fn chain() -> impl Strategy<Value = (Vec<BackupSetHeader>, usize)> {
    (prop::collection::vec(1u128..1000, 2..12), prop::collection::vec("[a-z0-9_]{1,8}", 12)).prop_flat_map(
        |(lengths, names)| {
            let mut first = 1000;
            let headers: Vec<BackupSetHeader> = lengths
                .iter()
                .enumerate()
                .map(|(number, length)| {
                    first += length;
                    log(&format!("{}{number}", names[number]), first - length, first)
                })
                .collect();
            let count = headers.len();
            (Just(headers), 0..count)
        },
    )
}

proptest! {
    #[test]
    fn restore_plan_ignores_file_names_and_listing_order((headers, applied) in chain(), seed in any::<u64>()) {
        let start = restored_to(headers[applied].first.0);
        let expected: Vec<_> = headers[applied..].iter().map(|h| (h.first.0, h.last.0)).collect();
        let straight = plan_log_restore(&start, &sets(headers.clone()), None);
        prop_assert_eq!(&order(&straight), &expected);
        let mut shuffled = headers;
        // Shuffle the backups deterministically, based on the seed.
        shuffled.sort_by_key(|header| (header.first.0 as u64).wrapping_mul(seed | 1).rotate_left(17));
        prop_assert_eq!(plan_log_restore(&start, &sets(shuffled), None), straight);
    }

    #[test]
    fn missing_intermediate_log_backup_is_always_detected((headers, applied) in chain(), which in any::<prop::sample::Index>()) {
        let start = restored_to(headers[applied].first.0);
        let needed = &headers[applied..];
        prop_assume!(needed.len() > 1);
        let missing = &needed[which.index(needed.len() - 1)];
        let rest = headers.iter().filter(|header| *header != missing).cloned();
        match plan_log_restore(&start, &sets(rest), None).verdict {
            LogBackupChainStatus::Gap(gap) => {
                prop_assert_eq!(gap.needed, missing.first);
                prop_assert_eq!(gap.before.map(|header| header.first), Some(missing.last));
            }
            other => prop_assert!(false, "{:?}", other),
        }
    }

    #[test]
    fn missing_last_log_backup_is_detected_with_target_lsn((headers, applied) in chain()) {
        let start = restored_to(headers[applied].first.0);
        let end = headers.last().expect("two at least").last;
        let rest = &headers[..headers.len() - 1];
        prop_assert!(matches!(plan_log_restore(&start, &sets(rest.to_vec()), Some(end)).verdict, LogBackupChainStatus::Gap(_)));
        prop_assert!(!matches!(plan_log_restore(&start, &sets(headers), Some(end)).verdict, LogBackupChainStatus::Gap(_)));
    }

    #[test]
    fn log_restore_plan_never_contains_lsn_gap(
        ranges in prop::collection::vec((0u128..60, 0u128..60, any::<bool>()), 0..12), from in 0u128..60,
    ) {
        let headers = ranges.iter().enumerate().map(|(n, (first, last, damaged))| BackupSetHeader {
            damaged: *damaged,
            ..log(&format!("f{n}"), *first, *last)
        });
        let plan = plan_log_restore(&restored_to(from), &sets(headers), None);
        if let LogBackupChainStatus::Apply(chosen) = plan.verdict {
            let mut lsn = SqlServerLsn(from);
            for header in &chosen {
                prop_assert!(header.first <= lsn && lsn < header.last && !header.damaged);
                lsn = header.last;
            }
            prop_assert!(ranges.iter().all(|(first, last, _)| first >= last || SqlServerLsn(*last) <= lsn));
        }
    }
}
