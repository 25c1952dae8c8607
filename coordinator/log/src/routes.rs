//! Tracks the candidate addresses of each peer, and the gRPC channel over which the peer was last reached.
//!
//! A leader's openraft instance keeps the same client for a peer, even if the peer's address changes. This module
//! therefore looks up the channel for every call, and tries the next address after a failed call. A different node may
//! answer at an address, so each call names its intended receiver in a routing header (see [`crate::peer_guard`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::transport::Channel;

use crate::raft::RaftNode;

/// Creates channels to peers. A channel must connect lazily, and reconnect whenever the connection is lost.
pub trait PeerConnector: Send + Sync + 'static {
    /// Creates a gRPC channel to node `id`. Fails if the address is invalid.
    fn channel(&self, id: u64, node: &RaftNode) -> Result<Channel, String>;

    /// Returns the addresses at which the peer may be reachable, most likely first. The list is never empty. `node` is
    /// the peer's entry in the Raft membership as of the first call to that peer.
    fn candidate_addresses(&self, _id: u64, node: &RaftNode) -> Vec<RaftNode> {
        vec![node.clone()]
    }
}

impl<F> PeerConnector for F
where
    F: Fn(u64, &RaftNode) -> Result<Channel, String> + Send + Sync + 'static,
{
    fn channel(&self, id: u64, node: &RaftNode) -> Result<Channel, String> {
        self(id, node)
    }
}

/// Selects the address and channel for each peer. Clones share state.
#[derive(Clone)]
pub(crate) struct PeerAddressSelector {
    connector: Arc<dyn PeerConnector>,
    nodes: Arc<Mutex<BTreeMap<u64, PeerAddressState>>>,
}

/// The current address and cached channels of one peer.
#[derive(Default)]
struct PeerAddressState {
    /// The address in use: the last one that responded, or the one being tried.
    current: Option<RaftNode>,
    channels: Vec<(RaftNode, Channel)>,
}

impl PeerAddressSelector {
    pub(crate) fn new(connector: Arc<dyn PeerConnector>) -> Self {
        Self { connector, nodes: Arc::default() }
    }

    /// Returns a copy that reaches the same peers over separate connections.
    pub(crate) fn with_separate_connections(&self) -> Self {
        Self::new(self.connector.clone())
    }

    /// Returns the address and gRPC channel to use for the next call to node `id`.
    pub(crate) fn channel_to(&self, id: u64, node: &RaftNode) -> Result<(RaftNode, Channel), String> {
        let candidates = self.connector.candidate_addresses(id, node);
        let mut nodes = self.nodes.lock();
        let known = nodes.entry(id).or_default();
        // Drop the cached channels to addresses that the peer no longer has.
        known.channels.retain(|(target, _)| candidates.contains(target));
        let target = known.current.take().filter(|target| candidates.contains(target));
        let target = target.or_else(|| candidates.first().cloned()).unwrap_or_else(|| node.clone());
        known.current = Some(target.clone());
        if let Some((_, channel)) = known.channels.iter().find(|(known, _)| *known == target) {
            return Ok((target, channel.clone()));
        }
        let channel = self
            .connector
            .channel(id, &target)
            .inspect_err(|_| known.current = next_candidate(&candidates, &target))?;
        known.channels.push((target.clone(), channel.clone()));
        Ok((target, channel))
    }

    /// Returns the address currently used for node `id`, or its first candidate address if none is in use.
    pub(crate) fn current_address(&self, id: u64, node: &RaftNode) -> RaftNode {
        let candidates = self.connector.candidate_addresses(id, node);
        let nodes = self.nodes.lock();
        let known =
            nodes.get(&id).and_then(|known| known.current.as_ref()).filter(|target| candidates.contains(target));
        known.or(candidates.first()).unwrap_or(node).clone()
    }

    /// Records that node `id` was not reached at `target`, so that the next call tries another address.
    pub(crate) fn record_failure(&self, id: u64, node: &RaftNode, target: &RaftNode) {
        let candidates = self.connector.candidate_addresses(id, node);
        let mut nodes = self.nodes.lock();
        let Some(known) = nodes.get_mut(&id) else { return };
        // Switch to the next address only if a concurrent call has not already done so.
        if known.current.as_ref() == Some(target) {
            known.current = next_candidate(&candidates, target);
        }
    }
}

/// The next candidate address, wrapping around.
fn next_candidate(candidates: &[RaftNode], target: &RaftNode) -> Option<RaftNode> {
    let at = candidates.iter().position(|known| known == target)?;
    candidates.get((at + 1) % candidates.len()).cloned()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tonic::transport::Endpoint;

    use super::*;

    fn at(address: &str) -> RaftNode {
        RaftNode { name: "c2".to_owned(), address: address.to_owned() }
    }

    /// A test connector that offers three addresses for a peer: an invalid one, a new one and the original one.
    struct FakeMultiAddressConnector;

    impl PeerConnector for FakeMultiAddressConnector {
        fn channel(&self, _: u64, node: &RaftNode) -> Result<Channel, String> {
            let address = node.address.strip_prefix("wrong").map_or(Ok(&*node.address), |_| Err("no address"))?;
            Ok(Endpoint::from_shared(format!("http://{address}")).map_err(|error| error.to_string())?.connect_lazy())
        }

        fn candidate_addresses(&self, _: u64, node: &RaftNode) -> Vec<RaftNode> {
            vec![at("wrong"), at("new:1"), node.clone()]
        }
    }

    #[tokio::test]
    async fn copied_peer_address_selector_opens_separate_connections() {
        let created = Arc::new(AtomicUsize::new(0));
        let count = created.clone();
        let routes = PeerAddressSelector::new(Arc::new(move |_: u64, node: &RaftNode| {
            count.fetch_add(1, Ordering::Relaxed);
            FakeMultiAddressConnector.channel(2, node)
        }));
        for routes in [&routes, &routes, &routes.with_separate_connections()] {
            assert!(routes.channel_to(2, &at("c2:1")).is_ok());
        }
        assert_eq!(created.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn peer_address_rotates_only_after_failed_call() {
        let (routes, old) = (PeerAddressSelector::new(Arc::new(FakeMultiAddressConnector)), at("old:1"));
        let target = || routes.channel_to(2, &old).map(|(target, _)| target.address);
        assert_eq!(target(), Err("no address".to_owned()));
        assert_eq!([target(), target()], [Ok("new:1".to_owned()), Ok("new:1".to_owned())]);
        routes.record_failure(2, &old, &at("new:1"));
        routes.record_failure(2, &old, &at("new:1"));
        assert_eq!(target(), Ok("old:1".to_owned()), "two calls that failed together count once");
        routes.record_failure(2, &old, &old);
        assert!(target().is_err(), "the rotation wraps around");
    }
}
