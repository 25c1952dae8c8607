//! Detects group configurations in which nothing fences the old primary after a role change.
//!
//! A new group without fencing is rejected. A group that is already stored keeps working.

use std::fmt;

use super::{FailoverPolicyMode, Group};
use crate::ids::{ComponentName, MemberName};

/// A configuration problem in a group, such as a split-brain risk that the file does not explicitly accept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupConfigIssue {
    /// `BTN-00NN`, see [`code`].
    pub code: &'static str,
    /// The key path from the root of the file.
    pub key_path: Vec<String>,
    /// A description of the problem.
    pub message: String,
    /// How to fix it.
    pub remedy: String,
}

impl GroupConfigIssue {
    pub fn new(code: &'static str, key_path: &[&str], message: String, remedy: impl Into<String>) -> Self {
        Self { code, key_path: key_path.iter().map(|key| (*key).to_owned()).collect(), message, remedy: remedy.into() }
    }

    /// Whether `other` is the same issue, possibly from another version of the file. The message is ignored.
    pub fn is_same(&self, other: &GroupConfigIssue) -> bool {
        self.code == other.code && self.key_path == other.key_path
    }
}

impl fmt::Display for GroupConfigIssue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}; {}", self.code, self.message, self.remedy)
    }
}

impl Group {
    /// Whether the synchronous standbys fence the primary, which then needs no lease.
    pub fn is_fenced_by_standbys(&self) -> bool {
        self.lease.is_none()
            && self.replication.as_ref().is_some_and(|section| section.fencing == super::FencingMode::Standbys)
    }

    /// Returns the problems that could leave the old primary unfenced, most important first. Empty if the old primary
    /// is fenced or the risk is accepted.
    pub fn fencing_gaps(&self) -> Vec<GroupConfigIssue> {
        let unused = self.components.iter().filter(|(_, component)| component.stop.is_some() && !component.exclusive);
        self.unfenced_failover().into_iter().chain(unused.map(|(name, _)| unused_stop(name))).collect()
    }

    /// Detects automatic failover after which the old primary could keep serving.
    fn unfenced_failover(&self) -> Option<GroupConfigIssue> {
        let policy = self.failover_policy()?;
        if policy.mode != FailoverPolicyMode::On || policy.two_primaries.is_some() || self.is_fenced_by_standbys() {
            return None;
        }
        let (reason, remedy) = if self.lease.is_none() {
            let remedy =
                "add a lease (lease: 15s) and set exclusive: true on each component that must run only on the primary";
            ("the group has no lease".to_owned(), remedy)
        } else {
            // Check only the members that an automatic failover could move the primary role away from. That excludes
            // the policy's fixed target (`to`).
            let left = self.members.keys().filter(|member| policy.fixed_target() != Some(*member));
            let unfenced: Vec<&str> =
                left.filter(|member| !self.has_exclusive(member)).map(MemberName::as_str).collect();
            if unfenced.is_empty() {
                return None;
            }
            let remedy = "set exclusive: true on each component there that must run only on the primary";
            (format!("no component is exclusive on {}", unfenced.join(", ")), remedy)
        };
        let message =
            format!("automatic failover is on, but nothing fences an old primary that is still running: {reason}");
        let remedy =
            format!("{remedy}; or, to accept a temporary split brain, set two_primaries: accepted under automatic");
        Some(GroupConfigIssue::new(btn::UNFENCED, &["automatic", "mode"], message, remedy))
    }

    /// Whether lease expiry would stop any component on the member's hosts.
    fn has_exclusive(&self, member: &MemberName) -> bool {
        let mut exclusive = self.components.values().filter(|component| component.exclusive);
        exclusive.any(|component| !self.hosts_of(member, &component.on).is_empty())
    }
}

/// Builds the issue for a component that has a `stop` action but is not primary-only (`exclusive`). Agents stop only
/// primary-only components automatically, so they would not use the action.
fn unused_stop(name: &ComponentName) -> GroupConfigIssue {
    let message = format!(
        "component {:?} defines \"stop\", but agents never use it because the component is not exclusive",
        name.as_str()
    );
    let remedy = "set exclusive: true so that it runs only on the primary, or remove \"stop\"";
    GroupConfigIssue::new(btn::UNUSED_STOP, &["components", name.as_str(), "stop"], message, remedy)
}
