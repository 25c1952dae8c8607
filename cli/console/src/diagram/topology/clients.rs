//! The nodes above the sites: the application hosts, and the endpoints through which they reach the primary.

use std::collections::{BTreeMap, BTreeSet};

use baton_encoding::join_truncated;
use baton_model::{assignment::ComponentHealth, ids::HostName};
use baton_status::view::{ClientEndpointKind, ClientEndpointView, GroupView, HostView};

use crate::{
    format, health,
    query::PageQuery,
    status::{Icon, Status, Tone},
};

const NODES_MAX: usize = 5;
const UNHEALTHY_HOSTS_MAX: usize = 3;

#[derive(Clone)]
pub struct ClientNode {
    pub icon: Icon,
    pub name: String,
    pub detail: String,
    pub status: Option<Status>,
    /// The filter of the host list that the node links to.
    pub hosts: Option<PageQuery>,
}

pub struct ClientTiers {
    pub applications: Vec<ClientNode>,
    /// All application hosts as one node, for the stacked layout.
    pub summary: Option<ClientNode>,
    pub endpoints: Vec<ClientNode>,
}

impl ClientTiers {
    pub fn of(group: &GroupView) -> Self {
        let mut statuses: BTreeMap<&HostName, Status> =
            group.roles.values().flatten().map(|host| (&host.name, health::agent(host))).collect();
        // A host can also belong to a standby, whose components are meant to be stopped.
        for component in
            group.components.iter().filter(|own| own.health != Some(ComponentHealth::Stopped) || !own.exclusive)
        {
            let status = health::component(component);
            if let Some(worst) = statuses.get_mut(&component.host).filter(|worst| worst.tone < status.tone) {
                *worst = status;
            }
        }
        let probed: BTreeSet<_> = group.components.iter().map(|component| &component.host).collect();
        let filter = || PageQuery::of("group", &group.name);
        let summarize = |name: String, hosts: Vec<&HostView>, filter: PageQuery| {
            let own = hosts.iter().map(|host| &statuses[&host.name]);
            // A connected agent says nothing about an application that has no probe.
            let is_probed = hosts.iter().all(|host| probed.contains(&host.name));
            let good = own.clone().filter(|own| own.tone == Tone::Ok).count();
            let detail = format!("{good} of {} {}", hosts.len(), if is_probed { "healthy" } else { "connected" });
            let status = own.max_by_key(|own| own.tone).filter(|worst| is_probed || worst.tone != Tone::Ok).cloned();
            ClientNode { icon: Icon::Host, name, detail, status, hosts: Some(filter) }
        };
        let roles = group
            .roles
            .iter()
            .filter(|(role, _)| group.endpoints.iter().all(|endpoint| endpoint.role.as_ref() != Some(role)));
        let hosts: BTreeMap<_, _> =
            roles.clone().flat_map(|(role, hosts)| hosts.iter().map(move |host| (&host.name, (role, host)))).collect();
        let singles = hosts.values().map(|(role, host)| ClientNode {
            detail: role.to_string(),
            ..summarize(host.name.to_string(), vec![host], filter().with("text", &host.name))
        });
        let all = hosts.values().map(|(_, host)| *host).collect();
        let summary =
            (!hosts.is_empty()).then(|| summarize(format::count(hosts.len(), "application host"), all, filter()));
        let applications = if hosts.len() <= NODES_MAX {
            singles.collect()
        } else {
            let by_role: Vec<_> = roles
                .map(|(role, hosts)| summarize(role.to_string(), hosts.iter().collect(), filter().with("role", role)))
                .collect();
            let by_role = if by_role.len() > NODES_MAX { Vec::from_iter(summary.clone()) } else { by_role };
            by_role
                .into_iter()
                .chain(singles.filter(ClientNode::has_failed).take(UNHEALTHY_HOSTS_MAX))
                .take(NODES_MAX)
                .collect()
        };
        let endpoints = group.endpoints.iter().map(|endpoint| {
            let node = endpoint_node(endpoint, group);
            let Some((role, hosts)) = endpoint.role.as_ref().and_then(|role| group.roles.get_key_value(role)) else {
                return node;
            };
            let ClientNode { status, hosts, .. } =
                summarize(String::new(), hosts.iter().collect(), filter().with("role", role));
            ClientNode { status, hosts, ..node }
        });
        let mut endpoints: Vec<_> = endpoints.collect();
        if endpoints.is_empty() && hosts.is_empty() {
            let (name, detail) = ("Clients".to_owned(), format!("must use {}", group.primary));
            endpoints.push(ClientNode { icon: Icon::User, name, detail, status: None, hosts: None });
        }
        Self { applications, summary, endpoints }
    }
}

impl ClientNode {
    pub fn has_failed(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.tone == Tone::Critical)
    }
}

fn endpoint_node(endpoint: &ClientEndpointView, group: &GroupView) -> ClientNode {
    let (icon, name) = match endpoint.kind {
        ClientEndpointKind::Pooler => (Icon::Pooler, "PgBouncer"),
        ClientEndpointKind::DnsName => (Icon::Address, "DNS name"),
        ClientEndpointKind::Listener => (Icon::Address, "Listener"),
        ClientEndpointKind::VirtualIp => (Icon::Address, "Virtual IP"),
        ClientEndpointKind::Other => (Icon::Address, "Endpoint"),
    };
    let probes = group.components.iter().filter(|view| Some(&view.component) == endpoint.component.as_ref());
    let holders = probes
        .clone()
        .filter(|_| endpoint.kind == ClientEndpointKind::VirtualIp)
        .filter(|view| matches!(view.health, Some(ComponentHealth::Healthy | ComponentHealth::Intruding)));
    let status = match holders.clone().any(|view| view.member.as_ref().is_some_and(|own| *own != group.primary)) {
        true => Some(Status::critical("Assigned to a standby")),
        false => probes.filter(|view| view.member.as_ref() == Some(&group.primary)).map(health::component).next(),
    };
    let address = endpoint.address.split('/').next().unwrap_or_default();
    let detail = match join_truncated(holders.map(|view| &view.host), 2).as_str() {
        "" => address.to_owned(),
        hosts => format!("{address} on {hosts}"),
    };
    ClientNode { icon, name: name.to_owned(), detail, status, hosts: None }
}
