//! Formats notifications for the supported webhook services.
//!
//! Notifications quote text from hosts, which must never be interpreted as chat markup such as a link, mention or
//! command.

use std::collections::BTreeSet;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    AlertEscalation, AlertNotification, CHAT_TEXT_FIELD, NotificationChannel, NotificationSeverity, NotificationState,
    chat,
};
use crate::{
    digest::Digest,
    expression::{ExpressionError, ExpressionScope, render},
};

/// The payload format of a webhook.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Form")]
pub enum WebhookFormat {
    #[default]
    Plain,
    Slack,
    Teams,
    Pagerduty,
    Opsgenie,
}

impl WebhookFormat {
    pub fn is_plain(&self) -> bool {
        *self == WebhookFormat::Plain
    }

    /// Whether this format combines simultaneous notifications into one message. Only the chat services do.
    pub fn supports_batching(self) -> bool {
        matches!(self, WebhookFormat::Slack | WebhookFormat::Teams)
    }

    /// Whether this format uses the channel's `secret` setting as an API key, which is sent with each request.
    pub fn uses_api_key(self) -> bool {
        matches!(self, WebhookFormat::Pagerduty | WebhookFormat::Opsgenie)
    }
}

/// An HTTP request to a channel's webhook.
#[derive(Debug, Clone, PartialEq)]
pub struct WebhookRequest {
    /// The message id, stable across retries.
    pub id: String,
    /// The URL path and query to append to the channel's webhook URL.
    pub path: String,
    pub headers: Vec<(&'static str, String)>,
    /// A custom body may contain secret references, in the form of [`crate::text::TextWithSecrets`].
    pub body: Value,
}

/// PagerDuty's limit on the length of a summary, in characters.
const PAGERDUTY_SUMMARY_MAX: usize = 1024;
const OPSGENIE_MESSAGE_MAX: usize = 130;
/// The maximum total text in one Microsoft Teams card, in characters. Teams displays cards of up to about 20 kB
/// including markup. A Teams workflow accepts a larger card, but then displays nothing.
const TEAMS_TEXT_MAX: usize = 8_000;
/// The limit that incident services place on the length of a deduplication key, in bytes.
const DEDUP_KEY_BYTES_MAX: usize = 255;

/// Builds the request for one notification, or for several if the format supports batching. `key` is the service's API
/// key, if any.
pub fn build_request(
    channel: &NotificationChannel,
    notifications: &[AlertNotification],
    key: Option<&str>,
) -> Result<WebhookRequest, ExpressionError> {
    let id = message_id(notifications);
    let plain = |body: Value| WebhookRequest { id: id.clone(), path: String::new(), headers: Vec::new(), body };
    let Some(notification) = notifications.first() else { return Ok(plain(Value::Null)) };
    if let Some(body) = &channel.body {
        let mut fields = notification.scope();
        // Added only on demand, so that it does not appear in a body that sends all of `${notice}`.
        if channel.uses_chat_text() {
            fields[CHAT_TEXT_FIELD] = chat::quote_text(&notification.message).into();
        }
        let scope = ExpressionScope::from([("notice".to_owned(), fields)]);
        return Ok(plain(render(body, &scope, &BTreeSet::new())?.value));
    }
    Ok(match channel.form {
        WebhookFormat::Plain => plain(notification.json_payload()),
        WebhookFormat::Slack => {
            plain(json!({ "text": notifications.iter().map(slack).collect::<Vec<_>>().join("\n") }))
        }
        WebhookFormat::Teams => plain(teams(notifications)),
        WebhookFormat::Pagerduty => plain(pagerduty(notification, key.unwrap_or_default())),
        WebhookFormat::Opsgenie => opsgenie(notification, key.unwrap_or_default(), id),
    })
}

/// Returns the id of a webhook message: the notification's own id, or a hash of all ids if the message is a batch.
pub(super) fn message_id(notifications: &[AlertNotification]) -> String {
    let ids: Vec<String> = notifications.iter().map(AlertNotification::id).collect();
    match ids.as_slice() {
        [id] => id.clone(),
        several => format!("msg_{}", &Digest::of_bytes(several.concat().as_bytes()).0[..32]),
    }
}

/// Formats a notification as Slack markup, which Mattermost also accepts.
fn slack(notification: &AlertNotification) -> String {
    let command = notification.command.as_deref().map(|command| format!("  {}", chat::code_span(command)));
    let (label, summary) = (notification.label(), chat::quote_text(&notification.summary()));
    let link = notification.link_line();
    format!("*{label}* {summary}\n{}{}{link}", notification.time_range(), command.unwrap_or_default())
}

/// An Adaptive Card for a Teams workflow. Text goes in `TextRun` elements, which are never interpreted as markup.
fn teams(notifications: &[AlertNotification]) -> Value {
    let line = |runs: Value| json!({ "type": "RichTextBlock", "inlines": runs });
    let run = |text: String| json!({ "type": "TextRun", "text": text });
    let text_max = TEAMS_TEXT_MAX / notifications.len().max(1);
    let mut lines = Vec::new();
    for notification in notifications {
        let mut label = run(notification.label().to_owned());
        label["weight"] = "Bolder".into();
        label["color"] = match (notification.state, notification.severity) {
            (NotificationState::Ended, _) => "Good".into(),
            (NotificationState::Open, NotificationSeverity::Critical) => "Attention".into(),
            (NotificationState::Open, NotificationSeverity::Warning) => "Warning".into(),
            (NotificationState::Event, _) | (_, NotificationSeverity::Info) => "Default".into(),
        };
        lines.push(line(json!([label, run(format!(" {}", truncate_text(&notification.summary(), text_max)))])));
        let mut times = run(notification.time_range());
        times["isSubtle"] = true.into();
        let command = notification.command.as_ref().map(|command| {
            let mut command = run(format!("  {command}"));
            command["fontType"] = "Monospace".into();
            command
        });
        lines.push(line([times].into_iter().chain(command).collect()));
        lines.extend(notification.link.iter().map(|link| {
            json!({ "type": "ActionSet", "actions": [{ "type": "Action.OpenUrl", "title": "Open in Baton", "url": link }] })
        }));
    }
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.4",
        "msteams": { "width": "Full" },
        "body": lines,
    });
    json!({
        "type": "message",
        "attachments": [{ "contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": null, "content": card }],
    })
}

/// Builds a PagerDuty Events API v2 event. Each Baton alert opens an incident, which is resolved when the alert ends.
fn pagerduty(notification: &AlertNotification, key: &str) -> Value {
    let name = dedup_key(notification);
    if notification.state == NotificationState::Ended {
        return json!({ "routing_key": key, "event_action": "resolve", "dedup_key": name });
    }
    let mut event = json!({
        "routing_key": key,
        "event_action": "trigger",
        "dedup_key": name,
        "client": "Baton",
        "payload": {
            "summary": truncate_text(&notification.summary(), PAGERDUTY_SUMMARY_MAX),
            "source": notification.watch,
            "severity": notification.severity.as_str(),
            "timestamp": notification.since.rfc3339(),
            "custom_details": notification.json_payload(),
        },
    });
    // PagerDuty requires `group` to be a string, so omit the key instead of sending null.
    if let Some(group) = &notification.group {
        event["payload"]["group"] = group.as_str().into();
    }
    if let Some(link) = &notification.link {
        event["client_url"] = link.as_str().into();
    }
    event
}

/// An Opsgenie Alert API request that creates or closes an alert.
fn opsgenie(notification: &AlertNotification, key: &str, id: String) -> WebhookRequest {
    let (alias, headers) = (dedup_key(notification), vec![("authorization", format!("GenieKey {key}"))]);
    if notification.state == NotificationState::Ended {
        let path = format!("/{}/close?identifierType=alias", utf8_percent_encode(&alias, NON_ALPHANUMERIC));
        return WebhookRequest {
            id,
            path,
            headers,
            body: json!({ "source": notification.watch, "note": notification.time_range() }),
        };
    }
    let command = notification.command.as_ref().map_or_else(String::new, |command| format!("\n\n{command}"));
    let priority = if notification.severity == NotificationSeverity::Critical { "P1" } else { "P3" };
    let body = json!({
        "message": truncate_text(&notification.summary(), OPSGENIE_MESSAGE_MAX),
        "alias": alias,
        "description": format!("{}\n{}{command}{}", notification.summary(), notification.time_range(), notification.link_line()),
        "source": notification.watch,
        "priority": priority,
    });
    WebhookRequest { id, path: String::new(), headers, body }
}

/// Returns the key by which an incident service deduplicates this alert. The key is unique across Baton installations.
fn dedup_key(notification: &AlertNotification) -> String {
    // A first incident has the key that all releases use, so that it is resolved across an upgrade.
    let suffix = match notification.escalation {
        AlertEscalation::None => "",
        AlertEscalation::Pending | AlertEscalation::Delivered => ":critical",
    };
    let name = format!("{}/{}{suffix}", notification.watch, notification.key);
    if name.len() <= DEDUP_KEY_BYTES_MAX { name } else { Digest::of_bytes(name.as_bytes()).0 }
}

pub(super) fn truncate_text(text: &str, characters_max: usize) -> String {
    match text.chars().count() <= characters_max {
        true => text.to_owned(),
        false => text.chars().take(characters_max - 1).chain(['…']).collect(),
    }
}
