//! Sends notifications as webhooks, optionally through a proxy and to servers with a private CA.
//!
//! `baton_platform::tls` trusts only Baton's own certificates, so this module has its own TLS configuration. Redirects
//! are not followed, because the URL may contain a secret.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use baton_model::outcome::Fault;
use baton_platform::{
    address::HostPort,
    dial::Dialer,
    error_chain::sources,
    http_client::{self, HeaderCase},
    secrets::Secret,
    system_roots,
};
use http::{Method, Request, StatusCode, Uri, header, uri::Scheme};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject as _},
};
use tokio_rustls::TlsConnector;

/// Limit on the bytes read from an error response, which may contain the reason.
const MAX_RESPONSE_BYTES: usize = 4096;
/// Limit on the characters of the response that are quoted in an error.
const MAX_QUOTED_CHARS: usize = 160;

/// An HTTP client for webhooks and liveness pings. Cheap to clone.
#[derive(Clone)]
pub struct WebhookClient {
    dial: Arc<dyn Dialer>,
    ca_file: Option<PathBuf>,
    proxy: Option<HostPort>,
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

    /// Redacts secrets from the receiver's response, which may echo the request. Everything in the URL except the host
    /// counts as secret.
    fn redact(&self, text: String, keys: &[Secret]) -> String {
        let pairs = self.uri.query().into_iter().flat_map(|query| query.split('&'));
        let values = pairs.map(|pair| pair.split_once('=').map_or(pair, |(_, value)| value));
        let password = self.authority().0.and_then(|login| Some(login.split_once(':')?.1));
        let url_parts = [self.uri.path()].into_iter().chain(values).chain(password).filter(|part| part.len() > 1);
        let keys = keys.iter().map(Secret::expose).filter(|key| !key.is_empty()).map(|key| (key, "[secret]"));
        keys.chain(url_parts.map(|part| (part, "…")))
            .fold(text, |text, (secret, placeholder)| text.replace(secret, placeholder))
    }
}

impl WebhookClient {
    /// Creates the webhook client. `ca_file` adds CAs to the system's trust store.
    pub fn new(dial: Arc<dyn Dialer>, ca_file: Option<PathBuf>, proxy: Option<HostPort>) -> Self {
        Self { dial, ca_file, proxy }
    }

    pub fn ca_file(&self) -> Option<&Path> {
        self.ca_file.as_deref()
    }

    /// Sends a webhook with HTTP POST. Errors contain neither the URL's path, which may be a secret, nor any of `keys`.
    pub async fn post(
        &self,
        url: &Secret,
        headers: Vec<(&'static str, String)>,
        body: String,
        keys: &[Secret],
    ) -> Result<(), Fault> {
        let headers = headers.into_iter().chain([("content-type", "application/json".to_owned())]).collect();
        self.send(Method::POST, url, headers, body, keys).await
    }

    pub async fn get(&self, url: &Secret) -> Result<(), Fault> {
        self.send(Method::GET, url, Vec::new(), String::new(), &[]).await
    }

    async fn send(
        &self,
        method: Method,
        url: &Secret,
        headers: Vec<(&'static str, String)>,
        body: String,
        keys: &[Secret],
    ) -> Result<(), Fault> {
        let target = WebhookTarget::parse(url.expose()).ok_or_else(|| {
            let message = "the webhook URL is invalid after substituting its secrets.";
            Fault::new("BTN-0246", message, "Use a URL that starts with https:// or http:// and has a host.")
        })?;
        let connection_error = |reason: String| {
            let remedy = "Check for a firewall or proxy in between. Set \"proxy\" and \"ca_file\" under [notices] in \
             coordinator.toml if needed.";
            Fault::new("BTN-0242", format!("cannot reach {}: {reason}.", target.address), remedy)
        };
        let (status, text) = self.exchange(&target, method, headers, body).await.map_err(connection_error)?;
        if status.is_success() {
            return Ok(());
        }
        // Redact secrets before truncating the response, because a secret that was cut in half would no longer be
        // recognized.
        let text = target.redact(text, keys);
        let text: String =
            text.split_whitespace().collect::<Vec<_>>().join(" ").chars().take(MAX_QUOTED_CHARS).collect();
        let text = if text.is_empty() { String::new() } else { format!(": {text}") };
        let message = format!("the webhook receiver {} responded with {status}{text}.", target.address);
        Err(Fault::new(
            "BTN-0243",
            message,
            "Check the channel's URL, \"form\" (the payload format) and \"secret\" against the receiver's \
             requirements.",
        ))
    }

    async fn exchange(
        &self,
        target: &WebhookTarget,
        method: Method,
        headers: Vec<(&'static str, String)>,
        body: String,
    ) -> Result<(StatusCode, String), String> {
        let next = self.proxy.as_ref().unwrap_or(&target.address);
        let mut io = self.dial.dial(next).await.map_err(root_cause)?;
        if target.is_tls {
            if self.proxy.is_some() {
                io = http_client::tunnel(io, &target.address).await.map_err(root_cause)?;
            }
            let host = target.address.host().to_owned();
            let name =
                ServerName::try_from(host).map_err(|_| "the host name is not a valid TLS server name".to_owned())?;
            let connector = TlsConnector::from(Arc::new(self.tls_config().await?));
            io = Box::new(connector.connect(name, io).await.map_err(|error| format!("TLS handshake failed: {error}"))?);
        }
        // A proxy needs the absolute URL, a server only the path.
        let absolute_uri = self.proxy.is_some() && !target.is_tls;
        let path = target.uri.path_and_query().map_or("/", |path| path.as_str());
        let (login, host) = target.authority();
        let uri = if absolute_uri { format!("http://{host}{path}") } else { path.to_owned() };
        let mut request = Request::builder().method(method).uri(uri).header(header::HOST, host);
        if let Some(login) = login {
            request =
                request.header(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode(percent_decode(login))));
        }
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request.header(header::USER_AGENT, "baton").body(body.into_bytes()).map_err(root_cause)?;
        let response = http_client::send(io, request, HeaderCase::Lower).await.map_err(root_cause)?;
        let status = response.status();
        let body = if status.is_success() { Vec::new() } else { response.read_body(MAX_RESPONSE_BYTES + 1).await };
        // A truncated body is not quoted, because it could end in part of a secret, which redaction would miss.
        let text =
            if body.len() > MAX_RESPONSE_BYTES { String::new() } else { String::from_utf8_lossy(&body).into_owned() };
        Ok((status, text))
    }

    /// Builds the TLS configuration. The trusted CAs are reloaded every time, because they change over a coordinator's
    /// lifetime.
    async fn tls_config(&self) -> Result<ClientConfig, String> {
        let mut roots = match (system_roots::roots(), &self.ca_file) {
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

/// Percent-decodes a part of a URL.
fn percent_decode(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut decoded = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        match part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(byte) => {
                decoded.push(byte);
                decoded.extend(part[2..].bytes());
            }
            None => decoded.extend([b'%'].into_iter().chain(part.bytes())),
        }
    }
    decoded
}

fn root_cause(error: impl std::error::Error) -> String {
    sources(&error).last().map_or_else(|| error.to_string(), ToString::to_string)
}
