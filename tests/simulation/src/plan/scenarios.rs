//! Scripted fault sequences, each of which tests one safeguard. Randomly drawn faults would almost never produce these
//! sequences.
//!
//! When a failing plan is shrunk to a minimal one, each event of a sequence can still be removed on its own. Most
//! simulations have no scripted sequence. They may instead have faulty hosts ([`faulty_hosts`]) or membership changes
//! ([`members`]).

use super::{AGENTS, InjectedFault, OPERATORS, PlannedEventKind, PlannedSimulationEvent, pick_name};
use crate::{
    coordinator, operator::OperatorCommand, random_streams::NamedRandomStream, simulated_hosts::ServiceStopFault,
};

mod faulty_hosts;
mod members;

pub(super) use members::undisturbed;

/// One in this many simulations has a scripted fault sequence.
const ONE_IN: u64 = 3;
/// The latency, in ticks, that is added at each step while a scenario gradually slows a network link. A larger step
/// would make the agent's session time out.
const DELAY_STEP: u64 = 150;
/// Ticks between two latency steps.
const DELAY_STEP_INTERVAL: u64 = 200;
/// The hosts whose network a scenario may slow down. They belong only to the group with the longer lease. With a
/// shorter lease, the agent's session would close before the latency got high enough.
///
/// `w2` is a host of the initial primary, and is listed twice so that it is picked more often.
const LONG_LEASED: [&str; 3] = ["e2", "w2", "w2"];
/// Ticks until a new leader is elected and knows that it leads.
const ELECTION: u64 = 250;
/// The number of ticks that an operator's command needs to reach a new leader. The CLI tries the coordinators one after
/// another.
const COMMAND_LATENCY: u64 = 250;

/// The events that a scripted scenario adds to a plan.
#[derive(Default)]
pub(super) struct FaultScenario {
    pub events: Vec<PlannedSimulationEvent>,
    /// Whether this scenario runs alone, without any random faults or operator commands.
    pub exclusive: bool,
    /// The minimum duration of the simulation, in ticks.
    pub min_ticks: u64,
}

/// Generates the scenario for a seed. It uses its own random stream, so it does not affect the rest of the plan.
pub(super) fn generate(seed: u64, ticks: u64) -> FaultScenario {
    let mut rng = NamedRandomStream::of(seed, &["misfortune"]);
    if !rng.one_in(ONE_IN) {
        return faulty_hosts::generate(seed, ticks);
    }
    let exclusive = rng.one_in(2);
    let begin = 200 + rng.up_to(if exclusive { 100 } else { ticks / 2 });
    let mut builder = ScenarioBuilder { begin, events: Vec::new(), rng };
    let mut min_ticks = 0;
    match builder.rng.up_to(3) {
        0 => builder.superseded_order(),
        1 => min_ticks = builder.late_renewals(),
        2 => builder.inherited_lease(),
        _ => builder.remembered_fence(),
    }
    FaultScenario { events: builder.events, exclusive, min_ticks }
}

/// In some simulations, starts runs that a failover supersedes shortly afterwards, sometimes during their abort.
pub(super) fn supersessions(seed: u64, ticks: u64) -> Vec<PlannedSimulationEvent> {
    let mut builder =
        ScenarioBuilder { begin: 0, events: Vec::new(), rng: NamedRandomStream::of(seed, &["supersession"]) };
    for _ in 0..*builder.rng.pick(&[0, 0, 2, 5]) {
        let (group, runbook, failover) = *builder.rng.pick(&[
            ("ledger", "switchover", "failover"),
            ("ledger", "count", "failover"),
            ("ledger", "many", "failover"),
            ("pair", "switchover", "takeover"),
        ]);
        let start = |runbook: &str| OperatorCommand::Start { group: group.to_owned(), runbook: runbook.to_owned() };
        let (begin, delay) = (builder.rng.up_to(ticks), builder.rng.between(10, 150));
        builder.operator_command(0, begin, start(runbook));
        if builder.rng.one_in(3) {
            builder.operator_command(0, begin + delay / 2, OperatorCommand::Abort { group: group.to_owned() });
        }
        builder.operator_command(1, begin + delay, start(failover));
    }
    builder.events
}

struct ScenarioBuilder {
    begin: u64,
    events: Vec<PlannedSimulationEvent>,
    rng: NamedRandomStream,
}

impl ScenarioBuilder {
    /// Scenario: a task that the leader sent to an agent is delayed for seconds. Before the task arrives, that leader
    /// is deposed and the run is aborted.
    fn superseded_order(&mut self) {
        let (host, leader) = (pick_name(&mut self.rng, &LONG_LEASED), self.leader());
        let cut = self.ramp_up_latency(std::slice::from_ref(&leader), &host, 6) + self.rng.between(20, 60);
        self.abort_open_run("ledger");
        self.operator_command(
            0,
            cut - 80,
            OperatorCommand::Start { group: "ledger".to_owned(), runbook: "many".to_owned() },
        );
        self.depose_leader(cut, &leader);
        // Isolate the host for long enough that the next leader cannot reach it before the run is aborted.
        let isolation = ELECTION + COMMAND_LATENCY + self.rng.between(50, 150);
        for other in others(&leader) {
            self.fault(cut - 20, InjectedFault::Cut { from: other, to: host.clone(), ticks: isolation });
        }
        let abort_tick = cut + ELECTION + self.rng.between(0, 40);
        self.operator_command(1, abort_tick, OperatorCommand::Abort { group: "ledger".to_owned() });
    }

    /// Scenario: a host receives its lease renewals late and then becomes unreachable. An operator starts a switchover
    /// while the host still relies on its last renewal. Returns how many ticks the simulation must last.
    fn late_renewals(&mut self) -> u64 {
        self.abort_open_run("pair");
        let host = pick_name(&mut self.rng, &LONG_LEASED);
        // The leader also waits for the service to stop. After a quick stop, that margin would hide a late expiry.
        let habit = ServiceStopFault::Hangs;
        self.fault(0, InjectedFault::Stops { host: host.clone(), service: "duo".to_owned(), habit });
        let isolation =
            self.ramp_up_latency(&coordinator::NAMES.map(str::to_owned), &host, 6) + self.rng.between(0, 200);
        let duration = self.rng.between(2_600, 3_600);
        self.fault(isolation, InjectedFault::Isolate { who: host, out: true, inward: false, ticks: duration });
        let at = isolation + self.rng.between(50, 900);
        self.operator_command(
            0,
            at,
            OperatorCommand::Start { group: "pair".to_owned(), runbook: "switchover".to_owned() },
        );
        isolation + duration
    }

    /// Scenario: a host holds a lease that the current leader renewed. Both are then cut off from the network, and an
    /// operator asks the next leader to transfer the primary role.
    fn inherited_lease(&mut self) {
        let (group, runbook, host) = self.leased();
        let leader = self.leader();
        let cut = self.begin + self.rng.between(200, 500);
        let duration = self.rng.between(1_800, 3_000);
        self.fault(cut, InjectedFault::Isolate { who: host, out: true, inward: true, ticks: duration });
        let gone = cut + self.rng.between(0, 60);
        self.depose_leader(gone, &leader);
        let at = cut + ELECTION + self.rng.between(0, 300);
        self.operator_command(0, at, OperatorCommand::Start { group, runbook });
    }

    /// Scenario: tests that an agent still rejects the tasks of an aborted run after a crash. A host is powered off
    /// during a run. It restarts and learns that the run was aborted, and then its agent crashes. The first message to
    /// the restarted agent is a task of the aborted run, sent by the old leader.
    fn remembered_fence(&mut self) {
        let (host, leader) = (pick_name(&mut self.rng, &AGENTS), self.leader());
        self.abort_open_run("ledger");
        let off = self.begin + self.rng.between(100, 300);
        let deposed = off + 120;
        self.operator_command(
            0,
            off + 40,
            OperatorCommand::Start { group: "ledger".to_owned(), runbook: "many".to_owned() },
        );
        self.depose_leader(deposed, &leader);
        let abort_tick = deposed + ELECTION + self.rng.between(10, 60);
        self.operator_command(1, abort_tick, OperatorCommand::Abort { group: "ledger".to_owned() });
        let on = abort_tick + COMMAND_LATENCY + self.rng.between(80, 180);
        self.fault(off, InjectedFault::PowerCut { who: host.clone(), ticks: on - off });
        let reconnect_tick = on + self.rng.between(120, 250);
        self.fault(off, InjectedFault::Cut { from: leader.clone(), to: host.clone(), ticks: reconnect_tick - off });
        self.fault(reconnect_tick, InjectedFault::Kill { who: host.clone() });
        for other in others(&leader) {
            self.fault(reconnect_tick, InjectedFault::Cut { from: other, to: host.clone(), ticks: 400 });
        }
    }

    /// Moves Raft leadership to a random coordinator before the scenario starts, and returns its name. The first
    /// coordinator is never chosen, because reconnecting clients try that one first.
    fn leader(&mut self) -> String {
        let leader = pick_name(&mut self.rng, &coordinator::NAMES[1..]);
        self.operator_command(0, self.begin, OperatorCommand::Lead { to: leader.clone() });
        leader
    }

    /// Picks a group that uses a lease. Returns the group, the runbook that transfers its primary role, and a host that
    /// may hold the lease.
    fn leased(&mut self) -> (String, String, String) {
        let (group, runbook, hosts): (&str, &str, &[&str]) =
            if self.rng.one_in(2) { ("lone", "failover", &["e1", "w1"]) } else { ("pair", "switchover", &AGENTS) };
        self.abort_open_run(group);
        (group.to_owned(), runbook.to_owned(), pick_name(&mut self.rng, hosts))
    }

    /// Aborts the group's open run, if it has one.
    fn abort_open_run(&mut self, group: &str) {
        self.operator_command(0, self.begin - 200, OperatorCommand::Abort { group: group.to_owned() });
    }

    /// Gradually raises the network latency from the coordinators in `from` to `host`. The number of increments is
    /// randomly `steps` or `steps + 1`. Returns the tick at which the latency peaks.
    fn ramp_up_latency(&mut self, from: &[String], host: &str, steps: u64) -> u64 {
        let (steps, end) = (self.rng.between(steps, steps + 1), self.begin + 3_000);
        let mut at = self.begin + self.rng.between(50, 300);
        for step in 1..=steps {
            for from in from {
                let (by, ticks) = (step * DELAY_STEP, end - at);
                self.fault(at, InjectedFault::Slow { from: from.clone(), to: host.to_owned(), by, ticks });
            }
            at += DELAY_STEP_INTERVAL;
        }
        at
    }

    /// Partitions the leader from the other coordinators.
    fn depose_leader(&mut self, at: u64, leader: &str) {
        let ticks = self.rng.between(1_000, 2_000);
        for other in others(leader) {
            self.fault(at, InjectedFault::Cut { from: leader.to_owned(), to: other.clone(), ticks });
            self.fault(at, InjectedFault::Cut { from: other, to: leader.to_owned(), ticks });
        }
    }

    fn fault(&mut self, tick: u64, fault: InjectedFault) {
        self.events.push(PlannedSimulationEvent { tick, what: PlannedEventKind::Fault(fault) });
    }

    fn operator_command(&mut self, operator: usize, tick: u64, press: OperatorCommand) {
        let operator = OPERATORS[operator].to_owned();
        self.events.push(PlannedSimulationEvent { tick, what: PlannedEventKind::Press { who: operator, press } });
    }
}

fn others(leader: &str) -> impl Iterator<Item = String> {
    coordinator::NAMES.iter().filter(move |name| **name != leader).map(|name| (*name).to_owned())
}
