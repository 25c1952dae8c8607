//! Repairs the Raft membership: records changed addresses, and completes a joint consensus change that a failed leader
//! left unfinished.
//!
//! An address is recorded only if the same coordinator has just responded there. A wrong address would send the log to
//! the wrong coordinator.

use std::{collections::BTreeMap, time::Duration};

use baton_log::{PeerQuarantineReason, RaftLog, RaftNode};
use baton_platform::tls::MtlsConnector;
use tokio::time::Instant;

use crate::{
    leader_task::{LeaderTask, LeaderTaskActivation},
    peers::discovery::{CoordinatorAddressAnnouncer, PeerAnnouncement, PeerAnnouncements, identify_peer},
    state::replica::StateReplica,
};

const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for committing one membership change.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The leader task that repairs the Raft membership.
pub struct MembershipRepairTask {
    pub log: RaftLog<StateReplica>,
    pub announcements: PeerAnnouncements,
    pub connector: MtlsConnector,
    pub announcer: CoordinatorAddressAnnouncer,
}

/// The membership state that the repair task remembers from its previous tick.
#[derive(Default)]
pub struct MembershipRepairState {
    /// For each peer, the time of the last address announcement that was processed, so that none is processed twice.
    handled_announcements: BTreeMap<String, Instant>,
    was_joint: bool,
}

impl LeaderTask for MembershipRepairTask {
    const NAME: &'static str = "membership";
    const INTERVAL: Duration = TICK_INTERVAL;
    type TermState = MembershipRepairState;

    async fn tick(&mut self, _: LeaderTaskActivation, previous: &mut MembershipRepairState) -> Duration {
        // Complete a joint consensus change only if it was already pending at the previous tick. An uninterrupted
        // membership change finishes faster than that.
        let is_joint = self.log.status().is_joint;
        if std::mem::replace(&mut previous.was_joint, is_joint) && is_joint {
            tracing::warn!("completing an interrupted membership change");
            if let Err(error) = self.log.finish_joint_change(MEMBERSHIP_CHANGE_TIMEOUT).await {
                tracing::warn!(%error, "failed to complete the membership change");
            }
        }
        self.contact_members_with_lost_disks().await;
        for announcement in self.announcements.recent() {
            if previous.handled_announcements.insert(announcement.name.clone(), announcement.at)
                != Some(announcement.at)
            {
                self.update_address(&announcement).await;
            }
        }
        Self::INTERVAL
    }
}

impl MembershipRepairTask {
    /// Contacts members that have lost their disks, in order to learn their new node ids. Such a member normally
    /// announces its new id itself, but cannot do so if its configuration does not list this leader.
    async fn contact_members_with_lost_disks(&self) {
        let quarantined = self.log.quarantined().borrow().clone();
        for (id, member) in self.log.status().members {
            if quarantined.get(&id) == Some(&PeerQuarantineReason::DiskReplaced) {
                let address = self.log.effective_address(id, &member.node).address;
                if let Some((name, announcement)) =
                    identify_peer(&self.connector, &address, self.announcer.announcement()).await
                {
                    self.announcements.record(&name, announcement);
                }
            }
        }
    }

    /// Records a member's current address if the Raft membership has a different one.
    async fn update_address(&self, announcement: &PeerAnnouncement) {
        let members = self.log.status().members;
        let number = announcement.message.number;
        let Some(recorded) = members.get(&number).map(|member| &member.node) else { return };
        let announced = RaftNode { name: announcement.name.clone(), address: announcement.message.address.clone() };
        if *recorded == announced || announcement.message.empty {
            return;
        }
        // Try the address in the Raft membership first, and the newly announced one second. Keep the old address as
        // long as the member still responds there, because operators may rely on it.
        let candidates = [RaftNode { address: recorded.address.clone(), ..announced.clone() }, announced];
        for node in candidates {
            if !self.responds_at(&node.address, announcement).await {
                continue;
            }
            if *recorded != node {
                match self.log.set_node(number, node.clone(), MEMBERSHIP_CHANGE_TIMEOUT).await {
                    Ok(()) => tracing::info!(before = %recorded, now = %node, "updated a coordinator's address"),
                    Err(error) => tracing::warn!(%error, %node, "failed to record a coordinator's new address"),
                }
            }
            return;
        }
    }

    async fn responds_at(&self, address: &str, announcement: &PeerAnnouncement) -> bool {
        let responder = identify_peer(&self.connector, address, self.announcer.announcement()).await;
        responder.is_some_and(|(name, response)| {
            name == announcement.name
                && response.number == announcement.message.number
                && response.disk == announcement.message.disk
        })
    }
}
