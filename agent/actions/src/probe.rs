//! Probes whether a component is running, without changing anything.
//!
//! Each call performs one check. The caller decides when to probe, how many failed checks count as a failure, and how
//! to react. A check that could not be performed never counts as "not running".

use baton_agent_host::{
    action::{ActionContext, HostAction},
    policy::policy_requirements,
    system::resources::is_out_of_files,
};
use baton_agent_mysql as mysql;
use baton_agent_postgresql::pgbouncer;
use baton_model::{
    action::{mysql::MySqlProbe, pgbouncer::PgBouncerRouteParams, sql::SqlQueryParams, wait},
    group::ComponentProbe,
    outcome::Fault,
    policy::{PolicyRequirement, probe_actions},
};

use crate::bind;

mod process;
mod command;
mod query;
mod list;
mod network;
mod route;
mod server_name;
mod service_state;
mod virtual_ip;

pub use baton_agent_host::probe_result::ProbeResult;
use command::CommandProbeRunner;
use list::ProbeList;
use network::NetworkProbe;
use process::ProcessProbe;
use service_state::ServiceStateProbe;
use virtual_ip::VirtualIpMonitor;

/// Maximum length of a probe result's text, which quotes the component's output.
pub const RESULT_CHARS_MAX: usize = 300;

/// The probe of one component, with the state it keeps between checks.
pub struct HealthProbe {
    spec: ComponentProbe,
    kind: HealthProbeKind,
    is_repairable: bool,
}

enum HealthProbeKind {
    Service(Box<ServiceStateProbe>),
    Process(ProcessProbe),
    Program(CommandProbeRunner),
    Endpoint(NetworkProbe),
    Query(SqlQueryParams),
    VirtualIp(VirtualIpMonitor),
    DnsRecord(Box<dyn HostAction>),
    PgBouncer(Box<PgBouncerRouteParams>),
    MySql(Box<MySqlProbe>),
    List(ProbeList),
}

impl HealthProbe {
    /// Fails on invalid parameters, with the same error as the equivalent action.
    pub fn new(probe: &ComponentProbe) -> Result<Self, Fault> {
        let mut actions = probe_actions(probe).iter().map(bind).collect::<Result<Vec<_>, _>>()?;
        let kind = match probe {
            ComponentProbe::Service(service) => HealthProbeKind::Service(Box::new(ServiceStateProbe::new(service))),
            ComponentProbe::Process(selector) => HealthProbeKind::Process(ProcessProbe::new(selector)?),
            ComponentProbe::Tcp(port) => {
                HealthProbeKind::Endpoint(NetworkProbe(wait::ReadinessProbe::Tcp(port.clone())))
            }
            ComponentProbe::Http(page) => {
                HealthProbeKind::Endpoint(NetworkProbe(wait::ReadinessProbe::Http(page.clone())))
            }
            ComponentProbe::Command(command) => HealthProbeKind::Program(CommandProbeRunner::new(command)?),
            // Disable the query's own `wait` loop, because the probe itself is run repeatedly.
            ComponentProbe::Sql(query) => HealthProbeKind::Query(SqlQueryParams { wait: false, ..query.clone() }),
            ComponentProbe::VirtualIp(probe) => HealthProbeKind::VirtualIp(VirtualIpMonitor::new(&probe.address)?),
            ComponentProbe::DnsRecord(_) => HealthProbeKind::DnsRecord(actions.remove(0)),
            ComponentProbe::Pgbouncer(route) => HealthProbeKind::PgBouncer(route.clone()),
            ComponentProbe::Mysql(probe) => HealthProbeKind::MySql(probe.clone()),
            ComponentProbe::All(list) => HealthProbeKind::List(ProbeList::new(list, list.len())?),
            ComponentProbe::Any(list) => HealthProbeKind::List(ProbeList::new(list, 1)?),
        };
        Ok(Self { spec: probe.clone(), kind, is_repairable: false })
    }

    /// What the agent's policy must allow for this probe.
    pub fn policy_requirements(probe: &ComponentProbe) -> Vec<PolicyRequirement> {
        probe_actions(probe).iter().flat_map(policy_requirements).collect()
    }

    /// Runs one health check, which finishes by the context's deadline. A component that has not responded by then is
    /// unhealthy. Terminating a probe command may take two more seconds.
    ///
    /// This is cancel safe: dropping the future kills any program that it started.
    pub async fn check(&mut self, context: &ActionContext) -> ProbeResult {
        if let Some(simulator) = &context.host().simulator {
            return simulator.answer(&self.spec).await;
        }
        self.is_repairable = false;
        // The policy may have changed since the last check.
        let needs = Self::policy_requirements(&self.spec);
        let allowed = context.policy().check_with_timeout(needs, context.lookup_timeout()).await;
        let result = match (allowed, &mut self.kind) {
            (Err(fault), _) => ProbeResult::Unknown(fault.to_string()),
            (Ok(()), HealthProbeKind::Service(service)) => service.check(context).await,
            (Ok(()), HealthProbeKind::Process(process)) => process.check().await,
            (Ok(()), HealthProbeKind::Program(program)) => program.check(context).await,
            (Ok(()), HealthProbeKind::Endpoint(endpoint)) => endpoint.check(context).await,
            (Ok(()), HealthProbeKind::MySql(params)) => mysql::probe(params, context).await,
            (Ok(()), HealthProbeKind::List(list)) => list.check(context).await,
            (Ok(()), HealthProbeKind::Query(query)) => query::check(query, context).await,
            (Ok(()), HealthProbeKind::VirtualIp(address)) => {
                let result = address.check(context).await;
                self.is_repairable = matches!(result, ProbeResult::Stopped(_) | ProbeResult::Unhealthy(_));
                result
            }
            (Ok(()), HealthProbeKind::DnsRecord(record)) => {
                route::judge(record.observe(context).await, &mut self.is_repairable)
            }
            (Ok(()), HealthProbeKind::PgBouncer(params)) => {
                route::judge(pgbouncer::probe(params, context).await, &mut self.is_repairable)
            }
        };
        let result = match result {
            ProbeResult::Unhealthy(text) if is_out_of_files(&text) => ProbeResult::Unknown(text),
            result => result,
        };
        result.map_text(|text| {
            let line = context.redact(text).split_whitespace().collect::<Vec<_>>().join(" ");
            line.chars().take(RESULT_CHARS_MAX).collect()
        })
    }

    /// Whether the last check found a difference that the probe's action would remove.
    pub fn is_repairable(&self) -> bool {
        self.is_repairable
    }

    /// Announces a virtual IP again if that is due. Call it only while this host is entitled to the address.
    /// Returns a description of the conflict if another machine has the address too.
    pub async fn announce(&mut self, context: &ActionContext) -> Result<Option<String>, Fault> {
        match &mut self.kind {
            HealthProbeKind::VirtualIp(address) if context.host().simulator.is_none() => {
                address.announce(context).await
            }
            _ => Ok(None),
        }
    }

    /// Whether the last check found the component down, even though a matching process runs in a container. The
    /// container's process is ruled out as the component only if both were running at the same time earlier.
    pub fn is_down_despite_container_match(&self) -> bool {
        matches!(&self.kind, HealthProbeKind::Process(process) if process.is_down_despite_container_match())
    }

    /// Waits until the component's state changes, so that the caller can check it again at once. Each change is
    /// reported once. Only service and process probes detect changes; for other probes this never returns. Cancel safe.
    pub async fn changed(&mut self) {
        match &mut self.kind {
            HealthProbeKind::Service(service) => service.changed().await,
            HealthProbeKind::Process(process) => process.changed().await,
            HealthProbeKind::Program(_)
            | HealthProbeKind::Endpoint(_)
            | HealthProbeKind::Query(_)
            | HealthProbeKind::DnsRecord(_)
            | HealthProbeKind::PgBouncer(_)
            | HealthProbeKind::MySql(_)
            | HealthProbeKind::List(_)
            | HealthProbeKind::VirtualIp(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests;
