//! Tests the wording of plans: causes, conditions, and the commands that a run would execute.

use std::fs;

use baton_cli::output::{changes, plan, run, site, style::OutputStyle};
use baton_model::{
    ids::{Epoch, StepId},
    outcome::{DryRunObservation, Fault},
    parse::{parse_group, parse_runbook},
    plan::{PlannedTask, RunbookKind, StepCondition, StepOperation},
    time::Moment,
};
use baton_planner::{GroupPlanningState, PlanRequest};
use baton_status::view::{
    PlanView, SitePlanGroupView, SitePlanView, StepDisplayState, TaskDisplayState, TaskDryRunResult,
};
use serde_json::{Value, json};

use crate::{baton, documents, text::assert_contains};

fn style() -> OutputStyle {
    OutputStyle { width: OutputStyle::UNLIMITED_WIDTH, color: false, unicode: true, zone: jiff::tz::TimeZone::UTC }
}

/// A plan whose steps 1, 2.1 and 2.2 are all refused for one reason.
fn plan_with_missing_policy() -> PlanView {
    let mut view = documents::plan(RunbookKind::Planned);
    let fault = Fault::new("BTN-0401", "the policy does not allow the service \"pom\".", "Add it to policy.toml.");
    (view.observations, view.warnings) = (Vec::new(), Vec::new());
    for step in view.plan.steps().filter(|step| ["1", "2.1", "2.2"].contains(&step.id.0.as_str())) {
        for PlannedTask { host, .. } in step.tasks() {
            let (id, fault) = (step.id.clone(), Some(fault.clone()));
            view.warnings.push(format!("step {id} \"{}\" would fail now on {host} (BTN-0401)", step.name));
            view.observations.push(TaskDryRunResult { step: id, host: host.clone(), observation: None, fault });
        }
    }
    view
}

#[test]
fn repeated_cause_is_printed_once() {
    let output = plan::render(&plan_with_missing_policy(), &style());
    assert_eq!(output.matches("Add it to policy.toml.").count(), 1, "{output}");
    let expected = [
        "✘ db1, db2  could not be checked: BTN-0401 the policy does not allow",
        "✘ db2  could not be checked: BTN-0401, as in step 1 on db1\n",
        "\n\n! step 1 \"Stop the services\" would fail now on db1, db2; steps 2.1, 2.2 would fail now on db2 (BTN-0401)\n\n",
    ];
    assert_contains(&output, &expected);
}

#[test]
fn cause_of_halt_after_transfer_is_printed_once() {
    let mut view = plan_with_missing_policy();
    let fault = view.observations[0].fault.clone().unwrap();
    view.fails_after_move = vec![
        format!("step 2.1 \"Edit fdb.properties\" on db2: {fault}"),
        "a sentence of another version".to_owned(),
        format!("step 2.2 \"Raise the capabilities\" on db2: {fault}"),
    ];
    let output = plan::render(&view, &style());
    assert_eq!(output.matches("Add it to policy.toml.").count(), 1, "{output}");
    let first = format!("   steps 2.1, 2.2 on db2: {fault}\n");
    assert_contains(&output, &[&first, "   a sentence of another version\n", "BTN-0401, as in the warning above\n"]);
}

#[test]
fn site_plan_lists_each_risk_of_a_group_once() {
    let mut preview = plan_with_missing_policy();
    let fault = preview.observations[0].fault.clone().unwrap();
    preview.fails_after_move = vec![format!("step 2.1 \"Edit fdb.properties\" on db2: {fault}")];
    let group = preview.plan.group.clone();
    let group = SitePlanGroupView {
        group,
        order: 1,
        depends_on: [].into(),
        last_downtime: None,
        last_phases: None,
        rto: None,
        preview,
    };
    let view = SitePlanView {
        from: "east".parse().unwrap(),
        to: "west".parse().unwrap(),
        forced: false,
        groups: vec![group],
        blocked: [].into(),
        excluded: [].into(),
        unfinished: Vec::new(),
        at: None,
        drill_stay: None,
        warnings: Vec::new(),
    };
    let output = site::render_plan(&view, &style());
    let warnings: Vec<_> = output.lines().filter_map(|line| line.strip_prefix("! pom: ")).collect();
    let expected = [
        &format!(
            "would halt after the role has moved, with no rollback: step 2.1 \"Edit fdb.properties\" on db2: {fault}"
        ),
        "window is overridden: the manager said so",
        "step 1 \"Stop the services\" would fail now on db1, db2; steps 2.1, 2.2 would fail now on db2 (BTN-0401)",
    ];
    assert_eq!(warnings, expected);
}

#[test]
fn different_causes_with_one_code_are_each_printed() {
    let mut view = plan_with_missing_policy();
    view.observations[3].fault.as_mut().unwrap().message = "the policy does not allow the database.".into();
    assert_contains(&plan::render(&view, &style()), &["allow the service \"pom\"", "allow the database"]);
}

#[test]
fn shipped_failover_plans_show_no_expressions() {
    let mut expressions = 0;
    for product in ["postgresql", "mariadb", "genesys-framework", "persistent-chat", "teradata-data-mover"] {
        let view = plan_shipped_failover(product);
        let output = plan::render(&view, &style());
        for step in view.plan.steps() {
            let (StepCondition::Never(source) | StepCondition::Deferred(source)) = &step.condition else { continue };
            // A bare name, such as `input.alone`, is how the words refer to a variable.
            if source.contains([' ', '(', '!']) {
                assert!(!output.contains(source.split('\n').next().unwrap()), "{source} is in\n{output}");
                expressions += 1;
            }
        }
    }
    assert!(expressions > 5, "the plans have only {expressions} expressions");
}

fn plan_shipped_failover(product: &str) -> PlanView {
    let directory = tempfile::tempdir().unwrap();
    baton::run(directory.path(), &["product", "export", product, "--to", "product"]).expect(0);
    fs::copy(directory.path().join("product/example.yaml"), directory.path().join("group.yaml")).unwrap();
    let expanded = baton::run(directory.path(), &["expand", "group.yaml", "-o", "json"]).expect(0);
    let expanded: Value = serde_json::from_str(&expanded.stdout).unwrap();
    let texts = expanded["files"].as_array().unwrap().iter().map(|file| file["text"].as_str().unwrap());
    let group = texts.clone().find_map(|text| parse_group("group.yaml", text).ok()).unwrap();
    let mut runbooks = texts.filter_map(|text| parse_runbook("runbook.yaml", text).ok());
    let runbook = runbooks.find(|runbook| runbook.name.as_str() == "failover").unwrap();
    let state = GroupPlanningState {
        primary: group.primary.clone(),
        epoch: Epoch(1),
        revision: 1,
        facts: Default::default(),
        member_statuses: Default::default(),
        dependencies: Default::default(),
        primary_settings: None,
    };
    let request = PlanRequest {
        runbook: runbook.name.clone(),
        to: group.members.keys().find(|member| **member != group.primary).cloned(),
        inputs: Default::default(),
        reason: String::new(),
        overrides: Default::default(),
        accepted_data_loss: true,
        now: Moment(0),
    };
    let plan = baton_planner::plan(&group, &runbook, &state, &request).unwrap_or_else(|fault| panic!("{fault}"));
    PlanView { plan, observations: Vec::new(), warnings: Vec::new(), ..documents::plan(RunbookKind::Forced) }
}

#[test]
fn false_condition_is_described_in_plan_and_run() {
    for (expression, words) in [
        ("input.copy", "input.copy is false"),
        ("!input.alone", "input.alone is true"),
        ("has(vars.checks.status)", "vars.checks.status is not set"),
        ("found == null", "found has a value"),
        ("size(vars.jobs) > 0", "vars.jobs is empty"),
        ("size(vars.jobs) > 1", "its condition on vars.jobs is false"),
        ("!input.a && (input.b ||\n  vars.c.d == 1)", "its condition on input.a, input.b, vars.c is false"),
        ("1 > 2", "its condition is false"),
        ("from a newer version(", "its condition is false"),
    ] {
        let mut view = documents::plan(RunbookKind::Planned);
        view.plan.stages[3].steps[0].condition = StepCondition::Never(expression.into());
        assert_contains(&plan::render(&view, &style()), &[&format!("skipped: does not apply ({words})\n")]);

        let stored = format!("when: {expression} is false");
        let mut view = documents::halted();
        let step = &mut view.steps[2];
        (step.state, step.note) = (StepDisplayState::Skipped, stored.clone());
        (step.tasks[0].state, step.tasks[0].summary) = (TaskDisplayState::Skipped, stored);
        for output in [run::show(&view, &style()), changes::between(None, &view, &style()).join("\n")] {
            assert!(output.contains(words) && !output.contains("when: "), "{output}");
        }
    }
}

#[test]
fn deferred_condition_names_the_earlier_steps_that_decide_it() {
    let mut view = documents::plan(RunbookKind::Planned);
    assert_contains(&plan::render(&view, &style()), &["may be skipped, depending on the results of earlier steps\n"]);
    // Step 3 is skipped, and step 5 has the condition itself.
    for (stage, variable) in [(1, "found"), (2, "other"), (3, "found"), (5, "found")] {
        view.plan.stages[stage].steps[0].register = Some(variable.into());
    }
    assert_contains(&plan::render(&view, &style()), &["may be skipped, depending on the results of step 1\n"]);
}

/// Renders a plan whose first step has one task, and undoes it with `undo`.
fn render_task(action: &str, params: Value, dry_run: Option<&str>, undo: &[(&str, Value)]) -> String {
    let task = |action: &str, params: &Value| PlannedTask {
        host: "db1".parse().unwrap(),
        action: action.into(),
        params: params.clone(),
        deferred: params.to_string().contains("${"),
    };
    let mut view = documents::plan(RunbookKind::Planned);
    let step = &mut view.plan.stages[1].steps[0];
    step.work = StepOperation::Act { tasks: vec![task(action, &params)] };
    step.undo = undo.iter().map(|(action, params)| task(action, params)).collect();
    let observation = dry_run.map(|change| DryRunObservation::Differs { change: change.into() });
    view.observations =
        vec![TaskDryRunResult { step: StepId("1".into()), host: "db1".parse().unwrap(), observation, fault: None }];
    plan::render(&view, &style())
}

#[test]
fn plan_shows_everything_that_a_task_executes() {
    let statements =
        json!([{ "sql": "DELETE FROM a WHERE n = $1 -- tidy", "params": ["x"] }, { "sql": "DROP TABLE b" }]);
    let cmdlet = json!({ "cmdlet": "Remove-Item", "parameters": { "Path": "${found.path}" } });
    for (action, params, expected) in [
        (
            "sql.exec",
            json!({ "statements": statements }),
            "tidy\n        |   -- parameters: [x]\n        | DROP TABLE b\n",
        ),
        ("sql.query", json!({ "sql": "SELECT pg_terminate_backend(7)" }), "| SELECT pg_terminate_backend(7)\n"),
        ("exec.run", json!({ "argv": ["/bin/do", "a b", "", "c;d"] }), "| /bin/do 'a b' '' 'c;d'\n"),
        (
            "exec.run",
            json!({ "argv": ["/bin/do"], "environment": { "MODE": "wipe" } }),
            "| environment: { MODE: wipe }\n",
        ),
        (
            "exec.powershell",
            json!({ "run": cmdlet }),
            "| run: { cmdlet: Remove-Item, parameters: { Path: ${found.path} } }\n",
        ),
        (
            "file.line",
            json!({ "path": "/etc/x", "line": "${r.a && r.b ? 1 : 2}" }),
            "| line: ${computed from r.a, r.b}\n",
        ),
    ] {
        assert_contains(&render_task(action, params, None, &[]), &[expected]);
    }
}

#[test]
fn command_that_the_dry_run_quotes_is_shown_once() {
    let output = render_task("exec.run", json!({ "argv": ["/bin/halt-pom"] }), Some("run /bin/halt-pom"), &[]);
    assert_eq!(output.matches("/bin/halt-pom").count(), 1, "{output}");
}

#[test]
fn plan_shows_each_undo_action_with_its_parameters() {
    let undo = ("file.line", json!({ "path": "/etc/x", "line": "on" }));
    let output = render_task("exec.run", json!({}), None, &[undo.clone(), undo]);
    for line in ["undo: file.line on db1\n", "| path: /etc/x\n"] {
        assert_eq!(output.matches(line).count(), 2, "{output}");
    }
}

#[test]
fn plan_hides_passwords_but_not_the_rest_of_a_statement() {
    let statements = json!([
        { "sql": "ALTER ROLE app PASSWORD 'hunter2' VALID UNTIL 'infinity'" },
        { "sql": "ALTER USER app IDENTIFIED BY 'hunter2'" },
        { "sql": "ALTER LOGIN app WITH PASSWORD = N'two hunter2'" },
        { "sql": "UPDATE t SET password = $1 WHERE name = 'app'", "params": ["hunter2"] },
    ]);
    let undo = [
        ("exec.run", json!({ "argv": ["/bin/psql"], "stdin": "ALTER ROLE x PASSWORD 'hunter2';" })),
        (
            "exec.run",
            json!({ "argv": ["/bin/sh", "-c", "cd /; mysql -phunter2 shop"], "environment": { "PGPASSWORD": "hunter2" } }),
        ),
        ("exec.run", json!({ "argv": ["/bin/notify", "--password", "hunter2"] })),
        ("file.properties", json!({ "path": "/etc/x", "set": { "db.password": "hunter2" } })),
    ];
    let output = render_task("sql.exec", json!({ "statements": statements }), None, &undo);
    assert!(!output.contains("hunter2"), "{output}");
    assert_contains(
        &output,
        &["PASSWORD [hidden] VALID UNTIL", "password = [hidden] WHERE name = 'app'", "-p[hidden] shop"],
    );
}

#[test]
fn compound_expectation_is_not_quoted() {
    let render = |expect: &str| {
        let change = format!("it printed \"no\", which does not satisfy {expect}");
        render_task("exec.check", json!({ "expect": expect }), Some(&change), &[])
    };
    assert_contains(&render("lines[0] == 'a' &&\n  lines[1] == 'b'"), &["does not satisfy the step's condition\n"]);
    assert_contains(&render("output == 'yes'"), &["does not satisfy output == 'yes'\n"]);
}

#[test]
fn plan_shows_undo_only_before_the_transfer() {
    let mut view = documents::plan(RunbookKind::Planned);
    for (stage, stdin) in [(1, "START SLAVE;"), (5, "never executed")] {
        let params = json!({ "argv": ["/usr/bin/mariadb"], "stdin": stdin });
        let undo = PlannedTask { host: "db1".parse().unwrap(), action: "exec.run".into(), params, deferred: false };
        view.plan.stages[stage].steps[0].undo = vec![undo];
    }
    let output = plan::render(&view, &style());
    assert_contains(&output, &["undo: exec.run on db1\n", "undo standard input:\n        | START SLAVE;\n"]);
    assert!(!output.contains("never executed"), "{output}");
}
