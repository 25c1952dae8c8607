//! Tests the alerts derived from a group's status.

use baton_model::replication::{ReplicationStatus, StandbyProblem};
use serde_json::{Value, json};

use super::*;
use crate::verdict::probes_show_service;

fn with_fields(mut object: Value, fields: &Value) -> Value {
    fields.as_object().expect("fields").iter().for_each(|(name, value)| object[name] = value.clone());
    object
}

/// Builds the view of a healthy group, with the given fields overridden.
fn group(fields: Value) -> GroupView {
    let host =
        |name: &str, by: &[&str]| json!({ "name": name, "groups": ["shop"], "reached_by": by, "not_reached_by": [] });
    let view = json!({
        "name": "shop", "description": "", "primary": "a", "epoch": 4, "primary_since": 1000, "revision": 1,
        "limits": [],
        "members": [
            { "name": "a", "primary": true, "standing": "primary", "hosts": [host("db1", &["c1"])] },
            { "name": "b", "primary": false, "standing": "standby", "hosts": [host("db2", &["c1"])] },
        ],
        "runbooks": [{ "name": "takeover", "kind": "forced", "description": "", "transfers": true }],
        "components": [
            { "component": "db", "host": "db1", "member": "a", "exclusive": true, "health": "healthy" },
            { "component": "db", "host": "db2", "member": "b", "exclusive": true, "health": "stopped" },
        ],
    });
    serde_json::from_value(with_fields(view, &fields)).expect("a valid group view")
}

fn run(phase: &str, why: &str, waiting: bool) -> Value {
    let started = json!({ "who": { "kind": "operator", "name": "ana" }, "when": 2000 });
    json!({
        "id": "shop-7", "group": "shop", "runbook": "move", "kind": "planned", "phase": phase, "why": why,
        "started": started, "over": false, "waiting": waiting, "since": 3000, "changed": phase == "halted",
    })
}

/// Returns one line per alert (severity, key and command), and all messages joined.
fn alert_summary(group: &GroupView) -> (Vec<String>, String) {
    let found = group_alerts(group);
    let line = |alert: &Alert| {
        let severity = if alert.grade == AlertSeverity::Critical { "!!" } else { "!" };
        format!("{severity} {} {}", alert.key, alert.command.as_deref().unwrap_or("-"))
    };
    let message: Vec<&str> = found.iter().map(|alert| alert.says.as_str()).collect();
    (found.iter().map(line).collect(), message.join("\n"))
}

#[test]
fn healthy_group_and_normal_run_raise_no_alerts() {
    assert_eq!(alert_summary(&group(json!({}))).0, Vec::<String>::new());
    let mut stopped = json!([component("db1", "a", "failed")]);
    stopped[0]["expected_down"] = "by_run".into();
    let running = group(json!({ "open_run": run("running", "", false), "components": stopped }));
    assert_eq!(alert_summary(&running).0, Vec::<String>::new(), "the run stopped the database on purpose");
}

#[test]
fn outage_after_fencing_names_cause_and_suggests_start() {
    let summary = |down_since: u64| {
        let mut down = component("db1", "a", "failed");
        down["since"] = down_since.into();
        alert_summary(&group(json!({
            "components": [down],
            "alerts": [{ "host": "db1", "at": 5_000, "what": "stopped db: the lease expired", "failed": false }],
            "runbooks": [{ "name": "start", "kind": "maintenance", "description": "", "transfers": false }],
        })))
    };
    let (alerts, message) = summary(6_000);
    assert_eq!(alerts, ["!! shop/serving/db baton plan shop start"]);
    assert!(message.ends_with("its agent reported: stopped db: the lease expired"), "{message}");
    assert!(!summary(600_000).1.contains("lease"), "a later crash has another cause");
}

#[test]
fn outage_alert_stays_open_until_probe_is_healthy() {
    for (health, serving, is_unverified) in [
        ("healthy", Some(true), false),
        ("failed", Some(false), true),
        ("stopped", Some(false), true),
        ("unknown", None, true),
    ] {
        let mut components = json!([component("db1", "a", health), component("db2", "b", "stopped")]);
        components[0]["expected_down"] = "by_run".into();
        let moving = group(json!({ "open_run": run("running", "", false), "components": components }));
        assert_eq!((alert_summary(&moving).0.len(), probes_show_service(&moving)), (0, serving), "{health}");
        assert_eq!(unverified_keys(&moving).any(|key| key == "shop/serving/db"), is_unverified, "{health}");
    }
}

#[test]
fn failed_components_that_trigger_failover_raise_only_one_outage_alert() {
    for (db, host, member, watched, critical, serving) in [
        ("healthy", "db1", "a", "answers", vec!["shop/serving/answers"], false),
        ("failed", "db1", "a", "answers", vec!["shop/serving/db"], false),
        ("healthy", "db2", "b", "answers", vec![], true),
        ("healthy", "db1", "a", "db", vec![], true),
    ] {
        let answers =
            json!({ "component": "answers", "host": host, "member": member, "exclusive": false, "health": "failed" });
        let automatic = json!({ "mode": "observe", "what": "", "watches": [watched], "watches_any": [watched] });
        let view = group(json!({ "components": [component("db1", "a", db), answers], "automatic": automatic }));
        let alerts = group_alerts(&view).into_iter().filter(|alert| alert.grade == AlertSeverity::Critical);
        assert_eq!(alerts.map(|alert| alert.key).collect::<Vec<_>>(), critical, "{db} {host} {watched}");
        assert_eq!(probes_show_service(&view), Some(serving), "{db} {host} {watched}");
    }
}

#[test]
fn missing_virtual_ip_suggests_start_unless_database_failed_too() {
    for (db, runbook) in [("healthy", "start"), ("failed", "failover")] {
        let mut address = component("db1", "a", "failed");
        (address["component"], address["virtual_ip"]) = (json!("address"), json!(true));
        let runbooks = json!([
            { "name": "failover", "kind": "forced", "description": "", "transfers": true },
            { "name": "start", "kind": "maintenance", "description": "" },
        ]);
        let view = group(json!({ "components": [component("db1", "a", db), address], "runbooks": runbooks }));
        let (alerts, _) = alert_summary(&view);
        assert!(alerts.contains(&format!("!! shop/serving/address baton plan shop {runbook}")), "{alerts:?}");
    }
}

#[test]
fn owed_steps_hide_remedy_for_outage_only_if_catch_up_can_run() {
    let (catch_up, failover) = ("baton run shop catch-up", "baton plan shop takeover");
    for (role, command) in [("primary", catch_up), ("down", failover), ("standby", failover), ("unknown", failover)] {
        let mut view = group(json!({
            "components": [component("db1", "a", "failed")],
            "owed": { "run": "shop-7", "since": 1, "cause": "aborted", "steps": ["archive"], "is_retried": false },
            "replication": replication(json!({ "required_acks": 0, "standbys": [], "configured_acks": 0, "fencing": "quorum" })),
        }));
        let status = json!({ "sample": "replication", "host": "db1", "role": role, "state": "unknown" });
        view.members[0].replication = serde_json::from_value(status).unwrap();
        if role == "unknown" {
            let host = &mut view.members[0].hosts[0];
            host.not_reached_by = std::mem::take(&mut host.reached_by);
        }

        let action = GroupSummary::of(&view).incident.unwrap().action.unwrap();
        assert_eq!(action.command.as_deref(), Some(command), "{role}");
        assert!(group_alerts(&view).iter().any(|alert| alert.key == "shop/owed"), "{role}");
    }
}

#[test]
fn route_that_failed_earlier_gives_neither_time_nor_remedy_of_outage() {
    let route = json!({
        "component": "dns", "host": "db2", "exclusive": false, "health": "failed", "since": 500,
        "route": "restore-dns", "repairable": true,
    });
    let mut view = group(json!({ "components": [component("db1", "a", "failed"), route] }));
    let restore = json!({ "name": "restore-dns", "kind": "maintenance", "description": "" });
    view.runbooks.push(serde_json::from_value(restore).unwrap());

    let incident = GroupSummary::of(&view).incident.unwrap();
    assert_eq!(incident.action.unwrap().command.as_deref(), Some("baton plan shop takeover"));
    assert_eq!(incident.since, view.components[0].since);
}

#[test]
fn cloned_primary_gets_no_failover_advice_unless_clone_is_refused() {
    for (is_refused, expected) in [
        (false, ["!! shop/duplicate/db1 -", "!! shop/serving/db -"]),
        (true, ["! shop/duplicate/db1 -", "!! shop/serving/db baton plan shop takeover"]),
    ] {
        let mut view = group(json!({ "components": [component("db1", "a", "failed")] }));
        let duplicate = json!({ "since": 500, "addresses": ["10.0.0.9"], "is_refused": is_refused });
        view.members[0].hosts[0].duplicate_agent = serde_json::from_value(duplicate).unwrap();

        let (mut alerts, _) = alert_summary(&view);
        alerts.sort();
        assert_eq!(alerts, expected);
    }
}

#[test]
fn every_alert_has_severity_and_suggested_command() {
    let component = |host: &str, member: &str, health: &str| {
        json!({
            "component": "db", "host": host, "member": member, "exclusive": true, "health": health, "what": "refused",
        })
    };
    let unreachable =
        |name: &str| json!({ "name": name, "groups": [], "reached_by": [], "not_reached_by": ["c1", "c2"] });
    let author = json!({ "who": { "kind": "operator", "name": "ana" }, "when": 5, "why": "a disk is replaced" });
    let automatic = |fields: Value| json!({ "automatic": with_fields(json!({ "mode": "on", "what": "", "watches": ["db"] }), &fields) });
    let member = |name: &str, primary: bool, standing: &str, host: Value| {
        let back = "baton run shop back";
        json!({ "name": name, "primary": primary, "standing": standing, "hosts": [host], "way_back": back })
    };
    let reachable = json!({ "name": "db1", "groups": [], "reached_by": ["c1"], "not_reached_by": [] });
    let of_primary = |host| member("a", true, "primary", host);
    let missed = "should have failed over and could not: BTN-0137 there is no field adress";
    for (fields, line, message) in [
        (
            json!({
                "dual_active": ["db runs on db1 (a) and db2 (b) at once; a is primary"],
                "components": [component("db1", "a", "healthy"), component("db2", "b", "healthy")],
            }),
            "!! shop/active/db baton status shop",
            "TWO ACTIVE: db runs on db1 (a) and db2 (b) at once; a is primary; stop it on db2",
        ),
        (
            json!({ "drift": { "member": "b", "since": 9, "says": "b is primary, and a says that it is not" } }),
            "! shop/drift baton adopt shop --reason …",
            "the primary role was moved outside Baton: b is primary",
        ),
        (
            json!({ "drift": { "member": "b", "since": 9, "both": true, "says": "a and b both say so" } }),
            "!! shop/drift baton status shop",
            "TWO ACTIVE: a and b both say so",
        ),
        (
            json!({ "unsettled": 9 }),
            "!! shop/unsettled baton cluster confirm-primary shop MEMBER --reason …",
            "the primary has not been confirmed",
        ),
        (json!({ "open_run": run("halted", "step 2", true) }), "!! shop/run baton show shop-7", "is halted: step 2"),
        (json!({ "open_run": run("running", "", true) }), "! shop/run baton show shop-7", "shop-7 (move) is running"),
        (json!({ "open_run": run("running", "waits", false) }), "! shop/run baton show shop-7", "is running: waits"),
        (
            json!({ "unfinished": run("aborted", "not done: 4", false) }),
            "! shop/unfinished baton auto rearm shop --reason …",
            "done: 4",
        ),
        (
            json!({ "components": [component("db1", "a", "failed")] }),
            "!! shop/serving/db baton plan shop takeover",
            "service is down: db has failed on db1: refused",
        ),
        (
            json!({ "components": [component("db1", "a", "healthy"), component("db2", "b", "failed")] }),
            "! shop/serving/db baton status shop",
            "db has failed on db2: refused",
        ),
        (
            json!({ "components": [component("db1", "a", "intruding")] }),
            "!! shop/unstopped/db baton status shop",
            "db1",
        ),
        (automatic(json!({ "paused": author })), "! shop/automatic/paused baton auto resume shop", "by ana: a disk"),
        (
            automatic(json!({ "limited": { "by": "shop-6", "since": 9, "why": "db", "synchronization": "off" } })),
            "! shop/automatic/limited baton auto rearm shop --reason …",
            "limited: an automatic failover occurred (shop-6: db)",
        ),
        (
            json!({ "roles": { "proxy": [unreachable("web1")] } }),
            "! shop/hosts baton hosts",
            "no coordinator can reach web1",
        ),
        (
            json!({ "roles": { "proxy": [
                unreachable("web1"),
                { "name": "web2", "groups": [], "reached_by": [], "not_reached_by": ["c1"], "revoked": true },
            ] } }),
            "! shop/hosts baton hosts",
            "the revoked certificate of web2 (see \"baton ca agent --help\"); check that baton-agent is running on web1",
        ),
        (
            json!({ "members": [of_primary(unreachable("db9")), member("b", false, "standby", reachable.clone())] }),
            "!! shop/hosts baton plan shop takeover",
            "it is unknown whether a is serving",
        ),
        (
            json!({ "members": [of_primary(reachable.clone()), member("b", false, "detached", reachable.clone())] }),
            "! shop/member/b baton run shop back",
            "limited: b is detached",
        ),
        (
            json!({ "members": [of_primary(reachable.clone()), {
                "name": "b", "primary": false, "standing": "detached", "hosts": [reachable.clone()], "way_back": "baton run shop back",
                "follows": true,
            }] }),
            "! shop/member/b baton adopt shop --reason …",
            "b is detached; its hosts report that it is replicating again",
        ),
        (
            json!({ "members": [of_primary(reachable.clone()), member("b", false, "lost", reachable)] }),
            "! shop/standby baton status shop",
            "no standby can take over from a",
        ),
        (
            json!({ "warnings": ["sample ag of db1 is 45 s old (asked every 10s)"] }),
            "! shop/warning/sample-ag-of-db1-is -",
            "45 s old",
        ),
    ] {
        let (lines, messages) = alert_summary(&group(fields.clone()));
        assert_eq!(lines, [line], "{fields}");
        assert!(messages.contains(message), "no {message:?} in {messages}");
    }

    let history = automatic(json!({ "judged": [{ "at": 2000, "what": missed }] }));
    assert_eq!(alert_summary(&group(history)).0, Vec::<String>::new());
    let refused = automatic(json!({ "refused": [{ "since": 2000, "reason": "", "says": missed }] }));
    let (lines, messages) = alert_summary(&group(refused));
    assert_eq!(lines, ["!! shop/automatic/missed baton plan shop takeover"]);
    assert!(messages.contains("automatic failover should have failed over and could not: BTN-0137"), "{messages}");
}

fn component(host: &str, member: &str, health: &str) -> Value {
    json!({ "component": "db", "host": host, "member": member, "exclusive": true, "health": health, "since": 1000 })
}

/// The primary-only component runs only on the standby. An operator who mistook that for split brain would stop the
/// only serving instance.
#[test]
fn component_running_only_on_standby_is_not_split_brain() {
    let mut group = group(json!({
        "dual_active": ["db runs on db2 (b), and a is primary"],
        "components": [component("db1", "a", "failed"), component("db2", "b", "intruding")],
    }));
    let (lines, message) = alert_summary(&group);
    let elsewhere = "!! shop/active/db baton plan shop takeover --to b";
    assert_eq!(lines, [elsewhere, "! shop/serving/db baton status shop"]);
    assert!(!message.contains("TWO ACTIVE") && !message.contains("service is down"), "{message}");
    assert!(message.contains("start it on the primary before stopping it"), "{message}");
    group.components.pop();
    group.dual_active.clear();
    assert_eq!(alert_summary(&group).0, ["!! shop/serving/db baton plan shop takeover"]);
}

#[test]
fn blocked_run_is_critical_once_it_has_made_changes() {
    let severity = |phase: &str, waiting: bool, changed: bool| {
        let mut run = run(phase, "step 2", waiting);
        run["changed"] = changed.into();
        group_alerts(&group(json!({ "open_run": run })))[0].grade
    };
    // These runs have already made changes and now wait for an operator or a lease. The service may be stopped, so the
    // alert is critical.
    assert_eq!([severity("running", true, true), severity("running", false, true)], [AlertSeverity::Critical; 2]);
    assert_eq!([severity("running", true, false), severity("halted", true, false)], [AlertSeverity::Warning; 2]);
    assert_eq!(severity("halted", true, true), AlertSeverity::Critical);
}

/// A run that merely waits for its maintenance window must not page someone every 15 minutes until the window opens.
#[test]
fn run_waiting_for_maintenance_window_is_critical_only_during_outage() {
    let mut waits = run("running", "step 2 waits for night", false);
    (waits["changed"], waits["until_window"]) = (true.into(), true.into());
    let lines = |health: &str| {
        let components = [component("db1", "a", health)];
        alert_summary(&group(json!({ "open_run": waits, "components": components }))).0
    };
    assert_eq!(lines("healthy"), ["! shop/run baton show shop-7"]);
    // A failover would supersede the run.
    assert_eq!(lines("failed"), ["!! shop/serving/db baton plan shop takeover", "! shop/run baton show shop-7"]);
}

#[test]
fn unknown_component_state_raises_alert_after_five_minutes() {
    let summarize = |now: u64, automatic: Value, host: &str, member: &str| {
        let components = [component(host, member, "unknown")];
        alert_summary(&group(json!({ "now": now, "components": components, "automatic": automatic })))
    };
    let watched = |mode: &str| json!({ "mode": mode, "what": "", "watches": ["db"] });
    assert_eq!(summarize(300_999, watched("on"), "db1", "a").0, [""; 0], "it may be starting");
    let (lines, message) = summarize(301_000, watched("on"), "db1", "a");
    assert_eq!(lines, ["!! shop/unclear/db baton status shop"]);
    assert!(message.contains("automatic failover will not trigger"), "{message}");
    for (automatic, host, member) in [(watched("off"), "db1", "a"), (watched("on"), "db2", "b")] {
        assert_eq!(summarize(301_000, automatic, host, member).0, ["! shop/unclear/db baton status shop"]);
    }
}

#[test]
fn unknown_failover_trigger_raises_alert_once_probes_are_overdue() {
    let count_alerts = |now: u64, detection_time: &str, mode: &str| {
        let mut unknown = component("db1", "a", "unknown");
        unknown["detection_time"] = detection_time.into();
        let automatic = json!({ "mode": mode, "what": "", "watches": ["db"] });
        alert_summary(&group(json!({ "now": now, "components": [unknown], "automatic": automatic }))).0.len()
    };
    for (detection_time, due) in [("1s", 16_000), ("40s", 41_000), ("1h", 301_000)] {
        assert_eq!([due - 1, due].map(|now| count_alerts(now, detection_time, "on")), [0, 1], "{detection_time}");
    }
    assert_eq!(count_alerts(41_000, "40s", "off"), 0);
}

#[test]
fn outage_alert_suggests_runnable_failover_command() {
    let runbook = |name: &str, kind: &str, transfers: bool, asks: &[&str]| {
        let description = "";
        json!({ "name": name, "kind": kind, "description": description, "transfers": transfers, "asks": asks })
    };
    let (forced, planned) =
        (runbook("failover", "forced", true, &["why"]), runbook("switchover", "planned", true, &[]));
    let member = |name: &str, standing: &str| {
        let primary = standing == "primary";
        json!({ "name": name, "primary": primary, "standing": standing, "hosts": [] })
    };
    let (a, b, c) = (member("a", "primary"), member("b", "standby"), member("c", "standby"));
    let out = |runbooks: &[&Value], members: &[&Value]| {
        let down = [component("db1", "a", "failed")];
        let summarize = alert_summary(&group(json!({ "runbooks": runbooks, "members": members, "components": down })));
        summarize.0[0].replace("!! shop/serving/db baton ", "")
    };
    let drop = runbook("drop", "forced", false, &[]);
    assert_eq!(out(&[&drop, &planned, &forced], &[&a, &b]), "plan shop failover -i why=…");
    assert_eq!(out(&[&drop, &planned], &[&a, &b]), "plan shop switchover");
    assert_eq!(out(&[&planned], &[&a, &b, &c]), "plan shop switchover --to …");
    assert_eq!(out(&[&planned], &[&a, &member("b", "detached")]), "status shop", "no standby is available");
    assert_eq!(out(&[&drop], &[&a, &b]), "status shop");
}

#[test]
fn agent_before_previous_release_raises_alert() {
    let host = |name: &str, version: &str| json!({ "name": name, "groups": [], "reached_by": ["c1"], "not_reached_by": [], "version": version });
    let hosts = [host("db1", "0.4.0"), host("db2", "0.5.0"), host("db3", "0.10.1")];
    let member = json!({ "name": "a", "primary": true, "standing": "primary", "hosts": hosts });

    let (lines, message) = alert_summary(&group(json!({ "members": [member] })));
    assert_eq!(lines, ["! shop/agent-version baton hosts"]);
    assert!(message.starts_with("upgrade baton-agent on db1:"), "{message}");
}

#[test]
fn certificate_expiry_escalates_from_warning_to_critical() {
    const DAY: u64 = 86_400_000;
    let host = |name: &str, day: u64| {
        let ends = day * DAY;
        json!({ "name": name, "groups": [], "reached_by": ["c1"], "not_reached_by": [], "certificate_ends": ends })
    };
    let summarize = |today: u64| {
        let hosts = [host("db1", 101), host("db2", 100), host("db3", 300)];
        let member = json!({ "name": "a", "primary": true, "standing": "primary", "hosts": hosts });
        alert_summary(&group(json!({ "now": today * DAY, "members": [member] })))
    };
    assert_eq!(summarize(79).0, [""; 0]);
    let (lines, message) = summarize(81);
    assert_eq!(lines, ["! shop/certificates baton ca sign"]);
    assert!(message.starts_with("the certificates of db2, db1 expire from 1970-04-11 00:00 UTC onwards:"), "{message}");
    assert_eq!(summarize(99).0, ["!! shop/certificates baton ca sign"]);
    assert_eq!(summarize(101).0, ["!! shop/certificates baton ca agent db2 --replace"]);
    let mut cluster: ClusterView = serde_json::from_value(json!({
        "leader": "c1", "term": 1, "generation": 1, "applied": 1, "now": 99 * DAY,
        "members": [{ "name": "c1", "address": "c1:7400", "leader": true, "certificate_ends": 100 * DAY }],
    }))
    .expect("a valid cluster view");
    let alerts = |cluster: &ClusterView| SystemStatusView::new(cluster.clone(), Vec::new()).matters;
    let found = alerts(&cluster);
    let [alert] = &found[..] else { panic!("expected one alert: {found:?}") };
    assert_eq!((alert.key.as_str(), alert.grade), ("coordinators/certificates", AlertSeverity::Critical));
    assert!(alert.says.starts_with("the certificate of c1 expires at 1970-04-11 00:00 UTC:"), "{}", alert.says);
    cluster.now = Moment(79 * DAY);
    assert!(alerts(&cluster).is_empty());
}

#[test]
fn config_drift_raises_alert_unless_configured_to_only_report() {
    let drift = |more: Value| {
        let view = with_fields(json!({ "name": "logins", "host": "db2", "with": "db1", "since": 7 }), &more);
        alert_summary(&group(json!({ "alike": [view] })))
    };
    let (lines, message) = drift(json!({ "missing": ["app"] }));
    assert_eq!(lines, ["! shop/alike/logins/db2 baton status shop"]);
    assert_eq!(message, "db2 differs from db1 in logins: it lacks app");
    assert_eq!(drift(json!({ "missing": ["app"], "only_told": true })).0, [""; 0]);
    let unknown = drift(json!({ "host": "db1", "unknown": "no rights" })).1;
    assert_eq!(unknown, "logins of db1 cannot be compared: no rights");
}

#[test]
fn notification_delay_depends_on_alert_kind() {
    let delay = |fields: Value| group_alerts(&group(fields))[0].notification_delay().to_string();
    let down = json!([{ "component": "db", "host": "db1", "member": "a", "exclusive": true, "health": "failed" }]);
    let unreachable = json!({ "name": "web1", "groups": [], "reached_by": [], "not_reached_by": ["c1", "c2"] });
    assert_eq!(delay(json!({ "components": down })), "30s");
    assert_eq!(delay(json!({ "open_run": run("running", "waits", true) })), "1m");
    assert_eq!(delay(json!({ "roles": { "proxy": [unreachable] } })), "2m");
    let two = json!([component("db1", "a", "healthy"), component("db2", "b", "healthy")]);
    assert_eq!(delay(json!({ "dual_active": ["db runs on db1 (a) and db2 (b)"], "components": two })), "5s");
}

#[test]
fn runbooks_blocked_by_same_cause_share_one_alert() {
    let runbook = |name: &str, code: &str, since: u64| {
        let because = json!({ "code": code, "message": "precheck \"Login\" does not hold." });
        let ready = json!({ "state": "not_ready", "because": because, "since": since });
        json!({ "name": name, "kind": "planned", "description": "", "transfers": true, "ready": ready })
    };
    let ready =
        json!({ "name": "stop", "kind": "maintenance", "description": "", "ready": { "state": "ready", "since": 1 } });
    let summarize = |runbooks: Value| alert_summary(&group(json!({ "runbooks": runbooks })));
    let (lines, message) = summarize(json!([runbook("back", "BTN-0260", 9), runbook("there", "BTN-0260", 7), ready]));
    assert_eq!(lines, ["! shop/ready/back baton plan shop back"]);
    assert_eq!(message, "not ready: back, there: precheck \"Login\" does not hold (BTN-0260)");
    // An unreachable host (BTN-0140) raises no "runbook not ready" alert, because it has its own alert.
    assert_eq!(summarize(json!([runbook("back", "BTN-0140", 9)])).0, [""; 0]);
}

#[test]
fn unreachable_host_of_lost_member_raises_no_alert() {
    let unreachable = |name: &str| json!({ "name": name, "groups": [], "reached_by": [], "not_reached_by": ["c1"] });
    let members = |standing: &str| {
        json!([
            { "name": "a", "primary": true, "standing": "primary", "hosts": [] },
            { "name": "b", "primary": false, "standing": standing, "hosts": [unreachable("db2")] },
            { "name": "c", "primary": false, "standing": "standby", "hosts": [] },
        ])
    };
    let summarize =
        |standing: &str, roles: Value| alert_summary(&group(json!({ "members": members(standing), "roles": roles }))).0;
    assert_eq!(summarize("standby", json!({})), ["! shop/hosts baton hosts"]);
    assert_eq!(summarize("lost", json!({})), [""; 0]);
    assert_eq!(summarize("lost", json!({ "witness": [unreachable("db2")] })), ["! shop/hosts baton hosts"]);
}

#[test]
fn alerts_are_sorted_by_severity_then_age() {
    let member = |name: &str, since: u64| {
        let standing = "detached";
        json!({ "name": name, "primary": false, "standing": standing, "since": since, "hosts": [] })
    };
    let shop = group(json!({ "members": [member("x", 30), member("y", 20)], "warnings": ["old"] }));
    let books = group(json!({ "name": "books", "open_run": run("halted", "", true) }));
    let cluster = json!({ "leader": "c1", "term": 1, "generation": 1, "applied": 1, "members": [
        { "name": "c1", "address": "c1:7400", "leader": true },
        { "name": "c2", "address": "c2:7400", "leader": false, "apart": "disk" },
        { "name": "c3", "address": "c3:7400", "leader": false, "silent": true },
    ] });
    let mut cluster: ClusterView = serde_json::from_value(cluster).expect("a valid cluster view");
    let keys = |cluster: &ClusterView| {
        let groups = vec![shop.clone(), books.clone()];
        SystemStatusView::new(cluster.clone(), groups).matters.into_iter().map(|alert| alert.key).collect::<Vec<_>>()
    };
    let expected =
        ["books/run", "shop/member/y", "shop/member/x", "coordinators/c2", "coordinators/c3", "shop/warning/old"];
    assert_eq!(keys(&cluster), expected);
    cluster.leader = None;
    assert_eq!(keys(&cluster)[1], "coordinators/leader", "alerts without a start time sort last");
}

#[test]
fn overdue_drill_alert_suggests_switchover() {
    let summarize = |now: u64, runbooks: Value| {
        let objective = json!({ "served_by": "db", "drill_every": "90d" });
        alert_summary(&group(json!({ "objective": objective, "drill_due": 90_000, "now": now, "runbooks": runbooks })))
    };
    let runbook =
        |name: &str| json!({ "name": name, "kind": "planned", "description": "", "transfers": true, "asks": [] });
    assert_eq!(summarize(89_999, json!([])).0, [""; 0]);
    let (lines, message) = summarize(90_000, json!([runbook("back"), runbook("switchover")]));
    assert_eq!(lines, ["! shop/drill baton plan shop switchover"]);
    assert_eq!(
        message,
        "a drill has been overdue since 1970-01-01 00:01 UTC: the objective requires a role change every 90d"
    );
    assert_eq!(summarize(90_000, json!([])).0, ["! shop/drill baton status shop"]);
}

#[test]
fn missed_scheduled_run_raises_alert_with_suggested_command() {
    let missed = |is_drill: bool| {
        let by = json!({ "who": { "kind": "operator", "name": "ana" }, "when": 1 });
        let booking = json!({
            "group": "shop", "runbook": "move", "to": "b", "at": 60_000, "by": by, "drill": is_drill, "missed": "db2 is lost.",
        });
        alert_summary(&group(json!({ "booking": booking })))
    };
    let message = "move, scheduled by ana for 1970-01-01 00:01 UTC, did not start: db2 is lost";
    assert_eq!(missed(false), (vec!["! shop/booking baton schedule cancel shop".to_owned()], message.to_owned()));
    let left = format!("{message}; after the drill, a is still primary");
    assert_eq!(missed(true), (vec!["! shop/booking baton plan shop move --to b".to_owned()], left));
}

#[test]
fn detached_replica_that_blocks_log_truncation_raises_alert() {
    let view = |blocked: Value, state: &str| {
        let replication = |role: &str| json!({ "sample": "ag", "host": "db1", "role": role, "state": state });
        let mut members = json!([
            { "name": "a", "primary": true, "standing": "primary", "hosts": [], "replication": replication("primary") },
            { "name": "b", "primary": false, "standing": "detached", "hosts": [], "replication": replication("standby") },
        ]);
        members[0]["replication"]["blocked_log_truncation"] = blocked;
        group(json!({ "members": members }))
    };
    let (lines, messages) = alert_summary(&view(json!("data movement is suspended"), "paused"));
    assert!(lines.iter().any(|line| line.starts_with("! shop/log-truncation ")), "{lines:?}");
    assert!(
        messages.contains("the transaction log on a cannot be truncated: data movement is suspended"),
        "{messages}"
    );
    for (state, stays_open) in [("paused", true), ("replicating", false)] {
        let group = view(Value::Null, state);
        assert!(!alert_summary(&group).1.contains("cannot be truncated"));
        assert_eq!(unverified_keys(&group).any(|key| key == "shop/log-truncation"), stays_open, "{state}");
    }
}

/// The view of a group with a `replication` section and one synchronous standby, with the given fields overridden.
fn replication(fields: Value) -> Value {
    let view = json!({
        "required_acks": 1, "standbys": ["db2"], "configured_acks": 1, "changing": false, "disabled": false,
        "fencing": "lease", "failsafe_mode": false, "possibly_diverged": [],
    });
    with_fields(view, &fields)
}

fn rejoin_repair(attempts: Value) -> Value {
    json!([{
        "name": "rejoin", "runbook": "rejoin", "rate_limit": "3/1h", "rejoins": true, "rearms": false,
        "attempts": { "b": attempts },
    }])
}

#[test]
fn asynchronous_replication_raises_alert_unless_it_is_intended() {
    for (fields, expected) in [
        (json!({}), vec![]),
        (json!({ "required_acks": 0 }), vec!["! shop/synchronous baton status shop"]),
        (json!({ "required_acks": 0, "disabled": true }), vec![]),
        (json!({ "required_acks": 0, "configured_acks": 0 }), vec![]),
        (json!({ "standbys": [] }), vec!["!! shop/commits-blocked baton status shop"]),
    ] {
        assert_eq!(
            alert_summary(&group(json!({ "replication": replication(fields.clone()) }))).0,
            expected,
            "{fields}"
        );
    }
}

#[test]
fn repair_raises_alert_when_exhausted_or_failing_repeatedly() {
    for (attempts, expected) in [
        (json!({ "failures": 2 }), ""),
        (json!({ "failures": 3 }), "repair rejoin of b has failed 3 times in a row"),
        (json!({ "failures": 0, "exhausted_until": 0 }), "repair rejoin of b has reached its rate limit of 3/1h"),
    ] {
        let (_, message) = alert_summary(&group(json!({ "repairs": rejoin_repair(attempts) })));
        assert_eq!(message.split(',').next(), Some(expected));
    }
}

#[test]
fn notification_of_lost_standby_names_event_response_and_action() {
    let mut view = group(json!({ "repairs": rejoin_repair(json!({ "failures": 0 })) }));
    view.members[1].standing = "detached".into();
    let host = &mut view.members[1].hosts[0];
    host.not_reached_by = std::mem::take(&mut host.reached_by);
    let coordinator = json!({ "name": "c1", "address": "c1:7400", "leader": true });
    let cluster = json!({ "leader": "c1", "term": 1, "generation": 1, "applied": 1, "members": [coordinator] });
    let status = SystemStatusView::new(serde_json::from_value(cluster).expect("a valid cluster view"), vec![view]);

    let alerts = NotifiedAlerts::of(&status).alerts;
    let message = &alerts.iter().find(|alert| alert.key == "shop/member/b").expect("an alert").says;
    let event = "no coordinator can reach the standby b";
    assert_eq!(*message, format!("{event}. Baton: will rejoin b once reachable. Action: bring back b, and its agent"));
    assert_eq!(without_response(message), event);
}

#[test]
fn database_problem_of_primary_raises_alert() {
    let mut view = group(json!({}));
    let problems = ["database shop needs the library own"];
    let status = json!({ "sample": "replication", "host": "db1", "role": "primary", "state": "unknown", "database_problems": problems });
    view.members[0].replication = serde_json::from_value(status).expect("a valid status");

    let (_, messages) = alert_summary(&view);
    assert!(messages.contains("on db1, database shop needs the library own"), "{messages}");
}

#[test]
fn detached_member_alert_suggests_rejoin_only_if_no_repair_will() {
    for (diverged, failures, text, command) in [
        (json!([]), 0, "a repair will rejoin it", "baton status shop"),
        (json!([]), 3, "must rejoin before it can take over", "rejoin"),
        (json!(["b"]), 0, "may have diverged", "rejoin"),
    ] {
        let mut view = group(json!({
            "replication": replication(json!({ "possibly_diverged": diverged })),
            "repairs": rejoin_repair(json!({ "failures": failures })),
        }));
        (view.members[1].standing, view.members[1].way_back) = ("detached".into(), Some("rejoin".to_owned()));
        let alert = group_alerts(&view).into_iter().find(|alert| alert.key == "shop/member/b").expect("an alert");
        assert!(alert.says.contains(text), "{}", alert.says);
        assert_eq!(alert.command.as_deref(), Some(command));
    }
}

#[test]
fn diverged_member_alert_names_rejoin_and_failover() {
    let mut view =
        group(json!({ "replication": replication(json!({ "possibly_diverged": ["b"], "diverged": ["b"] })) }));
    (view.members[1].standing, view.members[1].way_back) = ("detached".into(), Some("rejoin".to_owned()));

    let alert = group_alerts(&view).into_iter().find(|alert| alert.key == "shop/member/b").expect("an alert");
    assert!(alert.says.contains("baton failover shop --to b --accept-data-loss"), "{}", alert.says);
    assert_eq!(alert.command.as_deref(), Some("rejoin"));
}

#[test]
fn detached_member_alert_says_why_no_repair_starts() {
    let refusal = "repair rejoin of b was not started: BTN-0170";
    for (refused_member, problem, has_own_writes, text) in [
        ("c", StandbyProblem::Down, false, "a repair will rejoin it"),
        ("b", StandbyProblem::Down, false, refusal),
        ("c", StandbyProblem::NoAnswer, false, "no repair can start: the reason"),
        ("c", StandbyProblem::Down, true, "may have diverged"),
    ] {
        let refused =
            json!([{ "since": 3000, "repair": "rejoin", "member": refused_member, "reason": "", "says": refusal }]);
        let mut fields = json!({ "automatic": { "mode": "on", "what": "", "refused": refused } });
        (fields["replication"], fields["repairs"]) = (replication(json!({})), rejoin_repair(json!({ "failures": 0 })));
        let mut view = group(fields);
        let status = ReplicationStatus { reason: "the reason".to_owned(), ..ReplicationStatus::default() };
        let mut status = serde_json::to_value(status).expect("a status");
        (status["sample"], status["host"]) = (json!("replication"), json!("db2"));
        (status["problem"], status["has_own_writes"]) = (json!(problem), json!(has_own_writes));
        let member = &mut view.members[1];
        (member.standing, member.since) = ("detached".into(), Some(Moment(2000)));
        member.replication = Some(serde_json::from_value(status).expect("a valid status"));
        let alert = group_alerts(&view).into_iter().find(|alert| alert.key == "shop/member/b").expect("an alert");
        assert!(alert.says.contains(text), "{}", alert.says);
    }
}

#[test]
fn run_at_gate_raises_alert_after_five_minutes_unless_blocked() {
    let alerts = |kind: &str, now: u64| {
        let mut waiting = run("running", "step 2 waits", kind != "other_groups");
        waiting["gate"] = json!({ "kind": kind, "since": 1_000 });
        alert_summary(&group(json!({ "now": now, "open_run": waiting }))).0.len()
    };
    assert_eq!(["pause", "other_groups", "blocked"].map(|kind| alerts(kind, 300_999)), [0, 0, 1]);
    assert_eq!(["pause", "other_groups"].map(|kind| alerts(kind, 301_000)), [1, 1]);
}

mod verdict;
