//! A host's role in a group, as the agent or coordinator reports it to the HTTP endpoints.

use std::time::Duration;

use async_trait::async_trait;
use serde::Serialize;
use serde_with::skip_serializing_none;

/// How long a host may still be reported as primary after a quorum of coordinators last confirmed its role. The period
/// spans several agent heartbeats, so that a load balancer does not drop the host after one lost heartbeat.
pub const UNCONFIRMED_MAX: Duration = Duration::from_secs(15);

/// One host's role in a group, as returned by the HTTP health check endpoints.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HostRoleStatus {
    pub group: String,
    /// True if the host is part of the group member that is currently primary. If the group uses a lease, the host's
    /// lease must also be valid.
    pub primary: bool,
    /// The name of the group member that this host belongs to, if any.
    pub member: Option<String>,
    pub epoch: u64,
    /// Remaining lease time, if the group uses a lease.
    pub lease_left_ms: Option<u64>,
    /// Why the host does not have the requested role.
    pub why_not: Option<String>,
    /// True if the host may be primary, but that is unconfirmed. Such a host fails both the primary and the standby
    /// health check.
    #[serde(skip)]
    pub in_doubt: bool,
}

/// Supplies the data for the HTTP endpoints. Implemented by the agent and by the coordinator. Its methods must return
/// current data quickly.
#[async_trait]
pub trait HostRoleProvider: Send + Sync + 'static {
    /// Returns the role of `host` in the group, or of the local host if `host` is `None`. Reads only in-memory state.
    /// Returns `None` if the group or host is unknown.
    async fn role_status(&self, group: &str, host: Option<&str>) -> Option<HostRoleStatus>;
    /// Checks that the group's database server on this host accepts writes. Called only on a primary.
    async fn check_writable(&self, _group: &str) -> Result<(), String> {
        Err("only the host's agent can check whether its server accepts writes".to_owned())
    }
    /// Checks that the group's database server on this host is a standby that replicates within `max_lag`.
    async fn check_readable(&self, _group: &str, _max_lag: Duration) -> Result<(), String> {
        Err("only the host's agent can check its server's replication lag".to_owned())
    }
    /// Checks the health of this process. The error is the reason it is unhealthy.
    async fn healthy(&self) -> Result<(), String>;
    /// Returns the formatted metrics, or `None` if they are disabled.
    async fn metrics(&self) -> Option<String> {
        None
    }
}
