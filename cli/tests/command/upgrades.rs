//! Tests changelogs, the warnings about unsafe versions and copies, and `apply` against older coordinators.

use std::{fs, path::Path};

use baton_cli::{files::load_files, policy::describe_host_changes};

use crate::baton::run;

const ORDERS: &str = include_str!("../../../deploy/products/postgresql/2/example.yaml");
const POM: &str = "group: pom\nmembers:\n  db1: { hosts: { database: db1 } }\n  db2: { hosts: { database: db2 } }\n\
    primary: db1\nhosts: { db1: { address: 127.0.0.1 }, db2: { address: 127.0.0.2 } }\n";

fn edit(path: &Path, change: impl FnOnce(String) -> String) {
    fs::write(path, change(fs::read_to_string(path).unwrap())).unwrap();
}

/// Exports the PostgreSQL product to `pg`, and writes a group file that uses the copy.
fn exported_product() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    run(directory.path(), &["product", "export", "postgresql@2", "--to", "pg"]).expect(0);
    fs::write(directory.path().join("orders.yaml"), ORDERS.replace("postgresql@2", "./pg")).unwrap();
    directory
}

#[test]
fn product_show_prints_the_changelog() {
    let directory = tempfile::tempdir().unwrap();
    let shown = run(directory.path(), &["product", "show", "postgresql@2"]).expect(0).stdout;
    assert!(shown.contains("Changelog:\n  version 1 (safety fix): "), "{shown}");
    assert!(shown.contains("After the upgrade: if you use synchronous replication"), "{shown}");
}

#[test]
fn renamed_export_of_unsafe_version_gets_a_warning() {
    let directory = exported_product();
    let manifest = directory.path().join("pg/product.yaml");
    edit(&manifest, |text| text.replace("product: postgresql\nversion: 2", "product: ours\nversion: 5"));
    let safe = run(directory.path(), &["check", "orders.yaml"]).expect(0).stderr;
    assert!(safe.ends_with("no problems found\n"), "{safe}");

    edit(&manifest, |text| text.replace("copy_of: postgresql@2", "copy_of: postgresql@1"));
    let warned = run(directory.path(), &["check", "orders.yaml"]).expect(0).stderr;
    assert!(warned.starts_with("warning: orders.yaml:2:6: BTN-0024 ours@5 (copy of postgresql@1) lacks"), "{warned}");
}

#[test]
fn unknown_host_in_replicate_from_passes_check_with_a_warning() {
    let directory = tempfile::tempdir().unwrap();
    let text = ORDERS.replace("10.0.0.12 }", "10.0.0.12, vars: { replicate_from: pg9 } }");
    fs::write(directory.path().join("orders.yaml"), text).unwrap();
    let warned = run(directory.path(), &["check", "orders.yaml"]).expect(0).stderr;
    assert!(warned.starts_with("warning: orders.yaml:") && warned.contains("unknown host \"pg9\""), "{warned}");
}

#[test]
fn invalid_changelog_is_reported_at_its_line() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("ours")).unwrap();
    fs::write(directory.path().join("pom.yaml"), format!("{POM}use: ./ours\n")).unwrap();
    for (line, expected) in [
        ("changelog: { 2: { summary: x, earlier_version_unsafe: true } }", "did you mean \"earlier_versions_unsafe\""),
        ("changelog: { 2: { summary: x, earlier_versions_unsafe: yes } }", "must be true or false"),
        ("changelog: { 3: { summary: x } }", "use a number from 1 to 2"),
        ("changelog: { 2: Faster }", "BTN-000"),
        ("changelog: [x]", "must be a mapping"),
        ("copy_of: postgresql", "must be a product with its version"),
    ] {
        fs::write(directory.path().join("ours/product.yaml"), format!("product: ours\nversion: 2\n{line}\n")).unwrap();
        let refused = run(directory.path(), &["check", "pom.yaml"]).expect(2).stdout;
        assert!(refused.starts_with("ours/product.yaml:3:") && refused.contains(expected), "{line}: {refused}");
    }
}

#[test]
fn changed_virtual_ip_warns_about_policies_and_the_old_address() {
    let files = |address: &str| {
        let directory = tempfile::tempdir().unwrap();
        let text = ORDERS.replace("postgresql@2", "[postgresql@2, virtual-ip@1]");
        let text = text.replace("version: 15", &format!("version: 15, virtual_ip: {address}/24"));
        fs::write(directory.path().join("orders.yaml"), text).unwrap();
        load_files(&[directory.path().join("orders.yaml")]).unwrap().files
    };
    let (old, new) = (files("10.0.0.10"), files("10.0.0.20"));
    assert_eq!(describe_host_changes(&old, &old).unwrap(), [""; 0]);
    let warnings = describe_host_changes(&old, &new).unwrap();
    assert!(warnings[0].starts_with("BTN-0027 ") && warnings[0].contains("pg2"), "{warnings:?}");
    assert!(warnings[1].starts_with("BTN-0028 the virtual IP 10.0.0.10 "), "{warnings:?}");
}
