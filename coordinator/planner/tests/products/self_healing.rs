//! Tests the `self_healing` setting of `postgresql`, and the checks of `replication` and `automatic.repairs`.

use baton_planner::expand::ExpandedFiles;
use baton_test_kit::repository;
use serde_json::json;

use crate::{SITE, expand, expanded_file};

fn expand_with(products: &str, vars: &str, rest: &str) -> Result<ExpandedFiles, String> {
    let site = format!("{SITE}use: [{products}]\nvars: {{ version: 15, {vars} }}\n{rest}\n");
    let bypass = "runbook: own\nsteps:\n  - { on: old.database, pg.synchronous: { server: 15/main, standbys: [] } }\n";
    expand(&[("orders.yaml", &site), ("own.yaml", bypass)])
}

fn expand_healing(rest: &str) -> Result<ExpandedFiles, String> {
    expand_with("postgresql@2", "self_healing: true", rest)
}

#[test]
fn group_has_repairs_and_verified_promotions() {
    let expansion = expand_healing("automatic: { mode: on }").unwrap_or_else(|errors| panic!("{errors}"));
    let group = expanded_file(&expansion, "");
    assert_eq!(group["replication"], json!({ "on": "database", "keep_synchronous": false }));
    for repair in ["start", "detach", "synchronous", "rearm", "rejoin"] {
        assert!(group["automatic"]["repairs"][repair]["when"].is_string(), "{repair}");
    }
    for runbook in ["switchover", "patch", "failover", "start"] {
        assert!(expanded_file(&expansion, runbook).to_string().contains("replica.promote"), "{runbook}");
    }
}

#[test]
fn only_database_and_virtual_ip_do_without_a_lease() {
    let expand = |rest: &str| expand_with("postgresql@3, virtual-ip@1", "virtual_ip: 10.0.0.10/24", rest);
    expand("automatic: { mode: on }").unwrap_or_else(|errors| panic!("{errors}"));

    let worker = "components: { worker: { on: database, exclusive: true, probe: { service: { name: worker } } } }";
    let errors = expand(worker).expect_err("standbys cannot fence a service");
    assert!(errors.contains("component worker is exclusive too"), "{errors}");
    expand(&format!("{worker}\nlease: 5s")).unwrap_or_else(|errors| panic!("{errors}"));
}

#[test]
fn invalid_settings_are_refused_at_their_line() {
    let repair = |keys: &str| format!("automatic: {{ repairs: {{ rejoin: {{ {keys} }} }} }}");
    for (rest, message) in [
        (repair("when: member.detatched"), "did you mean \"detached\"?"),
        (repair("when: memer.detached"), "did you mean \"member\"?"),
        (repair("when: \"'answer' in member.failed_components\""), "did you mean \"answers\"?"),
        (repair("rate_limit: 0/1h"), "invalid rate limit"),
        (repair("runbook: failover"), "moves the primary role"),
        (repair("runbook: rejion"), "did you mean \"rejoin\"?"),
        (repair("inputs: { at_wrost: copy }"), "did you mean \"at_worst\"?"),
        (repair("priorty: 1"), "did you mean \"priority\"?"),
        ("automatic: { to: [a2, a9] }".to_owned(), "\"a9\" is not a member"),
        ("automatic: { unreachable_after: 10ms }".to_owned(), "too short"),
        ("automatic: { unreachable_after: 6s }".to_owned(), "the lease lasts only 5s"),
        ("replication: { synchronous: { min: 2, count: 2 } }".to_owned(), "1 standbys can be synchronous"),
        ("replication: { synchronous: { candidates: [a9] } }".to_owned(), "\"a9\" is not a member"),
        ("runbooks: { own: own.yaml }".to_owned(), "use replica.set_synchronous"),
    ] {
        let errors = expand_healing(&rest).err().unwrap_or_else(|| panic!("{rest} was accepted"));
        assert!(errors.contains(message) && errors.contains("orders.yaml:"), "{rest}: {errors}");
    }
}

#[test]
fn manual_only_product_refuses_repairs() {
    let example =
        std::fs::read_to_string(repository::path("deploy/products/avaya-pom/1/example.yaml")).expect("a file");
    for keys in ["", "manual_only: null, mode: on, any: [database], runbook: failover, "] {
        let site = format!("{example}automatic: {{ {keys}repairs: {{ failover: {{ when: member.failed }} }} }}\n");
        let errors = expand(&[("pom.yaml", &site)]).expect_err("the vendor forbids automation");
        assert!(errors.contains("the product allows no automatic repairs"), "{errors}");
    }
}

#[test]
fn unknown_host_or_cycle_in_replicate_from_is_a_warning() {
    let expand_cascade = |of_pg1: &str, of_pg2: &str| {
        let site = SITE.replace("10.0.0.11 }", &format!("10.0.0.11, vars: {{ replicate_from: '{of_pg1}' }} }}"));
        let site = site.replace("10.0.0.12 }", &format!("10.0.0.12, vars: {{ replicate_from: '{of_pg2}' }} }}"));
        expand(&[("orders.yaml", &format!("{site}use: postgresql@2\nvars: {{ version: 15, self_healing: true }}\n"))])
            .unwrap_or_else(|errors| panic!("{errors}"))
    };
    assert_eq!(expand_cascade("", "pg1").warnings, []);
    for (of_pg1, of_pg2, message) in [
        ("pg2", "pg1", "forms a cycle: pg1 from pg2 from pg1"),
        ("", "pg2", "forms a cycle: pg2 from pg2"),
        ("", "pg9", "names the unknown host \"pg9\""),
        ("", "app1", "names the unknown host \"app1\""),
    ] {
        let warnings: String = expand_cascade(of_pg1, of_pg2).warnings.iter().map(ToString::to_string).collect();
        assert!(warnings.contains(message) && warnings.contains("orders.yaml:7:"), "{warnings}");
    }
}

#[test]
fn two_hosts_with_one_power_device_are_a_warning() {
    let example = repository::read("deploy/products/power-fence/1/example.yaml");
    let warnings = |site: &str| expand(&[("orders.yaml", site)]).unwrap().warnings;
    assert_eq!(warnings(&example), []);

    let shared = warnings(&example.replace("10.9.0.12", "10.9.0.11"));
    assert!(shared[0].to_string().contains("pg1 and pg2 have the same power_device"), "{shared:?}");
}

#[test]
fn hold_consumers_is_refused_before_version_17() {
    let errors = expand_with("postgresql@3", "permanent_slots: [cdc], hold_consumers: true", "").err().unwrap();
    assert!(errors.contains("needs PostgreSQL 17 or later"), "{errors}");
}

#[test]
fn consumers_are_held_by_default_only_with_repairs_on_17() {
    for (vars, mode, expected) in [
        ("version: 17, permanent_slots: [cdc]", "on", true),
        ("version: 17, permanent_slots: [cdc]", "observe", false),
        ("version: 17, permanent_slots: [cdc], hold_consumers: true", "observe", true),
        ("version: 17, permanent_slots: [cdc], hold_consumers: false", "on", false),
        ("version: 16, permanent_slots: [cdc]", "on", false),
        ("version: 17", "on", false),
    ] {
        let rest = format!("replication: {{ synchronous: {{ count: 1 }} }}\nautomatic: {{ mode: {mode} }}");
        let site = format!("{SITE}use: postgresql@3\nvars: {{ {vars} }}\n{rest}\n");
        let expansion = expand(&[("orders.yaml", &site)]).unwrap_or_else(|errors| panic!("{errors}"));
        let switchover = expanded_file(&expansion, "switchover").to_string();
        assert_eq!(switchover.contains(r#""hold_consumers":true"#), expected, "{vars}, {mode}");
    }
}
