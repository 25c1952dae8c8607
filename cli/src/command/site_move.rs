//! Starts and watches a site move.

use std::time::Duration;

use baton_encoding::join_truncated;
use baton_proto::v1::SitePlanRequest;
use baton_status::view::{ScheduledRunView, SiteMovePhase, SiteMoveView, SitePlanView};
use jiff::Timestamp;
use serde_json::json;

use super::{
    CliSession,
    acceptance::DataLossConsent,
    schedule::ScheduledStartTime,
    site_arguments::SiteMoveArgs,
    start::{StartRunArgs, check_run_can_complete, confirm},
};
use crate::{
    client::CoordinatorClient,
    exit::CliExitStatus,
    failure::CliError,
    output::{scheduled_runs, site},
    terminal::{self, StdOutputStream},
    values::OutputFormat,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn start(
    session: &CliSession,
    site: &SiteMoveArgs,
    start: &StartRunArgs,
    forced: bool,
    at: Option<ScheduledStartTime>,
) -> Result<CliExitStatus, CliError> {
    let request = SitePlanRequest {
        accept_data_loss: start.accept_data_loss.is_some(),
        at_unix_ms: at.map_or(0, |at| at.timestamp(Timestamp::now(), &session.style.zone).0),
        ..site.request(&start.arguments, forced)?
    };
    let mut client = session.client()?;
    let plan = client.plan_site(request.clone()).await?;
    start_previewed(session, &mut client, request, &plan, start).await
}

/// Shows the plan, asks, and starts or schedules it.
pub async fn start_previewed(
    session: &CliSession,
    client: &mut CoordinatorClient,
    request: SitePlanRequest,
    plan: &SitePlanView,
    start: &StartRunArgs,
) -> Result<CliExitStatus, CliError> {
    // An older coordinator ignores these fields, and would start an ordinary move now.
    if plan.at.is_some() != (request.at_unix_ms != 0) || plan.drill_stay.is_some() != request.drill_stay_ms.is_some() {
        let message = "the coordinators are too old to schedule or drill a site move.";
        return Err(CliError::new(CliExitStatus::Refused, btn::NOT_SCHEDULABLE, message, "Upgrade them first."));
    }
    if session.format == OutputFormat::Table || !start.yes {
        session.print_rendered(&site::render_plan(plan, &session.stderr_style))?;
    }
    if let Some(fault) = plan.start_blocker() {
        return Err(CliError { exit: CliExitStatus::Refused, fault });
    }
    if plan.groups.is_empty() {
        session.print_result(&json!({ "site_move": null, "unfinished": plan.unfinished }), String::new)?;
        return Ok(if plan.unfinished.is_empty() { CliExitStatus::Done } else { CliExitStatus::Waiting });
    }
    let consent = obtain_consent(plan, start)?;
    if !start.yes && !matches!(consent, DataLossConsent::Typed(_)) {
        confirm(
            &plan.summarize(),
            if plan.at.is_some() { "Type yes to schedule it: " } else { "Type yes to start it: " },
        )?;
    }
    if start.yes && !start.anyway && !plan.forced {
        plan.groups.iter().try_for_each(|group| check_run_can_complete(&group.preview))?;
    }
    if plan.at.is_some() {
        let runs: Vec<ScheduledRunView> = client.start_site(request, plan, consent.accepted_name()).await?;
        let format = |run| scheduled_runs::format_scheduled(run, &session.style);
        session.print_result(&runs, || runs.iter().map(format).collect())?;
        return Ok(CliExitStatus::Done);
    }
    let view: SiteMoveView = client.start_site(request, plan, consent.accepted_name()).await?;
    if !start.detach {
        return follow(session, client, view).await;
    }
    let id = &view.id;
    session.print_result(&json!({ "site_move": id, "left_behind": view.left_behind }), || format!("{id}\n"))?;
    for (group, reason) in &view.left_behind {
        session.print_message(format!("{group} is left behind: {reason}"))?;
    }
    session.print_message(format!("{id} started. Watch it with \"baton watch {id}\"."))?;
    Ok(if view.left_behind.is_empty() { CliExitStatus::Done } else { CliExitStatus::Failed })
}

/// The operator accepts the estimates of all groups by typing the name of the site once.
fn obtain_consent(plan: &SitePlanView, start: &StartRunArgs) -> Result<DataLossConsent, CliError> {
    let (site, at_risk) = (plan.from.as_str(), plan.groups_at_risk());
    let refuse = |code: &str, message: String| {
        let remedy = format!(
            "Nothing was started. Review the estimates, and pass --accept-data-loss={site} if you accept them."
        );
        Err(CliError::new(CliExitStatus::Refused, code, message, remedy))
    };
    let consent = match start.accept_data_loss.as_deref() {
        Some("") if terminal::is_interactive() && !(start.yes && at_risk.is_empty()) => {
            let prompt = format!("Type {site} to accept possible data loss and start, or anything else to cancel: ");
            DataLossConsent::Typed(terminal::prompt(&prompt)?)
        }
        None | Some("") if at_risk.is_empty() => return Ok(DataLossConsent::NotNeeded),
        None | Some("") => {
            let groups = join_truncated(at_risk, 8);
            return refuse(
                btn::LOSS_NOT_ACCEPTED,
                format!("the move can lose data of {groups}, and the loss was not accepted."),
            );
        }
        Some(name) => DataLossConsent::Given(name.to_owned()),
    };
    match consent.accepted_name() {
        typed if typed == site => Ok(consent),
        typed => refuse(
            btn::WRONG_GROUP_TYPED,
            format!("data loss was not accepted: expected the site name {site:?}, got {typed:?}."),
        ),
    }
}

/// Prints each change until the site move finishes, no run can continue without an operator, or Ctrl-C is pressed.
pub async fn follow(
    session: &CliSession,
    client: &mut CoordinatorClient,
    mut view: SiteMoveView,
) -> Result<CliExitStatus, CliError> {
    let (id, mut previous) = (view.id.to_string(), None);
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let watch_again = format!("Watch it again with \"baton watch {id}\".");
    loop {
        let exit = match view.phase {
            SiteMovePhase::Running => None,
            SiteMovePhase::Waiting => Some(CliExitStatus::Waiting),
            SiteMovePhase::Succeeded => Some(CliExitStatus::Done),
            SiteMovePhase::Incomplete | SiteMovePhase::Aborted => Some(CliExitStatus::Failed),
        };
        let mut text = site::render_changes(previous.as_ref(), &view, &session.style);
        text.extend(exit.map(|_| format!("\n{}", site::render_move(&view, &session.style))));
        match session.format {
            OutputFormat::Table => StdOutputStream::Stdout.write(text.as_bytes())?,
            OutputFormat::Json if text.is_empty() => {}
            OutputFormat::Json => session.print_json_line(&view)?,
        }
        if let Some(exit) = exit {
            return Ok(exit);
        }
        let poll = async {
            tokio::time::sleep(POLL_INTERVAL).await;
            client.get("site-move", &id).await
        };
        let next = tokio::select! {
            next = poll => next,
            _ = &mut interrupted => {
                session.print_message(format!("Stopped watching; {id} continues. {watch_again}"))?;
                return Ok(CliExitStatus::Detached);
            }
        };
        let next = next.map_err(|failure| match failure.exit {
            CliExitStatus::Unreachable => {
                let message =
                    format!("cannot watch {id} any longer: {} The site move continues.", failure.fault.message);
                CliError::new(failure.exit, btn::WATCH_LOST, message, watch_again.clone())
            }
            _ => failure,
        })?;
        previous = Some(std::mem::replace(&mut view, next));
    }
}
