//! Tests `baton product`, `baton expand`, and short group files, using the real binary.

use std::fs;

use serde_json::Value;

use crate::baton::run;

const ORDERS: &str = include_str!("../../../deploy/products/postgresql/2/example.yaml");

fn directory_with(group: impl AsRef<[u8]>) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("orders.yaml"), group).unwrap();
    directory
}

fn json(directory: &tempfile::TempDir, arguments: &[&str]) -> Value {
    serde_json::from_str(&run(directory.path(), &[arguments, &["-o", "json"]].concat()).expect(0).stdout).unwrap()
}

#[test]
fn two_files_that_define_the_same_group_are_rejected() {
    let directory = directory_with(ORDERS);
    fs::write(directory.path().join("copy.yaml"), ORDERS).unwrap();
    let refused = run(directory.path(), &["check", "orders.yaml", "copy.yaml"]).expect(2);
    assert!(refused.stdout.starts_with("copy.yaml:1:1: BTN-0009 another file defines"), "{}", refused.stdout);
}

#[test]
fn exported_product_can_be_edited_and_used() {
    let directory = directory_with(ORDERS.replace("postgresql@2", "./pg"));
    run(directory.path(), &["product", "export", "postgresql@2", "--to", "pg"]).expect(0);
    run(directory.path(), &["check", "orders.yaml", "pg/failover.yaml"]).expect(0);

    let path = directory.path().join("pg/rejoin.yaml");
    let edited = fs::read_to_string(&path).unwrap().replace("include: inherit_tls", "include: inherit_ssl");
    fs::write(&path, &edited).unwrap();
    let invalid = run(directory.path(), &["check", "orders.yaml"]).expect(2);
    assert!(
        invalid.stdout.starts_with("pg/rejoin.yaml:") && invalid.stdout.contains("unknown block"),
        "{}",
        invalid.stdout
    );

    let again = run(directory.path(), &["product", "export", "postgresql", "--to", "pg"]).expect(2);
    assert!(again.stderr.contains("already exists"), "{}", again.stderr);
    assert_eq!(fs::read_to_string(&path).unwrap(), edited);
}

#[test]
fn expanding_an_already_expanded_group_file_changes_nothing() {
    let directory = directory_with(ORDERS);
    run(directory.path(), &["expand", "orders.yaml", "--to", "plain"]).expect(0);
    let texts = |file: &str| -> Vec<Value> {
        json(&directory, &["expand", file])["files"]
            .as_array()
            .unwrap()
            .iter()
            .map(|file| file["text"].clone())
            .collect()
    };
    let (mut short, mut plain) = (texts("orders.yaml"), texts("plain/orders.yaml"));
    short.sort_by_key(Value::to_string);
    plain.sort_by_key(Value::to_string);
    assert_eq!((short.len(), &short), (14, &plain));
}

/// Update this snapshot with care. If the expanded text changes, every group that uses the PostgreSQL product gets a
/// new revision at its next `baton apply`.
#[test]
fn expanded_postgresql_group_matches_snapshot() {
    let expanded = run(directory_with(ORDERS).path(), &["expand", "orders.yaml"]).expect(0).stdout;
    // The revision has its own test, and changes only in the build after that test has regenerated it.
    let lines = expanded.split_inclusive('\n').filter(|line| !line.starts_with("# Product revision: "));
    insta::assert_snapshot!("expanded_postgresql", lines.collect::<String>());
}

#[test]
fn utf16_group_file_expands_the_same_as_utf8() {
    let utf16: Vec<u8> =
        format!("\u{feff}{}", ORDERS.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect();
    let expand = |directory| json(&directory, &["expand", "orders.yaml"]);
    assert_eq!(expand(directory_with(utf16)), expand(directory_with(ORDERS)));
}

#[test]
fn apply_command_reports_line_of_invalid_hook_without_contacting_coordinators() {
    let hook = "hooks:\n  fence: [{ on: database, service.stop: { name: \"${new.databse.name}\" } }]\n";
    let directory = directory_with(format!("{ORDERS}{hook}"));
    let refused = run(directory.path(), &["apply", "orders.yaml"]).expect(2);
    assert!(refused.stdout.lines().all(|line| line.starts_with("orders.yaml:13:49: BTN-0014 ")), "{}", refused.stdout);
    assert!(refused.stderr.contains("nothing was applied"), "{}", refused.stderr);
}

#[test]
fn editor_schema_lists_the_settings_of_a_product() {
    let directory = directory_with("");
    let schema = json(&directory, &["schema", "group", "--use", "postgresql@2", "--use", "pgbouncer"]);
    let vars = &schema["properties"]["vars"];
    assert_eq!((&vars["required"][0], &vars["properties"]["port"]["type"]), (&"version".into(), &"integer".into()));
    assert_eq!(vars["properties"]["pgbouncer"]["additionalProperties"], false);
    assert!(schema["$defs"]["Host"]["properties"]["vars"]["properties"]["local_server"].is_object());
    assert!(schema["properties"]["hooks"]["properties"]["fence"].is_object());
    assert!(schema["$defs"]["Step"]["properties"]["include"].is_object());
    run(directory.path(), &["schema", "runbook", "--use", "postgresql@2"]).expect(2);
}

mod slow {
    use super::*;

    #[test]
    fn example_of_every_product_is_shown_and_passes_check_command() {
        let directory = directory_with("");
        let listed = json(&directory, &["product", "list"]);
        assert!(run(directory.path(), &["product", "list"]).expect(0).stdout.contains("postgresql@2"));
        for product in listed.as_array().unwrap() {
            let id = product["product"].as_str().unwrap();
            let shown = run(directory.path(), &["product", "show", id]).expect(0).stdout;
            assert!(!product["examples"][0].is_null(), "{id} has no example");
            for example in product["examples"].as_array().unwrap().iter().map(|example| example.as_str().unwrap()) {
                assert!(shown.contains(example), "{shown}");
                fs::write(directory.path().join("orders.yaml"), example).unwrap();
                let checked = run(directory.path(), &["check", "orders.yaml"]).expect(0);
                assert!(checked.stderr.ends_with("no problems found\n"), "{id}: {}", checked.stderr);
            }
        }
        let unknown = run(directory.path(), &["product", "show", "postgres"]).expect(2);
        assert!(unknown.stderr.contains("Did you mean postgresql?"), "{}", unknown.stderr);
    }
}
