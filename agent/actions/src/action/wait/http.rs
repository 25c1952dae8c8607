//! A minimal HTTP/1.1 GET client, with TLS for https URLs (see `host/trust.rs`).
//!
//! A readiness check needs only one request and a size limit, and an HTTP library would be the largest part of the
//! agent. It reads at most [`BODY_BYTES_MAX`] and does not follow redirects: the status is the result.

use std::{io, net::SocketAddr};

use baton_model::action::wait::HttpProbe;
use baton_model::outcome::Fault;
use baton_platform::dial;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::host::tls_client;

const BODY_BYTES_MAX: u64 = 1 << 20;

/// A parsed HTTP URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpTarget {
    pub host: String,
    pub port: u16,
    pub tls: bool,
    /// The value of the request's `Host` header.
    authority: String,
    path: String,
}

impl HttpTarget {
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

/// Fails if the parameters contradict each other.
pub fn check(probe: &HttpProbe) -> Result<(), Fault> {
    let target = HttpTarget::parse(&probe.url)?;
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
pub async fn get(probe: &HttpProbe, target: &HttpTarget, addresses: Vec<SocketAddr>) -> io::Result<HttpResponse> {
    let stream = dial::connect_any(addresses).await?;
    if !target.tls {
        return exchange(stream, target).await;
    }
    let stream = tls_client::handshake(stream, &target.host, probe.ca_file.as_deref(), probe.verify).await?;
    exchange(stream, target).await
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, target: &HttpTarget) -> io::Result<HttpResponse> {
    let request = format!(
        "GET {} HTTP/1.1\r\nHost: {}\r\nUser-Agent: baton-agent\r\nAccept: */*\r\nConnection: close\r\n\r\n",
        target.path, target.authority
    );
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut bytes = Vec::new();
    let mut chunk = vec![0; 8192];
    loop {
        match stream.read(&mut chunk).await {
            Ok(0) => break,
            Ok(read) => bytes.extend_from_slice(&chunk[..read]),
            // Some servers reset the connection instead of closing it after the last byte.
            Err(_) if parse_response(&bytes, true).is_some() => break,
            Err(error) => return Err(error),
        }
        // If the server keeps the connection open, the length shows when the response is complete.
        if let Some(page) = parse_response(&bytes, false) {
            return Ok(page);
        }
        if bytes.len() as u64 > BODY_BYTES_MAX {
            break;
        }
    }
    parse_response(&bytes, true).ok_or_else(|| io::Error::other("the response is not valid HTTP"))
}

/// Parses the response if it is complete. `ended` means that no more bytes will arrive.
pub fn parse_response(bytes: &[u8], ended: bool) -> Option<HttpResponse> {
    let head_end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
    let head = String::from_utf8_lossy(&bytes[..head_end]);
    let mut lines = head.split("\r\n");
    let mut first = lines.next()?.split_ascii_whitespace();
    let status =
        first.next().filter(|version| version.starts_with("HTTP/")).and_then(|_| first.next()?.parse().ok())?;
    let raw = &bytes[head_end + 4..];
    // A server may send "100 Continue" or a similar status first.
    if (100..200).contains(&status) {
        return parse_response(raw, ended);
    }
    let header = |name: &str| {
        head.split("\r\n").skip(1).find_map(|line| {
            let (key, value) = line.split_once(':')?;
            key.trim().eq_ignore_ascii_case(name).then(|| value.trim().to_ascii_lowercase())
        })
    };
    if header("transfer-encoding").is_some_and(|coding| coding.contains("chunked")) {
        let (body, complete) = decode_chunked(raw);
        return (complete || ended).then_some(HttpResponse { status, body });
    }
    let length = header("content-length").and_then(|length| length.parse::<usize>().ok());
    match length {
        Some(length) if raw.len() >= length => Some(HttpResponse { status, body: raw[..length].to_vec() }),
        _ if ended => Some(HttpResponse { status, body: raw.to_vec() }),
        _ if matches!(status, 204 | 304) => Some(HttpResponse { status, body: Vec::new() }),
        _ => None,
    }
}

fn decode_chunked(mut raw: &[u8]) -> (Vec<u8>, bool) {
    let mut body = Vec::new();
    loop {
        let Some(line_end) = raw.windows(2).position(|window| window == b"\r\n") else { return (body, false) };
        let line = String::from_utf8_lossy(&raw[..line_end]);
        let size = line.split(';').next().unwrap_or_default().trim();
        let Ok(size) = usize::from_str_radix(size, 16) else { return (body, true) };
        let rest = &raw[line_end + 2..];
        if size == 0 {
            return (body, true);
        }
        body.extend_from_slice(&rest[..size.min(rest.len())]);
        match rest.get(size.saturating_add(2)..) {
            Some(next) => raw = next,
            None => return (body, false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_urls_are_parsed_or_rejected() {
        let target = HttpTarget::parse("http://[::1]:8080/a?b=c#d").unwrap();
        assert_eq!((target.host.as_str(), target.port, target.path.as_str()), ("::1", 8080, "/a?b=c"));
        let target = HttpTarget::parse("http://h?x").unwrap();
        assert_eq!((target.host.as_str(), target.port, target.path.as_str()), ("h", 80, "/?x"));
        let target = HttpTarget::parse("https://h/").unwrap();
        assert_eq!((target.host.as_str(), target.port, target.tls), ("h", 443, true));
        for bad in ["h:80", "ftp://h/", "http://", "http://h:x/", "http://h:70000/", "http://u:p@h/", "http://h/a b"] {
            assert_eq!(HttpTarget::parse(bad).unwrap_err().code, "BTN-0542", "{bad}");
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

    #[test]
    fn chunked_http_body_is_decoded_only_when_complete() {
        let response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nrea\r\n2;x=y\r\ndy\r\n0\r\n\r\n";
        assert_eq!(parse_response(response, false), Some(HttpResponse { status: 200, body: b"ready".to_vec() }));
        assert_eq!(parse_response(&response[..response.len() - 8], false), None);
        let plain = b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.0 503 Busy\r\nContent-Length: 2\r\n\r\nno";
        assert_eq!(parse_response(plain, false), Some(HttpResponse { status: 503, body: b"no".to_vec() }));
        assert_eq!(parse_response(b"SSH-2.0-x\r\n\r\n", true), None);
    }
}
