//! Predicts from a dry run which steps would fail after the role transfer, when nothing can be undone any more.
//!
//! Every failed dry run counts, unless an earlier step may provide what is missing.

use baton_model::{
    action::only_looks,
    outcome::Fault,
    plan::{Condition, Plan, Step, Task, Unreachable},
    runbook::strings,
    view::ObservedTask,
};

/// Action families that talk to a server, whose answer changes as the run stops, starts and promotes servers.
const SERVER_FAMILIES: [&str; 5] = ["mssql", "pg", "slony", "sql", "wait"];
/// Parameters that name the file, program or service which an action needs.
const RESOURCE_POINTERS: [&str; 6] = ["/path", "/from", "/name", "/argv/0", "/directory", "/shell"];

/// One line for each task after the transfer that would halt the run at present.
pub fn failures_after_transfer(plan: &Plan, observations: &[ObservedTask]) -> Vec<String> {
    let failures = plan.halting_after_transfer().flat_map(|step| {
        observations.iter().filter(move |observed| observed.step == step.id).filter_map(move |observed| {
            let fault = observed.fault.as_ref()?;
            let task = step.tasks().iter().find(|task| task.host == observed.host)?;
            persists(plan, step, task, fault)
                .then(|| format!("step {} \"{}\" on {}: {fault}", step.id, step.name, task.host))
        })
    });
    failures.collect()
}

/// Whether the fault will still be there when the run reaches the step.
fn persists(plan: &Plan, step: &Step, task: &Task, fault: &Fault) -> bool {
    if fault.is_out_of_reach() {
        return step.unreachable == Unreachable::Fail;
    }
    if fault.is_lasting_refusal() || fault.is_unsupported() {
        return true;
    }
    if task.deferred || fault.is_silence() || fault.is_busy() || step.depends_on_earlier_steps {
        return false;
    }
    let earlier = plan.stages.iter().take_while(|stage| stage.steps.iter().all(|other| other.id != step.id));
    let earlier = earlier.flat_map(|stage| &stage.steps).filter(|step| !matches!(step.condition, Condition::Never(_)));
    !earlier.flat_map(Step::tasks).any(|earlier| may_provide(earlier, task, fault))
}

fn family(task: &Task) -> &str {
    task.action.split('.').next().unwrap_or_default()
}

fn may_provide(earlier: &Task, task: &Task, fault: &Fault) -> bool {
    if only_looks(&earlier.action) {
        return false;
    }
    let lacks_program = fault.is_unstartable_program() && task.params.pointer("/argv/0").is_some();
    if SERVER_FAMILIES.contains(&family(task)) && !lacks_program {
        return family(earlier) == family(task) || (earlier.host == task.host && family(earlier) != "file");
    }
    // Stopping or starting a service does not install it.
    earlier.host == task.host && family(earlier) != "service" && mentions_resource(earlier, task)
}

/// Whether the earlier task names the resource, or a directory that contains it.
fn mentions_resource(earlier: &Task, task: &Task) -> bool {
    let mut texts = Vec::new();
    strings(&earlier.params, &mut texts);
    // Running a program does not create it.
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
