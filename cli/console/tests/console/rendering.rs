//! Golden tests of pages rendered as text.

use axum::http::StatusCode;
use baton_console::{
    page::{PageBody, PageRenderContext, drills, group, overview, render_document, report, run, wall},
    query::PageQuery,
};
use baton_model::{
    assignment::ComponentHealth,
    outage::Outage,
    outcome::Fault,
    plan::RunbookKind,
    readiness::RunbookReadiness,
    time::{Moment, TimeSpan},
};
use baton_platform::identity::OperatorRole;
use baton_status::{
    alert::GroupSummary,
    view::{
        AutoFailoverView, ComponentView, GroupView, LeaseView, MemberView, RunTriggerKind, RunView,
        RunbookReadinessView, SystemStatusView,
    },
};

use crate::{
    browser::{TestBrowser, operator_context, page_context},
    clusters, documents, situations, text,
};

pub fn render_text(body: &PageBody) -> String {
    text::extract_text(&render_document(body, None, &operator_context()))
}

fn render_run(view: &RunView, context: &PageRenderContext) -> String {
    render_text(&run::render(view, None, &PageQuery::default(), context))
}

#[test]
fn group_page_tells_the_incident_and_offers_no_second_failover() {
    let render = |view: &GroupView| render_text(&group::render(view, &[], None, &operator_context()));
    let page = render(&situations::named("failing over"));
    assert!(page.contains("failing over from db1 to db2") && page.contains("none needed"), "{page}");
    assert!(!page.contains("Forced failover") && !page.contains("Disarmed"), "{page}");
    assert!(!page.contains("standby ready") && !render(&situations::named("no quorum")).contains("standby ready"));

    let page = render(&situations::named("operator needed"));
    assert!(page.contains("needed now") && page.contains("Forced failover"), "{page}");
}

/// `tests/long web` sets `BATON_SITUATIONS`, and opens the saved pages in a browser.
#[test]
fn pages_lead_with_the_incident_of_each_situation() {
    let context = operator_context();
    for (name, view) in situations::all() {
        let status = SystemStatusView::new(clusters::cluster_view(), vec![view.clone()]);
        let pages = [
            ("group", group::render(&view, &[], None, &context)),
            ("overview", overview::render(&status, None, &context)),
        ];

        // The banner explains a lost quorum, and the overview omits what has healed.
        let summary = GroupSummary::of(&view);
        let incident = summary.incident.as_ref().filter(|_| name != "no quorum");
        for (page, body) in pages {
            let text = render_text(&body);
            if let Some(incident) = incident.filter(|_| (page, name) != ("overview", "healed")) {
                let facts = [&incident.event, &incident.response, &summary.describe_action().1];
                text::assert_contains(&text, &facts.map(String::as_str));
            }
            if let Some(directory) = std::env::var_os("BATON_SITUATIONS") {
                let file = format!("{page}-{}.html", name.replace(' ', "-"));
                std::fs::write(std::path::Path::new(&directory).join(file), render_document(&body, None, &context))
                    .unwrap();
            }
        }
    }
}

#[tokio::test]
async fn navigation_tabs_and_error_help_pages_render() {
    let (browser, base) = TestBrowser::operator().await;
    for (path, expected) in [
        ("runs", "\npom-17\npom\nswitchover"),
        ("hosts", "db1 db1.example.org\n[crit]Unreachable"),
        ("drills", "\npom\nswitchover\n[unknown]None recorded"),
        ("help", "\nBTN-0101 Group is busy"),
        ("help/BTN-0731", "BTN-0731: Slony schema is incomplete or unsupported\nCause\n"),
        ("help/BTN-0833", "\ndocs/products/postgresql.md\ndocs/reference/errors/postgresql.md\n"),
        ("run/pom-17/output?step=5%5Bedb%5D&host=db2", "\npom-17 5[edb] db2: <b>[U+202E]all</b>"),
    ] {
        let page = text::extract_text(&browser.get(&format!("{base}/{path}")).await.expect(StatusCode::OK).body);
        assert!(page.contains(expected), "no {expected:?} in\n{page}");
    }
    let run = browser.get(&format!("{base}/run/pom-17")).await.body;
    for path in ["help/BTN-0731", "run/pom-17/output?host=db2&amp;step=2"] {
        assert!(run.contains(&format!("href=\"{base}/{path}\"")), "{run}");
    }
    browser.get(&format!("{base}/help/BTN-9999")).await.expect(StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn page_load_retries_once_before_reporting_unreachable_coordinators() {
    let (browser, base) = TestBrowser::operator().await;
    browser.state().status_failures = 1;
    browser.get(&format!("{base}/")).await.expect(StatusCode::OK);
    browser.state().status_failures = 2;
    let page = browser.get(&format!("{base}/")).await.expect(StatusCode::SERVICE_UNAVAILABLE).body;
    assert!(page.contains("no coordinator can be reached.") && page.contains("data-live="), "{page}");
}

#[test]
fn overview_page_shows_groups_and_alerts() {
    let status = SystemStatusView::new(clusters::cluster_view(), vec![clusters::group_view()]);
    let run = documents::halted();
    insta::assert_snapshot!("groups", render_text(&overview::render(&status, Some(&run), &operator_context())));
    let nothing = SystemStatusView::new(clusters::cluster_view(), vec![]);
    let calm = render_text(&overview::render(&nothing, None, &operator_context()));
    text::assert_contains(&calm, &["No open alerts", "There are no groups yet"]);
}

#[test]
fn alert_unrelated_to_a_run_links_to_plan_or_group_page() {
    let mut group = clusters::group_view();
    (group.open_run, group.members[0].standing) = (None, "standby".into());
    group.components = vec![ComponentView {
        expected_down: None,
        component: "database".parse().unwrap(),
        host: "db2".parse().unwrap(),
        member: Some("db2".parse().unwrap()),
        exclusive: true,
        virtual_ip: false,
        route: None,
        serves_clients: None,
        repairable: false,
        never_passed: false,
        server_commits: false,
        detection_time: None,
        health: Some(ComponentHealth::Failed),
        since: Some(documents::at(50)),
        at: None,
        what: String::new(),
    }];
    let render = |group: &GroupView| {
        let status = SystemStatusView::new(clusters::cluster_view(), vec![group.clone()]);
        render_document(&overview::render(&status, None, &operator_context()), None, &operator_context())
    };
    let page = render(&group);
    assert!(page.contains("href=\"/KEY/group/pom/plan/switchover\">Plan switchover…</a>"), "{page}");
    group.members[0].standing = "detached".into();
    assert!(render(&group).contains("href=\"/KEY/group/pom\">Open group</a>"), "{}", render(&group));
}

#[test]
fn run_report_title_says_that_failover_was_forced() {
    let mut view = documents::finished(documents::transferred(), "succeeded", "");
    view.summary.kind = RunbookKind::Forced;
    let file = report::render_document(&view, &clusters::group_view(), &[], &jiff::tz::TimeZone::UTC);
    let page = text::extract_text(&file);
    assert!(page.contains("\npom moved from db1 to db2 (forced)\n"), "{page}");
    assert!(
        page.contains(", finished at 2026-11-21 03:01:20 UTC") && file.contains("<tr class=\"transfer\">"),
        "{page}"
    );
    assert!(page.contains("Data loss\nUnknown\n"), "{page}");
}

#[test]
fn report_of_automatic_failover_has_one_timeline_until_the_group_has_healed() {
    let mut view = documents::finished(documents::transferred(), "succeeded", "");
    view.summary.trigger = Some(RunTriggerKind::AutomaticFailover);
    let began = view.summary.started.when;
    let after = |seconds: u64| began.plus(TimeSpan::from_secs(seconds));
    view.outage = Some(Outage { from: Moment(began.0 - 2000), to: Some(after(1)), within: TimeSpan::from_secs(1) });
    let repair = |number: u64, runbook: &str, seconds: u64| {
        let mut run = view.summary.clone();
        (run.id, run.runbook) = (format!("pom-{number}").parse().unwrap(), runbook.parse().unwrap());
        (run.started.when, run.ended) = (after(seconds), Some(after(seconds + 5)));
        (run.transfer, run.repaired_member) = (None, Some(view.old.clone()));
        run.started.why = format!("repair {runbook} of db1");
        run
    };
    let runs = [repair(20, "slots", 3600), repair(19, "rearm", 610), repair(18, "rejoin", 600), view.summary.clone()];

    let file = report::render_document(&view, &situations::named("healed"), &runs, &jiff::tz::TimeZone::UTC);
    let page = text::extract_text(&file);
    let events = [
        "db1 was last known to serve",
        "pom-17 started",
        "db2 was first seen to serve",
        "pom-18: repair rejoin of db1 (succeeded after 5",
        "pom-19: repair rearm of db1",
    ];
    let positions = events.map(|event| page.find(event).unwrap_or_else(|| panic!("no {event:?} in {page}")));
    assert!(positions.is_sorted() && !page.contains("pom-20"), "{page}");
}

#[test]
fn report_compares_downtime_and_data_loss_with_objectives() {
    let mut view = documents::finished(documents::transferred(), "succeeded", "");
    let mut group = clusters::group_view();
    group.objective = serde_json::from_str(r#"{"served_by":"db","back_within":"5m","lose_at_most":"30s"}"#).unwrap();
    let render =
        |view: &RunView| text::extract_text(&report::render_document(view, &group, &[], &jiff::tz::TimeZone::UTC));
    assert!(render(&view).contains("Not measured No probe saw"), "{}", render(&view));
    let outage =
        |to: u64| Outage { from: documents::at(10), to: Some(documents::at(to)), within: TimeSpan::from_secs(5) };
    view.outage = Some(outage(52));
    let page = render(&view);
    assert!(page.contains("42 s of 5 min RTO: met"), "{page}");
    assert!(page.contains("None RPO 30 s: met\n"), "{page}");
    view.outage = Some(outage(900));
    assert!(render(&view).contains("5 min RTO: missed"), "{}", render(&view));

    view.summary.kind = RunbookKind::Forced;
    assert!(render(&view).contains("Unknown RPO 30 s"), "{}", render(&view));
    view.verifies_no_loss = true;
    assert!(render(&view).contains("None RPO 30 s: met"), "{}", render(&view));
}

/// Returns a group without alerts.
fn healthy_group() -> GroupView {
    let mut group = clusters::group_view();
    group.members.retain(|member| member.primary);
    (group.open_run, group.roles) = (None, Default::default());
    group
}

#[test]
fn failover_drills_page_lists_least_recently_tested_runbook_first() {
    let (done, mut older) = (documents::skipped().summary, healthy_group());
    older.name = "alone".parse().unwrap();
    let once = |group: &str, minute: u64| {
        let mut run = done.clone();
        (run.group, run.started.when) = (group.parse().unwrap(), documents::at(60 * minute));
        run
    };
    // The runs are listed newest first. The rolled-back run must not count as a successful drill.
    let runs = [documents::rolled_back().summary, once("pom", 9), once("alone", 5), once("pom", 1)];
    let page = render_text(&drills::render(&[healthy_group(), older], &runs, documents::at(900), &operator_context()));
    let (first, second) = (page.find("03:05:00").unwrap(), page.find("03:09:00").unwrap());
    assert!(first < second && !page.contains("03:01:00"), "{page}");
}

#[test]
fn group_is_ready_only_after_a_check_has_passed() {
    let mut group = healthy_group();
    let standby = MemberView {
        name: "db1".parse().unwrap(),
        primary: false,
        standing: "standby".into(),
        ..group.members[0].clone()
    };
    group.members.push(standby);
    let render = |group: &GroupView| {
        let status = SystemStatusView::new(clusters::cluster_view(), vec![group.clone()]);
        let context = operator_context();
        (
            render_text(&overview::render(&status, None, &context)),
            text::extract_text(&wall::render_document(&wall::render(&status, &context), &context)),
        )
    };
    let (page, screen) = render(&group);
    assert!(
        page.contains("\n[unknown]Not checked\n") && screen.contains("\n[unknown]Not checked\n"),
        "{page}\n{screen}"
    );
    group.runbooks[0].ready =
        Some(RunbookReadinessView { readiness: RunbookReadiness::Ready, since: documents::at(0), left_out: vec![] });
    let (page, screen) = render(&group);
    assert!(page.contains("\n[ok]Ready Dry run passed\n") && screen.contains("\n[ok]Ready\n"), "{page}\n{screen}");
}

#[test]
fn run_report_lists_operator_decisions_and_embeds_json() {
    let mut view = documents::halted();
    view.reason = "</script><b>\u{202e}patching \u{e0041}".into();
    let file = report::render_document(&view, &clusters::group_view(), &[], &jiff::tz::TimeZone::UTC);
    let (_, document) = file.split_once("id=\"document\">").unwrap();
    let (document, _) = document.split_once("</script>").unwrap();
    assert_eq!(serde_json::from_str::<RunView>(document).unwrap(), view);
    let page = text::extract_text(&file);
    let expected = [
        "switchover of pom, db1 to db2: the role has not moved yet\n",
        "Downtime\nNot measured",
        "03:00:00 ana started switchover of pom: “patching”\n",
        "2 Move the availability group\ndb2 (2 attempts)\n[crit]Failed\n4 s\n",
        "Active alerts for pom\npom-17 (switchover) is halted: step 2 failed on db2, since 2026-11-21 03:01\n",
    ];
    text::assert_contains(&page, &expected);
}

#[test]
fn public_status_page_hides_user_names_and_free_text() {
    let mut group = clusters::group_view();
    group.warnings = vec!["ana says <b>that</b> the disk is full".into()];
    group.automatic = Some(AutoFailoverView {
        mode: "on".into(),
        what: String::new(),
        paused: Some(documents::ana(40, "the disk is full")),
        group_stopped: false,
        limited: None,
        judged: vec![],
        refused: vec![],
        missing_consent: None,
        watches: vec![],
        watches_any: vec![],
    });
    let mut alone = group.clone();
    (alone.name, alone.open_run) = ("alone".parse().unwrap(), None);
    alone.members.retain(|member| member.primary);
    alone.roles.clear();
    let status = SystemStatusView::new(clusters::cluster_view(), vec![alone, group]);
    assert!(status.matters.iter().any(|matter| matter.says.contains("ana")), "the full alert contains the user name");
    let context = page_context(OperatorRole::Viewer);
    let page = text::extract_text(&wall::render_document(&wall::render(&status, &context), &context));
    assert!(!page.contains("ana") && !page.contains("disk"), "{page}");
    let (halted, paused) = (page.find("\npom\n").unwrap(), page.find("\nalone\n").unwrap());
    assert!(halted < paused && page.starts_with("[crit] pom: pom-17 is halted\nfor 11 s and "), "{page}");
    assert!(page[paused..].contains("automatic failover is paused"), "{page}");
}

#[test]
fn overview_merges_site_columns_when_there_are_too_many_sites() {
    let mut group = clusters::group_view();
    let member = group.members[0].clone();
    group.members.extend(["a", "b", "c", "d"].map(|site| {
        let mut member = member.clone();
        (member.name, member.site) = (site.parse().unwrap(), Some(site.to_owned()));
        member
    }));
    let status = SystemStatusView::new(clusters::cluster_view(), vec![group]);
    let page = render_text(&overview::render(&status, None, &operator_context()));
    assert!(page.contains("\nPrimary\nReplication\nStandbys\n"), "{page}");
    assert!(page.contains("\n[warn]a detached\n[warn]b detached\n"), "{page}");
}

#[test]
fn group_page_shows_members_runbooks_and_runs() {
    let (mut view, runs) = (clusters::group_view(), [documents::halted().summary, documents::rolled_back().summary]);
    let page = render_text(&group::render(&view, &runs, None, &operator_context()));
    let expected = [
        "db1 db1 · north\n[standby]Standby\n– data movement paused on pomdb1",
        "db2 2 hosts · north\n[primary]Primary",
        "\nweb1\n[crit]Unreachable",
        "\ndb3\n[unknown]Unknown",
        "Plan switchover…\nbaton plan pom switchover",
        "[pause]Halted",
        "[skipped]Rolled back",
    ];
    text::assert_contains(&page, &expected);
    view.open_run = None;
    let because = Fault::new("BTN-0260", "a login is missing on db1.", "Make it.");
    view.runbooks[0].ready = Some(RunbookReadinessView {
        readiness: RunbookReadiness::NotReady { because },
        since: documents::at(0),
        left_out: vec!["p1 asks a person".into()],
    });
    let page = render_text(&group::render(&view, &runs, None, &operator_context()));
    text::assert_contains(&page, &["[warn]Not ready", "a login is missing on db1", "BTN-0260", "p1 asks a person"]);
}

#[test]
fn group_page_shows_remaining_lease_time_only_when_low() {
    let render = |left: u64| {
        let lease = LeaseView {
            lasts: TimeSpan(10_000),
            stop_within: TimeSpan(5_000),
            holders: [("db2".parse().unwrap(), Some(TimeSpan(left)))].into(),
        };
        render_text(&group::render(
            &GroupView { lease: Some(lease), ..healthy_group() },
            &[],
            None,
            &operator_context(),
        ))
    };
    assert!(render(8_400).contains("\nLease held\nlasts 10 s\n"), "{}", render(8_400));
    assert_eq!(render(8_400), render(6_100));
    assert!(render(1_900).contains("\nLease: 1.9 s left\n"), "{}", render(1_900));
}

#[test]
fn halted_run_page_shows_cause_and_available_commands() {
    insta::assert_snapshot!("run_halted", render_run(&documents::halted(), &operator_context()));
}

#[test]
fn forbidden_command_button_is_disabled_with_reason() {
    let mut view = documents::waiting();
    documents::offer(&mut view, [documents::offered_command("approve", " 5", "approve it, as somebody else than ana")]);
    let (operator, approver) = (operator_context(), page_context(OperatorRole::Approver));
    let page = render_run(&view, &operator);
    assert!(page.contains("than ana. Requires the approver role; your role is operator baton approve"), "{page}");
    assert!(render_run(&view, &approver).contains("than ana. baton approve"));
    let own = render_run(&view, &PageRenderContext { user: "ana".into(), ..approver.clone() });
    assert!(own.contains("than ana. You started this run, so another person must approve it baton approve"), "{own}");
    assert!(
        render_run(&view, &PageRenderContext { read_only: true, ..approver }).contains("This console is read-only")
    );
}

#[test]
fn button_is_disabled_when_access_file_denies_its_command() {
    let mut view = documents::waiting();
    let mut approve = documents::offered_command("approve", " 5", "approve it");
    approve.refused = Some("the access file makes eva viewer, and this takes approver.".to_owned());
    documents::offer(&mut view, [approve]);
    let page = render_run(&view, &page_context(OperatorRole::Approver));
    assert!(page.contains("Approve it. Not allowed: the access file makes eva viewer"), "{page}");
}

#[test]
fn run_page_shows_current_primary_and_downtime() {
    let render = |view: &RunView| render_run(view, &operator_context());
    let mut view = documents::transferred();
    let outage = Outage { from: documents::at(13), to: None, within: TimeSpan::from_secs(5) };
    view.outage = Some(outage);
    let page = render(&view);
    assert!(page.contains("Downtime, ongoing\n≤ 1 min 10 s"), "{page}");
    view.outage = Some(Outage { to: Some(documents::at(55)), ..outage });
    let page = render(&view);
    assert!(page.contains("Primary now\ndb2") && page.contains("Downtime\n≤ 42 s"), "{page}");
}

#[test]
fn run_timeline_shows_when_primary_role_moved() {
    let page = render_run(&documents::transferred(), &operator_context());
    assert!(page.contains("Transfer 03:00:14"), "{page}");
}

#[test]
fn run_page_says_when_run_is_aborting_or_step_outcome_is_unknown() {
    let mut view = documents::view("aborting", vec![]);
    view.words.clear();
    let page = render_run(&view, &operator_context());
    assert!(page.contains("pom-17 is aborting\n") && !page.contains("no available commands"), "{page}");
    let page = render_run(&documents::unknown(), &operator_context());
    assert!(page.contains("\nThe outcome of the step is unknown. Check the host;"), "{page}");
}

#[test]
fn waiting_run_page_shows_reason_and_remaining_time() {
    for (view, expected) in [
        (
            documents::waiting(),
            "Step p1 is waiting for an operator: Log off all agents from the system. Is nobody working any more?",
        ),
        (
            documents::transfer_blocked(),
            "db3: out of reach, and may serve until its lease has certainly run out: 12 s more",
        ),
        (
            documents::agent_disconnected(),
            "Step 2 waits for db2: its agent is not connected since 03:00:20. Check that baton-agent is running; the outcome becomes unknown in 1 min",
        ),
        (documents::waiting_for_window(), "Step 2 waits for window maintenance, which opens 2026-11-22 01:00 UTC"),
    ] {
        let page = render_run(&view, &operator_context());
        assert!(page.contains(expected), "no {expected:?} in\n{page}");
        assert!(view.summary.why.is_empty() || !page.contains(&view.summary.why), "the reason is shown twice:\n{page}");
    }
}
