//! Accounts for the leases that a primary's agent grants itself in failsafe mode.
//!
//! The leader does not see those extensions. When it learns that they have ended, it records one full lease from that
//! moment, as if it had granted it.

use std::collections::HashMap;

use baton_engine::{command::LogCommand, state::FailsafeFence};
use baton_model::{
    group::Lease,
    ids::{GroupName, HostName, RunId},
    replication::ReplicationPosition,
};

use super::FencingContext;

/// For each lease holder, the stop of replication from which this leader counts its last lease.
#[derive(Default)]
pub(super) struct ReplicationStops(HashMap<(RunId, HostName), ReplicationPosition>);

impl ReplicationStops {
    /// Starts the wait for each stop that is new. If a target's position has changed, it has replicated in between.
    pub(super) fn observe(&mut self, context: &FencingContext<'_>) {
        let stops: HashMap<_, _> = context.log.with(|replica| {
            let holders = replica
                .state
                .groups
                .iter()
                .flat_map(|(name, group)| group.replication.failsafe.keys().map(move |host| (name, group, host)));
            let stops = holders.filter_map(|(name, group, host)| {
                let run = replica.state.open_run(name)?;
                let FailsafeFence::TargetStopped(position) = group.failsafe_fence(host, Some(run)) else { return None };
                Some(((run.id.clone(), host.clone()), position))
            });
            stops.collect()
        });
        for ((run, host), _) in stops.iter().filter(|(key, position)| self.0.get(key) != Some(position)) {
            record_last_extension(context, &run.group, host);
        }
        self.0 = stops;
    }

    /// Returns the reason why `host` may hold a lease that the leader has not recorded.
    pub(super) fn risk(&self, context: &FencingContext<'_>, name: &GroupName, host: &HostName) -> Option<String> {
        context.log.with(|replica| {
            let run = replica.state.open_run(name);
            match replica.state.groups.get(name)?.failsafe_fence(host, run) {
                FailsafeFence::NotNeeded => None,
                FailsafeFence::Missing(reason) => Some(reason),
                FailsafeFence::TargetStopped(position) => {
                    let observed = run.and_then(|run| self.0.get(&(run.id.clone(), host.clone())));
                    (observed != Some(&position)).then(|| "the wait for its lease has not started yet".to_owned())
                }
            }
        })
    }
}

/// Call this before proposing `commands`. An agent may have extended its lease with an earlier list of standbys until
/// the moment when it confirmed the current list.
pub(super) fn record_confirmations(context: &FencingContext<'_>, commands: &[LogCommand]) {
    for command in commands {
        let LogCommand::RecordHolding { group, host, .. } = command else { continue };
        let has_lists = context
            .log
            .with(|replica| replica.state.groups.get(group).is_some_and(|group| group.has_unconfirmed_failsafe(host)));
        if has_lists {
            record_last_extension(context, group, host);
        }
    }
}

fn record_last_extension(context: &FencingContext<'_>, name: &GroupName, host: &HostName) {
    let leases: Vec<Lease> = context.log.with(|replica| {
        let group = replica.state.groups.get(name).into_iter();
        let rules = group.flat_map(|group| group.definition.lease.iter().chain(&group.lease_before));
        rules.map(|rule| rule.lease).collect()
    });
    for lease in &leases {
        context.lease_renewal.record_grant(name, host, lease);
    }
}
