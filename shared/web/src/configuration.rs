//! The `[http]` table of agent.toml and coordinator.toml.

use std::net::SocketAddr;

use serde::Deserialize;

/// Settings of the HTTP listener for health checks and metrics, from the `[http]` table. The listener is disabled if
/// the table is absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpConfig {
    /// IP address and port. There is no TLS or authentication: any client that can connect can read group and member
    /// names.
    pub listen: SocketAddr,
    /// Serves Prometheus metrics at `/metrics`. Off by default, because they expose host and database names.
    #[serde(default)]
    pub metrics: bool,
}
