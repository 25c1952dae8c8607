//! Delivers notifications from this coordinator to a webhook, a mail server or a local program.
//!
//! [`crate::notifications::notifier::AlertNotifier`] decides what each channel receives. Secrets are read only for the
//! duration of one delivery, and never appear in errors. Only programs listed in this coordinator's own configuration
//! are run.

use std::{sync::Arc, time::Duration};

use baton_model::{
    ids::ChannelName,
    notifications::{
        AlertNotification, NotificationChannel, NotificationConfig, NotificationSeverity, NotificationState,
        webhook::{WebhookRequest, build_request},
    },
    outcome::Fault,
    parse::parse_notices,
    text::{TextSegment, TextWithSecrets},
    time::Moment,
};
use baton_platform::{
    clock::Clock,
    dial::Dialer,
    secrets::{Secret, SecretCommand, SecretError, SecretStore, SecretStoreOptions},
};

use crate::config::CoordinatorConfig;

mod mail;
mod program;
mod signature;
mod webhook;

use webhook::WebhookClient;

/// Timeout for one delivery attempt.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends notifications to their channels. Cheap to clone.
#[derive(Clone)]
pub struct NotificationSender {
    secrets: SecretStore,
    programs: Arc<Vec<String>>,
    webhook_client: WebhookClient,
    clock: Arc<dyn Clock>,
}

impl NotificationSender {
    pub fn new(config: &CoordinatorConfig, dial: Arc<dyn Dialer>, clock: Arc<dyn Clock>) -> Self {
        let command = SecretCommand { argv: config.secrets.command.clone(), timeout: DELIVERY_TIMEOUT };
        let secrets = SecretStore::new(SecretStoreOptions {
            credentials_directory: config.credentials_directory.clone(),
            directory: config.secrets.directory.clone(),
            command: (!command.argv.is_empty()).then_some(command),
        });
        let webhook_client = WebhookClient::new(dial, config.notices.ca_file.clone(), config.notices.proxy.clone());
        Self { secrets, programs: Arc::new(config.notices.programs.clone()), webhook_client, clock }
    }

    /// Sends one notification, or a batch if the channel supports that. A delivery that times out may still have
    /// arrived, so the receiver may get the same notifications again under the same id.
    pub async fn send(&self, channel: &NotificationChannel, notifications: &[AlertNotification]) -> Result<(), Fault> {
        self.deliver_with_timeout(channel, notifications, false).await
    }

    async fn deliver_with_timeout(
        &self,
        channel: &NotificationChannel,
        notifications: &[AlertNotification],
        is_test: bool,
    ) -> Result<(), Fault> {
        tokio::time::timeout(DELIVERY_TIMEOUT, self.deliver(channel, notifications, is_test))
            .await
            .unwrap_or_else(|_| Err(timeout_error()))
    }

    /// Sends a liveness ping: an HTTP GET that tells an external monitor that the cluster has a leader.
    pub async fn send_ping(&self, url: &TextWithSecrets) -> Result<(), Fault> {
        let request = async { self.webhook_client.get(&self.resolve_secrets(url).await?).await };
        tokio::time::timeout(DELIVERY_TIMEOUT, request).await.unwrap_or_else(|_| Err(timeout_error()))
    }

    /// Sends a test notification to the channel `name`. `notifications` is the content of `notices.yaml` as sent by the
    /// leader. `local_name` is this coordinator's name.
    pub async fn test_channel(&self, notifications: &str, name: &str, local_name: &str) -> Result<(), Fault> {
        let file = parse_notices("notices.yaml", notifications).map_err(|faults| {
            let faults: Vec<String> = faults.iter().map(ToString::to_string).collect();
            let remedy = "Install the same version as on the other coordinators.";
            Fault::new(
                "BTN-0247",
                format!("this version cannot parse the notifications file: {}.", faults.join("; ")),
                remedy,
            )
        })?;
        let Some((name, channel)) = file.channels.get_key_value(name) else {
            return Err(unknown_channel_error(&file, name));
        };
        let test = test_notification(&file, name, local_name, Moment(self.clock.now_unix_ms()));
        self.deliver_with_timeout(channel, std::slice::from_ref(&test), true).await?;
        // Send a "resolved" notification immediately after the test, so that a paging service does not keep an incident
        // open.
        let resolved = AlertNotification { state: NotificationState::Ended, turn: 2, until: Some(test.since), ..test };
        if channel.form.uses_api_key() { self.send(channel, &[resolved]).await } else { Ok(()) }
    }

    async fn deliver(
        &self,
        channel: &NotificationChannel,
        notifications: &[AlertNotification],
        is_test: bool,
    ) -> Result<(), Fault> {
        if let Some(argv) = &channel.program {
            for notification in notifications {
                program::run(argv, &self.programs, &notification.json_payload()).await?;
            }
            return Ok(());
        }
        if channel.mail.is_some() {
            let password = match &channel.password {
                Some(password) => Some(self.resolve_secrets(password).await?),
                None => None,
            };
            return mail::send(
                channel,
                notifications,
                password,
                self.webhook_client.ca_file(),
                DELIVERY_TIMEOUT,
                is_test,
            )
            .await;
        }
        let Some(webhook) = &channel.webhook else {
            return Err(Fault::new(
                "BTN-0247",
                "the notification channel has no webhook, mail address or program.",
                "Apply the notifications file again.",
            ));
        };
        let url = self.resolve_secrets(webhook).await?;
        let mut keys = Vec::new();
        for secret in [&channel.secret, &channel.old_secret].into_iter().flatten() {
            keys.push(self.resolve_secrets(secret).await?);
        }
        let key = keys.first().map(Secret::expose);
        let WebhookRequest { id, path, mut headers, body } =
            build_request(channel, notifications, key).map_err(|error| {
                Fault::new(
                    "BTN-0248",
                    format!("cannot render the webhook body of the notification channel: {error}."),
                    "Correct the channel's \"body\" and apply the notification file again.",
                )
            })?;
        let (url, body) = (Secret::joined(&[url, Secret::new(path)]), body.to_string());
        // Do not sign webhooks for services that authenticate with an API key in the request.
        let signing = if channel.form.uses_api_key() { &[][..] } else { &keys[..] };
        headers.extend(signature::headers(&id, &body, self.clock.now_unix_ms() / 1000, signing));
        self.webhook_client.post(&url, headers, body, &keys).await
    }

    /// Returns the text with its secrets substituted.
    async fn resolve_secrets(&self, text: &TextWithSecrets) -> Result<Secret, Fault> {
        let pieces = match text {
            TextWithSecrets::Plain(text) => return Ok(Secret::new(text.clone())),
            TextWithSecrets::Pieces { pieces } => pieces,
        };
        let mut values = Vec::with_capacity(pieces.len());
        for piece in pieces {
            values.push(match piece {
                TextSegment::Text(text) => Secret::new(text.clone()),
                TextSegment::Secret(name) => self.secrets.read(name).await.map_err(missing_secret_error)?,
            });
        }
        Ok(Secret::joined(&values))
    }
}

fn timeout_error() -> Fault {
    let message = format!("the notification receiver did not respond within {} s.", DELIVERY_TIMEOUT.as_secs());
    Fault::new("BTN-0242", message, "Check that the receiver is running and that no firewall blocks it.")
}

/// Builds a test notification.
fn test_notification(
    file: &NotificationConfig,
    channel: &ChannelName,
    local_name: &str,
    now: Moment,
) -> AlertNotification {
    AlertNotification {
        watch: file.notices.clone(),
        key: format!("test/{channel}/{local_name}"),
        // Give each test notification a unique number, so that receivers do not drop it as a duplicate.
        number: now.0,
        turn: 1,
        state: NotificationState::Open,
        severity: NotificationSeverity::Warning,
        group: None,
        since: now,
        until: None,
        message: format!("test of channel {channel} from coordinator {local_name}: no action is required"),
        command: None,
    }
}

pub fn unknown_channel_error(file: &NotificationConfig, name: &str) -> Fault {
    let known: Vec<&str> = file.channels.keys().map(ChannelName::as_str).collect();
    let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    Fault::new(
        "BTN-0249",
        format!("channel {name} does not exist (configured channels: {known})."),
        "Check the spelling.",
    )
}

fn missing_secret_error(SecretError { code, message, remedy }: SecretError) -> Fault {
    Fault::new(code, message, remedy)
}

#[cfg(test)]
pub(crate) mod tests;
