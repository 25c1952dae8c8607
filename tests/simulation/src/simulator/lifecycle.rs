//! Kills and restarts simulated processes and machines.

use std::fs;

use baton_coordinator::cluster::restore;
use baton_engine::codec;
use baton_model::backup;

use super::Simulator;
use crate::{coordinator, node::SimulatedNodeKind, product, random_streams::NamedRandomStream};

/// Ticks until the service manager restarts a crashed process.
const RESTART_TICKS: u64 = 100;
/// Ticks until the service manager restarts a crash-looping process.
const RESTART_BACKOFF_TICKS: u64 = 1_000;
/// The error code with which a coordinator exits when it finds that a disaster recovery removed it from the cluster.
const LEFT_BEHIND: &str = "BTN-0166";

impl Simulator {
    /// Kills only the process. Its unsynced writes stay in the page cache and reach the disk.
    pub(super) fn kill(&mut self, at: usize) {
        let sim_node = &mut self.nodes[at];
        let Some(process) = sim_node.process.take() else { return };
        self.crashes += 1;
        let incarnation = process.incarnation.clone();
        incarnation.kill();
        drop(process);
        self.network.on_process_exit(sim_node.node, &incarnation, true);
        sim_node.disk.keep_writes();
        sim_node.points.disarm();
        sim_node.cut = None;
        sim_node.up_at = Some(self.tick + RESTART_TICKS);
        self.trace.record(&sim_node.name, "is killed");
    }

    /// Cuts the machine's power. Unsynced writes may be lost.
    pub(super) fn power_cut(&mut self, at: usize, ticks: u64) {
        let sim_node = &mut self.nodes[at];
        if !sim_node.machine.powered {
            return;
        }
        self.crashes += 1;
        if let Some(process) = sim_node.process.take() {
            let incarnation = process.incarnation.clone();
            incarnation.kill();
            drop(process);
            self.network.on_process_exit(sim_node.node, &incarnation, false);
        }
        let mut rng = NamedRandomStream::of(self.plan.seed ^ self.tick, &["cut", &sim_node.name]);
        sim_node.disk.cut_power(&mut rng);
        sim_node.points.disarm();
        sim_node.cut = None;
        (sim_node.machine.powered, sim_node.machine.paused) = (false, false);
        sim_node.up_at = Some(self.tick + ticks.max(1));
        self.network.power(sim_node.node, false);
        if sim_node.kind == SimulatedNodeKind::Agent {
            self.hosts.power_off(&sim_node.name);
            self.database.lock().crash(&sim_node.name);
            // Simulate services that are enabled at boot: they start a little before the agent does.
            let up = ticks.saturating_sub(rng.between(50, 500)).max(1);
            for service in product::exclusive_on(&sim_node.name) {
                self.hosts.schedule_unordered_start(&sim_node.name, service, up);
            }
        }
        self.trace.record(&sim_node.name, format!("loses power for {} ms", ticks * super::TICK_MS));
    }

    /// Cuts the machine's power and replaces its disk with an empty one. A second power cut that is scheduled for a
    /// later disk sync is not cancelled, and may happen while the new Raft log file is being created.
    pub(super) fn lose_disk(&mut self, at: usize, ticks: u64) {
        self.stop_keeping_scheduled_cut(at, |simulator| simulator.power_cut(at, ticks));
        self.nodes[at].disk.replace(Vec::new());
        // Ignore a failure to remove the data directory: it is missing if nothing was stored in it.
        drop(self.data_directory(at).map(fs::remove_dir_all));
        self.trace.record(&self.nodes[at].name, "has lost its disk");
    }

    /// Cuts the power of all coordinators and empties their disks. The coordinator `restored` receives the last backup
    /// and restores it at startup.
    pub(super) fn lose_all_disks(&mut self, restored: usize, ticks: u64) {
        let Some((file, data)) = self.operator_log.backup().zip(self.data_directory(restored)) else { return };
        for at in (0..self.nodes.len()).filter(|at| *at != restored) {
            let is_in_use = self.nodes[at].process.is_some() || self.nodes[at].up_at.is_some();
            if self.nodes[at].kind == SimulatedNodeKind::Coordinator && is_in_use {
                self.lose_disk(at, ticks);
            }
        }
        self.lose_disk(restored, ticks);
        let (_, state) = backup::read(&file).expect("the backup is complete");
        let state = codec::decode_state(state).expect("the backup contains a valid state");
        self.history.rewind(state.clone(), self.operator_log.backup_tick());
        self.history.reset_node(&self.nodes[restored].name, state);
        fs::write(data.with_extension(coordinator::BACKUP_EXTENSION), file)
            .expect("the temporary directory is writable");
    }

    /// Stops a coordinator by calling `end`, without cancelling a power cut that is scheduled for a later disk sync.
    /// Use this if the coordinator will restart with a different or empty Raft log.
    fn stop_keeping_scheduled_cut(&mut self, at: usize, end: impl FnOnce(&mut Self)) {
        let (cut, sync) = (self.nodes[at].cut, self.nodes[at].disk.dies_at());
        end(self);
        self.nodes[at].cut = cut;
        self.nodes[at].disk.die_at(sync);
    }

    /// Handles a process that exited without being killed. Such an exit is valid only during disaster recovery. The
    /// coordinator that forces a quorum exits and is restarted immediately. A coordinator that the recovery excluded
    /// exits and is restarted after a delay.
    pub(super) fn on_process_exit(&mut self, at: usize, reason: &str) {
        let after = match self.data_directory(at) {
            Some(data) if restore::is_requested(&data) => 1,
            Some(_) if reason.contains(LEFT_BEHIND) => RESTART_BACKOFF_TICKS,
            _ => {
                return self
                    .record_violation("no end", format!("{} exited unexpectedly: {reason}", self.nodes[at].name));
            }
        };
        self.trace.record(&self.nodes[at].name, format!("exits: {reason}"));
        self.stop_keeping_scheduled_cut(at, |simulator| simulator.kill(at));
        self.nodes[at].up_at = Some(self.tick + after);
    }

    /// Handles a process that an injected crash killed in the middle of its work, at a failpoint or a disk sync.
    pub(super) fn on_injected_crash(&mut self, at: usize) {
        match self.nodes[at].cut {
            Some(ticks) => {
                self.cuts += 1;
                self.power_cut(at, ticks);
            }
            None => self.kill(at),
        }
    }
}
