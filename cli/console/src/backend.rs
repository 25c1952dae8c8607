//! The web console's backend: it queries the coordinators, sends them commands, and prints to the operator's terminal.
//!
//! This is a trait so that the pages can be tested without a network.

use async_trait::async_trait;
use baton_model::{
    ids::{GroupName, HostName, RunId, SiteMoveId},
    outcome::Fault,
};
use baton_proto::v1::{ActRequest, PlanRequest, SitePlanRequest, SiteStartRequest, StartRequest};
use baton_status::view::{
    GroupView, HostView, PlanView, RunSummary, RunView, SiteMoveView, SitePlanView, SystemStatusView,
};

#[async_trait]
pub trait ConsoleBackend: Send + Sync + 'static {
    /// Without a quorum, returns a coordinator's last known state, marked as stale. So does [`Self::group`].
    async fn status(&self) -> Result<SystemStatusView, Fault>;

    async fn group(&self, group: &GroupName) -> Result<GroupView, Fault>;

    /// The runs of one group or of all groups, newest first.
    async fn runs(&self, group: Option<&GroupName>) -> Result<Vec<RunSummary>, Fault>;

    async fn hosts(&self) -> Result<Vec<HostView>, Fault>;

    async fn run(&self, run: &RunId) -> Result<RunView, Fault>;

    /// Returns a task's full output. If the task's host is unreachable, returns the part that the coordinators have
    /// stored, with a note.
    async fn output(&self, run: &RunId, step: &str, host: &HostName) -> Result<String, Fault>;

    async fn plan(&self, request: PlanRequest) -> Result<PlanView, Fault>;

    /// Starts a run. Repeating a request with the same `request_id` returns the same run.
    async fn start(&self, request: StartRequest) -> Result<RunId, Fault>;

    /// Sends an operator command to a run. A request that repeats a `request_id` gets a response, but is not applied
    /// again.
    async fn act(&self, request: ActRequest) -> Result<RunView, Fault>;

    /// Like [`Self::act`], for a command to a group, such as pausing its automatic failover or scheduling a run.
    async fn act_on_group(&self, request: ActRequest) -> Result<(), Fault>;

    async fn plan_site(&self, request: SitePlanRequest) -> Result<SitePlanView, Fault>;

    async fn start_site(&self, request: SiteStartRequest) -> Result<SiteMoveView, Fault>;

    async fn site_move(&self, id: &SiteMoveId) -> Result<SiteMoveView, Fault>;

    async fn act_on_site(&self, request: ActRequest) -> Result<SiteMoveView, Fault>;

    /// Prints a line on the terminal that started the console.
    fn print_line(&self, words: &str);
}
