//! What is seen of a group, and what a person is told of it.

use serde_json::{Value, json};

use super::*;

/// A group in which all is well, but for these fields.
fn group(fields: Value) -> GroupView {
    let host =
        |name: &str, by: &[&str]| json!({ "name": name, "groups": ["shop"], "reached_by": by, "not_reached_by": [] });
    let mut view = json!({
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
    for (name, value) in fields.as_object().expect("fields") {
        view[name] = value.clone();
    }
    serde_json::from_value(view).expect("a group as it is shown")
}

fn run(phase: &str, why: &str, waiting: bool) -> Value {
    let started = json!({ "who": { "kind": "operator", "name": "ana" }, "when": 2000 });
    json!({
        "id": "shop-7", "group": "shop", "runbook": "move", "kind": "planned", "phase": phase, "why": why,
        "started": started, "over": false, "waiting": waiting, "since": 3000, "changed": phase == "halted",
    })
}

/// Key, grade and command of each, and all sentences.
fn told(group: &GroupView) -> (Vec<String>, String) {
    let found = of_group(group);
    let line = |matter: &Matter| {
        let grade = if matter.grade == Grade::Critical { "!!" } else { "!" };
        format!("{grade} {} {}", matter.key, matter.command.as_deref().unwrap_or("-"))
    };
    let says: Vec<&str> = found.iter().map(|matter| matter.says.as_str()).collect();
    (found.iter().map(line).collect(), says.join("\n"))
}

#[test]
fn a_group_that_is_well_needs_nobody_and_neither_does_a_run_at_work() {
    assert_eq!(told(&group(json!({}))).0, Vec::<String>::new());
    let mut stopped = json!([component("db1", "a", "failed")]);
    stopped[0]["expected_down"] = "by_run".into();
    let at_work = group(json!({ "open_run": run("running", "", false), "components": stopped }));
    assert_eq!(told(&at_work).0, Vec::<String>::new(), "it has stopped the database itself");
}

#[test]
fn outage_is_unresolved_until_a_probe_is_healthy() {
    for (health, serving, is_unverified) in [
        ("healthy", Some(true), false),
        ("failed", Some(false), true),
        ("stopped", Some(false), true),
        ("unknown", None, true),
    ] {
        let mut components = json!([component("db1", "a", health), component("db2", "b", "stopped")]);
        components[0]["expected_down"] = "by_run".into();
        let moving = group(json!({ "open_run": run("running", "", false), "components": components }));
        assert_eq!((told(&moving).0.len(), is_serving(&moving)), (0, serving), "{health}");
        assert_eq!(unverified_keys(&moving).any(|key| key == "shop/serving/db"), is_unverified, "{health}");
    }
}

#[test]
fn failed_watched_component_of_the_primary_is_one_outage() {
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
        let alerts = of_group(&view).into_iter().filter(|alert| alert.grade == Grade::Critical);
        assert_eq!(alerts.map(|alert| alert.key).collect::<Vec<_>>(), critical, "{db} {host} {watched}");
        assert_eq!(is_serving(&view), Some(serving), "{db} {host} {watched}");
    }
}

#[test]
fn each_thing_that_would_spoil_the_night_is_told_with_its_gravity_and_what_to_type() {
    let component = |host: &str, member: &str, health: &str| {
        json!({
            "component": "db", "host": host, "member": member, "exclusive": true, "health": health, "what": "refused",
        })
    };
    let away = |name: &str| json!({ "name": name, "groups": [], "reached_by": [], "not_reached_by": ["c1", "c2"] });
    let author = json!({ "who": { "kind": "operator", "name": "ana" }, "when": 5, "why": "a disk is replaced" });
    let automatic = |fields: Value| {
        let mut view = json!({ "mode": "on", "what": "" });
        view.as_object_mut().expect("fields").extend(fields.as_object().expect("fields").clone());
        json!({ "automatic": view })
    };
    let member = |name: &str, primary: bool, standing: &str, host: Value| {
        let back = "baton run shop back";
        json!({ "name": name, "primary": primary, "standing": standing, "hosts": [host], "way_back": back })
    };
    let here = json!({ "name": "db1", "groups": [], "reached_by": ["c1"], "not_reached_by": [] });
    let of_primary = |host| member("a", true, "primary", host);
    let missed = "should have failed over and could not: BTN-0137 there is no field adress";
    for (fields, line, says) in [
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
            "somebody else has moved the role: b is primary",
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
            "nobody serves: db has failed on db1: refused",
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
            "limited: it failed over by itself (shop-6: db)",
        ),
        (json!({ "roles": { "proxy": [away("web1")] } }), "! shop/hosts baton hosts", "no coordinator reaches web1"),
        (
            json!({ "members": [of_primary(away("db9")), member("b", false, "standby", here.clone())] }),
            "!! shop/hosts baton plan shop takeover",
            "whether a serves is not known",
        ),
        (
            json!({ "members": [of_primary(here.clone()), member("b", false, "detached", here.clone())] }),
            "! shop/member/b baton run shop back",
            "limited: b is detached",
        ),
        (
            json!({ "members": [of_primary(here.clone()), {
                "name": "b", "primary": false, "standing": "detached", "hosts": [here.clone()], "way_back": "baton run shop back",
                "follows": true,
            }] }),
            "! shop/member/b baton adopt shop --reason …",
            "b is detached; it follows again by what its hosts say",
        ),
        (
            json!({ "members": [of_primary(here.clone()), member("b", false, "lost", here)] }),
            "! shop/standby baton status shop",
            "nobody could take over from a",
        ),
        (
            json!({ "warnings": ["sample ag of db1 is 45 s old (asked every 10s)"] }),
            "! shop/warning/sample-ag-of-db1-is -",
            "45 s old",
        ),
    ] {
        let (lines, sentences) = told(&group(fields.clone()));
        assert_eq!(lines, [line], "{fields}");
        assert!(sentences.contains(says), "no {says:?} in {sentences}");
    }
    // A failover that did not come about is critical for as long as the primary is not well.
    let mut fields = automatic(json!({ "judged": [{ "at": 2000, "what": missed }] }));
    assert_eq!(told(&group(fields.clone())).0, Vec::<String>::new());
    fields["components"] = json!([component("db1", "a", "unknown")]);
    let (lines, sentences) = told(&group(fields.clone()));
    assert_eq!(lines, ["!! shop/automatic/missed baton plan shop takeover"]);
    assert!(sentences.contains("it should have failed over and could not: BTN-0137"), "{sentences}");
    // Only what it watches was the reason.
    for (watched, lines) in [("db", 1), ("web", 0)] {
        fields["automatic"]["watches"] = json!([watched]);
        assert_eq!(told(&group(fields.clone())).0.len(), lines, "{watched}");
    }
}

fn component(host: &str, member: &str, health: &str) -> Value {
    json!({ "component": "db", "host": host, "member": member, "exclusive": true, "health": health, "since": 1000 })
}

/// Whoever took it for a second one would stop the only one that serves.
#[test]
fn what_runs_on_another_member_alone_serves_and_is_not_called_one_of_two() {
    let mut group = group(json!({
        "dual_active": ["db runs on db2 (b), and a is primary"],
        "components": [component("db1", "a", "failed"), component("db2", "b", "intruding")],
    }));
    let (lines, says) = told(&group);
    let elsewhere = "!! shop/active/db baton plan shop takeover --to b";
    assert_eq!(lines, [elsewhere, "! shop/serving/db baton status shop"]);
    assert!(!says.contains("TWO ACTIVE") && !says.contains("nobody serves"), "{says}");
    assert!(says.contains("let the role follow it, or start it there before you stop it"), "{says}");
    group.components.pop();
    group.dual_active.clear();
    assert_eq!(told(&group).0, ["!! shop/serving/db baton plan shop takeover"]);
}

#[test]
fn a_run_that_does_not_go_on_is_grave_once_it_has_changed_something() {
    let grade = |phase: &str, waiting: bool, changed: bool| {
        let mut run = run(phase, "step 2", waiting);
        run["changed"] = changed.into();
        of_group(&group(json!({ "open_run": run })))[0].grade
    };
    // A person is asked, or the role waits for a lease, while the product is stopped.
    assert_eq!([grade("running", true, true), grade("running", false, true)], [Grade::Critical; 2]);
    assert_eq!([grade("running", true, false), grade("halted", true, false)], [Grade::Warning; 2]);
    assert_eq!(grade("halted", true, true), Grade::Critical);
}

/// Otherwise it would call somebody every quarter of an hour until its window opens.
#[test]
fn a_run_that_waits_for_its_window_is_no_reason_to_come_unless_it_has_left_nobody_who_serves() {
    let mut waits = run("running", "step 2 waits for night", false);
    (waits["changed"], waits["until_window"]) = (true.into(), true.into());
    let lines = |health: &str| {
        let components = [component("db1", "a", health)];
        told(&group(json!({ "open_run": waits, "components": components }))).0
    };
    assert_eq!(lines("healthy"), ["! shop/run baton show shop-7"]);
    // The matter of the run has the command that leads on.
    assert_eq!(lines("failed"), ["!! shop/serving/db baton status shop", "! shop/run baton show shop-7"]);
}

#[test]
fn a_component_that_nobody_can_judge_is_told_once_that_lasts() {
    let told = |now: u64, automatic: Value, host: &str, member: &str| {
        let components = [component(host, member, "unknown")];
        told(&group(json!({ "now": now, "components": components, "automatic": automatic })))
    };
    let watched = |mode: &str| json!({ "mode": mode, "what": "", "watches": ["db"] });
    assert_eq!(told(300_999, watched("on"), "db1", "a").0, [""; 0], "it may be starting");
    let (lines, says) = told(301_000, watched("on"), "db1", "a");
    assert_eq!(lines, ["!! shop/unclear/db baton status shop"]);
    assert!(says.contains("it does not fail over by itself"), "{says}");
    for (automatic, host, member) in [(watched("off"), "db1", "a"), (watched("on"), "db2", "b")] {
        assert_eq!(told(301_000, automatic, host, member).0, ["! shop/unclear/db baton status shop"]);
    }
}

#[test]
fn the_way_out_is_a_command_that_works_as_it_stands() {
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
        let told = told(&group(json!({ "runbooks": runbooks, "members": members, "components": down })));
        told.0[0].replace("!! shop/serving/db baton ", "")
    };
    let drop = runbook("drop", "forced", false, &[]);
    assert_eq!(out(&[&drop, &planned, &forced], &[&a, &b]), "plan shop failover -i why=…");
    assert_eq!(out(&[&drop, &planned], &[&a, &b]), "plan shop switchover");
    assert_eq!(out(&[&planned], &[&a, &b, &c]), "plan shop switchover --to …");
    assert_eq!(out(&[&planned], &[&a, &member("b", "detached")]), "status shop", "there is nobody to go to");
    assert_eq!(out(&[&drop], &[&a, &b]), "status shop");
}

#[test]
fn certificates_are_told_three_weeks_before_their_end_and_are_grave_two_days_before() {
    const DAY: u64 = 86_400_000;
    let host = |name: &str, day: u64| {
        let ends = day * DAY;
        json!({ "name": name, "groups": [], "reached_by": ["c1"], "not_reached_by": [], "certificate_ends": ends })
    };
    let told = |today: u64| {
        let hosts = [host("db1", 101), host("db2", 100), host("db3", 300)];
        let member = json!({ "name": "a", "primary": true, "standing": "primary", "hosts": hosts });
        told(&group(json!({ "now": today * DAY, "members": [member] })))
    };
    assert_eq!(told(79).0, [""; 0]);
    let (lines, says) = told(81);
    assert_eq!(lines, ["! shop/certificates baton ca agent db2 --replace"]);
    assert!(says.starts_with("the certificates of db2, db1 end from 1970-04-11 00:00 UTC on:"), "{says}");
    assert_eq!(told(99).0, ["!! shop/certificates baton ca agent db2 --replace"]);
    let mut cluster: ClusterView = serde_json::from_value(json!({
        "leader": "c1", "term": 1, "generation": 1, "applied": 1, "now": 99 * DAY,
        "members": [{ "name": "c1", "address": "c1:7400", "leader": true, "certificate_ends": 100 * DAY }],
    }))
    .expect("coordinators as they are shown");
    let matters = |cluster: &ClusterView| StatusView::new(cluster.clone(), Vec::new()).matters;
    let found = matters(&cluster);
    let [matter] = &found[..] else { panic!("one certificate ends: {found:?}") };
    assert_eq!((matter.key.as_str(), matter.grade), ("coordinators/certificates", Grade::Critical));
    assert!(matter.says.starts_with("the certificate of c1 ends at 1970-04-11 00:00 UTC:"), "{}", matter.says);
    cluster.now = Moment(79 * DAY);
    assert!(matters(&cluster).is_empty());
}

#[test]
fn a_host_that_is_not_like_the_primarys_is_told_unless_the_group_only_wants_to_know() {
    let unlike = |more: Value| {
        let mut view = json!({ "name": "logins", "host": "db2", "with": "db1", "since": 7 });
        view.as_object_mut().expect("a map").extend(more.as_object().expect("a map").clone());
        told(&group(json!({ "alike": [view] })))
    };
    let (lines, says) = unlike(json!({ "missing": ["app"] }));
    assert_eq!(lines, ["! shop/alike/logins/db2 baton status shop"]);
    assert_eq!(says, "db2 is not like db1 in logins: it lacks app");
    assert_eq!(unlike(json!({ "missing": ["app"], "only_told": true })).0, [""; 0]);
    let unknown = unlike(json!({ "host": "db1", "unknown": "no rights" })).1;
    assert_eq!(unknown, "logins of db1 cannot be compared: no rights");
}

#[test]
fn what_comes_and_goes_by_itself_is_told_later_than_what_must_not_wait() {
    let patience = |fields: Value| of_group(&group(fields))[0].patience().to_string();
    let down = json!([{ "component": "db", "host": "db1", "member": "a", "exclusive": true, "health": "failed" }]);
    let away = json!({ "name": "web1", "groups": [], "reached_by": [], "not_reached_by": ["c1", "c2"] });
    assert_eq!(patience(json!({ "components": down })), "30s");
    assert_eq!(patience(json!({ "open_run": run("running", "waits", true) })), "1m");
    assert_eq!(patience(json!({ "roles": { "proxy": [away] } })), "2m");
    let two = json!([component("db1", "a", "healthy"), component("db2", "b", "healthy")]);
    assert_eq!(patience(json!({ "dual_active": ["db runs on db1 (a) and db2 (b)"], "components": two })), "5s");
}

#[test]
fn what_keeps_several_runbooks_from_running_is_told_once_and_what_is_told_anyway_is_not() {
    let runbook = |name: &str, code: &str, since: u64| {
        let because = json!({ "code": code, "message": "precheck \"Login\" does not hold." });
        let ready = json!({ "state": "not_ready", "because": because, "since": since });
        json!({ "name": name, "kind": "planned", "description": "", "transfers": true, "ready": ready })
    };
    let ready =
        json!({ "name": "stop", "kind": "maintenance", "description": "", "ready": { "state": "ready", "since": 1 } });
    let told = |runbooks: Value| told(&group(json!({ "runbooks": runbooks })));
    let (lines, says) = told(json!([runbook("back", "BTN-0260", 9), runbook("there", "BTN-0260", 7), ready]));
    assert_eq!(lines, ["! shop/ready/back baton plan shop back"]);
    assert_eq!(says, "not ready: back, there: precheck \"Login\" does not hold (BTN-0260)");
    // An unreachable host is a matter of its own.
    assert_eq!(told(json!([runbook("back", "BTN-0140", 9)])).0, [""; 0]);
}

#[test]
fn nobody_waits_for_a_host_that_only_lost_members_have() {
    let away = |name: &str| json!({ "name": name, "groups": [], "reached_by": [], "not_reached_by": ["c1"] });
    let members = |standing: &str| {
        json!([
            { "name": "a", "primary": true, "standing": "primary", "hosts": [] },
            { "name": "b", "primary": false, "standing": standing, "hosts": [away("db2")] },
            { "name": "c", "primary": false, "standing": "standby", "hosts": [] },
        ])
    };
    let told = |standing: &str, roles: Value| told(&group(json!({ "members": members(standing), "roles": roles }))).0;
    assert_eq!(told("standby", json!({})), ["! shop/hosts baton hosts"]);
    assert_eq!(told("lost", json!({})), [""; 0]);
    assert_eq!(told("lost", json!({ "witness": [away("db2")] })), ["! shop/hosts baton hosts"]);
}

#[test]
fn the_worst_comes_first_and_of_equals_the_oldest() {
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
    let mut cluster: ClusterView = serde_json::from_value(cluster).expect("coordinators as they are shown");
    let keys = |cluster: &ClusterView| {
        let groups = vec![shop.clone(), books.clone()];
        StatusView::new(cluster.clone(), groups).matters.into_iter().map(|matter| matter.key).collect::<Vec<_>>()
    };
    let expected =
        ["books/run", "shop/member/y", "shop/member/x", "coordinators/c2", "coordinators/c3", "shop/warning/old"];
    assert_eq!(keys(&cluster), expected);
    cluster.leader = None;
    assert_eq!(keys(&cluster)[1], "coordinators/leader", "nobody knows since when");
}

#[test]
fn a_role_that_has_not_moved_for_longer_than_was_promised_is_to_move() {
    let told = |now: u64, runbooks: Value| {
        let objective = json!({ "served_by": "db", "drill_every": "90d" });
        told(&group(json!({ "objective": objective, "drill_due": 90_000, "now": now, "runbooks": runbooks })))
    };
    let runbook =
        |name: &str| json!({ "name": name, "kind": "planned", "description": "", "transfers": true, "asks": [] });
    assert_eq!(told(89_999, json!([])).0, [""; 0]);
    let (lines, says) = told(90_000, json!([runbook("back"), runbook("switchover")]));
    assert_eq!(lines, ["! shop/drill baton plan shop switchover"]);
    assert_eq!(says, "a drill is overdue since 1970-01-01 00:01 UTC: the role is to move every 90d");
    assert_eq!(told(90_000, json!([])).0, ["! shop/drill baton status shop"]);
}

#[test]
fn what_did_not_start_at_its_time_is_told_and_where_a_drill_has_left_the_role() {
    let missed = |is_drill: bool| {
        let by = json!({ "who": { "kind": "operator", "name": "ana" }, "when": 1 });
        let booking = json!({
            "group": "shop", "runbook": "move", "to": "b", "at": 60_000, "by": by, "drill": is_drill, "missed": "db2 is lost.",
        });
        told(&group(json!({ "booking": booking })))
    };
    let says = "move, which ana had booked for 1970-01-01 00:01 UTC, did not start: db2 is lost";
    assert_eq!(missed(false), (vec!["! shop/booking baton unbook shop".to_owned()], says.to_owned()));
    let left = format!("{says}; after the drill the role is still with a");
    assert_eq!(missed(true), (vec!["! shop/booking baton plan shop move --to b".to_owned()], left));
}
