//! `baton hosts`: which agents are connected, and to which coordinators.

use baton_status::view::HostView;
use clap::Args;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, output::groups};

/// List hosts and the coordinators their agents are connected to
#[derive(Debug, Args)]
pub struct ListHostsArgs {}

impl ListHostsArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let hosts: Vec<HostView> = session.client()?.list("hosts", "").await?;
        session.print_result(&hosts, || groups::hosts(&hosts, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}
