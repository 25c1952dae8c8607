//! `baton doctor`: checks the installation against the production checklist.

use baton_status::view::{GroupView, NotificationsView, SystemStatusView};
use clap::Args;

use super::CliSession;
use crate::{doctor::DoctorReport, exit::CliExitStatus, failure::CliError, output::doctor};

/// Check whether the installation is ready for production
///
/// Changes nothing. Each miss names its remedy. Exits with 1 if there is one.
#[derive(Debug, Args)]
pub struct DoctorArgs {}

impl DoctorArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let status = client.get::<SystemStatusView>("status", "").await?.with_alerts();
        // Only the view of a single group has its routes.
        let mut groups: Vec<GroupView> = Vec::new();
        for group in &status.groups {
            groups.push(client.get("group", group.name.as_str()).await?);
        }
        let notifications = match client.get::<NotificationsView>("notices", "").await {
            Err(error) if error.fault.code == btn::NO_NOTIFICATIONS => None,
            other => Some(other?),
        };

        let report = DoctorReport::of(&status, &groups, notifications.as_ref(), env!("CARGO_PKG_VERSION"));
        session.print_result(&report, || doctor::render(&report, &session.style))?;
        Ok(if report.passed { CliExitStatus::Done } else { CliExitStatus::Failed })
    }
}
