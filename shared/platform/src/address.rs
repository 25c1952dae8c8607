//! Parses `host:port` addresses.
//!
//! Names are not resolved here. The dialer does that, so that simulations can use their own names.

use std::fmt;
use std::str::FromStr;

/// A host name or IP address, and a port. IPv6 is written in brackets: `[::1]:7400`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    host: String,
    port: u16,
}

/// The error for a string that is not a valid `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid address `{text}`: {reason}. Use HOST:PORT, such as db1.example.org:7400 or [::1]:7400")]
pub struct AddressError {
    text: String,
    reason: String,
}

impl HostPort {
    /// Builds an address from host and port, with the same validation as parsing.
    pub fn new(host: &str, port: u16) -> Result<Self, AddressError> {
        if host.contains(':') { format!("[{host}]:{port}").parse() } else { format!("{host}:{port}").parse() }
    }

    /// The host without brackets, as used for certificate verification.
    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns a warning if the host is a malformed IPv4 address. This is not an error, because other configured
    /// addresses may still work.
    pub fn warning(&self) -> Option<&'static str> {
        let parts: Vec<&str> = self.host.split('.').collect();
        let is_number = |part: &&str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
        let is_byte = |part: &&str| part.parse::<u8>().is_ok();
        // Check only hosts with at least four numeric parts, because some systems accept short IPv4 forms such as
        // 127.1.
        let is_numbers = parts.len() >= 4 && parts.iter().all(is_number);
        let is_wrong = is_numbers && (parts.len() > 4 || !parts.iter().all(is_byte));
        is_wrong.then_some("an IPv4 address has four numbers from 0 to 255")
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl FromStr for HostPort {
    type Err = AddressError;

    /// Surrounding whitespace is ignored.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let refuse = |reason: &str| AddressError { text: text.to_owned(), reason: reason.to_owned() };
        if text.contains("://") {
            return Err(refuse("it is a URL"));
        }
        if text.contains(',') {
            return Err(refuse("it contains several addresses"));
        }
        let (host, port) = text.rsplit_once(':').ok_or_else(|| refuse("it has no port"))?;
        let port: u16 = port.parse().map_err(|_| refuse("the port is not a number from 1 to 65535"))?;
        if port == 0 {
            return Err(refuse("the port is not a number from 1 to 65535"));
        }
        let host = match host.strip_prefix('[') {
            Some(inner) => {
                let inner = inner.strip_suffix(']').ok_or_else(|| refuse("the bracket is not closed"))?;
                inner
                    .parse::<std::net::Ipv6Addr>()
                    .map_err(|_| refuse("the text in brackets is not an IPv6 address"))?;
                inner
            }
            None if host.contains(':') => return Err(refuse("an IPv6 address needs brackets")),
            None => host,
        };
        if host.is_empty() {
            return Err(refuse("it has no host"));
        }
        let is_allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':');
        if let Some(wrong) = host.chars().find(|c| !is_allowed(c)) {
            let name = baton_encoding::name_of(wrong).map_or_else(|| format!("{wrong:?}"), str::to_owned);
            return Err(refuse(&format!("the host contains an invalid character: {name}")));
        }
        Ok(Self { host: host.to_owned(), port })
    }
}

impl From<std::net::SocketAddr> for HostPort {
    fn from(socket: std::net::SocketAddr) -> Self {
        Self { host: socket.ip().to_string(), port: socket.port() }
    }
}

impl serde::Serialize for HostPort {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for HostPort {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_round_trips_through_string() {
        for text in ["localhost:1", "10.0.0.1:7400", "[::1]:7400", "db_1.example.org:65535"] {
            assert_eq!(text.parse::<HostPort>().unwrap().to_string(), text);
        }
        assert_eq!("[::1]:7400".parse::<HostPort>().unwrap().host(), "::1");
        assert_eq!(" 10.0.0.1:7400\u{a0}".parse::<HostPort>().unwrap().to_string(), "10.0.0.1:7400");
        assert_eq!(HostPort::new("::1", 7400).unwrap().to_string(), "[::1]:7400");
    }

    #[test]
    fn invalid_address_is_rejected_with_reason() {
        for (text, reason) in [
            ("localhost", "no port"),
            (":7400", "no host"),
            ("host:0", "from 1 to 65535"),
            ("host:70000", "from 1 to 65535"),
            ("::1:7400", "needs brackets"),
            ("[::1:7400", "not closed"),
            ("[db1]:7400", "not an IPv6"),
            ("a b:7400", "character"),
            ("https://a:7400", "a URL"),
            ("a:1, b:2", "several"),
            ("“a:7400", "a typographic quote"),
        ] {
            let error = text.parse::<HostPort>().unwrap_err().to_string();
            assert!(error.contains(reason) && error.contains(text), "{text}: {error}");
        }
    }
    #[test]
    fn malformed_ipv4_address_produces_warning() {
        for (text, has_warning) in [
            ("127.0.0.222.1:7400", true),
            ("10.0.0.256:7400", true),
            ("127.000.000.001:7400", false),
            ("127.1:7400", false),
            ("10.0.0.1.example.org:7400", false),
            ("[::1]:7400", false),
        ] {
            assert_eq!(text.parse::<HostPort>().unwrap().warning().is_some(), has_warning, "{text}");
        }
    }
}
