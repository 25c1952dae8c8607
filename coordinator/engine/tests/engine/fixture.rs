//! The engine test fixture: one group, plan builders and an in-memory Raft log. Every command goes through
//! [`EngineFixture::propose`], which checks all invariants afterwards.

use std::collections::BTreeMap;

use baton_engine::{
    apply::{LogPosition, apply, is_redundant},
    codec,
    command::{
        AutomaticFailoverAction, DefinitionSource, GroupDefinition, LogCommand, Proposal, ProposalResult, TaskSelector,
    },
    due::{LeaderPendingWork, pending_work},
    level::FeatureLevel,
    state::{Group, ReplicatedState, Run, RunPhase},
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    ids::{Epoch, GroupName, HostName, RunId, RunbookName, StepId, TaskId},
    outcome::{Fault, TaskOutcome, TaskReport},
    plan::{
        ExecutionPlan, PlanDisplayText, PlanStage, PlanStep, PlannedTask, RetryPolicy, RunbookKind, StepCondition,
        StepFailurePolicy, StepOperation, UnreachableHostPolicy,
    },
    time::{Moment, TimeSpan},
};
use serde_json::{Value, json};

pub fn group() -> GroupName {
    name("pom")
}
pub fn name<T: std::str::FromStr>(text: &str) -> T
where
    T::Err: std::fmt::Debug,
{
    text.parse().expect("a valid name")
}
pub fn operator(who: &str) -> ChangeActor {
    ChangeActor::Operator(who.to_owned())
}

pub fn coordinator() -> ChangeActor {
    ChangeActor::Coordinator("c1".to_owned())
}

pub fn definition(members: &[&str]) -> GroupDefinition {
    GroupDefinition {
        replication: None,
        members: members.iter().map(|member| name(member)).collect(),
        first_primary: name(members[0]),
        hosts: ["h1", "h2", "h3"].into_iter().map(name).collect(),
        source: DefinitionSource { path: "pom.yaml".to_owned(), text: "group: pom".to_owned() },
        runbooks: BTreeMap::from([(name::<RunbookName>("move"), runbook())]),
        automatic: None,
        lease: None,
        depends_on: Default::default(),
    }
}
fn runbook() -> DefinitionSource {
    DefinitionSource { path: "move.yaml".to_owned(), text: "runbook: move".to_owned() }
}

pub fn action_step(id: &str, hosts: &[&str]) -> PlanStep {
    let task = |action: &str, host: &&str| PlannedTask {
        host: name(host),
        action: action.to_owned(),
        params: json!({ "name": id }),
        deferred: false,
    };
    let tasks = hosts.iter().map(|host| task("service.stop", host)).collect();
    PlanStep { work: StepOperation::Act { tasks }, ..step_with(id, StepOperation::Confirm { text: String::new() }) }
}
pub fn undoable(id: &str, hosts: &[&str]) -> PlanStep {
    let mut step = action_step(id, hosts);
    let StepOperation::Act { tasks } = &step.work else { panic!("action_step builds an action step") };
    step.undo = tasks.iter().map(|task| PlannedTask { action: "service.start".to_owned(), ..task.clone() }).collect();
    step
}
pub fn acting(id: &str, host: &str, action: &str) -> PlanStep {
    with_action(action_step(id, &[host]), action, json!({ "name": id }))
}
pub fn with_action(mut step: PlanStep, action: &str, params: Value) -> PlanStep {
    let StepOperation::Act { tasks } = &mut step.work else { panic!("not an action step") };
    for task in tasks {
        (task.action, task.params) = (action.to_owned(), params.clone());
        task.deferred = params.to_string().contains("${");
    }
    step
}
pub fn detach(id: &str, member: &str, text: &str) -> PlanStep {
    let because = PlanDisplayText { text: text.to_owned(), deferred: false };
    step_with(id, StepOperation::Detach { member: name(member), because, maintenance: false })
}
pub fn rejoin_step(id: &str, member: &str) -> PlanStep {
    step_with(id, StepOperation::Rejoin { member: name(member) })
}
pub fn transfer(id: &str, detach_old: bool) -> PlanStep {
    step_with(id, StepOperation::Transfer { detach_old, because: None })
}
pub fn step_with(id: &str, work: StepOperation) -> PlanStep {
    PlanStep {
        id: StepId(id.to_owned()),
        name: format!("step {id}"),
        work,
        condition: StepCondition::Always,
        timeout: TimeSpan::from_secs(60),
        retry: RetryPolicy { attempts: 1, delay: TimeSpan::from_secs(5) },
        on_failure: StepFailurePolicy::Halt,
        overwrite: None,
        depends_on_earlier_steps: false,
        independent: None,
        unreachable: UnreachableHostPolicy::Fail,
        parallel: None,
        register: None,
        keep: None,
        item: None,
        window: None,
        refusal: None,
        undo: Vec::new(),
    }
}

/// The replicated state, the log that produced it, and a manually advanced clock.
#[derive(Clone)]
pub struct EngineFixture {
    pub state: ReplicatedState,
    pub log: Vec<(LogPosition, Vec<u8>)>,
    pub now: Moment,
    pub violations: Vec<String>,
}

impl EngineFixture {
    /// Creates a cluster at the newest feature level.
    pub fn new() -> Self {
        Self::at_level(FeatureLevel::SUPPORTED.0)
    }
    /// Creates a cluster at an earlier feature level, for tests of how old logs are replayed.
    pub fn at_level(level: u32) -> Self {
        let now = Moment(1_700_000_000_000);
        let mut fixture = Self { state: ReplicatedState::default(), log: Vec::new(), now, violations: Vec::new() };
        let result = fixture.define(definition(&["db1", "db2"]));
        assert_eq!(result, ProposalResult::Defined { revision: 1 });
        if level > FeatureLevel::FIRST.0 {
            fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(level) });
        }
        fixture
    }
    pub fn propose(&mut self, command: LogCommand) -> ProposalResult {
        self.propose_as(operator("anna"), "because", None, command)
    }
    pub fn propose_as_leader(&mut self, command: LogCommand) -> ProposalResult {
        self.propose_as(coordinator(), "", None, command)
    }
    pub fn propose_as(
        &mut self,
        who: ChangeActor,
        why: &str,
        request: Option<&str>,
        command: LogCommand,
    ) -> ProposalResult {
        let author = ChangeAuthor { who, when: self.now, why: why.to_owned() };
        let proposal = Proposal { author, request: request.map(str::to_owned), command };
        // Leave gaps between log indexes, because a real Raft log also contains internal entries that the engine never
        // sees.
        let position = LogPosition { index: self.state.index + 2, term: 3 };
        let bytes = codec::encode_proposal(&proposal);
        assert_eq!(codec::decode_proposal(&bytes).expect("read back"), proposal);
        let before = self.state.clone();
        let result = apply(&mut self.state, position, &proposal);
        self.log.push((position, bytes));
        let violations = baton_engine_invariants::check(&before, &self.state, &proposal);
        self.violations.extend(violations.iter().map(|violations| format!("{violations:?} after {proposal:?}")));
        if is_redundant(&before, &proposal.command) && result == ProposalResult::Done {
            self.violations.push(format!("a command classified as redundant changed the state: {proposal:?}"));
        }
        if matches!(result, ProposalResult::Refused { .. } | ProposalResult::Already) {
            let mut same = before.clone();
            same.index = self.state.index;
            same.latest = self.state.latest;
            same.requests = self.state.requests.clone();
            if same != self.state {
                self.violations.push(format!("{result:?} changed the state: {proposal:?}"));
            }
        }
        assert!(self.violations.is_empty(), "{:#?}", self.violations);
        result
    }
    pub fn plan(&self, stages: Vec<Vec<PlanStep>>) -> ExecutionPlan {
        let group = &self.state.groups[&group()];
        let other = group.definition.members.iter().find(|member| **member != group.primary);
        let hosts: BTreeMap<String, Value> =
            group.definition.hosts.iter().map(|host| (host.to_string(), json!({ "name": host }))).collect();
        ExecutionPlan {
            group: name("pom"),
            runbook: name("move"),
            kind: RunbookKind::Planned,
            description: String::new(),
            reason: "a test".to_owned(),
            old: group.primary.clone(),
            new: other.cloned(),
            epoch: group.epoch,
            group_revision: group.revision,
            runbook_digest: runbook().digest(),
            inputs: BTreeMap::new(),
            overrides: BTreeMap::new(),
            loses_data: false,
            supersedes: None,
            scope: BTreeMap::from([("hosts".to_owned(), json!(hosts))]),
            stages: stages.into_iter().map(|steps| PlanStage { precheck: false, steps }).collect(),
        }
    }
    pub fn start(&mut self, stages: Vec<Vec<PlanStep>>) -> RunId {
        started(self.try_start(self.plan(stages)))
    }
    /// Starts a run with one step in each stage.
    pub fn start_steps(&mut self, steps: impl IntoIterator<Item = PlanStep>) -> RunId {
        self.start(steps.into_iter().map(|step| vec![step]).collect())
    }
    pub fn try_start(&mut self, plan: ExecutionPlan) -> ProposalResult {
        let digest = plan.digest();
        self.propose(LogCommand::StartRun { digest, plan: Box::new(plan), acceptance: None, cause: None })
    }
    pub fn define(&mut self, definition: GroupDefinition) -> ProposalResult {
        self.propose(LogCommand::DefineGroup { group: group(), definition, as_before: None })
    }
    /// Applies a changed copy of the group's definition, which must be accepted.
    pub fn redefine(&mut self, change: impl FnOnce(&mut GroupDefinition)) {
        let mut definition = GroupDefinition::clone(&self.group().definition);
        change(&mut definition);
        assert_eq!(code(&self.define(definition)), "defined");
    }
    pub fn set_automatic(&mut self, word: AutomaticFailoverAction) -> ProposalResult {
        self.propose(LogCommand::SetAutomatic { group: group(), word })
    }
    pub fn group(&self) -> &Group {
        &self.state.groups[&group()]
    }
    pub fn run(&self, id: &RunId) -> &Run {
        &self.state.runs[id]
    }
    pub fn phase(&self, id: &RunId) -> &'static str {
        self.run(id).phase.as_str()
    }
    pub fn due(&self) -> LeaderPendingWork {
        pending_work(&self.state, self.now)
    }
    /// Formats the tasks that are ready to be sent to agents as `STEP@HOST#ATTEMPT`, such as `1@h1#1 2@h2#1`.
    pub fn orders(&self) -> String {
        let format_task = |task: &TaskId| format!("{}@{}#{}", task.step, task.host, task.attempt);
        self.due().orders.iter().map(|order| format_task(&order.task)).collect::<Vec<_>>().join(" ")
    }
    pub fn task(&self, run: &RunId, text: &str) -> TaskId {
        let (step, rest) = text.split_once('@').expect("step@host#attempt");
        let (host, attempt) = rest.split_once('#').expect("step@host#attempt");
        TaskId {
            run: run.clone(),
            step: StepId(step.to_owned()),
            host: name(host),
            attempt: attempt.parse().expect("a number"),
        }
    }
    pub fn report(&mut self, run: &RunId, task: &str, outcome: TaskOutcome) -> ProposalResult {
        self.report_data(run, task, outcome, Value::Null)
    }
    pub fn report_data(&mut self, run: &RunId, task: &str, outcome: TaskOutcome, data: Value) -> ProposalResult {
        let task = self.task(run, task);
        let report = Box::new(self.build_report(outcome, data));
        self.propose_as(ChangeActor::Agent(task.host.clone()), "", None, LogCommand::ReportTask { task, report })
    }
    pub fn build_report(&self, outcome: TaskOutcome, data: Value) -> TaskReport {
        TaskReport {
            outcome,
            summary: outcome.as_str().to_owned(),
            fault: (!outcome.is_success()).then(|| Fault::new("BTN-0400", "it did not go well.", "")),
            output: Default::default(),
            data,
            attachments: Vec::new(),
            started: self.now,
            ended: self.now,
        }
    }
    pub fn acknowledge(&mut self, run: &RunId, host: &str) -> ProposalResult {
        let index = self.due().fences.iter().find(|raise| raise.host.as_str() == host).map_or(0, |raise| raise.index);
        self.propose(LogCommand::AcknowledgeFence { run: run.clone(), host: name(host), index })
    }
    pub fn target(step: Option<&str>, host: Option<&str>) -> TaskSelector {
        TaskSelector { step: step.map(|step| StepId(step.to_owned())), host: host.map(name::<HostName>) }
    }
    pub fn retry(&mut self, run: &RunId, step: Option<&str>, host: Option<&str>) -> ProposalResult {
        self.propose(LogCommand::RetryTasks { run: run.clone(), target: Self::target(step, host) })
    }
    pub fn skip(&mut self, run: &RunId, step: Option<&str>, host: Option<&str>) -> ProposalResult {
        self.propose(LogCommand::SkipTasks { run: run.clone(), target: Self::target(step, host) })
    }
    pub fn abort(&mut self, run: &RunId) -> ProposalResult {
        self.propose(LogCommand::AbortRun { run: run.clone() })
    }
    /// Proposes `OpenWindow` to start the steps waiting for a maintenance window, in a cluster of three coordinators.
    /// `off` gives each responding coordinator's clock offset in seconds.
    pub fn open_window(&mut self, run: &RunId, stage: usize, off: &[i64]) -> ProposalResult {
        let clock = |off: &i64| Moment(self.now.0.saturating_add_signed(off * 1000));
        let clocks = off.iter().enumerate().map(|(n, off)| (format!("c{}", n + 1), clock(off))).collect();
        self.propose_as_leader(LogCommand::OpenWindow { run: run.clone(), stage, clocks, coordinators: 3 })
    }
    pub fn advance_clock(&mut self, seconds: u64) {
        self.now = self.now.plus(TimeSpan::from_secs(seconds));
    }
    pub fn primary(&self) -> (String, Epoch) {
        let group = &self.state.groups[&group()];
        (group.primary.to_string(), group.epoch)
    }
    /// Drives all runs to completion by simulating the agents and the operator. The agents report success and
    /// acknowledge fencing tokens. The operator confirms steps and skips failed ones, and aborts as a last resort.
    /// Returns whether every run has finished.
    pub fn run_to_completion(&mut self) -> bool {
        for round in 0..400 {
            let Some(run) = self.state.runs.values().find(|run| !run.phase.is_finished()).map(|run| run.id.clone())
            else {
                return true;
            };
            let work = self.due();
            let waiting: Vec<StepId> = self.run(&run).current_steps();
            if let Some(order) = work.orders.first() {
                let task = order.task.clone();
                let report = Box::new(self.build_report(TaskOutcome::Changed, Value::Null));
                self.propose(LogCommand::ReportTask { task, report });
            } else if let Some(probe) = work.probes.first().cloned() {
                crate::connection_checks::report(self, &probe.run, &probe.step.0, probe.index, "---");
            } else if let Some(opening) = work.openings.first().cloned() {
                self.open_window(&opening.run, opening.stage, &[0, 0, 0]);
            } else if let Some(raise) = work.fences.first().cloned() {
                self.propose(LogCommand::AcknowledgeFence { run: raise.run, host: raise.host, index: raise.index });
            } else if let Some(task) = work.expired.first().cloned() {
                self.propose(LogCommand::ExpireTask { task });
            } else if self.run(&run).phase.is_halted() {
                if round > 300 {
                    self.abort(&run);
                } else if matches!(self.skip(&run, None, None), ProposalResult::Refused { .. })
                    && matches!(
                        self.propose(LogCommand::ResumeRun { run: run.clone() }),
                        ProposalResult::Refused { .. }
                    )
                {
                    self.abort(&run);
                    self.advance_clock(200);
                }
            } else if let Some(at) = work.wake.filter(|at| *at > self.now) {
                for step in waiting {
                    self.propose_as(operator("zoe"), "yes", None, LogCommand::ConfirmStep { run: run.clone(), step });
                }
                self.now = at;
            } else {
                for step in waiting {
                    self.propose_as(operator("zoe"), "yes", None, LogCommand::ConfirmStep { run: run.clone(), step });
                }
                // The run may be waiting for a maintenance window that will not open again. Override that check so that
                // the run can finish.
                self.propose(LogCommand::OverrideGuard { run, guard: "window".to_owned() });
            }
        }
        false
    }
    pub fn halt_reason(&self, run: &RunId) -> String {
        match &self.run(run).phase {
            RunPhase::Halted { why } | RunPhase::AbortHalted { why } => why.clone(),
            RunPhase::Aborted { note } => note.clone(),
            other => panic!("{run} is {}", other.as_str()),
        }
    }
}

#[track_caller]
pub fn started(result: ProposalResult) -> RunId {
    let ProposalResult::Started { run } = result else { panic!("not started: {result:?}") };
    run
}

#[track_caller]
pub fn refusal(result: ProposalResult) -> Fault {
    let ProposalResult::Refused { fault } = result else { panic!("not refused: {result:?}") };
    fault
}

pub fn code(result: &ProposalResult) -> &str {
    match result {
        ProposalResult::Refused { fault } => &fault.code,
        ProposalResult::Done => "done",
        ProposalResult::Already => "already",
        ProposalResult::Defined { .. } => "defined",
        ProposalResult::Started { .. } | ProposalResult::SiteMoveStarted { .. } => "started",
    }
}
