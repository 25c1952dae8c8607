//! Incoming connections.
//!
//! A simulated network can replace TCP. TLS handshakes happen later, in `tls`, so that a slow client does not block
//! others.

use std::{io, net::SocketAddr};

use async_trait::async_trait;
use tokio::net::{TcpListener, TcpStream};

use crate::dial::BoxedByteStream;

/// Accepts incoming connections.
#[async_trait]
pub trait ConnectionListener: Send + 'static {
    /// Returns the next connection and its peer address. Cancel-safe. An error affects only one connection or is a
    /// temporary resource shortage (file descriptors), so the caller should retry after a pause.
    async fn accept(&mut self) -> io::Result<(BoxedByteStream, SocketAddr)>;

    /// The bound address, including the assigned port if port 0 was requested.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

#[async_trait]
impl ConnectionListener for Box<dyn ConnectionListener> {
    async fn accept(&mut self) -> io::Result<(BoxedByteStream, SocketAddr)> {
        self.as_mut().accept().await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.as_ref().local_addr()
    }
}

/// Listens on real TCP.
#[derive(Debug)]
pub struct TcpConnectionListener {
    listener: TcpListener,
}

impl TcpConnectionListener {
    /// Listens on an address such as `127.0.0.1:7400`; port 0 takes any free port.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await.map_err(|error| match error.kind() {
            io::ErrorKind::AddrInUse => io::Error::new(error.kind(), address_in_use_message(address)),
            _ => error,
        })?;
        Ok(Self { listener })
    }
}

/// Builds the error message for a port that is already in use. The usual cause is a coordinator and an agent on one
/// host that both use the address from the sample configuration.
fn address_in_use_message(address: SocketAddr) -> String {
    format!(
        "BTN-0822 address {address} is already in use by another process on this host. Configure another \
         port for this program or for that process. A coordinator and an agent on the same host need \
         separate ports."
    )
}

#[async_trait]
impl ConnectionListener for TcpConnectionListener {
    async fn accept(&mut self) -> io::Result<(BoxedByteStream, SocketAddr)> {
        let (stream, peer): (TcpStream, SocketAddr) = self.listener.accept().await?;
        // Set TCP_NODELAY on each accepted connection, because tonic's `Server::tcp_nodelay` has no effect with
        // `serve_with_incoming`.
        stream.set_nodelay(true)?;
        Ok((Box::new(stream), peer))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}
