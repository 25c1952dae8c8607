//! The `replication` section of a group file: which standbys confirm commits, and how an old primary is fenced.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::{HostRole, MemberName};

/// Makes the coordinators manage synchronous replication, and verify that a promotion loses no acknowledged commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Replication")]
pub struct ManagedReplication {
    /// The host role of the database servers. Each member has exactly one host with this role.
    pub on: HostRole,
    /// Which standbys confirm each commit. Default: any one, unless `keep_synchronous` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub synchronous: Option<SynchronousSettings>,
    /// Without `synchronous`, keep the number of synchronous standbys that the primary has, which may be 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_synchronous: bool,
    /// How an unreachable primary is fenced. Default: `lease`.
    #[serde(default)]
    pub fencing: FencingMode,
    /// Keep the primary running without coordinators, while every standby confirms it.
    #[serde(default)]
    pub failsafe_mode: bool,
    /// The replication slots that the standbys keep copies of. With `postgresql`, set `permanent_slots` in `vars`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permanent_slots: Vec<String>,
}

/// The settings of quorum commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Synchronous")]
pub struct SynchronousSettings {
    /// The number of standbys that confirm each commit, if that many are available. Default: 1.
    #[serde(default = "one")]
    #[schemars(range(min = 0, max = 16))]
    pub count: u8,
    /// Commits block while fewer standbys than this are available. Default: 0, which falls back to asynchronous
    /// replication.
    #[serde(default)]
    #[schemars(range(min = 0, max = 16))]
    pub min: u8,
    /// The members that may be synchronous standbys, and may be promoted automatically. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub candidates: Vec<MemberName>,
    /// Where the synchronous standbys are, relative to the current primary. While too few are available there, the
    /// others are used too. Default: `any`.
    #[serde(default, skip_serializing_if = "SynchronousSite::is_any")]
    pub site: SynchronousSite,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SynchronousSite {
    #[default]
    Any,
    /// Commits are fast, and survive the loss of a host.
    Same,
    /// Commits survive the loss of a site.
    Other,
}

impl SynchronousSite {
    pub fn is_any(&self) -> bool {
        *self == Self::Any
    }
}

fn one() -> u8 {
    1
}

impl Default for SynchronousSettings {
    fn default() -> Self {
        Self { count: one(), min: 0, candidates: Vec::new(), site: SynchronousSite::Any }
    }
}

impl SynchronousSettings {
    pub fn is_candidate(&self, member: &MemberName) -> bool {
        self.candidates.is_empty() || self.candidates.contains(member)
    }
}

/// The condition under which the primary role leaves an unreachable primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Fencing")]
pub enum FencingMode {
    /// Its lease has expired, so it has stopped.
    #[default]
    Lease,
    /// Too few standbys remain connected to it to confirm a commit. It may serve stale reads until its lease expires.
    Quorum,
    /// Like `quorum`, for a group without a lease. If its standbys cannot fence it, an operator must vouch that it is off.
    /// With a lease, this means `lease`.
    Standbys,
}
