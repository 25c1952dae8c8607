//! The Raft state machine: decodes entries, applies them to the engine and encodes the responses. It makes no
//! decisions.

use std::sync::Arc;

use baton_decision::{copy_group_state, copy_state_header};
use baton_engine::{
    apply::{LogPosition, apply_with_audit},
    codec::{self, StateCodecError},
    command::{Proposal, ProposalResult},
    state::ReplicatedState,
};
use baton_log::{AppliedEntry, DeferredSnapshot, RaftApplication};
use baton_model::{
    ids::{GroupName, RunId},
    outcome::Fault,
};

use crate::{blocking, state::audit_files::AuditTrail};

mod changes;
mod digests;

use changes::LastChangeIndexByGroup;
use digests::RecentStateDigests;

/// This node's copy of the replicated state.
#[derive(Default)]
pub struct StateReplica {
    pub state: ReplicatedState,
    pub audit: Arc<AuditTrail>,
    pub digests: RecentStateDigests,
    changes: LastChangeIndexByGroup,
    observer: Option<Arc<dyn ApplyObserver>>,
}

/// Observes every change that this node applies, for tests and simulations. It must not call the log.
pub trait ApplyObserver: Send + Sync {
    fn applied(
        &self,
        position: LogPosition,
        proposal: &Proposal,
        before: &ReplicatedState,
        after: &ReplicatedState,
        answer: &ProposalResult,
    );
    /// The state was replaced by a snapshot, at startup or from a leader.
    fn restored(&self, state: &ReplicatedState);
}

impl StateReplica {
    /// Creates a replica with its audit trail and an optional observer.
    pub fn new(observer: Option<Arc<dyn ApplyObserver>>, audit: AuditTrail) -> Self {
        Self { observer, audit: Arc::new(audit), ..Self::default() }
    }

    /// Copies all groups without their runs, for use outside the Raft log lock. The copy shares the groups' definition
    /// files with the original.
    pub fn groups(&self) -> ReplicatedState {
        ReplicatedState { groups: self.state.groups.clone(), ..copy_state_header(&self.state) }
    }

    /// Copies one group for use outside the Raft log lock. See [`copy_group_state`].
    pub fn group(&self, name: &GroupName) -> ReplicatedState {
        copy_group_state(&self.state, name)
    }

    /// Copies one group and the groups that it depends on, without their runs.
    pub fn group_with_dependencies(&self, name: &GroupName) -> ReplicatedState {
        let dependencies = self.state.groups.get(name).into_iter().flat_map(|group| &group.definition.depends_on);
        let copy = |name: &GroupName| Some((name.clone(), self.state.groups.get(name)?.clone()));
        ReplicatedState {
            groups: dependencies.chain([name]).filter_map(copy).collect(),
            ..copy_state_header(&self.state)
        }
    }

    /// Copies one run with its group, for use outside the log lock. `None` if there is no such run.
    pub fn run(&self, id: &RunId) -> Option<ReplicatedState> {
        let run = self.state.runs.get(id)?.clone();
        let groups = self.state.groups.get(&id.group).map(|group| (id.group.clone(), group.clone()));
        let (groups, runs) = (groups.into_iter().collect(), [(id.clone(), run)].into());
        Some(ReplicatedState { groups, runs, ..copy_state_header(&self.state) })
    }

    /// Returns the index of the last Raft log entry that may have changed this group or its runs.
    pub fn last_change_index(&self, group: &GroupName) -> u64 {
        self.changes.last_change(group)
    }

    fn apply_observed(&mut self, position: LogPosition, proposal: &Proposal) -> ProposalResult {
        let before = self.observer.as_ref().map(|_| self.state.clone());
        let (answer, line) = apply_with_audit(&mut self.state, position, proposal);
        if let Some(line) = line {
            self.audit.add(line);
        }
        if let (Some(observer), Some(before)) = (&self.observer, before) {
            observer.applied(position, proposal, &before, &self.state, &answer);
        }
        answer
    }
}

/// The error for a coordinator whose version is too old for its log.
fn decode_error(item: &str, error: &StateCodecError) -> String {
    let message = format!("cannot decode {item} with this binary (version {}): {error}.", env!("CARGO_PKG_VERSION"));
    let remedy = "Install the same version as on the other coordinators, and restart this coordinator. It has skipped no \
     log entry, and will resume at this point. If the versions already match, report this as a bug.";
    Fault::new(btn::RAFT_LOG_TOO_NEW, message, remedy).to_string()
}

impl RaftApplication for StateReplica {
    fn apply(&mut self, entry: AppliedEntry<'_>) -> Result<Vec<u8>, String> {
        let position = LogPosition { index: entry.index, term: entry.term };
        // Fail if the entry cannot be decoded. Skipping it would make this node's state diverge from the nodes that can
        // decode it.
        let proposal = codec::decode_proposal(entry.payload)
            .map_err(|error| decode_error(&format!("entry {} of the log", entry.index), &error))?;
        let answer = self.apply_observed(position, &proposal);
        self.changes.record(position.index, &proposal.command);
        self.digests.record(&self.state);
        Ok(codec::encode_answer(&answer))
    }

    fn is_provisional(&self) -> bool {
        self.state.is_provisional()
    }

    fn snapshot(&self) -> Vec<u8> {
        codec::encode_state(&self.state)
    }

    fn freeze(&self) -> DeferredSnapshot {
        let (state, audit) = (self.state.clone(), self.audit.clone());
        Box::new(move || {
            blocking::run_now(|| {
                // Persist the audit trail first. Its lines are derived from Raft log entries, which may be deleted once
                // the snapshot is on disk.
                audit.flush();
                codec::encode_state(&state)
            })
        })
    }

    fn check_snapshot(&self, snapshot: &[u8]) -> Result<(), String> {
        codec::decode_state(snapshot).map(drop).map_err(|error| decode_error("the snapshot", &error))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        // Write the buffered audit lines before the snapshot replaces the log entries that they came from. There are
        // rarely more than a few.
        self.audit.flush();
        self.state = codec::decode_state(snapshot).map_err(|error| decode_error("the snapshot", &error))?;
        self.changes = LastChangeIndexByGroup::at(self.state.index);
        self.audit.request_backfill();
        self.digests = RecentStateDigests::default();
        self.digests.record(&self.state);
        if let Some(observer) = &self.observer {
            observer.restored(&self.state);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use baton_engine::{apply::apply, command::LogCommand, level::FeatureLevel};
    use baton_model::{
        audit::AuditTrailVerifier,
        author::{ChangeActor, ChangeAuthor},
        time::Moment,
    };
    use serde_json::json;

    use super::*;
    use crate::{
        fixtures::{UNFENCED, plan_failover, stored},
        state::definitions::group_of,
    };

    #[test]
    fn copy_of_one_groups_state_omits_older_runs() {
        let (group, shop) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let state =
            ReplicatedState { index: 1, groups: [(group.name.clone(), shop)].into(), ..ReplicatedState::default() };
        let mut replica = StateReplica { state, ..StateReplica::default() };
        for index in 2..5 {
            let plan = plan_failover(replica.state.groups[&group.name].clone());
            let digest = plan.digest();
            let command = LogCommand::StartRun { plan: Box::new(plan), digest, acceptance: None, cause: None };
            let author =
                ChangeAuthor { who: ChangeActor::Operator("ana".to_owned()), when: Moment(1), why: String::new() };
            let position = LogPosition { index, term: 1 };
            apply(&mut replica.state, position, &Proposal { author, request: None, command });
        }
        let names = |state: &ReplicatedState| state.runs.keys().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        assert_eq!(names(&replica.state), "shop-1 shop-2 shop-3");
        assert_eq!(names(&replica.group(&group.name)), "shop-3");
        let first = replica.run(&"shop-1".parse().expect("a run"));
        assert_eq!(first.map(|state| names(&state)).as_deref(), Some("shop-1"));
        replica.state.begun = 9;
        assert_eq!(replica.group(&group.name).begun, 9, "it identifies changes left by earlier runs");
    }

    #[test]
    fn snapshot_restore_invalidates_cached_group_files() {
        let with = |file: &str| {
            let (group, stored) = stored(file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
            let state = ReplicatedState { groups: [(group.name, stored)].into(), ..ReplicatedState::default() };
            StateReplica { state, ..StateReplica::default() }
        };
        let first = |replica: &StateReplica| {
            let read = replica.state.groups.values().next().map(|group| group_of(group).expect("the file is valid"));
            read.expect("the group exists").description.clone()
        };
        let mut follower = with(UNFENCED);
        assert_eq!(first(&follower), "");
        let leader = with(&format!("{UNFENCED}description: moved\n"));
        follower.restore(&leader.freeze()()).expect("the snapshot decodes");
        assert_eq!(first(&follower), "moved");
    }

    fn apply_to(replica: &mut StateReplica, index: u64, command: serde_json::Value) -> Result<Vec<u8>, String> {
        let author = json!({ "who": { "kind": "coordinator", "name": "c1" }, "when": 1, "why": "" });
        let entry = json!({ "version": codec::VERSION, "body": { "author": author, "command": command } }).to_string();
        replica.apply(AppliedEntry { index, term: 1, payload: entry.as_bytes() })
    }

    #[test]
    fn audit_trail_is_persisted_before_snapshot() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let open = || StateReplica::new(None, AuditTrail::in_directory(Some(directory.path().to_owned())));
        let raise = |generation: u64| json!({ "command": "raise_generation", "generation": generation });
        let mut replica = open();
        apply_to(&mut replica, 1, json!({ "command": "raise_level", "level": FeatureLevel::SUPPORTED }))
            .expect("an answer");
        for generation in 1..4 {
            apply_to(&mut replica, 1 + generation, raise(generation)).expect("an answer");
        }
        let snapshot = replica.freeze()();
        let mut reopened = open();
        reopened.restore(&snapshot).expect("the snapshot decodes");
        apply_to(&mut reopened, 5, raise(4)).expect("an answer");
        let mut check = AuditTrailVerifier::new(reopened.state.audit.trail.clone());
        let part = reopened.audit.read(1, 1 << 20).expect("it is readable");
        part.lines.iter().for_each(|line| check.read(line.as_bytes()).expect("the line continues the audit chain"));
        assert_eq!(check.finish().expect("the trail is intact").1.lines, 5);
    }

    #[test]
    fn unknown_log_entry_fails_without_changing_state() {
        let mut replica = StateReplica::default();
        let known = json!({ "command": "remove_group", "group": "shop" });
        apply_to(&mut replica, 1, known.clone()).expect("an answer");
        let before = replica.state.clone();
        for (command, word) in [
            (json!({ "command": "of_tomorrow" }), "of_tomorrow"),
            (json!({ "command": "remove_group", "group": "shop", "gently": true }), "command.gently"),
        ] {
            let message = apply_to(&mut replica, 2, command).expect_err("not known");
            for part in ["BTN-0199", "entry 2 of the log", word, "Install the same version"] {
                assert!(message.contains(part), "no {part:?} in {message}");
            }
            assert_eq!(replica.state, before);
        }
        apply_to(&mut replica, 2, known).expect("it resumes at the same entry");
    }
}
