//! Resolves a step's host selectors and member names.

use std::collections::BTreeSet;

use baton_model::{
    ids::{HostName, MemberName},
    plan::RunbookKind,
    runbook::{HostSelector, StepDefinition},
};
use serde_json::Value;

use super::{RunbookStepResolver, StepResolutionError, value::value_to_string};
use crate::MemberUnavailableReason;

/// If a step has at most this many hosts, validation checks all of them. Above that, it checks only representative
/// hosts.
pub(crate) const VALIDATE_ALL_HOSTS_MAX: usize = 8;

impl RunbookStepResolver<'_> {
    pub(super) fn resolve_hosts(&mut self, step: &StepDefinition) -> Result<Vec<HostName>, StepResolutionError> {
        let mut hosts: Vec<HostName> = Vec::new();
        for selector in &step.on {
            let bind_error = |message: String| StepResolutionError::in_step(step, message, &selector.to_string());
            let found: Vec<HostName> = match selector {
                HostSelector::Role(role) => self.group.hosts_with_role(role).into_iter().cloned().collect(),
                HostSelector::Old(role) => self.group.hosts_of(&self.group_state.primary, role).to_vec(),
                HostSelector::New(role) => {
                    let new = self.new.ok_or_else(|| {
                        bind_error(format!(
                            "\"{selector}\" needs a target member; add a role.transfer step, or name one with --to"
                        ))
                    })?;
                    self.group.hosts_of(new, role).to_vec()
                }
                HostSelector::Others(role) => self
                    .group
                    .members
                    .keys()
                    .filter(|member| **member != self.group_state.primary && Some(*member) != self.new)
                    .filter(|member| self.takes_part(member))
                    .flat_map(|member| self.group.hosts_of(member, role).to_vec())
                    .collect(),
                HostSelector::Host(name) => match self.evaluate_now(step, &Value::String(name.clone()), "on")? {
                    None => self.placeholder_host(),
                    Some(name) => {
                        let host =
                            HostName::new(value_to_string(name)).map_err(|error| bind_error(error.to_string()))?;
                        if !self.group.hosts.contains_key(&host) {
                            return Err(bind_error(format!("host {host} is not one of the group's hosts")));
                        }
                        vec![host]
                    }
                },
                HostSelector::Input { name, role } => {
                    let member = Value::String(format!("${{input.{name}.name}}"));
                    match self.evaluate_now(step, &member, "on")? {
                        None => self.placeholder_host(),
                        Some(member) => {
                            let member = MemberName::new(value_to_string(member))
                                .map_err(|error| bind_error(error.to_string()))?;
                            self.group.hosts_of(&member, role).to_vec()
                        }
                    }
                }
            };
            if found.is_empty() && !matches!(selector, HostSelector::Others(_)) {
                return Err(bind_error(format!("\"{selector}\" matches no host in group {}", self.group.name)));
            }
            for host in found {
                if !hosts.contains(&host) {
                    hosts.push(host);
                }
            }
        }
        Ok(hosts)
    }

    /// Whether `others` selects the member. With a `replication` section, repairs bring an unavailable member back, so
    /// no run waits for it unless a failover needs its position for the proof.
    fn takes_part(&self, member: &MemberName) -> bool {
        match self.group_state.member_statuses.get(member).filter(|_| self.group.replication.is_some()) {
            None => true,
            Some(MemberUnavailableReason::DetachedSynchronous(_)) => self.runbook.kind == RunbookKind::Forced,
            Some(MemberUnavailableReason::Detached(_) | MemberUnavailableReason::Lost(_)) => false,
        }
    }

    /// Returns a placeholder for a host that is unknown during validation. Expressions that use it are deferred.
    fn placeholder_host(&mut self) -> Vec<HostName> {
        self.deferred.insert("host".to_owned());
        self.group.hosts.keys().take(1).cloned().collect()
    }

    /// During validation, reduces a long host list to one host from each class of identically structured hosts.
    pub(super) fn representative_hosts(&self, mut hosts: Vec<HostName>) -> Vec<HostName> {
        if let Some(host_classes) = self.host_classes.filter(|_| hosts.len() > VALIDATE_ALL_HOSTS_MAX) {
            let mut seen = BTreeSet::new();
            hosts.retain(|host| seen.insert(host_classes.get(host)));
        }
        hosts
    }

    pub(super) fn resolve_member(&self, step: &StepDefinition, text: &str) -> Result<MemberName, StepResolutionError> {
        let named = match self.evaluate_now(step, &Value::String(text.to_owned()), "member")? {
            None => return Ok(self.group_state.primary.clone()),
            Some(named) => value_to_string(named),
        };
        let member =
            MemberName::new(named).map_err(|error| StepResolutionError::in_step(step, error.to_string(), text))?;
        if !self.group.members.contains_key(&member) {
            return Err(StepResolutionError::in_step(
                step,
                format!("group {} has no member {member}", self.group.name),
                text,
            ));
        }
        Ok(member)
    }
}
