//! Checks the examples of the manual's page about self-healing.

use std::collections::BTreeMap;

use baton_model::yaml;
use baton_test_kit::repository;
use serde_json::{Value, json};

use crate::{expand, expanded_file};

fn examples() -> Vec<Value> {
    let page = std::fs::read_to_string(repository::path("docs/how-to/self-healing.md")).expect("the page");
    let blocks = page.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.map(|text| yaml::parse("example.yaml", text).expect("valid YAML").to_json()).collect()
}

/// Writes a group file whose first key is `group`, by which its type is recognized.
fn group_file(keys: &BTreeMap<String, Value>) -> String {
    let rest: String =
        keys.iter().filter(|(key, _)| *key != "group").map(|(key, value)| format!("{key}: {value}\n")).collect();
    format!("group: orders\n{rest}")
}

fn with_keys(base: &Value, excerpt: &Value) -> BTreeMap<String, Value> {
    [base, excerpt].into_iter().flat_map(|keys| keys.as_object().expect("a mapping").clone()).collect()
}

/// The page opens with a complete file, and each later example replaces some of its keys.
#[test]
fn postgresql_examples_are_valid() {
    let examples = examples();
    let (_, of_postgresql) = examples.split_last().expect("examples");
    assert!(of_postgresql.len() >= 5, "only {} examples", of_postgresql.len());
    for excerpt in of_postgresql {
        let file = group_file(&with_keys(&examples[0], excerpt));
        let expansion = expand(&[("orders.yaml", &file)]).unwrap_or_else(|errors| panic!("{file}{errors}"));
        let removes_start = excerpt["automatic"]["repairs"].get("start") == Some(&Value::Null);
        assert_eq!(expanded_file(&expansion, "")["automatic"]["repairs"].get("start").is_none(), removes_start);
    }
}

#[test]
fn repair_example_is_valid_without_a_product() {
    let service = |name: &str| json!({ "service": { "name": name } });
    let base = json!({
        "primary": "a",
        "members": { "a": { "hosts": { "app": "shop1" } }, "b": { "hosts": { "app": "shop2" } } },
        "hosts": { "shop1": { "address": "10.0.0.11" }, "shop2": { "address": "10.0.0.12" } },
        "components": {
            "shop": { "on": "app", "exclusive": true, "probe": service("shop") },
            "cache": { "on": "app", "probe": service("cache") },
        },
        "lease": "15s",
        "runbooks": { "failover": "failover.yaml", "restart": "restart.yaml" },
    });
    let failover = "runbook: failover\nkind: forced\nsteps:\n  - role.transfer: {}\n  \
                    - { on: new.app, service.start: { name: shop } }\n";
    let restart = "runbook: restart\ninputs: { member: { type: member, required: true } }\nsteps:\n  \
                   - { on: input.member.app, service.start: { name: cache } }\n";
    let group = group_file(&with_keys(&base, examples().last().expect("examples")));
    let files = [("shop.yaml", group.as_str()), ("failover.yaml", failover), ("restart.yaml", restart)];
    let errors = baton_model::lint::check_files(&files.map(|(name, text)| (name.to_owned(), text.to_owned())));
    assert!(errors.is_empty(), "{errors:#?}");
}
