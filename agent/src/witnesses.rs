//! Finds programs that run although their service manager calls the service stopped: a person started them by hand, or
//! an init script does not notice them.
//!
//! The guard and a step that stops a service both ask here. Processes that another group may run on this host do not
//! count.

use std::fmt;

use async_trait::async_trait;
use baton_model::{
    action::{
        Action,
        process::Selector,
        service::{is_same_or_instance, is_same_unit},
    },
    assignment::Watched,
    group::ComponentProbe,
};

use crate::{
    action::process::found,
    assignments::Footprint,
    host::{
        Witnesses,
        processes::{self, Seen},
    },
    host_state::Key,
    shared_state::SharedHostState,
};

/// Units in which people's programs and scheduled ones run. A server that runs in one of them was started by hand.
const ANYBODYS: [&str; 5] = ["ssh", "sshd", "cron", "crond", "atd"];

/// Recognises programs by the probes of this host's components. A cheap handle.
#[derive(Clone)]
pub struct ProbeWitnesses(SharedHostState);

impl fmt::Debug for ProbeWitnesses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProbeWitnesses")
    }
}

impl ProbeWitnesses {
    pub fn new(host_state: SharedHostState) -> Self {
        Self(host_state)
    }
}

#[async_trait]
impl Witnesses for ProbeWitnesses {
    /// Looks for the process of a component that is this service.
    async fn of(&self, service: &str) -> Option<String> {
        // Programs that the agent has started itself run in the agent's own unit.
        let agents = processes::unit_of(std::process::id() as i32);
        let here = self.0.read(|state, now_ms| state.duties(now_ms));
        for ((group, component), watched, _) in here.into_iter().filter(|(_, watched, _)| is_of(watched, service)) {
            let Ok(ComponentProbe::Process(selector)) = &watched.probe else { continue };
            let left = own(selector, &self.0.others(&group)).await.unwrap_or_default();
            let is_other = |seen: &Seen| {
                processes::unit_of(seen.pid).is_some_and(|unit| is_another(&unit, service, agents.as_deref()))
            };
            if let Some(seen) = left.iter().find(|seen| !is_other(seen)) {
                return Some(format!("{} runs, as the probe of {component} of {group} says", seen.told()));
            }
        }
        None
    }
}

/// Whether the component is this service: its stop ends the service, or both have the same name.
fn is_of(watched: &Watched, service: &str) -> bool {
    let stop = watched.stop.as_ref().and_then(|stop| Action::parse(&stop.action, &stop.params).ok());
    let ends_it = matches!(&stop, Some(Action::ServiceStop(stop)) if is_same_unit(&stop.name, service));
    ends_it || watched.component.as_str().eq_ignore_ascii_case(service.strip_suffix(".service").unwrap_or(service))
}

/// Whether a process in this unit belongs to another service. A probe may match every server of one program.
fn is_another(unit: &str, service: &str, agents: Option<&str>) -> bool {
    let is_anybodys = ANYBODYS.iter().any(|anybodys| is_same_or_instance(unit, anybodys));
    !is_anybodys && agents != Some(unit) && !is_same_or_instance(unit, service)
}

/// The processes that the selector matches on this host, without those that other groups may run here. None if all of
/// them belong to others.
pub(crate) async fn own(selector: &Selector, others: &[(Key, Footprint)]) -> Option<Vec<Seen>> {
    let mut left = found(selector).await.unwrap_or_default();
    let is_any = !left.is_empty();
    for (_, other) in others {
        // If both groups name the same program, the unit shows whose process it is.
        if other.names_a_unit() {
            let is_theirs = |pid: i32| processes::unit_of(pid).is_some_and(|unit| other.has_unit(&unit));
            left.retain(|seen| !is_theirs(seen.pid));
            continue;
        }
        for selector in other.selectors() {
            let theirs = found(selector).await.unwrap_or_default();
            left.retain(|seen| !theirs.contains(seen));
        }
    }
    (!is_any || !left.is_empty()).then_some(left)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use baton_model::{
        assignment::{Assignment, Part},
        ids::Epoch,
    };
    use baton_platform::clock::ManualClock;

    use super::*;
    use crate::{
        ledger::{Assigned, Ledger},
        trial::{Server, exclusive},
    };

    #[tokio::test]
    async fn what_a_probe_finds_of_a_service_runs_whatever_its_manager_says() {
        let server = Server::start().await;
        let watched = Watched {
            component: "POM".parse().expect("a name"),
            probe: Ok(ComponentProbe::Process(server.selector.clone())),
            exclusive: false,
            ..exclusive()
        };
        let assignment = Assignment {
            group: "shop".parse().expect("a name"),
            epoch: Epoch(1),
            index: 1,
            member: None,
            part: Part::Shared,
            lease: None,
            components: vec![watched],
            forced: false,
        };
        let assigned = Arc::new(Assigned { generation: 1, index: 1, list: vec![assignment] });
        let host_state =
            SharedHostState::new(Arc::new(ManualClock::default()), &Ledger { assigned, ..Ledger::default() });
        let witnesses = ProbeWitnesses::new(host_state);
        let told = witnesses.of("pom").await.expect("it is seen");
        assert!(told.contains(&format!("process {} of user ", server.pid())), "{told}");
        drop(server);
        assert_eq!(witnesses.of("pom").await, None);
    }

    #[test]
    fn a_second_server_in_a_unit_of_its_own_is_no_sign_of_the_first() {
        for (unit, is_other) in [
            ("jetty.service", true),
            ("tomcat9.service", true),
            ("tomcat.service", false),
            ("tomcat@shop.service", false),
            // Units of programs that a person, a timer or a run has started.
            ("sshd.service", false),
            ("ssh@3-10.0.0.5:22.service", false),
            ("cron.service", false),
            ("baton-agent.service", false),
        ] {
            assert_eq!(is_another(unit, "tomcat", Some("baton-agent.service")), is_other, "{unit}");
        }
    }
}
