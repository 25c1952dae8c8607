//! Gives each agent and coordinator its own wall clock, using libfaketime.
//!
//! libfaketime leaves two files in shared memory for each killed process. This module removes them.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};

const SHARED_MEMORY: &str = "/dev/shm";

/// The libfaketime clock offsets of all nodes.
#[derive(Debug, Clone)]
pub struct FakeClocks {
    library: PathBuf,
    root: PathBuf,
}

impl FakeClocks {
    /// Creates the fake clocks. `root` is the directory for the files that hold each node's clock offset.
    pub fn new(library: PathBuf, root: PathBuf) -> Self {
        Self { library, root }
    }

    /// Sets a node's wall clock ahead of or behind the real clock. `offset` is in seconds, such as `+3600`, `-3600` or
    /// `+0`.
    pub fn set(&self, node: &str, offset: &str) -> Result<()> {
        // Replace the file atomically, because the library reads it constantly.
        let temp_path = self.root.join("clock.new");
        fs::write(&temp_path, format!("{offset}\n"))?;
        fs::rename(temp_path, self.offset_file(node)).context("set a clock")
    }

    /// Makes `command` use the node's clock.
    pub fn apply(&self, node: &str, command: &mut Command) {
        command
            .env("LD_PRELOAD", &self.library)
            .env("FAKETIME_TIMESTAMP_FILE", self.offset_file(node))
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("FAKETIME_DONT_RESET", "1");
    }

    fn offset_file(&self, node: &str) -> PathBuf {
        self.root.join(format!("clock-{node}"))
    }
}

/// On drop, removes the libfaketime files of exited processes, including those of earlier killed tests.
#[derive(Debug)]
pub struct FaketimeCleanupGuard;

impl Drop for FaketimeCleanupGuard {
    fn drop(&mut self) {
        for entry in fs::read_dir(SHARED_MEMORY).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let process = name.strip_prefix("faketime_shm_").or_else(|| name.strip_prefix("sem.faketime_sem_"));
            if process.is_some_and(|process| !Path::new("/proc").join(process).exists()) {
                // Ignore errors, because another test may remove the same file concurrently.
                let _gone = fs::remove_file(entry.path());
            }
        }
    }
}
