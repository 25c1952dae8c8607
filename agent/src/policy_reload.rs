//! Reloads the policy on request, and reports policy files that are invalid.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    policy::Policy,
    state::shared_state::SharedHostState,
    system::{blocking, file_permissions},
};

const POLICY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Replaces `policy` if the files are valid. Otherwise returns why it stays as it is.
pub fn reload(policy: &ArcSwap<Policy>, path: &Path) -> Option<String> {
    if let Some(warning) = file_permissions::find_insecure_path(path) {
        tracing::warn!("{warning}");
    }
    match Policy::load(path) {
        Ok(new) => {
            new.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
            policy.store(Arc::new(new));
            None
        }
        Err(error) => {
            tracing::warn!(%error, "cannot reload the policy; keeping the previous one");
            Some(error.to_string())
        }
    }
}

pub async fn report_errors(mut errors: watch::Receiver<Option<String>>, host_state: SharedHostState) {
    while errors.changed().await.is_ok() {
        host_state.set_policy_error(errors.borrow_and_update().clone());
    }
}

/// Reports invalid policy files before they keep the agent from starting. The policy in force does not change.
pub async fn check_policy_files(path: PathBuf, host_state: SharedHostState, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(POLICY_CHECK_INTERVAL)).await.is_some() {
        let path = path.clone();
        let check = blocking::run_blocking_io(POLICY_CHECK_INTERVAL, move |call| {
            call.enter(&path)?;
            Ok(Policy::load(&path).err().map(|error| error.to_string()))
        });
        if let Ok(error) = check.await {
            host_state.set_policy_error(error);
        }
    }
}
