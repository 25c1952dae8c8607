//! Performs the operations of a recovery sequence. Each one causes a failure, follows the procedure in
//! `docs/disaster.md`, and checks the result before the next one begins.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use baton_engine::state::State;
use baton_model::view::StatusView;

use super::World;
use crate::{
    coordinator::{NAMES, NEWCOMERS},
    invariant::{ends, evidence},
    operator::Press,
    plan::{OPERATORS, sequence::Operation},
    product,
};

/// How long one command or condition may take, in ticks.
const TIMEOUT: u64 = 15_000;
/// How long a machine is off while its disk is changed.
const OFF: u64 = 50;
/// Agents reconnect to a restarted coordinator and send a heartbeat within this time.
const RECONNECT: u64 = 800;

/// The world has recorded a violation, and the sequence stops.
struct Stopped;

type Step<T = ()> = Result<T, Stopped>;

/// A copy of a coordinator's machine.
struct Snapshot {
    seat: usize,
    log: Vec<u8>,
    files: Vec<(PathBuf, Vec<u8>)>,
}

impl World {
    pub(super) fn perform(&mut self, operation: Operation) {
        if self.violation.is_none() {
            self.story.tell("", format!("!! {operation:?}"));
            let stopped = self.try_perform(operation).is_err();
            assert_eq!(stopped, self.violation.is_some(), "a sequence stops only for a violation");
        }
    }

    fn try_perform(&mut self, operation: Operation) -> Step {
        let members: Vec<String> = self.desk.members().into_iter().collect();
        let outsiders: Vec<String> = all_names().filter(|name| !members.contains(name)).collect();
        let pick = |position: usize| members[position % members.len()].clone();
        // Operators and agents have only the first three addresses in their files.
        let well_known: Vec<&String> = members.iter().filter(|name| NAMES.contains(&name.as_str())).collect();
        let pick_well_known = |position: usize| well_known[position % well_known.len()].clone();
        let mut expected: BTreeSet<String> = members.iter().cloned().collect();
        match operation {
            Operation::Switchover => self.switch_over()?,
            Operation::BackUp => self.must(Press::BackUp)?,
            Operation::Resize { member } if outsiders.is_empty() => {
                let leaving = [pick(member), pick(member + 1)];
                self.change("remove", &leaving)?;
                self.switch_off(&leaving);
                expected.retain(|name| !leaving.contains(name));
            }
            Operation::Resize { .. } => {
                self.add(&outsiders)?;
                expected.extend(outsiders);
            }
            Operation::Replace { member } if !outsiders.is_empty() => {
                let (old, new) = (pick(member), outsiders[0].clone());
                self.start_empty(&new);
                self.change("replace", &[old.clone(), new.clone()])?;
                expected.remove(&old);
                expected.insert(new);
                self.switch_off(&[old]);
            }
            Operation::Replace { member } | Operation::LoseDisk { member } => self.replace_disk(&pick(member))?,
            Operation::RollBackDisk { member } => self.roll_back_disk(&pick(member))?,
            Operation::RollBackCluster => self.roll_back_cluster(&members)?,
            Operation::ForceQuorum { member } => {
                let who = pick_well_known(member);
                let gone: Vec<String> = members.iter().filter(|name| **name != who).cloned().collect();
                self.switch_off(&gone);
                self.must(Press::GoOnAlone { who: who.clone(), gone })?;
                expected = self.rebuild_around(&who)?;
            }
            Operation::Restore { .. } if self.desk.backup().is_none() => {}
            Operation::Restore { member } => {
                let (who, acted_on) = (pick_well_known(member), self.record.latest());
                let others: Vec<String> = members.iter().filter(|name| **name != who).cloned().collect();
                self.switch_off(&others);
                self.lose_all_disks(self.seat(&who), OFF);
                self.check_evidence(&acted_on)?;
                expected = self.rebuild_around(&who)?;
            }
            Operation::SkewClock { member, ms } => {
                for name in all_names() {
                    self.seats[self.seat(&name)].machine.offset.set_ms(if name == pick(member) { ms } else { 0 });
                }
            }
        }
        self.settle(&expected)
    }

    /// Moves the role of `pair` if its standby is attached, and runs `ledger` once in any case.
    fn switch_over(&mut self) -> Step {
        for (group, runbook) in [("pair", "switchover"), ("ledger", "count")] {
            self.ask(Press::Start { group: group.to_owned(), runbook: runbook.to_owned() })?;
        }
        self.finish_runs()
    }

    /// Also confirms the primaries that need it.
    fn finish_runs(&mut self) -> Step {
        product::GROUPS.iter().try_for_each(|group| self.must(Press::Mend { group: (*group).to_owned() }))
    }

    fn replace_disk(&mut self, name: &str) -> Step {
        self.start_empty(name);
        self.until_status("the lost disk is reported", |status| {
            let mut members = status.cluster.members.iter();
            members.any(|member| member.name == name && member.apart.is_some() && !member.rolled_back)
        })?;
        self.change("replace", &[name.to_owned()])
    }

    fn roll_back_disk(&mut self, name: &str) -> Step {
        let snapshot = self.snapshot(name);
        self.switch_over()?;
        self.settle(&self.desk.members())?;
        self.revert(snapshot);
        self.pass(RECONNECT)?;
        // If it led, the next leader cannot know what it acknowledged, and sends it the missing entries.
        let status = self.until_status("a leader answers", |_| true)?;
        if status.cluster.members.iter().any(|member| member.rolled_back) {
            self.replace_disk(name)?;
        }
        Ok(())
    }

    fn roll_back_cluster(&mut self, members: &[String]) -> Step {
        let snapshots: Vec<Snapshot> = members.iter().map(|name| self.snapshot(name)).collect();
        let (state, tick) = (self.record.latest(), self.tick);
        self.switch_over()?;
        let acted_on = self.record.latest();
        snapshots.into_iter().for_each(|snapshot| self.revert(snapshot));
        self.record.rewind(State::clone(&state), tick);
        self.check_evidence(&acted_on)?;
        self.must(Press::Recover)?;
        self.resume_groups()
    }

    fn check_evidence(&mut self, acted_on: &State) -> Step {
        self.pass(RECONNECT)?;
        let status = self.until_status("a leader answers", |_| true)?;
        self.violation = evidence::check(acted_on, &status.groups, &self.record.latest());
        if self.violation.is_some() { Err(Stopped) } else { Ok(()) }
    }

    fn resume_groups(&mut self) -> Step {
        self.finish_runs()?;
        for group in ["lone", "pair"] {
            self.ask(Press::Start { group: group.to_owned(), runbook: "start".to_owned() })?;
        }
        self.finish_runs()
    }

    /// Makes a cluster of three from one recovered coordinator, and returns its members.
    fn rebuild_around(&mut self, survivor: &str) -> Step<BTreeSet<String>> {
        self.desk.forget_changes();
        self.until_status("the survivor leads alone", |status| status.cluster.members.len() == 1)?;
        self.resume_groups()?;
        let others: Vec<String> = all_names().filter(|name| name != survivor).take(2).collect();
        self.add(&others)?;
        Ok(others.into_iter().chain([survivor.to_owned()]).collect())
    }

    fn add(&mut self, names: &[String]) -> Step {
        names.iter().for_each(|name| self.start_empty(name));
        self.change("add", names)
    }

    fn change(&mut self, verb: &str, names: &[String]) -> Step {
        self.must(Press::Change { verb: verb.to_owned(), names: names.to_vec() })
    }

    /// Waits until exactly these members vote and have applied the same entries, and no run is open.
    fn settle(&mut self, expected: &BTreeSet<String>) -> Step {
        self.finish_runs()?;
        self.until_status(&format!("{expected:?} are healthy voters"), |status| {
            let members = &status.cluster.members;
            let is_healthy =
                members.iter().all(|one| !one.spare && !one.silent && !one.diverged && one.apart.is_none());
            is_healthy
                && members.iter().map(|member| &member.name).eq(expected)
                && status.cluster.hosts_ahead.is_empty()
        })?;
        self.until("all members have applied the log", |world| {
            ends::unrest(&world.record.latest(), &world.record.applied(), expected).is_none()
        })
    }

    fn switch_off(&mut self, names: &[String]) {
        for name in names {
            let seat = self.seat(name);
            self.power_cut(seat, OFF);
            self.seats[seat].up_at = None;
        }
    }

    fn start_empty(&mut self, name: &str) {
        let seat = self.seat(name);
        self.lose_disk(seat, OFF);
        self.record.has_only(name, State::default());
        self.seats[seat].up_at = Some(self.tick + OFF);
    }

    fn snapshot(&self, name: &str) -> Snapshot {
        let seat = self.seat(name);
        let files = self.data(seat).map_or(Ok(Vec::new()), |data| read_files(&data));
        Snapshot {
            seat,
            log: self.seats[seat].disk.content(),
            files: files.expect("a temporary directory is readable"),
        }
    }

    fn revert(&mut self, Snapshot { seat, log, files }: Snapshot) {
        self.lose_disk(seat, OFF);
        self.seats[seat].disk.replace(log);
        self.record.has_only(&self.seats[seat].name, State::default());
        for (path, content) in files {
            let written = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&path, content));
            written.expect("a temporary directory takes files");
        }
    }

    /// Has an operator do something, and waits for the end. Returns the failure, if there was one.
    fn ask(&mut self, press: Press) -> Step<Option<String>> {
        let (before, _) = self.desk.finished();
        let what = format!("{press:?} ends");
        self.press(self.seat(OPERATORS[0]), press);
        self.until(&what, |world| world.desk.finished().0 > before)?;
        Ok(self.desk.finished().1)
    }

    fn must(&mut self, press: Press) -> Step {
        match self.ask(press.clone())? {
            None => Ok(()),
            Some(failure) => self.stop(format!("{press:?} failed: {failure}")),
        }
    }

    fn until_status(&mut self, what: &str, holds: impl Fn(&StatusView) -> bool) -> Step<StatusView> {
        let deadline = self.tick + TIMEOUT;
        loop {
            let failure = self.ask(Press::Status)?;
            match self.desk.status() {
                Some(status) if failure.is_none() && holds(&status) => return Ok(status),
                status if self.tick > deadline => {
                    return self.stop(format!("never: {what}; {failure:?}, {:?}", status.map(|status| status.cluster)));
                }
                _ => self.pass(OFF)?,
            }
        }
    }

    fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Step {
        let deadline = self.tick + TIMEOUT;
        while !holds(self) {
            if self.tick > deadline {
                return self.stop(format!("never: {what}"));
            }
            self.pass(1)?;
        }
        Ok(())
    }

    fn pass(&mut self, ticks: u64) -> Step {
        if (0..ticks).all(|_| self.step()) { Ok(()) } else { Err(Stopped) }
    }

    fn stop<T>(&mut self, what: String) -> Step<T> {
        self.violated("ends", what);
        Err(Stopped)
    }
}

fn all_names() -> impl Iterator<Item = String> {
    NAMES.into_iter().chain(NEWCOMERS).map(str::to_owned)
}

/// All files below a folder, with their contents.
fn read_files(folder: &Path) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(read_files(&path)?);
        } else {
            files.push((path.clone(), fs::read(&path)?));
        }
    }
    Ok(files)
}
