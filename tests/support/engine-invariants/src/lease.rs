//! Invariant: in a group with a lease, the primary role moves only after the lease has ended on every host of the old
//! primary. Also, no host is recorded as both trusted and not trusted to fence itself when its lease expires.

use std::collections::BTreeSet;

use baton_model::ids::HostName;

use baton_engine::{
    lease::hosts_to_fence,
    level::FeatureLevel,
    state::{ReplicatedState, run::StepStatus},
};

pub(super) fn check(before: &ReplicatedState, after: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    for (name, group) in &after.groups {
        if let Some(host) = group
            .holding
            .iter()
            .find(|host| group.doubted.contains_key(*host) || group.suspension.hosts.contains(*host))
        {
            violations.push(format!("{name}: {host} is both a confirmed and an unconfirmed lease holder"));
        }
    }
    for (name, group) in &before.groups {
        let Some(now) = after.groups.get(name).filter(|now| now.primary != group.primary) else { continue };
        let required: BTreeSet<&HostName> = hosts_to_fence(group).collect();
        // Skip the check while the primary is unconfirmed after disaster recovery. Confirming the primary only records
        // a change that has already happened.
        if required.is_empty() || group.unsettled.is_some() {
            continue;
        }
        // Older clusters (below feature level 3) did not wait for any lease once an operator had overridden the lease
        // check, so there is nothing to verify. In newer clusters the override covers only unreachable hosts, and the
        // end of each lease is still recorded.
        let runs = after.runs.values().filter(|run| run.id.group == *name && run.id.number == now.last_run);
        if group.has_quorum_fencing() && runs.clone().any(|run| !run.replication.fenced_by.is_empty()) {
            continue;
        }
        if before.level < FeatureLevel(3) && runs.into_iter().any(|run| run.overridden("lease").is_some()) {
            continue;
        }
        // The log entry that moves the primary role also records the end of the last lease. So exactly one lease must
        // still be outstanding in the state before that entry.
        let run = before.open_run(name);
        let waits = run.into_iter().flat_map(|run| run.steps.values()).find_map(|step| match &step.verdict {
            StepStatus::AwaitsLease { ended, .. } => Some(ended),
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
