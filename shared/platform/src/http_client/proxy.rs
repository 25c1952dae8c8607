//! An HTTP proxy: its settings in `agent.toml` and `coordinator.toml`, the hosts that bypass it, and CONNECT tunnels.

use std::{io, net::IpAddr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{Request, StatusCode, Uri, header};
use hyper_util::{client::proxy::matcher::Matcher, rt::TokioIo};
use serde::Deserialize;

use super::{HeaderCase, root_cause, send};
use crate::{
    address::HostPort,
    dial::{BoxedByteStream, Dialer},
    secrets::Secret,
};

/// The proxy settings. The variables `HTTPS_PROXY` and `NO_PROXY` are not read, so that a service behaves the same
/// however it was started.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpProxy {
    #[serde(rename = "proxy")]
    pub address: ProxyAddress,
    #[serde(default, rename = "proxy_login")]
    pub login: Option<ProxyLogin>,
    #[serde(default)]
    pub no_proxy: NoProxyList,
}

/// The `host:port` of a proxy.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "String")]
pub struct ProxyAddress(pub HostPort);

/// The login for a proxy that requires Basic authentication.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProxyLogin {
    pub user: String,
    /// The name of the secret that holds the password.
    pub password_secret: String,
}

/// The domains, addresses and networks that are reached without the proxy. The default is this host.
#[derive(Debug, Clone, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub struct NoProxyList(Vec<String>);

#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error("the connection to the proxy {proxy} failed: {reason}")]
    Connection { proxy: HostPort, reason: io::Error },
    #[error("the proxy {proxy} responded with {status}")]
    Refused { proxy: HostPort, status: StatusCode },
}

impl TryFrom<String> for ProxyAddress {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        // Checked first, because the error for an invalid address would quote the password.
        if text.contains('@') {
            return Err("the proxy address contains a login. Write only HOST:PORT, and add proxy_login = \
                        { user = \"USER\", password_secret = \"NAME\" }"
                .to_owned());
        }
        text.parse::<HostPort>().map(Self).map_err(|error| error.to_string())
    }
}

impl ProxyLogin {
    /// Returns the value of the `Proxy-Authorization` header.
    pub fn authorization(&self, password: &Secret) -> Secret {
        let login = Secret::joined(&[Secret::new(format!("{}:", self.user)), password.clone()]);
        Secret::joined(&[Secret::new("Basic ".to_owned()), Secret::new(STANDARD.encode(login.expose()))])
    }
}

impl Default for NoProxyList {
    fn default() -> Self {
        Self(["localhost", "127.0.0.0/8", "::1"].map(str::to_owned).into())
    }
}

impl TryFrom<Vec<String>> for NoProxyList {
    type Error = String;

    /// Refuses entries that would never match, such as `*.example.org` or a host with a port.
    fn try_from(entries: Vec<String>) -> Result<Self, String> {
        match entries.iter().find(|entry| !is_no_proxy_entry(entry)) {
            None => Ok(Self(entries)),
            Some(entry) => Err(format!(
                "{entry:?} is not a domain, an IP address or a network. Use entries such as \"example.org\", which \
                 includes its subdomains, or \"10.0.0.0/8\""
            )),
        }
    }
}

fn is_no_proxy_entry(entry: &str) -> bool {
    if let Some((address, prefix)) = entry.split_once('/') {
        let bits = address.parse::<IpAddr>().map(|address| if address.is_ipv4() { 32 } else { 128 });
        return matches!((bits, prefix.parse::<u8>()), (Ok(bits), Ok(prefix)) if prefix <= bits);
    }
    let is_domain = entry.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        && entry.bytes().any(|byte| byte.is_ascii_alphabetic());
    is_domain || entry.parse::<IpAddr>().is_ok()
}

impl HttpProxy {
    /// Whether requests to `target` go through the proxy. Names are not resolved, so a network in `no_proxy` matches
    /// only URLs that contain an IP address.
    pub fn is_used_for(&self, target: &HostPort) -> bool {
        let matcher = Matcher::builder().all(self.address.0.to_string()).no(self.no_proxy.0.join(",")).build_lossy();
        format!("http://{target}").parse::<Uri>().ok().is_none_or(|uri| matcher.intercept(&uri).is_some())
    }

    /// Connects to the proxy itself, for a plain HTTP request with an absolute URL.
    pub async fn connect(&self, dialer: &dyn Dialer) -> Result<BoxedByteStream, ProxyError> {
        dialer.dial(&self.address.0).await.map_err(|reason| self.connection_error(reason))
    }

    /// Opens a CONNECT tunnel to `target`. hyper-util's `Tunnel` is not used, because its errors omit the proxy's
    /// status, which tells a forbidden host from an unreachable one.
    pub async fn tunnel(
        &self,
        dialer: &dyn Dialer,
        target: &HostPort,
        authorization: Option<&Secret>,
    ) -> Result<BoxedByteStream, ProxyError> {
        let mut request = Request::connect(target.to_string()).header(header::HOST, target.to_string());
        if let Some(authorization) = authorization {
            request = request.header(header::PROXY_AUTHORIZATION, authorization.expose());
        }
        let request = request.body(Vec::new()).map_err(|error| self.connection_error(io::Error::other(error)))?;
        let reply = send(self.connect(dialer).await?, request, HeaderCase::Title).await;
        let mut reply = reply.map_err(|reason| self.connection_error(reason))?;
        if !reply.status().is_success() {
            return Err(ProxyError::Refused { proxy: self.address.0.clone(), status: reply.status() });
        }
        let tunnel = hyper::upgrade::on(&mut reply.response).await;
        Ok(Box::new(TokioIo::new(tunnel.map_err(|error| self.connection_error(root_cause(error)))?)))
    }

    fn connection_error(&self, reason: io::Error) -> ProxyError {
        ProxyError::Connection { proxy: self.address.0.clone(), reason }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn parse(text: &str) -> Result<HttpProxy, String> {
        crate::config::parse(text, Path::new("c")).map_err(|error| error.to_string())
    }

    #[test]
    fn hosts_in_no_proxy_bypass_the_proxy() {
        let listed = "no_proxy = ['example.org', '10.0.0.0/8', 'fd00::/8']";
        for (no_proxy, target, is_proxied) in [
            ("", "127.0.0.1:80", false),
            ("", "[::1]:80", false),
            ("", "LocalHost:80", false),
            ("", "example.org:443", true),
            (listed, "example.org:443", false),
            (listed, "chat.example.org:443", false),
            (listed, "myexample.org:443", true),
            (listed, "10.1.2.3:80", false),
            (listed, "[fd00::1]:80", false),
            (listed, "192.0.2.1:80", true),
        ] {
            let proxy = parse(&format!("proxy = 'proxy:3128'\n{no_proxy}")).unwrap();
            assert_eq!(proxy.is_used_for(&target.parse().unwrap()), is_proxied, "{no_proxy} {target}");
        }
    }

    #[test]
    fn no_proxy_entries_that_cannot_match_are_refused() {
        for entry in ["*.example.org", "example.org:443", "a.org,b.org", "10.0.0.0/33", "10.0.", ""] {
            let error = parse(&format!("proxy = 'proxy:3128'\nno_proxy = ['{entry}']")).unwrap_err();
            assert!(error.contains("is not a domain, an IP address or a network"), "{entry}: {error}");
        }
    }

    #[test]
    fn login_in_proxy_address_is_refused_without_quoting_it() {
        let error = parse("proxy = 'ana:hunter2@proxy:3128'").unwrap_err();
        assert!(error.contains("proxy_login") && !error.contains("hunter2"), "{error}");
    }
}
