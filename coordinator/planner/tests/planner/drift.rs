//! Tests the detection of role changes made outside Baton, and the `adopt` plan that updates the record.

use std::collections::BTreeMap;

use baton_model::{ids::HostName, parse::parse_group, plan::ExecutionPlan, time::Moment};
use baton_planner::{
    PlanRequest, adoption,
    drift::{HostRoleHistory, PrimaryRoleDrift, detect_drift},
    plan, sample, summary,
};
use serde_json::{Value, json};

use crate::{GROUP, group_state, request, test_group};

/// Builds one host's report sequence: `P` for primary, `s` for not primary, `-` for no response.
fn reports_from(sequence: &str) -> HostRoleHistory {
    let mut reports = HostRoleHistory::default();
    for (at, report) in (1..).zip(sequence.chars()) {
        match report {
            '-' => reports.record_unreachable(),
            report => reports.record(Moment(at), report == 'P'),
        }
    }
    reports
}

/// Runs drift detection with `db1` recorded as primary. `first` and `second` are the reports of `db1` and `db2`.
fn detect(last_change: u64, first: &str, second: &str) -> Option<PrimaryRoleDrift> {
    let hosts = [("pomdb1", first), ("pomdb2", second)];
    let hosts: Vec<(HostName, HostRoleHistory)> =
        hosts.iter().map(|(host, sequence)| (host.parse().expect("a name"), reports_from(sequence))).collect();
    detect_drift(&test_group(), &"db1".parse().expect("a name"), Moment(last_change), |_| false, &hosts)
}

#[test]
fn external_primary_change_is_detected_after_two_consecutive_reports() {
    for (last_change, first, second, expected) in [
        (0, "PPPP", "ssss", None),
        (0, "PPPs", "sssP", None),
        (0, "PPss", "ssPP", Some("pomdb2 reports that db2 is primary, and db1 reports that it is not primary")),
        (0, "PP--", "ssPP", Some("pomdb2 reports that db2 is primary, and db1 is unreachable")),
        (0, "----", "ssPP", Some("pomdb2 reports that db2 is primary, and db1 is unreachable")),
        (0, "", "ssPP", None),
        (0, "PPPP", "ssPP", Some("db1 and db2 both report being primary")),
        // Both members reported being primary, so it is unknown which one has the newer data.
        (0, "PPPP--", "ssPPPP", Some("db1 and db2 both reported being primary until db1 became unreachable")),
        // db2 reported being primary and then became unreachable. db1, the recorded primary, now reports being primary
        // again, so there is no drift.
        (0, "ssPP", "PP--", None),
        (0, "ssss", "PP--", Some("pomdb2 reports that db2 is primary, and db1 reports that it is not primary")),
        // A run finished after these reports, so they are outdated and show no drift.
        (3, "PPss", "ssPP", None),
        (2, "PPss", "ssPP", Some("pomdb2 reports that db2 is primary, and db1 reports that it is not primary")),
    ] {
        let found = detect(last_change, first, second).map(|drift| drift.describe());
        assert_eq!(found.as_deref(), expected, "{first} {second}, last change at {last_change}");
    }
    let since = detect(0, "PPsss", "ssPPP").map(|drift| drift.view().since);
    assert_eq!(since, Some(Moment(3)), "later reports do not change the start time");
}

#[test]
fn primary_is_ambiguous_if_both_members_may_have_accepted_writes() {
    for (first, second, is_ambiguous, if_detached) in [
        ("PPss", "ssPP", false, false),
        ("PP--", "ssPP", false, true),
        ("PPPP--", "ssPPPP", true, true),
        ("PPPP", "ssPP", true, true),
    ] {
        let drift = detect(0, first, second).expect("drift is detected");
        assert_eq!((drift.is_ambiguous(), drift.view().both), (is_ambiguous, is_ambiguous), "{first} {second}");
        assert_eq!(PrimaryRoleDrift { was_detached: true, ..drift }.is_ambiguous(), if_detached, "{first} {second}");
    }
}

/// Builds the plan of `baton adopt`. `first` is the old primary's report sequence, and `status` is the recorded status
/// of the member that is now primary.
fn adopt_plan(first: &str, status: Option<&str>) -> ExecutionPlan {
    let drift = detect(0, first, "ssPP").expect("drift is detected");
    let mut situation = group_state();
    situation.member_statuses.extend(status.map(|status| (drift.member.clone(), crate::unavailable(status))));
    let runbook = adoption::runbook(&drift, status.is_some());
    let (name, to) = ("adopt".parse().expect("a name"), Some(drift.member));
    let request = PlanRequest { runbook: name, to, inputs: BTreeMap::new(), ..request() };
    plan(&test_group(), &runbook, &situation, &request).unwrap_or_else(|fault| panic!("{fault}"))
}

#[test]
fn adopt_command_updates_recorded_primary_without_running_host_tasks() {
    let plain = adopt_plan("PPss", None);
    assert_eq!((plain.tasks().count(), plain.steps().count()), (0, 1));
    assert_eq!(
        summary::summarize(&plain),
        "db2 is already primary of pom and replaces db1 in Baton's record (epoch 4 to 5). No orders are \
         sent to hosts. db1 stays as a standby."
    );
    // In this case the old primary is unreachable, and the new primary was recorded as detached.
    let silent = adopt_plan("PP--", Some("detached since pom-3"));
    let summary = summary::summarize(&silent);
    let expected =
        " Transactions not yet replicated from db1 will be lost. db1 is left detached until it has rejoined.";
    assert!(summary.ends_with(expected), "{summary}");
    assert!(silent.rejoins_before_transfer(&"db2".parse().expect("a name")));
}

#[test]
fn status_sample_identifies_primary_only_if_it_reports_a_role() {
    let samples = "connections:
  here: { kind: sqlserver, host: 10.0.0.1, database: shop, user: baton }
samples:
  ag: { on: database, action: { mssql.ag.sample: { group: SHOP, connection: here } } }
  follows:
    on: database
    action: { sql.query: { connection: here, sql: select 0 as follows } }
    primary: rows[0].follows == 0
  service: { on: database, action: { service.running: { name: db } } }
";
    let group = parse_group("pom.yaml", &format!("{GROUP}{samples}")).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let queries = sample::sample_queries(&group, &group_state());
    let is_primary = |sample: &str, report: Value| {
        let query = queries.iter().find(|query| query.sample.as_str() == sample).expect("the sample has a query");
        query.is_primary(&report).map(|is_primary| is_primary.ok())
    };
    assert_eq!(is_primary("ag", json!({ "role": "PRIMARY", "databases": [] })), Some(Some(true)));
    assert_eq!(is_primary("ag", json!({ "role": "RESOLVING" })), Some(Some(false)));
    assert_eq!(
        is_primary("follows", json!({ "rows": [{ "follows": "0" }] })),
        Some(Some(true)),
        "a number returned as text is coerced"
    );
    assert_eq!(is_primary("follows", json!({ "rows": [] })), Some(None));
    assert_eq!(is_primary("service", json!({ "role": "PRIMARY" })), None);
}
