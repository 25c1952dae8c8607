//! Keeps the log's list of coordinators true: takes over changed addresses, and finishes a change
//! of the voters that a dead leader has left half done.
//!
//! An address is recorded only if that very coordinator has just answered there. With another one's
//! address, the log would go to the wrong coordinator.

use std::{collections::BTreeMap, time::Duration};

use baton_log::{Estranged, Log, Node};
use baton_platform::tls::Connector;
use tokio::time::Instant;

use super::{Activation, LeaderTask};
use crate::{
    greetings::{Greeted, Greetings, Introduction, who_is_at},
    replica::Replica,
};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long one entry about the members may take.
const PATIENCE: Duration = Duration::from_secs(10);

/// Owned by one task.
pub struct Steward {
    pub log: Log<Replica>,
    pub greetings: Greetings,
    pub connector: Connector,
    pub itself: Introduction,
}

/// What the previous tick saw.
#[derive(Default)]
pub struct SeenMembership {
    /// Each greeting is handled once.
    greetings: BTreeMap<String, Instant>,
    was_joint: bool,
}

impl LeaderTask for Steward {
    const NAME: &'static str = "membership";
    const INTERVAL: Duration = LOOK_EVERY;
    type TermState = SeenMembership;

    async fn tick(&mut self, _: Activation, seen: &mut SeenMembership) -> Duration {
        // A change that is in progress takes less time than there is between two looks.
        let is_joint = self.log.status().is_joint;
        if std::mem::replace(&mut seen.was_joint, is_joint) && is_joint {
            tracing::warn!("a change of the coordinators was left half done: it is ended");
            if let Err(error) = self.log.settle_members(PATIENCE).await {
                tracing::warn!(%error, "it is still half done");
            }
        }
        self.greet_members_with_lost_disks().await;
        for greeted in self.greetings.heard() {
            if seen.greetings.insert(greeted.name.clone(), greeted.at) != Some(greeted.at) {
                self.take_over(&greeted).await;
            }
        }
        Self::INTERVAL
    }
}

impl Steward {
    /// A replacement needs the new node id. The member cannot announce it if its configuration lacks this leader.
    async fn greet_members_with_lost_disks(&self) {
        let estranged = self.log.estranged().borrow().clone();
        for (id, member) in self.log.status().members {
            if estranged.get(&id) == Some(&Estranged::Disk) {
                let address = self.log.place(id, &member.node).address;
                if let Some((name, greeting)) = who_is_at(&self.connector, &address, self.itself.greeting()).await {
                    self.greetings.note(&name, greeting);
                }
            }
        }
    }

    /// Records a member's present address, if the log has another one.
    async fn take_over(&self, greeted: &Greeted) {
        let members = self.log.status().members;
        let number = greeted.said.number;
        let Some(known) = members.get(&number).map(|member| &member.node) else { return };
        let says = Node { name: greeted.name.clone(), address: greeted.said.address.clone() };
        if *known == says || greeted.said.empty {
            return;
        }
        // Operators may know the member by the address in the log. As long as that one leads to it, it stays.
        let places = [Node { address: known.address.clone(), ..says.clone() }, says];
        for node in places {
            if !self.is_at(&node.address, greeted).await {
                continue;
            }
            if *known != node {
                match self.log.set_node(number, node.clone(), PATIENCE).await {
                    Ok(()) => tracing::info!(before = %known, now = %node, "a coordinator has another address"),
                    Err(error) => tracing::warn!(%error, %node, "a coordinator's new address was not written down"),
                }
            }
            return;
        }
    }

    async fn is_at(&self, address: &str, greeted: &Greeted) -> bool {
        let there = who_is_at(&self.connector, address, self.itself.greeting()).await;
        there.is_some_and(|(name, said)| {
            name == greeted.name && said.number == greeted.said.number && said.disk == greeted.said.disk
        })
    }
}
