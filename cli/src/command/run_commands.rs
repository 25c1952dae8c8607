//! The commands that control a run: pause, resume, retry, skip, abort, confirm, approve and override.
//!
//! They share this file because their requests differ only in the verb. The coordinators decide when each command is
//! allowed.

use baton_model::ids::HostName;
use baton_proto::act::{ActCommand, RunAction};
use baton_status::view::{RunView, SiteMoveView};
use clap::Args;

use super::{CliSession, site_move, watch};
use crate::{
    exit::CliExitStatus,
    failure::CliError,
    output::{
        site,
        tree::{self, RunTreeRenderInput},
    },
    values::RunOrSiteMove,
};

/// Arguments shared by all run commands.
#[derive(Debug, Args)]
pub struct RunControlArgs {
    /// The run ID, such as pom-17
    run: RunOrSiteMove,
    /// The reason, for the audit trail
    #[arg(short, long, default_value = "", hide_default_value = true)]
    reason: String,
    /// Watch the run afterwards
    #[arg(short, long)]
    watch: bool,
}

/// Arguments of commands that target a step.
#[derive(Debug, Args)]
pub struct StepControlArgs {
    #[command(flatten)]
    on: RunControlArgs,
    /// The step ID, such as 4 or 5[edb]; can be omitted if the command could apply to only one step
    step: Option<String>,
}

/// Arguments of commands that target a step on one or all of its hosts.
#[derive(Debug, Args)]
pub struct TaskControlArgs {
    #[command(flatten)]
    on: StepControlArgs,
    /// Apply only to this host of the step
    #[arg(long)]
    host: Option<HostName>,
}

/// Pause a run or a site move before its next step
///
/// Running tasks finish first. The group stays busy, so it does not fail over automatically.
#[derive(Debug, Args)]
pub struct PauseRunArgs {
    #[command(flatten)]
    on: RunControlArgs,
    /// Pause before this step instead of the next one
    #[arg(long, value_name = "STEP", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    before: Option<String>,
}

/// Resume a paused run, or a halted run that is no longer blocked
///
/// For a site move, such as site/east-3, resumes all of its paused runs.
#[derive(Debug, Args)]
pub struct ResumeRunArgs {
    #[command(flatten)]
    on: RunControlArgs,
}

/// Retry the failed or unknown tasks of a halted run
#[derive(Debug, Args)]
pub struct RetryTasksArgs {
    #[command(flatten)]
    on: TaskControlArgs,
}

/// Skip the step that blocks a run, or a named step
///
/// Tasks of that step that are still running are stopped.
#[derive(Debug, Args)]
pub struct SkipStepArgs {
    #[command(flatten)]
    on: TaskControlArgs,
    /// Skip a step that keeps the run from losing data, such as a wait for replication or a backup
    #[arg(long)]
    accept_data_loss: bool,
}

/// Abort a run or a site move
///
/// If the primary role has not moved yet, runs the undo actions of the run's steps. If it has moved, nothing is undone.
/// In a site move, groups that have moved, and the groups that depend on them, finish their runs.
#[derive(Debug, Args)]
pub struct AbortRunArgs {
    #[command(flatten)]
    on: RunControlArgs,
}

/// Confirm a `confirm` step so that the run continues
#[derive(Debug, Args)]
pub struct ConfirmStepArgs {
    #[command(flatten)]
    on: StepControlArgs,
}

/// Approve an `approval` step of a run that another person started
#[derive(Debug, Args)]
pub struct ApproveStepArgs {
    #[command(flatten)]
    on: StepControlArgs,
}

/// Override a safety check of a run in progress
///
/// The override applies only to this run and is recorded in the audit trail.
#[derive(Debug, Args)]
pub struct OverrideSafetyCheckArgs {
    #[command(flatten)]
    on: RunControlArgs,
    /// The safety check to override, such as `window` (start steps outside the maintenance window)
    guard: String,
}

impl OverrideSafetyCheckArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        self.on.send(session, RunAction::Override { guard: &self.guard }).await
    }
}

impl PauseRunArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let exit =
            self.on.send(session, RunAction::Pause { before: self.before.as_deref().unwrap_or_default() }).await?;
        session.print_message(format!(
            "Services that a run has stopped stay down until \"baton resume {}\".",
            self.on.run
        ))?;
        Ok(exit)
    }
}

impl ResumeRunArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        self.on.send(session, RunAction::Resume).await
    }
}

impl RetryTasksArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        self.on.send(session, |step, host| RunAction::Retry { step, host }).await
    }
}

impl SkipStepArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let accept_data_loss = self.accept_data_loss;
        self.on.send(session, |step, host| RunAction::Skip { step, host, accept_data_loss }).await
    }
}

impl AbortRunArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        self.on.send(session, RunAction::Abort).await
    }
}

impl ConfirmStepArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        self.on.send(session, |step| RunAction::Confirm { step }).await
    }
}

impl ApproveStepArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        self.on.send(session, |step| RunAction::Approve { step }).await
    }
}

impl TaskControlArgs {
    async fn send<'a>(
        &'a self,
        session: &CliSession,
        action: impl FnOnce(&'a str, &'a str) -> RunAction<'a>,
    ) -> Result<CliExitStatus, CliError> {
        let host = self.host.as_ref().map(HostName::as_str).unwrap_or_default();
        self.on.send(session, |step| action(step, host)).await
    }
}

impl StepControlArgs {
    async fn send<'a>(
        &'a self,
        session: &CliSession,
        action: impl FnOnce(&'a str) -> RunAction<'a>,
    ) -> Result<CliExitStatus, CliError> {
        self.on.send(session, action(self.step.as_deref().unwrap_or_default())).await
    }
}

impl RunControlArgs {
    async fn send(&self, session: &CliSession, action: RunAction<'_>) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let command = ActCommand::ControlRun { run: &self.run.to_string(), action };
        let request = command.into_request(client.request_id(), &self.reason);
        let RunOrSiteMove::Run(run) = &self.run else {
            let view: SiteMoveView = client.act(request).await?;
            if self.watch {
                return site_move::follow(session, &mut client, view).await;
            }
            session.print_result(&view, || site::render_move(&view, &session.style))?;
            return Ok(CliExitStatus::Done);
        };
        let view: RunView = client.act(request).await?;
        if self.watch {
            return watch::follow(session, &mut client, run).await;
        }
        let frame = RunTreeRenderInput { view: &view, now: view.now, height: None, notice: None };
        session.print_result(&view, || tree::render(&frame, &session.style))?;
        if let Some(message) = watch::describe_catch_up(&view) {
            session.print_message(message)?;
        } else if !view.summary.over {
            session.print_message(format!("Watch it with \"baton watch {}\".", self.run))?;
        }
        Ok(CliExitStatus::Done)
    }
}
