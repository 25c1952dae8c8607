//! Turns a listener into a stream of authenticated connections.
//!
//! Any unauthenticated client can start a handshake. Each handshake therefore runs in its own task with a timeout, and
//! their number is limited, so that a slow client cannot block others.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::ReloadableTlsIdentity;
use super::trusted::{StreamBoundToCertificate, watch_invalidation};
use crate::dial::BoxedByteStream;
use crate::listen::ConnectionListener;

/// The minimum interval between log messages about accept errors.
const ACCEPT_ERROR_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Limits and timeouts for the accept loop and the server's connections.
#[derive(Debug, Clone)]
pub struct TlsAcceptOptions {
    /// How long a client has to send its first byte. It then gets the same time again to complete the TLS handshake.
    pub handshake_timeout: Duration,
    /// The maximum number of accepted connections that have not finished their TLS handshake. Further connections wait
    /// in the kernel's backlog. The limit can be high, because an idle connection costs only a file descriptor.
    pub callers_max: usize,
    /// The maximum number of concurrent handshakes. Each starts with the client's first byte and uses about 20 kB.
    pub handshakes_max: usize,
    /// The pause after a transient accept error, such as running out of file descriptors.
    pub accept_pause: Duration,
    /// The keepalive ping interval on an idle connection.
    pub keepalive_interval: Duration,
    /// The timeout for a keepalive ping response.
    pub keepalive_timeout: Duration,
    /// The maximum number of concurrent calls per connection.
    pub streams_max: u32,
}

impl Default for TlsAcceptOptions {
    fn default() -> Self {
        Self {
            handshake_timeout: Duration::from_secs(10),
            callers_max: 8_192,
            handshakes_max: 512,
            accept_pause: Duration::from_millis(100),
            keepalive_interval: Duration::from_secs(5),
            keepalive_timeout: Duration::from_secs(10),
            streams_max: 256,
        }
    }
}

impl TlsAcceptOptions {
    /// Builds a tonic server with these limits. Add services and pass an [`IncomingTlsConnections`] to `serve_with_incoming`.
    pub fn server(&self) -> tonic::transport::Server {
        tonic::transport::Server::builder()
            .http2_keepalive_interval(Some(self.keepalive_interval))
            .http2_keepalive_timeout(Some(self.keepalive_timeout))
            .max_concurrent_streams(self.streams_max)
    }
}

/// An authenticated connection that stays open while the client's certificate is valid.
pub type TlsConnection = StreamBoundToCertificate<TlsStream<AcceptedStream>>;

/// The stream of authenticated connections to pass to tonic's `serve_with_incoming`. It never yields an error, because
/// a failed connection affects only that client. The stream ends when the cancellation token is cancelled. Dropping the
/// stream closes the listener.
#[derive(Debug)]
pub struct IncomingTlsConnections {
    connections: mpsc::Receiver<TlsConnection>,
    local_addr: Option<SocketAddr>,
    /// The accept task, or `None` once it has finished.
    accepting: Option<AbortOnDropHandle<()>>,
}

impl IncomingTlsConnections {
    /// Starts to accept. Each handshake uses the certificate that is current when it begins.
    pub fn start(
        listener: impl ConnectionListener,
        tls: Arc<ReloadableTlsIdentity>,
        options: TlsAcceptOptions,
        stop: CancellationToken,
    ) -> Self {
        // A capacity of one is enough, because the server takes completed handshakes immediately.
        let (sender, connections) = mpsc::channel(1);
        let local_addr = listener.local_addr().ok();
        let accepting = tokio::spawn(accept_all(Box::new(listener), tls, options, sender, stop));
        Self { connections, local_addr, accepting: Some(AbortOnDropHandle::new(accepting)) }
    }

    /// The listener's bound address.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.local_addr
    }
}

impl Stream for IncomingTlsConnections {
    type Item = io::Result<TlsConnection>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(accepting) = &mut self.accepting
            && let Poll::Ready(ended) = Pin::new(accepting).poll(cx)
        {
            self.accepting = None;
            // Propagate a panic of the accept task. Otherwise the gRPC server would treat the end of this stream as a
            // normal shutdown, and wait for its open connections to close.
            if let Some(panic) = ended.err().and_then(|error| error.try_into_panic().ok()) {
                std::panic::resume_unwind(panic);
            }
        }
        match ready!(self.connections.poll_recv(cx)) {
            None if self.accepting.is_some() => Poll::Pending,
            connection => Poll::Ready(connection.map(Ok)),
        }
    }
}

async fn accept_all(
    mut listener: Box<dyn ConnectionListener>,
    tls: Arc<ReloadableTlsIdentity>,
    options: TlsAcceptOptions,
    sender: mpsc::Sender<TlsConnection>,
    stop: CancellationToken,
) {
    let callers = Arc::new(Semaphore::new(options.callers_max));
    let slots = Arc::new(Semaphore::new(options.handshakes_max));
    let mut refused = AcceptErrorLogLimiter::default();
    loop {
        let caller = tokio::select! {
            () = stop.cancelled() => return,
            () = sender.closed() => return,
            caller = callers.clone().acquire_owned() => caller.expect("this semaphore is never closed"),
        };
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            () = sender.closed() => return,
            accepted = listener.accept() => accepted,
        };
        let (io, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                refused.record(&error);
                // Pause before the next accept. While file descriptors are exhausted, accept fails immediately and the
                // loop would spin.
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(options.accept_pause) => continue,
                }
            }
        };
        let mut io = AcceptedStream { io, first: None, local: listener.local_addr().ok(), peer };
        let tls = tls.clone();
        let (slots, sender, stop, handshake_timeout) =
            (slots.clone(), sender.clone(), stop.clone(), options.handshake_timeout);
        // The handshake task needs no join handle. It ends by itself on timeout, on cancellation, or when the server
        // stops receiving connections.
        tokio::spawn(async move {
            let handshake = async {
                // Hold the permit until the gRPC server takes this connection, so that it counts against the
                // `callers_max` limit. If the server is busy, the accept loop then slows down too.
                let _caller = caller;
                match timeout(handshake_timeout, io.read_first_byte()).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => {
                        return tracing::debug!(%peer, %error, "client disconnected before sending any data");
                    }
                    Err(_) => {
                        return tracing::info!(%peer, "patience" = ?handshake_timeout, "connection dropped: timed out waiting for the first byte");
                    }
                }
                // Waiting for a handshake slot needs no timeout, because every running handshake has its own.
                let _slot = slots.acquire_owned().await.expect("this semaphore is never closed");
                let acceptor = TlsAcceptor::from(tls.server_config());
                match timeout(handshake_timeout, acceptor.accept(io)).await {
                    // Sending fails only if the server has shut down.
                    Ok(Ok(connection)) => {
                        tls.record_client(connection.get_ref().1.peer_certificates());
                        let end = watch_invalidation(connection.get_ref().1.peer_certificates(), tls.revoked());
                        drop(sender.send(StreamBoundToCertificate::new(connection, end)).await);
                    }
                    Ok(Err(error)) => {
                        tracing::info!(%peer, "TLS handshake failed: {}", TlsHandshakeErrorDisplay(&error))
                    }
                    Err(_) => {
                        tracing::info!(%peer, patience = ?handshake_timeout, "connection dropped: TLS handshake timed out")
                    }
                }
            };
            tokio::select! {
                () = stop.cancelled() => {}
                () = handshake => {}
            }
        });
    }
}

/// Formats a handshake error. A missing client certificate gets its error code; other errors use the rustls message.
struct TlsHandshakeErrorDisplay<'a>(&'a io::Error);

impl std::fmt::Display for TlsHandshakeErrorDisplay<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let reason = self.0.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
        match reason {
            Some(rustls::Error::NoCertificatesPresented) => f.write_str(
                "BTN-0301 the connection has no client certificate. Issue one (see \"baton ca --help\"), \
                 and pass the directory that contains it with --identity",
            ),
            _ => self.0.fmt(f),
        }
    }
}

/// Rate-limits the logging of accept errors, which repeat for as long as file descriptors are exhausted.
#[derive(Default)]
struct AcceptErrorLogLimiter {
    last_logged: Option<Instant>,
    count: u64,
}

impl AcceptErrorLogLimiter {
    fn record(&mut self, error: &io::Error) {
        self.count += 1;
        if self.last_logged.is_some_and(|logged_at| logged_at.elapsed() < ACCEPT_ERROR_LOG_INTERVAL) {
            return;
        }
        tracing::error!(
            "BTN-0334 cannot accept a connection: {error} ({} times since this error was last logged). \
             Existing connections are not affected. If too many files are open, raise LimitNOFILE in this \
             program's systemd unit, or find the client that opens too many connections.",
            self.count
        );
        (self.last_logged, self.count) = (Some(Instant::now()), 0);
    }
}

/// An accepted connection's byte stream, together with its local and remote addresses.
pub struct AcceptedStream {
    io: BoxedByteStream,
    /// The first byte, which was read ahead and is returned by the next read.
    first: Option<u8>,
    local: Option<SocketAddr>,
    peer: SocketAddr,
}

impl AcceptedStream {
    /// Waits for the first byte.
    async fn read_first_byte(&mut self) -> io::Result<()> {
        self.first = Some(self.io.read_u8().await?);
        Ok(())
    }
}

/// Reports `TcpConnectInfo` even on a simulated network, because tonic's `Request::peer_certs` and
/// `Request::remote_addr` look for that type.
impl Connected for AcceptedStream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        TcpConnectInfo { local_addr: self.local, remote_addr: Some(self.peer) }
    }
}

impl std::fmt::Debug for AcceptedStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerIo").field("peer", &self.peer).finish_non_exhaustive()
    }
}

impl AsyncRead for AcceptedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if buf.remaining() > 0
            && let Some(first) = self.first.take()
        {
            buf.put_slice(&[first]);
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for AcceptedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }
}
