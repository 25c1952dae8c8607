//! `host.discover`: reports this host's address and its running PostgreSQL servers, for `baton init`.

use std::time::Duration;

use baton_agent_host::{
    action::ActionContext,
    runner::ActionRunner,
    sanitize::sanitize_fault,
    system::{addresses, processes},
};
use baton_agent_postgresql::pg;
use baton_model::{discovery::HostDiscovery, outcome::Fault};
use baton_platform::address::HostPort;

/// The programs of Patroni, repmgr and pg_auto_failover.
const FAILOVER_MANAGERS: [&str; 3] = ["patroni", "repmgrd", "pg_autoctl"];

/// Inspects the host, if its policy allows that. Changes nothing.
pub async fn discover(
    runner: &ActionRunner,
    coordinator: &HostPort,
    timeout: Duration,
) -> Result<HostDiscovery, Fault> {
    let context = runner.context(timeout);
    context.policy().check_discovery()?;
    let found = tokio::time::timeout(timeout, inspect_host(coordinator, &context)).await.unwrap_or_else(|_| {
        let message = format!("the inspection of this host did not finish within {timeout:?}");
        Err(Fault::new(
            btn::INSPECTION_TIMED_OUT,
            message,
            "Check that its PostgreSQL servers and its DNS resolver respond.",
        ))
    });
    found.map_err(|fault| sanitize_fault(&context, fault))
}

async fn inspect_host(coordinator: &HostPort, context: &ActionContext) -> Result<HostDiscovery, Fault> {
    let processes = processes::all().await?;
    let is_running = |program: &&str| processes.iter().any(|process| process.is_program(program, None));
    let mut found = HostDiscovery {
        address: addresses::source_address_to(coordinator.host(), coordinator.port()).await,
        failover_managers: FAILOVER_MANAGERS.into_iter().filter(is_running).map(str::to_owned).collect(),
        ..HostDiscovery::default()
    };
    for server in pg::discover_servers(&processes, context).await {
        match server {
            Ok(server) => found.postgresql.push(server),
            Err(fault) => found.postgresql_errors.push(sanitize_fault(context, fault)),
        }
    }
    Ok(found)
}
