//! Notification state: the configured channels, the open alerts, and the deliveries to each channel.
//!
//! This state survives leader changes. A new leader does not repeat a notification whose delivery was recorded. It
//! resends any other notification with the same ID.

use std::collections::BTreeMap;

use baton_model::{
    author::ChangeAuthor,
    ids::{ChannelName, GroupName},
    notifications::NotificationSeverity,
    time::Moment,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::command::DefinitionSource;

/// Maximum number of open alerts. Beyond it, only the most severe are reported.
pub const OPEN_ALERTS_MAX: usize = 1000;

/// Returns how many alerts may be open before another alert of this severity is dropped.
///
/// Lower severities have a lower limit to leave room for critical alerts. A maintenance night may raise hundreds of
/// minor alerts, which queue until a channel's quiet hours end.
pub fn open_alerts_limit(severity: NotificationSeverity) -> usize {
    match severity {
        NotificationSeverity::Critical => OPEN_ALERTS_MAX,
        NotificationSeverity::Warning => OPEN_ALERTS_MAX / 4 * 3,
        NotificationSeverity::Info => OPEN_ALERTS_MAX / 2,
    }
}

/// The current notification file, with the open alerts and delivery state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NotificationState {
    pub source: DefinitionSource,
    /// Whether any channel subscribes to events.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub events: bool,
    pub by: ChangeAuthor,
    /// Increases with every change of the file.
    pub revision: u64,
    /// Alerts by key: open ones, and resolved ones whose resolution has not reached every channel yet.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub noted: BTreeMap<String, OpenAlert>,
    /// The last delivery to each channel.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub heard: BTreeMap<ChannelName, LastNotificationDelivery>,
    /// Whether each channel passed its last test. A change of the file discards the results.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tests: BTreeMap<ChannelName, bool>,
}

/// An alert that has persisted long enough to be reported.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OpenAlert {
    /// Raft log index of the entry that raised the alert. The alert's key and this number together identify one
    /// occurrence of the alert.
    pub number: u64,
    pub grade: NotificationSeverity,
    pub group: Option<GroupName>,
    pub since: Moment,
    pub says: String,
    pub command: Option<String>,
    pub ended: Option<Moment>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "told")]
    pub last_sent: BTreeMap<ChannelName, LastNotification>,
}

/// The last notification about an alert that a channel has accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastNotification {
    /// Sequence number of this notification for the alert and channel, starting at 1.
    pub turn: u32,
    pub at: Moment,
    pub grade: NotificationSeverity,
    /// Whether the alert became more severe after the channel was first notified, and so has a second incident.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub escalated: bool,
    /// Whether the notification reported the alert as resolved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ended: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastNotificationDelivery {
    pub at: Moment,
    pub says: String,
}
