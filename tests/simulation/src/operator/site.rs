//! The operator's commands for a site move. The operator never skips a step and never uses `baton override`.

use baton_cli::{client::CoordinatorClient, exit::CliExitStatus, failure::CliError};
use baton_model::ids::{RunId, SiteMoveId};
use baton_platform::random::RandomSource;
use baton_proto::v1::{ActRequest, SiteGroupOptions, SitePlanRequest};
use baton_status::view::{GateKind, RunPhaseView, SiteMovePhase, SiteMoveView, SitePlanView};
use serde::{Deserialize, Serialize};

use super::{OperatorRequestLog, SimulatedOperator};
use crate::{
    product::site::{self, SiteScenario},
    simulator::addresses,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiteCommand {
    Apply,
    /// Previews and starts a move from east to west.
    Move,
    /// Sends the last start request again with the same request ID, as a script may do after a crash.
    Resend,
    Pause,
    Abort,
    /// Aborts one run, unless it has moved the role.
    AbortRun {
        group: String,
    },
    /// Retries halted runs, resumes a paused move, or repeats the site command if nothing is running.
    Continue,
}

/// A start request and its responses. It outlives the client process.
#[derive(Debug, Clone)]
pub struct SiteStartRecord {
    pub request: SitePlanRequest,
    shown: SitePlanView,
    /// One item for each response: the move that was started, or `None` for a refusal.
    pub responses: Vec<Option<SiteMoveId>>,
    pub times_sent: u64,
}

impl OperatorRequestLog {
    /// The run of each `baton abort RUN` so far, in order.
    pub fn aborted_runs(&self) -> Vec<RunId> {
        self.all().into_iter().filter(|request| request.verb == "abort").filter_map(|request| request.run).collect()
    }

    pub fn site_starts(&self) -> Vec<SiteStartRecord> {
        self.cluster_view().site_starts.clone()
    }
}

impl SimulatedOperator {
    pub(super) async fn execute_site(&mut self, scenario: SiteScenario, command: &SiteCommand) -> Result<(), CliError> {
        match command {
            SiteCommand::Apply => self.apply(site::files(scenario)).await,
            SiteCommand::Move => self.move_site(scenario).await,
            SiteCommand::Resend => self.send_last_start().await,
            SiteCommand::Pause => self.act_on_open_moves("pause").await,
            SiteCommand::Abort => self.act_on_open_moves("abort").await,
            SiteCommand::AbortRun { group } => self.abort_before_transfer(group).await,
            SiteCommand::Continue => self.continue_moves(scenario).await,
        }
    }

    async fn move_site(&mut self, scenario: SiteScenario) -> Result<(), CliError> {
        let overrides = [("lease".to_owned(), "east is off".to_owned())].into();
        let is_off = SiteGroupOptions { groups: "*".to_owned(), overrides, ..SiteGroupOptions::default() };
        let request = SitePlanRequest {
            from: "east".to_owned(),
            to: "west".to_owned(),
            forced: scenario.forced,
            accept_data_loss: scenario.forced,
            options: Vec::from_iter(scenario.forced.then_some(is_off)),
            reason: self.token(),
            ..SitePlanRequest::default()
        };
        let shown = self.client.plan_site(request.clone()).await?;
        if let Some(fault) = shown.start_blocker() {
            return Err(CliError { exit: CliExitStatus::Refused, fault });
        }
        if shown.groups.is_empty() {
            return Ok(());
        }
        self.log.cluster_view().site_starts.push(SiteStartRecord {
            request,
            shown,
            responses: Vec::new(),
            times_sent: 0,
        });
        self.send_last_start().await
    }

    async fn send_last_start(&mut self) -> Result<(), CliError> {
        let mut starts = self.log.site_starts();
        let Some(SiteStartRecord { request, shown, .. }) = starts.pop() else { return Ok(()) };
        let index = starts.len();
        // Clients with the same random seed generate the same request ID.
        let random = RandomSource::from_seed(index as u64);
        let mut client =
            CoordinatorClient::with_connector(self.connector.clone(), addresses(), random, self.client.timeout());
        client.adopt_connections(self.client.clone());
        self.trace.record(&self.name, format!("requests a site move ({})", request.reason));
        self.log.cluster_view().site_starts[index].times_sent += 1;
        let accepted = if request.forced { "east" } else { "" };
        let response = client.start_site::<SiteMoveView>(request, &shown, accepted).await;
        self.client.adopt_connections(client);
        if !response.as_ref().is_err_and(|failure| failure.exit == CliExitStatus::Unreachable) {
            self.log.cluster_view().site_starts[index]
                .responses
                .push(response.as_ref().ok().map(|view| view.id.clone()));
        }
        response.map(drop)
    }

    async fn open_moves(&mut self) -> Result<Vec<SiteMoveView>, CliError> {
        let moves: Vec<SiteMoveView> = self.client.list("site-moves", "").await?;
        Ok(moves.into_iter().filter(|view| !view.phase.is_finished()).collect())
    }

    async fn act_on_move(&mut self, id: &SiteMoveId, verb: &str) -> Result<(), CliError> {
        let request = ActRequest { run: id.to_string(), ..self.request(verb) };
        self.act(request, None).await
    }

    async fn act_on_open_moves(&mut self, verb: &str) -> Result<(), CliError> {
        for view in self.open_moves().await? {
            self.act_on_move(&view.id, verb).await?;
        }
        Ok(())
    }

    /// An abort after the role transfer would leave the group down. The pause keeps the abort from racing with it.
    async fn abort_before_transfer(&mut self, group: &str) -> Result<(), CliError> {
        let Some(run) = self.open_run(group).await? else { return Ok(()) };
        self.act_on_run(&run, "pause", "").await?;
        let moves = self.open_moves().await?;
        if moves.iter().flat_map(|view| &view.groups).any(|group| group.run == run && !group.transferred) {
            self.act_on_run(&run, "abort", "").await?;
        }
        Ok(())
    }

    async fn continue_moves(&mut self, scenario: SiteScenario) -> Result<(), CliError> {
        let mut is_running = false;
        for view in self.open_moves().await? {
            is_running |= view.phase == SiteMovePhase::Running;
            for group in &view.groups {
                // If an application is aborted alone and its database moves, its rollback waits for a second abort.
                let is_rollback_blocked = group.summary.as_ref().is_some_and(|run| {
                    run.phase == RunPhaseView::Aborting && run.gate.is_some_and(|gate| gate.kind == GateKind::Blocked)
                });
                if is_rollback_blocked && !self.log.aborted_runs().is_empty() {
                    self.act_on_run(&group.run, "abort", "").await?;
                    is_running = true;
                }
                if group.state.ends_with("halted") {
                    self.act_on_run(&group.run, "retry", "").await?;
                    is_running = true;
                }
            }
            if view.phase == SiteMovePhase::Waiting && view.groups.iter().any(|group| group.state == "paused") {
                self.act_on_move(&view.id, "resume").await?;
                is_running = true;
            }
        }
        if is_running { Ok(()) } else { self.move_site(scenario).await }
    }
}
