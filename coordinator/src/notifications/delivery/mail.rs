//! Sends notifications through an SMTP server. TLS is required unless the server is on this host or is a relay on port
//! 25. A password is never sent in clear text.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use baton_model::{
    notifications::{AlertNotification, NotificationChannel, mail::format_email},
    outcome::Fault,
};
use baton_platform::{address::HostPort, secrets::SecretStore, supervisor::spawn_child};
use lettre::{
    Address, Message,
    message::{Mailbox, MessageBuilder, header::ContentType},
    transport::smtp::{
        authentication::Credentials,
        client::{Certificate, Tls, TlsParameters},
        extension::ClientId,
    },
};
use tokio::sync::Semaphore;

use self::smtp::{RefusedRecipient, SmtpServer};
use super::secrets::DeliverySecrets;
use crate::{blocking, config::CoordinatorConfig};

mod ehlo;
mod smtp;

/// The standard SMTP relay port.
const RELAY_PORT: u16 = 25;
/// The port for SMTP with implicit TLS.
const IMPLICIT_TLS_PORT: u16 = 465;
/// The pauses, in minutes, between attempts to reach a temporarily refused recipient. The first ones suit greylisting.
const RETRY_MINUTES: [u64; 7] = [1, 5, 15, 30, 60, 120, 240];
/// The maximum number of mails that are kept for temporarily refused recipients.
const DEFERRED_MAILS_MAX: usize = 100;
/// RFC 5321 limits a line to 1,000 bytes.
const TO_HEADER_BYTES_MAX: usize = 900;

/// Sends mail. Clones share the limit on deferred mails.
#[derive(Clone)]
pub struct MailClient {
    secrets: SecretStore,
    /// CAs in addition to the system's trust store.
    ca_file: Option<PathBuf>,
    ehlo_name: ClientId,
    deferred_slots: Arc<Semaphore>,
}

/// A mail, and the recipients that have not received it yet.
struct OutgoingMail {
    sender: Address,
    recipients: Vec<Address>,
    message: Vec<u8>,
}

impl MailClient {
    pub fn new(config: &CoordinatorConfig, secrets: SecretStore) -> Self {
        let (ca_file, ehlo_name) = (config.notices.ca_file.clone(), ehlo::ehlo_name(config));
        Self { secrets, ca_file, ehlo_name, deferred_slots: Arc::new(Semaphore::new(DEFERRED_MAILS_MAX)) }
    }

    /// Succeeds if the mail reached any recipient. Temporarily refused recipients are then retried in the background,
    /// so that they neither delay the channel nor cause duplicates for the others.
    pub async fn send(&self, channel: &NotificationChannel, notifications: &[AlertNotification]) -> Result<(), Fault> {
        let mut mail = compose(channel, notifications).map_err(send_error)?;
        let refused = self.submit(channel, &mail).await?;
        if refused.len() == mail.recipients.len() {
            return Err(refusal_error(&refused));
        }
        mail.recipients = recipients_to_retry(refused);
        if mail.recipients.is_empty() {
            return Ok(());
        }
        let Ok(slot) = self.deferred_slots.clone().try_acquire_owned() else {
            log_abandoned(&mail, "too many mails are waiting for a retry");
            return Ok(());
        };
        let (client, channel) = (self.clone(), channel.clone());
        spawn_child(async move {
            client.retry(&channel, mail).await;
            drop(slot);
        });
        Ok(())
    }

    /// Succeeds only if the mail reached every recipient.
    pub async fn send_test(
        &self,
        channel: &NotificationChannel,
        notifications: &[AlertNotification],
    ) -> Result<(), Fault> {
        let refused = self.submit(channel, &compose(channel, notifications).map_err(send_error)?).await?;
        if refused.is_empty() { Ok(()) } else { Err(refusal_error(&refused)) }
    }

    /// Continues after a change of leader, because the next leader considers the mail delivered.
    async fn retry(&self, channel: &NotificationChannel, mut mail: OutgoingMail) {
        for minutes in RETRY_MINUTES {
            tokio::time::sleep(Duration::from_secs(minutes * 60)).await;
            match self.submit(channel, &mail).await {
                Ok(refused) => mail.recipients = recipients_to_retry(refused),
                Err(fault) => tracing::warn!("{fault}"),
            }
            if mail.recipients.is_empty() {
                return;
            }
        }
        log_abandoned(&mail, "every retry has failed");
    }

    async fn submit(&self, channel: &NotificationChannel, mail: &OutgoingMail) -> Result<Vec<RefusedRecipient>, Fault> {
        let via = channel.via.as_deref().unwrap_or_default();
        let address = via.parse::<HostPort>().map_err(|error| send_error(error.to_string()))?;
        let mut credentials = None;
        if let Some(password) = &channel.password {
            let password = DeliverySecrets::new(&self.secrets).resolve(password).await?;
            let user = channel.user.clone().unwrap_or_default();
            credentials = Some(Credentials::new(user, password.expose().to_owned()));
        }
        // Build the TLS configuration as blocking work, because it reads the CA certificates from disk.
        let tls = blocking::run_now(|| tls(&address, credentials.is_some(), self.ca_file.as_deref()));
        let server =
            SmtpServer { address, tls: tls.map_err(send_error)?, credentials, ehlo_name: self.ehlo_name.clone() };
        let result = server.send(&mail.sender, &mail.recipients, &mail.message).await;
        result.map_err(|error| send_error(format!("{}: {error}", server.address)))
    }
}

/// Logs the refusals, and returns the recipients whose refusal is temporary.
fn recipients_to_retry(refused: Vec<RefusedRecipient>) -> Vec<Address> {
    if !refused.is_empty() {
        tracing::warn!("{}", refusal_error(&refused));
    }
    refused.into_iter().filter(|refused| refused.response.is_transient()).map(|refused| refused.address).collect()
}

fn log_abandoned(mail: &OutgoingMail, reason: &str) {
    let recipients: Vec<String> = mail.recipients.iter().map(ToString::to_string).collect();
    tracing::error!("BTN-0253 a notification will not reach {}: {reason}. Check the mailbox.", recipients.join(", "));
}

fn refusal_error(refused: &[RefusedRecipient]) -> Fault {
    let refused: Vec<String> =
        refused.iter().map(|refused| format!("{}: {}", refused.address, refused.response)).collect();
    let remedy = "Check the mailbox, or correct the channel's \"mail\".";
    Fault::new(btn::MAIL_REJECTED, format!("the mail server refused {}.", refused.join("; ")), remedy)
}

fn send_error(reason: String) -> Fault {
    let remedy = "Check the channel's \"via\" (the SMTP server), \"sender\", \"user\" and \"password\" settings \
         against the mail server's requirements.";
    Fault::new(btn::MAIL_REJECTED, format!("cannot send the mail: {reason}."), remedy)
}

fn compose(channel: &NotificationChannel, notifications: &[AlertNotification]) -> Result<OutgoingMail, String> {
    let mail = format_email(notifications);
    let read = |address: &str| address.parse::<Mailbox>().map_err(|error| format!("{address:?}: {error}"));
    let mailboxes = channel.mail.iter().flatten().map(|address| read(address)).collect::<Result<Vec<_>, _>>()?;
    let recipients: Vec<Address> = mailboxes.iter().map(|mailbox| mailbox.email.clone()).collect();
    let domain = recipients.first().map_or("localhost", Address::domain);
    let sender = read(&channel.sender.clone().unwrap_or_else(|| format!("baton@{domain}")))?;
    let builder = Message::builder()
        .from(sender.clone())
        .subject(mail.subject)
        // A stable id lets a mail server detect duplicates.
        .message_id(Some(format!("<{}@{domain}>", mail.id)))
        .header(ContentType::TEXT_PLAIN);
    // The To header is a single line, so a long list goes only into the envelope.
    let length: usize = mailboxes.iter().map(|mailbox| mailbox.to_string().len() + ", ".len()).sum();
    let add_recipient = if length <= TO_HEADER_BYTES_MAX { MessageBuilder::to } else { MessageBuilder::bcc };
    let message = mailboxes.into_iter().fold(builder, add_recipient);
    let message = message.body(mail.text).map_err(|error| error.to_string())?;
    Ok(OutgoingMail { sender: sender.email, recipients, message: message.formatted() })
}

fn tls(server: &HostPort, has_password: bool, ca_file: Option<&Path>) -> Result<Tls, String> {
    let is_local = server.host() == "localhost" || server.host().parse::<IpAddr>().is_ok_and(|host| host.is_loopback());
    let allows_plaintext =
        !has_password && (is_local || server.port() == RELAY_PORT) && server.port() != IMPLICIT_TLS_PORT;
    // Accept a self-signed certificate if TLS is optional for this server. Mail relays often use one, and accepting it
    // is no worse than sending in clear text.
    let mut parameters = TlsParameters::builder(server.host().to_owned())
        .dangerous_accept_invalid_certs(allows_plaintext)
        .dangerous_accept_invalid_hostnames(allows_plaintext);
    if let Some(path) = ca_file {
        let text = std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
        parameters = parameters.add_root_certificate(Certificate::from_pem(&text).map_err(|error| error.to_string())?);
    }
    let parameters = parameters.build().map_err(|error| error.to_string())?;
    Ok(match server.port() {
        IMPLICIT_TLS_PORT => Tls::Wrapper(parameters),
        _ if allows_plaintext => Tls::Opportunistic(parameters),
        _ => Tls::Required(parameters),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn long_recipient_list_does_not_exceed_line_limit() {
        let addresses: Vec<String> = (0..120).map(|number| format!("operator{number}@example.org")).collect();
        let channel = serde_json::from_value(json!({ "mail": addresses })).expect("a channel");
        let mail = compose(&channel, &[]).expect("a mail");
        assert_eq!(mail.recipients.len(), 120);
        assert!(mail.message.split(|byte| *byte == b'\n').all(|line| line.len() < 1000));
    }
}
