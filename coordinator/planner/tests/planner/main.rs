//! Tests plans and planning errors with small, realistic files. `BATON_GOLDEN=write` regenerates the golden files.

use std::{collections::BTreeMap, fmt::Write as _, fs, path::PathBuf};

use baton_model::{
    group::Group,
    ids::Epoch,
    outcome::Fault,
    parse::{parse_group, parse_runbook},
    plan::{ExecutionPlan, PlanStep, StepCondition, StepOperation},
    runbook::Runbook,
    time::{Moment, TimeSpan},
};
use baton_planner::{GroupPlanningState, MemberUnavailableReason, PlanRequest, plan, summary};
use serde_json::json;

mod avaya_pom;
mod data_mover;
mod deferred;
mod drift;
mod example;
mod genesys_framework;
mod keys;
mod data_loss;
mod persistent_chat;
mod refusals;
mod rules;
mod shipped;
mod stops;
mod validate;
mod values;

const GROUP: &str = "group: pom
members:
  db1: { hosts: { database: pomdb1 } }
  db2: { hosts: { database: pomdb2 } }
  db3: { hosts: { database: pomdb3 } }
primary: db1
roles:
  pom: [app1, app2]
hosts:
  pomdb1: { address: 10.0.0.1 }
  pomdb2: { address: 10.0.0.2 }
  pomdb3: { address: 10.0.0.3 }
  app1: { address: 10.0.0.4 }
  app2: { address: 10.0.0.5 }
vars: { service: POM, services: [web, batch] }
windows:
  night: { days: [sun], from: '02:30', to: '05:00', time_zone: Europe/Berlin }
";
const ALL: &str = "runbook: move
description: Move the role
inputs:
  text: { type: string, required: true }
  count: { type: integer, default: 3 }
  flag: { type: boolean }
  names: { type: list, default: [] }
  mode: { type: choice, choices: [fast, slow], default: slow }
prechecks:
  - confirm: \"Is ${old.name} idle?\"
steps:
  - name: Look
    on: old.database
    service.running: { name: POM }
    register: found
  - name: Stop ${item}
    on: [pom, new.database]
    for: ${vars.services}
    service.stop: { name: \"${item} on ${host.name}\" }
    undo: { service.start: { name: \"${item}\" } }
    parallel: 1
  - together:
      - name: Others
        on: others.database
        service.stop: { name: \"${vars.service}\" }
      - name: Fast only
        when: input.mode == 'fast'
        on: pom
        service.stop: { name: POM }
      - name: When found
        when: found.state == 'up'
        on: 'host:app1'
        service.stop: { name: \"${found.name} as ${input.text}\" }
  - role.transfer: { detach_old: true }
  - approval: Good?
";

fn time_on_test_day(text: &str) -> Moment {
    // The tests use 2026-10-25, when daylight saving time ends in Berlin and 03:00 becomes 02:00.
    let (hour, minute) = text.split_once(':').expect("hour:minute");
    let number = |digits: &str| digits.parse::<u64>().expect("a number");
    Moment(1_792_886_400_000 + (number(hour) * 60 + number(minute)) * 60_000)
}
fn test_group() -> Group {
    parse_group("pom.yaml", GROUP).unwrap_or_else(|faults| panic!("{faults:#?}"))
}
fn test_runbook(text: &str) -> Runbook {
    parse_runbook("move.yaml", text).unwrap_or_else(|faults| panic!("{faults:#?}"))
}
fn group_state() -> GroupPlanningState {
    GroupPlanningState {
        primary: "db1".parse().expect("a name"),
        epoch: Epoch(4),
        revision: 9,
        facts: BTreeMap::from([("kept".to_owned(), json!(1))]),
        member_statuses: BTreeMap::from([("db3".parse().expect("a name"), unavailable("lost"))]),
        dependencies: Default::default(),
        primary_settings: None,
    }
}
fn request() -> PlanRequest {
    PlanRequest {
        runbook: "move".parse().expect("a name"),
        to: None,
        inputs: BTreeMap::from([("text".to_owned(), "hello".to_owned())]),
        reason: "a test".to_owned(),
        overrides: BTreeMap::new(),
        accepted_data_loss: false,
        now: time_on_test_day("00:00"),
    }
}
fn describe_result(result: Result<ExecutionPlan, Fault>) -> String {
    result.map_or_else(|fault| fault.to_string(), |plan| format!("planned: {}", summary::summarize(&plan)))
}

/// Plans a runbook without inputs.
fn plan_text(group: &Group, runbook: &str) -> Result<ExecutionPlan, Fault> {
    plan(group, &test_runbook(runbook), &group_state(), &PlanRequest { inputs: BTreeMap::new(), ..request() })
}

fn plan_steps(steps: &str) -> String {
    describe_result(plan_text(&test_group(), &format!("runbook: move\nsteps:\n{steps}")))
}

fn find_step<'a>(plan: &'a ExecutionPlan, name: &str) -> &'a PlanStep {
    plan.steps().find(|step| step.name == name).unwrap_or_else(|| panic!("no step {name:?}"))
}

fn has_action(step: &PlanStep, action: &str) -> bool {
    step.tasks().iter().any(|task| task.action == action)
}

fn task_hosts(step: &PlanStep) -> Vec<&str> {
    step.tasks().iter().map(|task| task.host.as_str()).collect()
}

fn assert_golden(file: &str, text: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(file);
    if std::env::var_os("BATON_GOLDEN").is_some() {
        fs::write(&path, text).expect("write the golden file");
    }
    let golden = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    assert_eq!(text, golden, "{file}");
}

/// Formats a plan as lines: stage, step, condition, hosts and parameters.
fn format_plan(plan: &ExecutionPlan) -> String {
    let mut text = format!("{}\ninputs {}\n", summary::summarize(plan), json!(plan.inputs));
    for (number, stage) in plan.stages.iter().enumerate() {
        for step in &stage.steps {
            let condition = match &step.condition {
                StepCondition::Always => String::new(),
                StepCondition::Never(expression) => format!(" never: {expression}"),
                StepCondition::Deferred(expression) => format!(" deferred: {expression}"),
            };
            let kind = if stage.precheck { "precheck" } else { "stage" };
            let _ = writeln!(text, "{kind} {number} {} {:?} {}{condition}", step.id, step.name, step.timeout);
            let tasks = match &step.work {
                StepOperation::Act { tasks } => tasks.as_slice(),
                other => {
                    let _ = writeln!(text, "    {}", json!(other));
                    &[]
                }
            };
            for (prefix, tasks) in [("", tasks), ("undo ", &step.undo)] {
                for task in tasks {
                    let deferred = if task.deferred { " (deferred)" } else { "" };
                    let _ = writeln!(text, "    {prefix}{} {} {}{deferred}", task.host, task.action, task.params);
                }
            }
        }
    }
    text
}

#[test]
fn plan_resolves_all_hosts_and_values() {
    let planned =
        plan(&test_group(), &test_runbook(ALL), &group_state(), &request()).unwrap_or_else(|fault| panic!("{fault}"));
    assert_golden("switchover.txt", &format_plan(&planned));
    let again =
        plan(&test_group(), &test_runbook(ALL), &group_state(), &request()).unwrap_or_else(|fault| panic!("{fault}"));
    assert_eq!(planned.digest(), again.digest());
}

#[test]
fn planning_errors_match_golden_file() {
    let (group, runbook) = (test_group(), test_runbook(ALL));
    let mut text = String::new();
    let mut record = |label: &str, refusal: String| {
        let _ = writeln!(text, "{label}: {refusal}");
    };
    let plan_with = |change: &dyn Fn(&mut PlanRequest, &mut GroupPlanningState)| {
        let (mut request, mut situation) = (request(), group_state());
        change(&mut request, &mut situation);
        describe_result(plan(&group, &runbook, &situation, &request))
    };
    let input = |name: &'static str, value: &'static str| {
        plan_with(&move |request, _| {
            request.inputs.insert(name.to_owned(), value.to_owned());
        })
    };
    record("missing", plan_with(&|request, _| request.inputs.clear()));
    record("integer", input("count", "many"));
    record("boolean", input("flag", "perhaps"));
    record("choice", input("mode", "warp"));
    record("list", input("names", "a, b"));
    record("unknown", input("colour", "red"));
    let to = |member: &'static str| plan_with(&move |request, _| request.to = member.parse().ok());
    for member in ["db9", "db1", "db3", "db2"] {
        record(&format!("to {member}"), to(member));
    }
    record("several fit", plan_with(&|_, situation| situation.member_statuses.clear()));
    record(
        "none fits",
        plan_with(&|_, situation| {
            situation.member_statuses.insert("db2".parse().expect("a name"), unavailable("detached"));
        }),
    );
    let guard = |name: &'static str, reason: &'static str| {
        plan_with(&move |request, _| {
            request.overrides.insert(name.to_owned(), reason.to_owned());
        })
    };
    record("guard", guard("windwo", "hurry"));
    record("no reason", guard("window", " "));
    record("no target", plan_steps("  - { on: new.database, service.stop: { name: POM } }\n"));
    record("no host", plan_steps("  - { on: nothing, service.stop: { name: POM } }\n"));
    record("foreign host", plan_steps("  - { on: 'host:elsewhere', service.stop: { name: POM } }\n"));
    record(
        "connection",
        plan_steps("  - { on: pom, sql.exec: { connection: main, statements: [{ sql: SELECT 1 }] } }\n"),
    );
    record("no variable", plan_steps("  - { on: pom, service.stop: { name: '${vars.missing}' } }\n"));
    record("no condition", plan_steps("  - { on: pom, when: 1 + 1, service.stop: { name: POM } }\n"));
    record("no list", plan_steps("  - { on: pom, for: '${vars.service}', service.stop: { name: POM } }\n"));
    record("no member", plan_steps("  - { role.rejoined: { member: db9 } }\n"));
    assert_golden("refusals.txt", &text);
}

#[test]
fn maintenance_window_follows_local_time_across_dst_change() {
    let group = test_group();
    let at = |head: &str, time: &str, overridden: bool| {
        let runbook = test_runbook(&format!("runbook: move\n{head}\nsteps:\n  - confirm: ready?\n"));
        let mut request = PlanRequest { inputs: BTreeMap::new(), now: time_on_test_day(time), ..request() };
        if overridden {
            request.overrides.insert("window".to_owned(), "hurry".to_owned());
        }
        describe_result(plan(&group, &runbook, &group_state(), &request))
    };
    let stays = "planned: db1 stays primary of pom.";
    let closed = |next: &str| {
        format!(
            "BTN-0105 maintenance window night of group pom is closed; it opens next at {next}. Wait for \
             the window, or override with --override window=REASON."
        )
    };
    // 02:30 occurs twice that night. The window opens at the first, and closes at 05:00 standard time.
    assert_eq!(at("window: night", "00:29", false), closed("2026-10-25 00:30 UTC (02:30 Europe/Berlin)"));
    assert_eq!(at("window: night", "00:30", false), stays);
    assert_eq!(at("window: night", "03:59", false), stays);
    assert_eq!(at("window: night", "04:00", false), closed("2026-11-01 01:30 UTC (02:30 Europe/Berlin)"));
    assert_eq!(at("window: night", "04:00", true), stays);
    assert!(at("window: day", "04:00", false).starts_with("BTN-0131 runbook move uses maintenance window \"day\""));
}

#[test]
fn detach_step_is_resolved_and_shown_in_plan_summary() {
    let steps =
        "  - { role.detached: { member: '${old.name}', because: 'data movement paused on ${old.database.name}' } }\n";
    let planned =
        plan_text(&test_group(), &format!("runbook: move\nsteps:\n  - role.transfer: {{}}\n{steps}")).expect("a plan");
    assert_eq!(
        summary::summarize(&planned),
        "The primary role of pom moves from db1 to db2 (epoch 4 to 5). No data loss is expected. db1 is left detached until it has rejoined: data movement paused on pomdb1."
    );
    assert_eq!(
        json!(planned.stages[1].steps[0].work),
        json!({ "work": "detach", "member": "db1", "because": { "text": "data movement paused on pomdb1" } })
    );
    assert!(plan_steps("  - { role.detached: { member: db9, because: gone } }\n").contains("has no member db9"));
}

#[test]
fn per_standby_steps_finish_one_member_before_the_next() {
    let group = "group: g\nprimary: a\nhosts: { a: { address: a }, b: { address: b }, c: { address: c }, d: { address: d } }\n\
                 members: { a: { hosts: { db: a } }, b: { hosts: { db: b } }, c: { hosts: { db: c } }, d: { hosts: { db: d } } }\n";
    let runbook = test_runbook(
        "runbook: move\nsteps:\n  \
         - { per_standby: true, role.detached: { member: '${item}', because: update, maintenance: true } }\n  \
         - { per_standby: true, role.rejoined: { member: '${item}' } }\n  \
         - confirm: Done\n",
    );
    let mut state = GroupPlanningState { primary: "a".parse().unwrap(), ..group_state() };
    state.member_statuses.insert("c".parse().unwrap(), MemberUnavailableReason::Lost("lost".to_owned()));
    let group = parse_group("group.yaml", group).unwrap_or_else(|errors| panic!("{errors:?}"));

    let planned = plan(&group, &runbook, &state, &PlanRequest { inputs: BTreeMap::new(), to: None, ..request() });
    let planned = planned.unwrap_or_else(|fault| panic!("{fault}"));
    assert_eq!(Vec::from_iter(planned.steps().map(|step| step.id.0.as_str())), ["1[b]", "2[b]", "1[d]", "2[d]", "3"]);
    assert!(!planned.rejoins_before_transfer(&"b".parse().unwrap()), "b must still be checked as a target");
}

#[test]
fn coordinators_unreachable_step_expands_and_validates_endpoints() {
    let one = |text: &str| plan_steps(&format!("  - {text}\n"));
    let runbook = test_runbook(
        "runbook: move\nsteps:\n  - on: [pom, host:pomdb1]\n    coordinators.unreachable: { tcp: ['${host.address}:5041', 'chat:1'], from: 3 }\n    guard: alive\n    timeout: 2s\n  - coordinators.unreachable: { tcp: ['${old.database.address}:5041'] }\n    when: 'false'\n",
    );
    let request = |over: &str| {
        let overrides = BTreeMap::from([(over.to_owned(), "half dead".to_owned())]);
        PlanRequest { inputs: BTreeMap::new(), overrides, ..request() }
    };
    let planned =
        plan(&test_group(), &runbook, &group_state(), &request("alive")).unwrap_or_else(|fault| panic!("{fault}"));
    let steps: Vec<_> = planned.steps().collect();
    assert_eq!(
        json!(steps[0].work),
        json!({
            "work": "prove_unreachable", "from": 3, "guard": "alive",
            "endpoints": ["10.0.0.4:5041", "chat:1", "10.0.0.5:5041", "10.0.0.1:5041"],
        })
    );
    assert_eq!(
        (steps[0].timeout, matches!(steps[1].condition, StepCondition::Never(_))),
        (TimeSpan::from_secs(2), true)
    );
    assert!(describe_result(plan(&test_group(), &runbook, &group_state(), &request("dead"))).starts_with("BTN-0138"));
    for bad in ["nonsense", "a:0", "a:70000", "a b:1", ":1", "[::1:1", "http://a:1", "a:+1"] {
        let message = one(&format!("coordinators.unreachable: {{ tcp: ['{bad}'] }}"));
        assert!(message.contains(&format!("invalid endpoint {bad:?}: expected HOST:PORT")), "{message}");
    }
    assert!(one("coordinators.unreachable: { tcp: ['[::1]:1'] }").starts_with("planned: "));
    let many: Vec<String> = (1..=65).map(|port| format!("a:{port}")).collect();
    assert!(one(&format!("coordinators.unreachable: {{ tcp: [{}] }}", many.join(", "))).contains("65 endpoints"));
    let zero = one("coordinators.unreachable: { tcp: ['a:1'], from: \"${size(vars.services) - 2}\" }");
    assert!(zero.contains("from 0 coordinators"), "{zero}");
}

#[test]
fn planning_succeeds_even_while_maintenance_window_is_closed() {
    let group = test_group();
    let text = "runbook: move\nsteps:\n  - { confirm: ready?, window: night }\n  - { confirm: ready?, window: night, when: 'false' }\n";
    let at = |time: &str| {
        let request = PlanRequest { inputs: BTreeMap::new(), now: time_on_test_day(time), ..request() };
        plan(&group, &test_runbook(text), &group_state(), &request).unwrap_or_else(|fault| panic!("{fault}"))
    };
    let (closed, open, over) = (at("00:29"), at("00:31"), at("04:00"));
    let window = |plan: &ExecutionPlan| plan.stages[0].steps[0].window.clone().expect("a window");
    assert_eq!(window(&closed).definition, "sun 02:30 to 05:00 Europe/Berlin");
    assert_eq!(window(&closed).openings[0].description, "2026-10-25 00:30 UTC (02:30 Europe/Berlin)");
    assert_eq!(window(&over).openings[0].description, "2026-11-01 01:30 UTC (02:30 Europe/Berlin)");
    assert_eq!(window(&closed).openings.len(), 32);
    assert!(closed.stages[1].steps[0].window.is_none(), "a skipped step has no window");
    // The plan has the same digest before and during the maintenance window. The digest changes once the window has
    // closed.
    assert_eq!(closed.digest(), open.digest());
    assert_ne!(closed.digest(), over.digest());
    let message = plan_steps("  - { confirm: ready?, window: day }\n");
    assert!(message.starts_with("BTN-0131 runbook move uses maintenance window \"day\""), "{message}");
}

#[test]
fn duplicate_loop_items_get_distinct_step_ids() {
    let runbook =
        "runbook: move\nsteps:\n  - { name: Stop, on: pom, for: [a, a], service.stop: { name: '${item}' } }\n";
    let planned = plan_text(&test_group(), runbook);
    let ids: Vec<String> = planned.expect("planned").steps().map(|step| step.id.to_string()).collect();
    assert_eq!(ids, ["1[1]", "1[2]"]);
}

fn unavailable(description: &str) -> baton_planner::MemberUnavailableReason {
    match description.split(' ').next() {
        Some("detached") => baton_planner::MemberUnavailableReason::Detached(description.to_owned()),
        _ => baton_planner::MemberUnavailableReason::Lost(description.to_owned()),
    }
}
