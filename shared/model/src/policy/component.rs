//! What a component's probe and start condition need from a host's policy.

use std::collections::BTreeSet;

use crate::{
    action::{
        Action, exec,
        mysql::MySqlStateParams,
        process::ProcessRunningParams,
        service::{self, ServiceManagerSpec},
        virtual_ip::VirtualIpParams,
        wait,
    },
    assignment::AssignedComponent,
    group::ComponentProbe,
    time::TimeSpan,
};

/// A placeholder for the poll interval that the `wait.*` actions require. Probes reuse the parameters of those actions,
/// but never poll.
const UNUSED_POLL_INTERVAL: TimeSpan = TimeSpan(500);

/// Returns actions that access the same resources as this probe.
pub fn probe_actions(probe: &ComponentProbe) -> Vec<Action> {
    let action = match probe {
        ComponentProbe::All(list) | ComponentProbe::Any(list) => {
            return list.iter().flat_map(|listed| probe_actions(&listed.to_probe())).collect();
        }
        ComponentProbe::Service(service) => Action::ServiceRunning(service::ServiceRunningParams {
            name: service.name.clone(),
            manager: service.manager.clone(),
            ready: None,
        }),
        ComponentProbe::Process(selector) => Action::ProcessRunning(ProcessRunningParams {
            program: selector.program.clone(),
            arguments_contain: selector.arguments_contain.clone(),
            user: selector.user.clone(),
            running: true,
        }),
        ComponentProbe::Tcp(port) => Action::WaitTcp(wait::WaitTcpParams {
            host: port.host.clone(),
            port: port.port,
            closed: false,
            every: UNUSED_POLL_INTERVAL,
        }),
        ComponentProbe::Http(page) => Action::WaitHttp(wait::WaitHttpParams {
            url: page.url.clone(),
            status: page.status,
            body_contains: page.body_contains.clone(),
            ca_file: page.ca_file.clone(),
            verify: page.verify,
            headers: Default::default(),
            expect: None,
            every: UNUSED_POLL_INTERVAL,
        }),
        // Include the user and environment, so that the policy checks them as it does for a runbook step.
        ComponentProbe::Command(command) => Action::ExecCheck(exec::ExecCheckParams {
            argv: command.argv.clone(),
            environment: command.environment.clone(),
            user: command.user.clone(),
            directory: command.directory.clone(),
            stdin: None,
            expect: None,
        }),
        ComponentProbe::Sql(query) => Action::SqlQuery(query.clone()),
        ComponentProbe::DnsRecord(record) => Action::DnsRecord((**record).clone()),
        ComponentProbe::Pgbouncer(route) => Action::PgBouncerRoute((**route).clone()),
        ComponentProbe::Mysql(probe) => Action::MySqlState(MySqlStateParams {
            server: probe.server.clone(),
            tables: false,
            servers: Vec::new(),
            expect: None,
        }),
        ComponentProbe::VirtualIp(probe) => {
            Action::NetVirtualIp(VirtualIpParams { address: probe.address.clone(), interface: None, absent: false })
        }
    };
    vec![action]
}

/// Returns the services in the component's stop action and probe that systemd may manage.
pub fn systemd_services(watched: &AssignedComponent) -> BTreeSet<String> {
    let stop = watched.stop.as_ref().and_then(|stop| Action::parse(&stop.action, &stop.params).ok());
    let stopped = match stop {
        Some(Action::ServiceStop(stop)) => Some((stop.name, stop.manager)),
        Some(Action::PgStop(stop)) => Some((stop.server.service(), ServiceManagerSpec::Auto)),
        _ => None,
    };
    let probed = match &watched.probe {
        Ok(ComponentProbe::Service(probe)) => Some((probe.name.clone(), probe.manager.clone())),
        _ => None,
    };
    let named = stopped.into_iter().chain(probed);
    named
        .filter(|(_, manager)| matches!(manager, ServiceManagerSpec::Auto | ServiceManagerSpec::Systemd))
        .map(|(name, _)| name)
        .collect()
}
