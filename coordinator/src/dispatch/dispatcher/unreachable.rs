//! Skips tasks on hosts that a majority of coordinators cannot reach.
//!
//! Nothing is sent to agents here. The leader decides whether an unreachable host can be skipped, and records the
//! result in the Raft log.

use std::time::Duration;

use baton_engine::{command::LogCommand, due::PendingTaskOrder};
use baton_log::RaftLog;
use baton_model::{ids::TaskId, plan::UnreachableHostPolicy, time::TimeSpan};
use tokio::time::Instant;

use super::{AgentTaskDispatcher, CompletedDispatcherProposal};
use crate::{
    agents::silence, leases::fencing::FencingContext, peers::reachability::ReachabilitySnapshot,
    state::replica::StateReplica,
};

/// Interval between checks while a task waits for a silent standby, and the time allowed for a majority to agree.
const SILENT_STANDBY_INTERVAL: Duration = Duration::from_millis(50);

impl AgentTaskDispatcher {
    /// Skips the tasks on unreachable hosts, if the runbook step allows that. A host counts as unreachable once a
    /// majority of coordinators has failed to reach it for long enough.
    ///
    /// Returns the delay until the next check, or `None` if waiting alone would make no task skippable.
    pub(super) async fn skip_unreachable(&mut self, absent: Vec<PendingTaskOrder>) -> Option<Duration> {
        let state = self.term_state.as_ref()?;
        let context = FencingContext {
            log: &self.log,
            sessions: &self.sessions,
            lease_renewal: &self.lease_renewal,
            term: state.term.term,
        };
        let (mut skippable, mut next): (Vec<PendingTaskOrder>, Option<Duration>) = (Vec::new(), None);
        for order in absent.into_iter().filter(|order| !state.proposed.contains(&order.task)) {
            let host = &order.task.host;
            // Measure how long the host has been disconnected, not how long this step has waited. A host that has
            // already been unreachable for long enough is skipped at once.
            let disconnected_for =
                disconnected_duration(self.sessions.disconnected_for(host), state.disconnected_since.get(host));
            let remaining = match standby_timeout(&self.log, &order) {
                Some(timeout) => {
                    // No event signals that heartbeats have resumed, or that another coordinator has missed them.
                    next = Some(next.map_or(SILENT_STANDBY_INTERVAL, |next| next.min(SILENT_STANDBY_INTERVAL)));
                    timeout.saturating_sub(self.sessions.silent_for(host))
                }
                None => self.unreachable_after.to_std().saturating_sub(disconnected_for),
            };
            match state.fencing.skip_delay(&context, &order, remaining) {
                Some(delay) if delay.is_zero() => skippable.push(order),
                Some(delay) => next = Some(next.map_or(delay, |next| next.min(delay))),
                None => {}
            }
        }
        if skippable.is_empty() {
            return next;
        }
        let survey = if skippable.iter().all(|order| standby_timeout(&self.log, order).is_some()) {
            let is_conclusive = |survey: &ReachabilitySnapshot| {
                skippable.iter().all(|order| survey.unreachable(&order.task.host).is_some())
            };
            self.reachability.poll_until(SILENT_STANDBY_INTERVAL, is_conclusive).await
        } else {
            self.reachability.quick_snapshot().await
        };
        for order in skippable {
            let Some(disconnected_coordinators) = survey.unreachable(&order.task.host) else { continue };
            let state = self.term_state.as_mut()?;
            state.proposed.insert(order.task.clone());
            let disconnected_for = disconnected_duration(
                self.sessions.disconnected_for(&order.task.host),
                state.disconnected_since.get(&order.task.host),
            );
            let (missing, absent) = match standby_timeout(&self.log, &order) {
                Some(_) => ("heartbeat from", self.sessions.silent_for(&order.task.host)),
                None => ("session with", disconnected_for),
            };
            let absent = TimeSpan(absent.as_millis() as u64);
            let evidence = format!(
                "the leader has had no {missing} the host for {absent}, and {} of {} coordinators ({}) \
                 cannot reach it now",
                disconnected_coordinators.len(),
                survey.coordinators,
                disconnected_coordinators.join(", "),
            );
            let at_rest = order.dispatched;
            if at_rest {
                state.skipped.insert(order.task.clone(), evidence.clone());
            }
            let command = LogCommand::SkipUnreachable { task: order.task.clone(), evidence, at_rest };
            self.propose_detached(
                command,
                Some((vec![CompletedDispatcherProposal::Task(order.task)], self.done_tx.clone())),
            );
        }
        next
    }

    /// Retries the Raft proposals to skip these tasks, because the earlier proposals were not committed. Skipping is
    /// still safe although the hosts have reconnected: the dispatcher never sends these tasks again, so they cannot be
    /// running.
    pub(super) fn retry_skips(&mut self, skipped: Vec<(TaskId, String)>) {
        for (task, evidence) in skipped {
            let Some(state) = &mut self.term_state else { return };
            if state.proposed.insert(task.clone()) {
                let command = LogCommand::SkipUnreachable { task: task.clone(), evidence, at_rest: true };
                self.propose_detached(
                    command,
                    Some((vec![CompletedDispatcherProposal::Task(task)], self.done_tx.clone())),
                );
            }
        }
    }
}

/// Returns the group's `automatic.unreachable_after` if it decides when the task is skipped: the step allows skipping,
/// the task has not been sent, and its host is a standby.
pub(super) fn standby_timeout(log: &RaftLog<StateReplica>, order: &PendingTaskOrder) -> Option<Duration> {
    if order.unreachable != UnreachableHostPolicy::Skip || order.dispatched {
        return None;
    }
    log.with(|replica| {
        let (group, host) = (replica.state.groups.get(&order.task.run.group)?, &order.task.host);
        let is_primary = group.definition.replication.as_ref()?.hosts.get(&group.primary) == Some(host);
        silence::timeout(group, host).filter(|_| !is_primary)
    })
}

/// Returns how long a host has had no session with this coordinator. For a host that never connected, counts from
/// `needed_since`, when a task first needed the host.
fn disconnected_duration(disconnected_for: Option<Duration>, needed_since: Option<&Instant>) -> Duration {
    disconnected_for.or_else(|| needed_since.map(Instant::elapsed)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: a site that had been down for minutes used to delay a failover as much as one that had just
    /// failed.
    #[test]
    fn unreachable_duration_is_measured_from_host_disconnect() {
        let seconds = Duration::from_secs;
        let missed = Instant::now().checked_sub(seconds(2)).expect("this machine has been up for longer");
        assert_eq!(disconnected_duration(Some(seconds(60)), Some(&missed)), seconds(60));
        assert_eq!(
            disconnected_duration(Some(seconds(1)), Some(&missed)),
            seconds(1),
            "the host reconnected in the meantime"
        );
        assert!(disconnected_duration(None, Some(&missed)) >= seconds(2), "the host never connected");
        assert_eq!(disconnected_duration(None, None), Duration::ZERO);
    }
}
