//! Confirms or cancels an automatic failover before its first step.

use baton_decision::failover::recheck;
use baton_engine::{command::LogCommand, state::RunPhase};
use baton_model::ids::RunId;
use baton_platform::supervisor::spawn_child;

use super::{GroupObserver, POLL_INTERVAL};
use crate::peers::reachability::ReachabilitySnapshot;

impl GroupObserver {
    /// Checks again that the failure which triggered an automatic failover run still exists. The run is already in the
    /// Raft log, but may not act until this check confirms the failure.
    pub fn recheck(&self, run: &RunId) {
        if !self.rechecking.lock().insert(run.clone()) {
            return;
        }
        let (observer, run) = (self.clone(), run.clone());
        spawn_child(async move {
            observer.confirm_or_cancel(&run).await;
            observer.rechecking.lock().remove(&run);
        });
    }

    async fn confirm_or_cancel(&self, run: &RunId) {
        let Some(group) = self.log().with(|replica| replica.state.groups.get(&run.group).cloned()) else { return };
        let detect = |survey: &ReachabilitySnapshot| recheck(&self.snapshot(&run.group, survey)?);
        let has_majority = |survey: &ReachabilitySnapshot| survey.connected_hosts.len() > survey.coordinators / 2;
        let is_conclusive = |survey: &ReachabilitySnapshot| has_majority(survey) && detect(survey).is_some();
        let survey = match group.definition.replication.as_ref().and_then(|rule| rule.unreachable_after) {
            Some(_) => self.reachability.poll_until(POLL_INTERVAL.to_std(), is_conclusive).await,
            None => self.reachability.quick_snapshot().await,
        };

        let Some((cause, checking, revision)) = self.log().with(|replica| {
            let open = replica.state.runs.get(run)?;
            Some((open.cause.clone(), open.phase == RunPhase::Checking, replica.state.groups.get(&run.group)?.revision))
        }) else {
            return;
        };
        // Do not decide until a majority of the coordinators has responded. A missing response does not mean that the
        // primary is healthy. If the group changed during the poll, the dispatcher requests another recheck.
        if !checking || revision != group.revision || !has_majority(&survey) {
            return;
        }

        let command = match detect(&survey) {
            Some(evidence) => LogCommand::ConfirmCause { run: run.clone(), evidence },
            None => {
                let reason = format!("the failure condition no longer holds: {}", cause.unwrap_or_default());
                LogCommand::CallOffRun { run: run.clone(), why: reason }
            }
        };
        if let Err(error) = self.proposer.propose_own("", command).await {
            tracing::debug!(%run, %error, "failed to record the result of the failure recheck; will retry");
        }
    }
}
