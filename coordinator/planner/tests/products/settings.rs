//! Tests `use`, typed settings, and how a group file is merged with its products.

use serde_json::json;

use crate::{SITE, expand, expanded_file};

const PRODUCT: &str = "product: ours
version: 3
settings:
  port: { type: integer, default: 80 }
  url: { default: \"http://${group.name}:${vars.port}/\" }
  servers: { type: list, default: \"${roles.database}\" }
  checks: { fields: { status: { fields: { command: { type: list, required: true } } } } }
  instance: { on: database, default: \"${host.name.size()}-${host.name}\" }
connections:
  sql: { on: database, host: \"${host.address}\", database: \"${host.vars.instance}\", user: baton }
components:
  web: { when: vars.port != 0, on: app, probe: { tcp: { host: localhost, port: \"${vars.port}\" } } }
";

fn use_own_product(rest: &str) -> Result<serde_json::Value, String> {
    let group = format!("{SITE}use: ./ours\n{rest}");
    expand(&[("site/orders.yaml", &group), ("site/ours/product.yaml", PRODUCT)])
        .map(|expansion| expanded_file(&expansion, ""))
}

#[test]
fn default_of_setting_can_depend_on_earlier_settings_and_hosts() {
    let group = use_own_product("vars: { port: 81 }").expect("valid");
    let expected =
        json!({ "port": 81, "url": "http://orders:81/", "servers": ["pg1", "pg2"], "checks": { "status": null } });
    assert_eq!((&group["vars"], &group["product"]), (&expected, &json!("ours@3")));
    assert_eq!(group["connections"]["pg2"], json!({ "host": "10.0.0.12", "database": "3-pg2", "user": "baton" }));
    assert_eq!(group["hosts"]["app1"], json!({ "address": "10.0.0.21" }));
}

#[test]
fn component_is_omitted_when_its_condition_is_false() {
    assert_eq!(use_own_product("vars: { port: 0 }").expect("valid")["components"], json!({}));
    assert_eq!(use_own_product("components: { web: { when: false } }").expect("valid")["components"], json!({}));
}

#[test]
fn misspelled_and_mistyped_settings_are_all_reported() {
    let errors =
        use_own_product("vars:\n  prot: 1\n  url: 15\n  checks: { status: { comand: [x] } }").expect_err("invalid");
    let expected = "site/orders.yaml:10:3: BTN-0003 unknown setting vars.prot; did you mean \"port\"?
site/orders.yaml:11:8: BTN-0005 the setting vars.url must be a string, not 15; quote it: \"15\"
site/orders.yaml:12:21: BTN-0004 the setting vars.checks.status.command is required
site/orders.yaml:12:23: BTN-0003 unknown setting vars.checks.status.comand; did you mean \"command\"?
";
    assert_eq!(errors, expected);
}

#[test]
fn undeclared_variable_is_accepted_if_user_hook_reads_it() {
    let hook = "hooks: { fence: [{ on: app, service.stop: { name: \"${vars.shop}\" } }] }";
    assert_eq!(use_own_product(&format!("vars: {{ shop: x }}\n{hook}")).expect("valid")["vars"]["shop"], "x");
}

#[test]
fn group_file_overrides_and_removes_parts_of_a_product() {
    let rest = "use: postgresql@2\nvars: { version: 15 }\nautomatic: { mode: on }\ncomponents:\nrunbooks: { patch: null, drain: ~, stop: mine.yaml }";
    let own = "runbook: mine\nkind: forced\nsteps: [role.transfer: {}]";
    let expansion = expand(&[("orders.yaml", &format!("{SITE}{rest}")), ("mine.yaml", own)]).expect("valid");
    let group = expanded_file(&expansion, "");
    assert_eq!([&group["automatic"]["mode"], &group["automatic"]["runbook"]], ["on", "failover"]);
    assert!(group["components"]["writes"].is_object(), "an empty section removes nothing");
    assert!(group["runbooks"].get("patch").is_none() && group["runbooks"].get("drain").is_none());
    assert_eq!(expanded_file(&expansion, "stop")["runbook"], "mine");
}

#[test]
fn pair_with_rehearsals_can_drop_a_lost_member() {
    let example = baton_test_kit::repository::read("deploy/products/rehearsal/1/example.yaml");
    let group = String::from_iter(example.split_inclusive('\n').filter(|line| !line.contains("pg2")));
    expand(&[("orders.yaml", &group)]).expect("a valid group");
}

#[test]
fn timing_presets_yield_to_the_groups_own_settings() {
    for (rest, expected) in [
        ("vars: { version: 15 }", json!([null, "2s", "5s"])),
        ("vars: { version: 15, timing: fast }", json!(["quorum", "750ms", "5s"])),
        ("vars: { version: 15, timing: distant }", json!(["quorum", "3s", "10s"])),
        ("vars: { version: 15, timing: distant }\nreplication: { fencing: lease }", json!(["lease", "3s", "10s"])),
    ] {
        let expansion = expand(&[("orders.yaml", &format!("{SITE}use: postgresql@2\n{rest}"))]).expect(rest);
        let group = expanded_file(&expansion, "");
        let found =
            [&group["replication"]["fencing"], &group["automatic"]["unreachable_after"], &group["lease"]["lasts"]];
        assert_eq!(json!(found), expected, "{rest}");
    }
}

#[test]
fn product_errors_report_their_position_in_the_group_file() {
    for (rest, expected) in [
        ("use: postgresql", "8:6: BTN-0005 product postgresql needs a version; write postgresql@3"),
        (
            "use: postgresql@3\nreplication: { fencing: quorum }\nvars: { version: 15 }",
            "9:25: BTN-0009 postgresql@3 does not allow replication.fencing",
        ),
        ("use: postgresql@9", "8:6: BTN-0007 this baton does not have postgresql@9"),
        (
            "use: postgres@1",
            "8:6: BTN-0007 unknown product \"postgres@1\" (a directory starts with ./); did you mean \"postgresql@2\"?",
        ),
        ("use: postgresql@2", "8:1: BTN-0004 the setting vars.version is required; it is the major version"),
        ("use: postgresql@1", "8:6: BTN-0007 postgresql@1 is no longer built in; use postgresql@2"),
        ("uses: postgresql@2", "8:1: BTN-0003 unknown key \"uses\"; did you mean \"use\"?"),
        ("use: [pgbouncer@1, postgresql@2]", "8:7: BTN-0009 pgbouncer@1 requires the product postgresql"),
        ("use: ./missing", "8:6: BTN-0007 cannot read missing/product.yaml"),
        (
            "use: postgresql@2\nvars: { version: 15 }\nrunbooks: { pach: null }",
            "10:13: BTN-0007 cannot remove \"pach\": no product defines it; did you mean \"patch\"?",
        ),
        ("use: postgresql@2\nvars:\n  version: 15\n  timing: quick", "11:11: BTN-"),
        ("use: postgresql@2\nvars:\n  version: 15\n  port: 99999", "11:9: BTN-0014 "),
    ] {
        let errors = expand(&[("orders.yaml", &format!("{SITE}{rest}"))]).expect_err(rest);
        assert!(errors.lines().all(|error| error.starts_with("orders.yaml:")), "{errors}");
        assert!(errors.contains(&format!("orders.yaml:{expected}")), "{rest}\n{errors}");
    }
}

#[test]
fn line_endings_and_directory_do_not_change_the_expanded_text() {
    let group = format!("# A comment\n{SITE}use: postgresql@2\nvars: {{ version: 15 }}\n");
    let texts = |path: &str, text: &str| -> Vec<String> {
        expand(&[(path, text)]).expect("valid").files.into_iter().map(|(_, text)| text).collect()
    };
    assert_eq!(
        texts("orders.yaml", &group),
        texts("a/b/orders.yaml", &format!("\u{feff}{}", group.replace('\n', "\r\n")))
    );
}

/// The product's steps read `local_server`, whose default is `server`.
#[test]
fn invalid_setting_is_reported_once_at_its_own_line() {
    let group = format!("{SITE}use: postgresql@2\nvars:\n  version: 15\n  server: {{ dta: /srv/pg }}");
    let errors = expand(&[("orders.yaml", &group)]).expect_err("invalid");
    assert!(errors.starts_with("orders.yaml:11:11: ") && errors.lines().count() == 1, "{errors}");
}
