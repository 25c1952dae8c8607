//! Sends one HTTP request whose headers and body may contain secrets, and reports whether it reached the server.

use std::{fmt, io, time::Duration};

use baton_model::{
    action::http::{HttpHeaders, ParsedHttpUrl},
    outcome::Fault,
    text::TextWithSecrets,
    time::TimeSpan,
};
use baton_platform::{
    address::HostPort,
    dial::{self, BoxedByteStream, SystemResolver, TcpDialer},
};
use http::{HeaderName, HeaderValue, Method, Request, header};

use crate::{
    action::{
        ActionContext,
        wait::{http as client, http::HttpResponse},
    },
    output,
    secrets::passwords,
    system::tls_client,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A request that has passed validation and the policy.
#[derive(Debug, Clone)]
pub struct HttpExchange {
    pub method: Method,
    pub url: String,
    pub target: ParsedHttpUrl,
    pub headers: HttpHeaders,
    pub body: Option<TextWithSecrets>,
    pub ca_file: Option<String>,
    pub verify: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum HttpExchangeError {
    /// The request cannot be built, for example because a secret is missing.
    #[error(transparent)]
    Invalid(#[from] Fault),
    /// No connection was established, so the server has not seen the request.
    #[error("{0}")]
    NotSent(String),
    /// The server may have processed the request.
    #[error("{0}")]
    NoResponse(String),
}

impl fmt::Display for HttpExchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, passwords::mask_script(&self.url))
    }
}

impl HttpExchange {
    /// Describes the start of the body for a plan, with secrets shown by name.
    pub fn describe_body(&self) -> String {
        let body = self.body.as_ref().and_then(|body| excerpt(&body.to_string()));
        body.map(|body| format!(" with the body {body}")).unwrap_or_default()
    }

    /// Sends the request, and waits for the response until the task ends.
    pub async fn send(&self, context: &ActionContext) -> Result<HttpResponse, HttpExchangeError> {
        let request = self.build(context).await?;
        // Give up before the task's deadline, because a task that times out has an unknown outcome.
        let limit = CONNECT_TIMEOUT.min(context.time_left() / 2);
        let connected = tokio::select! {
            biased;
            () = context.cancelled() => Err("the task timed out or was cancelled".to_owned()),
            result = tokio::time::timeout(limit, self.connect(context)) => match result {
                Ok(result) => result.map_err(|error| error.to_string()),
                Err(_) => Err(format!("no connection within {}", TimeSpan(limit.as_millis() as u64))),
            },
        };
        let stream = connected.map_err(HttpExchangeError::NotSent)?;
        let response = tokio::select! {
            biased;
            response = client::send(stream, request) => response.map_err(|error| error.to_string()),
            () = context.cancelled() => Err("the task timed out or was cancelled".to_owned()),
        };
        response.map_err(HttpExchangeError::NoResponse)
    }

    async fn connect(&self, context: &ActionContext) -> io::Result<BoxedByteStream> {
        // Plain HTTP never uses the proxy, because the proxy's own error status would look like the server's.
        let Some(proxy) = context.host().https_proxy.as_ref().filter(|_| self.target.tls) else {
            return self.connect_directly().await;
        };
        let address = HostPort::new(&self.target.host, self.target.port).map_err(io::Error::other)?;
        if !proxy.is_used_for(&address) {
            return self.connect_directly().await;
        }
        let mut authorization = None;
        if let Some(login) = &proxy.login {
            let password = context.configured_secret(&login.password_secret).await;
            let password = password.map_err(|fault| proxy_error(fault.message.trim_end_matches('.')))?;
            authorization = Some(login.authorization(&password));
        }
        let tunnel = proxy.tunnel(&TcpDialer, &address, authorization.as_ref()).await.map_err(proxy_error)?;
        Ok(Box::new(tls_client::handshake(tunnel, &self.target.host, self.ca_file.as_deref(), self.verify).await?))
    }

    async fn connect_directly(&self) -> io::Result<BoxedByteStream> {
        let mut addresses = dial::resolve(&SystemResolver, &self.target.host, self.target.port).await?;
        // Secrets may be sent to "localhost" without TLS, so DNS must not decide where that is.
        if self.target.is_loopback() {
            addresses.retain(|address| address.ip().is_loopback());
            if addresses.is_empty() {
                return Err(io::Error::other(format!("{} has no loopback address", self.target.host)));
            }
        }
        client::connect(&self.target, addresses, self.ca_file.as_deref(), self.verify).await
    }

    async fn build(&self, context: &ActionContext) -> Result<Request<Vec<u8>>, Fault> {
        let invalid = |reason: String| {
            Fault::new(
                btn::INVALID_HTTP_REQUEST,
                format!("cannot build {self}: {reason}."),
                "Correct the runbook or the secret.",
            )
        };
        let body = match &self.body {
            Some(body) => context.resolve(body).await?.expose().as_bytes().to_vec(),
            None => Vec::new(),
        };
        let mut request = client::request(self.method.clone(), &self.target);
        // Some servers reject a POST without a length, which hyper omits for an empty body.
        if self.method != Method::GET {
            request = request.header(header::CONTENT_LENGTH, body.len());
        }
        let mut request = request.body(body).map_err(|error| invalid(error.to_string()))?;
        for (name, text) in &self.headers {
            let value = HeaderValue::from_bytes(context.resolve(text).await?.expose().as_bytes());
            let mut value = value.map_err(|_| invalid(format!("the header {name:?} contains a control character")))?;
            value.set_sensitive(true);
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(|error| invalid(error.to_string()))?;
            request.headers_mut().insert(name, value);
        }
        Ok(request)
    }
}

/// Returns the start of a body on one line, with passwords masked. Secrets must already be redacted.
pub(super) fn excerpt(body: &str) -> Option<String> {
    output::last_line(&passwords::mask_script(body).split_whitespace().collect::<Vec<_>>().join(" "))
}

fn proxy_error(reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("{reason} (the proxy and its login are set under [outbound] in agent.toml)"))
}
