//! Tests named values, blocks, defaults, and the limits of an expansion.

use baton_planner::expand::{expand_runbook, unused_variable_warnings};
use serde_json::{Value, json};

use crate::SITE;

/// Expands a runbook whose first line is `runbook: test`, and returns its steps.
pub fn steps(body: &str) -> Result<Value, String> {
    match expand_runbook("test.yaml", &format!("runbook: test\n{body}")) {
        Ok(expansion) => {
            let text = &expansion.expect("the runbook needs expansion").files[0].1;
            Ok(baton_model::yaml::parse("test.yaml", text).expect("valid YAML").to_json()["steps"].clone())
        }
        Err(errors) => Err(errors[0].to_string()),
    }
}

#[test]
fn runbook_without_expansion_syntax_is_left_unchanged() {
    let plain = "runbook: test\ndefaults: { exec.run: { user: x } }\nsteps:\n  - together: [{ on: app, service.stop: { name: a } }]\n";
    assert!(expand_runbook("test.yaml", plain).expect("no errors").is_none());
}

#[test]
fn named_values_are_inserted_into_text_expressions_and_parameters() {
    let expanded = steps(
        "let:
  login: { user: baton, password: \"${secret('sql')}\" }
  either: \"${input.a || input.b}\"
  label: \"${host.name}'s\"
steps:
  - { name: \"${label} ${login.user} $${label}\", when: either && label != 'either', x: \"${login}\" }",
    );
    let expected = json!([{
        "name": "${host.name}'s baton $${label}",
        "when": "(input.a || input.b) && string(host.name) + '\\'s' != 'either'",
        "x": { "user": "baton", "password": "${secret('sql')}" },
    }]);
    assert_eq!(expanded, Ok(expected));
}

#[test]
fn included_steps_inherit_options_and_conditions() {
    let expanded = steps(
        "blocks:
  restart:
    params: [service]
    optional: { result: null }
    steps:
      - { service.stop: { name: \"${service}\" }, register: \"${result}\", timeout: 1s, when: input.a || input.b }
      - role.transfer: {}
steps:
  - { include: restart, with: { service: web }, on: app, timeout: 9s, when: input.c }",
    );
    let expected = json!([
        { "service.stop": { "name": "web" }, "timeout": "1s", "on": "app", "when": "input.c && (input.a || input.b)" },
        { "role.transfer": {}, "when": "input.c" },
    ]);
    assert_eq!(expanded, Ok(expected));
}

#[test]
fn wildcard_defaults_set_only_parameters_that_the_action_accepts() {
    let expanded = steps(
        "defaults:
  pg.start: { server: exact }
  pg.*: { server: any, role: primary }
steps:
  - { pg.stop: {}, undo: [{ pg.start: { role: standby } }] }",
    );
    let expected =
        json!([{ "pg.stop": { "server": "any" }, "undo": [{ "pg.start": { "server": "exact", "role": "standby" } }] }]);
    assert_eq!(expanded, Ok(expected));
}

#[test]
fn invalid_names_and_includes_are_reported_with_their_position() {
    let block = "blocks:\n  a: { params: [port], steps: [{ confirm: x }] }\nsteps:\n";
    for (body, expected) in [
        (format!("{block}  - include: b"), "test.yaml:5:14: BTN-0007 unknown block \"b\"; valid names: a"),
        (format!("{block}  - include: a"), "test.yaml:5:5: BTN-0004 block \"a\" needs the parameter \"port\""),
        (
            format!("{block}  - {{ include: a, with: {{ prot: 1 }} }}"),
            "5:27: BTN-0003 unknown key \"prot\" in the parameters of block \"a\"; did you mean \"port\"?",
        ),
        (
            format!("{block}  - {{ include: a, timeuot: 1s }}"),
            "unknown key \"timeuot\" in an include; did you mean \"timeout\"?",
        ),
        (
            "blocks: { a: { steps: [include: b] }, b: { steps: [include: a] } }\nsteps: [include: a]".to_owned(),
            "includes itself: a -> b -> a",
        ),
        ("let: { a: \"${b}\", b: \"${a}\" }".to_owned(), "2:11: BTN-0009 \"a\" uses \"b\" before it is defined"),
        ("let: { host: 1 }".to_owned(), "cannot define the name \"host\": it is reserved"),
        ("let: { a: 1 }\nsteps: [{ register: a }]".to_owned(), "cannot register a result as \"a\""),
        (
            "let: { a: \"${n}\" }\nsteps: [{ when: \"[1].all(n, n == a)\" }]".to_owned(),
            "the loop variable \"n\" would change",
        ),
        (
            "let: { a: { port: 1 } }\nsteps: [{ x: \"${a.prot}\" }]".to_owned(),
            "\"a\" has no field \"prot\"; did you mean \"port\"?",
        ),
        ("let: { a: \"${secret('s')}\" }\nsteps: [{ when: a == 'x' }]".to_owned(), "BTN-0008"),
        (
            "defaults: { pg.*: { sever: x } }".to_owned(),
            "unknown key \"sever\" in the defaults of pg.*; did you mean \"server\"?",
        ),
        ("defaults: { gp.*: { server: x } }".to_owned(), "no action matches \"gp.*\""),
    ] {
        let error = steps(&body).expect_err(&body);
        assert!(error.contains(expected), "{body}\n{error}");
    }
}

/// Without limits, each of these small files would expand to more than memory can hold.
#[test]
fn exponentially_growing_runbook_expansion_stops_at_size_limit() {
    let doubling = |value: &str| {
        let names = (1..60).map(|n| format!("  v{n}: {}\n", value.replace('@', &format!("v{}", n - 1))));
        format!("let:\n  v0: x\n{}steps: [{{ x: \"${{v59}}\" }}]", names.collect::<String>())
    };
    let blocks = (1..4).map(|n| format!("  b{n}: {{ steps: [{}] }}\n", format!("include: b{}, ", n - 1).repeat(1000)));
    let blocks =
        format!("blocks:\n  b0: {{ steps: [together: []] }}\n{}steps: [include: b3]", blocks.collect::<String>());
    let values = ["[\"${@}\", \"${@}\"]", "\"${@}${@}\"", "\"${@ + @}\"", "[\"${@}\"]"];
    for body in values.map(doubling).into_iter().chain([blocks]) {
        let error = steps(&body).expect_err("too large");
        assert!(error.contains("BTN-0011") || error.contains("more than 96 operators"), "{error}");
    }
}

#[test]
fn variable_that_no_file_reads_is_a_warning_with_suggestion() {
    let group = format!("{SITE}vars: {{ listner: x, port: 1, a-b: 2 }}\nrunbooks: {{ test: test.yaml }}\n");
    let runbook = "runbook: test\nsteps: [{ when: has(vars.listener), confirm: \"${vars.port} ${vars['a-b']}\" }]";
    let files = [("orders.yaml".to_owned(), group), ("test.yaml".to_owned(), runbook.to_owned())];
    let warnings: Vec<String> = unused_variable_warnings(&files).iter().map(ToString::to_string).collect();
    assert_eq!(warnings, ["orders.yaml:8:9: BTN-0018 nothing reads vars.listner; did you mean \"listener\"?"]);
}
