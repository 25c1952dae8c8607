//! Turns a listener into a stream of authenticated connections.
//!
//! Any stranger can begin a handshake. So each handshake is a task with a deadline, and their number is limited: a slow
//! caller does not hold up the others.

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

use super::ReloadableTls;
use super::trusted::{Trusted, end_of};
use crate::dial::BoxedIo;
use crate::listen::Listen;

/// The log reports at most this often that the system refuses connections.
const REFUSED_TOLD_EVERY: Duration = Duration::from_secs(10);

/// Bounds of the accept loop, and of the connections of the server behind it.
#[derive(Debug, Clone)]
pub struct AcceptOptions {
    /// How long a caller may take for its first byte, and again for its handshake.
    pub handshake_timeout: Duration,
    /// How many callers may be connected before their handshake is done; more wait in the kernel's queue. A silent
    /// caller takes one file descriptor and nothing else, so a thousand of them keep nobody out.
    pub callers_max: usize,
    /// How many handshakes run at once. One begins with the caller's first byte, and takes some 20 kB.
    pub handshakes_max: usize,
    /// How long to wait after the system refused a connection (file descriptors used up), which passes by itself.
    pub accept_pause: Duration,
    /// The interval of keepalive pings on a silent connection.
    pub keepalive_interval: Duration,
    /// How long the answer to a ping may take.
    pub keepalive_timeout: Duration,
    /// How many calls one connection may have open.
    pub streams_max: u32,
}

impl Default for AcceptOptions {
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

impl AcceptOptions {
    /// A tonic server with these bounds; give it its services and `serve_with_incoming` an [`Incoming`].
    pub fn server(&self) -> tonic::transport::Server {
        tonic::transport::Server::builder()
            .http2_keepalive_interval(Some(self.keepalive_interval))
            .http2_keepalive_timeout(Some(self.keepalive_timeout))
            .max_concurrent_streams(self.streams_max)
    }
}

/// A connection whose caller has shown a certificate of the authority, for as long as that is valid.
pub type TlsConnection = Trusted<TlsStream<PeerIo>>;

/// A stream of connections for `serve_with_incoming`. Never yields an error: what fails, fails for its caller alone.
/// Ends when the token is cancelled; dropping it stops listening.
#[derive(Debug)]
pub struct Incoming {
    connections: mpsc::Receiver<TlsConnection>,
    local_addr: Option<SocketAddr>,
    /// `None` once it has ended.
    accepting: Option<AbortOnDropHandle<()>>,
}

impl Incoming {
    /// Starts to accept. Each handshake uses the certificate that is current when it begins.
    pub fn start(
        listener: impl Listen,
        tls: Arc<ReloadableTls>,
        options: AcceptOptions,
        stop: CancellationToken,
    ) -> Self {
        // Handshakes that are done wait here for the server, which takes them at once: one is enough.
        let (sender, connections) = mpsc::channel(1);
        let local_addr = listener.local_addr().ok();
        let accepting = tokio::spawn(accept_all(Box::new(listener), tls, options, sender, stop));
        Self { connections, local_addr, accepting: Some(AbortOnDropHandle::new(accepting)) }
    }

    /// Where it listens.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.local_addr
    }
}

impl Stream for Incoming {
    type Item = io::Result<TlsConnection>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(accepting) = &mut self.accepting
            && let Poll::Ready(ended) = Pin::new(accepting).poll(cx)
        {
            self.accepting = None;
            // The server would take the end of the stream for a shutdown, and wait for its open connections.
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
    mut listener: Box<dyn Listen>,
    tls: Arc<ReloadableTls>,
    options: AcceptOptions,
    sender: mpsc::Sender<TlsConnection>,
    stop: CancellationToken,
) {
    let callers = Arc::new(Semaphore::new(options.callers_max));
    let slots = Arc::new(Semaphore::new(options.handshakes_max));
    let mut refused = Refused::default();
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
                refused.tell(&error);
                // The same error comes back at once while descriptors are used up; without a pause this loop would spin.
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(options.accept_pause) => continue,
                }
            }
        };
        let mut io = PeerIo { io, first: None, local: listener.local_addr().ok(), peer };
        let tls = tls.clone();
        let (slots, sender, stop, patience) = (slots.clone(), sender.clone(), stop.clone(), options.handshake_timeout);
        // Not joined: it ends by its deadlines, by the token, or because the receiver is gone.
        tokio::spawn(async move {
            let handshake = async {
                // Held until the server has taken the connection, so that a server which takes none is sent no more.
                let _caller = caller;
                match timeout(patience, io.hear()).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => return tracing::debug!(%peer, %error, "a caller left before it said anything"),
                    Err(_) => return tracing::info!(%peer, ?patience, "connection dropped: nothing was said in time"),
                }
                // This wait is bounded, because every running handshake has a deadline.
                let _slot = slots.acquire_owned().await.expect("this semaphore is never closed");
                let acceptor = TlsAcceptor::from(tls.server_config());
                match timeout(patience, acceptor.accept(io)).await {
                    // Sending fails only if the server has ended, and then nobody is left to answer.
                    Ok(Ok(connection)) => {
                        tls.record_client(connection.get_ref().1.peer_certificates());
                        let end = end_of(connection.get_ref().1.peer_certificates(), tls.revoked());
                        drop(sender.send(Trusted::new(connection, end)).await);
                    }
                    Ok(Err(error)) => tracing::info!(%peer, "connection refused in the handshake: {}", Told(&error)),
                    Err(_) => tracing::info!(%peer, ?patience, "connection dropped: no handshake in time"),
                }
            };
            tokio::select! {
                () = stop.cancelled() => {}
                () = handshake => {}
            }
        });
    }
}

/// Why a handshake failed. A missing client certificate gets its code; for other faults, rustls names what is wrong.
struct Told<'a>(&'a io::Error);

impl std::fmt::Display for Told<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let reason = self.0.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
        match reason {
            Some(rustls::Error::NoCertificatesPresented) => f.write_str(
                "BTN-0301 the connection came without a client certificate. \"baton ca --help\" says how one is made; give its directory with --identity",
            ),
            _ => self.0.fmt(f),
        }
    }
}

/// Counts the connections that the system refused. While file descriptors are used up that happens again and again, so
/// the log reports it once and then at intervals.
#[derive(Default)]
struct Refused {
    told: Option<Instant>,
    since: u64,
}

impl Refused {
    fn tell(&mut self, error: &io::Error) {
        self.since += 1;
        if self.told.is_some_and(|told| told.elapsed() < REFUSED_TOLD_EVERY) {
            return;
        }
        tracing::error!(
            "BTN-0334 a connection cannot be accepted: {error} ({} times since this was last said). What is connected goes on. Where too \
             many files are open, raise LimitNOFILE of this program's unit, or see who connects so often.",
            self.since
        );
        (self.told, self.since) = (Some(Instant::now()), 0);
    }
}

/// A byte stream that knows the addresses of both sides.
pub struct PeerIo {
    io: BoxedIo,
    /// The first byte, which was read ahead and is returned by the next read.
    first: Option<u8>,
    local: Option<SocketAddr>,
    peer: SocketAddr,
}

impl PeerIo {
    /// Waits for the first byte.
    async fn hear(&mut self) -> io::Result<()> {
        self.first = Some(self.io.read_u8().await?);
        Ok(())
    }
}

/// TCP's own information, whatever the network: `Request::peer_certs` and `Request::remote_addr` look for this type.
impl Connected for PeerIo {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        TcpConnectInfo { local_addr: self.local, remote_addr: Some(self.peer) }
    }
}

impl std::fmt::Debug for PeerIo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerIo").field("peer", &self.peer).finish_non_exhaustive()
    }
}

impl AsyncRead for PeerIo {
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

impl AsyncWrite for PeerIo {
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
