//! Handles the web console's requests: authorizes them, queries the backend, and sets the browser security headers.

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    Extension, Router,
    extract::{ConnectInfo, Path, RawForm, Request, State},
    http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header},
    middleware::{Next, from_fn_with_state},
    response::{Html, IntoResponse, Redirect, Response},
    routing::{get, post},
};
use baton_encoding::to_hex;
use baton_model::{ids::RunId, outcome::Fault, time::Moment};
use baton_platform::{
    clock::{Clock as _, SystemClock},
    random::RandomSource,
};
use maud::html;
use parking_lot::Mutex;
use tokio::net::TcpListener;

use crate::{
    auth::{ConsoleAuth, ConsoleLoginOutcome, is_local_host, is_login_path, is_same_origin},
    backend::ConsoleBackend,
    page::{self, PageBody, PageRenderContext, Tab, confirm::Confirmation},
    peer_user,
    plan_requests::{DisplayedPlan, DisplayedPlanCache},
    query::PageQuery,
    route::LivePageRoute,
    run_commands::{RunControlCommand, parse_form},
    site_requests::DisplayedSitePlan,
    team::ConsoleOrigin,
};

mod documents;
mod group_commands;
mod page_content;
mod read_pages;
mod start_run;
mod site;

/// The console exits if it receives no request for this long.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The web console server for one operator's browser.
pub struct WebConsole {
    backend: Arc<dyn ConsoleBackend>,
    auth: Mutex<ConsoleAuth>,
    /// Set in a team console, which has checked the host name and identified the person before a request arrives here.
    team_origin: Option<String>,
    random: RandomSource,
    render_context: PageRenderContext,
    plan_cache: Mutex<DisplayedPlanCache<DisplayedPlan>>,
    site_plan_cache: Mutex<DisplayedPlanCache<DisplayedSitePlan>>,
    group_cache: Mutex<page_content::GroupCache>,
    last_request: Mutex<Instant>,
}

impl WebConsole {
    /// Creates the console for the given operator, and generates its secret base path.
    pub fn new(backend: Arc<dyn ConsoleBackend>, random: RandomSource, context: PageRenderContext) -> Arc<Self> {
        Self::create(backend, random, context, None)
    }

    /// Creates the console of one person in a team. Its paths have no secret part.
    pub(crate) fn for_team(
        backend: Arc<dyn ConsoleBackend>,
        random: RandomSource,
        context: PageRenderContext,
        origin: &ConsoleOrigin,
    ) -> Arc<Self> {
        Self::create(backend, random, context, Some(origin.to_string()))
    }

    fn create(
        backend: Arc<dyn ConsoleBackend>,
        random: RandomSource,
        context: PageRenderContext,
        team_origin: Option<String>,
    ) -> Arc<Self> {
        let now = Instant::now();
        let auth = ConsoleAuth::new(random.fork(), now);
        let base = if team_origin.is_some() { String::new() } else { format!("/{}", auth.key()) };
        Arc::new(Self {
            backend,
            auth: Mutex::new(auth),
            team_origin,
            random,
            render_context: PageRenderContext { base, ..context },
            plan_cache: Mutex::default(),
            site_plan_cache: Mutex::default(),
            group_cache: Mutex::default(),
            last_request: Mutex::new(now),
        })
    }

    /// Returns the URL path that logs the operator in. It can be used only once.
    pub fn login_path(&self) -> String {
        format!("/once/{}", self.auth.lock().login_token())
    }

    /// Serves requests until the console has been idle for [`IDLE_TIMEOUT`].
    pub async fn serve(self: Arc<Self>, listener: TcpListener) -> io::Result<()> {
        let router = self.clone().router().into_make_service_with_connect_info::<SocketAddr>();
        tokio::select! {
            ended = async { axum::serve(listener, router).await } => ended,
            () = self.wait_until_idle() => Ok(()),
        }
    }

    async fn wait_until_idle(&self) {
        while self.last_request.lock().elapsed() < IDLE_TIMEOUT {
            tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        }
    }

    fn record_activity(&self) {
        *self.last_request.lock() = Instant::now();
    }

    /// Builds the HTTP router for all console URLs. The router can also be called directly, without a listening socket.
    pub fn router(self: Arc<Self>) -> Router {
        Router::new()
            .route("/once/{token}", get(login))
            .route("/{key}", get(home))
            .route("/{key}/", get(read_pages::groups))
            .route("/{key}/group/{group}", get(read_pages::group))
            .route("/{key}/group/{group}/command", post(group_commands::submit).get(read_pages::group))
            .route("/{key}/group/{group}/plan/{runbook}", get(start_run::plan))
            // Accept GET as well as POST. When a browser restores a tab, it requests the last URL with GET, even if the
            // page was the result of a form POST.
            .route("/{key}/start", post(start_run::start).get(home))
            .route("/{key}/run/{run}", get(read_pages::run))
            .route("/{key}/run/{run}/say", post(submit_run_command).get(read_pages::back_to_run))
            .route("/{key}/run/{run}/output", get(read_pages::output))
            .route("/{key}/run/{run}/report", get(read_pages::report))
            .route("/{key}/site", get(site::plan).post(site::start))
            .route("/{key}/site/{id}", get(site::progress))
            .route("/{key}/site/{id}/say", post(site::submit_command).get(site::progress))
            .route("/{key}/site/{id}/report", get(site::report))
            .route("/{key}/runs", get(read_pages::runs))
            .route("/{key}/hosts", get(read_pages::hosts))
            .route("/{key}/drills", get(read_pages::drills))
            .route("/{key}/help", get(read_pages::help))
            .route("/{key}/help/{code}", get(read_pages::help_for_code))
            .route("/{key}/live/{*place}", get(read_pages::live))
            .route("/{key}/api/status", get(documents::status))
            .route("/{key}/api/groups/{group}", get(documents::group))
            .route("/{key}/api/runs/{run}", get(documents::run))
            .route("/{key}/baton.css", get(style))
            .route("/{key}/baton.js", get(script))
            .fallback(fallback)
            .layer(from_fn_with_state(self.clone(), guard))
            .with_state(self)
    }

    /// Returns a rendering context with a new, unique page ID. The ID makes form submissions idempotent, so a double
    /// click sends only one command.
    fn new_page_context(&self) -> PageRenderContext {
        let page = to_hex(&self.random.bytes::<16>());
        PageRenderContext { page_id: page, ..self.render_context.clone() }
    }

    async fn render_page(&self, route: LivePageRoute, query: Option<String>) -> Response {
        let query = PageQuery::parse(&query.unwrap_or_default());
        let context = self.new_page_context();
        let live = context.url(format_args!("live/{route}{}", query.clone().with("page", &context.page_id)));
        let content = match self.page_content(&route, &query, &context).await {
            // Retry once, because an unreachable coordinator may have used up the whole request timeout. The retry goes
            // to another coordinator.
            Err(fault) if is_unavailable(&fault) => self.page_content(&route, &query, &context).await,
            content => content,
        };
        match content {
            Ok(content) => Html(page::render_document(&content, Some(&live), &context)).into_response(),
            // Give the error page a live-update stream so that it can recover. A 404 page gets none, because a missing
            // page will not appear later.
            Err(fault) => {
                self.error_page(&fault, "", (http_status(&fault) != StatusCode::NOT_FOUND).then_some(live.as_str()))
            }
        }
    }

    /// Renders an error page with a Back link to the path `back`. If `live` is given, the page subscribes to that
    /// live-update stream, so that it can recover when the error clears.
    fn error_page(&self, fault: &Fault, back: &str, live: Option<&str>) -> Response {
        self.render_error(fault, html! { p { a.button href=(self.render_context.url(back)) { "Back" } } }, live)
    }

    /// Renders the 404 page for a URL that contains the console's secret key but matches no page. Requests without the
    /// key get [`plain_not_found`] instead, which has no links.
    fn not_found_page(&self) -> Response {
        self.error_page(
            &Fault::new(btn::NO_SUCH_PAGE, "the requested console page was not found.", "Go back to the overview."),
            "",
            None,
        )
    }

    /// Renders the error page for a failed form submission. `form` holds the form's path and fields, so that the
    /// operator can resend the form after a timeout. Resending is safe, because the form carries a unique ID and is
    /// applied only once.
    fn form_error_page(&self, fault: &Fault, form: (&str, &HashMap<String, String>), back: &str) -> Response {
        if !is_unavailable(fault) {
            return self.error_page(fault, back, None);
        }
        let (path, fields) = form;
        let retry_form = html! {
            form method="post" action=(self.render_context.url(path)) {
                @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
                p.buttons {
                    button.button.primary { "Retry" }
                    a.button href=(self.render_context.url(back)) { "Back" }
                    "Retrying is safe: the command is applied only once."
                }
            }
        };
        self.render_error(fault, retry_form, None)
    }

    /// Renders an error together with the actions that the operator can take.
    fn render_error(&self, fault: &Fault, actions: maud::Html, live: Option<&str>) -> Response {
        let markup = html! { (page::render_fault(fault, &self.render_context)) (actions) };
        let content = PageBody::new(Tab::Overview, &fault.code, local_time(), vec![("error", markup)]);
        (http_status(fault), Html(page::render_document(&content, live, &self.render_context))).into_response()
    }

    /// Returns the confirmation page, unless the form carries a confirmation that matches the current state. An earlier
    /// one may be out of date, because another operator may have given a command.
    fn ask_to_confirm(
        &self,
        confirmation: &Confirmation,
        command: &RunControlCommand,
        fields: &HashMap<String, String>,
    ) -> Option<Response> {
        (field(fields, "sure") != confirmation.token).then(|| {
            let context = self.new_page_context();
            let content = confirmation.render(command, field(fields, "reason"), &context);
            Html(page::render_document(&content, None, &context)).into_response()
        })
    }

    fn plan_expired_page(&self) -> Response {
        let fault = Fault::new(btn::PLAN_EXPIRED, "this plan has expired.", "Create a new plan and start that.");
        self.error_page(&fault, "", None)
    }

    /// Checks the host, secret key, origin and read-only mode. Returns the error if the request must be rejected.
    fn check_request(&self, request: &Request) -> Option<(StatusCode, Fault)> {
        let text = |name: HeaderName| request.headers().get(name).and_then(|value| value.to_str().ok());
        let host = text(header::HOST).unwrap_or_default();
        let is_local = self.team_origin.is_none();
        if is_local && !is_local_host(host) {
            let message = format!("the console only accepts local requests, but the Host header is {host:?}.");
            let remedy = "Use the address that \"baton web\" printed.";
            return Some((StatusCode::MISDIRECTED_REQUEST, Fault::new(btn::UNEXPECTED_HOST_NAME, message, remedy)));
        }
        let path = request.uri().path();
        if is_local
            && !is_login_path(path)
            && !self.auth.lock().is_valid_key(path.split('/').nth(1).unwrap_or_default())
        {
            return Some((StatusCode::NOT_FOUND, invalid_url_error()));
        }
        if *request.method() != Method::POST {
            return None;
        }
        let origin = text(header::ORIGIN);
        if !self.team_origin.as_deref().map_or_else(|| is_same_origin(origin, host), |own| origin == Some(own)) {
            let fault = Fault::new(
                btn::FOREIGN_ORIGIN,
                "this form was submitted from another site.",
                "Submit it from Baton's own page.",
            );
            return Some((StatusCode::FORBIDDEN, fault));
        }
        let fault =
            Fault::new(btn::CONSOLE_READ_ONLY, "the console is read-only.", "Start \"baton web\" without --read-only.");
        self.render_context.read_only.then_some((StatusCode::FORBIDDEN, fault))
    }
}

/// Returns this machine's current time. Pages use it when their data has no timestamp from a coordinator.
fn local_time() -> Moment {
    Moment(SystemClock::new().now_unix_ms())
}

fn invalid_url_error() -> Fault {
    Fault::new(btn::NO_SUCH_PAGE, "this page does not exist or has expired.", "Run \"baton web\" to get a new address.")
}

fn http_status(fault: &Fault) -> StatusCode {
    match fault.code.as_str() {
        btn::NO_SUCH_GROUP | btn::NO_SUCH_RUN | btn::NO_SUCH_PAGE => StatusCode::NOT_FOUND,
        btn::NO_COORDINATOR_REACHABLE | btn::NO_LEADER | btn::OUTCOME_UNKNOWN => StatusCode::SERVICE_UNAVAILABLE,
        btn::ACCESS_DENIED | btn::CERTIFICATE_REVOKED => StatusCode::FORBIDDEN,
        _ => StatusCode::CONFLICT,
    }
}

/// Returns whether the error means that the coordinators are unavailable, in which case the request can be retried.
fn is_unavailable(fault: &Fault) -> bool {
    http_status(fault) == StatusCode::SERVICE_UNAVAILABLE
}

async fn guard(State(console): State<Arc<WebConsole>>, request: Request, next: Next) -> Response {
    let refusal = console.check_request(&request);
    let mut response = match refusal {
        Some((status, fault)) => (status, page::escape_hidden(&fault.to_string())).into_response(),
        None => {
            console.record_activity();
            next.run(request).await
        }
    };
    set_security_headers(response.headers_mut());
    response
}

/// Sets the security headers: no external resources, no caching, and no referrer for other sites. The referrer policy
/// is `same-origin`, because with `no-referrer` a browser also hides the origin of our own forms.
pub(crate) fn set_security_headers(headers: &mut HeaderMap) {
    let policy = "default-src 'none'; style-src 'self'; style-src-attr 'unsafe-inline'; script-src 'self'; img-src 'self'; \
                  connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, policy),
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

async fn login(
    State(console): State<Arc<WebConsole>>,
    Path(token): Path<String>,
    from: Option<Extension<ConnectInfo<SocketAddr>>>,
    method: Method,
    headers: HeaderMap,
) -> Response {
    // A browser's prefetch must not consume the one-time URL.
    if method == Method::HEAD || ["sec-purpose", "purpose", "x-moz"].iter().any(|name| headers.contains_key(*name)) {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    let is_foreign = from.is_some_and(|Extension(ConnectInfo(peer))| peer_user::is_other_user(peer));
    if is_foreign && console.auth.lock().is_login_token(&token) {
        console.backend.print_line("Rejected a login attempt from another user of this machine.");
        return plain_not_found().await;
    }
    let login_outcome = console.auth.lock().login(&token, Instant::now());
    let expired_response = |message: &str, remedy: &str| {
        (StatusCode::GONE, Fault::new(btn::LOGIN_URL_EXPIRED, message, remedy).to_string()).into_response()
    };
    match login_outcome {
        ConsoleLoginOutcome::Accepted => Redirect::to(&console.render_context.url("")).into_response(),
        ConsoleLoginOutcome::AlreadyUsed => {
            // The login URL was already used. Warn on the terminal, because someone other than the operator may have
            // used it first.
            console.backend.print_line(
                "The login address was used a second time. If you did not open it twice, someone else has \
                 access to the console: stop it with Ctrl-C.",
            );
            expired_response(
                "this one-time login address has already been used.",
                "Continue in the page that it opened. If you have no such page, someone else has access: \
                 stop \"baton web\" with Ctrl-C.",
            )
        }
        ConsoleLoginOutcome::Expired => {
            let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
            console.backend.print_line(&format!(
                "The login address has expired. New address: http://{host}{}",
                console.login_path()
            ));
            expired_response("this login address has expired.", "Use the new address shown in the terminal.")
        }
        ConsoleLoginOutcome::Invalid => plain_not_found().await,
    }
}

async fn plain_not_found() -> Response {
    (StatusCode::NOT_FOUND, invalid_url_error().to_string()).into_response()
}

async fn fallback(State(console): State<Arc<WebConsole>>) -> Response {
    console.not_found_page()
}

async fn home(State(console): State<Arc<WebConsole>>) -> Redirect {
    Redirect::to(&console.render_context.url(""))
}

async fn submit_run_command(
    State(console): State<Arc<WebConsole>>,
    Path((_, run)): Path<(String, String)>,
    RawForm(form): RawForm,
) -> Response {
    let Ok(run) = run.parse::<RunId>() else { return console.not_found_page() };
    let fields = parse_form(&form);
    let command = RunControlCommand::decode(field(&fields, "word"));
    let back = format!("run/{run}");
    if command.is_irreversible() {
        let view = match console.backend.run(&run).await {
            Ok(view) => view,
            Err(fault) => return console.error_page(&fault, &back, None),
        };
        let offered =
            view.words.iter().find(|offered| RunControlCommand::from_offered(offered, &run).as_ref() == Some(&command));
        // If the run no longer accepts this command, redirect to the run page, which shows the commands available now.
        let Some(offered) = offered else { return Redirect::to(&console.render_context.url(&back)).into_response() };
        if let Some(page) = console.ask_to_confirm(&Confirmation::for_run(&view, offered), &command, &fields) {
            return page;
        }
    }
    match console.backend.act(command.build_request(&run, field(&fields, "page"), field(&fields, "reason"))).await {
        Ok(_) => Redirect::to(&console.render_context.url(&back)).into_response(),
        Err(fault) => console.form_error_page(&fault, (format!("{back}/say").as_str(), &fields), &back),
    }
}

fn field<'a>(fields: &'a HashMap<String, String>, name: &str) -> &'a str {
    fields.get(name).map(String::as_str).unwrap_or_default()
}

pub(crate) async fn style() -> Response {
    ([(header::CONTENT_TYPE, "text/css; charset=utf-8")], include_str!("../asset/baton.css")).into_response()
}

pub(crate) async fn script() -> Response {
    ([(header::CONTENT_TYPE, "text/javascript; charset=utf-8")], include_str!("../asset/baton.js")).into_response()
}
