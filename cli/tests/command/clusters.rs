//! Test fixtures: cluster and group views.

use baton_model::{
    audit::AuditChainHead,
    digest::Digest,
    host_resources::HostResources,
    ids::Epoch,
    plan::RunbookKind,
    time::{Moment, TimeSpan},
};
use baton_status::{
    alert,
    view::{
        ClusterView, CoordinatorView, GroupQuarterlyStats, GroupView, HostView, LongestOutage, MemberView,
        QuarterlyReportView, RunbookView,
    },
};

use crate::documents;

const DAY: u64 = 86_400;

pub fn cluster_view() -> ClusterView {
    let member = |name: &str, leader, matched| CoordinatorView {
        name: name.into(),
        address: format!("{name}.example.org:7400"),
        leader,
        spare: false,
        matched,
        behind: None,
        silent: false,
        apart: None,
        rolled_back: false,
        diverged: false,
        disk_stalled_ms: None,
        certificate_ends: (name != "c3").then(|| documents::at(300 * DAY)),
        identity_error: None,
        clock_skew_ms: None,
        slow_round_trip_ms: None,
        untrusted_by: Vec::new(),
    };
    ClusterView {
        leader: Some("c1".into()),
        term: 7,
        generation: 1,
        applied: 4711,
        level: None,
        members: vec![member("c1", true, Some(4711)), member("c2", false, Some(4711)), member("c3", false, None)],
        waiting: vec![],
        audit: Some(AuditChainHead { lines: 18_223, digest: Digest::of_bytes(b"the last line") }),
        mute: Vec::new(),
        now: documents::at(83),
        revoked: Default::default(),
        hosts_ahead: Default::default(),
        restore_pending: None,
        recovery_obstacle: None,
        revocation_ids: Default::default(),
    }
}

fn host(name: &str, by: &[&str], not: &[&str]) -> HostView {
    let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    HostView {
        name: name.parse().unwrap(),
        address: Some(format!("{name}.example.org")),
        groups: vec!["pom".parse().unwrap()],
        reached_by: owned(by),
        not_reached_by: owned(not),
        version: (!by.is_empty()).then(|| "0.5.0".to_owned()),
        away_since: None,
        certificate_ends: (!by.is_empty()).then(|| documents::at(300 * DAY)),
        identity_error: None,
        duplicate_agent: None,
        revoked: false,
        needs_no_agent: false,
        room: (!by.is_empty()).then_some(HostResources {
            memory_bytes: 16 << 30,
            memory_free_bytes: 3 << 30,
            processors: 4,
            load: 0.52,
        }),
    }
}

pub fn group_view() -> GroupView {
    let member = |name: &str, primary, standing: &str, hosts| MemberView {
        name: name.parse().unwrap(),
        site: Some("north".into()),
        primary,
        standing: standing.into(),
        because: if standing == "detached" { "data movement paused on pomdb1".into() } else { String::new() },
        since: (standing == "detached").then(|| documents::at(30)),
        by: (standing == "detached").then(|| "pom-16".parse().unwrap()),
        way_back: None,
        way_back_moves: false,
        needs_manual_rejoin: false,
        drained: false,
        follows: false,
        lag_history_ms: Vec::new(),
        roles: Default::default(),
        replication: None,
        hosts,
    };
    let view = GroupView {
        name: "pom".parse().unwrap(),
        description: "Proactive Outreach Manager".into(),
        product: Some("avaya-pom".into()),
        primary: "db2".parse().unwrap(),
        epoch: Epoch(5),
        primary_since: documents::at(60),
        revision: 3,
        members: vec![
            member("db1", false, "detached", vec![host("db1", &[], &["c1", "c2"])]),
            member("db2", true, "primary", vec![host("db2", &["c1", "c2", "c3"], &[]), host("db3", &[], &[])]),
        ],
        roles: [("proxy".parse().unwrap(), vec![host("web1", &[], &["c1", "c2"])])].into(),
        open_run: Some(documents::halted().summary),
        unfinished: None,
        rollback: None,
        skipped_hosts: Vec::new(), owed: None,
        synchronous_off_since: None,
        replication: None,
        repairs: Vec::new(),
        runbook_digests: Default::default(),
        expansion: None,
        runbooks: vec![RunbookView {
            name: "switchover".parse().unwrap(),
            kind: RunbookKind::Planned,
            description: "Move the database".into(),
            transfers: true,
            asks: vec![],
            practised: None,
            ready: None,
inputs: Default::default(),
guards: Vec::new(),
        }],
        limits: vec!["data movement paused on pomdb1: db1 is detached since 2026-11-21 03:00 UTC (pom-16); it must rejoin before the role moves again".into()],
        warnings: vec![],
        dual_active: vec![],
        wrong_power_devices: vec![],
        drift: None,
        unsettled: None,
        disputed: None, emergency: Default::default(),
        recovery_obstacle: None,
        stale: None,
served_by: None,
endpoints: Vec::new(),
        forecast: Vec::new(),
        verdict: None,
        components: vec![],
        lease: None,
        automatic: None,
        alerts: vec![],
        record: vec![],
        alike: vec![],
        objective: None,
        outage: None,
        last_failover: None,
        drill_due: None,
        tests: Default::default(),
        booking: None,
        ends: Default::default(),
        matters: vec![],
        now: documents::at(83),
    };
    with_alerts(view)
}

/// Returns the group with its alerts computed.
pub fn with_alerts(view: GroupView) -> GroupView {
    GroupView { matters: alert::group_alerts(&view), ..view }
}

/// Returns a quarterly report for one group whose drill is overdue.
pub fn quarter_view() -> QuarterlyReportView {
    let objective = serde_json::json!({ "served_by": "database", "back_within": "40s", "drill_every": "90d" });
    let line = GroupQuarterlyStats {
        group: "pom".parse().unwrap(),
        objective: Some(serde_json::from_value(objective).unwrap()),
        runs: 3,
        failed: 1,
        moves: 2,
        forced: 1,
        drills: 0,
        longest_outage: Some(LongestOutage {
            run: "pom-17".parse().unwrap(),
            lasted: TimeSpan::from_secs(42),
            kept: None,
        }),
        unmeasured: 0,
        worst_loss: None,
        drill_due: Some(Moment(documents::START.0 - 86_400_000)),
        incomplete: false,
    };
    QuarterlyReportView { quarter: "2026-Q4".into(), groups: vec![line], now: documents::START }
}
