//! Plans the shipped Avaya POM runbooks for the shipped group, and tests the prechecks and the rollback.

use std::collections::BTreeMap;

use baton_model::{
    expression::{Expression, TemplateRenderer},
    plan::{
        ExecutionPlan, PlanStep, PlannedTask, StepCondition, StepFailurePolicy, StepOperation, UnreachableHostPolicy,
    },
};
use baton_planner::{GroupPlanningState, PlanRequest, plan};
use serde_json::{Value, json};

use crate::{example::ProductExample, find_step, group_state, has_action, request};

fn example() -> ProductExample {
    ProductExample::read("avaya-pom", "example.yaml")
}

/// Plans a runbook for the given group file and inputs.
fn plan_for_group(group: &ProductExample, runbook: &str, inputs: &[(&str, &str)]) -> ExecutionPlan {
    let (group, read) = group.expand(runbook);
    let inputs = inputs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let overrides = BTreeMap::from([("window".to_owned(), "a test".to_owned())]);
    let request = PlanRequest { runbook: read.name.clone(), inputs, overrides, ..request() };
    let situation = GroupPlanningState { member_statuses: BTreeMap::new(), ..group_state() };
    plan(&group, &read, &situation, &request).unwrap_or_else(|fault| panic!("{runbook}: {fault}"))
}

fn plan_shipped(runbook: &str, inputs: &[(&str, &str)]) -> ExecutionPlan {
    plan_for_group(&example(), runbook, inputs)
}

/// Returns the tasks of the blocking prechecks (steps with a `refuse` key), which must pass before the run is created.
fn preflight_tasks(plan: &ExecutionPlan) -> Vec<&PlannedTask> {
    plan.steps().filter(|step| step.refusal.is_some()).flat_map(PlanStep::tasks).collect()
}

/// The switchover first checks every service that it will start. Otherwise a wrong service name or a disabled server
/// would only be noticed after Avaya POM is stopped and its database has moved.
#[test]
fn switchover_checks_all_services_before_stopping_any() {
    let plan = plan_shipped("switchover", &[]);
    let preflight = preflight_tasks(&plan);
    let started: Vec<&PlannedTask> =
        plan.steps().flat_map(PlanStep::tasks).filter(|task| task.action == "service.start").collect();
    assert_eq!(started.len(), 3, "one for each POM server: {started:#?}");
    for start in started {
        let is_checked = preflight.iter().any(|check| {
            (check.action.as_str(), &check.host) == ("service.running", &start.host)
                && check.params["name"] == start.params["name"]
                && check.params["ready"]["services"] == start.params["ready"]["services"]
        });
        assert!(is_checked, "{start:#?}");
    }
    let stopped = plan_shipped("switchover", &[("pom_runs", "false")]);
    assert!(!preflight_actions(&stopped).contains(&"service.running"), "POM is stopped on purpose");
}

/// The precheck of the POM services can fail although they are healthy, so the operator must be able to override it.
/// For example, a systemd unit may be "active (exited)" while its services run, or the ten status scripts may exceed
/// the timeout.
#[test]
fn pom_service_precheck_can_be_overridden() {
    let plan = plan_shipped("switchover", &[]);
    let checks_service = |step: &&PlanStep| has_action(step, "service.running");
    let refusals = plan.steps().filter(checks_service).filter_map(|step| step.refusal.as_ref());
    let guards: Vec<Option<&str>> = refusals.map(|refusal| refusal.guard.as_deref()).collect();
    assert_eq!(guards, [Some("pom-services"); 2]);
}

fn preflight_actions(plan: &ExecutionPlan) -> Vec<&str> {
    preflight_tasks(plan).into_iter().map(|task| task.action.as_str()).collect()
}

/// Avaya POM connects to its database through the availability group listener, so the switchover checks the listener.
/// It also checks POM's login, because SQL Server does not replicate logins.
#[test]
fn switchover_checks_database_access_before_stopping_pom() {
    let plan = plan_shipped("switchover", &[]);
    let tcp_hosts: Vec<&str> = preflight_tasks(&plan)
        .into_iter()
        .filter(|task| task.action == "wait.tcp")
        .map(|task| task.host.as_str())
        .collect();
    assert_eq!(tcp_hosts, ["pom1", "pom2", "pom3"]);
    let asked =
        plan.stages.iter().filter(|stage| stage.precheck).flat_map(|stage| &stage.steps).flat_map(PlanStep::tasks);
    let logins: Vec<&PlannedTask> = asked.filter(|task| reads_logins(task)).collect();
    let hosts: Vec<&str> = logins.iter().map(|task| task.host.as_str()).collect();
    assert_eq!(hosts, ["pomdb2", "pomdb1"]);
    assert_eq!(logins[1].params["params"], json!(["pom", "${login.rows[0].sid}"]), "compared with the other replica");
}

/// The switchover first checks the servers that Avaya POM depends on. Otherwise a license server outage would only be
/// noticed after POM is stopped and its database has moved.
#[test]
fn dependencies_are_checked_before_pom_is_stopped() {
    let group = example().with_var("needs: { licence-server: { host: weblm.example.org, port: 52233 } }");
    for (runbook, inputs) in [("switchover", &[][..]), ("rejoin", &[("member", "db2")])] {
        let plan = plan_for_group(&group, runbook, inputs);
        let asked = preflight_tasks(&plan).into_iter().find(|task| task.params["port"] == 52233).expect(runbook);
        assert_eq!((asked.action.as_str(), asked.host.as_str()), ("wait.tcp", "pom1"));
    }
}

#[test]
fn prechecks_are_skipped_when_their_group_variables_are_missing() {
    let plan = plan_for_group(&example().without_var("listener").without_var("login"), "switchover", &[]);
    let left: Vec<&str> = plan.steps().flat_map(PlanStep::tasks).map(|task| task.action.as_str()).collect();
    assert!(!left.contains(&"wait.tcp") && !plan.steps().flat_map(PlanStep::tasks).any(reads_logins), "{left:?}");
}

fn reads_logins(task: &PlannedTask) -> bool {
    task.params["sql"].as_str().is_some_and(|sql| sql.contains("sys.server_principals"))
}

/// Returns the `expect` expression of the step called `name`, together with the step.
fn rule<'a>(plan: &'a ExecutionPlan, name: &str) -> (Expression, &'a PlanStep) {
    let step = find_step(plan, name);
    let expect = step.tasks()[0].params["expect"].as_str().expect("the task has an expect parameter");
    (Expression::parse(expect).expect("an expression"), step)
}

/// Avaya's documentation says: "Automatic failover of the database is not supported." If SQL Server has automatic
/// failover enabled anyway, a manual switchover must still work.
#[test]
fn switchover_only_warns_about_sql_server_automatic_failover_mode() {
    let plan = plan_shipped("switchover", &[]);
    let (expect, step) = rule(&plan, "Check that automatic failover is disabled on every replica");
    assert_eq!((step.on_failure, &step.refusal), (StepFailurePolicy::Continue, &None));
    for (mode, holds) in [("MANUAL", true), ("AUTOMATIC", false)] {
        let replicas = json!({
            "POMDB1": { "failover_mode": mode },
            "POMDB2": { "failover_mode": "MANUAL" },
            "POMDB3": { "error": "it does not answer" },
        });
        let scope = BTreeMap::from([("replicas".to_owned(), replicas)]);
        assert_eq!(expect.evaluate(&scope), Ok(json!(holds)), "{mode}");
    }
}

/// Pacemaker must not manage the availability group. Without a precheck, that would only be noticed after Avaya POM is
/// stopped.
///
/// The precheck also passes if the availability group has already failed over. The run then only has to record the new
/// primary.
#[test]
fn switchover_precheck_rejects_availability_group_under_pacemaker() {
    let plan = plan_shipped("switchover", &[]);
    let (expect, step) = rule(&plan, "Check that the availability group supports failover without data loss");
    let remedy = &step.refusal.as_ref().expect("the step is a blocking precheck").remedy;
    assert!(remedy.contains("pcs resource move") && !remedy.contains("FAILOVER_MODE"), "{remedy}");
    for (cluster, primary, holds) in [
        ("WSFC", "POMDB1", true),
        ("EXTERNAL", "POMDB1", false),
        ("NONE", "POMDB1", true),
        ("EXTERNAL", "POMDB2", true),
    ] {
        let reported =
            [("cluster_type", cluster), ("primary", primary)].map(|(name, value)| (name.to_owned(), json!(value)));
        assert_eq!(expect.evaluate(&BTreeMap::from(reported)), Ok(json!(holds)), "{cluster}, {primary} is primary");
    }
}

/// An Avaya POM campaign could start between the operator's confirmation and the POM shutdown. To keep that interval
/// short, the confirmations must come after all slow prechecks.
#[test]
fn confirmations_and_custom_queries_are_the_last_prechecks() {
    let checks = "checks: { campaigns: { connection: pomdb1, sql: select 1 as n, expect: 'rows[0].n == 1' } }";
    let plan = plan_for_group(&example().with_var(checks), "switchover", &[]);
    let runs = plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
    let last: Vec<&str> = runs.take_while(|step| step.id.is_precheck()).map(|step| step.name.as_str()).collect();
    let expected = [
        "Confirm that agent-less campaigns (email, SMS, notifications) are not running",
        "Confirm that all agents are logged off from the system",
        "Check by query that all campaigns are stopped",
    ];
    assert_eq!(last[last.len() - 3..], expected);
}

/// Returns the undo actions in rollback order: last step first, and each step's actions as written.
fn rollback_actions(plan: &ExecutionPlan) -> Vec<String> {
    let describe = |task: &PlannedTask| {
        let about =
            task.params.pointer("/connection/server_name").and_then(Value::as_str).unwrap_or(task.host.as_str());
        format!("{} {about}", task.action)
    };
    let steps: Vec<&PlanStep> = plan.steps().collect();
    steps.iter().rev().flat_map(|step| step.undo.iter().map(describe)).collect()
}

/// A rollback must fail the database back before it starts Avaya POM, and start the primary POM server before the
/// others.
#[test]
fn switchover_rollback_restores_old_primary_before_starting_pom() {
    let home = ["mssql.ag.resume POMDB1", "mssql.ag.synchronized POMDB1", "mssql.ag.failover POMDB1"];
    let up = ["service.start pom1", "service.start pom2", "service.start pom3"];
    assert_eq!(rollback_actions(&plan_shipped("switchover", &[])), [home, up].concat());
    let stop = plan_shipped("stop", &[]);
    assert_eq!(rollback_actions(&stop), up);
    let first = stop
        .steps()
        .flat_map(|step| &step.undo)
        .find(|task| task.host.as_str() == "pom1")
        .expect("the step has an undo action");
    assert_eq!(first.params["ready"]["services"].as_array().map(Vec::len), Some(10), "the others wait for all of it");
}

/// Undoing a resume step must suspend data movement only where it was suspended before the run.
#[test]
fn undo_of_resume_step_suspends_only_previously_suspended_databases() {
    let plan = plan_shipped("resume-data-movement", &[("member", "db2")]);
    let undo = plan.steps().flat_map(|step| &step.undo).next().expect("the step has an undo action");
    let paused = |before: Value| {
        let mut scope = plan.scope.clone();
        scope.insert("before".to_owned(), before);
        let host = BTreeMap::from([("host".to_owned(), scope["hosts"][undo.host.as_str()].clone())]);
        TemplateRenderer::new(&scope).render(&undo.params, &host).expect("a value")["databases"].clone()
    };
    let copy = |replica: &str, database: &str| json!({ "replica": replica, "database": database, "reason": null });
    let before = json!({ "paused": [copy("POMDB2", "pom"), copy("POMDB3", "reports")] });
    assert_eq!(paused(before), json!(["pom"]));
    assert_eq!(paused(Value::Null), json!([]), "all databases if the earlier state is unknown");
}

/// The availability group may spell an instance name in a different case than the group file. Comparing names would
/// then fail the check and leave Avaya POM stopped.
#[test]
fn new_primary_is_verified_by_role_not_instance_name() {
    let plan = plan_shipped("switchover", &[]);
    let (expect, step) = rule(&plan, "Check that the selected database node is Primary");
    assert_eq!(step.tasks()[0].params["is"], json!("primary"));
    for (state, holds) in [("ONLINE", true), ("RECOVERING", false)] {
        let replicas = json!({ "pomdb2": { "databases": { "pom": { "state": state } } } });
        let reported = [("primary", json!("pomdb2")), ("replicas", replicas)];
        let scope = BTreeMap::from(reported.map(|(name, value)| (name.to_owned(), value)));
        assert_eq!(expect.evaluate(&scope), Ok(json!(holds)), "{state}");
    }
}

/// The switchover checks the old primary's replicas in parallel with starting Avaya POM. If that check fails, the run
/// continues.
#[test]
fn pom_startup_does_not_wait_for_old_primary() {
    let plan = plan_shipped("switchover", &[]);
    let moved = plan.transfer_stage().expect("the role moves");
    let is_start = |step: &PlanStep| has_action(step, "service.start");
    let start = plan.stages.iter().position(|stage| stage.steps.iter().any(is_start)).expect("POM is started");
    let between = plan.stages[moved + 1..start].iter().flat_map(|stage| &stage.steps).flat_map(PlanStep::tasks);
    assert_eq!(between.map(|task| task.action.as_str()).collect::<Vec<_>>(), [""; 0]);
    let check =
        plan.stages[start].steps.iter().find(|step| !is_start(step)).expect("the stage also checks the old primary");
    assert_eq!((check.tasks()[0].action.as_str(), check.on_failure), ("mssql.ag.role", StepFailurePolicy::Continue));
}

/// The old primary may be down for patching while its data movement is resumed. Avaya POM must still start, because its
/// database is online on the new primary.
#[test]
fn unreachable_old_primary_does_not_block_pom_start() {
    let halting = |plan: &ExecutionPlan, from: usize, host: &str| -> Vec<String> {
        let steps = plan.stages[from..].iter().flat_map(|stage| &stage.steps);
        let host_steps = steps.filter(|step| step.tasks().iter().any(|task| task.host.as_str() == host));
        let non_halting = (StepFailurePolicy::Continue, UnreachableHostPolicy::Skip);
        host_steps
            .filter(|step| (step.on_failure, step.unreachable) != non_halting)
            .map(|step| step.name.clone())
            .collect()
    };
    let plan = plan_shipped("switchover", &[("resume", "true")]);
    let moved = plan.transfer_stage().expect("the role moves");
    assert_eq!(halting(&plan, moved, "pomdb1"), [""; 0]);

    let plan = plan_shipped("resume-data-movement", &[("member", "db2"), ("give_up", "true")]);
    let is_paused = |step: &PlanStep| has_action(step, "mssql.ag.suspend");
    let given_up =
        plan.stages.iter().position(|stage| stage.steps.iter().any(is_paused)).expect("a step suspends data movement");
    assert_eq!(halting(&plan, given_up, "pomdb2"), [""; 0]);
}

/// Each test case has a replica state, in the format that `mssql.ag.role` returns. It also says whether an old primary
/// in that state counts as a healthy standby.
#[test]
fn old_primary_rejoins_only_when_data_movement_is_active() {
    let plan = plan_shipped("switchover", &[]);
    let rejoined = plan
        .steps()
        .find(|step| matches!(step.work, StepOperation::Rejoin { .. }))
        .expect("the plan has a rejoin step");
    let StepCondition::Deferred(when) = &rejoined.condition else { panic!("{:?}", rejoined.condition) };
    let when = Expression::parse(when).expect("an expression");
    let copies = |old: Value, paused: Value| json!({ "replicas": { "POMDB1": old }, "paused": paused });
    let moves = json!({ "role": "SECONDARY", "databases": {} });
    let suspended = json!([{ "replica": "POMDB1", "database": "pom", "reason": "SUSPEND_FROM_PARTNER" }]);
    for (found, is_good) in [
        (copies(moves.clone(), json!([])), true),
        (copies(moves, suspended), false),
        (copies(json!({ "error": "it does not answer" }), json!([])), false),
        // A null result means that the replica state check timed out.
        (Value::Null, false),
    ] {
        let mut scope = plan.scope.clone();
        scope.insert("copies".to_owned(), found.clone());
        assert_eq!(when.evaluate(&scope), Ok(json!(is_good)), "{found}");
    }
}

/// Avaya's documentation says to resume data movement "when POM processes are stopped", and to start POM once the
/// databases are synchronized.
#[test]
fn data_movement_resumes_before_pom_starts() {
    let actions = |plan: &ExecutionPlan| -> Vec<String> {
        let steps = plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_)));
        let after = steps.skip_while(|step| !has_action(step, "mssql.ag.resume"));
        after.take(4).flat_map(PlanStep::tasks).map(|task| task.action.clone()).collect()
    };
    let resumed = ["mssql.ag.resume", "mssql.ag.synchronized", "mssql.ag.suspend"];
    assert_eq!(actions(&plan_shipped("switchover", &[("resume", "true")]))[..3], resumed);
    let member = ("member", "db2");
    assert_eq!(actions(&plan_shipped("resume-data-movement", &[member, ("give_up", "true")])), resumed);
    // Unless the operator sets the `give_up` input, the plan has no step that suspends data movement again. If
    // synchronization fails, the run halts so that the operator can decide.
    let halting = plan_shipped("resume-data-movement", &[member]);
    assert_eq!(actions(&halting), ["mssql.ag.resume", "mssql.ag.synchronized", "service.start"]);
    assert_eq!(rollback_actions(&halting), ["mssql.ag.suspend POMDB2"]);
}

/// Individual Avaya POM services can be started from POM Manager. Stopping POM's system service does not stop those
/// processes, so the runbooks must check that none is left running.
#[test]
fn leftover_pom_processes_are_detected_with_configured_pattern() {
    let group = example().with_var("processes: { arguments_contain: /opt/pom }");
    let checks = |runbook: &str, inputs: &[(&str, &str)]| -> Vec<bool> {
        let plan = plan_for_group(&group, runbook, inputs);
        let checks = plan.steps().flat_map(PlanStep::tasks).filter(|task| task.action == "process.running");
        checks
            .filter(|task| task.params["arguments_contain"] == "/opt/pom")
            .map(|task| task.params["running"] != false)
            .collect()
    };
    // The process pattern is first checked while POM is running. A pattern that never matches could not prove later
    // that POM has stopped.
    assert_eq!(checks("switchover", &[]), [true, true, true, false, false, false]);
    assert_eq!(checks("stop", &[]), [false; 3]);
    assert_eq!(checks("resume-data-movement", &[("member", "db2")]), [false; 3]);
}

/// The input `resumed=true` says that an operator has already resumed data movement by hand, and that Avaya POM is
/// running. The runbook then only has to update Baton's record, so it must not stop POM.
#[test]
fn runbook_makes_no_changes_if_operator_already_resumed_replication() {
    let plan = plan_shipped("resume-data-movement", &[("member", "db2"), ("resumed", "true"), ("start_pom", "false")]);
    let done: Vec<&str> = plan.steps().flat_map(PlanStep::tasks).map(|task| task.action.as_str()).collect();
    assert_eq!(done, ["mssql.ag.role", "mssql.ag.synchronized"]);
}
