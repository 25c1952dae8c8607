//! `baton apply`: creates or updates groups, access rules and notification channels.

use std::{collections::BTreeMap, path::PathBuf};

use baton_model::{
    diagnostic::ConfigDiagnostic,
    group::Group,
    ids::GroupName,
    lint::{normalize_path, resolve_runbook_path},
    parse::parse_group,
};
use baton_planner::expand::NEWEST_LEVEL;
use baton_proto::v1::{ApplyRequest, SourceFile};
use baton_status::{
    forecast::LossForecast,
    view::{AppliedGroupChange, ApplyResultView, GroupFilesView},
};
use clap::Args;
use serde::Serialize;
use serde_json::Value;
use serde_with::skip_serializing_none;

use super::{
    CliSession, check,
    files::{fetch_expansion_level, lay_out},
};
use crate::{
    client::CoordinatorClient,
    diff::{self, GroupDiff, NewGroupFiles},
    exit::CliExitStatus,
    failure::CliError,
    files::LoadedConfigFiles,
    output::{self, groups},
    policy::describe_host_changes,
    products::warnings::edited_copy_notes,
    values::OutputFormat,
};

mod forecast;

/// Create or update groups, access rules or notification channels
#[derive(Debug, Args)]
pub struct ApplyArgs {
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The reason, for the audit trail
    #[arg(short, long, default_value = "", hide_default_value = true)]
    reason: String,
    /// Show the keys and steps that would change, without applying them
    #[arg(long)]
    dry_run: bool,
}

/// The JSON output: the coordinators' response, and what the CLI adds to it.
#[skip_serializing_none]
#[derive(Serialize)]
struct ApplyOutput<'a> {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    forecasts: &'a BTreeMap<GroupName, Vec<LossForecast>>,
    #[serde(flatten)]
    view: &'a ApplyResultView,
    /// Set for a dry run. False if the coordinators are too old to send the stored files.
    diff_available: Option<bool>,
    diffs: Option<&'a [GroupDiff]>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<Value>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<Value>,
}

/// A group file that is sent to the coordinators.
struct SentGroupFile<'a> {
    path: &'a str,
    text: &'a str,
    group: Group,
}

type SentGroupFiles<'a> = BTreeMap<GroupName, SentGroupFile<'a>>;

impl ApplyArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let load = |level, stored: &[&str]| {
            check::load_with_warnings(session, &self.files, level, stored, "nothing was applied")
        };
        // Errors in the files are reported even without a cluster.
        let (mut loaded, mut warnings) = load(NEWEST_LEVEL, &[])?;
        let mut client = session.client()?;
        let level = if loaded.has_expansions() { fetch_expansion_level(&mut client).await? } else { NEWEST_LEVEL };
        if level < NEWEST_LEVEL {
            let newest = std::mem::take(&mut loaded.files);
            (loaded, warnings) = load(level, &[])?;
            if loaded.files != newest && session.format == OutputFormat::Table {
                session.print_message(format!(
                    "The cluster is at feature level {level}. Apply again after upgrading the coordinators and agents."
                ))?;
            }
        }

        let stored = fetch_existing_groups(&mut client, &find_group_files(&loaded)).await?;
        // Only an ambiguous variable depends on the stored files, and each causes a warning.
        if !loaded.expansion_warnings().is_empty() {
            let texts: Vec<&str> = stored.values().map(|files| files.group_file.text.as_str()).collect();
            (loaded, warnings) = load(level, &texts)?;
        }

        let request = ApplyRequest {
            request_id: client.request_id(),
            files: loaded.files.iter().cloned().map(|(path, text)| SourceFile { path, text }).collect(),
            reason: self.reason.clone(),
            dry_run: self.dry_run,
        };
        let sent = find_group_files(&loaded);
        let mut view: ApplyResultView = client.apply(request).await.map_err(|mut failure| {
            // The coordinators report positions in the expanded files.
            let lines: Vec<String> = failure.fault.message.lines().map(str::to_owned).collect();
            failure.fault.message = loaded.locate_formatted(&lines).join("\n");
            failure
        })?;
        let unreported = warnings.into_iter().filter(|warning| !is_reported(warning, &view.changes, &sent));
        let (warnings, notes) = (check::complete_warnings(&loaded, unreported.collect()), edited_copy_notes(&loaded));
        for change in &mut view.changes {
            change.warnings = loaded.locate_formatted(&change.warnings);
            if let Some((stored, new)) = stored.get(&change.group).zip(sent.get(&change.group)) {
                change.warnings.extend(host_change_warnings(stored, new, &sent, &loaded));
            }
        }
        let diffs = self.dry_run.then(|| compare_groups(&stored, &view.changes, &sent, &loaded)).transpose()?;
        let forecasts =
            if self.dry_run { BTreeMap::new() } else { forecast::fetch(session, &mut client, &view).await? };
        let document = ApplyOutput {
            forecasts: &forecasts,
            view: &view,
            diff_available: self.dry_run.then_some(true),
            diffs: diffs.as_deref(),
            warnings: check::diagnostics_json(&warnings),
            notes: check::diagnostics_json(&notes),
        };
        session.print_result(&document, || {
            let diffs = diffs.iter().flatten().map(|diff| output::diff::render(diff, &session.style));
            groups::applied(&view, &session.style) + &diffs.collect::<String>()
        })?;
        // JSON output already includes the warnings.
        if session.format == OutputFormat::Table {
            check::print_warnings(session, &warnings, &notes)?;
            for change in &view.changes {
                for warning in &change.warnings {
                    session.print_message(format!("{}: {warning}.", change.group))?;
                }
            }
        }
        for warning in view.notices.iter().flat_map(|notices| &notices.warnings) {
            session.print_message(format!("{warning}."))?;
        }
        if self.dry_run {
            session.print_message("Dry run: nothing was changed.")?;
        } else if session.format == OutputFormat::Table {
            for (group, forecast) in forecasts.iter().flat_map(|(group, all)| all.iter().map(move |one| (group, one))) {
                session.print_message(format!("{group}: {forecast}."))?;
            }
            for AppliedGroupChange { group, .. } in view.changes.iter().filter(|change| change.change == "changed") {
                session
                    .print_message(format!("Test the runbooks on the hosts with \"baton plan {group} RUNBOOK\"."))?;
            }
        }
        Ok(CliExitStatus::Done)
    }
}

fn find_group_files(loaded: &LoadedConfigFiles) -> SentGroupFiles<'_> {
    let groups = loaded.files.iter().filter_map(|(path, text)| {
        let group = parse_group(path, text).ok()?;
        Some((group.name.clone(), SentGroupFile { path, text, group }))
    });
    groups.collect()
}

/// Whether the coordinators returned this warning too. Their version may word it differently, so only its position and
/// code are compared. Some of their warnings about a group file have no position.
fn is_reported(warning: &ConfigDiagnostic, changes: &[AppliedGroupChange], sent: &SentGroupFiles<'_>) -> bool {
    let ConfigDiagnostic { file, line, column, code, .. } = warning;
    let prefix = format!("{file}:{line}:{column}: {code} ");
    changes.iter().any(|change| {
        let is_in_group_file = sent.get(&change.group).is_some_and(|sent| sent.path == file);
        change.warnings.iter().any(|text| text.starts_with(&prefix) || (is_in_group_file && text.starts_with(code)))
    })
}

/// Fetches the stored files of the groups that exist already.
async fn fetch_existing_groups(
    client: &mut CoordinatorClient,
    sent: &SentGroupFiles<'_>,
) -> Result<BTreeMap<GroupName, GroupFilesView>, CliError> {
    let mut stored = BTreeMap::new();
    for group in sent.keys() {
        match client.get("files", group.as_str()).await {
            Ok(files) => drop(stored.insert(group.clone(), files)),
            // The group is new, or the caller lacks the admin role, which the request to apply then reports.
            Err(error) if matches!(error.exit, CliExitStatus::NotFound | CliExitStatus::Refused) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(stored)
}

/// The files may have been applied by now, so a failure to compare them is a warning too.
fn host_change_warnings(
    stored: &GroupFilesView,
    new: &SentGroupFile<'_>,
    sent: &SentGroupFiles<'_>,
    loaded: &LoadedConfigFiles,
) -> Vec<String> {
    let is_other_group = |path: &str| path != new.path && sent.values().any(|file| file.path == path);
    let files: Vec<_> = loaded.files.iter().filter(|(path, _)| !is_other_group(path)).cloned().collect();
    let warnings = lay_out(stored).and_then(|old| describe_host_changes(&old, &files));
    warnings.unwrap_or_else(|error| vec![error.fault.message.trim_end_matches('.').to_owned()])
}

/// Compares each changed group with its stored files.
fn compare_groups(
    stored: &BTreeMap<GroupName, GroupFilesView>,
    changes: &[AppliedGroupChange],
    sent: &SentGroupFiles<'_>,
    loaded: &LoadedConfigFiles,
) -> Result<Vec<GroupDiff>, CliError> {
    let texts: BTreeMap<String, &str> =
        loaded.files.iter().map(|(path, text)| (normalize_path(path), text.as_str())).collect();
    let changed = changes.iter().filter(|change| change.change == "changed");
    let mut diffs = Vec::new();
    for SentGroupFile { path, text, group } in changed.filter_map(|change| sent.get(&change.group)) {
        // The group may have been created meanwhile.
        let Some(stored) = stored.get(&group.name) else { continue };
        let runbooks = group
            .runbooks
            .iter()
            .filter_map(|(name, file)| Some((name.to_string(), *texts.get(&resolve_runbook_path(path, file))?)));
        let new = NewGroupFiles { group_file: text, runbooks: runbooks.collect(), products: loaded.products_of(path) };
        diffs.push(diff::compare(stored, &new).map_err(|errors| {
            let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
            let message = format!("cannot compare with the stored files of {}: {}.", group.name, errors.join("; "));
            let remedy = "Nothing was changed. The new files are valid, and can be applied without --dry-run.";
            CliError::new(CliExitStatus::Failed, btn::INVALID_RESPONSE, message, remedy)
        })?);
    }
    Ok(diffs)
}
