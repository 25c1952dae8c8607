//! What the agent remembers about a PgBouncer between runs, because neither its files nor its console show it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
};

use baton_model::{action::pgbouncer::Pooler, digest::Digest, outcome::Fault};
use serde::{Deserialize, Serialize};

use crate::{
    action::ActionContext,
    host::{blocking, files},
};

/// It is empty in a probe or a dry run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolerMemory {
    /// The host of each entry that pointed to a standby when a move began, by name.
    pub pinned: BTreeMap<String, String>,
    /// The same for those that pointed to the primary.
    pub followers: BTreeMap<String, String>,
    /// The databases that a step has paused. One from the entry `*` is not listed while it has no client, but stays paused.
    pub paused: BTreeSet<String>,
}

impl PoolerMemory {
    pub async fn load(pooler: &Pooler, context: &ActionContext) -> Result<Self, Fault> {
        let Some(path) = path(pooler, context) else { return Ok(Self::default()) };
        let read = blocking::run_blocking_io(context.lookup_timeout(), move |_| files::read_json(&path));
        Ok(read.await.map_err(|error| fault("read", &error))?.unwrap_or_default())
    }

    /// Saves `new`, unless it is the same.
    pub async fn update(&mut self, new: Self, pooler: &Pooler, context: &ActionContext) -> Result<(), Fault> {
        let Some(path) = path(pooler, context).filter(|_| new != *self) else { return Ok(()) };
        self.clone_from(&new);
        let written = blocking::run_blocking_io(context.lookup_timeout(), move |_| files::write_json(&path, &new));
        written.await.map_err(|error| fault("save", &error))
    }
}

fn path(pooler: &Pooler, context: &ActionContext) -> Option<PathBuf> {
    let digest = Digest::of(&(&pooler.socket_dir, pooler.port));
    Some(context.group_directory()?.join(format!("pgbouncer-{}.json", digest.short())))
}

fn fault(verb: &str, error: &io::Error) -> Fault {
    let message = format!("cannot {verb} the agent's notes on PgBouncer's entries: {error}");
    Fault::new(btn::ORIGINAL_FILE_IO, message, "Check the disk of the agent's state directory, then retry the step.")
}
