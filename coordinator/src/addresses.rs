//! The addresses of the other coordinators: first the one that each has last announced, then that
//! in this coordinator's file, then that in the log.
//!
//! A coordinator's address can change. So it proves nothing about who answers there: Raft checks
//! the node id with every call, and all others check the certificate.

use std::{collections::BTreeMap, sync::Arc};

use baton_log::{Node, PeerConnector, node_id::member_number};
use baton_platform::{address::Address, tls::Connector};
use tonic::transport::Channel;

use crate::greetings::Greetings;

/// The addresses for Raft's calls. A cheap handle.
#[derive(Clone)]
pub struct Addresses {
    connector: Connector,
    file: Arc<BTreeMap<u64, Node>>,
    greetings: Greetings,
}

impl Addresses {
    /// `file`: the members as this coordinator's configuration has them.
    pub fn new(connector: Connector, file: BTreeMap<u64, Node>, greetings: Greetings) -> Self {
        Self { connector, file: Arc::new(file), greetings }
    }
}

impl PeerConnector for Addresses {
    fn channel(&self, _: u64, node: &Node) -> Result<Channel, String> {
        let address: Address = node.address.parse().map_err(|error| format!("{error}"))?;
        Ok(self.connector.channel(&address))
    }

    fn places(&self, id: u64, node: &Node) -> Vec<Node> {
        in_turn(node, self.greetings.address_of(&node.name), self.file.get(&member_number(id)))
    }
}

/// Each address once, the likeliest first.
fn in_turn(node: &Node, said: Option<String>, file: Option<&Node>) -> Vec<Node> {
    let filed = file.map(|file| file.address.clone());
    let mut places: Vec<Node> = Vec::new();
    for address in said.into_iter().chain(filed).chain([node.address.clone()]) {
        if places.iter().all(|place| place.address != address) {
            places.push(Node { name: node.name.clone(), address });
        }
    }
    places
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_coordinator_says_of_itself_comes_before_the_file_and_the_file_before_the_log() {
        let at = |address: &str| Node { name: "c2".to_owned(), address: address.to_owned() };
        let places = |said: Option<&str>, file: Option<&str>| {
            let found = in_turn(&at("log:1"), said.map(str::to_owned), file.map(at).as_ref());
            found.into_iter().map(|place| place.address).collect::<Vec<_>>()
        };
        assert_eq!(places(Some("said:1"), Some("file:1")), ["said:1", "file:1", "log:1"]);
        assert_eq!(places(None, Some("log:1")), ["log:1"]);
        assert_eq!(places(Some("file:1"), Some("file:1")), ["file:1", "log:1"]);
        assert_eq!(places(None, None), ["log:1"]);
    }
}
