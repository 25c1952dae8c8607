//! Sends the HTTP requests of probes and actions, with TLS for https URLs (see `host/tls_client.rs`). Redirects are not
//! followed: the status is the result.

use std::{io, net::SocketAddr};

use baton_model::{action::wait::HttpProbe, outcome::Fault};
use baton_platform::{
    dial::{self, BoxedByteStream},
    http_client::{self, HeaderCase},
};
use http::{Method, Request, header, request};

use crate::system::tls_client;

pub use baton_model::action::http::ParsedHttpUrl;

pub const BODY_BYTES_MAX: usize = 1 << 20;

/// Fails if the HTTP probe's URL is invalid, or if its TLS options contradict the URL or each other.
pub fn check(probe: &HttpProbe) -> Result<(), Fault> {
    let target = ParsedHttpUrl::parse(&probe.url)?;
    if !target.tls && (probe.ca_file.is_some() || !probe.verify) {
        return Err(ParsedHttpUrl::fault(&probe.url, "does not use TLS, so ca_file and verify do not apply"));
    }
    if probe.ca_file.is_some() && !probe.verify {
        return Err(ParsedHttpUrl::fault(&probe.url, "cannot be used with both ca_file and verify: false"));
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
    let stream = connect(target, addresses, probe.ca_file.as_deref(), probe.verify).await?;
    send(stream, request(Method::GET, target).body(Vec::new()).map_err(io::Error::other)?).await
}

pub async fn connect(
    target: &ParsedHttpUrl,
    addresses: Vec<SocketAddr>,
    ca_file: Option<&str>,
    verify: bool,
) -> io::Result<BoxedByteStream> {
    let stream = dial::connect_any(addresses).await?;
    Ok(match target.tls {
        true => Box::new(tls_client::handshake(stream, &target.host, ca_file, verify).await?),
        false => Box::new(stream),
    })
}

/// Starts a request with the agent's default headers.
pub fn request(method: Method, target: &ParsedHttpUrl) -> request::Builder {
    // hyper refuses these characters unless they are percent-encoded.
    let path = target.path.replace('"', "%22").replace('<', "%3C").replace('>', "%3E").replace('`', "%60");
    Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, &target.authority)
        .header(header::USER_AGENT, "baton-agent")
        .header(header::ACCEPT, "*/*")
        .header(header::CONNECTION, "close")
}

pub async fn send(stream: BoxedByteStream, request: Request<Vec<u8>>) -> io::Result<HttpResponse> {
    let response = http_client::send(stream, request, HeaderCase::Title).await?;
    Ok(HttpResponse { status: response.status().as_u16(), body: response.read_body(BODY_BYTES_MAX).await })
}

#[cfg(test)]
mod tests {
    use super::*;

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
