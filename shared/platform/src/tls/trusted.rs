//! A connection that closes when the peer's certificate expires or is revoked.
//!
//! The handshake checks the certificate only once, but a session may last for months. After expiry or revocation, reads
//! and writes fail as on a broken connection.

use std::future::pending;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tonic::transport::server::Connected;

use crate::identity::{RevocationList, read_certificate, unix_s};

/// How often to recheck the wall clock, which may be changed while a connection is open.
const CLOCK_RECHECK_INTERVAL: Duration = Duration::from_secs(3_600);

/// Resolves with the reason when the peer's certificate expires or is revoked.
pub(super) type CertificateInvalidationFuture = Pin<Box<dyn Future<Output = String> + Send>>;

/// A connection that fails once the peer's certificate is no longer valid.
pub struct StreamBoundToCertificate<Io> {
    io: Io,
    /// Resolves when the peer's certificate expires or is revoked. `None` after the connection has been closed.
    end: Option<CertificateInvalidationFuture>,
}

impl<Io> StreamBoundToCertificate<Io> {
    pub(super) fn new(io: Io, end: CertificateInvalidationFuture) -> Self {
        Self { io, end: Some(end) }
    }

    /// Fails if the peer's certificate has expired or been revoked.
    ///
    /// Every read and write calls this function. Even an idle connection has a read pending, so it also fails without
    /// delay.
    fn check_still_valid(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if let Some(end) = &mut self.end {
            let Poll::Ready(reason) = end.as_mut().poll(cx) else { return Ok(()) };
            tracing::info!("closing connection: {reason}");
            self.end = None;
        }
        Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the peer's certificate has expired or was revoked"))
    }
}

/// Resolves when the peer's leaf certificate expires or is revoked.
pub(super) fn watch_invalidation(
    peer_chain: Option<&[CertificateDer<'_>]>,
    mut revoked: watch::Receiver<Arc<RevocationList>>,
) -> CertificateInvalidationFuture {
    let read = peer_chain.and_then(|chain| read_certificate(chain.first()?).ok());
    Box::pin(async move {
        // Do not monitor an unreadable certificate, because every call made with it is rejected anyway.
        let Some((identity, validity)) = read else { return pending().await };
        // If the certificate was already revoked when the connection was opened, keep the connection open. Each call on
        // it then fails with an error that explains the revocation. Closing it would leave the client with no
        // explanation.
        let was_revoked = revoked.borrow_and_update().covers(&identity, validity);
        let ended = async {
            while let Some(left) = time_until_expiry(validity.ends_unix_s, unix_s(SystemTime::now())) {
                tokio::time::sleep(left.min(CLOCK_RECHECK_INTERVAL)).await;
            }
        };
        let is_revoked = async {
            if was_revoked || revoked.wait_for(|revoked| revoked.covers(&identity, validity)).await.is_err() {
                pending::<()>().await;
            }
        };
        tokio::select! {
            () = ended => format!("the certificate of {identity} has expired"),
            () = is_revoked => format!("the certificate of {identity} was revoked"),
        }
    })
}

/// The time until a certificate expires, including its last second, or `None` if it has expired.
fn time_until_expiry(ends_unix_s: i64, now_unix_s: i64) -> Option<Duration> {
    let seconds = ends_unix_s.saturating_sub(now_unix_s).saturating_add(1);
    u64::try_from(seconds).ok().filter(|seconds| *seconds > 0).map(Duration::from_secs)
}

impl<Io: Connected> Connected for StreamBoundToCertificate<Io> {
    type ConnectInfo = Io::ConnectInfo;

    fn connect_info(&self) -> Io::ConnectInfo {
        self.io.connect_info()
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for StreamBoundToCertificate<Io> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check_still_valid(cx)?;
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for StreamBoundToCertificate<Io> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check_still_valid(cx)?;
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_still_valid(cx)?;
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
        self.check_still_valid(cx)?;
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[test]
    fn time_until_certificate_expiry_includes_last_valid_second() {
        let lasts = |now: i64| time_until_expiry(1_060, now).map(|left| left.as_secs());
        assert_eq!([1_000, 1_060, 1_061, 9_999].map(lasts), [Some(61), Some(1), None, None]);
    }

    #[tokio::test]
    async fn connection_io_fails_once_peer_certificate_becomes_invalid() {
        let (ours, mut theirs) = duplex(64);
        let ended = CancellationToken::new();
        let end = ended.clone();
        let mut ours = StreamBoundToCertificate::new(
            ours,
            Box::pin(async move {
                end.cancelled().await;
                "it has ended".to_owned()
            }),
        );
        theirs.write_all(b"a").await.unwrap();
        assert_eq!(ours.read_u8().await.unwrap(), b'a');
        ours.write_all(b"b").await.unwrap();
        let (read, ()) = tokio::join!(ours.read_u8(), async { ended.cancel() });
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        assert_eq!(ours.write_all(b"c").await.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        drop(ours);
        let mut received = Vec::new();
        theirs.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"b");
    }
}
