//! Plans of the runbooks for Genesys Framework: the order of their steps, and what changes with the
//! variables of a group.

use std::{collections::BTreeMap, fs, path::Path};

use baton_model::{
    expression::{Expression, Scope},
    parse::{parse_group, parse_runbook},
    plan::{Condition, OnFailure, Plan, Step, Work},
};
use baton_planner::{Request, Situation, plan};
use serde_json::{Value, json};

use crate::{request, situation};

fn shipped(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/runbooks/genesys-framework").join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn plan_of(file: &str, primary: &str, group: &str, inputs: &[(&str, &str)]) -> Plan {
    let group = parse_group("group.yaml", group).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let runbook = parse_runbook(file, &shipped(file)).unwrap_or_else(|faults| panic!("{file}: {faults:#?}"));
    let situation = Situation { primary: primary.parse().expect("a name"), standings: BTreeMap::new(), ..situation() };
    let inputs = inputs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let request = Request { runbook: runbook.name.clone(), inputs, ..request() };
    plan(&group, &runbook, &situation, &request).unwrap_or_else(|fault| panic!("{file}: {fault}"))
}

/// The names of the steps that a run would carry out, in their order.
fn planned(file: &str, primary: &str, group: &str, inputs: &[(&str, &str)]) -> Vec<String> {
    let steps = plan_of(file, primary, group, inputs).stages.into_iter().flat_map(|stage| stage.steps);
    steps.filter(|step| !matches!(step.condition, Condition::Never(_))).map(|step| step.name).collect()
}

/// Whether a check of the availability group passes if `mssql.ag.role` reports `said`.
fn holds(plan: &Plan, name: &str, said: Value) -> bool {
    let step = plan.steps().find(|step| step.name == name).unwrap_or_else(|| panic!("no step {name:?}"));
    let Work::Act { tasks } = &step.work else { panic!("{name:?} asks nobody") };
    let expect = tasks[0].params["expect"].as_str().expect("it expects something");
    let scope: Scope = serde_json::from_value(said).expect("an object");
    Expression::parse(expect).expect("an expression").holds(&scope).expect("a value")
}

/// It may take hours until data movement has caught up, and a Configuration Server must be
/// available all that time.
#[test]
fn a_switchback_stops_site_2_only_when_node_1_has_everything_and_waits_for_nothing_before_site_1_serves() {
    let steps = planned("switchback.yaml", "site2", &shipped("group.yaml"), &[]);
    let at = |name: &str| {
        steps.iter().position(|step| step == name).unwrap_or_else(|| panic!("there is no {name:?} in {steps:#?}"))
    };
    let order = [
        "Site 2 serves, confserv (config)",
        "Wait until data moves, Synchronized at Node 2 and Synchronizing at Node 1",
        "Wait until Node 1 has everything that Node 2 has, Synchronized",
        "Stop the secondary Message Server at Site 2",
        "Fail over to Node 1",
        "Launch the main live Master Configuration Server, primary",
        "Wait until the databases at Node 2 are Synchronizing",
    ];
    assert!(order.map(at).is_sorted(), "{steps:#?}");
}

#[test]
fn the_names_of_the_live_servers_are_pointed_by_the_groups_program_or_by_a_person_and_not_where_there_are_none() {
    let group = shipped("group.yaml");
    let with_program = group.replace("  # point_name: ", "  point_name: ");
    let without_names: String =
        group.lines().filter(|line| !line.starts_with("  names: ")).collect::<Vec<_>>().join("\n");
    assert!(with_program != group && without_names.len() + 10 < group.len(), "the sample is another one");
    for (runbook, primary, site) in [("failover.yaml", "site1", "Site 2"), ("switchback.yaml", "site2", "Site 1")] {
        let of_names = |group: &str| -> Vec<String> {
            let mut steps = planned(runbook, primary, group, &[]);
            steps.retain(|step| step.contains("example.com") || step.contains("the names"));
            steps
        };
        let [config, backup] = ["config.example.com", "config-backup.example.com"];
        let known = [config, backup].map(|name| format!("{name} is known to the proxies' hosts"));
        let seen = [config, backup].map(|name| format!("{name} leads to {site}, as the proxies' hosts see it"));
        let person = [format!("A person points the names to {site}")];
        let program = [config, backup].map(|name| format!("Point {name} to {site}, by the group's program"));
        assert_eq!(of_names(&group), [&known[..], &person, &seen].concat(), "{runbook}");
        assert_eq!(of_names(&with_program), [&known[..], &program, &seen].concat(), "{runbook}");
        assert_eq!(of_names(&without_names), [""; 0], "{runbook}");
    }
}

/// After a power cut, while the other site is still away, its node is no secondary that follows.
#[test]
fn the_site_that_is_left_starts_alone() {
    let group = shipped("group.yaml");
    let databases = |inputs: &[(&str, &str)]| -> Vec<String> {
        let mut steps = planned("start.yaml", "site2", &group, inputs);
        steps.retain(|step| step.contains(" node"));
        steps
    };
    let alone = databases(&[("alone", "true")]);
    assert_eq!(alone, ["The primary site's node is Primary with every database open, whatever the other node is"]);
    assert_eq!(databases(&[]).len(), 2);
}

/// Once a site is lost, it is too late to find that the other one lacks a login or the cluster its witness. But
/// neither keeps a site from starting.
#[test]
fn a_start_says_what_a_failover_would_lack_and_halts_for_none_of_it() {
    let plan = plan_of("start.yaml", "site1", &shipped("group.yaml"), &[]);
    let name = "The availability group is under a Windows cluster, and no replica fails over by itself";
    for (cluster, mode, is_so) in [("WSFC", "MANUAL", true), ("WSFC", "AUTOMATIC", false), ("NONE", "MANUAL", false)] {
        let replicas = json!({ "NODE1": { "failover_mode": mode }, "NODE2": { "error": "it does not answer" } });
        let said = json!({ "cluster_type": cluster, "replicas": replicas });
        assert_eq!(holds(&plan, name, said), is_so, "{cluster}, {mode}");
    }
    let stage = plan.stages.iter().find(|stage| stage.steps.iter().any(|step| step.name == name));
    let stage = stage.expect("it is asked");
    assert!(stage.precheck && stage.steps.iter().all(|step| step.on_failure == OnFailure::Continue));
    let login = stage.steps.iter().find(|step| step.name == "The login genesys exists at both sites");
    let Work::Act { tasks } = &login.expect("it is asked").work else { panic!("nobody is asked") };
    let hosts: Vec<&str> = tasks.iter().map(|task| task.host.as_str()).collect();
    assert_eq!(hosts, ["node1", "node2"]);
}

/// The server that resolves the names may have been in the lost site.
#[test]
fn a_name_that_nobody_can_look_up_keeps_no_master_down() {
    for (runbook, primary) in [("failover.yaml", "site1"), ("start.yaml", "site2")] {
        let plan = plan_of(runbook, primary, &shipped("group.yaml"), &[]);
        let looks = plan.steps().filter(|step| step.id.is_precheck() && step.name.contains(".example.com"));
        let halts: Vec<OnFailure> = looks.map(|step| step.on_failure).collect();
        assert_eq!(halts, [OnFailure::Continue; 2], "{runbook}");
    }
}

/// Node 2 may go down right after the failover, when no master runs at either site.
#[test]
fn a_switchback_starts_site_1_whether_or_not_node_2_still_answers() {
    let plan = plan_of("switchback.yaml", "site2", &shipped("group.yaml"), &[]);
    let own = json!({ "role": "PRIMARY", "databases": { "config": { "state": "ONLINE" } } });
    let opening = json!({ "role": "PRIMARY", "databases": { "config": { "state": "RECOVERING" } } });
    let silent = json!({ "error": "it does not answer" });
    for (node1, node2, is_so) in [
        (&own, &json!({ "role": "SECONDARY", "databases": {} }), true),
        (&own, &silent, true),
        (&own, &json!({ "role": "RESOLVING", "databases": {} }), false),
        (&opening, &silent, false),
    ] {
        let said = json!({ "primary": "NODE1", "replicas": { "NODE1": node1, "NODE2": node2 } });
        assert_eq!(holds(&plan, "Node 1 is Primary and Node 2 is Secondary", said), is_so, "{node1} {node2}");
    }
}

/// The program that points the names may fail, so that the run halts. Solution Control Server and
/// Message Server run by then.
#[test]
fn no_server_waits_for_the_names() {
    let group = shipped("group.yaml").replace("  # point_name: ", "  point_name: ");
    for (runbook, primary) in [("failover.yaml", "site1"), ("switchback.yaml", "site2")] {
        let plan = plan_of(runbook, primary, &group, &[]);
        let is_pointed = |name: &str| name.starts_with("Point ");
        let stage = plan.stages.iter().find(|stage| stage.steps.iter().any(|step| is_pointed(&step.name)));
        let together: Vec<&str> = stage.expect("they are").steps.iter().map(|step| step.name.as_str()).collect();
        for server in ["Master Solution Control Server", "Message Server"] {
            assert!(together.iter().any(|name| name.contains(server)), "{runbook}, {server}: {together:?}");
        }
    }
}

/// A failover may leave data movement suspended, and SQL Server refuses to move back until the copy
/// has caught up.
#[test]
fn an_abort_after_the_failover_resumes_and_waits_before_it_goes_back() {
    let plan = plan_of("switchback.yaml", "site2", &shipped("group.yaml"), &[]);
    let step = plan.steps().find(|step| step.name == "Fail over to Node 1").expect("it is a step");
    let of_node2 = step.undo.iter().filter(|task| task.host.as_str() == "node2");
    let undone: Vec<(&str, &Value)> =
        of_node2.map(|task| (task.action.as_str(), &task.params["connection"]["server_name"])).collect();
    let there = json!("NODE2");
    let expected = ["mssql.ag.resume", "mssql.ag.synchronized", "mssql.ag.failover"];
    assert_eq!(undone, expected.map(|action| (action, &there)));
}

/// Site 1 may be lost again in the middle. If an undo action waited for its agent, Site 2 would stay
/// stopped although its databases are open.
#[test]
fn an_abort_of_a_switchback_needs_nobody_at_site_1() {
    let plan = plan_of("switchback.yaml", "site2", &shipped("group.yaml"), &[]);
    let undoable: Vec<&Step> = plan.steps().filter(|step| !step.undo.is_empty()).collect();
    assert_eq!(undoable.len(), 7, "both modes, four servers and the failover");
    for step in undoable {
        let Work::Act { tasks } = &step.work else { panic!("{} asks nobody", step.name) };
        let hosts: Vec<&str> = tasks.iter().map(|task| task.host.as_str()).collect();
        assert!(["node2", "conf2", "conf2b"].contains(&hosts[0]), "{}: {hosts:?}", step.name);
        // A second host finds the work done, so that it has nothing to undo.
        assert!(hosts.len() == 1 || step.parallel == Some(1), "{}: {hosts:?}", step.name);
    }
}

/// The backup of a pair takes over from a primary that does not serve yet.
#[test]
fn an_abort_waits_for_the_configuration_server_before_it_starts_the_backup() {
    let plan = plan_of("switchback.yaml", "site2", &shipped("group.yaml"), &[]);
    let name = "Stop the secondary live Master Configuration Server at Site 2, primary";
    let step = plan.steps().find(|step| step.name == name).expect("it is a step");
    assert_eq!(step.undo[0].params["ready"]["probe"]["tcp"]["port"], 8888);
}

/// An aborted failover may have made Node 2 primary already. The next one must not halt for that.
#[test]
fn a_failover_goes_on_where_an_aborted_one_has_forced_node_2() {
    let plan = plan_of("failover.yaml", "site1", &shipped("group.yaml"), &[]);
    let name =
        "Availability Groups status, Node 1 has the question mark and the databases of Node 2 are Not Synchronizing";
    let copy = |role: &str, movement: &str| json!({ "role": role, "databases": { "config": { "synchronization_state": movement } } });
    let silent = json!({ "error": "it does not answer" });
    for (primary, node1, node2, is_so) in [
        (Value::Null, &silent, copy("RESOLVING", "NOT SYNCHRONIZING"), true),
        (Value::Null, &silent, copy("SECONDARY", "SYNCHRONIZED"), false),
        // It is waited for.
        (Value::Null, &silent, silent.clone(), false),
        (json!("NODE1"), &copy("PRIMARY", "SYNCHRONIZED"), copy("SECONDARY", "SYNCHRONIZED"), false),
        (json!("NODE2"), &silent, copy("PRIMARY", "SYNCHRONIZED"), true),
        (json!("NODE2"), &copy("PRIMARY", "SYNCHRONIZED"), copy("PRIMARY", "SYNCHRONIZED"), false),
    ] {
        let said = json!({ "primary": primary, "replicas": { "NODE1": node1, "NODE2": node2 } });
        assert_eq!(holds(&plan, name, said.clone()), is_so, "{said}");
    }
}

/// Otherwise the forced failover would be refused when everything is stopped. The lost site is not asked.
#[test]
fn a_group_of_pacemakers_is_found_before_a_forced_failover_stops_anything() {
    let plan = plan_of("failover.yaml", "site1", &shipped("group.yaml"), &[]);
    let name = "SQL Server itself moves the role; under Pacemaker an administrator first promotes Node 2 there, by its own tools";
    let step = plan.steps().find(|step| step.name == name).expect("it is asked");
    assert!(step.id.is_precheck());
    for (cluster, primary, is_so) in [
        (json!("WSFC"), Value::Null, true),
        (json!("NONE"), Value::Null, true),
        (json!("EXTERNAL"), Value::Null, false),
        (json!("EXTERNAL"), json!("NODE2"), true),
    ] {
        let said = json!({ "cluster_type": cluster, "primary": primary });
        assert_eq!(holds(&plan, name, said), is_so, "{cluster}, {primary} is primary");
    }
}

/// A backup Configuration Server accepts no clients until it takes over, and one server of a pair
/// is enough for the service.
#[test]
fn nothing_waits_for_the_port_of_a_backup_configuration_server() {
    for (runbook, primary) in [("start.yaml", "site1"), ("failover.yaml", "site1"), ("switchback.yaml", "site2")] {
        let plan = plan_of(runbook, primary, &shipped("group.yaml"), &[]);
        let launched = |which: &str| {
            let is_it = |name: &str| name.starts_with("Launch ") && name.contains(which);
            let step = plan.steps().find(|step| is_it(&step.name)).unwrap_or_else(|| panic!("{runbook}: no {which}"));
            let Work::Act { tasks } = &step.work else { panic!("{} asks nobody", step.name) };
            (tasks[0].params["ready"].is_null(), step.on_failure == OnFailure::Continue)
        };
        assert_eq!(launched("Configuration Server, primary"), (false, false), "{runbook}");
        assert_eq!(launched("Configuration Server, backup"), (true, true), "{runbook}");
    }
}

/// With automatic seeding the server copies the database itself, and a restore would conflict with
/// that copy. SQL Server before 2016 does not seed.
#[test]
fn a_database_that_the_server_copies_is_not_restored_too() {
    let plan = plan_of("add-database.yaml", "site1", &shipped("group.yaml"), &[("databases", "crm")]);
    let waits = |step: &Step| match &step.condition {
        Condition::Deferred(condition) => Some((step.name.clone(), condition.clone())),
        Condition::Always | Condition::Never(_) => None,
    };
    let by_hand: Vec<(String, String)> = plan.steps().filter_map(waits).collect();
    assert_eq!(by_hand.len(), 3, "log backup, restore and join: {by_hand:?}");
    for (name, condition) in &by_hand {
        let condition = Expression::parse(condition).expect("an expression");
        let holds = |seeding: Value| condition.holds(&Scope::from([("seeding".to_owned(), seeding)]));
        assert_eq!(holds(json!({ "rows": [{ "automatic": 2 }] })), Ok(false), "{name}");
        assert_eq!(holds(json!({ "rows": [{ "automatic": 0 }] })), Ok(true), "{name}");
        assert_eq!(holds(Value::Null), Ok(true), "{name}");
    }
}

/// Otherwise whoever restores the database later would need a file that only this run knew.
#[test]
fn the_log_backup_of_a_new_database_leaves_no_hole_in_its_chain() {
    let plan = plan_of("add-database.yaml", "site1", &shipped("group.yaml"), &[("databases", "crm")]);
    let logs: Vec<&Value> = plan.tasks().map(|task| &task.params).filter(|params| params["kind"] == "log").collect();
    assert_eq!(logs.len(), 1);
    assert_eq!(logs[0]["copy_only"], true);
}
