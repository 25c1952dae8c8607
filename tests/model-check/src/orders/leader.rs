//! Models a coordinator that is the leader or believes it is, and the messages it sends.
//!
//! Baton's real code (`baton_engine::due`) computes which tasks are ready to send, and each host's fencing tokens. Only
//! `leader/dispatcher.rs` is modelled. What a coordinator sends depends on three things: its applied state, the hosts
//! that have acknowledged its term in the current session, and the tasks already sent in that session. A deposed leader
//! keeps its last state and continues to send.

use std::collections::BTreeMap;

use baton_engine::due::{self, PendingTaskOrder};
use baton_model::ids::TaskId;

use super::{
    message::{CoordinatorMessage, LeaderIdentity, ModelNetworkMessage},
    record::DispatchModelCommittedState,
};
use crate::procedure::{NOW, group_name, host_name};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct DispatchModelLeader {
    pub id: LeaderIdentity,
    /// The interned id of the committed state that this leader has applied.
    pub view: u32,
    pub connections: [DispatchModelHostConnection; 2],
}

/// A modelled leader's view of its connection to one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct DispatchModelHostConnection {
    /// The session number. The leader sends it in the announcement that opens the session.
    pub request: u8,
    pub acknowledged: bool,
    /// The interned id of the set of tasks sent to the host in this session.
    pub sent_orders: u32,
}

/// The tasks sent to a host, each with the index of the Raft log entry that allowed it to start.
pub type SentTaskOrders = BTreeMap<TaskId, u64>;

/// Builds the leader announcement for a new session with a host.
pub fn announcement(
    leader_id: LeaderIdentity,
    record: &DispatchModelCommittedState,
    host: usize,
    request: u8,
) -> ModelNetworkMessage {
    let host = host_name(host);
    let run = record.state.open_run(&group_name());
    let mark = run.and_then(|run| Some((run.id.clone(), due::fence_on_host(run, &host)?)));
    let floors = vec![(group_name(), record.state.run_number_floor(&group_name()))];
    ModelNetworkMessage::ToAgent {
        leader: leader_id,
        host,
        body: CoordinatorMessage::AnnounceLeader { request, marks: mark.into_iter().collect(), floors },
    }
}

/// Returns the tasks and fencing requests to send to a host that has acknowledged the leader's term.
///
/// Some tasks may be sent only after the Raft log records their dispatch. Setting `unrecorded` disables that safeguard.
pub fn orders(
    leader_id: LeaderIdentity,
    record: &DispatchModelCommittedState,
    host: usize,
    sent: &SentTaskOrders,
    unrecorded: bool,
) -> (Vec<ModelNetworkMessage>, SentTaskOrders) {
    let host = host_name(host);
    let duties = due::pending_work_except(&record.state, NOW, |task| sent.get(task).copied());
    let mut sent = sent.clone();
    let mut messages = Vec::new();
    let mut send =
        |message| messages.push(ModelNetworkMessage::ToAgent { leader: leader_id, host: host.clone(), body: message });
    let may_be_given = |order: &PendingTaskOrder| order.task.host == host && (unrecorded || !order.awaits_record());
    for order in duties.orders.into_iter().filter(may_be_given) {
        sent.insert(order.task.clone(), order.index);
        send(CoordinatorMessage::Execute(order.task, order.index));
    }
    for raise in duties.fences.into_iter().chain(duties.cancellations).filter(|raise| raise.host == host) {
        send(CoordinatorMessage::Raise(raise.run, raise.index));
    }
    (messages, sent)
}
