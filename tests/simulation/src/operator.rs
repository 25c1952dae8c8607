//! A simulated operator, which runs the real CLI client over the simulated network and records the responses.
//!
//! An acknowledged request must never be lost, so the invariant checks compare these records with the Raft log.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use baton_cli::{client::CoordinatorClient, failure::CliError};
use baton_model::ids::RunId;
use baton_platform::tls::MtlsConnector;
use baton_proto::v1::{ActRequest, ApplyRequest, ClusterRequest, PlanRequest, SourceFile, StartRequest};
use baton_status::view::{ApplyResultView, GroupView, PlanView, RunView, StepDisplayState, SystemStatusView};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::mpsc;

use crate::{coordinator, product, simulated_hosts::SimulatedHosts, trace::SimulationTrace};

pub mod advice;
mod change;
pub mod site;

/// A command that a simulated operator issues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OperatorCommand {
    Apply,
    /// Runs `baton apply` with a new lease duration for the group `pair`.
    Lease {
        seconds: u64,
    },
    Start {
        group: String,
        runbook: String,
    },
    /// Starts a run with `--override GUARD`.
    StartWithout {
        group: String,
        runbook: String,
        guard: String,
    },
    Retry {
        group: String,
    },
    Skip {
        group: String,
    },
    Resume {
        group: String,
    },
    Abort {
        group: String,
    },
    Confirm {
        group: String,
    },
    Auto {
        group: String,
        word: String,
    },
    Override {
        group: String,
        guard: String,
    },
    Lead {
        to: String,
    },
    /// Runs `baton cluster add`, `replace` or `remove`, retrying until the membership change completes.
    Change {
        verb: String,
        names: Vec<String>,
    },
    /// Runs `baton cluster force-quorum` without the CLI's preview, retrying for up to a minute.
    GoOnAlone {
        who: String,
        gone: Vec<String>,
    },
    /// Takes a backup with `baton cluster backup`.
    BackUp,
    /// Runs `baton cluster recover`, retrying for up to a minute.
    Recover,
    /// Runs `baton status`.
    Status,
    /// Lists the cluster's coordinators.
    Count,
    /// Issues commands until the group has no unfinished runbook run. It may confirm which member is primary, retry or
    /// skip steps, or abort the run.
    Mend {
        group: String,
    },
    Site(product::site::SiteScenario, site::SiteCommand),
    /// A `baton` command line for the PostgreSQL group.
    Line(String),
    /// Runs the command that status recommends for that group, if there is one.
    FollowAdvice {
        is_down: bool,
    },
    ReadForecast,
}

/// A record of one operator request and its outcome.
#[derive(Debug, Clone)]
pub struct OperatorRequestRecord {
    pub operator: String,
    pub verb: String,
    pub run: Option<RunId>,
    /// The reason text sent with the request. It is unique, so it identifies the request in the run's history.
    pub token: String,
    pub sent: u64,
    /// Whether the coordinators acknowledged the request.
    pub acknowledged: bool,
}

/// Records all requests that the simulated operators send. All clones share the same log.
#[derive(Clone, Default)]
pub struct OperatorRequestLog(Arc<Mutex<Vec<OperatorRequestRecord>>>, Arc<Mutex<ClusterStateSeenByOperator>>);

/// The operators' view of the coordinator cluster.
struct ClusterStateSeenByOperator {
    members: BTreeSet<String>,
    /// The number of completed membership changes.
    changes: usize,
    /// The most recent cluster backup that an operator took.
    backup: Option<Vec<u8>>,
    /// The tick at which the last backup was requested.
    backup_tick: u64,
    /// The last status that an operator saw.
    status: Option<SystemStatusView>,
    /// The number of operator commands that have finished, and the error of the last one, if it failed.
    finished: (usize, Option<String>),
    /// The coordinators that completed membership changes have added (`true`) or removed (`false`).
    expected_membership: BTreeMap<String, bool>,
    site_starts: Vec<site::SiteStartRecord>,
}

impl Default for ClusterStateSeenByOperator {
    fn default() -> Self {
        let members = coordinator::NAMES.map(str::to_owned).into();
        Self {
            members,
            changes: 0,
            backup: None,
            backup_tick: 0,
            status: None,
            finished: (0, None),
            expected_membership: BTreeMap::new(),
            site_starts: Vec::new(),
        }
    }
}

impl OperatorRequestLog {
    fn lock(&self) -> MutexGuard<'_, Vec<OperatorRequestRecord>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cluster_view(&self) -> MutexGuard<'_, ClusterStateSeenByOperator> {
        self.1.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The cluster's coordinators, as last seen by an operator.
    pub fn members(&self) -> BTreeSet<String> {
        self.cluster_view().members.clone()
    }

    /// The number of completed membership changes.
    pub fn changes(&self) -> usize {
        self.cluster_view().changes
    }

    /// The last backup that an operator took.
    pub fn backup(&self) -> Option<Vec<u8>> {
        self.cluster_view().backup.clone()
    }

    pub fn backup_tick(&self) -> u64 {
        self.cluster_view().backup_tick
    }

    pub fn status(&self) -> Option<SystemStatusView> {
        self.cluster_view().status.clone()
    }

    /// The number of finished commands, and the error of the last one, if any.
    pub fn finished(&self) -> (usize, Option<String>) {
        self.cluster_view().finished.clone()
    }

    /// Clears the expected membership, because a disaster recovery overrides earlier acknowledged changes.
    pub fn forget_changes(&self) {
        self.cluster_view().expected_membership.clear();
    }

    /// Finds a membership change that was acknowledged to an operator but is missing from the cluster's member list.
    /// Returns the coordinator's name, with `true` for a lost addition or `false` for a lost removal.
    pub fn lost_membership_change(&self) -> Option<(String, bool)> {
        let cluster = self.cluster_view();
        let found =
            cluster.expected_membership.iter().find(|(name, belongs)| cluster.members.contains(*name) != **belongs);
        found.map(|(name, belongs)| (name.clone(), *belongs))
    }

    pub fn all(&self) -> Vec<OperatorRequestRecord> {
        self.lock().clone()
    }

    fn begin(&self, record: OperatorRequestRecord) -> usize {
        let mut all = self.lock();
        all.push(record);
        all.len() - 1
    }

    /// Whether an operator requested a retry of this run between these ticks, regardless of the response.
    pub fn retry_requested(&self, run: &RunId, from: u64, to: u64) -> bool {
        let all = self.lock();
        let again = all.iter().filter(|record| record.verb == "retry" && record.run.as_ref() == Some(run));
        again.into_iter().any(|record| (from..=to).contains(&record.sent))
    }
}

pub struct SimulatedOperator {
    pub name: String,
    pub client: CoordinatorClient,
    pub connector: MtlsConnector,
    pub log: OperatorRequestLog,
    pub ground: SimulatedHosts,
    pub trace: SimulationTrace,
    pub commands: mpsc::UnboundedReceiver<OperatorCommand>,
    pub number: u64,
}

impl SimulatedOperator {
    pub async fn run(mut self) {
        while let Some(command) = self.commands.recv().await {
            let failure = self.execute(&command).await.err().map(|failure| failure.fault.to_string());
            if let Some(failure) = &failure {
                self.trace.record(&self.name, format!("{command:?} was rejected: {failure}"));
            }
            let mut cluster = self.log.cluster_view();
            cluster.finished = (cluster.finished.0 + 1, failure);
        }
    }

    async fn execute(&mut self, command: &OperatorCommand) -> Result<(), CliError> {
        match command {
            OperatorCommand::Apply => self.apply(product::files()).await,
            OperatorCommand::Lease { seconds } => self.apply(product::files_with_lease(*seconds)).await,
            OperatorCommand::Start { group, runbook } => self.start(group, runbook, None).await,
            OperatorCommand::StartWithout { group, runbook, guard } => self.start(group, runbook, Some(guard)).await,
            OperatorCommand::Retry { group } => self.act_on_open_run(group, "retry").await,
            OperatorCommand::Skip { group } => self.act_on_open_run(group, "skip").await,
            OperatorCommand::Resume { group } => self.act_on_open_run(group, "resume").await,
            OperatorCommand::Abort { group } => self.act_on_open_run(group, "abort").await,
            OperatorCommand::Confirm { group } => match self.open_run(group).await? {
                Some(run) => self.confirm(&run).await,
                None => Ok(()),
            },
            OperatorCommand::Auto { group, word: setting } => {
                let request = ActRequest { group: group.clone(), guard: setting.clone(), ..self.request("auto") };
                self.act(request, None).await
            }
            OperatorCommand::Override { group, guard } => match self.open_run(group).await? {
                Some(run) => {
                    let request = ActRequest { run: run.to_string(), guard: guard.clone(), ..self.request("override") };
                    self.act(request, Some(run)).await
                }
                None => Ok(()),
            },
            OperatorCommand::Lead { to } => {
                let request =
                    ClusterRequest { verb: "transfer".to_owned(), to: to.clone(), ..ClusterRequest::default() };
                let _: Value = self.client.cluster(request).await?;
                Ok(())
            }
            OperatorCommand::Change { verb, names } => self.change(verb, names).await,
            OperatorCommand::GoOnAlone { who, gone } => self.force_quorum(who, gone).await,
            OperatorCommand::Line(line) => self.run_line(line).await,
            OperatorCommand::FollowAdvice { is_down } => self.follow_advice(*is_down).await,
            OperatorCommand::ReadForecast => self.read_forecast().await,
            OperatorCommand::BackUp => self.back_up().await,
            OperatorCommand::Recover => self.recover().await,
            OperatorCommand::Status => self.status().await,
            OperatorCommand::Count => self.list_members().await,
            OperatorCommand::Mend { group } => self.finish_open_run(group).await,
            OperatorCommand::Site(scenario, command) => self.execute_site(*scenario, command).await,
        }
    }

    async fn apply(&mut self, files: Vec<SourceFile>) -> Result<(), CliError> {
        let request =
            ApplyRequest { request_id: self.client.request_id(), files, reason: "as it is".to_owned(), dry_run: false };
        let applied: ApplyResultView = self.client.apply(request).await?;
        self.trace.record(&self.name, format!("applied {} groups", applied.changes.len()));
        Ok(())
    }

    fn token(&mut self) -> String {
        self.number += 1;
        format!("{}{}", self.name, self.number)
    }

    fn request(&mut self, verb: &str) -> ActRequest {
        let reason = self.token();
        ActRequest { request_id: self.client.request_id(), verb: verb.to_owned(), reason, ..ActRequest::default() }
    }

    async fn group(&mut self, group: &str) -> Result<GroupView, CliError> {
        self.client.get("group", group).await
    }

    async fn open_run(&mut self, group: &str) -> Result<Option<RunId>, CliError> {
        Ok(self.group(group).await?.open_run.map(|run| run.id))
    }

    async fn act_on_open_run(&mut self, group: &str, verb: &str) -> Result<(), CliError> {
        match self.open_run(group).await? {
            Some(run) => self.act_on_run(&run, verb, "").await,
            None => Ok(()),
        }
    }

    async fn act_on_run(&mut self, run: &RunId, verb: &str, step: &str) -> Result<(), CliError> {
        let request = ActRequest { run: run.to_string(), step: step.to_owned(), ..self.request(verb) };
        self.act(request, Some(run.clone())).await
    }

    async fn act(&mut self, request: ActRequest, run: Option<RunId>) -> Result<(), CliError> {
        let (verb, token) = (request.verb.clone(), request.reason.clone());
        let on = if request.run.is_empty() { request.group.clone() } else { request.run.clone() };
        self.trace.record(&self.name, format!("requests {verb} {on} {} ({token})", request.step));
        let record = OperatorRequestRecord {
            operator: self.name.clone(),
            verb: verb.clone(),
            run,
            token: token.clone(),
            sent: self.ground.tick(),
            acknowledged: false,
        };
        let at = self.log.begin(record);
        let _: Value = self.client.act(request).await?;
        self.log.lock()[at].acknowledged = true;
        self.trace.record(&self.name, format!("{verb} {on} ({token}) was acknowledged"));
        Ok(())
    }

    async fn start(&mut self, group: &str, runbook: &str, override_guard: Option<&str>) -> Result<(), CliError> {
        let token = self.token();
        let mut plan_request = PlanRequest {
            group: group.to_owned(),
            runbook: runbook.to_owned(),
            reason: token.clone(),
            ..PlanRequest::default()
        };
        plan_request.overrides.extend(override_guard.map(|guard| (guard.to_owned(), token.clone())));
        if group == "ledger" {
            plan_request.inputs.insert("token".to_owned(), token.clone());
            // The group has no lease, and no exclusive component that could run twice.
            if runbook == "failover" {
                plan_request.overrides.insert("lease".to_owned(), token.clone());
            }
            let view = self.group(group).await?;
            let other = view.members.iter().find(|member| !member.primary);
            plan_request.to = other.map(|member| member.name.to_string()).unwrap_or_default();
        }
        self.trace.record(&self.name, format!("requests runbook {runbook} for {group} ({token})"));
        let view: PlanView = self.client.plan(plan_request.clone()).await?;
        let request = StartRequest {
            request_id: self.client.request_id(),
            plan: Some(plan_request),
            digest: view.digest.0.clone(),
            shown: serde_json::to_vec(&view.plan).expect("a plan has string keys").into(),
            ..StartRequest::default()
        };
        let record = OperatorRequestRecord {
            operator: self.name.clone(),
            verb: "start".to_owned(),
            run: None,
            token: token.clone(),
            sent: self.ground.tick(),
            acknowledged: false,
        };
        let at = self.log.begin(record);
        let started = self.client.start(request).await?;
        let mut all = self.log.lock();
        all[at].acknowledged = true;
        all[at].run = Some(started.run.clone());
        drop(all);
        self.trace.record(&self.name, format!("run {} ({token}) has started", started.run));
        Ok(())
    }

    async fn confirm(&mut self, run: &RunId) -> Result<(), CliError> {
        let view: RunView = self.client.get("run", &run.to_string()).await?;
        for step in view.steps.iter().filter(|step| step.state == StepDisplayState::Waiting) {
            self.act_on_run(run, "confirm", &step.id.0).await?;
        }
        Ok(())
    }

    async fn finish_open_run(&mut self, group: &str) -> Result<(), CliError> {
        let mut attempts = 0;
        loop {
            match self.advance_open_run(group, attempts).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(failure) => {
                    self.trace.record(&self.name, format!("cleanup of {group} was rejected: {}", failure.fault))
                }
            }
            attempts += 1;
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    }

    /// Issues one operator command to bring the group's unfinished runbook run closer to its end. Returns `true` once
    /// the group has no unfinished run.
    async fn advance_open_run(&mut self, group: &str, attempts: u32) -> Result<bool, CliError> {
        let view = self.group(group).await?;
        if view.disputed.is_some() {
            self.recover().await?;
            return Ok(false);
        }
        if view.unsettled.is_some() {
            self.confirm_actual_primary(&view).await?;
            return Ok(false);
        }
        let Some(summary) = view.open_run else { return Ok(true) };
        let run = summary.id;
        let view: RunView = self.client.get("run", &run.to_string()).await?;
        for step in view.steps.iter().filter(|step| step.state == StepDisplayState::Waiting) {
            self.act_on_run(&run, "confirm", &step.id.0).await?;
        }
        if view.summary.is_halted() {
            // Retry first, then skip steps that keep failing, and finally abort the run.
            let verb = match attempts % 8 {
                0..=3 => "retry",
                4 => "resume",
                5 | 6 => "skip",
                _ => "abort",
            };
            self.act_on_run(&run, verb, "").await?;
        }
        Ok(false)
    }
}
