//! Backward compatibility tests: the current binaries must open everything that a release wrote, accept everything that
//! it accepted, and answer the same requests.
//!
//! Each directory `tests/e2e/releases/RELEASE` in the repository is the recording of one release. `record.tar.gz` has
//! the data of three coordinators and of agents that were killed mid-task, identities, configurations, and the shipped
//! files. Since 8625b53a it also has a backup, a cluster restored from it, and an audit trail export. `commands.txt`
//! has command lines from scripts. `answers.json` and `descriptors.bin` have the responses of the release's own
//! binaries for that data. Each release adds a directory, and none is ever changed: if a test fails here, fix the
//! product.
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

use commands::CommandLine;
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

    pub fn commands(&self) -> Vec<CommandLine> {
        let text = fs::read_to_string(self.directory.join("commands.txt")).expect("what scripts say");
        CommandLine::all(&text)
    }

    /// Unpacks the release's files into a temporary directory.
    pub fn unpacked(&self) -> TempDir {
        let root = tempfile::tempdir().expect("a folder");
        archive::unpack(&self.archive(), root.path());
        root
    }
}
