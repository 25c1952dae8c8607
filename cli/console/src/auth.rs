//! Access control for the web console: a one-time login URL, accepted only under a local host name.
//!
//! The URL works only once, because every user of the machine can see it in the command line that opens the browser. It
//! redirects to a path that contains a secret key. A cookie is not used, because browsers would send it to every port
//! of this host.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::{Duration, Instant},
};

use baton_encoding::to_hex;
use baton_model::digest::Digest;
use baton_platform::random::RandomSource;

/// How long the login URL is valid.
pub const LOGIN_TOKEN_TTL: Duration = Duration::from_secs(120);

/// The result of a login attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConsoleLoginOutcome {
    /// The token is valid: redirect to the secret path.
    Accepted,
    /// The token was used before.
    AlreadyUsed,
    /// The token was not used in time, and a new one has been generated.
    Expired,
    /// The token is wrong or has been replaced.
    Invalid,
}

/// The console's credentials: a secret key that every URL path must contain, and a one-time login token that is
/// exchanged for that key.
pub struct ConsoleAuth {
    random: RandomSource,
    key: String,
    login_token: String,
    issued_at: Instant,
    used: bool,
}

impl ConsoleAuth {
    pub fn new(random: RandomSource, now: Instant) -> Self {
        Self { key: random_token(&random), login_token: random_token(&random), random, issued_at: now, used: false }
    }

    /// The secret prefix of every path, valid for the lifetime of the process.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// The secret part of the login URL.
    pub fn login_token(&self) -> &str {
        &self.login_token
    }

    /// Whether this is the current login token, even if it has expired.
    pub fn is_login_token(&self, presented_token: &str) -> bool {
        secrets_equal(presented_token, &self.login_token)
    }

    pub fn login(&mut self, presented_token: &str, now: Instant) -> ConsoleLoginOutcome {
        if !self.is_login_token(presented_token) {
            return ConsoleLoginOutcome::Invalid;
        }
        if self.used {
            return ConsoleLoginOutcome::AlreadyUsed;
        }
        if now.saturating_duration_since(self.issued_at) > LOGIN_TOKEN_TTL {
            (self.login_token, self.issued_at) = (random_token(&self.random), now);
            return ConsoleLoginOutcome::Expired;
        }
        self.used = true;
        ConsoleLoginOutcome::Accepted
    }

    pub fn is_valid_key(&self, key: &str) -> bool {
        secrets_equal(key, &self.key)
    }
}

/// Generates a token from 256 random bits.
fn random_token(random: &RandomSource) -> String {
    to_hex(&random.bytes::<32>())
}

/// Compares digests instead of the values, so that timing does not reveal a matching prefix.
fn secrets_equal(presented: &str, own: &str) -> bool {
    Digest::of_bytes(presented.as_bytes()) == Digest::of_bytes(own.as_bytes())
}

/// Returns whether the path has exactly the form of a login URL, `/once/TOKEN`. Only such paths are served without the
/// secret key.
///
/// A longer path such as `/once/run/pom-17` must not match. The router would take `once` for the secret key, and serve
/// a normal console page without authentication.
pub fn is_login_path(path: &str) -> bool {
    path.strip_prefix("/once/").is_some_and(|token| !token.is_empty() && !token.contains('/'))
}

/// Whether a request's `Host` is a loopback address or `localhost`. Any other name, even one that starts with "127.",
/// could be used for DNS rebinding.
pub fn is_local_host(host: &str) -> bool {
    let Some(name) = without_port(host) else { return false };
    let in_brackets = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    match in_brackets {
        Some(address) => address.parse::<Ipv6Addr>().is_ok_and(|address| address == Ipv6Addr::LOCALHOST),
        None => {
            name.eq_ignore_ascii_case("localhost")
                || name.parse::<Ipv4Addr>().is_ok_and(|address| address == Ipv4Addr::LOCALHOST)
        }
    }
}

/// Returns whether a `Host` header is allowed for the public status page (the wall display), which other machines can
/// reach. Accepts `localhost`, any IP address, and the configured host `name`.
pub fn is_wall_host(host: &str, name: &str) -> bool {
    let Some(requested) = without_port(host) else { return false };
    let bare = requested.strip_prefix('[').and_then(|requested| requested.strip_suffix(']')).unwrap_or(requested);
    is_local_host(host) || requested.eq_ignore_ascii_case(name) || bare.parse::<IpAddr>().is_ok()
}

fn without_port(host: &str) -> Option<&str> {
    let end = if host.starts_with('[') { host.find(']')? + 1 } else { host.find(':').unwrap_or(host.len()) };
    let (name, port) = host.split_at(end);
    let is_port = |port: &str| port.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok());
    (port.is_empty() || is_port(port)).then_some(name)
}

/// Whether a form was submitted from the console's own origin, given the request's `Origin` and `Host` headers.
pub fn is_same_origin(origin: Option<&str>, host: &str) -> bool {
    origin.and_then(|origin| origin.strip_prefix("http://")) == Some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_auth(now: Instant) -> ConsoleAuth {
        ConsoleAuth::new(RandomSource::from_seed(7), now)
    }

    #[test]
    fn login_token_works_only_once() {
        let now = Instant::now();
        let mut auth = new_auth(now);
        let login_token = auth.login_token().to_owned();
        assert_eq!(auth.login("", now), ConsoleLoginOutcome::Invalid);
        assert_eq!(auth.login(&login_token[1..], now), ConsoleLoginOutcome::Invalid);
        assert_eq!(auth.login(&login_token, now + LOGIN_TOKEN_TTL), ConsoleLoginOutcome::Accepted);
        assert_eq!(auth.login(&login_token, now + LOGIN_TOKEN_TTL), ConsoleLoginOutcome::AlreadyUsed);
        assert_eq!(
            auth.login(&login_token, now + LOGIN_TOKEN_TTL * 9),
            ConsoleLoginOutcome::AlreadyUsed,
            "a used token is not reported as expired"
        );
    }

    #[test]
    fn expired_login_token_is_replaced() {
        let now = Instant::now();
        let mut auth = new_auth(now);
        let login_token = auth.login_token().to_owned();
        let late = now + LOGIN_TOKEN_TTL + Duration::from_millis(1);
        assert_eq!(auth.login(&login_token, late), ConsoleLoginOutcome::Expired);
        assert_eq!(auth.login(&login_token, late), ConsoleLoginOutcome::Invalid);
        let again = auth.login_token().to_owned();
        assert_eq!(auth.login(&again, late), ConsoleLoginOutcome::Accepted);
    }

    #[test]
    fn secret_url_key_is_256_bits_long() {
        let auth = new_auth(Instant::now());
        assert_eq!(auth.key().len(), 64);
        assert_ne!(auth.key(), auth.login_token());
        assert!(auth.is_valid_key(auth.key()));
        assert!(
            !auth.is_valid_key(auth.login_token()) && !auth.is_valid_key("") && !auth.is_valid_key(&auth.key()[..63])
        );
    }

    #[test]
    fn only_login_path_is_served_without_secret_key() {
        assert!(is_login_path("/once/5f3a") && is_login_path("/once/%2Frun"));
        for path in
            ["/once", "/once/", "/once//", "/once/5f3a/", "/once/run/pom-17", "//once/5f3a", "/key/once/5f3a", ""]
        {
            assert!(!is_login_path(path), "{path}");
        }
    }

    #[test]
    fn host_check_accepts_only_loopback_names() {
        for here in ["127.0.0.1", "127.0.0.1:41873", "localhost:80", "LOCALHOST", "[::1]", "[::1]:41873"] {
            assert!(is_local_host(here), "{here}");
        }
        let foreign = [
            "127.0.0.1.example.org",
            "127.example.org:41873",
            "localhost.example.org",
            "localhost.",
            "example.org",
            "10.0.0.1",
            "[::2]:80",
            "[::1].example.org",
            "::1",
            "127.1",
            "0.0.0.0",
            "ana@127.0.0.1",
            "127.0.0.1 example.org",
            "",
        ];
        for name in foreign {
            assert!(!is_local_host(name), "{name}");
        }
    }

    #[test]
    fn public_status_page_accepts_ip_addresses_and_own_host_name() {
        for host in ["10.0.0.7:7420", "[fe80::1]", "localhost:7420", "wall.example.org:7420", "WALL.example.org"] {
            assert!(is_wall_host(host, "wall.example.org"), "{host}");
        }
        for host in ["example.org", "10.0.0.7.example.org", "wall.example.org.evil.org", ""] {
            assert!(!is_wall_host(host, "wall.example.org"), "{host}");
        }
    }

    #[test]
    fn cross_origin_form_is_rejected() {
        let host = "127.0.0.1:41873";
        assert!(is_same_origin(Some("http://127.0.0.1:41873"), host));
        // These origins must be rejected: another port on the same machine, another scheme, another site, an opaque
        // origin, and no origin.
        for origin in ["http://127.0.0.1:80", "https://127.0.0.1:41873", "http://example.org", "null", ""] {
            assert!(!is_same_origin(Some(origin), host), "{origin}");
        }
        assert!(!is_same_origin(None, host));
    }
}
