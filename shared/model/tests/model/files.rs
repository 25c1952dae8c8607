//! Validates configuration files: samples must be accepted, and each malformed file must produce its golden
//! diagnostics.
//!
//! `BATON_REGENERATE=1 cargo test -p baton-model files::` regenerates the golden files. Review each from the
//! viewpoint of the operator who has to fix the file.

use std::{fs, path::Path};

use baton_model::{diagnostic::ConfigDiagnostic, group::Group, lint, parse, runbook::Runbook, schema};
use serde_json::Value;

fn test_dir(name: &str) -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(name)
}

fn sample(name: &str) -> String {
    fs::read_to_string(test_dir("samples").join(name)).expect(name)
}

fn format_diagnostics(diagnostics: &[ConfigDiagnostic]) -> String {
    diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect()
}

#[test]
fn sample_files_are_valid_individually_and_together() {
    let files = ["group.yaml", "runbook.yaml"].map(|name| (name.to_owned(), sample(name)));
    assert_eq!(format_diagnostics(&lint::check_files(&files)), "");
}

#[test]
fn parsed_group_and_runbook_round_trip_through_json() {
    let group = parse::parse_group("group.yaml", &sample("group.yaml")).expect("a group");
    let runbook = parse::parse_runbook("runbook.yaml", &sample("runbook.yaml")).expect("a runbook");
    let stored = serde_json::to_string(&group).expect("json");
    assert_eq!(serde_json::from_str::<Group>(&stored).expect("a group"), group);
    let stored = serde_json::to_string(&runbook).expect("json");
    assert_eq!(serde_json::from_str::<Runbook>(&stored).expect("a runbook"), runbook);
}

#[test]
fn malformed_file_diagnostics_match_golden_files() {
    let regenerate = std::env::var_os("BATON_REGENERATE").is_some();
    let mut errors = Vec::new();
    let mut names: Vec<String> = fs::read_dir(test_dir("malformed"))
        .expect("the directory is readable")
        .map(|entry| entry.expect("an entry").file_name().into_string().expect("a plain name"))
        .filter(|name| name.ends_with(".yaml"))
        .collect();
    names.sort();
    assert!(names.len() >= 40, "only {} malformed files", names.len());
    for name in names {
        let text = fs::read_to_string(test_dir("malformed").join(&name)).expect(&name);
        // Some malformed files must be validated together with a sample file. A comment on their first line names that
        // sample.
        let mut files = vec![(name.clone(), text.clone())];
        if text.starts_with("# with the sample group") {
            files.push(("group.yaml".to_owned(), sample("group.yaml").replace("runbook.yaml", &name)));
        }
        if text.starts_with("# with the sample runbook") {
            files.push(("runbook.yaml".to_owned(), sample("runbook.yaml")));
        }
        let answer = format_diagnostics(&lint::check_files(&files));
        assert!(!answer.is_empty(), "{name} was accepted");
        let golden = test_dir("malformed").join(name.replace(".yaml", ".txt"));
        if regenerate {
            fs::write(&golden, &answer).expect("write");
        } else if fs::read_to_string(&golden).unwrap_or_default() != answer {
            errors.push(format!("{name}:\n{answer}"));
        }
    }
    assert!(errors.is_empty(), "diagnostics differ from the golden files:\n{}", errors.join("\n"));
}

/// Lints a two-member group file with the YAML text `more` appended. Returns the validation errors, and the warnings
/// about missing fencing.
fn errors_and_fencing_gaps(more: &str) -> (String, String) {
    let text = format!(
        "group: shop\nmembers:\n  a: {{ hosts: {{ database: a1 }} }}\n  b: {{ hosts: {{ database: b1, page: b1 }} }}\nprimary: a\n\
         hosts: {{ a1: {{ address: 10.0.0.1 }}, b1: {{ address: 10.0.0.2 }} }}\nrunbooks: {{ failover: failover.yaml }}\n{more}"
    );
    let files = [("shop.yaml".to_owned(), text)];
    (format_diagnostics(&lint::check_files(&files)), format_diagnostics(&lint::check_fencing(&files)))
}

#[test]
fn automatic_failover_without_proof_needs_consent() {
    let errors = |keys: &str, consent: &str| {
        let group = format!(
            "group: shop\nprimary: a\nmembers: {{ a: {{ hosts: {{ db: h1 }} }}, b: {{ hosts: {{ db: h2 }} }} }}
hosts: {{ h1: {{ address: h1 }}, h2: {{ address: h2 }} }}
components: {{ db: {{ on: db, exclusive: true, probe: {{ service: {{ name: db }} }} }} }}
runbooks: {{ failover: f.yaml }}\nlease: 45s
automatic: {{ mode: on, any: [db], runbook: failover, {consent} }}\n{keys}\n"
        );
        let failover = "runbook: failover\nkind: forced\nsteps:\n  - role.transfer: {}\n".to_owned();
        format_diagnostics(&lint::check_files(&[("g.yaml".to_owned(), group), ("f.yaml".to_owned(), failover)]))
    };
    let sample = "samples:
  lag: { on: db, action: { exec.check: { argv: [/bin/lag] } }, primary: output == '', healthy: 'true', lag: int(output) }";

    assert_eq!(errors("stateless: true", "for: 5s"), "");
    assert_eq!(errors(sample, "max_data_loss: 10s"), "");
    for (keys, consent, expected) in [
        (sample, "for: 5s", "add \"max_data_loss: 2m\" under automatic; if the group holds no data, add \"stateless"),
        (sample, "max_data_loss: 5s", "sampled only every 10s"),
        ("", "max_data_loss: 1m", "no sample measures the replication lag"),
    ] {
        let errors = errors(keys, consent);
        assert!(errors.contains("BTN-0866") && errors.contains(expected), "{errors}");
    }
}

#[test]
fn automatic_failover_without_fencing_is_reported() {
    let fine = (String::new(), String::new());
    let component = "components:\n  db: { on: database, probe: { service: { name: db } } }\n";
    let unfenced = format!("{component}automatic:\n  any: [db]\n  runbook: failover\n  mode: on\n");
    let (errors, gaps) = errors_and_fencing_gaps(&unfenced);
    assert_eq!(errors, "", "a stored group with this gap must still parse");
    assert_eq!(
        gaps,
        "shop.yaml:13:3: BTN-0012 automatic failover is on, but nothing fences an old primary that is still running: the group has no lease; \
         add a lease (lease: 15s) and set exclusive: true on each component that must run only on the primary; \
         or, to accept a temporary split brain, set two_primaries: accepted under automatic\n"
    );
    assert_eq!(errors_and_fencing_gaps(&format!("{unfenced}  two_primaries: accepted\n")), fine);
    for mode in ["off", "observe"] {
        assert_eq!(
            errors_and_fencing_gaps(&unfenced.replace("mode: on", &format!("mode: {mode}"))),
            fine,
            "{mode} moves nothing"
        );
    }
    let fenced = unfenced.replace("name: db } }", "name: db } }, exclusive: true") + "lease: 15s\n";
    assert_eq!(errors_and_fencing_gaps(&fenced), fine);
    // Move the only primary-only component to the host role `page`. Member b has a host with that role, but member a
    // has none. Fencing then has nothing to stop on member a.
    let elsewhere = fenced.replace("on: database", "on: page");
    let (_, gaps) = errors_and_fencing_gaps(&elsewhere);
    assert!(gaps.contains("no component is exclusive on a; set exclusive: true"), "{gaps}");
    assert_eq!(
        errors_and_fencing_gaps(&elsewhere.replace("mode: on", "mode: on\n  to: a")),
        fine,
        "automatic failover never moves the role away from a"
    );

    let (errors, _) = errors_and_fencing_gaps(&format!("{unfenced}  two_primaries: maybe\n"));
    assert!(errors.contains("BTN-0005 \"two_primaries\" cannot be \"maybe\"; valid values: accepted"), "{errors}");
}

#[test]
fn stop_action_is_reported_as_unused_unless_component_is_primary_only() {
    let component = "components:\n  web:\n    on: database\n    probe: { tcp: { host: 127.0.0.1, port: 80 } }\n    \
                     stop: { service.stop: { name: web } }\n";
    let (errors, gaps) = errors_and_fencing_gaps(component);
    assert_eq!(errors, "");
    assert_eq!(
        gaps,
        "shop.yaml:12:5: BTN-0013 component \"web\" defines \"stop\", but agents never use it because the component is not exclusive; \
         set exclusive: true so that it runs only on the primary, or remove \"stop\"\n"
    );
    assert_eq!(errors_and_fencing_gaps(&format!("{component}    exclusive: true\n")), (String::new(), String::new()));
}

#[test]
fn hosts_with_duplicate_address_produce_warning() {
    let warnings_for = |address: &str| {
        let text = format!(
            "group: shop\nprimary: a\nmembers: {{ a: {{ hosts: {{ app: [h1, h2] }} }} }}\nhosts:\n  h1: {{ address: {address} }}\n  h2: {{ address: {address} }}\n"
        );
        format_diagnostics(&lint::check_values(&[("shop.yaml".to_owned(), text)]))
    };
    let item = warnings_for("10.0.0.1");
    assert!(
        item.starts_with("shop.yaml:6:18: BTN-0021 hosts \"h1\" and \"h2\" have the same address, 10.0.0.1"),
        "{item}"
    );
    assert_eq!(warnings_for("127.0.0.1"), "", "loopback addresses are common in test setups");
}

/// A runbook that first stops the old primary cannot be used for automatic failover, because that host may be down.
#[test]
fn switchover_without_role_transfer_produces_warning() {
    let runbook = "runbook: switchover\nsteps:\n  - { on: new.database, service.start: { name: db } }\n";
    let warnings = |text: String| format_diagnostics(&lint::check_warnings(&[("s.yaml".to_owned(), text)]));
    assert!(warnings(runbook.to_owned()).contains("has no role.transfer step"));
    assert_eq!(warnings(format!("{runbook}  - role.transfer: {{}}\n")), "");
}

#[test]
fn automatic_failover_runbook_that_needs_old_primary_produces_warning() {
    let warnings = |mode: &str, stop: &str| {
        let group = format!(
            "group: shop\nprimary: a\nmembers: {{ a: {{ hosts: {{ database: a1 }} }}, b: {{ hosts: {{ database: b1 }} }} }}\n\
             hosts: {{ a1: {{ address: 10.0.0.1 }}, b1: {{ address: 10.0.0.2 }} }}\n\
             components: {{ db: {{ on: database, probe: {{ service: {{ name: db }} }} }} }}\n\
             runbooks: {{ move: books/move.yaml }}\nautomatic: {{ any: [db], runbook: move, mode: {mode} }}\n"
        );
        let runbook = format!(
            "runbook: move\nsteps:\n  - {{ on: old.database, service.stop: {{ name: db }}{stop} }}\n  - role.transfer: {{}}\n"
        );
        let files = [("shop.yaml".to_owned(), group), ("books/move.yaml".to_owned(), runbook)];
        assert_eq!(format_diagnostics(&lint::check_files(&files)), "", "the files are valid");
        format_diagnostics(&lint::check_warnings(&files))
    };
    let output = warnings("observe", "");
    assert!(output.starts_with("shop.yaml:7:25: BTN-0009 automatic failover runs \"move\""), "{output}");
    assert!(output.contains("line 3") && output.contains("unreachable: skip"), "{output}");
    assert_eq!([warnings("observe", ", unreachable: skip"), warnings("off", "")], ["", ""]);
}

#[test]
fn impossible_or_infrequent_drill_schedule_produces_warning() {
    let warnings = |window: &str, stay: &str, drill_interval: &str| {
        let group = format!(
            "group: shop\nprimary: a\nmembers: {{ a: {{ hosts: {{ database: a1 }} }}, b: {{ hosts: {{ database: b1 }} }} }}\n\
             hosts: {{ a1: {{ address: 10.0.0.1 }}, b1: {{ address: 10.0.0.2 }} }}\n\
             components: {{ db: {{ on: database, probe: {{ service: {{ name: db }} }} }} }}\n\
             windows:\n  night: {{ from: \"22:00\", to: \"04:00\", time_zone: Europe/Berlin }}\n  \
             late: {{ days: [sat], from: \"21:50\", to: \"22:00\", time_zone: Europe/Berlin }}\n  \
             noon: {{ from: \"12:00\", to: \"13:00\", time_zone: UTC }}\n\
             runbooks: {{ switchover: move.yaml }}\nobjective: {{ served_by: db, drill_every: {drill_interval} }}\n\
             drills: {{ every: 90d, window: {window}, stay: {stay} }}\n"
        );
        let runbook = "runbook: move\nwindow: night\nsteps:\n  - role.transfer: {}\n";
        let files = [("shop.yaml".to_owned(), group), ("move.yaml".to_owned(), runbook.to_owned())];
        assert_eq!(format_diagnostics(&lint::check_files(&files)), "", "the files are valid");
        format_diagnostics(&lint::check_warnings(&files))
    };
    assert_eq!(
        [warnings("night", "30m", "90d"), warnings("night", "24h", "91d"), warnings("late", "1h", "90d")],
        ["", "", ""]
    );
    let never = warnings("noon", "30m", "90d");
    assert!(
        never.starts_with("shop.yaml:12:23: BTN-0009 drills can never start: ")
            && never.contains("closed at that time"),
        "{never}"
    );
    let stranded = warnings("night", "8h", "90d");
    assert!(stranded.contains("switchover requires window \"night\", which is closed 8h later"), "{stranded}");
    let seldom = warnings("night", "30m", "30d");
    assert!(seldom.starts_with("shop.yaml:12:11: BTN-0009 the objective requires a drill every 30d"), "{seldom}");
}

#[test]
fn misspelled_members_key_does_not_cause_cascading_errors() {
    let text = "group: shop\nprimary: a\nmembres: { a: { hosts: { database: a1 } } }\nhosts: { a1: { address: 10.0.0.1 } }\n\
                components: { db: { on: database, probe: { service: { name: db } } } }\n\
                runbooks: { failover: f.yaml }\nautomatic: { any: [db], runbook: failover }\n";
    let errors = format_diagnostics(&lint::check_files(&[("shop.yaml".to_owned(), text.to_owned())]));
    assert!(errors.contains("did you mean \"members\"") && !errors.contains("to fail over"), "{errors}");
}

#[test]
fn lint_warns_about_suspicious_runbook_steps_without_rejecting_them() {
    let query_step = "- { on: a, sql.query: { connection: c, sql: select 1 as n }, register: found";
    let read = "- { on: a, when: 'found.rows[0].n == 1', service.stop: { name: x } }";
    let sure = read.replace("found.rows", "found != null && found.rows");
    let moved = "- role.transfer: {}";
    let stop = |name: &str| format!("- {{ on: a, service.stop: {{ name: \"{name}\" }} }}");
    for (steps, expected) in [
        (format!("{query_step} }}\n{read}"), ""),
        (
            "- { on: a, mssql.ag.role: { group: g, connection: c, expect: primry == 'a' } }".to_owned(),
            "4:54: BTN-0007 \"primry == 'a'\" refers to primry",
        ),
        (
            "- { on: a, exec.powershell: { shell: /x, run: { cmdlet: X }, expect: reslut } }".to_owned(),
            "4:62: BTN-0007 \"reslut\" refers to reslut, but expect can use only",
        ),
        (
            "- { on: a, slony.failover: { databases: [d], failed: '${vars.on}', backup: '${vars.on}' } }".to_owned(),
            "4:12: BTN-0152 slony.failover can lose data, but the runbook is not forced",
        ),
        (
            format!("{query_step}, when: vars.on }}\n{read}"),
            "5:18: BTN-0015 found may be null here: the step at line 4 that registers it has a \"when\" condition",
        ),
        (format!("{query_step}, unreachable: skip }}\n{read}"), "5:18: BTN-0015 found may be null here"),
        (format!("{query_step}, when: vars.on }}\n{sure}"), ""),
        (format!("{query_step}, when: vars.on }}\n{query_step} }}\n{read}"), ""),
        (format!("{}\n{moved}", stop("${group.primary}")), ""),
        (
            format!("{moved}\n{}", stop("${group.primary}")),
            "5:34: BTN-0016 group.primary still has its value from before role.transfer at line 4",
        ),
        (format!("{moved}\n{}", stop("${group.epoch}")), "5:34: BTN-0016 group.epoch still has its value from before"),
        (format!("{moved}\n{}", stop("copy-${group.epoch}")), ""),
        (format!("{moved}\n{}", stop("${group.epoch + 1}")), ""),
        (
            format!("{query_step}, keep: last }}\n{}", stop("${facts.last}")),
            "5:34: BTN-0016 facts.last is the value stored by an earlier run",
        ),
        (
            query_step.replace("select 1 as n", "'select ${input.what}'") + " }",
            "4:45: BTN-0017 input.what is interpolated into a SQL statement",
        ),
        ("- { approval: Good?, timeout: 1s }".to_owned(), "4:22: BTN-0018 \"timeout\" has no effect on approval"),
        (
            "- { on: a, sql.exec: { connection: c, statements: [] } }".to_owned(),
            "4:39: BTN-0018 an empty \"statements\"",
        ),
        (
            "- { on: a, exec.run: { argv: [/bin/x], exit_codes: [] } }".to_owned(),
            "4:40: BTN-0018 an empty \"exit_codes\"",
        ),
        ("- { on: a, service.start: { name: x, ready: {} } }".to_owned(), "4:38: BTN-0018 an empty \"ready\""),
    ] {
        let text = format!("runbook: r\ninputs: {{ what: {{ type: string }} }}\nsteps:\n{steps}\n");
        let files = [("r.yaml".to_owned(), text)];
        assert_eq!(format_diagnostics(&lint::check_files(&files)), "", "{steps}");
        let warnings = format_diagnostics(&lint::check_warnings(&files));
        let matches_expected =
            if expected.is_empty() { warnings.is_empty() } else { warnings.starts_with(&format!("r.yaml:{expected}")) };
        assert!(matches_expected, "{steps}\n{warnings}");
    }
}

#[test]
fn lint_warns_about_misleading_yaml_values_without_rejecting_them() {
    let group = |address: &str, vars: &str| {
        format!(
            "group: shop\nmembers: {{ a: {{ hosts: {{ app: h1 }} }} }}\nprimary: a\nhosts: {{ h1: {{ address: {address} }} }}\nvars: {{ {vars} }}\n"
        )
    };
    for (address, vars, expected) in [
        ("h1", "a: 3.1, b: 3.0, c: 22, d: -7, e: 0640, f: 1_000, g: 2024-10-10, h: \"3.10\", i: 12:30", ""),
        (
            "h1",
            "release: 3.10",
            "5:18: BTN-0020 3.10 is parsed as a number and becomes 3.1 when used as a string; use \"3.10\" in",
        ),
        ("h1", "code: +49", "5:15: BTN-0020 +49 is parsed as a number and becomes 49"),
        ("h1", "all: [1e5]", "5:15: BTN-0020 1e5 is parsed as a number and becomes 100000.0"),
        (
            "h1",
            "port: 8080\u{a0}",
            r#"5:15: BTN-0020 "8080\u{a0}" contains a stray character that becomes part of the value; \u{a0} is a no-break"#,
        ),
        ("h1", "all: [fdb,\u{a0}edb]", r#"5:19: BTN-0020 "\u{a0}edb" contains a stray character"#),
        ("h1", "note: it’s “here”, other: \"“a”\"", ""),
        (
            "h1",
            r#"data: "C:\temp\new""#,
            r"5:15: BTN-0020 this path contains '\t', because \ starts an escape sequence",
        ),
        ("h1", r#"data: 'C:\temp', same: "C:\\temp", plain: C:\temp"#, ""),
        (
            "“127.0.0.1”",
            "a: 1",
            "4:25: BTN-0020 \"“127.0.0.1”\" contains a stray character that becomes part of the value; “ is a typographic quote",
        ),
        (
            "\"127.0.0.1 \"",
            "a: 1",
            "4:25: BTN-0021 the address of host \"h1\" is \"127.0.0.1 \": it contains whitespace",
        ),
        (
            "127.0.0.222.1",
            "a: 1",
            "4:25: BTN-0021 the address of host \"h1\" is \"127.0.0.222.1\": an IPv4 address has four",
        ),
    ] {
        let files = [("g".to_owned(), group(address, vars))];
        assert_eq!(format_diagnostics(&lint::check_files(&files)), "", "{vars}");
        let values = format_diagnostics(&lint::check_values(&files));
        let matches_expected =
            if expected.is_empty() { values.is_empty() } else { values.starts_with(&format!("g:{expected}")) };
        assert!(matches_expected && values.lines().count() <= 1, "{address} {vars}\n{values}");
    }
    let runbook = "runbook: r\ninputs: { n: { type: integer, default: +4 } }\nvars: { v: 9.10 }\n\
                   defaults: { exec.run: { environment: { A: “a” } } }\nsteps:\n\
                   \x20 - { on: app, name: “Go”, exec.run: { argv: [/bin/a] } }\n  - { on: app, exec.run: { argv: [/bin/b] } }\n";
    let files = [("r".to_owned(), runbook.to_owned())];
    assert_eq!(format_diagnostics(&lint::check_files(&files)), "");
    let positions: Vec<String> =
        lint::check_values(&files).iter().map(|item| format!("{}:{}", item.line, item.column)).collect();
    assert_eq!(positions, ["3:12", "4:43"], "each value is reported once, and step names are ignored");
}

#[test]
fn yaml_syntax_error_identifies_invisible_or_typographic_character() {
    let space = "a no-break space";
    for (text, position, name) in [
        ("group:\u{a0}shop\n", "1:1", space),
        ("group: shop\n\u{a0}\u{a0}port: 1\n", "2:1", space),
        ("group: shop\nhosts: { h1:\u{a0}{ address: a } }\n", "2:13", space),
        ("group: shop\nprimary\u{a0}: a\n", "2:1", space),
        ("group: shop\nvars: { port\u{a0}: 1 }\n", "2:9", space),
        ("group: shop\nlease: { lasts: 15s\u{a0} }\n", "2:17", space),
        ("group: shop\ndescription: “one: two”\n", "2:14", "a typographic quote"),
        ("```yaml\ngroup: shop\n```\n", "1:1", "three backticks"),
    ] {
        let faults = lint::check_files(&[("g".to_owned(), text.to_owned())]);
        let found = faults.iter().find(|fault| format!("{}:{}", fault.line, fault.column) == position);
        let found = found.unwrap_or_else(|| panic!("{text:?}\n{}", format_diagnostics(&faults))).to_string();
        assert!(found.contains(name), "{text:?}\n{found}");
    }
    let default = "runbook: r\ninputs: { release: { default: 3.10 } }\nsteps:\n  - confirm: Go on\n";
    let faults = format_diagnostics(&lint::check_files(&[("r".to_owned(), default.to_owned())]));
    assert!(faults.contains("3.1 is not a string; quote it: \"3.10\""), "{faults}");
}

/// A minimal JSON Schema validator for checking the samples. An unknown keyword fails the test.
fn validate_schema(root: &Value, schema: &Value, value: &Value) -> Result<(), String> {
    let Value::Object(fields) = schema else {
        return if *schema == Value::Bool(true) {
            Ok(())
        } else {
            Err(format!("the schema allows no value here: {value}"))
        };
    };
    for (keyword, rule) in fields {
        let list = || rule.as_array().into_iter().flatten();
        let ok = match keyword.as_str() {
            "$schema" | "$defs" | "title" | "description" | "default" | "format" | "then" | "else" => true,
            "$ref" => {
                let path = rule.as_str().and_then(|path| path.strip_prefix('#')).ok_or("a reference")?;
                validate_schema(root, root.pointer(path).ok_or_else(|| format!("{path} is not there"))?, value)?;
                true
            }
            "type" => {
                let is = |kind: &Value| match kind.as_str() {
                    Some("string") => value.is_string(),
                    Some("integer") => value.is_i64() || value.is_u64(),
                    Some("number") => value.is_number(),
                    Some("boolean") => value.is_boolean(),
                    Some("object") => value.is_object(),
                    Some("array") => value.is_array(),
                    Some("null") => value.is_null(),
                    _ => false,
                };
                is(rule) || list().any(is)
            }
            "enum" => list().any(|element| element == value),
            "const" => rule == value,
            "anyOf" => list().any(|element| validate_schema(root, element, value).is_ok()),
            "oneOf" => list().filter(|element| validate_schema(root, element, value).is_ok()).count() == 1,
            "required" => list().all(|key| value.get(key.as_str().unwrap_or("")).is_some()),
            "minimum" => value.as_f64() >= rule.as_f64() || !value.is_number(),
            "maximum" => value.as_f64() <= rule.as_f64() || !value.is_number(),
            "minItems" => value.as_array().is_none_or(|items| items.len() as u64 >= rule.as_u64().unwrap_or(0)),
            "minProperties" => value.as_object().is_none_or(|items| items.len() as u64 >= rule.as_u64().unwrap_or(0)),
            "maxProperties" => value.as_object().is_none_or(|items| items.len() as u64 <= rule.as_u64().unwrap_or(0)),
            "pattern" => value.as_str().is_none_or(|text| matches_pattern(rule.as_str().unwrap_or(""), text)),
            "items" => value.as_array().into_iter().flatten().all(|item| validate_schema(root, rule, item).is_ok()),
            "if" => validate_schema(
                root,
                &fields[if validate_schema(root, rule, value).is_ok() { "then" } else { "else" }],
                value,
            )
            .is_ok(),
            "properties" | "patternProperties" | "additionalProperties" => {
                for (key, inner) in value.as_object().into_iter().flatten() {
                    let known = fields.get("properties").and_then(|known| known.get(key));
                    let by_pattern = || fields.get("patternProperties")?.as_object()?.values().next();
                    if let Some(schema) = known.or_else(by_pattern).or_else(|| fields.get("additionalProperties")) {
                        validate_schema(root, schema, inner).map_err(|error| format!("{key}: {error}"))?;
                    }
                }
                true
            }
            other => return Err(format!("unknown keyword {other}")),
        };
        if !ok {
            return Err(format!("{keyword} {rule} does not hold for {value}"));
        }
    }
    Ok(())
}

fn matches_pattern(pattern: &str, text: &str) -> bool {
    match pattern {
        r"\$\{" => text.contains("${"),
        "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$" => baton_model::ids::HostName::new(text).is_ok(),
        "^([0-9]+(ms|s|m|h))+$" => text.parse::<baton_model::time::TimeSpan>().is_ok(),
        "^[0-9]{1,4}d$" => text.parse::<baton_model::time::DayCount>().is_ok(),
        "^([01][0-9]|2[0-3]):[0-5][0-9]$" => text.parse::<baton_model::group::TimeOfDay>().is_ok(),
        other => panic!("a pattern that this test does not know: {other}"),
    }
}

#[test]
fn sample_files_conform_to_published_json_schemas() {
    for (schema, file) in [(schema::group_schema(), "group.yaml"), (schema::runbook_schema(), "runbook.yaml")] {
        let value = baton_model::yaml::parse(file, &sample(file)).expect("yaml").to_json();
        validate_schema(&schema, &schema, &value).unwrap_or_else(|error| panic!("{file}: {error}"));
        let mut errors = value.clone();
        errors["nonsense"] = Value::Bool(true);
        assert!(validate_schema(&schema, &schema, &errors).is_err(), "{file}: an unknown key was accepted");
    }
    let schema = schema::runbook_schema();
    let mut runbook = baton_model::yaml::parse("r", &sample("runbook.yaml")).expect("yaml").to_json();
    runbook["steps"][0]["service.start"] = serde_json::json!({ "name": "POM" });
    assert!(validate_schema(&schema, &schema, &runbook).is_err(), "a step with two actions was accepted");
}

#[test]
fn published_json_schemas_have_no_dangling_refs() {
    fn walk(root: &Value, value: &Value) {
        match value {
            Value::Object(fields) => {
                if let Some(path) = fields.get("$ref").and_then(Value::as_str) {
                    assert!(root.pointer(&path[1..]).is_some(), "{path}");
                }
                fields.values().for_each(|inner| walk(root, inner));
            }
            Value::Array(items) => items.iter().for_each(|inner| walk(root, inner)),
            _ => {}
        }
    }
    for schema in [schema::group_schema(), schema::runbook_schema(), schema::notices_schema()] {
        walk(&schema, &schema);
    }
}
