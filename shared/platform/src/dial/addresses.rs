//! Connects to a host name that resolves to several addresses, of which only one may be reachable.
//!
//! The host counts as unreachable only after all its addresses were tried. A DNS failure is reported separately,
//! because it does not show whether the service is running.

use std::{collections::BTreeSet, io, net::SocketAddr, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

/// The delay before the next address is tried in parallel, as recommended by RFC 8305.
const HEAD_START: Duration = Duration::from_millis(250);

/// Resolves host names. Tests provide their own implementation.
#[async_trait]
pub trait HostResolver: Send + Sync + 'static {
    /// Returns the addresses of a host name in order of preference.
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>>;
}

/// The system resolver: `/etc/hosts` and DNS.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemResolver;

#[async_trait]
impl HostResolver for SystemResolver {
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(lookup_host((host, port)).await?.collect())
    }
}

/// A failed connection attempt to one address.
#[derive(Debug)]
pub struct FailedConnectAttempt {
    /// The IP address that was tried. It is the host name instead if the `Dialer` resolves names internally.
    pub address: String,
    /// Why it could not be reached.
    pub error: io::Error,
}

/// Why a connection could not be established.
#[derive(Debug)]
pub enum DialError {
    /// The name did not resolve. Nothing was tried, so nothing is known about the service.
    Unresolved(io::Error),
    /// All addresses were tried and failed.
    Tried(Vec<FailedConnectAttempt>),
}

impl From<DialError> for io::Error {
    /// Merges the failed attempts into one I/O error. Its kind is `Other` unless all attempts failed the same way. For
    /// example, it is `ConnectionRefused` only if every address refused the connection.
    fn from(unreached: DialError) -> Self {
        let mut attempts = match unreached {
            DialError::Unresolved(error) => return error,
            DialError::Tried(attempts) => attempts,
        };
        if attempts.len() == 1 {
            return attempts.remove(0).error;
        }
        let first = attempts.first().map_or(io::ErrorKind::Other, |attempt| attempt.error.kind());
        let common = attempts.iter().all(|attempt| attempt.error.kind() == first);
        let messages = attempts.iter().map(|attempt| format!("{}: {}", attempt.address, attempt.error));
        io::Error::new(if common { first } else { io::ErrorKind::Other }, messages.collect::<Vec<_>>().join("; "))
    }
}

/// Connects to a host name. The caller applies the timeout.
pub async fn connect(resolver: &dyn HostResolver, host: &str, port: u16) -> io::Result<TcpStream> {
    connect_any(resolve(resolver, host, port).await?).await
}

/// Connects to the first address that accepts. The next address is tried after a failure or a short delay. The caller
/// applies the timeout.
pub async fn connect_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    race(addresses, HEAD_START, None).await.map_err(|attempts| DialError::Tried(attempts).into())
}

/// Checks whether any address of a host name accepts connections. All are tried in parallel, each with the full
/// timeout.
pub async fn reach(
    resolver: &dyn HostResolver,
    host: &str,
    port: u16,
    time_limit: Duration,
) -> Result<TcpStream, DialError> {
    let resolved = timeout(time_limit, resolve(resolver, host, port)).await;
    let unresolved =
        || io::Error::new(io::ErrorKind::TimedOut, format!("{host} was not resolved within {time_limit:?}"));
    let addresses = resolved.unwrap_or_else(|_| Err(unresolved())).map_err(DialError::Unresolved)?;
    race(addresses, Duration::ZERO, Some(time_limit)).await.map_err(DialError::Tried)
}

/// Resolves a host name to a non-empty list of distinct addresses.
pub async fn resolve(resolver: &dyn HostResolver, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = resolver.resolve(host, port).await?;
    let mut seen = BTreeSet::new();
    addresses.retain(|address| seen.insert(*address));
    if addresses.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address")));
    }
    Ok(addresses)
}

/// The error for a connection attempt that timed out.
pub(super) fn timeout_error(time_limit: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {time_limit:?}"))
}

/// Races connection attempts. The first success wins and the others are cancelled.
async fn race(
    addresses: Vec<SocketAddr>,
    head_start: Duration,
    time_limit: Option<Duration>,
) -> Result<TcpStream, Vec<FailedConnectAttempt>> {
    let mut trying = FuturesUnordered::new();
    let mut failed = Vec::new();
    for address in addresses {
        trying.push(attempt(address, time_limit));
        match timeout(head_start, trying.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(attempt))) => failed.push(attempt),
            Ok(None) | Err(_) => {}
        }
    }
    while let Some(ended) = trying.next().await {
        match ended {
            Ok(stream) => return Ok(stream),
            Err(attempt) => failed.push(attempt),
        }
    }
    Err(failed)
}

async fn attempt(address: SocketAddr, time_limit: Option<Duration>) -> Result<TcpStream, FailedConnectAttempt> {
    let connecting = TcpStream::connect(address);
    let connected = match time_limit {
        None => connecting.await,
        Some(time_limit) => timeout(time_limit, connecting).await.unwrap_or_else(|_| Err(timeout_error(time_limit))),
    };
    connected.map_err(|error| FailedConnectAttempt { address: address.ip().to_string(), error })
}
