//! Parses HTTP URLs. The policy check and the client use this one parser, so they agree on the host and the path.

use std::net::{IpAddr, Ipv6Addr};

use crate::{outcome::Fault, passwords};

/// How many layers of percent-encoding are removed. Each proxy on the way may remove one.
const ENCODING_LAYERS_MAX: usize = 4;

/// A parsed HTTP URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParsedHttpUrl {
    pub host: String,
    pub port: u16,
    pub tls: bool,
    /// The value of the request's `Host` header.
    pub authority: String,
    /// The path and the query.
    pub path: String,
}

impl ParsedHttpUrl {
    pub fn parse(url: &str) -> Result<Self, Fault> {
        let invalid = |reason: &str| Self::fault(url, reason);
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

    /// Like [`ParsedHttpUrl::parse`], but rejects every URL that a server or proxy could read as another host or path.
    /// Only such a URL can be compared with a policy.
    pub fn parse_strict(url: &str) -> Result<Self, Fault> {
        let parsed = Self::parse(url)?;
        let is_name = parsed.host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let is_ipv6 = parsed.host.parse::<Ipv6Addr>().is_ok();
        let host = if is_ipv6 { format!("[{}]", parsed.host) } else { parsed.host.clone() };
        let is_plain_authority = parsed.authority == host || parsed.authority == format!("{host}:{}", parsed.port);
        let path = percent_decode(parsed.split_query().0);
        let reason = if !(is_name || is_ipv6) || !is_plain_authority {
            "has an invalid host or port"
        } else if !url.is_ascii() || url.contains(['\\', '#']) {
            "contains \"\\\", \"#\" or a non-ASCII character that is not percent-encoded"
        } else if path.split(['/', '\\', ';', '?', '#', '\0']).any(|segment| matches!(segment.trim(), "." | "..")) {
            "contains a \".\" or \"..\" segment"
        } else {
            return Ok(parsed);
        };
        Err(Self::fault(url, reason))
    }

    /// The error for an unusable URL.
    pub fn fault(url: &str, reason: &str) -> Fault {
        let remedy = "Write it as http://host:port/path or https://host:port/path.";
        Fault::new(btn::INVALID_URL, format!("the URL {:?} {reason}.", passwords::mask_script(url)), remedy)
    }

    /// Returns the path, and the query without its `?`.
    pub fn split_query(&self) -> (&str, Option<&str>) {
        self.path.split_once('?').map_or((self.path.as_str(), None), |(path, query)| (path, Some(query)))
    }

    pub fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost") || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// Whether both URLs have the same scheme, host and port.
    pub fn has_same_origin(&self, other: &Self) -> bool {
        self.tls == other.tls && self.port == other.port && self.host.eq_ignore_ascii_case(&other.host)
    }
}

/// Removes percent-encoding, including nested encoding such as `%252e`.
pub fn percent_decode(text: &str) -> String {
    let decode_once = |text: Vec<u8>| percent_encoding::percent_decode(&text).collect::<Vec<u8>>();
    let decoded = (0..ENCODING_LAYERS_MAX).fold(text.as_bytes().to_vec(), |text, _| decode_once(text));
    String::from_utf8_lossy(&decoded).into_owned()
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
    fn url_error_hides_the_password() {
        let message = ParsedHttpUrl::parse("http://admin:hunter2@h/").unwrap_err().message;
        assert!(message.contains("admin:[hidden]@h"), "{message}");
    }
}
