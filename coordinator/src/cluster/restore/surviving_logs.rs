//! Before this coordinator is restored from a backup, checks whether another coordinator still has a Raft log.
//!
//! After a restore, hosts follow the restored coordinator and refuse all others. Restoring one machine must not make
//! them abandon a quorum that still works.

use std::collections::BTreeSet;

use baton_engine::level::FeatureLevel;
use baton_log::RaftNode;
use baton_model::outcome::Fault;
use baton_platform::{address::HostPort, tls::MtlsConnector};
use baton_proto::v1::Greeting;
use futures::future::join_all;

use crate::{config::CoordinatorConfig, peers::discovery::identify_peer};

/// Whether another coordinator is reachable and has a Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerLogStatus {
    Unreachable,
    Empty,
    HasLog,
}

/// Fails if another configured coordinator has a log. Returns the unreachable ones. `node` is this coordinator.
pub async fn check_surviving_logs(
    config: &CoordinatorConfig,
    node: &RaftNode,
    connector: &MtlsConnector,
) -> Result<Vec<String>, Fault> {
    evaluate_statuses(&node.name, query_peers(config, node, connector, &[]).await)
}

/// Returns the reachable peers that have a Raft log. Queries both the configured peers and those passed by the caller,
/// which may be missing from the configuration.
pub(super) async fn peers_with_logs(
    config: &CoordinatorConfig,
    node: &RaftNode,
    connector: &MtlsConnector,
    extra: &[RaftNode],
) -> BTreeSet<String> {
    let statuses = query_peers(config, node, connector, extra).await;
    statuses.into_iter().filter(|(_, status)| *status == PeerLogStatus::HasLog).map(|(name, _)| name).collect()
}

/// The names and addresses to query. A coordinator that has moved may appear with two addresses.
fn peers_to_query<'a>(
    config: &'a CoordinatorConfig,
    own_name: &str,
    extra: &'a [RaftNode],
) -> BTreeSet<(&'a str, &'a str)> {
    let configured = config.members.values().map(|member| (member.name.as_str(), member.address.as_str()));
    let extra = extra.iter().map(|other| (other.name.as_str(), other.address.as_str()));
    configured.chain(extra).filter(|(name, _)| *name != own_name).collect()
}

async fn query_peers(
    config: &CoordinatorConfig,
    node: &RaftNode,
    connector: &MtlsConnector,
    extra: &[RaftNode],
) -> Vec<(String, PeerLogStatus)> {
    let announcement = Greeting {
        cluster: config.cluster.clone(),
        number: config.id,
        address: node.address.clone(),
        level: FeatureLevel::SUPPORTED.0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..Greeting::default()
    };
    let statuses = peers_to_query(config, &node.name, extra).into_iter().map(|(name, address)| {
        let announcement = announcement.clone();
        async move { (name.to_owned(), query_peer(connector, address, announcement).await) }
    });
    join_all(statuses).await
}

async fn query_peer(connector: &MtlsConnector, address: &str, announcement: Greeting) -> PeerLogStatus {
    if let Some((_, reply)) = identify_peer(connector, address, announcement).await {
        return if reply.empty { PeerLogStatus::Empty } else { PeerLogStatus::HasLog };
    }
    // The peer did not reply when this coordinator announced its name and address. It may run an older version that
    // does not support such announcements. If it accepts a connection, assume that it has a Raft log.
    let Ok(address) = address.parse::<HostPort>() else { return PeerLogStatus::Unreachable };
    if connector.fetch_peer_name(&address).await.is_ok() { PeerLogStatus::HasLog } else { PeerLogStatus::Unreachable }
}

fn evaluate_statuses(own_name: &str, statuses: Vec<(String, PeerLogStatus)>) -> Result<Vec<String>, Fault> {
    if let Some((name, _)) = statuses.iter().find(|(_, status)| *status == PeerLogStatus::HasLog) {
        let message = format!("cannot restore: {name} is running and has a Raft log, which is newer than a backup.");
        let remedy = format!(
            "If a majority of the coordinators is running, start {own_name} with an empty data directory and \
             run \"baton cluster replace {own_name} --reason …\". If only {name} is running, run \"baton \
             cluster force-quorum {name} --gone … --reason …\". To restore anyway, stop {name} first."
        );
        return Err(Fault::new(btn::CLUSTER_RECOVERY_REFUSED, message, remedy));
    }
    Ok(statuses.into_iter().filter(|(_, status)| *status == PeerLogStatus::Unreachable).map(|(name, _)| name).collect())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Scenario: coordinator c2 was replaced by c4, but the local configuration file was not updated.
    #[test]
    fn recovery_also_queries_peers_that_are_not_in_config_file() {
        let sample = include_str!("../../../../deploy/samples/coordinator.toml");
        let config: CoordinatorConfig =
            baton_platform::config::parse(sample, Path::new("coordinator.toml")).expect("read");
        let extra = [RaftNode { name: "c4".to_owned(), address: "c4:7400".to_owned() }];
        let names: Vec<&str> = peers_to_query(&config, "c1", &extra).into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["c2", "c3", "c4"]);
    }

    #[test]
    fn restore_is_refused_while_peer_has_log() {
        let evaluate = |c2: PeerLogStatus, c3: PeerLogStatus| {
            let statuses = [("c2", c2), ("c3", c3)].map(|(name, status)| (name.to_owned(), status));
            evaluate_statuses("c1", statuses.to_vec()).map_err(|fault| format!("{} {}", fault.code, fault.message))
        };
        assert_eq!(evaluate(PeerLogStatus::Unreachable, PeerLogStatus::Empty), Ok(vec!["c2".to_owned()]));
        assert_eq!(
            evaluate(PeerLogStatus::Unreachable, PeerLogStatus::HasLog),
            Err("BTN-0295 cannot restore: c3 is running and has a Raft log, which is newer than a backup.".to_owned())
        );
    }
}
