//! The members of the cluster, and the next step when an operator changes them.
//!
//! Pure. No plan of the change is stored: each step follows from the present members. So the next
//! leader goes on where the last one stopped, and so does the same command when it is repeated.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::level::Level;
use baton_log::{Node, node_id::member_number};
use baton_model::outcome::Fault;

/// Entries that a coordinator may lack when it gets a vote. It catches up on them within a moment.
const BEHIND_MAX: u64 = 100;
/// No change takes this many steps.
const STEPS_MAX: usize = 64;
/// Hosts that a sentence names at most.
const NAMED_MAX: usize = 4;

/// A member, as the leader sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seat {
    pub name: String,
    pub votes: bool,
    /// It answers, and takes part in the cluster.
    pub is_up: bool,
    /// It came back with another disk than before.
    pub lost: bool,
    /// Number of entries that it lacks. `None` if that is not known.
    pub behind: Option<u64>,
    /// Hosts that are connected to most of the others, but not to this one.
    pub out_of_reach: Vec<String>,
}

/// A coordinator that runs without a log, and announces its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Newcomer {
    /// Its node id.
    pub number: u64,
    pub address: String,
    pub level: Level,
}

#[derive(Debug, Clone, Default)]
pub struct Roster {
    pub leader: u64,
    pub seats: BTreeMap<u64, Seat>,
    /// Coordinators that wait to be added, by name.
    pub waiting: BTreeMap<String, Newcomer>,
    /// Former members that an operator has removed, as far as the wish names them.
    pub left: BTreeSet<String>,
    /// The level that a coordinator must understand to read the log.
    pub level: Level,
    /// A change of the voters is not finished yet.
    pub is_joint: bool,
}

/// What an operator wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wish {
    Add(Vec<String>),
    /// `old` and `new` are the same if only the disk is replaced.
    Replace {
        old: String,
        new: String,
    },
    /// `down_to`: this many votes are enough, although fewer coordinators may then fail.
    Remove {
        names: Vec<String>,
        down_to: usize,
    },
}

impl Wish {
    /// The coordinators that are to leave for good.
    pub fn leaving(&self) -> &[String] {
        match self {
            Wish::Replace { old, new } if old != new => std::slice::from_ref(old),
            Wish::Add(_) | Wish::Replace { .. } => &[],
            Wish::Remove { names, .. } => names,
        }
    }
}

/// The next thing to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The coordinator gets the log, but has no vote yet.
    Join(u64, Node),
    /// The coordinator is not ready for the next step. The text says why.
    Wait(u64, String),
    /// The leader itself has to leave, so another one must lead first.
    HandOver(u64),
    /// Exactly these coordinators vote. Former voters that are not among them leave.
    Vote(BTreeSet<u64>),
    /// A coordinator without a vote leaves.
    Leave(u64),
    Done,
}

impl Roster {
    /// `begun`: the change has begun, so coordinators that the wish names may be gone already.
    pub fn next(&self, wish: &Wish, begun: bool) -> Result<Step, Fault> {
        if self.is_joint {
            return Ok(Step::Wait(self.leader, "another change of the coordinators is being ended".to_owned()));
        }
        match wish {
            Wish::Add(names) => {
                for name in names {
                    if let Some(step) = self.bring_in(name)? {
                        return Ok(step);
                    }
                }
                Ok(self.elect(&BTreeSet::new(), names))
            }
            Wish::Replace { old, new } if old == new => self.replace_disk(old, begun),
            Wish::Replace { old, new } => {
                if !begun && !self.is_known(old) {
                    return Err(self.nobody(old));
                }
                if let Some(step) = self.bring_in(new)? {
                    return Ok(step);
                }
                let step = self.part_with(&self.find(old).into_iter().collect(), std::slice::from_ref(new));
                if let Step::Vote(after) = &step {
                    // If the new one has had a vote before, nobody takes the place of the old one.
                    self.bears_no_less(after, 0).map_err(|fault| {
                        if fault.code != "BTN-0196" {
                            return fault;
                        }
                        let remedy = format!(
                            "Replace {old} by a coordinator that has no vote yet, or take it out: \"baton cluster remove {old} --reason …\"."
                        );
                        Fault { remedy, ..fault }
                    })?;
                }
                Ok(step)
            }
            Wish::Remove { names, down_to } => {
                if let Some(unknown) = names.iter().find(|name| !begun && !self.is_known(name)) {
                    return Err(self.nobody(unknown));
                }
                let leave: BTreeSet<u64> = names.iter().filter_map(|name| self.find(name)).collect();
                let step = self.part_with(&leave, &[]);
                if let Step::Vote(after) = &step {
                    self.bears_no_less(after, *down_to)?;
                }
                Ok(step)
            }
        }
    }

    /// Describes what would be done, with a sentence for each step, and the result.
    pub fn outlook(&self, wish: &Wish) -> Result<Vec<String>, Fault> {
        let (mut ahead, mut told) = (self.clone(), Vec::new());
        ahead.is_joint = false;
        for number in 0..STEPS_MAX {
            let step = ahead.next(wish, number > 0)?;
            told.extend(ahead.sentence(&step));
            match step {
                Step::Join(id, node) => {
                    ahead.waiting.remove(&node.name);
                    let seat = Seat { name: node.name, is_up: true, behind: Some(0), ..Seat::default() };
                    ahead.seats.insert(id, seat);
                }
                Step::Wait(id, _) => {
                    // The step is over when the coordinator is ready.
                    if let Some(seat) = ahead.seats.get_mut(&id) {
                        (seat.is_up, seat.lost, seat.behind, seat.out_of_reach) = (true, false, Some(0), Vec::new());
                    }
                }
                Step::HandOver(to) => ahead.leader = to,
                Step::Vote(voters) => {
                    ahead.seats.retain(|id, seat| !seat.votes || voters.contains(id));
                    ahead.seats.iter_mut().for_each(|(id, seat)| seat.votes = voters.contains(id));
                }
                Step::Leave(id) => drop(ahead.seats.remove(&id)),
                Step::Done => break,
            }
        }
        if told.is_empty() {
            told.push("Nothing is to be done: it is so already.".to_owned());
        }
        told.push(ahead.strength(self));
        Ok(told)
    }

    /// Whether there is a member of this name.
    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// Whoever has left stays known, so that an operator can repeat the command.
    fn is_known(&self, name: &str) -> bool {
        self.has(name) || self.left.contains(name)
    }

    fn find(&self, name: &str) -> Option<u64> {
        self.seats.iter().find(|(_, seat)| seat.name == name).map(|(id, _)| *id)
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.seats.iter().filter(|(_, seat)| seat.votes).map(|(id, _)| *id).collect()
    }

    /// The next step until this coordinator is a member with the log. `None` if it is one already.
    fn bring_in(&self, name: &str) -> Result<Option<Step>, Fault> {
        if let Some((id, seat)) = self.seats.iter().find(|(_, seat)| seat.name == name) {
            // The disk changed while it was joining, or it was added with the id from an outdated greeting.
            if seat.lost && !seat.votes {
                let has_new_id = self.waiting.get(name).is_some_and(|newcomer| newcomer.number != *id);
                let wait = Step::Wait(*id, format!("{name} has not announced its new node id"));
                return Ok(Some(if has_new_id { Step::Leave(*id) } else { wait }));
            }
            if seat.lost {
                return Err(Fault::new(
                    "BTN-0195",
                    format!("{name} came back with another disk than it had."),
                    format!("Give it its place back with \"baton cluster replace {name} --reason …\"."),
                ));
            }
            let wait = |why: String| Ok(Some(Step::Wait(*id, why)));
            return match seat.behind {
                _ if seat.votes => Ok(None),
                _ if !seat.is_up => wait(format!("{name} does not answer")),
                None => wait(format!("{name} is sent the log")),
                Some(behind) if behind > BEHIND_MAX => wait(format!("{name} lacks {behind} entries of the log")),
                // A voter that reaches no hosts would help to declare them out of reach.
                Some(_) if !seat.out_of_reach.is_empty() => {
                    let named = seat.out_of_reach.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
                    let more = if seat.out_of_reach.len() > NAMED_MAX { " and more" } else { "" };
                    wait(format!("{name} has no session with the agents of {named}{more}"))
                }
                Some(_) => Ok(None),
            };
        }
        let Some(newcomer) = self.waiting.get(name) else {
            return Err(Fault::new(
                "BTN-0195",
                format!("{name} does not wait to be taken in."),
                "Start it with an empty data folder, without --bootstrap, and with the addresses of the others under [members]; it greets them \
                 within five seconds. \"baton cluster members\" shows who waits.",
            ));
        };
        let number = member_number(newcomer.number);
        if let Some((_, other)) = self.seats.iter().find(|(id, _)| member_number(**id) == number) {
            return Err(Fault::new(
                "BTN-0197",
                format!("{name} has the number {number}, which is {}'s.", other.name),
                format!(
                    "Write another id into the coordinator.toml of {name}, also under [members], and start it again."
                ),
            ));
        }
        // Before level 7 a new log reused the node id of its predecessor.
        if newcomer.level < self.level.max(Level(7)) {
            return Err(Fault::new(
                "BTN-0201",
                format!("{name} runs an older version than the leader."),
                "Install the leader's version, and start it again.",
            ));
        }
        let node = Node { name: name.to_owned(), address: newcomer.address.clone() };
        Ok(Some(Step::Join(newcomer.number, node)))
    }

    /// The member with the lost disk leaves first. Its former acknowledgements no longer count, and
    /// its number becomes free.
    fn replace_disk(&self, name: &str, begun: bool) -> Result<Step, Fault> {
        let Some(id) = self.find(name).filter(|id| self.seats[id].lost) else {
            if !begun && self.find(name).is_some_and(|id| self.seats[&id].votes) {
                return Err(Fault::new(
                    "BTN-0198",
                    format!("{name} has not come back with another disk, so its place is not free."),
                    "If its disk is lost or was put back to an earlier state, start it with an empty data folder first. \
                     If another coordinator is to take its place, name that one too.",
                ));
            }
            if !begun && self.find(name).is_none() && !self.waiting.contains_key(name) {
                return Err(self.nobody(name));
            }
            return Ok(self.bring_in(name)?.unwrap_or_else(|| self.elect(&BTreeSet::new(), &[name.to_owned()])));
        };
        if !self.waiting.contains_key(name) {
            return Err(Fault::new(
                "BTN-0195",
                format!("{name} came back with another disk, and has not said yet where it is."),
                "Nothing was changed. Try again in five seconds.",
            ));
        }
        if !self.seats[&id].votes {
            return Ok(Step::Leave(id));
        }
        let others: BTreeSet<u64> = self.voters().into_iter().filter(|other| *other != id).collect();
        Ok(Step::Vote(others))
    }

    /// The next step to remove these members.
    fn part_with(&self, leave: &BTreeSet<u64>, preferred: &[String]) -> Step {
        if let Some(spare) = leave.iter().find(|id| !self.seats[*id].votes) {
            return Step::Leave(*spare);
        }
        let stays = |(id, seat): &(&u64, &Seat)| seat.votes && seat.is_up && !leave.contains(*id);
        match self.seats.iter().find(stays) {
            Some((successor, _)) if leave.contains(&self.leader) => Step::HandOver(*successor),
            // The leader has the only vote. If it were removed, nobody would know the next leader.
            // So its successor gets a vote first, and leads then.
            None if leave.contains(&self.leader) => match self.fit(preferred).first() {
                Some(spare) => Step::Vote(self.voters().into_iter().chain([*spare]).collect()),
                None => self.elect(leave, preferred),
            },
            _ => self.elect(leave, preferred),
        }
    }

    /// Members without a vote that could have one, the preferred ones first.
    fn fit(&self, preferred: &[String]) -> Vec<u64> {
        let fit = |seat: &Seat| {
            let is_far = seat.behind.is_some_and(|behind| behind <= BEHIND_MAX);
            !seat.votes && !seat.lost && seat.is_up && is_far && seat.out_of_reach.is_empty()
        };
        let mut spares: Vec<u64> = self.seats.iter().filter(|(_, seat)| fit(seat)).map(|(id, _)| *id).collect();
        spares.sort_by_key(|id| !preferred.contains(&self.seats[id].name));
        spares
    }

    /// Gives a vote to every member that can have one, except for the last one if the number would
    /// be even: four voters tolerate no more failures than three.
    fn elect(&self, without: &BTreeSet<u64>, preferred: &[String]) -> Step {
        let before = self.voters();
        let mut voters: BTreeSet<u64> = before.difference(without).copied().collect();
        let mut spares = self.fit(preferred);
        let votes = voters.len() + spares.len();
        if votes.is_multiple_of(2) && votes > before.len() {
            spares.pop();
        }
        voters.extend(spares);
        if voters == before { Step::Done } else { Step::Vote(voters) }
    }

    /// Refuses a change after which fewer coordinators may fail, unless the operator has accepted that.
    fn bears_no_less(&self, after: &BTreeSet<u64>, down_to: usize) -> Result<(), Fault> {
        let up = |voters: &BTreeSet<u64>| voters.iter().filter(|id| self.seats[*id].is_up).count();
        let left = |voters: &BTreeSet<u64>| up(voters).checked_sub(majority(voters.len()));
        let Some(left_after) = left(after) else {
            return Err(Fault::new(
                "BTN-0200",
                format!("of the {} coordinators that would be left, only {} are up.", after.len(), up(after)),
                "A majority of them must run. Start them, or leave others.",
            ));
        };
        let left_before = left(&self.voters()).unwrap_or(0);
        if left_after >= left_before || down_to == after.len() {
            return Ok(());
        }
        Err(Fault::new(
            "BTN-0196",
            format!("now {left_before} more may fail, and afterwards {left_after}."),
            format!("If that is enough, give --down-to {}.", after.len()),
        ))
    }

    fn nobody(&self, name: &str) -> Fault {
        let known: Vec<&str> = self.seats.values().map(|seat| seat.name.as_str()).collect();
        Fault::new("BTN-0150", format!("there is no coordinator {name} (there is: {}).", known.join(", ")), "")
    }

    fn sentence(&self, step: &Step) -> Option<String> {
        match step {
            Step::Join(_, node) => Some(format!("{} at {} joins, and is sent the log.", node.name, node.address)),
            Step::Wait(_, why) => Some(format!("It waits for as long as {why}.")),
            Step::HandOver(to) => Some(format!("{} leads from then on.", self.seats[to].name)),
            Step::Leave(id) => Some(format!("{} leaves.", self.seats[id].name)),
            Step::Vote(after) => {
                let before = self.voters();
                let new = self.told(after.difference(&before), ["has a vote", "have a vote"]);
                let gone = self.told(before.difference(after), ["leaves", "leave"]);
                Some(format!("{}.", new.into_iter().chain(gone).collect::<Vec<_>>().join(", and ")))
            }
            Step::Done => None,
        }
    }

    /// `c4 leaves`, or `c4 and c5 leave`. `None` if there are none.
    fn told<'a>(&self, who: impl Iterator<Item = &'a u64>, [of_one, of_more]: [&str; 2]) -> Option<String> {
        let names: Vec<&str> = who.map(|id| self.seats[id].name.as_str()).collect();
        let verb = if names.len() == 1 { of_one } else { of_more };
        (!names.is_empty()).then(|| format!("{} {verb}", names.join(" and ")))
    }

    fn strength(&self, before: &Roster) -> String {
        let told = |roster: &Roster| {
            let votes = roster.voters().len();
            format!("{votes} vote, and {} of them may fail", votes - majority(votes).min(votes))
        };
        let (now, then) = (told(before), told(self));
        let spares = self.seats.iter().filter(|(_, seat)| !seat.votes).map(|(id, _)| id);
        let spares = self
            .told(spares, ["has no vote", "have no vote"])
            .map_or_else(String::new, |told| format!(" {told}: an even number bears no more failures."));
        if now == then {
            format!("Afterwards as now: {now}.{spares}")
        } else {
            format!("Now {now}; afterwards {then}.{spares}")
        }
    }
}

fn majority(votes: usize) -> usize {
    votes / 2 + 1
}

#[cfg(test)]
mod tests;
