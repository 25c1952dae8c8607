//! SQL Server in the labs: simulated instances as services of machines, the lab's own client, and a client that writes
//! all the time.
//!
//! The lab does not use Baton's own SQL Server client, so that it checks Baton's work independently.

pub mod client;
pub mod process;
pub mod writer;

pub use client::{Endpoint, Session};
pub use writer::Writer;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Result;
pub use baton_sqlserver::control::{Control, GroupPlan, Received, ReplicaPlan, WorldBuilder};
pub use baton_sqlserver::{control, disk, world};

use crate::machine::{Service, Work};

/// The service's name on its machine.
pub const SERVICE: &str = "mssqlserver";
/// The port of the instances.
pub const PORT: u16 = 1433;

/// A set of simulated instances: its directory, and access to its real state.
#[derive(Debug, Clone)]
pub struct Instances {
    directory: PathBuf,
    control: Control,
}

impl Instances {
    /// Creates the instances and removes earlier ones in the same place. None runs yet.
    pub fn create(directory: &Path, world: &WorldBuilder) -> Result<Self> {
        if directory.exists() {
            std::fs::remove_dir_all(directory)?;
        }
        let control = world.create(directory, unix_ms())?;
        Ok(Self { directory: directory.to_owned(), control })
    }

    /// The instance as a machine's service: `service mssqlserver start`.
    pub fn service(&self, instance: &str) -> Service {
        let work = Work::SqlServer { world: self.directory.clone(), instance: instance.to_owned() };
        Service { name: SERVICE.to_owned(), work }
    }

    /// Reads the real state of the instances, and causes faults.
    pub fn control(&self) -> &Control {
        &self.control
    }

    /// The requests to an instance that have this text, ignoring case and blanks. Times are in Unix milliseconds.
    pub fn asked(&self, instance: &str, words: &str) -> Vec<Received> {
        let plain = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
        let words = plain(words);
        self.control.received(instance).into_iter().filter(|one| plain(&one.text).contains(&words)).collect()
    }
}

/// An instance's address on its machine.
pub fn at(machine: &crate::machine::Machine) -> SocketAddr {
    machine.at(PORT)
}

/// Replaces every occurrence of `from`. It is an error if there is none.
pub(crate) fn replace_in_file(path: &Path, from: &str, to: &str) -> Result<()> {
    let text = std::fs::read_to_string(path)?;
    anyhow::ensure!(text.contains(from), "{} does not contain {from:?}", path.display());
    Ok(std::fs::write(path, text.replace(from, to))?)
}

fn unix_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
