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
use crate::{
    exit::CliExitStatus, failure::CliError, files, output::text, terminal::StdOutputStream, values::OutputFormat,
};

/// Validate group, runbook, access and notification files
///
/// Works offline, without a cluster.
#[derive(Debug, Args)]
pub struct CheckConfigArgs {
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl CheckConfigArgs {
    pub fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut loaded = files::load_files(&self.files)?;
        // Report fencing problems only as warnings. Whether a problem is an error depends on whether the group's
        // current configuration already has it, and an offline check cannot know that.
        let mut warnings = check_fencing(&loaded.files);
        warnings.extend(check_stop_verification(&loaded.files));
        warnings.extend(check_warnings(&loaded.files));
        warnings.extend(check_values(&loaded.files));
        // Validate the files further only if they loaded without errors, because a file with errors cannot be planned.
        if loaded.diagnostics.is_empty() {
            for finding in validate::validate_files(&loaded.files) {
                let is_fatal = finding.is_fatal;
                if is_fatal { &mut loaded.diagnostics } else { &mut warnings }.push(finding.diagnostic);
            }
        }
        let warnings = sort_and_limit(warnings);
        loaded.diagnostics = sort_and_limit(loaded.diagnostics);
        print_diagnostics(session, &loaded, &warnings)?;
        if !loaded.diagnostics.is_empty() {
            return Ok(CliExitStatus::Usage);
        }
        let found =
            if warnings.is_empty() { "no problems found".to_owned() } else { text::count(warnings.len(), "warning") };
        session.print_message(format!("{} checked, {found}", text::count(loaded.files.len(), "file")))?;
        Ok(CliExitStatus::Done)
    }
}

/// Prints one diagnostic per line, in a format that editors can jump to. Warnings are reported separately from errors.
pub fn print_diagnostics(
    session: &CliSession,
    loaded: &files::LoadedConfigFiles,
    warnings: &[ConfigDiagnostic],
) -> Result<(), CliError> {
    match session.format {
        OutputFormat::Table => {
            let lines = loaded.diagnostics.iter().map(|diagnostic| text::printable(&format!("{diagnostic}\n")));
            StdOutputStream::Stdout.write(lines.collect::<String>().as_bytes())?;
            warnings.iter().try_for_each(|warning| session.print_message(format!("warning: {warning}")))
        }
        OutputFormat::Json => {
            let files: Vec<&str> = loaded.files.iter().map(|(path, _)| path.as_str()).collect();
            let diagnostics = diagnostics_json(&loaded.diagnostics);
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
