//! The result of `host.discover`, the check with which `baton init` learns what runs on a host.
//!
//! The check is not in the action catalogue, so a group file cannot use it and only admins see its result. The result
//! contains no command lines, file contents or passwords.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::outcome::Fault;

/// The name under which a coordinator requests the check from an agent.
pub const DISCOVER_CHECK: &str = "host.discover";

/// A coordinator's response for one host. A host that cannot be inspected does not fail the request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiscoveryResponse {
    Found(HostDiscovery),
    Error(Fault),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HostDiscovery {
    /// The local address from which the host reaches the coordinator.
    pub address: Option<IpAddr>,
    /// The running PostgreSQL servers.
    pub postgresql: Vec<DiscoveredPgServer>,
    /// One error for each running PostgreSQL server that could not be inspected.
    pub postgresql_errors: Vec<Fault>,
    /// The names of running programs that promote PostgreSQL servers, such as `patroni`.
    pub failover_managers: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DiscoveredPgServer {
    /// The major version.
    pub version: u32,
    /// The name that `pg_lsclusters` lists, such as `main`. `None` if Debian's tools do not manage the server.
    pub cluster: Option<String>,
    /// The data directory.
    pub data: String,
    /// Whether the postmaster's arguments contain the data directory, so that a probe can identify the process by it.
    pub arguments_contain_data: bool,
    /// The systemd service of the postmaster. `None` if it was started in another way.
    pub service: Option<String>,
    /// The file name and the directory of the postmaster's program.
    pub program: String,
    pub bin_dir: String,
    pub port: u16,
    /// The system identifier, as a string because JSON tools round 64-bit numbers.
    pub system: String,
    /// `None` for a primary.
    pub standby: Option<DiscoveredPgStandby>,
    /// The addresses of the clients that stream WAL from this server.
    pub downstream: Vec<IpAddr>,
    /// The local address from which the host reaches the server's upstream, or else its first downstream client.
    pub replication_address: Option<IpAddr>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DiscoveredPgStandby {
    /// The upstream's `HOST:PORT`, or `None` if the standby is not streaming.
    pub upstream: Option<String>,
    /// The role in `primary_conninfo`.
    pub user: Option<String>,
    /// Whether `primary_conninfo` has `sslmode=verify-full`.
    pub verifies_host_name: bool,
}
