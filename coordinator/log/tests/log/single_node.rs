//! Starts a cluster of one node, which has no peers to connect to.

use baton_log::{RaftApplication, RaftLog, RaftLogError, RaftNode, RaftOptions, StorageOptions};
use tonic::transport::Channel;

pub fn no_peers(_: u64, node: &RaftNode) -> Result<Channel, String> {
    Err(format!("{node} is not there"))
}

pub async fn open_alone<A: RaftApplication>(
    storage: StorageOptions,
    application: A,
) -> Result<RaftLog<A>, RaftLogError> {
    RaftLog::open(RaftOptions::new(1, "c1"), storage, application, no_peers).await
}

/// Makes the node the only member of a new cluster, and waits until it leads.
pub async fn initialize_alone<A: RaftApplication>(log: &RaftLog<A>) {
    let members = [(1, RaftNode { name: "c1".to_owned(), address: "nowhere:1".to_owned() })];
    log.initialize(members.into()).await.expect("a new cluster");
    log.leadership().wait_for(|l| l.ready).await.expect("the node becomes leader");
}
