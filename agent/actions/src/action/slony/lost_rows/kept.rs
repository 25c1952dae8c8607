//! Keeps lists of lost rows on this host beyond the run, because their source is dropped soon after. A rejoin that is
//! tried again finds no log and needs the earlier list. The list is on the disk before the task that made it ends.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
};

use baton_model::digest::Digest;
use baton_platform::atomic_file::settle;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Mark, lists::beside};
use crate::action::{Context, slony::node::Node};

/// The result for one database.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Kept {
    /// The oid of the schema that was read.
    pub schema_oid: i64,
    pub entry: Value,
    /// The oldest transaction whose changes the list may lack. Lists of older agents have none.
    #[serde(default)]
    pub horizon: Option<i64>,
}

/// The files of one list.
pub(super) struct Place {
    directory: PathBuf,
    name: String,
}

impl Place {
    /// The place is named by the node and the evidence. `None` if the host has no directory for it.
    pub fn of(node: &Node, mark: &Mark, context: &Context) -> Option<Self> {
        let directory = context.group_directory()?.join("lost-rows");
        let about = (&node.name, &node.database, node.cluster.name(), mark.origin, mark.seqno, &mark.snapshot);
        Some(Self { directory, name: Digest::of(&about).to_string() })
    }

    pub fn read(&self) -> io::Result<Option<Kept>> {
        match fs::read(self.path("json")) {
            Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Keeps the lists of a task that has finished them.
    pub async fn keep(self, kept: Kept, task_directory: &Path, database: &str) -> io::Result<()> {
        let (directory, database) = (task_directory.to_owned(), database.to_owned());
        beside(move || self.put(&kept, &directory, &database)).await
    }

    /// Writes the lists first, and last the file that makes them valid.
    fn put(&self, kept: &Kept, task_directory: &Path, database: &str) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        for kind in ["sql", "csv"] {
            let (from, to) = (task_directory.join(file_name(database, kind)), self.path(kind));
            let beside = self.path(&format!("{kind}.new"));
            fs::copy(&from, &beside)?;
            settle(&beside)?;
            fs::rename(&beside, &to)?;
        }
        let beside = self.path("json.new");
        let mut file = File::create(&beside)?;
        file.write_all(&serde_json::to_vec_pretty(kept)?)?;
        file.sync_all()?;
        fs::rename(&beside, self.path("json"))?;
        settle(&self.directory)
    }

    /// The SQL and the CSV file.
    pub fn files(&self) -> [PathBuf; 2] {
        ["sql", "csv"].map(|kind| self.path(kind))
    }

    fn path(&self, kind: &str) -> PathBuf {
        self.directory.join(format!("{}.{kind}", self.name))
    }
}

/// For example `lost-rows-fdb.sql`.
pub(super) fn file_name(database: &str, kind: &str) -> String {
    format!("lost-rows-{database}.{kind}")
}
