//! Generates the crashes and operator commands that disturb a site move. Seeds from [`FIRST_SEED`] up use these plans.

use serde::{Deserialize, Serialize};

use super::{PlannedEventKind, PlannedSimulationEvent, SimulationPlan, pick_name};
use crate::{
    operator::site::SiteCommand,
    product::site::{DependencyShape, GROUPS, NEW_HOST, OLD_HOST, SiteScenario},
    random_streams::NamedRandomStream,
};

pub const FIRST_SEED: u64 = 2_000_000;
/// Faults end after this many ticks, or earlier if all groups have moved.
const FAULT_TICKS: u64 = 2_000;

/// An event that is timed by the Raft log, so that it hits the move however long earlier faults have delayed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteEvent {
    /// The log entry to wait for. Entry 1 starts the first site move, and 0 does not wait.
    pub entry: u64,
    /// Ticks between that entry and the event.
    pub delay: u64,
    pub kind: SiteEventKind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SiteEventKind {
    Crash {
        party: CrashTarget,
        loses_power: bool,
    },
    /// The old site's host and coordinator stay down until the faults end.
    LoseSite,
    Command(SiteCommand),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CrashTarget {
    Leader,
    Follower,
    Agent(String),
    Client,
}

pub(super) fn plan(seed: u64) -> SimulationPlan {
    let mut rng = NamedRandomStream::of(seed, &["site"]);
    let shape = *rng.pick(&[DependencyShape::Chain, DependencyShape::SharedDatabase]);
    let scenario = SiteScenario { shape, forced: rng.one_in(3), rolls_back: rng.one_in(2) };
    let agent = |host: &str| CrashTarget::Agent(host.to_owned());
    let mut kinds = Vec::new();
    for party in [CrashTarget::Leader, CrashTarget::Follower, agent(OLD_HOST), agent(NEW_HOST), CrashTarget::Client] {
        for _ in 0..*rng.pick(&[0, 0, 0, 1, 1, 2]) {
            kinds.push(SiteEventKind::Crash { party: party.clone(), loses_power: rng.one_in(4) });
        }
    }
    let abort_run = SiteCommand::AbortRun { group: pick_name(&mut rng, &GROUPS) };
    let commands = [SiteCommand::Pause, SiteCommand::Abort, abort_run, SiteCommand::Move, SiteCommand::Resend];
    kinds.extend(commands.into_iter().filter(|_| rng.one_in(3)).map(SiteEventKind::Command));
    let mut events = Vec::new();
    if scenario.forced && rng.one_in(2) {
        events.push(SiteEvent { entry: 0, delay: 0, kind: SiteEventKind::LoseSite });
    }
    for kind in kinds {
        // An undisturbed move has up to 17 entries. Most commands are refused near its end.
        let last = if matches!(kind, SiteEventKind::Command(_)) { 8 } else { 14 };
        // Favor the moment at which the start is committed but the client has no response yet.
        let (entry, delay) = if rng.one_in(6) { (1, 0) } else { (rng.between(1, last), rng.up_to(10)) };
        events.push(SiteEvent { entry, delay, kind });
    }
    let events =
        events.into_iter().map(|event| PlannedSimulationEvent { tick: 0, what: PlannedEventKind::Site(event) });
    SimulationPlan { seed, ticks: FAULT_TICKS, events: events.collect(), site: Some(scenario), outage: None }
}
