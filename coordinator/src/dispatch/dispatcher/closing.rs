//! Holds back the steps after a role transfer until the old primary has closed. [`baton_engine::closing`] has the rule.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use baton_engine::{
    closing::{ClosingWait, UnclosedPrimary, unclosed_primary},
    due::PendingTaskOrder,
};
use baton_model::ids::RunId;
use baton_platform::supervisor::spawn_child;
use tokio::time::Instant;

use super::AgentTaskDispatcher;
use crate::{agents::silence, peers::reachability::ReachabilitySnapshot};

/// The wait ends after this many timeouts in any case, so that failing requests to peers block no failover. Raft has
/// long since told a majority of the transfer, or else the agents no longer accept this leader's orders.
const TIMEOUTS_MAX: u32 = 3;

/// For each run that has had to wait, whether its old primary has closed.
#[derive(Default)]
pub(super) struct ClosingHolds(HashMap<RunId, Arc<AtomicBool>>);

impl AgentTaskDispatcher {
    pub(super) fn hold_until_old_primary_closes(&mut self, orders: &mut Vec<PendingTaskOrder>) {
        let runs = BTreeSet::from_iter(orders.iter().map(|order| &order.task.run));
        let held = Vec::from_iter(runs.into_iter().filter(|run| self.must_hold(run)).cloned());
        orders.retain(|order| !held.contains(&order.task.run));

        if let Some(ClosingHolds(holds)) = self.term_state.as_mut().map(|state| &mut state.closing) {
            self.log.with(|replica| {
                holds.retain(|id, _| replica.state.open_run(&id.group).is_some_and(|run| run.id == *id))
            });
        }
    }

    fn must_hold(&mut self, run: &RunId) -> bool {
        let found = self.log.with(|replica| {
            let group = replica.state.groups.get(&run.group)?;
            let open = replica.state.open_run(&run.group).filter(|open| open.id == *run)?;
            Some((unclosed_primary(group, open)?, group.epoch))
        });
        let Some((primary, epoch)) = found else { return false };

        let known = self.term_state.as_ref().and_then(|state| state.closing.0.get(run).cloned());
        let has_closed = known.unwrap_or_else(|| self.start_closing_wait(run, primary.clone()));
        let report = self.sessions.lease_report(&primary.host, &run.group);
        if report.is_some_and(|(report, _)| report.epoch == epoch && report.quiet) {
            has_closed.store(true, Ordering::Relaxed);
        }
        !has_closed.load(Ordering::Relaxed)
    }

    fn start_closing_wait(&mut self, run: &RunId, primary: UnclosedPrimary) -> Arc<AtomicBool> {
        tracing::info!(%run, host = %primary.host, wal_age = %primary.wal_age, "waiting for the old primary to close");
        let has_closed = Arc::new(AtomicBool::new(false));
        if let Some(state) = &mut self.term_state {
            state.closing.0.insert(run.clone(), has_closed.clone());
        }

        // For any other host, a coordinator reports only whether it has a session now.
        let (index, is_timed) = self
            .log
            .with(|replica| (replica.state.index, silence::host_timeouts(&replica.state).contains_key(&primary.host)));
        let (reachability, wake, result) = (self.reachability.clone(), self.primary_closed.clone(), has_closed.clone());
        spawn_child(async move {
            let (started, mut wait) = (Instant::now(), ClosingWait::new(&primary, 0));
            let is_over = |survey: &ReachabilitySnapshot| {
                let now_ms = started.elapsed().as_millis() as u64;
                for (voter, _) in survey.applied.iter().filter(|(_, applied)| **applied >= index) {
                    let is_heard = survey.reached_by(&primary.host).contains(voter);
                    wait.record_voter(voter, is_timed && !is_heard && survey.warmed_up.contains(voter), now_ms);
                }
                result.load(Ordering::Relaxed) || wait.is_over(survey.coordinators, now_ms)
            };
            reachability.poll_until(primary.timeout.to_std() * TIMEOUTS_MAX, is_over).await;

            result.store(true, Ordering::Relaxed);
            wake.notify_one();
        });
        has_closed
    }
}
