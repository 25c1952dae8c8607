//! `baton schema`: the JSON Schemas of the files, for editors.

use baton_model::schema;
use clap::{Args, ValueEnum};

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError};

/// Print the JSON Schema of a configuration file type
///
/// Editors can use it to validate group, runbook, access and notification files.
#[derive(Debug, Args)]
pub struct PrintJsonSchemaArgs {
    #[arg(value_enum)]
    kind: ConfigSchemaKind,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ConfigSchemaKind {
    Group,
    Runbook,
    Access,
    #[value(name = "notifications", alias = "notices")]
    Notices,
}

impl PrintJsonSchemaArgs {
    pub fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        session.print_json(&match self.kind {
            ConfigSchemaKind::Group => schema::group_schema(),
            ConfigSchemaKind::Runbook => schema::runbook_schema(),
            ConfigSchemaKind::Access => schema::access_schema(),
            ConfigSchemaKind::Notices => schema::notices_schema(),
        })?;
        Ok(CliExitStatus::Done)
    }
}
