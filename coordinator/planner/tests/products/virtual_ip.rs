//! Tests the add-on `virtual-ip`.

use baton_model::parse::parse_group;
use baton_planner::expand::ExpandedFiles;
use serde_json::{Value, json};

use crate::{SITE, expand, expanded_file};

fn expand_site(site: &str, vars: &str) -> Result<ExpandedFiles, String> {
    expand(&[("orders.yaml", &format!("{site}use: [postgresql@2, virtual-ip@1]\nvars: {{ version: 15, {vars} }}\n"))])
}

fn expand_valid(site: &str, vars: &str) -> ExpandedFiles {
    expand_site(site, &format!("virtual_ip: 10.0.0.10/24, {vars}")).unwrap_or_else(|errors| panic!("{errors}"))
}

/// Describes a runbook's role transfer and its steps that change the address.
fn outline(expansion: &ExpandedFiles, runbook: &str) -> String {
    let describe = |step: &Value| {
        let Some(params) = step.get("net.virtual_ip") else {
            return step.get("role.transfer").map(|_| "transfer".into());
        };
        let verb = if params["absent"] == true { "remove" } else { "assign" };
        let undo = if step.get("undo").is_some() { " with undo" } else { "" };
        Some(format!("{verb} on {}{undo}", step["on"].as_str().expect("one selector")))
    };
    let steps = expanded_file(expansion, runbook)["steps"].take();
    steps.as_array().expect("steps").iter().filter_map(describe).collect::<Vec<_>>().join(", ")
}

#[test]
fn every_runbook_that_starts_a_primary_assigns_the_address() {
    let expansion = expand_valid(SITE, "");
    for runbook in ["switchover", "patch"] {
        assert_eq!(outline(&expansion, runbook), "remove on old.database with undo, transfer, assign on new.database");
    }
    assert_eq!(outline(&expansion, "failover"), "transfer, assign on new.database");
    assert_eq!(outline(&expansion, "start"), "assign on old.database");
}

#[test]
fn address_is_fenced_but_does_not_count_as_the_service() {
    let expansion = expand_valid(SITE, "");
    let (path, text) = &expansion.files[0];
    let group = parse_group(path, text).expect("a group");
    let (_, component) = group.components.iter().find(|(name, _)| name.as_str() == "virtual-ip").expect("a component");
    let stop = json!({ "address": "${vars.virtual_ip}", "absent": true });
    assert!(component.exclusive);
    assert_eq!(component.stop_action(), Some(("net.virtual_ip".to_owned(), stop)));
    assert_eq!(group.served_by().map(|name| name.as_str()), Some("writes"));
    assert!(!expanded_file(&expansion, "")["automatic"]["any"].to_string().contains("virtual-ip"));
}

#[test]
fn role_setting_selects_the_hosts_that_have_the_address() {
    let site = SITE
        .replace("database: pg1", "database: pg1, proxy: pg1")
        .replace("database: pg2", "database: pg2, proxy: pg2");
    let expansion = expand_valid(&site, "virtual_ip_role: proxy, virtual_ip_interface: eth1");
    assert_eq!(outline(&expansion, "switchover"), "remove on old.proxy with undo, transfer, assign on new.proxy");
    assert_eq!(expanded_file(&expansion, "")["components"]["virtual-ip"]["on"], "proxy");
}

#[test]
fn stop_action_that_assigns_the_address_is_rejected() {
    let site =
        format!("{SITE}components: {{ virtual-ip: {{ stop: {{ net.virtual_ip: {{ address: 10.0.0.10/24 }} }} }} }}\n");
    let errors = expand_site(&site, "virtual_ip: 10.0.0.10/24").err().unwrap_or_default();
    assert!(errors.contains("add absent: true"), "{errors}");
}

#[test]
fn address_that_cannot_move_is_rejected_before_apply() {
    let two_hosts = SITE.replace("database: pg1", "database: pg1, proxy: [pg1, app1]");
    let two_hosts = two_hosts.replace("database: pg2", "database: pg2, proxy: pg2").replace("roles:", "# roles:");
    for (site, vars, expected) in [
        (SITE, "virtual_ip: 10.0.0.10", "has no prefix length"),
        (SITE, "virtual_ip: 10.0.0.12/24", "is the address of host pg2"),
        (&two_hosts, "virtual_ip: 10.0.0.10/24, virtual_ip_role: proxy", "member a1 has several hosts"),
    ] {
        let errors = expand_site(site, vars).err().unwrap_or_default();
        assert!(errors.contains(expected), "{vars}: {errors}");
    }
}
