//! Injects the plan's faults, and reverts each one when it expires.

use super::Simulator;
use crate::{
    invariant::leave::MissingHostSafeguard,
    network::NetworkNodeIndex,
    node::POINTS,
    plan::{InjectedFault, PlannedEventKind},
};

/// The active faults, each with its expiry tick.
#[derive(Default)]
pub(super) struct ActiveFaults {
    ends: Vec<(u64, FaultToRevert)>,
    /// The number of active faults that partition each link.
    pub cuts: std::collections::BTreeMap<(NetworkNodeIndex, NetworkNodeIndex), u32>,
}

enum FaultToRevert {
    Cut(Vec<(NetworkNodeIndex, NetworkNodeIndex)>),
    Slow(NetworkNodeIndex, NetworkNodeIndex),
    SlowDisk(usize),
    MachinePause(usize),
    Server(String),
}

impl Simulator {
    pub(super) fn apply_event(&mut self, event: PlannedEventKind) {
        match event {
            PlannedEventKind::Press { who: name, press: command } => {
                let at = self.node_index(&name);
                self.send_command(at, command);
            }
            PlannedEventKind::Operation(operation) => self.perform(operation),
            PlannedEventKind::Site(event) => self.site.pending.push(event),
            PlannedEventKind::Fault(fault) => self.inject_fault(&fault),
        }
    }

    pub(super) fn node_index(&self, name: &str) -> usize {
        self.nodes.iter().position(|sim_node| sim_node.name == name).expect("the plan names an existing node")
    }

    pub(super) fn inject_fault(&mut self, fault: &InjectedFault) {
        self.trace.record("", format!("!! {fault:?}"));
        match fault {
            InjectedFault::Kill { who: name } => self.kill(self.node_index(name)),
            InjectedFault::PowerCut { who: name, ticks } => self.power_cut(self.node_index(name), *ticks),
            InjectedFault::CutAtSync { who: name, n, ticks } => {
                let at = self.node_index(name);
                if self.nodes[at].process.is_some() {
                    self.nodes[at].disk.die_at_sync(*n);
                    self.nodes[at].cut = Some(*ticks);
                    self.pending_power_cut = Some((at, self.nodes[at].disk.syncs()));
                }
            }
            InjectedFault::KillAtPoint { who: name, point, n } => {
                let sim_node = &self.nodes[self.node_index(name)];
                if let Some(process) = &sim_node.process {
                    sim_node.points.arm(POINTS[usize::from(*point) % POINTS.len()], *n, &process.incarnation);
                }
            }
            InjectedFault::Pause { who: name, ticks } => {
                let at = self.node_index(name);
                if let Some(process) = &mut self.nodes[at].process {
                    process.stalled_ms += ticks * super::TICK_MS;
                }
            }
            InjectedFault::Cut { from, to, ticks } => {
                let link = (self.node_index(from), self.node_index(to));
                self.cut(vec![link], *ticks);
            }
            InjectedFault::Isolate { who: name, out, inward, ticks } => {
                let at = self.node_index(name);
                let others = (0..self.nodes.len()).filter(|other| *other != at);
                let links = others.flat_map(|other| {
                    [out.then_some((at, other)), inward.then_some((other, at))].into_iter().flatten()
                });
                self.cut(links.collect(), *ticks);
            }
            InjectedFault::Split { site, ticks } => {
                let inside: Vec<bool> = (0..self.nodes.len()).map(|at| self.network.site(at) == *site).collect();
                self.partition(&inside, *ticks);
            }
            InjectedFault::Apart { whom: names, ticks } => {
                let inside: Vec<bool> = self.nodes.iter().map(|sim_node| names.contains(&sim_node.name)).collect();
                self.partition(&inside, *ticks);
            }
            InjectedFault::Slow { from, to, by, ticks } => {
                let (from, to) = (self.node_index(from), self.node_index(to));
                self.network.slow(from, to, *by);
                self.faults.ends.push((self.tick + ticks, FaultToRevert::Slow(from, to)));
            }
            InjectedFault::Lag { who: name, by, ticks } => {
                let to = self.node_index(name);
                for from in (0..self.nodes.len()).filter(|from| *from != to) {
                    self.network.slow(from, to, *by);
                    self.faults.ends.push((self.tick + ticks, FaultToRevert::Slow(from, to)));
                }
            }
            InjectedFault::Reset { a, b } => self.network.reset(self.node_index(a), self.node_index(b)),
            InjectedFault::Drift { who: name, ppm } => {
                let at = self.node_index(name);
                self.nodes[at].machine.drift(*ppm);
            }
            InjectedFault::Jump { who: name, ms } => self.nodes[self.node_index(name)].machine.offset.set_ms(*ms),
            InjectedFault::SlowDisk { who: name, ms, ticks } => {
                let at = self.node_index(name);
                self.nodes[at].disk.set_sync_delay(*ms);
                self.faults.ends.push((self.tick + ticks, FaultToRevert::SlowDisk(at)));
            }
            InjectedFault::LoseDisk { who: name, ticks } => self.lose_disk(self.node_index(name), *ticks),
            InjectedFault::LoseAllDisks { restored, ticks } => self.lose_all_disks(self.node_index(restored), *ticks),
            // Nothing to do: the spare coordinator has been running since the simulation started.
            InjectedFault::Waits { .. } => {}
            InjectedFault::Dies { host, service } => {
                self.database.lock().crash(host);
                if self.hosts.runs(host, service) {
                    self.trace.record(host, format!("{service} crashes"));
                    self.hosts.set_running(host, service, false);
                }
            }
            InjectedFault::Impairs { host, fault, ticks } => {
                self.database.lock().inject(host, *fault);
                self.faults.ends.push((self.tick + ticks, FaultToRevert::Server(host.clone())));
            }
            // Nothing to do: the host's watchdog was already removed when the simulation was created.
            InjectedFault::Unwatched { .. } => {}
            InjectedFault::StartsFreely { host } => self.hosts.remove_start_condition(host),
            InjectedFault::Stops { host, service, habit } => self.hosts.inject_stop_fault(host, service, *habit),
            InjectedFault::ComesUp { host, service } => self.hosts.schedule_unordered_start(host, service, 1),
            InjectedFault::StandsStill { host, ticks } => {
                let at = self.node_index(host);
                if self.nodes[at].machine.powered {
                    self.set_machine_paused(at, true);
                    self.exemptions.grant(host, MissingHostSafeguard::Clock);
                    self.faults.ends.push((self.tick + ticks, FaultToRevert::MachinePause(at)));
                }
            }
        }
    }

    fn set_machine_paused(&mut self, at: usize, paused: bool) {
        let sim_node = &mut self.nodes[at];
        sim_node.machine.paused = paused;
        self.hosts.set_paused(&sim_node.name, paused);
    }

    /// Partitions the nodes marked `inside` from all others, in both directions.
    fn partition(&mut self, inside: &[bool], ticks: u64) {
        let across = |(a, b): &(NetworkNodeIndex, NetworkNodeIndex)| inside[*a] != inside[*b];
        let all = (0..inside.len()).flat_map(|a| (0..inside.len()).map(move |b| (a, b)));
        self.cut(all.filter(across).collect(), ticks);
    }

    fn cut(&mut self, links: Vec<(NetworkNodeIndex, NetworkNodeIndex)>, ticks: u64) {
        for (from, to) in &links {
            *self.faults.cuts.entry((*from, *to)).or_default() += 1;
            self.network.cut(*from, *to, true);
        }
        self.faults.ends.push((self.tick + ticks, FaultToRevert::Cut(links)));
    }

    pub(super) fn expire_faults(&mut self) {
        let tick = self.tick;
        let (expired, rest) = std::mem::take(&mut self.faults.ends).into_iter().partition(|(at, _)| *at <= tick);
        self.faults.ends = rest;
        let expired: Vec<(u64, FaultToRevert)> = expired;
        for (_, end) in expired {
            self.undo(end);
        }
    }

    fn undo(&mut self, end: FaultToRevert) {
        match end {
            FaultToRevert::Cut(links) => {
                for (from, to) in links {
                    let count = self.faults.cuts.entry((from, to)).or_default();
                    *count = count.saturating_sub(1);
                    if *count == 0 {
                        self.network.cut(from, to, false);
                    }
                }
            }
            FaultToRevert::Slow(from, to) => self.network.slow(from, to, 0),
            FaultToRevert::SlowDisk(at) => self.nodes[at].disk.set_sync_delay(0),
            FaultToRevert::MachinePause(at) => self.set_machine_paused(at, false),
            FaultToRevert::Server(host) => self.database.lock().end_faults(&host),
        }
    }

    /// Reverts all faults and restarts stopped nodes.
    pub(super) fn heal(&mut self) {
        for (_, end) in std::mem::take(&mut self.faults.ends) {
            self.undo(end);
        }
        let soon = self.tick + 100;
        for sim_node in &mut self.nodes {
            sim_node.points.disarm();
            sim_node.disk.keep_writes();
            sim_node.cut = None;
            if let Some(process) = &mut sim_node.process {
                process.stalled_ms = process.stalled_ms.min(500);
            }
            sim_node.up_at = sim_node.up_at.map(|at| at.min(soon));
        }
        self.hosts.disable_faults();
    }
}
