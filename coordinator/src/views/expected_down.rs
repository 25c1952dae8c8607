//! Marks the components that are intentionally down, so that they raise no alert.

use std::collections::BTreeSet;

use baton_engine::state::{self, Run, RunPhase, run::StepStatus};
use baton_model::{
    action::{
        ActionSpec,
        Capability::{EditsFiles, Follows, StopsProcesses, StopsServer, StopsService},
    },
    assignment::{AssignedComponent, ComponentHealth, HostRole},
    group::{ComponentProbe, Group},
    plan::RunbookKind,
};
use baton_planner::assign::{assignments, components_without_alert};
use baton_status::view::{ComponentView, ExpectedDowntimeReason};
use serde_json::Value;

use crate::state::definitions;

pub fn mark(components: &mut [ComponentView], definition: &Group, group: &state::Group, run: Option<&Run>) {
    let is_down = |view: &ComponentView| view.health != Some(ComponentHealth::Healthy);
    if !components.iter().any(is_down) {
        return;
    }
    for view in components.iter_mut().filter(|view| is_down(view)) {
        let is_on_standby = view.member.as_ref().is_some_and(|member| *member != group.primary);
        if is_on_standby && definition.components.get(&view.component).is_some_and(|own| own.is_judged_on_primary()) {
            view.expected_down = Some(ExpectedDowntimeReason::Configured);
        }
    }
    let has_conditions = definition.components.values().any(|component| component.alert_when.is_some());
    let run = run.filter(|run| is_progressing(run));
    if run.is_none() && !has_conditions {
        return;
    }
    let situation = definitions::situation_of(group);
    let without_alert: BTreeSet<_> = components_without_alert(definition, &situation);
    let assigned = run.map(|_| assignments(definition, &situation, |_| HostRole::Shared)).unwrap_or_default();
    for view in components.iter_mut().filter(|view| is_down(view) && view.expected_down.is_none()) {
        let mut watched = assigned.get(&view.host).into_iter().flat_map(|assignment| &assignment.components);
        let watched = watched.find(|watched| watched.component == view.component);
        if without_alert.contains(&view.component) {
            view.expected_down = Some(ExpectedDowntimeReason::Configured);
        } else if run.zip(watched).is_some_and(|(run, watched)| is_stopped_by(run, view, watched)) {
            view.expected_down = Some(ExpectedDowntimeReason::ByRun);
        }
    }
}

/// Whether the run is making progress. A run that waits for an operator or a maintenance window does not count, because
/// it may leave a component down for hours.
fn is_progressing(run: &Run) -> bool {
    let waits = run.steps.values().any(|step| matches!(step.verdict, StepStatus::Waiting | StepStatus::AwaitsWindow));
    run.phase == RunPhase::Aborting || (run.phase == RunPhase::Running && !waits && !super::gate::needs_operator(run))
}

fn is_stopped_by(run: &Run, view: &ComponentView, watched: &AssignedComponent) -> bool {
    let failed_before =
        view.health == Some(ComponentHealth::Failed) && view.since.is_some_and(|since| since < run.started.when);
    let awaits_start = run.transferred && view.member.is_some() && view.member == run.plan.new;
    // A route on a shared host leads to the old primary until a later step changes it.
    let awaits_route = run.transferred && view.member.is_none() && view.route.is_some() && !failed_before;
    let is_fenced =
        view.exclusive && run.steps.values().any(|step| matches!(step.verdict, StepStatus::AwaitsLease { .. }));
    let mut tasks =
        run.steps.values().flat_map(|step| &step.tasks).filter(|task| task.host == view.host && task.attempt > 0);
    let moves_role = run.plan.kind != RunbookKind::Maintenance;
    awaits_start
        || awaits_route
        || is_fenced
        || (!failed_before && tasks.any(|task| may_stop(&task.action, &task.params, watched, moves_role)))
}

fn may_stop(action: &str, params: &Value, watched: &AssignedComponent, moves_role: bool) -> bool {
    if watched.stop.as_ref().is_some_and(|stop| stop.action == action && stop.params == *params) {
        return true;
    }
    let service = match (&watched.probe, &watched.stop) {
        (Ok(ComponentProbe::Service(service)), _) => Some(service.name.as_str()),
        (_, Some(stop)) if ActionSpec::of(&stop.action).has(StopsService) => stop.params["name"].as_str(),
        _ => None,
    };
    match ActionSpec::of(action) {
        // Normally only the component's own service counts. In a run that moves the primary role, stopping any service
        // counts as intentionally stopping this component, because one service may take others down with it.
        spec if spec.has(StopsService) => moves_role || service.is_none_or(|service| params["name"] == service),
        spec if spec.has_any(&[StopsProcesses, StopsServer, Follows]) => true,
        spec => moves_role && !spec.is_read_only() && !spec.has(EditsFiles),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixtures::{group_file, stored};

    #[test]
    fn failed_component_raises_no_alert_if_its_alert_condition_is_false() {
        for (home, expected) in [("a", None), ("b", Some(ExpectedDowntimeReason::Configured))] {
            let file = group_file()
                .replace("name: db } } }", &format!("name: db }} }}, alert_when: \"group.primary == '{home}'\" }}"));
            let (definition, group) = stored(&file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
            let failed =
                json!([{ "component": "db", "host": "db1", "member": "a", "exclusive": false, "health": "failed" }]);
            let mut components: Vec<ComponentView> = serde_json::from_value(failed).expect("components");
            mark(&mut components, &definition, &group, None);
            assert_eq!(components[0].expected_down, expected);
        }
    }
}
