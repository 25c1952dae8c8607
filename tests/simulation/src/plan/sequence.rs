//! Random sequences of recovery operations, with switchovers in between. Seeds from [`FIRST_SEED`] on give these.
//!
//! An operation names coordinators by their position among the members at that time, so that a sequence stays valid
//! when an operation is taken out.

use serde::{Deserialize, Serialize};

use super::{Event, Plan, What};
use crate::chance::Chance;

pub const FIRST_SEED: u64 = 1_000_000;
const DAY_MS: i64 = 86_400_000;

/// A failure, together with the documented procedure that repairs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    Switchover,
    BackUp,
    /// Grows the cluster from three members to five, or shrinks it to three.
    Resize {
        member: usize,
    },
    /// Another machine takes the member's place.
    Replace {
        member: usize,
    },
    LoseDisk {
        member: usize,
    },
    /// The member's disk is reverted to before a switchover.
    RollBackDisk {
        member: usize,
    },
    /// All disks are reverted to before a switchover.
    RollBackCluster,
    /// All other members lose their disks.
    ForceQuorum {
        member: usize,
    },
    /// All disks are lost, and the member restores the last backup, however old it is.
    Restore {
        member: usize,
    },
    /// The member's clock is wrong from now on, and all others are right.
    SkewClock {
        member: usize,
        ms: i64,
    },
}

pub(super) fn plan(seed: u64) -> Plan {
    let mut chance = Chance::of(seed, &["sequence"]);
    let mut operations = vec![Operation::BackUp];
    for _ in 0..chance.between(3, 5) {
        if chance.one_in(2) {
            operations.push(Operation::Switchover);
        }
        let member = chance.up_to(14) as usize;
        operations.push(match chance.up_to(11) {
            0 => Operation::BackUp,
            1 => Operation::Resize { member },
            2 => Operation::Replace { member },
            3 | 4 => Operation::LoseDisk { member },
            5 => Operation::RollBackDisk { member },
            6 => Operation::RollBackCluster,
            7 | 8 => Operation::ForceQuorum { member },
            9 | 10 => Operation::Restore { member },
            _ => Operation::SkewClock { member, ms: *chance.pick(&[-30 * DAY_MS, -600_000, 600_000, 30 * DAY_MS]) },
        });
    }
    operations.push(Operation::Switchover);
    let events = operations.into_iter().map(|operation| Event { tick: 0, what: What::Operation(operation) });
    Plan { seed, ticks: 1, events: events.collect() }
}
