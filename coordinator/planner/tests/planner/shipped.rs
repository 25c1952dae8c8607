//! Plans the shipped Horizon DaaS runbooks, including for groups that they were not written for.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    outcome::Fault,
    plan::{ExecutionPlan, PlanStep, StepCondition, StepFailurePolicy, StepOperation},
    time::TimeSpan,
};
use baton_planner::{GroupPlanningState, PlanRequest, plan};
use serde_json::json;

use crate::{describe_result, example::ProductExample, find_step, group_state, has_action, request};

/// Returns the example group of Horizon DaaS appliances (servers). `kind` is `provider` or `tenant`.
fn appliances(kind: &str) -> ProductExample {
    ProductExample::read("horizon-daas", &format!("example-{kind}.yaml"))
}

type RunbookInputPairs<'a> = &'a [(&'a str, &'a str)];

/// Plans a runbook as if member `b` had become primary in a failover.
fn plan_shipped(runbook: &str, group: &ProductExample, inputs: RunbookInputPairs<'_>) -> Result<ExecutionPlan, Fault> {
    let (group, runbook) = group.expand(runbook);
    let inputs = inputs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let request = PlanRequest { runbook: runbook.name.clone(), inputs, ..request() };
    // Simulate an earlier failover by supplying the value that it would have saved under the name `evidence`.
    let facts = BTreeMap::from([("evidence".to_owned(), json!({}))]);
    let situation = GroupPlanningState {
        primary: "b".parse().expect("a name"),
        member_statuses: BTreeMap::new(),
        facts,
        ..group_state()
    };
    plan(&group, &runbook, &situation, &request)
}

/// These runbooks assume a pair of Horizon DaaS appliances (servers), one of which has failed. In a group of three,
/// they could break replication to a healthy appliance.
#[test]
fn runbooks_written_for_two_members_reject_group_with_three() {
    let cases: [(&str, &str, RunbookInputPairs<'_>); 3] = [
        ("promote", "provider", &[]),
        ("promote", "tenant", &[("provider", "sp-a")]),
        ("rejoin", "provider", &[("member", "a")]),
    ];
    for (runbook, group, input) in cases {
        let message = describe_result(plan_shipped(runbook, &appliances(group), input));
        assert!(message.starts_with("planned: "), "{runbook} with two appliances: {message}");
        let three = appliances(group)
            .replace("\nmembers:\n", "\nmembers:\n  c: { site: dc2, hosts: { appliance: third } }\n")
            .replace("\nhosts:\n", "\nhosts:\n  third: { address: 10.0.9.9 }\n");
        let message = describe_result(plan_shipped(runbook, &three, input));
        assert!(message.starts_with("BTN-0139 "), "{runbook} with three appliances: {message}");
        assert!(message.contains(r#"has 3 members, ["a","b","c"]"#), "{runbook}: {message}");
        assert!(message.contains("Keep only b and the "), "what to do, {runbook}: {message}");
    }
}

/// Overwriting a healthy Horizon DaaS appliance (server) would destroy its replication schema or its data.
#[test]
fn promote_and_rejoin_runbooks_refuse_to_overwrite_healthy_member() {
    let provider = appliances("provider");
    let message = describe_result(plan_shipped("rejoin", &provider, &[("member", "b")]));
    assert!(
        message.starts_with("BTN-0139 ") && message.contains("b is the primary, and its data would be replaced"),
        "{message}"
    );
    let tenant = appliances("tenant");
    let cases: [(&str, &ProductExample, RunbookInputPairs<'_>, &str); 2] = [
        ("promote", &provider, &[], "Use the host names from table appliance"),
        ("promote", &tenant, &[("provider", "sp-a")], "the provider's current primary"),
    ];
    for (runbook, group, inputs, wrong_names) in cases {
        let plan = plan_shipped(runbook, group, inputs).expect("a plan");
        let remedies: Vec<&str> =
            plan.steps().filter_map(|step| Some(step.refusal.as_ref()?.remedy.as_str())).collect();
        let [healthy, names] = remedies[..] else { panic!("{runbook}: {remedies:?}") };
        assert!(healthy.contains("is a healthy pair") && names.contains(wrong_names), "{runbook}: {remedies:?}");
    }
}

#[test]
fn promote_before_any_failover_is_refused_by_the_product() {
    let message = describe_result(appliances("provider").plan("promote", "db1", &[]));
    assert!(message.starts_with("BTN-0139 ") && message.contains("has never failed over"), "{message}");
}

#[test]
fn rejoin_is_planned_without_an_earlier_failover() {
    let message = describe_result(appliances("provider").plan("rejoin", "a", &[("member", "b")]));
    assert!(message.starts_with("planned: "), "{message}");
}

#[test]
fn promote_runs_before_stop_hook_before_stopping_dtservice() {
    let hook = "\nhooks: { before_stop: [{ name: Drain, on: old.appliance, service.stop: { name: proxy } }] }\nvars:\n";
    for (kind, inputs) in [("provider", &[][..]), ("tenant", &[("provider", "sp-a")])] {
        let plan = plan_shipped("promote", &appliances(kind).replace("\nvars:\n", hook), inputs).expect("a plan");
        let first = plan.steps().find(|step| !step.id.is_precheck()).expect("a step");
        assert_eq!(first.name, "Drain", "{kind}");
    }
}

/// The av-setup step needs the av-manager service. A Horizon DaaS service provider server counts as having that service
/// only if the group file lists it.
#[test]
fn av_setup_step_is_skipped_without_av_manager_service() {
    let of_services = |services: &str| {
        let group = appliances("provider").with_var(&format!("services: {services}"));
        let plan = plan_shipped("failover", &group, &[]).expect("a plan");
        let step =
            plan.steps().find(|step| step.name.starts_with("Run av-setup")).expect("the plan has the av-setup step");
        !matches!(step.condition, StepCondition::Never(_))
    };
    assert_eq!(["[dtService]", "[dtService, av-manager]"].map(of_services), [false, true]);
}

/// The switchover checks each service in advance. Otherwise a wrong port would only be noticed during the outage, when
/// rollback is no longer possible.
#[test]
fn horizon_switchover_checks_same_services_before_and_after_outage() {
    for group in ["provider", "tenant"] {
        let plan = plan_shipped("switchover", &appliances(group), &[]).expect("a plan");
        let services = |precheck: bool| -> BTreeSet<String> {
            let stages = plan.stages.iter().filter(|stage| stage.precheck == precheck);
            let steps = stages.flat_map(|stage| &stage.steps).filter(|step| step.refusal.is_some() == precheck);
            let asked = steps.flat_map(PlanStep::tasks).filter(|task| task.action == "service.running");
            asked.map(|task| format!("{} {}", task.host, task.params)).collect()
        };
        assert_eq!(services(true).len(), 6, "three services of two appliances");
        assert_eq!(services(true), services(false), "{group}");
    }
}

/// When a service start times out, the agent kills the start command and the half-started service. A retry would start
/// from scratch and time out too, so the timeout must be long.
#[test]
fn starting_horizon_service_has_ten_minute_timeout() {
    let cases: [(&str, &str, RunbookInputPairs<'_>); 5] = [
        ("failover", "tenant", &[]),
        ("promote", "provider", &[]),
        ("promote", "tenant", &[("provider", "sp-a")]),
        ("rejoin", "tenant", &[("member", "a")]),
        ("switchover", "tenant", &[]),
    ];
    for (runbook, group, inputs) in cases {
        let plan = plan_shipped(runbook, &appliances(group), inputs).expect("a plan");
        let starts = |step: &&PlanStep| has_action(step, "service.start");
        let times: BTreeSet<TimeSpan> = plan.steps().filter(starts).map(|step| step.timeout).collect();
        assert_eq!(times, BTreeSet::from([TimeSpan::from_secs(600)]), "{runbook}");
    }
}

/// Parallel edits shorten the outage, which lasts from the first service stop until the services are running again.
#[test]
fn horizon_switchover_edits_files_in_parallel() {
    for group in ["provider", "tenant"] {
        let plan = plan_shipped("switchover", &appliances(group), &[]).expect("a plan");
        let steps = plan.stages.iter().filter(|stage| !stage.precheck).map(|stage| stage.steps.len());
        let files = if group == "tenant" { 3 } else { 1 };
        // Each expected number is the count of parallel steps in one stage. The stages are, in order: service stops,
        // file edits, Slony origin move, change of primary, av-setup, capabilities in each provider's fdb, service
        // starts, HTTP checks and final verification.
        let providers = if group == "tenant" { vec![1, 1] } else { vec![1] };
        let expected = [vec![1, 1, 1, files, files, 1, 1, 1, 1], providers, vec![1, 1, 1, 3, 1]].concat();
        assert_eq!(steps.collect::<Vec<_>>(), expected, "{group}");
    }
}

/// If the Slony origin moved first, an unwritable file would only be noticed when rollback is no longer possible.
#[test]
fn horizon_switchover_edits_files_before_moving_slony_origin() {
    for group in ["provider", "tenant"] {
        let plan = plan_shipped("switchover", &appliances(group), &[]).expect("a plan");
        // Returns, for each file-editing step, the number of hosts on which a rollback restores the old file.
        let edits = |steps: &[&PlanStep]| -> Vec<usize> {
            steps.iter().filter(|step| has_action(step, "file.properties")).map(|step| step.undo.len()).collect()
        };
        let steps: Vec<&PlanStep> = plan.steps().collect();
        let moves = steps.iter().position(|step| step.undo.iter().any(|task| task.action == "slony.move_set"));
        let (before, after) = steps.split_at(moves.expect("the origin moves"));
        let restored = edits(before);
        assert!(restored.len() >= 2 && restored.iter().all(|hosts| *hosts == 2), "{group}: {restored:?}");
        assert!(edits(after).is_empty(), "{group}");
    }
}

/// The switchover target may be lost after the databases were locked against writes. The rollback must therefore not
/// need the target's agent. Otherwise writes would stay blocked until an operator unlocked the databases.
#[test]
fn switchover_rollback_runs_slony_move_on_old_primary_host() {
    for group in ["provider", "tenant"] {
        let plan = plan_shipped("switchover", &appliances(group), &[]).expect("a plan");
        let back = plan.steps().flat_map(|step| &step.undo).find(|task| task.action == "slony.move_set");
        let back = back.expect("the origin moves back");
        assert_eq!(back.params["new_origin"]["name"].as_str(), Some(back.host.as_str()), "{group}");
    }
}

/// The failed Horizon DaaS appliance (server) may have come back with writable databases. A rollback must not let
/// clients connect to it.
#[test]
fn promotion_rollback_starts_application_service_only_on_primary() {
    let cases: [(&str, &str, RunbookInputPairs<'_>); 2] =
        [("promote", "provider", &[]), ("promote", "tenant", &[("provider", "sp-a")])];
    for (runbook, group, inputs) in cases {
        let group = appliances(group);
        let plan = plan_shipped(runbook, &group, inputs).expect("a plan");
        let hosts = |action: &str, undone: bool| -> BTreeSet<String> {
            let tasks = plan.steps().flat_map(|step| if undone { &step.undo[..] } else { step.tasks() });
            tasks.filter(|task| task.action == action).map(|task| task.host.to_string()).collect()
        };
        assert_eq!(hosts("service.stop", false).len(), 2, "{runbook}: it is stopped on both");
        assert_eq!(hosts("service.start", true), hosts("service.start", false), "{runbook}");
    }
}

/// The lost appliance's services may still be running although its agent is unreachable. The failover therefore checks
/// that the service ports are unreachable too.
#[test]
fn horizon_failover_verifies_old_primary_is_unreachable_before_role_transfer() {
    let plan = plan_shipped("failover", &appliances("tenant"), &[]).expect("a plan");
    let works: Vec<&StepOperation> = plan.steps().map(|step| &step.work).collect();
    let proof = works.iter().position(|work| match work {
        StepOperation::ProveUnreachable { endpoints, .. } => {
            *endpoints == ["10.0.1.12:8080", "10.0.1.12:8081", "10.0.1.12:8082"]
        }
        _ => false,
    });
    let transfer = works.iter().position(|work| matches!(work, StepOperation::Transfer { .. }));
    assert!(proof.is_some() && proof < transfer, "{proof:?} {transfer:?}");
}

/// The failed Horizon DaaS appliance (server) may be reachable while its databases are down. Its slon daemons then
/// cannot start, which halts the rollback. The rollback must therefore start the secondary appliance first.
#[test]
fn horizon_failover_rollback_starts_services_on_secondary_before_failed_primary() {
    let plan = plan_shipped("failover", &appliances("provider"), &[]).expect("a plan");
    let steps: Vec<&PlanStep> =
        plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_))).collect();
    let undone = steps.iter().rev().flat_map(|step| &step.undo).filter(|task| task.action.ends_with(".start"));
    let hosts: Vec<&str> = undone.map(|task| task.host.as_str()).collect();
    // Each appliance starts its slon daemons and three services. `sp-b` is the lost appliance.
    assert_eq!(hosts, [["sp-a"; 4], ["sp-b"; 4]].concat());
}

#[test]
fn permanent_failover_runs_its_sql_update_on_service_provider_host() {
    let (provider, tenant) = (appliances("provider"), appliances("tenant"));
    let message = describe_result(plan_shipped("failover", &tenant, &[("permanent", "true")]));
    assert!(message.starts_with("BTN-0139 ") && message.contains("-i provider=HOST"), "{message}");
    let cases: [(&ProductExample, RunbookInputPairs<'_>, &[&str]); 3] = [
        (&provider, &[("permanent", "true")], &["sp-a"]),
        (&tenant, &[("permanent", "true"), ("provider", "sp-b")], &["sp-b"]),
        (&tenant, &[], &[]),
    ];
    for (group, inputs, expected) in cases {
        let plan = plan_shipped("failover", group, inputs).expect("a plan");
        let hosts: Vec<&str> =
            plan.tasks().filter(|task| task.action == "sql.exec").map(|task| task.host.as_str()).collect();
        assert_eq!(hosts, expected, "{inputs:?}");
    }
}

/// A Horizon DaaS tenant can be promoted or failed over permanently. Both runbooks change the same database rows on the
/// service provider server, so they must validate their `provider` input in the same way.
#[test]
fn promotion_and_permanent_failover_run_same_checks_on_service_provider() {
    let tenant = appliances("tenant");
    let checks = |runbook: &str, inputs: RunbookInputPairs<'_>| -> Vec<String> {
        let plan = plan_shipped(runbook, &tenant, inputs).expect("a plan");
        let queries = plan.tasks().filter(|task| task.params["sql"].to_string().contains("'promoted'"));
        queries.map(|task| format!("{} {}", task.params["sql"], task.params["expect"])).collect()
    };
    // Compare only the promotion's first two queries. Its third query just reads the service provider's state again and
    // always passes.
    let promotion = checks("promote", &[("provider", "sp-b")]);
    assert_eq!(checks("failover", &[("permanent", "true"), ("provider", "sp-b")]), promotion[..2]);
}

/// The vendor's av-setup tool writes no marker file. Checking for one by default would fail after the role transfer,
/// during the outage.
#[test]
fn av_setup_marker_file_is_checked_only_when_configured() {
    let marker_path = |line: &str| {
        let group = appliances("tenant").with_var(line);
        let plan = plan_shipped("failover", &group, &[]).expect("a plan");
        let step =
            plan.steps().find(|step| step.name.starts_with("Run av-setup")).expect("the plan has the av-setup step");
        step.tasks()[0].params["unless"]["argv"].as_array().and_then(|argv| argv.last().cloned())
    };
    assert_eq!(marker_path(""), None);
    assert_eq!(marker_path("av_setup_done: /var/av-setup.done"), Some(json!("/var/av-setup.done")));
}

/// Baton omits passwords when it writes Slony's paths (the connection strings between nodes). A slon daemon that relies
/// on a password in a path would then stop replicating.
#[test]
fn failover_precheck_warns_about_passwords_in_slony_paths() {
    let plan = plan_shipped("failover", &appliances("tenant"), &[]).expect("a plan");
    let name = "Check that Slony's paths contain no passwords";
    let step = find_step(&plan, name);
    assert!(step.id.is_precheck() && step.on_failure == StepFailurePolicy::Continue);
    assert!(step.tasks()[0].params["sql"].as_str().is_some_and(|sql| sql.contains(" _slony.sl_path ")));
}

/// Disk space must be checked in advance, because the dump is taken during the outage, after the schema has been
/// dropped.
#[test]
fn dump_disk_space_is_prechecked_only_when_copying_database() {
    let group = appliances("tenant");
    let asked = |copy: &str| {
        let plan = plan_shipped("failover", &group, &[("copy_database", copy)]).expect("a plan");
        let asks = |step: &&PlanStep| has_action(step, "host.room");
        let takes_place = |step: &&PlanStep| !matches!(step.condition, StepCondition::Never(_));
        plan.steps().filter(takes_place).find(asks).map(|step| step.id.is_precheck())
    };
    assert_eq!(["true", "false"].map(asked), [Some(true), None]);
}

/// The failover checks in advance that the databases are readable. Otherwise an unreadable database would only be
/// noticed after the Slony schema was dropped.
#[test]
fn failover_verifies_databases_are_readable_before_dropping_schema() {
    let group = appliances("tenant");
    let plan = plan_shipped("failover", &group, &[("copy_database", "true")]).expect("a plan");
    let steps: Vec<&PlanStep> =
        plan.steps().filter(|step| !matches!(step.condition, StepCondition::Never(_))).collect();
    let at = |is_match: &dyn Fn(&PlanStep) -> bool| {
        steps.iter().position(|step| is_match(step)).expect("the plan has the step")
    };
    let order = [
        at(&|step| step.id.is_precheck() && step.name == "Check that the primary's databases are readable"),
        at(&|step| has_action(step, "service.stop")),
        at(&|step| has_action(step, "slony.caught_up")),
        at(&|step| matches!(step.work, StepOperation::Transfer { .. })),
        at(&|step| has_action(step, "slony.drop")),
        at(&|step| has_action(step, "slony.copy")),
    ];
    assert!(order.is_sorted(), "{order:?}");
}
