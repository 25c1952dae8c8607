//! Tests that the verdict and the alerts agree, and the alerts that follow from the forecast.

use super::*;
use crate::verdict::{GroupVerdict, Protection, ServiceState};

/// A healthy group whose primary's sample has these fields.
fn with_sample(fields: Value, components: Value) -> GroupView {
    let mut view = group(json!({ "components": components }));
    let mut sample = json!({ "sample": "replication", "host": "db1", "role": "primary" });
    fields.as_object().expect("fields").iter().for_each(|(name, value)| sample[name] = value.clone());
    view.members[0].replication = Some(serde_json::from_value(sample).expect("a sample"));
    view
}

#[test]
fn service_that_cannot_commit_always_has_one_critical_alert() {
    let up = json!([component("db1", "a", "healthy")]);
    let mut web = component("db1", "a", "failed");
    (web["component"], web["exclusive"]) = (json!("web"), json!(false));
    let served = GroupView { served_by: Some("web".parse().expect("a name")), ..with_sample(json!({}), json!([web])) };
    for (view, service, cause) in [
        (with_sample(json!({ "role": "down" }), json!([])), ServiceState::Down, "not running"),
        (with_sample(json!({ "role": "down" }), json!([component("db1", "a", "failed")])), ServiceState::Down, "db1"),
        (
            with_sample(json!({ "role": "unknown", "problem": "down", "reason": "refused" }), up.clone()),
            ServiceState::Down,
            "refused",
        ),
        (with_sample(json!({ "cannot_commit": "it is read-only" }), up.clone()), ServiceState::NoCommits, "read-only"),
        (with_sample(json!({ "blocked_commits": "db2 is gone" }), up), ServiceState::NoCommits, "db2 is gone"),
        (served, ServiceState::Down, "web is down on db1"),
    ] {
        let mut critical = group_alerts(&view);
        critical.retain(|alert| alert.grade == AlertSeverity::Critical);
        assert_eq!((GroupVerdict::of(&view).service, critical.len()), (service, 1), "{cause}: {critical:?}");
        assert!(critical[0].says.contains(cause), "{critical:?}");
    }
}

#[test]
fn exclusive_component_that_serves_no_clients_only_degrades_the_service() {
    let mut spare = component("db1", "a", "failed");
    (spare["component"], spare["serves_clients"]) = (json!("spare"), json!(false));
    let view = with_sample(json!({}), json!([component("db1", "a", "healthy"), spare]));

    assert_eq!(GroupVerdict::of(&view).service, ServiceState::Degraded);
    assert!(group_alerts(&view).iter().all(|alert| alert.grade != AlertSeverity::Critical));
}

#[test]
fn service_without_reachable_observer_is_unknown_and_critical() {
    let mut pool = component("chat1", "a", "unknown");
    (pool["component"], pool["exclusive"], pool["serves_clients"]) = (json!("pool"), json!(false), json!(true));
    let mut view = with_sample(json!({}), json!([component("db1", "a", "healthy"), pool]));
    let host = json!({ "name": "chat1", "groups": ["shop"], "reached_by": [], "not_reached_by": ["c1"] });
    view.members[0].hosts.push(serde_json::from_value(host).expect("a host"));

    let (alerts, text) = alert_summary(&view);
    assert_eq!(GroupVerdict::of(&view).service, ServiceState::Unknown);
    assert_eq!(alerts[0], "!! shop/hosts baton hosts");
    assert!(text.contains("it is unknown whether pool is serving"), "{text}");
}

#[test]
fn wrong_power_device_is_critical() {
    assert_eq!(alert_summary(&group(json!({ "wrong_power_devices": ["db1"] }))).0, ["!! shop/power/db1 -"]);
}

#[test]
fn healthy_probe_does_not_outweigh_failed_sample_or_component() {
    let (up, mut web) = (component("db1", "a", "healthy"), component("db1", "a", "failed"));
    (web["component"], web["exclusive"]) = (json!("web"), json!(false));
    let mut stopped = web.clone();
    stopped["expected_down"] = json!(crate::view::ExpectedDowntimeReason::ByRun);
    for (sample, components, service) in [
        (json!({}), json!([up, stopped]), ServiceState::Degraded),
        (json!({ "role": "unknown", "problem": "no_answer" }), json!([up]), ServiceState::Unknown),
        (json!({}), json!([up, web]), ServiceState::Degraded),
        // A logical subscriber accepts writes.
        (json!({ "role": "standby" }), json!([up]), ServiceState::Serving),
    ] {
        assert_eq!(GroupVerdict::of(&with_sample(sample, components)).service, service);
    }
}

fn with_forecast(outcome: &Value, fields: Value) -> GroupView {
    let mut view = group(fields);
    for loss in ["server", "host"] {
        let mut forecast = outcome.clone();
        (forecast["loss"], forecast["of"], forecast["says"]) = (json!(loss), json!("db1"), json!("…"));
        view.forecast.push(serde_json::from_value(forecast).expect("a forecast"));
    }
    view
}

#[test]
fn forecast_that_contradicts_objective_raises_alert() {
    let lossless = json!({ "recovery": "automatic", "data_loss": "none", "downtime": "20s" });
    let lossy = json!({ "recovery": "manual", "data_loss": "possible", "lag": "3s", "downtime": "20s" });
    let blocked = json!({ "recovery": "none" });
    for (outcome, protection, key, limit, is_missed) in [
        (&lossless, Protection::Automatic, "lose_at_most", "0s", false),
        (&lossless, Protection::Automatic, "back_within", "20s", false),
        (&lossless, Protection::Automatic, "back_within", "10s", true),
        (&lossy, Protection::Lossy, "lose_at_most", "0s", true),
        (&lossy, Protection::Lossy, "lose_at_most", "2s", true),
        (&lossy, Protection::Lossy, "lose_at_most", "5s", false),
        (&blocked, Protection::None, "back_within", "1h", true),
    ] {
        let view = with_forecast(outcome, json!({ "objective": { "served_by": "db", key: limit } }));
        let expected = Vec::from_iter(is_missed.then_some("! shop/forecast baton status shop"));
        assert_eq!(alert_summary(&view).0, expected, "{outcome} {key}: {limit}");
        assert_eq!(GroupVerdict::of(&view).protection, protection);
    }
}

#[test]
fn outage_alert_recommends_only_run_that_would_be_accepted() {
    let runbooks = ["failover", "force"]
        .map(|name| json!({ "name": name, "kind": "forced", "description": "", "transfers": true }));
    let down = json!({ "components": [component("db1", "a", "failed")], "runbooks": runbooks });
    for (outcome, command) in [
        (json!({ "recovery": "manual", "runbook": "force", "to": "b" }), "baton plan shop force --to b"),
        (json!({ "recovery": "none" }), "baton status shop"),
    ] {
        assert_eq!(alert_summary(&with_forecast(&outcome, down.clone())).0, [format!("!! shop/serving/db {command}")]);
    }
}

#[test]
fn rejoin_is_recommended_only_while_both_members_are_reachable() {
    for (unreachable, is_recommended) in [(None, true), (Some(0), false), (Some(1), false)] {
        let mut view = group(json!({}));
        (view.members[1].standing, view.members[1].way_back) =
            ("detached".into(), Some("baton run shop rejoin".into()));
        unreachable.into_iter().for_each(|member: usize| view.members[member].hosts[0].reached_by.clear());
        let lines = alert_summary(&view).0;
        assert_eq!(lines.contains(&"! shop/member/b baton run shop rejoin".to_owned()), is_recommended, "{lines:?}");
    }
}
