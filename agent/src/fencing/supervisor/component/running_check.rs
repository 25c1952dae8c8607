//! Determines whether a component is running, by combining the stop action's own check with the health probe.
//!
//! A stop action sees only the processes that it would stop. It misses a server that was started manually, or that runs
//! in another systemd unit or a container. The component therefore also counts as running if the health probe sees it,
//! unless the probe targets another host. Once the probe has seen the component running, a probe timeout does not prove
//! that it has stopped.

use std::time::Duration;

use baton_agent_mysql as mysql;
use baton_agent_postgresql::postmaster::{LocalPgServer, PgServerMode};
use baton_model::{
    assignment::AssignedComponent,
    group::ComponentProbe,
    outcome::{DryRunObservation, Fault},
};

use super::{ComponentSupervisor, EXPIRED_LEASE_CHECK_TIMEOUT};
use crate::{
    action::{HostAction, process::AMBIGUOUS_PROCESS_REMEDY, wait::http::ParsedHttpUrl},
    assignments::{ComponentHostResources, may_serve_stopped, mysql_server_of, server_of},
    fencing::stray_processes,
    host_state::ComponentKey,
    probe::ProbeResult,
    system::{addresses, processes::ProcessInfo},
};

/// Timeout for the health probe when it is used to verify that a component reported as stopped is really down.
const CROSS_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl ComponentSupervisor {
    /// Checks whether the component is running, first with the stop action's own check and then with the health probe.
    /// It counts as running if either one sees it.
    pub(super) async fn observe(
        &mut self,
        host_action: &dyn HostAction,
        timeout: Duration,
    ) -> Result<DryRunObservation, Fault> {
        let note = match self.performer.observe(host_action, timeout).await {
            Ok(DryRunObservation::InPlace { note }) => note,
            other => {
                // If the stop action now sees the component running, it agrees with the probe and is able to stop the
                // component.
                self.probe_disagrees &= !matches!(other, Ok(DryRunObservation::Differs { .. }));
                return other;
            }
        };
        Ok(match self.cross_check_with_probe(&note).await {
            Some(change) => {
                self.probe_disagrees = true;
                DryRunObservation::Differs { change }
            }
            None if self.probe_disagrees => DryRunObservation::CannotTell {
                why: format!("{note}, but the probe saw the component running earlier and is now inconclusive"),
            },
            None => DryRunObservation::InPlace { note },
        })
    }

    /// Runs the health probe after the stop action has reported the component as stopped; `note` is the text of that
    /// report. If the probe finds the component running, returns a description of the discrepancy.
    pub(super) async fn cross_check_with_probe(&mut self, note: &str) -> Option<String> {
        if may_serve_stopped(&self.watched) {
            return None;
        }
        let timeout = self.watched.timeout.to_std().min(CROSS_CHECK_TIMEOUT);
        let change = match self.probe_with_timeout(timeout).await? {
            ProbeResult::Healthy(detail) => format!("{note}, but {detail}: something else started it"),
            ProbeResult::Transitioning(detail) => format!("{note}, but {detail}"),
            ProbeResult::Unhealthy(_) | ProbeResult::Stopped(_) | ProbeResult::Died(_) | ProbeResult::Unknown(_) => {
                return None;
            }
        };
        let targets_this_host = match &self.watched.probe {
            Ok(probe) => probe_targets_this_host(probe).await,
            Err(_) => true,
        };
        let others = self.other_groups_components();
        let own = match &self.watched.probe {
            _ if !targets_this_host => None,
            Ok(ComponentProbe::Process(selector)) => {
                stray_processes::own_processes(selector, &others).await.map(|left| {
                    let describe =
                        |detail: &ProcessInfo| format!("{note}, but something else started it: {}", detail.describe());
                    left.first().map_or(change, describe)
                })
            }
            _ => (!probes_other_group(&self.watched, &others)).then_some(change),
        };
        // The probe's result is no evidence about this component if the probed address now points to another host, or
        // if the probe matched another group's component.
        self.probe_disagrees &= own.is_some();
        own
    }

    /// Whether the component is a PostgreSQL server that is known to be read-only. Its health probe cannot tell.
    pub(super) async fn is_read_only_server(&self) -> bool {
        let Some(location) = server_of(&self.watched) else { return false };
        let Ok(server) = LocalPgServer::find(&location, EXPIRED_LEASE_CHECK_TIMEOUT).await else { return false };
        server
            .inspect_postmaster(EXPIRED_LEASE_CHECK_TIMEOUT)
            .await
            .is_ok_and(|status| status.mode() == PgServerMode::ReadOnly)
    }

    /// Whether the component is a MariaDB or MySQL server that is known to have `read_only` on.
    pub(super) async fn is_read_only_mysql_server(&self) -> bool {
        let Some(server) = mysql_server_of(&self.watched).filter(|_| self.performer.host.simulator.is_none()) else {
            return false;
        };
        let context = self.performer.context(self.watched.timeout.to_std());
        mysql::accepts_writes(&server, &context).await == Ok(false)
    }

    /// The remedy for a component that the probe sees running but the stop action does not.
    pub(super) fn stray_process_remedy(&self) -> &'static str {
        match &self.watched.probe {
            Ok(ComponentProbe::Process(_)) => AMBIGUOUS_PROCESS_REMEDY,
            _ => "Find out what started it on the host, and stop that.",
        }
    }

    /// Returns evidence that the component is still running, from the stop action's check or the probe.
    pub(super) async fn running_evidence(&mut self, host_action: Option<&dyn HostAction>) -> Option<String> {
        let timeout = self.watched.timeout.to_std().min(CROSS_CHECK_TIMEOUT);
        if let Some(host_action) = host_action {
            match self.observe(host_action, timeout).await {
                Ok(DryRunObservation::InPlace { .. }) => return None,
                Ok(DryRunObservation::Differs { change }) => return Some(change),
                Ok(DryRunObservation::CannotTell { .. }) | Err(_) => {}
            }
        }
        match self.probe_with_timeout(timeout).await {
            Some(ProbeResult::Healthy(detail) | ProbeResult::Transitioning(detail)) => Some(detail),
            _ if self.probe_disagrees => {
                Some("the probe saw the component running earlier and is now inconclusive".to_owned())
            }
            _ => None,
        }
    }
}

/// Returns whether this component's health probe also matches a component that another group may run on this host.
/// Called when this component's own systemd unit is stopped.
fn probes_other_group(watched: &AssignedComponent, others: &[(ComponentKey, ComponentHostResources)]) -> bool {
    let probed = ComponentHostResources::of(&AssignedComponent { stop: None, ..watched.clone() });
    others.iter().any(|(_, other)| other.overlaps(&probed))
}

/// Whether the probe's address points to this host. A virtual IP or load balancer points to the current primary.
async fn probe_targets_this_host(probe: &ComponentProbe) -> bool {
    let (host, port) = match probe {
        ComponentProbe::Service(_)
        | ComponentProbe::Process(_)
        | ComponentProbe::Command(_)
        | ComponentProbe::Pgbouncer(_)
        | ComponentProbe::Mysql(_)
        | ComponentProbe::VirtualIp(_) => return true,
        ComponentProbe::DnsRecord(_) | ComponentProbe::All(_) | ComponentProbe::Any(_) => return false,
        ComponentProbe::Tcp(port) => (port.host.clone(), port.port),
        ComponentProbe::Http(page) => match ParsedHttpUrl::parse(&page.url) {
            Ok(target) => (target.host, target.port),
            Err(_) => return true,
        },
        ComponentProbe::Sql(query) => (query.connection.host.clone(), query.connection.port()),
    };
    // The address has just responded to the probe. If it cannot be resolved now, assume that it points to this host.
    addresses::resolves_to_this_host(&host, port).await.unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use baton_model::assignment::StopAction;

    use super::*;
    use crate::test_support::{DummyServerProcess, exclusive_component};

    async fn count_own_processes(
        server: &DummyServerProcess,
        others: &[(ComponentKey, ComponentHostResources)],
    ) -> Option<usize> {
        stray_processes::own_processes(&server.selector, others).await.map(|left| left.len())
    }

    #[tokio::test]
    async fn stop_verification_ignores_processes_of_other_groups() {
        let (one, other) = (DummyServerProcess::start().await, DummyServerProcess::start().await);
        let watched = |server: &DummyServerProcess| AssignedComponent {
            probe: Ok(ComponentProbe::Process(server.selector.clone())),
            ..exclusive_component()
        };
        let theirs = |server: &DummyServerProcess| {
            let watched = watched(server);
            (("other".parse().expect("a name"), watched.component.clone()), ComponentHostResources::of(&watched))
        };
        assert_eq!(count_own_processes(&one, &[theirs(&other), theirs(&one)]).await, None);
        assert_eq!(count_own_processes(&one, &[theirs(&other)]).await, Some(1));
        // Both groups use this program, but the other group's server runs in its own systemd unit.
        let stop = StopAction { action: "service.stop".to_owned(), params: serde_json::json!({ "name": "pg-b" }) };
        let in_a_unit = ComponentHostResources::of(&AssignedComponent { stop: Some(stop), ..watched(&one) });
        assert_eq!(count_own_processes(&one, &[(theirs(&one).0, in_a_unit)]).await, Some(1));
    }

    #[tokio::test]
    async fn localhost_and_process_probes_are_classified_as_local() {
        let probe = |probe| serde_json::from_value::<ComponentProbe>(probe).expect("a probe");
        for here in [
            serde_json::json!({ "tcp": { "host": "localhost", "port": 5432 } }),
            serde_json::json!({ "http": { "url": "http://127.0.0.1:8080/" } }),
            serde_json::json!({ "process": { "program": "postgres" } }),
        ] {
            assert!(probe_targets_this_host(&probe(here.clone())).await, "{here}");
        }
    }
}
