//! Outgoing connections.
//!
//! A simulated network can replace TCP. The `tls` module adds encryption and identity on top of either.

use std::{io, time::Duration};

use async_trait::async_trait;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};

use crate::address::HostPort;

mod addresses;

pub use addresses::{
    DialError, FailedConnectAttempt, HostResolver, SystemResolver, connect, connect_any, reach, resolve,
};

/// A bidirectional byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for T {}

/// Prints only a placeholder, because the underlying transport is unknown.
impl std::fmt::Debug for dyn ByteStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Io")
    }
}

/// A type-erased byte stream.
pub type BoxedByteStream = Box<dyn ByteStream>;

/// Opens outgoing connections.
#[async_trait]
pub trait Dialer: Send + Sync + 'static {
    /// Makes one connection attempt. The caller is responsible for timeouts and retries.
    async fn dial(&self, address: &HostPort) -> io::Result<BoxedByteStream>;

    /// Checks whether the host accepts connections. If its name resolves to several IP addresses, each of them gets the
    /// full timeout.
    async fn reach(&self, address: &HostPort, time_limit: Duration) -> Result<BoxedByteStream, DialError> {
        let tried =
            timeout(time_limit, self.dial(address)).await.unwrap_or_else(|_| Err(addresses::timeout_error(time_limit)));
        tried
            .map_err(|error| DialError::Tried(vec![FailedConnectAttempt { address: address.host().to_owned(), error }]))
    }
}

/// Connects over real TCP.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpDialer;

#[async_trait]
impl Dialer for TcpDialer {
    async fn dial(&self, address: &HostPort) -> io::Result<BoxedByteStream> {
        let stream = connect(&SystemResolver, address.host(), address.port()).await?;
        // Disable Nagle's algorithm, which would delay each small message, such as a heartbeat, by a round trip.
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }

    async fn reach(&self, address: &HostPort, time_limit: Duration) -> Result<BoxedByteStream, DialError> {
        let stream = reach(&SystemResolver, address.host(), address.port(), time_limit).await?;
        Ok(Box::new(stream))
    }
}
