//! What the agent remembers about a PgBouncer between runs, because neither its files nor its console show it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
};

use baton_agent_host::{
    action::ActionContext,
    system::{blocking, files},
};
use baton_model::{action::pgbouncer::Pooler, digest::Digest, outcome::Fault};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The probe and a step may save at the same time.
static SAVING: Mutex<()> = Mutex::new(());

/// It is empty in a dry run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolerMemory {
    /// The host of each entry that pointed to a standby while the route was in place, by name.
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

    /// Makes a change, here and in the saved copy.
    pub async fn update(
        &mut self,
        change: impl Fn(&mut Self) + Send + 'static,
        pooler: &Pooler,
        context: &ActionContext,
    ) -> Result<(), Fault> {
        let before = self.clone();
        change(self);
        let Some(path) = path(pooler, context).filter(|_| before != *self) else { return Ok(()) };
        let written = blocking::run_blocking_io(context.lookup_timeout(), move |_| {
            let _saving = SAVING.lock();
            let mut saved: Self = files::read_json(&path)?.unwrap_or_default();
            change(&mut saved);
            files::write_json(&path, &saved)
        });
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
