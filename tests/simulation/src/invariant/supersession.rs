//! Invariant: once a failover has moved the role, no task of the run that it superseded takes effect. [`super::intent`]
//! reports a violation.
//!
//! There are two exceptions. A host that did not respond to the failover may finish a task that it had begun. And in a
//! group with a lease, the old primary's hosts are fenced by that lease, which [`super::exclusive`] checks.

use baton_engine::{
    lease::lease_holders,
    state::{ReplicatedState, Run, TaskStatus},
};
use baton_model::ids::HostName;

use crate::record::OrdersByTask;

/// Ends the period in which a superseded run's tasks may take effect, if this log entry has moved the role.
pub fn close_orders(tasks: &mut OrdersByTask, before: &ReplicatedState, after: &ReplicatedState, tick: u64) {
    let has_just_moved = |run: &&Run| run.transferred && before.runs.get(&run.id).is_none_or(|was| !was.transferred);
    for run in after.runs.values().filter(has_just_moved) {
        let Some((superseded, group)) = run.plan.supersedes.as_ref().zip(before.groups.get(&run.id.group)) else {
            continue;
        };
        let has_responded =
            |status: &TaskStatus| matches!(status, TaskStatus::Ended { outcome } if outcome.is_success());
        let is_exempt = |host: &HostName| {
            let mut ended = run.planned_tasks().filter(|(_, task)| task.host == *host && task.status.is_finished());
            ended.any(|(_, task)| !has_responded(&task.status)) || lease_holders(group).any(|holder| holder == host)
        };
        for (_, order) in tasks.iter_mut().filter(|(task, _)| task.run == *superseded && !is_exempt(&task.host)) {
            order.closed.get_or_insert((tick, format!("{} superseded its run and moved the role", run.id)));
        }
    }
}
