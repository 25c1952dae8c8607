//! Test fixtures: a group, a plan and a run, built from YAML as operators write it.

use baton_engine::{
    apply::{LogPosition, apply},
    command::{LogCommand, Proposal, ProposalResult},
    level::FeatureLevel,
    state::{self, ReplicatedState, Run},
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    ids::{HostName, RunId, StepId, TaskId},
    outcome::{Fault, TaskOutcome, TaskReport},
    plan::ExecutionPlan,
    time::Moment,
};
use baton_planner::PlanRequest;

use crate::state::definitions::{
    self,
    tests::{UNFENCED, stored},
};

/// The shared test group, without automatic failover.
pub fn group_file() -> String {
    UNFENCED.replace("automatic: { mode: on, any: [db], runbook: failover }\n", "")
}

/// Stores the group with a failover runbook that has these steps, and builds a plan from that runbook. The clock is set
/// to midnight.
pub fn planned(group: &str, steps: &str) -> (state::Group, ExecutionPlan) {
    let (definition, group) = stored(group, &format!("runbook: failover\n{steps}"));
    let request = PlanRequest {
        runbook: "failover".parse().expect("a name"),
        to: None,
        inputs: Default::default(),
        reason: String::new(),
        overrides: Default::default(),
        accepted_data_loss: false,
        now: Moment(1),
    };
    let runbook = definitions::runbook_of(&group, definition.name.as_str(), &request.runbook).expect("it was stored");
    let plan = baton_planner::plan(&definition, &runbook, &definitions::situation_of(&group), &request);
    (group, plan.unwrap_or_else(|fault| panic!("{fault}")))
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
            fault: (!outcome.is_success()).then(|| Fault::new("BTN-0001", "it went wrong", "")),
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
