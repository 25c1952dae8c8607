//! Submits the dispatcher's own Raft proposals outside the dispatch loop. Each proposal is about a task or a fence
//! request. Once it is committed or has failed, the dispatcher looks at that task or request again.

use std::{sync::Arc, time::Duration};

use baton_engine::command::LogCommand;
use baton_model::ids::{RunId, TaskId};
use tokio::sync::{Semaphore, mpsc};

use crate::proposer::{ProposalError, RaftProposer};

/// Retry delay after a rejected proposal.
const PROPOSAL_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Signals that a proposal was committed or has failed, so its task or fence can be reconsidered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CompletedDispatcherProposal {
    Task(TaskId),
    Gate(RunId),
    /// A proposal to record that a host has acknowledged a fence request. Holds the id of that request.
    Fence(u64),
}

/// The tasks and fences that a proposal covers, and the channel that receives its completion.
pub(super) type ProposalCompletionNotifier =
    (Vec<CompletedDispatcherProposal>, mpsc::UnboundedSender<CompletedDispatcherProposal>);

/// Waits for a free slot in the limit on concurrent proposals, proposes the command, and reports its completion.
pub(super) async fn propose(
    proposer: RaftProposer,
    permits: Arc<Semaphore>,
    command: LogCommand,
    follow_up: Option<ProposalCompletionNotifier>,
) {
    let Ok(permit) = permits.acquire().await else { return };
    let proposed = proposer.propose_own("", command.clone()).await;
    drop(permit);
    let failed = proposed.is_err();
    match proposed {
        Ok(_) => {}
        Err(ProposalError::Log(error)) => tracing::debug!(%error, ?command, "failed to propose the command"),
        Err(error) => tracing::warn!(%error, ?command, "the proposed command was rejected"),
    }
    if let Some((completions, done_tx)) = follow_up {
        // A leader that has lost quorum without noticing rejects proposals immediately. Without this delay the
        // dispatcher would retry in a busy loop.
        if failed {
            tokio::time::sleep(PROPOSAL_RETRY_DELAY).await;
        }
        for completion in completions {
            let _ = done_tx.send(completion);
        }
    }
}

#[cfg(test)]
mod tests {
    use baton_log::{RaftLog, RaftNode, RaftOptions, StorageOptions};
    use tokio::time::Instant;

    use super::*;
    use crate::state::replica::StateReplica;

    /// Regression test from a simulation: a leader without quorum used to spin in a busy loop.
    #[tokio::test]
    async fn rejected_proposal_is_retried_only_after_delay() {
        let directory = tempfile::tempdir().expect("a directory");
        let unreachable_peer = |_: u64, node: &RaftNode| Err(format!("{node} is not there"));
        let storage = StorageOptions::file(directory.path().join("log.redb"));
        // The log is never initialized, so there is no leader.
        let log = RaftLog::open(RaftOptions::new(1, "c1"), storage, StateReplica::default(), unreachable_peer)
            .await
            .expect("the Raft log opens");
        let proposer = RaftProposer::standalone(log, "c1");
        let task: TaskId =
            serde_json::from_value(serde_json::json!({ "run": "g-1", "step": "1", "host": "h", "attempt": 1 }))
                .expect("a task");
        let (sender, mut done_tx) = mpsc::unbounded_channel();
        let command = LogCommand::ExpireTask { task: task.clone() };
        let started = Instant::now();
        let completion = CompletedDispatcherProposal::Task(task);
        propose(proposer, Arc::new(Semaphore::new(1)), command, Some((vec![completion.clone()], sender))).await;
        assert_eq!(done_tx.recv().await, Some(completion));
        assert!(started.elapsed() >= PROPOSAL_RETRY_DELAY, "the proposal would be retried immediately");
    }
}
