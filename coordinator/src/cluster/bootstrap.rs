//! Creates the cluster when a coordinator starts with `--bootstrap`. Logs a reminder while the coordinator belongs to
//! no cluster, because operators often forget the flag.
//!
//! Operators also often leave the flag in place after the first start. If several coordinators later lose their disks,
//! they must not bootstrap a second cluster. That cluster would treat the only surviving Raft log as stale and
//! overwrite it.

use std::{collections::BTreeMap, time::Duration};

use baton_log::{RaftLog, RaftLogError, RaftNode, node_id::member_number};
use baton_model::outcome::Fault;
use baton_platform::tls::MtlsConnector;
use baton_proto::v1::Greeting;
use futures::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    peers::discovery::{CoordinatorAddressAnnouncer, identify_peer},
    state::replica::StateReplica,
};

/// Delay before the first warning that this coordinator belongs to no cluster. A leader or the other new coordinators
/// normally make contact within this time.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// Interval between warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(300);
/// Initial interval between peer queries. The peers may still be starting.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long a coordinator with no configured peers waits before it bootstraps a cluster. If a cluster already exists,
/// its leader will contact this coordinator within this time.
const SINGLE_MEMBER_WAIT: Duration = Duration::from_secs(3);

/// The reason why a member prevents bootstrapping a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClusterBootstrapBlocker {
    /// The member already belongs to a cluster.
    HasLog,
    Unreachable,
}

/// Creates a cluster of `members`, which are keyed by member number, once all of them are reachable and none has a Raft
/// log. Returns when a cluster exists, whichever coordinator created it.
pub async fn create_cluster(
    local: CoordinatorAddressAnnouncer,
    connector: MtlsConnector,
    members: BTreeMap<u64, RaftNode>,
    stop: CancellationToken,
) {
    let (log, started) = (&local.log, Instant::now());
    let (mut wait, mut logged) = (POLL_INTERVAL_MIN, String::new());
    while log.status().members.is_empty() {
        let own_number = member_number(log.id());
        let others = members.iter().filter(|(number, _)| member_number(**number) != own_number);
        let announcements = others.map(|(number, node)| async {
            (
                *number,
                identify_peer(&connector, &node.address, local.announcement())
                    .await
                    .map(|(_, announcement)| announcement),
            )
        });
        let announcements = join_all(announcements).await.into_iter().collect();
        // Detect an existing cluster that this coordinator belonged to before it lost its disk. That cluster's leader
        // keeps sending RPCs to the old node id, which makes this coordinator mark itself as quarantined.
        let is_missed = log.quarantined().borrow().contains_key(&log.id());
        match founding_members(&members, (!is_missed).then_some(log.id()), &announcements) {
            // A coordinator without configured peers has nobody to query. It waits in case the leader of an existing
            // cluster contacts it.
            Ok(_) if members.len() == 1 && started.elapsed() < SINGLE_MEMBER_WAIT => {}
            Ok(founders) => {
                match log.initialize(founders).await {
                    Ok(()) => tracing::info!(cluster = local.cluster, members = members.len(), "cluster created"),
                    Err(RaftLogError::AlreadyInitialized) => {}
                    Err(error) => tracing::error!(%error, "cannot create the cluster"),
                }
                return;
            }
            Err(rejections) => {
                let fault = bootstrap_error(&members, &rejections).to_string();
                if started.elapsed() >= WARN_AFTER && logged != fault {
                    tracing::warn!("{fault}");
                    logged = fault;
                }
            }
        }
        // Poll the branches in a fixed order, so that simulation tests stay deterministic.
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => wait = (wait * 2).min(POLL_INTERVAL_MAX),
        }
    }
    tracing::info!("--bootstrap: the cluster exists already");
}

/// Returns the members of the new cluster, keyed by node id. On failure, returns the reason why each member blocks
/// bootstrapping, keyed by member number.
///
/// `own_id` is this coordinator's node id. It is `None` if this coordinator used to belong to a cluster that still
/// exists.
fn founding_members(
    members: &BTreeMap<u64, RaftNode>,
    own_id: Option<u64>,
    announcements: &BTreeMap<u64, Option<Greeting>>,
) -> Result<BTreeMap<u64, RaftNode>, BTreeMap<u64, ClusterBootstrapBlocker>> {
    let (mut founders, mut rejections) = (BTreeMap::new(), BTreeMap::new());
    for (number, node) in members {
        let id = match announcements.get(number) {
            None => own_id.ok_or(ClusterBootstrapBlocker::HasLog),
            Some(Some(announcement)) if member_number(announcement.number) == member_number(*number) => {
                announcement.empty.then_some(announcement.number).ok_or(ClusterBootstrapBlocker::HasLog)
            }
            Some(_) => Err(ClusterBootstrapBlocker::Unreachable),
        };
        match id {
            Ok(id) => drop(founders.insert(id, node.clone())),
            Err(rejection) => rejections.extend([(*number, rejection)]),
        }
    }
    if rejections.is_empty() { Ok(founders) } else { Err(rejections) }
}

fn bootstrap_error(members: &BTreeMap<u64, RaftNode>, rejections: &BTreeMap<u64, ClusterBootstrapBlocker>) -> Fault {
    let names_with = |wanted: ClusterBootstrapBlocker| {
        let found = rejections.iter().filter(|(_, rejection)| **rejection == wanted);
        let names = found.map(|(id, _)| members.get(id).map_or("", |node| node.name.as_str()));
        names.collect::<Vec<_>>().join(", ")
    };
    let (with_log, unreachable) =
        (names_with(ClusterBootstrapBlocker::HasLog), names_with(ClusterBootstrapBlocker::Unreachable));
    let (reason, remedy) = if with_log.is_empty() {
        (
            format!("no response from {unreachable}"),
            "The cluster is created once every coordinator under [members] responds. Start them, or correct \
             [members].",
        )
    } else {
        (
            format!("{with_log} reported that a cluster already exists"),
            "Remove --bootstrap. If this coordinator has lost its disk, run \"baton cluster replace NAME --reason …\".",
        )
    };
    Fault::new(btn::BOOTSTRAP_BLOCKED, format!("cannot bootstrap the cluster yet: {reason}."), remedy)
}

/// Warns periodically until this coordinator belongs to a cluster.
pub async fn warn_until_joined(log: RaftLog<StateReplica>, stop: CancellationToken) {
    let mut wait = WARN_AFTER;
    loop {
        // Poll the branches in a fixed order, so that simulation tests stay deterministic.
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => {}
        }
        if !log.status().members.is_empty() {
            return;
        }
        tracing::warn!(
            "BTN-0804 this coordinator belongs to no cluster yet, and cannot become leader. To create the \
             cluster, start one of the coordinators once with --bootstrap. If you already did, check that \
             the coordinators can reach each other."
        );
        wait = WARN_INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use baton_log::node_id::generate;

    use super::*;

    #[test]
    fn bootstrap_requires_all_members_to_be_reachable_and_empty() {
        let members: BTreeMap<u64, RaftNode> =
            (1..=2).map(|number| (number, RaftNode { name: format!("c{number}"), address: String::new() })).collect();
        let (own, second) = (generate(1), generate(2));
        let found = |own_id, announcement: Option<(u64, bool)>| {
            let announcement = announcement.map(|(number, empty)| Greeting { number, empty, ..Greeting::default() });
            founding_members(&members, own_id, &[(2, announcement)].into())
                .map(|founders| Vec::from_iter(founders.into_keys()))
        };
        assert_eq!(found(Some(own), Some((second, true))), Ok(vec![own, second]));
        assert_eq!(found(Some(own), Some((second, false))), Err([(2, ClusterBootstrapBlocker::HasLog)].into()));
        assert_eq!(found(Some(own), None), Err([(2, ClusterBootstrapBlocker::Unreachable)].into()));
        assert_eq!(
            found(Some(own), Some((generate(3), true))),
            Err([(2, ClusterBootstrapBlocker::Unreachable)].into()),
            "wrong address"
        );
        assert_eq!(
            found(None, Some((second, true))),
            Err([(1, ClusterBootstrapBlocker::HasLog)].into()),
            "a leader called its former node id"
        );
    }

    #[test]
    fn bootstrap_error_reports_existing_cluster_first() {
        let members: BTreeMap<u64, RaftNode> =
            (1..=3).map(|id| (id, RaftNode { name: format!("c{id}"), address: String::new() })).collect();
        let message = |rejections: &[(u64, ClusterBootstrapBlocker)]| {
            bootstrap_error(&members, &rejections.iter().copied().collect()).to_string()
        };
        let unreachable =
            message(&[(2, ClusterBootstrapBlocker::Unreachable), (3, ClusterBootstrapBlocker::Unreachable)]);
        assert!(
            unreachable.starts_with("BTN-0194 cannot bootstrap the cluster yet: no response from c2, c3. "),
            "{unreachable}"
        );
        let with_log = message(&[(2, ClusterBootstrapBlocker::Unreachable), (3, ClusterBootstrapBlocker::HasLog)]);
        assert!(with_log.contains("c3 reported that a cluster already exists. Remove --bootstrap."), "{with_log}");
    }
}
