//! Skips tasks on hosts that a majority of coordinators cannot reach.
//!
//! Nothing is sent to agents here. The leader decides whether an unreachable host can be skipped, and records the
//! result in the Raft log.

use std::time::Duration;

use baton_engine::{command::LogCommand, due::PendingTaskOrder};
use baton_log::RaftLog;
use baton_model::{ids::TaskId, time::TimeSpan};
use tokio::time::Instant;

use super::{AgentTaskDispatcher, CompletedDispatcherProposal};
use crate::{
    agents::silence, leases::fencing::FencingContext, peers::reachability::ReachabilitySnapshot,
    state::replica::StateReplica,
};

/// Interval between checks while a task waits for a silent standby, and the time allowed for a majority to agree.
const SILENT_STANDBY_INTERVAL: Duration = Duration::from_millis(50);

/// A task that may be skipped if its host is unreachable.
struct UnreachableHostWait {
    task: TaskId,
    /// `None` for a task of an abort or a skip, which does not wait until the task has certainly stopped.
    order: Option<PendingTaskOrder>,
    /// If set, missed heartbeats decide instead of the session.
    silence_timeout: Option<Duration>,
}

impl AgentTaskDispatcher {
    /// Skips the tasks on unreachable hosts: the `absent` ones, whose step allows that, and the `dispensable` ones of
    /// aborts and skips. A host counts as unreachable once a majority of coordinators has failed to reach it for long
    /// enough.
    ///
    /// Returns the delay until the next check, or `None` if waiting alone would make no task skippable.
    pub(super) async fn skip_unreachable(
        &mut self,
        absent: Vec<PendingTaskOrder>,
        dispensable: Vec<TaskId>,
    ) -> Option<Duration> {
        let state = self.term_state.as_mut()?;
        let mut waits = Vec::new();
        for task in &dispensable {
            let silence_timeout = silence_timeout(&self.log, task);
            if silence_timeout.is_some() || self.sessions.session_of(&task.host).is_none() {
                waits.push(UnreachableHostWait { task: task.clone(), order: None, silence_timeout });
            }
            if self.sessions.session_of(&task.host).is_none() {
                state.disconnected_since.entry(task.host.clone()).or_insert_with(Instant::now);
            }
        }
        waits.extend(absent.into_iter().filter(|order| !dispensable.contains(&order.task)).map(|order| {
            let silence_timeout = silence_timeout(&self.log, &order.task).filter(|_| !order.dispatched);
            UnreachableHostWait { task: order.task.clone(), order: Some(order), silence_timeout }
        }));
        let context = FencingContext {
            log: &self.log,
            sessions: &self.sessions,
            lease_renewal: &self.lease_renewal,
            term: state.term.term,
        };
        let (mut skippable, mut next): (Vec<(UnreachableHostWait, Duration)>, Option<Duration>) = (Vec::new(), None);
        for wait in waits.into_iter().filter(|wait| !state.proposed.contains(&wait.task)) {
            let host = &wait.task.host;
            // Measure how long the host has been absent, not how long this step has waited. A host that has already been
            // unreachable for long enough is skipped at once.
            let (absent_for, timeout) = match wait.silence_timeout {
                Some(timeout) => {
                    // No event signals that heartbeats have resumed, or that another coordinator has missed them.
                    next = Some(next.map_or(SILENT_STANDBY_INTERVAL, |next| next.min(SILENT_STANDBY_INTERVAL)));
                    (self.sessions.silent_for(host), timeout)
                }
                None => {
                    let since = state.disconnected_since.get(host);
                    (
                        disconnected_duration(self.sessions.disconnected_for(host), since),
                        self.unreachable_after.to_std(),
                    )
                }
            };
            let remaining = timeout.saturating_sub(absent_for);
            let delay = match &wait.order {
                Some(order) => state.fencing.skip_delay(&context, order, remaining),
                None => state.fencing.fencing_delay(&context, &wait.task, remaining),
            };
            match delay {
                Some(delay) if delay.is_zero() => skippable.push((wait, absent_for)),
                Some(delay) => next = Some(next.map_or(delay, |next| next.min(delay))),
                None => {}
            }
        }
        if skippable.is_empty() {
            return next;
        }
        let survey = if skippable.iter().all(|(wait, _)| wait.silence_timeout.is_some()) {
            let is_conclusive = |survey: &ReachabilitySnapshot| {
                skippable.iter().all(|(wait, _)| survey.unreachable(&wait.task.host).is_some())
            };
            self.reachability.poll_until(SILENT_STANDBY_INTERVAL, is_conclusive).await
        } else {
            self.reachability.quick_snapshot().await
        };
        for (UnreachableHostWait { task, order, silence_timeout }, absent_for) in skippable {
            let Some(disconnected_coordinators) = survey.unreachable(&task.host) else { continue };
            let state = self.term_state.as_mut()?;
            state.proposed.insert(task.clone());
            let missing = if silence_timeout.is_some() { "heartbeat from" } else { "session with" };
            let evidence = format!(
                "the leader has had no {missing} the host for {}, and {} of {} coordinators ({}) cannot reach it now",
                TimeSpan(absent_for.as_millis() as u64),
                disconnected_coordinators.len(),
                survey.coordinators,
                disconnected_coordinators.join(", "),
            );
            // From now on, the task must not be sent, even if its host reconnects before the skip is committed.
            let at_rest = order.is_none_or(|order| order.dispatched);
            if at_rest {
                state.skipped.insert(task.clone(), evidence.clone());
            }
            let command = LogCommand::SkipUnreachable { task: task.clone(), evidence, at_rest };
            self.propose_detached(command, vec![CompletedDispatcherProposal::Task(task)]);
        }
        next
    }

    /// Retries the Raft proposals to skip these tasks, because the earlier proposals were not committed. Skipping is
    /// still safe although the hosts have reconnected: the dispatcher never sends these tasks again, so they cannot be
    /// running.
    pub(super) fn retry_skips(&mut self, skipped: Vec<(TaskId, String)>) {
        for (task, evidence) in skipped {
            self.propose_for_task(&task, LogCommand::SkipUnreachable { task: task.clone(), evidence, at_rest: true });
        }
    }
}

/// Returns the group's `automatic.unreachable_after`, if it applies to the task's host.
pub(super) fn silence_timeout(log: &RaftLog<StateReplica>, task: &TaskId) -> Option<Duration> {
    log.with(|replica| silence::timeout(replica.state.groups.get(&task.run.group)?, &task.host))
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
