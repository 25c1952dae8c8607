//! Tests the topology and the timeline: their coordinates, large groups, and markup in names.

use baton_console::{
    page::{PageBody, group, overview, render_document, report, run},
    query::PageQuery,
};
use baton_model::{
    outage::Outage,
    plan::RunbookKind,
    replication::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus, StandbyPromotionReadiness},
    time::TimeSpan,
};
use baton_status::view::{
    ClientEndpointKind, ClientEndpointView, GroupView, HostView, MemberView, RunView, StepDisplayState,
    SystemStatusView, TaskDisplayState, UnexpectedPrimaryView,
};
use serde_json::json;

use crate::{
    browser::operator_context,
    clusters,
    documents::{self, at},
    text::{assert_contains, extract_text},
};

fn document(body: &PageBody) -> String {
    render_document(body, None, &operator_context())
}

fn group_page(group: &GroupView) -> String {
    document(&group::render(group, &[], None, &operator_context()))
}

fn run_page(run: &RunView, group: &GroupView, query: &str) -> String {
    document(&run::render(run, Some(group), &PageQuery::parse(query), &operator_context()))
}

fn host(name: String) -> HostView {
    HostView { name: name.parse().unwrap(), address: None, ..clusters::group_view().members[1].hosts[0].clone() }
}

/// A healthy group with one member at each of `sites`. The first is primary.
fn group_at(sites: &[&str]) -> GroupView {
    let base = clusters::group_view();
    let members = sites.iter().zip(1..).map(|(site, number)| {
        let primary = number == 1;
        let mut replication = json!(ReplicationStatus {
            role: if primary { ReplicationRole::Primary } else { ReplicationRole::Standby },
            state: ReplicationState::Replicating,
            mode: Some(if number == 2 { ReplicationMode::Synchronous } else { ReplicationMode::Asynchronous }),
            lag: Some(TimeSpan(400)),
            ..ReplicationStatus::default()
        });
        replication["sample"] = json!("status");
        replication["host"] = json!(format!("pg{number}"));
        replication["assessment"] = json!((!primary).then_some(StandbyPromotionReadiness::Ready));
        MemberView {
            name: format!("a{number}").parse().unwrap(),
            site: Some(site.to_string()),
            primary,
            standing: if primary { "primary" } else { "standby" }.into(),
            hosts: vec![host(format!("pg{number}"))],
            replication: serde_json::from_value(replication).unwrap(),
            lag_history_ms: vec![Some(0), Some(900), None, Some(100), Some(400)],
            ..base.members[1].clone()
        }
    });
    GroupView {
        members: members.collect(),
        primary: "a1".parse().unwrap(),
        open_run: None,
        roles: Default::default(),
        ..base.clone()
    }
}

fn with_applications(mut group: GroupView, count: usize) -> GroupView {
    group.roles.insert("app".parse().unwrap(), (1..=count).map(|number| host(format!("app{number}"))).collect());
    group
}

fn endpoint(kind: ClientEndpointKind, address: &str) -> ClientEndpointView {
    ClientEndpointView { kind, address: address.into(), component: None, role: None }
}

/// Returns the tags from `start` to `end` that begin with one of `kinds`.
fn tags<'a>(page: &'a str, (start, end): (&str, &str), kinds: &[&str]) -> Vec<&'a str> {
    let part = page.split_once(start).map_or("", |(_, rest)| rest.split(end).next().unwrap());
    part.split('<').filter(|tag| kinds.iter().any(|kind| tag.starts_with(kind))).collect()
}

const WIDE: (&str, &str) = ("<svg class=\"wide\"", "<svg class=\"narrow\"");
const STACKED: (&str, &str) = ("<svg class=\"narrow\"", "<footer");
const PLOT: (&str, &str) = ("<svg class=\"plot\"", "</section");

#[test]
fn topology_draws_clients_and_broken_and_cascaded_links() {
    let mut group = with_applications(group_at(&["east", "west", "west", "west", "east"]), 3);
    group.endpoints =
        vec![endpoint(ClientEndpointKind::Pooler, "pool1"), endpoint(ClientEndpointKind::VirtualIp, "10.0.0.10/24")];
    let broken = group.members[2].replication.as_mut().unwrap();
    (broken.status.state, broken.assessment) = (ReplicationState::Broken, Some(StandbyPromotionReadiness::NotReady));
    group.members[3].replication.as_mut().unwrap().status.upstream = Some("pg2:5432".into());
    let page = group_page(&group);
    insta::assert_snapshot!(
        "topology",
        tags(&page, WIDE, &["title", "rect class=\"box", "path class=\"edge"]).join("\n")
    );
}

#[test]
fn topology_nodes_and_labels_never_overlap() {
    let cases: [&[&str]; 5] =
        [&["a"], &["a", "a", "a"], &["b", "a", "a", "b", "b"], &["c", "a", "b", "d", "d"], &["a", "b"].repeat(8)];
    for (sites, applications) in cases.into_iter().zip([0, 1, 5, 6, 30]) {
        let page = group_page(&with_applications(group_at(sites), applications));
        for (layout, width) in [(WIDE, 920), (STACKED, 360)] {
            let boxes = tags(&page, layout, &["rect class=\"box", "rect class=\"edge-label"]);
            let boxes: Vec<Vec<i32>> =
                boxes.iter().map(|tag| tag.split('"').filter_map(|value| value.parse().ok()).collect()).collect();
            assert!(boxes.len() < 16 && (layout == WIDE || !boxes.is_empty()), "{sites:?}");
            for (number, a) in boxes.iter().enumerate() {
                let overlaps = |b: &Vec<i32>| {
                    (0..2).all(|axis| a[axis] < b[axis] + b[axis + 2] && b[axis] < a[axis] + a[axis + 2])
                };
                assert!(a[0] >= 0 && a[0] + a[2] <= width && !boxes[..number].iter().any(overlaps), "{sites:?}: {a:?}");
            }
        }
    }
}

#[test]
fn split_brain_shows_two_red_primaries() {
    let mut group = group_at(&["east", "west"]);
    group.drift =
        Some(UnexpectedPrimaryView { member: "a2".parse().unwrap(), since: at(1), both: true, says: String::new() });
    let page = group_page(&group);
    assert_eq!(tags(&page, WIDE, &["a class=\"node crit"]).len(), 2);
    assert_eq!(tags(&page, WIDE, &["text"]).iter().filter(|tag| tag.ends_with(">Primary")).count(), 2);
}

#[test]
fn forced_failover_calls_only_a_reachable_primary_healthy() {
    let mut group = group_at(&["east", "west"]);
    group.runbooks[0].kind = RunbookKind::Forced;
    assert_contains(&group_page(&group), &["The primary a1 is healthy.", "button danger"]);
    let probe = json!({ "component": "app", "host": "pg1", "member": "a1", "exclusive": true, "health": "healthy", "what": "" });
    group.components = vec![serde_json::from_value(probe).unwrap()];
    group.members[0].replication.as_mut().unwrap().status.role = ReplicationRole::Unknown;
    assert_contains(&group_page(&group), &["Some checks of a1 do not pass."]);
    group.members[0].hosts[0].reached_by.clear();
    assert_contains(&group_page(&group), &["State of a1: unknown."]);
}

#[test]
fn timeline_draws_transfer_and_downtime_against_rto() {
    let (mut run, mut group) = (documents::transferred(), clusters::group_view());
    for (step, number) in run.steps.iter_mut().zip(0..) {
        (step.began, step.ended) = (step.began.and(Some(at(number * 5))), step.ended.and(Some(at(number * 5 + 4))));
    }
    (run.now, run.outage) = (at(30), Some(Outage { from: at(6), to: None, within: TimeSpan(0) }));
    group.objective = serde_json::from_value(json!({ "served_by": "db", "back_within": "10m" })).unwrap();
    let shapes = |page: &str| {
        tags(page, PLOT, &["title", "rect class=\"b", "rect class=\"axis", "line class=\"marker"]).join("\n")
    };
    let drawn = shapes(&run_page(&run, &group, ""));
    assert_eq!(shapes(&report::render_document(&run, &group, &[], &jiff::tz::TimeZone::UTC)), drawn);
    insta::assert_snapshot!("timeline", drawn);
}

#[test]
fn run_over_500_hosts_has_a_lane_per_role_and_failed_host() {
    let state = |number| if number % 160 == 0 { TaskDisplayState::Failed } else { TaskDisplayState::Changed };
    let tasks = (1..=500).map(|number| documents::task(&format!("app{number}"), "service.stop", state(number), ""));
    let run = documents::view("halted", vec![documents::step("1", "Stop", StepDisplayState::Failed, tasks.collect())]);
    let page = run_page(&run, &with_applications(clusters::group_view(), 500), "step=1&role=app&p=2");
    assert_eq!(tags(&page, PLOT, &["a "]).len(), 4);
    assert_contains(&extract_text(&page), &["497 of 500 done", "Stop, app480, 2.3 s, failed", "51–100 of 500"]);
}

#[test]
fn markup_stays_text_in_every_diagram() {
    const MARKUP: &str = "\"><img src=x>";
    let (mut run, mut group) = (documents::halted(), group_at(&[MARKUP, "west"]));
    group.members[0].hosts[0].address = Some(MARKUP.into());
    group.endpoints = vec![endpoint(ClientEndpointKind::DnsName, MARKUP)];
    for step in &mut run.steps {
        step.id.0.push_str(MARKUP);
        step.name = MARKUP.into();
        step.tasks.iter_mut().for_each(|task| task.output.head = MARKUP.into());
    }
    let status = SystemStatusView::new(clusters::cluster_view(), vec![group.clone()]);
    for page in [
        group_page(&group),
        run_page(&run, &group, ""),
        report::render_document(&run, &group, &[], &jiff::tz::TimeZone::UTC),
        document(&overview::render(&status, None, &operator_context())),
    ] {
        assert!(!page.contains("<img") && page.contains("&quot;&gt;&lt;img"), "{page}");
    }
}
