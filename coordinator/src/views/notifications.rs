//! The view of the notification channels and their last deliveries.

use baton_engine::{
    notifications,
    state::{NotificationState, ReplicatedState},
};
use baton_model::{
    ids::ChannelName,
    notifications::{NotificationChannel, NotificationConfig},
    time::Moment,
};
use baton_status::view::{
    ExternalMonitorHeartbeatView, FailingNotificationChannelView, LastNotificationDeliveryView,
    NotificationChannelView, NotificationsView,
};

/// Builds the view of the notification channels from the parsed notifications file, the failing channels, and the state
/// of the heartbeats sent to an external monitor.
pub fn view(
    state: &ReplicatedState,
    notices: &NotificationState,
    file: &NotificationConfig,
    failing: &[FailingNotificationChannelView],
    alive: ExternalMonitorHeartbeatView,
    now: Moment,
) -> NotificationsView {
    let channel = |(name, channel): (&ChannelName, &NotificationChannel)| NotificationChannelView {
        name: name.clone(),
        way: describe_destination(channel),
        from: channel.from,
        groups: channel.groups.clone(),
        quiet: channel.quiet.as_ref().map(ToString::to_string),
        heard: notices
            .heard
            .get(name)
            .map(|delivery| LastNotificationDeliveryView { at: delivery.at, says: delivery.says.clone() }),
        test_passed: notices.tests.get(name).copied(),
        owed: notifications::pending_notifications(state, &file.notices, name, channel, now).len(),
        mute: failing.iter().find(|failing| failing.channel == *name).cloned(),
    };
    NotificationsView {
        notices: file.notices.clone(),
        revision: notices.revision,
        applied: notices.by.clone(),
        channels: file.channels.iter().map(channel).collect(),
        alive: file.alive.as_ref().map(|_| alive),
    }
}

/// Describes a channel's destination. A webhook's URL is omitted, because it may be a secret.
fn describe_destination(channel: &NotificationChannel) -> String {
    match (&channel.program, &channel.mail) {
        (Some(argv), _) => format!("program {}", argv.first().map_or("", String::as_str)),
        (None, Some(mail)) => format!("mail to {}", mail.join(", ")),
        (None, None) => "webhook".to_owned(),
    }
}
