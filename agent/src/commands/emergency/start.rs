//! Starts a host's exclusive components without a run, by reversing their stop actions or with the `start` runbook.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use baton_agent_postgresql::pg::open_for_writes;
use baton_model::{
    action::{Action, ActionParams as _, ActionSpec, Capability, service::ServiceStartParams},
    assignment::{AssignedComponent, LocalStep, RoleAssignment, StopAction},
    outcome::DryRunObservation,
};
use serde_json::json;

use super::refusal;
use crate::{
    action::{ActionFailure, ActionSuccess},
    assignments::server_of,
    probe::{HealthProbe, ProbeResult},
    runner::ActionRunner,
};

/// Crash recovery can take long, and the operator is watching.
const START_TIMEOUT: Duration = Duration::from_secs(3600);

pub(super) async fn run_prechecks(steps: &[LocalStep], runner: &ActionRunner) -> Result<()> {
    for step in steps {
        let Some(remedy) = &step.remedy else { continue };
        if let Err(error) = perform(&Action::parse(&step.action, &step.params)?, step.timeout.to_std(), runner).await {
            let message = format!("precheck \"{}\" failed: {error:#}", step.name);
            return Err(refusal(
                message,
                format!("Nothing was changed. {remedy}. To take control anyway, pass --force."),
            ));
        }
    }
    Ok(())
}

pub(super) async fn start_components(assignment: &RoleAssignment, runner: &ActionRunner) -> Result<()> {
    let mut components = Vec::from_iter(assignment.components.iter().filter(|own| own.exclusive));
    components.retain(|own| !assignment.supervision.replaced_only.contains(&own.component));
    components.sort_by_key(|own| server_of(own).is_none());
    if !assignment.supervision.replaced_only.is_empty() {
        println!("This member was replaced, so it may be fenced. Reverse that by hand: see docs/how-to/emergency.md.");
    } else if components.is_empty() {
        println!("The group has no exclusive component on this host. Start its service by hand.");
    }

    let mut steps = assignment.supervision.start_steps.clone();
    let mut failed = Vec::new();
    let is_impaired = !steps.is_empty() && !find_problems(assignment, runner).await.is_empty();
    for component in components {
        match start(component, &mut steps, is_impaired, runner).await {
            Ok(summary) => println!("{}: {summary}", component.component),
            Err(error) => {
                eprintln!("{}: {error:#}", component.component);
                failed.push(component.component.as_str());
            }
        }
    }

    for problem in find_problems(assignment, runner).await {
        eprintln!("warning: {problem}");
    }

    match failed.is_empty() {
        true => Ok(()),
        false => Err(refusal(
            format!("cannot start {}.", failed.join(", ")),
            "Start it by hand. The agent will not stop it.",
        )),
    }
}

/// Probes the other components, because a server that runs may still be unable to commit.
async fn find_problems(assignment: &RoleAssignment, runner: &ActionRunner) -> Vec<String> {
    let mut problems = Vec::new();
    for component in assignment.components.iter().filter(|own| !own.exclusive) {
        match probe(component, runner).await {
            Ok(ProbeResult::Unhealthy(detail) | ProbeResult::Stopped(detail)) => {
                problems.push(format!("{} fails: {detail}", component.component))
            }
            Ok(_) => {}
            Err(error) => problems.push(format!("cannot check {}: {error:#}", component.component)),
        }
    }
    problems
}

/// Consumes `steps` if the component needs them.
async fn start(
    component: &AssignedComponent,
    steps: &mut Vec<LocalStep>,
    is_impaired: bool,
    runner: &ActionRunner,
) -> Result<String> {
    let stop = component.stop.as_ref().context("it has no stop action")?;
    if let Some(server) = server_of(component) {
        return summary_of(open_for_writes(&server, &runner.context(START_TIMEOUT)).await);
    } else if let Some(reverse) = reverse_of(stop)? {
        return perform(&reverse, START_TIMEOUT, runner).await;
    }

    if is_impaired || !is_running(component, runner).await? {
        for LocalStep { name, action, params, timeout, .. } in steps.drain(..) {
            println!("{name}");
            perform(&Action::parse(&action, &params)?, timeout.to_std(), runner).await.context(name)?;
        }
        ensure!(
            is_running(component, runner).await?,
            "its probe fails, and no further step of a start runbook can run here"
        );
    }
    Ok("it is running".to_owned())
}

async fn is_running(component: &AssignedComponent, runner: &ActionRunner) -> Result<bool> {
    Ok(matches!(probe(component, runner).await?, ProbeResult::Healthy(_)))
}

async fn probe(component: &AssignedComponent, runner: &ActionRunner) -> Result<ProbeResult> {
    let mut probe = HealthProbe::new(&component.probe.clone()?)?;
    Ok(probe.check(&runner.context(component.timeout.to_std())).await)
}

async fn perform(action: &Action, timeout: Duration, runner: &ActionRunner) -> Result<String> {
    let context = runner.context(timeout);
    let action = runner.prepare(action, context.lookup_timeout()).await?;
    match action.observe(&context).await? {
        DryRunObservation::InPlace { note } => Ok(note),
        DryRunObservation::Differs { .. } | DryRunObservation::CannotTell { .. } => {
            summary_of(action.act(&context).await)
        }
    }
}

fn summary_of(result: Result<ActionSuccess, ActionFailure>) -> Result<String> {
    match result {
        Ok(success) => Ok(success.summary),
        Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault)) => Err(fault.into()),
    }
}

fn reverse_of(StopAction { action, params }: &StopAction) -> Result<Option<Action>> {
    let spec = ActionSpec::of(action);
    let (reverse, kept) = if spec.has(Capability::StopsService) {
        (ServiceStartParams::SPEC.name, ["name", "manager"])
    } else if spec.has(Capability::HoldsAddress) {
        (spec.name, ["address", "interface"])
    } else {
        return Ok(None);
    };

    let kept =
        serde_json::Map::from_iter(kept.into_iter().filter_map(|key| Some((key.to_owned(), params.get(key)?.clone()))));
    Ok(Some(Action::parse(reverse, &json!(kept))?))
}
