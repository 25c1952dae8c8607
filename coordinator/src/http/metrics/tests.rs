use std::collections::BTreeSet;

use baton_engine::state::ReplicatedState;
use baton_model::{
    assignment::ComponentHealth,
    data_loss::{GroupSamples, HostSamples, TimestampedHostSample},
    ended_run::RunResultCounts,
    outage::Outage,
    parse::parse_group,
    readiness::RunbookReadiness,
    replication::StandbyPromotionReadiness,
    time::TimeSpan,
};
use baton_status::view::RunbookReadinessView;
use serde_json::json;

use super::*;
use crate::{
    agents::sessions::AgentSessionRegistry,
    fixtures::{UNFENCED, stored},
    peers::reachability::ReachabilitySnapshot,
    views,
};

#[path = "../../../../shared/web/tests/metrics/format.rs"]
mod format;
#[path = "../../../../shared/web/tests/metrics/promtool.rs"]
mod promtool;

const FAILOVER: &str = "runbook: failover\nsteps:\n  - role.transfer: {}\n";
const SAMPLED: &str = "connections:
  here: { kind: sqlserver, host: 10.0.0.1, database: shop, user: baton }
samples:
  ag: { on: database, action: { mssql.ag.sample: { group: SHOP, connection: here } } }
";
/// More databases than the limit on per-database series.
const DATABASES: usize = 70;

/// Builds a replication sample of a server's databases. Each database last committed `commit` seconds after 10:00,
/// except the final database, which uses `last_commit`.
fn sample(role: &str, commit: usize, last_commit: usize) -> HostSamples {
    let row = |number: usize| {
        let commit = if number + 1 == DATABASES { last_commit } else { commit };
        json!({
            "name": format!("shop{number:02}"), "replica": role, "is_local": true, "is_suspended": false,
            "synchronization_state": "SYNCHRONIZING", "last_commit_time": format!("2026-11-21T10:00:{commit}"),
        })
    };
    let of_standby = json!({ "name": "shop00", "replica": "SECONDARY", "is_local": false, "log_send_queue_kb": 3 });
    let rows: Vec<_> = (0..DATABASES).map(row).chain([of_standby].into_iter().filter(|_| role == "PRIMARY")).collect();
    HostSamples::new(TimestampedHostSample::new(
        Moment(1_000),
        json!({ "replica": role, "role": role, "databases": rows }),
    ))
}

/// Builds the status of a group with two members. `primary` is the health of the primary's database.
fn status(primary: ComponentHealth) -> SystemStatusView {
    let file = UNFENCED.replace("name: db } } }", "name: db } }, exclusive: true }\nlease: 10s");
    let (group, shop) = stored(&file, FAILOVER);
    let state = ReplicatedState { groups: [(group.name.clone(), shop)].into(), ..ReplicatedState::default() };
    let (sessions, _events) = AgentSessionRegistry::new();
    let shop = &state.groups[&group.name];
    let mut view =
        views::group::view(&state, &group.name, shop, &ReachabilitySnapshot::default(), &sessions, Moment(1));
    for component in &mut view.components {
        let is_primary = component.host.as_str() == "db1";
        component.health = Some(if is_primary { primary } else { ComponentHealth::Stopped });
    }
    let not_ready = json!({ "sample": "ag", "host": "db2", "assessment": StandbyPromotionReadiness::NotReady });
    let standby = view.members.iter_mut().find(|member| !member.primary).expect("a standby");
    standby.replication = Some(serde_json::from_value(not_ready).expect("a replication status"));
    view.runbooks[0].ready =
        Some(RunbookReadinessView { readiness: RunbookReadiness::Ready, since: Moment(1), left_out: Vec::new() });
    view.outage = Some(Outage { from: Moment(1_000), to: Some(Moment(42_500)), within: TimeSpan(10_500) });
    view.drill_due = Some(Moment(1_800_000_000_000));
    view.ends
        .insert("failover".parse().expect("a name"), RunResultCounts { succeeded: 3, ..RunResultCounts::default() });
    let lease = view.lease.as_mut().expect("the group has a lease");
    lease.holders.insert("db1".parse().expect("a name"), Some(TimeSpan(7_300)));
    let cluster = json!({ "leader": "c1", "term": 1, "generation": 1, "applied": 9, "members": [], "now": 1 });
    SystemStatusView::new(serde_json::from_value(cluster).expect("a cluster view"), vec![view])
}

/// Renders all metrics of a leader.
fn page() -> String {
    let mut page = MetricsWriter::default();
    ProcessMetrics::new(1).write_metrics(&mut page, "baton://coordinator/c1", 1_900_000_000);
    let syncs =
        FsyncLatencyStats { buckets: vec![(Duration::from_millis(5), 2)], count: 3, total: Duration::from_millis(30) };
    write_coordinator_metrics(&mut page, true, 9, 2, Some(4), &syncs);
    groups::write_metrics(&mut page, &status(ComponentHealth::Failed));
    let group =
        parse_group("shop.yaml", &format!("{UNFENCED}{SAMPLED}")).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let host = |name: &str| name.parse().expect("a name");
    let stored = [(host("db1"), sample("PRIMARY", 30, 50)), (host("db2"), sample("SECONDARY", 10, 10))];
    let samples: GroupSamples = [("ag".parse().expect("a name"), stored.into())].into();
    databases::write_metrics(
        &mut page,
        &databases::lags(&group, &"a".parse().expect("a name"), &samples, Moment(2_000)),
    );
    page.into_text()
}

#[test]
fn group_metrics_match_status_view() {
    let page = page();
    let series = format::series(&page);
    let expected = [
        ("baton_coordinator_leading", 1.0),
        ("baton_notices_undelivered", 4.0),
        (r#"baton_log_sync_duration_seconds_bucket{le="0.005"}"#, 2.0),
        (r#"baton_matters{group="",grade="critical"}"#, 0.0),
        (r#"baton_matters{group="shop",grade="critical"}"#, 1.0),
        (r#"baton_group_primary{group="shop",member="a"}"#, 1.0),
        (r#"baton_group_primary{group="shop",member="b"}"#, 0.0),
        (r#"baton_standby_ready{group="shop",member="b"}"#, 0.0),
        (r#"baton_group_serving{group="shop"}"#, 0.0),
        (r#"baton_group_dual_active{group="shop"}"#, 0.0),
        (r#"baton_group_drifted{group="shop"}"#, 0.0),
        (r#"baton_run_waiting{group="shop"}"#, 0.0),
        (r#"baton_group_ready{group="shop",runbook="failover"}"#, 1.0),
        (r#"baton_group_outage_seconds{group="shop"}"#, 41.5),
        (r#"baton_group_drill_due_timestamp_seconds{group="shop"}"#, 1_800_000_000.0),
        (r#"baton_runs_total{group="shop",runbook="failover",end="succeeded"}"#, 3.0),
        (r#"baton_runs_total{group="shop",runbook="failover",end="aborted"}"#, 0.0),
        (r#"baton_lease_left_seconds{group="shop",host="db1"}"#, 7.3),
        (r#"baton_component_healthy{group="shop",component="db",host="db1"}"#, 0.0),
        (r#"baton_host_coordinators{host="db2"}"#, 0.0),
        (r#"baton_member_behind_seconds{group="shop",member="b",database="shop00"}"#, 20.0),
        (r#"baton_member_behind_seconds{group="shop",member="b",database="(others)"}"#, 40.0),
        (r#"baton_member_unsent_bytes{group="shop",member="b",database="shop00"}"#, 3_072.0),
    ];
    for (name, number) in expected {
        assert_eq!(series.get(name), Some(&number), "{name} in {page}");
    }
    let of_databases = series.keys().filter(|series| series.starts_with("baton_member_behind_seconds{")).count();
    assert_eq!(of_databases, 65, "databases beyond the limit share one series");
    assert!(!page.contains(r#"healthy{group="shop",component="db",host="db2"}"#), "it is stopped, as it should be");
}

#[test]
fn serving_metric_reflects_primary_health_when_known() {
    let serving = |primary: ComponentHealth| {
        let mut page = MetricsWriter::default();
        groups::write_metrics(&mut page, &status(primary));
        format::series(&page.into_text()).get(r#"baton_group_serving{group="shop"}"#).copied()
    };
    assert_eq!(
        [ComponentHealth::Healthy, ComponentHealth::Failed, ComponentHealth::Unknown].map(serving),
        [Some(1.0), Some(0.0), None]
    );
}

#[test]
#[ignore = "needs promtool, which tests/long brings"]
fn promtool_accepts_leader_metrics() {
    promtool::accepts(&page());
}

#[test]
fn alert_rules_dashboard_and_manual_match_exported_metrics() {
    let page = page();
    let exported: BTreeSet<&str> =
        format::series(&page).into_keys().filter_map(|series| series.split('{').next()).collect();
    for text in [
        include_str!("../../../../deploy/monitoring/baton-rules.yaml"),
        include_str!("../../../../deploy/monitoring/baton-dashboard.json"),
    ] {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let referenced: BTreeSet<&str> = words.filter(|word| word.starts_with("baton_")).collect();
        assert!(!referenced.is_empty() && referenced.is_subset(&exported), "{referenced:?} of {exported:?}");
    }
    let manual = include_str!("../../../../docs/reference/http.md");
    let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let undocumented: Vec<&str> = names.filter(|name| !manual.contains(name)).collect();
    assert!(undocumented.is_empty(), "the manual does not have {undocumented:?}");
}
