//! Identifies a component by the host resources it uses: systemd units, processes and network address. These are
//! derived from its probe and stop action.
//!
//! Two groups may use the same unit or process on a host at different times. Comparing resources prevents the agent
//! from stopping a service on behalf of one group while another group is allowed to run it.

use baton_model::{
    action::{Action, process::ProcessSelector, service::is_same_or_instance},
    assignment::{AssignedComponent, StopAction},
    group::ComponentProbe,
};

#[derive(Debug, Clone, PartialEq)]
pub struct ComponentHostResources {
    probe: Option<ComponentProbe>,
    stop: Option<StopAction>,
    units: Vec<String>,
    selectors: Vec<ProcessSelector>,
}

impl ComponentHostResources {
    pub fn of(watched: &AssignedComponent) -> Self {
        let (probe, stop) = (watched.probe.as_ref().ok().cloned(), watched.stop.clone());
        let (mut units, mut selectors) = (Vec::new(), Vec::new());
        match &probe {
            Some(ComponentProbe::Service(service)) => units.push(service.name.clone()),
            Some(ComponentProbe::Process(selector)) => selectors.push(selector.clone()),
            _ => {}
        }
        match stop.as_ref().and_then(|stop| Action::parse(&stop.action, &stop.params).ok()) {
            Some(Action::ServiceStop(stop)) => units.push(stop.name),
            Some(Action::ProcessStop(stop)) => selectors.push(stop.selector()),
            _ => {}
        }
        Self { probe, stop, units, selectors }
    }

    /// Whether the two components share a systemd unit, a process selector, an address or a stop action.
    pub fn overlaps(&self, other: &Self) -> bool {
        (self.probe.is_some() && self.probe == other.probe)
            || (self.stop.is_some() && self.stop == other.stop)
            || self.units.iter().any(|unit| other.has_unit(unit))
            || self.selectors.iter().any(|selector| other.selectors.contains(selector))
    }

    pub fn units(&self) -> &[String] {
        &self.units
    }

    /// Whether the component uses this systemd unit or its template.
    pub fn has_unit(&self, unit: &str) -> bool {
        self.units.iter().any(|own| is_same_or_instance(own, unit))
    }

    /// Whether the component has any systemd unit. If not, its processes can be found only by process selector.
    pub fn has_units(&self) -> bool {
        !self.units.is_empty()
    }

    pub fn selectors(&self) -> &[ProcessSelector] {
        &self.selectors
    }
}

#[cfg(test)]
mod tests {
    use baton_model::{outcome::Fault, time::TimeSpan};
    use serde_json::{Value, json};

    use super::*;

    fn footprint(probe: Value, action: &str, params: Value) -> ComponentHostResources {
        ComponentHostResources::of(&AssignedComponent {
            component: "database".parse().expect("a name"),
            probe: serde_json::from_value(probe).map_err(|error| Fault::new("BTN-0175", error.to_string(), "")),
            every: TimeSpan(1_000),
            timeout: TimeSpan(1_000),
            checks: 3,
            exclusive: true,
            stop: Some(StopAction { action: action.to_owned(), params }),
        })
    }

    #[test]
    fn components_overlap_when_they_share_any_host_resource() {
        let port = |port: u16| json!({ "tcp": { "host": "localhost", "port": port } });
        let process = |program: &str| json!({ "process": { "program": program } });
        let stop = |name: &str| footprint(port(1), "service.stop", json!({ "name": name }));
        let run = |probe, script: &str| footprint(probe, "exec.run", json!({ "argv": [script] }));
        let unit = json!({ "service": { "name": "postgresql.service" } });
        for (one, other, same) in [
            (stop("postgresql"), run(unit.clone(), "/opt/stop"), true),
            (stop("postgresql@15-main"), run(unit.clone(), "/opt/stop"), true),
            (stop("postgresql-15"), run(unit, "/opt/stop"), false),
            (footprint(port(1), "process.stop", json!({ "program": "slon" })), run(process("slon"), "/opt/stop"), true),
            (run(port(1), "/opt/stop"), run(port(2), "/opt/stop"), true),
            (run(port(1), "/opt/stop"), run(port(1), "/opt/halt"), true),
            (run(port(1), "/opt/stop"), run(process("slon"), "/opt/halt"), false),
            // Neither component has a valid probe, and their stop commands differ, so they do not overlap.
            (run(json!({}), "/opt/stop"), run(json!({}), "/opt/halt"), false),
        ] {
            assert_eq!((one.overlaps(&other), other.overlaps(&one)), (same, same), "{one:?} {other:?}");
        }
    }
}
