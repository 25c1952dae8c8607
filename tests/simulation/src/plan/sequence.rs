//! Generates random sequences of disaster recovery operations, interleaved with switchovers. Seeds from [`FIRST_SEED`]
//! up to the first site seed use these sequences.
//!
//! An operation refers to coordinators by their position in the current membership, so a sequence stays valid when an
//! operation is removed.

use serde::{Deserialize, Serialize};

use super::{PlannedEventKind, PlannedSimulationEvent, SimulationPlan};
use crate::random_streams::NamedRandomStream;

pub const FIRST_SEED: u64 = 1_000_000;
const DAY_MS: i64 = 86_400_000;

/// One step of a simulated disaster recovery sequence. Most steps cause a failure and then follow the documented
/// procedure that repairs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryOperation {
    Switchover,
    BackUp,
    /// Grows the cluster from three coordinators to five, or shrinks it from five to three.
    Resize {
        member: usize,
    },
    /// Replaces this coordinator with another machine.
    Replace {
        member: usize,
    },
    LoseDisk {
        member: usize,
    },
    /// Reverts this coordinator's disk to a snapshot taken before a switchover.
    RollBackDisk {
        member: usize,
    },
    /// Reverts all coordinators' disks to snapshots taken before a switchover.
    RollBackCluster,
    /// All other coordinators lose their disks, and this coordinator forces a quorum.
    ForceQuorum {
        member: usize,
    },
    /// All coordinators lose their disks, and this coordinator restores the last backup, however old it is.
    Restore {
        member: usize,
    },
    /// Offsets this coordinator's clock by `ms` from now on, and resets the other coordinators' clocks.
    SkewClock {
        member: usize,
        ms: i64,
    },
}

pub(super) fn plan(seed: u64) -> SimulationPlan {
    let mut chance = NamedRandomStream::of(seed, &["sequence"]);
    let mut operations = vec![RecoveryOperation::BackUp];
    for _ in 0..chance.between(3, 5) {
        if chance.one_in(2) {
            operations.push(RecoveryOperation::Switchover);
        }
        let member = chance.up_to(14) as usize;
        operations.push(match chance.up_to(11) {
            0 => RecoveryOperation::BackUp,
            1 => RecoveryOperation::Resize { member },
            2 => RecoveryOperation::Replace { member },
            3 | 4 => RecoveryOperation::LoseDisk { member },
            5 => RecoveryOperation::RollBackDisk { member },
            6 => RecoveryOperation::RollBackCluster,
            7 | 8 => RecoveryOperation::ForceQuorum { member },
            9 | 10 => RecoveryOperation::Restore { member },
            _ => RecoveryOperation::SkewClock {
                member,
                ms: *chance.pick(&[-30 * DAY_MS, -600_000, 600_000, 30 * DAY_MS]),
            },
        });
    }
    operations.push(RecoveryOperation::Switchover);
    let events = operations
        .into_iter()
        .map(|operation| PlannedSimulationEvent { tick: 0, what: PlannedEventKind::Operation(operation) });
    SimulationPlan { seed, ticks: 1, events: events.collect(), site: None, outage: None }
}
