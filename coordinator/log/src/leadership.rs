//! Tracks the current leader, and whether this node may act as leader.
//!
//! All leader-only tasks (dispatching, clocks, health) start and stop based on this. A leader is `ready` once the first
//! entry of its own term is applied. Before that, its state may lack entries committed by earlier leaders.

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{AsyncRuntime, Raft, ServerState};
use tokio::sync::watch;

use crate::application::RaftApplication;
use crate::machine::StateMachine;
use crate::raft::{RaftNode, RaftTypes};

/// This node's view of the current leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeadershipState {
    /// The current term. A node never leads twice in the same term, even across a restart.
    pub term: u64,
    /// The leader's id; `None` during an election, and when this node has stopped.
    pub leader_id: Option<u64>,
    /// The leader's name and address, if known.
    pub leader: Option<RaftNode>,
    /// Whether this node is the leader.
    pub is_self: bool,
    /// Whether this node is the leader and has applied all entries from earlier terms.
    pub ready: bool,
}

/// Publishes leadership changes to `sender` until the node stops.
pub(crate) async fn watch<A: RaftApplication, R: AsyncRuntime>(
    raft: Raft<RaftTypes<R>, StateMachine<A>>,
    mut applied_term: watch::Receiver<u64>,
    sender: watch::Sender<LeadershipState>,
) {
    let mut metrics = raft.server_metrics();
    drop(raft);
    loop {
        let leadership = {
            // Clone the metrics and release the borrow at once, because holding it blocks openraft's core task.
            let current_metrics = metrics.borrow_and_update().clone();
            if current_metrics.state == ServerState::Shutdown {
                break;
            }
            let term = current_metrics.vote.leader_id.term;
            let is_self = current_metrics.state == ServerState::Leader;
            let leader =
                current_metrics.current_leader.and_then(|id| current_metrics.membership_config.get_node(&id).cloned());
            let ready = is_self && *applied_term.borrow_and_update() == term;
            LeadershipState { term, leader_id: current_metrics.current_leader, leader, is_self, ready }
        };
        sender.send_if_modified(|current| {
            let modified = *current != leadership;
            if modified {
                tracing::info!(
                    term = leadership.term,
                    leader = leadership.leader.as_ref().map(|n| n.name.as_str()),
                    ready = leadership.ready,
                    "leadership changed"
                );
                *current = leadership;
            }
            modified
        });
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { break },
            changed = applied_term.changed() => if changed.is_err() { break },
        }
    }
    // openraft has stopped, on request or because its storage failed, so this node must no longer
    // act as leader.
    sender.send_modify(|current| *current = LeadershipState { term: current.term, ..LeadershipState::default() });
}
