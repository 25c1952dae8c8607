//! Tests the shipped Teradata Data Mover runbooks: the order of steps, and the effect of optional settings.

use std::collections::BTreeSet;

use baton_model::{
    expression::{Expression, ExpressionScope},
    plan::{ExecutionPlan, PlanStep, StepCondition, StepFailurePolicy, StepOperation, UnreachableHostPolicy},
};
use serde_json::{Value, json};

use crate::{example::ProductExample, find_step};

fn example() -> ProductExample {
    ProductExample::read("teradata-data-mover", "example.yaml")
}

fn plan_shipped(group: &ProductExample, name: &str) -> ExecutionPlan {
    let primary = if name == "switchback" { "secondary" } else { "primary" };
    group.plan(name, primary, &[]).unwrap_or_else(|fault| panic!("{name}: {fault}"))
}

/// Returns the conditions of the skipped steps.
fn skipped_conditions(plan: &ExecutionPlan) -> BTreeSet<&str> {
    let conditions = plan.steps().filter_map(|step| match &step.condition {
        StepCondition::Never(condition) => Some(condition.as_str()),
        StepCondition::Always | StepCondition::Deferred(_) => None,
    });
    conditions.collect()
}

/// The parameters of a step's task on its first host.
fn first_task_params<'a>(plan: &'a ExecutionPlan, name: &str) -> &'a Value {
    &find_step(plan, name).tasks().first().expect(name).params
}

const RUNBOOKS: [&str; 3] = ["configure", "failover", "switchback"];
const NO_JOBS: &str = "vars.jobs != null";
const NO_BROKERS: &str = "size(vars.brokers) > 0";
const NO_REPLICATION: &str = "vars.replication.subscription != ''";
const NO_REPLICATION_CHECK: &str = "vars.replication.subscription != '' && !accepted_data_loss";
const NO_ACCEPTED_LOSS: &str = "accepted_data_loss";
const NO_LOCK_CHECK: &str = "vars.replication.subscription != '' && accepted_data_loss";

#[test]
fn optional_steps_are_skipped_when_their_settings_are_empty() {
    let group = example().with_var("daemon_properties: /etc/daemon.properties").with_var("brokers: []");
    let group = group.with_var("shared_agents: false");
    let group = group
        .replace("datamover_sub, slot: datamover_sub, publication: datamover_pub", "'', slot: '', publication: ''");
    for (runbook, expected) in [
        ("configure", BTreeSet::from([NO_JOBS, NO_BROKERS, NO_REPLICATION])),
        ("failover", BTreeSet::from([NO_REPLICATION, NO_REPLICATION_CHECK, NO_ACCEPTED_LOSS, NO_LOCK_CHECK])),
        ("switchback", BTreeSet::from([NO_JOBS, NO_REPLICATION])),
    ] {
        assert_eq!(skipped_conditions(&plan_shipped(&group, runbook)), expected, "{runbook}");
    }
}

#[test]
fn plan_includes_optional_checks_that_the_group_configures() {
    let jobs = json!({ "argv": ["/usr/bin/list", "jobs"], "expect": "output == '[]'" });
    let site = example().with_var(&format!("jobs: {jobs}")).with_var("monitors: [dma1]");
    let plan = plan_shipped(&site, "configure");
    assert_eq!(skipped_conditions(&plan), BTreeSet::from(["!vars.shared_agents", "vars.daemon_properties != null"]));
    let asked = first_task_params(&plan, "Check that no job is running");
    assert_eq!((&asked["argv"], &asked["expect"]), (&jobs["argv"], &jobs["expect"]));
    first_task_params(&plan, "Check that dmcluster's monitor is not running on dma1");
    first_task_params(&plan, "Check that dmcluster's monitor is not running on the Data Mover servers");

    let asked = first_task_params(&plan, "Check that all agents are configured with both brokers");
    let expect = Expression::parse(asked["expect"].as_str().expect("text")).expect("an expression");
    let holds = |text: &str| expect.holds(&ExpressionScope::from([("output".to_owned(), json!(text))]));
    assert_eq!(holds("broker.url=dm1,dm2"), Ok(true));
    assert_eq!(holds("broker.url=dm1"), Ok(false));
}

/// The Data Mover repository cannot replicate without its replication slot. Without a precheck, a missing slot would
/// only be noticed after Data Mover has restarted.
#[test]
fn missing_replication_slot_is_detected_in_precheck() {
    let plan = plan_shipped(&example(), "configure");
    let name = "Check that the primary repository has a replication slot for the secondary";
    let step = find_step(&plan, name);
    assert!(step.id.is_precheck() && step.refusal.is_some());
    assert_eq!(first_task_params(&plan, name)["params"], json!(["datamover_sub"]));
}

/// Teradata Data Mover keeps working when some of its agents are down, and a large site always has a server under
/// maintenance. An unreachable Data Mover agent must therefore not halt a run.
#[test]
fn unreachable_data_mover_agent_does_not_halt_run() {
    for runbook in RUNBOOKS {
        let plan = plan_shipped(&example().with_var("shared_agents: false"), runbook);
        let mut asked = 0;
        for step in plan.steps() {
            let tasks = step.tasks();
            if !tasks.iter().any(|task| ["dma1", "dmb1"].contains(&task.host.as_str())) {
                continue;
            }
            assert_eq!(step.unreachable, UnreachableHostPolicy::Skip, "{runbook}: {}", step.name);
            let starts = tasks.iter().any(|task| task.action == "service.start");
            assert!(!starts || step.on_failure == StepFailurePolicy::Continue, "{runbook}: {}", step.name);
            asked += 1;
        }
        assert!(asked >= 3, "{runbook}: {asked}");
    }
}

#[test]
fn configure_runs_before_stop_hook_before_stopping_primary_side() {
    let hook = "\nhooks: { before_stop: [{ name: Drain, on: old.rest, service.stop: { name: proxy } }] }\nvars:\n";
    let plan = plan_shipped(&example().replace("\nvars:\n", hook), "configure");
    let next = plan.steps().skip_while(|step| step.name != "Drain").nth(1).expect("the hook runs");
    assert_eq!(next.name, "Stop the REST service on the primary server");
}

/// Start dependencies: the daemon and agents need the broker, and the REST service needs the daemon.
#[test]
fn rollback_starts_data_mover_services_in_dependency_order() {
    for runbook in ["failover", "configure"] {
        let plan = plan_shipped(&example(), runbook);
        let steps: Vec<&PlanStep> = plan.steps().collect();
        let undone = steps.iter().rev().flat_map(|step| &step.undo).filter(|task| task.action == "service.start");
        let mut started: Vec<&str> = undone.filter_map(|task| task.params["name"].as_str()).collect();
        started.retain(|service| *service != "dmsync");
        started.dedup();
        assert_eq!(started, ["activemq", "dsc", "dmagent", "dmdaemon", "dmrest"], "{runbook}");
    }
}

/// If replication were disabled while the Data Mover daemon still writes, the last changes would never reach the
/// standby repository.
#[test]
fn subscription_is_disabled_after_writes_stop_and_before_role_transfer() {
    let plan = plan_shipped(&example(), "failover");
    let stage = |name: &str| {
        let position = plan.stages.iter().position(|stage| stage.steps.iter().any(|step| step.name == name));
        position.unwrap_or_else(|| panic!("no step {name:?}"))
    };
    let order = [
        stage("Stop the Data Mover daemon on the primary server"),
        stage("Wait for the secondary repository to apply the remaining changes"),
        stage("Disable the secondary repository's subscription"),
        stage("Wait for the apply worker to exit"),
        stage("Advance the sequences of the secondary repository past the existing keys"),
        plan.transfer_stage().expect("the role moves"),
    ];
    assert!(order.is_sorted_by(|one, next| one < next), "{order:?}");
}

/// An automatic failover cannot prompt an operator, so it must list the remaining manual work in the group's status.
#[test]
fn failover_records_remaining_manual_steps_in_group_status() {
    let because = |dsa: bool| {
        let plan = plan_shipped(&example().with_var(&format!("dsa: {dsa}")), "failover");
        let transfer = plan.steps().find_map(|step| match &step.work {
            StepOperation::Transfer { because, .. } => because.clone(),
            _ => None,
        });
        transfer.expect("the transfer step has a reason").text
    };
    let plain = "failed over from primary: repositories are no longer synchronized until switchback";
    assert_eq!(because(false), plain);
    let message = because(true);
    assert!(message.starts_with(plain) && message.ends_with("have the broker dm2"), "{message}");
}

/// If the standby repository was not kept in sync, Data Mover would start with outdated jobs after the failover.
#[test]
fn failover_precheck_requires_enabled_and_synchronized_subscription() {
    let plan = plan_shipped(&example(), "failover");
    let name = "Check that the subscription is enabled and its initial copy is complete";
    assert!(
        plan.steps()
            .any(|step| step.name == name && step.id.is_precheck() && step.on_failure == StepFailurePolicy::Halt)
    );
    let expect = first_task_params(&plan, name)["expect"].as_str().expect("the task has an expect parameter");
    let expect = Expression::parse(expect).expect("an expression");
    let holds = |rows: Value| expect.holds(&ExpressionScope::from([("rows".to_owned(), rows)]));
    let subscription = |enabled: bool, copying: u32| json!([{ "enabled": enabled, "copying": copying }]);
    assert_eq!(holds(subscription(true, 0)), Ok(true));
    assert_eq!(holds(subscription(false, 0)), Ok(false));
    assert_eq!(holds(subscription(true, 1)), Ok(false));
    assert_eq!(holds(json!([])), Ok(false), "there is none");
}

/// The switchback tests the dump and restore while Data Mover is still running. Otherwise a full disk, a missing
/// permission or an outdated pg_dump would only be noticed during the outage.
#[test]
fn switchback_tests_dump_and_restore_before_stopping_services() {
    let plan = plan_shipped(&example(), "switchback");
    let at = |name: &str| plan.steps().position(|step| step.name == name).unwrap_or_else(|| panic!("no step {name:?}"));
    let order = [
        "Dump the original server's repository",
        "Rename the dump to its final name",
        "Keep the dump of a repeated switchback under another name",
        "Test the dump while Data Mover is still running",
        "Test the restore while Data Mover is still running",
        "Test the checksum query on both repositories",
        "Stop the REST service on the active server",
        "Copy the repository of the active server to the original server",
    ];
    assert!(order.map(at).is_sorted());
}
