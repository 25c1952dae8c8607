use std::collections::BTreeSet;

use baton_engine::state::State;
use baton_model::{
    assignment::Health,
    bill::{Kept, Sampled, Samples},
    ended_run::Ends,
    outage::Outage,
    parse::parse_group,
    readiness::Readiness,
    time::Span,
    view::{ClusterView, ReadinessView},
};
use serde_json::json;

use super::*;
use crate::{
    definitions::tests::{UNFENCED, stored},
    leader::reachability::Survey,
    sessions::Sessions,
    views,
};

#[path = "../../../shared/web/tests/metrics/format.rs"]
mod format;
#[path = "../../../shared/web/tests/metrics/promtool.rs"]
mod promtool;

const FAILOVER: &str = "runbook: failover\nsteps:\n  - role.transfer: {}\n";
const SAMPLED: &str = "connections:
  here: { kind: sqlserver, host: 10.0.0.1, database: shop, user: baton }
samples:
  ag: { on: database, action: { mssql.ag.sample: { group: SHOP, connection: here } } }
";
/// More databases than can have metrics of their own.
const DATABASES: usize = 70;

/// The answer of an instance about its databases. Their last commits are `commit` seconds after ten
/// o'clock, and that of the last database `last_commit`.
fn said(role: &str, commit: usize, last_commit: usize) -> Kept {
    let row = |number: usize| {
        let commit = if number + 1 == DATABASES { last_commit } else { commit };
        json!({
            "name": format!("shop{number:02}"), "replica": role, "is_local": true, "is_suspended": false,
            "synchronization_state": "SYNCHRONIZING", "last_commit_time": format!("2026-11-21T10:00:{commit}"),
        })
    };
    let of_standby = json!({ "name": "shop00", "replica": "SECONDARY", "is_local": false, "log_send_queue_kb": 3 });
    let rows: Vec<_> = (0..DATABASES).map(row).chain([of_standby].into_iter().filter(|_| role == "PRIMARY")).collect();
    Kept::new(Sampled::new(Moment(1_000), json!({ "replica": role, "role": role, "databases": rows })))
}

/// The status of a group with two members, with this health of the primary's database.
fn status(primary: Health) -> StatusView {
    let file = UNFENCED.replace("name: db } } }", "name: db } }, exclusive: true }\nlease: 10s");
    let (group, shop) = stored(&file, FAILOVER);
    let state = State { groups: [(group.name.clone(), shop)].into(), ..State::default() };
    let (sessions, _events) = Sessions::new();
    let shop = &state.groups[&group.name];
    let mut view = views::group::view(&state, &group.name, shop, &Survey::default(), &sessions, Moment(1));
    for component in &mut view.components {
        let is_primary = component.host.as_str() == "db1";
        component.health = Some(if is_primary { primary } else { Health::Stopped });
    }
    view.runbooks[0].ready =
        Some(ReadinessView { readiness: Readiness::Ready, since: Moment(1), left_out: Vec::new() });
    view.outage = Some(Outage { from: Moment(1_000), to: Some(Moment(42_500)), within: Span(10_500) });
    view.drill_due = Some(Moment(1_800_000_000_000));
    view.ends.insert("failover".parse().expect("a name"), Ends { succeeded: 3, ..Ends::default() });
    let lease = view.lease.as_mut().expect("it has one");
    lease.holders.insert("db1".parse().expect("a name"), Some(Span(7_300)));
    let (leader, now) = (Some("c1".to_owned()), Moment(1));
    let cluster = ClusterView {
        leader,
        term: 1,
        generation: 1,
        applied: 9,
        level: None,
        members: Vec::new(),
        waiting: Vec::new(),
        audit: None,
        mute: Vec::new(),
        now,
        revoked: Default::default(),
        hosts_ahead: Default::default(),
        restore_pending: None,
        revocation_ids: Default::default(),
    };
    StatusView::new(cluster, vec![view])
}

/// All metrics of a leader.
fn page() -> String {
    let mut page = Page::default();
    Process::new(1).tell(&mut page, "baton://coordinator/c1", 1_900_000_000);
    let syncs = SyncTimes { within: vec![(Duration::from_millis(5), 2)], count: 3, total: Duration::from_millis(30) };
    tell_of_itself(&mut page, true, 9, 2, Some(4), &syncs);
    groups::tell(&mut page, &status(Health::Failed));
    let group =
        parse_group("shop.yaml", &format!("{UNFENCED}{SAMPLED}")).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let host = |name: &str| name.parse().expect("a name");
    let kept = [(host("db1"), said("PRIMARY", 30, 50)), (host("db2"), said("SECONDARY", 10, 10))];
    let samples: Samples = [("ag".parse().expect("a name"), kept.into())].into();
    databases::tell(&mut page, &databases::lags(&group, &"a".parse().expect("a name"), &samples, Moment(2_000)));
    page.into_text()
}

#[test]
fn what_is_told_of_groups_is_what_a_status_says_of_them() {
    let page = page();
    let series = format::series(&page);
    let wanted = [
        ("baton_coordinator_leading", 1.0),
        ("baton_notices_undelivered", 4.0),
        (r#"baton_log_sync_duration_seconds_bucket{le="0.005"}"#, 2.0),
        (r#"baton_matters{group="",grade="critical"}"#, 0.0),
        (r#"baton_matters{group="shop",grade="critical"}"#, 1.0),
        (r#"baton_group_primary{group="shop",member="a"}"#, 1.0),
        (r#"baton_group_primary{group="shop",member="b"}"#, 0.0),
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
    for (name, number) in wanted {
        assert_eq!(series.get(name), Some(&number), "{name} in {page}");
    }
    let of_databases = series.keys().filter(|series| series.starts_with("baton_member_behind_seconds{")).count();
    assert_eq!(of_databases, 65, "what is not told apart is one series");
    assert!(!page.contains(r#"healthy{group="shop",component="db",host="db2"}"#), "it is stopped, as it should be");
}

#[test]
fn who_serves_is_told_where_somebody_knows_and_a_standby_at_rest_knows_nothing() {
    let serving = |primary: Health| {
        let mut page = Page::default();
        groups::tell(&mut page, &status(primary));
        format::series(&page.into_text()).get(r#"baton_group_serving{group="shop"}"#).copied()
    };
    assert_eq!([Health::Healthy, Health::Failed, Health::Unknown].map(serving), [Some(1.0), Some(0.0), None]);
}

#[test]
#[ignore = "needs promtool, which tests/long brings"]
fn promtool_accepts_what_a_leader_tells() {
    promtool::accepts(&page());
}

#[test]
fn alarms_and_the_dashboard_ask_for_nothing_that_nobody_tells() {
    let page = page();
    let told: BTreeSet<&str> =
        format::series(&page).into_keys().filter_map(|series| series.split('{').next()).collect();
    for text in [
        include_str!("../../../deploy/monitoring/baton-rules.yaml"),
        include_str!("../../../deploy/monitoring/baton-dashboard.json"),
    ] {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let asked: BTreeSet<&str> = words.filter(|word| word.starts_with("baton_")).collect();
        assert!(!asked.is_empty() && asked.is_subset(&told), "{asked:?} of {told:?}");
    }
    let manual = include_str!("../../../docs/monitoring.md");
    let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let untold: Vec<&str> = names.filter(|name| !manual.contains(name)).collect();
    assert!(untold.is_empty(), "the manual does not have {untold:?}");
}
