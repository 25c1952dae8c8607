//! The files that mark groups as under emergency control on this host, one for each group.
//!
//! They are not in the journal, because `baton-agent take-control` writes them whether or not the agent runs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_model::{assignment::EmergencyControl, ids::GroupName};
use baton_platform::{
    atomic_file::{self, AtomicWriteOptions},
    private_files,
};
use tokio_util::sync::CancellationToken;

use super::shared_state::SharedHostState;
use crate::system::{
    files::{if_found, remove_if_found},
    paths::directory_name,
};

const DIRECTORY: &str = "emergency";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub type EmergencyGroups = BTreeMap<GroupName, EmergencyControl>;

pub fn read(state: &Path) -> io::Result<EmergencyGroups> {
    let mut groups = EmergencyGroups::new();
    for entry in if_found(fs::read_dir(state.join(DIRECTORY)))?.into_iter().flatten() {
        let path = entry?.path();
        if path.extension().is_some_and(|own| own == "json")
            && let Some(text) = if_found(fs::read(&path))?
        {
            let parsed = serde_json::from_slice::<EmergencyGroups>(&text);
            groups.extend(parsed.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?);
        }
    }
    Ok(groups)
}

/// Writes the group's file, or with `None` removes it.
pub fn write(state: &Path, group: &GroupName, control: Option<&EmergencyControl>) -> io::Result<()> {
    let path = state.join(DIRECTORY).join(format!("{}.json", directory_name(group.as_str())));
    let Some(control) = control else { return remove_if_found(&path) };

    private_files::create_dir_all(&state.join(DIRECTORY))?;
    let text = serde_json::to_vec(&BTreeMap::from([(group, control)]))?;
    atomic_file::write(&path, &text, &AtomicWriteOptions::default()).map_err(io::Error::other)
}

/// Applies the files that differ from the `known` ones, and saves the agent's own changes. Returns the files.
pub fn synchronize(host_state: &SharedHostState, state: &Path, known: &EmergencyGroups) -> io::Result<EmergencyGroups> {
    let found = read(state)?;
    for group in differing(known, &found) {
        tracing::warn!(%group, control = ?found.get(group), "emergency control has changed");
        host_state.set_emergency(group, found.get(group).cloned());
    }

    let current = host_state.read(|state, _| state.emergency().clone());
    for group in differing(&found, &current) {
        write(state, group, current.get(group))?;
    }
    Ok(current)
}

fn differing<'a>(one: &'a EmergencyGroups, other: &'a EmergencyGroups) -> BTreeSet<&'a GroupName> {
    one.keys().chain(other.keys()).filter(|group| one.get(*group) != other.get(*group)).collect()
}

pub async fn maintain(
    host_state: SharedHostState,
    state: PathBuf,
    mut known: EmergencyGroups,
    stop: CancellationToken,
) {
    let mut is_failing = false;
    while stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
        let (host_state, state, before) = (host_state.clone(), state.clone(), known.clone());
        let result = tokio::task::spawn_blocking(move || synchronize(&host_state, &state, &before)).await;
        let result = result.map_err(io::Error::other).flatten();

        if let Err(error) = &result
            && !is_failing
        {
            tracing::error!(%error, "cannot read or write the files of emergency control");
        }
        is_failing = result.is_err();
        known = result.unwrap_or(known);
    }
}
