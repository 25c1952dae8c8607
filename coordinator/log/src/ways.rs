//! The addresses at which the other nodes may be, and the channel over which each was last reached.
//!
//! openraft keeps its client for a node as long as it leads, even if the node's address changes. So the
//! channel is looked up for every call, and after a failed call the node's next address is tried. An
//! address does not prove who answers there: the route of each call does ([`crate::peer_guard`]).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tonic::transport::Channel;

use crate::raft::Node;

/// Makes the channel to a peer. The channel must connect only when it is used, and again whenever
/// the connection is lost.
pub trait PeerConnector: Send + Sync + 'static {
    /// The channel to node `id`, or why there is none (an address that is invalid).
    fn channel(&self, id: u64, node: &Node) -> Result<Channel, String>;

    /// The addresses at which the node may be, the likeliest first, and at least one. `node` is
    /// what the log had when the node was first called.
    fn places(&self, _id: u64, node: &Node) -> Vec<Node> {
        vec![node.clone()]
    }
}

impl<F> PeerConnector for F
where
    F: Fn(u64, &Node) -> Result<Channel, String> + Send + Sync + 'static,
{
    fn channel(&self, id: u64, node: &Node) -> Result<Channel, String> {
        self(id, node)
    }
}

/// A cheap handle.
#[derive(Clone)]
pub(crate) struct Ways {
    connector: Arc<dyn PeerConnector>,
    nodes: Arc<Mutex<BTreeMap<u64, Known>>>,
}

/// What is known about one node.
#[derive(Default)]
struct Known {
    /// The address at which it is called: it last answered there, or is tried there now.
    place: Option<Node>,
    channels: Vec<(Node, Channel)>,
}

impl Ways {
    pub(crate) fn new(connector: Arc<dyn PeerConnector>) -> Self {
        Self { connector, nodes: Arc::default() }
    }

    /// The same nodes over connections of their own.
    pub(crate) fn apart(&self) -> Self {
        Self::new(self.connector.clone())
    }

    /// The address for the next call to the node, and the channel.
    pub(crate) fn to(&self, id: u64, node: &Node) -> Result<(Node, Channel), String> {
        let places = self.connector.places(id, node);
        let mut nodes = self.lock();
        let known = nodes.entry(id).or_default();
        // An address that the node no longer has is not dialled again.
        known.channels.retain(|(place, _)| places.contains(place));
        let place = known.place.take().filter(|place| places.contains(place));
        let place = place.or_else(|| places.first().cloned()).unwrap_or_else(|| node.clone());
        known.place = Some(place.clone());
        if let Some((_, channel)) = known.channels.iter().find(|(known, _)| *known == place) {
            return Ok((place, channel.clone()));
        }
        let channel = self.connector.channel(id, &place).inspect_err(|_| known.place = after(&places, &place))?;
        known.channels.push((place.clone(), channel.clone()));
        Ok((place, channel))
    }

    /// The address at which the node is called now, or would be called first.
    pub(crate) fn place(&self, id: u64, node: &Node) -> Node {
        let places = self.connector.places(id, node);
        let nodes = self.lock();
        let known = nodes.get(&id).and_then(|known| known.place.as_ref()).filter(|place| places.contains(place));
        known.or(places.first()).unwrap_or(node).clone()
    }

    /// The node was not reached at this address, so the next call tries another one.
    pub(crate) fn missed(&self, id: u64, node: &Node, place: &Node) {
        let places = self.connector.places(id, node);
        let mut nodes = self.lock();
        let Some(known) = nodes.get_mut(&id) else { return };
        // Another call may have changed the address already.
        if known.place.as_ref() == Some(place) {
            known.place = after(&places, place);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Known>> {
        self.nodes.lock().expect("no code panics while it holds the ways")
    }
}

/// The next address. After the last one, the first.
fn after(places: &[Node], place: &Node) -> Option<Node> {
    let at = places.iter().position(|known| known == place)?;
    places.get((at + 1) % places.len()).cloned()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tonic::transport::Endpoint;

    use super::*;

    fn at(address: &str) -> Node {
        Node { name: "c2".to_owned(), address: address.to_owned() }
    }

    /// A node that has moved, whose first address is invalid.
    struct Moved;

    impl PeerConnector for Moved {
        fn channel(&self, _: u64, node: &Node) -> Result<Channel, String> {
            let address = node.address.strip_prefix("wrong").map_or(Ok(&*node.address), |_| Err("no address"))?;
            Ok(Endpoint::from_shared(format!("http://{address}")).map_err(|error| error.to_string())?.connect_lazy())
        }

        fn places(&self, _: u64, node: &Node) -> Vec<Node> {
            vec![at("wrong"), at("new:1"), node.clone()]
        }
    }

    #[tokio::test]
    async fn ways_apart_share_no_connection() {
        let made = Arc::new(AtomicUsize::new(0));
        let count = made.clone();
        let ways = Ways::new(Arc::new(move |_: u64, node: &Node| {
            count.fetch_add(1, Ordering::Relaxed);
            Moved.channel(2, node)
        }));
        for ways in [&ways, &ways, &ways.apart()] {
            assert!(ways.to(2, &at("c2:1")).is_ok());
        }
        assert_eq!(made.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn a_node_is_called_where_it_answered_and_else_looked_for_in_turn() {
        let (ways, old) = (Ways::new(Arc::new(Moved)), at("old:1"));
        let place = || ways.to(2, &old).map(|(place, _)| place.address);
        assert_eq!(place(), Err("no address".to_owned()));
        assert_eq!([place(), place()], [Ok("new:1".to_owned()), Ok("new:1".to_owned())]);
        ways.missed(2, &old, &at("new:1"));
        ways.missed(2, &old, &at("new:1"));
        assert_eq!(place(), Ok("old:1".to_owned()), "two calls that failed together count once");
        ways.missed(2, &old, &old);
        assert!(place().is_err(), "and round again");
    }
}
