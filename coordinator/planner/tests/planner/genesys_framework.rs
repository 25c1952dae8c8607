//! Tests the Genesys Framework runbooks: step order, and the effect of group variables.

use baton_model::{
    expression::{Expression, ExpressionScope},
    plan::{ExecutionPlan, PlanStep, StepCondition, StepFailurePolicy},
};
use serde_json::{Value, json};

use crate::{example::ProductExample, find_step, task_hosts};

fn example() -> ProductExample {
    ProductExample::read("genesys-framework", "example.yaml")
}

fn plan_of(name: &str, primary: &str, group: &ProductExample, inputs: &[(&str, &str)]) -> ExecutionPlan {
    group.plan(name, primary, inputs).unwrap_or_else(|fault| panic!("{name}: {fault}"))
}

/// Returns the names of the steps that would run, in order.
fn step_names(name: &str, primary: &str, group: &ProductExample, inputs: &[(&str, &str)]) -> Vec<String> {
    let steps = plan_of(name, primary, group, inputs).stages.into_iter().flat_map(|stage| stage.steps);
    steps.filter(|step| !matches!(step.condition, StepCondition::Never(_))).map(|step| step.name).collect()
}

/// Whether the named availability group check passes if `mssql.ag.role` returns `output`.
fn check_passes(plan: &ExecutionPlan, name: &str, output: Value) -> bool {
    let expect = find_step(plan, name).tasks()[0].params["expect"].as_str().expect("it expects something");
    let scope: ExpressionScope = serde_json::from_value(output).expect("an object");
    Expression::parse(expect).expect("an expression").holds(&scope).expect("a value")
}

/// The availability group may take hours to synchronize Node 1, the database server at Site 1. A Genesys Configuration
/// Server must stay available during that time, so the services at Site 2 are stopped only afterwards.
#[test]
fn switchback_stops_site_2_only_after_node_1_is_synchronized() {
    let steps = step_names("switchback", "site2", &example(), &[]);
    let at = |name: &str| {
        steps.iter().position(|step| step == name).unwrap_or_else(|| panic!("there is no {name:?} in {steps:#?}"))
    };
    let order = [
        "Check that confserv is running at site2 (config)",
        "Wait until node2 is Synchronized and node1 is Synchronizing",
        "Wait until node1 is Synchronized with node2",
        "Stop the secondary Message Server at site2",
        "Fail over to node1",
        "Launch the main live Master Configuration Server, primary",
        "Wait until the databases at node2 are Synchronizing",
    ];
    assert!(order.map(at).is_sorted(), "{steps:#?}");
}

#[test]
fn dns_update_is_scripted_manual_or_skipped_as_configured() {
    let group = example();
    let with_program = example().with_var("point_name: /opt/point-name");
    let without_names = example().without_var("names");
    for (runbook, primary, site) in [("failover", "site1", "site2"), ("switchback", "site2", "site1")] {
        let of_names = |group: &ProductExample| -> Vec<String> {
            let mut steps = step_names(runbook, primary, group, &[]);
            steps.retain(|step| step.contains("example.com") || step.contains("the DNS names"));
            steps
        };
        let [config, backup] = ["config.example.com", "config-backup.example.com"];
        let known = [config, backup].map(|name| format!("Check that {name} resolves on the proxy hosts"));
        let seen = [config, backup].map(|name| format!("Wait until {name} resolves to {site} on the proxy hosts"));
        let person = [format!("Ask the operator to point the DNS names to {site}")];
        let program = [config, backup].map(|name| format!("Point {name} to {site} with the configured command"));
        assert_eq!(of_names(&group), [&known[..], &person, &seen].concat(), "{runbook}");
        assert_eq!(of_names(&with_program), [&known[..], &program, &seen].concat(), "{runbook}");
        assert_eq!(of_names(&without_names), [""; 0], "{runbook}");
    }
}

/// After a power failure, the other site may still be down. With `alone=true`, the start runbook does not require that
/// site's database node to be a connected secondary.
#[test]
fn one_site_can_be_started_while_the_other_is_down() {
    let group = example();
    let databases = |inputs: &[(&str, &str)]| -> Vec<String> {
        let mut steps = step_names("start", "site2", &group, inputs);
        steps.retain(|step| step.contains(" node"));
        steps
    };
    let alone = databases(&[("alone", "true")]);
    assert_eq!(alone, ["Check that the primary site's node is Primary with every database online"]);
    assert_eq!(databases(&[]).len(), 2);
}

/// A missing login or cluster witness would break a later failover, so the start runbook checks for both. It only
/// reports these problems, and starts the services anyway.
#[test]
fn start_runbook_reports_failover_problems_without_halting() {
    let plan = plan_of("start", "site1", &example(), &[]);
    let name = "Check that the availability group uses a Windows cluster without automatic failover";
    for (cluster, mode, passes) in [("WSFC", "MANUAL", true), ("WSFC", "AUTOMATIC", false), ("NONE", "MANUAL", false)] {
        let replicas = json!({ "NODE1": { "failover_mode": mode }, "NODE2": { "error": "it does not answer" } });
        let output = json!({ "cluster_type": cluster, "replicas": replicas });
        assert_eq!(check_passes(&plan, name, output), passes, "{cluster}, {mode}");
    }
    let stage = plan.stages.iter().find(|stage| stage.steps.iter().any(|step| step.name == name));
    let stage = stage.expect("the plan has the check");
    assert!(stage.precheck && stage.steps.iter().all(|step| step.on_failure == StepFailurePolicy::Continue));
    let login = stage.steps.iter().find(|step| step.name == "Check that the login genesys exists at both sites");
    assert_eq!(task_hosts(login.expect("the plan has the login check")), ["node1", "node2"]);
}

/// The DNS server may have been in the lost site, so a failed DNS precheck must not halt the run.
#[test]
fn failed_dns_precheck_does_not_halt_failover() {
    for (runbook, primary) in [("failover", "site1"), ("start", "site2")] {
        let plan = plan_of(runbook, primary, &example(), &[]);
        let checks = plan.steps().filter(|step| step.id.is_precheck() && step.name.contains(".example.com"));
        let halts: Vec<StepFailurePolicy> = checks.map(|step| step.on_failure).collect();
        assert_eq!(halts, [StepFailurePolicy::Continue; 2], "{runbook}");
    }
}

/// Node 2, the database server at Site 2, may go down right after the database has failed over to Site 1. At that
/// moment, neither site runs a Master Configuration Server. The runbook must still start the services at Site 1.
#[test]
fn switchback_starts_site_1_even_if_node_2_is_unreachable() {
    let plan = plan_of("switchback", "site2", &example(), &[]);
    let own = json!({ "role": "PRIMARY", "databases": { "config": { "state": "ONLINE" } } });
    let opening = json!({ "role": "PRIMARY", "databases": { "config": { "state": "RECOVERING" } } });
    let unreachable = json!({ "error": "it does not answer" });
    for (node1, node2, passes) in [
        (&own, &json!({ "role": "SECONDARY", "databases": {} }), true),
        (&own, &unreachable, true),
        (&own, &json!({ "role": "RESOLVING", "databases": {} }), false),
        (&opening, &unreachable, false),
    ] {
        let output = json!({ "primary": "NODE1", "replicas": { "NODE1": node1, "NODE2": node2 } });
        assert_eq!(
            check_passes(&plan, "Check that node1 is Primary and node2 is Secondary", output),
            passes,
            "{node1} {node2}"
        );
    }
}

/// The DNS update may fail and halt the run. Solution Control Server and Message Server must already be running when
/// that happens.
#[test]
fn servers_start_in_parallel_with_dns_update() {
    let group = example().with_var("point_name: /opt/point-name");
    for (runbook, primary) in [("failover", "site1"), ("switchback", "site2")] {
        let plan = plan_of(runbook, primary, &group, &[]);
        let is_pointed = |name: &str| name.starts_with("Point ");
        let stage = plan.stages.iter().find(|stage| stage.steps.iter().any(|step| is_pointed(&step.name)));
        let together: Vec<&str> =
            stage.expect("the plan has a DNS update stage").steps.iter().map(|step| step.name.as_str()).collect();
        for server in ["Master Solution Control Server", "Message Server"] {
            assert!(together.iter().any(|name| name.contains(server)), "{runbook}, {server}: {together:?}");
        }
    }
}

/// A failover may leave data movement suspended, and SQL Server refuses to fail back until the secondary replica has
/// caught up.
#[test]
fn rollback_resumes_data_movement_before_failing_back() {
    let plan = plan_of("switchback", "site2", &example(), &[]);
    let step = find_step(&plan, "Fail over to node1");
    let of_node2 = step.undo.iter().filter(|task| task.host.as_str() == "node2");
    let undone: Vec<(&str, &Value)> =
        of_node2.map(|task| (task.action.as_str(), &task.params["connection"]["server_name"])).collect();
    let server_name = json!("NODE2");
    let expected = ["mssql.ag.resume", "mssql.ag.synchronized", "mssql.ag.failover"];
    assert_eq!(undone, expected.map(|action| (action, &server_name)));
}

/// Site 1 may be lost again during the switchback. If the rollback waited for an agent at Site 1, the services at Site
/// 2 would stay stopped although their databases are online.
#[test]
fn switchback_rollback_needs_no_agent_at_site_1() {
    let plan = plan_of("switchback", "site2", &example(), &[]);
    let undoable: Vec<&PlanStep> = plan.steps().filter(|step| !step.undo.is_empty()).collect();
    assert_eq!(undoable.len(), 7, "both modes, four servers and the failover");
    for step in undoable {
        let hosts = task_hosts(step);
        assert!(["node2", "conf2", "conf2b"].contains(&hosts[0]), "{}: {hosts:?}", step.name);
        // A step with several hosts must run on one host at a time. The first host does the work. The second finds it
        // already done, so a rollback has nothing to undo there.
        assert!(hosts.len() == 1 || step.parallel == Some(1), "{}: {hosts:?}", step.name);
    }
}

/// If the backup Genesys Configuration Server started before the primary one was ready, it would take over.
#[test]
fn rollback_waits_for_primary_configuration_server_before_starting_backup() {
    let plan = plan_of("switchback", "site2", &example(), &[]);
    let name = "Stop the secondary live Master Configuration Server at site2, primary";
    let step = find_step(&plan, name);
    assert_eq!(step.undo[0].params["ready"]["probe"]["tcp"]["port"], 8888);
}

/// An aborted failover may already have made Node 2 primary. That must not halt the next failover.
#[test]
fn failover_proceeds_when_aborted_run_already_promoted_node_2() {
    let plan = plan_of("failover", "site1", &example(), &[]);
    let name = "Check that node1 is unreachable and the databases at node2 are Not Synchronizing (if it still runs, stop its SQL Server)";
    let copy = |role: &str, movement: &str| json!({ "role": role, "databases": { "config": { "synchronization_state": movement } } });
    let unreachable = json!({ "error": "it does not answer" });
    for (primary, node1, node2, passes) in [
        (Value::Null, &unreachable, copy("RESOLVING", "NOT SYNCHRONIZING"), true),
        (Value::Null, &unreachable, copy("SECONDARY", "SYNCHRONIZED"), false),
        // Both nodes are unreachable, so the check does not pass yet and keeps waiting for Node 2.
        (Value::Null, &unreachable, unreachable.clone(), false),
        (json!("NODE1"), &copy("PRIMARY", "SYNCHRONIZED"), copy("SECONDARY", "SYNCHRONIZED"), false),
        (json!("NODE2"), &unreachable, copy("PRIMARY", "SYNCHRONIZED"), true),
        (json!("NODE2"), &copy("PRIMARY", "SYNCHRONIZED"), copy("PRIMARY", "SYNCHRONIZED"), false),
    ] {
        let output = json!({ "primary": primary, "replicas": { "NODE1": node1, "NODE2": node2 } });
        assert_eq!(check_passes(&plan, name, output.clone()), passes, "{output}");
    }
}

/// SQL Server rejects a forced failover under Pacemaker. Without a precheck, that would only be noticed after all
/// services are stopped. The precheck does not query the lost site.
#[test]
fn forced_failover_precheck_detects_pacemaker_cluster() {
    let plan = plan_of("failover", "site1", &example(), &[]);
    let name = "Check that SQL Server can move the role (under Pacemaker, promote node2 with Pacemaker first)";
    let step = find_step(&plan, name);
    assert!(step.id.is_precheck());
    for (cluster, primary, passes) in [
        (json!("WSFC"), Value::Null, true),
        (json!("NONE"), Value::Null, true),
        (json!("EXTERNAL"), Value::Null, false),
        (json!("EXTERNAL"), json!("NODE2"), true),
    ] {
        let output = json!({ "cluster_type": cluster, "primary": primary });
        assert_eq!(check_passes(&plan, name, output), passes, "{cluster}, {primary} is primary");
    }
}

/// A backup Genesys Configuration Server accepts no clients until it takes over, so its port cannot be checked. A
/// failure to start it does not halt the run, because one server of the pair is enough. In `start`, the backup may
/// already have taken over, so the same holds for the primary.
#[test]
fn starting_backup_configuration_server_does_not_wait_for_its_port() {
    for (runbook, primary) in [("start", "site1"), ("failover", "site1"), ("switchback", "site2")] {
        let plan = plan_of(runbook, primary, &example(), &[]);
        let launched = |which: &str| {
            let is_match = |name: &str| name.starts_with("Launch ") && name.contains(which);
            let step =
                plan.steps().find(|step| is_match(&step.name)).unwrap_or_else(|| panic!("{runbook}: no {which}"));
            (step.tasks()[0].params["ready"].is_null(), step.on_failure == StepFailurePolicy::Continue)
        };
        assert_eq!(launched("Configuration Server, primary"), (false, runbook == "start"), "{runbook}");
        assert_eq!(launched("Configuration Server, backup"), (true, true), "{runbook}");
    }
}

/// With automatic seeding, SQL Server copies the database itself, and a restore would conflict with that copy. Versions
/// before SQL Server 2016 have no automatic seeding and still need the restore.
#[test]
fn add_database_runbook_skips_restore_with_automatic_seeding() {
    let plan = plan_of("add-database", "site1", &example(), &[("databases", "crm")]);
    let waits = |step: &PlanStep| match &step.condition {
        StepCondition::Deferred(condition) => Some((step.name.clone(), condition.clone())),
        StepCondition::Always | StepCondition::Never(_) => None,
    };
    let by_hand: Vec<(String, String)> = plan.steps().filter_map(waits).collect();
    assert_eq!(by_hand.len(), 3, "log backup, restore and join: {by_hand:?}");
    for (name, condition) in &by_hand {
        let condition = Expression::parse(condition).expect("an expression");
        let holds = |seeding: Value| condition.holds(&ExpressionScope::from([("seeding".to_owned(), seeding)]));
        assert_eq!(holds(json!({ "rows": [{ "automatic": 2 }] })), Ok(false), "{name}");
        assert_eq!(holds(json!({ "rows": [{ "automatic": 0 }] })), Ok(true), "{name}");
        assert_eq!(holds(Value::Null), Ok(true), "{name}");
    }
}

/// A regular log backup would break the backup chain: a later restore would need a file that only this run knows about.
#[test]
fn add_database_runbook_takes_copy_only_log_backup() {
    let plan = plan_of("add-database", "site1", &example(), &[("databases", "crm")]);
    let logs: Vec<&Value> = plan.tasks().map(|task| &task.params).filter(|params| params["kind"] == "log").collect();
    assert_eq!(logs.len(), 1);
    assert_eq!(logs[0]["copy_only"], true);
}
