//! `baton check`: validates configuration files offline.

use std::path::PathBuf;

use baton_model::{
    diagnostic::{ConfigDiagnostic, sort_and_limit},
    lint::{check_fencing, check_stop_verification, check_values, check_warnings, to_diagnostic},
    parse::parse_group,
};
use baton_planner::{
    assign::stop_issues,
    expand::{NEWEST_LEVEL, unused_variable_warnings},
    validate::validate_files,
};
use clap::Args;
use serde_json::{Value, json};

use super::CliSession;
use crate::{
    exit::CliExitStatus,
    failure::CliError,
    files,
    output::text,
    products::warnings::{check_local_files, edited_copy_notes},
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
        let (errors, mut warnings) = plan_runbooks(&loaded);
        warnings.extend(lint_files(&loaded.files));
        warnings.extend(stop_warnings(&loaded));
        let warnings = complete_warnings(&loaded, warnings);
        let errors = loaded.locate(errors);
        loaded.diagnostics = sort_and_limit([std::mem::take(&mut loaded.diagnostics), errors].concat());
        print_diagnostics(session, &loaded, &warnings, &edited_copy_notes(&loaded))?;
        if !loaded.diagnostics.is_empty() {
            return Ok(CliExitStatus::Usage);
        }
        let found =
            if warnings.is_empty() { "no problems found".to_owned() } else { text::count(warnings.len(), "warning") };
        session.print_message(format!("{} checked, {found}", text::count(loaded.files.len(), "file")))?;
        Ok(CliExitStatus::Done)
    }
}

/// Plans every runbook, and returns the errors and the warnings. Files that loaded with errors cannot be planned.
fn plan_runbooks(loaded: &files::LoadedConfigFiles) -> (Vec<ConfigDiagnostic>, Vec<ConfigDiagnostic>) {
    let (mut errors, mut warnings) = (Vec::new(), Vec::new());
    if loaded.diagnostics.is_empty() {
        for finding in validate_files(&loaded.files) {
            if finding.is_fatal { &mut errors } else { &mut warnings }.push(finding.diagnostic);
        }
    }
    (errors, warnings)
}

/// Returns the exclusive components that `baton apply` refuses in a new group, because they cannot be stopped reliably.
fn stop_warnings(loaded: &files::LoadedConfigFiles) -> Vec<ConfigDiagnostic> {
    let groups = loaded.files.iter().filter_map(|(path, text)| Some((path, text, parse_group(path, text).ok()?)));
    let warnings = groups.flat_map(|(path, text, group)| {
        stop_issues(&group, None).into_iter().map(move |issue| to_diagnostic(path, text, issue))
    });
    warnings.collect()
}

/// Returns the warnings that need no planning.
fn lint_files(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    // Report fencing problems only as warnings. Such a problem is an error only if it is new, and an offline check
    // cannot compare the files with the group's current configuration.
    let mut warnings = check_fencing(files);
    warnings.extend(check_stop_verification(files));
    warnings.extend(check_warnings(files));
    warnings.extend(check_values(files));
    warnings.extend(unused_variable_warnings(files));
    warnings
}

/// Maps warnings about expanded files to the lines that the user wrote, and adds those about unsafe versions and copies.
pub fn complete_warnings(loaded: &files::LoadedConfigFiles, warnings: Vec<ConfigDiagnostic>) -> Vec<ConfigDiagnostic> {
    sort_and_limit([loaded.locate(warnings), loaded.expansion_warnings(), check_local_files(loaded)].concat())
}

/// Loads the files and fails if they are invalid. `consequence` is appended to the error message, and says what did not
/// happen, such as "nothing was expanded".
pub fn load_valid_files(
    session: &CliSession,
    paths: &[PathBuf],
    consequence: &str,
) -> Result<files::LoadedConfigFiles, CliError> {
    let (loaded, _) = load_with_warnings(session, paths, NEWEST_LEVEL, &[], consequence)?;
    print_warnings(session, &loaded.expansion_warnings(), &[])?;
    Ok(loaded)
}

/// Like [`load_valid_files`], but also returns the warnings, to be passed to [`complete_warnings`].
pub fn load_with_warnings(
    session: &CliSession,
    paths: &[PathBuf],
    level: u32,
    stored: &[&str],
    consequence: &str,
) -> Result<(files::LoadedConfigFiles, Vec<ConfigDiagnostic>), CliError> {
    let mut loaded = files::load_files_for(paths, level, stored)?;
    let (mut errors, mut warnings) = plan_runbooks(&loaded);
    // Reject generated (expanded) files here, so that errors point to the lines that the user wrote. Plain files are
    // left to the coordinators, which tolerate an error that the stored group already has.
    errors.retain(|error| loaded.is_expanded(&error.file));
    loaded.diagnostics.extend(loaded.locate(errors));
    if loaded.diagnostics.is_empty() {
        warnings.extend(lint_files(&loaded.files));
        return Ok((loaded, warnings));
    }
    // Print the diagnostics to stdout, as `baton check` does. The returned error reports only the overall outcome.
    print_diagnostics(session, &loaded, &[], &[])?;
    let errors = text::count(loaded.diagnostics.len(), "error");
    let message = format!("the configuration files have {errors}; {consequence}.");
    Err(CliError::new(CliExitStatus::Usage, btn::INVALID_FILES, message, "Fix the files and try again."))
}

/// Prints one diagnostic per line, in a format that editors can jump to. Warnings are reported separately from errors.
fn print_diagnostics(
    session: &CliSession,
    loaded: &files::LoadedConfigFiles,
    warnings: &[ConfigDiagnostic],
    notes: &[ConfigDiagnostic],
) -> Result<(), CliError> {
    match session.format {
        OutputFormat::Table => {
            let lines = loaded.diagnostics.iter().map(|diagnostic| text::printable(&format!("{diagnostic}\n")));
            StdOutputStream::Stdout.write(lines.collect::<String>().as_bytes())?;
            print_warnings(session, warnings, notes)
        }
        OutputFormat::Json => {
            let files: Vec<&str> = loaded.files.iter().map(|(path, _)| path.as_str()).collect();
            let diagnostics = diagnostics_json(&loaded.diagnostics);
            let mut document =
                json!({ "files": files, "diagnostics": diagnostics, "warnings": diagnostics_json(warnings) });
            if !notes.is_empty() {
                document["notes"] = diagnostics_json(notes).into();
            }
            session.print_json(&document)
        }
    }
}

pub fn print_warnings(
    session: &CliSession,
    warnings: &[ConfigDiagnostic],
    notes: &[ConfigDiagnostic],
) -> Result<(), CliError> {
    warnings.iter().try_for_each(|warning| session.print_message(format!("warning: {warning}")))?;
    notes.iter().try_for_each(|note| session.print_message(format!("note: {note}")))
}

pub fn diagnostics_json(diagnostics: &[ConfigDiagnostic]) -> Vec<Value> {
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
