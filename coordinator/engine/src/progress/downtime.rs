//! Measures the downtime of a planned run from its steps, which know it more precisely than the health checks.
//!
//! The result is an upper bound: a task starts after its step has begun, and ends before its step does.

use baton_model::{
    action::{Capability, ReplicaOperation},
    outage::{Outage, SERVED_MS_KEY},
    outcome::TaskOutcome,
    plan::PlanStep,
    replication::{CommitQuorum, ReplicaState},
    time::{Moment, TimeSpan},
};

use crate::{
    level::GatedClusterFeature,
    state::{ReplicatedState, Run, RunPhase, TaskState, TaskStatus},
};

/// The time that orders and reports may take on busy hosts.
const PRECISION: TimeSpan = TimeSpan::from_secs(3);

/// A time without commits. `to` is `None` while its end is unknown.
struct Interruption {
    from: Moment,
    to: Option<Moment>,
}

/// Whether the run will record its downtime itself. If it halts or is superseded first, the health checks must.
pub fn measures_downtime(state: &ReplicatedState, run: &Run) -> bool {
    run.phase == RunPhase::Running && is_measurable(state, run) && find_stop(run).is_some()
}

/// Records the downtime once it is known. Several interruptions count as one, from the first to the last.
pub(super) fn record(state: &ReplicatedState, run: &mut Run) {
    let may_block_again = !run.phase.is_finished() && run.plan.members_taken_out().next().is_some();
    if run.outage.is_some() || !is_measurable(state, run) || may_block_again {
        return;
    }

    let stop = find_stop(run);
    let certain = stop.as_ref().and_then(|stop| Some(stop.to?.since(stop.from))).unwrap_or_default();
    let all = Vec::from_iter(stop.into_iter().chain(find_blocked_commits(run)));
    let ends: Option<Vec<Moment>> = all.iter().map(|interruption| interruption.to).collect();
    let from = all.iter().map(|interruption| interruption.from).min();

    if let Some((from, to)) = from.zip(ends.into_iter().flatten().max()) {
        let within = TimeSpan(to.since(from).0.saturating_sub(certain.0) + PRECISION.0);
        run.outage = Some(Outage { from, to: Some(to), within });
    }
}

fn is_measurable(state: &ReplicatedState, run: &Run) -> bool {
    state.level.has(GatedClusterFeature::PlannedStops)
        && state.groups.get(&run.id.group).is_some_and(|group| group.definition.replication.is_some())
}

/// Finds the stop of a primary that was serving: for a switchover, or for a restart in place.
fn find_stop(run: &Run) -> Option<Interruption> {
    let (step, task, served) = run.planned_tasks().find_map(|(step, task)| {
        let served = task.report.as_ref()?.data.get(SERVED_MS_KEY)?.as_u64()?;
        Some((step, task, TimeSpan(if task.attempt == 1 { served } else { 0 })))
    })?;
    let times = run.steps.get(&step.id)?;
    let stopped = times.began?.plus(served);

    if task.spec().has(Capability::StartsServer) {
        return Some(Interruption { from: stopped, to: times.ended });
    }
    task.spec().replica.filter(|operation| *operation == ReplicaOperation::Stop)?;

    // A change that needs an undo, such as a pause of PgBouncer, may already keep clients from committing.
    let holds_clients = |earlier: &&PlanStep| {
        !earlier.undo.is_empty() && !earlier.tasks().iter().any(|task| task.spec().has(Capability::Follows))
    };
    let earlier = run.plan.steps().take_while(|earlier| earlier.id != step.id).filter(holds_clients);
    let performed = earlier.filter_map(|earlier| run.steps.get(&earlier.id));
    let held = performed.filter(|times| times.tasks.iter().any(|task| task.attempt > 0)).find_map(|times| times.began);

    let to = match run.transferred {
        true => end_of_move(run),
        false => run.ended.filter(|_| run.phase == RunPhase::RolledBack),
    };
    Some(Interruption { from: held.unwrap_or(stopped), to })
}

/// When the new primary was promoted, and clients were routed to it.
fn end_of_move(run: &Run) -> Option<Moment> {
    let promotes = |task: &TaskState| task.spec().replica == Some(ReplicaOperation::Promote);
    run.planned_tasks().find(|(_, task)| promotes(task) && task.status.is_successful())?;

    let needed = run.planned_tasks().filter(|(_, task)| promotes(task) || task.spec().has(Capability::RoutesClients));
    let ends: Option<Vec<Moment>> = needed.map(|(step, _)| run.steps.get(&step.id)?.ended).collect();
    ends?.into_iter().max()
}

/// Finds the work on a member that is out of service, but that commits still need because of `synchronous.min`.
fn find_blocked_commits(run: &Run) -> Vec<Interruption> {
    let mut quorum = CommitQuorum::default();
    let mut found = Vec::new();

    for (step, drained) in run.maintenance_steps() {
        let Some(times) = run.steps.get(&step.id) else { continue };
        for task in &times.tasks {
            let reported = task.report.as_ref().and_then(|report| ReplicaState::from_result(&report.data)?.quorum);
            quorum = reported.unwrap_or(quorum);

            let others = quorum.standbys.iter().filter(|standby| *standby != task.host.as_str()).count();
            let may_stop = task.spec().has_any(&[Capability::StopsServer, Capability::RunsProgram])
                && task.status != TaskStatus::Ended { outcome: TaskOutcome::Unchanged }
                && task.attempt > 0;
            let is_needed = others < usize::from(quorum.required_acks);
            if may_stop && is_needed && run.plan.member_of(&task.host).as_ref() == Some(drained) {
                found.extend(times.began.map(|from| Interruption { from, to: times.ended.or(run.ended) }));
            }
        }
    }
    found
}
