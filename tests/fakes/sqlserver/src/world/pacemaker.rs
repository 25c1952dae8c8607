//! Simulates Pacemaker managing an availability group of cluster type EXTERNAL. Pacemaker promotes one replica and
//! demotes any other replica that reports itself as primary.
//!
//! The behaviour follows the `monitor` operation of Microsoft's resource agent (microsoft/mssql-server-ha). If the
//! group is unmanaged, as after `pcs resource unmanage`, nothing prevents a split brain.

use super::group::{AvailabilityGroupClusterType, AvailabilityReplica};
use super::{ProcessStates, SimulationState};

impl SimulationState {
    /// Simulates `pcs resource manage`. From now on, Pacemaker expects the current primary to keep its role.
    pub fn manage(&mut self, group: &str) {
        if let Some(found) = self.groups.get_mut(group) {
            found.owner = found.replicas.iter().find(|(_, replica)| replica.is_primary()).map(|(name, _)| name.clone());
        }
    }

    /// Simulates `pcs resource move … --master`. Pacemaker demotes the current primary and then promotes `to`.
    pub fn move_primary(&mut self, group: &str, to: &str) {
        let Some(found) = self.groups.get_mut(group) else { return };
        let from = found.owner.replace(to.to_owned());
        if let Some(from) = from.filter(|from| from != to) {
            self.become_secondary(group, &from);
        }
        let now = self.clock;
        self.promote(group, to, None, false, now);
    }

    /// Simulates Pacemaker's monitor operation. A primary that Pacemaker did not promote is taken offline and restarted
    /// as a secondary. If the replica that Pacemaker promoted is no longer primary, Pacemaker treats it as failed and
    /// promotes it again.
    pub(super) fn monitor(&mut self, group: &str, now: i64, alive: &ProcessStates) {
        let Some(found) =
            self.groups.get(group).filter(|found| found.cluster == AvailabilityGroupClusterType::External)
        else {
            return;
        };
        let Some(expected) = found.owner.clone() else { return };
        let is_primary = |replica: &AvailabilityReplica| replica.is_primary() && !replica.taken_offline;
        let rogue_primaries: Vec<String> = found
            .replicas
            .iter()
            .filter(|(name, replica)| **name != expected && is_primary(replica) && self.is_running(alive, name))
            .map(|(name, _)| name.clone())
            .collect();
        for rogue_primary in &rogue_primaries {
            self.become_secondary(group, rogue_primary);
        }
        let failed =
            self.replica(&expected, group).is_some_and(|replica| !is_primary(replica) && replica.change.is_none());
        if failed && self.is_running(alive, &expected) {
            self.promote(group, &expected, None, false, now);
        }
    }
}
