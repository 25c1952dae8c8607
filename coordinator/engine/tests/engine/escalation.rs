//! Tests which incidents PagerDuty opens and resolves when the severity of an alert changes.

use baton_engine::{
    codec,
    command::{DefinitionSource, LogCommand, RaisedAlert},
    level::FeatureLevel,
    notifications::pending_notifications,
};
use baton_model::notifications::{
    NotificationChannel,
    NotificationSeverity::{self, Critical, Warning},
    webhook::build_request,
};
use serde_json::json;

use crate::fixture::{EngineFixture, group, name};

fn fixture_at_level(level: u32) -> EngineFixture {
    let mut fixture = EngineFixture::at_level(level);
    let source = DefinitionSource { path: "notices.yaml".to_owned(), text: "notices: shop".to_owned() };
    fixture.propose(LogCommand::DefineNotices { source, events: false });
    fixture
}

fn raise(fixture: &mut EngineFixture, grade: NotificationSeverity) {
    let (key, says) = ("pom/run".to_owned(), "the run waits".to_owned());
    let begun = vec![RaisedAlert { key, grade, group: Some(group()), since: fixture.now, says, command: None }];
    fixture.propose(LogCommand::NoteMatters { begun, ended: Vec::new(), forgotten: Vec::new() });
}

fn resolve(fixture: &mut EngineFixture) {
    let ended = vec!["pom/run".to_owned()];
    fixture.propose(LogCommand::NoteMatters { begun: Vec::new(), ended, forgotten: Vec::new() });
}

/// Delivers the pending notifications, and returns their PagerDuty events. Then reloads the state, as a new leader may.
fn deliver(fixture: &mut EngineFixture) -> String {
    let pager = json!({ "webhook": "https://a/", "form": "pagerduty" });
    let pager: NotificationChannel = serde_json::from_value(pager).expect("a channel");
    let mut events = Vec::new();
    for pending in pending_notifications(&fixture.state, &name("shop"), &name("pager"), &pager, fixture.now) {
        let superseded = pending.notification.superseded_incident();
        for notification in [pending.notification].into_iter().chain(superseded) {
            let body = build_request(&pager, &[notification], None).expect("a request").body;
            events.push(format!("{} {}", body["event_action"], body["dedup_key"]).replace('"', ""));
        }
        fixture.propose(LogCommand::RecordTold { channel: name("pager"), taken: vec![pending.delivered] });
    }
    fixture.state = codec::decode_state(&codec::encode_state(&fixture.state)).expect("the state decodes");
    events.join(", ")
}

#[test]
fn warning_that_becomes_critical_replaces_its_incident() {
    let mut fixture = fixture_at_level(7);
    raise(&mut fixture, Warning);
    assert_eq!(deliver(&mut fixture), "trigger shop/pom/run");
    raise(&mut fixture, Critical);
    assert_eq!(deliver(&mut fixture), "trigger shop/pom/run:critical, resolve shop/pom/run");
    fixture.advance_clock(15 * 60);
    assert_eq!(deliver(&mut fixture), "trigger shop/pom/run:critical", "a reminder");
    raise(&mut fixture, Warning);
    assert_eq!(deliver(&mut fixture), "");
    resolve(&mut fixture);
    assert_eq!(deliver(&mut fixture), "resolve shop/pom/run:critical");
    raise(&mut fixture, Warning);
    assert_eq!(deliver(&mut fixture), "trigger shop/pom/run", "the alert is back");
}

#[test]
fn alert_resolved_during_its_escalation_closes_both_incidents() {
    let mut fixture = fixture_at_level(7);
    raise(&mut fixture, Warning);
    deliver(&mut fixture);
    raise(&mut fixture, Critical);
    resolve(&mut fixture);
    assert_eq!(deliver(&mut fixture), "resolve shop/pom/run:critical, resolve shop/pom/run");
}

#[test]
fn incident_opened_below_level_7_is_resolved_after_the_upgrade() {
    let mut fixture = fixture_at_level(6);
    for grade in [Warning, Critical] {
        raise(&mut fixture, grade);
        assert_eq!(deliver(&mut fixture), "trigger shop/pom/run");
    }
    fixture.state.level = FeatureLevel(7);
    resolve(&mut fixture);
    assert_eq!(deliver(&mut fixture), "resolve shop/pom/run");
}
