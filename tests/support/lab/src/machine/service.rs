//! The definition of a simulated service. Test setup writes it to a JSON file, which the service's process reads at
//! startup.

use std::{net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};

/// The name and behaviour of a simulated service.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SimulatedServiceDefinition {
    /// The service's name, as used in `service NAME start`.
    pub name: String,
    pub work: SimulatedServiceKind,
}

/// The behaviour of a simulated service's process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum SimulatedServiceKind {
    /// An HTTP application. `GET /` returns 200 while all dependencies are available and all sub-services are running,
    /// and otherwise 503 with the reason. `GET /NAME` reports on one sub-service.
    Application {
        port: u16,
        /// The names of the sub-services, which `service NAME status` can query individually. They start in order, and
        /// each waits until all dependencies are available. They run until the whole service stops.
        parts: Vec<String>,
        needs: Vec<ServiceDependency>,
        /// How long each sub-service takes to start, in milliseconds. For a service without sub-services, this is its
        /// own startup time.
        warm_up_ms: u64,
    },
    /// A simulated SQL Server instance. It counts as started once it listens.
    SqlServer { world: PathBuf, instance: String },
    /// A component of Genesys Framework.
    Genesys(crate::genesys::GenesysComponent),
    /// The application of the site lab, which writes to PostgreSQL.
    Web,
    /// A component of Teradata Data Mover.
    DataMover(crate::data_mover::DataMoverComponent),
}

/// A dependency that a service cannot work without.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ServiceDependency {
    /// A TCP port that must accept connections.
    Tcp { address: SocketAddr },
    /// A database that must be writable on one of these SQL Server instances.
    Writable { any_of: Vec<SocketAddr>, database: String, user: String, password: String },
    /// An HTTP endpoint that must return 200.
    Http { address: SocketAddr, path: String },
}

impl SimulatedServiceDefinition {
    /// Creates an application that has only a health endpoint.
    pub fn application(name: &str, port: u16) -> Self {
        let work = SimulatedServiceKind::Application { port, parts: Vec::new(), needs: Vec::new(), warm_up_ms: 0 };
        Self { name: name.to_owned(), work }
    }

    /// Adds a dependency to an application.
    #[must_use]
    pub fn with_dependency(mut self, need: ServiceDependency) -> Self {
        if let SimulatedServiceKind::Application { needs, .. } = &mut self.work {
            needs.push(need);
        }
        self
    }

    /// Adds sub-services to an application.
    #[must_use]
    pub fn with_parts(mut self, names: &[&str], each_ms: u64) -> Self {
        if let SimulatedServiceKind::Application { parts, warm_up_ms, .. } = &mut self.work {
            *parts = names.iter().map(|name| (*name).to_owned()).collect();
            *warm_up_ms = each_ms;
        }
        self
    }

    /// Returns the names of the sub-services.
    pub fn parts(&self) -> &[String] {
        match &self.work {
            SimulatedServiceKind::Application { parts, .. } => parts,
            SimulatedServiceKind::SqlServer { .. }
            | SimulatedServiceKind::Genesys(_)
            | SimulatedServiceKind::Web
            | SimulatedServiceKind::DataMover(_) => &[],
        }
    }
}
