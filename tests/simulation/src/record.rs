//! What the coordinators have committed, put together from what each of them applies.
//!
//! An entry counts as committed when the first coordinator applies it. All others must then apply the same.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use baton_coordinator::replica::ApplyObserver;
use baton_engine::{
    apply::Position,
    command::{Answer, Command, Proposal},
    invariant as engine,
    state::{State, TaskStatus},
};
use baton_model::{ids::TaskId, outcome::Outcome};

use crate::{
    ground::Ground,
    invariant::{Violation, agreement, one_primary, one_run, truth},
    story::Story,
};

/// An order as the log has it.
#[derive(Debug, Clone)]
pub struct Order {
    pub due: u64,
    /// The tick from which the order must have no more effects, and why.
    pub closed: Option<(u64, String)>,
}

pub type Tasks = BTreeMap<TaskId, Order>;

/// Clones are the same record.
#[derive(Clone)]
pub struct Record(Arc<Mutex<Book>>);

struct Book {
    ground: Ground,
    story: Story,
    latest: Arc<State>,
    of: BTreeMap<String, State>,
    tasks: Tasks,
    chain: agreement::Chain,
    primaries: one_primary::Primaries,
    violations: Vec<Violation>,
    entries: u64,
    words: Words,
    /// The entries that were lost each time the cluster began anew.
    lost: Vec<Range<u64>>,
    without_engine: bool,
}

/// What became of each request, by the reason that its operator gave. No two requests have the same reason.
pub type Words = BTreeMap<String, Said>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Said {
    index: u64,
    tick: u64,
    pub changed: bool,
    /// The coordinator or the backup with which the cluster began anew did not have it.
    pub is_lost: bool,
}

/// Records what one coordinator applies.
struct Watcher {
    name: String,
    record: Record,
}

impl Record {
    pub fn new(ground: Ground, story: Story) -> Self {
        Self(Arc::new(Mutex::new(Book {
            ground,
            story,
            latest: Arc::default(),
            of: BTreeMap::new(),
            tasks: Tasks::new(),
            chain: agreement::Chain::new(),
            primaries: one_primary::Primaries::new(),
            violations: Vec::new(),
            entries: 0,
            words: Words::new(),
            lost: Vec::new(),
            without_engine: false,
        })))
    }

    pub fn observer(&self, name: &str) -> Arc<dyn ApplyObserver> {
        Arc::new(Watcher { name: name.to_owned(), record: self.clone() })
    }

    fn lock(&self) -> MutexGuard<'_, Book> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn latest(&self) -> Arc<State> {
        self.lock().latest.clone()
    }

    pub fn with_tasks<T>(&self, look: impl FnOnce(&Tasks) -> T) -> T {
        look(&self.lock().tasks)
    }

    pub fn take_violation(&self) -> Option<Violation> {
        let mut book = self.lock();
        (!book.violations.is_empty()).then(|| book.violations.remove(0))
    }

    /// The index of the last entry that each coordinator has applied.
    pub fn applied(&self) -> BTreeMap<String, u64> {
        self.lock().of.iter().map(|(name, state)| (name.clone(), state.index)).collect()
    }

    /// Compares the coordinators that belong to the cluster, which `members` names.
    pub fn check_end(&self, members: &BTreeSet<String>) -> Option<Violation> {
        let book = self.lock();
        let all = book.of.iter().filter(|(name, _)| members.contains(*name));
        agreement::check_end(&all.collect())
    }

    /// The coordinator has lost what it had, and has this state instead.
    pub fn has_only(&self, name: &str, state: State) {
        self.lock().of.insert(name.to_owned(), state);
    }

    /// All coordinators go back to `state`, which is from the tick `since`. Later entries are lost, and their indexes
    /// may be used again.
    pub fn rewind(&self, state: State, since: u64) {
        let mut words = self.words();
        words.values_mut().for_each(|said| said.is_lost |= said.tick >= since);
        let mut book = self.lock();
        (book.words, book.latest) = (words, Arc::new(state));
        book.lost.clear();
        book.chain.clear();
    }

    pub fn leave_the_engine_out(&self) {
        self.lock().without_engine = true;
    }

    pub fn words(&self) -> Words {
        let book = self.lock();
        let mut words = book.words.clone();
        for said in words.values_mut() {
            said.is_lost |= book.lost.iter().any(|lost| lost.contains(&said.index));
        }
        words
    }

    pub fn entries(&self) -> u64 {
        self.lock().entries
    }
}

impl ApplyObserver for Watcher {
    fn applied(&self, position: Position, proposal: &Proposal, before: &State, after: &State, answer: &Answer) {
        let mut book = self.record.lock();
        let book = &mut *book;
        book.violations.extend(agreement::check(&mut book.chain, &self.name, after));
        book.of.insert(self.name.clone(), after.clone());
        if !book.without_engine {
            let found = engine::check(before, after, proposal).into_iter();
            let found = found.map(|found| Violation::new(&format!("engine: {}", found.invariant), found.what));
            book.violations.extend(found);
        }
        // Coordinators that were left behind may go on for a while. What they accept was accepted.
        let is_newer = book.words.get(&proposal.author.why).is_none_or(|said| position.index > said.index);
        if !matches!(answer, Answer::Refused { .. }) && is_newer {
            let said = Said {
                index: position.index,
                tick: book.ground.tick(),
                changed: *answer != Answer::Already,
                is_lost: false,
            };
            book.words.insert(proposal.author.why.clone(), said);
        }
        if position.index <= book.latest.index {
            return;
        }
        book.entries += 1;
        book.violations.extend(one_primary::check(&mut book.primaries, before, after));
        book.violations.extend(one_run::check(after));
        let fenced = matches!(proposal.command, Command::AcknowledgeFence { .. });
        let ended = follow(&mut book.tasks, before, after, fenced, book.ground.tick());
        for (task, outcome) in ended {
            let due = book.tasks.get(&task).map_or(0, |order| order.due);
            book.violations.extend(truth::check(&task, outcome, due, after, &book.ground));
        }
        let answered = match answer {
            Answer::Refused { fault } => format!(", refused: {fault}"),
            _ => String::new(),
        };
        book.story.tell(
            &self.name,
            format!("commits {} by {}: {}{answered}", position.index, proposal.author.who, words(&proposal.command)),
        );
        for (name, group) in &after.groups {
            if before.groups.get(name).is_some_and(|was| was.epoch != group.epoch) {
                book.story.tell("", format!("== {} is primary of {name} in epoch {}", group.primary, group.epoch));
            }
        }
        for (id, run) in &after.runs {
            let was = before.runs.get(id).map(|run| run.phase.as_str());
            if was != Some(run.phase.as_str()) {
                book.story.tell("", format!("== {id} ({}) is {}", run.plan.runbook, run.phase.as_str()));
            }
        }
        book.latest = Arc::new(after.clone());
    }

    fn restored(&self, state: &State) {
        let mut book = self.record.lock();
        let book = &mut *book;
        book.violations.extend(agreement::check(&mut book.chain, &self.name, state));
        let before = book.of.insert(self.name.clone(), state.clone());
        if state.begun > book.latest.begun {
            let had = before.map_or(0, |before| before.index);
            book.story.tell(&self.name, format!("begins anew with what it had up to {had}"));
            book.lost.push(had + 1..state.begun);
            book.latest = Arc::new(state.clone());
        }
    }
}

/// The command in a few words, because a plan is long.
fn words(command: &Command) -> String {
    match command {
        Command::StartRun { plan, cause, .. } => format!("start {} of {} (cause {cause:?})", plan.runbook, plan.group),
        Command::DefineGroup { group, .. } => format!("define {group}"),
        Command::ReportTask { task, report } => {
            format!("report {task}: {} {}", report.outcome.as_str(), report.summary)
        }
        other => {
            let mut text = format!("{other:?}");
            text.truncate(text.floor_char_boundary(160));
            text
        }
    }
}

/// Adds the orders that this entry made due, and closes those that it has certainly ended. Returns the
/// tasks that ended, with their outcomes. `fenced`: the entry is a host's report that a fence is on its
/// disk and nothing older runs there. Without it, an unknown outcome may also come from an agent that
/// does not know how a task ended, and closes nothing.
fn follow(tasks: &mut Tasks, before: &State, after: &State, fenced: bool, tick: u64) -> Vec<(TaskId, Outcome)> {
    let mut all = Vec::new();
    for (id, run) in &after.runs {
        let was = before.runs.get(id);
        if was.is_some_and(|was| was.phase.is_over() && run.phase.is_over()) {
            continue;
        }
        for (step, state) in &run.steps {
            for (at, task) in state.tasks.iter().enumerate() {
                let earlier = was.and_then(|was| was.steps.get(step)).and_then(|state| state.tasks.get(at));
                if earlier.is_some_and(|earlier| earlier.status == task.status && earlier.attempt == task.attempt) {
                    continue;
                }
                if matches!(task.status, TaskStatus::Due { .. }) {
                    tasks.entry(run.task_id(step, task)).or_insert(Order { due: tick, closed: None });
                }
                if let TaskStatus::Ended { outcome } = task.status {
                    all.push((run.task_id(step, task), outcome));
                }
                let Some(earlier) = earlier.filter(|earlier| earlier.attempt > 0) else { continue };
                let how = match (&earlier.status, &task.status) {
                    (TaskStatus::Fencing { .. }, TaskStatus::Fencing { .. }) => None,
                    (TaskStatus::Fencing { .. }, TaskStatus::Ended { outcome: Outcome::Unknown }) if !fenced => None,
                    (TaskStatus::Fencing { .. }, now) => Some(format!("the fence was acknowledged, and it is {now:?}")),
                    (TaskStatus::Due { .. }, TaskStatus::Ended { outcome }) if *outcome != Outcome::Unknown => {
                        Some(format!("its outcome is committed: {}", outcome.as_str()))
                    }
                    (TaskStatus::Due { .. }, TaskStatus::Skipped { why }) => Some(format!("it was left out: {why}")),
                    (TaskStatus::Ended { outcome: Outcome::Unknown }, TaskStatus::Ended { outcome }) => {
                        Some(format!("its late outcome is committed: {}", outcome.as_str()))
                    }
                    _ => None,
                };
                let order = tasks.get_mut(&run.task_id(step, earlier));
                if let (Some(how), Some(order)) = (how, order) {
                    order.closed.get_or_insert((tick, how));
                }
            }
        }
    }
    all
}
