//! Requests to the executor, and the handle that sends them.

use baton_model::{
    action::Action,
    assignment::RoleAssignmentList,
    ids::{ComponentName, GroupName, TaskId},
    order::TaskOrder,
    outcome::Fault,
    time::TimeSpan,
};
use baton_platform::address::HostPort;
use baton_proto::v1 as pb;
use baton_wire::agent as wire;
use tokio::sync::{mpsc, oneshot};

use super::{ReadOnlyQueryKind, directories::RunDirectories};
use crate::{interventions::NewComponentStopRecord, ledger::PendingComponentStop};

/// Capacity of the outgoing queue for one coordinator. The session is closed if the queue fills up.
pub const OUTBOUND_CAPACITY: usize = 256;

/// A request from a coordinator session or the fencing supervisor. `from` is the coordinator name in the peer's
/// certificate.
pub enum ExecutorRequest {
    /// A coordinator session has opened. Responses are sent through `up`.
    Attach {
        coordinator: String,
        up: mpsc::Sender<pb::FromAgent>,
    },
    /// A coordinator session has closed.
    Detach {
        coordinator: String,
        up: mpsc::Sender<pb::FromAgent>,
    },
    AcceptLeader {
        from: String,
        announcement: wire::LeaderAnnouncement,
    },
    AdvanceFence {
        from: String,
        raised: wire::AdvanceFencingTokenRequest,
    },
    Execute {
        from: String,
        order: TaskOrder,
        is_repair: bool,
        /// Arrival time of the message, on the clock that includes system suspend.
        received_ms: u64,
    },
    Assign {
        from: String,
        assigning: RoleAssignmentList,
        received_ms: u64,
    },
    /// Confirms that the coordinators have recorded this agent's interventions, up to the given sequence number. An
    /// intervention is a component stop that the agent initiated itself.
    InterventionsRecorded {
        from: String,
        number: u64,
    },
    /// The fencing supervisor is about to stop a component. The executor writes this intent to its journal, then
    /// replies on `done`.
    PendingIntervention {
        group: GroupName,
        component: ComponentName,
        pending_intervention: PendingComponentStop,
        done: oneshot::Sender<()>,
    },
    /// The fencing supervisor reports the result of stopping a component.
    InterventionResult(NewComponentStopRecord),
    Forget {
        from: String,
        task: TaskId,
    },
    /// A read-only query that belongs to no run. It asks either for a dry run of an action, or for the result of a
    /// read-only action.
    Query {
        from: String,
        kind: ReadOnlyQueryKind,
        request: u64,
        action: Box<Result<Action, Fault>>,
        timeout: TimeSpan,
    },
    /// A request to run a probe once, for `baton apply`.
    TryProbe {
        from: String,
        message: pb::Sample,
    },
    /// A request to inspect this host for `baton init`. `address` is the address of the coordinator that sent it.
    Discover {
        from: String,
        address: HostPort,
        request: u64,
        timeout: TimeSpan,
    },
}

/// Sends requests to the executor. Clones share one queue.
#[derive(Clone)]
pub struct ExecutorHandle {
    requests: mpsc::Sender<ExecutorRequest>,
    directories: RunDirectories,
}

impl ExecutorHandle {
    pub(super) fn new(requests: mpsc::Sender<ExecutorRequest>, directories: RunDirectories) -> Self {
        Self { requests, directories }
    }
    pub fn directories(&self) -> &RunDirectories {
        &self.directories
    }
    /// Waits while the executor's queue is full. Returns false if the executor has exited.
    pub async fn send(&self, request: ExecutorRequest) -> bool {
        self.requests.send(request).await.is_ok()
    }
}
