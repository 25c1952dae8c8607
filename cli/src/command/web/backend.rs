//! Answers the console's requests with the regular coordinator client.

use std::time::Duration;

use async_trait::async_trait;
use baton_console::backend::ConsoleBackend;
use baton_model::{
    ids::{GroupName, HostName, RunId, SiteMoveId},
    outcome::Fault,
};
use baton_proto::v1::{ActRequest, PlanRequest, SitePlanRequest, SiteStartRequest, StartRequest};
use baton_status::view::{
    GroupView, HostView, PlanView, RunSummary, RunView, SiteMoveView, SitePlanView, SystemStatusView,
};
use parking_lot::Mutex;

use crate::{
    client::CoordinatorClient,
    command::{runs, task_output},
    exit::CliExitStatus,
    failure::CliError,
    output::text,
    products::warnings,
    terminal::StdOutputStream,
};

/// Timeout for fetching a page's data from a coordinator. The browser marks a page as stale after five seconds, so the
/// next coordinator must be tried before then.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) struct CoordinatorConsoleBackend {
    client: Mutex<CoordinatorClient>,
}

impl CoordinatorConsoleBackend {
    pub fn new(client: CoordinatorClient) -> Self {
        Self { client: Mutex::new(client) }
    }

    /// Clones the client for each request, so that a slow request does not block others.
    fn client(&self) -> CoordinatorClient {
        self.client.lock().clone()
    }

    /// Chooses the coordinator for the next request: the one that just responded, or a different one if this request
    /// got no response.
    fn finish_request<T>(&self, mut client: CoordinatorClient, result: Result<T, CliError>) -> Result<T, Fault> {
        if result.as_ref().is_err_and(|failure| failure.exit == CliExitStatus::Unreachable) {
            client.try_next_coordinator();
        }
        self.client.lock().adopt_connections(client);
        result.map_err(|failure| failure.fault)
    }
}

#[async_trait]
impl ConsoleBackend for CoordinatorConsoleBackend {
    async fn status(&self) -> Result<SystemStatusView, Fault> {
        let mut client = self.client().with_max_timeout(READ_TIMEOUT);
        let result = client.last_known_status().await;
        let mut view = self.finish_request(client, result)?;
        warnings::add_to_groups(&mut view.groups);
        // The added warnings are alerts too.
        Ok(view.with_alerts())
    }

    async fn group(&self, group: &GroupName) -> Result<GroupView, Fault> {
        let mut client = self.client().with_max_timeout(READ_TIMEOUT);
        let result = client.last_known_group(group).await;
        let mut view = self.finish_request(client, result)?;
        warnings::add_to_groups(std::slice::from_mut(&mut view));
        Ok(view)
    }

    async fn runs(&self, group: Option<&GroupName>) -> Result<Vec<RunSummary>, Fault> {
        let mut client = self.client().with_max_timeout(READ_TIMEOUT);
        let result = client.list::<Vec<RunSummary>>("runs", group.map(GroupName::as_str).unwrap_or_default()).await;
        let mut runs = self.finish_request(client, result)?;
        runs::sort_newest_first(&mut runs);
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

    async fn act_on_group(&self, request: ActRequest) -> Result<(), Fault> {
        let mut client = self.client();
        let result = client.act::<serde::de::IgnoredAny>(request).await;
        self.finish_request(client, result).map(drop)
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
