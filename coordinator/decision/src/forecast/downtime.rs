//! Estimates the downtime of a recovery: the time until it starts, the target's replay backlog, and the
//! steps as earlier runs took them.

use baton_engine::{lease, state::Group};
use baton_model::{
    ended_run::{FinishedRunSummary, RunResult},
    ids::{MemberName, RunbookName},
    plan::RunbookKind,
    time::TimeSpan,
};

use super::Loss;

/// The fastest of this many recent runs counts, because a run that waited for an operator says little.
const RUNS_COMPARED: usize = 3;
/// No run restores a service faster.
const STEPS_MIN: TimeSpan = TimeSpan::from_secs(1);

pub(super) struct Downtime {
    pub span: TimeSpan,
    /// Whether an earlier run has timed the steps.
    pub timed: bool,
}

fn fastest(group: &Group, duration: impl Fn(&FinishedRunSummary) -> Option<TimeSpan>) -> Option<TimeSpan> {
    let succeeded = group.ended.iter().rev().filter(|run| run.end == RunResult::Succeeded);
    succeeded.filter_map(duration).take(RUNS_COMPARED).min()
}

/// The time from the start of a run of this runbook until the service was back.
fn time_steps(group: &Group, runbook: &RunbookName) -> Option<TimeSpan> {
    fastest(group, |run| {
        let back = run.outage.and_then(|outage| outage.to).unwrap_or(run.ended);
        (run.runbook == *runbook).then(|| back.since(run.started))
    })
}

pub(super) fn of_restart(group: &Group, runbook: &RunbookName) -> Downtime {
    // An earlier run may have found the server running, and says nothing about crash recovery.
    Downtime { span: time_steps(group, runbook).unwrap_or(STEPS_MIN), timed: false }
}

/// `delay` is the time until an automatic failover starts.
pub(super) fn of_failover(
    loss: &Loss<'_>,
    runbook: &RunbookName,
    target: &MemberName,
    delay: Option<TimeSpan>,
) -> Downtime {
    let group = loss.group;
    let of_switchover = || {
        fastest(group, |run| {
            let outage = run.outage.filter(|_| run.kind == RunbookKind::Planned && run.is_successful_transfer())?;
            Some(outage.to?.since(outage.from))
        })
    };
    let steps = time_steps(group, runbook).or_else(of_switchover);
    let has_quorum_fencing = group.replication.set.required_acks > 0 && group.has_quorum_fencing();
    let lease = lease::max_lease_validity(group).filter(|_| loss.is_host_lost && !has_quorum_fencing);
    // The target replays its backlog while the failure is being detected.
    let replay = loss.after.observed.replication.get(target).and_then(|own| own.status.replay_time).unwrap_or_default();
    let span =
        TimeSpan(delay.unwrap_or_default().max(replay).0 + steps.unwrap_or(STEPS_MIN).0).max(lease.unwrap_or_default());
    Downtime { span, timed: steps.is_some() }
}
