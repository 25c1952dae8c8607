//! Tests where hook steps are inserted, and what they may do.

use serde_json::{Value, json};

use crate::{SITE, expand, expanded_file};

const HOOKS: &str = "hooks:
  precheck: [{ name: H precheck, on: app, service.running: { name: shop } }]
  before_stop: [{ name: H stop, on: app, service.stop: { name: shop }, register: stopped }]
  fence: [{ name: H fence, on: old.database, service.stop: { name: ip } }]
  after_promote:
    - { name: H start, on: new.database, service.start: { name: \"${new.name}\" } }
    - { name: H planned, only: planned, when: stopped != null, on: app, service.start: { name: shop } }
";

fn postgresql_runbook(products: &str, name: &str) -> Value {
    let group = format!("{SITE}use: {products}\nvars: {{ version: 15 }}\n{HOOKS}");
    expanded_file(&expand(&[("orders.yaml", &group)]).unwrap_or_else(|errors| panic!("{errors}")), name)
}

/// Returns the first two words of each step's name.
fn outline(steps: &Value) -> Vec<String> {
    let names = steps.as_array().expect("steps").iter().map(|step| step["name"].as_str().unwrap_or("transfer"));
    names.map(|name| name.split(' ').take(2).collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn user_hooks_run_before_pgbouncer_pauses_and_after_it_resumes() {
    let runbook = postgresql_runbook("[postgresql@2, pgbouncer@1]", "switchover");
    assert!(outline(&runbook["prechecks"]).ends_with(&["H precheck", "Check that"].map(String::from)));
    let expected = "H stop|Pause PgBouncer|Stop the|Check that|H fence|transfer|Start the|Read the|transfer|Point PgBouncer|H start|H planned|Point the";
    assert_eq!(outline(&runbook["steps"])[5..18].join("|"), expected);
}

#[test]
fn hook_results_do_not_overwrite_results_of_the_runbook() {
    let hooks = HOOKS.replace("stopped", "target");
    let group = format!("{SITE}use: postgresql@2\nvars: {{ version: 15 }}\n{hooks}");
    let steps = &expanded_file(&expand(&[("orders.yaml", &group)]).expect("valid"), "switchover")["steps"];
    assert_eq!([&steps[4]["register"], &steps[5]["register"]], ["target", "site_hook_target"]);
    assert_eq!(steps[14]["when"], "site_hook_target != null");
}

/// The `start` runbook includes the steps of the `after_promote` hook, but omits those of the `before_stop` hook.
#[test]
fn reference_to_result_of_omitted_hook_step_becomes_null() {
    let group = format!("{SITE}use: postgresql@2\nvars: {{ version: 15 }}\n{}", HOOKS.replace("only: planned, ", ""));
    let start = expanded_file(&expand(&[("orders.yaml", &group)]).expect("valid"), "start");
    let step = start["steps"].as_array().expect("steps").iter().find(|step| step["name"] == "H planned");
    assert_eq!(step.expect("the hook step")["when"], "null != null");
}

#[test]
fn forced_failover_continues_if_stop_hook_fails_but_not_fence_hook() {
    let runbook = postgresql_runbook("postgresql@2", "failover");
    let options = |name: &str| {
        let step = runbook["steps"].as_array().expect("steps").iter().find(|step| step["name"] == name).expect(name);
        json!([step["unreachable"], step["on_failure"]])
    };
    assert_eq!(options("H stop"), json!(["skip", "continue"]));
    assert_eq!(options("H fence"), json!(["skip", null]));
    assert_eq!(options("H start"), json!([null, null]));
}

#[test]
fn start_runbook_runs_hook_for_new_primary_on_current_primary() {
    let steps = postgresql_runbook("postgresql@2", "start")["steps"].clone();
    let hooks: Vec<&Value> =
        steps.as_array().expect("steps").iter().filter(|step| step["name"].to_string().starts_with("\"H ")).collect();
    assert_eq!(
        hooks,
        [
            &json!({ "name": "H start", "on": "old.database", "independent": "site", "service.start": { "name": "${old.name}" } })
        ]
    );
}

/// The `start` runbook has only one primary. If it ran the hook steps for both the new and the old primary, it would
/// add the IP address to that host and then remove it again.
#[test]
fn start_runbook_omits_promotion_hooks_that_target_only_old_primary() {
    let hooks = "hooks:
  after_promote:
    - { name: H add, on: [new.database, old.database], service.start: { name: ip } }
    - { name: H remove, on: old.database, unreachable: skip, service.stop: { name: ip } }";
    let group = format!("{SITE}use: postgresql@2\nvars: {{ version: 15 }}\n{hooks}");
    let start = expanded_file(&expand(&[("orders.yaml", &group)]).expect("valid"), "start");
    let hooks: Vec<String> = outline(&start["steps"]).into_iter().filter(|name| name.starts_with("H ")).collect();
    assert_eq!(hooks, ["H add"]);
}

#[test]
fn warning_about_hook_uses_the_names_and_lines_of_the_group_file() {
    let hooks = "hooks:
  before_stop: [{ on: old.database, exec.run: { argv: [/bin/date] }, register: saved }]
  after_promote: [{ on: new.database, exec.run: { argv: [/bin/echo, \"${saved.output}\"] } }]";
    let group = format!("{SITE}runbooks: {{ move: move.yaml }}\n{hooks}");
    let runbook = "runbook: move\nkind: forced\nsteps: [role.transfer: {}]";
    let expansion = expand(&[("orders.yaml", &group), ("move.yaml", runbook)]).expect("valid");
    let warning =
        expansion.locate(&baton_model::lint::check_warnings(&expansion.files)[0]).expect("located").to_string();
    assert!(warning.starts_with("orders.yaml:11:") && warning.contains("line 10"), "{warning}");
    assert!(warning.contains("saved") && !warning.contains("site_hook"), "{warning}");
}

#[test]
fn hooks_are_inserted_into_user_written_runbook() {
    let group = format!("{SITE}runbooks: {{ move: move.yaml }}\n{HOOKS}");
    let runbook = "runbook: move\ndefaults: { service.stop: { manager: sysv } }\nsteps: [role.transfer: {}]";
    let expansion = expand(&[("orders.yaml", &group), ("move.yaml", runbook)]).expect("valid");
    let steps = &expanded_file(&expansion, "move")["steps"];
    assert_eq!(outline(steps), ["H stop", "H fence", "transfer", "H start", "H planned"]);
    assert_eq!(steps[0]["service.stop"], json!({ "name": "shop" }), "a hook does not see the runbook's defaults");
}

#[test]
fn hook_error_is_reported_once_in_the_group_file() {
    for (hook, expected) in [
        ("after_promte: []", "11:3: BTN-0003 unknown hook \"after_promte\"; did you mean \"after_promote\"?"),
        (
            "fence: [{ on: ap, service.stop: { name: a } }]",
            "11:17: BTN-0007 no host in group \"orders\" has the host role \"ap\"; did you mean \"app\"?",
        ),
        ("fence: [{ on: app, service.stop: { name: a, nmae: b } }]", "11:47: BTN-0003 unknown key \"nmae\""),
        ("fence: [role.transfer: {}]", "11:11: BTN-0009 a hook cannot use \"role.transfer\""),
        ("fence: [{ on: app, pg.state: {}, keep: waited }]", "11:36: BTN-0009 a hook cannot use \"keep\""),
        ("fence: [{ when: stopped != null, confirm: x }]", "11:19: BTN-0007 \"stopped\" is not defined in a hook"),
        ("fence: [{ only: planed, confirm: x }]", "11:19: BTN-0005 invalid value \"planed\" for \"only\""),
    ] {
        let group = format!("{SITE}use: postgresql@2\nvars: {{ version: 15 }}\nhooks:\n  {hook}\n");
        let errors = expand(&[("orders.yaml", &group)]).expect_err(hook);
        assert!(
            errors.starts_with(&format!("orders.yaml:{expected}")) && errors.lines().count() == 1,
            "{hook}\n{errors}"
        );
    }
}

#[test]
fn failover_skips_unreachable_application_hosts_after_promotion() {
    let group = format!("{SITE}use: postgresql@2\nvars: {{ version: 15 }}\n{}", HOOKS.replace("only: planned, ", ""));
    let expansion = expand(&[("orders.yaml", &group)]).expect("valid");
    let policy = |runbook: &str| {
        let steps = expanded_file(&expansion, runbook)["steps"].take();
        let step = steps.as_array().expect("steps").iter().find(|step| step["name"] == "H planned");
        step.expect("the hook step")["unreachable"].clone()
    };
    assert_eq!([policy("failover"), policy("switchover")], [json!("skip"), Value::Null]);
}
