//! Peer discovery. A coordinator announces its node id and address to all reachable peers when its address has changed
//! or its Raft log is empty.
//!
//! Announcements are needed because Raft can only reach a node if the log has that node's current address. Do not trust
//! an announcement: before acting on it, use [`identify_peer`] to check which peer responds at the announced address.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use baton_engine::level::FeatureLevel;
use baton_log::{RaftLog, RaftNode, node_id::member_number};
use baton_platform::{address::HostPort, tls::MtlsConnector};
use baton_proto::v1::{Greeting, coordinators_client::CoordinatorsClient};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::state::replica::StateReplica;

/// Timeout for a peer's response to an announcement.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Initial interval between announcements. It doubles up to the maximum.
const INITIAL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum interval between announcements while this coordinator's Raft log is empty. `cluster add` and the disaster
/// recovery checks wait for these announcements.
const MAX_INTERVAL_WITH_EMPTY_LOG: Duration = Duration::from_secs(5);
/// How long a peer's announcement stays valid. If no new one arrives in this time, the peer is down or has stopped
/// announcing.
const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(90);
/// Maximum number of stored peer announcements. This is far more than the coordinators of any cluster.
const MAX_ANNOUNCEMENTS: usize = 64;

/// The latest announcement received from a peer.
#[derive(Debug, Clone, PartialEq)]
pub struct PeerAnnouncement {
    /// The peer's name, from its certificate.
    pub name: String,
    pub message: Greeting,
    pub at: Instant,
}

/// The latest announcement of each peer, by name. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct PeerAnnouncements(Arc<Mutex<BTreeMap<String, PeerAnnouncement>>>);

impl PeerAnnouncements {
    pub fn record(&self, name: &str, message: Greeting) {
        let mut announcements = self.0.lock();
        if announcements.len() >= MAX_ANNOUNCEMENTS {
            announcements.retain(|_, announcement| announcement.at.elapsed() < ANNOUNCEMENT_TTL);
        }
        if announcements.len() < MAX_ANNOUNCEMENTS || announcements.contains_key(name) {
            let name = name.to_owned();
            announcements.insert(name.clone(), PeerAnnouncement { name, message, at: Instant::now() });
        }
    }

    pub fn recent(&self) -> Vec<PeerAnnouncement> {
        self.0.lock().values().filter(|announcement| announcement.at.elapsed() < ANNOUNCEMENT_TTL).cloned().collect()
    }

    /// Returns the address that the named peer last announced, even if that announcement has expired. Expiry is normal,
    /// because a peer stops announcing once its address is in the Raft log.
    pub fn address_of(&self, name: &str) -> Option<String> {
        self.0.lock().get(name).map(|announcement| announcement.message.address.clone())
    }
}

/// Announces this coordinator to its peers. Cheap to clone.
#[derive(Clone)]
pub struct CoordinatorAddressAnnouncer {
    pub log: RaftLog<StateReplica>,
    pub cluster: String,
    /// This coordinator's Raft node id.
    pub node_id: u64,
    /// This coordinator's name and address, from its configuration file.
    pub node: RaftNode,
}

impl CoordinatorAddressAnnouncer {
    pub fn announcement(&self) -> Greeting {
        Greeting {
            cluster: self.cluster.clone(),
            number: self.node_id,
            address: self.node.address.clone(),
            disk: self.log.disk(),
            empty: self.log.is_empty(),
            level: FeatureLevel::SUPPORTED.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }

    /// Whether the Raft membership has this coordinator's current name and address.
    fn is_registered(&self) -> bool {
        self.log.status().members.get(&self.node_id).is_some_and(|member| member.node == self.node)
    }

    /// Announces this coordinator to all known peers whenever its membership entry is missing or outdated, until
    /// `stop`. `file` lists the members from the configuration.
    pub async fn run(
        self,
        connector: MtlsConnector,
        file: BTreeMap<u64, RaftNode>,
        local: PeerAnnouncements,
        stop: CancellationToken,
    ) {
        let mut interval = INITIAL_INTERVAL;
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = tokio::time::sleep(interval) => {}
            }
            interval = (interval * 2).min(if self.log.is_empty() { MAX_INTERVAL_WITH_EMPTY_LOG } else { MAX_INTERVAL });
            if self.is_registered() {
                continue;
            }
            // Also store this coordinator's own announcement. If this coordinator is the leader, it can then update its
            // own address in the Raft log, as it does for a peer.
            local.record(&self.node.name, self.announcement());
            let members = self.log.status().members;
            let peers = file.iter().chain(members.iter().map(|(id, member)| (id, &member.node)));
            let peers = peers
                .filter(|(id, _)| member_number(**id) != member_number(self.node_id))
                .map(|(_, node)| node.address.as_str());
            let peers: BTreeSet<HostPort> = peers.filter_map(|address| address.parse().ok()).collect();
            join_all(peers.iter().map(|address| announce_to(&connector, address, self.announcement()))).await;
        }
    }
}

/// Returns the certificate name and announcement of the peer at `address`. `None` if it does not respond or runs an
/// older version.
pub async fn identify_peer(connector: &MtlsConnector, address: &str, local: Greeting) -> Option<(String, Greeting)> {
    announce_to(connector, &address.parse().ok()?, local).await
}

async fn announce_to(connector: &MtlsConnector, address: &HostPort, local: Greeting) -> Option<(String, Greeting)> {
    let (channel, peer_identity) = connector.channel_and_peer(address);
    let mut client = CoordinatorsClient::new(channel);
    match tokio::time::timeout(ANNOUNCE_TIMEOUT, client.greet(local)).await {
        Ok(Ok(reply)) => Some((peer_identity.name()?.to_string(), reply.into_inner())),
        Ok(Err(status)) => {
            tracing::debug!(%address, %status, "peer announcement failed");
            None
        }
        Err(_) => None,
    }
}
