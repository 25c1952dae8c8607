//! Queries the other coordinators before certain Raft proposals: what time their clocks show, and which endpoints they
//! can connect to.
//!
//! The dispatch loop must not wait for responses, so each check runs in its own task. The same check never runs twice
//! concurrently. The responses become part of the log entry, and the decision is made when the entry is applied.

use std::{collections::BTreeSet, sync::Arc};

use baton_engine::{
    command::LogCommand,
    due::{PendingConnectionCheck, StageAwaitingMaintenanceWindow},
};
use baton_log::RaftLog;
use baton_model::ids::{RunId, StepId};
use baton_platform::supervisor::spawn_child;
use parking_lot::Mutex;

use crate::{
    peers::reachability::ReachabilityPoller,
    proposer::{ProposalError, RaftProposer},
    state::replica::StateReplica,
};

/// Runs clock and connection checks on all coordinators. Clones share state.
#[derive(Clone)]
pub struct PeerCoordinatorChecks {
    log: RaftLog<StateReplica>,
    proposer: RaftProposer,
    reachability: ReachabilityPoller,
    in_flight: Arc<Mutex<BTreeSet<PeerCoordinatorCheckId>>>,
    /// Maintenance windows for which a warning was already logged. The warning says that the coordinators' clocks
    /// disagree on whether the window is open.
    logged_disagreements: Arc<Mutex<BTreeSet<StageAwaitingMaintenanceWindow>>>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum PeerCoordinatorCheckId {
    Clocks(RunId),
    Connections(RunId, StepId, u64),
}

/// Removes a check from the set of running checks when dropped.
struct InFlightCheckGuard {
    list: Arc<Mutex<BTreeSet<PeerCoordinatorCheckId>>>,
    key: PeerCoordinatorCheckId,
}

impl Drop for InFlightCheckGuard {
    fn drop(&mut self) {
        self.list.lock().remove(&self.key);
    }
}

impl PeerCoordinatorChecks {
    pub fn new(log: RaftLog<StateReplica>, proposer: RaftProposer, reachability: ReachabilityPoller) -> Self {
        Self { log, proposer, reachability, in_flight: Arc::default(), logged_disagreements: Arc::default() }
    }

    /// Checks whether the maintenance windows that a run is waiting for are open. A majority of the coordinators'
    /// clocks must agree. If they do, proposes a Raft entry that records the windows as open.
    pub fn open_window(&self, due: StageAwaitingMaintenanceWindow) {
        let Some(guard) = self.try_start(PeerCoordinatorCheckId::Clocks(due.run.clone())) else { return };
        let checks = self.clone();
        spawn_child(async move {
            let _guard = guard;
            let survey = checks.reachability.snapshot().await;
            let coordinators = u32::try_from(survey.coordinators).unwrap_or(u32::MAX);
            let agreed = checks.log.with(|replica| {
                let run = replica.state.runs.get(&due.run).filter(|run| run.stage == due.stage);
                run.is_some_and(|run| {
                    let windows = run.awaited_windows(&run.plan);
                    windows.iter().all(|(_, window)| window.is_open_for_majority(survey.clocks.values(), coordinators))
                })
            });
            if !agreed {
                if !checks.logged_disagreements.lock().insert(due.clone()) {
                    return;
                }
                tracing::warn!(run = %due.run, clocks = ?survey.clocks, "maintenance window is open by the local clock, but a majority of coordinators has not \
                 confirmed that");
                return;
            }
            let StageAwaitingMaintenanceWindow { run, stage } = due;
            checks.propose(LogCommand::OpenWindow { run, stage, clocks: survey.clocks, coordinators }).await;
        });
    }

    /// Makes the coordinators try to connect to the endpoints, and proposes their results.
    pub fn probe(&self, due: PendingConnectionCheck) {
        let key = PeerCoordinatorCheckId::Connections(due.run.clone(), due.step.clone(), due.index);
        let Some(guard) = self.try_start(key) else { return };
        let checks = self.clone();
        spawn_child(async move {
            let _guard = guard;
            let (sightings, coordinators) = checks.reachability.check_connections(&due.endpoints, due.timeout).await;
            let PendingConnectionCheck { run, step, index, .. } = due;
            let coordinators = u32::try_from(coordinators).unwrap_or(u32::MAX);
            checks.propose(LogCommand::ReportSightings { run, step, index, sightings, coordinators }).await;
        });
    }

    /// Marks a check as in flight until the guard is dropped. Returns `None` if the same check is already in flight.
    fn try_start(&self, key: PeerCoordinatorCheckId) -> Option<InFlightCheckGuard> {
        let mut list = self.in_flight.lock();
        list.insert(key.clone()).then(|| InFlightCheckGuard { list: self.in_flight.clone(), key })
    }

    /// Proposes a command to the Raft log. A failure is harmless, because the next dispatch pass retries the work.
    async fn propose(&self, command: LogCommand) {
        match self.proposer.propose_own("", command.clone()).await {
            Ok(_) => {}
            Err(ProposalError::Log(error)) => tracing::debug!(%error, ?command, "failed to propose the command"),
            Err(error) => tracing::warn!(%error, ?command, "the proposed command was rejected"),
        }
    }
}
