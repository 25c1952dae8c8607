//! The GET request of an HTTP readiness probe, with TLS for https URLs (see `host/tls_client.rs`). Redirects are not
//! followed: the status is the result.

use std::{io, net::SocketAddr};

use baton_model::action::wait::HttpProbe;
use baton_model::outcome::Fault;
use baton_platform::{
    dial::{self, BoxedByteStream},
    http_client::{self, HeaderCase},
};
use http::{Request, header};

use crate::host::tls_client;

const BODY_BYTES_MAX: usize = 1 << 20;

/// A parsed HTTP URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedHttpUrl {
    pub host: String,
    pub port: u16,
    pub tls: bool,
    /// The value of the request's `Host` header.
    authority: String,
    path: String,
}

impl ParsedHttpUrl {
    pub fn parse(url: &str) -> Result<Self, Fault> {
        let invalid = |reason: &str| invalid_url_fault(url, reason);
        let (rest, tls) = match (url.strip_prefix("http://"), url.strip_prefix("https://")) {
            (Some(rest), _) => (rest, false),
            (_, Some(rest)) => (rest, true),
            _ => return Err(invalid("does not begin with http:// or https://")),
        };
        let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let path = path.split('#').next().unwrap_or_default();
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        if authority.contains('@') {
            return Err(invalid("contains a user name, which would be exposed in logs and output"));
        }
        if url.contains(|c: char| c.is_whitespace() || c.is_control()) {
            return Err(invalid("contains whitespace"));
        }
        let after_host = authority.rfind(']').map_or(0, |at| at + 1);
        let (host, port) = match authority[after_host..].rfind(':') {
            Some(at) => (&authority[..after_host + at], &authority[after_host + at + 1..]),
            None => (authority, if tls { "443" } else { "80" }),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        if host.is_empty() {
            return Err(invalid("has no host"));
        }
        let port = port.parse().map_err(|_| invalid("has an invalid port: expected a number up to 65535"))?;
        Ok(Self { host: host.to_owned(), port, tls, authority: authority.to_owned(), path })
    }
}

fn invalid_url_fault(url: &str, reason: &str) -> Fault {
    let remedy = "Write it as http://host:port/path or https://host:port/path.";
    Fault::new("BTN-0542", format!("the URL {url:?} {reason}."), remedy)
}

/// Fails if the HTTP probe's URL is invalid, or if its TLS options contradict the URL or each other.
pub fn check(probe: &HttpProbe) -> Result<(), Fault> {
    let target = ParsedHttpUrl::parse(&probe.url)?;
    if !target.tls && (probe.ca_file.is_some() || !probe.verify) {
        return Err(invalid_url_fault(&probe.url, "does not use TLS, so ca_file and verify do not apply"));
    }
    if probe.ca_file.is_some() && !probe.verify {
        return Err(invalid_url_fault(&probe.url, "cannot be used with both ca_file and verify: false"));
    }
    Ok(())
}

/// An HTTP status and body, truncated at the size limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpResponse {
    pub status: u16,
    pub body: Vec<u8>,
}

/// Sends a GET request to the first of the host's addresses that responds. The caller sets the timeout.
pub async fn get(probe: &HttpProbe, target: &ParsedHttpUrl, addresses: Vec<SocketAddr>) -> io::Result<HttpResponse> {
    let stream = dial::connect_any(addresses).await?;
    let stream: BoxedByteStream = match target.tls {
        true => Box::new(tls_client::handshake(stream, &target.host, probe.ca_file.as_deref(), probe.verify).await?),
        false => Box::new(stream),
    };
    // hyper refuses these characters unless they are percent-encoded.
    let path = target.path.replace('"', "%22").replace('<', "%3C").replace('>', "%3E").replace('`', "%60");
    let request = Request::get(path)
        .header(header::HOST, &target.authority)
        .header(header::USER_AGENT, "baton-agent")
        .header(header::ACCEPT, "*/*")
        .header(header::CONNECTION, "close");
    let response =
        http_client::send(stream, request.body(Vec::new()).map_err(io::Error::other)?, HeaderCase::Title).await?;
    Ok(HttpResponse { status: response.status().as_u16(), body: response.read_body(BODY_BYTES_MAX).await })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_url_parser_accepts_valid_urls_and_rejects_invalid_ones() {
        let target = ParsedHttpUrl::parse("http://[::1]:8080/a?b=c#d").unwrap();
        assert_eq!((target.host.as_str(), target.port, target.path.as_str()), ("::1", 8080, "/a?b=c"));
        let target = ParsedHttpUrl::parse("http://h?x").unwrap();
        assert_eq!((target.host.as_str(), target.port, target.path.as_str()), ("h", 80, "/?x"));
        let target = ParsedHttpUrl::parse("https://h/").unwrap();
        assert_eq!((target.host.as_str(), target.port, target.tls), ("h", 443, true));
        for bad in ["h:80", "ftp://h/", "http://", "http://h:x/", "http://h:70000/", "http://u:p@h/", "http://h/a b"] {
            assert_eq!(ParsedHttpUrl::parse(bad).unwrap_err().code, "BTN-0542", "{bad}");
        }
    }

    #[test]
    fn http_probe_rejects_inapplicable_or_contradictory_tls_options() {
        let validate = |url: &str, ca_file: Option<&str>, verify| {
            let (url, ca_file) = (url.to_owned(), ca_file.map(str::to_owned));
            check(&HttpProbe { url, status: 200, body_contains: None, ca_file, verify }).map_err(|fault| fault.code)
        };
        assert_eq!(validate("https://h/", Some("/ca.pem"), true), Ok(()));
        assert_eq!(validate("https://h/", None, false), Ok(()));
        for (url, ca_file, verify) in
            [("http://h/", Some("/ca.pem"), true), ("http://h/", None, false), ("https://h/", Some("/ca.pem"), false)]
        {
            assert_eq!(validate(url, ca_file, verify), Err("BTN-0542".to_owned()));
        }
    }
}
