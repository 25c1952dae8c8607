//! Invariant: with a lease, the role leaves the primary only after every holder's lease has ended. No holder is both
//! confirmed and unconfirmed.

use std::collections::BTreeSet;

use baton_model::ids::HostName;

use crate::{
    assign::lease_holders,
    level::GatedClusterFeature,
    state::{ReplicatedState, run::StepVerdict},
};

pub(super) fn check(before: &ReplicatedState, after: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    for (name, group) in &after.groups {
        if let Some(host) = group.holding.iter().find(|host| group.doubted.contains_key(*host)) {
            violations.push(format!("{name}: {host} is both a confirmed and an unconfirmed lease holder"));
        }
    }
    for (name, group) in &before.groups {
        let Some(now) = after.groups.get(name).filter(|now| now.primary != group.primary) else { continue };
        let required: BTreeSet<&HostName> = lease_holders(group).collect();
        // Skip the check while the primary is unconfirmed, because confirming it only records where the role already
        // was.
        if required.is_empty() || group.unsettled.is_some() {
            continue;
        }
        // Before feature level 3, a lease override covered all hosts of the run. From that level on it covers only
        // unreachable hosts, which are recorded individually.
        let runs = after.runs.values().filter(|run| run.id.group == *name && run.id.number == now.last_run);
        if !before.level.has(GatedClusterFeature::LeaseOverridePerHost)
            && runs.into_iter().any(|run| run.overridden("lease").is_some())
        {
            continue;
        }
        // The entry that moves the role ends the last lease. All other leases ended earlier.
        let run = before.open_run(name);
        let waits = run.into_iter().flat_map(|run| run.steps.values()).find_map(|step| match &step.verdict {
            StepVerdict::AwaitsLease { ended, .. } => Some(ended),
            _ => None,
        });
        let missing = waits.map(|ended| required.iter().filter(|host| !ended.contains_key(**host)).count());
        if missing != Some(1) {
            violations.push(format!(
                "{name}: {} became primary after {}, with {missing:?} leases of {} not ended",
                now.primary,
                group.primary,
                required.len()
            ));
        }
    }
    violations
}
