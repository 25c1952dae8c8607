//! Delivers notifications from this coordinator to a webhook, a mail server or a local program.
//!
//! [`crate::notifications::notifier::AlertNotifier`] decides what each channel receives. Secrets are read only for the
//! duration of one delivery, and never appear in errors. Only programs listed in this coordinator's own configuration
//! are run.

use std::{sync::Arc, time::Duration};

use baton_model::{
    ids::ChannelName,
    notifications::{
        AlertEscalation, AlertNotification, NotificationChannel, NotificationConfig, NotificationSeverity,
        NotificationState,
    },
    outcome::Fault,
    parse::parse_notices,
    text::TextWithSecrets,
    time::Moment,
};
use baton_platform::{
    clock::Clock,
    dial::Dialer,
    secrets::{SecretCommand, SecretStore, SecretStoreOptions},
};

use crate::config::CoordinatorConfig;

mod mail;
mod program;
mod secrets;
mod signature;
mod webhook;

use mail::MailClient;
use webhook::WebhookClient;

/// Timeout for one webhook request or one run of a program. Mail has SMTP's own timeouts.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a test of a channel, for which an operator is waiting.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A failed delivery.
#[derive(Debug, thiserror::Error)]
#[error("{fault}")]
pub struct DeliveryError {
    pub fault: Fault,
    /// How long the receiver asked to wait before the next attempt.
    pub retry_after: Option<Duration>,
}

impl From<Fault> for DeliveryError {
    fn from(fault: Fault) -> Self {
        Self { fault, retry_after: None }
    }
}

/// Sends notifications to their channels. Cheap to clone.
#[derive(Clone)]
pub struct NotificationSender {
    programs: Arc<Vec<String>>,
    webhook_client: WebhookClient,
    mail_client: MailClient,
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
        let webhook_client = WebhookClient::new(&config.notices, dial, secrets.clone(), clock.clone());
        let mail_client = MailClient::new(config, secrets);
        Self { programs: Arc::new(config.notices.programs.clone()), webhook_client, mail_client, clock }
    }

    /// Sends one notification, or a batch if the channel supports that. A delivery that times out may still have
    /// arrived, so the receiver may get the same notifications again under the same id.
    pub async fn send(
        &self,
        channel: &NotificationChannel,
        notifications: &[AlertNotification],
    ) -> Result<(), DeliveryError> {
        if let Some(argv) = &channel.program {
            for notification in notifications {
                with_timeout(DELIVERY_TIMEOUT, program::run(argv, &self.programs, &notification.json_payload()))
                    .await?;
            }
            return Ok(());
        }
        if channel.mail.is_some() {
            return Ok(self.mail_client.send(channel, notifications).await?);
        }
        with_timeout(DELIVERY_TIMEOUT, self.webhook_client.post(channel, notifications)).await?;
        if channel.form.uses_api_key() {
            // Close the old incident last, so that the alert always has an open one.
            for resolved in notifications.iter().filter_map(AlertNotification::superseded_incident) {
                with_timeout(DELIVERY_TIMEOUT, self.webhook_client.post(channel, &[resolved])).await?;
            }
        }
        Ok(())
    }

    /// Sends a liveness ping: an HTTP GET that tells an external monitor that the cluster has a leader.
    pub async fn send_ping(&self, url: &TextWithSecrets) -> Result<(), DeliveryError> {
        with_timeout(DELIVERY_TIMEOUT, self.webhook_client.get(url)).await
    }

    /// Sends a test notification to the channel `name`. `notifications` is the content of `notices.yaml` as sent by the
    /// leader. `local_name` is this coordinator's name.
    pub async fn test_channel(&self, notifications: &str, name: &str, local_name: &str) -> Result<(), Fault> {
        let file = parse_notices("notices.yaml", notifications).map_err(|faults| {
            let faults: Vec<String> = faults.iter().map(ToString::to_string).collect();
            let remedy = "Install the same version as on the other coordinators.";
            Fault::new(
                btn::STORED_CHANNELS_INVALID,
                format!("this version cannot parse the notifications file: {}.", faults.join("; ")),
                remedy,
            )
        })?;
        let Some((name, channel)) = file.channels.get_key_value(name) else {
            return Err(unknown_channel_error(&file, name));
        };
        let test = test_notification(&file, name, local_name, Moment(self.clock.now_unix_ms()));
        with_timeout(TEST_TIMEOUT, self.send_test(channel, test)).await.map_err(|error| error.fault)
    }

    async fn send_test(&self, channel: &NotificationChannel, test: AlertNotification) -> Result<(), DeliveryError> {
        if channel.mail.is_some() {
            return Ok(self.mail_client.send_test(channel, &[test]).await?);
        }
        self.send(channel, std::slice::from_ref(&test)).await?;
        // Send a "resolved" notification immediately after the test, so that a paging service does not keep an incident
        // open.
        let resolved = AlertNotification { state: NotificationState::Ended, turn: 2, until: Some(test.since), ..test };
        if channel.form.uses_api_key() { self.send(channel, &[resolved]).await } else { Ok(()) }
    }
}

async fn with_timeout<E: From<Fault>>(limit: Duration, work: impl Future<Output = Result<(), E>>) -> Result<(), E> {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| Err(timeout_error(limit).into()))
}

pub(super) fn timeout_error(limit: Duration) -> Fault {
    let message = format!("the notification receiver did not respond within {} s.", limit.as_secs());
    Fault::new(btn::RECEIVER_UNREACHABLE, message, "Check that the receiver is running and that no firewall blocks it.")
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
        escalation: AlertEscalation::None,
        group: None,
        since: now,
        until: None,
        message: format!("test of channel {channel} from coordinator {local_name}: no action is required"),
        command: None,
        run: None,
        link: file.console.clone(),
    }
}

pub fn unknown_channel_error(file: &NotificationConfig, name: &str) -> Fault {
    let known: Vec<&str> = file.channels.keys().map(ChannelName::as_str).collect();
    let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    Fault::new(
        btn::NO_SUCH_CHANNEL,
        format!("channel {name} does not exist (configured channels: {known})."),
        "Check the spelling.",
    )
}

#[cfg(test)]
pub(crate) mod tests;
