//! Tests upgrading a group's files on a real cluster: reading them back, the diff of a dry run, and the warnings.

use std::{fs, time::SystemTime};

use baton_model::time::Moment;
use baton_platform::identity::OperatorRole;
use baton_system_tests::{TestInstallation, world::CommandOutput};
use baton_test_kit::{products, repository};
use serde_json::json;

const SHOP: &str = "group: shop\nprimary: a\nmembers:\n  a: { hosts: { database: db1 } }\n  b: { hosts: { database: db2 } }\n\
    hosts: { db1: { address: 127.0.0.1 }, db2: { address: 127.0.0.2 } }\n";
const WORK: &str =
    "runbook: work\nsteps:\n  - { name: Work, on: old.database, exec.run: { argv: [/bin/sh, -c, ':'] } }\n";

/// Runs `baton` in the directory of the test's files, and expects it to succeed.
#[track_caller]
fn baton(world: &TestInstallation, arguments: &[&str]) -> CommandOutput {
    let output = world.cluster.command(arguments).current_dir(world.path("")).output().expect("baton runs");
    let output = CommandOutput::of(output);
    assert_eq!(output.code, 0, "{output:?}");
    output
}

fn create_directory(world: &TestInstallation, name: &str) {
    fs::create_dir_all(world.path(name)).expect("the directory is created");
}

#[track_caller]
fn assert_unchanged(world: &TestInstallation, file: &str) {
    let document = baton(world, &["apply", file, "-o", "json"]).document();
    assert_eq!(document["changes"][0]["change"], "unchanged", "{document}");
}

fn check_stored_files_apply_unchanged(world: &TestInstallation) {
    create_directory(world, "groups");
    let group = format!("# Ours\n{SHOP}runbooks: {{ work: ../work.yaml }}\n").replace('\n', "\r\n");
    world.write("groups/shop.yaml", &group);
    world.write("work.yaml", WORK);
    baton(world, &["apply", "groups/shop.yaml"]);

    assert!(baton(world, &["files", "shop"]).stdout.ends_with(&format!("--- # work.yaml\n{WORK}")));
    baton(world, &["files", "shop", "--to", "recovered"]);
    assert_eq!(world.read("recovered/group/shop.yaml"), group);
    assert_unchanged(world, "recovered/group/shop.yaml");
    let recovered = world.path("recovered").display().to_string();
    world.baton(&["files", "shop", "--to", &recovered]).assert_error(2, "BTN-0810", &["already exists"]);
    world.baton(&["files", "bank"]).assert_error(4, "BTN-0110", &["bank"]);
    world.baton_as("otto", OperatorRole::Operator, &["files", "shop"]).assert_refused("BTN-0305", &["admin"]);

    world.write("shop.yaml", &format!("{SHOP}runbooks: {{ work: work.yaml }}\n"));
    assert!(baton(world, &["apply", "shop.yaml", "--dry-run"]).stdout.contains("Only comments, layout or file paths"));
}

fn check_product_replaces_copied_runbooks(world: &TestInstallation) {
    let released = tempfile::tempdir().expect("a directory");
    products::unpack_released("cb1120f4", "deploy/runbooks/postgresql", released.path());
    for (name, path) in products::list(released.path()) {
        world.write(&name, &fs::read_to_string(path).expect("a released file").replace("10.0.0.", "127.0.0."));
    }
    world.write("switchover.yaml", &include_str!("upgrades/unsafe-switchover.yaml").replace('\n', "\r\n"));
    let applied = baton(world, &["apply", "group.yaml"]).stderr;
    assert!(applied.contains("switchover.yaml:1:1: BTN-0023"), "{applied}");
    assert!(applied.contains("BTN-0025") && applied.contains("for postgresql: switch-site, failover"), "{applied}");
    for arguments in [&["status"][..], &["status", "orders"]] {
        let warned = baton(world, arguments).stderr;
        assert!(warned.starts_with("warning: orders: BTN-0023 runbook switchover is a copy of"), "{warned}");
    }

    let short = repository::read("deploy/products/postgresql/2/example.yaml");
    let short = format!("# Ours\n\n{}", short.replace("10.0.0.", "127.0.0."));
    world.write("orders.yaml", &short);
    let diff = baton(world, &["apply", "orders.yaml", "--dry-run"]).stdout;
    for expected in ["postgresql@1 (safety fix)", "baton run orders synchronous", "+ on_failure: rollback"] {
        assert!(diff.contains(expected), "no {expected:?} in:\n{diff}");
    }
    assert_eq!(diff.matches("${host.vars.local_server} (").count(), 1, "{diff}");
    baton(world, &["apply", "orders.yaml"]);
    let status = world.json(&["status", "orders"]);
    assert!(status["revision"] == 2 && status["upgrade_warnings"].is_null(), "{status}");

    let original = baton(world, &["files", "orders", "--original"]);
    assert_eq!((original.stdout, original.stderr.as_str()), (short, ""));
    baton(world, &["files", "orders", "--to", "original"]);
    assert_unchanged(world, "original/orders.yaml");
}

fn check_older_expansion_gets_warning(world: &TestInstallation) {
    let short = repository::read("deploy/products/mariadb/1/example.yaml").replace("10.0.0.", "127.0.0.");
    world.write("shopdb.yaml", &short);
    // Release cb1120f4 recorded no revision.
    baton(world, &["expand", "shopdb.yaml", "--to", "older"]);
    let expanded = world.read("older/shopdb.yaml");
    let lines = expanded.split_inclusive('\n').filter(|line| !line.starts_with("# Product revision"));
    world.write("older/shopdb.yaml", &lines.collect::<String>());
    baton(world, &["apply", "older/shopdb.yaml"]);
    for arguments in [&["status"][..], &["status", "shopdb"]] {
        let warned = baton(world, arguments).stderr;
        assert!(warned.starts_with("warning: shopdb: BTN-0024 ") && warned.contains("baton apply"), "{warned}");
    }
    let status = world.json(&["status", "shopdb"]);
    assert!(status["product"] == "mariadb@1" && status["upgrade_warnings"][0]["code"] == "BTN-0024", "{status}");
    assert!(!status["matters"].to_string().contains("BTN-0024"), "{status}");

    baton(world, &["apply", "shopdb.yaml"]);
    assert_eq!(baton(world, &["status"]).stderr, "");
    assert_unchanged(world, "shopdb.yaml");

    // An export has the same label, but applying it again cannot bring fixes.
    baton(world, &["product", "export", "mariadb@1", "--to", "exported"]);
    world.write("shopdb.yaml", &short.replace("mariadb@1", "./exported"));
    baton(world, &["apply", "shopdb.yaml"]);
    assert_eq!(baton(world, &["status"]).stderr, "");
}

fn check_dry_run_of_new_version(world: &TestInstallation) {
    create_directory(world, "ours");
    let write_product = |version: u32, more: &str| {
        let manifest = format!("product: ours\nversion: {version}\nrunbooks: {{ work: work.yaml }}\n{more}");
        world.write("ours/product.yaml", &manifest);
    };
    write_product(1, "copy_of: postgresql@0\n");
    world.write("ours/work.yaml", WORK);
    world.write("shop.yaml", &format!("{SHOP}use: ./ours\n"));
    assert!(baton(world, &["apply", "shop.yaml"]).stderr.contains("shop.yaml:7:6: BTN-0024"));
    let revision = world.json(&["status", "shop"])["revision"].take();
    let warning = &world.json(&["status"])["upgrade_warnings"][0];
    assert_eq!((&warning["code"], &warning["groups"]), (&json!("BTN-0024"), &json!(["shop"])));
    assert!(baton(world, &["files", "shop", "--original"]).stderr.contains("BTN-0026"));
    let tomorrow = Moment((SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 86_400) * 1000).utc();
    baton(world, &["run", "shop", "work", "--yes", "--reason", "a test", "--at", tomorrow.trim_end_matches(" UTC")]);

    let changelog =
        "changelog:\n  1: { summary: First }\n  2: { summary: Second, after_upgrade: baton status GROUP }\n";
    write_product(2, &format!("copy_of: postgresql@3\n{changelog}"));
    let harmless = baton(world, &["apply", "shop.yaml", "--dry-run"]);
    assert_eq!(harmless.stderr, "Dry run: nothing was changed.\n");
    assert!(harmless.stdout.contains("ours@2: Second") && !harmless.stdout.contains("First"), "{harmless:?}");

    world.write("ours/work.yaml", &WORK.replace("name: Work,", "name: Work, timeout: 7s,"));
    let document = baton(world, &["apply", "shop.yaml", "--dry-run", "-o", "json"]).document();
    let step =
        json!({ "change": "changed", "step": "1", "name": "Work", "keys": [{ "path": ["timeout"], "new": "7s" }] });
    assert_eq!(document["diffs"][0]["runbooks"][0]["steps"], json!([step]), "{document}");
    assert_eq!(document["diffs"][0]["changelog"][0]["after_upgrade"], "baton status shop");
    assert!(document["changes"][0]["warnings"].to_string().contains("BTN-0207"), "{document}");
    assert_eq!(world.json(&["status", "shop"])["revision"], revision);
}

fn check_apply_prints_each_warning_once(world: &TestInstallation) {
    let runbook = "runbook: work\nsteps:\n  \
        - { on: old.database, unreachable: skip, exec.run: { argv: [/bin/sh, '${vars.version}'] }, register: ran }\n  \
        - { on: old.database, exec.run: { argv: [/bin/sh, '${ran.stdout}'] } }\n";
    world.write("work.yaml", runbook);
    let group = SHOP.replace("shop", "mill");
    world
        .write("mill.yaml", &format!("{group}vars: {{ version: 3.10, unused: 1 }}\nrunbooks: {{ work: work.yaml }}\n"));
    let (checked, applied) =
        (baton(world, &["check", "mill.yaml"]).stderr, baton(world, &["apply", "mill.yaml"]).stderr);
    for code in ["BTN-0015", "BTN-0018", "BTN-0020"] {
        assert_eq!(
            (checked.matches(code).count(), applied.matches(code).count()),
            (1, 1),
            "{code}\n{checked}\n{applied}"
        );
    }
}

const MARIADB: &str = "use: mariadb@1
primary: m1
members: { m1: { hosts: { db: m1 } }, m2: { hosts: { db: m2 } } }
hosts: { m1: { address: 127.0.0.1 }, m2: { address: 127.0.0.2 } }
vars: { dump: /var/lib/copy.sql, port: 6032 }
";
const HOOK: &str = "hooks: { after_promote: [{ on: new.db, exec.run: { argv: [/bin/echo, 'hook-${vars.port}'] } }] }";

/// A variable of an earlier release stays the site's, unless it was stored as a setting of the product.
fn check_ambiguous_variable_keeps_its_meaning(world: &TestInstallation) {
    world.write("stored.yaml", &format!("group: stored\n{MARIADB}"));
    world.apply("stored");

    // The second round starts from the files that the first one has stored.
    for (group, port) in [("fresh", 3306), ("stored", 6032)].repeat(2) {
        let file = format!("{group}.yaml");
        world.write(&file, &format!("group: {group}\n{MARIADB}{HOOK}"));
        let applied = baton(world, &["apply", &file]);
        assert!(applied.stderr.contains("product__port"), "{applied:?}");

        let plan = world.json(&["plan", group, "switchover"])["plan"].to_string();
        assert!(plan.contains(&format!("\"port\":{port}")) && plan.contains("hook-6032"), "{group} lacks port {port}");
    }
}

#[test]
fn group_files_are_upgraded_with_diffs_and_warnings() {
    let world = TestInstallation::start(&["db1"]);
    // Each check but the last leaves no upgrade warning in the status.
    check_older_expansion_gets_warning(&world);
    check_product_replaces_copied_runbooks(&world);
    check_stored_files_apply_unchanged(&world);
    check_apply_prints_each_warning_once(&world);
    check_ambiguous_variable_keeps_its_meaning(&world);
    check_dry_run_of_new_version(&world);
}
