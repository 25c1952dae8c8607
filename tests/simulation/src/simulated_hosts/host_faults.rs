//! Host-level faults: services that do not stop, services that start outside a runbook run, and machines that pause
//! along with their clocks.
//!
//! These faults occur only if the simulation plan injects them, and they end when all faults are healed.

use serde::{Deserialize, Serialize};

use super::{SimulatedHostState, SimulatedHosts, SimulatedHostsState};
use crate::random_streams::NamedRandomStream;

/// How long a hung service stop takes, in ticks. It is five times the longest stop timeout of any simulated group.
pub(super) const HUNG_STOP_TICKS: u64 = 1_000;
/// How many ticks a service keeps running after its stop command falsely reported success. This is longer than a
/// transfer of the primary role usually waits for a lease to expire.
pub(super) const LINGER_TICKS: u64 = 2_000;

/// How a service misbehaves when it is stopped. `Hangs` and `EndsEarly` affect only stops that the agent makes on its
/// own, not stops in a runbook. Runbook steps already get random failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServiceStopFault {
    /// The stop takes five times its timeout.
    Hangs,
    /// The stop reports success, but the service keeps running.
    EndsEarly,
    /// The service stops, but the host then restarts it. This has no effect on a host that asks the agent for
    /// permission before it starts a service.
    ComesBack,
}

impl SimulatedHosts {
    pub fn inject_stop_fault(&self, host: &str, service: &str, fault: ServiceStopFault) {
        self.with_host(host, |host| {
            host.stop_faults.insert(service.to_owned(), fault);
        });
    }

    /// Lets the host start its primary-only services without asking the agent for permission.
    pub fn remove_start_condition(&self, host: &str) {
        self.with_host(host, |host| host.lacks_start_condition = true);
    }

    /// Schedules the service to start on its own, `after` ticks from now. Does nothing if the host starts services only
    /// with the agent's permission.
    pub fn schedule_unordered_start(&self, host: &str, service: &str, after: u64) {
        let at = self.tick() + after;
        self.with_host(host, |host| {
            if host.lacks_start_condition {
                host.scheduled_changes.insert(service.to_owned(), (at, true));
            }
        });
    }

    /// Pauses or resumes the whole machine, including its watchdog.
    pub fn set_paused(&self, host: &str, paused: bool) {
        self.with_host(host, |host| host.is_paused = paused);
    }

    /// Kills the service immediately, and cancels any start or stop in progress.
    pub fn kill(&self, host: &str, service: &str) {
        let mut hosts_state = self.lock();
        let SimulatedHostsState { tick, hosts, trace, .. } = &mut *hosts_state;
        let Some(state) = hosts.get_mut(host) else { return };
        trace.record(host, format!("{service} was killed"));
        state.supersede_jobs(service, *tick);
        state.stop(service, *tick);
    }

    fn with_host(&self, host: &str, change: impl FnOnce(&mut SimulatedHostState)) {
        if let Some(host) = self.lock().hosts.get_mut(host) {
            change(host);
        }
    }
}

impl SimulatedHostState {
    /// Stops the service. With the fault [`ServiceStopFault::ComesBack`], it restarts within five seconds.
    pub(super) fn stop(&mut self, service: &str, tick: u64) {
        let comes_back = self.runs(service) && self.lacks_start_condition;
        self.set(service, false, tick);
        if comes_back && self.stop_faults.get(service) == Some(&ServiceStopFault::ComesBack) {
            let after = NamedRandomStream::of(tick, &["back", service]).between(20, 500);
            self.scheduled_changes.insert(service.to_owned(), (tick + after, true));
        }
    }

    /// Applies the scheduled service starts and exits that are due at this tick. Returns each changed service and
    /// whether it now runs.
    pub(super) fn apply_scheduled_changes(&mut self, tick: u64) -> Vec<(String, bool)> {
        let due = self.scheduled_changes.iter().filter(|(_, (at, _))| *at <= tick);
        let due: Vec<(String, bool)> = due.map(|(service, (_, runs))| (service.clone(), *runs)).collect();
        let mut changed = Vec::new();
        for (service, runs) in due {
            self.scheduled_changes.remove(&service);
            if self.runs(&service) != runs {
                self.set(&service, runs, tick);
                changed.push((service, runs));
            }
        }
        changed
    }

    /// Delays all pending events on the paused host by one tick.
    pub(super) fn postpone_events(&mut self) {
        for job in &mut self.jobs {
            job.happens_at = job.happens_at.map(|at| at + 1);
            job.ends_at = job.ends_at.map(|at| at + 1);
        }
        self.resets_at = self.resets_at.map(|at| at + 1);
        self.scheduled_changes.values_mut().for_each(|(at, _)| *at += 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{incarnation::SimulatedProcessInstance, simulated_hosts::HostOperation, trace::SimulationTrace};

    /// Returns simulated hosts with the service `solo` running on one host.
    fn running_host() -> SimulatedHosts {
        let hosts = SimulatedHosts::new(1, &["e1"], SimulationTrace::default());
        hosts.set_running("e1", "solo", true);
        hosts
    }

    /// Begins to stop the service `solo`, as the agent would outside a run. Returns the tick at which the service
    /// stopped, or `None` if it never did.
    fn runs_until(hosts: &SimulatedHosts) -> Option<u64> {
        hosts.start_job("e1", HostOperation::Stop("solo".to_owned()), None, &SimulatedProcessInstance::start("e1"));
        (1..HUNG_STOP_TICKS + LINGER_TICKS).find(|tick| {
            hosts.step(*tick);
            !hosts.runs("e1", "solo")
        })
    }

    #[test]
    fn injected_stop_fault_delays_service_shutdown() {
        for (fault, until) in [(ServiceStopFault::Hangs, HUNG_STOP_TICKS), (ServiceStopFault::EndsEarly, LINGER_TICKS)]
        {
            let hosts = running_host();
            hosts.inject_stop_fault("e1", "solo", fault);
            assert_eq!(runs_until(&hosts), Some(until), "{fault:?}");
        }
    }

    #[test]
    fn killed_service_restarts_by_itself_only_if_host_lacks_start_condition() {
        for starts_freely in [false, true] {
            let hosts = running_host();
            hosts.inject_stop_fault("e1", "solo", ServiceStopFault::ComesBack);
            if starts_freely {
                hosts.remove_start_condition("e1");
            }
            hosts.kill("e1", "solo");
            assert!(!hosts.runs("e1", "solo"));
            let unordered_starts: Vec<String> = (1..=500).flat_map(|tick| hosts.step(tick).unordered_starts).collect();
            assert_eq!(unordered_starts.len(), usize::from(starts_freely));
            assert_eq!(hosts.runs("e1", "solo"), starts_freely);
        }
    }

    #[test]
    fn paused_machine_postpones_scheduled_service_start() {
        let hosts = running_host();
        hosts.remove_start_condition("e1");
        hosts.set_running("e1", "solo", false);
        hosts.schedule_unordered_start("e1", "solo", 10);
        hosts.set_paused("e1", true);
        for tick in 1..=100 {
            hosts.step(tick);
        }
        assert!(!hosts.runs("e1", "solo"));
        hosts.set_paused("e1", false);
        hosts.step(109);
        assert!(!hosts.runs("e1", "solo"));
        hosts.step(110);
        assert!(hosts.runs("e1", "solo"));
    }
}
