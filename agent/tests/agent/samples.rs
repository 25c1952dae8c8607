//! Tests that the shipped sample configuration, policy and units are valid, and allow what the shipped runbooks need.

use std::path::Path;

use baton_agent::{
    config::AgentConfig,
    policy::{Policy, PolicyFile},
};
use baton_platform::config::parse;
use baton_test_kit::config::keys_missing_from_sample;

const AGENT: &str = include_str!("../../../deploy/samples/agent.toml");
const POLICY: &str = include_str!("../../../deploy/samples/policy.toml");
const UNIT: &str = include_str!("../../../deploy/systemd/baton-agent.service");
const COORDINATORS_UNIT: &str = include_str!("../../../deploy/systemd/baton-coordinator.service");

/// Whether the line is a commented-out setting: "# key = …" or "# [table]".
fn is_commented_setting(line: &str) -> bool {
    let words: Vec<&str> = line.split_whitespace().collect();
    matches!(words.as_slice(), ["#", _, "=", _, ..])
        || matches!(words.as_slice(), ["#", table] if table.starts_with('['))
}

/// The sample configuration with every setting uncommented.
fn uncommented_sample() -> String {
    let taken = |line: &str| if is_commented_setting(line) { line[2..].to_owned() } else { line.to_owned() };
    AGENT.lines().map(taken).collect::<Vec<_>>().join("\n")
}

#[test]
fn example_config_is_valid_with_all_settings_uncommented() {
    assert_eq!(AGENT.lines().filter(|line| is_commented_setting(line)).count(), 17, "commented-out settings");
    for text in [AGENT, &uncommented_sample()] {
        let read: AgentConfig = parse(text, Path::new("agent.toml")).expect("read");
        read.check().expect("usable");
        assert_eq!(read.coordinators.len(), 3);
    }
    let read: AgentConfig = parse(&uncommented_sample(), Path::new("agent.toml")).expect("read");
    assert!(read.init_scripts.is_some() && read.bus.is_some() && read.log.file.is_some() && read.http.is_some());
    assert!(read.secret_store_options(None).command.is_some());
}

/// The example configuration and policy files serve as the reference documentation, so they must list every key.
#[test]
fn example_config_and_policy_document_every_key() {
    assert_eq!(keys_missing_from_sample::<AgentConfig>(&uncommented_sample()), [""; 0]);
    // The configuration reference describes the optional keys of a command entry, and `probes` has no effect.
    let mut missing = keys_missing_from_sample::<PolicyFile>(POLICY);
    missing.retain(|key| !key.starts_with("commands."));
    assert_eq!(missing, ["probes"]);
}

#[test]
fn agent_systemd_unit_starts_after_dbus() {
    let mut after = UNIT.lines().filter_map(|line| line.strip_prefix("After=")).flat_map(str::split_whitespace);
    assert!(after.any(|unit| unit == "dbus.service"), "{UNIT}");
}

/// The start limit setting had a different name and section before systemd 230, so the unit files must contain both
/// forms.
#[test]
fn systemd_units_disable_start_limit_on_old_and_new_systemd() {
    for unit in [UNIT, COORDINATORS_UNIT] {
        let (of_unit, of_service) = unit.split_once("[Service]").expect("two sections");
        let has_line = |section: &str, line: &str| section.lines().any(|one| one == line);
        assert!(has_line(of_unit, "StartLimitIntervalSec=0") && has_line(of_service, "StartLimitInterval=0"), "{unit}");
    }
}

/// systemd ignores system call groups that it does not know, so only a deny list is safe on older versions.
#[test]
fn systemd_unit_system_call_filters_are_deny_lists() {
    let lines = [UNIT, COORDINATORS_UNIT].into_iter().flat_map(str::lines);
    let filters: Vec<&str> = lines.filter_map(|line| line.strip_prefix("SystemCallFilter=")).collect();
    assert!(!filters.is_empty() && filters.iter().all(|filter| filter.starts_with('~')), "{filters:?}");
}

/// By default, systemd stops a service as soon as one of its processes is OOM-killed.
#[test]
fn systemd_units_survive_oom_kill_of_child_process() {
    for unit in [UNIT, COORDINATORS_UNIT] {
        let (_, of_service) = unit.split_once("[Service]").expect("two sections");
        assert!(of_service.lines().any(|line| line == "OOMPolicy=continue"), "{unit}");
    }
    // Without this setting, systemd-oomd could kill the agent along with every daemon that it started.
    assert!(UNIT.lines().any(|line| line == "ManagedOOMPreference=avoid"), "{UNIT}");
}

#[test]
fn example_policy_allows_only_resources_that_its_product_needs() {
    let policy = Policy::parse(Path::new("/etc/baton/policy.toml"), POLICY).expect("a policy");
    for service in ["dtService", "av-manager", "diagnose"] {
        policy.check_service(service).expect("allowed");
    }
    for path in
        ["release/active/conf/fdb.properties", "release/active/edb.properties", "release/active/avdb.properties"]
    {
        policy.check_path(&format!("/usr/local/desktone/{path}")).expect("allowed");
    }
    policy.check_path("/usr/local/xmpms/diagnose/config/application.properties").expect("allowed");
    for process in ["slon", "slon_watchdog"] {
        policy.check_process(process).expect("allowed");
    }
    for secret in ["slony", "database"] {
        policy.check_secret(secret).expect("allowed");
    }
    for database in ["fdb", "edb", "avdb"] {
        policy.check_database("10.0.0.11", 5432, database).expect("allowed");
    }
    assert!(policy.check_service("sshd").is_err());
    assert!(policy.check_path("/etc/shadow").is_err());
    assert!(policy.check_program("/bin/grep").is_err());
    assert!(policy.check_process("postgres").is_err());
    assert!(policy.check_database("10.0.0.11", 5432, "postgres").is_err());
    assert!(policy.check_database("10.0.9.9", 5432, "fdb").is_err());
    assert!(policy.check_user("postgres").is_err());
}
