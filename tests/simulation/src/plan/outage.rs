//! Generates the faults and commands that bring a PostgreSQL group down. Seeds from [`FIRST_SEED`] up use these plans.

use serde::{Deserialize, Serialize};

use super::{
    AGENTS, InjectedFault, OPERATORS, PlannedEventKind, PlannedSimulationEvent, SimulationPlan, pick_name,
    random_duration,
};
use crate::{coordinator, database::faults::ServerFault, operator::OperatorCommand, random_streams::NamedRandomStream};

pub const FIRST_SEED: u64 = 3_000_000;
pub const GROUP: &str = "orders";
/// A power cut of this many ticks loses the host until the group serves again.
pub const LOST: u64 = 10_000_000;
pub const SERVER_FAULTS: [ServerFault; 3] =
    [ServerFault::PausedReplay, ServerFault::SlowReplay, ServerFault::FailingQueries];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutageScenario {
    pub servers: usize,
    pub version: u32,
    pub synchronous: u8,
    pub is_automatic: bool,
    pub starts_at_boot: bool,
}

impl OutageScenario {
    /// Each member has the name of its host.
    pub fn hosts(self) -> &'static [&'static str] {
        &AGENTS[..self.servers]
    }

    pub fn group_file(self) -> String {
        let Self { version, synchronous, .. } = self;
        let members: String =
            self.hosts().iter().map(|host| format!("  {host}: {{ hosts: {{ database: {host} }} }}\n")).collect();
        let hosts: String = self.hosts().iter().map(|host| format!("  {host}: {{ address: {host} }}\n")).collect();
        let mode = if self.is_automatic { "on" } else { "observe" };
        format!(
            "group: {GROUP}\nuse: postgresql@{version}\nprimary: {}\nmembers:\n{members}hosts:\n{hosts}\
             vars: {{ version: 15 }}\nautomatic: {{ mode: {mode} }}\n\
             replication: {{ synchronous: {{ count: {synchronous} }} }}\n",
            AGENTS[0]
        )
    }
}

pub(super) fn plan(seed: u64) -> SimulationPlan {
    let mut rng = NamedRandomStream::of(seed, &["outage"]);
    let scenario = OutageScenario {
        servers: *rng.pick(&[2, 3]),
        version: *rng.pick(&[2, 3, 3]),
        synchronous: *rng.pick(&[0, 1, 1, 1]),
        is_automatic: !rng.one_in(4),
        starts_at_boot: rng.one_in(2),
    };
    let survivor = pick_name(&mut rng, scenario.hosts());

    let mut events = Vec::new();
    let mut tick = 0;
    for _ in 0..rng.between(2, 6) {
        // Half of the events interrupt the reaction to the one before.
        tick += if rng.one_in(2) { rng.up_to(200) } else { rng.up_to(1_000) };
        events.push(PlannedSimulationEvent { tick, what: random_event(&mut rng, scenario, &survivor) });
    }
    SimulationPlan { seed, ticks: tick + rng.between(1, 300), events, site: None, outage: Some(scenario) }
}

fn random_event(rng: &mut NamedRandomStream, scenario: OutageScenario, survivor: &str) -> PlannedEventKind {
    let host = pick_name(rng, scenario.hosts());
    let who = if rng.one_in(3) { pick_name(rng, &coordinator::NAMES) } else { host.clone() };
    let ticks = random_duration(rng);

    PlannedEventKind::Fault(match rng.up_to(13) {
        0..=3 => InjectedFault::PowerCut { ticks: if host == survivor { 3_000 } else { LOST }, who: host },
        4 => InjectedFault::PowerCut { who, ticks },
        5 => InjectedFault::Kill { who },
        6 => InjectedFault::Isolate { who, out: true, inward: true, ticks },
        7..=8 => InjectedFault::Dies { host, service: "postgresql".to_owned() },
        9..=10 => InjectedFault::Impairs { host, fault: *rng.pick(&SERVER_FAULTS), ticks: 500 + ticks },
        _ => {
            let line = match rng.up_to(6) {
                0..=2 => format!("baton run {GROUP} switchover --to {host}"),
                3 => format!("baton failover {GROUP} --to {host}"),
                4 => format!("baton run {GROUP} rejoin -i member={host}"),
                5 => format!("baton auto pause {GROUP}"),
                _ => "baton abort RUN".to_owned(),
            };
            return PlannedEventKind::Press { who: OPERATORS[0].to_owned(), press: OperatorCommand::Line(line) };
        }
    })
}
