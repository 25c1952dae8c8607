//! Tests that every key in a group or runbook file reaches the plan, or the agents that need it.

use baton_model::{
    assignment::HostRole,
    group::{ComponentProbe, Group},
    parse::parse_group,
    plan::{ExecutionPlan, RetryPolicy, StepFailurePolicy, UnreachableHostPolicy},
    time::TimeSpan,
};
use baton_planner::assign::assignments;
use serde_json::{Value, json};

use crate::{GROUP, describe_result, group_state, plan_text};

fn group(more: &str) -> Group {
    parse_group("pom.yaml", &format!("{GROUP}{more}")).unwrap_or_else(|faults| panic!("{faults:#?}"))
}

fn plan_runbook(group: &Group, runbook: &str) -> ExecutionPlan {
    plan_text(group, &format!("runbook: move\n{runbook}")).unwrap_or_else(|fault| panic!("{fault}"))
}

#[test]
fn step_options_are_copied_into_plan() {
    let step = "steps:
  - name: Look
    on: pom
    service.stop: { name: POM }
    parallel: 1
    unreachable: skip
    timeout: 7s
    retry: { attempts: 3, delay: 2s }
    on_failure: continue
    register: found
    keep: kept
    undo: { service.start: { name: POM } }
";
    let planned = plan_runbook(&group(""), step);
    let step = planned.steps().next().expect("a step");
    assert_eq!((step.name.as_str(), step.parallel, step.timeout), ("Look", Some(1), TimeSpan::from_secs(7)));
    assert_eq!(step.retry, RetryPolicy { attempts: 3, delay: TimeSpan::from_secs(2) });
    assert_eq!((step.on_failure, step.unreachable), (StepFailurePolicy::Continue, UnreachableHostPolicy::Skip));
    assert_eq!((step.register.as_deref(), step.keep.as_deref()), (Some("found"), Some("kept")));
    let undo: Vec<String> = step.undo.iter().map(|task| format!("{} {}", task.host, task.action)).collect();
    assert_eq!(undo, ["app1 service.start", "app2 service.start"]);
}

#[test]
fn component_settings_are_sent_to_agents_of_matching_hosts() {
    let components = "components:
  web:
    on: database
    probe: { tcp: { host: '${host.address}', port: 80 } }
    every: 3s
    timeout: 1s
    checks: 4
    exclusive: true
    stop: { service.stop: { name: web } }
";
    let assigned = assignments(&group(components), &group_state(), |_| HostRole::Shared);
    for (host, assignment) in &assigned {
        let Some(watched) = assignment.components.first() else {
            assert!(host.as_str().starts_with("app"), "{host} has no components");
            continue;
        };
        assert_eq!(watched.component.as_str(), "web");
        let Ok(ComponentProbe::Tcp(probe)) = &watched.probe else { panic!("{:?}", watched.probe) };
        assert_eq!((probe.host.starts_with("10.0.0."), probe.port), (true, 80), "{host}");
        assert_eq!((watched.every, watched.timeout), (TimeSpan::from_secs(3), TimeSpan::from_secs(1)));
        assert_eq!((watched.checks, watched.exclusive), (4, true));
        let stop = watched.stop.as_ref().expect("a stop");
        assert_eq!((stop.action.as_str(), &stop.params["name"]), ("service.stop", &json!("web")));
    }
    assert_eq!(assigned.values().filter(|assignment| !assignment.components.is_empty()).count(), 3);
}

#[test]
fn step_parameters_can_use_group_runbook_member_and_host_variables() {
    let text = GROUP
        .replace("db1: { hosts", "db1: { vars: { own: one }, hosts")
        .replace("address: 10.0.0.1 ", "address: 10.0.0.1, site: east, vars: { weight: 5 } ");
    let group = parse_group("pom.yaml", &text).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let name = "${vars.service} ${vars.other} ${old.vars.own} ${host.vars.weight} ${host.site} ${host.address}";
    let steps = format!("steps:\n  - {{ on: old.database, service.stop: {{ name: \"{name}\" }} }}\n");
    let planned = plan_runbook(&group, &format!("vars: {{ service: none, other: more }}\n{steps}"));
    let params: Vec<&Value> = planned.tasks().map(|task| &task.params).collect();
    assert_eq!(params, [&json!({ "name": "POM more one 5 east 10.0.0.1" })]);
}

#[test]
fn confirmation_prompts_and_descriptions_are_copied_unchanged_into_plan() {
    let steps = "description: Move it\nsteps:
  - confirm: Is the fax off?
  - approval: May it go?
  - role.transfer: { detach_old: true, because: it was old }
";
    let planned = plan_runbook(&group(""), steps);
    assert_eq!(planned.description, "Move it");
    let works: Vec<Value> = planned.steps().map(|step| json!(step.work)).collect();
    assert_eq!(works[0], json!({ "work": "confirm", "text": "Is the fax off?" }));
    assert_eq!(works[1], json!({ "work": "approval", "text": "May it go?" }));
    assert_eq!(works[2], json!({ "work": "transfer", "detach_old": true, "because": { "text": "it was old" } }));
    let runbook = "runbook: move
inputs:
  back: { type: member, required: true, description: the member that comes back }
steps:
  - confirm: ready?
";
    let refused = describe_result(plan_text(&group(""), runbook));
    assert!(refused.contains("input back (the member that comes back) is missing"), "{refused}");
}
