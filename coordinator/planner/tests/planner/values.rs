//! Tests values in plans: type coercion, member inputs, unregistered variables, and overlapping maintenance windows.

use baton_model::{
    group::Group,
    outcome::Fault,
    parse::parse_group,
    plan::{ExecutionPlan, StepCondition, StepOperation},
};
use baton_planner::{PlanRequest, plan, window_overlap::check_window_overlap};
use serde_json::{Value, json};

use crate::{GROUP, describe_result, group_state, request, test_runbook};

/// Returns the default test group with extra variables and lines.
fn group(vars: &str, more: &str) -> Group {
    let text = GROUP.replace("vars: { service: POM,", &format!("vars: {{ {vars} service: POM,"));
    parse_group("pom.yaml", &format!("{text}{more}")).unwrap_or_else(|faults| panic!("{faults:#?}"))
}

fn plan_runbook(group: &Group, runbook: &str, inputs: &[(&str, &str)]) -> Result<ExecutionPlan, Fault> {
    let inputs = inputs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    plan(
        group,
        &test_runbook(&format!("runbook: move\n{runbook}")),
        &group_state(),
        &PlanRequest { inputs, ..request() },
    )
}

#[test]
fn numbers_are_coerced_to_strings_only_for_string_parameters() {
    let runbook = "steps:
  - { on: pom, exec.run: { argv: [/bin/x, \"${vars.port}\", \"${vars.open}\"], environment: { PORT: \"${vars.port}\" } } }
  - { on: pom, wait.tcp: { host: h, port: \"${vars.port}\" } }
";
    let plan =
        plan_runbook(&group("port: 5432, open: true,", ""), runbook, &[]).unwrap_or_else(|fault| panic!("{fault}"));
    let steps = Vec::from_iter(plan.steps());
    let expected = json!({ "argv": ["/bin/x", "5432", "true"], "environment": { "PORT": "5432" } });
    assert_eq!(steps[0].tasks()[0].params, expected);
    assert_eq!(steps[1].tasks()[0].params["port"], json!(5432));
}

#[test]
fn step_can_target_hosts_of_member_named_in_runbook_input() {
    let runbook = "inputs: { back: { type: member, required: true } }
steps:
  - { on: input.back.database, service.stop: { name: \"${input.back.database.address}\" } }
  - role.rejoined: { member: \"${input.back}\" }
  - role.rejoined: { member: \"${input.back.name}\" }
";
    let group = group("", "");
    let plan = plan_runbook(&group, runbook, &[("back", "db2")]).unwrap_or_else(|fault| panic!("{fault}"));
    let steps = Vec::from_iter(plan.steps());
    assert_eq!((&plan.inputs["back"], &steps[0].tasks()[0].params), (&json!("db2"), &json!({ "name": "10.0.0.2" })));
    let rejoined = StepOperation::Rejoin { member: "db2".parse().expect("a name") };
    assert!(steps[1].work == rejoined && steps[2].work == rejoined, "{:?}", steps[1].work);
    assert_eq!(
        describe_result(plan_runbook(&group, runbook, &[("back", "db9")])),
        "BTN-0130 runbook move cannot start: input back: \"db9\" is not a member of pom (members: db1, db2, db3). Pass inputs as -i name=value."
    );
}

#[test]
fn oversized_list_input_is_rejected() {
    let runbook =
        "inputs: { all: { type: list } }\nsteps:\n  - { on: pom, for: \"${input.all}\", service.stop: { name: x } }\n";
    let group = group("", "");
    let with = |items: usize| {
        let all = vec!["a"; items].join(",");
        describe_result(plan_runbook(&group, runbook, &[("all", all.as_str())]))
    };
    assert!(with(10_000).starts_with("BTN-0137") && with(10_000).contains("larger than 64 KiB"), "{}", with(10_000));
    assert!(
        with(40_000).starts_with("BTN-0190 the inputs of runbook move are too large: 79 KiB in total."),
        "{}",
        with(40_000)
    );
    assert!(with(2).starts_with("planned: "), "{}", with(2));
}

#[test]
fn result_variable_of_empty_loop_is_null() {
    let runbook = "vars: { none: [] }
steps:
  - { on: pom, for: \"${vars.none}\", service.running: { name: x }, register: done }
  - { on: pom, when: done != null, service.stop: { name: x } }
";
    let plan = plan_runbook(&group("", ""), runbook, &[]).unwrap_or_else(|fault| panic!("{fault}"));
    assert_eq!(plan.scope.get("done"), Some(&Value::Null));
    let steps = Vec::from_iter(plan.steps());
    let [only] = steps.as_slice() else { panic!("one step: {steps:?}") };
    assert_eq!(only.condition, StepCondition::Deferred("done != null".to_owned()));
}

#[test]
fn value_substituted_in_quoted_expression_is_escaped() {
    let connection = "connections: { c: { host: h, database: d, user: u } }\n";
    let expected = |vars: &str, expect: &str| {
        let query = format!("sql.query: {{ connection: c, sql: select 1 as n, expect: {expect:?} }}");
        let runbook = format!("steps:\n  - {{ on: pom, {query} }}\n");
        let plan = plan_runbook(&group(vars, connection), &runbook, &[]).unwrap_or_else(|fault| panic!("{fault}"));
        plan.steps().next().expect("a step").tasks()[0].params["expect"].clone()
    };
    let city = "rows[0].n == '${vars.city}'";
    assert_eq!(expected("city: L'Aquila,", city), json!(r"rows[0].n == 'L\'Aquila'"));
    assert_eq!(expected("city: \"x' || 'a' == 'a\",", city), json!(r"rows[0].n == 'x\' || \'a\' == \'a'"));
    assert_eq!(expected("city: Rome,", city), json!("rows[0].n == 'Rome'"));
    assert_eq!(expected(r"city: 'a\\b',", city), json!(r"rows[0].n == 'a\\b'"), "it was escaped already");
    assert_eq!(expected("city: 5,", "rows[0].n == ${vars.city}"), json!("rows[0].n == 5"));
}

#[test]
fn host_without_site_inherits_site_of_its_member() {
    let text = GROUP.replace("db1: { hosts", "db1: { site: east, hosts");
    let group = parse_group("pom.yaml", &text).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let runbook = "steps:
  - { on: old.database, service.stop: { name: \"${host.site}\" } }
  - { name: \"Stop ${item}\", on: pom, for: [a], when: item == 'b', service.stop: { name: x } }
";
    let plan = plan_runbook(&group, runbook, &[]).unwrap_or_else(|fault| panic!("{fault}"));
    let steps = Vec::from_iter(plan.steps());
    assert_eq!(steps[0].tasks()[0].params, json!({ "name": "east" }));
    assert_eq!((steps[0].name.as_str(), steps[1].name.as_str()), ("service.stop", "Stop a"));
}

#[test]
fn parallel_steps_with_non_overlapping_maintenance_windows_only_warn() {
    let windows = "  saturday: { days: [sat], from: '20:00', to: '22:00', time_zone: UTC }\n  late: { days: [sat], from: '21:00', to: '23:00', time_zone: UTC }\n";
    let group = group("", windows);
    let warning_for = |other: &str| {
        let steps = format!("{{ confirm: a, window: saturday }}, {{ confirm: b, window: {other} }}");
        let plan = plan_runbook(&group, &format!("steps:\n  - together: [{steps}]\n"), &[]);
        let plan = plan.unwrap_or_else(|fault| panic!("{fault}"));
        check_window_overlap(&plan.stages[0].steps).map(|fault| fault.to_string())
    };
    assert_eq!(warning_for("late"), None);
    let never = warning_for("night").expect("one is on Saturday, the other on Sunday");
    assert!(
        never.starts_with(
            "BTN-0191 steps 1.1, 1.2 run in parallel, but their maintenance windows (night, saturday) never overlap"
        ),
        "{never}"
    );
}
