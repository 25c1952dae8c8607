//! Emergency control: an operator runs a host's service, and Baton changes nothing there.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ids::{Epoch, MemberName},
    time::Moment,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EmergencyControl {
    /// By the host's clock.
    pub since: Moment,
    /// The local user and the reason.
    pub cause: String,
    /// Set if the agent has found its standby promoted by hand. Emergency control then ends with this epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted_in: Option<Epoch>,
}

/// The coordinators' record of a host under emergency control.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EmergencyHost {
    pub member: MemberName,
    pub control: EmergencyControl,
    /// Whether the coordinators have seen an exclusive component running there since they recorded the host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_served: bool,
}
