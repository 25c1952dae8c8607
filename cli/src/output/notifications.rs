//! Renders notification channels and their delivery status.

use baton_model::notifications::NotificationSeverity;
use baton_status::view::{
    ExternalMonitorHeartbeatView, NotificationChannelView, NotificationTestResultView, NotificationsView,
};

use super::{
    style::{OutputStyle, TextColor},
    table::TextTable,
    text, time,
};

/// Renders the output of `baton notifications`.
pub fn channels(view: &NotificationsView, style: &OutputStyle) -> String {
    let NotificationsView { notices, revision, applied, channels, alive } = view;
    let alive = alive.as_ref().map_or_else(String::new, |alive| format_heartbeat(alive, style));
    let head = format!("{notices}, at revision {revision} by {}\n{alive}", applied.who);
    if channels.is_empty() {
        return format!("{head}no notifications are sent: the file defines no channels\n");
    }
    let mut table = TextTable::new(&["CHANNEL", "TYPE", "FILTER", "LAST SENT", "MESSAGE", "PENDING"]);
    for channel in channels {
        let delivery = channel.heard.as_ref();
        table.row([
            (TextColor::Bold, channel.name.to_string()),
            (TextColor::Plain, channel.way.clone()),
            (TextColor::Plain, format_filter(channel)),
            (
                TextColor::Plain,
                delivery.map_or_else(|| "never".to_owned(), |delivery| time::format_datetime(delivery.at, &style.zone)),
            ),
            (TextColor::Plain, delivery.map(|delivery| delivery.says.clone()).unwrap_or_default()),
            (if channel.owed == 0 { TextColor::Dim } else { TextColor::Warn }, channel.owed.to_string()),
        ]);
    }
    let failing = channels.iter().filter_map(|channel| channel.mute.as_ref()).map(|failing| {
        let since = time::format_datetime(failing.since, &style.zone);
        let message = format!("{} has been failing since {since}: {}", failing.channel, text::one_line(&failing.why));
        style.paint(TextColor::Bad, &message) + "\n"
    });
    format!("{head}\n{}{}", table.draw(style), failing.collect::<String>())
}

/// Renders the status of the heartbeats that Baton sends to an external monitor (a dead man's switch).
fn format_heartbeat(alive: &ExternalMonitorHeartbeatView, style: &OutputStyle) -> String {
    let at = alive.at.map_or_else(|| "none yet".to_owned(), |at| time::format_datetime(at, &style.zone));
    let why = alive.why.as_ref().map_or_else(String::new, |why| format!(": {}", text::one_line(why)));
    let paint = if alive.why.is_some() { TextColor::Bad } else { TextColor::Plain };
    style.paint(paint, &format!("last heartbeat: {at}{why}")) + "\n"
}

/// Renders the output of `baton notifications test`.
pub fn test_results(tried: &[NotificationTestResultView], style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["COORDINATOR", "RESULT"]);
    for NotificationTestResultView { coordinator, fault } in tried {
        let (paint, result) = match fault {
            None => (TextColor::Good, "delivered".to_owned()),
            Some(fault) => (TextColor::Bad, fault.to_string()),
        };
        table.row([(TextColor::Bold, coordinator.clone()), (paint, result)]);
    }
    table.draw(style)
}

/// Formats a channel's filter: minimum severity, groups and quiet hours.
fn format_filter(channel: &NotificationChannelView) -> String {
    let severity = match channel.from {
        NotificationSeverity::Critical => "critical".to_owned(),
        from => format!("{} and above", from.as_str()),
    };
    let groups: Vec<&str> = channel.groups.iter().map(|group| group.as_str()).collect();
    let of = if groups.is_empty() { String::new() } else { format!(" of {}", groups.join(", ")) };
    let quiet = channel.quiet.as_ref().map_or_else(String::new, |quiet| format!("; quiet {quiet}"));
    format!("{severity}{of}{quiet}")
}
