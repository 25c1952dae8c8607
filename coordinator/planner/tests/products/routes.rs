//! Tests what the add-ons for routing add to a group, depending on its repairs and on the feature level.

use baton_planner::expand::NEWEST_LEVEL;
use serde_json::{Value, json};

use crate::{SITE, expand_for, expanded_file};

const ROUTES: [&str; 3] = ["virtual-ip", "dns", "pgbouncer"];

fn expand_group(vars: &str, rest: &str, level: u32) -> (Value, String) {
    let group = format!(
        "{SITE}use: [dns@1, postgresql@2, virtual-ip@1, pgbouncer@1]
vars: {{ version: 15, virtual_ip: 10.0.0.10/24, dns: {{ name: db.test, zone: test, server: 10.0.0.53 }}, {vars} }}
{rest}"
    );
    let expansion = expand_for(&[("orders.yaml", &group)], level).unwrap_or_else(|errors| panic!("{errors}"));
    (expanded_file(&expansion, ""), expanded_file(&expansion, "switchover").to_string())
}

#[test]
fn routes_get_repairs_only_in_a_group_that_has_repairs() {
    let (plain, _) = expand_group("", "automatic: { repairs: null }", NEWEST_LEVEL);
    let (healing, _) = expand_group("", "", NEWEST_LEVEL);
    assert_eq!(plain["automatic"].get("repairs"), None);
    assert_eq!(healing["automatic"]["any"], json!(["writes", "answers"]));
    for route in ROUTES {
        let runbook = format!("restore-{route}");
        assert_eq!(plain["components"][route]["route"], runbook);
        assert!(healing["automatic"]["repairs"][&runbook].is_object(), "{route}");
    }
}

#[test]
fn pgbouncer_without_rewrite_needs_no_access_to_its_file() {
    let (group, switchover) = expand_group("pgbouncer: { rewrite: false }", "", NEWEST_LEVEL);
    assert!(!(group["components"].to_string() + &switchover).contains("pgbouncer.config"));
}

#[test]
fn existing_component_of_the_same_name_keeps_its_probe() {
    let own = "components: { pgbouncer: { on: pgbouncer, probe: { service: { name: pgbouncer } } } }";
    let (group, _) = expand_group("", own, NEWEST_LEVEL);
    assert_eq!(group["components"]["pgbouncer"]["probe"], json!({ "service": { "name": "pgbouncer" } }));
}
