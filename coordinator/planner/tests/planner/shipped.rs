//! Shipped runbooks, planned for groups for which they were not written.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use baton_model::{
    group::Group,
    outcome::Fault,
    parse::{parse_group, parse_runbook},
    plan::{Condition, OnFailure, Plan, Step, Work},
    time::Span,
};
use baton_planner::{Request, Situation, plan};
use serde_json::json;

use crate::{refusal, request, situation};

fn shipped(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/runbooks/horizon-daas").join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// A shipped group of appliances after a failover to `b`. With `third` it has one more appliance.
fn appliances(file: &str, third: bool) -> Group {
    let mut text = shipped(file);
    if third {
        text = text.replace("\nmembers:\n", "\nmembers:\n  c: { site: dc2, hosts: { appliance: third } }\n");
        text = text.replace(
            "\nhosts:\n",
            "\nhosts:\n  third: { address: 10.0.9.9, vars: { root: \"\", slon_scripts: {} } }\n",
        );
    }
    parse_group(file, &text).unwrap_or_else(|faults| panic!("{file}: {faults:#?}"))
}

type Inputs<'a> = &'a [(&'a str, &'a str)];

fn planned(runbook: &str, group: &Group, inputs: Inputs<'_>) -> Result<Plan, Fault> {
    let runbook = parse_runbook(runbook, &shipped(runbook)).unwrap_or_else(|faults| panic!("{runbook}: {faults:#?}"));
    let inputs = inputs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let request = Request { runbook: runbook.name.clone(), inputs, ..request() };
    // The fact that the failover has kept.
    let facts = BTreeMap::from([("evidence".to_owned(), json!({}))]);
    let situation =
        Situation { primary: "b".parse().expect("a name"), standings: BTreeMap::new(), facts, ..situation() };
    plan(group, &runbook, &situation, &request)
}

/// The runbooks assume that the group's other member has failed. With two others, the first would
/// lose its replication whether it has failed or not.
#[test]
fn a_third_appliance_is_never_taken_for_the_failed_one() {
    let cases: [(&str, &str, Inputs<'_>); 3] = [
        ("promote-provider.yaml", "group-provider.yaml", &[]),
        ("promote-tenant.yaml", "group-tenant.yaml", &[("provider", "sp-a")]),
        ("rejoin.yaml", "group-provider.yaml", &[("member", "a")]),
    ];
    for (runbook, group, input) in cases {
        let told = refusal(planned(runbook, &appliances(group, false), input));
        assert!(told.starts_with("planned: "), "{runbook} with two appliances: {told}");
        let told = refusal(planned(runbook, &appliances(group, true), input));
        assert!(told.starts_with("BTN-0139 "), "{runbook} with three appliances: {told}");
        assert!(told.contains(r#"has 3 members, ["a","b","c"]"#), "{runbook}: {told}");
        assert!(told.contains("Leave b and the "), "what to do, {runbook}: {told}");
    }
}

/// Its replication schema or its data would be lost.
#[test]
fn no_appliance_that_is_well_is_promoted_from_or_replaced() {
    let provider = appliances("group-provider.yaml", false);
    let told = refusal(planned("rejoin.yaml", &provider, &[("member", "b")]));
    assert!(
        told.starts_with("BTN-0139 ") && told.contains("b is the primary, and its data would be replaced"),
        "{told}"
    );
    let tenant = appliances("group-tenant.yaml", false);
    let cases: [(&str, &Group, Inputs<'_>, &str); 2] = [
        ("promote-provider.yaml", &provider, &[], "as table appliance does"),
        ("promote-tenant.yaml", &tenant, &[("provider", "sp-a")], "the provider's present primary"),
    ];
    for (runbook, group, inputs, wrong_names) in cases {
        let plan = planned(runbook, group, inputs).expect("a plan");
        let remedies: Vec<&str> =
            plan.steps().filter_map(|step| Some(step.refusal.as_ref()?.remedy.as_str())).collect();
        let [healthy, names] = remedies[..] else { panic!("{runbook}: {remedies:?}") };
        assert!(healthy.contains("is a healthy pair") && names.contains(wrong_names), "{runbook}: {remedies:?}");
    }
}

/// A provider has no av-manager unless its group says so.
#[test]
fn av_setup_runs_only_where_av_manager_is() {
    let of_services = |services: &str| {
        let text = shipped("group-provider.yaml").replace("[dtService, av-manager, diagnose]", services);
        let group = parse_group("group.yaml", &text).unwrap_or_else(|faults| panic!("{faults:#?}"));
        let plan = planned("enable-writes.yaml", &group, &[]).expect("a plan");
        let step = plan.steps().find(|step| step.name.starts_with("Run av-setup")).expect("it is a step");
        !matches!(step.condition, Condition::Never(_))
    };
    assert_eq!(["[dtService]", "[dtService, av-manager]"].map(of_services), [false, true]);
}

/// Otherwise a wrong port would be found when everything is down and the role cannot move back.
#[test]
fn a_switchover_of_appliances_asks_first_for_what_it_waits_for_at_its_end() {
    for group in ["group-provider.yaml", "group-tenant.yaml"] {
        let plan = planned("switchover.yaml", &appliances(group, false), &[]).expect("a plan");
        let services = |precheck: bool| -> BTreeSet<String> {
            let stages = plan.stages.iter().filter(|stage| stage.precheck == precheck);
            let steps = stages.flat_map(|stage| &stage.steps).filter(|step| step.refusal.is_some() == precheck);
            let tasks = steps.flat_map(|step| if let Work::Act { tasks } = &step.work { &tasks[..] } else { &[] });
            let asked = tasks.filter(|task| task.action == "service.running");
            asked.map(|task| format!("{} {}", task.host, task.params)).collect()
        };
        assert_eq!(services(true).len(), 6, "three services of two appliances");
        assert_eq!(services(true), services(false), "{group}");
    }
}

/// The agent ends a start that takes too long, and the half-started service with it. The next
/// attempt would end the same way.
#[test]
fn a_slow_appliance_has_the_time_to_start_its_services() {
    let cases: [(&str, Inputs<'_>); 5] = [
        ("enable-writes.yaml", &[]),
        ("promote-provider.yaml", &[]),
        ("promote-tenant.yaml", &[("provider", "sp-a")]),
        ("rejoin.yaml", &[("member", "a")]),
        ("switchover.yaml", &[]),
    ];
    for (runbook, inputs) in cases {
        let plan = planned(runbook, &appliances("group-tenant.yaml", false), inputs).expect("a plan");
        let starts = |step: &&Step| match &step.work {
            Work::Act { tasks } => tasks.iter().any(|task| task.action == "service.start"),
            _ => false,
        };
        let times: BTreeSet<Span> = plan.steps().filter(starts).map(|step| step.timeout).collect();
        assert_eq!(times, BTreeSet::from([Span::from_secs(600)]), "{runbook}");
    }
}

/// Nobody is served from the first stop until the services run again.
#[test]
fn a_switchover_of_appliances_writes_all_files_at_once() {
    for group in ["group-provider.yaml", "group-tenant.yaml"] {
        let plan = planned("switchover.yaml", &appliances(group, false), &[]).expect("a plan");
        let steps = plan.stages.iter().filter(|stage| !stage.precheck).map(|stage| stage.steps.len());
        let files = if group == "group-tenant.yaml" { 4 } else { 2 };
        // Services stop in their order; files; the origin and the role move; services start; their pages; the proof.
        assert_eq!(steps.collect::<Vec<_>>(), [1, 1, 1, files, 1, 1, 1, 1, 1, 3, 1], "{group}");
    }
}

/// Otherwise a file that cannot be written would be found when everything is down and the role
/// cannot move back.
#[test]
fn a_switchover_of_appliances_edits_their_files_while_it_can_still_go_back() {
    for group in ["group-provider.yaml", "group-tenant.yaml"] {
        let plan = planned("switchover.yaml", &appliances(group, false), &[]).expect("a plan");
        // For each edit, the number of hosts that get their old file back.
        let edits = |steps: &[&Step]| -> Vec<usize> {
            let is_edit = |work: &Work| match work {
                Work::Act { tasks } => tasks.iter().any(|task| task.action == "file.properties"),
                _ => false,
            };
            steps.iter().filter(|step| is_edit(&step.work)).map(|step| step.undo.len()).collect()
        };
        let steps: Vec<&Step> = plan.steps().collect();
        let moves = steps.iter().position(|step| step.undo.iter().any(|task| task.action == "slony.move_set"));
        let (before, after) = steps.split_at(moves.expect("the origin moves"));
        let restored = edits(before);
        assert!(restored.len() >= 2 && restored.iter().all(|hosts| *hosts == 2), "{group}: {restored:?}");
        assert!(edits(after).is_empty(), "{group}");
    }
}

/// The target may be lost after the databases were locked. Nobody could write then until a person had unlocked them.
#[test]
fn an_aborted_switchover_takes_the_databases_back_by_the_old_primarys_own_agent() {
    for group in ["group-provider.yaml", "group-tenant.yaml"] {
        let plan = planned("switchover.yaml", &appliances(group, false), &[]).expect("a plan");
        let back = plan.steps().flat_map(|step| &step.undo).find(|task| task.action == "slony.move_set");
        let back = back.expect("the origin moves back");
        assert_eq!(back.params["new_origin"]["name"].as_str(), Some(back.host.as_str()), "{group}");
    }
}

/// The failed appliance may be back, with databases that take writes. An abort must not let clients in there.
#[test]
fn an_aborted_promotion_starts_dt_service_on_the_primary_alone() {
    let cases: [(&str, &str, Inputs<'_>); 2] = [
        ("promote-provider.yaml", "group-provider.yaml", &[]),
        ("promote-tenant.yaml", "group-tenant.yaml", &[("provider", "sp-a")]),
    ];
    for (runbook, group, inputs) in cases {
        let group = appliances(group, false);
        let plan = planned(runbook, &group, inputs).expect("a plan");
        let hosts = |action: &str, undone: bool| -> BTreeSet<String> {
            let tasks = plan.steps().flat_map(|step| match &step.work {
                _ if undone => &step.undo[..],
                Work::Act { tasks } => &tasks[..],
                _ => &[],
            });
            tasks.filter(|task| task.action == action).map(|task| task.host.to_string()).collect()
        };
        assert_eq!(hosts("service.stop", false).len(), 2, "{runbook}: it is stopped on both");
        assert_eq!(hosts("service.start", true), hosts("service.start", false), "{runbook}");
    }
}

/// The agent of the lost appliance may be silent while its services are alive.
#[test]
fn no_appliance_takes_over_while_the_lost_one_answers() {
    let plan = planned("enable-writes.yaml", &appliances("group-tenant.yaml", false), &[]).expect("a plan");
    let works: Vec<&Work> = plan.steps().map(|step| &step.work).collect();
    let proof = works.iter().position(|work| match work {
        Work::ProveUnreachable { endpoints, .. } => {
            *endpoints == ["10.0.1.12:8080", "10.0.1.12:8081", "10.0.1.12:8082"]
        }
        _ => false,
    });
    let transfer = works.iter().position(|work| matches!(work, Work::Transfer { .. }));
    assert!(proof.is_some() && proof < transfer, "{proof:?} {transfer:?}");
}

/// The lost host may answer while its databases are down. Its slons do not start again then, and
/// the abort halts there.
#[test]
fn an_aborted_failover_brings_the_secondary_up_before_it_tries_the_lost_appliance() {
    let plan = planned("enable-writes.yaml", &appliances("group-provider.yaml", false), &[]).expect("a plan");
    let steps: Vec<&Step> = plan.steps().filter(|step| !matches!(step.condition, Condition::Never(_))).collect();
    let undone = steps.iter().rev().flat_map(|step| &step.undo).filter(|task| task.action.ends_with(".start"));
    let hosts: Vec<&str> = undone.map(|task| task.host.as_str()).collect();
    // Slons and three services on each. `b` is the lost appliance.
    assert_eq!(hosts, [["sp-a"; 4], ["sp-b"; 4]].concat());
}

#[test]
fn a_failover_for_good_changes_the_capabilities_where_they_are_kept() {
    let (provider, tenant) = (appliances("group-provider.yaml", false), appliances("group-tenant.yaml", false));
    let told = refusal(planned("enable-writes.yaml", &tenant, &[("permanent", "true")]));
    assert!(told.starts_with("BTN-0139 ") && told.contains("-i provider=HOST"), "{told}");
    let cases: [(&Group, Inputs<'_>, &[&str]); 3] = [
        (&provider, &[("permanent", "true")], &["sp-a"]),
        (&tenant, &[("permanent", "true"), ("provider", "sp-b")], &["sp-b"]),
        (&tenant, &[], &[]),
    ];
    for (group, inputs, expected) in cases {
        let plan = planned("enable-writes.yaml", group, inputs).expect("a plan");
        let hosts: Vec<&str> =
            plan.tasks().filter(|task| task.action == "sql.exec").map(|task| task.host.as_str()).collect();
        assert_eq!(hosts, expected, "{inputs:?}");
    }
}

/// The two runbooks change the same rows, so they must accept the same provider.
#[test]
fn promotion_and_permanent_failover_check_the_provider_alike() {
    let tenant = appliances("group-tenant.yaml", false);
    let checks = |runbook: &str, inputs: Inputs<'_>| -> Vec<String> {
        let plan = planned(runbook, &tenant, inputs).expect("a plan");
        let queries = plan.tasks().filter(|task| task.params["sql"].to_string().contains("'promoted'"));
        queries.map(|task| format!("{} {}", task.params["sql"], task.params["expect"])).collect()
    };
    // The third query asks the named provider again, and always holds.
    let promotion = checks("promote-tenant.yaml", &[("provider", "sp-b")]);
    assert_eq!(checks("enable-writes.yaml", &[("permanent", "true"), ("provider", "sp-b")]), promotion[..2]);
}

/// The vendor's program leaves no mark. A check for one would fail when the role has moved and
/// everything is down.
#[test]
fn a_mark_of_av_setup_is_looked_for_only_where_the_group_names_one() {
    let looked_for = |vars: &str| {
        let text = shipped("group-tenant.yaml").replace("\nvars:\n", &format!("\nvars:\n{vars}"));
        let group = parse_group("group.yaml", &text).unwrap_or_else(|faults| panic!("{faults:#?}"));
        let plan = planned("enable-writes.yaml", &group, &[]).expect("a plan");
        let step = plan.steps().find(|step| step.name.starts_with("Run av-setup")).expect("it is a step");
        let Work::Act { tasks } = &step.work else { panic!("it asks nobody") };
        tasks[0].params["unless"]["argv"].as_array().and_then(|argv| argv.last().cloned())
    };
    assert_eq!(looked_for(""), None);
    assert_eq!(looked_for("  av_setup_done: /var/av-setup.done\n"), Some(json!("/var/av-setup.done")));
}

/// Baton writes no password into Slony's paths. Slons that have it from nowhere else would not replicate afterwards.
#[test]
fn a_failover_says_whether_the_slons_take_their_password_from_the_paths() {
    let plan = planned("enable-writes.yaml", &appliances("group-tenant.yaml", false), &[]).expect("a plan");
    let name = "The slons log in without a password in Slony's paths";
    let step = plan.steps().find(|step| step.name == name).expect("it is asked");
    assert!(step.id.is_precheck() && step.on_failure == OnFailure::Continue);
    let Work::Act { tasks } = &step.work else { panic!("nobody is asked") };
    assert!(tasks[0].params["sql"].as_str().is_some_and(|sql| sql.contains(" _slony.sl_path ")));
}

/// The dump is made after the schema was dropped, and everything is down then.
#[test]
fn room_for_a_dump_is_looked_for_only_where_one_is_made_and_before_anything_stops() {
    let group = appliances("group-tenant.yaml", false);
    let asked = |copy: &str| {
        let plan = planned("enable-writes.yaml", &group, &[("copy_database", copy)]).expect("a plan");
        let asks = |step: &&Step| match &step.work {
            Work::Act { tasks } => tasks.iter().any(|task| task.action == "host.room"),
            _ => false,
        };
        let takes_place = |step: &&Step| !matches!(step.condition, Condition::Never(_));
        plan.steps().filter(takes_place).find(asks).map(|step| step.id.is_precheck())
    };
    assert_eq!(["true", "false"].map(asked), [Some(true), None]);
}

/// Otherwise it would be found after the schema was dropped that the databases cannot be read.
#[test]
fn the_lost_appliances_databases_are_read_before_the_way_back_is_closed() {
    let group = appliances("group-tenant.yaml", false);
    let plan = planned("enable-writes.yaml", &group, &[("copy_database", "true")]).expect("a plan");
    let steps: Vec<&Step> = plan.steps().filter(|step| !matches!(step.condition, Condition::Never(_))).collect();
    let at = |is_it: &dyn Fn(&Step) -> bool| steps.iter().position(|step| is_it(step)).expect("it is a step");
    let does = |step: &Step, action: &str| match &step.work {
        Work::Act { tasks } => tasks.iter().any(|task| task.action == action),
        _ => false,
    };
    let order = [
        at(&|step| step.id.is_precheck() && step.name == "The primary's databases can be read"),
        at(&|step| does(step, "service.stop")),
        at(&|step| does(step, "slony.caught_up")),
        at(&|step| matches!(step.work, Work::Transfer { .. })),
        at(&|step| does(step, "slony.drop")),
        at(&|step| does(step, "slony.copy")),
    ];
    assert!(order.is_sorted(), "{order:?}");
}
