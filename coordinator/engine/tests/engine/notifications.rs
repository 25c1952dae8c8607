//! Tests when alert notifications are sent: after an initial delay, when the alert is resolved, as reminders, and after
//! a leader change.

use baton_engine::{
    codec,
    command::{DefinitionSource, DeliveredNotification, LogCommand, Proposal, ProposalResult, RaisedAlert},
    notifications::{AlertTracker, PendingNotification, expired_alerts, pending_notifications},
    state::notifications::OPEN_ALERTS_MAX,
};
use baton_model::{
    author::ChangeAuthor,
    ids::ChannelName,
    notifications::{NotificationChannel, NotificationSeverity},
    outcome::TaskOutcome,
    plan::PlanStep,
    time::TimeSpan,
};
use baton_status::alert::Alert;
use serde_json::{Value, json};

use crate::{fixture::*, golden::assert_golden, windows::window};

fn source() -> DefinitionSource {
    DefinitionSource { path: "notices.yaml".to_owned(), text: "notices: shop".to_owned() }
}

fn fixture_with_notification_file() -> EngineFixture {
    let mut fixture = EngineFixture::at_level(5);
    assert_eq!(
        fixture.propose(LogCommand::DefineNotices { source: source(), events: false }),
        ProposalResult::Defined { revision: 1 }
    );
    fixture
}

fn channel(more: Value) -> NotificationChannel {
    let mut channel = json!({ "program": ["/bin/notify"] });
    channel.as_object_mut().expect("fields").extend(more.as_object().expect("fields").clone());
    serde_json::from_value(channel).expect("a channel")
}

fn with_pager(settings: Value) -> (EngineFixture, AlertTracker, NotificationChannel) {
    (fixture_with_notification_file(), AlertTracker::default(), channel(settings))
}

fn alert(key: &str, severity: &str) -> Alert {
    serde_json::from_value(json!({ "key": key, "grade": severity, "group": "pom", "says": format!("{key} is so") }))
        .expect("a valid alert")
}

/// Simulates one of the leader's periodic alert checks that observes `alerts`, and applies the resulting Raft log
/// entry.
fn check_alerts(fixture: &mut EngineFixture, tracker: &mut AlertTracker, alerts: &[Alert]) {
    let open_alerts = fixture.state.notices.as_ref().expect("a notification file is applied").noted.clone();
    let changes = tracker.update(alerts, &open_alerts, fixture.now);
    let note = LogCommand::NoteMatters { begun: changes.raised, ended: changes.resolved, forgotten: Vec::new() };
    fixture.propose_as_leader(note);
}

/// Observes `alerts` now, and again after `seconds`.
fn observe_for(fixture: &mut EngineFixture, tracker: &mut AlertTracker, alerts: &[Alert], seconds: u64) {
    check_alerts(fixture, tracker, alerts);
    fixture.advance_clock(seconds);
    check_alerts(fixture, tracker, alerts);
}

fn pending(fixture: &EngineFixture, channel: &NotificationChannel) -> Vec<PendingNotification> {
    pending_notifications(&fixture.state, &name("shop"), &name("pager"), channel, fixture.now)
}

/// Formats each notification as `KEY STATE SEQUENCE`.
fn summarize(pending_list: &[PendingNotification]) -> String {
    let format_one = |PendingNotification { notification: notice, .. }: &PendingNotification| {
        format!("{} {} {}", notice.key, notice.state.as_str(), notice.turn)
    };
    pending_list.iter().map(format_one).collect::<Vec<_>>().join(", ")
}

/// Delivers all pending notifications to the channel.
fn deliver(fixture: &mut EngineFixture, channel: &NotificationChannel) -> String {
    let pending_list = pending(fixture, channel);
    let delivered = pending_list.iter().map(|pending_list| pending_list.delivered.clone()).collect();
    fixture.propose(LogCommand::RecordTold { channel: name("pager"), taken: delivered });
    summarize(&pending_list)
}

#[test]
fn notification_names_the_run_of_its_stored_alert() {
    let mut fixture = EngineFixture::new();
    fixture.propose(LogCommand::DefineNotices { source: source(), events: true });
    let run = fixture.start_steps([action_step("1", &["h1"])]);

    let event = pending(&fixture, &channel(json!({ "from": "info" }))).remove(0).notification;
    assert_eq!(event.command.as_deref(), Some("baton show pom-1"), "released versions have stored this text");
    assert_eq!(event.run, Some(run));
}

#[test]
fn persistent_alert_is_notified_once_after_debounce() {
    let (mut fixture, mut tracker, pager) = with_pager(json!({}));
    let down = [alert("pom/serving/db", "critical")];
    check_alerts(&mut fixture, &mut tracker, &down);
    assert_eq!(summarize(&pending(&fixture, &pager)), "", "a brief outage is not notified");
    fixture.advance_clock(29);
    check_alerts(&mut fixture, &mut tracker, &[]);
    fixture.advance_clock(1);
    check_alerts(&mut fixture, &mut tracker, &down);
    assert_eq!(summarize(&pending(&fixture, &pager)), "", "time without the alert does not count");
    fixture.advance_clock(30);
    check_alerts(&mut fixture, &mut tracker, &down);
    assert_eq!(deliver(&mut fixture, &pager), "pom/serving/db open 1");
    check_alerts(&mut fixture, &mut tracker, &down);
    assert_eq!(deliver(&mut fixture, &pager), "", "the alert was already notified");
    // A brief absence does not resolve an alert.
    for (seconds, expected) in [(0, ""), (59, ""), (1, "pom/serving/db ended 2")] {
        fixture.advance_clock(seconds);
        check_alerts(&mut fixture, &mut tracker, &[]);
        assert_eq!(summarize(&pending(&fixture, &pager)), expected, "{seconds}");
    }
    let channels = [(name("pager"), pager.clone())].into();
    assert_eq!(
        expired_alerts(&fixture.state, &channels, fixture.now),
        [""; 0],
        "the channel has not been notified of the resolution"
    );
    deliver(&mut fixture, &pager);
    assert_eq!(expired_alerts(&fixture.state, &channels, fixture.now), ["pom/serving/db"]);
    let forgotten = vec!["pom/serving/db".to_owned()];
    fixture.propose(LogCommand::NoteMatters { begun: Vec::new(), ended: Vec::new(), forgotten });
    assert!(fixture.state.notices.as_ref().is_some_and(|notifications| notifications.noted.is_empty()));
}

/// Regression test: a server that crashed 30 seconds after each start was down for most of a night, and no notification
/// was sent.
#[test]
fn flapping_alert_is_notified_after_enough_cumulative_time() {
    let (mut fixture, mut tracker, pager) = with_pager(json!({}));
    let down = [alert("pom/serving/db", "critical")];
    for (seconds, is_down, expected) in [
        (0, true, ""),
        (20, true, ""),
        (5, false, ""),
        (5, true, ""),
        (9, true, ""),
        (1, true, "pom/serving/db open 1"),
    ] {
        fixture.advance_clock(seconds);
        check_alerts(&mut fixture, &mut tracker, if is_down { &down } else { &[] });
        assert_eq!(summarize(&pending(&fixture, &pager)), expected, "{seconds}");
    }
}

#[test]
fn new_leader_resends_unconfirmed_notification_with_same_id() {
    let (mut fixture, mut tracker, pager) = with_pager(json!({}));
    let down = [alert("pom/serving/db", "critical")];
    observe_for(&mut fixture, &mut tracker, &down, 30);
    let sent = pending(&fixture, &pager);
    // The new leader sees the alert for the first time, with slightly different text.
    let (mut next, mut seen) = (AlertTracker::default(), down.clone());
    seen[0].says = "pom/serving/db is so, for a minute".to_owned();
    fixture.advance_clock(3);
    check_alerts(&mut fixture, &mut next, &seen);
    assert_eq!(pending(&fixture, &pager), sent);
    deliver(&mut fixture, &pager);
    assert_eq!(summarize(&pending(&fixture, &pager)), "");
    // A new leader resolves no alerts during its warm-up period, because it may not have heard from every host yet.
    fixture.advance_clock(60);
    check_alerts(&mut fixture, &mut next, &[]);
    fixture.advance_clock(56);
    check_alerts(&mut fixture, &mut next, &[]);
    assert_eq!(summarize(&pending(&fixture, &pager)), "");
    fixture.advance_clock(4);
    check_alerts(&mut fixture, &mut next, &[]);
    assert_eq!(summarize(&pending(&fixture, &pager)), "pom/serving/db ended 2");
    // When an alert with the same key is raised later, it counts as a new alert.
    deliver(&mut fixture, &pager);
    fixture.propose(LogCommand::NoteMatters {
        begun: Vec::new(),
        ended: Vec::new(),
        forgotten: vec![down[0].key.clone()],
    });
    observe_for(&mut fixture, &mut next, &down, 30);
    let again = pending(&fixture, &pager);
    assert_eq!(summarize(&again), "pom/serving/db open 1");
    assert_ne!(again[0].notification.id(), sent[0].notification.id());
}

#[test]
fn critical_alert_notification_repeats_until_operator_acts() {
    let (mut fixture, mut tracker, pager) = with_pager(json!({}));
    let alerts = [alert("pom/serving/db", "critical"), alert("pom/member/db2", "warning")];
    observe_for(&mut fixture, &mut tracker, &alerts, 60);
    assert_eq!(deliver(&mut fixture, &pager), "pom/serving/db open 1, pom/member/db2 open 1");
    fixture.advance_clock(15 * 60 - 1);
    assert_eq!(deliver(&mut fixture, &pager), "");
    fixture.advance_clock(1);
    assert_eq!(deliver(&mut fixture, &pager), "pom/serving/db open 2");
    fixture.advance_clock(15 * 60);
    fixture.set_automatic(baton_engine::command::AutomaticFailoverAction::Pause);
    assert_eq!(deliver(&mut fixture, &pager), "", "an operator is handling it");
    // An alert whose severity increases is notified immediately.
    check_alerts(
        &mut fixture,
        &mut tracker,
        &[alert("pom/serving/db", "critical"), alert("pom/member/db2", "critical")],
    );
    assert_eq!(deliver(&mut fixture, &pager), "pom/member/db2 open 2");
}

#[test]
fn certificate_expiry_alert_repeats_daily() {
    let (mut fixture, mut tracker, pager) = with_pager(json!({}));
    let ends = [alert("pom/certificates", "critical")];
    observe_for(&mut fixture, &mut tracker, &ends, 60);
    assert_eq!(deliver(&mut fixture, &pager), "pom/certificates open 1");
    fixture.advance_clock(86_400 - 1);
    assert_eq!(deliver(&mut fixture, &pager), "");
    fixture.advance_clock(1);
    assert_eq!(deliver(&mut fixture, &pager), "pom/certificates open 2");
}

#[test]
fn channel_receives_only_notifications_allowed_by_filters_and_quiet_hours() {
    let (mut fixture, mut tracker) = (fixture_with_notification_file(), AlertTracker::default());
    let alerts =
        [alert("pom/serving/db", "critical"), alert("pom/member/db2", "warning"), alert("notices/pager", "warning")];
    observe_for(&mut fixture, &mut tracker, &alerts, 120);
    let all = "pom/serving/db open 1, pom/member/db2 open 1";
    let critical = "pom/serving/db open 1";
    // The fixture's clock now reads 2023-11-14 22:15 UTC, which is inside quiet hours that start at 22:00.
    let quiet = |from: &str, to: &str| json!({ "quiet": { "from": from, "to": to, "time_zone": "UTC" } });
    for (wanted, expected) in [
        (json!({}), all),
        (json!({ "from": "critical" }), critical),
        (json!({ "groups": ["pom"] }), all),
        (json!({ "groups": ["other"] }), ""),
        (quiet("22:00", "07:00"), critical),
        (quiet("23:00", "07:00"), all),
    ] {
        assert_eq!(summarize(&pending(&fixture, &channel(wanted.clone()))), expected, "{wanted}");
    }
    // After quiet hours the channel gets the queued notifications, including those for resolved alerts.
    let night = channel(quiet("22:00", "07:00"));
    deliver(&mut fixture, &night);
    fixture.advance_clock(60);
    check_alerts(&mut fixture, &mut tracker, &alerts[..1]);
    fixture.advance_clock(60);
    check_alerts(&mut fixture, &mut tracker, &alerts[..1]);
    assert_eq!(deliver(&mut fixture, &night), "");
    fixture.advance_clock(9 * 3600);
    let queued = summarize(&pending(&fixture, &night));
    assert!(queued.ends_with("pom/member/db2 ended 1"), "{queued}");
}

#[test]
fn run_events_are_delivered_once_to_subscribed_channels_only() {
    let events = |wanted: bool| {
        let mut fixture = EngineFixture::new();
        fixture.propose(LogCommand::DefineNotices { source: source(), events: wanted });
        fixture.start_steps([transfer("1", false)]);
        let step = PlanStep { window: Some(window("night", &[(0, 60)])), ..action_step("1", &["h1"]) };
        let run = fixture.start_steps([step]);
        fixture.propose(LogCommand::OverrideGuard { run: run.clone(), guard: "window".to_owned() });
        fixture.report(&run, "1@h1#1", TaskOutcome::Failed);
        fixture.abort(&run);
        let chat = channel(json!({ "from": "info" }));
        let pending_list = pending(&fixture, &chat);
        assert!(pending(&fixture, &channel(json!({}))).is_empty());
        deliver(&mut fixture, &chat);
        assert!(pending(&fixture, &chat).is_empty());
        assert_eq!(
            expired_alerts(&fixture.state, &[(name("pager"), chat)].into(), fixture.now).len(),
            pending_list.len()
        );
        let describe = |pending_list: &PendingNotification| {
            format!("{} {}", pending_list.notification.state.as_str(), pending_list.notification.message)
        };
        pending_list.iter().map(describe).collect::<Vec<_>>()
    };
    assert_eq!(events(false), [""; 0]);
    let mut messages = events(true);
    messages.sort();
    assert_eq!(
        messages,
        [
            "event pom-1 (move) has succeeded",
            "event pom-1 (move) started, by anna: because",
            "event pom-2 (move) started, by anna: because",
            "event pom-2 (move) was aborted",
            "event safety check window of pom-2 was overridden, by anna: because",
            "event the role has moved to db2",
        ]
    );
}

/// Regression test. Nightly failover drills in a hundred groups raised many minor alerts. The alerts stayed queued,
/// because their chat channel was in its quiet hours. They reached the limit on open alerts, and critical alerts were
/// then dropped.
#[test]
fn low_severity_alerts_leave_capacity_for_critical_alerts() {
    let (mut fixture, mut tracker, pager) = with_pager(json!({ "from": "critical" }));
    let since = fixture.now;
    for severity in [NotificationSeverity::Info, NotificationSeverity::Warning] {
        let note = |number: usize| RaisedAlert {
            key: format!("pom/{}/{number}", severity.as_str()),
            grade: severity,
            group: Some(group()),
            since,
            says: "condition holds".to_owned(),
            command: None,
        };
        let begun = (0..OPEN_ALERTS_MAX).map(note).collect();
        fixture.propose(LogCommand::NoteMatters { begun, ended: Vec::new(), forgotten: Vec::new() });
    }
    let down = [alert("pom/serving/db", "critical")];
    observe_for(&mut fixture, &mut tracker, &down, 30);
    assert_eq!(summarize(&pending(&fixture, &pager)), "pom/serving/db open 1");
}

#[test]
fn alerts_are_recorded_only_after_notification_config_is_applied() {
    let mut fixture = EngineFixture::new();
    let note = LogCommand::NoteMatters { begun: Vec::new(), ended: vec!["a".to_owned()], forgotten: Vec::new() };
    assert_eq!(fixture.propose(note), ProposalResult::Already);
    let mut define = |path: &str, text: &str| {
        let source = DefinitionSource { path: path.to_owned(), text: text.to_owned() };
        fixture.propose(LogCommand::DefineNotices { source, events: false })
    };
    assert_eq!(define("a.yaml", "notices: a"), ProposalResult::Defined { revision: 1 });
    assert_eq!(define("ci/a.yaml", "notices: a"), ProposalResult::Already);
    assert_eq!(define("a.yaml", "notices: b"), ProposalResult::Defined { revision: 2 });
}

#[test]
fn notification_commands_match_golden_files() {
    let mut fixture = fixture_with_notification_file();
    let begun = vec![RaisedAlert {
        key: "pom/serving/db".to_owned(),
        grade: NotificationSeverity::Critical,
        group: Some(group()),
        since: fixture.now,
        says: "nobody serves".to_owned(),
        command: Some("baton status pom".to_owned()),
    }];
    let note =
        LogCommand::NoteMatters { begun, ended: vec!["pom/run".to_owned()], forgotten: vec!["pom/hosts".to_owned()] };
    let pager: ChannelName = name("pager");
    let delivered = vec![DeliveredNotification {
        key: "pom/serving/db".to_owned(),
        // An alert's number is the index of the Raft log entry that raises it. The fixture's next entry gets the
        // current index plus 2.
        number: fixture.state.index + 2,
        turn: 1,
        grade: NotificationSeverity::Critical,
        escalated: false,
        ended: false,
    }];
    let commands = [
        ("define_notices", LogCommand::DefineNotices { source: source(), events: false }),
        ("note_matters", note.clone()),
        ("record_told", LogCommand::RecordTold { channel: pager.clone(), taken: delivered.clone() }),
    ];
    for (file, command) in commands {
        let author = ChangeAuthor { who: operator("anna"), when: fixture.now, why: "because".to_owned() };
        let bytes = codec::encode_proposal(&Proposal { author, request: None, command });
        assert_golden(&format!("{file}.json"), &bytes);
        assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("the encoded value decodes")), bytes);
    }
    assert_eq!(fixture.propose(note), ProposalResult::Done);
    fixture.now = fixture.now.plus(TimeSpan::from_secs(1));
    assert_eq!(fixture.propose(LogCommand::RecordTold { channel: pager, taken: delivered }), ProposalResult::Done);
    let bytes = codec::encode_state(&fixture.state);
    assert_golden("state_notices.json", &bytes);
    assert_eq!(codec::decode_state(&bytes).expect("the encoded value decodes"), fixture.state);
}
