//! Locates third-party binaries that the benchmarks compare with Baton. Does not install them.

use std::path::PathBuf;

/// Finds a binary on `PATH`.
pub fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|directory| directory.join(name)).find(|program| program.is_file())
}
