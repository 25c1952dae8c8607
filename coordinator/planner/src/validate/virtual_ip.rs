//! Checks a component's virtual IP against the hosts of its group.

use baton_model::{
    action::virtual_ip::CidrAddress,
    expression::ExpressionScope,
    group::{ComponentProbe, Group, MonitoredComponent},
    ids::HostName,
};

use crate::{assign, scope};

/// Returns a message and a remedy if the component's virtual IP is a host's own address, or if several hosts of one
/// member would have it. `scope` is that of one of the component's hosts.
pub(super) fn find_conflict(
    group: &Group,
    component: &MonitoredComponent,
    scope: &ExpressionScope,
) -> Option<(String, &'static str)> {
    let resolve = |scope: &ExpressionScope| match assign::resolve_probe(group, component, scope) {
        Ok(ComponentProbe::VirtualIp(probe)) => CidrAddress::ip_of(&probe.address),
        _ => None,
    };
    let ip = resolve(scope)?;
    if let Some((name, _)) = group.hosts.iter().find(|(_, host)| CidrAddress::ip_of(&host.address) == Some(ip)) {
        let message = format!("the virtual IP {ip} is the address of host {name}");
        return Some((message, "choose an unused address in the hosts' subnet"));
    }
    let has_same_ip = |host: &&HostName| {
        let mut scope = scope.clone();
        scope.insert("host".to_owned(), scope::host(group, host));
        resolve(&scope) == Some(ip)
    };
    let role = &component.on;
    let member =
        group.members.keys().find(|member| group.hosts_of(member, role).iter().filter(has_same_ip).count() > 1)?;
    let message = format!("member {member} has several hosts with the role {role}, but only one can have {ip}");
    Some((message, "use a host role that has one host in each member"))
}
