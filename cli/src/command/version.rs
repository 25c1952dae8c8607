//! `baton version`: prints the version of the CLI.

use clap::Args;
use serde_json::json;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError};

/// Print the CLI version
#[derive(Debug, Args)]
pub struct VersionArgs {}

impl VersionArgs {
    pub fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let version = env!("CARGO_PKG_VERSION");
        session.print_result(&json!({"version": version}), || format!("baton {version}\n"))?;
        Ok(CliExitStatus::Done)
    }
}
