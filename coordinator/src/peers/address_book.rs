//! Lists the addresses at which to try to reach a peer coordinator, in order: the address that the peer last announced,
//! the address in the local configuration, and the address in the Raft log.
//!
//! Addresses can change, so they do not identify a peer. Raft checks the node id on every call, and all other services
//! check the certificate.

use std::{collections::BTreeMap, sync::Arc};

use baton_log::{PeerConnector, RaftNode, node_id::member_number};
use baton_platform::{address::HostPort, tls::MtlsConnector};
use tonic::transport::Channel;

use crate::peers::discovery::PeerAnnouncements;

/// Resolves peer addresses for Raft calls. Clones share state.
#[derive(Clone)]
pub struct PeerAddressBook {
    connector: MtlsConnector,
    configured: Arc<BTreeMap<u64, RaftNode>>,
    announcements: PeerAnnouncements,
}

impl PeerAddressBook {
    /// Creates the address book from the members listed in this coordinator's configuration.
    pub fn new(
        connector: MtlsConnector,
        configured: BTreeMap<u64, RaftNode>,
        announcements: PeerAnnouncements,
    ) -> Self {
        Self { connector, configured: Arc::new(configured), announcements }
    }
}

impl PeerConnector for PeerAddressBook {
    fn channel(&self, _: u64, node: &RaftNode) -> Result<Channel, String> {
        let address: HostPort = node.address.parse().map_err(|error| format!("{error}"))?;
        Ok(self.connector.channel(&address))
    }

    fn candidate_addresses(&self, id: u64, node: &RaftNode) -> Vec<RaftNode> {
        ordered_candidates(node, self.announcements.address_of(&node.name), self.configured.get(&member_number(id)))
    }
}

/// The distinct candidate addresses, most likely first.
fn ordered_candidates(node: &RaftNode, announced: Option<String>, configured: Option<&RaftNode>) -> Vec<RaftNode> {
    let configured_address = configured.map(|configured| configured.address.clone());
    let mut candidates: Vec<RaftNode> = Vec::new();
    for address in announced.into_iter().chain(configured_address).chain([node.address.clone()]) {
        if candidates.iter().all(|candidate| candidate.address != address) {
            candidates.push(RaftNode { name: node.name.clone(), address });
        }
    }
    candidates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_announced_by_peer_is_tried_first() {
        let at = |address: &str| RaftNode { name: "c2".to_owned(), address: address.to_owned() };
        let candidates = |announced: Option<&str>, configured: Option<&str>| {
            let found = ordered_candidates(&at("log:1"), announced.map(str::to_owned), configured.map(at).as_ref());
            found.into_iter().map(|candidate| candidate.address).collect::<Vec<_>>()
        };
        assert_eq!(candidates(Some("said:1"), Some("file:1")), ["said:1", "file:1", "log:1"]);
        assert_eq!(candidates(None, Some("log:1")), ["log:1"]);
        assert_eq!(candidates(Some("file:1"), Some("file:1")), ["file:1", "log:1"]);
        assert_eq!(candidates(None, None), ["log:1"]);
    }
}
