//! An HTTP/1.1 server with limits on connection count, connection time and request size.
//!
//! The port is unauthenticated and the process has more important work, so request bodies are never read and idle
//! clients are disconnected.

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use baton_platform::{dial::BoxedByteStream, listen::ConnectionListener};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{sync::Semaphore, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    HostRoleProvider, metrics,
    routes::{ResponseBody, error_response, handle_request},
};

/// Limits on the HTTP server's connection count and timeouts.
#[derive(Debug, Clone, Copy)]
pub struct HttpServerLimits {
    /// Maximum number of concurrent connections. Further connections wait in the kernel's accept queue.
    ///
    /// The default is far more than load balancers need (one each), and fits within the process's file descriptor
    /// limit.
    pub connections_max: usize,
    /// How long a client has to send complete request headers, counted from connecting or from the last response.
    ///
    /// This timeout disconnects slow and idle clients. Load balancers that use keep-alive are not affected, because
    /// they poll every few seconds.
    pub header_timeout: Duration,
    /// Time allowed to produce a response before returning 503.
    pub response_timeout: Duration,
    /// Maximum connection lifetime, so that no client holds a slot forever. A request in flight is completed first.
    pub connection_lifetime: Duration,
    /// Grace period for the last request when the connection lifetime expires or the process shuts down.
    pub shutdown_timeout: Duration,
}

impl Default for HttpServerLimits {
    fn default() -> Self {
        Self {
            connections_max: 256,
            header_timeout: Duration::from_secs(10),
            response_timeout: Duration::from_secs(2),
            connection_lifetime: Duration::from_secs(60),
            shutdown_timeout: Duration::from_secs(2),
        }
    }
}

/// Maximum size of the request line plus headers. This is the smallest value that hyper allows.
const HEAD_BYTES_MAX: usize = 8192;
const HEADERS_MAX: usize = 64;
/// Delay after an accept error, so that the loop does not spin when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves requests until `stop` is cancelled and in-flight requests have completed.
pub async fn serve(listener: impl ConnectionListener, roles: Arc<dyn HostRoleProvider>, stop: CancellationToken) {
    serve_with_limits(HttpServerLimits::default(), listener, roles, stop).await;
}

/// Like [`serve`], with custom limits.
pub async fn serve_with_limits(
    limits: HttpServerLimits,
    mut listener: impl ConnectionListener,
    roles: Arc<dyn HostRoleProvider>,
    stop: CancellationToken,
) {
    if let Ok(address) = listener.local_addr() {
        tracing::info!(%address, "serving HTTP health checks and metrics");
    }
    let permits = Arc::new(Semaphore::new(limits.connections_max));
    let connections = TaskTracker::new();
    loop {
        // Acquire a semaphore permit before accepting, so that no connection is accepted while the server is at its
        // connection limit.
        let accepted = tokio::select! {
            () = stop.cancelled() => break,
            accepted = async {
                let permit = permits.clone().acquire_owned().await.expect("this semaphore is never closed");
                listener.accept().await.map(|(io, peer)| (permit, io, peer))
            } => accepted,
        };
        let (permit, io, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::select! {
                    () = stop.cancelled() => break,
                    () = tokio::time::sleep(ACCEPT_PAUSE) => continue,
                }
            }
        };
        let (roles, stop) = (roles.clone(), stop.clone());
        connections.spawn(async move {
            let _permit = permit;
            if let Err(error) = serve_connection(limits, io, roles, stop).await {
                tracing::debug!(%peer, %error, "HTTP connection closed with an error");
            }
        });
    }
    drop(listener);
    connections.close();
    connections.wait().await;
}

/// Serves all requests on one connection.
async fn serve_connection(
    limits: HttpServerLimits,
    io: BoxedByteStream,
    roles: Arc<dyn HostRoleProvider>,
    stop: CancellationToken,
) -> hyper::Result<()> {
    let service = service_fn(|request: Request<Incoming>| {
        let roles = roles.clone();
        async move { Ok::<_, Infallible>(respond(limits, &*roles, &request).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits.header_timeout)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .serve_connection(TokioIo::new(io), service);
    let mut connection = pin!(connection);
    tokio::select! {
        ended = &mut connection => return ended,
        () = stop.cancelled() => {}
        () = tokio::time::sleep(limits.connection_lifetime) => {}
    }
    connection.as_mut().graceful_shutdown();
    // Disconnect a client that does not read its response in time.
    timeout(limits.shutdown_timeout, connection).await.unwrap_or(Ok(()))
}

async fn respond(
    limits: HttpServerLimits,
    roles: &dyn HostRoleProvider,
    request: &Request<Incoming>,
) -> Response<Full<Bytes>> {
    let handler = handle_request(roles, request.method(), request.uri());
    let reply = timeout(limits.response_timeout, handler)
        .await
        .unwrap_or_else(|_| error_response(StatusCode::SERVICE_UNAVAILABLE, "the request timed out"));
    let (body, content_type) = match reply.body {
        ResponseBody::Document(document) => (format!("{document}\n"), "application/json"),
        ResponseBody::Metrics(page) => (page, metrics::CONTENT_TYPE),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = reply.status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if reply.status == StatusCode::METHOD_NOT_ALLOWED {
        headers.insert(header::ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
    }
    response
}
