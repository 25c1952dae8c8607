//! Keeps the lists of lost Slony rows on this host after the run ends, because the Slony log that they come from is
//! dropped soon afterwards. A retried rejoin finds no Slony log and uses the archived list. Each list is synced to disk
//! before its task finishes.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use baton_agent_host::{action::ActionContext, system::files::read_json};
use baton_model::digest::Digest;
use baton_platform::atomic_file::fsync_path;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{LastAppliedSync, lists::run_blocking};
use crate::slony::node::SlonyNode;

/// The archived summary of one database's lost rows.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ArchivedLostRows {
    /// The OID of the Slony schema from which the lost rows were read.
    pub schema_oid: i64,
    pub entry: Value,
    /// The id of the oldest transaction whose changes may be missing from the list. It is `None` in lists written by
    /// older agents.
    #[serde(default)]
    pub horizon: Option<i64>,
}

/// The files of one archived list of lost rows.
pub(super) struct LostRowsArchive {
    directory: PathBuf,
    name: String,
}

impl LostRowsArchive {
    /// Locates the archive for this node and last applied SYNC. Returns `None` if the host has no directory for the
    /// group.
    pub fn of(node: &SlonyNode, last_sync: &LastAppliedSync, context: &ActionContext) -> Option<Self> {
        let directory = context.group_directory()?.join("lost-rows");
        let identity =
            (&node.name, &node.database, node.cluster.name(), last_sync.origin, last_sync.seqno, &last_sync.snapshot);
        Some(Self { directory, name: Digest::of(&identity).to_string() })
    }

    pub fn read(&self) -> io::Result<Option<ArchivedLostRows>> {
        read_json(&self.path("json"))
    }

    /// Copies the finished SQL and CSV lists of lost rows from the task's directory into the archive.
    pub async fn store(self, record: ArchivedLostRows, task_directory: &Path, database: &str) -> io::Result<()> {
        let (directory, database) = (task_directory.to_owned(), database.to_owned());
        run_blocking(move || self.write_files(&record, &directory, &database)).await
    }

    /// Writes the SQL and CSV files first and the JSON summary last. The archive counts as complete only once the
    /// summary exists.
    fn write_files(&self, record: &ArchivedLostRows, task_directory: &Path, database: &str) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        for kind in ["sql", "csv"] {
            let (from, to) = (task_directory.join(file_name(database, kind)), self.path(kind));
            let temp_path = self.path(&format!("{kind}.new"));
            fs::copy(&from, &temp_path)?;
            fsync_path(&temp_path)?;
            fs::rename(&temp_path, &to)?;
        }
        let temp_path = self.path("json.new");
        let mut file = File::create(&temp_path)?;
        file.write_all(&serde_json::to_vec_pretty(record)?)?;
        file.sync_all()?;
        fs::rename(&temp_path, self.path("json"))?;
        fsync_path(&self.directory)
    }

    /// Returns the paths of the archive's SQL file and CSV file.
    pub fn files(&self) -> [PathBuf; 2] {
        ["sql", "csv"].map(|kind| self.path(kind))
    }

    fn path(&self, kind: &str) -> PathBuf {
        self.directory.join(format!("{}.{kind}", self.name))
    }
}

/// Returns the file name of a list of lost rows, for example `lost-rows-fdb.sql`.
pub(super) fn file_name(database: &str, kind: &str) -> String {
    format!("lost-rows-{database}.{kind}")
}
