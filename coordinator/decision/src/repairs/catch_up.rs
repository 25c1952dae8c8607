//! The built-in repair that retries owed steps, and performs skipped steps when their host is back.

use std::collections::BTreeMap;

use baton_engine::state::RepairTarget;
use baton_model::{group::RepairDefinition, ids::HostName, runbook::CATCH_UP};

use crate::GroupSnapshot;

/// Returns the repair, if the group has steps that it can perform.
///
/// Each attempt takes either the owed steps or those of one host, and they take turns, so that a step that keeps failing
/// neither blocks nor repeats the others.
pub(super) fn find(snapshot: &GroupSnapshot) -> Option<(RepairTarget, RepairDefinition)> {
    let group = snapshot.group();
    let repair = RepairTarget { name: CATCH_UP.parse().ok()?, member: group.primary.clone() };
    let hosts = group.skipped.iter().filter(|(_, work)| !work.is_held).map(|(host, _)| host);
    let hosts = hosts.filter(|host| group.definition.hosts.contains(*host) && snapshot.observed.is_connected(host));
    let candidates: Vec<Option<&HostName>> =
        group.retriable_steps().iter().map(|_| None).chain(hosts.map(Some)).collect();
    let host = candidates.get(usize::try_from(group.last_run).ok()?.checked_rem(candidates.len())?)?;
    // A runbook of the group with that name replaces the built-in one, and would not clear the steps.
    let rule = group.repair_rule(&repair.name).filter(|_| !group.definition.runbooks.contains_key(&repair.name))?;
    let definition = RepairDefinition {
        when: "steps of an earlier run are outstanding".to_owned(),
        holds_for: Default::default(),
        priority: rule.priority,
        rate_limit: rule.rate_limit,
        runbook: None,
        inputs: BTreeMap::from_iter(host.map(|host| ("host".to_owned(), host.to_string()))),
    };
    Some((repair, definition))
}
