//! Ends processes and machines, and starts them again.

use std::fs;

use baton_coordinator::anew;
use baton_engine::codec;
use baton_model::backup;

use super::World;
use crate::{chance::Chance, coordinator, product, seat::Kind};

/// After so many ticks the service manager restarts a process that died.
const RESTART_TICKS: u64 = 100;
/// After so many ticks it restarts a process that ends again and again.
const LATER_TICKS: u64 = 1_000;
/// The error code with which a coordinator ends that was left behind.
const LEFT_BEHIND: &str = "BTN-0166";

impl World {
    /// Kills the process alone. What it wrote stays in its machine's memory and reaches the disk.
    pub(super) fn kill(&mut self, at: usize) {
        let seat = &mut self.seats[at];
        let Some(process) = seat.process.take() else { return };
        self.crashes += 1;
        let life = process.life.clone();
        life.end();
        drop(process);
        self.network.died(seat.node, &life, true);
        seat.disk.keep();
        seat.points.disarm();
        seat.cut = None;
        seat.up_at = Some(self.tick + RESTART_TICKS);
        self.story.tell(&seat.name, "is killed");
    }

    /// Cuts the machine's power. What was not synced may be lost.
    pub(super) fn power_cut(&mut self, at: usize, ticks: u64) {
        let seat = &mut self.seats[at];
        if !seat.machine.powered {
            return;
        }
        self.crashes += 1;
        if let Some(process) = seat.process.take() {
            let life = process.life.clone();
            life.end();
            drop(process);
            self.network.died(seat.node, &life, false);
        }
        let mut chance = Chance::of(self.plan.seed ^ self.tick, &["cut", &seat.name]);
        seat.disk.cut(&mut chance);
        seat.points.disarm();
        seat.cut = None;
        (seat.machine.powered, seat.machine.stands_still) = (false, false);
        seat.up_at = Some(self.tick + ticks.max(1));
        self.network.power(seat.node, false);
        if seat.kind == Kind::Agent {
            self.ground.power_off(&seat.name);
            // Enabled services start before the agent.
            let up = ticks.saturating_sub(chance.between(50, 500)).max(1);
            for service in product::exclusive_on(&seat.name) {
                self.ground.come_up(&seat.name, service, up);
            }
        }
        self.story.tell(&seat.name, format!("loses its power for {} ms", ticks * super::TICK_MS));
    }

    /// Cuts the machine's power, and gives it an empty disk. A cut at a sync that is still to come may hit the creation
    /// of the new file.
    pub(super) fn lose_disk(&mut self, at: usize, ticks: u64) {
        self.end_before_its_cut(at, |world| world.power_cut(at, ticks));
        self.seats[at].disk.replace(Vec::new());
        // If there is no such folder, nothing was ever kept there.
        drop(self.data(at).map(fs::remove_dir_all));
        self.story.tell(&self.seats[at].name, "has lost its disk");
    }

    /// Cuts the power of all coordinators, and gives them empty disks. One gets the operators' last
    /// backup, and restores it when it starts.
    pub(super) fn lose_all_disks(&mut self, restored: usize, ticks: u64) {
        let Some((file, data)) = self.desk.backup().zip(self.data(restored)) else { return };
        for at in (0..self.seats.len()).filter(|at| *at != restored) {
            let is_in_use = self.seats[at].process.is_some() || self.seats[at].up_at.is_some();
            if self.seats[at].kind == Kind::Coordinator && is_in_use {
                self.lose_disk(at, ticks);
            }
        }
        self.lose_disk(restored, ticks);
        let (_, state) = backup::read(&file).expect("the operator has all of it");
        let state = codec::decode_state(state).expect("a coordinator wrote it");
        self.record.rewind(state.clone(), self.desk.backup_tick());
        self.record.has_only(&self.seats[restored].name, state);
        fs::write(data.with_extension(coordinator::BACKUP), file).expect("a temporary directory takes files");
    }

    /// Ends a coordinator that goes on with another log, or with none. If its power is to be cut at a sync, that is
    /// still to come.
    fn end_before_its_cut(&mut self, at: usize, end: impl FnOnce(&mut Self)) {
        let (cut, sync) = (self.seats[at].cut, self.seats[at].disk.dies_at());
        end(self);
        self.seats[at].cut = cut;
        self.seats[at].disk.die_at(sync);
    }

    /// A process has ended by itself. That is right only where the cluster begins anew: the coordinator that goes on
    /// alone ends and is started again at once, and so do those that are left behind, later.
    pub(super) fn came_to_its_end(&mut self, at: usize, how: &str) {
        let after = match self.data(at) {
            Some(data) if anew::is_wished(&data) => 1,
            Some(_) if how.contains(LEFT_BEHIND) => LATER_TICKS,
            _ => return self.violated("no end", format!("{} came to its end: {how}", self.seats[at].name)),
        };
        self.story.tell(&self.seats[at].name, format!("ends: {how}"));
        self.end_before_its_cut(at, |world| world.kill(at));
        self.seats[at].up_at = Some(self.tick + after);
    }

    /// A fault that waited for its moment has ended the process from within.
    pub(super) fn ended_by_itself(&mut self, at: usize) {
        match self.seats[at].cut {
            Some(ticks) => {
                self.cuts += 1;
                self.power_cut(at, ticks);
            }
            None => self.kill(at),
        }
    }
}
