//! `baton files`: reads back the files that the coordinators store for a group.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use baton_model::{
    ids::GroupName,
    lint::{normalize_path, resolve_runbook_path},
    yaml,
};
use baton_planner::expand::{ExpansionFileSources, NEWEST_LEVEL, OLDEST_LEVEL, expand_group, extract_original};
use baton_platform::private_files;
use baton_status::view::{ClusterView, GroupFilesView};
use clap::Args;
use serde_json::json;

use super::{CliSession, expand::write_new_files_with};
use crate::{
    client::CoordinatorClient, exit::CliExitStatus, failure::CliError, files::ConfigFileContents, output::text,
    products::BUILT_IN,
};

/// Print the stored group file and runbooks of a group
///
/// The files are exactly those that were applied, including any passwords written into them. Requires the admin role.
#[derive(Debug, Args)]
pub struct GroupFilesArgs {
    group: GroupName,
    /// Only the group file, as it was written before products, hooks and blocks were expanded
    #[arg(long)]
    original: bool,
    /// Write the files to this directory instead, readable only by you. Existing files are never overwritten
    #[arg(long, value_name = "DIRECTORY")]
    to: Option<PathBuf>,
}

impl GroupFilesArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let stored = client.get::<GroupFilesView>("files", self.group.as_str()).await?;
        let (files, warnings) = match self.original {
            true => recover_original(&stored, fetch_expansion_level(&mut client).await?),
            false => (lay_out(&stored)?, Vec::new()),
        };
        if let Some(directory) = &self.to {
            let files = files.iter().map(|(path, text)| (path.as_str(), text.as_str()));
            write_new_files_with(private_files::options(), session, directory, files)?;
        } else {
            let listed: Vec<_> = files.iter().map(|(path, text)| json!({ "path": path, "text": text })).collect();
            let document =
                json!({ "group": stored.group, "revision": stored.revision, "files": listed, "warnings": warnings });
            let format = |(path, content): &(String, String)| match self.original {
                true => text::printable(content),
                false => text::printable(&format!("--- # {path}\n{}\n", content.trim_end())),
            };
            session.print_result(&document, || files.iter().map(format).collect())?;
        }
        warnings.iter().try_for_each(|warning| session.print_message(format!("warning: {warning}")))?;
        Ok(CliExitStatus::Done)
    }
}

/// Returns the feature level for which to expand files, so that the coordinators can read them.
pub async fn fetch_expansion_level(client: &mut CoordinatorClient) -> Result<u32, CliError> {
    let cluster: ClusterView = match client.list("members", "").await {
        Ok(cluster) => cluster,
        // The caller may not see the cluster. Coordinators that are too old then refuse the files.
        Err(error) if error.exit == CliExitStatus::Refused => return Ok(NEWEST_LEVEL),
        Err(error) => return Err(error),
    };
    match cluster.level.unwrap_or(1) {
        level @ ..OLDEST_LEVEL => {
            let message =
                format!("the cluster is at feature level {level}, and this baton's products need {OLDEST_LEVEL}.");
            let remedy =
                "Use the coordinators' version of baton, or upgrade them as described in docs/how-to/upgrade.md.";
            Err(CliError::new(CliExitStatus::Refused, btn::LEVEL_TOO_LOW, message, remedy))
        }
        level => Ok(level.min(NEWEST_LEVEL)),
    }
}

/// The group file keeps its name, because the comments in expanded runbooks contain it.
fn group_file_name(stored: &GroupFilesView) -> String {
    let name = Path::new(&stored.group_file.path).file_name();
    name.map_or_else(|| format!("{}.yaml", stored.group), |name| name.to_string_lossy().into_owned())
}

/// Gives each file a relative path at which `baton apply` finds it, the group file first.
pub fn lay_out(stored: &GroupFilesView) -> Result<ConfigFileContents, CliError> {
    let root = yaml::parse(&stored.group_file.path, &stored.group_file.text).map_err(|errors| {
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let message = format!("cannot parse the stored group file: {}.", errors.join("; "));
        CliError::new(CliExitStatus::Failed, btn::INVALID_RESPONSE, message, "Add --original to get only that file.")
    })?;
    let runbooks = stored.runbooks.iter().map(|(name, file)| {
        let written = root.get("runbooks").and_then(|listed| listed.get(name.as_str())?.scalar());
        (written.map_or_else(|| format!("{name}.yaml"), |path| normalize_path(&path.raw)), &file.text)
    });
    let runbooks: Vec<_> = runbooks.collect();
    // If runbooks are above the group file's directory, put the group file deep enough for them to stay inside.
    let depth = runbooks.iter().map(|(path, _)| path.split('/').take_while(|part| *part == "..").count()).max();
    let group_path = format!("{}{}", "group/".repeat(depth.unwrap_or(0)), group_file_name(stored));
    // Several runbook names may share one file.
    let files: BTreeSet<_> =
        runbooks.into_iter().map(|(path, text)| (resolve_runbook_path(&group_path, &path), text.clone())).collect();
    Ok([(group_path, stored.group_file.text.clone())].into_iter().chain(files).collect())
}

/// Returns the group file as the user wrote it, and a warning if it alone does not expand to the stored files.
fn recover_original(stored: &GroupFilesView, level: u32) -> (ConfigFileContents, Vec<String>) {
    let name = group_file_name(stored);
    let Some(original) = extract_original(&stored.group_file.text) else {
        return (vec![(name, stored.group_file.text.clone())], Vec::new());
    };
    let sources = ExpansionFileSources {
        read_file: &|_| Err("it is not stored".to_owned()),
        built_in: BUILT_IN,
        level,
        stored: &[&stored.group_file.text],
    };
    let stored_texts: BTreeSet<&String> =
        stored.runbooks.values().chain([&stored.group_file]).map(|file| &file.text).collect();
    let is_complete = matches!(
        expand_group(&name, &original, sources),
        Ok(Some(expansion)) if expansion.files.iter().map(|(_, text)| text).collect::<BTreeSet<_>>() == stored_texts
    );
    let warning = (!is_complete).then(|| {
        format!(
            "BTN-0026 {name} alone does not reproduce the stored files; add your own runbooks and product \
             directories, which are stored only in expanded form, and compare with \"baton apply {name} --dry-run\""
        )
    });
    (vec![(name, original)], warning.into_iter().collect())
}
