//! Leaves out hosts that a majority does not reach.
//!
//! Nothing is sent here. The leader decides what the silence of a host allows, and writes the
//! result into the log.

use std::time::Duration;

use baton_engine::{command::Command, due::DueOrder};
use baton_model::{ids::TaskId, time::Span};
use tokio::time::Instant;

use super::{Dispatcher, Settled};
use crate::leader::old_primary::Sight;

impl Dispatcher {
    /// Leaves out hosts if the step allows it, and if a majority has had no session with them for long enough.
    /// Returns after what time to look again, because no event announces that a lease has expired. `None` if
    /// time alone changes nothing.
    pub(super) async fn skip_unreachable(&mut self, absent: Vec<DueOrder>) -> Option<Duration> {
        let state = self.memory.as_ref()?;
        let sight = Sight {
            log: &self.log,
            sessions: &self.sessions,
            lease_renewal: &self.lease_renewal,
            term: state.term.term,
        };
        let (mut ripe, mut next): (Vec<DueOrder>, Option<Duration>) = (Vec::new(), None);
        for order in absent.into_iter().filter(|order| !state.proposed.contains(&order.task)) {
            let host = &order.task.host;
            // The time counts for the host, and not for the step or the run. A host that has been away
            // for long enough costs no wait.
            let away = absence(self.sessions.away_for(host), state.absent.get(host));
            let missing = self.unreachable_after.to_std().saturating_sub(away);
            match state.old_primary.left_out_in(&sight, &order, missing) {
                Some(left) if left.is_zero() => ripe.push(order),
                Some(left) => next = Some(next.map_or(left, |next| next.min(left))),
                None => {}
            }
        }
        if ripe.is_empty() {
            return next;
        }
        let survey = self.reachability.survey_soon().await;
        for order in ripe {
            let Some(without) = survey.unreachable(&order.task.host) else { continue };
            let state = self.memory.as_mut()?;
            state.proposed.insert(order.task.clone());
            let away = absence(self.sessions.away_for(&order.task.host), state.absent.get(&order.task.host));
            let absent = Span(away.as_millis() as u64);
            let evidence = format!(
                "the leader has had no session with it for {absent}, and {} of {} coordinators ({}) have none now",
                without.len(),
                survey.coordinators,
                without.join(", "),
            );
            let at_rest = order.dispatched;
            if at_rest {
                state.left_out.insert(order.task.clone(), evidence.clone());
            }
            let command = Command::SkipUnreachable { task: order.task.clone(), evidence, at_rest };
            self.propose_detached(command, Some((vec![Settled::Task(order.task)], self.finished.clone())));
        }
        next
    }

    /// These tasks were left out before, but the log could not be written. Their hosts are back, and their
    /// agents wait until they get the order again. As they do not get it, the tasks are still not at work.
    pub(super) fn leave_out(&mut self, left_out: Vec<(TaskId, String)>) {
        for (task, evidence) in left_out {
            let Some(state) = &mut self.memory else { return };
            if state.proposed.insert(task.clone()) {
                let command = Command::SkipUnreachable { task: task.clone(), evidence, at_rest: true };
                self.propose_detached(command, Some((vec![Settled::Task(task)], self.finished.clone())));
            }
        }
    }
}

/// For how long a host has had no session with this coordinator. If it never had one, only the time
/// counts during which it was needed.
fn absence(away: Option<Duration>, missed_since: Option<&Instant>) -> Duration {
    away.or_else(|| missed_since.map(Instant::elapsed)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A site that had been dead for minutes used to delay every failover as much as one that had just died.
    #[test]
    fn a_host_that_was_away_before_it_was_missed_has_been_away_for_that_long() {
        let seconds = Duration::from_secs;
        let missed = Instant::now().checked_sub(seconds(2)).expect("this machine has been up for longer");
        assert_eq!(absence(Some(seconds(60)), Some(&missed)), seconds(60));
        assert_eq!(absence(Some(seconds(1)), Some(&missed)), seconds(1), "it was back meanwhile");
        assert!(absence(None, Some(&missed)) >= seconds(2), "it was never here");
        assert_eq!(absence(None, None), Duration::ZERO);
    }
}
