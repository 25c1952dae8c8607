//! Force-quorum: after permanent loss of the quorum, one coordinator continues alone with all its state.
//!
//! The operator's request is persisted first, and the old log stays in place until the new one is complete. After an
//! interruption at any point, the next start resumes the procedure.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use baton_log::{AppliedEntry, OfflineRaftLog, RaftApplication as _, RaftNode, StorageOptions, read_archive};
use baton_model::{
    audit::AuditRecord,
    author::ChangeAuthor,
    outcome::Fault,
    time::{Moment, TimeSpan},
};
use baton_platform::{
    atomic_file::{self, AtomicWriteOptions},
    tls::MtlsConnector,
};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::{
    ClusterBeingReplaced, LOG_FILE, apply_recovery_commands, log_creation_error, surviving_logs, write_new_log,
};
use crate::{
    cluster::recovery::RecoveredClusterCounters,
    config::CoordinatorConfig,
    state::{audit_files::AuditTrail, replica::StateReplica},
};

/// Name of the request file in the data directory.
const REQUEST_FILE: &str = "force-quorum.json";
/// If a force-quorum request is older than this, the peers are checked again before it is executed. For a newer
/// request, the check made at its creation is enough.
const RECHECK_PEERS_AFTER: TimeSpan = TimeSpan::from_secs(60);

/// An operator's request that one coordinator continues without the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForceQuorumRequest {
    pub author: ChangeAuthor,
    /// The coordinators to exclude.
    pub gone: Vec<String>,
    /// The addresses of the excluded coordinators. They are stored because this coordinator's configuration may be
    /// outdated.
    #[serde(default)]
    pub places: Vec<RaftNode>,
    /// The generation of the new cluster (every recovery increases it). If the Raft log already has this generation,
    /// the request has been executed.
    pub generation: u64,
    /// The minimum amount by which the recovery increases every epoch and run number. Older versions do not write this
    /// field.
    #[serde(default)]
    pub leap: Option<u64>,
}

/// Lets a running coordinator start a disaster recovery. Holds the coordinator's data directory and the token that
/// shuts it down.
#[derive(Debug, Clone, Default)]
pub struct DisasterRecoveryHandle {
    /// `None` in a simulation, which has no data directory.
    pub data: Option<PathBuf>,
    pub stop: CancellationToken,
}

impl DisasterRecoveryHandle {
    /// Persists the request and stops this coordinator, which executes it at the next start. `gone` lists the other
    /// coordinators.
    pub fn request_force_quorum(
        &self,
        author: ChangeAuthor,
        gone: Vec<RaftNode>,
        target: RecoveredClusterCounters,
    ) -> Result<(), Fault> {
        let Some(data) = &self.data else {
            return Err(Fault::new(
                btn::RECOVERED_LOG_UNWRITABLE,
                "cannot force quorum: this coordinator has no data directory.",
                "",
            ));
        };
        let names = gone.iter().map(|node| node.name.clone()).collect();
        let request = ForceQuorumRequest {
            author,
            gone: names,
            places: gone,
            generation: target.generation,
            leap: Some(target.leap),
        };
        let request = serde_json::to_vec(&request).expect("the request serializes to JSON");
        let options = AtomicWriteOptions { mode: Some(0o600), ..AtomicWriteOptions::default() };
        atomic_file::write(&data.join(REQUEST_FILE), &request, &options)
            .map_err(|error| log_creation_error(data, &error))?;
        self.stop.cancel();
        Ok(())
    }
}

/// Whether a force-quorum request is pending.
pub fn is_requested(data: &Path) -> bool {
    data.join(REQUEST_FILE).exists()
}

/// Returns the coordinators that a pending force-quorum request would exclude, but that are running again and still
/// have their Raft logs. They may have come back since the request was made, which can be days ago after a power loss.
pub async fn returned_peers(
    config: &CoordinatorConfig,
    node: &RaftNode,
    connector: &MtlsConnector,
    now: Moment,
) -> Vec<String> {
    let request = fs::read(config.data.join(REQUEST_FILE)).ok();
    // Ignore a request that cannot be read, because `execute_pending` reports that error.
    let request = request.and_then(|request| serde_json::from_slice::<ForceQuorumRequest>(&request).ok());
    let Some(request) = request.filter(|request| now.since(request.author.when) >= RECHECK_PEERS_AFTER) else {
        return Vec::new();
    };
    let returned = surviving_logs::peers_with_logs(config, node, connector, &request.places).await;
    returned.into_iter().filter(|name| request.gone.contains(name)).collect()
}

/// Executes the pending request, if any. Call this before the log is opened, with the result of [`returned_peers`].
pub async fn execute_pending(config: &CoordinatorConfig, node: RaftNode, returned: &[String]) -> Result<(), Fault> {
    let path = config.data.join(REQUEST_FILE);
    let request = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        request => request,
    };
    // Tell the operator how to cancel the request. A failed request is retried at every start, even if the other
    // coordinators have returned in the meantime.
    execute_request(config, node, &path, request, returned).await.map_err(|fault| Fault {
        remedy: format!("{} To cancel the force-quorum request, remove {}.", fault.remedy, path.display()),
        ..fault
    })
}

async fn execute_request(
    config: &CoordinatorConfig,
    node: RaftNode,
    path: &Path,
    request: io::Result<Vec<u8>>,
    returned: &[String],
) -> Result<(), Fault> {
    let data = &config.data;
    let request = request.map_err(|error| log_creation_error(data, &error))?;
    let request: ForceQuorumRequest =
        serde_json::from_slice(&request).map_err(|error| log_creation_error(data, &error))?;
    let log = data.join(LOG_FILE);
    // Fail if the Raft log is missing. Opening it would create an empty one, and hosts would follow a cluster with no
    // state.
    if !log.exists() {
        return Err(log_creation_error(data, &"there is no existing log to recover from"));
    }
    let archive = read_archive(StorageOptions::file(log)).map_err(|error| log_creation_error(data, &error))?;
    let audit = AuditTrail::in_directory(Some(data.join("audit")));
    let mut replica = replay(&archive, audit).map_err(|reason| log_creation_error(data, &reason))?;
    if replica.state.generation < request.generation {
        // Count this coordinator plus the excluded coordinators that are running again. If they form a quorum, refuse
        // the request. The old cluster can still work, and forcing a quorum would make hosts abandon it.
        let all = request.gone.len() + 1;
        if !returned.is_empty() && returned.len() + 1 > all / 2 {
            let message = format!(
                "force-quorum was requested on {} at {} but did not complete, and {} came back in the meantime.",
                node.name,
                request.author.when.utc(),
                returned.join(", ")
            );
            return Err(Fault::new(
                btn::CLUSTER_RECOVERY_REFUSED,
                message,
                "To exclude the other coordinators anyway, stop them first.",
            ));
        }
        let old = replica.state.generation;
        let origin = format!(
            "with the state of {} up to entry {}, without {}",
            node.name,
            replica.state.index,
            request.gone.join(", ")
        );
        tracing::warn!("recovering the cluster {origin}");
        let leap = request
            .leap
            .unwrap_or_else(|| RecoveredClusterCounters::estimate_runs(&replica.state, request.author.when));
        let target = RecoveredClusterCounters { generation: request.generation, leap };
        apply_recovery_commands(&mut replica, &request.author, target, false, origin)
            .map_err(|reason| log_creation_error(data, &reason))?;
        replica.audit.flush();
        // Keep the complete old Raft log, under a name that includes its generation.
        let old_log_path = data.join(format!("{LOG_FILE}.generation-{old}"));
        write_new_log(config, node, &replica, ClusterBeingReplaced::FromOwnLog(&archive, &old_log_path)).await?;
    }
    fs::remove_file(path).map_err(|error| log_creation_error(data, &error))
}

/// Reads the Raft log in a stopped coordinator's data directory, and returns the audit trail lines for the entries
/// after index `after`.
pub fn lost_entries(data: &Path, after: u64) -> Result<Vec<String>, Fault> {
    let unreadable = |reason: String| {
        let message = format!("cannot read the Raft log in {}: {}.", data.display(), reason.trim_end_matches('.'));
        Fault::new(
            btn::NO_RAFT_LOG,
            message,
            "Stop the coordinator. Then run this command as the coordinator's user, and pass the coordinator's \
         data directory.",
        )
    };
    let log = data.join(LOG_FILE);
    // Fail if the Raft log is missing, because opening it would create an empty one.
    if !log.exists() {
        return Err(unreadable("the file does not exist".to_owned()));
    }
    let archive = read_archive(StorageOptions::file(log)).map_err(|error| unreadable(error.to_string()))?;
    let replica = replay(&archive, AuditTrail::in_directory(Some(data.join("audit")))).map_err(unreadable)?;
    let mut lines = replica.audit.read(1, usize::MAX)?.lines;
    lines.retain(|line| serde_json::from_str::<AuditRecord>(line).ok().is_none_or(|line| line.entry > after));
    Ok(lines)
}

/// Replays the whole Raft log, even the last entries that are not known to be committed. The cluster may have committed
/// those entries and acknowledged them to clients.
fn replay(archive: &OfflineRaftLog, audit: AuditTrail) -> Result<StateReplica, String> {
    let mut replica = StateReplica::new(None, audit);
    if let Some(snapshot) = &archive.snapshot {
        replica.restore(snapshot)?;
    }
    for proposal in &archive.proposals {
        let (index, term) = (proposal.index, proposal.term);
        replica.apply(AppliedEntry { index, term, payload: &proposal.payload })?;
    }
    Ok(replica)
}

#[cfg(test)]
mod tests {
    use baton_engine::{command::LogCommand, state::ReplicatedState};
    use baton_log::{RaftLog, RaftOptions};
    use baton_model::author::ChangeActor;

    use super::*;
    use crate::{
        fixtures::{UNFENCED, stored},
        proposer::RaftProposer,
    };

    fn second() -> RaftNode {
        RaftNode { name: "c2".to_owned(), address: "127.0.0.1:2".to_owned() }
    }

    fn state(data: &Path) -> ReplicatedState {
        let archive = read_archive(StorageOptions::file(data.join(LOG_FILE))).expect("a readable Raft log");
        replay(&archive, AuditTrail::default()).expect("the log replays").state
    }

    #[tokio::test]
    async fn interrupted_force_quorum_completes_exactly_once() {
        let directory = tempfile::tempdir().expect("a directory");
        let sample = include_str!("../../../../deploy/samples/coordinator.toml");
        let mut config: CoordinatorConfig =
            baton_platform::config::parse(sample, Path::new("coordinator.toml")).expect("read");
        config.data = directory.path().join("data");
        let data = config.data.clone();
        let no_peers = |_: u64, node: &RaftNode| Err(format!("{node} is not there"));
        let storage = crate::node::storage(&data).expect("a data directory");
        let log = RaftLog::open(RaftOptions::new(1, "c1"), storage, StateReplica::default(), no_peers)
            .await
            .expect("the Raft log opens");
        let node = RaftNode { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
        log.initialize([(1, node.clone())].into()).await.expect("a cluster");
        log.leadership().wait_for(|leadership| leadership.ready).await.expect("the node becomes leader");
        let (group, stored) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let definition = (*stored.definition).clone();
        let define = LogCommand::DefineGroup { group: group.name.clone(), definition, as_before: None };
        let proposer = RaftProposer::standalone(log.clone(), "c1");
        proposer.propose(proposer.local_actor(), "", None, define).await.expect("the group is defined");
        log.shutdown().await;

        let handle = DisasterRecoveryHandle { data: Some(data.clone()), ..DisasterRecoveryHandle::default() };
        let author = ChangeAuthor {
            who: ChangeActor::Operator("ana".to_owned()),
            when: Moment(1_000_000),
            why: "it has burnt".to_owned(),
        };
        handle
            .request_force_quorum(author, vec![second()], RecoveredClusterCounters { generation: 1001, leap: 100 })
            .expect("the request is written");
        assert!(handle.stop.is_cancelled() && is_requested(&data));
        let request = fs::read(data.join(REQUEST_FILE)).expect("a request");

        // Simulate an earlier attempt that was interrupted while it wrote the new Raft log.
        let old_log_path = data.join("log.redb.generation-0");
        fs::write(data.join("log.redb.new"), "half a log").expect("written");
        fs::hard_link(data.join(LOG_FILE), &old_log_path).expect("linked");
        // Coordinator c2 has come back before the request was executed. The request is refused, because the two
        // coordinators can elect a leader.
        let refused = execute_pending(&config, node.clone(), &["c2".to_owned()]).await.expect_err("c2 is back");
        assert!(refused.code == "BTN-0295" && refused.remedy.contains("force-quorum.json"), "{refused}");
        assert_eq!((state(&data).generation, is_requested(&data)), (0, true));

        execute_pending(&config, node.clone(), &[]).await.expect("the request is executed");
        assert!(!is_requested(&data) && old_log_path.exists() && !data.join("log.redb.new").exists());
        let new = state(&data);
        assert!(new.groups[&group.name].unsettled.is_some());
        assert_eq!((new.generation, new.begun), (1001, new.index));

        // Simulate an earlier attempt that was interrupted just before it removed the request file.
        fs::write(data.join(REQUEST_FILE), request).expect("written");
        execute_pending(&config, node.clone(), &["c2".to_owned()]).await.expect("there is nothing left to do");
        assert_eq!((state(&data), is_requested(&data)), (new, false));
        execute_pending(&config, node, &[]).await.expect("no request is pending");
    }

    /// Scenario: the Raft log became corrupt after the force-quorum request, and an operator has moved it away.
    #[tokio::test]
    async fn force_quorum_fails_without_existing_log() {
        let directory = tempfile::tempdir().expect("a directory");
        let sample = include_str!("../../../../deploy/samples/coordinator.toml");
        let mut config: CoordinatorConfig =
            baton_platform::config::parse(sample, Path::new("coordinator.toml")).expect("read");
        config.data = directory.path().to_owned();
        let handle = DisasterRecoveryHandle { data: Some(config.data.clone()), ..DisasterRecoveryHandle::default() };
        let author = ChangeAuthor {
            who: ChangeActor::Operator("ana".to_owned()),
            when: Moment(1),
            why: "it has burnt".to_owned(),
        };
        handle
            .request_force_quorum(author, vec![second()], RecoveredClusterCounters { generation: 1001, leap: 100 })
            .expect("the request is written");
        let node = RaftNode { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
        let refused = execute_pending(&config, node, &[]).await.expect_err("there is no log");
        assert!(refused.code == "BTN-0167" && refused.remedy.contains("force-quorum.json"), "{refused}");
        assert!(!config.data.join(LOG_FILE).exists() && is_requested(&config.data));
    }
}
