//! `baton schema`: the JSON Schemas of the files, for editors.

use baton_model::schema;
use baton_planner::expand::{group_editor_schema, runbook_editor_schema};
use clap::{Args, ValueEnum};

use super::{CliSession, product};
use crate::{exit::CliExitStatus, failure::CliError};

/// Print the JSON Schema of a configuration file type
///
/// Editors can use it to validate group, runbook, access and notification files.
#[derive(Debug, Args)]
pub struct PrintJsonSchemaArgs {
    #[arg(value_enum)]
    kind: ConfigSchemaKind,
    /// For a group file: include the settings of this built-in product. Can be repeated
    #[arg(long = "use", value_name = "PRODUCT")]
    products: Vec<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ConfigSchemaKind {
    Group,
    Runbook,
    Access,
    #[value(name = "notifications")]
    Notices,
}

impl PrintJsonSchemaArgs {
    pub fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        if !self.products.is_empty() && !matches!(self.kind, ConfigSchemaKind::Group) {
            let (message, remedy) = ("--use applies only to the schema of a group file.", "Remove --use.");
            return Err(CliError::new(CliExitStatus::Usage, btn::INVALID_ARGUMENT, message, remedy));
        }
        let products = self.products.iter().map(|name| product::describe(product::find(name)?));
        let products = products.collect::<Result<Vec<_>, _>>()?;
        session.print_json(&match self.kind {
            ConfigSchemaKind::Group => group_editor_schema(&products),
            ConfigSchemaKind::Runbook => runbook_editor_schema(),
            ConfigSchemaKind::Access => schema::access_schema(),
            ConfigSchemaKind::Notices => schema::notices_schema(),
        })?;
        Ok(CliExitStatus::Done)
    }
}
