//! Backward compatibility tests. The current binaries must open all data that an earlier release wrote, accept all
//! input that it accepted, and answer the same requests.
//!
//! Each release adds a directory `tests/e2e/releases/RELEASE` with a recording of that release. Never change a
//! recording: if a test fails here, fix the product.
//!
//! `record.tar.gz` holds an installation whose agents were killed in the middle of a task. It contains the
//! certificates, the configurations, the files that shipped with the release, and the data of the agents and three
//! coordinators. Since commit 8625b53a, it also contains a backup, a cluster restored from that backup, and an audit
//! trail export. Since commit 23d87247, it contains the schemas of group and runbook files. Since commit
//! 99d06aab, it contains the logs of the earlier recordings after an upgrade to the release.
//!
//! `commands.txt` lists command lines that users' scripts may contain. `answers.json` holds the responses that the
//! release's own binaries gave for this data. Only the newest release has `descriptors.bin`, with its protobuf
//! descriptors, and `manual.tar.gz`.
//!
//! The recorded keys belong to a CA that is trusted nowhere else. Its certificates are valid for a hundred years.

mod archive;
mod automation;
mod calls;
mod commands;
mod comparison;
mod emergency;
mod file_keys;
mod files;
mod floor;
mod installation;
mod journals;
mod logs;
mod opening;
mod operations;
mod postgresql_1;
mod products;
mod record;
mod recovery;
mod replay;
mod unattended;
mod upgrade_steps;
mod upgraded;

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

    /// The release suite has time to replay only this release.
    pub fn newest() -> Self {
        Self::named("99d06aab")
    }

    pub fn before_newest() -> impl Iterator<Item = Self> {
        Self::recorded().into_iter().filter(|release| release.directory != Self::newest().directory)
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
        RecordedCommandLine::all(&upgrade_steps::update_commands(&text))
    }

    /// Unpacks the release's files into a temporary directory.
    pub fn unpacked(&self) -> TempDir {
        let root = tempfile::tempdir().expect("a folder");
        archive::unpack(&self.archive(), root.path());
        root
    }
}
