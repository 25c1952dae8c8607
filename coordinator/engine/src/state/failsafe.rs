//! Failsafe mode: the standbys whose confirmations let a primary's agent extend its own lease.
//!
//! The agent needs a confirmation from every standby in its list. Its lease therefore runs out once one of them has
//! stopped replication. An unreachable agent may still use an earlier list, so only a standby that is in all such lists
//! can fence it.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    action::{
        ActionSpec, Capability,
        ReplicaOperation::{ResumeReplication, StopReplication},
    },
    ids::{HostName, MemberName},
    replication::{ReplicaState, ReplicationPosition},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Group, Run};
use crate::lease::lease_holders;

/// The failsafe standbys of one host that holds the lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailsafeStandbys {
    /// The list in the host's role assignment. With an empty list, the agent does not extend its lease.
    pub assigned: BTreeSet<HostName>,
    /// The Raft log index at which `assigned` last changed.
    pub index: u64,
    /// The standbys that are in all the earlier lists that the agent may still use, if there are such lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier: Option<BTreeSet<HostName>>,
}

impl FailsafeStandbys {
    /// Returns the standbys without which the agent cannot extend its lease, or `None` if it cannot extend it at all.
    pub fn required(&self) -> Option<BTreeSet<HostName>> {
        match (&self.earlier, self.assigned.is_empty()) {
            (earlier, true) => earlier.clone(),
            (None, false) => Some(self.assigned.clone()),
            (Some(earlier), false) => Some(earlier & &self.assigned),
        }
    }

    fn assign(&mut self, standbys: BTreeSet<HostName>, index: u64) {
        if standbys != self.assigned {
            *self = Self { earlier: self.required(), assigned: standbys, index };
        }
    }
}

/// What a run has done to keep a lease holder from extending its lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FailsafeFence {
    /// Only the coordinators can renew the host's lease.
    NotNeeded,
    /// The run's target has stopped replication at this position, and the host needs its confirmation.
    TargetStopped(ReplicationPosition),
    /// The host may keep extending its lease, for this reason.
    Missing(String),
}

impl Group {
    /// Returns whether `run` keeps `host` from extending its lease in failsafe mode.
    pub fn failsafe_fence(&self, host: &HostName, run: Option<&Run>) -> FailsafeFence {
        let Some(required) = self.replication.failsafe.get(host).and_then(FailsafeStandbys::required) else {
            return FailsafeFence::NotNeeded;
        };
        let missing = |reason: String| FailsafeFence::Missing(format!("failsafe mode may keep it running: {reason}"));
        let target = run.and_then(|run| self.definition.replication.as_ref()?.hosts.get(run.plan.new.as_ref()?));
        let Some((run, target)) = run.zip(target) else {
            return missing("no standby has stopped replication".to_owned());
        };
        if !required.contains(target) {
            return missing(format!("its agent may not count {target} among its standbys"));
        }
        match final_position(run, target) {
            Some(position) => FailsafeFence::TargetStopped(position.clone()),
            None => missing(format!("{target} has not reported a final position to replica.stop_replication")),
        }
    }

    /// Whether `host` may still use an earlier list of failsafe standbys.
    pub fn has_unconfirmed_failsafe(&self, host: &HostName) -> bool {
        self.replication.failsafe.get(host).is_some_and(|standbys| standbys.earlier.is_some())
    }

    /// Records that the agent on `host` follows the role assignment with this index. Returns whether that is news.
    pub(crate) fn confirm_failsafe(&mut self, host: &HostName, index: u64) -> bool {
        let standbys = self.replication.failsafe.get_mut(host).filter(|standbys| index >= standbys.index);
        standbys.is_some_and(|standbys| standbys.earlier.take().is_some())
    }

    /// Brings the failsafe standbys up to date after the log entry with this index.
    pub(crate) fn update_failsafe(&mut self, index: u64) {
        let desired = self.desired_failsafe_standbys();
        if desired.is_none() && self.replication.failsafe.is_empty() {
            return;
        }
        let mut before = std::mem::take(&mut self.replication.failsafe);
        let updated = lease_holders(self).filter_map(|host| {
            let mut standbys = before.remove(host).unwrap_or_default();
            let own = desired.iter().filter(|(primary, _)| primary == host).flat_map(|(_, standbys)| standbys);
            standbys.assign(own.cloned().collect(), index);
            standbys.required().map(|_| (host.clone(), standbys))
        });
        self.replication.failsafe = updated.collect();
    }

    /// Returns the primary's database host and the standbys that it should be assigned, if failsafe mode is on.
    fn desired_failsafe_standbys(&self) -> Option<(HostName, BTreeSet<HostName>)> {
        self.definition.lease.as_ref()?;
        let rule = self.definition.replication.as_ref().filter(|rule| rule.failsafe_mode)?;
        let primary = rule.hosts.get(&self.primary)?;
        let is_standby = |member: &MemberName| *member != self.primary && !self.standings.contains_key(member);
        let standbys = || rule.hosts.iter().filter(|(member, _)| is_standby(member)).map(|(_, host)| host);
        let sampled = self.samples.values().flatten();
        let sampled: BTreeMap<&HostName, ReplicaState> =
            sampled.filter_map(|(host, kept)| Some((host, ReplicaState::from_result(&kept.latest.data)?))).collect();
        let streams_from = |host: &HostName, upstream: &HostName| {
            sampled.get(upstream).is_some_and(|state| state.downstreams.contains(host.as_str()))
        };
        // The primary cannot see what a cascading standby has received. A former primary's last sample lists standbys
        // too, but those do not cascade.
        let is_cascading = |host: &HostName| {
            let mut relays = standbys().filter(|relay| sampled.get(relay).is_some_and(|state| !state.is_primary));
            !streams_from(host, primary) && relays.any(|relay| streams_from(host, relay))
        };
        Some((primary.clone(), standbys().filter(|host| !is_cascading(host)).cloned().collect()))
    }
}

/// Returns the position at which `host` has stopped replication, unless a later step may have resumed it.
fn final_position<'a>(run: &'a Run, host: &HostName) -> Option<&'a ReplicationPosition> {
    let tasks = run.plan.steps().filter_map(|step| run.steps.get(&step.id)).flat_map(|step| &step.tasks);
    // An action that only follows reports no replica state, so the stored state would still look final.
    let changes_upstream = |spec: &ActionSpec| {
        matches!(spec.replica, Some(StopReplication | ResumeReplication)) || spec.has(Capability::Follows)
    };
    let last = tasks.filter(|task| task.host == *host && task.attempt > 0 && changes_upstream(task.spec())).last()?;
    let state = run.replication.replicas.get(host).filter(|_| last.spec().replica == Some(StopReplication))?;
    state.position.as_ref().filter(|_| state.is_final)
}
