//! Keeps the history of the probes across restarts of the agent.
//!
//! It is not in the journal, because a full disk is one reason for the agent to stop a component. The file is
//! overwritten in place, which needs no free space. If it is lost, every probe is trusted and nothing is restarted.

use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use tokio_util::sync::CancellationToken;

use super::shared_state::SharedHostState;
use crate::host_state::StoredProbeHistory;

const FILE: &str = "probe-history.json";
/// The file is padded to a multiple of this, so that it has room to grow.
const BLOCK_BYTES: usize = 8192;

/// Reads the history that the previous process left in the state directory.
pub fn restore(host_state: &SharedHostState, state: &Path) {
    let read =
        fs::read(state.join(FILE)).and_then(|text| Ok(serde_json::from_slice::<Vec<StoredProbeHistory>>(&text)?));
    match read {
        Ok(stored) => host_state.restore_history(&stored),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(%error, "cannot read {FILE}"),
    }
}

/// Saves every change, and once more when `stop` is cancelled.
pub async fn maintain(host_state: SharedHostState, state: PathBuf, stop: CancellationToken) {
    let mut changes = host_state.watch_changes();
    let mut saved = None;
    loop {
        let is_last = stop.is_cancelled();
        let history = host_state.read(|state, _| state.stored_history());
        if saved.as_ref() != Some(&history) {
            saved = Some(history.clone());
            let path = state.join(FILE);
            let written = tokio::task::spawn_blocking(move || write(&path, &history)).await;
            if let Err(error) = written.map_err(io::Error::other).flatten() {
                tracing::warn!(%error, "cannot write {FILE}");
            }
        }

        if is_last {
            return;
        }
        // The channel stays open, because `host_state` owns its sender.
        stop.run_until_cancelled(changes.changed()).await;
    }
}

fn write(path: &Path, history: &[StoredProbeHistory]) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
    let mut text = serde_json::to_vec(history)?;
    text.resize(text.len().next_multiple_of(BLOCK_BYTES).max(file.metadata()?.len() as usize), b' ');
    file.write_all(&text)?;
    file.sync_data()
}
