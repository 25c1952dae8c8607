//! Tests for the predictions that a plan makes from the hosts' dry runs.

use baton_planner::prediction::failures_after_transfer;

use super::*;
use crate::fixtures::{group_file, planned};

fn observed_task(
    step: &str,
    host: &str,
    observation: Option<DryRunObservation>,
    code: Option<&str>,
) -> TaskDryRunResult {
    let fault = code.map(|code| Fault::new(code, "it would not do", ""));
    let step = baton_model::ids::StepId(step.to_owned());
    TaskDryRunResult { step, host: host.parse().expect("a name"), observation, fault }
}

const STEPS: &str = "prechecks:
  - { name: It is quiet, on: old.database, service.stopped: { name: worker } }
steps:
  - { name: Stop, on: old.database, service.stop: { name: db } }
  - role.transfer: {}
  - { name: Start, on: new.database, service.start: { name: db } }
  - { name: Tell, on: database, service.start: { name: teller }, unreachable: skip }
  - { name: Sweep, on: database, service.start: { name: broom }, on_failure: continue }
";

#[test]
fn plan_warns_about_steps_certain_to_fail_after_role_transfer() {
    let (_, plan) = planned(&group_file(), STEPS);
    let messages = |step: &str, code: &str| {
        failures_after_transfer(&plan, &[observed_task(step, "db2", None, Some(code))]).join("; ")
    };
    assert_eq!(messages("3", "BTN-0140"), "step 3 \"Start\" on db2: BTN-0140 it would not do.");
    // The host is unreachable, the action is not allowed, a secret is missing, or a server is too old.
    for code in ["BTN-0140", "BTN-0403", "BTN-0420", "BTN-0479", "BTN-0844"] {
        assert!(!messages("3", code).is_empty(), "{code}");
    }
    // A slow or busy agent is no evidence that the step will fail.
    assert_eq!(["BTN-0141", "BTN-0438"].map(|code| messages("3", code)), ["", ""]);
    assert_eq!([messages("1", "BTN-0140"), messages("4", "BTN-0140"), messages("5", "BTN-0403")], ["", "", ""]);
    assert!(!messages("4", "BTN-0403").is_empty(), "an unreachable host is skipped, but a rejection is not");
}

#[test]
fn plan_warns_that_unreachable_host_would_be_skipped() {
    let (_, plan) = planned(&group_file(), STEPS);
    let observed = ["3", "4"].map(|step| observed_task(step, "db2", None, Some("BTN-0140")));
    assert_eq!(
        crate::admission::plan_checks::warnings(&plan, &observed),
        ["step 3 \"Start\" would fail now on db2 (BTN-0140)", "step 4 \"Tell\" would be skipped on db2 (BTN-0140)"]
    );
}

/// Whether the dry run's error `code` in the step `later` counts as certain although `earlier` runs first.
fn predicts_failure(earlier: &str, later: &str, code: &str) -> bool {
    let steps = format!(
        "steps:\n  - role.transfer: {{}}\n  - {{ on: new.database, {earlier} }}\n  - {{ on: new.database, {later} }}\n"
    );
    let (_, plan) = planned(&group_file(), &steps);
    !failures_after_transfer(&plan, &[observed_task("3", "db2", None, Some(code))]).is_empty()
}

#[test]
fn plan_ignores_dry_run_failure_that_earlier_step_may_resolve() {
    let edit = "file.replace: { path: /etc/app/db.conf, find: a, with: b }";
    let query = "sql.query: { connection: { host: h, database: d, user: u }, sql: select 1 }";
    for (earlier, later, is_predicted) in [
        ("service.start: { name: db }", edit.to_owned(), true),
        ("exec.run: { argv: [/bin/promote] }", edit.to_owned(), true),
        ("exec.run: { argv: [/bin/promote] }", "exec.run: { argv: [/bin/promote, again] }".to_owned(), true),
        ("service.stop: { name: app }", "service.start: { name: app }".to_owned(), true),
        ("exec.run: { argv: [/bin/promote] }", format!("{edit}, depends_on_earlier_steps: true"), false),
        ("exec.run: { argv: [/bin/mount, /etc/app] }", edit.to_owned(), false),
        ("file.template: { path: /etc/app/db.conf, content: a }", edit.to_owned(), false),
        ("service.start: { name: db }", query.to_owned(), false),
    ] {
        assert_eq!(predicts_failure(earlier, &later, "BTN-0528"), is_predicted, "{earlier}, then {later}");
    }
}

#[test]
fn plan_ignores_missing_executable_that_earlier_step_may_create() {
    for action in ["exec.run", "exec.check", "wait.until"] {
        for (earlier, is_predicted) in [
            ("service.start: { name: db }", true),
            ("exec.run: { argv: [/bin/promote] }", true),
            ("file.copy: { from: /srv/hook, to: /opt/app/hook }", false),
            ("exec.run: { argv: [/bin/mount, /opt/app] }", false),
        ] {
            let later = format!("{action}: {{ argv: [/opt/app/hook] }}");
            assert_eq!(predicts_failure(earlier, &later, "BTN-0441"), is_predicted, "{earlier}, then {later}");
        }
    }
}

#[test]
fn rejected_replication_login_is_predicted_despite_promotion() {
    let server = "server: 15/main";
    for (earlier, params, is_predicted) in [("pg.promote", "proof: {}", true), ("pg.start", "role: primary", false)] {
        let steps = format!(
            "steps:
  - role.transfer: {{}}
  - {{ on: new.database, {earlier}: {{ {server}, {params} }} }}
  - {{ on: old.database, pg.follow: {{ {server}, name: db1, upstream: {{ host: db2, user: replicator }} }} }}
"
        );
        let (_, plan) = planned(&group_file(), &steps);
        let failures = failures_after_transfer(&plan, &[observed_task("3", "db1", None, Some("BTN-0840"))]);
        assert_eq!(!failures.is_empty(), is_predicted, "{earlier}");
    }
}

#[test]
fn plan_warns_if_maintenance_windows_of_parallel_steps_never_overlap() {
    let windows = "windows:
  saturday: { days: [sat], from: '20:00', to: '22:00', time_zone: UTC }
  sunday: { days: [sun], from: '20:00', to: '22:00', time_zone: UTC }
";
    let steps = "steps:\n  - together: [{ confirm: a, window: saturday }, { confirm: b, window: sunday }]\n";
    let (_, mut plan) = planned(&group_file().replace("windows:\n", windows), steps);
    let messages = |plan: &ExecutionPlan| {
        step_warnings(plan, Moment(1_790_000_000_000), 3).iter().any(|line| line.contains("BTN-0191"))
    };
    assert!(messages(&plan));
    plan.overrides.insert("window".to_owned(), "tonight".to_owned());
    assert!(!messages(&plan));
}

#[test]
fn plan_reports_start_blockers_and_failing_prechecks() {
    let (_, plan) = planned(&group_file(), STEPS);
    let differs = DryRunObservation::Differs { change: "worker runs".to_owned() };
    let found = [
        observed_task("p1", "db1", Some(differs.clone()), None),
        observed_task("1", "db1", Some(differs), None),
        observed_task("p1", "db2", Some(DryRunObservation::InPlace { note: String::new() }), None),
    ];
    let busy = Fault::new("BTN-0101", "group shop is busy", "Watch it.");
    let messages = start_problems(&plan, &found, &[busy]);
    let precheck = "precheck p1 \"It is quiet\" currently fails on db1";
    assert_eq!(messages, ["the start would be rejected: BTN-0101 group shop is busy. Watch it.", precheck]);
}
