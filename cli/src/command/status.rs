//! `baton status`: shows active alerts and the primary of each group.

use baton_model::{
    alert,
    ids::GroupName,
    view::{GroupView, SystemStatusView},
};
use clap::Args;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, output::groups};

/// Show alerts and each group's primary, or the details of one group
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Show this group with its members, hosts and runbooks
    group: Option<GroupName>,
}

impl StatusArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        match &self.group {
            None => {
                let SystemStatusView { cluster, groups, .. } = client.get("status", "").await?;
                // Compute the alerts here, because older coordinators do not send them.
                let view = SystemStatusView::new(cluster, groups);
                session.print_result(&view, || groups::status(&view, &session.style))?;
            }
            Some(group) => {
                let mut view: GroupView = client.get("group", group.as_str()).await?;
                view.matters = alert::group_alerts(&view);
                session.print_result(&view, || groups::group(&view, &session.style))?;
            }
        }
        Ok(CliExitStatus::Done)
    }
}
