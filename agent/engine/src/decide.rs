//! Decides what the agent does with a coordinator's message: run the task, repeat its outcome, refuse it, or observe
//! first.
//!
//! Each decision comes from the ledger and the message alone. It names the changes that must be in the journal before
//! it takes effect.

use std::collections::BTreeMap;

use baton_model::{
    fence::{Fence, LeaderTerm},
    ids::{GroupName, HostName, RunId, TaskId},
    order::Order,
    outcome::{Fault, Observation, Report},
    time::Moment,
};

use crate::ledger::{Change, ClusterIdentity, Entry, Leader, Ledger};

/// At most so many tasks whose outcome the coordinators have not acknowledged. Further orders are refused.
pub const TASKS_MAX: usize = 4096;
/// At most so many entries, with those whose outcome is acknowledged.
pub const ENTRIES_MAX: usize = 32 * 1024;

/// What the agent does with an order.
#[derive(Debug, Clone, PartialEq)]
pub enum Admission {
    /// The order is new: write these changes, accept the order, run the task.
    Run(Vec<Change>),
    /// The task is known and goes on: write these changes (the order's newer fence) and accept the order again.
    AlreadyRunning(Vec<Change>),
    /// The task is known and an effect may have begun, but nothing performs it: the agent was restarted in between.
    ObserveFirst(Vec<Change>),
    /// The task has ended: report its outcome again.
    RepeatOutcome(Report),
    /// Nothing is done.
    Refuse { fault: Fault, seen: Fence },
}

/// Whether this process performs a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Absent,
    /// It performs the task, or has it in its queue.
    Alive,
    /// It performs the task, and has told it to stop.
    Ending,
}

pub fn admit(
    ledger: &Ledger,
    from: &str,
    host: &HostName,
    order: &Order,
    presence: Presence,
    now: Moment,
) -> Admission {
    let task = &order.task;
    let LeaderTerm { generation, term } = ledger.leader.term;
    let seen = Fence { generation, term, index: ledger.mark(&task.run) };
    let refuse = |code: &str, message: String, remedy: &str| Admission::Refuse {
        fault: Fault::new(code, message, remedy),
        seen,
    };
    if task.host != *host {
        return refuse("BTN-0430", format!("{task} is for host {}, and this is {host}", task.host), "");
    }
    if let Err(fault) = obeys(ledger, from, order.fence.leader_term()) {
        return Admission::Refuse { fault, seen };
    }
    if let Some(entry) = ledger.tasks.get(task) {
        return match entry {
            Entry::Finished { report, .. } => Admission::RepeatOutcome(report.clone()),
            Entry::Forgotten { .. } => {
                let message = format!("{task} was performed, and its outcome is committed");
                refuse("BTN-0434", message, "To do it again, retry the step: that is a new attempt.")
            }
            Entry::Received { .. } | Entry::Started { .. } => match presence {
                Presence::Absent => Admission::ObserveFirst(confirm(ledger, entry, order)),
                Presence::Alive => Admission::AlreadyRunning(confirm(ledger, entry, order)),
                Presence::Ending => Admission::AlreadyRunning(Vec::new()),
            },
        };
    }
    if let Err(fault) = may_begin(ledger, task, order.fence) {
        return Admission::Refuse { fault, seen };
    }
    // The coordinator gives every order that is still wanted here the newest authority: this one was overtaken.
    if order.fence.index < seen.index {
        return Admission::Refuse { fault: overtaken(task, order.fence.index, seen.index), seen };
    }
    if ledger.unforgotten().count() >= TASKS_MAX || ledger.tasks.len() >= ENTRIES_MAX {
        let message = format!("the journal of {host} is full: {} tasks", ledger.tasks.len());
        return refuse("BTN-0436", message, "See why the coordinators do not acknowledge outcomes.");
    }
    let mut changes = Vec::new();
    if order.fence.index > ledger.mark(&task.run) {
        changes.push(Change::Mark(task.run.clone(), order.fence.index));
    }
    // A group has one run at a time, so an order of this run proves that the earlier ones have ended. The floor then
    // removes their entries, which keeps the journal small.
    if task.run.number > ledger.floor(&task.run.group) {
        changes.push(Change::Floor(task.run.group.clone(), task.run.number));
    }
    changes.push(Change::Task(task.clone(), Entry::Received { order: order.clone(), received: now }));
    Admission::Run(changes)
}

/// The coordinator wants a known task under a newer fence. The entry takes the newer fence, and nothing else of it
/// changes.
fn confirm(ledger: &Ledger, entry: &Entry, order: &Order) -> Vec<Change> {
    let task = &order.task;
    let mut entry = entry.clone();
    let (Entry::Received { order: known, .. } | Entry::Started { order: known, .. }) = &mut entry else {
        return Vec::new();
    };
    // The order of a new leader may have a lower index than one that was confirmed before. The higher index stays.
    let fence = Fence { index: order.fence.index.max(known.fence.index), ..order.fence };
    if fence <= known.fence {
        return Vec::new();
    }
    known.fence = fence;
    let mut changes = vec![Change::Task(task.clone(), entry)];
    if order.fence.index > ledger.mark(&task.run) {
        changes.push(Change::Mark(task.run.clone(), order.fence.index));
    }
    changes
}

fn overtaken(task: &TaskId, index: u64, mark: u64) -> Fault {
    Fault::new(
        "BTN-0435",
        format!("the order is outdated: it has index {index}, and run {} has gone on to {mark}", task.run),
        "",
    )
}

/// Whether this coordinator leads in this term, as it announced to this host.
pub(crate) fn obeys(ledger: &Ledger, from: &str, leader_term: LeaderTerm) -> Result<(), Fault> {
    let seen = &ledger.leader;
    if leader_term < seen.term {
        let message = format!(
            "the order is of leader term {leader_term}, which is over: {} leads in term {}",
            seen.coordinator, seen.term
        );
        return Err(Fault::new("BTN-0431", message, ""));
    }
    if leader_term > seen.term || seen.coordinator.is_empty() {
        let message =
            format!("leader term {leader_term} was not announced to this host; the last one was {}", seen.term);
        return Err(Fault::new("BTN-0432", message, "The leader announces itself and orders again."));
    }
    if from != seen.coordinator {
        let message = format!(
            "leader term {leader_term} was announced by {}, and this order comes from {from}",
            seen.coordinator
        );
        return Err(Fault::new("BTN-0432", message, ""));
    }
    Ok(())
}

/// Whether a task may begin. This is checked when the order arrives, and again right before the effect.
pub fn may_begin(ledger: &Ledger, task: &TaskId, fence: Fence) -> Result<(), Fault> {
    let floor = ledger.floor(&task.run.group);
    if task.run.number < floor {
        let message = format!("run {} is over: all runs of {} before {floor} are", task.run, task.run.group);
        return Err(Fault::new("BTN-0433", message, ""));
    }
    let raised = ledger.raised(&task.run);
    if fence.index < raised {
        return Err(overtaken(task, fence.index, raised));
    }
    Ok(())
}

/// Whether a task of this run with a lower index can still act on this host.
pub fn acts_below(ledger: &Ledger, run: &RunId, index: u64) -> bool {
    ledger.tasks.iter().any(|(task, entry)| {
        task.run == *run && entry.is_open() && entry.order().is_some_and(|order| order.fence.index < index)
    })
}

/// When a run's fence is raised, its older tasks are stopped. A newer order waits until they have ended, because it may
/// be the one that undoes them.
pub fn waits_for_superseded(ledger: &Ledger, task: &TaskId, fence: Fence) -> bool {
    let raised = ledger.raised(&task.run);
    fence.index >= raised && acts_below(ledger, &task.run, raised)
}

/// A task of an earlier run of the group that can still act on this host. Its run is over all the same if somebody has
/// given up an undo action, or skipped a step, of which nobody knew how it ended. No task of a later run begins before
/// this one has ended: both may touch the same service.
pub fn left_by_earlier_run<'l>(ledger: &'l Ledger, task: &TaskId) -> Option<&'l TaskId> {
    let is_earlier = |run: &RunId| run.group == task.run.group && run.number < task.run.number;
    ledger.tasks.iter().find(|(other, entry)| entry.is_open() && is_earlier(&other.run)).map(|(other, _)| other)
}

/// A coordinator announces that it leads. Returns the changes that must be on disk before the agent acknowledges that,
/// or why it is refused.
pub fn accept_leader(
    ledger: &Ledger,
    from: &str,
    leader_term: LeaderTerm,
    marks: &[(RunId, u64)],
    floors: &[(GroupName, u64)],
) -> Result<Vec<Change>, Fault> {
    let seen = &ledger.leader;
    let taken = leader_term == seen.term && !seen.coordinator.is_empty() && from != seen.coordinator;
    if leader_term < seen.term || taken {
        let message = format!(
            "{from} announces leader term {leader_term}, and this host obeys term {} of {}",
            seen.term, seen.coordinator
        );
        return Err(Fault::new("BTN-0431", message, ""));
    }
    let mut changes = Vec::new();
    if leader_term > seen.term || seen.coordinator.is_empty() {
        changes.push(Change::Leader(Leader { term: leader_term, coordinator: from.to_owned() }));
    }
    let (marks, floors) = (highest(marks), highest(floors));
    if leader_term.generation > seen.term.generation {
        let unknown = unknown(ledger, |run| {
            marks.contains_key(run) || floors.get(&run.group).is_some_and(|floor| run.number <= *floor)
        });
        changes.extend(unknown.into_iter().flat_map(|(run, index)| lift(ledger, run, index)));
    }
    changes.extend(marks.into_iter().flat_map(|(run, index)| lift(ledger, run, index)));
    let floors = floors.into_iter().filter(|(group, number)| *number > ledger.floor(group));
    changes.extend(floors.map(|(group, number)| Change::Floor(group.clone(), number)));
    Ok(changes)
}

/// Refuses a leader of another cluster, for example one that was bootstrapped again: its terms, indexes and epochs
/// cannot be compared with those in the journal. Returns the change that records a new cluster.
pub fn accept_cluster(ledger: &Ledger, from: &str, generation: u64, id: &str) -> Result<Option<Change>, Fault> {
    match ledger.cluster_id(generation) {
        _ if id.is_empty() => Ok(None),
        None => Ok(Some(Change::Cluster(ClusterIdentity { id: id.to_owned(), generation }))),
        Some(known) if known == id => Ok(None),
        Some(known) => {
            let message = format!("{from} leads cluster {id}, and this host belongs to cluster {known}");
            Err(Fault::new("BTN-0431", message, "\"baton status\" shows how to recover."))
        }
    }
}

/// After the coordinators have begun anew, they may not know runs whose orders are here. These orders must not begin
/// any more. Returns for each such run an index above all of its orders.
fn unknown(ledger: &Ledger, is_known: impl Fn(&RunId) -> bool) -> BTreeMap<&RunId, u64> {
    let mut above = BTreeMap::new();
    for (task, entry) in ledger.tasks.iter().filter(|(task, entry)| entry.is_open() && !is_known(&task.run)) {
        let index = entry.order().map_or(0, |order| order.fence.index + 1);
        let most = above.entry(&task.run).or_insert(index);
        *most = index.max(*most);
    }
    above
}

/// The highest number for each key. A message may name a key twice, and the ledger's numbers must never sink.
fn highest<K: Ord>(named: &[(K, u64)]) -> BTreeMap<&K, u64> {
    let mut highest = BTreeMap::new();
    for (key, number) in named {
        let most = highest.entry(key).or_insert(*number);
        *most = (*most).max(*number);
    }
    highest
}

/// Raises the fence of a run. The agent acknowledges that only after the run's tasks with a lower index have ended.
pub fn raise(ledger: &Ledger, from: &str, run: &RunId, fence: Fence) -> Result<Vec<Change>, Fault> {
    obeys(ledger, from, fence.leader_term())?;
    Ok(lift(ledger, run, fence.index))
}

/// Lifts the run's mark and its raised fence to this index, where they are lower.
fn lift(ledger: &Ledger, run: &RunId, index: u64) -> Vec<Change> {
    let seen = (index > ledger.mark(run)).then(|| Change::Mark(run.clone(), index));
    let raised = (index > ledger.raised(run)).then(|| Change::Raised(run.clone(), index));
    seen.into_iter().chain(raised).collect()
}

/// The coordinators have committed the task's outcome. Only the leader can say so, and only of a finished task.
pub fn forget(ledger: &Ledger, from: &str, task: &TaskId) -> Vec<Change> {
    match ledger.tasks.get(task) {
        Some(Entry::Finished { order, .. }) if from == ledger.leader.coordinator => {
            vec![Change::Task(task.clone(), Entry::Forgotten { fence: order.fence })]
        }
        _ => Vec::new(),
    }
}

/// What to do with a task that had begun before the agent crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// The effect is complete.
    InPlace,
    /// Perform the task again.
    Act,
    /// The effect is not complete, and the task may not act any more: its time has passed or its fence was raised.
    NotDone,
    /// The outcome cannot be determined.
    Unknown,
}

/// `repeatable`: a second time does no harm if the observation shows that the effect is missing. `blind`: a second time
/// does no harm even if nothing can be observed. `may_act`: the task's fence is valid and its time has not passed.
pub fn recover(observation: &Observation, repeatable: bool, blind: bool, may_act: bool) -> Recovery {
    match observation {
        Observation::InPlace { .. } => Recovery::InPlace,
        Observation::Differs { .. } if repeatable && may_act => Recovery::Act,
        Observation::Differs { .. } if repeatable => Recovery::NotDone,
        // An unanswered condition does not permit a second time. Only the runbook's author does, by declaring the
        // program repeatable.
        Observation::CannotTell { .. } if blind && may_act => Recovery::Act,
        Observation::Differs { .. } | Observation::CannotTell { .. } => Recovery::Unknown,
    }
}

/// What to do with a task that has never begun on this host, after its first observation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Beginning {
    /// The effect is already there.
    InPlace,
    Act,
    /// The fence was raised. That ended the observation too.
    Ended,
    /// An earlier attempt with an unknown outcome may have done it already. The action can be observed, but the
    /// observation failed.
    Unanswered,
}

/// `repeatable` and `blind` as in [`recover`].
pub fn begin(observation: &Observation, repeatable: bool, blind: bool, ended: bool) -> Beginning {
    match observation {
        Observation::InPlace { .. } => Beginning::InPlace,
        Observation::Differs { .. } | Observation::CannotTell { .. } if ended => Beginning::Ended,
        Observation::CannotTell { .. } if repeatable && !blind => Beginning::Unanswered,
        Observation::Differs { .. } | Observation::CannotTell { .. } => Beginning::Act,
    }
}

#[cfg(test)]
mod tests;
