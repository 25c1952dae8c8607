//! Tests of the simulator's state: LSNs, transaction logs, quorum votes, errors and the state directory.

use std::os::unix::fs::MetadataExt as _;

use baton_sqlserver::directory::SimulationStateDirectory;
use baton_sqlserver::interface::SqlValue;
use baton_sqlserver::world::cluster::WsfcCluster;
use baton_sqlserver::world::log::{TableChange, TransactionLog};
use baton_sqlserver::world::lsn::Lsn;
use baton_sqlserver::world::{SimulationState, SqlError};

#[test]
fn lsn_round_trips_through_sql_server_numeric_format() {
    let lsns = [1, 2, 16, 99_999, 100_000, 250_123].map(Lsn);
    for lsn in lsns {
        assert_eq!(Lsn::of_block(lsn.block()), Some(lsn));
    }
    for pair in lsns.windows(2) {
        assert!(pair[0].block() < pair[1].block());
        assert!(pair[0].record() < pair[1].record());
    }
    assert_eq!(Lsn(16).block(), 34_000_000_012_800_001);
}

fn log() -> TransactionLog {
    TransactionLog::new([1; 16], [2; 16], 0)
}

fn insert(row: u64) -> Vec<TableChange> {
    vec![TableChange::Insert { table: "t".into(), row, values: vec![SqlValue::Int(row as i32)] }]
}

#[test]
fn forked_transaction_log_excludes_parent_records_after_fork_point() {
    let mut log = log();
    log.append(0, 1, 1, vec![TableChange::Create { table: "T".into(), columns: Vec::new() }]);
    let kept = log.append(0, 2, 2, insert(1));
    let lost = log.append(0, 3, 2, insert(2));
    let fork = log.fork(0, kept, [3; 16]);
    let end = log.append(fork, 4, 2, insert(3));
    let rows = |fork, upto| log.tables(fork, upto)["t"].rows.keys().copied().collect::<Vec<_>>();
    assert_eq!(rows(0, lost), [1, 2]);
    assert_eq!(rows(fork, end), [1, 3]);
    assert_eq!(log.last_common_lsn(0, lost, fork), kept);
    assert_eq!(log.last_common_lsn(0, Lsn(17), fork), Lsn(17));
    assert_eq!(log.last_common_lsn(fork, end, fork), end);
    assert_eq!(log.last_commit(fork, kept), Some((kept, 2)));
    assert_eq!(log.committed_by(fork, end, 3), kept);
}

#[test]
fn merging_same_log_backup_twice_changes_nothing() {
    let mut source = log();
    source.append(0, 1, 3, insert(1));
    let fork = source.fork(0, Lsn(19), [9; 16]);
    source.append(fork, 2, 3, insert(2));
    let mut target = TransactionLog::new([1; 16], [2; 16], 0);
    assert_eq!(target.merge(&source.forks), [0, 1]);
    assert_eq!(target.merge(&source.forks), [0, 1]);
    assert_eq!(target.forks, source.forks);
}

#[test]
fn compacting_transaction_log_preserves_all_rows_and_recent_lsns() {
    let mut log = log();
    let mut end = Lsn(0);
    for n in 0..5000 {
        end = log.append(0, n, 1, if n % 100 == 0 { insert(n as u64) } else { Vec::new() });
        if log.needs_compaction() {
            log.compact(end);
        }
    }
    let records = || log.forks[0].records.iter();
    assert_eq!(records().filter(|record| !record.changes.is_empty()).count(), 50);
    assert!(records().count() < 1000, "{}", records().count());
    assert!(records().map(|record| record.end).is_sorted());
    assert_eq!(log.end(0), end);
    for back in 0..400 {
        assert_eq!(log.last_commit(0, Lsn(end.0 - back)), Some((Lsn(end.0 - back), 4999 - back as i64)));
    }
}

#[test]
fn compacted_transaction_log_can_be_serialized_and_merged() {
    let mut log = log();
    for n in 0..500 {
        log.append(0, n, 1, insert(n as u64));
        if log.needs_compaction() {
            log.compact(Lsn(0));
        }
    }
    let bytes = postcard::to_vec(&log).expect("written");
    let mut read: TransactionLog = postcard::from_bytes(&bytes).expect("read");
    read.share(&log);
    assert_eq!(read, log);
    // Merge the full log into a copy that has only some of its records. The result must equal the full log.
    let mut later = TransactionLog::new([1; 16], [2; 16], 0);
    let records = log.forks[0].records.iter();
    later.forks[0].records = records.filter(|record| record.time % 3 == 0).cloned().collect();
    later.merge(&log.forks);
    assert_eq!(later, log);
    assert_eq!(postcard::to_vec(&read).expect("written"), bytes);
}

#[test]
fn two_node_cluster_counts_witness_vote_for_quorum() {
    let mut cluster = WsfcCluster::of_nodes("c", ["A", "B"].into_iter());
    assert!(cluster.has_quorum("A", |_| false));
    cluster.members[2].up = false;
    assert!(!cluster.has_quorum("A", |_| false));
    assert!(cluster.has_quorum("A", |_| true));
    cluster.members[1].up = false;
    assert!(!cluster.has_quorum("A", |_| true));
    cluster.forced = true;
    assert!(cluster.has_quorum("A", |_| false));
    assert!(!cluster.has_quorum("B", |_| false));
    cluster.lost = true;
    assert!(!cluster.has_quorum("A", |_| true));
}

#[test]
fn sql_error_template_arguments_are_substituted() {
    assert_eq!(SqlError::new(207, &["x"]).text, "Invalid column name 'x'.");
    assert!(SqlError::new(5060, &["100"]).text.ends_with("completion: 100%."));
    let numbers: Vec<i32> = SqlError::new(4305, &["1", "2"])
        .terminating("RESTORE LOG")
        .messages(1)
        .iter()
        .map(|message| message.number)
        .collect();
    assert_eq!(numbers, [4305, 3013]);
}

#[test]
fn state_file_is_not_rewritten_when_only_clock_changes() {
    let temp_dir = tempfile::tempdir().expect("create a temporary directory");
    let directory = SimulationStateDirectory::new(temp_dir.path());
    directory.create(&SimulationState::new(1, 5)).expect("create the simulation state");
    let file = || std::fs::metadata(temp_dir.path().join("world")).expect("a file").ino();
    let (first, cached) = (file(), directory.load().expect("load the simulation state"));
    let (before, mut world) = directory.load().expect("load the simulation state");
    world.clock = 7;
    let after = directory.update(&before, &world).expect("written");
    assert_eq!((&after, file()), (&before, first));
    let cached = directory.reload(Some(cached)).expect("reload the simulation state");
    assert_eq!(cached.1, world);
    world.next_row = 9;
    directory.update(&after, &world).expect("written");
    assert_ne!(file(), first);
    assert_eq!(directory.reload(Some(cached)).expect("reload the simulation state").1, world);
}
