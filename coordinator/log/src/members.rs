//! Cluster membership changes: members, voters and their addresses.
//!
//! Each change is a log entry, and may be incomplete when the leader dies. Replacing a voter takes two entries, and
//! in between (joint consensus) a majority of both sets is required. openraft does not finish an interrupted change
//! automatically.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::raft::Precondition;
use openraft::{AsyncRuntime, ChangeMembers};

use crate::application::RaftApplication;
use crate::error::RaftLogError;
use crate::log::RaftLog;
use crate::raft::RaftNode;
use crate::status::MembershipVersion;

impl<A: RaftApplication, R: AsyncRuntime> RaftLog<A, R> {
    /// Adds a non-voting node, the first step of adding a coordinator. The node then receives the log, and
    /// [`crate::Member::matched`] shows its progress.
    pub async fn add_learner(&self, id: u64, node: RaftNode, deadline: Duration) -> Result<(), RaftLogError> {
        self.change(ChangeMembers::AddNodes(BTreeMap::from([(id, node)])), deadline).await
    }

    /// Removes a non-voting node from the cluster.
    pub async fn remove_learner(&self, id: u64, deadline: Duration) -> Result<(), RaftLogError> {
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id])), deadline).await
    }

    /// Replaces the set of voters. The new voters must already be members. Voters not in the set are removed from the
    /// cluster.
    pub async fn change_members(&self, voters: BTreeSet<u64>, deadline: Duration) -> Result<(), RaftLogError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters), deadline).await
    }

    /// Like [`Self::change_members`], but fails if the membership is no longer at version `based_on`. This prevents the
    /// call from undoing a concurrent membership change.
    pub async fn change_members_if(
        &self,
        based_on: MembershipVersion,
        voters: BTreeSet<u64>,
        deadline: Duration,
    ) -> Result<(), RaftLogError> {
        self.change_if(Some(based_on), ChangeMembers::ReplaceAllVoters(voters), deadline).await
    }

    /// Updates a member's address. The caller must have verified that the member responds there, or the log could be
    /// replicated to the wrong node.
    pub async fn set_node(&self, id: u64, node: RaftNode, deadline: Duration) -> Result<(), RaftLogError> {
        self.change(ChangeMembers::SetNodes(BTreeMap::from([(id, node)])), deadline).await
    }

    /// Completes an interrupted joint consensus change ([`crate::RaftStatus::is_joint`]), using the originally requested
    /// voters.
    pub async fn finish_joint_change(&self, deadline: Duration) -> Result<(), RaftLogError> {
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), deadline).await
    }

    async fn change(&self, change: ChangeMembers<u64, RaftNode>, deadline: Duration) -> Result<(), RaftLogError> {
        self.change_if(None, change, deadline).await
    }

    /// Changes the membership. If `based_on` is given, the membership must still have that version. After a timeout the
    /// change may still take effect, so the caller must check the membership.
    async fn change_if(
        &self,
        based_on: Option<MembershipVersion>,
        change: ChangeMembers<u64, RaftNode>,
        deadline: Duration,
    ) -> Result<(), RaftLogError> {
        let unchanged = based_on.map(|version| Precondition::LastMembershipLogId { last_membership_log_id: version.0 });
        match tokio::time::timeout(deadline, self.inner.raft.change_membership_if(change, false, unchanged)).await {
            Err(_) => Err(RaftLogError::Timeout("the membership change")),
            Ok(Err(error)) => Err(RaftLogError::from_change(error)),
            Ok(Ok(_)) => Ok(()),
        }
    }
}
