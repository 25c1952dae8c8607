//! The open-files limit of this process and its children.

use anyhow::{Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the limit to `needed`, or fails if the hard limit is too low.
pub fn raise_open_files(needed: u64) -> Result<()> {
    let now = getrlimit(Resource::Nofile);
    if now.current.is_none_or(|current| current >= needed) {
        return Ok(());
    }
    ensure!(
        now.maximum.is_none_or(|maximum| maximum >= needed),
        "the benchmark needs {needed} open files, but the hard limit is {}: raise it (ulimit -Hn)",
        now.maximum.unwrap_or_default()
    );
    setrlimit(Resource::Nofile, Rlimit { current: Some(needed), maximum: now.maximum })?;
    Ok(())
}
