//! Validates the parts of a group that agents execute: component probes and stop actions, samples, and configuration
//! drift checks.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    action::Action,
    expression::ExpressionScope,
    group::{Group, HostSampleDefinition, MonitoredComponent},
    ids::{HostName, HostRole},
    lint::position::under_keys,
    time::Moment,
};
use serde_json::Value;

use super::{ConfigSourceFile, ConfigValidationFinding};
use crate::{GroupPlanningState, assign, bind::VALIDATE_ALL_HOSTS_MAX, sample, sample::HostTemplateError, scope};

pub(super) fn findings(
    group: &Group,
    file: ConfigSourceFile<'_>,
    host_classes: &BTreeMap<HostName, String>,
) -> Vec<ConfigValidationFinding> {
    let Some(root) = file.root() else { return Vec::new() };
    let situation = GroupPlanningState::initial(group);
    let base = scope::group_scope(group, &situation, group.vars.clone().into_iter().collect());
    let on_hosts = |role: &HostRole, check: &dyn Fn(&ExpressionScope) -> Result<(), AgentConfigValidationError>| {
        let mut seen = BTreeSet::new();
        let hosts = group.hosts_with_role(role);
        let are_few = hosts.len() <= VALIDATE_ALL_HOSTS_MAX;
        let hosts = hosts.into_iter().filter(|host| seen.insert(host_classes.get(*host)) || are_few);
        let results: Vec<Option<AgentConfigValidationError>> = hosts
            .map(|host| {
                let mut scope = base.clone();
                scope.insert("host".to_owned(), scope::host(group, host));
                check(&scope).err()
            })
            .collect();
        let is_fatal = results.iter().all(Option::is_some);
        results.into_iter().flatten().next().map(|error| (error, is_fatal))
    };
    let components = group.components.iter().map(|(name, definition)| {
        ("components", name.as_str(), on_hosts(&definition.on, &|scope| validate_component(group, definition, scope)))
    });
    let replaced = group.replaced_components.iter().map(|(name, definition)| {
        let check = |scope: &ExpressionScope| {
            validate_component(group, definition, &assign::with_replaced_at(scope.clone(), Moment::default()))
        };
        ("components", name.as_str(), on_hosts(&definition.on, &check))
    });
    let samples = group.samples.iter().map(|(name, definition)| {
        ("samples", name.as_str(), on_hosts(&definition.on, &|scope| validate_sample(group, definition, scope)))
    });
    let alike = group.alike.iter().map(|(name, definition)| {
        ("alike", name.as_str(), on_hosts(&definition.on, &|scope| validate_sample(group, &definition.sample(), scope)))
    });
    let finding = |(key, name, error): (&str, &str, Option<(AgentConfigValidationError, bool)>)| {
        let (AgentConfigValidationError { message, subject, remedy }, is_fatal) = error?;
        let at = under_keys(&root, &[key, name], &subject);
        let verdict = if is_fatal { "this is invalid on every host" } else { "this is invalid on some hosts" };
        let diagnostic = file.diagnostic(at, format!("{verdict}: {message}"), remedy);
        Some(ConfigValidationFinding { diagnostic, is_fatal, key: format!("{key} {name}") })
    };
    components.chain(replaced).chain(samples).chain(alike).filter_map(finding).collect()
}

struct AgentConfigValidationError {
    message: String,
    subject: String,
    remedy: &'static str,
}

impl From<HostTemplateError> for AgentConfigValidationError {
    fn from(error: HostTemplateError) -> Self {
        let remedy = "fix it here, or define it under vars of the group or the host";
        Self { message: error.to_string(), subject: error.subject, remedy }
    }
}

fn validate_component(
    group: &Group,
    component: &MonitoredComponent,
    scope: &ExpressionScope,
) -> Result<(), AgentConfigValidationError> {
    reject_invalid(assign::resolve_probe(group, component, scope)?.find_invalid_params(), "probe")?;
    reject_invalid(super::virtual_ip::find_conflict(group, component, scope), "probe")?;
    let Some(stop) = assign::resolve_stop(group, component, scope).transpose()? else { return Ok(()) };
    reject_invalid(find_invalid_param(&stop.action, &stop.params), "stop")
}

fn validate_sample(
    group: &Group,
    definition: &HostSampleDefinition,
    scope: &ExpressionScope,
) -> Result<(), AgentConfigValidationError> {
    let bound = sample::bind_sample(group, definition, scope)?;
    reject_invalid(find_invalid_param(&bound.action, &bound.params), &bound.action)
}

fn find_invalid_param(action: &str, params: &Value) -> Option<(String, &'static str)> {
    Action::parse(action, params).ok()?.find_invalid_params()
}

fn reject_invalid(problem: Option<(String, &'static str)>, subject: &str) -> Result<(), AgentConfigValidationError> {
    problem.map_or(Ok(()), |(message, remedy)| {
        Err(AgentConfigValidationError { message, subject: subject.to_owned(), remedy })
    })
}
