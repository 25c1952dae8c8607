//! Test fixtures: a group, a plan and a run, built from YAML as operators write it. The coordinator's tests include
//! this file too.

use baton_engine::{
    apply::{LogPosition, apply},
    command::{DefinitionSource, GroupDefinition, LogCommand, Proposal, ProposalResult},
    level::FeatureLevel,
    state::{self, ReplicatedState, Run},
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    group,
    ids::{HostName, RunId, StepId, TaskId},
    outcome::{Fault, TaskOutcome, TaskReport},
    plan::ExecutionPlan,
    time::Moment,
};

use crate::{GroupSnapshot, definitions};

/// A group file with automatic failover but no fencing: its two members have no lease and no primary-only services.
pub const UNFENCED: &str = "group: shop
primary: a
members:
  a: { hosts: { database: db1 } }
  b: { hosts: { database: db2 } }
hosts: { db1: { address: 10.0.0.1 }, db2: { address: 10.0.0.2 } }
components:
  db: { on: database, probe: { service: { name: db } } }
windows:
  noon: { from: \"12:00\", to: \"13:00\", time_zone: UTC }
runbooks: { failover: failover.yaml }
automatic: { mode: on, any: [db], runbook: failover }
";

pub fn with_failover(group: &str, failover: &str) -> [(String, String); 2] {
    [("shop.yaml", group), ("failover.yaml", failover)].map(|(path, text)| (path.to_owned(), text.to_owned()))
}

/// Parses the files of one group, as if `baton apply` had sent them.
pub fn read_one(files: &[(String, String)]) -> (group::Group, GroupDefinition) {
    let files = Vec::from_iter(files.iter().cloned().map(|(path, text)| DefinitionSource { path, text }));
    let mut read = definitions::read(&files, |_| None).unwrap_or_else(|faults| panic!("{faults:#?}"));
    read.remove(0)
}

/// Applies the given group file and failover runbook. Returns the parsed group and its entry in the replicated state.
pub fn stored(group: &str, failover: &str) -> (group::Group, state::Group) {
    stored_files(&with_failover(group, failover))
}

pub fn stored_files(files: &[(String, String)]) -> (group::Group, state::Group) {
    let (group, definition) = read_one(files);
    let mut state = ReplicatedState::default();
    let author = ChangeAuthor { who: ChangeActor::Operator("ana".to_owned()), when: Moment(1), why: String::new() };
    let command = LogCommand::DefineGroup { group: group.name.clone(), definition, as_before: None };
    let answer = apply(&mut state, LogPosition { index: 1, term: 1 }, &Proposal { author, request: None, command });
    assert_eq!(answer, ProposalResult::Defined { revision: 1 });
    let stored = state.groups.remove(&group.name).expect("it was defined");
    (group, stored)
}

/// A snapshot of this group at midnight, with all agents connected.
pub fn snapshot_of(group: state::Group) -> GroupSnapshot {
    let name = definitions::group_of(&group).expect("the file parses").name.clone();
    let groups = [(name.clone(), group)].into();
    let state = ReplicatedState { groups, level: FeatureLevel::SUPPORTED, ..ReplicatedState::default() };
    let mut snapshot = GroupSnapshot::new(state.into(), &name, Moment(1)).expect("the group exists");
    snapshot.observed.connected = snapshot.group().definition.hosts.clone();
    snapshot
}

/// The shared test group, without automatic failover.
pub fn group_file() -> String {
    UNFENCED.replace("automatic: { mode: on, any: [db], runbook: failover }\n", "")
}

/// Stores the group with a failover runbook that has these steps, and builds a plan from that runbook. The clock is set
/// to midnight.
pub fn planned(group: &str, steps: &str) -> (state::Group, ExecutionPlan) {
    let (_, group) = stored(group, &format!("runbook: failover\n{steps}"));
    (group.clone(), plan_failover(group))
}

pub fn plan_failover(group: state::Group) -> ExecutionPlan {
    let snapshot = snapshot_of(group);
    let plan = snapshot.plan_for_operator(&snapshot.request(&"failover".parse().expect("a name"), None));
    (*plan.unwrap_or_else(|fault| panic!("{fault}"))).clone()
}

/// A test fixture: a run started by the operator "ana", and the replicated state that contains it.
#[derive(Clone)]
pub struct RunFixture {
    pub state: ReplicatedState,
    pub run: RunId,
}

impl RunFixture {
    pub fn start(group: &str, steps: &str) -> Self {
        let (group, plan) = planned(group, steps);
        let mut state = ReplicatedState { index: 9, level: FeatureLevel::SUPPORTED, ..ReplicatedState::default() };
        state.groups.insert(plan.group.clone(), group);
        let mut world = Self { state, run: RunId { group: plan.group.clone(), number: 1 } };
        let start = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
        assert_eq!(world.apply_command("ana", start), ProposalResult::Started { run: world.run.clone() });
        world
    }

    pub fn run(&self) -> &Run {
        &self.state.runs[&self.run]
    }

    pub fn apply_command(&mut self, operator: &str, command: LogCommand) -> ProposalResult {
        let author = ChangeAuthor {
            who: ChangeActor::Operator(operator.to_owned()),
            when: Moment(1000),
            why: "seen".to_owned(),
        };
        let position = LogPosition { index: self.state.index + 1, term: 1 };
        apply(&mut self.state, position, &Proposal { author, request: None, command })
    }

    /// Reports the outcome of a host's task.
    pub fn finish_task(&mut self, step: &str, host: &str, outcome: TaskOutcome) {
        let (step, host): (StepId, HostName) = (StepId(step.to_owned()), host.parse().expect("a name"));
        let task = self.run().steps[&step].tasks.iter().find(|task| task.host == host).expect("a task");
        let task = TaskId { run: self.run.clone(), attempt: task.attempt, step, host };
        let report = Box::new(TaskReport {
            outcome,
            summary: String::new(),
            fault: (!outcome.is_success()).then(|| Fault::new(btn::INVALID_PLAN, "it went wrong", "")),
            output: Default::default(),
            data: Default::default(),
            attachments: Vec::new(),
            started: Moment(1),
            ended: Moment(2),
        });
        let answer = self.apply_command("ana", LogCommand::ReportTask { task, report });
        assert!(!matches!(answer, ProposalResult::Refused { .. }), "{answer:?}");
    }
}
