//! The parts of a group's view that only a request for that single group includes, to keep the status small.

use baton_encoding::join_truncated;
use baton_engine::state;
use baton_model::{group::Group, passwords, runbook::RunbookInput};
use baton_status::view::{ClientEndpointKind, ClientEndpointView, GroupView};
use serde_json::Value;

use crate::state::definitions;

const POOLER_HOSTS_MAX: usize = 2;

pub fn add(view: &mut GroupView, group: &state::Group) {
    let (definition, _) = definitions::group_for_display(&view.name, group);
    view.endpoints = endpoints(&definition);
    for member in &mut view.members {
        let roles = definition.members.get(&member.name).into_iter().flat_map(|member| &member.hosts);
        member.roles = roles.map(|(role, hosts)| (role.clone(), hosts.0.clone())).collect();
    }
    for runbook in &mut view.runbooks {
        // The view lists only the runbooks that can be parsed.
        if let Ok(parsed) = definitions::runbook_of(group, view.name.as_str(), &runbook.name) {
            runbook.inputs =
                parsed.inputs.iter().map(|(name, input)| (name.clone(), without_password(name, input))).collect();
            runbook.guards = parsed.overridable_guards().into_iter().map(str::to_owned).collect();
        }
    }
}

/// Viewers see the inputs too, so a default that contains a password is left out.
fn without_password(name: &str, input: &RunbookInput) -> RunbookInput {
    let default = input.default.clone().filter(|value| passwords::mask_value(name, value) == *value);
    RunbookInput { default, required: input.required && input.default.is_none(), ..input.clone() }
}

/// Recognizes a virtual IP by its probe, and the other endpoints by the settings of the built-in products.
fn endpoints(group: &Group) -> Vec<ClientEndpointView> {
    let endpoint = |kind, address: String| ClientEndpointView { kind, address, component: None, role: None };
    let pooler = group.roles.get_key_value("pgbouncer").map(|(role, hosts)| ClientEndpointView {
        role: Some(role.clone()),
        ..endpoint(ClientEndpointKind::Pooler, join_truncated(&hosts.0, POOLER_HOSTS_MAX))
    });
    let settings = [
        (ClientEndpointKind::DnsName, "dns", "name"),
        (ClientEndpointKind::DnsName, "names", "config"),
        (ClientEndpointKind::Listener, "listener", "host"),
    ];
    let named = settings.into_iter().filter_map(|(kind, setting, field)| {
        let address = resolve_address(group, group.vars.get(setting)?.get(field)?)?;
        let component = group.components.iter().find(|(name, own)| name.as_str() == setting && own.route.is_some());
        Some(ClientEndpointView { component: component.map(|(name, _)| name.clone()), ..endpoint(kind, address) })
    });
    let virtual_ips = group.components.iter().filter_map(|(name, component)| {
        let address = resolve_address(group, component.probe.get("virtual_ip")?.get("address")?).unwrap_or_default();
        Some(ClientEndpointView { component: Some(name.clone()), ..endpoint(ClientEndpointKind::VirtualIp, address) })
    });
    pooler.into_iter().chain(named).chain(virtual_ips).collect()
}

/// Returns an address that is a literal, or a variable of the group.
fn resolve_address(group: &Group, value: &Value) -> Option<String> {
    let variable = value.as_str()?.strip_prefix("${vars.").and_then(|rest| rest.strip_suffix('}'));
    let address = variable.map_or(Some(value), |name| group.vars.get(name))?.as_str()?;
    (!address.is_empty() && !address.contains("${")).then(|| address.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_password_is_not_shown() {
        let input: RunbookInput = serde_json::from_str(r#"{"default": "hunter2", "required": true}"#).unwrap();
        let shown = without_password("password", &input);
        assert_eq!((shown.default, shown.required), (None, false));
        assert_eq!(without_password("mode", &input).default, input.default);
    }
}
