//! Tests that a setting that is added to a released product version captures no variable of a site.

use baton_model::yaml::{self, YamlEntry, YamlNode};
use baton_planner::expand::ExpandedFiles;
use baton_test_kit::{products, repository};
use serde_json::{Value, json};

use crate::{expand, expanded_file};

const ORIGINAL_SETTINGS: &str = "coordinator/planner/tests/products/original_settings.txt";

fn read_product_file(id: &str, name: &str) -> YamlNode {
    yaml::parse(name, &repository::read(format!("deploy/products/{}/{name}", id.replace('@', "/")))).expect("valid")
}

fn settings_of(id: &str) -> Vec<YamlEntry> {
    read_product_file(id, "product.yaml").get("settings").map_or(&[][..], YamlNode::entries).to_vec()
}

/// Expands a group whose own file reads `expression`.
fn expand_reading(mut group: Value, expression: &str) -> ExpandedFiles {
    group["let"] = json!({ "own": format!("${{{expression}}}") });
    let name = group.as_object_mut().and_then(|keys| keys.remove("group")).expect("a name");
    let keys = group.as_object().into_iter().flatten().map(|(key, value)| format!("{key}: {value}\n"));
    let text = format!("group: {name}\n{}", String::from_iter(keys));
    expand(&[("site.yaml", &text)]).unwrap_or_else(|errors| panic!("{text}{errors}"))
}

#[test]
fn setting_added_to_a_version_has_since() {
    let recorded = repository::read(ORIGINAL_SETTINGS);
    for (id, _) in products::versions() {
        let original = settings_of(&id).into_iter().filter(|setting| setting.node.get("since").is_none());
        let mut names = Vec::from_iter(original.map(|setting| match setting.node.get("on").and_then(YamlNode::text) {
            Some(on) => format!("{on}.{}", setting.key),
            None => setting.key,
        }));
        names.sort();

        let line = format!("{id} {}", names.join(" "));
        assert!(
            recorded.lines().any(|known| known == line.trim_end()),
            "give a new setting of {id} \"since: REVISION\". Only if that version is unreleased, put this line in \
             {ORIGINAL_SETTINGS} instead:\n{line}"
        );
    }
}

#[test]
fn every_added_setting_leaves_its_name_to_the_site() {
    for (id, path) in products::examples() {
        for setting in settings_of(&id).iter().filter(|setting| setting.node.get("since").is_some()) {
            let name = &setting.key;
            let mut group = yaml::parse("", &repository::read(&path)).expect("valid").to_json();
            let (owners, prefix) = match setting.node.get("on").and_then(YamlNode::text) {
                None => (vec![&mut group], ""),
                Some(on) => {
                    let section = &mut group[if on == "members" { on } else { "hosts" }];
                    (section.as_object_mut().expect("a mapping").values_mut().collect(), "host.")
                }
            };
            for owner in owners {
                owner["vars"][name] = json!("ours");
            }

            for (path, text) in expand_reading(group, &format!("{prefix}vars.{name}")).files {
                let text = yaml::parse(&path, &text).expect("valid").to_json().to_string();
                let reads = [format!("vars.{name}"), format!("vars['{name}']")];
                assert!(!reads.iter().any(|read| text.contains(read)), "{path} of {id} reads the site's {name}");
            }
        }
    }
}

#[test]
fn only_an_ambiguous_variable_causes_a_warning() {
    // The expected values are the site's port, the renamed setting, and the number of warnings.
    for (vars, expression, expected) in [
        (json!({ "port": 3307 }), "1", json!([3307, null, 0])),
        (json!({}), "vars.port", json!([3306, null, 0])),
        (json!({ "port": 3306 }), "vars.port", json!([3306, null, 0])),
        (json!({}), "has(vars.port)", json!([null, 3306, 0])),
        (json!({ "port": "admin" }), "vars.port", json!(["admin", 3306, 0])),
        (json!({ "port": 6032 }), "vars.port", json!([6032, 3306, 1])),
        (json!({ "port": 6032, "product__port": 3307 }), "vars.port", json!([6032, 3307, 0])),
    ] {
        let mut group = read_product_file("mariadb@1", "example.yaml").to_json();
        group["vars"] = vars.clone();
        group["vars"]["dump"] = json!("/var/lib/copy.sql");

        let expansion = expand_reading(group, expression);
        let found = &expanded_file(&expansion, "")["vars"];
        assert_eq!(json!([found["port"], found["product__port"], expansion.warnings.len()]), expected, "{vars}");
    }
}
