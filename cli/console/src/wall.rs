//! The wall display server: a single read-only status page for shared screens, which needs no authentication.
//!
//! Because anyone can connect, the server must never accept a command or show more than [`crate::page::wall`] does. All
//! connected screens share one status request to the coordinators. No request is sent while no screen is connected.

use std::{io, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, header},
    middleware::{Next, from_fn_with_state},
    response::{Html, IntoResponse, Response, Sse},
    routing::get,
};
use baton_model::outcome::Fault;
use baton_status::view::SystemStatusView;
use parking_lot::Mutex;
use tokio::{
    net::TcpListener,
    sync::{Semaphore, watch},
    time::Instant,
};

use crate::{
    auth::is_wall_host,
    backend::ConsoleBackend,
    console::{script, set_security_headers, style},
    page::{self, PageBody, PageRenderContext},
    stream,
};

/// How long the wall display reuses a status response, so that all connected screens share one request.
const STATUS_CACHE_TTL: Duration = Duration::from_secs(2);
/// How often each screen's page is refreshed. The interval must exceed [`STATUS_CACHE_TTL`], or a screen would receive
/// the same cached response twice.
const POLL_INTERVAL: Duration = Duration::from_millis(2_100);
/// Maximum number of concurrent screens. Each holds a connection open.
const SCREENS_MAX: usize = 64;

type SystemStatusResult = Result<Arc<SystemStatusView>, Fault>;

/// The latest status request, and its response once it arrives.
struct CoalescedStatusRequest {
    sent_at: Instant,
    response: watch::Receiver<Option<SystemStatusResult>>,
}

pub struct WallDisplayServer {
    backend: Arc<dyn ConsoleBackend>,
    context: PageRenderContext,
    /// The host name accepted in the `Host` header, in addition to IP addresses.
    name: String,
    last_request: Mutex<Option<CoalescedStatusRequest>>,
    screens: Arc<Semaphore>,
}

impl WallDisplayServer {
    pub fn new(backend: Arc<dyn ConsoleBackend>, context: PageRenderContext, name: &str) -> Arc<Self> {
        let (last_request, screens) = (Mutex::default(), Arc::new(Semaphore::new(SCREENS_MAX)));
        Arc::new(Self { backend, context, name: name.to_owned(), last_request, screens })
    }

    pub async fn serve(self: Arc<Self>, listener: TcpListener) -> io::Result<()> {
        axum::serve(listener, self.router()).await
    }

    pub fn router(self: Arc<Self>) -> Router {
        Router::new()
            .route("/", get(index))
            .route("/live", get(live))
            .route("/baton.css", get(style))
            .route("/baton.js", get(script))
            .layer(from_fn_with_state(self.clone(), check_host_header))
            .with_state(self)
    }

    /// Renders the body of the wall display. If `counts` is set, the browser script fills in elapsed times.
    async fn render_body(&self, counts: bool) -> Result<PageBody, Fault> {
        let mut receiver = self.shared_status();
        let closed = |_| {
            Fault::new(
                btn::NO_COORDINATOR_REACHABLE,
                "cannot load the wall display (the status page): the status request was not sent to any \
                 coordinator.",
                "",
            )
        };
        let result = receiver.wait_for(Option::is_some).await.map_err(closed)?.clone();
        let view = result.expect("wait_for returned a response")?;
        Ok(page::wall::render(&view, &PageRenderContext { client_side_timers: counts, ..self.context.clone() }))
    }

    /// Returns the in-flight or recently completed status request, or starts a new one.
    fn shared_status(&self) -> watch::Receiver<Option<SystemStatusResult>> {
        let mut last_request = self.last_request.lock();
        // Reuse the last status request if it is still in flight, or if its response is recent. `has_changed()` returns
        // `Ok` while the request is in flight, because the request's task still holds the sender.
        let is_reusable = |last_request: &&CoalescedStatusRequest| {
            last_request.response.has_changed().is_ok()
                || (last_request.sent_at.elapsed() < STATUS_CACHE_TTL && last_request.response.borrow().is_some())
        };
        if let Some(last_request) = last_request.as_ref().filter(is_reusable) {
            return last_request.response.clone();
        }
        let (sender, receiver) = watch::channel(None);
        let backend = self.backend.clone();
        tokio::spawn(async move {
            let result = backend.status().await.map(Arc::new);
            sender.send_replace(Some(result));
        });
        *last_request = Some(CoalescedStatusRequest { sent_at: Instant::now(), response: receiver.clone() });
        receiver
    }
}

async fn check_host_header(State(wall): State<Arc<WallDisplayServer>>, request: Request, next: Next) -> Response {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let mut response = match is_wall_host(host, &wall.name) {
        true => next.run(request).await,
        false => {
            let message = "BTN-0281 unexpected Host header. Open the wall display by IP address or by the name given with \
             --listen.";
            (StatusCode::MISDIRECTED_REQUEST, message).into_response()
        }
    };
    set_security_headers(response.headers_mut());
    response
}

async fn index(State(wall): State<Arc<WallDisplayServer>>) -> Response {
    match wall.render_body(false).await {
        Ok(body) => Html(page::wall::render_document(&body, &wall.context)).into_response(),
        // The wall display is public, so it does not show the error details.
        Err(_) => {
            (StatusCode::SERVICE_UNAVAILABLE, [(header::REFRESH, "5")], "The status is unavailable.").into_response()
        }
    }
}

async fn live(State(wall): State<Arc<WallDisplayServer>>) -> Response {
    let Ok(screen) = wall.screens.clone().try_acquire_owned() else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    let zone = wall.context.zone.clone();
    let render = move || {
        // Keep the semaphore permit for as long as the stream lives, so that this screen counts towards `SCREENS_MAX`.
        let _permit = &screen;
        let wall = wall.clone();
        async move { wall.render_body(true).await.map_err(|_| String::new()) }
    };
    Sse::new(stream::live_updates(render, POLL_INTERVAL, zone)).into_response()
}
