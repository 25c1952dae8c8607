//! A notification: one message about one alert. A retry has the same id, so that the receiver can deduplicate it.

use serde_json::{Value, json};

use super::NotificationSeverity;
use crate::{
    digest::Digest,
    ids::{GroupName, RunId, WatchName},
    time::Moment,
};

/// The fields available to a custom webhook body.
pub(crate) const FIELDS: [&str; 11] =
    ["id", "watch", "key", "state", "grade", "group", "since", "until", "says", "command", "link"];
/// An additional field for a custom body: the message, quoted for a chat.
pub(crate) const CHAT_TEXT_FIELD: &str = "chat_text";

/// Whether a notification reports an open alert, a resolved alert or an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotificationState {
    Open,
    Ended,
    /// Informational: no action is needed.
    Event,
}

impl NotificationState {
    pub fn as_str(self) -> &'static str {
        match self {
            NotificationState::Open => "open",
            NotificationState::Ended => "ended",
            NotificationState::Event => "event",
        }
    }
}

/// Whether an alert became more severe after a channel was notified of it.
///
/// PagerDuty and Opsgenie do not page for an update of an open incident. An escalated alert therefore gets a second
/// incident, which replaces the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlertEscalation {
    None,
    /// The channel has not accepted the higher severity yet, so its first incident may still be open.
    Pending,
    Delivered,
}

/// A message for a channel. It may summarize a host's report, but never includes task output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AlertNotification {
    pub watch: WatchName,
    /// The alert's key, as in `baton status -o json`.
    pub key: String,
    /// The index of the Raft log entry that opened the alert. It distinguishes this alert from later ones with the same
    /// key.
    pub number: u64,
    /// The sequence number of this notification for this alert and channel.
    pub turn: u32,
    pub state: NotificationState,
    pub severity: NotificationSeverity,
    pub escalation: AlertEscalation,
    /// `None` for alerts about the coordinators.
    pub group: Option<GroupName>,
    pub since: Moment,
    pub until: Option<Moment>,
    /// The message, without a final period.
    pub message: String,
    /// A suggested command; `…` marks values that the operator must fill in.
    pub command: Option<String>,
    /// The run that the operator should look at.
    pub run: Option<RunId>,
    /// The page of the team console.
    pub link: Option<String>,
}

impl AlertNotification {
    /// The message id, stable across retries.
    pub fn id(&self) -> String {
        let Self { watch, key, number, turn, .. } = self;
        let digest = Digest::of_bytes(format!("{watch}/{key}/{number}/{turn}").as_bytes());
        format!("msg_{}", &digest.0[..32])
    }

    /// The notification that closes the incident which this one replaces, if any.
    pub fn superseded_incident(&self) -> Option<Self> {
        (self.escalation == AlertEscalation::Pending).then(|| Self {
            state: NotificationState::Ended,
            escalation: AlertEscalation::None,
            ..self.clone()
        })
    }

    /// The machine-readable form of the notification.
    pub fn json_payload(&self) -> Value {
        let mut document = json!({
            "id": self.id(),
            "watch": self.watch,
            "key": self.key,
            "state": self.state.as_str(),
            "grade": self.severity.as_str(),
            "since": self.since.rfc3339(),
            "says": self.message,
        });
        let more = [
            ("group", self.group.as_ref().map(ToString::to_string)),
            ("until", self.until.map(Moment::rfc3339)),
            ("command", self.command.clone()),
            ("link", self.link.clone()),
        ];
        for (key, value) in more {
            if let Some(value) = value {
                document[key] = value.into();
            }
        }
        document
    }

    /// The status label that starts a human-readable notification.
    pub(super) fn label(&self) -> &'static str {
        match (self.state, self.severity) {
            (NotificationState::Ended, _) => "RESOLVED",
            (NotificationState::Open, NotificationSeverity::Critical) => "CRITICAL",
            (NotificationState::Open, NotificationSeverity::Warning) => "WARNING",
            (NotificationState::Event, _) | (_, NotificationSeverity::Info) => "EVENT",
        }
    }

    pub(super) fn summary(&self) -> String {
        let subject = self.group.as_ref().map_or_else(|| self.watch.to_string(), ToString::to_string);
        // Collapse multi-line text from a host into one line.
        format!("{subject}: {}", self.message.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    pub(super) fn time_range(&self) -> String {
        let until = self.until.map(Moment::utc).map_or_else(String::new, |until| format!(" until {until}"));
        format!("since {}{until}", self.since.utc())
    }

    /// The link on a line of its own, to be appended to a text.
    pub(super) fn link_line(&self) -> String {
        self.link.as_ref().map_or_else(String::new, |link| format!("\n{link}"))
    }

    /// Returns the notification's fields for use in a custom webhook `body` template. Missing fields are empty strings.
    pub(super) fn scope(&self) -> Value {
        let mut document = self.json_payload();
        for key in FIELDS {
            if document.get(key).is_none() {
                document[key] = "".into();
            }
        }
        document
    }
}
