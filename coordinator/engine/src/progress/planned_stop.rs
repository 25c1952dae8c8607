//! Pauses automatic failover and repairs while a group is stopped on purpose.
//!
//! The pause ends by itself, because the hosts may start their servers at the next boot.

use baton_model::{
    action::Capability,
    author::ChangeAuthor,
    data_loss::TimestampedHostSample,
    ids::{HostName, TaskId},
    time::Moment,
};

use crate::state::{Group, ReplicatedState, Run};

/// Call this when a task has succeeded. An operator's own pause stays as it is.
pub(crate) fn pause_if_stopped(state: &mut ReplicatedState, run: &Run, id: &TaskId, now: Moment) {
    let Some(group) = state.groups.get_mut(&run.id.group) else { return };
    let stops_group = run.task(id).is_some_and(|task| task.spec().has(Capability::StopsGroup));
    if !stops_group || !is_primary_host(group, &id.host) || group.automatic.paused.is_some() {
        return;
    }

    let why = match run.started.why.as_str() {
        "" => format!("stopped the group in {}", run.id),
        reason => format!("stopped the group in {} ({reason})", run.id),
    };
    group.automatic.paused = Some(ChangeAuthor { who: run.started.who.clone(), when: now, why });
    group.automatic.is_group_stopped = true;
}

/// Ends the pause if a sample from after the stop shows a primary.
pub(crate) fn resume_if_started(group: &mut Group, host: &HostName, sample: &TimestampedHostSample) {
    let is_later = group.automatic.paused.as_ref().is_some_and(|paused| sample.seen > paused.when);
    if group.automatic.is_group_stopped && is_later && is_primary_host(group, host) && sample.is_primary() {
        group.automatic.paused = None;
        group.automatic.is_group_stopped = false;
    }
}

fn is_primary_host(group: &Group, host: &HostName) -> bool {
    group.definition.replication.as_ref().is_some_and(|rule| rule.hosts.get(&group.primary) == Some(host))
}
