//! Reports quarantined coordinators. A quarantined coordinator is running, but its peers exclude it because its disk or
//! Raft log is not the one they know.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use baton_log::{PeerQuarantineReason, RaftLog};
use baton_model::outcome::Fault;
use baton_platform::atomic_file::{self, AtomicWriteOptions};
use baton_status::view::QuarantineReason;
use tokio_util::sync::CancellationToken;

use crate::state::replica::StateReplica;

/// Converts a quarantine reason to the form that operators see in the cluster status.
pub fn to_view(reason: PeerQuarantineReason) -> QuarantineReason {
    match reason {
        PeerQuarantineReason::DiskReplaced | PeerQuarantineReason::RolledBack => QuarantineReason::Disk,
        PeerQuarantineReason::Removed | PeerQuarantineReason::LeftBehind => QuarantineReason::Removed,
        PeerQuarantineReason::ForeignLineage => QuarantineReason::Lineage,
    }
}

/// Name of the marker file which records that disaster recovery excluded this coordinator. After a restart, the
/// coordinator would otherwise not know this until its peers reject it again, and could send commands to agents in the
/// meantime.
const EXCLUDED_MARKER_FILE: &str = "left-behind";

/// Waits until the cluster has been recovered without this coordinator. Records the reason in the `data` directory and
/// returns it.
pub async fn wait_until_excluded(log: &RaftLog<StateReplica>, local: (u64, &str), data: Option<&Path>) -> String {
    let mut quarantined = log.quarantined();
    let is_excluded =
        |known: &BTreeMap<u64, PeerQuarantineReason>| known.get(&local.0) == Some(&PeerQuarantineReason::LeftBehind);
    if quarantined.wait_for(is_excluded).await.is_err() {
        std::future::pending::<()>().await;
    }
    let reason = quarantine_fault(local.1, PeerQuarantineReason::LeftBehind).to_string();
    if let Some(data) = data
        && let Err(error) =
            atomic_file::write(&data.join(EXCLUDED_MARKER_FILE), reason.as_bytes(), &AtomicWriteOptions::default())
    {
        tracing::warn!(%error, "cannot record that disaster recovery excluded this coordinator; after a restart it will not know \
         immediately");
    }
    reason
}

/// The reason that [`wait_until_excluded`] recorded when this data directory was last used.
pub fn read_excluded_marker(data: &Path) -> Option<String> {
    fs::read_to_string(data.join(EXCLUDED_MARKER_FILE)).ok()
}

/// How often this coordinator checks whether it is still a member.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Logs each quarantined coordinator once, until `stop` is cancelled. `local` is this coordinator's node id and name.
pub async fn log_quarantined(log: RaftLog<StateReplica>, local: (u64, String), stop: CancellationToken) {
    let mut quarantined = log.quarantined();
    let mut logged: BTreeMap<u64, PeerQuarantineReason> = BTreeMap::new();
    let mut last_index = 0;
    loop {
        let mut current = quarantined.borrow_and_update().clone();
        let status = log.status();
        let members = status.members;
        // Conclude that this node was removed only while its Raft log is not growing. A node that is catching up
        // replays old member lists, from before it joined.
        let is_log_idle = std::mem::replace(&mut last_index, status.last_index) == status.last_index;
        if !members.is_empty() && !members.contains_key(&local.0) && is_log_idle {
            current.insert(local.0, PeerQuarantineReason::Removed);
        }
        for (id, reason) in current.iter().filter(|(id, reason)| logged.get(*id) != Some(*reason)) {
            let known = members.get(id).map(|member| member.node.name.clone());
            let name = if *id == local.0 { Some(local.1.clone()) } else { known };
            tracing::warn!("{}", quarantine_fault(&name.unwrap_or_else(|| format!("coordinator {id}")), *reason));
        }
        logged = current;
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = quarantined.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}

fn quarantine_fault(name: &str, reason: PeerQuarantineReason) -> Fault {
    match reason {
        PeerQuarantineReason::DiskReplaced => Fault::new(
            btn::DISK_REPLACED,
            format!(
                "{name} is excluded from the cluster: its disk was replaced, and the entries that it \
             acknowledged are lost."
            ),
            format!("The other coordinators continue. Run \"baton cluster replace {name} --reason …\" to add it back."),
        ),
        PeerQuarantineReason::RolledBack => Fault::new(
            btn::DISK_REPLACED,
            format!(
                "{name} is excluded from the cluster: its disk was rolled back to an earlier state, and \
                 lacks entries that it acknowledged."
            ),
            format!("Start {name} with an empty data directory, then run \"baton cluster replace {name} --reason …\"."),
        ),
        PeerQuarantineReason::Removed => Fault::new(
            btn::REMOVED_BUT_RUNNING,
            format!("{name} was removed from the cluster, and cannot rejoin with its current data."),
            "Stop it. To add it back, empty its data directory first.",
        ),
        PeerQuarantineReason::LeftBehind => Fault::new(
            btn::LEFT_OUT_OF_RECOVERY,
            format!("{name} is no longer a member: the cluster was recovered without it."),
            format!(
                "Move its data directory elsewhere and keep it: it may hold changes that the new cluster \
                 lacks. Start {name} with an empty data directory, then run \"baton cluster add {name} \
                 --reason …\"."
            ),
        ),
        PeerQuarantineReason::ForeignLineage => Fault::new(
            btn::FOREIGN_RAFT_LOG,
            format!("the Raft log of {name} belongs to another cluster with the same name."),
            "Correct the addresses under [members], and give each cluster a unique name.",
        ),
    }
}
