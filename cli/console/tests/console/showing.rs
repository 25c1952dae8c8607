//! Golden pages, as text.

use axum::http::StatusCode;
use baton_console::page::{Reader, Sheet, drills, group, groups, report, run, wall, whole};
use baton_model::{
    assignment::Health,
    outage::Outage,
    outcome::Fault,
    plan::Kind,
    readiness::Readiness,
    time::Span,
    view::{AutomaticView, ComponentView, GroupView, LeaseView, ReadinessView, RunView, StatusView},
};
use baton_platform::identity::Role;

use crate::{
    browser::{Browser, reader},
    clusters, documents, text,
};

fn drawn(sheet: &Sheet) -> String {
    text::of(&whole(sheet, None, &reader(Role::Operator)))
}

#[tokio::test]
async fn every_page_of_the_head_is_there_and_every_code_has_its_own() {
    let (browser, base) = Browser::inside(reader(Role::Operator)).await;
    for (path, told) in [
        ("runs", "\npom-17 switchover\n"),
        ("hosts", "db1 db1.example.org\npom\n[bad]nobody\n"),
        ("drills", "\ntook\nwithout service\npom\nswitchover\n[unk]none is known"),
        ("help", "\nBTN-0101\nThe group is busy"),
        ("help/BTN-0731", "BTN-0731\nSlony's schema is not complete"),
        ("run/pom-17/output?step=5%5Bedb%5D&host=db2", "\npom-17 5[edb] db2: <b>[U+202E]all</b>"),
    ] {
        let page = text::of(&browser.get(&format!("{base}/{path}")).await.expect(StatusCode::OK).body);
        assert!(page.contains(told), "no {told:?} in\n{page}");
    }
    let run = browser.get(&format!("{base}/run/pom-17")).await.body;
    for path in ["help/BTN-0731", "run/pom-17/output?step=2&amp;host=db2"] {
        assert!(run.contains(&format!("href=\"{base}/{path}\"")), "{run}");
    }
    browser.get(&format!("{base}/help/BTN-9999")).await.expect(StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn one_lost_coordinator_keeps_no_page_away_and_without_any_the_page_waits_for_them() {
    let (browser, base) = Browser::inside(reader(Role::Operator)).await;
    browser.desk.0.lock().unwrap().silent = 1;
    browser.get(&format!("{base}/")).await.expect(StatusCode::OK);
    browser.desk.0.lock().unwrap().silent = 2;
    let page = browser.get(&format!("{base}/")).await.expect(StatusCode::SERVICE_UNAVAILABLE).body;
    assert!(page.contains("no coordinator can be reached.") && page.contains("data-live="), "{page}");
}

#[test]
fn all_groups_and_what_needs_a_person() {
    let status = StatusView::new(clusters::cluster_view(), vec![clusters::group_view()]);
    let run = documents::halted();
    insta::assert_snapshot!("groups", drawn(&groups::sheet(&status, Some(&run), &reader(Role::Operator))));
    let nothing = StatusView::new(clusters::cluster_view(), vec![]);
    let calm = drawn(&groups::sheet(&nothing, None, &reader(Role::Operator)));
    assert!(calm.starts_with("[ok] Baton knows of nothing that needs a person\nThere are no groups yet"), "{calm}");
}

#[test]
fn what_has_no_run_yet_leads_to_the_plan_that_mends_it_or_to_its_group() {
    let mut group = clusters::group_view();
    (group.open_run, group.members[0].standing) = (None, "standby".into());
    group.components = vec![ComponentView {
        expected_down: None,
        component: "database".parse().unwrap(),
        host: "db2".parse().unwrap(),
        member: Some("db2".parse().unwrap()),
        exclusive: true,
        health: Some(Health::Failed),
        since: Some(documents::at(50)),
        at: None,
        what: String::new(),
    }];
    let shown = |group: &GroupView| {
        let status = StatusView::new(clusters::cluster_view(), vec![group.clone()]);
        whole(&groups::sheet(&status, None, &reader(Role::Operator)), None, &reader(Role::Operator))
    };
    let page = shown(&group);
    assert!(page.contains("href=\"/KEY/group/pom/plan/switchover\">Plan switchover…</a>"), "{page}");
    group.members[0].standing = "detached".into();
    assert!(shown(&group).contains("href=\"/KEY/group/pom\">Look at pom</a>"), "{}", shown(&group));
}

#[test]
fn a_report_of_a_forced_move_says_that_it_was_one() {
    let mut view = documents::over(documents::transferred(), "succeeded", "");
    view.summary.kind = Kind::Forced;
    let file = report::whole(&view, &clusters::group_view(), &jiff::tz::TimeZone::UTC);
    let page = text::of(&file);
    assert!(page.contains("\npom moved from db1 to db2 by force\n"), "{page}");
    assert!(page.contains(", over at 2026-11-21 03:01:20 (") && file.contains("<tr class=\"turn\">"), "{page}");
    assert!(page.contains("lost unknown\n"), "{page}");
}

#[test]
fn a_report_holds_the_move_against_what_was_promised() {
    let mut view = documents::over(documents::transferred(), "succeeded", "");
    let mut group = clusters::group_view();
    group.objective = serde_json::from_str(r#"{"served_by":"db","back_within":"5m","lose_at_most":"30s"}"#).unwrap();
    let told = |view: &RunView| text::of(&report::whole(view, &group, &jiff::tz::TimeZone::UTC));
    assert!(told(&view).contains("not measured no coordinator saw when"), "{}", told(&view));
    let outage = |to: u64| Outage { from: documents::at(10), to: Some(documents::at(to)), within: Span::from_secs(5) };
    view.outage = Some(outage(52));
    let page = told(&view);
    assert!(page.contains("without service at most 42.0s objective 5m: kept\n"), "{page}");
    assert!(page.contains("lost nothing objective 30s: kept\n"), "{page}");
    view.outage = Some(outage(900));
    assert!(told(&view).contains("objective 5m: missed"), "{}", told(&view));
}

/// A group with nothing to see to.
fn at_rest() -> GroupView {
    let mut group = clusters::group_view();
    group.members.retain(|member| member.primary);
    (group.open_run, group.roles) = (None, Default::default());
    group
}

#[test]
fn what_was_not_practised_for_the_longest_time_comes_first() {
    let (done, mut older) = (documents::skipped().summary, at_rest());
    older.name = "alone".parse().unwrap();
    let once = |group: &str, minute: u64| {
        let mut run = done.clone();
        (run.group, run.started.when) = (group.parse().unwrap(), documents::at(60 * minute));
        run
    };
    // The newest first; a run that did not go well is no proof.
    let runs = [documents::rolled_back().summary, once("pom", 9), once("alone", 5), once("pom", 1)];
    let page = drawn(&drills::sheet(&[at_rest(), older], &runs, documents::at(900), &reader(Role::Operator)));
    let (first, second) = (page.find("03:05:00").unwrap(), page.find("03:09:00").unwrap());
    assert!(first < second && !page.contains("03:01:00"), "{page}");
}

#[test]
fn a_group_with_nothing_in_its_way_says_since_when_it_is_ready() {
    let mut group = at_rest();
    let shown = |group: &GroupView| {
        let status = StatusView::new(clusters::cluster_view(), vec![group.clone()]);
        let reader = reader(Role::Operator);
        (drawn(&groups::sheet(&status, None, &reader)), text::of(&wall::whole(&wall::sheet(&status, &reader), &reader)))
    };
    let (page, screen) = shown(&group);
    assert!(page.contains("\n[ok]well\n") && screen.contains("\n[ok]well\n"), "{page}\n{screen}");
    group.runbooks[0].ready =
        Some(ReadinessView { readiness: Readiness::Ready, since: documents::at(0), left_out: vec![] });
    let (page, screen) = shown(&group);
    assert!(page.contains("\n[ok]ready since 03:00:00\n") && screen.contains("\n[ok]ready\n"), "{page}\n{screen}");
}

#[test]
fn a_report_says_who_decided_what_and_has_the_runs_own_document_in_it() {
    let mut view = documents::halted();
    view.reason = "</script><b>\u{202e}patching \u{e0041}".into();
    let file = report::whole(&view, &clusters::group_view(), &jiff::tz::TimeZone::UTC);
    let (_, document) = file.split_once("id=\"document\">").unwrap();
    let (document, _) = document.split_once("</script>").unwrap();
    assert_eq!(serde_json::from_str::<RunView>(document).unwrap(), view);
    let page = text::of(&file);
    for told in [
        "switchover of pom, db1 to db2: the role has not moved yet\n",
        "without service not measured\n",
        "03:00:00\nana\nstarted switchover of pom: “patching”\n",
        "2\nMove the availability group\ndb2 (2 attempts)\n[bad]failed\n4.0s\n",
        "Still open with pom\npom-17 (switchover) is halted: step 2 failed on db2, since 2026-11-21 03:01\n",
    ] {
        assert!(page.contains(told), "no {told:?} in\n{page}");
    }
}

#[test]
fn a_wall_names_nobody_and_quotes_nothing() {
    let mut group = clusters::group_view();
    group.warnings = vec!["ana says <b>that</b> the disk is full".into()];
    group.automatic = Some(AutomaticView {
        mode: "on".into(),
        what: String::new(),
        paused: Some(documents::ana(40, "the disk is full")),
        limited: None,
        judged: vec![],
        watches: vec![],
        watches_any: vec![],
    });
    let mut alone = group.clone();
    (alone.name, alone.open_run) = ("alone".parse().unwrap(), None);
    alone.members.retain(|member| member.primary);
    alone.roles.clear();
    let status = StatusView::new(clusters::cluster_view(), vec![alone, group]);
    assert!(status.matters.iter().any(|matter| matter.says.contains("ana")), "the others see it");
    let reader = reader(Role::Viewer);
    let page = text::of(&wall::whole(&wall::sheet(&status, &reader), &reader));
    assert!(!page.contains("ana") && !page.contains("disk"), "{page}");
    let (halted, paused) = (page.find("\npom\n").unwrap(), page.find("\nalone\n").unwrap());
    assert!(halted < paused && page.starts_with("[bad] pom: pom-17 is halted\nfor 0:11 and "), "{page}");
    assert!(page[paused..].contains("automatic failover is paused"), "{page}");
}

#[test]
fn members_stand_beside_each_other_where_there_are_too_many_sites_for_columns() {
    let mut group = clusters::group_view();
    let member = group.members[0].clone();
    group.members.extend(["a", "b", "c", "d"].map(|site| {
        let mut member = member.clone();
        (member.name, member.site) = (site.parse().unwrap(), Some(site.to_owned()));
        member
    }));
    let status = StatusView::new(clusters::cluster_view(), vec![group]);
    let page = drawn(&groups::sheet(&status, None, &reader(Role::Operator)));
    assert!(page.contains("\ngroup\nmembers\nready to move?\n"), "{page}");
    assert!(page.contains("\n[prim]db2 primary\n[off]a detached\n[off]b detached\n"), "{page}");
}

#[test]
fn a_group_shows_its_members_side_by_side_and_what_can_be_done() {
    let (mut view, runs) = (clusters::group_view(), [documents::halted().summary, documents::rolled_back().summary]);
    let page = drawn(&group::sheet(&view, &runs, &reader(Role::Operator)));
    for told in [
        "[off] db1 detached\nnorth\ndata movement paused on pomdb1\ndb1 db1.example.org\n[bad]out of reach\n",
        "[prim] db2 primary\nnorth\ndb2 db2.example.org\n[ok]agent\ndb3 db3.example.org\n[unk]unknown\n",
        "\nproxy of no member\nweb1 web1.example.org\n[bad]out of reach\n",
        "\nswitchover\nMove the database\nPlan…\n",
        "\n[bad] pom-17 switchover halted: step 2 failed on db2 03:00:00\n[skip] pom-17 switchover rolled back: ",
    ] {
        assert!(page.contains(told), "no {told:?} in\n{page}");
    }
    let because = Fault::new("BTN-0260", "a login is missing on db1.", "Make it.");
    view.runbooks[0].ready = Some(ReadinessView {
        readiness: Readiness::NotReady { because },
        since: documents::at(0),
        left_out: vec!["p1 asks a person".into()],
    });
    let page = drawn(&group::sheet(&view, &runs, &reader(Role::Operator)));
    let told =
        "[wait]not ready since 03:00:00, because a login is missing on db1. Make it. BTN-0260\ndoes not count: p1 asks";
    assert!(page.contains(told), "{page}");
}

#[test]
fn every_run_that_is_still_known_is_found_with_its_group() {
    let run = |number| {
        let mut run = documents::skipped().summary;
        run.id.number = number;
        run
    };
    let runs: Vec<_> = (1..=14).map(run).collect();
    let page = drawn(&group::sheet(&at_rest(), &runs, &reader(Role::Operator)));
    assert!(page.contains("\n2 older\n") && page.contains("\n[ok] pom-14 switchover"), "{page}");
}

#[test]
fn a_lease_that_is_renewed_changes_no_page() {
    let shown = |left: u64| {
        let lease = LeaseView {
            lasts: Span(10_000),
            stop_within: Span(5_000),
            holders: [("db2".parse().unwrap(), Some(Span(left)))].into(),
        };
        drawn(&group::sheet(&GroupView { lease: Some(lease), ..at_rest() }, &[], &reader(Role::Operator)))
    };
    assert!(shown(8_400).contains("\nlease of 10s\n[ok]held\n"), "{}", shown(8_400));
    assert_eq!(shown(8_400), shown(6_100));
    assert!(shown(1_900).contains("\n[wait]1.9s left when it was heard last\n"), "{}", shown(1_900));
}

#[test]
fn a_halted_run_says_why_and_what_may_be_said_to_it() {
    insta::assert_snapshot!("run_halted", drawn(&run::sheet(&documents::halted(), &reader(Role::Operator))));
}

#[test]
fn a_word_that_is_not_the_readers_stands_there_dead_and_says_why() {
    let mut view = documents::waiting();
    documents::offer(&mut view, [documents::word("approve", " 5", "approve it, as somebody else than ana")]);
    let shown = |view: &RunView, reader: &Reader| drawn(&run::sheet(view, reader));
    let (operator, approver) = (reader(Role::Operator), reader(Role::Approver));
    let page = shown(&view, &operator);
    assert!(page.contains("than ana. It takes the role approver, and you are operator baton approve"), "{page}");
    assert!(shown(&view, &approver).contains("than ana baton approve"));
    let own = shown(&view, &Reader { who: "ana".into(), ..approver.clone() });
    assert!(own.contains("than ana. You started it: a second person approves baton approve"), "{own}");
    assert!(shown(&view, &Reader { read_only: true, ..approver }).contains("These pages only look"));
}

#[test]
fn command_refused_by_the_access_file_is_disabled() {
    let mut view = documents::waiting();
    let mut approve = documents::word("approve", " 5", "approve it");
    approve.refused = Some("the access file makes eva viewer, and this takes approver.".to_owned());
    documents::offer(&mut view, [approve]);
    let page = drawn(&run::sheet(&view, &reader(Role::Approver)));
    assert!(page.contains("approve it. Not allowed: the access file makes eva viewer"), "{page}");
}

#[test]
fn a_run_says_where_the_role_is_and_since_when_nobody_is_served() {
    let shown = |view: &RunView| drawn(&run::sheet(view, &reader(Role::Operator)));
    let mut view = documents::transferred();
    let outage = Outage { from: documents::at(13), to: None, within: Span::from_secs(5) };
    view.outage = Some(outage);
    let page = shown(&view);
    assert!(page.contains("\ndb2 is primary by now; nobody has been served since 03:00:13, for 1:10\n"), "{page}");
    view.outage = Some(Outage { to: Some(documents::at(55)), ..outage });
    let page = shown(&view);
    assert!(page.contains("\ndb2 is primary by now\n") && page.contains("without service\nat most 42.0s\n"), "{page}");
}

#[test]
fn the_move_of_the_role_is_a_line_across_the_steps() {
    let page = drawn(&run::sheet(&documents::transferred(), &reader(Role::Operator)));
    assert!(page.contains("\n3 the role moved at 03:00:14: db2 is primary, in epoch 5\n"), "{page}");
}

#[test]
fn a_run_on_its_way_back_offers_nothing_and_an_unknown_effect_is_explained() {
    let mut view = documents::view("aborting", vec![]);
    view.words.clear();
    let page = drawn(&run::sheet(&view, &reader(Role::Operator)));
    assert!(page.starts_with("[run] pom-17 is aborting\n") && !page.contains("older version"), "{page}");
    let page = drawn(&run::sheet(&documents::unknown(), &reader(Role::Operator)));
    assert!(page.contains("\nNobody can tell whether an effect happened. Look at the host;"), "{page}");
}

#[test]
fn what_a_run_waits_for_is_told_with_the_time_that_is_left() {
    for (view, told) in [
        (documents::waiting(), "Step p1 asks: Log off all agents from the system. Is nobody working any more?"),
        (documents::held(), "db3: out of reach, and may serve until its lease has certainly run out, for 0:12 more"),
        (documents::silent(), "Step 2 waits for db2: its agent is not connected, for 1:00 more"),
        (documents::awaiting(), "Step 2 waits for window maintenance, which opens 2026-11-22 01:00 UTC"),
    ] {
        let page = drawn(&run::sheet(&view, &reader(Role::Operator)));
        assert!(page.contains(told), "no {told:?} in\n{page}");
        assert!(view.summary.why.is_empty() || !page.contains(&view.summary.why), "it is told twice:\n{page}");
    }
}
