//! Starts a run: plan, display, confirm, start, watch. Shared by `switchover`, `failover` and `run`.
//!
//! Every start request carries the digest of the displayed plan, so no other plan can run.

use baton_model::{
    ids::{GroupName, RunId},
    plan::RunbookKind,
};
use baton_proto::{
    act::ActCommand,
    v1::{PlanRequest, StartRequest},
};
use baton_status::view::{PlanView, ScheduledRunView};
use clap::Args;
use jiff::Timestamp;
use serde_json::json;

use super::{
    CliSession,
    acceptance::{self, DataLossConsent},
    plan_arguments::RunbookPlanArgs,
    schedule::ScheduledStartTime,
    watch,
};
use crate::{
    client::{CoordinatorClient, StartedRun},
    exit::CliExitStatus,
    failure::CliError,
    output::{plan, scheduled_runs},
    terminal,
    values::{KeyValueArg, OutputFormat},
};

#[derive(Debug, Clone, Default, Args)]
pub struct StartRunArgs {
    #[command(flatten)]
    pub(super) arguments: RunbookPlanArgs,
    /// Start even if the plan predicts that the run will get stuck after the primary role has moved. Needed only with
    /// --yes
    #[arg(long)]
    pub(super) anyway: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Accept possible data loss for this run; required if the plan shows a data-loss estimate. Without =GROUP, prompts
    /// for the group name. --yes does not imply this option
    #[arg(long, value_name = "GROUP", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    pub(super) accept_data_loss: Option<String>,
    /// Print the run ID and exit instead of watching. By default the command waits for the run, even while it waits for
    /// a maintenance window
    #[arg(short, long)]
    pub(super) detach: bool,
}

/// The options of a run that does not move the role.
#[derive(Debug, Clone, Args)]
pub struct InPlaceRunArgs {
    /// Set a runbook input; can be repeated
    #[arg(short, long = "input", value_name = "NAME=VALUE")]
    inputs: Vec<KeyValueArg>,
    /// The reason, for the audit trail
    #[arg(short, long, default_value = "", hide_default_value = true)]
    reason: String,
    /// Override a safety check for this run, and give a reason; can be repeated
    #[arg(long = "override", value_name = "GUARD=REASON")]
    overrides: Vec<KeyValueArg>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Accept the data loss that the plan shows. Without =GROUP, prompts for the group name
    #[arg(long, value_name = "GROUP", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    accept_data_loss: Option<String>,
    /// Print the run ID and exit instead of watching
    #[arg(short, long)]
    detach: bool,
}

impl InPlaceRunArgs {
    pub(super) fn to_start_args(&self) -> StartRunArgs {
        let Self { inputs, reason, overrides, yes, accept_data_loss, detach } = self.clone();
        let arguments = RunbookPlanArgs { to: None, inputs, reason, overrides };
        StartRunArgs { arguments, anyway: false, yes, accept_data_loss, detach }
    }
}

/// The CLI command that was used to start a run. `switchover` and `failover` each accept only certain kinds of runbook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunStartSubcommand {
    Switchover,
    Failover,
    Run,
}

impl StartRunArgs {
    pub async fn perform(
        &self,
        session: &CliSession,
        command: RunStartSubcommand,
        group: &GroupName,
        runbook: &str,
    ) -> Result<CliExitStatus, CliError> {
        let mut request = self.arguments.request(group, runbook)?;
        let mut client = session.client()?;
        request.accept_data_loss = self.accept_data_loss.is_some();
        let run = loop {
            let view = client.plan(request.clone()).await?;
            check_runbook_kind(command, &view)?;
            // With JSON output, stdout is reserved for the run. Show the plan only if the operator is prompted.
            if session.format == OutputFormat::Table || !self.yes {
                session.print_rendered(&plan::render(&view, &session.stderr_style))?;
            }
            let consent = acceptance::obtain_consent(&view, self.accept_data_loss.as_deref(), self.yes)?;
            // Typing the group name to accept data loss also confirms the start, so do not prompt a second time.
            if !self.yes && !matches!(consent, DataLossConsent::Typed(_)) {
                confirm(&view.consequence, "Type yes to start it: ")?;
            }
            if self.yes && !self.anyway {
                check_run_can_complete(&view)?;
            }
            match start(&mut client, request.clone(), &view, consent.accepted_name()).await {
                // The data-loss estimate has grown since the operator accepted it. Show the new estimate and prompt
                // again.
                Err(failure)
                    if failure.fault.code == btn::DATA_LOSS_INCREASED
                        && matches!(consent, DataLossConsent::Typed(_)) =>
                {
                    session.print_message(failure.fault.to_string())?;
                }
                started => break self.report_started(session, started?)?,
            }
        };
        if self.detach {
            session.print_result(&json!({"run": run}), || format!("{run}\n"))?;
            session.print_message(format!("{run} started. Watch it with \"baton watch {run}\"."))?;
            return Ok(CliExitStatus::Done);
        }
        watch::follow(session, &mut client, &run).await
    }

    /// Schedules the displayed plan instead of starting it now.
    pub async fn schedule(
        &self,
        session: &CliSession,
        command: RunStartSubcommand,
        group: &GroupName,
        runbook: &str,
        at: ScheduledStartTime,
    ) -> Result<CliExitStatus, CliError> {
        let mut request = self.arguments.request(group, runbook)?;
        request.at_unix_ms = at.timestamp(Timestamp::now(), &session.style.zone).0;
        let mut client = session.client()?;
        let view = client.plan(request.clone()).await?;
        check_runbook_kind(command, &view)?;
        if session.format == OutputFormat::Table || !self.yes {
            session.print_rendered(&plan::render(&view, &session.stderr_style))?;
        }
        if !self.yes {
            confirm(&view.consequence, "Type yes to schedule it: ")?;
        } else if !self.anyway {
            check_run_can_complete(&view)?;
        }
        // The run is planned again at the scheduled time, and may then be predicted to halt after the primary role has
        // moved. Allow it to start in that case only if the operator has accepted the risk. That is so if `--anyway`
        // was given, or if the displayed plan already showed such a halt.
        let may_halt = self.anyway || !view.fails_after_move.is_empty();
        let start = start_request(request, &view);
        let command = ActCommand::ScheduleRun { start: Some(&start), must_complete: !may_halt };
        let request = command.into_request(client.request_id(), "");
        let scheduled: ScheduledRunView = client.act(request).await?;
        session.print_result(&scheduled, || scheduled_runs::format_scheduled(&scheduled, &session.style))?;
        Ok(CliExitStatus::Done)
    }

    /// Prints the data-loss estimate that the run started with, because the displayed one may be minutes old.
    fn report_started(&self, session: &CliSession, started: StartedRun) -> Result<RunId, CliError> {
        if let Some(data_loss) = started.data_loss {
            session.print_message(format!(
                "{} started with accepted data loss: {}.",
                started.run,
                data_loss.verdict()
            ))?;
        }
        Ok(started.run)
    }
}

pub(super) async fn start(
    client: &mut CoordinatorClient,
    request: PlanRequest,
    view: &PlanView,
    accepted: &str,
) -> Result<StartedRun, CliError> {
    let request = StartRequest {
        request_id: client.request_id(),
        accepted_data_loss: accepted.to_owned(),
        shown_bill: view.bill.as_ref().map(acceptance::serialize_estimate).unwrap_or_default().into(),
        ..start_request(request, view)
    };
    client.start(request).await
}

/// Builds the request that starts the displayed plan.
pub(super) fn start_request(request: PlanRequest, view: &PlanView) -> StartRequest {
    StartRequest {
        plan: Some(PlanRequest { observe: false, ..request }),
        digest: view.digest.0.clone(),
        shown: serde_json::to_vec(&view.plan).expect("a plan serializes to JSON").into(),
        ..StartRequest::default()
    }
}

/// Checks the runbook's kind: `switchover` rejects forced runbooks, and `failover` rejects planned ones.
fn check_runbook_kind(command: RunStartSubcommand, view: &PlanView) -> Result<(), CliError> {
    let (group, runbook, kind) = (&view.plan.group, &view.plan.runbook, view.plan.kind);
    let refused = |message: String, remedy: String| {
        Err(CliError::new(CliExitStatus::Refused, btn::WRONG_RUNBOOK_KIND, message, remedy))
    };
    let is_missing_transfer = view.plan.new.is_some() && view.plan.transfer_stage().is_none();
    match (command, kind) {
        (RunStartSubcommand::Switchover | RunStartSubcommand::Failover, _) if is_missing_transfer => refused(
            format!("runbook {runbook} of group {group} has no role.transfer step, so it cannot change the primary."),
            "Add \"- role.transfer: {}\" between stopping the old primary and promoting the new one.".to_owned(),
        ),
        (RunStartSubcommand::Switchover, RunbookKind::Forced) => refused(
            format!(
                "runbook {runbook} of group {group} is forced and may lose data, so it cannot run as a switchover."
            ),
            format!("If the old primary is lost, use \"baton failover {group}\"."),
        ),
        (RunStartSubcommand::Failover, RunbookKind::Planned | RunbookKind::Maintenance) => refused(
            format!("runbook {runbook} of group {group} is not forced: it requires the old primary to be available."),
            format!("Use \"baton switchover {group}\", or set \"kind: forced\" in the failover runbook."),
        ),
        (RunStartSubcommand::Switchover, RunbookKind::Planned | RunbookKind::Maintenance)
        | (RunStartSubcommand::Failover, RunbookKind::Forced)
        | (RunStartSubcommand::Run, _) => Ok(()),
    }
}

/// Rejects a run that is predicted to halt after the primary role has moved. Called only if `--yes` was given, because
/// no operator reviews the plan in that case. Forced failovers are exempt, since a partial failover is better than
/// none.
pub(super) fn check_run_can_complete(view: &PlanView) -> Result<(), CliError> {
    let (group, runbook) = (&view.plan.group, &view.plan.runbook);
    let Some(first) = view.fails_after_move.first().filter(|_| view.plan.kind != RunbookKind::Forced) else {
        return Ok(());
    };
    let message = format!("runbook {runbook} of group {group} would halt after the role has moved: {first}");
    let remedy = "Nothing was started. Fix the cause first, or pass --anyway.";
    Err(CliError::new(CliExitStatus::Refused, btn::HALTS_AFTER_MOVE, message, remedy))
}

/// Asks the operator to confirm the run. The prompt does not say what the run will do, because the plan printed just
/// above ends with that summary.
pub(super) fn confirm(consequence: &str, prompt: &str) -> Result<(), CliError> {
    if !terminal::is_interactive() {
        let message = format!("confirmation is required to start this run, but there is no terminal: {consequence}");
        let remedy = "Nothing was started. Pass --yes in non-interactive use.";
        return Err(CliError::new(CliExitStatus::Refused, btn::NOT_CONFIRMED, message, remedy));
    }
    let answer = terminal::prompt(prompt)?;
    if answer == "yes" { Ok(()) } else { Err(terminal::not_confirmed(&answer, "started")) }
}
