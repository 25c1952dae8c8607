//! Tests that validation finds unplannable runbooks in advance, with the position in the file.

use std::collections::BTreeMap;

use baton_model::{
    ids::RunbookName,
    lint::{check_files, check_warnings},
    parse::parse_group,
};
use baton_planner::validate::{ConfigSourceFile, ConfigValidationFinding, validate_files, validate_group};
use baton_test_kit::{products, repository};
use serde_json::json;

const GROUP: &str = "group: pom
primary: db1
members:
  db1: { hosts: { database: h1, extra: h3 } }
  db2: { hosts: { database: h2 } }
roles: { app: [a1, a2], lone: a1 }
hosts:
  h1: { address: 10.0.0.1, vars: { only1: x } }
  h2: { address: 10.0.0.2 }
  h3: { address: 10.0.0.3 }
  a1: { address: 10.0.0.4 }
  a2: { address: 10.0.0.5 }
vars: { port: 5432, dbs: a, opt: { a: 5 } }
connections: { c: { host: \"${host.address}\", database: d, user: u } }
runbooks: { move: move.yaml }
";
/// A runbook step that runs on one host and stores its result in the variable `found`.
const REGISTER_STEP: &str = "  - { on: lone, sql.query: { connection: c, sql: select 1 as h }, register: found }\n";

fn files(group: &str, runbook: &str) -> Vec<(String, String)> {
    [("pom.yaml", group), ("move.yaml", runbook)].map(|(path, text)| (path.to_owned(), text.to_owned())).to_vec()
}

/// Asserts that the group and runbook files pass the syntax check, then returns their validation findings.
fn validate(group: &str, runbook: &str) -> Vec<ConfigValidationFinding> {
    let files = files(group, runbook);
    assert_eq!(check_files(&files), [], "{runbook}");
    validate_files(&files)
}

fn lines(findings: &[ConfigValidationFinding]) -> Vec<String> {
    findings.iter().map(|finding| format!("{} {}", finding.is_fatal, finding.diagnostic)).collect()
}

/// Returns the line and column at which `part` occurs in `text`.
fn position_of(text: &str, part: &str) -> (u32, u32) {
    let at = text.find(part).unwrap_or_else(|| panic!("{part:?} is not in {text}"));
    let begins = text[..at].rfind('\n').map_or(0, |end| end + 1);
    (text[..at].matches('\n').count() as u32 + 1, (at - begins) as u32 + 1)
}

#[test]
fn validation_reports_planning_errors_at_source_position() {
    const FATAL: bool = true;
    const WARNING: bool = false;
    let on_app = |keys: &str| format!("  - {{ on: app, {keys} }}\n");
    let stop = "service.stop: { name: x }";
    let after = |step: &str| format!("{REGISTER_STEP}{step}");
    let rows: Vec<(&str, String, &str, bool, &str)> = vec![
        // In the next cases, the planner needs a value before the run starts. They use a step result instead, which is
        // known only at run time.
        (
            "",
            after(&on_app("for: \"${found.rows}\", service.stop: { name: \"${item.h}\" }")),
            "\"${found.rows}\"",
            FATAL,
            "for uses found",
        ),
        (
            "",
            after("  - { on: \"host:${found.rows[0].h}\", service.stop: { name: x } }\n"),
            "\"host:${",
            FATAL,
            "on uses found",
        ),
        (
            "",
            after("  - role.rejoined: { member: \"${found.rows[0].h}\" }\n"),
            "\"${found.rows[0].h}\"",
            FATAL,
            "member uses found",
        ),
        (
            "",
            after("  - coordinators.unreachable: { tcp: [\"${found.rows[0].h}:1\"] }\n"),
            "\"${found.rows[0].h}:1\"",
            FATAL,
            "the endpoint list uses found",
        ),
        // The next cases use an optional input, which is null if the operator omits it.
        (
            "inputs: { flush: { type: boolean } }\n",
            on_app(&format!("when: input.flush, {stop}")),
            "input.flush,",
            WARNING,
            "when: input.flush must be true or false, but evaluates to null",
        ),
        (
            "inputs: { servers: { type: list } }\n",
            on_app(&format!("for: \"${{input.servers}}\", {stop}")),
            "\"${input.servers}\"",
            WARNING,
            "expected a list that is known before the run starts, found null",
        ),
        (
            "inputs: { name: { type: string } }\n",
            "  - confirm: \"Hello ${input.name}\"\n".to_owned(),
            "\"Hello",
            WARNING,
            "and cannot be inserted into a string",
        ),
        // The step reads `facts.mode`, a value from an earlier run, but none of the group's runbooks saves it. This is
        // only a warning, because a runbook that has since been removed may have saved it.
        (
            "",
            on_app(&format!("when: \"facts.mode == 'sync'\", {stop}")),
            "\"facts.mode",
            WARNING,
            "this cannot be planned until another run has stored the fact",
        ),
        // The next cases contain typos, some of which affect only one member.
        (
            "",
            on_app("exec.run: { argv: [/bin/x, \"${new.databse.address}\"] }"),
            "\"${new.databse",
            FATAL,
            "there is no field databse in new",
        ),
        (
            "",
            on_app("exec.run: { argv: [/bin/x, \"${new.vars.nothing}\"] }"),
            "\"${new.vars",
            FATAL,
            "there is no field nothing in new.vars",
        ),
        (
            "",
            "  - { on: database, exec.run: { argv: [/bin/x, \"${host.adress}\"] } }\n".to_owned(),
            "\"${host.adress",
            FATAL,
            "there is no field adress in host",
        ),
        (
            "",
            "  - { on: new.database, exec.run: { argv: [/bin/x, \"${host.vars.only1}\"] } }\n".to_owned(),
            "\"${host.vars",
            WARNING,
            "when db1 is primary and db2 is the target",
        ),
        ("", format!("  - {{ on: old.extra, {stop} }}\n"), "old.extra", WARNING, "when db2 is primary"),
        ("", "  - confirm: \"Move ${old.name} away from ${old.site}\"\n".to_owned(), "\"Move", FATAL, "old.site"),
        // A group variable overrides the runbook's default of the same name. Maps are not merged: the group's map
        // replaces the whole default.
        (
            "vars: { dbs: [a, b] }\n",
            on_app(&format!("for: \"${{vars.dbs}}\", {stop}")),
            "\"${vars.dbs}\"",
            FATAL,
            "expected a list that is known before the run starts, found \"a\"",
        ),
        (
            "vars: { opt: { a: 1, b: 2 } }\n",
            on_app("service.stop: { name: \"${vars.opt.b}\" }"),
            "\"${vars.opt.b}\"",
            FATAL,
            "there is no field b in vars.opt",
        ),
        (
            "",
            on_app(&format!("when: \"1 + 1\", {stop}")),
            "\"1 + 1\"",
            FATAL,
            "must be true or false, but evaluates to 2",
        ),
        (
            "require: [{ expect: group.nam == 'pom', because: it is }]\n",
            "  - confirm: Go on\n".to_owned(),
            "group.nam",
            FATAL,
            "there is no field nam in group",
        ),
        // The next cases have action parameters that are invalid on every host.
        ("", on_app("exec.run: { argv: [ls] }"), "exec.run", FATAL, "not an absolute path"),
    ];
    for (head, steps, subject, is_fatal, expected) in rows {
        let text = format!("runbook: move\n{head}steps:\n{steps}");
        let found = validate(GROUP, &text);
        let [finding] = found.as_slice() else { panic!("{text}{:#?}", lines(&found)) };
        let diagnostic = &finding.diagnostic;
        assert_eq!((diagnostic.line, diagnostic.column), position_of(&text, subject), "{text}{diagnostic}");
        assert_eq!((diagnostic.code, finding.is_fatal), ("BTN-0014", is_fatal), "{text}{diagnostic}");
        assert!(diagnostic.to_string().contains(expected), "{text}{diagnostic}");
    }
}

#[test]
fn validation_accepts_unusual_but_plannable_runbooks() {
    let undone = "  - on: lone\n    sql.query: { connection: c, sql: select 1 as h }\n    register: found\n    undo: { service.start: { name: \"${found.rows[0].h}\" } }\n";
    for (head, steps) in [
        // A number is accepted where a string parameter is expected.
        ("", "  - { on: app, exec.run: { argv: [/bin/x, \"${vars.port}\"] } }\n"),
        ("", "  - { on: app, file.properties: { path: /etc/x, set: { a: \"${vars.port}\" } } }\n"),
        // An undo action may read the result of its own step.
        ("", undone),
        // These cases are valid although a value is unknown. Either the operator must supply it, or a `require` rule
        // prevents the run from starting without it.
        (
            "inputs: { host: { type: string, required: true } }\n",
            "  - { on: \"host:${input.host}\", service.stop: { name: \"${host.vars.what}\" } }\n",
        ),
        (
            "inputs: { all: { type: list, required: true } }\n",
            "  - { on: app, for: \"${input.all}\", service.stop: { name: \"${item.x}\" } }\n",
        ),
        (
            "require: [{ expect: old.name == 'db1', because: only from db1 }]\n",
            "  - { on: old.extra, service.stop: { name: x } }\n",
        ),
        ("", "  - { on: app, when: vars.port == 1, service.stop: { name: \"${vars.opt.b}\" } }\n"),
    ] {
        let text = format!("runbook: move\n{head}steps:\n{steps}");
        assert_eq!(lines(&validate(GROUP, &text)), [""; 0], "{text}");
    }
}

#[test]
fn warning_about_non_overlapping_maintenance_windows_points_to_the_first_one() {
    let windows = "windows:
  saturday: { days: [sat], from: '20:00', to: '22:00', time_zone: UTC }
  sunday: { days: [sun], from: '20:00', to: '22:00', time_zone: UTC }
";
    let text = "runbook: move\nsteps:\n  - together:\n      - { confirm: a, window: saturday }\n      - { confirm: b, window: sunday }\n";
    let found = validate(&format!("{GROUP}{windows}"), text);
    let [finding] = found.as_slice() else { panic!("{:#?}", lines(&found)) };
    let diagnostic = &finding.diagnostic;
    assert_eq!((finding.is_fatal, diagnostic.code), (false, "BTN-0191"), "{diagnostic}");
    assert_eq!((diagnostic.line, diagnostic.column), position_of(text, "window: saturday"), "{diagnostic}");
}

#[test]
fn validation_accepts_variable_that_another_runbook_stores() {
    let group = GROUP.replace("{ move: move.yaml }", "{ move: move.yaml, look: look.yaml }");
    let read = "runbook: move\nsteps:\n  - { on: app, service.stop: { name: \"${facts.seen.name}\" } }\n";
    let with = |keep: &str| {
        let other_runbook =
            format!("runbook: look\nsteps:\n  - {{ on: lone, service.running: {{ name: x }}, keep: {keep} }}\n");
        let mut files = files(&group, read);
        files.push(("look.yaml".to_owned(), other_runbook));
        validate_files(&files).len()
    };
    assert_eq!((with("seen"), with("other")), (0, 1));
}

/// An offline check cannot know which facts (saved values) earlier runs have stored, so a missing fact is only a
/// warning.
#[test]
fn validation_fails_on_misspelled_field_but_not_on_missing_stored_value() {
    let group = parse_group("pom.yaml", GROUP).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let text = "runbook: move\nsteps:\n  - { on: app, exec.run: { argv: [/bin/x, \"${facts.mode}\", \"${new.databse.address}\"] } }\n";
    let name: RunbookName = "move".parse().expect("a name");
    let facts = BTreeMap::from([("mode".to_owned(), json!("sync"))]);
    let none = BTreeMap::new();
    let tried = |text: &str, facts| {
        let runbooks = [(&name, ConfigSourceFile { path: "move.yaml", text })];
        let found = validate_group(
            &group,
            ConfigSourceFile { path: "pom.yaml", text: GROUP },
            &runbooks,
            facts,
            &Default::default(),
        );
        found.iter().map(|finding| (finding.diagnostic.column, finding.is_fatal)).collect::<Vec<_>>()
    };
    let (fact, typo) = (position_of(text, "\"${facts").1, position_of(text, "\"${new").1);
    assert_eq!(tried(text, None), [(fact, false), (typo, true)]);
    let fixed = text.replace("databse", "database");
    assert_eq!(tried(&fixed, None), [(fact, false)]);
    assert_eq!(tried(&fixed, Some(&facts)), [(fact, false)], "a new group has no stored facts");
    assert_eq!(tried(&fixed, Some(&none)), [(fact, true)], "no run has stored the fact, and no runbook stores it");
}

#[test]
fn validation_rejects_reading_multi_host_result_as_single_result() {
    let text = |on: &str| {
        let other_runbook = REGISTER_STEP.replace("on: lone", &format!("on: {on}"));
        format!(
            "runbook: move\nsteps:\n{other_runbook}  - {{ on: lone, when: \"found.rows[0].h == 1\", service.stop: {{ name: x }} }}\n"
        )
    };
    assert_eq!(lines(&validate(GROUP, &text("lone"))), [""; 0]);
    let found = lines(&validate(GROUP, &text("app")));
    assert!(found.len() == 1 && found[0].contains("found is registered by 2 hosts"), "{found:?}");
}

#[test]
fn validation_checks_expressions_in_components_and_periodic_queries() {
    let runbook = "runbook: move\nsteps:\n  - confirm: Go on\n";
    for (part, subject, is_fatal) in [
        (
            "components: { web: { on: app, probe: { tcp: { host: \"${host.adress}\", port: 80 } } } }\n",
            "\"${host.adress}\"",
            true,
        ),
        (
            "components: { web: { on: app, probe: { command: { argv: [/bin/x, \"${vars.take_writes}\"] } } } }\n",
            "\"${vars.take",
            true,
        ),
        (
            "components: { web: { on: database, probe: { service: { name: \"${host.vars.only1}\" } } } }\n",
            "\"${host.vars.only1",
            false,
        ),
        (
            "components: { web: { on: database, exclusive: true, probe: { tcp: { host: h, port: 80 } }, stop: { service.stop: { name: \"${vars.wbe}\" } } } }\n",
            "\"${vars.wbe}\"",
            true,
        ),
        (
            "alike: { files: { on: app, action: { file.digest: { paths: [\"${host.adress}\"] } } } }\n",
            "\"${host.adress}\"",
            true,
        ),
        (
            "samples: { port: { on: app, action: { wait.tcp: { host: \"${host.adress}\", port: 80 } } } }\n",
            "\"${host.adress}\"",
            true,
        ),
        ("components: { web: { on: app, probe: { http: { url: \"localhost:80\" } } } }\n", "probe", true),
    ] {
        let group = format!("{GROUP}{part}");
        let found = validate_files(&files(&group, runbook));
        let [finding] = found.as_slice() else { panic!("{part}{:#?}", lines(&found)) };
        assert_eq!((finding.diagnostic.line, finding.diagnostic.column), position_of(&group, subject), "{part}");
        assert_eq!((finding.diagnostic.file.as_str(), finding.is_fatal), ("pom.yaml", is_fatal), "{part}");
    }
}

/// All twenty members and their hundred hosts have the same structure, so only one of the 380 switchover directions is
/// validated.
#[test]
fn identically_structured_hosts_are_validated_only_once() {
    let mut group = "group: pom\nprimary: m0\nmembers:\n".to_owned();
    let mut hosts = "hosts:\n".to_owned();
    for member in 0..20 {
        let names: Vec<String> = (0..5).map(|host| format!("h{member}-{host}")).collect();
        group += &format!("  m{member}: {{ hosts: {{ database: [{}] }} }}\n", names.join(", "));
        names.iter().for_each(|name| hosts += &format!("  {name}: {{ address: 10.0.0.1 }}\n"));
    }
    let group = format!("{group}{hosts}runbooks: {{ move: move.yaml }}\n");
    let steps = "  - { on: database, service.stop: { name: \"${host.adress}\" } }\n".repeat(3);
    let found = validate_files(&files(&group, &format!("runbook: move\nsteps:\n{steps}  - role.transfer: {{}}\n")));
    assert_eq!(found.len(), 3, "{:#?}", lines(&found));
    assert!(found.iter().all(|finding| finding.is_fatal && finding.diagnostic.code == "BTN-0014"));
}

/// Users copy this template for products that Baton was never tested with, so it must be valid.
#[test]
fn sample_template_is_valid_for_every_switchover_direction() {
    let files = products::list(&repository::path("deploy/samples/your-product")).into_iter();
    let files = files.filter(|(name, _)| name.ends_with(".yaml"));
    let files: Vec<(String, String)> = files.map(|(name, path)| (name, repository::read(path))).collect();
    assert_eq!(check_files(&files), []);
    assert_eq!(lines(&validate_files(&files)), [""; 0]);
    assert_eq!(check_warnings(&files), []);
    // Prove that the files were validated: misspelled names must produce findings.
    let broken: Vec<_> = files.iter().map(|(name, text)| (name.clone(), text.replace(".address", ".adress"))).collect();
    assert_ne!(lines(&validate_files(&broken)), [""; 0]);
}

#[test]
fn log_pattern_is_validated_although_its_offset_is_unknown() {
    let findings = |pattern: &str| {
        let wait = format!("{{ unit: app, since: \"${{log.offset}}\", matches: \"{pattern}\" }}");
        let steps = format!(
            "  - {{ on: lone, wait.log: {{ unit: app }}, register: log }}\n  - {{ on: lone, wait.log: {wait} }}\n"
        );
        lines(&validate(GROUP, &format!("runbook: move\nsteps:\n{steps}  - role.transfer: {{}}\n"))).join("\n")
    };
    assert!(findings("(").contains("is not a valid regular expression"), "{}", findings("("));
    assert_eq!(findings("started"), "");
    assert_eq!(findings("(${log.offset})"), "");
}
