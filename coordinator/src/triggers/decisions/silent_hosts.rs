//! Runs the probes of a host whose agent is silent from other hosts, as far as they name its address.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::state;
use baton_model::{
    action::{ActionSpec, Capability},
    assignment::{AssignedComponent, HostRole, PROBE_TRIAL, ProbeTrial},
    group::{ComponentProbe, Group},
    ids::{ComponentName, HostName},
    time::TimeSpan,
};
use baton_planner::assign::assignments;
use futures::future::join_all;
use serde_json::json;

use super::{GroupObserver, logins::SLOW_LOGIN_TIMEOUT};
use crate::{blocking, state::definitions};

const CONNECT_TIMEOUT: TimeSpan = TimeSpan::from_secs(1);

/// The probes of the failover condition that show from outside whether a host serves.
#[derive(Default)]
struct RemoteProbes {
    ports: Vec<String>,
    commands: Vec<AssignedComponent>,
    /// The ports that the commands name with `--port=`.
    command_ports: Vec<String>,
}

impl RemoteProbes {
    fn of(group: &Group, watched: &[&ComponentName], address: &str, components: &[AssignedComponent]) -> Self {
        let stops = |component: &AssignedComponent, capabilities: &[Capability]| {
            component.stop.as_ref().is_some_and(|stop| ActionSpec::of(&stop.action).has_any(capabilities))
        };
        let stops_server = components.iter().any(|component| stops(component, &[Capability::StopsServer]));

        let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
        let mut probes = Self::default();
        for component in components.iter().filter(|own| watched.contains(&&own.component)) {
            // Once a lease has stopped the service, a probe that still passes must not hold the failover back.
            let shows_service =
                group.lease.is_none() || stops(component, &[Capability::StopsService, Capability::StopsProcesses]);
            match &component.probe {
                Ok(ComponentProbe::Tcp(tcp)) if tcp.host == address && shows_service => {
                    probes.ports.push(format!("{host}:{}", tcp.port));
                }
                Ok(ComponentProbe::Command(command))
                    if command.argv.iter().any(|argument| argument == address)
                        && (shows_service || stops_server || (component.exclusive && command.stopped.is_some())) =>
                {
                    probes.commands.push(AssignedComponent { stop: None, ..component.clone() });
                    let port =
                        command.argv.iter().find_map(|argument| argument.strip_prefix("--port=")?.parse::<u16>().ok());
                    probes.command_ports.extend(port.map(|port| format!("{host}:{port}")));
                }
                _ => {}
            }
        }
        probes
    }
}

impl GroupObserver {
    /// Returns those of the silent hosts that still serve, each with the reason.
    pub(super) async fn check_silent_hosts(
        &self,
        group: &state::Group,
        definition: &Group,
        watched: &[&ComponentName],
        silent: &BTreeSet<HostName>,
    ) -> BTreeMap<HostName, String> {
        let assigned =
            &blocking::run_now(|| assignments(definition, &definitions::situation_of(group), |_| HostRole::Shared));

        let checks = silent.iter().map(|host| async move {
            let address = &definition.hosts.get(host)?.address;
            let RemoteProbes { ports, commands, command_ports } =
                RemoteProbes::of(definition, watched, address, &assigned.get(host)?.components);
            if !ports.is_empty() {
                return self.try_ports(host, ports).await;
            }

            // A host with the same component has the probe's program and secrets. With the very same probe, such as
            // one for "localhost", it would check itself.
            let first = commands.first()?;
            let witnesses = assigned.iter().filter(|(_, own)| {
                own.components.iter().any(|own| own.component == first.component && own.probe != first.probe)
            });
            let trials: Vec<_> = witnesses.map(|(witness, _)| self.try_probes(witness, &commands)).collect();
            let results: Vec<(HostName, bool)> = join_all(trials).await.into_iter().flatten().collect();
            if results.is_empty() && !command_ports.is_empty() {
                return self.try_ports(host, command_ports).await;
            }
            let (witness, _) = results.iter().find(|(_, passes)| *passes)?;
            Some((host.clone(), format!("the probes of {host} still pass from {witness}")))
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    async fn try_ports(&self, host: &HostName, ports: Vec<String>) -> Option<(HostName, String)> {
        let reason = format!("{host} still accepts connections at {}", ports.join(", "));
        self.reachability.can_connect(ports, CONNECT_TIMEOUT).await.then_some((host.clone(), reason))
    }

    /// Returns `witness` and whether all the probes pass there, or `None` if it cannot tell.
    async fn try_probes(&self, witness: &HostName, components: &[AssignedComponent]) -> Option<(HostName, bool)> {
        for component in components {
            let response = self.sessions().sample(witness, PROBE_TRIAL, &json!(component), SLOW_LOGIN_TIMEOUT).await;
            let response = response.inspect_err(|fault| tracing::debug!(%witness, %fault, "cannot try a probe"));
            if !serde_json::from_value::<ProbeTrial>(response.ok()?).ok()?.runs? {
                return Some((witness.clone(), false));
            }
        }
        Some((witness.clone(), true))
    }
}
