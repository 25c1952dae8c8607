//! Uses a dry run to predict which steps would fail after the primary role has moved, when rollback is no longer
//! possible.
//!
//! A step that fails in the dry run is predicted to fail in the real run, unless an earlier step may create what it
//! needs.

use baton_model::{
    action::Capability::{
        self, ConnectsToDatabase, EditsFiles, Follows, StartsServer, StartsService, UsesLocalServer, Waits,
    },
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, PlannedTask, StepCondition, UnreachableHostPolicy},
    runbook::collect_strings,
};
use baton_status::view::{DryRunFailure, TaskDryRunResult};

/// The actions that query a server. A dry run cannot predict their results, because the run stops, starts and promotes
/// servers.
const QUERIES_SERVER: [Capability; 3] = [ConnectsToDatabase, UsesLocalServer, Waits];
/// JSON pointers to the action parameters that name a file, program or service which the action needs.
const RESOURCE_POINTERS: [&str; 6] = ["/path", "/from", "/name", "/argv/0", "/directory", "/shell"];

/// Returns one line for each task after the role transfer that would currently halt the run.
pub fn failures_after_transfer(plan: &ExecutionPlan, observations: &[TaskDryRunResult]) -> Vec<String> {
    let failures = plan.halting_after_transfer().flat_map(|step| {
        observations.iter().filter(move |observed| observed.step == step.id).filter_map(move |observed| {
            let fault = observed.fault.as_ref()?;
            let task = step.tasks().iter().find(|task| task.host == observed.host)?;
            error_would_persist(plan, step, task, fault).then(|| DryRunFailure { step, host: &task.host, fault }.halt())
        })
    });
    failures.collect()
}

/// Returns whether an error seen in the dry run would still occur when the real run reaches the step.
pub fn error_would_persist(plan: &ExecutionPlan, step: &PlanStep, task: &PlannedTask, fault: &Fault) -> bool {
    if fault.is_unreachable() {
        return step.unreachable == UnreachableHostPolicy::Fail;
    }
    if fault.is_permanent_refusal() || fault.is_unsupported() {
        return true;
    }
    if task.deferred || fault.is_no_response() || fault.is_busy() || step.depends_on_earlier_steps {
        return false;
    }
    let earlier = plan.stages.iter().take_while(|stage| stage.steps.iter().all(|other| other.id != step.id));
    let earlier =
        earlier.flat_map(|stage| &stage.steps).filter(|step| !matches!(step.condition, StepCondition::Never(_)));
    !earlier.flat_map(PlanStep::tasks).any(|earlier| may_create_missing_resource(earlier, task, fault))
}

fn family(task: &PlannedTask) -> &str {
    task.action.split('.').next().unwrap_or_default()
}

fn may_create_missing_resource(earlier: &PlannedTask, task: &PlannedTask, fault: &Fault) -> bool {
    if earlier.spec().is_read_only() {
        return false;
    }
    if fault.code == btn::REPLICATION_CONNECTION_FAILED {
        return may_enable_replication_login(earlier, task);
    }
    let lacks_program = fault.is_unstartable_program() && task.params.pointer("/argv/0").is_some();
    if task.spec().has_any(&QUERIES_SERVER) && !lacks_program {
        return family(earlier) == family(task) || (earlier.host == task.host && !earlier.spec().has(EditsFiles));
    }
    // Ignore earlier `service` actions, because stopping or starting a service cannot install a missing one.
    earlier.host == task.host && !earlier.spec().manages_service() && mentions_resource(earlier, task)
}

/// Returns whether `earlier` may start the upstream server of `task`, or change who may log in to it. A standby accepts
/// the same replication connections as a primary, so a promotion does not count.
fn may_enable_replication_login(earlier: &PlannedTask, task: &PlannedTask) -> bool {
    match earlier.spec() {
        spec if spec.has_any(&[StartsServer, StartsService]) => earlier.host != task.host,
        spec if spec.has(Follows) => earlier.params["upstream"]["host"] != task.params["upstream"]["host"],
        _ if earlier.params.get("password").is_some() && earlier.params["user"] == task.params["upstream"]["user"] => {
            true
        }
        _ => earlier.params.to_string().contains("pg_hba"),
    }
}

/// Returns whether the parameters of `earlier` mention the file, program or service that `task` needs, or a directory
/// that contains it.
fn mentions_resource(earlier: &PlannedTask, task: &PlannedTask) -> bool {
    let mut texts = Vec::new();
    collect_strings(&earlier.params, &mut texts);
    // Ignore the program that the earlier task runs, because running a program does not create it.
    let program = earlier.params.pointer("/argv/0").and_then(|program| program.as_str());
    texts.retain(|text| Some(*text) != program);
    let mut resources = RESOURCE_POINTERS.iter().filter_map(|pointer| task.params.pointer(pointer)?.as_str());
    resources.any(|resource| {
        let contains_it = |directory: &str| {
            let directory = directory.trim_end_matches(['/', '\\']);
            !directory.is_empty() && resource.strip_prefix(directory).is_some_and(|rest| rest.starts_with(['/', '\\']))
        };
        texts.iter().any(|text| text.contains(resource) || text.split_whitespace().any(contains_it))
    })
}
