//! SQL Server support for tests: simulated instances that run as services of a simulated machine, a SQL client, and a
//! continuous writer.
//!
//! The tests do not use Baton's own SQL Server client, so that they check Baton's work independently.

pub mod client;
pub mod process;
pub mod writer;

pub use client::{SqlServerEndpoint, SqlServerSession};
pub use writer::SqlServerWriter;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Result;
pub use baton_sqlserver::control::{
    AvailabilityGroupSpec, AvailabilityReplicaSpec, ReceivedSqlRequest, SqlServerSimulationBuilder,
    SqlServerSimulationController,
};
pub use baton_sqlserver::{control, disk, world};

use crate::machine::{SimulatedServiceDefinition, SimulatedServiceKind};

/// The name of the SQL Server service on a simulated machine.
pub const SERVICE: &str = "mssqlserver";
/// The port of the instances.
pub const PORT: u16 = 1433;

/// A set of simulated SQL Server instances, with access to the simulator's state.
#[derive(Debug, Clone)]
pub struct SqlServerInstances {
    directory: PathBuf,
    control: SqlServerSimulationController,
}

impl SqlServerInstances {
    /// Creates the instances without starting them, replacing any earlier ones in the directory.
    pub fn create(directory: &Path, world: &SqlServerSimulationBuilder) -> Result<Self> {
        if directory.exists() {
            std::fs::remove_dir_all(directory)?;
        }
        let control = world.create(directory, unix_ms())?;
        Ok(Self { directory: directory.to_owned(), control })
    }

    /// Returns the service definition that lets a machine run this instance with `service mssqlserver start`.
    pub fn service(&self, instance: &str) -> SimulatedServiceDefinition {
        let work = SimulatedServiceKind::SqlServer { world: self.directory.clone(), instance: instance.to_owned() };
        SimulatedServiceDefinition { name: SERVICE.to_owned(), work }
    }

    /// The simulator's control handle, for reading state and injecting faults.
    pub fn control(&self) -> &SqlServerSimulationController {
        &self.control
    }

    /// Returns the SQL requests that an instance received and whose text contains `needle`. The match ignores case and
    /// differences in whitespace. Each request's timestamp is in Unix milliseconds.
    pub fn requests_containing(&self, instance: &str, needle: &str) -> Vec<ReceivedSqlRequest> {
        let plain = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
        let needle = plain(needle);
        self.control.received(instance).into_iter().filter(|request| plain(&request.text).contains(&needle)).collect()
    }
}

/// An instance's address on its machine.
pub fn at(machine: &crate::machine::SimulatedMachine) -> SocketAddr {
    machine.at(PORT)
}

fn unix_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
