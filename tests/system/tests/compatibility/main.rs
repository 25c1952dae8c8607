//! Whatever users have must go on working. Today's programs open everything that a release wrote, accept everything
//! that it accepted, and answer the same requests.
//!
//! Each folder `tests/compatibility/RELEASE` in the repository is the record of one release. `record.tar.gz` has the
//! data of three coordinators and of agents that were killed during their work, identities, configurations, and the
//! shipped files. From 8625b53a on it also has a backup, a cluster that was restored from it, and an export of the
//! audit trail. `commands.txt` has command lines from scripts. `answers.json` and `descriptors.bin` have the answers of
//! the release's own programs for that data. Each release adds a folder, and no folder is ever changed: if a test fails
//! here, the product must be corrected.
//!
//! The keys in a record belong to an authority that nobody else trusts. Its certificates are valid for a hundred years.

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
mod retelling;

use std::{
    fs,
    path::{Path, PathBuf},
};

use commands::Line;
use tempfile::TempDir;

/// The record of one release.
pub struct Release {
    pub folder: PathBuf,
}

impl Release {
    pub fn named(name: &str) -> Self {
        Self { folder: Path::new(env!("CARGO_MANIFEST_DIR")).join("../compatibility").join(name) }
    }

    /// The records of all releases.
    pub fn recorded() -> Vec<Self> {
        let folder = Self::named("");
        let found = fs::read_dir(&folder.folder).expect("records").flatten().map(|entry| entry.path());
        let mut found: Vec<PathBuf> = found.filter(|path| path.join("record.tar.gz").exists()).collect();
        found.sort();
        assert!(!found.is_empty(), "{} has no record", folder.folder.display());
        found.into_iter().map(|folder| Self { folder }).collect()
    }

    pub fn archive(&self) -> PathBuf {
        self.folder.join("record.tar.gz")
    }

    pub fn answers(&self) -> PathBuf {
        self.folder.join("answers.json")
    }

    pub fn descriptors(&self) -> PathBuf {
        self.folder.join("descriptors.bin")
    }

    pub fn commands(&self) -> Vec<Line> {
        let text = fs::read_to_string(self.folder.join("commands.txt")).expect("what scripts say");
        Line::all(&text)
    }

    /// Unpacks its files into a folder of the test.
    pub fn unpacked(&self) -> TempDir {
        let root = tempfile::tempdir().expect("a folder");
        archive::unpack(&self.archive(), root.path());
        root
    }
}
