//! One simulation: three coordinators, four agents, two operators, and the loop that advances their time.
//!
//! Each tick injects the faults that are due, delivers messages, advances the hosts and then each process, and checks
//! the invariants. Nothing here depends on coordinator or agent internals.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;
use baton_platform::{
    address::HostPort,
    random::RandomSource,
    tls::{ConnectOptions, MtlsConnector},
};
use tokio::sync::mpsc;

use crate::{
    agent::SimulatedAgent,
    coordinator::{self, SimulatedCoordinator},
    database::{ModelDatabase, actions::DatabaseHost},
    entropy,
    incarnation::SimulatedProcessInstance,
    invariant::{
        InvariantViolation, at_most_once, durability, exclusive, intent,
        leave::{HostsExemptFromSafetyChecks, MissingHostSafeguard},
        liveness, order,
    },
    network::SimulatedNetwork,
    node::{ProcessExitReasonSlot, SimulatedMachine, SimulatedNode, SimulatedNodeKind},
    operator::{OperatorCommand, OperatorRequestLog, SimulatedOperator},
    plan::{AGENTS, OPERATORS, SimulationPlan},
    process::SimulatedProcess,
    product,
    random_streams::NamedRandomStream,
    record::CommitHistory,
    simulated_action::AgentHandleToSimulatedHost,
    simulated_hosts::{HostTickEvents, SimulatedHosts},
    trace::SimulationTrace,
    verdict::{CoverageCounts, SimulationFailure, SimulationResult},
};

mod certificates;
mod faults;
mod lifecycle;
mod forecast;
mod outage;
mod sequence;
mod site;

/// The length of one simulation tick. Any message between two processes takes at least one tick.
pub const TICK_MS: u64 = 10;
/// How many ticks the initial `baton apply` of the groups may take. No fault is injected during this time.
const SETUP_TICKS: u64 = 6_000;
/// Ticks allowed for all runs to finish after the faults are healed.
const RECOVERY_TICKS: u64 = 90_000;
/// How many ticks the system must stay idle after all faults are healed and all runs have finished.
const STEADY_TICKS: u64 = 500;
/// The operator's timeout for one request.
const REQUEST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(8);

pub struct Simulator {
    plan: SimulationPlan,
    tick: u64,
    network: SimulatedNetwork,
    hosts: SimulatedHosts,
    database: ModelDatabase,
    history: CommitHistory,
    operator_log: OperatorRequestLog,
    trace: SimulationTrace,
    nodes: Vec<SimulatedNode>,
    /// The channel to each operator, by node index.
    operator_channels: BTreeMap<usize, mpsc::UnboundedSender<OperatorCommand>>,
    counts: at_most_once::HostChangeCountsByTask,
    exemptions: HostsExemptFromSafetyChecks,
    faults: faults::ActiveFaults,
    site: site::SiteProgress,
    coverage: CoverageCounts,
    events: u64,
    crashes: u64,
    /// The number of power cuts so far that the simulation plan timed to hit at a disk sync (fsync).
    cuts: u64,
    /// A power cut that is scheduled for a later disk sync. Holds the node's index, and how many syncs the node had
    /// made when the cut was scheduled.
    pending_power_cut: Option<(usize, u64)>,
    /// The number of disk syncs on the node chosen for a power cut. Counting starts when the cut is scheduled, and ends
    /// when the last membership change completes.
    syncs: Option<u64>,
    /// The tick at which fault injection began.
    faults_start_tick: u64,
    violation: Option<InvariantViolation>,
    directory: PathBuf,
}

impl Simulator {
    /// Creates a simulation at tick 0. `directory` holds certificates and the agents' task files.
    pub fn new(plan: SimulationPlan, trace: SimulationTrace, directory: &Path) -> Result<Self> {
        let seed = plan.seed;
        let names: Vec<(&str, &str, SimulatedNodeKind)> = (coordinator::NAMES.iter().zip(["east", "west", "third"]))
            .map(|(name, site)| (*name, site, SimulatedNodeKind::Coordinator))
            .chain(
                AGENTS
                    .iter()
                    .zip(["east", "east", "west", "west"])
                    .map(|(name, site)| (*name, site, SimulatedNodeKind::Agent)),
            )
            .chain(
                OPERATORS.iter().zip(["east", "west"]).map(|(name, site)| (*name, site, SimulatedNodeKind::Operator)),
            )
            .chain(plan.joining_nodes().map(|name| (name, "third", SimulatedNodeKind::Coordinator)))
            .collect();
        let network =
            SimulatedNetwork::new(seed, &names.iter().map(|(name, site, _)| (*name, *site)).collect::<Vec<_>>());
        let ground = SimulatedHosts::new(seed, &AGENTS, trace.clone());
        let record = CommitHistory::new(ground.clone(), trace.clone());
        let nodes = (names.iter().enumerate())
            .zip(certificates::issue(directory, &names)?)
            .map(|((node, (name, _, kind)), tls)| SimulatedNode {
                name: (*name).to_owned(),
                kind: *kind,
                node,
                tls,
                disk: Default::default(),
                process: None,
                ended: ProcessExitReasonSlot::default(),
                // If the plan is a sequence of disaster recovery operations, spare coordinators start on demand instead
                // of at the beginning of the simulation.
                up_at: (!plan.is_sequence() || !coordinator::SPARE_COORDINATORS.contains(name))
                    .then_some(1 + node as u64),
                points: Default::default(),
                cut: None,
                starts: 0,
                machine: SimulatedMachine::running(plan.has_watchdog(name)),
            })
            .collect();
        for (host, service) in [("e2", "app"), ("e1", "solo"), ("w1", "duo"), ("w2", "duo")] {
            ground.set_running(host, service, true);
        }
        Ok(Self {
            database: ModelDatabase::new(plan.outage.map_or(&[], |scenario| scenario.hosts())),
            plan,
            tick: 0,
            network,
            hosts: ground,
            history: record,
            operator_log: OperatorRequestLog::default(),
            trace,
            nodes,
            operator_channels: BTreeMap::new(),
            counts: at_most_once::HostChangeCountsByTask::default(),
            exemptions: HostsExemptFromSafetyChecks::default(),
            faults: faults::ActiveFaults::default(),
            site: site::SiteProgress::default(),
            coverage: CoverageCounts::default(),
            events: 0,
            crashes: 0,
            cuts: 0,
            pending_power_cut: None,
            syncs: None,
            faults_start_tick: 0,
            violation: None,
            directory: directory.to_owned(),
        })
    }

    /// Disables the engine's internal invariant checks, to test whether the simulation's own checks detect a bug
    /// without them.
    pub fn disable_engine_invariants(&mut self) {
        self.history.disable_engine_invariants();
    }

    /// Runs to the end, or to the first violation.
    pub fn run(mut self) -> SimulationResult {
        let begun = entropy::cpu_time();
        let has_settled = match (self.plan.site, self.plan.outage) {
            (Some(scenario), _) => self.run_site(scenario),
            (_, Some(scenario)) => self.run_outage(scenario),
            (None, None) => self.set_up() && self.inject_faults() && self.heal_and_settle(),
        };
        if has_settled {
            self.violation = self.check_final_state();
        }
        let state = self.history.latest();
        let (lines, digest) = self.trace.digest();
        let at = self.tick as f64 * TICK_MS as f64 / 1_000.0;
        SimulationResult {
            seed: self.plan.seed,
            failure: self.violation.take().map(|violation| SimulationFailure {
                invariant: violation.invariant,
                what: violation.what,
                at,
                begun: self.faults_start_tick as f64 * TICK_MS as f64 / 1_000.0,
                last_lines: self.trace.last_lines(),
                plan: self.plan.clone(),
            }),
            seconds: at,
            events: self.events,
            entries: self.history.entries(),
            runs: state.groups.values().map(|group| group.last_run).sum(),
            effects: self.hosts.effects().len() as u64,
            crashes: self.crashes,
            cuts: self.cuts,
            syncs: self.syncs,
            coverage: self.coverage,
            lines,
            digest: format!("{digest:016x}"),
            cpu_seconds: (entropy::cpu_time() - begun).as_secs_f64(),
        }
    }

    /// Runs the setup phase, before any fault is injected. Returns false if an invariant was violated.
    fn set_up(&mut self) -> bool {
        let operator = self
            .nodes
            .iter()
            .position(|sim_node| sim_node.kind == SimulatedNodeKind::Operator)
            .expect("there are operators");
        while self.tick < SETUP_TICKS {
            if self.tick == 200 {
                self.send_command(operator, OperatorCommand::Apply);
            }
            if !self.step() {
                return false;
            }
            if self.history.latest().groups.len() == product::GROUPS.len() {
                return true;
            }
        }
        self.record_violation("setup", "the groups were not applied in time");
        false
    }

    fn inject_faults(&mut self) -> bool {
        let begin = self.tick;
        self.faults_start_tick = begin;
        // Wait for the operator's setup command to finish before a disaster recovery sequence starts. The sequence
        // tracks its progress by counting finished commands, and would mistake the setup command for its own.
        while self.plan.is_sequence() && self.operator_log.finished().0 == 0 {
            if !self.step() {
                return false;
            }
        }
        self.trace.record("", "== fault injection begins");
        let mut events = self.plan.events.clone().into_iter().peekable();
        while self.tick < begin + self.plan.ticks || self.plan.is_sequence() && events.peek().is_some() {
            while let Some(event) = events.next_if(|event| begin + event.tick <= self.tick) {
                self.apply_event(event.what);
            }
            if !self.step() {
                return false;
            }
            self.count_syncs();
        }
        true
    }

    fn count_syncs(&mut self) {
        let (None, Some((at, before))) = (self.syncs, self.pending_power_cut) else { return };
        let done = self.operator_log.changes();
        if done > 0 && done == self.plan.changes() {
            self.syncs = Some(self.nodes[at].disk.syncs() - before);
        }
    }

    fn heal_and_settle(&mut self) -> bool {
        self.trace.record("", "== all faults are healed");
        self.heal();
        let begin = self.tick;
        let first = self
            .nodes
            .iter()
            .position(|sim_node| sim_node.kind == SimulatedNodeKind::Operator)
            .expect("there are operators");
        // Query the list of coordinators only if the plan changes the cluster's membership. In any other simulation,
        // the extra request would alter the course of events, so existing seeds would no longer reproduce their
        // results.
        let changes = self.plan.changes_coordinators();
        let mut steady_since = None;
        let mut last = None;
        while self.tick < begin + RECOVERY_TICKS {
            // Every 2,000 ticks, tell the operators again to finish all open runs. An automatic failover may have
            // started a new run that then halted.
            if (self.tick - begin) % 2_000 == 300 {
                if changes {
                    self.send_command(first, OperatorCommand::Count);
                }
                for (at, group) in product::GROUPS.iter().enumerate() {
                    self.send_command(
                        first + at % OPERATORS.len(),
                        OperatorCommand::Mend { group: (*group).to_owned() },
                    );
                }
            }
            if !self.step() {
                return false;
            }
            let pending =
                liveness::pending_work(&self.history.latest(), &self.history.applied(), &self.operator_log.members());
            if self.tick < begin + 400 || pending.is_some() {
                steady_since = None;
            } else if self.tick - *steady_since.get_or_insert(self.tick) >= STEADY_TICKS {
                return true;
            }
            last = pending.map(|message| (self.tick, message)).or(last);
        }
        let (tick, message) = last.unwrap_or_default();
        self.violation = Some(liveness::violation(&message, self.tick - tick));
        false
    }

    fn check_final_state(&self) -> Option<InvariantViolation> {
        self.history.check_end(&self.operator_log.members()).or_else(|| {
            durability::check(&self.operator_log, &self.history.committed_requests(), &self.history.latest())
        })
    }

    fn record_violation(&mut self, invariant: &str, message: impl Into<String>) {
        if self.violation.is_none() {
            self.violation = Some(InvariantViolation::new(invariant, message));
        }
    }

    fn send_command(&mut self, sim_node: usize, command: OperatorCommand) {
        if let Some(operator) = self.operator_channels.get(&sim_node) {
            // A command for a crashed client is lost.
            let _ = operator.send(command);
        }
    }

    /// Runs one tick. Returns false if an invariant was violated.
    fn step(&mut self) -> bool {
        self.tick += 1;
        entropy::set_now_us(self.tick * TICK_MS * 1_000);
        self.expire_faults();
        self.advance_database();
        self.events += self.network.deliver(self.tick);
        let HostTickEvents { effects, resets, unordered_starts } = self.hosts.step(self.tick);
        self.events += effects.len() as u64;
        for host in unordered_starts {
            self.exemptions.grant(&host, MissingHostSafeguard::StartCondition);
        }
        for host in resets {
            self.trace.record(&host, "is reset by its watchdog");
            let ticks = NamedRandomStream::of(self.plan.seed ^ self.tick, &["boot", &host]).between(300, 1_500);
            if let Some(sim_node) = self.nodes.iter().position(|sim_node| sim_node.name == host) {
                self.power_cut(sim_node, ticks);
            }
        }
        let state = self.history.latest();
        for effect in &effects {
            let found = self.history.with_tasks(|tasks| intent::check(effect, tasks, &self.exemptions));
            let found = found
                .or_else(|| order::check(effect, &state))
                .or_else(|| self.counts.check(effect, &self.operator_log));
            self.violation = self.violation.take().or(found);
            self.check_site_order(effect);
        }
        self.violation = self.violation.take().or_else(|| exclusive::check(&self.hosts, &self.exemptions));
        for sim_node in 0..self.nodes.len() {
            self.step_node(sim_node);
        }
        self.violation = self.violation.take().or_else(|| self.history.take_violation());
        if let Some(violation) = &self.violation {
            self.trace.record("", format!("== VIOLATED, {}: {}", violation.invariant, violation.what));
        }
        self.violation.is_none()
    }

    fn step_node(&mut self, at: usize) {
        let sim_node = &self.nodes[at];
        if sim_node.machine.paused {
            return;
        }
        if sim_node.kind == SimulatedNodeKind::Agent && sim_node.machine.powered {
            let is_running = sim_node.process.as_ref().is_some_and(|process| process.stalled_ms == 0);
            self.exemptions.record_tick(&sim_node.name, is_running, sim_node.machine.has_watchdog);
        }
        let ms = self.nodes[at].machine.advance();
        if self.nodes[at].up_at.is_some_and(|up_at| up_at <= self.tick) {
            self.start(at);
            return;
        }
        let sim_node = &mut self.nodes[at];
        let Some(process) = &mut sim_node.process else { return };
        process.advance(ms);
        let incarnation = process.incarnation.clone();
        let panics = incarnation.take_panics();
        if !panics.is_empty() {
            let message = format!("{}: {}", sim_node.name, panics.join("; "));
            self.record_violation("no panic", message);
        }
        if incarnation.is_dead() {
            self.on_injected_crash(at);
        } else if let Some(reason) = self.nodes[at].ended.take() {
            self.on_process_exit(at, &reason);
        }
    }

    /// Returns a coordinator's data directory. Returns `None` if the plan has no disaster recovery, because only a
    /// recovery needs the directory.
    fn data_directory(&self, at: usize) -> Option<PathBuf> {
        self.plan.may_recover_cluster().then(|| self.directory.join("data").join(&self.nodes[at].name))
    }

    fn start(&mut self, at: usize) {
        let (seed, data) = (self.plan.seed, self.data_directory(at));
        let sim_node = &mut self.nodes[at];
        sim_node.up_at = None;
        sim_node.starts += 1;
        if !std::mem::replace(&mut sim_node.machine.powered, true) {
            sim_node.machine.boots += 1;
            sim_node.machine.boot_ms = 0;
            self.network.power(sim_node.node, true);
            if self.plan.outage.is_some_and(|scenario| scenario.starts_at_boot) {
                self.database.lock().boot(&sim_node.name);
            }
        }
        if sim_node.starts > 1 {
            self.trace.record(&sim_node.name, "restarts");
        }
        let incarnation = SimulatedProcessInstance::start(&sim_node.name);
        let ended = ProcessExitReasonSlot::default();
        sim_node.ended = ended.clone();
        let (network, node, tls, disk) =
            (self.network.clone(), sim_node.node, sim_node.tls.clone(), sim_node.disk.clone());
        let machine = &sim_node.machine;
        let process = match sim_node.kind {
            SimulatedNodeKind::Coordinator => {
                let observer = self.history.observer(&sim_node.name);
                let snapshot_every = *NamedRandomStream::of(seed, &["snapshots"]).pick(&[20, 60, 2_000]);
                if let Some(data) = &data {
                    fs::create_dir_all(data).expect("the temporary directory is writable");
                }
                let lists_all =
                    self.plan.is_sequence() && self.tick > self.faults_start_tick && self.faults_start_tick > 0;
                SimulatedProcess::start(incarnation.clone(), || {
                    let clock = machine.clock();
                    let node = SimulatedCoordinator {
                        life: incarnation,
                        clock,
                        disk,
                        network,
                        node,
                        tls,
                        observer,
                        snapshot_every,
                        data,
                        lists_all,
                    };
                    async move { ended.record(node.run().await) }
                })
            }
            SimulatedNodeKind::Agent => {
                let (boots, has_watchdog) = (machine.boots, machine.has_watchdog);
                let rebooted = machine.ran_in != Some(boots);
                let host_access = AgentHandleToSimulatedHost {
                    hosts: self.hosts.clone(),
                    host: sim_node.name.clone(),
                    process: incarnation.clone(),
                };
                let (crash, directory) = (sim_node.points.clone(), self.directory.join("state").join(&sim_node.name));
                let seed = NamedRandomStream::of(seed, &[&sim_node.name, &sim_node.starts.to_string()]).next_u64();
                let database = self
                    .plan
                    .outage
                    .map(|_| DatabaseHost { database: self.database.clone(), process: incarnation.clone() });
                let learns = self.plan.changes_coordinators();
                let process = SimulatedProcess::start(incarnation, || {
                    let agent = SimulatedAgent {
                        host_access,
                        database,
                        clock: machine.clock(),
                        disk,
                        network,
                        node,
                        tls,
                        crash,
                        directory,
                        coordinators: addresses(),
                        seed,
                        machine: format!("boot-{boots}"),
                        rebooted,
                        has_watchdog,
                        discovers_coordinators: learns,
                    };
                    async move { ended.record(agent.run().await) }
                });
                sim_node.machine.ran_in = Some(boots);
                process
            }
            SimulatedNodeKind::Operator => {
                let (sender, commands) = mpsc::unbounded_channel();
                self.operator_channels.insert(at, sender);
                let (operator_log, ground, trace) = (self.operator_log.clone(), self.hosts.clone(), self.trace.clone());
                let name = sim_node.name.clone();
                // A restarted client must not reuse request IDs or reasons.
                let number = (sim_node.starts - 1) * 1_000;
                SimulatedProcess::start(incarnation.clone(), || {
                    let random = RandomSource::from_seed(NamedRandomStream::of(seed, &[&name]).next_u64() ^ number);
                    let connector =
                        MtlsConnector::new(network.dialler(node, &incarnation), tls, ConnectOptions::default());
                    let client = baton_cli::client::CoordinatorClient::with_connector(
                        connector.clone(),
                        addresses(),
                        random,
                        REQUEST_TIMEOUT,
                    );
                    let operator = SimulatedOperator {
                        name,
                        client,
                        connector,
                        log: operator_log,
                        ground,
                        trace,
                        commands,
                        number,
                    };
                    operator.run()
                })
            }
        };
        self.nodes[at].process = Some(process);
    }
}

pub(crate) fn addresses() -> Vec<HostPort> {
    let address = |name: &&str| HostPort::new(name, coordinator::PORT).expect("a name and a port");
    coordinator::NAMES.iter().map(address).collect()
}
