//! Decides when alerts are raised and resolved, and which notifications each channel still needs.
//!
//! Like [`crate::due`], this module is pure. Its results depend only on the observed alerts and the Raft log, so a new
//! leader makes the same decisions.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    author::ChangeActor,
    ids::{ChannelName, GroupName, RunId, WatchName},
    notifications::{AlertEscalation, AlertNotification, NotificationChannel, NotificationSeverity, NotificationState},
    time::{Moment, TimeSpan},
};
use baton_status::alert::{Alert, reminder_interval, without_response};

use crate::{
    command::{DeliveredNotification, RaisedAlert},
    level::GatedClusterFeature,
    state::{
        HistoryEvent, ReplicatedState,
        notifications::{LastNotification, OpenAlert, open_alerts_limit},
    },
};

/// An alert is resolved after being absent for this long. An alert that flaps faster remains the same alert.
const RESOLVE_AFTER: TimeSpan = TimeSpan::from_secs(60);
/// A new leader resolves no alerts for this long, because it may not have heard from every host yet.
const LEADER_WARMUP: TimeSpan = TimeSpan::from_secs(120);
/// A new leader must observe an alert for this long before raising it, even if the underlying problem started much
/// earlier.
const MIN_OBSERVED_FOR: TimeSpan = TimeSpan::from_secs(5);
/// After this long, pending notifications about a resolved alert are dropped.
const RESOLVED_RETENTION: TimeSpan = TimeSpan::from_secs(24 * 3600);

/// Tracks the alerts that the current leader observes across checks.
#[derive(Debug, Default)]
pub struct AlertTracker {
    first_check: Option<Moment>,
    observed: BTreeMap<String, AlertObservation>,
    /// For each open alert that is no longer observed, the time at which it was first found missing.
    absent_since: BTreeMap<String, Moment>,
}

/// An alert that the leader observes, or observed recently.
#[derive(Debug)]
struct AlertObservation {
    /// The time at which the leader first observed the alert, moved forward by every period in which the alert was
    /// absent. So `now - since` is the total time for which the alert has been present.
    since: Moment,
    last: Moment,
    is_present: bool,
}

/// The raised and resolved alerts to propose with [`crate::command::LogCommand::NoteMatters`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AlertChanges {
    pub raised: Vec<RaisedAlert>,
    pub resolved: Vec<String>,
}

impl AlertTracker {
    /// Processes the alerts found by one check. `alerts` must be sorted with the most severe first.
    pub fn update(&mut self, alerts: &[Alert], recorded: &BTreeMap<String, OpenAlert>, now: Moment) -> AlertChanges {
        let first = *self.first_check.get_or_insert(now);
        let keys: BTreeSet<&str> = alerts.iter().map(|alert| alert.key.as_str()).collect();
        self.observed.retain(|key, observation| {
            observation.is_present &= keys.contains(key.as_str());
            observation.is_present || now.since(observation.last) < RESOLVE_AFTER
        });
        self.absent_since.retain(|key, _| !keys.contains(key.as_str()) && recorded.contains_key(key));
        let mut changes = AlertChanges::default();
        let mut count = recorded.len();
        for alert in alerts {
            let observation = self.observed.entry(alert.key.clone());
            let observation = observation.or_insert(AlertObservation { since: now, last: now, is_present: true });
            // Pause the alert's timer while the alert is absent, but do not reset it. With a reset, a problem that
            // recurs every 30 seconds would never be reported.
            if !observation.is_present {
                observation.since = observation.since.plus(now.since(observation.last));
            }
            (observation.last, observation.is_present) = (now, true);
            let since = observation.since;
            let severity = NotificationSeverity::from(alert.grade);
            let existing = recorded.get(&alert.key);
            let is_new = existing.is_none_or(|existing| existing.ended.is_some() || existing.grade != severity);
            let is_full = existing.is_none() && count >= open_alerts_limit(severity);
            if !is_new || !has_persisted(alert, since, now) || is_full {
                continue;
            }
            count += usize::from(existing.is_none());
            changes.raised.push(RaisedAlert {
                key: alert.key.clone(),
                grade: severity,
                group: alert.group.clone(),
                since: alert.since.unwrap_or(since),
                says: alert.says.clone(),
                command: alert.command.clone(),
            });
        }
        for (key, _) in
            recorded.iter().filter(|(key, recorded)| recorded.ended.is_none() && !keys.contains(key.as_str()))
        {
            let since = *self.absent_since.entry(key.clone()).or_insert(now);
            if now.since(since) >= RESOLVE_AFTER && now.since(first) >= LEADER_WARMUP {
                changes.resolved.push(key.clone());
            }
        }
        changes
    }
}

/// Whether the alert has lasted long enough to be reported. `first_seen` is when this leader first observed it.
fn has_persisted(alert: &Alert, first_seen: Moment, now: Moment) -> bool {
    let (debounce, observed_for) = (alert.notification_delay(), now.since(first_seen));
    let lasted = alert.since.map_or(observed_for, |since| now.since(since).max(observed_for));
    lasted >= debounce && observed_for >= debounce.min(MIN_OBSERVED_FOR)
}

/// A notification to send to a channel, and the record to store once it is delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingNotification {
    pub notification: AlertNotification,
    pub delivered: DeliveredNotification,
}

/// Returns the notifications to send to this channel now, most severe first, then oldest first.
pub fn pending_notifications(
    state: &ReplicatedState,
    watch: &WatchName,
    name: &ChannelName,
    channel: &NotificationChannel,
    now: Moment,
) -> Vec<PendingNotification> {
    let Some(notifications) = &state.notices else { return Vec::new() };
    let is_quiet = channel.quiet.as_ref().is_some_and(|quiet| quiet.is_open(now));
    let eligible = notifications
        .noted
        .iter()
        .filter(|(_, recorded)| !is_quiet || recorded.grade == NotificationSeverity::Critical);
    let pending = eligible.filter_map(|(key, recorded)| {
        let turn = next_sequence(state, name, channel, key, recorded, now)?;
        let OpenAlert { number, grade: severity, group, since, says, command, ended, .. } = recorded.clone();
        // Omit the suggested fix command once the alert is resolved. Informational events keep theirs.
        let command = command.filter(|_| ended.is_none() || severity == NotificationSeverity::Info);
        let until = ended.filter(|_| severity != NotificationSeverity::Info);
        let status = match (severity, ended) {
            (NotificationSeverity::Info, _) => NotificationState::Event,
            (_, Some(_)) => NotificationState::Ended,
            (_, None) => NotificationState::Open,
        };
        let escalation = escalation(state, name, recorded);
        let escalated = escalation != AlertEscalation::None;
        let delivered = DeliveredNotification {
            key: key.clone(),
            number,
            turn,
            grade: severity,
            escalated,
            ended: ended.is_some(),
        };
        let (watch, key) = (watch.clone(), key.clone());
        let notice = AlertNotification {
            watch,
            key,
            number,
            turn,
            state: status,
            severity,
            escalation,
            group,
            since,
            until,
            message: if ended.is_some() { without_response(&says).to_owned() } else { says },
            run: command.as_deref().and_then(RunId::from_show_command),
            command,
            link: None,
        };
        Some(PendingNotification { notification: notice, delivered })
    });
    let mut pending: Vec<PendingNotification> = pending.collect();
    pending.sort_by_key(|pending| (pending.notification.severity, pending.notification.since));
    pending
}

/// Returns whether the alert has become more severe since the channel was told that it is open.
fn escalation(state: &ReplicatedState, name: &ChannelName, recorded: &OpenAlert) -> AlertEscalation {
    match recorded.last_sent.get(name).filter(|last| !last.ended) {
        Some(last) if last.escalated => AlertEscalation::Delivered,
        // An older leader would not resolve the second incident.
        Some(last) if recorded.grade < last.grade && state.level.has(GatedClusterFeature::IncidentEscalation) => {
            AlertEscalation::Pending
        }
        Some(_) | None => AlertEscalation::None,
    }
}

/// Returns the resolved alerts that need no further notification on any channel.
pub fn expired_alerts(
    state: &ReplicatedState,
    channels: &BTreeMap<ChannelName, NotificationChannel>,
    now: Moment,
) -> Vec<String> {
    let Some(notifications) = &state.notices else { return Vec::new() };
    let is_expired = |(key, recorded): &(&String, &OpenAlert)| {
        let Some(ended) = recorded.ended else { return false };
        let is_pending = |(name, channel): (&ChannelName, &NotificationChannel)| {
            next_sequence(state, name, channel, key, recorded, now).is_some()
        };
        now.since(ended) >= RESOLVED_RETENTION || !channels.iter().any(is_pending)
    };
    notifications.noted.iter().filter(is_expired).map(|(key, _)| key.clone()).collect()
}

/// Returns the sequence number of the channel's next notification, starting at 1. `None` if the channel is up to date.
fn next_sequence(
    state: &ReplicatedState,
    name: &ChannelName,
    channel: &NotificationChannel,
    key: &str,
    recorded: &OpenAlert,
    now: Moment,
) -> Option<u32> {
    let last_sent = recorded.last_sent.get(name);
    let is_wanted = recorded.grade <= channel.from && covers_group(channel, recorded.group.as_ref());
    // Never send the alert about a failing notification channel to that same channel. The other channels report it.
    if key == format!("notices/{name}") {
        return None;
    }
    let Some(LastNotification { turn, at, grade: severity, ended, .. }) = last_sent else {
        return is_wanted.then_some(1);
    };
    // If a channel was notified of the alert, also notify it when the alert is resolved, even if the channel's filters
    // no longer match.
    let is_new = match (recorded.ended.is_some(), *ended) {
        (true, false) => true,
        (true, true) => false,
        (false, true) => is_wanted,
        (false, false) => is_wanted && (recorded.grade < *severity || needs_reminder(state, key, recorded, *at, now)),
    };
    is_new.then_some(turn + 1)
}

fn covers_group(channel: &NotificationChannel, group: Option<&GroupName>) -> bool {
    channel.groups.is_empty() || group.is_some_and(|group| channel.groups.contains(group))
}

/// Returns whether a critical alert is due for a reminder. It is due if the last notification is old enough, and no
/// operator has acted on the alert's group since the alert began.
fn needs_reminder(state: &ReplicatedState, key: &str, recorded: &OpenAlert, last_sent: Moment, now: Moment) -> bool {
    let is_handled =
        || recorded.group.as_ref().is_some_and(|group| last_operator_action(state, group) > Some(recorded.since));
    recorded.grade == NotificationSeverity::Critical && now.since(last_sent) >= reminder_interval(key) && !is_handled()
}

/// Returns when an operator last acted on a group.
fn last_operator_action(state: &ReplicatedState, name: &GroupName) -> Option<Moment> {
    let by_operator = |event: &&HistoryEvent| matches!(event.author.who, ChangeActor::Operator(_));
    let of_runs = state.runs_of(name).flat_map(|run| run.history.iter().rev().find(by_operator));
    let of_group = state.groups.get(name).and_then(|group| group.record.iter().rev().find(by_operator));
    of_runs.chain(of_group).map(|event| event.author.when).max()
}
