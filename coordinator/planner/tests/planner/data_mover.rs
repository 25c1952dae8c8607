//! The shipped runbooks of Teradata's Data Mover. What a site has named is checked, and a group
//! that is older than a variable still works.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use baton_model::{
    expression::{Expression, Scope},
    group::Group,
    parse::{parse_group, parse_runbook},
    plan::{Condition, OnFailure, Plan, Step, Unreachable, Work},
};
use baton_planner::{Request, Situation, plan};
use serde_json::{Value, json};

use crate::{request, situation};

fn shipped(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/runbooks/teradata-data-mover").join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The sample group, with some of its variables changed.
fn group(vars: &[(&str, Value)]) -> Group {
    let mut group =
        parse_group("group.yaml", &shipped("group.yaml")).unwrap_or_else(|faults| panic!("group.yaml: {faults:#?}"));
    group.vars.extend(vars.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
    group
}

fn planned(group: &Group, runbook: &str) -> Plan {
    let file = format!("{runbook}.yaml");
    let runbook = parse_runbook(&file, &shipped(&file)).unwrap_or_else(|faults| panic!("{file}: {faults:#?}"));
    let primary = if file == "switchback.yaml" { "secondary" } else { "primary" };
    let situation = Situation {
        primary: primary.parse().expect("a name"),
        standings: BTreeMap::new(),
        facts: BTreeMap::new(),
        ..situation()
    };
    let request = Request { runbook: runbook.name.clone(), inputs: BTreeMap::new(), ..request() };
    plan(group, &runbook, &situation, &request).unwrap_or_else(|fault| panic!("{file}: {fault}"))
}

/// The conditions for which steps are left out.
fn left_out(plan: &Plan) -> BTreeSet<&str> {
    let conditions = plan.steps().filter_map(|step| match &step.condition {
        Condition::Never(why) => Some(why.as_str()),
        Condition::Always | Condition::Deferred(_) => None,
    });
    conditions.collect()
}

/// The parameters of a step's task on its first host.
fn first<'a>(plan: &'a Plan, name: &str) -> &'a Value {
    let step = plan.steps().find(|step| step.name == name).unwrap_or_else(|| panic!("no step {name:?}"));
    match &step.work {
        Work::Act { tasks } if !tasks.is_empty() => &tasks[0].params,
        other => panic!("{name:?} asks nobody: {other:?}"),
    }
}

const RUNBOOKS: [&str; 3] = ["configure", "failover", "switchback"];
const NO_JOBS: &str = "size(vars.jobs.argv) > 0";
const NO_BROKERS: &str = "size(vars.brokers) > 0";
const NO_REPLICATION: &str = "vars.replication.subscription != ''";
const NO_REPLICATION_CHECK: &str = "vars.replication.subscription != '' && !accepted_data_loss";
const NO_ACCEPTED_LOSS: &str = "accepted_data_loss";
const NO_LOCK_CHECK: &str = "vars.replication.subscription != '' && accepted_data_loss";

#[test]
fn a_group_that_names_nothing_new_does_what_it_did() {
    let mut before = group(&[("daemon_properties", json!("/etc/daemon.properties"))]);
    for new in ["shared_agents", "brokers", "settings", "monitors", "jobs", "replication"] {
        before.vars.remove(new).unwrap_or_else(|| panic!("the sample has no {new}"));
    }
    before.connections.remove("replication").expect("the sample has it");
    for (runbook, expected) in [
        ("configure", BTreeSet::from([NO_JOBS, NO_BROKERS, NO_REPLICATION])),
        ("failover", BTreeSet::from([NO_REPLICATION, NO_REPLICATION_CHECK, NO_ACCEPTED_LOSS, NO_LOCK_CHECK])),
        ("switchback", BTreeSet::from([NO_JOBS, NO_REPLICATION])),
    ] {
        assert_eq!(left_out(&planned(&before, runbook)), expected, "{runbook}");
    }
}

#[test]
fn what_a_site_has_named_is_looked_at_before_anything_stops() {
    let jobs = json!({ "argv": ["/usr/bin/list", "jobs"], "expect": "output == '[]'" });
    let site = group(&[("jobs", jobs.clone()), ("monitors", json!(["dma1"]))]);
    let plan = planned(&site, "configure");
    assert_eq!(left_out(&plan), BTreeSet::from(["!vars.shared_agents", "vars.daemon_properties != ''"]));
    let asked = first(&plan, "No job runs");
    assert_eq!((&asked["argv"], &asked["expect"]), (&jobs["argv"], &jobs["expect"]));
    first(&plan, "dmcluster does not watch the servers from dma1");
    first(&plan, "dmcluster does not watch the servers from one of them");

    let asked = first(&plan, "The settings of all agents name both brokers");
    let expect = Expression::parse(asked["expect"].as_str().expect("text")).expect("an expression");
    let holds = |said: &str| expect.holds(&Scope::from([("output".to_owned(), json!(said))]));
    assert_eq!(holds("broker.url=dm1,dm2"), Ok(true));
    assert_eq!(holds("broker.url=dm1"), Ok(false));
}

/// Nothing is sent without it, and that would be found when Data Mover was restarted.
#[test]
fn a_primary_repository_that_keeps_nothing_for_the_other_one_is_found_before_anything_stops() {
    let plan = planned(&group(&[]), "configure");
    let name = "The primary repository keeps a slot for the secondary one";
    let step = plan.steps().find(|step| step.name == name).expect("it is asked");
    assert!(step.id.is_precheck() && step.refusal.is_some());
    assert_eq!(first(&plan, name)["params"], json!(["datamover_sub"]));
}

/// Data Mover works with the agents that are there, and with many servers one is always under maintenance.
#[test]
fn one_agent_server_that_is_off_keeps_nothing_down() {
    for runbook in RUNBOOKS {
        let plan = planned(&group(&[("shared_agents", json!(false))]), runbook);
        let mut asked = 0;
        for step in plan.steps() {
            let Work::Act { tasks } = &step.work else { continue };
            if !tasks.iter().any(|task| ["dma1", "dmb1"].contains(&task.host.as_str())) {
                continue;
            }
            assert_eq!(step.unreachable, Unreachable::Skip, "{runbook}: {}", step.name);
            let starts = tasks.iter().any(|task| task.action == "service.start");
            assert!(!starts || step.on_failure == OnFailure::Continue, "{runbook}: {}", step.name);
            asked += 1;
        }
        assert!(asked >= 3, "{runbook}: {asked}");
    }
}

/// Each service needs another one when it starts: daemon and agents need the broker, and the REST
/// service needs the daemon.
#[test]
fn an_abort_starts_what_was_stopped_on_the_primary_servers_in_the_right_order() {
    for runbook in ["failover", "configure"] {
        let plan = planned(&group(&[]), runbook);
        let steps: Vec<&Step> = plan.steps().collect();
        let undone = steps.iter().rev().flat_map(|step| &step.undo).filter(|task| task.action == "service.start");
        let mut started: Vec<&str> = undone.filter_map(|task| task.params["name"].as_str()).collect();
        started.retain(|service| *service != "dmsync");
        started.dedup();
        assert_eq!(started, ["activemq", "dsc", "dmagent", "dmdaemon", "dmrest"], "{runbook}");
    }
}

/// If replication is switched off while the daemon still writes, it leaves behind what the
/// repository could still have sent.
#[test]
fn the_subscription_is_switched_off_when_nobody_writes_any_more_and_before_the_role_moves() {
    let plan = planned(&group(&[]), "failover");
    let stage = |name: &str| {
        let place = plan.stages.iter().position(|stage| stage.steps.iter().any(|step| step.name == name));
        place.unwrap_or_else(|| panic!("no step {name:?}"))
    };
    let order = [
        stage("Stop the Data Mover daemon on the primary server"),
        stage("Wait for the secondary repository to apply the remaining changes"),
        stage("The subscription of the secondary repository is disabled"),
        stage("Wait for the apply worker to exit"),
        stage("Advance the sequences of the secondary repository past the existing keys"),
        plan.transfer_stage().expect("the role moves"),
    ];
    assert!(order.is_sorted_by(|one, next| one < next), "{order:?}");
}

/// An automatic failover asks nobody anything, so the group's status must say what is left to do.
#[test]
fn a_failover_says_what_the_bundled_dsa_still_needs() {
    let because = |dsa: bool| {
        let plan = planned(&group(&[("dsa", json!(dsa))]), "failover");
        let transfer = plan.steps().find_map(|step| match &step.work {
            Work::Transfer { because, .. } => because.clone(),
            _ => None,
        });
        transfer.expect("it says why").text
    };
    let plain = "failed over from primary: repositories are no longer synchronized until switchback";
    assert_eq!(because(false), plain);
    let told = because(true);
    assert!(told.starts_with(plain) && told.ends_with("have the broker dm2"), "{told}");
}

/// A repository that nobody has kept synchronized would start with the jobs of three weeks ago.
#[test]
fn a_failover_asks_the_secondary_repository_whether_it_was_kept_up() {
    let plan = planned(&group(&[]), "failover");
    let name = "Check that the subscription is enabled and its initial copy is complete";
    assert!(plan.steps().any(|step| step.name == name && step.id.is_precheck() && step.on_failure == OnFailure::Halt));
    let expect = first(&plan, name)["expect"].as_str().expect("it expects something");
    let expect = Expression::parse(expect).expect("an expression");
    let holds = |rows: Value| expect.holds(&Scope::from([("rows".to_owned(), rows)]));
    let subscription = |enabled: bool, copying: u32| json!([{ "enabled": enabled, "copying": copying }]);
    assert_eq!(holds(subscription(true, 0)), Ok(true));
    assert_eq!(holds(subscription(false, 0)), Ok(false));
    assert_eq!(holds(subscription(true, 1)), Ok(false));
    assert_eq!(holds(json!([])), Ok(false), "there is none");
}

/// Otherwise a full disk, a missing right or an older pg_dump would be found when everything is down.
#[test]
fn a_switchback_tries_its_copies_before_it_stops_anything_that_serves() {
    let plan = planned(&group(&[]), "switchback");
    let at = |name: &str| plan.steps().position(|step| step.name == name).unwrap_or_else(|| panic!("no step {name:?}"));
    let order = [
        "Save the repository of the original server as it was left",
        "Keep it",
        "Keep the dump of a repeated switchback under another name",
        "Try the copy while Data Mover still works",
        "Try to restore the copy while Data Mover still works",
        "The contents of both repositories can be read for the comparison",
        "Stop the REST service on the active server",
        "Copy the repository of the active server to the original server",
    ];
    assert!(order.map(at).is_sorted());
}
