//! Sends notifications as webhooks, optionally through a proxy and to servers with a private CA.
//!
//! `baton_platform::tls` trusts only Baton's own certificates, so this module has its own TLS configuration. Redirects
//! are not followed, because the URL may contain a secret.

use std::{path::PathBuf, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use baton_model::{
    notifications::{
        AlertNotification, NotificationChannel,
        webhook::{WebhookRequest, build_request},
    },
    outcome::Fault,
    text::TextWithSecrets,
};
use baton_platform::{
    address::HostPort,
    clock::Clock,
    dial::{BoxedByteStream, Dialer},
    error_chain::sources,
    http_client::{
        self, HeaderCase,
        proxy::{HttpProxy, ProxyError},
    },
    secrets::{Secret, SecretStore},
    system_roots,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header, uri::Scheme};
use percent_encoding::percent_decode_str;
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject as _},
};
use tokio_rustls::TlsConnector;

use super::{DeliveryError, secrets::DeliverySecrets, signature};
use crate::{blocking, config::NotificationsConfig};

/// Limit on the bytes read from an error response, which may contain the reason.
const MAX_RESPONSE_BYTES: usize = 4096;
/// Limit on the characters of the response that are quoted in an error.
const MAX_QUOTED_CHARS: usize = 160;

/// An HTTP client for webhooks and liveness pings. Cheap to clone.
#[derive(Clone)]
pub struct WebhookClient {
    dial: Arc<dyn Dialer>,
    secrets: SecretStore,
    clock: Arc<dyn Clock>,
    /// CAs in addition to the system's trust store.
    ca_file: Option<PathBuf>,
    proxy: Option<HttpProxy>,
}

/// A parsed webhook URL.
struct WebhookTarget {
    uri: Uri,
    address: HostPort,
    is_tls: bool,
}

impl WebhookTarget {
    fn parse(url: &str) -> Option<Self> {
        let uri: Uri = url.trim().parse().ok()?;
        let is_tls = match uri.scheme()? {
            scheme if *scheme == Scheme::HTTPS => true,
            scheme if *scheme == Scheme::HTTP => false,
            _ => return None,
        };
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let host = uri.host()?.trim_start_matches('[').trim_end_matches(']');
        let address = HostPort::new(host, port).ok()?;
        Some(Self { uri, address, is_tls })
    }

    /// Returns the URL's `user:password`, if present, and its host.
    fn authority(&self) -> (Option<&str>, &str) {
        let authority = self.uri.authority().map_or("", |authority| authority.as_str());
        authority.rsplit_once('@').map_or((None, authority), |(login, host)| (Some(login), host))
    }

    /// Redacts the URL from the receiver's response, which may echo the request. Everything except the host counts as
    /// secret.
    fn redact(&self, text: String) -> String {
        let pairs = self.uri.query().into_iter().flat_map(|query| query.split('&'));
        let values = pairs.map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value));
        let password = self.authority().0.and_then(|login| Some(login.split_once(':')?.1));
        let url_parts = [self.uri.path()].into_iter().chain(values).chain(password).filter(|part| part.len() > 1);
        url_parts.fold(text, |text, part| text.replace(part, "…"))
    }

    /// Builds the request. A proxy needs the absolute URL, a server only the path.
    fn request(&self, method: Method, body: String, is_absolute: bool) -> Result<Request<Vec<u8>>, http::Error> {
        let path = self.uri.path_and_query().map_or("/", |path| path.as_str());
        let (login, host) = self.authority();
        let uri = if is_absolute { format!("http://{host}{path}") } else { path.to_owned() };
        let mut request = Request::builder().method(method).uri(uri).header(header::HOST, host);
        if let Some(login) = login {
            let login: Vec<u8> = percent_decode_str(login).collect();
            request = request.header(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode(login)));
        }
        request.header(header::USER_AGENT, "baton").body(body.into_bytes())
    }

    fn connection_error(&self, reason: &str) -> Fault {
        let remedy = "Check for a firewall or proxy in between. Set \"proxy\" and \"ca_file\" under [notices] in \
             coordinator.toml if needed.";
        Fault::new(btn::RECEIVER_UNREACHABLE, format!("cannot reach {}: {reason}.", self.address), remedy)
    }

    fn proxy_error(&self, error: &ProxyError) -> Fault {
        let remedy = "Check the proxy's rules, and \"proxy\", \"proxy_login\" and \"no_proxy\" under [notices] in \
             coordinator.toml.";
        Fault::new(btn::PROXY_FAILED, format!("cannot reach {}: {error}.", self.address), remedy)
    }
}

impl WebhookClient {
    pub fn new(
        config: &NotificationsConfig,
        dial: Arc<dyn Dialer>,
        secrets: SecretStore,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { dial, secrets, clock, ca_file: config.ca_file.clone(), proxy: config.http_proxy() }
    }

    /// Sends notifications to a channel's webhook. Errors contain neither secrets nor the URL's path.
    pub async fn post(
        &self,
        channel: &NotificationChannel,
        notifications: &[AlertNotification],
    ) -> Result<(), DeliveryError> {
        let webhook = channel.webhook.as_ref().ok_or_else(|| {
            let message = "the notification channel has no webhook, mail address or program.";
            Fault::new(btn::STORED_CHANNELS_INVALID, message, "Apply the notifications file again.")
        })?;
        let mut secrets = DeliverySecrets::new(&self.secrets);
        let url = secrets.resolve(webhook).await?;
        let mut keys = Vec::new();
        for key in [&channel.secret, &channel.old_secret].into_iter().flatten() {
            let key = secrets.resolve(key).await?;
            secrets.remember(key.clone());
            keys.push(key);
        }
        let WebhookRequest { id, path, headers: mut standard_headers, mut body } =
            build_request(channel, notifications, keys.first().map(Secret::expose)).map_err(|error| {
                Fault::new(
                    btn::INVALID_WEBHOOK_BODY,
                    format!("cannot render the webhook body of the notification channel: {error}."),
                    "Correct the channel's \"body\" and apply the notification file again.",
                )
            })?;
        if let Some(template) = &channel.body {
            secrets.resolve_body(template, &mut body).await?;
        }
        let (url, body) = (Secret::joined(&[url, Secret::new(path)]), body.to_string());
        // Do not sign webhooks for services that authenticate with an API key in the request.
        let signing = if channel.form.uses_api_key() { &[][..] } else { &keys[..] };
        standard_headers.extend(signature::headers(&id, &body, self.clock.now_unix_ms() / 1000, signing));
        standard_headers.push(("content-type", "application/json".to_owned()));
        let mut headers = HeaderMap::new();
        for (name, value) in &standard_headers {
            insert_header(&mut headers, name, value)?;
        }
        for (name, value) in &channel.headers {
            insert_header(&mut headers, name, secrets.resolve(value).await?.expose())?;
        }
        self.send(Method::POST, &url, headers, body, secrets).await
    }

    pub async fn get(&self, url: &TextWithSecrets) -> Result<(), DeliveryError> {
        let mut secrets = DeliverySecrets::new(&self.secrets);
        let url = secrets.resolve(url).await?;
        self.send(Method::GET, &url, HeaderMap::new(), String::new(), secrets).await
    }

    async fn send(
        &self,
        method: Method,
        url: &Secret,
        mut headers: HeaderMap,
        body: String,
        mut secrets: DeliverySecrets<'_>,
    ) -> Result<(), DeliveryError> {
        let target = WebhookTarget::parse(url.expose()).ok_or_else(|| {
            let message = "the webhook URL is invalid after substituting its secrets.";
            Fault::new(
                btn::INVALID_WEBHOOK_URL,
                message,
                "Use a URL that starts with https:// or http:// and has a host.",
            )
        })?;
        let proxy = self.proxy.as_ref().filter(|proxy| proxy.is_used_for(&target.address));
        let mut authorization = None;
        if let Some(login) = proxy.and_then(|proxy| proxy.login.as_ref()) {
            let value = login.authorization(&secrets.read(&login.password_secret).await?);
            secrets.remember(value.clone());
            authorization = Some(value);
        }
        let stream = self.connect(&target, proxy, authorization.as_ref()).await?;
        // With TLS the proxy only relays bytes, and the receiver must not see the proxy's login.
        let forwarding_proxy = proxy.filter(|_| !target.is_tls);
        if let Some(value) = forwarding_proxy.and(authorization) {
            insert_header(&mut headers, header::PROXY_AUTHORIZATION.as_str(), value.expose())?;
        }
        let request = target.request(method, body, forwarding_proxy.is_some());
        let mut request = request.map_err(|error| target.connection_error(&root_cause(error)))?;
        request.headers_mut().extend(headers);
        let response = http_client::send(stream, request, HeaderCase::Lower).await;
        let response = response.map_err(|error| target.connection_error(&root_cause(error)))?;
        let (status, retry_after) = (response.status(), response.retry_after(self.clock.now_unix_ms()));
        if status.is_success() {
            return Ok(());
        }
        if let Some(proxy) = forwarding_proxy.filter(|_| status == StatusCode::PROXY_AUTHENTICATION_REQUIRED) {
            return Err(target.proxy_error(&ProxyError::Refused { proxy: proxy.address.0.clone(), status }).into());
        }
        let quoted = quote_response(&response.read_body(MAX_RESPONSE_BYTES + 1).await, &target, &secrets);
        let route = forwarding_proxy.map(|proxy| format!(" or the proxy {}", proxy.address.0)).unwrap_or_default();
        let message = format!("the webhook receiver {}{route} responded with {status}{quoted}.", target.address);
        let remedy = "Check the channel's URL, \"form\" (the payload format), \"headers\" and \"secret\" against the \
             receiver's requirements.";
        Err(DeliveryError { fault: Fault::new(btn::WEBHOOK_REJECTED, message, remedy), retry_after })
    }

    async fn connect(
        &self,
        target: &WebhookTarget,
        proxy: Option<&HttpProxy>,
        authorization: Option<&Secret>,
    ) -> Result<BoxedByteStream, Fault> {
        let dialer = self.dial.as_ref();
        let stream = match proxy {
            None => dialer.dial(&target.address).await.map_err(|error| target.connection_error(&root_cause(error)))?,
            Some(proxy) if target.is_tls => proxy
                .tunnel(dialer, &target.address, authorization)
                .await
                .map_err(|error| target.proxy_error(&error))?,
            Some(proxy) => proxy.connect(dialer).await.map_err(|error| target.proxy_error(&error))?,
        };
        if !target.is_tls {
            return Ok(stream);
        }
        let name = ServerName::try_from(target.address.host().to_owned())
            .map_err(|_| target.connection_error("the host name is not a valid TLS server name"))?;
        let config = self.tls_config().await.map_err(|reason| target.connection_error(&reason))?;
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        Ok(Box::new(handshake.map_err(|error| target.connection_error(&format!("TLS handshake failed: {error}")))?))
    }

    /// Builds the TLS configuration. The trusted CAs are reloaded every time, because they change over a coordinator's
    /// lifetime.
    async fn tls_config(&self) -> Result<ClientConfig, String> {
        let mut roots = match (blocking::run_now(system_roots::roots), &self.ca_file) {
            (Ok(system), _) => RootCertStore::clone(&system),
            (Err(_), Some(_)) => RootCertStore::empty(),
            (Err(error), None) => return Err(error.to_string()),
        };
        if let Some(path) = &self.ca_file {
            let text = tokio::fs::read(path).await;
            let text =
                text.map_err(|error| format!("cannot read the CA certificates in {}: {error}", path.display()))?;
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&text).flatten());
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        Ok(config.map_err(root_cause)?.with_root_certificates(roots).with_no_client_auth())
    }
}

/// Sets a header, and replaces any earlier one of that name.
fn insert_header(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), Fault> {
    let (Ok(parsed_name), Ok(mut value)) = (name.parse::<HeaderName>(), HeaderValue::from_bytes(value.as_bytes()))
    else {
        let message = format!("the header {name:?} contains a line break or another control character.");
        return Err(Fault::new(btn::INVALID_WEBHOOK_HEADER, message, "Correct the secret that the header uses."));
    };
    value.set_sensitive(true);
    headers.insert(parsed_name, value);
    Ok(())
}

/// Returns the start of an error response after a colon, or nothing.
fn quote_response(body: &[u8], target: &WebhookTarget, secrets: &DeliverySecrets<'_>) -> String {
    // Redaction would miss a secret that was cut in half. So a truncated body is not quoted, and the text is shortened
    // only after redaction.
    if body.len() > MAX_RESPONSE_BYTES {
        return String::new();
    }
    let text = target.redact(secrets.redact(String::from_utf8_lossy(body).into_owned()));
    let text: String = text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_QUOTED_CHARS).collect();
    if text.is_empty() { text } else { format!(": {text}") }
}

fn root_cause(error: impl std::error::Error) -> String {
    sources(&error).last().map_or_else(|| error.to_string(), ToString::to_string)
}
