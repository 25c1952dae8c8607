//! The endpoints through which clients reach a group's primary.

use baton_model::ids::{ComponentName, HostRole};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientEndpointView {
    pub kind: ClientEndpointKind,
    /// Empty if an expression computes it for each host.
    pub address: String,
    /// The component that reports the endpoint's health.
    pub component: Option<ComponentName>,
    /// The role of the shared hosts that run the endpoint.
    pub role: Option<HostRole>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientEndpointKind {
    Pooler,
    DnsName,
    Listener,
    VirtualIp,
    /// A kind from a newer coordinator.
    #[serde(other)]
    Other,
}
