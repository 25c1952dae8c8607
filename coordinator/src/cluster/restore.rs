//! Disaster recovery: creates a new single-coordinator cluster. The source is either a backup or, after the quorum is
//! lost, the coordinator's own state.
//!
//! In both cases a new Raft log is written. A coordinator that is restored from a backup does not take over from the
//! former cluster right away. It must first pass the checks in [`crate::cluster::recovery`].

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
};

use baton_engine::{
    codec,
    command::{LogCommand, Proposal, ProposalResult},
    level::FeatureLevel,
};
use baton_log::{
    AppliedEntry, OfflineRaftLog, RaftApplication as _, RaftNode, RecoveredClusterInitialState, StorageOptions,
    node_id, write_recovery_log,
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    backup,
    outcome::Fault,
    time::Moment,
};
use baton_platform::clock::Clock;
use baton_platform::missing_files::{if_found, remove_if_found};

use crate::{
    cluster::recovery::RecoveredClusterCounters,
    config::CoordinatorConfig,
    state::{audit_files::AuditTrail, replica::StateReplica},
};

mod force_quorum;
mod surviving_logs;

pub use force_quorum::{DisasterRecoveryHandle, execute_pending, is_requested, lost_entries, returned_peers};
pub use surviving_logs::check_surviving_logs;

/// Name of the Raft log file in the data directory.
const LOG_FILE: &str = "log.redb";
/// How far a disaster recovery advances the Raft log index, so that it exceeds every index of the former cluster. After
/// several thousand such jumps, the index still fits into a JSON integer.
const INDEX_JUMP: u64 = 1 << 40;

/// Reads the backup from `file`, or from stdin if `file` is `-`. Use stdin when the coordinator's user has no
/// permission to read the file.
fn read_backup(file: &Path) -> io::Result<Vec<u8>> {
    if file != Path::new("-") {
        return fs::read(file);
    }
    let mut content = Vec::new();
    io::stdin().read_to_end(&mut content)?;
    Ok(content)
}

/// Restores a backup, and returns a message with the result and the next steps. `node` is this coordinator's advertised
/// name and address. `file` may be `-` for stdin.
pub async fn restore(
    config: &CoordinatorConfig,
    node: RaftNode,
    file: &Path,
    clock: &dyn Clock,
) -> Result<String, Fault> {
    let unusable = |reason: String| {
        Fault::new(
            btn::INVALID_BACKUP,
            format!("cannot restore {}: {reason}.", file.display()),
            "Use a different backup.",
        )
    };
    let content = read_backup(file).map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::NotFound => "Check the file name.".to_owned(),
            _ => format!("Pass it on stdin instead: \"--restore - < {}\".", file.display()),
        };
        Fault { remedy, ..unusable(error.to_string()) }
    })?;
    let (header, state) = backup::read(&content).map_err(|reason| unusable(reason.to_string()))?;
    if header.cluster != config.cluster {
        let message = format!(
            "{} is a backup of cluster {:?}, but this coordinator is configured for cluster {:?}.",
            file.display(),
            header.cluster,
            config.cluster
        );
        let remedy = "Correct \"cluster\" in the configuration, or use a backup of this cluster.";
        return Err(Fault::new(btn::FOREIGN_BACKUP, message, remedy));
    }
    if !is_empty(&config.data).map_err(|error| log_creation_error(&config.data, &error))? {
        let message = format!("cannot restore: the data directory {} is not empty.", config.data.display());
        let remedy = "Move its contents elsewhere and keep them, then restore into the empty directory.";
        return Err(Fault::new(btn::DIRECTORY_NOT_EMPTY, message, remedy));
    }
    let mut replica = StateReplica::new(None, AuditTrail::in_directory(Some(config.data.join("audit"))));
    replica.state = codec::decode_state(state).map_err(|error| unusable(error.to_string()))?;
    let (who, when) = (ChangeActor::Coordinator(node.name.clone()), Moment(clock.now_unix_ms()));
    let source = if file == Path::new("-") { "standard input".into() } else { file.to_string_lossy() };
    let author = ChangeAuthor { who, when, why: format!("restored from {source}") };
    // Estimate how many runs may have started since the backup, so that new run numbers and epochs can start above the
    // old ones. The estimate is used only if a host does not report the numbers that it has seen.
    let leap = RecoveredClusterCounters::estimate_runs(&replica.state, author.when);
    let target = RecoveredClusterCounters { generation: replica.state.generation + 1, leap };
    let name = node.name.clone();
    let written = async {
        crate::cluster::backup::restore_audit_trail(&content, &replica.audit)?;
        let origin = format!("with the backup of {}", header.made.utc());
        apply_recovery_commands(&mut replica, &author, target, true, origin).map_err(unusable)?;
        replica.audit.flush();
        write_new_log(config, node, &replica, ClusterBeingReplaced::FromBackup(header.coordinators)).await
    };
    if let Err(fault) = written.await {
        // Remove the partly restored files, because the next attempt needs an empty data directory.
        if let Err(error) = remove_restored_files(&config.data) {
            tracing::warn!(%error, folder = %config.data.display(), "cannot remove the files of the failed restore");
        }
        return Err(fault);
    }
    Ok(format!(
        "Restored {name} from the backup of cluster {} taken at {}. Do not restore it on any other \
         coordinator. Start {name} without --bootstrap, then confirm the primary of each group that \"baton \
         status\" lists. Add the other coordinators with empty data directories: \"baton cluster add NAME \
         --reason …\".",
        header.cluster,
        header.made.utc()
    ))
}

/// Turns the replica's state into the initial state of the recovered cluster.
fn apply_recovery_commands(
    replica: &mut StateReplica,
    author: &ChangeAuthor,
    target: RecoveredClusterCounters,
    provisional: bool,
    origin: String,
) -> Result<(), String> {
    let RecoveredClusterCounters { generation, leap } = target;
    let first = replica.state.index + INDEX_JUMP;
    let commands = [
        LogCommand::RaiseLevel { level: FeatureLevel::SUPPORTED },
        LogCommand::BeginAnew { generation, leap, what: origin, provisional },
    ];
    for (index, command) in (first..).zip(commands) {
        let payload = codec::encode_proposal(&Proposal { author: author.clone(), request: None, command });
        let answer = replica.apply(AppliedEntry { index, term: 1, payload: &payload })?;
        if let ProposalResult::Refused { fault } = codec::decode_answer(&answer).map_err(|error| error.to_string())? {
            return Err(fault.to_string());
        }
    }
    Ok(())
}

/// The old cluster that a recovery replaces. Each variant holds the information that is needed to recognise that
/// cluster's coordinators.
enum ClusterBeingReplaced<'a> {
    /// The former coordinators are identified by the ids stored in the backup.
    FromBackup(Vec<String>),
    /// The former coordinators are identified by this coordinator's old Raft log. The path is where that log is
    /// preserved.
    FromOwnLog(&'a OfflineRaftLog, &'a Path),
}

/// Writes the new log to a temporary file, and replaces the old log once it is complete.
async fn write_new_log(
    config: &CoordinatorConfig,
    node: RaftNode,
    replica: &StateReplica,
    former: ClusterBeingReplaced<'_>,
) -> Result<(), Fault> {
    let (data, log, new) = (&config.data, config.data.join(LOG_FILE), config.data.join("log.redb.new"));
    let failed = |error: io::Error| log_creation_error(data, &error);
    let (former, archive, backup_path) = match former {
        ClusterBeingReplaced::FromBackup(former) => (former, None, None),
        ClusterBeingReplaced::FromOwnLog(archive, backup_path) => (Vec::new(), Some(archive), Some(backup_path)),
    };
    let seed = RecoveredClusterInitialState {
        cluster: config.cluster.clone(),
        node_id: node_id::generate(config.id),
        node,
        index: replica.state.index,
        state: codec::encode_state(&replica.state),
        replaced_ids: former,
    };
    fs::create_dir_all(data).map_err(failed)?;
    // An interrupted attempt may have left this file.
    remove_if_found(&new).map_err(failed)?;
    write_recovery_log(StorageOptions::file(&new), seed, archive)
        .await
        .map_err(|error| log_creation_error(data, &error))?;
    if let Some(backup_path) = backup_path {
        remove_if_found(backup_path).and_then(|()| fs::hard_link(&log, backup_path)).map_err(failed)?;
    }
    fs::rename(&new, &log).and_then(|()| File::open(data)?.sync_all()).map_err(failed)
}

/// Removes the files written by a restore.
fn remove_restored_files(data: &Path) -> io::Result<()> {
    if_found(fs::remove_dir_all(data.join("audit")))?;
    [LOG_FILE, "log.redb.new", "log.redb.new.creating"].iter().try_for_each(|file| remove_if_found(&data.join(file)))
}

/// Whether the directory is empty, ignoring `lost+found`.
fn is_empty(data: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        entries => entries?,
    };
    for entry in entries {
        if entry?.file_name() != "lost+found" {
            return Ok(false);
        }
    }
    Ok(true)
}

fn log_creation_error(data: &Path, error: &dyn std::fmt::Display) -> Fault {
    let message = format!("cannot create a new Raft log in {}: {error}.", data.display());
    let remedy = "Check that the coordinator's user owns the directory, and that the disk has free space.";
    Fault::new(btn::RECOVERED_LOG_UNWRITABLE, message, remedy)
}

#[cfg(test)]
mod tests {
    use baton_engine::state::ReplicatedState;
    use baton_log::{RaftLog, RaftOptions};
    use baton_model::{
        audit::{AuditChainHead, AuditTrailVerifier},
        digest::Digest,
    };
    use baton_platform::clock::SystemClock;

    use super::*;
    use crate::fixtures::{UNFENCED, stored};

    #[tokio::test]
    async fn restore_creates_provisional_single_node_cluster() {
        let directory = tempfile::tempdir().expect("a directory");
        let sample = include_str!("../../../deploy/samples/coordinator.toml");
        let mut config: CoordinatorConfig =
            baton_platform::config::parse(sample, Path::new("coordinator.toml")).expect("read");
        config.data = directory.path().join("data");
        let (group, shop) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let groups = [(group.name.clone(), shop)].into();
        let mut state = ReplicatedState {
            index: 4711,
            level: FeatureLevel::SUPPORTED,
            generation: 3,
            groups,
            ..ReplicatedState::default()
        };
        let head = AuditChainHead { lines: 12, digest: Digest::of_bytes(b"the last line") };
        state.audit.trail = Some(head.clone());
        let file = directory.path().join("b.baton");
        fs::write(
            &file,
            crate::cluster::backup::create("baton", vec!["0f".repeat(16)], &state, &AuditTrail::default(), Moment(1)),
        )
        .expect("written");
        let node = RaftNode { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
        let clock = SystemClock::new();
        let output = restore(&config, node.clone(), &file, &clock).await.expect("the backup is restored");
        assert!(
            output.starts_with("Restored c1 from the backup of cluster baton taken at 1970-01-01 00:00 UTC."),
            "{output}"
        );

        let trail = AuditTrail::in_directory(Some(config.data.join("audit")));
        let storage = crate::node::storage(&config.data).expect("a data directory");
        let no_peers = |_: u64, node: &RaftNode| Err(format!("{node} is not there"));
        let log = RaftLog::open(RaftOptions::new(1, "c1"), storage, StateReplica::new(None, trail), no_peers)
            .await
            .expect("the Raft log opens");
        log.leadership().wait_for(|leadership| leadership.ready).await.expect("the node becomes leader");
        assert_eq!(log.status().members.len(), 1);
        assert!(log.ids().contains(&"0f".repeat(16)), "the former cluster's id is recorded");
        log.with(|replica| {
            let group = &replica.state.groups[&group.name];
            assert!(group.unsettled.is_some() && replica.state.is_provisional());
            assert!(replica.state.index >= INDEX_JUMP && replica.state.generation == 4);
            let mut check = AuditTrailVerifier::new(replica.state.audit.trail.clone());
            let part = replica.audit.read(head.lines + 1, 1 << 20).expect("it is readable");
            part.lines.iter().for_each(|line| check.read(line.as_bytes()).expect("the line continues the hash chain"));
            assert_eq!(check.finish().expect("a complete audit trail").0, head.lines + 1);
        });

        let refused = restore(&config, node.clone(), &file, &clock).await.expect_err("there is a log");
        assert_eq!(refused.code, "BTN-0291");
        config.cluster = "shop".to_owned();
        let refused = restore(&config, node.clone(), &file, &clock).await.expect_err("it is of another cluster");
        assert_eq!(refused.code, "BTN-0292");
        fs::write(&file, "{}\n").expect("written");
        let refused = restore(&config, node.clone(), &file, &clock).await.expect_err("the file is not a backup");
        assert_eq!(refused.code, "BTN-0290");
        fs::remove_file(&file).expect("removed");
        let refused = restore(&config, node.clone(), &file, &clock).await.expect_err("the file does not exist");
        assert_eq!(refused.remedy, "Check the file name.");
        fs::create_dir(&file).expect("made");
        let refused = restore(&config, node, &file, &clock).await.expect_err("it cannot be read");
        assert!(refused.remedy.contains("--restore - < "), "{refused}");
    }
}
