use std::sync::Arc;

use baton_model::{
    assignment::{AgentIntervention, AssignedComponent, HostRole, RoleAssignment, StopAction},
    fence::{FencingToken, LeaderTerm},
    group::{ComponentProbe, Lease},
    ids::{Epoch, StepId},
    order::TaskOrder,
    outcome::Fault,
    time::{Moment, TimeSpan},
};

use super::*;
use crate::ledger::{
    AcceptedLeader, FirstLeaseRenewalWait, JournaledTaskState, PendingComponentStop, StoredRoleAssignments,
};

fn order(step: &str) -> TaskOrder {
    TaskOrder {
        task: baton_model::ids::TaskId {
            run: "g-3".parse().expect("a run"),
            step: StepId(step.into()),
            host: "db1".parse().expect("a host"),
            attempt: 1,
        },
        fence: FencingToken { generation: 1, term: 2, index: 3 },
        action: "exec.run".into(),
        params: serde_json::json!({ "argv": ["/bin/true"] }),
        timeout: TimeSpan::from_secs(1),
        discard_permits: None,
        is_planned_move: false,
    }
}

fn changes() -> Vec<JournalChange> {
    let order = order("4/undo");
    vec![
        JournalChange::Leader(AcceptedLeader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() }),
        JournalChange::Mark(order.task.run.clone(), 3),
        JournalChange::Raised(order.task.run.clone(), 2),
        JournalChange::Floor(order.task.run.group.clone(), 2),
        JournalChange::Task(
            order.task.clone(),
            JournaledTaskState::Started { order, received: Moment(1), started: Moment(2) },
        ),
        JournalChange::Assignments(Arc::new(assigned(17))),
        JournalChange::PendingIntervention(
            name("g"),
            name("worker"),
            PendingComponentStop { at: Moment(3), what: "stop worker".into() },
        ),
        JournalChange::Intervention(intervention(41)),
        JournalChange::Intervention(intervention(42)),
        JournalChange::DropIntervention(42),
        JournalChange::Waiting(Some(FirstLeaseRenewalWait { machine: "this".into(), since_ms: 5 })),
    ]
}

fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().expect("a name")
}

/// Builds role assignments with every field set.
fn assigned(index: u64) -> StoredRoleAssignments {
    let watched = |name: &str, probe| AssignedComponent {
        component: name.parse().expect("a name"),
        probe,
        every: TimeSpan(100),
        timeout: TimeSpan(200),
        checks: 3,
        exclusive: true,
        stop: Some(StopAction { action: "service.stop".into(), params: serde_json::json!({ "name": "worker" }) }),
    };
    let tcp = serde_json::from_value(serde_json::json!({ "host": "h", "port": 1 })).expect("a probe");
    let components = vec![
        watched("worker", Ok(ComponentProbe::Tcp(tcp))),
        watched("other", Err(Fault::new("BTN-0174", "no", "mend it"))),
    ];
    let lease = Some(Lease { lasts: TimeSpan(5_000), stop_within: TimeSpan(1_000) });
    let (group, member) = (name("g"), Some(name("a")));
    let of = RoleAssignment {
        group,
        epoch: Epoch(3),
        index,
        member,
        part: HostRole::Primary,
        lease,
        components,
        forced: false,
        fast_detection: None,
        failsafe_standbys: Default::default(),
        supervision: Default::default(),
    };
    StoredRoleAssignments { generation: 1, index, list: vec![of] }
}

fn intervention(number: u64) -> AgentIntervention {
    let component = Some(name("worker"));
    AgentIntervention {
        number,
        group: name("g"),
        component,
        at: Moment(4),
        what: "stopped worker".into(),
        failed: true,
    }
}

#[test]
fn schema_1_journal_is_upgraded_on_open() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("journal.redb");
    let database = Database::create(&path).expect("the database");
    let write = database.begin_write().expect("a transaction");
    write.open_table(META).expect("a table").insert("schema", 1).expect("written");
    write.open_table(FLOORS).expect("a table").insert("g", 2).expect("written");
    for table in [LEADER, TASKS] {
        write.open_table(table).expect("a table");
    }
    for table in [RUN_FENCE_MARKS, RAISED] {
        write.open_table(table).expect("a table");
    }
    write.commit().expect("committed");
    drop(database);
    let mut journal = Journal::open(&path).expect("opened");
    assert_eq!((journal.ledger().low_water_mark(&name("g")), journal.ledger().assigned.list.len()), (2, 0));
    journal.commit(vec![JournalChange::Assignments(Arc::new(assigned(1)))]).expect("committed");
    drop(journal);
    assert_eq!(Journal::open(&path).expect("opened again").ledger().assigned.index, 1);
}

#[test]
fn committed_role_assignment_survives_power_loss() {
    let disk = SimulatedDisk::default();
    let mut journal = Journal::open_backend(disk.clone()).expect("a journal");
    for index in 1..=20 {
        journal.commit(vec![JournalChange::Assignments(Arc::new(assigned(index)))]).expect("committed");
        assert_eq!(*disk.contents_after_power_loss().assigned, assigned(index));
    }
}

#[test]
fn committed_changes_survive_journal_reopen() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("journal.redb");
    let mut journal = Journal::open(&path).expect("a journal");
    journal.commit(changes()).expect("committed");
    let before = journal.ledger().clone();
    assert_eq!((before.tasks.len(), before.pending_interventions.len(), before.interventions.len()), (1, 1, 1));
    assert_eq!((before.assigned.index, before.intervention_last), (17, 42));
    drop(journal);
    assert_eq!(*Journal::open(&path).expect("opened again").ledger(), before);
}

#[test]
fn buffered_changes_apply_immediately_and_persist_on_next_commit() {
    let disk = SimulatedDisk::default();
    let survived = || disk.contents_after_power_loss();
    let mut journal = Journal::open_backend(disk.clone()).expect("a journal");
    journal.commit(changes()).expect("committed");
    let before = journal.ledger().clone();
    let order = order("4/undo");
    let note = || vec![JournalChange::Task(order.task.clone(), JournaledTaskState::Forgotten { fence: order.fence })];
    journal.buffer(note());
    assert_eq!(journal.ledger().unacknowledged().count(), 0);
    assert_eq!(survived(), before, "a buffered change is not on disk yet");
    journal.commit(vec![JournalChange::DropIntervention(42)]).expect("committed");
    assert_eq!(survived(), *journal.ledger());
    journal.buffer(note());
    journal.flush().expect("written");
    assert_eq!(survived(), *journal.ledger());
}

#[test]
fn journal_prunes_tasks_and_fencing_tokens_of_finished_runs() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("journal.redb");
    let mut journal = Journal::open(&path).expect("a journal");
    journal.commit(changes()).expect("committed");
    let order = order("4/undo");
    let forgotten = JournalChange::Task(order.task.clone(), JournaledTaskState::Forgotten { fence: order.fence });
    journal.commit(vec![forgotten]).expect("committed");
    assert_eq!(journal.ledger().tasks.len(), 1, "the task is retained to detect a late duplicate");
    journal.commit(vec![JournalChange::Floor(order.task.run.group, 4)]).expect("committed");
    assert!(journal.ledger().tasks.is_empty() && journal.ledger().marks.is_empty());
    assert!(journal.ledger().raised.is_empty());
    let before = journal.ledger().clone();
    drop(journal);
    assert_eq!(*Journal::open(&path).expect("opened again").ledger(), before);
}

#[test]
fn journal_open_waits_for_lock_then_times_out() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("journal.redb");
    let holder = Journal::open(&path).expect("a journal");
    let refused = Journal::open_with_timeout(&path, LOCK_RETRY_INTERVAL).map(drop).expect_err("the journal is locked");
    assert!(refused.to_string().contains("BTN-0451"), "{refused}");
    std::thread::scope(|scope| {
        let opened = scope.spawn(|| Journal::open_with_timeout(&path, Duration::from_secs(60)).map(drop));
        drop(holder);
        opened.join().expect("no panic").expect("opened once it was free");
    });
}

#[test]
fn interrupted_journal_creation_is_not_reported_as_corruption() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("journal.redb");
    std::fs::write(path.with_extension("creating"), vec![0; 1 << 20]).expect("written");
    let mut journal = Journal::open(&path).expect("a journal");
    journal.commit(changes()).expect("committed");
    let before = journal.ledger().clone();
    drop(journal);
    let names = std::fs::read_dir(directory.path()).expect("a directory").map(|file| file.expect("a file").path());
    assert_eq!(names.collect::<Vec<_>>(), std::slice::from_ref(&path));
    assert_eq!(*Journal::open(&path).expect("opened again").ledger(), before);
}

#[test]
fn bit_flip_in_journal_is_detected_or_loses_nothing() {
    const PAGE: usize = 4096;
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join(FILE);
    let mut journal = Journal::open(&path).expect("a journal");
    journal.commit(changes()).expect("committed");
    let committed = journal.ledger().clone();
    drop(journal);
    let bytes = fs::read(&path).expect("read");
    let mut refused = 0;
    for (number, page) in bytes.chunks(PAGE).enumerate() {
        let Some(last) = page.iter().rposition(|byte| *byte != 0) else { continue };
        for offset in [0, 2, 4, last / 2, last] {
            let mut flipped = bytes.clone();
            flipped[number * PAGE + offset] ^= 4;
            fs::write(&path, flipped).expect("written");
            assert!(!is_open(&path));
            match Journal::open(&path) {
                Ok(journal) => assert_eq!(*journal.ledger(), committed, "byte {offset} of page {number}"),
                Err(JournalError::Damaged(_)) => refused += 1,
                Err(error) => panic!("byte {offset} of page {number}: {error}"),
            }
        }
    }
    assert!(refused > 0);
}

#[test]
fn empty_journal_file_is_reported_as_corruption() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    assert!(matches!(Journal::open(file.path()), Err(JournalError::Damaged(_))));
}

#[test]
fn journal_with_newer_schema_is_rejected() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("journal.redb");
    drop(Journal::open(&path).expect("a journal"));
    let database = Database::open(&path).expect("the database");
    let write = database.begin_write().expect("a transaction");
    write.open_table(META).expect("a table").insert("schema", SCHEMA + 1).expect("written");
    write.commit().expect("committed");
    drop(database);
    assert!(matches!(Journal::open(&path), Err(JournalError::Schema { found }) if found == SCHEMA + 1));
}

/// Dumps the journal file, one line per row.
fn dump_rows(path: &std::path::Path) -> String {
    let database = Database::open(path).expect("the database");
    let read = database.begin_read().expect("a transaction");
    let mut lines = Vec::new();
    let shown = |table: &str, key: &str, value: &str| format!("{table}\t{key}\t{value}\n");
    for table in [META, RUN_FENCE_MARKS, RAISED, FLOORS] {
        for row in read.open_table(table).expect("a table").iter().expect("rows") {
            let (key, value) = row.expect("a row");
            lines.push(shown(&table.to_string(), key.value(), &value.value().to_string()));
        }
    }
    for table in [LEADER, TASKS, ASSIGNED, PENDING_INTERVENTIONS] {
        for row in read.open_table(table).expect("a table").iter().expect("rows") {
            let (key, value) = row.expect("a row");
            lines.push(shown(&table.to_string(), key.value(), std::str::from_utf8(value.value()).expect("JSON")));
        }
    }
    for row in read.open_table(INTERVENTIONS).expect("a table").iter().expect("rows") {
        let (key, value) = row.expect("a row");
        let (key, value) = (key.value().to_string(), std::str::from_utf8(value.value()).expect("JSON").to_owned());
        lines.push(shown(&INTERVENTIONS.to_string(), &key, &value));
    }
    lines.concat()
}

/// Creates a journal file from dumped rows.
fn write_rows(path: &std::path::Path, rows: &str) {
    let database = Database::create(path).expect("the database");
    let write = database.begin_write().expect("a transaction");
    for line in rows.lines() {
        let [table, key, value] = line.split('\t').collect::<Vec<_>>().try_into().expect("three columns");
        let number = || value.parse::<u64>().expect("a number");
        let numbers = [META, RUN_FENCE_MARKS, RAISED, FLOORS].into_iter().find(|known| known.to_string() == table);
        let texts =
            [LEADER, TASKS, ASSIGNED, PENDING_INTERVENTIONS].into_iter().find(|known| known.to_string() == table);
        if let Some(table) = numbers {
            write.open_table(table).expect("a table").insert(key, number()).expect("written");
        } else if let Some(table) = texts {
            write.open_table(table).expect("a table").insert(key, value.as_bytes()).expect("written");
        } else {
            assert_eq!(table, INTERVENTIONS.to_string(), "another table");
            let key: u64 = key.parse().expect("a number");
            write.open_table(INTERVENTIONS).expect("a table").insert(key, value.as_bytes()).expect("written");
        }
    }
    write.commit().expect("committed");
}

/// `BATON_GOLDEN=write` regenerates the golden file for the current schema. Files for older schemas are kept and must
/// remain readable.
#[test]
fn journal_format_matches_golden_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("journal.redb");
    let mut journal = Journal::open(&path).expect("a journal");
    journal.commit(changes()).expect("committed");
    let before = journal.ledger().clone();
    drop(journal);
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("src/state/journal/golden/schema-{SCHEMA}.txt"));
    if std::env::var_os("BATON_GOLDEN").is_some() {
        std::fs::write(&golden, dump_rows(&path)).expect("write the golden file");
    }
    let known = std::fs::read_to_string(&golden).expect("the golden file");
    assert_eq!(dump_rows(&path), known);
    let other = directory.path().join("other.redb");
    write_rows(&other, &known);
    assert_eq!(*Journal::open(&other).expect("opened").ledger(), before);
}

/// A simulated disk: all written bytes, and the synced bytes that would survive a power loss.
#[derive(Debug, Clone, Default)]
struct SimulatedDisk(std::sync::Arc<std::sync::Mutex<(Vec<u8>, Vec<u8>)>>);

impl SimulatedDisk {
    fn contents_after_power_loss(&self) -> JournalContents {
        let survived = self.0.lock().expect("the lock is not poisoned").1.clone();
        let after = Self(Arc::new(std::sync::Mutex::new((survived.clone(), survived))));
        Journal::open_backend(after).expect("the journal opens after the power loss").ledger().clone()
    }
}

impl StorageBackend for SimulatedDisk {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.0.lock().expect("the lock is not poisoned").0.len() as u64)
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        let disk = self.0.lock().expect("the lock is not poisoned");
        out.copy_from_slice(&disk.0[offset as usize..offset as usize + out.len()]);
        Ok(())
    }
    fn set_len(&self, length: u64) -> Result<(), redb::BackendError> {
        self.0.lock().expect("the lock is not poisoned").0.resize(length as usize, 0);
        Ok(())
    }
    fn sync_data(&self) -> Result<(), redb::BackendError> {
        let mut disk = self.0.lock().expect("the lock is not poisoned");
        disk.1 = disk.0.clone();
        Ok(())
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        let mut disk = self.0.lock().expect("the lock is not poisoned");
        disk.0[offset as usize..offset as usize + data.len()].copy_from_slice(data);
        Ok(())
    }
}
