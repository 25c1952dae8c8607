//! Backward compatibility tests. The current binaries must open all data that an earlier release wrote, accept all
//! input that it accepted, and answer the same requests.
//!
//! Each directory `tests/e2e/releases/RELEASE` holds the recording of one release. `record.tar.gz` contains identities,
//! configurations, the shipped files, and the data of three coordinators and of agents that were killed mid-task. Since
//! commit 8625b53a, it also contains a backup, a cluster restored from that backup, and an audit trail export.
//!
//! `commands.txt` lists command lines from scripts. `answers.json` and `descriptors.bin` hold the responses that the
//! release's own binaries gave for this data.
//!
//! Each release adds a directory. Never change a recording: if a test fails here, fix the product.
//!
//! The recorded keys belong to a CA that is trusted nowhere else. Its certificates are valid for a hundred years.

mod archive;
mod calls;
mod commands;
mod comparison;
mod files;
mod installation;
mod journals;
mod logs;
mod opening;
mod operations;
mod record;
mod recovery;
mod replay;

use std::{
    fs,
    path::{Path, PathBuf},
};

use commands::RecordedCommandLine;
use tempfile::TempDir;

/// The recorded data and responses of one release.
pub struct RecordedRelease {
    pub directory: PathBuf,
}

impl RecordedRelease {
    pub fn named(name: &str) -> Self {
        Self { directory: Path::new(env!("CARGO_MANIFEST_DIR")).join("releases").join(name) }
    }

    /// All recorded releases.
    pub fn recorded() -> Vec<Self> {
        let directory = Self::named("");
        let found = fs::read_dir(&directory.directory).expect("records").flatten().map(|entry| entry.path());
        let mut found: Vec<PathBuf> = found.filter(|path| path.join("record.tar.gz").exists()).collect();
        found.sort();
        assert!(!found.is_empty(), "{} has no record", directory.directory.display());
        found.into_iter().map(|directory| Self { directory }).collect()
    }

    pub fn archive(&self) -> PathBuf {
        self.directory.join("record.tar.gz")
    }

    pub fn answers(&self) -> PathBuf {
        self.directory.join("answers.json")
    }

    pub fn descriptors(&self) -> PathBuf {
        self.directory.join("descriptors.bin")
    }

    pub fn commands(&self) -> Vec<RecordedCommandLine> {
        let text = fs::read_to_string(self.directory.join("commands.txt")).expect("read commands.txt");
        RecordedCommandLine::all(&text)
    }

    /// Unpacks the release's files into a temporary directory.
    pub fn unpacked(&self) -> TempDir {
        let root = tempfile::tempdir().expect("a folder");
        archive::unpack(&self.archive(), root.path());
        root
    }
}
