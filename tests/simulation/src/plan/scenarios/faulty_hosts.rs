//! Scenarios with faulty hosts. A host may lack a watchdog, start services without the agent's permission, fail to stop
//! a service, have the maximum clock drift, or be paused.
//!
//! Half of these scenarios add faulty hosts to the usual random faults. In the other half, the primary role of the test
//! group `pair` is transferred while the old primary has exactly one fault. They are never combined with the scripted
//! fault sequences of the parent module.
//!
//! Services that fail to stop also have scenarios of their own, because random selection produced them too rarely.

use super::{AGENTS, FaultScenario, InjectedFault, ScenarioBuilder, members, pick_name};
use crate::{operator::OperatorCommand, product, random_streams::NamedRandomStream, simulated_hosts::ServiceStopFault};

/// One in this many simulations has faulty hosts, not counting simulations that already have a scripted fault sequence.
const ONE_IN: u64 = 2;
/// Of the simulations that have no other scenario, one in this many has services that fail to stop. That is about one
/// in ten of all simulations.
const UNSTOPPED_ONE_IN: u64 = 3;
const STOP_FAILURE_MODES: [ServiceStopFault; 3] =
    [ServiceStopFault::Hangs, ServiceStopFault::EndsEarly, ServiceStopFault::ComesBack];
/// The hosts of the member that is initially primary in the group `pair`.
const HOLDERS: [&str; 2] = ["w1", "w2"];
/// The number of ticks after which the lease of the group `pair` has definitely expired and the other member is
/// serving.
const TAKEOVER_TICKS: u64 = 2_500;
/// A long lease duration, in seconds. Over this duration, a clock that runs 8 % slow falls behind by more than all
/// other safety margins together. Only the allowance for clock drift then protects against split brain.
const LONG_LEASE: u64 = 120;
const LONG_LEASE_TAKEOVER_TICKS: u64 = 14_500;
/// The drift of a slow clock, in parts per million. A real clock can run up to one twelfth slower while it is being
/// slewed.
const SLOW_PPM: i64 = -80_000;

/// Generates the faulty hosts for a seed. Uses its own random stream, so it does not affect the rest of the plan.
pub(super) fn generate(seed: u64, ticks: u64) -> FaultScenario {
    let mut rng = NamedRandomStream::of(seed, &["hardship"]);
    let is_mixed = rng.one_in(ONE_IN);
    if !is_mixed && !rng.one_in(UNSTOPPED_ONE_IN) {
        return members::generate(seed);
    }
    let exclusive = !is_mixed || rng.one_in(2);
    let begin = 200 + rng.up_to(100);
    let mut builder = ScenarioBuilder { begin, events: Vec::new(), rng };
    let duration = match (is_mixed, exclusive) {
        (false, _) => builder.all_stops_fail(),
        (true, true) => builder.takeover_with_one_fault(),
        (true, false) => builder.random_host_faults(ticks),
    };
    FaultScenario { events: builder.events, exclusive, min_ticks: duration }
}

impl ScenarioBuilder {
    /// Injects random host faults in addition to the usual random faults. Returns the minimum length of the simulation
    /// in ticks, which is 0 because these faults need no extra time.
    fn random_host_faults(&mut self, ticks: u64) -> u64 {
        for host in AGENTS.map(str::to_owned) {
            if self.rng.one_in(3) {
                self.fault(0, InjectedFault::Unwatched { host: host.clone() });
            }
            if self.rng.one_in(2) {
                self.fault(0, InjectedFault::StartsFreely { host: host.clone() });
            }
            for service in product::exclusive_on(&host).into_iter().map(str::to_owned) {
                if self.rng.one_in(3) {
                    let habit = *self.rng.pick(&STOP_FAILURE_MODES);
                    self.fault(0, InjectedFault::Stops { host: host.clone(), service: service.clone(), habit });
                }
                if self.rng.one_in(3) {
                    let at = self.rng.up_to(ticks);
                    self.fault(at, InjectedFault::ComesUp { host: host.clone(), service });
                }
            }
            if self.rng.one_in(6) {
                let (at, ticks) = (self.rng.up_to(ticks), self.rng.between(500, 3_000));
                self.fault(at, InjectedFault::StandsStill { host, ticks });
            }
        }
        0
    }

    /// Transfers the primary role while the old primary has exactly one fault. Returns how many ticks the simulation
    /// must last.
    fn takeover_with_one_fault(&mut self) -> u64 {
        self.abort_open_run("pair");
        let host = pick_name(&mut self.rng, &HOLDERS);
        let at = self.begin + self.rng.between(300, 600);
        match self.rng.up_to(5) {
            0 => self.services_start_before_agent(host, at),
            1 => self.paused_machine(host, at),
            2 => self.one_of_two_dead(host, at),
            3 => self.slow_clock(host, at),
            _ => self.bad_stop(host, at),
        }
    }

    /// Scenario: the old primary's host reboots after the other member has taken over. Its services start at boot, and
    /// its agent cannot reach any coordinator.
    fn services_start_before_agent(&mut self, host: String, at: u64) -> u64 {
        let off = TAKEOVER_TICKS + self.rng.between(0, 500);
        self.fault(0, InjectedFault::StartsFreely { host: host.clone() });
        self.fault(at, InjectedFault::PowerCut { who: host.clone(), ticks: off });
        self.isolate(host, at, off + 1_500);
        self.take_over(at);
        at + off + 1_500
    }

    /// Scenario: a service on the old primary fails to stop, and its host has no watchdog. Usually the host is also
    /// unreachable.
    fn bad_stop(&mut self, host: String, at: u64) -> u64 {
        // Choose a hanging stop more often than the other faults, because it forces the agent to kill the service.
        let habit = if self.rng.one_in(2) { ServiceStopFault::Hangs } else { *self.rng.pick(&STOP_FAILURE_MODES) };
        self.fault(0, InjectedFault::Unwatched { host: host.clone() });
        self.fault(0, InjectedFault::StartsFreely { host: host.clone() });
        self.fault(0, InjectedFault::Stops { host: host.clone(), service: "duo".to_owned(), habit });
        if habit == ServiceStopFault::Hangs || self.rng.one_in(2) {
            self.isolate(host, at, TAKEOVER_TICKS + 1_000);
        }
        self.take_over(at);
        at + TAKEOVER_TICKS + 1_000
    }

    /// Scenario: both hosts of the old primary are unreachable, have no watchdog, and fail to stop their service. One
    /// stop command hangs, and the other reports success while the service keeps running. The agents must kill both
    /// services before the other member takes over.
    fn all_stops_fail(&mut self) -> u64 {
        self.abort_open_run("pair");
        let at = self.begin + self.rng.between(300, 600);
        let duration = TAKEOVER_TICKS + 1_000;
        let mut habits = [ServiceStopFault::Hangs, ServiceStopFault::EndsEarly];
        if self.rng.one_in(2) {
            habits.reverse();
        }
        for (host, habit) in HOLDERS.map(str::to_owned).into_iter().zip(habits) {
            self.fault(0, InjectedFault::Unwatched { host: host.clone() });
            self.fault(0, InjectedFault::Stops { host: host.clone(), service: "duo".to_owned(), habit });
            self.isolate(host, at, duration);
        }
        self.take_over(at);
        at + duration
    }

    /// Scenario: the old primary's machine is paused and resumes after the other member has taken over. By the
    /// machine's own clock, its lease is still valid.
    fn paused_machine(&mut self, host: String, at: u64) -> u64 {
        self.fault(at, InjectedFault::StandsStill { host: host.clone(), ticks: 3_000 });
        if self.rng.one_in(2) {
            self.isolate(host, at, 6_000);
        }
        self.take_over(at);
        at + 6_000
    }

    /// Scenario: one of the old primary's two hosts is powered off. An operator knows this and overrides the wait for
    /// lease expiry. The other host is healthy but slow to stop its service.
    fn one_of_two_dead(&mut self, host: String, at: u64) -> u64 {
        let alive = if host == HOLDERS[0] { HOLDERS[1] } else { HOLDERS[0] };
        self.fault(
            0,
            InjectedFault::Stops { host: alive.to_owned(), service: "duo".to_owned(), habit: ServiceStopFault::Hangs },
        );
        self.fault(at, InjectedFault::PowerCut { who: host, ticks: TAKEOVER_TICKS });
        let tick = at + self.rng.between(50, 600);
        let (group, runbook, guard) = ("pair".to_owned(), "takeover".to_owned(), "lease".to_owned());
        self.operator_command(0, tick, OperatorCommand::StartWithout { group, runbook, guard });
        at + TAKEOVER_TICKS
    }

    /// Scenario: the lease is long, and the old primary's host has a slow clock. The host therefore considers the lease
    /// valid for longer than it really is.
    fn slow_clock(&mut self, host: String, at: u64) -> u64 {
        self.fault(0, InjectedFault::Drift { who: host.clone(), ppm: SLOW_PPM });
        self.operator_command(0, self.begin, OperatorCommand::Lease { seconds: LONG_LEASE });
        // Wait 500 ticks, so that the host has received the long lease before it is isolated.
        let at = at + 500;
        self.isolate(host, at, LONG_LEASE_TAKEOVER_TICKS);
        self.take_over(at);
        at + LONG_LEASE_TAKEOVER_TICKS
    }

    /// Shortly after tick `at`, makes an operator move the primary role away from the member `west`. The runbook used
    /// does not stop that member's services first.
    fn take_over(&mut self, at: u64) {
        let tick = at + self.rng.between(50, 300);
        self.operator_command(
            0,
            tick,
            OperatorCommand::Start { group: "pair".to_owned(), runbook: "takeover".to_owned() },
        );
    }

    fn isolate(&mut self, host: String, at: u64, ticks: u64) {
        self.fault(at, InjectedFault::Isolate { who: host, out: true, inward: true, ticks });
    }
}
