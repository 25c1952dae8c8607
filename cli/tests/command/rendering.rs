//! Golden tests of rendered plans, runs, groups and lists. They need no process and no clock.

use baton_cli::output::{changes, cluster, groups, lost_rows, notifications, plan, run, style::OutputStyle, tree};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    notifications::NotificationSeverity,
    outcome::{DryRunObservation, Fault},
    plan::{PlannedCommandStdin, RunbookKind, StepFailurePolicy, StepOperation},
    readiness::RunbookReadiness,
};
use baton_status::{
    config_drift::ConfigDrift,
    view::{
        AppliedGroupChange, AppliedNotificationConfig, ApplyResultView, ChangeHistoryEntry, ClusterView,
        ConfigDriftView, CoordinatorView, ExternalMonitorHeartbeatView, FailingNotificationChannelView,
        FeatureLevelUpgradeBlocker, GroupView, HostView, JoiningCoordinatorView, LastNotificationDeliveryView,
        NotificationChannelView, NotificationsView, QuarantineReason, RunView, RunbookReadinessView, RunbookView,
        SystemStatusView, TaskDisplayState,
    },
};

use crate::{
    clusters::{cluster_view, group_view, with_alerts},
    documents,
    text::{assert_contains, style},
};

fn tree_of(view: &RunView) -> String {
    tree::render(&tree::RunTreeRenderInput { view, now: view.now, height: None, notice: None }, &style())
}

#[test]
fn run_trees_match_snapshots() {
    insta::assert_snapshot!("tree_running", tree_of(&documents::running()));
    insta::assert_snapshot!("tree_halted", tree_of(&documents::halted()));
    insta::assert_snapshot!("tree_waiting", tree_of(&documents::waiting()));
    insta::assert_snapshot!("tree_unknown", tree_of(&documents::unknown()));
    insta::assert_snapshot!("tree_skipped", tree_of(&documents::skipped()));
    insta::assert_snapshot!("tree_transferred", tree_of(&documents::transferred()));
    insta::assert_snapshot!("tree_rolled_back", tree_of(&documents::rolled_back()));
    insta::assert_snapshot!("tree_awaiting", tree_of(&documents::waiting_for_window()));
    insta::assert_snapshot!("tree_crowded", tree_of(&documents::many_hosts()));
}

#[test]
fn run_tree_renders_in_ascii_and_color() {
    let view = documents::unknown();
    let frame = tree::RunTreeRenderInput {
        view: &view,
        now: view.now,
        height: None,
        notice: Some("Asking 127.0.0.1:7402 for 0.5s"),
    };
    let ascii = OutputStyle { unicode: false, width: 72, ..style() };
    let output = tree::render(&frame, &ascii);
    assert!(output.is_ascii(), "{output}");
    insta::assert_snapshot!("tree_ascii", output);
    let coloured = tree::render(&frame, &OutputStyle { color: true, ..style() });
    insta::assert_snapshot!("tree_coloured", coloured.replace('\x1b', "^"));
}

#[test]
fn run_tree_fits_screen_and_keeps_active_steps() {
    for view in [documents::running(), documents::halted(), documents::many_hosts(), documents::rolled_back()] {
        for width in [40, 60, 100] {
            for height in [16, 20, 24, 60] {
                let output_style = OutputStyle { width, ..style() };
                let frame = tree::RunTreeRenderInput { view: &view, now: view.now, height: Some(height), notice: None };
                let output = tree::render(&frame, &output_style);
                let lines: Vec<&str> = output.lines().collect();
                let widest = lines.iter().map(|line| line.chars().count()).max().unwrap();
                assert!(widest <= width, "{widest} > {width}\n{output}");
                assert!(lines.len() < height || height == 16, "{} lines on {height}\n{output}", lines.len());
            }
        }
    }
    let view = documents::running();
    let frame = tree::RunTreeRenderInput { view: &view, now: view.now, height: Some(12), notice: None };
    insta::assert_snapshot!("tree_small", tree::render(&frame, &style()));
}

#[test]
fn elapsed_time_advances_between_run_updates() {
    let view = documents::running();
    let later = view.now.plus(baton_model::time::TimeSpan::from_secs(60));
    let output =
        tree::render(&tree::RunTreeRenderInput { view: &view, now: later, height: None, notice: None }, &style());
    assert!(output.contains("2:23"), "{output}");
}

#[test]
fn blocked_promotion_lists_hosts_not_yet_confirmed_as_stopped() {
    let view = documents::transfer_blocked();
    let expected = "\nstep 3 waits until the old primary is confirmed stopped; the run halts in 13:47
  db1: its agent does not see pom (failed: connection refused) stopped
  db3: out of reach, and may serve until its lease has certainly run out: 12.0s more
  baton abort pom-17 --reason …  undo what was done, and end\n";
    let output = tree_of(&view);
    assert!(output.ends_with(expected), "{output}");
    assert!(run::show(&view, &style()).contains(expected));
    // The suggested commands are printed exactly as the coordinator sends them.
    let mut view = view;
    let description = "if you know that those out of reach serve no more";
    documents::offer(&mut view, [documents::offered_command("override", " lease", description)]);
    let expected = "12.0s more
  baton override pom-17 lease --reason …  if you know that those out of reach serve no more
  baton abort pom-17 --reason …  undo what was done, and end\n";
    let output = tree_of(&view);
    assert!(output.ends_with(expected), "{output}");
    // The live view omits a wait that has only just begun, because moving the primary role normally takes little time.
    let frame = tree::RunTreeRenderInput { view: &view, now: documents::at(12), height: None, notice: None };
    assert!(!tree::render(&frame, &style()).contains("is confirmed stopped"));
    let logged = changes::between(None, &view, &style()).join("\n");
    assert!(logged.contains("pom-17 3 waits for db3: out of reach, and may serve"), "{logged}");
}

#[test]
fn disconnected_agent_is_shown_with_host_and_deadline() {
    let view = documents::agent_disconnected();
    let output = tree_of(&view);
    assert!(output.contains("⠋ db2  mssql.ag.failover: its agent is not connected\n"), "{output}");
    let expected =
        "\nstep 2 waits for db2: its agent is not connected since 03:00:20. Check that baton-agent is running;
the outcome becomes unknown in 1:00
  baton abort pom-17";
    assert!(output.contains(expected), "{output}");
    // The live view does not show that an agent has just disconnected. The log-style output, used when stdout is not a
    // terminal, does report it if the agent was running a task.
    let frame = tree::RunTreeRenderInput { view: &view, now: documents::at(21), height: None, notice: None };
    assert!(!tree::render(&frame, &style()).contains("waits for db2"));
    let mut before = view.clone();
    before.steps[2].waits.clear();
    let logged = changes::between(Some(&before), &view, &style());
    assert_eq!(logged, ["03:01:23  pom-17 2 db2: mssql.ag.failover: its agent is not connected"]);
}

#[test]
fn retried_task_shows_old_error_labeled_as_previous_attempt() {
    let before = documents::halted();
    let mut view = before.clone();
    let failed = view.steps.iter().position(|step| step.tasks.iter().any(|task| task.fault.is_some()));
    let failed = failed.expect("the halted run has a failed task");
    (view.steps[failed].tasks[0].state, view.steps[failed].tasks[0].attempt) = (TaskDisplayState::Dispatched, 3);
    let logged = changes::between(Some(&before), &view, &style()).join("\n");
    for expected in [logged, tree_of(&view)] {
        assert!(expected.contains("previous attempt: BTN-0731 "), "{expected}");
    }
    // A task is pending again while its retry is queued, or while the run waits for a decision on other tasks. It still
    // shows the previous attempt's error.
    (view.steps[failed].tasks[0].state, view.steps[failed].tasks[0].attempt) = (TaskDisplayState::Pending, 2);
    assert!(tree_of(&view).contains("previous attempt: BTN-0731 "), "{}", tree_of(&view));
}

#[test]
fn show_command_lists_run_inputs_overrides_and_history() {
    let mut view = documents::halted();
    view.inputs = [("copy".to_owned(), serde_json::json!(false))].into();
    view.overrides = [("window".to_owned(), "the manager said so".to_owned())].into();
    let ended =
        ChangeAuthor { who: baton_model::author::ChangeActor::Agent("db2".parse().unwrap()), ..documents::ana(72, "") };
    view.history.push(ChangeHistoryEntry { author: ended, what: "halted: step 2 failed on db2".into() });
    let output = run::show(&view, &style());
    let expected = [
        "\ninput     copy = false\noverride  window, reason: the manager said so\n",
        // The last history entry was caused by a report from the agent on db2. It must still be attributed to the run
        // (`pom-17`), not to that agent.
        "2026-11-21 03:01:12  pom-17  halted: step 2 failed on db2\n",
    ];
    assert_contains(&output, &expected);
}

#[test]
fn run_changes_render_as_log_lines() {
    let mut views = vec![documents::waiting(), documents::running(), documents::halted(), documents::transferred()];
    views.push(documents::finished(documents::transferred(), "succeeded", ""));
    let mut before: Option<&RunView> = None;
    let mut log = Vec::new();
    for view in &views {
        log.extend(changes::between(before, view, &style()));
        assert_eq!(changes::between(Some(view), view, &style()), Vec::<String>::new(), "nothing changed");
        before = Some(view);
    }
    insta::assert_snapshot!("changes", log.join("\n"));
}

#[test]
fn run_details_and_run_list_match_snapshots() {
    insta::assert_snapshot!("show_halted", run::show(&documents::halted(), &style()));
    insta::assert_snapshot!("show_awaiting", run::show(&documents::waiting_for_window(), &style()));
    let runs = [documents::waiting(), documents::halted(), documents::rolled_back()].map(|view| view.summary);
    insta::assert_snapshot!("runs", run::list(&runs, &style()));
}

/// The history entry that ends or halts a run is attributed to the run itself. It must not be attributed to whichever
/// agent sent the last task report.
#[test]
fn run_history_does_not_name_agent_as_author_of_run_result() {
    for event in ["the run is over: succeeded", "succeeded", "halted: step 2 failed on db2"] {
        let mut ended = documents::rolled_back();
        let author = ChangeAuthor {
            who: ChangeActor::Agent("db2".parse().unwrap()),
            when: documents::at(80),
            why: String::new(),
        };
        ended.history.push(ChangeHistoryEntry { author, what: event.into() });
        let output = run::show(&ended, &style());
        let line = output.lines().find(|line| line.ends_with(event)).unwrap_or_else(|| panic!("{output}"));
        assert!(line.contains("  pom-17  ") && !line.contains("db2  "), "{line}");
    }
}

#[test]
fn rendered_plans_match_snapshots() {
    insta::assert_snapshot!("plan_planned", plan::render(&documents::plan(RunbookKind::Planned), &style()));
    insta::assert_snapshot!("plan_of_a_night", plan::render(&documents::plan_with_window(), &style()));
    insta::assert_snapshot!("plan_forced", plan::render(&documents::plan(RunbookKind::Forced), &style()));
}

/// A maintenance runbook can take a target (`--to`) without moving the primary role. Its plan must say that the primary
/// stays the same.
#[test]
fn plan_without_promotion_says_that_primary_stays_unchanged() {
    let mut view = documents::plan(RunbookKind::Maintenance);
    view.plan
        .stages
        .retain(|stage| !stage.steps.iter().any(|step| matches!(step.work, StepOperation::Transfer { .. })));
    let output = plan::render(&view, &style());
    assert!(output.contains("db1 stays primary, db2 is the target"), "{output}");
}

#[test]
fn plan_describes_failing_check_as_condition_not_met_yet() {
    let mut view = documents::plan(RunbookKind::Planned);
    let StepOperation::Act { tasks } = &mut view.plan.stages[2].steps[1].work else {
        panic!("the step runs an action")
    };
    tasks[0].action = "service.stopped".into();
    view.observations[3].observation = Some(DryRunObservation::Differs { change: "POM is active".into() });
    let output_style = OutputStyle { width: OutputStyle::UNLIMITED_WIDTH, ..style() };
    let output = plan::render(&view, &output_style);
    let expected = "· db2  condition not met yet; the run waits or halts here if it stays unmet: POM is active";
    assert!(output.contains(expected), "{output}");
    view.plan.stages[2].steps[1].on_failure = StepFailurePolicy::Continue;
    let output = plan::render(&view, &output_style);
    let expected = "· db2  condition not met yet; the run continues even if it stays unmet: POM is active";
    assert!(output.contains(expected), "{output}");
}

#[test]
fn command_stdin_is_shown_in_plan_and_run() {
    let mut view = documents::plan(RunbookKind::Planned);
    let StepOperation::Act { tasks } = &mut view.plan.stages[5].steps[0].work else {
        panic!("the step runs an action")
    };
    tasks[0].params = serde_json::json!({ "argv": ["/usr/bin/mariadb"], "stdin": "STOP SLAVE;\nDROP DATABASE old;\n" });
    let given = PlannedCommandStdin::of(tasks);
    let expected = "      standard input:\n        | STOP SLAVE;\n        | DROP DATABASE old;\n";
    let output = plan::render(&view, &style());
    assert!(output.contains(expected), "{output}");
    let mut view = documents::halted();
    view.steps[2].stdin = given;
    let output = run::show(&view, &style());
    assert!(output.contains(expected), "{output}");
}

#[test]
fn cluster_and_group_command_output_matches_snapshots() {
    let group = group_view();
    let status = SystemStatusView::new(cluster_view(), vec![group.clone()]);
    let waits = with_alerts(GroupView { open_run: Some(documents::waiting_for_window().summary), ..group.clone() });
    let waiting = SystemStatusView::new(cluster_view(), vec![waits.clone()]);
    insta::assert_snapshot!("status_awaiting", groups::status(&waiting, &style()));
    assert!(
        groups::group(&waits, &style()).contains("pom-17 (switchover) is running: step 2 waits for window maintenance")
    );
    let leaderless = ClusterView { leader: None, ..cluster_view() };
    insta::assert_snapshot!("status", groups::status(&status, &style()));
    insta::assert_snapshot!("status_empty", groups::status(&SystemStatusView::new(leaderless, vec![]), &style()));
    insta::assert_snapshot!("status_group", groups::group(&group, &style()));
    let hosts: Vec<HostView> = group.members.into_iter().flat_map(|member| member.hosts).collect();
    insta::assert_snapshot!("hosts", groups::hosts(&hosts, &style()));
    insta::assert_snapshot!("cluster_members", cluster::members(&cluster_view(), &style()));
    let mut two_versions = cluster_view();
    two_versions.members[1].behind = Some(FeatureLevelUpgradeBlocker::Older);
    two_versions.members[2].behind = Some(FeatureLevelUpgradeBlocker::Silent);
    let mut one_silent = cluster_view();
    one_silent.members[2].silent = true;
    one_silent.members[1].apart = Some(QuarantineReason::Disk);
    let output = cluster::members(&one_silent, &style());
    assert!(output.contains("c2.example.org:7400  lost its disk  4711"), "{output}");
    one_silent.members[1] = CoordinatorView { apart: None, spare: true, ..one_silent.members[1].clone() };
    one_silent.waiting.push(JoiningCoordinatorView { name: "c4".into(), address: "c4:7400".into() });
    let output = cluster::members(&one_silent, &style());
    assert!(output.contains("non-voter") && output.contains("c4:7400              waiting to join"), "{output}");
    assert!(output.contains("c3.example.org:7400  unreachable      unknown"), "{output}");
    one_silent.revoked.insert("agent/db9".to_owned(), documents::at(0));
    let output = cluster::members(&one_silent, &style());
    assert!(output.ends_with("\nrevoked: certificates of agent/db9 issued before 2026-11-21 03:00:00\n"), "{output}");
    insta::assert_snapshot!("cluster_members_of_two_versions", cluster::members(&two_versions, &style()));
    let change = |group: &str, change: &str| AppliedGroupChange {
        group: group.parse().unwrap(),
        change: change.into(),
        revision: 3,
        runbooks: vec!["failover".parse().unwrap(), "switchover".parse().unwrap()],
        warnings: vec![],
    };
    let changes = vec![change("pom", "changed"), change("other", "unchanged")];
    let mut applied = ApplyResultView { changes, access: None, notices: None };
    insta::assert_snapshot!("applied", groups::applied(&applied, &style()));
    applied.changes.clear();
    applied.access = Some("changed".into());
    applied.notices = Some(AppliedNotificationConfig { change: "created".into(), revision: 1, warnings: vec![] });
    assert_eq!(groups::applied(&applied, &style()), "access file changed\nnotifications created, at revision 1\n");
}

pub fn notices_view() -> NotificationsView {
    let delivery = LastNotificationDeliveryView { at: documents::at(83), says: "service is down".into() };
    let channel = NotificationChannelView {
        name: "pager".parse().unwrap(),
        way: "webhook".into(),
        from: NotificationSeverity::Critical,
        groups: vec![],
        quiet: None,
        heard: Some(delivery),
        test_passed: Some(true),
        owed: 0,
        mute: None,
    };
    let applied = ChangeAuthor { who: ChangeActor::Operator("ana".into()), when: documents::at(0), why: String::new() };
    NotificationsView { notices: "shop".parse().unwrap(), revision: 2, applied, channels: vec![channel], alive: None }
}

#[test]
fn failing_notification_channel_is_shown_with_reason() {
    let mut view = notices_view();
    let channel = &mut view.channels[0];
    channel.mute = Some(FailingNotificationChannelView {
        channel: channel.name.clone(),
        since: documents::at(83),
        why: "BTN-0243 10.0.0.7:443 answered 403 Forbidden.".into(),
    });
    let output = notifications::channels(&view, &style());
    assert!(output.starts_with("shop, at revision 2 by ana\n"), "{output}");
    let last = output.lines().last().unwrap();
    assert!(last.starts_with("pager has been failing since ") && last.ends_with("answered 403 Forbidden."), "{output}");
    view.alive = Some(ExternalMonitorHeartbeatView { at: None, why: Some("BTN-0242 no route.".into()) });
    assert!(notifications::channels(&view, &style()).contains("last heartbeat: none yet: BTN-0242 no route.\n"));
    view.channels.clear();
    assert!(notifications::channels(&view, &style()).contains("no notifications are sent"));
}

#[test]
fn status_and_hosts_commands_fit_eighty_columns() {
    let output_style = OutputStyle { width: 80, ..style() };
    let grown = |number: usize| {
        let mut group = group_view();
        group.name = format!("telephony-north-{number}").parse().unwrap();
        group.description = "Everything that rings, and everything that is written down about it".repeat(2);
        group.members.extend(group_view().members.into_iter().filter(|member| !member.primary));
        let why = "redis-cli -e -h 10.0.0.22 EVAL if string.find(redis.call('INFO','replication'),'role:slave') then 1";
        group.warnings = vec![why.into(), "sample ag of pomdb1 is 45 s old (asked every 10s)".into()];
        with_alerts(group)
    };
    let groups: Vec<GroupView> = (1..=20).map(grown).collect();
    let mut hosts: Vec<HostView> = groups[0].members.iter().flat_map(|member| member.hosts.clone()).collect();
    hosts[0].groups = groups.iter().map(|group| group.name.clone()).collect();
    let mut outputs = vec![groups::group(&groups[0], &output_style), groups::hosts(&hosts, &output_style)];
    outputs.push(groups::status(&SystemStatusView::new(cluster_view(), groups), &output_style));
    for output in &outputs {
        let widest = output.lines().map(|line| line.chars().count()).max().unwrap();
        assert!(widest <= 80, "{widest} columns\n{output}");
    }
    let headings = "GROUP               PRIMARY  SINCE";
    assert!(outputs[2].contains(headings), "{}", outputs[2]);
    // Addresses must not wrap, because operators copy them.
    assert!(outputs[1].contains("15 more") && outputs[1].contains("db1.example.org"), "{}", outputs[1]);
}

#[test]
fn group_status_lists_configuration_drift_per_host() {
    let differences = ConfigDrift { missing: vec!["/etc/app.conf".into()], ..ConfigDrift::default() };
    let drift = ConfigDriftView {
        name: "files".parse().unwrap(),
        host: "db3".parse().unwrap(),
        with: "db2".parse().unwrap(),
        since: documents::at(30),
        differences,
        unknown: String::new(),
        only_told: true,
    };
    let output = groups::group(&GroupView { alike: vec![drift], ..group_view() }, &style());
    let line = "files  db3   db2       2026-11-21 03:00:30  lacks /etc/app.conf\n";
    assert!(output.contains(line), "{output}");
}

#[test]
fn status_shows_each_runbooks_readiness_with_time_and_reason() {
    let ready = |readiness: RunbookReadiness, left_out: &[&str]| {
        let left_out = left_out.iter().map(|name| (*name).to_owned()).collect();
        Some(RunbookReadinessView { readiness, since: documents::at(30), left_out })
    };
    let because = Fault::new("BTN-0260", "precheck \"Login\" does not hold: on db1 is needed: a row.", "Make it");
    let mut group = group_view();
    let switchover = group.runbooks.remove(0);
    let runbook = |name: &str, ready| RunbookView { name: name.parse().unwrap(), ready, ..switchover.clone() };
    group.runbooks = vec![
        runbook("failover", ready(RunbookReadiness::Ready, &["Is it gone", "Nobody answers"])),
        runbook("rejoin", ready(RunbookReadiness::NotTried { because: "it asks for member".into() }, &[])),
    ];
    let status =
        |group: &GroupView| groups::status(&SystemStatusView::new(cluster_view(), vec![group.clone()]), &style());
    assert!(status(&group).ends_with("\nready: 1 of 1 group\n"), "{}", status(&group));
    group.runbooks.push(runbook("switchover", ready(RunbookReadiness::NotReady { because }, &[])));
    assert!(
        status(&group).ends_with("\nready: 0 of 1 group; not ready: pom (\"baton status GROUP\" says why)\n"),
        "{}",
        status(&group)
    );
    let output = groups::group(&with_alerts(group), &OutputStyle { width: OutputStyle::UNLIMITED_WIDTH, ..style() });
    let expected = [
        "!  not ready: switchover: precheck \"Login\" does not hold: on db1 is needed: a row (BTN-0260)\n",
        "failover    yes          2026-11-21 03:00  Is it gone; Nobody answers\n",
        "rejoin      not checked  2026-11-21 03:00  it asks for member\n",
        "switchover  no           2026-11-21 03:00  BTN-0260 precheck \"Login\" does not hold: on db1 is needed: a row. Make it\n",
    ];
    assert_contains(&output, &expected);
}

#[test]
fn suggested_command_is_never_wrapped() {
    let back = "baton run pom resume-data-movement --to db1";
    let mut group = group_view();
    (group.open_run, group.members[0].way_back) = (None, Some(back.into()));
    group.members[0].hosts[0].reached_by = vec!["c1".into()];
    let output = |width: usize| groups::group(&with_alerts(group.clone()), &OutputStyle { width, ..style() });
    assert!(output(80).contains(&format!("\n   since 2026-11-21 03:00:30  {back}\n")), "{}", output(80));
    for narrow in [60, 40] {
        assert!(output(narrow).contains(&format!("03:00:30\n   {back}\n")), "{}", output(narrow));
    }
}

#[test]
fn lost_rows_render_as_tables() {
    let lost = [
        lost_rows::DatabaseLostRows::read(
            "fdb",
            "table,kind,key,row\npublic.session,INSERT,id=7,\"{\"\"id\"\": 7}\"\n",
        ),
        lost_rows::DatabaseLostRows::read("edb", "table,kind,key,row\n"),
    ];
    insta::assert_snapshot!("lost_rows", lost_rows::tables(&lost, &style()));
}

#[test]
fn group_status_shows_synchronous_standbys_and_diverged_members() {
    let status = |required_acks: u8, changing: bool, disabled: bool| {
        let replication = serde_json::json!({
            "required_acks": required_acks, "standbys": ["pg2", "pg3"], "configured_acks": 1, "changing": changing,
            "disabled": disabled, "fencing": "lease", "failsafe_mode": false, "possibly_diverged": ["db1"],
        });
        let replication = Some(serde_json::from_value(replication).unwrap());
        groups::group(&with_alerts(GroupView { replication, ..group_view() }), &style())
    };
    for (output, line) in [
        (status(1, false, false), "synchronous: any 1 of pg2, pg3\n"),
        (status(1, true, false), "synchronous: any 1 of pg2, pg3 (changing)\n"),
        (status(0, false, true), "synchronous: off (turned off by an operator)\n"),
        (status(1, false, false), "possibly diverged: db1\n"),
    ] {
        assert!(output.contains(line), "{output}");
    }
}
