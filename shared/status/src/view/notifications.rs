//! The output of `baton notifications`: notification channels and their last delivery.

use baton_model::{
    author::ChangeAuthor,
    ids::{ChannelName, GroupName, WatchName},
    notifications::NotificationSeverity,
    outcome::Fault,
    time::Moment,
};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationsView {
    pub notices: WatchName,
    pub revision: u64,
    /// Who applied the file, when and why.
    pub applied: ChangeAuthor,
    pub channels: Vec<NotificationChannelView>,
    pub alive: Option<ExternalMonitorHeartbeatView>,
}

/// The status of the heartbeat sent to an external monitor.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ExternalMonitorHeartbeatView {
    /// When this leader last sent a heartbeat.
    pub at: Option<Moment>,
    /// Why the last attempt failed.
    pub why: Option<String>,
}

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationChannelView {
    pub name: ChannelName,
    /// The delivery method: `webhook`, `program` with its path, or `mail` with its recipients.
    pub way: String,
    pub from: NotificationSeverity,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupName>,
    /// The hours in which only critical notifications are sent.
    pub quiet: Option<String>,
    /// The last successfully delivered notification.
    pub heard: Option<LastNotificationDeliveryView>,
    /// Whether every coordinator delivered the last test. Absent if there was none since the file changed.
    pub test_passed: Option<bool>,
    /// The number of pending notifications.
    pub owed: usize,
    pub mute: Option<FailingNotificationChannelView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastNotificationDeliveryView {
    pub at: Moment,
    pub says: String,
}

/// A notification channel whose deliveries are failing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingNotificationChannelView {
    pub channel: ChannelName,
    pub since: Moment,
    pub why: String,
}

/// One coordinator's result in the output of `baton notifications test`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationTestResultView {
    pub coordinator: String,
    /// Why the test failed; `None` if the notification was delivered.
    pub fault: Option<Fault>,
}

/// The result of applying a notifications file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedNotificationConfig {
    /// One of: created, changed, unchanged.
    pub change: String,
    pub revision: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}
