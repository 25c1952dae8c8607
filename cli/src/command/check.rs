//! `baton check`: validates configuration files offline.

use std::path::PathBuf;

use baton_model::{
    diagnostic::{ConfigDiagnostic, sort_and_limit},
    lint::{check_fencing, check_stop_verification, check_values, check_warnings},
};
use baton_planner::{expand::unused_variable_warnings, validate};
use clap::Args;
use serde_json::{Value, json};

use super::CliSession;
use crate::{
    exit::CliExitStatus,
    failure::{CliError, code},
    files,
    output::text,
    products::unsafe_copy_warnings,
    terminal::StdOutputStream,
    values::OutputFormat,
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
        // Report fencing problems only as warnings. Such a problem is an error only if it is new, and an offline check
        // cannot compare the files with the group's current configuration.
        let mut warnings = check_fencing(&loaded.files);
        warnings.extend(check_stop_verification(&loaded.files));
        warnings.extend(check_warnings(&loaded.files));
        warnings.extend(check_values(&loaded.files));
        warnings.extend(unsafe_copy_warnings(&loaded.files));
        // Validate the files further only if they loaded without errors, because a file with errors cannot be planned.
        if loaded.diagnostics.is_empty() {
            let mut errors = Vec::new();
            for finding in validate::validate_files(&loaded.files) {
                if finding.is_fatal { &mut errors } else { &mut warnings }.push(finding.diagnostic);
            }
            loaded.diagnostics = loaded.locate(errors);
        }
        warnings.extend(loaded.files.iter().flat_map(|(path, _)| unused_variable_warnings(path, &loaded.files)));
        let warnings = loaded.locate(warnings);
        loaded.diagnostics = sort_and_limit(std::mem::take(&mut loaded.diagnostics));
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

/// Loads the files and fails if they are invalid. `consequence` is appended to the error message, and says what did not
/// happen, such as "nothing was expanded".
pub fn load_valid_files(
    session: &CliSession,
    paths: &[PathBuf],
    consequence: &str,
) -> Result<files::LoadedConfigFiles, CliError> {
    let mut loaded = files::load_files(paths)?;
    // Validate generated (expanded) files here, so that errors point to the lines that the user wrote. The coordinators
    // validate them too, but see only the generated text.
    if loaded.diagnostics.is_empty() && loaded.files.iter().any(|(path, _)| loaded.is_expanded(path)) {
        let fatal = validate::validate_files(&loaded.files).into_iter().filter(|finding| finding.is_fatal);
        let errors = fatal.map(|finding| finding.diagnostic).filter(|error| loaded.is_expanded(&error.file));
        loaded.diagnostics = loaded.locate(errors.collect());
    }
    if loaded.diagnostics.is_empty() {
        return Ok(loaded);
    }
    // Print the diagnostics to stdout, as `baton check` does. The returned error reports only the overall outcome.
    print_diagnostics(session, &loaded, &[])?;
    let errors = text::count(loaded.diagnostics.len(), "error");
    let message = format!("the configuration files have {errors}; {consequence}.");
    Err(CliError::new(CliExitStatus::Usage, code::FILES, message, "Fix the files and try again."))
}

/// Prints one diagnostic per line, in a format that editors can jump to. Warnings are reported separately from errors.
fn print_diagnostics(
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
