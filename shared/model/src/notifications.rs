//! `notices.yaml`: the channels through which coordinators send notifications about alerts.
//!
//! The alerts and their severities are determined only in `baton_status::alert`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use crate::{
    action::http::HttpHeaders,
    expression::StringTemplate,
    group::MaintenanceWindow,
    ids::{ChannelName, GroupName, WatchName},
    text::TextWithSecrets,
    time::TimeSpan,
};

pub mod webhook;
pub mod mail;
mod notice;
mod chat;

pub use notice::{AlertEscalation, AlertNotification, NotificationState};
pub(crate) use notice::{CHAT_TEXT_FIELD, FIELDS};
pub use webhook::WebhookFormat;

/// Maximum number of channels. The leader runs one task per channel.
pub const CHANNELS_MAX: usize = 32;

/// The notification configuration file.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NotificationConfig {
    /// The name of this installation, included in every notification.
    pub notices: WatchName,
    /// Notification channels by name. Without any, no notifications are sent.
    #[serde(default)]
    pub channels: BTreeMap<ChannelName, NotificationChannel>,
    /// An external dead man's switch. It can alert you when the coordinators have no leader and therefore cannot send
    /// notifications.
    pub alive: Option<DeadMansSwitch>,
    /// The URL of the team console. Each notification then links to its run or group.
    pub console: Option<String>,
}

impl NotificationConfig {
    /// Returns the console's page for a notification, if there is a console.
    pub fn link_to(&self, notification: &AlertNotification) -> Option<String> {
        let console = self.console.as_ref()?.trim_end_matches('/');
        Some(match (&notification.run, &notification.group) {
            (Some(run), _) => format!("{console}/run/{run}"),
            (None, Some(group)) => format!("{console}/group/{group}"),
            (None, None) => format!("{console}/"),
        })
    }
}

/// A URL that the leader calls regularly while it is able to send notifications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Alive")]
pub struct DeadMansSwitch {
    /// An HTTP or HTTPS URL.
    pub url: TextWithSecrets,
    /// The call interval, from 10s to 1h.
    #[serde(default = "default_interval")]
    pub every: TimeSpan,
}

fn default_interval() -> TimeSpan {
    TimeSpan::from_secs(60)
}

/// A notification channel: a `webhook`, a `program` or `mail`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Channel")]
pub struct NotificationChannel {
    /// An HTTP or HTTPS URL that receives each notification as JSON.
    pub webhook: Option<TextWithSecrets>,
    /// A program on the coordinators, with its arguments. It receives each notification as JSON on standard input.
    pub program: Option<Vec<String>>,
    /// Recipient email addresses.
    pub mail: Option<Vec<String>>,
    /// The SMTP server, as HOST:PORT.
    pub via: Option<String>,
    /// The sender address. Default: baton@ followed by the first recipient's domain.
    pub sender: Option<String>,
    /// The SMTP user name.
    pub user: Option<String>,
    pub password: Option<TextWithSecrets>,
    /// The webhook's payload format.
    #[serde(default, skip_serializing_if = "WebhookFormat::is_plain")]
    pub form: WebhookFormat,
    /// A custom webhook body, used instead of the format selected by `form`. It may contain notification fields, such
    /// as ${notice.says} for the message or ${notice.chat_text} for a chat, and secrets.
    pub body: Option<Value>,
    /// Additional HTTP headers for the webhook. Their values may contain secrets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: HttpHeaders,
    /// The webhook signing key, as in Standard Webhooks. For pagerduty, the integration key; for opsgenie, the API key.
    pub secret: Option<TextWithSecrets>,
    /// The previous webhook signing key. During key rotation, webhooks are signed with both keys until the receiver has
    /// switched.
    pub old_secret: Option<TextWithSecrets>,
    /// The minimum severity to send.
    #[serde(default = "default_severity")]
    pub from: NotificationSeverity,
    /// Send only alerts about these groups. Default: all alerts, including those about the coordinators.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupName>,
    /// Quiet hours, during which only critical notifications are sent. The others are sent afterwards.
    pub quiet: Option<MaintenanceWindow>,
}

impl NotificationChannel {
    /// Whether simultaneous notifications are batched into one message. This applies to channels that people read, such
    /// as mail.
    pub fn supports_batching(&self) -> bool {
        self.mail.is_some() || (self.webhook.is_some() && self.body.is_none() && self.form.supports_batching())
    }

    fn uses_chat_text(&self) -> bool {
        self.body.iter().any(reads_chat_text)
    }
}

fn reads_chat_text(body: &Value) -> bool {
    match body {
        Value::String(text) => StringTemplate::parse(text)
            .is_ok_and(|template| template.expressions().any(|used| used.source().contains(CHAT_TEXT_FIELD))),
        Value::Array(items) => items.iter().any(reads_chat_text),
        Value::Object(fields) => fields.values().any(reads_chat_text),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// The severity of an alert. The variants are ordered from most to least severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AlertSeverity {
    /// Needs immediate action.
    Critical,
    /// Needs attention today.
    Warning,
}

fn default_severity() -> NotificationSeverity {
    NotificationSeverity::Warning
}

/// The severity of a notification, from most to least severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Severity")]
pub enum NotificationSeverity {
    Critical,
    Warning,
    Info,
}

impl NotificationSeverity {
    pub fn as_str(self) -> &'static str {
        match self {
            NotificationSeverity::Critical => "critical",
            NotificationSeverity::Warning => "warning",
            NotificationSeverity::Info => "info",
        }
    }
}

impl From<AlertSeverity> for NotificationSeverity {
    fn from(severity: AlertSeverity) -> Self {
        match severity {
            AlertSeverity::Critical => NotificationSeverity::Critical,
            AlertSeverity::Warning => NotificationSeverity::Warning,
        }
    }
}
