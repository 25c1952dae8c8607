//! `baton web`: serves the web console to a browser on this machine.
//!
//! The `baton-console` crate renders the pages. The console uses the same certificate and API calls as other CLI
//! commands. The coordinators therefore need no extra listener, and button presses are audited like CLI commands.

use std::{
    net::Ipv4Addr,
    process::Stdio,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use baton_console::{backend::ConsoleBackend, console::WebConsole, page::PageRenderContext, wall::WallDisplayServer};
use baton_model::{
    ids::{GroupName, HostName, RunId, SiteMoveId},
    outcome::Fault,
    time::Moment,
    view::{GroupView, HostView, PlanView, RunSummary, RunView, SiteMoveView, SitePlanView, SystemStatusView},
};
use baton_platform::{
    address::HostPort,
    clock::{Clock as _, SystemClock},
    identity::{Identity, OperatorRole},
    os,
    random::RandomSource,
    tls::RELOAD_PERIOD_DEFAULT,
};
use baton_proto::v1::{ActRequest, PlanRequest, SitePlanRequest, SiteStartRequest, StartRequest};
use clap::Args;
use serde_json::json;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::{CliSession, task_output};
use crate::{
    client::CoordinatorClient, exit::CliExitStatus, failure::CliError, output::text, products::warnings,
    terminal::StdOutputStream,
};

/// Timeout for fetching a page's data from a coordinator. The browser marks a page as stale after five seconds, so the
/// next coordinator must be tried before then.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

/// Open the web console in a browser on this machine
#[derive(Debug, Args)]
pub struct WebConsoleArgs {
    /// The port to listen on at 127.0.0.1 [default: any free port]
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Print the URL without opening a browser
    #[arg(long)]
    no_open: bool,
    /// Disable starting runs and sending commands to them
    #[arg(long)]
    read_only: bool,
    /// Serve a wall display: one read-only page with all groups, without authentication
    #[arg(long)]
    wall: bool,
    /// The address that the wall display listens on, as HOST:PORT [default: localhost only]
    #[arg(long, value_name = "ADDR", requires = "wall", conflicts_with = "port")]
    listen: Option<HostPort>,
}

impl WebConsoleArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let client = session.client()?;
        let stop = CancellationToken::new();
        let _stops = stop.clone().drop_guard();
        tokio::spawn(client.tls().clone().watch(RELOAD_PERIOD_DEFAULT, stop));
        let context = self.page_context(&client.tls().identity(), session);
        let backend = Arc::new(CoordinatorConsoleBackend::new(client));
        let (listener, at) = self.listen().await?;
        if self.wall {
            self.announce_url(
                &format!("http://{at}/"),
                "Anyone who can reach this address can see the wall display. Press Ctrl-C to stop.",
                session,
            )?;
            tokio::select! {
                ended = WallDisplayServer::new(backend, context, at.host()).serve(listener) => ended.map_err(|error| self.listen_error(&at, &error))?,
                _ = tokio::signal::ctrl_c() => {}
            }
            return Ok(CliExitStatus::Done);
        }
        let console = WebConsole::new(backend, RandomSource::from_system(), context);
        let address = format!("http://{at}{}", console.login_path());
        self.announce_url(
            &address,
            "This link works once, within two minutes. Ctrl-C stops the console, never a run.",
            session,
        )?;
        tokio::select! {
            ended = console.serve(listener) => {
                ended.map_err(|error| self.listen_error(&at, &error))?;
                session.print_message("The console stopped after twelve hours of inactivity.")?;
            }
            _ = tokio::signal::ctrl_c() => {}
        }
        Ok(CliExitStatus::Done)
    }

    /// Binds the listener and returns its address, including the port that the system chose if none was given.
    async fn listen(&self) -> Result<(TcpListener, HostPort), CliError> {
        let (host, port) = match &self.listen {
            Some(at) => (at.host().to_owned(), at.port()),
            None => (Ipv4Addr::LOCALHOST.to_string(), self.port),
        };
        let refused = |error: std::io::Error| self.listen_error(format_args!("{host}:{port}"), &error);
        let listener = TcpListener::bind((host.as_str(), port)).await.map_err(refused)?;
        let given = listener.local_addr().map_err(refused)?.port();
        Ok((listener, HostPort::new(&host, given).expect("a bound listener has a valid port")))
    }

    fn listen_error(&self, at: impl std::fmt::Display, error: &std::io::Error) -> CliError {
        let remedy = match self.listen {
            Some(_) => "Pass --listen a local address with a free port.",
            None => "Pass another --port, or omit it to use any free port.",
        };
        CliError::new(
            CliExitStatus::Usage,
            btn::CONSOLE_CANNOT_LISTEN,
            format!("cannot listen on {at}: {error}."),
            remedy,
        )
    }

    fn announce_url(&self, address: &str, hint: &str, session: &CliSession) -> Result<(), CliError> {
        session.print_result(&json!({"address": address}), || format!("{address}\n"))?;
        session.print_message(hint)?;
        if self.no_open || !has_display() { Ok(()) } else { open_browser(address, session) }
    }

    fn page_context(&self, identity: &Identity, session: &CliSession) -> PageRenderContext {
        PageRenderContext {
            base: String::new(),
            zone: session.style.zone.clone(),
            user: identity.name().to_string(),
            role: match identity {
                Identity::Operator { role, .. } => *role,
                // If the client certificate is not an operator's, render the console with the read-only viewer role.
                // The coordinators reject all requests from such a certificate anyway.
                Identity::Coordinator { .. } | Identity::Agent { .. } | Identity::Invited { .. } => {
                    OperatorRole::Viewer
                }
            },
            read_only: self.read_only,
            page_id: String::new(),
            client_side_timers: false,
        }
    }
}

/// Whether a local display is available. Over SSH the URL is only printed, for use through a tunnel.
fn has_display() -> bool {
    StdOutputStream::Stderr.is_terminal() && os::has_display()
}

fn open_browser(address: &str, session: &CliSession) -> Result<(), CliError> {
    let mut browser = os::browser(address);
    browser.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    match browser.spawn() {
        // Do not wait for the browser launcher, because it may not exit until the browser does.
        Ok(_) => Ok(()),
        Err(error) => {
            let program = browser.as_std().get_program().display();
            session.print_message(format!("Could not open a browser ({program}: {error}). Open the URL manually."))
        }
    }
}

/// The console backend, implemented with the regular coordinator client.
struct CoordinatorConsoleBackend {
    client: Mutex<CoordinatorClient>,
}

impl CoordinatorConsoleBackend {
    fn new(client: CoordinatorClient) -> Self {
        Self { client: Mutex::new(client) }
    }

    /// Clones the client for each request, so that a slow request does not block others.
    fn client(&self) -> CoordinatorClient {
        self.client.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Chooses the coordinator for the next request: the one that just responded, or a different one if this request
    /// got no response.
    fn finish_request<T>(&self, mut client: CoordinatorClient, result: Result<T, CliError>) -> Result<T, Fault> {
        if result.as_ref().is_err_and(|failure| failure.exit == CliExitStatus::Unreachable) {
            client.try_next_coordinator();
        }
        self.client.lock().unwrap_or_else(PoisonError::into_inner).adopt_connections(client);
        result.map_err(|failure| failure.fault)
    }
}

/// Returns the coordinator's reported time, or the local time if an older coordinator did not send one.
fn reported_or_local_time(now: Moment) -> Moment {
    if now == Moment::default() { Moment(SystemClock::new().now_unix_ms()) } else { now }
}

#[async_trait]
impl ConsoleBackend for CoordinatorConsoleBackend {
    async fn status(&self) -> Result<SystemStatusView, Fault> {
        let mut client = self.client().with_max_timeout(READ_TIMEOUT);
        let result = client.last_known_status().await;
        let mut view = self.finish_request(client, result)?;
        view.cluster.now = reported_or_local_time(view.cluster.now);
        warnings::add_to_groups(&mut view.groups);
        // Compute the alerts here, because older coordinators do not send them.
        Ok(view.with_alerts())
    }

    async fn group(&self, group: &GroupName) -> Result<GroupView, Fault> {
        let mut client = self.client().with_max_timeout(READ_TIMEOUT);
        let result = client.last_known_group(group).await;
        let mut view = self.finish_request(client, result)?;
        warnings::add_to_groups(std::slice::from_mut(&mut view));
        Ok(GroupView { now: reported_or_local_time(view.now), ..view })
    }

    async fn runs(&self, group: Option<&GroupName>) -> Result<Vec<RunSummary>, Fault> {
        let mut client = self.client().with_max_timeout(READ_TIMEOUT);
        let result = client.list::<Vec<RunSummary>>("runs", group.map(GroupName::as_str).unwrap_or_default()).await;
        let mut runs = self.finish_request(client, result)?;
        super::runs::sort_newest_first(&mut runs);
        Ok(runs)
    }

    async fn run(&self, run: &RunId) -> Result<RunView, Fault> {
        let mut client = self.client().with_max_timeout(READ_TIMEOUT);
        let result = client.get("run", &run.to_string()).await;
        self.finish_request(client, result)
    }

    async fn hosts(&self) -> Result<Vec<HostView>, Fault> {
        let mut client = self.client().with_max_timeout(READ_TIMEOUT);
        let result = client.list("hosts", "").await;
        self.finish_request(client, result)
    }

    async fn output(&self, run: &RunId, step: &str, host: &HostName) -> Result<String, Fault> {
        let mut client = self.client();
        let result = task_output::fetch_full_output(&mut client, run, step, host).await;
        self.finish_request(client, result)
    }

    async fn plan(&self, request: PlanRequest) -> Result<PlanView, Fault> {
        let mut client = self.client();
        let result = client.plan(request).await;
        self.finish_request(client, result)
    }

    async fn start(&self, request: StartRequest) -> Result<RunId, Fault> {
        let mut client = self.client();
        let result = client.start(request).await;
        Ok(self.finish_request(client, result)?.run)
    }

    async fn act(&self, request: ActRequest) -> Result<RunView, Fault> {
        let mut client = self.client();
        let result = client.act(request).await;
        self.finish_request(client, result)
    }

    async fn plan_site(&self, request: SitePlanRequest) -> Result<SitePlanView, Fault> {
        let mut client = self.client();
        let result = client.plan_site(request).await;
        self.finish_request(client, result)
    }

    async fn start_site(&self, request: SiteStartRequest) -> Result<SiteMoveView, Fault> {
        let mut client = self.client();
        let result = client.send_site_start(request).await;
        self.finish_request(client, result)
    }

    async fn site_move(&self, id: &SiteMoveId) -> Result<SiteMoveView, Fault> {
        let mut client = self.client().with_max_timeout(READ_TIMEOUT);
        let result = client.get("site-move", &id.to_string()).await;
        self.finish_request(client, result)
    }

    async fn act_on_site(&self, request: ActRequest) -> Result<SiteMoveView, Fault> {
        let mut client = self.client();
        let result = client.act(request).await;
        self.finish_request(client, result)
    }

    fn print_line(&self, message: &str) {
        // Ignore the error: if stderr is closed, there is nowhere to report it.
        let _ = StdOutputStream::Stderr.write(format!("{}\n", text::printable(message)).as_bytes());
    }
}
