//! Stores the notification configuration file, and records open alerts and their delivery to each channel.
//!
//! The file is stored as text, like a group file. The leader parses it ([`crate::notifications`]).

use baton_model::ids::ChannelName;

use crate::{
    command::{DefinitionSource, DeliveredNotification, ProposalResult, RaisedAlert},
    state::{
        ReplicatedState,
        notifications::{LastNotification, LastNotificationDelivery, NotificationState, OpenAlert, open_alerts_limit},
    },
};

use super::{LogApplyContext, confirm_cause::truncate_text};

/// Maximum number of notification channels whose last delivery is stored. Channels that are no longer configured count
/// too.
const LAST_DELIVERIES_MAX: usize = 64;

pub(super) fn define(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    source: &DefinitionSource,
    events: bool,
) -> ProposalResult {
    let (revision, alerts, deliveries) = match state.notices.take() {
        // Applying the same notification file from a different directory is not a change.
        Some(before) if before.source.text == source.text => {
            state.notices = Some(before);
            return ProposalResult::Already;
        }
        Some(before) => (before.revision + 1, before.noted, before.heard),
        None => (1, Default::default(), Default::default()),
    };
    let by = context.author.clone();
    state.notices = Some(NotificationState {
        source: source.clone(),
        events,
        by,
        revision,
        noted: alerts,
        heard: deliveries,
        tests: Default::default(),
    });
    ProposalResult::Defined { revision }
}

pub(super) fn record_test(state: &mut ReplicatedState, channel: &ChannelName, passed: bool) -> ProposalResult {
    let Some(notifications) = &mut state.notices else { return ProposalResult::Already };
    notifications.tests.insert(channel.clone(), passed);
    ProposalResult::Done
}

/// Records raised and resolved alerts. `forgotten` lists alerts that need no further notification on any channel.
pub(super) fn record_alerts(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    raised: &[RaisedAlert],
    resolved: &[String],
    forgotten: &[String],
) -> ProposalResult {
    let Some(notifications) = &mut state.notices else { return ProposalResult::Already };
    let mut is_new = false;
    for key in forgotten {
        is_new |= notifications.noted.remove(key).is_some();
    }
    for key in resolved {
        if let Some(alerts) = notifications.noted.get_mut(key).filter(|alerts| alerts.ended.is_none()) {
            alerts.ended = Some(context.author.when);
            is_new = true;
        }
    }
    for report in raised {
        is_new |= raise_alert(notifications, context.index, report);
    }
    if is_new { ProposalResult::Done } else { ProposalResult::Already }
}

/// Records a raised alert. Returns whether the state changed.
pub(super) fn raise_alert(notifications: &mut NotificationState, index: u64, report: &RaisedAlert) -> bool {
    let is_full = notifications.noted.len() >= open_alerts_limit(report.grade);
    match notifications.noted.get_mut(&report.key) {
        None if is_full => false,
        None => {
            notifications.noted.insert(report.key.clone(), new_alert(index, report));
            true
        }
        // The alert is still stored. Either its severity changed, or it came back before all channels were notified of
        // its resolution. Reuse the alert's `number`, so that this counts as the same occurrence.
        Some(existing) if existing.ended.is_some() || existing.grade != report.grade => {
            let sent = std::mem::take(&mut existing.last_sent);
            *existing = OpenAlert { last_sent: sent, ..new_alert(existing.number, report) };
            true
        }
        Some(_) => false,
    }
}

fn new_alert(number: u64, report: &RaisedAlert) -> OpenAlert {
    let RaisedAlert { grade, group, since, command, .. } = report.clone();
    OpenAlert {
        number,
        grade,
        group,
        since,
        says: truncate_text(&report.says),
        command,
        ended: None,
        last_sent: Default::default(),
    }
}

/// Records the notifications that a channel has accepted.
pub(super) fn record_delivery(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    channel: &ChannelName,
    delivered: &[DeliveredNotification],
) -> ProposalResult {
    let Some(notifications) = &mut state.notices else { return ProposalResult::Already };
    let at = context.author.when;
    let mut last = None;
    for DeliveredNotification { key, number, turn, grade, escalated, ended } in delivered {
        let Some(alerts) = notifications.noted.get_mut(key).filter(|alerts| alerts.number == *number) else { continue };
        let sent = LastNotification { turn: *turn, at, grade: *grade, escalated: *escalated, ended: *ended };
        alerts.last_sent.insert(channel.clone(), sent);
        last = Some(alerts.says.clone());
    }
    let Some(message) = last else { return ProposalResult::Already };
    notifications.heard.insert(channel.clone(), LastNotificationDelivery { at, says: message });
    if notifications.heard.len() > LAST_DELIVERIES_MAX {
        let oldest =
            notifications.heard.iter().min_by_key(|(_, deliveries)| deliveries.at).map(|(name, _)| name.clone());
        notifications.heard.retain(|name, _| Some(name) != oldest.as_ref());
    }
    ProposalResult::Done
}
