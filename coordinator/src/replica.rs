//! The engine as the log's application: decodes, applies and encodes, but decides nothing.

use std::sync::Arc;

use baton_engine::{
    apply::{Position, recorded},
    codec::{self, CodecError},
    command::{Answer, Proposal},
    state::State,
};
use baton_log::{Application, AppliedEntry, Frozen};
use baton_model::{
    ids::{GroupName, RunId},
    outcome::Fault,
};

use crate::{aside, audit::Trail};

mod changes;
mod digests;

use changes::Changes;
use digests::RecentDigests;

/// This node's copy of the replicated state.
#[derive(Default)]
pub struct Replica {
    pub state: State,
    pub audit: Arc<Trail>,
    pub digests: RecentDigests,
    changes: Changes,
    observer: Option<Arc<dyn ApplyObserver>>,
}

/// Sees every change that this node applies, for tests and simulations that check it. It must not call the log.
pub trait ApplyObserver: Send + Sync {
    fn applied(&self, position: Position, proposal: &Proposal, before: &State, after: &State, answer: &Answer);
    /// The state was replaced by a snapshot, at the start or from a leader.
    fn restored(&self, state: &State);
}

impl Replica {
    /// A replica with an observer, if there is one, and with its audit trail.
    pub fn new(observer: Option<Arc<dyn ApplyObserver>>, audit: Trail) -> Self {
        Self { observer, audit: Arc::new(audit), ..Self::default() }
    }

    /// All groups without their runs, for work outside of the log's lock. Files are not copied.
    pub fn groups(&self) -> State {
        State { groups: self.state.groups.clone(), ..self.outline() }
    }

    /// One group with the runs that explain its state, for a document that is made outside of the
    /// log's lock. These runs are the open one, the last one that moved the role or left something,
    /// and the automatic one that limits the group.
    pub fn group(&self, name: &GroupName) -> State {
        let group = self.state.groups.get_key_value(name);
        let open = group.and_then(|(_, group)| group.open_run.as_ref());
        let limited = group.and_then(|(_, group)| Some(&group.automatic.limited.as_ref()?.by));
        let last = self.state.landmark(name).map(|run| &run.id);
        let told = [open, limited, last].into_iter().flatten().filter_map(|id| self.state.runs.get_key_value(id));
        let runs = told.map(|(id, run)| (id.clone(), run.clone())).collect();
        let groups = group.map(|(name, group)| (name.clone(), group.clone())).into_iter().collect();
        State { groups, runs, ..self.outline() }
    }

    /// One run with its group, for the same purpose. `None` if there is no such run.
    pub fn run(&self, id: &RunId) -> Option<State> {
        let run = self.state.runs.get(id)?.clone();
        let groups = self.state.groups.get(&id.group).map(|group| (id.group.clone(), group.clone()));
        let (groups, runs) = (groups.into_iter().collect(), [(id.clone(), run)].into());
        Some(State { groups, runs, ..self.outline() })
    }

    fn outline(&self) -> State {
        let State { index, generation, begun, anew, level, latest, .. } = self.state;
        State { index, generation, begun, anew, level, latest, ..State::default() }
    }

    /// Index of the last entry that may have changed what is shown of this group.
    pub fn changed(&self, group: &GroupName) -> u64 {
        self.changes.of(group)
    }

    fn watched_apply(&mut self, position: Position, proposal: &Proposal) -> Answer {
        let before = self.observer.as_ref().map(|_| self.state.clone());
        let (answer, line) = recorded(&mut self.state, position, proposal);
        if let Some(line) = line {
            self.audit.add(line);
        }
        if let (Some(observer), Some(before)) = (&self.observer, before) {
            observer.applied(position, proposal, &before, &self.state, &answer);
        }
        answer
    }
}

/// The fault of a coordinator whose version is too old for its log.
fn not_understood(what: &str, error: &CodecError) -> String {
    let message = format!("{what} is not understood by this program, version {}: {error}.", env!("CARGO_PKG_VERSION"));
    let remedy = "Install the version that the other coordinators have, and start this one again: nothing was left out, and it goes \
                  on from there. If they have the same, this is a defect; report it.";
    Fault::new("BTN-0199", message, remedy).to_string()
}

impl Application for Replica {
    fn apply(&mut self, entry: AppliedEntry<'_>) -> Result<Vec<u8>, String> {
        let position = Position { index: entry.index, term: entry.term };
        // If this entry were skipped, the node would differ from those that understand it.
        let proposal = codec::decode_proposal(entry.payload)
            .map_err(|error| not_understood(&format!("entry {} of the log", entry.index), &error))?;
        let answer = self.watched_apply(position, &proposal);
        self.changes.note(position.index, &proposal.command);
        self.digests.record(&self.state);
        Ok(codec::encode_answer(&answer))
    }

    fn is_provisional(&self) -> bool {
        self.state.is_provisional()
    }

    fn snapshot(&self) -> Vec<u8> {
        codec::encode_state(&self.state)
    }

    fn freeze(&self) -> Frozen {
        let (state, audit) = (self.state.clone(), self.audit.clone());
        Box::new(move || {
            aside::now(|| {
                // This comes first: once the snapshot is on disk, the entries from which the lines
                // are made may be deleted.
                audit.keep();
                codec::encode_state(&state)
            })
        })
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        // A leader's snapshot also replaces entries. There are rarely more than a few lines, and
        // none at the start.
        self.audit.keep();
        self.state = codec::decode_state(snapshot).map_err(|error| not_understood("the snapshot", &error))?;
        self.changes = Changes::at(self.state.index);
        self.audit.request_backfill();
        self.digests = RecentDigests::default();
        self.digests.record(&self.state);
        if let Some(observer) = &self.observer {
            observer.restored(&self.state);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use baton_engine::{apply::apply, command::Command, level::Level};
    use baton_model::{
        audit::Check,
        author::{Actor, Author},
        group::Automatic,
        time::Moment,
    };
    use serde_json::json;

    use super::*;
    use crate::{
        automatic,
        definitions::{
            group_of,
            tests::{UNFENCED, stored},
        },
    };

    #[test]
    fn a_group_is_taken_out_with_the_runs_that_tell_how_it_stands() {
        let (group, shop) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let state = State { index: 1, groups: [(group.name.clone(), shop)].into(), ..State::default() };
        let mut replica = Replica { state, ..Replica::default() };
        let Some(Automatic::Policy(policy)) = &group.automatic else { panic!("it has a policy") };
        for index in 2..5 {
            let stored = &replica.state.groups[&group.name];
            let plan = automatic::plan(stored, &group, policy, "", Moment(1)).expect("a plan");
            let digest = plan.digest();
            let command = Command::StartRun { plan: Box::new(plan), digest, acceptance: None, cause: None };
            let author = Author { who: Actor::Operator("ana".to_owned()), when: Moment(1), why: String::new() };
            let position = Position { index, term: 1 };
            apply(&mut replica.state, position, &Proposal { author, request: None, command });
        }
        let names = |state: &State| state.runs.keys().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        assert_eq!(names(&replica.state), "shop-1 shop-2 shop-3");
        assert_eq!(names(&replica.group(&group.name)), "shop-3");
        let first = replica.run(&"shop-1".parse().expect("a run"));
        assert_eq!(first.map(|state| names(&state)).as_deref(), Some("shop-1"));
        replica.state.begun = 9;
        assert_eq!(replica.group(&group.name).begun, 9, "what a run left before that is known by it");
    }

    #[test]
    fn a_snapshot_brings_the_files_of_now_to_who_has_read_the_old_ones() {
        let with = |file: &str| {
            let (group, stored) = stored(file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
            let state = State { groups: [(group.name, stored)].into(), ..State::default() };
            Replica { state, ..Replica::default() }
        };
        let first = |replica: &Replica| {
            let read = replica.state.groups.values().next().map(|group| group_of(group).expect("it is sound"));
            read.expect("it is there").description.clone()
        };
        let mut follower = with(UNFENCED);
        assert_eq!(first(&follower), "");
        let leader = with(&format!("{UNFENCED}description: moved\n"));
        follower.restore(&leader.freeze()()).expect("it is understood");
        assert_eq!(first(&follower), "moved");
    }

    fn apply_to(replica: &mut Replica, index: u64, command: serde_json::Value) -> Result<Vec<u8>, String> {
        let author = json!({ "who": { "kind": "coordinator", "name": "c1" }, "when": 1, "why": "" });
        let entry = json!({ "version": codec::VERSION, "body": { "author": author, "command": command } }).to_string();
        replica.apply(AppliedEntry { index, term: 1, payload: entry.as_bytes() })
    }

    #[test]
    fn the_record_is_on_disk_before_the_snapshot_that_lets_its_entries_go() {
        let folder = tempfile::tempdir().expect("a folder");
        let open = || Replica::new(None, Trail::in_folder(Some(folder.path().to_owned())));
        let raise = |generation: u64| json!({ "command": "raise_generation", "generation": generation });
        let mut replica = open();
        apply_to(&mut replica, 1, json!({ "command": "raise_level", "level": Level::OURS })).expect("an answer");
        for generation in 1..4 {
            apply_to(&mut replica, 1 + generation, raise(generation)).expect("an answer");
        }
        let snapshot = replica.freeze()();
        let mut again = open();
        again.restore(&snapshot).expect("it is understood");
        apply_to(&mut again, 5, raise(4)).expect("an answer");
        let mut check = Check::new(again.state.audit.trail.clone());
        let part = again.audit.read(1, 1 << 20).expect("it is readable");
        part.lines.iter().for_each(|line| check.read(line.as_bytes()).expect("it follows"));
        assert_eq!(check.end().expect("it is whole").1.lines, 5);
    }

    #[test]
    fn what_is_not_known_is_an_error_that_names_it_and_changes_nothing() {
        let mut replica = Replica::default();
        let known = json!({ "command": "remove_group", "group": "shop" });
        apply_to(&mut replica, 1, known.clone()).expect("an answer");
        let before = replica.state.clone();
        for (command, word) in [
            (json!({ "command": "of_tomorrow" }), "of_tomorrow"),
            (json!({ "command": "remove_group", "group": "shop", "gently": true }), "command.gently"),
        ] {
            let why = apply_to(&mut replica, 2, command).expect_err("not known");
            for part in ["BTN-0199", "entry 2 of the log", word, "Install the version"] {
                assert!(why.contains(part), "no {part:?} in {why}");
            }
            assert_eq!(replica.state, before);
        }
        apply_to(&mut replica, 2, known).expect("it goes on there");
    }
}
