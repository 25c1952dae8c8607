//! The TDS protocol: decodes socket input into requests to a [`SqlBackend`], and encodes its responses.
//!
//! This layer knows no T-SQL and keeps only per-connection state. All decoders are pure and accept arbitrary bytes.
//! Only [`wire`], [`handshake`] and [`session`] do I/O.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, debug, info_span, warn};

use crate::interface::SqlBackend;

pub mod cursor;
pub mod packet;
pub mod prelogin;
pub mod login;
pub mod parameter;
pub mod request;

pub mod calendar;
pub mod codepage;
pub mod column;
pub mod token;
pub mod response;

pub mod certificate;
pub mod wire;
mod handshake;
mod session;

pub use certificate::{CertificateError, ServerCertificate};
pub use prelogin::ServerEncryptionMode;

use certificate::TdsTlsConfigs;

/// How connections that have not logged in yet are handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ConnectionAdmissionPolicy {
    #[default]
    Served,
    /// Connections are closed immediately.
    Refused,
    /// Connections are accepted but never get a response.
    Unresponsive,
}

#[derive(Debug, Clone)]
pub struct TdsServerOptions {
    pub encryption: ServerEncryptionMode,
    /// If `None`, the instance generates a self-signed certificate, as SQL Server does.
    pub certificate: Option<ServerCertificate>,
    /// Maximum number of concurrent sessions. Further logins are refused with error 17809.
    pub sessions_max: usize,
    /// Maximum size of one request.
    pub message_bytes_max: usize,
    /// Time allowed from connecting to completing the login.
    pub login_deadline: Duration,
    /// How new connections are handled. The value may change at any time. If the channel's sender is dropped, the last
    /// value stays in effect.
    pub admission: watch::Receiver<ConnectionAdmissionPolicy>,
}

impl Default for TdsServerOptions {
    fn default() -> Self {
        Self {
            encryption: ServerEncryptionMode::Available,
            certificate: None,
            sessions_max: 1000,
            message_bytes_max: 16 << 20,
            login_deadline: Duration::from_secs(30),
            admission: watch::channel(ConnectionAdmissionPolicy::Served).1,
        }
    }
}

/// The number of connections allowed on top of `sessions_max`, to leave room for clients that are still logging in. The
/// server closes any further connection immediately.
const PENDING_LOGINS_MAX: usize = 200;
/// Time allowed for sessions to close when the instance stops.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

/// State shared by all connections of an instance.
struct TdsServerContext {
    server: Arc<dyn SqlBackend>,
    encryption: ServerEncryptionMode,
    tls: Option<TdsTlsConfigs>,
    message_bytes_max: usize,
    login_deadline: Duration,
    sessions: Arc<tokio::sync::Semaphore>,
    admission: watch::Receiver<ConnectionAdmissionPolicy>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

/// Serves clients until shutdown, and closes all sessions before returning.
pub async fn serve(
    listener: TcpListener,
    server: Arc<dyn SqlBackend>,
    options: TdsServerOptions,
    shutdown: CancellationToken,
) -> Result<(), CertificateError> {
    let tls = match (options.encryption, options.certificate) {
        (ServerEncryptionMode::None, _) => None,
        (_, Some(certificate)) => Some(TdsTlsConfigs::new(certificate)?),
        (_, None) => Some(TdsTlsConfigs::new(ServerCertificate::self_signed(server.name())?)?),
    };
    let context = Arc::new(TdsServerContext {
        server,
        encryption: options.encryption,
        tls,
        message_bytes_max: options.message_bytes_max,
        login_deadline: options.login_deadline,
        sessions: Arc::new(tokio::sync::Semaphore::new(options.sessions_max)),
        admission: options.admission,
        tasks: TaskTracker::new(),
        shutdown,
    });
    let connections_max = options.sessions_max + PENDING_LOGINS_MAX;
    loop {
        let (socket, peer) = tokio::select! {
            biased;
            () = context.shutdown.cancelled() => break,
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    back_off_after_accept_error(&error).await;
                    continue;
                }
            },
        };
        if *context.admission.borrow() == ConnectionAdmissionPolicy::Refused || context.tasks.len() >= connections_max {
            debug!(%peer, "connection refused");
            continue;
        }
        if let Err(error) = socket.set_nodelay(true) {
            debug!(%peer, %error, "connection lost right after accept");
            continue;
        }
        context
            .tasks
            .spawn(session::serve_connection(Arc::clone(&context), socket).instrument(info_span!("session", %peer)));
    }
    drop(listener);
    context.tasks.close();
    if tokio::time::timeout(STOP_DEADLINE, context.tasks.wait()).await.is_err() {
        warn!(left = context.tasks.len(), "sessions did not close before the shutdown timeout");
    }
    Ok(())
}

/// Pauses after an accept error. The likely cause is running out of file descriptors, so an immediate retry would only
/// waste CPU until other connections close.
async fn back_off_after_accept_error(error: &io::Error) {
    const PAUSE: Duration = Duration::from_millis(50);
    warn!(%error, "cannot accept connections");
    tokio::time::sleep(PAUSE).await;
}
