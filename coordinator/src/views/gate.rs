//! Describes the gate at which a run waits.

use baton_encoding::join_truncated;
use baton_engine::state::{Gate, GateCondition, Run};
use baton_model::ids::StepId;
use baton_status::view::{GateKind, GateView};

const NAMED_GROUPS_MAX: usize = 4;

pub fn view(run: &Run) -> Option<GateView> {
    let gate = run.current_gate()?;
    let kind = match gate.blocked {
        Some(_) => GateKind::Blocked,
        None if gate.is_pause() => GateKind::Pause,
        None => GateKind::OtherGroups,
    };
    Some(GateView { kind, since: gate.reached? })
}

pub fn needs_operator(run: &Run) -> bool {
    view(run).is_some_and(|gate| gate.kind != GateKind::OtherGroups)
}

pub fn first_step<'r>(run: &'r Run, gate: &Gate) -> Option<&'r StepId> {
    Some(&run.plan.stages.get(gate.stage)?.steps.first()?.id)
}

pub fn describe(run: &Run) -> String {
    let Some(gate) = run.current_gate() else { return String::new() };
    let step = first_step(run, gate).map(ToString::to_string).unwrap_or_default();
    match &gate.condition {
        GateCondition::DependenciesRestored { .. } if let Some(reason) = &gate.blocked => {
            format!("the rollback cannot start: {reason}")
        }
        _ if let Some(reason) = &gate.blocked => {
            format!("step {step} cannot start until a run has moved its dependencies: {reason}")
        }
        GateCondition::Resumed { paused_by } => {
            format!("{} paused the run before step {step}: {}", paused_by.who, paused_by.why)
        }
        GateCondition::DependentsStopped { runs } if runs.is_empty() => {
            format!("step {step} waits for the prechecks of related groups")
        }
        GateCondition::DependentsStopped { runs } => {
            let groups = join_truncated(runs.iter().map(|run| &run.group), NAMED_GROUPS_MAX);
            format!("step {step} waits for {groups} to stop")
        }
        GateCondition::DependenciesMoved { primaries } => {
            format!("step {step} waits for its dependencies: {}", join_truncated(primaries.keys(), NAMED_GROUPS_MAX))
        }
        GateCondition::DependenciesRestored { runs } => {
            format!("the rollback waits for {} to end", join_truncated(runs, NAMED_GROUPS_MAX))
        }
    }
}
