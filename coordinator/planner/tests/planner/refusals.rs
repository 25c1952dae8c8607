//! Tests the `refuse` key, which turns a step into a check that can prevent the run from starting. The plan must
//! contain these checks with their values resolved. A check that depends on run-time values is an error.

use std::collections::BTreeMap;

use baton_model::plan::{BlockingPrecheck, ExecutionPlan};
use baton_planner::{PlanRequest, plan};

use crate::{describe_result, group_state, request, test_group, test_runbook};

fn plan_prechecks(prechecks: &str) -> Result<ExecutionPlan, baton_model::outcome::Fault> {
    let text = format!("runbook: move\nprechecks:\n{prechecks}\nsteps:\n  - confirm: Go on\n");
    plan(&test_group(), &test_runbook(&text), &group_state(), &PlanRequest { inputs: BTreeMap::new(), ..request() })
}

fn refusals(plan: &ExecutionPlan) -> Vec<Option<BlockingPrecheck>> {
    plan.steps().map(|step| step.refusal.clone()).collect()
}

#[test]
fn blocking_precheck_message_has_its_variables_substituted() {
    let step = "  - on: pom\n    service.stopped: { name: POM }\n";
    let plain = plan_prechecks(step).expect("a plan");
    assert_eq!(refusals(&plain), [None, None]);
    let refusing =
        plan_prechecks(&format!("{step}    refuse: Stop ${{vars.service}} of ${{group.name}}\n    guard: runs\n"));
    let refusing = refusing.expect("a plan");
    let refusal = BlockingPrecheck { remedy: "Stop POM of pom".to_owned(), guard: Some("runs".to_owned()) };
    assert_eq!(refusals(&refusing), [Some(refusal), None]);
    assert_ne!(plain.stages, refusing.stages);
    let skipped =
        plan_prechecks(&format!("{step}    refuse: Stop it\n    when: vars.service == 'other'\n")).expect("a plan");
    assert_eq!(refusals(&skipped), [None, None]);
}

#[test]
fn overriding_blocking_precheck_requires_its_exact_name() {
    let text = "runbook: move\nprechecks:\n  - on: pom\n    service.stopped: { name: POM }\n    refuse: Stop it\n    guard: runs\nsteps:\n  - confirm: Go on\n";
    let with = |guard: &str| {
        let overrides = BTreeMap::from([(guard.to_owned(), "tonight".to_owned())]);
        let request = PlanRequest { inputs: BTreeMap::new(), overrides, ..request() };
        describe_result(plan(&test_group(), &test_runbook(text), &group_state(), &request))
    };
    assert!(with("runs").starts_with("planned: "), "{}", with("runs"));
    let other = with("run");
    assert!(other.starts_with("BTN-0138") && other.contains("runs"), "{other}");
}

#[test]
fn blocking_precheck_cannot_use_results_of_earlier_steps() {
    let register_step = "  - on: old.database\n    service.running: { name: POM }\n    register: found\n";
    let dependent = [
        "    service.stopped: { name: \"${found.name}\" }\n    refuse: Stop it\n",
        "    service.stopped: { name: POM }\n    refuse: Stop ${found.name}\n",
        "    service.stopped: { name: POM }\n    refuse: Stop it\n    when: found.up\n",
    ];
    for step in dependent {
        let message = describe_result(plan_prechecks(&format!("{register_step}  - on: pom\n{step}")));
        assert!(
            message.starts_with("BTN-0137") && message.contains("cannot use results of earlier steps"),
            "{message}"
        );
    }
}
