//! The plan of a simulation: injected faults and operator commands, generated from the seed in advance.
//!
//! A plan can be saved, shrunk and replayed. Events are independent, so removing one does not affect the others.

use serde::{Deserialize, Serialize};

use crate::{
    coordinator, database::faults::ServerFault, operator::OperatorCommand, product, random_streams::NamedRandomStream,
    simulated_hosts::ServiceStopFault,
};

mod scenarios;
pub mod outage;
pub mod sequence;
pub mod site;

pub const AGENTS: [&str; 4] = ["e1", "e2", "w1", "w2"];
pub const OPERATORS: [&str; 2] = ["anna", "zoe"];
pub const SITES: [&str; 3] = ["east", "west", "third"];

/// All events of one simulation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SimulationPlan {
    pub seed: u64,
    /// The duration of the fault injection phase, in ticks.
    pub ticks: u64,
    pub events: Vec<PlannedSimulationEvent>,
    /// Set if the simulation moves a site instead of running the usual groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<product::site::SiteScenario>,
    /// Set if the simulation runs PostgreSQL, and looks for outages that no command ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<outage::OutageScenario>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedSimulationEvent {
    /// The tick at which the event happens, counted from the start of fault injection.
    pub tick: u64,
    pub what: PlannedEventKind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PlannedEventKind {
    Press {
        who: String,
        press: OperatorCommand,
    },
    Fault(InjectedFault),
    /// A disaster recovery operation. The next planned event waits until it is complete.
    Operation(sequence::RecoveryOperation),
    Site(site::SiteEvent),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InjectedFault {
    /// Kills the process. Its machine stays up.
    Kill {
        who: String,
    },
    /// Powers the machine off for `ticks`. Unsynced writes are lost.
    PowerCut {
        who: String,
        ticks: u64,
    },
    /// Cuts the machine's power when it makes its `n`th disk sync (fsync), counted from now.
    CutAtSync {
        who: String,
        n: u64,
        ticks: u64,
    },
    /// Kills the agent at the failpoint `point`, after letting it pass that point `n` times.
    KillAtPoint {
        who: String,
        point: u8,
        n: u64,
    },
    /// Pauses the process.
    Pause {
        who: String,
        ticks: u64,
    },
    /// Partitions the link from `from` to `to`, in that direction only.
    Cut {
        from: String,
        to: String,
        ticks: u64,
    },
    /// Blocks a node's outgoing traffic (`out`), incoming traffic (`inward`), or both.
    Isolate {
        who: String,
        out: bool,
        inward: bool,
        ticks: u64,
    },
    /// Partitions a site from the others.
    Split {
        site: String,
        ticks: u64,
    },
    /// Partitions these nodes from all others. They can still reach each other.
    Apart {
        whom: Vec<String>,
        ticks: u64,
    },
    Slow {
        from: String,
        to: String,
        by: u64,
        ticks: u64,
    },
    /// Delays all traffic to a node.
    Lag {
        who: String,
        by: u64,
        ticks: u64,
    },
    Reset {
        a: String,
        b: String,
    },
    /// Makes the machine's clock run fast or slow, by `ppm` parts per million, from the start of the simulation.
    Drift {
        who: String,
        ppm: i64,
    },
    /// Makes the machine's wall clock jump by `ms` milliseconds.
    Jump {
        who: String,
        ms: i64,
    },
    SlowDisk {
        who: String,
        ms: u64,
        ticks: u64,
    },
    /// Powers the machine off for `ticks`. It restarts with an empty disk.
    LoseDisk {
        who: String,
        ticks: u64,
    },
    /// Powers all coordinators off for `ticks`. They restart with empty disks, and one restores the cluster from the
    /// last backup. Does nothing if there is no backup.
    LoseAllDisks {
        restored: String,
        ticks: u64,
    },
    /// Runs a spare coordinator from the start of the simulation. The spare has not joined the cluster.
    Waits {
        who: String,
    },
    /// Crashes this service on this host.
    Dies {
        host: String,
        service: String,
    },
    /// Impairs the host's model PostgreSQL server.
    Impairs {
        host: String,
        fault: ServerFault,
        ticks: u64,
    },
    /// The host has no watchdog for the whole simulation.
    Unwatched {
        host: String,
    },
    /// Lets the host start its primary-only services without asking the agent for permission. From then on, those
    /// services start at boot, before the agent.
    StartsFreely {
        host: String,
    },
    /// Makes all later attempts to stop this service misbehave in the way that `habit` describes.
    Stops {
        host: String,
        service: String,
        habit: ServiceStopFault,
    },
    /// Starts the service outside any runbook run, as an operator or a service manager might.
    ComesUp {
        host: String,
        service: String,
    },
    /// A hypervisor pauses the machine, including its clocks and its watchdog.
    StandsStill {
        host: String,
        ticks: u64,
    },
}

impl SimulationPlan {
    pub fn from_seed(seed: u64) -> Self {
        if seed >= outage::FIRST_SEED {
            return outage::plan(seed);
        }
        if seed >= site::FIRST_SEED {
            return site::plan(seed);
        }
        if seed >= sequence::FIRST_SEED {
            return sequence::plan(seed);
        }
        let mut rng = NamedRandomStream::of(seed, &["plan"]);
        let ticks = rng.between(2_000, 7_000);
        let mut events = Vec::new();
        let mut add = |tick, kind| events.push(PlannedSimulationEvent { tick, what: kind });
        // Vary the fault rate, to find both bugs that need many faults and bugs that need few.
        let (faults_max, commands_max) = (*rng.pick(&[4, 12, 30]), *rng.pick(&[15, 40]));
        let (faults, commands) = (rng.up_to(faults_max), rng.between(6, commands_max));
        let scenario = scenarios::generate(seed, ticks);
        let (faults, commands) = if scenario.exclusive { (0, 0) } else { (faults, commands) };
        for who in AGENTS.iter().chain(&coordinator::NAMES) {
            if !rng.one_in(3) {
                continue;
            }
            let ppm = rng.between(0, 6_000) as i64 - 3_000;
            add(0, PlannedEventKind::Fault(InjectedFault::Drift { who: (*who).to_owned(), ppm }));
        }
        for _ in 0..faults {
            let tick = rng.up_to(ticks);
            add(tick, PlannedEventKind::Fault(random_fault(&mut rng)));
        }
        for _ in 0..commands {
            let tick = rng.up_to(ticks);
            let who = (*rng.pick(&OPERATORS)).to_owned();
            add(tick, PlannedEventKind::Press { who, press: random_command(&mut rng) });
        }
        if !scenario.exclusive {
            events.extend(scenarios::supersessions(seed, ticks));
        }
        events.extend(scenario.events);
        events.sort_by_key(|event| event.tick);
        Self { seed, ticks: ticks.max(scenario.min_ticks), events, site: None, outage: None }
    }

    /// Returns the spare coordinators that run from the start of the simulation but have not joined the cluster.
    pub fn joining_nodes(&self) -> impl Iterator<Item = &'static str> {
        let waits = |event: &PlannedSimulationEvent, name: &str| matches!(&event.what, PlannedEventKind::Fault(InjectedFault::Waits { who }) if who == name);
        let is_used = move |name: &&str| self.is_sequence() || self.events.iter().any(|event| waits(event, name));
        coordinator::SPARE_COORDINATORS.into_iter().filter(is_used)
    }

    /// Whether the plan is a sequence of recovery operations.
    pub fn is_sequence(&self) -> bool {
        self.events.iter().any(|event| matches!(event.what, PlannedEventKind::Operation(_)))
    }

    /// Whether the set of coordinators changes.
    pub fn changes_coordinators(&self) -> bool {
        self.may_recover_cluster() || self.changes() > 0
    }

    /// The number of operator commands that add, replace or remove coordinators.
    pub fn changes(&self) -> usize {
        let changes = |event: &&PlannedSimulationEvent| {
            matches!(&event.what, PlannedEventKind::Press { press: OperatorCommand::Change { .. }, .. })
        };
        self.events.iter().filter(changes).count()
    }

    /// Whether the plan may include a disaster recovery, by force-quorum or from a backup.
    pub fn may_recover_cluster(&self) -> bool {
        let begins = |event: &PlannedSimulationEvent| match &event.what {
            PlannedEventKind::Press { press, .. } => matches!(press, OperatorCommand::GoOnAlone { .. }),
            PlannedEventKind::Fault(fault) => matches!(fault, InjectedFault::LoseAllDisks { .. }),
            PlannedEventKind::Operation(_) => true,
            PlannedEventKind::Site(_) => false,
        };
        self.events.iter().any(begins)
    }

    /// Returns one plan for each kind of membership change, in which no fault occurs. Each plan does contain a power
    /// cut, but schedules it for a disk sync that is never reached. Use [`Self::cut_at`] to move it to a sync that is.
    pub fn undisturbed() -> Vec<Self> {
        let all = scenarios::undisturbed();
        all.map(|(seed, of)| Self { seed, ticks: of.min_ticks, events: of.events, site: None, outage: None }).collect()
    }

    /// Returns a copy of this plan in which the power is cut at disk sync number `sync`. The copy behaves like the
    /// original until that sync.
    pub fn cut_at(&self, sync: u64) -> Self {
        let mut plan = self.clone();
        for event in &mut plan.events {
            if let PlannedEventKind::Fault(InjectedFault::CutAtSync { n, .. }) = &mut event.what {
                *n = sync;
            }
        }
        plan
    }

    pub fn has_watchdog(&self, host: &str) -> bool {
        let lacks = |event: &PlannedSimulationEvent| matches!(&event.what, PlannedEventKind::Fault(InjectedFault::Unwatched { host: of }) if of == host);
        !self.events.iter().any(lacks)
    }
}

fn pick_name(rng: &mut NamedRandomStream, from: &[&str]) -> String {
    (*rng.pick(from)).to_owned()
}

fn pick_node(rng: &mut NamedRandomStream) -> String {
    if rng.one_in(2) { pick_name(rng, &AGENTS) } else { pick_name(rng, &coordinator::NAMES) }
}

/// A random duration in ticks: usually a few seconds, occasionally longer than every timeout.
fn random_duration(rng: &mut NamedRandomStream) -> u64 {
    match rng.up_to(9) {
        0..=3 => rng.between(10, 200),
        4..=7 => rng.between(200, 1_200),
        _ => rng.between(1_000, 4_000),
    }
}

fn random_fault(rng: &mut NamedRandomStream) -> InjectedFault {
    match rng.up_to(29) {
        0..=2 => InjectedFault::Kill { who: pick_node(rng) },
        3..=4 => InjectedFault::PowerCut { who: pick_node(rng), ticks: rng.between(100, 3_000) },
        5..=7 => {
            InjectedFault::CutAtSync { who: pick_node(rng), n: rng.between(1, 12), ticks: rng.between(100, 1_500) }
        }
        8..=10 => {
            InjectedFault::KillAtPoint { who: pick_name(rng, &AGENTS), point: rng.up_to(5) as u8, n: rng.up_to(1) }
        }
        11..=12 => InjectedFault::Pause { who: pick_node(rng), ticks: random_duration(rng) / 2 },
        13..=15 => InjectedFault::Cut { from: pick_node(rng), to: pick_node(rng), ticks: random_duration(rng) },
        16..=18 => {
            let direction = rng.up_to(2);
            InjectedFault::Isolate {
                who: pick_node(rng),
                out: direction != 0,
                inward: direction != 1,
                ticks: random_duration(rng),
            }
        }
        19..=20 => InjectedFault::Split { site: pick_name(rng, &SITES), ticks: random_duration(rng) },
        21..=22 => InjectedFault::Slow {
            from: pick_node(rng),
            to: pick_node(rng),
            by: rng.between(5, 150),
            ticks: random_duration(rng),
        },
        23..=24 => InjectedFault::Reset { a: pick_node(rng), b: pick_name(rng, &coordinator::NAMES) },
        25 => InjectedFault::Jump { who: pick_node(rng), ms: rng.between(0, 7_200_000) as i64 - 3_600_000 },
        26 => InjectedFault::SlowDisk { who: pick_node(rng), ms: rng.between(20, 900), ticks: rng.between(50, 800) },
        _ => {
            let (_, service, members) = rng.pick(&product::EXCLUSIVE);
            let hosts = rng.pick(members);
            InjectedFault::Dies { host: pick_name(rng, hosts), service: (*service).to_owned() }
        }
    }
}

fn random_command(rng: &mut NamedRandomStream) -> OperatorCommand {
    let (group, runbooks) = rng.pick(&product::RUNBOOKS);
    let group = (*group).to_owned();
    match rng.up_to(29) {
        0..=12 => OperatorCommand::Start { group, runbook: pick_name(rng, runbooks) },
        13..=16 => OperatorCommand::Retry { group },
        17..=18 => OperatorCommand::Skip { group },
        19 => OperatorCommand::Resume { group },
        20..=21 => OperatorCommand::Abort { group },
        22..=25 => OperatorCommand::Confirm { group: "ledger".to_owned() },
        26 => OperatorCommand::Auto {
            group: "lone".to_owned(),
            word: pick_name(rng, &["pause", "resume", "rearm", "rearm"]),
        },
        27 => OperatorCommand::Override { group, guard: "alive".to_owned() },
        28 => OperatorCommand::Lead { to: pick_name(rng, &coordinator::NAMES) },
        _ => OperatorCommand::Apply,
    }
}
