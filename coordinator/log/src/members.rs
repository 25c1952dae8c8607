//! Changes of the cluster's members: who belongs to it, who votes, and at which address each one is.
//!
//! Each change is an entry of the log, and may be half done when its leader dies. Another set of
//! voters takes two entries, and between them a majority of both sets is needed. openraft does not
//! finish such a change by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::raft::Precondition;
use openraft::{AsyncRuntime, ChangeMembers};

use crate::application::Application;
use crate::error::Error;
use crate::log::Log;
use crate::raft::Node;
use crate::status::MembershipVersion;

impl<A: Application, R: AsyncRuntime> Log<A, R> {
    /// Adds a node without a vote, which is the first step of adding a coordinator. The node gets
    /// the log from then on, and [`crate::Member::matched`] says how far it is.
    pub async fn add_learner(&self, id: u64, node: Node, deadline: Duration) -> Result<(), Error> {
        self.change(ChangeMembers::AddNodes(BTreeMap::from([(id, node)])), deadline).await
    }

    /// Takes a node without a vote out of the cluster.
    pub async fn remove_learner(&self, id: u64, deadline: Duration) -> Result<(), Error> {
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id])), deadline).await
    }

    /// Makes exactly these nodes the voters. They must be members already, and a voter that is not
    /// among them leaves the cluster.
    pub async fn change_members(&self, voters: BTreeSet<u64>, deadline: Duration) -> Result<(), Error> {
        self.change(ChangeMembers::ReplaceAllVoters(voters), deadline).await
    }

    /// The same, but refused if the members have changed since `based_on`, because it would undo that change.
    pub async fn change_members_if(
        &self,
        based_on: MembershipVersion,
        voters: BTreeSet<u64>,
        deadline: Duration,
    ) -> Result<(), Error> {
        self.change_if(Some(based_on), ChangeMembers::ReplaceAllVoters(voters), deadline).await
    }

    /// Records the present address of a member. The caller must have seen the member answer there:
    /// with another node's address, the log would go to the wrong one.
    pub async fn set_node(&self, id: u64, node: Node, deadline: Duration) -> Result<(), Error> {
        self.change(ChangeMembers::SetNodes(BTreeMap::from([(id, node)])), deadline).await
    }

    /// Finishes a change of the voters that was left half done ([`crate::Status::is_joint`]). The
    /// new voters are those that were wanted.
    pub async fn settle_members(&self, deadline: Duration) -> Result<(), Error> {
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new()), deadline).await
    }

    async fn change(&self, change: ChangeMembers<u64, Node>, deadline: Duration) -> Result<(), Error> {
        self.change_if(None, change, deadline).await
    }

    /// If the deadline passes, the change may still happen: look at the members.
    async fn change_if(
        &self,
        based_on: Option<MembershipVersion>,
        change: ChangeMembers<u64, Node>,
        deadline: Duration,
    ) -> Result<(), Error> {
        let unchanged = based_on.map(|version| Precondition::LastMembershipLogId { last_membership_log_id: version.0 });
        match tokio::time::timeout(deadline, self.inner.raft.change_membership_if(change, false, unchanged)).await {
            Err(_) => Err(Error::Timeout("the membership change")),
            Ok(Err(error)) => Err(Error::from_change(error)),
            Ok(Ok(_)) => Ok(()),
        }
    }
}
