//! Tests the short status, the notifications of the same situations, and `baton doctor`.

use baton_cli::{
    doctor::DoctorReport,
    output::{doctor, summary},
};
use baton_model::{
    assignment::ComponentHealth, notifications::NotificationSeverity, plan::RunbookKind, time::TimeSpan,
};
use baton_status::{
    alert::{AlertSeverity, GroupSummary, NotifiedAlerts},
    view::{ExpectedDowntimeReason, ExternalMonitorHeartbeatView, GroupView, LastPrimaryChangeView, SystemStatusView},
};

use crate::{
    clusters::cluster_view,
    coordinator::CliFixture,
    rendering::notices_view,
    situations,
    text::{assert_contains, style},
};

fn status_of(groups: Vec<GroupView>) -> SystemStatusView {
    let mut cluster = cluster_view();
    for member in &mut cluster.members {
        (member.silent, member.behind, member.certificate_ends) = (false, None, None);
    }
    SystemStatusView::new(cluster, groups)
}

fn notified(group: GroupView) -> Vec<String> {
    NotifiedAlerts::of(&status_of(vec![group])).alerts.into_iter().map(|alert| alert.key).collect()
}

fn urgency(group: &GroupView) -> Option<AlertSeverity> {
    Some(GroupSummary::of(group).incident?.action?.severity)
}

#[test]
fn short_status_of_each_situation_matches_snapshot() {
    let render = |(name, view)| format!("=== {name}\n{}\n", summary::group(&view, &style()));
    insta::assert_snapshot!("situations", String::from_iter(situations::all().into_iter().map(render)));
    assert!(summary::group(&situations::named("healthy"), &style()).lines().count() <= 12);

    let groups = ["healthy", "maintenance", "operator needed"].map(situations::named);
    insta::assert_snapshot!("overview", summary::status(&status_of(groups.into()), &style()));
}

#[test]
fn automatic_recovery_needs_a_person_once_it_is_overdue() {
    let mut waiting = situations::named("failing over");
    waiting.open_run.as_mut().unwrap().why = "step 3 waits until the old primary is fenced".into();
    let mut undecided = situations::named("agent dead");
    undecided.automatic.as_mut().unwrap().refused.clear();

    for mut group in [waiting, undecided] {
        assert_eq!(urgency(&group), None);
        group.now = group.now.plus(TimeSpan::from_secs(120));
        assert_eq!(urgency(&group), Some(AlertSeverity::Critical));
    }
}

#[test]
fn unrelated_alert_is_neither_folded_nor_called_harmless() {
    for name in ["failing over", "failed over", "healed"] {
        let mut group = situations::named(name);
        group.wrong_power_devices.push("db2".parse().unwrap());
        assert!(GroupSummary::of(&group).describe_action().1.starts_with("needed now"), "{name}");
        assert!(notified(group).contains(&"orders/power/db2".to_owned()), "{name}");
    }
}

#[test]
fn lost_host_has_one_notified_alert_until_it_has_rejoined() {
    assert_eq!(notified(situations::named("failed over")), ["orders/failover/orders-2"]);
    assert_eq!(notified(situations::named("standby lost")), ["orders/member/db1"]);
    assert!(notified(situations::named("healed")).is_empty());

    let mut just_healed = situations::named("healed");
    just_healed.now = just_healed.last_failover.as_ref().unwrap().ended.plus(TimeSpan::from_secs(10));
    assert_eq!(notified(just_healed), ["orders/failover/orders-2"]);
}

#[test]
fn host_that_is_lost_after_the_notification_is_notified_too() {
    let mut group = situations::named("failed over");
    group.members[0].hosts[0].away_since = Some(group.now);
    assert!(notified(group).contains(&"orders/hosts".to_owned()));
}

#[test]
fn failing_rejoin_adds_one_notification_with_its_error() {
    let mut group = situations::named("failed over");
    group.members[0].hosts = situations::named("healed").members.remove(0).hosts;
    group.members[0].replication = None;
    let attempts =
        serde_json::json!({ "db1": { "failures": 4, "failed_run": "orders-6", "error": "no such library" } });
    group.repairs[0].attempts = serde_json::from_value(attempts).unwrap();

    let text = summary::group(&group, &style());
    assert_contains(&text, &["will retry the rejoin of db1", "baton show orders-6", "no such library"]);
    let mut keys = notified(group);
    keys.sort();
    assert_eq!(keys, ["orders/failover/orders-2", "orders/repair/rejoin/db1"]);
}

#[test]
fn starting_standby_is_left_to_the_repair() {
    let mut group = situations::named("standby lost");
    group.members[0].hosts = situations::named("healed").members.remove(0).hosts;

    let text = summary::group(&group, &style());
    assert!(text.contains("once its state can be read") && !text.contains("Action: needed soon: rejoin"), "{text}");
    assert_eq!(notified(group), ["orders/member/db1"]);
}

#[test]
fn earlier_failover_is_not_shown_while_the_service_is_unknown() {
    let mut group = situations::named("healed");
    (group.components[1].health, group.members[1].replication) = (None, None);
    let text = summary::group(&group, &style());
    assert!(text.contains("unknown whether") && !text.contains("none needed"), "{text}");
}

#[test]
fn planned_restart_raises_no_alert_after_an_earlier_refusal() {
    let mut group = situations::named("healthy");
    group.automatic = situations::named("agent dead").automatic;
    group.automatic.as_mut().unwrap().refused.clear();
    let mut run = situations::named("failing over").open_run.unwrap();
    (run.runbook, run.kind) = ("restart".parse().unwrap(), RunbookKind::Maintenance);
    (run.transfer, run.trigger) = (None, None);
    group.open_run = Some(run);
    let server = &mut group.components[0];
    (server.health, server.expected_down) = (Some(ComponentHealth::Failed), Some(ExpectedDowntimeReason::ByRun));
    group.members[0].replication = None;

    let text = summary::group(&group, &style());
    assert!(text.contains("which has stopped db1") && text.contains("none needed"), "{text}");
    assert!(notified(group).is_empty());
}

#[test]
fn second_failover_does_not_resolve_the_first() {
    let mut group = situations::named("failed over");
    group.last_failover.as_mut().unwrap().run = "orders-9".parse().unwrap();
    let kept = NotifiedAlerts::of(&status_of(vec![group])).folded_keys;
    assert!(kept.contains(&"orders/failover/orders-2".to_owned()), "{kept:?}");
}

#[test]
fn coordinator_on_the_lost_host_is_not_notified_separately() {
    let mut cluster = status_of(Vec::new()).cluster;
    cluster.members[1].silent = true;
    let mut notify = |address: &str| {
        let mut group = situations::named("failed over");
        group.members[0].hosts[0].address = Some("10.0.0.11".to_owned());
        cluster.members[1].address = format!("{address}:7400");
        NotifiedAlerts::of(&SystemStatusView::new(cluster.clone(), vec![group])).alerts
    };

    let together = notify("10.0.0.11");
    assert!(together.len() == 1 && together[0].says.contains("on that host is down too"), "{together:#?}");
    assert_eq!(notify("10.0.0.13").len(), 2);
}

#[test]
fn member_that_needs_an_operator_is_notified_beside_the_failover() {
    let mut group = situations::named("failed over");
    group.replication.as_mut().unwrap().possibly_diverged.push("db1".parse().unwrap());

    let text = summary::group(&group, &style());
    assert!(text.contains("may have diverged") && !text.contains("will rejoin"), "{text}");
    let keys = notified(group);
    assert!(["orders/failover/orders-2", "orders/member/db1"].iter().all(|key| keys.iter().any(|own| own == key)));
}

#[test]
fn pipe_gets_the_full_status_unless_a_flag_says_otherwise() {
    let cli = CliFixture::new();
    for command in [&["status"][..], &["status", "pom"]] {
        let run = |flags: &[&str]| cli.run(&[command, flags].concat()).expect(0).stdout;
        assert_eq!(run(&[]), run(&["--full"]));
        assert!(run(&["--short"]).contains("  Action: ") && !run(&[]).contains("  Action: "));
    }
}

#[test]
fn doctor_passes_a_prepared_installation_and_names_each_miss() {
    let mut group = situations::named("healthy");
    let (run, at) = ("orders-1".parse().unwrap(), group.now);
    group.runbooks[0].practised = Some(LastPrimaryChangeView { run, at, drill: true, outage: None });
    group.product = None;
    group.forecast[2].outcome.assumes = Some("the quorum survives with witness (no site)".into());
    let mut notifications = notices_view();
    notifications.channels[0].from = NotificationSeverity::Warning;
    notifications.alive = Some(ExternalMonitorHeartbeatView::default());
    let status = status_of(vec![group]);
    let report = DoctorReport::of(&status, &status.groups, Some(&notifications), "0.5.0");
    assert!(report.passed, "{report:#?}");
    assert!(report.not_checked.iter().any(|item| item.ends_with("with witness (no site)")), "{report:#?}");

    let mut group = situations::named("maintenance");
    group.forecast[2].outcome.loses_quorum = true;
    group.automatic.as_mut().unwrap().mode = "observe".into();
    let host = &mut group.members[0].hosts[0];
    (host.version, host.certificate_ends) = (Some("0.4.0".into()), Some(status.cluster.now));
    (notifications.channels[0].from, notifications.alive) = (NotificationSeverity::Critical, None);
    notifications.channels[0].test_passed = None;
    let status = status_of(vec![group]);
    let report = DoctorReport::of(&status, &status.groups, Some(&notifications), "0.5.0");
    assert!(!report.passed && report.checks.iter().all(|check| !check.misses.is_empty()), "{report:#?}");
    insta::assert_snapshot!("doctor", doctor::render(&report, &style()));
}

#[test]
fn doctor_exits_with_1_and_reports_misses_as_json() {
    let cli = CliFixture::new();
    let output = cli.run(&["doctor", "-o", "json"]).expect(1).stdout;

    let report: serde_json::Value = serde_json::from_str(&output).unwrap();
    let alerts = report["checks"].as_array().unwrap().iter().find(|check| check["name"] == "alerts").unwrap();
    assert!(report["passed"] == false && alerts["misses"][0]["remedy"].is_string(), "{report}");
}
