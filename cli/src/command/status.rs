//! `baton status`: shows active alerts and the primary of each group. Without a quorum, it shows a coordinator's last
//! known state, and then fails.

use baton_encoding::join_truncated;
use baton_model::ids::GroupName;
use baton_status::{alert, view::GroupView};
use clap::Args;
use serde::Serialize;

use super::CliSession;
use crate::{
    exit::CliExitStatus,
    failure::CliError,
    output::{groups, summary},
    products::warnings::{StoredGroupWarning, check_stored_groups},
    terminal::StdOutputStream,
    values::OutputFormat,
};

/// Maximum number of groups named in one warning; the rest are counted.
const NAMED_GROUPS_MAX: usize = 8;

/// Show whether clients are served, and whether you must act
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Show this group with its members
    group: Option<GroupName>,
    /// Show every alert, host, probe and runbook. This is the default in a pipe or file
    #[arg(long)]
    full: bool,
    /// Show only the summary. This is the default on a terminal
    #[arg(long, conflicts_with = "full")]
    short: bool,
}

impl StatusArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let is_short = self.short || (!self.full && StdOutputStream::Stdout.is_terminal());
        let stale = match &self.group {
            None => {
                // Coordinators of the previous release know fewer alerts.
                let view = client.last_known_status().await?.with_alerts();
                let render = if is_short && !view.groups.is_empty() { summary::status } else { groups::status };
                print_status(session, &view, &view.groups, || render(&view, &session.style))?;
                view.stale
            }
            Some(group) => {
                let mut view = client.last_known_group(group).await?;
                view.matters = alert::group_alerts(&view);

                // A coordinator that is down explains such a forecast.
                let mut shown = view.clone();
                if is_short && view.stale.is_none() && view.forecast.iter().any(|own| own.outcome.loses_quorum) {
                    let alerts = client.last_known_status().await?.with_alerts().matters;
                    shown.matters.extend(alerts.into_iter().filter(|alert| alert.group.is_none()));
                }
                let render = if is_short { summary::group } else { groups::group };
                print_status(session, &view, std::slice::from_ref(&view), || render(&shown, &session.style))?;
                view.stale
            }
        };
        match stale {
            None => Ok(CliExitStatus::Done),
            Some(stale) => Err(CliError { exit: CliExitStatus::Unreachable, fault: stale.fault() }),
        }
    }
}

#[derive(Serialize)]
struct StatusOutput<'a, T> {
    #[serde(flatten)]
    view: &'a T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    upgrade_warnings: Vec<StoredGroupWarning>,
}

/// Prints the status, and warns about outdated products and copies. These warnings are not alerts: they depend on the
/// version of this CLI, and the coordinators send no notifications about them.
fn print_status<T: Serialize>(
    session: &CliSession,
    view: &T,
    groups: &[GroupView],
    render: impl FnOnce() -> String,
) -> Result<(), CliError> {
    let output = StatusOutput { view, upgrade_warnings: check_stored_groups(groups) };
    session.print_result(&output, render)?;
    if session.format == OutputFormat::Table {
        for StoredGroupWarning { groups, warning } in &output.upgrade_warnings {
            let groups = join_truncated(groups, NAMED_GROUPS_MAX);
            session.print_message(format!("warning: {groups}: {warning}"))?;
        }
    }
    Ok(())
}
