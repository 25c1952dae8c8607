//! Decides whether an unreachable host counts as fenced. Role transfers, skippable steps, aborts and skips use the
//! same decision.

use std::time::Duration;

use baton_engine::{
    due::PendingTaskOrder,
    lease,
    progress::is_optional,
    state::{Group, ReplicatedState},
};
use baton_model::{
    group::{Lease, with_clock_drift},
    ids::{GroupName, HostName, RunId, TaskId},
    time::TimeSpan,
};

use super::{FencingContext, FencingTracker, LeaseHolderKey};
use crate::{admission::consent, agents::sessions::LastGroupReport};

/// Whether the run must wait for a lease on the task's host. It need not if the host holds none, an operator has
/// overridden the lease check, or no later step relies on the task.
fn awaits_lease(state: &ReplicatedState, task: &TaskId) -> bool {
    let group = state.groups.get(&task.run.group);
    let holds = group.is_some_and(|group| lease::lease_holders(group).any(|holder| *holder == task.host));
    let is_excused = state.runs.get(&task.run).is_some_and(|run| {
        let is_optional = run.planned_step(&task.step).is_some_and(|step| is_optional(state, run, step));
        run.overridden("lease").is_some() || is_optional
    });
    holds && !is_excused
}

impl FencingTracker {
    /// Returns the delay until a task on an unreachable host may be skipped, or `None` if waiting alone is not enough.
    /// `missing` is how much longer the host must stay disconnected to count as unreachable.
    pub fn skip_delay(
        &self,
        context: &FencingContext<'_>,
        order: &PendingTaskOrder,
        missing: Duration,
    ) -> Option<Duration> {
        // A task that was already dispatched may still be running. It can only be skipped if it is guaranteed to have
        // stopped.
        if order.dispatched && !has_task_stopped(context, order) {
            return None;
        }
        if context.log.with(|replica| consent::check_automatic_skip(&replica.state, &order.task).is_err()) {
            return None;
        }
        self.fencing_delay(context, &order.task, missing)
    }

    /// Returns the delay until the task's unreachable host counts as fenced, or `None` if waiting alone is not enough.
    pub fn fencing_delay(&self, context: &FencingContext<'_>, task: &TaskId, missing: Duration) -> Option<Duration> {
        if !context.log.with(|replica| awaits_lease(&replica.state, task)) {
            return Some(missing);
        }

        let (group, host) = (&task.run.group, &task.host);
        match self.fenced_for(context, group, host) {
            Ok(_) => Some(Duration::ZERO),
            // The host's lease may still be valid, or a component may still be running there.
            Err(_) => context.lease_renewal.expired_for(context.term, group, host).err().map(TimeSpan::to_std),
        }
    }

    /// For an unreachable host, returns how long ago its last lease expired. The error says why the host does not count
    /// as fenced yet.
    pub(super) fn fenced_for(
        &self,
        context: &FencingContext<'_>,
        name: &GroupName,
        host: &HostName,
    ) -> Result<TimeSpan, String> {
        let doubt = context.log.with(|replica| {
            let group = replica.state.groups.get(name)?;
            // If the lease was removed from the group file, skip these checks and only wait for the leases that were
            // granted earlier to expire.
            group.definition.lease.as_ref()?;
            let report =
                context.sessions.last_report(host, name).filter(|report| report.lease_report.epoch == group.epoch);
            let reported = report
                .and_then(|report| self.reported_fencing_risk(&(name.clone(), group.epoch, host.clone()), &report));
            reported.or_else(|| recorded_fencing_risk(group, host))
        });
        if let Some(reason) = doubt.or_else(|| self.replication_stops.risk(context, name, host)) {
            return Err(format!("the host is unreachable, and {reason}"));
        }
        let remaining =
            |remaining: TimeSpan| format!("the host is unreachable and may keep serving for another {remaining}");
        context.lease_renewal.expired_for(context.term, name, host).map_err(remaining)
    }

    /// Returns the reason why the lease holder cannot be fenced by lease expiry, according to its last report.
    pub(super) fn reported_fencing_risk(&self, holder: &LeaseHolderKey, report: &LastGroupReport) -> Option<String> {
        let still_running = || {
            self.still_running
                .contains_key(holder)
                .then(|| "its last report showed an exclusive component still running".to_owned())
        };
        report.lease_report.unable.as_deref().map(format_stop_failure).or_else(still_running)
    }
}

pub const NO_STANDBY_FENCE: &str = "no synchronous standby keeps it from committing";

/// Returns the evidence that an unreachable primary without a lease has stopped. Time is no evidence, but a server that
/// has reported a final position can only start as a standby.
pub(super) fn reported_stop(context: &FencingContext<'_>, run: &RunId, host: &HostName) -> Result<String, String> {
    match context.log.with(|replica| Some(replica.state.runs.get(run)?.replication.replicas.get(host)?.is_final)) {
        Some(true) => Ok("the host is unreachable, but has reported that its server has stopped".to_owned()),
        Some(false) | None => Err(format!("the host is unreachable, and {NO_STANDBY_FENCE}")),
    }
}

/// Returns the reason, as recorded in the Raft log, why lease expiry is not enough to fence this host.
pub fn recorded_fencing_risk(group: &Group, host: &HostName) -> Option<String> {
    let never = || "its agent has never acknowledged the lease".to_owned();
    group.doubted.get(host).cloned().or_else(|| (!group.holding.contains(host)).then(never))
}

/// Formats the reason why an agent cannot stop its exclusive components.
pub fn format_stop_failure(reason: &str) -> String {
    format!("its agent cannot stop all exclusive components: {reason}")
}

/// Whether the task is guaranteed to have stopped. An agent starts nothing after its lease has expired, and a task that
/// it has started ends by the task's own timeout.
pub fn has_task_stopped(context: &FencingContext<'_>, order: &PendingTaskOrder) -> bool {
    let (group, host) = (&order.task.run.group, &order.task.host);
    let remaining = context.log.with(|replica| {
        let group = replica.state.groups.get(group)?;
        let holds = lease::lease_holders(group).any(|holder| holder == host);
        let rule = group.definition.lease.as_ref().filter(|_| holds)?;
        // If the group file has changed, the duration of the last granted lease is unknown.
        let granted = group.lease_before.is_none().then_some(rule.lease);
        Some(task_time_after_expiry(order.timeout, granted))
    });
    let (Some(remaining), Ok(ago)) = (remaining, context.lease_renewal.expired_for(context.term, group, host)) else {
        return false;
    };
    ago >= remaining
}

/// Returns how long a task may keep running after the leader considers the host's lease expired.
///
/// In the worst case, the task started at the very end of the lease and runs for its whole timeout. The leader waits
/// for one stop timeout after the end of the lease before it considers the lease expired. The result is therefore the
/// task timeout minus the stop timeout.
pub(super) fn task_time_after_expiry(timeout: TimeSpan, granted: Option<Lease>) -> TimeSpan {
    // The host measures both timeouts on its own clock, which may run slow.
    let elapsed = granted.map_or(TimeSpan(0), |lease| with_clock_drift(lease.stop_within));
    TimeSpan(with_clock_drift(timeout).0.saturating_sub(elapsed.0))
}
