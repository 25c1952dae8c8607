//! Keeps this coordinator's Raft connections to the other voters open, and records which of them fail.
//!
//! Raft itself connects a follower to its peers only for an election. If a peer had begun to refuse new connections by
//! then, the follower could not become the leader.

use std::{sync::Arc, time::Duration};

use baton_log::RaftLog;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::state::replica::StateReplica;

/// Short, because an outdated failure keeps the leader from handing over to this coordinator.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// Clones share state.
#[derive(Debug, Clone, Default)]
pub struct RaftConnectionMonitor(Arc<Mutex<Vec<String>>>);

impl RaftConnectionMonitor {
    /// The names of the voters that did not respond to the last ping.
    pub fn unreachable_voters(&self) -> Vec<String> {
        self.0.lock().clone()
    }

    pub async fn run(self, log: RaftLog<StateReplica>, stop: CancellationToken) {
        let pinging = async {
            loop {
                tokio::time::sleep(PING_INTERVAL).await;
                let unreachable = log.find_unreachable_voters().await;
                *self.0.lock() = unreachable;
            }
        };
        stop.run_until_cancelled(pinging).await;
    }
}
