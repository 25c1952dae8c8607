//! Invariant (durability): no request that was acknowledged to an operator is lost. The final Raft log must contain
//! each such request, and the cluster membership must match the acknowledged changes. After a disaster recovery, the
//! requests are checked against the surviving coordinator's log.

use baton_engine::state::ReplicatedState;

use super::InvariantViolation;
use crate::{operator::OperatorRequestLog, record::CommittedRequests};

pub fn check(
    operator_log: &OperatorRequestLog,
    commands: &CommittedRequests,
    state: &ReplicatedState,
) -> Option<InvariantViolation> {
    if let Some((name, belongs)) = operator_log.lost_membership_change() {
        let committed = if belongs { "added" } else { "removed" };
        return Some(InvariantViolation::new(
            "kept",
            format!("{name} was {committed}, but that membership change was lost"),
        ));
    }
    for request in operator_log.all().into_iter().filter(|request| request.acknowledged) {
        let Some(committed) = commands.get(&request.token) else {
            let message = format!(
                "{} by {} ({}) was acknowledged but never committed",
                request.verb, request.operator, request.token
            );
            return Some(InvariantViolation::new("kept", message));
        };
        let Some(run) = request.run.as_ref().filter(|_| !committed.is_lost) else { continue };
        let Some(stored_run) = state.runs.get(run) else {
            // The coordinators delete old runbook runs from their state. A missing run is therefore not a lost request
            // if at least 25 newer runs exist.
            if state.groups.get(&run.group).is_some_and(|group| group.last_run >= run.number + 25) {
                continue;
            }
            return Some(InvariantViolation::new(
                "kept",
                format!("{run} was started ({}), but is missing from the state", request.token),
            ));
        };
        let is_recorded = stored_run.started.why == request.token
            || stored_run.history.iter().any(|line| line.author.why == request.token);
        if committed.changed && !is_recorded {
            let message = format!(
                "{} by {} on {run} ({}) was acknowledged but is missing from the run's history",
                request.verb, request.operator, request.token
            );
            return Some(InvariantViolation::new("kept", message));
        }
    }
    None
}
