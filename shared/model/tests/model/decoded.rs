//! Checks that the sample files parse into the expected values.

use std::{fs, path::Path};

use baton_model::{
    digest::Digest,
    expression::Expression,
    group::{AutomaticFailoverSetting, DayOfWeek, FailoverPolicyMode, Group},
    ids::{ComponentName, HostRole, MemberName},
    lint, parse,
    plan::{RunbookKind, StepFailurePolicy, UnreachableHostPolicy},
    runbook::{HostSelector, Runbook, SingleOrParallelSteps, StepDefinition, StepOperationDefinition},
    time::TimeSpan,
};
use serde_json::{Value, json};

fn sample(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/samples").join(name)).expect(name)
}

fn group() -> Group {
    parse::parse_group("group.yaml", &sample("group.yaml")).expect("a group")
}

fn runbook_of(text: &str) -> Runbook {
    parse::parse_runbook("runbook.yaml", text).expect("a runbook")
}

fn role(name: &str) -> HostRole {
    HostRole::new(name).expect(name)
}

fn first(runbook: &Runbook) -> &StepDefinition {
    runbook.all_steps().next().expect("a step")
}

#[test]
fn sample_group_file_parses_to_expected_values() {
    let group = group();
    let db1 = MemberName::new("db1").expect("a name");
    assert_eq!(group.primary, db1);
    assert_eq!(
        group.hosts_of(&db1, &role("database")).iter().map(|host| host.as_str()).collect::<Vec<_>>(),
        ["pomdb1"]
    );
    assert!(group.hosts_of(&db1, &role("pom")).is_empty());
    let everyone = group.hosts_with_role(&role("database"));
    assert_eq!(everyone.iter().map(|host| host.as_str()).collect::<Vec<_>>(), ["pomdb1", "pomdb2"]);
    let shared = group.hosts_with_role(&role("pom"));
    assert_eq!(shared.iter().map(|host| host.as_str()).collect::<Vec<_>>(), ["pom1", "pom2"]);
    assert_eq!(group.all_hosts().count(), 4);
    let pomdb2 = group.all_hosts().find(|host| host.as_str() == "pomdb2").expect("a host");
    assert_eq!(group.member_of(pomdb2).map(MemberName::as_str), Some("db2"));
    assert_eq!(group.site_of(&db1).map(|site| site.as_str()), Some("east"));
    assert_eq!(group.vars["mode"], json!("0640"));
    assert_eq!(group.hosts["pomdb1"].vars["weight"], json!(1.5));
    assert_eq!(group.connections["admin"]["password"], json!("${secret('db-password')}"), "kept for the planner");
    assert_eq!(group.windows["maintenance"].days, [DayOfWeek::Sat, DayOfWeek::Sun]);
    assert_eq!(group.lease.map(|lease| lease.lasts), Some(TimeSpan::from_secs(15)));
    assert_eq!(group.components["daemon"].probe, json!({ "service": { "name": "POM" } }));
    let stop = group.components["daemon"].stop_action().expect("a stop action derived from the probe");
    assert_eq!(stop, ("service.stop".to_owned(), json!({ "name": "POM" })));
    assert_eq!(group.components["port"].stop_action(), None);
    assert_eq!(group.components["page"].checks, 3);
    let Some(AutomaticFailoverSetting::Policy(policy)) = &group.automatic else { panic!("a policy") };
    assert_eq!((policy.mode, policy.holds_for), (FailoverPolicyMode::Observe, TimeSpan::from_secs(45)));
    let named = |wanted: &'static str| move |component: &ComponentName| component.as_str() == wanted;
    let never = |_: &ComponentName| false;
    assert!(policy.condition.holds(named("daemon"), never));
    assert!(!policy.condition.holds(never, named("port")), "a single failure does not satisfy the all list");
    assert!(policy.condition.holds(never, |component| component.as_str() != "daemon"));
    assert!(!policy.condition.holds(named("port"), never), "a component in the all list must fail on every host");
    assert_eq!((policy.grace, policy.cooldown), (TimeSpan::from_secs(30), TimeSpan::from_secs(1200)));
}

#[test]
fn sample_runbook_parses_to_expected_values() {
    let text = sample("runbook.yaml");
    let runbook = runbook_of(&text);
    assert_eq!((runbook.kind, runbook.has_transfer()), (RunbookKind::Planned, true));
    assert_eq!(runbook.digest, Digest::of_bytes(text.as_bytes()));
    assert_eq!(runbook.window.as_deref(), Some("maintenance"));
    assert_eq!((runbook.prechecks.len(), runbook.steps.len()), (5, 7));
    assert_eq!(runbook.inputs["limit"].default, Some(json!(3)));
    assert_eq!(runbook.inputs["mode"].parse_value("data"), Ok(json!("data")));
    assert_eq!(runbook.inputs["only"].parse_value("a, b"), Ok(json!(["a", "b"])));
    assert!(runbook.inputs["mode"].parse_value("none").is_err() && runbook.inputs["limit"].parse_value("x").is_err());

    let (target, require) = (&runbook.target[0], &runbook.require[0]);
    assert_eq!((target.expect.as_str(), target.guard.as_deref()), ("candidate.site == old.site", Some("other-site")));
    assert_eq!((require.guard.as_deref(), require.because.as_str()), (None, "only hosts of ${group.name}"));
    assert_eq!(runbook.guards().into_iter().collect::<Vec<_>>(), ["alive", "other-site"]);
    let SingleOrParallelSteps::One(gone) = &runbook.prechecks[3] else { panic!("one step") };
    let params = json!({ "tcp": ["${host.address}:5041"], "from": 2 });
    assert_eq!((&gone.work, gone.on.len()), (&StepOperationDefinition::Unreachable { params }, 1));

    let SingleOrParallelSteps::One(stop) = &runbook.steps[0] else { panic!("one step") };
    assert_eq!(stop.name, "Stop ${vars.service}");
    assert_eq!(stop.on, [HostSelector::Role(role("pom"))]);
    assert_eq!(
        (stop.unreachable, stop.on_failure, stop.parallel),
        (UnreachableHostPolicy::Skip, StepFailurePolicy::Halt, Some(2))
    );
    assert_eq!((stop.retry.attempts, stop.retry.delay), (3, TimeSpan::from_secs(10)));
    assert_eq!(
        (stop.undo[0].name.as_str(), &stop.undo[0].params),
        ("service.start", &json!({ "name": "${vars.service}" }))
    );
    let StepOperationDefinition::Action(action) = &stop.work else { panic!("an action") };
    assert_eq!((action.name.as_str(), &action.params), ("service.stop", &json!({ "name": "${vars.service}" })));

    let SingleOrParallelSteps::Together(together) = &runbook.steps[1] else { panic!("together") };
    assert_eq!(together[0].for_each, Some(json!("${vars.databases}")));
    assert_eq!(together[0].register.as_deref(), Some("done"));
    assert_eq!(together[0].name, "exec.run checkpoint");
    assert_eq!(
        together[1].on,
        [HostSelector::Others(role("database")), HostSelector::Host("${group.witness}".to_owned())]
    );
    assert_eq!(together[1].when.as_deref(), Some("'witness' in group && input.mode == 'full'"));

    let works: Vec<&StepDefinition> = runbook.steps[2..].iter().flat_map(SingleOrParallelSteps::steps).collect();
    assert_eq!(works[0].work, StepOperationDefinition::Transfer { detach_old: None, because: None });
    assert_eq!((works[1].on_failure, works[1].keep.as_deref()), (StepFailurePolicy::Continue, Some("moved")));
    assert_eq!(works[3].work, StepOperationDefinition::Rejoined { member: "${old.name}".to_owned() });
    assert_eq!(works[4].work, StepOperationDefinition::Approval("All is well".to_owned()));
    let lines = text.lines().collect::<Vec<_>>();
    for step in runbook.all_steps() {
        assert!(lines[step.line as usize - 1].trim_start().starts_with("- "), "line {} begins a step", step.line);
    }
}

#[test]
fn omitted_runbook_fields_use_defaults() {
    let runbook =
        runbook_of("runbook: r\nsteps:\n  - on: old.database\n    retry: 4\n    service.stop: { name: POM }\n");
    assert_eq!(runbook.kind, RunbookKind::Maintenance);
    let step = first(&runbook);
    assert_eq!((step.name.as_str(), step.line), ("service.stop POM", 3));
    assert_eq!(
        (step.unreachable, step.on_failure, step.parallel),
        (UnreachableHostPolicy::Fail, StepFailurePolicy::Halt, None)
    );
    assert_eq!((step.retry.attempts, step.retry.delay), (4, TimeSpan::from_secs(5)));
    let runbook = runbook_of("runbook: r\nkind: forced\nsteps:\n  - role.transfer:\n");
    assert_eq!((runbook.kind, first(&runbook).retry.attempts), (RunbookKind::Forced, 1));
    let runbook = runbook_of("runbook: r\nsteps:\n  - role.transfer: { detach_old: true }\n");
    assert_eq!(runbook.kind, RunbookKind::Planned);
}

#[test]
fn when_and_for_expressions_parse_with_or_without_braces() {
    for when in ["vars.on", "\"${vars.on}\"", "\"${ vars.on }\""] {
        let runbook = runbook_of(&format!("runbook: r\nsteps:\n  - confirm: x\n    when: {when}\n"));
        assert_eq!(first(&runbook).when.as_deref(), Some("vars.on"), "{when}");
    }
    for each in ["vars.list", "\"${vars.list}\""] {
        let text =
            format!("runbook: r\nsteps:\n  - on: pom\n    for: {each}\n    service.stop: {{ name: \"${{item}}\" }}\n");
        assert_eq!(first(&runbook_of(&text)).for_each, Some(json!("${vars.list}")), "{each}");
    }
    let text = "runbook: r\nsteps:\n  - on: pom\n    for: [a, \"${vars.b}\", 3]\n    exec.run: { argv: [/bin/x, \"${item}\"] }\n";
    assert_eq!(first(&runbook_of(text)).for_each, Some(json!(["a", "${vars.b}", 3])));
    let runbook = runbook_of("runbook: r\nsteps:\n  - confirm: x\n    when: false\n");
    assert_eq!(first(&runbook).when.as_deref(), Some("false"));
    assert_eq!(Expression::parse("false").expect("parses").holds(&Default::default()), Ok(false));
}

#[test]
fn runbook_action_defaults_are_merged_into_step_parameters() {
    let runbook = runbook_of(
        "runbook: r
defaults:
  exec.run: { argv: [/usr/bin/redis-cli, -h, \"${host.address}\"], environment: { AUTH: \"${secret('redis')}\", TZ: UTC } }
steps:
  - on: db
    exec.run: { argv: [PING], environment: { TZ: CET }, repeatable: true }
    undo: { exec.run: { argv: [PONG] } }
  - together:
      - { on: db, exec.run: { argv: [/bin/true] } }
      - { on: db, service.stop: { name: x } }
",
    );
    let actions: Vec<&Value> = runbook.all_actions().map(|(_, action)| &action.params).collect();
    let of = |last: &str, zone: &str| {
        let environment = json!({ "AUTH": "${secret('redis')}", "TZ": zone });
        json!({ "argv": ["/usr/bin/redis-cli", "-h", "${host.address}", last], "environment": environment })
    };
    let mut ping = of("PING", "CET");
    ping["repeatable"] = json!(true);
    assert_eq!(actions, [&ping, &of("PONG", "UTC"), &json!({ "argv": ["/bin/true"] }), &json!({ "name": "x" })]);
}

#[test]
fn step_can_target_hosts_of_member_named_by_runbook_input() {
    let text = "runbook: r\ninputs: { back: { type: member } }\nsteps:\n  - { on: input.back.pom, service.stop: { name: x } }\n  - role.rejoined: { member: \"${input.back}\" }\n";
    let runbook = runbook_of(text);
    assert_eq!(first(&runbook).on, [HostSelector::Input { name: "back".to_owned(), role: role("pom") }]);
    let rejoined = runbook.all_steps().nth(1).expect("a second step");
    assert_eq!(rejoined.work, StepOperationDefinition::Rejoined { member: "${input.back.name}".to_owned() });
    for wrong in ["input.back", "input..pom", "input.back.a.b"] {
        assert!(wrong.parse::<HostSelector>().is_err(), "{wrong}");
    }
}

#[test]
fn double_dollar_in_runbook_variable_yields_literal_dollar_sign() {
    let runbook = runbook_of("runbook: r\nvars: { shell: \"echo $${HOME}\" }\nsteps:\n  - confirm: x\n");
    assert_eq!(runbook.vars["shell"], Value::from("echo ${HOME}"));
}

#[test]
fn runbook_path_resolves_relative_to_group_file() {
    let group = sample("group.yaml").replace("runbook.yaml", "../shared/./switchover.yaml");
    let runbook = sample("runbook.yaml").replace("old.database", "old.databse");
    let diagnostics = lint::check_files(&[
        ("deploy/groups/pom.yaml".to_owned(), group),
        ("deploy/shared/switchover.yaml".to_owned(), runbook.clone()),
        ("deploy/elsewhere/switchover.yaml".to_owned(), runbook),
    ]);
    assert_eq!(diagnostics.len(), 2, "{diagnostics:?}");
    assert!(
        diagnostics
            .iter()
            .all(|fault| fault.file == "deploy/shared/switchover.yaml" && fault.message.contains("databse"))
    );
}

#[test]
fn diagnostics_are_limited_to_fifty_per_file() {
    let steps: String = (0..80).map(|n| format!("  - on: pom\n    service.stop: {{ nme{n}: POM }}\n")).collect();
    let faults = parse::parse_runbook("r.yaml", &format!("runbook: r\nsteps:\n{steps}")).expect_err("faults");
    assert_eq!(faults.len(), 50);
}
