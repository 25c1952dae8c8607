//! The Windows Server Failover Cluster (WSFC): members, votes, and quorum as each node sees it.
//!
//! A node can be up and voting while its SQL Server instance is down.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WsfcCluster {
    pub name: String,
    pub members: Vec<WsfcMember>,
    /// Whether the cluster was started with the `/forcequorum` option.
    pub forced: bool,
    /// Injected fault: no node has quorum, regardless of the votes.
    pub lost: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WsfcMember {
    pub name: String,
    /// A witness has a vote but hosts no instance.
    pub witness: bool,
    pub up: bool,
    pub votes: u8,
}

impl WsfcCluster {
    pub fn of_nodes<'a>(name: &str, nodes: impl Iterator<Item = &'a str>) -> WsfcCluster {
        let mut members: Vec<WsfcMember> =
            nodes.map(|name| WsfcMember { name: name.to_owned(), witness: false, up: true, votes: 1 }).collect();
        if members.len().is_multiple_of(2) {
            members.push(WsfcMember { name: "File Share Witness".into(), witness: true, up: true, votes: 1 });
        }
        WsfcCluster { name: name.to_owned(), members, forced: false, lost: false }
    }

    /// Whether `node` has quorum, given that it can reach the nodes for which `reaches` returns true.
    pub fn has_quorum(&self, node: &str, reaches: impl Fn(&str) -> bool) -> bool {
        if self.lost || !self.members.iter().any(|member| member.name == node && member.up) {
            return false;
        }
        if self.forced {
            return true;
        }
        let total: u32 = self.members.iter().map(|member| u32::from(member.votes)).sum();
        let reachable_votes: u32 = self
            .members
            .iter()
            .filter(|member| member.up && (member.name == node || member.witness || reaches(&member.name)))
            .map(|member| u32::from(member.votes))
            .sum();
        reachable_votes * 2 > total
    }
}
