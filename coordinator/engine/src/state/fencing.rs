//! How a group's primary is fenced, and the suspension of its lease.
//!
//! A suspension is committed before the agent learns of it, and the host is trusted again only after its agent has
//! stored the end. So the coordinators never rely on a lease that the agent does not enforce.

use std::collections::BTreeSet;

use baton_model::{
    group::{FencingMode, Lease},
    ids::HostName,
    time::TimeSpan,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Group;

/// How long a confirmation of the role is valid in a group without `automatic.unreachable_after`.
const CONFIRMATION_TIMEOUT: TimeSpan = TimeSpan::from_secs(2);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeaseSuspensionState {
    /// The lease holders whose agents may leave their components running without a lease.
    pub hosts: BTreeSet<HostName>,
    /// The Raft log index of the last change of `hosts`.
    pub index: u64,
    /// Whether an operator has paused the group with `--keep-running`.
    pub is_requested: bool,
}

impl Group {
    fn fencing_mode(&self) -> Option<FencingMode> {
        self.definition.replication.as_ref().map(|rule| rule.fencing)
    }

    /// Whether the synchronous standbys fence the primary, which then needs no lease.
    pub fn is_fenced_by_standbys(&self) -> bool {
        self.definition.lease.is_none() && self.fencing_mode() == Some(FencingMode::Standbys)
    }

    /// Whether the role may move as soon as the standbys keep the old primary from committing.
    pub fn has_quorum_fencing(&self) -> bool {
        self.is_fenced_by_standbys() || self.fencing_mode() == Some(FencingMode::Quorum)
    }

    /// The host of the primary's server, in a group with a `replication` section.
    pub fn primary_database_host(&self) -> Option<&HostName> {
        self.definition.replication.as_ref()?.hosts.get(&self.primary)
    }

    /// How long a primary without a lease may rely on a confirmation of its role.
    pub fn confirmation_timeout(&self) -> TimeSpan {
        self.definition.replication.as_ref().and_then(|rule| rule.unreachable_after).unwrap_or(CONFIRMATION_TIMEOUT)
    }

    /// How long after their last contact with a confirmed leader the agents accept orders. `None` if there is no limit.
    pub fn order_lifetime(&self) -> Option<TimeSpan> {
        match self.is_fenced_by_standbys() {
            true => Some(Lease::timeouts_without_lease(self.confirmation_timeout()).lasts),
            false => self.definition.lease.as_ref().map(|rule| rule.lease.lasts),
        }
    }
}
