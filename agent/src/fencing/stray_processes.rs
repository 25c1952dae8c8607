//! Finds stray processes: those running although the service manager reports the service as stopped, because they were
//! started manually or an init script misses them.
//!
//! Used by both the fencing supervisor and steps that stop a service. Processes that another group may run on this host
//! are ignored.

use std::fmt;

use async_trait::async_trait;
use baton_model::{
    action::{
        Action,
        process::ProcessSelector,
        service::{is_same_or_instance, is_same_unit},
    },
    assignment::AssignedComponent,
    group::ComponentProbe,
};

use crate::{
    action::process::find_matching,
    assignments::ComponentHostResources,
    host_state::ComponentKey,
    state::shared_state::SharedHostState,
    system::{
        StrayProcessDetector,
        processes::{self, ProcessInfo},
    },
};

/// The systemd units in which login sessions and cron jobs run. A database or other server in one of these units was
/// started by hand or by a script, not by its own systemd service.
const USER_SESSION_UNITS: [&str; 5] = ["ssh", "sshd", "cron", "crond", "atd"];

/// Detects stray processes using the probes of this host's components. Clones share state.
#[derive(Clone)]
pub struct ProbeBasedStrayProcessDetector(SharedHostState);

impl fmt::Debug for ProbeBasedStrayProcessDetector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProbeBasedStrayProcessDetector")
    }
}

impl ProbeBasedStrayProcessDetector {
    pub fn new(host_state: SharedHostState) -> Self {
        Self(host_state)
    }
}

#[async_trait]
impl StrayProcessDetector for ProbeBasedStrayProcessDetector {
    /// Searches for a process of any component that corresponds to this service.
    async fn find_stray(&self, service: &str) -> Option<String> {
        // Programs that the agent started itself run in the agent's own systemd unit.
        let agent_unit = processes::unit_of(std::process::id() as i32);
        let here = self.0.read(|state, now_ms| state.supervisor_actions(now_ms));
        for ((group, component), watched, _) in
            here.into_iter().filter(|(_, watched, _)| matches_service(watched, service))
        {
            let Ok(ComponentProbe::Process(selector)) = &watched.probe else { continue };
            let remaining = own_processes(selector, &self.0.other_groups_components(&group)).await.unwrap_or_default();
            let is_other = |process: &ProcessInfo| {
                processes::unit_of(process.pid)
                    .is_some_and(|unit| belongs_to_other_service(&unit, service, agent_unit.as_deref()))
            };
            if let Some(process) = remaining.iter().find(|process| !is_other(process)) {
                return Some(format!(
                    "{} is running, according to the probe of {component} in group {group}",
                    process.describe()
                ));
            }
        }
        None
    }
}

/// Whether the component corresponds to this service: its stop action names the service, or both have the same name.
fn matches_service(watched: &AssignedComponent, service: &str) -> bool {
    let stop = watched.stop.as_ref().and_then(|stop| Action::parse(&stop.action, &stop.params).ok());
    let stops_service = matches!(&stop, Some(Action::ServiceStop(stop)) if is_same_unit(&stop.name, service));
    stops_service
        || watched.component.as_str().eq_ignore_ascii_case(service.strip_suffix(".service").unwrap_or(service))
}

/// Whether a process in `unit` belongs to a service other than `service`. The probe alone cannot tell, because it may
/// match every running instance of a program.
fn belongs_to_other_service(unit: &str, service: &str, agent_unit: Option<&str>) -> bool {
    let is_user_session = USER_SESSION_UNITS.iter().any(|session_unit| is_same_or_instance(unit, session_unit));
    !is_user_session && agent_unit != Some(unit) && !is_same_or_instance(unit, service)
}

/// Returns the processes that match the selector, excluding those that other groups may run on this host. Returns
/// `None` if all matches belong to other groups.
pub(crate) async fn own_processes(
    selector: &ProcessSelector,
    others: &[(ComponentKey, ComponentHostResources)],
) -> Option<Vec<ProcessInfo>> {
    let mut remaining = find_matching(selector).await.unwrap_or_default();
    let is_any = !remaining.is_empty();
    for (_, other) in others {
        // If both groups use the same program, a process's systemd unit determines which group owns it.
        if other.has_units() {
            let is_theirs = |pid: i32| processes::unit_of(pid).is_some_and(|unit| other.has_unit(&unit));
            remaining.retain(|process| !is_theirs(process.pid));
            continue;
        }
        for selector in other.selectors() {
            let other_processes = find_matching(selector).await.unwrap_or_default();
            remaining.retain(|process| !other_processes.contains(process));
        }
    }
    (!is_any || !remaining.is_empty()).then_some(remaining)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use baton_model::{
        assignment::{HostRole, RoleAssignment},
        ids::Epoch,
    };
    use baton_platform::clock::ManualClock;

    use super::*;
    use crate::{
        ledger::{JournalContents, StoredRoleAssignments},
        test_support::{DummyServerProcess, exclusive_component},
    };

    #[tokio::test]
    async fn process_probe_detects_stray_process_of_service() {
        let server = DummyServerProcess::start().await;
        let watched = AssignedComponent {
            component: "POM".parse().expect("a name"),
            probe: Ok(ComponentProbe::Process(server.selector.clone())),
            exclusive: false,
            ..exclusive_component()
        };
        let assignment = RoleAssignment {
            group: "shop".parse().expect("a name"),
            epoch: Epoch(1),
            index: 1,
            member: None,
            part: HostRole::Shared,
            lease: None,
            components: vec![watched],
            forced: false,
            fast_detection: None,
            failsafe_standbys: Default::default(),
            supervision: Default::default(),
        };
        let assigned = Arc::new(StoredRoleAssignments { generation: 1, index: 1, list: vec![assignment] });
        let host_state = SharedHostState::new(
            Arc::new(ManualClock::default()),
            &JournalContents { assigned, ..JournalContents::default() },
        );
        let detector = ProbeBasedStrayProcessDetector::new(host_state);
        let message = detector.find_stray("pom").await.expect("the stray process is detected");
        assert!(message.contains(&format!("process {} of user ", server.pid())), "{message}");
        drop(server);
        assert_eq!(detector.find_stray("pom").await, None);
    }

    #[test]
    fn process_in_other_systemd_service_is_not_reported_as_stray() {
        for (unit, is_other) in [
            ("jetty.service", true),
            ("tomcat9.service", true),
            ("tomcat.service", false),
            ("tomcat@shop.service", false),
            // These systemd units hold processes started by an operator, cron or the agent, so they do not count as
            // other services.
            ("sshd.service", false),
            ("ssh@3-10.0.0.5:22.service", false),
            ("cron.service", false),
            ("baton-agent.service", false),
        ] {
            assert_eq!(belongs_to_other_service(unit, "tomcat", Some("baton-agent.service")), is_other, "{unit}");
        }
    }
}
