//! Runs one simulated Data Mover component as a process that listens on its port until SIGTERM. Components depend on
//! each other as the real ones do. For example, a daemon without its repository accepts no jobs.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use tokio::{net::TcpListener, signal::unix::Signal};

use super::{DataMoverRepository, agent, broker, daemon, rest, side};
use crate::ports;

/// The kind and configuration of a simulated Data Mover component.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum DataMoverComponent {
    /// Accepts jobs, and writes them to its repository.
    Daemon {
        /// The name of the daemon's machine, which the daemon includes in each response.
        host: String,
        properties: PathBuf,
        broker: SocketAddr,
        repository: DataMoverRepository,
    },
    /// The REST service, which passes submitted jobs to the daemon.
    Rest { daemon: SocketAddr },
    /// The simulated ActiveMQ broker, which counts the connected Data Mover agents.
    Broker,
    /// A Data Mover agent, which does nothing but stay connected to the broker.
    Agent { broker: SocketAddr },
    /// The DSA (Data Stream Architecture) service that is bundled with Data Mover.
    Dsa,
    /// The service that monitors repository replication. Replication continues even if this service is down.
    Sync,
}

impl DataMoverComponent {
    fn port(&self) -> u16 {
        match self {
            Self::Daemon { .. } => side::DAEMON_PORT,
            Self::Rest { .. } => side::REST_PORT,
            Self::Broker => side::BROKER_PORT,
            Self::Agent { .. } => side::AGENT_PORT,
            Self::Dsa => side::DSA_PORT,
            Self::Sync => side::SYNC_PORT,
        }
    }

    /// Runs the component until SIGTERM. Calls `started` after binding the component's port. A successful bind proves
    /// that no other instance is running.
    pub async fn serve(
        self,
        address: Ipv4Addr,
        terminated: &mut Signal,
        started: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let port = ports::actual(self.port());
        let listener = TcpListener::bind((address, port)).await.with_context(|| format!("listen on {port}"))?;
        started()?;
        let work = async move {
            match self {
                Self::Daemon { host, properties, broker, repository } => {
                    daemon::serve(listener, host, &properties, broker, repository).await
                }
                Self::Rest { daemon } => rest::serve(listener, daemon).await,
                Self::Broker => broker::serve(listener).await,
                Self::Agent { broker } => agent::serve(listener, address, broker).await,
                Self::Dsa | Self::Sync => agent::listen(listener).await,
            }
        };
        tokio::select! {
            result = work => result,
            _ = terminated.recv() => Ok(()),
        }
    }
}
