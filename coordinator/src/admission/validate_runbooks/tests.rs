//! Tests for runbook validation: an unplannable runbook is rejected in a new group, but only warned about in a stored
//! one.

use super::*;
use crate::state::definitions::tests::{UNFENCED, stored};

const BROKEN: &str = "runbook: failover
steps:
  - { on: new.database, service.start: { name: \"${new.databse.name}\" } }
  - role.transfer: {}
";

/// Validates the files against the stored version `before`. Returns the number of warnings, or the locations of the
/// errors.
fn validate_files(file: (&str, &str), before: Option<(&str, &str)>) -> Result<usize, Vec<String>> {
    let (group, new) = stored(file.0, file.1);
    let before = before.map(|(group, failover)| stored(group, failover).1);
    let location = |fault: &ConfigDiagnostic| format!("{}:{}:{} {}", fault.file, fault.line, fault.column, fault.code);
    validate(&group, &new.definition, before.as_ref(), &Default::default())
        .map(|warnings| warnings.len())
        .map_err(|refused| refused.iter().map(location).collect())
}

#[test]
fn invalid_runbook_is_rejected_unless_identical_copy_is_already_stored() {
    let refused = || Err(vec!["failover.yaml:3:48 BTN-0014".to_owned()]);
    let broken = (UNFENCED, BROKEN);
    assert_eq!(validate_files(broken, None), refused());
    assert_eq!(validate_files(broken, Some(broken)), Ok(1), "reapplying an unchanged file only warns");
    let edited = UNFENCED.replace("10.0.0.2", "10.0.0.3");
    assert_eq!(validate_files((&edited, BROKEN), Some(broken)), Ok(1), "the edit is unrelated");
    let touched = BROKEN.replace("  - role.transfer: {}", "  - role.transfer: {} # at last");
    assert_eq!(validate_files((UNFENCED, &touched), Some(broken)), refused(), "an edited runbook must be fixed");
    let fixed = BROKEN.replace("databse", "database");
    assert_eq!(validate_files((UNFENCED, &fixed), Some(broken)), Ok(0));
    assert_eq!(validate_files(broken, Some((UNFENCED, &fixed))), refused(), "the defect is new");
}

#[test]
fn applying_group_with_invalid_host_address_gives_warning() {
    let (group, runbook) = (UNFENCED.replace("10.0.0.2", "10.0.0.2.1"), BROKEN.replace("databse", "database"));
    let (group, new) = stored(&group, &runbook);
    let warnings =
        validate(&group, &new.definition, None, &Default::default()).expect("the group is accepted").join("\n");
    assert!(warnings.contains("BTN-0021") && warnings.contains("\"10.0.0.2.1\""), "{warnings}");
}

#[test]
fn applying_group_warns_when_stop_command_exit_code_is_ambiguous() {
    let writes = "  writes:
    on: database
    exclusive: true
    probe: { command: { argv: [/bin/ask] } }
    stop: { exec.run: { argv: [/bin/stop], exit_codes: [0, 1], repeatable: true } }
lease: 10s
windows:";
    let group = UNFENCED.replace("windows:", writes);
    let (group, new) = stored(&group, &BROKEN.replace("databse", "database"));
    let warnings =
        validate(&group, &new.definition, None, &Default::default()).expect("the group is accepted").join("\n");
    assert!(
        warnings.contains("shop.yaml:13:44: BTN-0558 writes could be mistaken for stopped while it is running"),
        "{warnings}"
    );
}

#[test]
fn newer_runbook_syntax_requires_upgraded_coordinators() {
    let level = |head: &str, step: &str| {
        let runbook = format!("runbook: failover\n{head}steps:\n{step}  - role.transfer: {{}}\n");
        required_level(&stored(UNFENCED, &runbook).1.definition)
    };
    let is_newer = |head: &str, step: &str| level(head, step) == Some(FeatureLevel(4));
    let ask = |keys: &str| format!("  - {{ on: new.database, wait.until: {{ argv: [/bin/x]{keys} }} }}\n");
    assert!(!is_newer("inputs: { why: { type: string } }\n", &ask("")));
    let compares =
        format!("{UNFENCED}alike: {{ files: {{ on: database, action: {{ file.digest: {{ paths: [/a] }} }} }} }}\n");
    let of_group =
        |text: &str| required_level(&stored(text, "runbook: failover\nsteps:\n  - role.transfer: {}\n").1.definition);
    assert_eq!(of_group(&compares), Some(FeatureLevel(4)));
    assert!(is_newer("inputs: { back: { type: member } }\n", ""));
    assert!(is_newer("defaults: { exec.run: { argv: [/bin/x] } }\n", ""));
    assert!(is_newer("", &ask(", expect: output == '1'")));
    // Older coordinators would reject `stderr` as an unknown name, and could no longer read the group.
    for step in [ask(", expect: stderr == ''"), ask(", expect: stderr == ''").replace("wait.until", "exec.check")] {
        assert_eq!(level("", &step), Some(FeatureLevel(5)), "{step}");
    }
    assert!(is_newer("", &format!("  - together:\n    {}", ask("").replace("wait.until", "exec.check"))));
    let slony = |keys: &str| {
        let server = "{ name: a, address: 10.0.0.1, user: slony }";
        format!("  - {{ on: new.database, slony.start: {{ databases: [fdb], server: {server}{keys} }} }}\n")
    };
    assert!(!is_newer("", &slony("")) && is_newer("", &slony(", watchdogs: { w: /bin/w }")));
    let sampled = |keys: &str| {
        let sample = format!("  db: {{ on: database, action: {{ service.running: {{ name: db }} }}{keys} }}\n");
        of_group(&format!("{UNFENCED}samples:\n{sample}"))
    };
    assert_eq!((sampled(""), sampled(", primary: changed")), (None, Some(FeatureLevel(4))));
    let run = |keys: &str| format!("  - {{ on: new.database, exec.run: {{ argv: [/bin/x]{keys} }} }}\n");
    assert_eq!((level("", &run("")), level("", &run(", expect: output == '1'"))), (None, Some(FeatureLevel(5))));
    assert_eq!(level("", "  - { on: new.database, pg.state: { server: 15/main } }\n"), Some(FeatureLevel(5)));
    let step_level = |action: &str| level("", &format!("  - {{ on: new.database, {action} }}\n"));
    assert_eq!(step_level("wait.http: { url: 'http://h/' }"), None);
    for action in [
        "wait.http: { url: 'http://h/', expect: json.ready }",
        "wait.http: { url: 'http://h/', headers: { Accept: text/plain } }",
        "http.request: { method: POST, url: 'http://h/' }",
        "service.reload: { name: nginx }",
        "wait.log: { unit: nginx }",
        "dns.record: { server: ns, zone: z, name: z, values: [], expected_values: [], key: { name: k, secret: s } }",
    ] {
        assert_eq!(step_level(action), Some(FeatureLevel(7)), "{action}");
    }
    let probed = UNFENCED.replace("service: { name: db }", "command: { argv: [/bin/x], stopped: exit_code == 3 }");
    assert_eq!(of_group(&probed), Some(FeatureLevel(5)));
    for setting in
        ["objective: { served_by: db }", "drills: { there: failover, back: failover, every: 90d, window: noon }"]
    {
        assert_eq!(of_group(&format!("{UNFENCED}{setting}\n")), Some(FeatureLevel(5)), "{setting}");
    }
}

#[test]
fn each_action_requires_the_feature_level_of_its_spec() {
    let (_, group) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
    for spec in baton_model::action::SPECS {
        let mut definition = GroupDefinition::clone(&group.definition);
        definition.source.text = format!("steps: [{{ {}: {{}} }}]", spec.name);
        assert_eq!(required_level(&definition).unwrap_or_default().0, spec.level, "{}", spec.name);
    }
}

#[test]
fn windows_login_and_cmdlet_secrets_require_level_7() {
    let level = |text: &str| {
        let mut definition = GroupDefinition::clone(&stored(UNFENCED, BROKEN).1.definition);
        definition.source.text = text.to_owned();
        required_level(&definition)
    };
    for text in [
        "connections: { sql: { authentication: windows } }",
        "steps: [{ sql.query: { connection: { instance_name: RTC } } }]",
        "steps: [{ exec.powershell: { run: { cmdlet: Set-X, credentials: {} } } }]",
        "steps: [{ exec.powershell: { get: { cmdlet: Get-X, properties: [] } } }]",
    ] {
        assert_eq!(level(text), Some(FeatureLevel(7)), "{text}");
    }
    assert_eq!(level("vars: { authentication: windows, run: { properties: a } }"), None);
}

#[test]
fn choice_among_failover_targets_requires_level_7() {
    let level = |members: &str, to: &str| {
        let mut definition = GroupDefinition::clone(&stored(UNFENCED, BROKEN).1.definition);
        definition.source.text = format!("members: {{ {members} }}\nautomatic: {{ runbook: failover{to} }}");
        required_level(&definition)
    };
    assert_eq!(level("a: {}, b: {}, c: {}", ""), Some(FeatureLevel(7)));
    assert_eq!(level("a: {}, b: {}, c: {}", ", to: b"), None);
    assert_eq!(level("a: {}, b: {}", ""), None);
}

#[test]
fn virtual_ip_step_or_probe_requires_level_7() {
    let level = |group: &str, step: &str| {
        let runbook = format!("runbook: failover\nsteps:\n{step}  - role.transfer: {{}}\n");
        let mut definition = GroupDefinition::clone(&stored(UNFENCED, &runbook).1.definition);
        definition.source.text = group.to_owned();
        required_level(&definition)
    };
    let step = "  - { on: new.database, net.virtual_ip: { address: 10.0.0.10/24 } }\n";
    assert_eq!(level(UNFENCED, step), Some(FeatureLevel(7)));
    assert_eq!(level("components: { ip: { probe: { virtual_ip: {} } } }", ""), Some(FeatureLevel(7)));
    assert_eq!(level("vars: { virtual_ip: 10.0.0.10/24 }", ""), None);
}

#[test]
fn routes_require_level_8() {
    let mut definition =
        GroupDefinition::clone(&stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n").1.definition);
    for group in [
        "components: { ip: { route: restore } }",
        "components: { name: { probe: { dns_record: {} } } }",
        "automatic: { repairs: { name: { when: size(group.repairable_components) > 0 } } }",
    ] {
        definition.source.text = group.to_owned();
        assert_eq!(required_level(&definition), Some(FeatureLevel(8)), "{group}");
    }
}

#[test]
fn offline_commands_expand_for_the_supported_level() {
    assert_eq!(FeatureLevel(baton_planner::expand::NEWEST_LEVEL), FeatureLevel::SUPPORTED);
}

#[test]
fn runbook_readiness_settings_require_upgraded_coordinators() {
    let requires_level_5 = |group: &str, head: &str| {
        let runbook = format!("runbook: failover\n{head}steps:\n  - role.transfer: {{}}\n");
        required_level(&stored(&format!("{UNFENCED}{group}"), &runbook).1.definition) == Some(FeatureLevel(5))
    };
    let precheck =
        |keys: &str| format!("prechecks:\n  - {{ on: old.database, service.running: {{ name: db{keys} }} }}\n");
    let ready = precheck(", ready: { probe: { tcp: { host: h, port: 1 } } }");
    assert!(!requires_level_5("", "") && !requires_level_5("", &ready), "a service's own ready key does not count");
    assert!(requires_level_5("ready: { every: 1h }\n", "") && requires_level_5("", "ready: { inputs: {} }\n"));
    let later = precheck("").replace("} }", "}, holds: later }");
    assert!(requires_level_5("", &later));
    assert!(requires_level_5("", &later.replace("  - {", "  - together:\n    - {")));
}
