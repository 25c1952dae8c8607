//! `baton check`: validates configuration files offline.

use std::path::PathBuf;

use baton_model::{
    diagnostic::{ConfigDiagnostic, sort_and_limit},
    lint::{check_fencing, check_stop_verification, check_values, check_warnings},
};
use baton_planner::validate;
use clap::Args;
use serde_json::{Value, json};

use super::CliSession;
use crate::{exit::ExitStatus, failure::CliError, files, output::text, terminal::OutputStream, values::OutputFormat};

/// Validate group, runbook, access and notification files
///
/// Works offline, without a cluster.
#[derive(Debug, Args)]
pub struct CheckConfigArgs {
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl CheckConfigArgs {
    pub fn perform(&self, session: &CliSession) -> Result<ExitStatus, CliError> {
        let mut gathered = files::load_files(&self.files)?;
        // Report fencing problems only as warnings. The coordinators decide whether to reject them, because only they
        // know whether the stored group already has the same problems.
        let mut warnings = check_fencing(&gathered.files);
        warnings.extend(check_stop_verification(&gathered.files));
        warnings.extend(check_warnings(&gathered.files));
        warnings.extend(check_values(&gathered.files));
        // Files with errors cannot be planned.
        if gathered.diagnostics.is_empty() {
            for finding in validate::validate_files(&gathered.files) {
                let is_fatal = finding.is_fatal;
                if is_fatal { &mut gathered.diagnostics } else { &mut warnings }.push(finding.diagnostic);
            }
        }
        let warnings = sort_and_limit(warnings);
        gathered.diagnostics = sort_and_limit(gathered.diagnostics);
        print_diagnostics(session, &gathered, &warnings)?;
        if !gathered.diagnostics.is_empty() {
            return Ok(ExitStatus::Usage);
        }
        let found =
            if warnings.is_empty() { "no problems found".to_owned() } else { text::count(warnings.len(), "warning") };
        session.print_message(format!("{} checked, {found}", text::count(gathered.files.len(), "file")))?;
        Ok(ExitStatus::Done)
    }
}

/// Prints one diagnostic per line, in a format that editors can jump to. Warnings are reported separately from errors.
pub fn print_diagnostics(
    session: &CliSession,
    gathered: &files::LoadedConfigFiles,
    warnings: &[ConfigDiagnostic],
) -> Result<(), CliError> {
    match session.format {
        OutputFormat::Table => {
            let lines = gathered.diagnostics.iter().map(|diagnostic| text::printable(&format!("{diagnostic}\n")));
            OutputStream::Stdout.write(lines.collect::<String>().as_bytes())?;
            warnings.iter().try_for_each(|warning| session.print_message(format!("warning: {warning}")))
        }
        OutputFormat::Json => {
            let files: Vec<&str> = gathered.files.iter().map(|(path, _)| path.as_str()).collect();
            let diagnostics = diagnostics_json(&gathered.diagnostics);
            session.print_json(
                &json!({ "files": files, "diagnostics": diagnostics, "warnings": diagnostics_json(warnings) }),
            )
        }
    }
}

fn diagnostics_json(diagnostics: &[ConfigDiagnostic]) -> Vec<Value> {
    let each = diagnostics.iter().map(|diagnostic| {
        json!({
            "file": diagnostic.file,
            "line": diagnostic.line,
            "column": diagnostic.column,
            "code": diagnostic.code,
            "message": diagnostic.message,
            "remedy": diagnostic.remedy,
        })
    });
    each.collect()
}
