//! Lists everything that a group can ask each of its hosts to do, so that `baton policy` can derive the hosts' policies.
//!
//! Validation checks only representative hosts and directions. This module must miss none, so it plans every scenario
//! for every host.

use std::{collections::BTreeMap, sync::Arc};

use baton_model::{
    action::Action,
    group::Group,
    ids::{HostName, MemberName, RunbookName},
    outcome::Fault,
    runbook::Runbook,
};
use serde_json::Value;

use crate::GroupPlanningState;

mod monitoring;
mod placeholder;
mod possible_values;
mod scenario;
mod scopes;
mod steps;
mod tasks;

pub use placeholder::{display_placeholders, format_pattern, has_placeholder, replace_epochs};

/// Something that a host may be asked to do.
#[derive(Debug, Clone, PartialEq)]
pub enum HostOperation {
    /// An action. Values that are known only during a run are placeholders: see [`has_placeholder`].
    Action(Arc<Action>),
    /// An action whose host is known only during a run, so that this host may never receive it.
    PossibleAction(Arc<Action>),
    /// Adding a start condition to this service.
    StartCondition(String),
    /// An action that cannot be determined offline, with the reason.
    Unresolved(String),
}

/// The operations of each host, each with its origin, such as `runbook failover` or `component writes`.
#[derive(Debug, Default)]
pub struct GroupOperations {
    pub by_host: BTreeMap<HostName, Vec<(String, HostOperation)>>,
}

impl GroupOperations {
    fn add(&mut self, host: &HostName, origin: &str, operation: HostOperation) {
        let known = self.by_host.entry(host.clone()).or_default();
        // Most scenarios repeat the operations of earlier ones.
        if !known.iter().rev().any(|earlier| earlier.0 == origin && earlier.1 == operation) {
            known.push((origin.to_owned(), operation));
        }
    }
}

impl HostOperation {
    fn from_params(action: &str, params: &Value) -> Self {
        match Action::parse(action, params) {
            Ok(action) => Self::Action(Arc::new(action)),
            Err(error) => Self::Unresolved(error.to_string()),
        }
    }
}

/// Lists the operations of a group's runbooks, components, samples and configuration drift checks.
pub fn list_operations(group: &Group, runbooks: &[(&RunbookName, Runbook)]) -> Result<GroupOperations, Fault> {
    let by_host = group.all_hosts().map(|host| (host.clone(), Vec::new())).collect();
    let mut operations = GroupOperations { by_host };
    let primaries = if monitoring::may_read_primary(group) { group.members.len() } else { 1 };
    for primary in group.members.keys().take(primaries) {
        for (host, origin, operation) in monitoring::list_operations(group, &state_with_primary(primary)) {
            operations.add(&host, &origin, operation);
        }
    }
    for (name, runbook) in runbooks {
        let origin = format!("runbook {name}");
        let (mut is_plannable, mut first_error) = (false, None);
        let mut lister = steps::RunbookOperationLister::new(group, name, runbook);
        for scenario in scenario::list_scenarios(group, name, runbook)? {
            match lister.list_operations(&scenario) {
                // The runbook's own rules reject this scenario.
                Ok(None) => {}
                Ok(Some(found)) => {
                    is_plannable = true;
                    found.into_iter().for_each(|(host, operation)| operations.add(&host, &origin, operation));
                }
                // No run can start in this scenario, so it needs no permissions.
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        if let Some(error) = first_error.filter(|_| !is_plannable) {
            let message = format!("cannot compute the policies of group {}: {}", group.name, error.message);
            return Err(Fault::new(
                btn::PERMISSIONS_UNKNOWN,
                message,
                "Run \"baton check\" on the group file, and fix the runbook.",
            ));
        }
    }
    Ok(operations)
}

fn state_with_primary(primary: &MemberName) -> GroupPlanningState {
    GroupPlanningState {
        primary: primary.clone(),
        epoch: placeholder::EPOCH,
        revision: 1,
        facts: BTreeMap::new(),
        member_statuses: BTreeMap::new(),
        dependencies: Default::default(),
        primary_settings: None,
    }
}
