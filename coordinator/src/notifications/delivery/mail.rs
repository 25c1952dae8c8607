//! Sends notifications through an SMTP server. TLS is required unless the server is on this host or is a relay on port
//! 25. A password is never sent in clear text.

use std::{net::IpAddr, path::Path, time::Duration};

use baton_model::{
    notifications::{AlertNotification, NotificationChannel, mail::format_email},
    outcome::Fault,
};
use baton_platform::{address::HostPort, secrets::Secret};
use lettre::{
    AsyncSmtpTransport, AsyncTransport as _, Message, Tokio1Executor,
    message::{Mailbox, header::ContentType},
    transport::smtp::{
        authentication::Credentials,
        client::{Certificate, Tls, TlsParameters},
        response::Category,
    },
};

use crate::blocking;

/// The standard SMTP relay port.
const RELAY_PORT: u16 = 25;
/// The port for SMTP with implicit TLS.
const IMPLICIT_TLS_PORT: u16 = 465;

/// Sends a notification mail. `ca_file` adds CAs to the system's trust store. If `is_test` is set, any rejected
/// recipient is an error; otherwise the mail is still sent to the other recipients.
pub async fn send(
    channel: &NotificationChannel,
    notifications: &[AlertNotification],
    password: Option<Secret>,
    ca_file: Option<&Path>,
    timeout: Duration,
    is_test: bool,
) -> Result<(), Fault> {
    let send_error = |reason: String| {
        let remedy = "Check the channel's \"via\" (the SMTP server), \"sender\", \"user\" and \"password\" settings \
         against the mail server's requirements.";
        Fault::new("BTN-0251", format!("cannot send the mail: {reason}."), remedy)
    };
    let all_recipients = channel.mail.as_deref().unwrap_or_default();
    let message_to = |recipients: &[String]| message(channel, notifications, recipients).map_err(send_error);
    let message = message_to(all_recipients)?;
    let via = channel.via.as_deref().unwrap_or_default();
    let server = via.parse::<HostPort>().map_err(|error| send_error(error.to_string()))?;
    // Build the TLS configuration as blocking work, because it reads the CA certificates from disk.
    let tls = blocking::run_now(|| tls(&server, password.is_some(), ca_file)).map_err(send_error)?;
    let mut transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(server.host())
        .port(server.port())
        .timeout(Some(timeout))
        .tls(tls);
    if let Some(password) = password {
        let user = channel.user.clone().unwrap_or_default();
        transport = transport.credentials(Credentials::new(user, password.expose().to_owned()));
    }
    let transport = transport.build::<Tokio1Executor>();
    let Err(refused) = transport.send(message).await else { return Ok(()) };
    // An SMTP 55x reply means that a recipient was rejected. Only then is the mail retried for each recipient
    // separately.
    let is_mailbox_error = refused.status().is_some_and(|code| code.category == Category::MailSystem);
    let is_single_recipient_error = refused.is_permanent() && is_mailbox_error && all_recipients.len() > 1;
    let fault = send_error(format!("{server}: {refused}"));
    if is_test || !is_single_recipient_error {
        return Err(fault);
    }
    // Send to each recipient separately, because one nonexistent recipient makes the server reject the mail for all of
    // them.
    let mut delivered = false;
    for recipient in all_recipients {
        match transport.send(message_to(std::slice::from_ref(recipient))?).await {
            Ok(_) => delivered = true,
            Err(error) => tracing::warn!(%recipient, %error, "failed to send the notification to this recipient"),
        }
    }
    if delivered { Ok(()) } else { Err(fault) }
}

fn message(
    channel: &NotificationChannel,
    notifications: &[AlertNotification],
    recipients: &[String],
) -> Result<Message, String> {
    let mail = format_email(notifications);
    let read = |address: &str| address.parse::<Mailbox>().map_err(|error| format!("{address:?}: {error}"));
    let recipients = recipients.iter().map(|address| read(address)).collect::<Result<Vec<_>, _>>()?;
    // Take the message id's domain from the channel's first recipient, so that every recipient gets the same id.
    let domain = match channel.mail.iter().flatten().next() {
        Some(first) => read(first)?.email.domain().to_owned(),
        None => "localhost".to_owned(),
    };
    let sender = channel.sender.clone().unwrap_or_else(|| format!("baton@{domain}"));
    let builder = Message::builder()
        .from(read(&sender)?)
        .subject(mail.subject)
        // A stable id lets a mail server detect duplicates.
        .message_id(Some(format!("<{}@{domain}>", mail.id)))
        .header(ContentType::TEXT_PLAIN);
    let message = recipients.into_iter().fold(builder, |message, recipient| message.to(recipient));
    message.body(mail.text).map_err(|error| error.to_string())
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
