//! Executes the operations of a recovery sequence. Each one causes a failure, follows the procedure in
//! `docs/how-to/disaster-recovery.md`, and checks the result before the next one starts.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use baton_engine::state::ReplicatedState;
use baton_status::view::SystemStatusView;

use super::Simulator;
use crate::{
    coordinator::{NAMES, SPARE_COORDINATORS},
    invariant::{evidence, liveness},
    operator::OperatorCommand,
    plan::{OPERATORS, sequence::RecoveryOperation},
    product,
};

/// Timeout for one command or condition, in ticks.
/// It must outlast an undo that hangs, which has the default timeout of its action.
const TIMEOUT: u64 = super::RECOVERY_TICKS;
/// Ticks that a machine stays off while its disk is replaced.
const POWER_OFF_TICKS: u64 = 50;
/// The number of ticks within which agents reconnect to a restarted coordinator and send a heartbeat.
const RECONNECT: u64 = 800;

/// Signals that an invariant was violated, so the sequence of recovery operations must stop.
struct RecoverySequenceAborted;

type SequenceResult<T = ()> = Result<T, RecoverySequenceAborted>;

/// A snapshot of a coordinator's disk.
struct DiskSnapshot {
    node_index: usize,
    log: Vec<u8>,
    files: Vec<(PathBuf, Vec<u8>)>,
}

impl Simulator {
    pub(super) fn perform(&mut self, operation: RecoveryOperation) {
        if self.violation.is_none() {
            self.trace.record("", format!("!! {operation:?}"));
            let stopped = self.try_perform(operation).is_err();
            assert_eq!(stopped, self.violation.is_some(), "a sequence stops only for a violation");
        }
    }

    fn try_perform(&mut self, operation: RecoveryOperation) -> SequenceResult {
        let members: Vec<String> = self.operator_log.members().into_iter().collect();
        let outsiders: Vec<String> = all_names().filter(|name| !members.contains(name)).collect();
        let pick = |position: usize| members[position % members.len()].clone();
        // Find the current members that were also among the three initial coordinators. Operators and agents know the
        // addresses of only those three.
        let well_known: Vec<&String> = members.iter().filter(|name| NAMES.contains(&name.as_str())).collect();
        let pick_well_known = |position: usize| well_known[position % well_known.len()].clone();
        let mut expected: BTreeSet<String> = members.iter().cloned().collect();
        match operation {
            RecoveryOperation::Switchover => self.switch_over()?,
            RecoveryOperation::BackUp => self.run_command(OperatorCommand::BackUp)?,
            RecoveryOperation::Resize { member } if outsiders.is_empty() => {
                let leaving = [pick(member), pick(member + 1)];
                self.change("remove", &leaving)?;
                self.switch_off(&leaving);
                expected.retain(|name| !leaving.contains(name));
            }
            RecoveryOperation::Resize { .. } => {
                self.add(&outsiders)?;
                expected.extend(outsiders);
            }
            RecoveryOperation::Replace { member } if !outsiders.is_empty() => {
                let (old, new) = (pick(member), outsiders[0].clone());
                self.start_empty(&new);
                self.change("replace", &[old.clone(), new.clone()])?;
                expected.remove(&old);
                expected.insert(new);
                self.switch_off(&[old]);
            }
            RecoveryOperation::Replace { member } | RecoveryOperation::LoseDisk { member } => {
                self.replace_disk(&pick(member))?
            }
            RecoveryOperation::RollBackDisk { member } => self.roll_back_disk(&pick(member))?,
            RecoveryOperation::RollBackCluster => self.roll_back_cluster(&members)?,
            RecoveryOperation::ForceQuorum { member } => {
                let survivor = pick_well_known(member);
                let lost: Vec<String> = members.iter().filter(|name| **name != survivor).cloned().collect();
                self.switch_off(&lost);
                self.run_command(OperatorCommand::GoOnAlone { who: survivor.clone(), gone: lost })?;
                expected = self.rebuild_around(&survivor)?;
            }
            RecoveryOperation::Restore { .. } if self.operator_log.backup().is_none() => {}
            RecoveryOperation::Restore { member } => {
                let (survivor, acted_on) = (pick_well_known(member), self.history.latest());
                let others: Vec<String> = members.iter().filter(|name| **name != survivor).cloned().collect();
                self.switch_off(&others);
                self.lose_all_disks(self.node_index(&survivor), POWER_OFF_TICKS);
                self.check_evidence(&acted_on)?;
                expected = self.rebuild_around(&survivor)?;
            }
            RecoveryOperation::SkewClock { member, ms } => {
                for name in all_names() {
                    self.nodes[self.node_index(&name)].machine.offset.set_ms(if name == pick(member) { ms } else { 0 });
                }
            }
        }
        self.settle(&expected)
    }

    /// Starts a switchover of the group `pair` and a runbook run of the group `ledger`, and then finishes all open
    /// runs.
    fn switch_over(&mut self) -> SequenceResult {
        for (group, runbook) in [("pair", "switchover"), ("ledger", "count")] {
            self.try_command(OperatorCommand::Start { group: group.to_owned(), runbook: runbook.to_owned() })?;
        }
        self.finish_runs()
    }

    /// Finishes all open runs. If a group's primary is unconfirmed, the operator confirms it.
    fn finish_runs(&mut self) -> SequenceResult {
        product::GROUPS
            .iter()
            .try_for_each(|group| self.run_command(OperatorCommand::Mend { group: (*group).to_owned() }))
    }

    fn replace_disk(&mut self, name: &str) -> SequenceResult {
        self.start_empty(name);
        self.until_status("the lost disk is reported", |status| {
            let mut members = status.cluster.members.iter();
            members.any(|member| member.name == name && member.apart.is_some() && !member.rolled_back)
        })?;
        self.change("replace", &[name.to_owned()])
    }

    fn roll_back_disk(&mut self, name: &str) -> SequenceResult {
        let snapshot = self.snapshot(name);
        self.switch_over()?;
        self.settle(&self.operator_log.members())?;
        self.revert(snapshot);
        self.advance(RECONNECT)?;
        // Replace the disk only if `baton status` reports that it was rolled back. The cluster may not notice if that
        // coordinator was the leader. The next leader then simply sends it the missing entries.
        let status = self.until_status("a leader answers", |_| true)?;
        if status.cluster.members.iter().any(|member| member.rolled_back) {
            self.replace_disk(name)?;
        }
        Ok(())
    }

    fn roll_back_cluster(&mut self, members: &[String]) -> SequenceResult {
        let snapshots: Vec<DiskSnapshot> = members.iter().map(|name| self.snapshot(name)).collect();
        let (state, tick) = (self.history.latest(), self.tick);
        self.switch_over()?;
        let acted_on = self.history.latest();
        snapshots.into_iter().for_each(|snapshot| self.revert(snapshot));
        self.history.rewind(ReplicatedState::clone(&state), tick);
        self.check_evidence(&acted_on)?;
        self.run_command(OperatorCommand::Recover)?;
        self.resume_groups()
    }

    fn check_evidence(&mut self, acted_on: &ReplicatedState) -> SequenceResult {
        self.advance(RECONNECT)?;
        let status = self.until_status("a leader answers", |_| true)?;
        self.violation = evidence::check(acted_on, &status.groups, &self.history.latest());
        if self.violation.is_some() { Err(RecoverySequenceAborted) } else { Ok(()) }
    }

    fn resume_groups(&mut self) -> SequenceResult {
        self.finish_runs()?;
        for group in ["lone", "pair"] {
            self.try_command(OperatorCommand::Start { group: group.to_owned(), runbook: "start".to_owned() })?;
        }
        self.finish_runs()
    }

    /// Grows a single recovered coordinator into a cluster of three, and returns its members.
    fn rebuild_around(&mut self, survivor: &str) -> SequenceResult<BTreeSet<String>> {
        self.operator_log.forget_changes();
        self.until_status("the survivor leads alone", |status| status.cluster.members.len() == 1)?;
        self.resume_groups()?;
        let others: Vec<String> = all_names().filter(|name| name != survivor).take(2).collect();
        self.add(&others)?;
        Ok(others.into_iter().chain([survivor.to_owned()]).collect())
    }

    fn add(&mut self, names: &[String]) -> SequenceResult {
        names.iter().for_each(|name| self.start_empty(name));
        self.change("add", names)
    }

    fn change(&mut self, verb: &str, names: &[String]) -> SequenceResult {
        self.run_command(OperatorCommand::Change { verb: verb.to_owned(), names: names.to_vec() })
    }

    /// Waits until exactly these members are voters with the same applied index, and no run is open.
    fn settle(&mut self, expected: &BTreeSet<String>) -> SequenceResult {
        self.finish_runs()?;
        self.until_status(&format!("{expected:?} are healthy voters"), |status| {
            let members = &status.cluster.members;
            let is_healthy =
                members.iter().all(|voter| !voter.spare && !voter.silent && !voter.diverged && voter.apart.is_none());
            is_healthy
                && members.iter().map(|member| &member.name).eq(expected)
                && status.cluster.hosts_ahead.is_empty()
        })?;
        self.until("all members have applied the log", |simulator| {
            liveness::pending_work(&simulator.history.latest(), &simulator.history.applied(), expected).is_none()
        })
    }

    fn switch_off(&mut self, names: &[String]) {
        for name in names {
            let seat = self.node_index(name);
            self.power_cut(seat, POWER_OFF_TICKS);
            self.nodes[seat].up_at = None;
        }
    }

    fn start_empty(&mut self, name: &str) {
        let seat = self.node_index(name);
        self.lose_disk(seat, POWER_OFF_TICKS);
        self.history.reset_node(name, ReplicatedState::default());
        self.nodes[seat].up_at = Some(self.tick + POWER_OFF_TICKS);
    }

    fn snapshot(&self, name: &str) -> DiskSnapshot {
        let seat = self.node_index(name);
        let files = self.data_directory(seat).map_or(Ok(Vec::new()), |data| read_files(&data));
        DiskSnapshot {
            node_index: seat,
            log: self.nodes[seat].disk.content(),
            files: files.expect("a temporary directory is readable"),
        }
    }

    fn revert(&mut self, DiskSnapshot { node_index: seat, log, files }: DiskSnapshot) {
        self.lose_disk(seat, POWER_OFF_TICKS);
        self.nodes[seat].disk.replace(log);
        self.history.reset_node(&self.nodes[seat].name, ReplicatedState::default());
        for (path, content) in files {
            let written = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&path, content));
            written.expect("the temporary directory is writable");
        }
    }

    /// Runs an operator command to completion and returns its error, if any.
    fn try_command(&mut self, command: OperatorCommand) -> SequenceResult<Option<String>> {
        let (before, _) = self.operator_log.finished();
        let description = format!("{command:?} finishes");
        self.send_command(self.node_index(OPERATORS[0]), command);
        self.until(&description, |simulator| simulator.operator_log.finished().0 > before)?;
        Ok(self.operator_log.finished().1)
    }

    fn run_command(&mut self, command: OperatorCommand) -> SequenceResult {
        match self.try_command(command.clone())? {
            None => Ok(()),
            Some(failure) => self.stop(format!("{command:?} failed: {failure}")),
        }
    }

    fn until_status(
        &mut self,
        description: &str,
        condition: impl Fn(&SystemStatusView) -> bool,
    ) -> SequenceResult<SystemStatusView> {
        let deadline = self.tick + TIMEOUT;
        loop {
            let failure = self.try_command(OperatorCommand::Status)?;
            match self.operator_log.status() {
                Some(status) if failure.is_none() && condition(&status) => return Ok(status),
                status if self.tick > deadline => {
                    return self.stop(format!(
                        "timed out waiting until {description}; {failure:?}, {:?}",
                        status.map(|status| status.cluster)
                    ));
                }
                _ => self.advance(POWER_OFF_TICKS)?,
            }
        }
    }

    fn until(&mut self, description: &str, condition: impl Fn(&Self) -> bool) -> SequenceResult {
        let deadline = self.tick + TIMEOUT;
        while !condition(self) {
            if self.tick > deadline {
                return self.stop(format!("timed out waiting until {description}"));
            }
            self.advance(1)?;
        }
        Ok(())
    }

    fn advance(&mut self, ticks: u64) -> SequenceResult {
        if (0..ticks).all(|_| self.step()) { Ok(()) } else { Err(RecoverySequenceAborted) }
    }

    fn stop<T>(&mut self, description: String) -> SequenceResult<T> {
        self.record_violation("ends", description);
        Err(RecoverySequenceAborted)
    }
}

fn all_names() -> impl Iterator<Item = String> {
    NAMES.into_iter().chain(SPARE_COORDINATORS).map(str::to_owned)
}

/// Reads all files under a directory, recursively.
fn read_files(directory: &Path) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(read_files(&path)?);
        } else {
            files.push((path.clone(), fs::read(&path)?));
        }
    }
    Ok(files)
}
