//! Lists the `baton` commands that an operator can currently give for a run (such as retry, skip and abort), and their
//! effects. The engine accepts each command exactly as shown, if the operator has permission.

use baton_encoding::shell_quote;
use baton_engine::{
    level::FeatureLevel,
    progress::{self, RunBlocker},
    state::{Run, RunPhase, TaskStatus, run::StepStatus},
};
use baton_model::{
    group::DEPENDENCIES,
    ids::{HostName, StepId},
    plan::StepOperation,
};
use baton_status::view::AvailableRunCommandView;

use crate::admission::consent;

/// If a step has failed on several hosts, offer a separate skip command for at most this many of them.
const MAX_HOSTS_PER_STEP: usize = 3;

/// Returns the commands that an operator can give for this run, in their usual order, with abort last. Commands for
/// hosts that a role transfer waits for are added separately.
pub fn available_commands(run: &Run, level: FeatureLevel) -> Vec<AvailableRunCommandView> {
    if run.phase.is_finished() {
        return Vec::new();
    }
    let mut commands = Vec::new();
    if run.phase.is_halted() {
        let blockers = progress::blockers(run, level);
        if blockers.is_empty() {
            commands.push(command_view(run, "resume", None, None, "continue: the run is no longer blocked"));
        } else {
            commands.push(command_view(run, "retry", None, None, "retry the failed tasks"));
        }
        commands.extend(blockers.iter().flat_map(|blocker| skip_commands(run, blocker)));
    }
    if !run.phase.is_abort() {
        commands.extend(confirm_commands(run));
    }
    if run.phase == RunPhase::Running && !run.awaited_windows(&run.plan).is_empty() {
        commands.push(override_command(run, "window", "start now, outside the maintenance window"));
    }
    if run.pause().is_some() && !run.phase.is_halted() {
        commands.push(command_view(run, "resume", None, None, "end the pause and continue"));
    }
    if run.current_gate().is_some_and(|gate| !gate.is_pause()) {
        let description = "continue with the database addresses in the plan, even if those servers are not primary";
        commands.push(override_command(run, DEPENDENCIES, description));
    }
    commands.extend(abort_command(run, level));
    commands
}

/// The command that overrides a safety check of this run.
pub fn override_command(run: &Run, guard: &str, description: &str) -> AvailableRunCommandView {
    let command = format!("baton override {} {} --reason …", run.id, shell_quote(guard));
    AvailableRunCommandView { command, ..command_view(run, "override", None, None, description) }
}

/// The confirm and approve commands for the steps that are waiting for an operator.
pub fn confirm_commands(run: &Run) -> impl Iterator<Item = AvailableRunCommandView> + '_ {
    run.current_steps().into_iter().filter_map(move |id| confirm_command(run, &id))
}

/// Returns `None` if the step is not waiting for an operator.
pub fn confirm_command(run: &Run, id: &StepId) -> Option<AvailableRunCommandView> {
    run.steps.get(id).filter(|step| step.verdict == StepStatus::Waiting)?;
    match run.planned_step(id)?.work {
        StepOperation::Approval { .. } => {
            let description = format!("approve the step; the approver must not be {}", run.started.who);
            Some(AvailableRunCommandView {
                role: "approver".to_owned(),
                ..command_view(run, "approve", Some(id), None, &description)
            })
        }
        _ => Some(command_view(run, "confirm", Some(id), None, "confirm and continue")),
    }
}

/// Returns the commands that skip a blocked step. If some hosts are still running the step, one command is offered per
/// failed host. Otherwise one command skips all unfinished hosts.
fn skip_commands(run: &Run, blocker: &RunBlocker) -> Vec<AvailableRunCommandView> {
    let (work, state) = (run.planned_step(&blocker.step).map(|step| &step.work), run.steps.get(&blocker.step));
    // A role transfer step cannot be skipped.
    if matches!(work, Some(StepOperation::Transfer { .. })) {
        return Vec::new();
    }
    let role = if matches!(work, Some(StepOperation::Approval { .. })) { "approver" } else { "operator" };
    let skip = |host: Option<&HostName>, description: &str| {
        let offered = command_view(run, "skip", Some(&blocker.step), host, description);
        let offered = AvailableRunCommandView { role: role.to_owned(), ..offered };
        let Some(risk) = consent::skip_risk(run, &blocker.step, host) else { return offered };
        AvailableRunCommandView {
            command: offered.command.replace(" --reason …", " --accept-data-loss --reason …"),
            says: format!("skip the step, which can lose data: {risk}"),
            ..offered
        }
    };
    let others_running = state.is_some_and(|state| state.tasks.iter().any(|task| !task.status.is_finished()));
    if blocker.hosts.is_empty() || !others_running {
        return vec![skip(None, &describe_skip(work, None))];
    }
    let hosts = blocker.hosts.iter().take(MAX_HOSTS_PER_STEP);
    hosts.map(|host| skip(Some(host), &describe_skip(work, Some(host)))).collect()
}

/// Describes the effect of skipping the step. A skipped check must not sound as if it had passed.
fn describe_skip(work: Option<&StepOperation>, host: Option<&HostName>) -> String {
    match work {
        Some(StepOperation::ProveUnreachable { .. }) => {
            "continue although the endpoint responds or could not be checked: this risks split brain".to_owned()
        }
        Some(StepOperation::Approval { .. }) => "continue without the approval".to_owned(),
        Some(StepOperation::Act { tasks }) if tasks.iter().all(|task| task.spec().is_read_only()) => {
            let on = host.map_or_else(String::new, |host| format!(" on {host}"));
            format!("continue although this check failed{on}")
        }
        _ => format!("continue as if {} had succeeded", host.map_or("it", HostName::as_str)),
    }
}

fn abort_command(run: &Run, level: FeatureLevel) -> Option<AvailableRunCommandView> {
    let description = match &run.phase {
        RunPhase::Checking | RunPhase::Running | RunPhase::Halted { .. } if run.transferred => {
            let new = run.plan.new.as_ref().map_or("the target", |new| new.as_str());
            format!("end the run here; {new} stays primary, and the remaining steps are not run")
        }
        RunPhase::Checking | RunPhase::Running | RunPhase::Halted { .. } => {
            match progress::changes_without_undo(run, level) {
                None => "roll back the changes and end the run".to_owned(),
                Some(stays) => {
                    format!("roll back the changes and end the run; these have no undo and remain in effect: {stays}")
                }
            }
        }
        RunPhase::AbortHalted { .. } if is_undo_running(run) => return None,
        RunPhase::AbortHalted { .. } => "end the run; you must undo the remaining changes by hand".to_owned(),
        RunPhase::Aborting if run.is_blocked_at_gate() => {
            "end the run without its rollback; stopped services stay down".to_owned()
        }
        RunPhase::Aborting | RunPhase::Succeeded | RunPhase::Aborted { .. } | RunPhase::RolledBack => return None,
    };
    Some(command_view(run, "abort", None, None, &description))
}

/// Whether an undo step is still running on any host.
fn is_undo_running(run: &Run) -> bool {
    let steps = run.current_steps();
    let mut tasks = steps.iter().filter_map(|step| run.steps.get(step)).flat_map(|step| &step.tasks);
    tasks.any(|task| matches!(task.status, TaskStatus::Due { .. } | TaskStatus::Fencing { .. }))
}

fn command_view(
    run: &Run,
    verb: &str,
    step: Option<&StepId>,
    host: Option<&HostName>,
    description: &str,
) -> AvailableRunCommandView {
    let mut command = format!("baton {verb} {}", run.id);
    if let Some(step) = step {
        command.push_str(&format!(" {}", shell_quote(&step.0)));
    }
    if let Some(host) = host {
        command.push_str(&format!(" --host {host}"));
    }
    command.push_str(" --reason …");
    AvailableRunCommandView {
        verb: verb.to_owned(),
        step: step.cloned(),
        host: host.cloned(),
        says: description.to_owned(),
        command,
        role: "operator".to_owned(),
        refused: None,
    }
}

#[cfg(test)]
mod tests;
