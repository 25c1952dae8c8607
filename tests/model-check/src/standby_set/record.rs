//! The committed state of the standby set model, computed by the real engine from plans with `replica.*` steps.

use std::{collections::BTreeMap, fmt};

use baton_engine::{
    apply::{LogPosition, apply},
    command::{AutomaticFailoverRule, GroupDefinition, LogCommand, Proposal, ProposalResult},
    due::{self, PendingLeaseExpiryWait, PendingTaskOrder},
    level::FeatureLevel,
    state::{Group, MemberUnavailability, RepairRule, RepairTarget, ReplicatedState, ReplicationRule},
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    data_loss::{DataLossAcceptance, DataLossEstimate},
    group::{FencingMode, RepairRateLimit, SynchronousSettings},
    ids::{HostName, MemberName, StepId},
    outcome::{TaskOutcome, TaskReport},
    plan::{ExecutionPlan, PlanStage, PlanStep, PlannedTask, RunbookKind, StepFailurePolicy, StepOperation},
    replication::{CommitQuorum, REPLICA_KEY, ReplicaState, ReplicationPosition, StreamPosition},
    time::TimeSpan,
};
use serde_json::{Value, json};

use super::{
    InjectedStandbySetBug, StandbySetModelBounds,
    server::{MEMBERS, ServerOrder, ServerReport, SynchronousSetting, WalPosition},
};
use crate::procedure::{self, NOW, group_name, name, step};

/// Each member has one host, with the same name.
const NAMES: [&str; MEMBERS] = ["a", "b", "c"];
const FOLLOW: &str = "pg.follow";
const REPAIR: &str = "synchronous";
const STREAM: &str = "wal";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StandbySetLogEntry {
    /// Starts the repair that updates the set.
    StartSetChange,
    /// Starts an automatic failover, which preempts a repair. With `stops_old`, it also reads the old primary's WAL.
    StartFailover {
        target: usize,
        stops_old: bool,
    },
    StartLossyFailover {
        target: usize,
    },
    StartSwitchover {
        target: usize,
    },
    /// Starts the repair that promotes the stopped primary again.
    StartRestart,
    /// Records the agent's report that the old primary has stopped.
    ConfirmStop,
    /// Reports the result of a member's order. `None` is a failure.
    Report(usize, Option<ServerReport>),
    /// Ends the run without waiting for its hosts.
    CallOff,
    Rejoin(usize),
    /// Replaces the incarnations of the set that is about to take effect. Only an injected bug does this.
    ReplaceIncarnations([u8; MEMBERS]),
}

/// The engine's state, and the parts of it that the rest of the model reads.
#[derive(Clone)]
pub struct StandbySetCommittedState {
    state: ReplicatedState,
    pub primary: usize,
    pub detached: [bool; MEMBERS],
    /// The order that each member must answer. There is none unless a run is unfinished.
    pub orders: [Option<ServerOrder>; MEMBERS],
    pub is_failing_over: bool,
    /// Whether the role transfer waits for evidence that the old primary has stopped.
    pub awaits_stop: bool,
}

/// States are interned by this output. It omits the definition and the plan, which are large and follow from the rest.
impl fmt::Debug for StandbySetCommittedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (group, run) = (&self.state.groups[&group_name()], self.state.open_run(&group_name()));
        let run = run.map(|run| (&run.digest, &run.phase, run.stage, &run.steps, &run.replication));
        (self.primary, self.detached, group.epoch, &group.replication, run).fmt(f)
    }
}

impl StandbySetCommittedState {
    /// Builds a group without a lease, so that nothing but its standbys fences an old primary.
    pub fn initial(StandbySetModelBounds { count, bug, .. }: StandbySetModelBounds) -> Self {
        let needs_evidence = bug != Some(InjectedStandbySetBug::TransferWithoutEvidence);
        let mut state = ReplicatedState::default();
        propose(&mut state, LogCommand::RaiseLevel { level: FeatureLevel::SUPPORTED });
        let repair = RepairRule { runbook: name("move"), priority: 0, rate_limit: RepairRateLimit::Unlimited };
        let repairs = [(name(REPAIR), repair)].into();
        let rule = json!({
            "hosts": BTreeMap::from(NAMES.map(|member| (member, member))),
            "synchronous": SynchronousSettings { count, ..SynchronousSettings::default() },
            "fencing": if needs_evidence { FencingMode::Standbys } else { FencingMode::Quorum },
        });
        let definition = GroupDefinition {
            members: NAMES.map(name).into(),
            hosts: NAMES.map(name).into(),
            automatic: Some(AutomaticFailoverRule { runbook: name("move"), cooldown: TimeSpan(0), repairs }),
            replication: Some(Box::new(serde_json::from_value::<ReplicationRule>(rule).expect("a valid rule"))),
            ..procedure::definition(None)
        };
        propose(&mut state, LogCommand::DefineGroup { group: group_name(), definition, as_before: None });
        Self::new(state)
    }

    fn new(state: ReplicatedState) -> Self {
        let group = &state.groups[&group_name()];
        let mut orders = [None; MEMBERS];
        let work = due::pending_work(&state, NOW);
        let is_idle = work.orders.is_empty() && work.leases.is_empty();
        assert_eq!(is_idle, group.open_run.is_none(), "the model cannot continue the run: {work:?}");
        for order in work.orders {
            orders[number_of(order.task.host.as_str())] = Some(parse_order(&order));
        }
        Self {
            primary: number_of(group.primary.as_str()),
            detached: NAMES.map(|member| group.standings.contains_key(&name::<MemberName>(member))),
            orders,
            is_failing_over: state.open_run(&group_name()).is_some_and(|run| run.plan.is_failover()),
            awaits_stop: !work.leases.is_empty(),
            state,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.orders == [None; MEMBERS] && !self.awaits_stop
    }

    pub fn accepts_loss(&self) -> bool {
        self.state.open_run(&group_name()).is_some_and(|run| run.plan.loses_data)
    }

    pub fn group(&self) -> &Group {
        &self.state.groups[&group_name()]
    }

    /// Returns the state after this entry. The bugs that concern the recorded set are injected here.
    pub fn after(&self, entry: StandbySetLogEntry, bounds: StandbySetModelBounds) -> Self {
        let bug = bounds.bug;
        let mut state = self.state.clone();
        match entry {
            StandbySetLogEntry::StartSetChange | StandbySetLogEntry::StartRestart => {
                let is_restart = entry == StandbySetLogEntry::StartRestart;
                let steps = if is_restart { self.restart_steps() } else { self.set_change_steps() };
                let plan = Box::new(self.plan(None, steps));
                let repair = RepairTarget { name: name(REPAIR), member: plan.old.clone() };
                propose(&mut state, LogCommand::StartRepair { digest: plan.digest(), plan, repair });
            }
            StandbySetLogEntry::StartFailover { target, stops_old } => {
                end_operator_run(&mut state);
                if bug == Some(InjectedStandbySetBug::NoQuorum) {
                    let set = &mut group_of(&mut state).replication.set;
                    set.required_acks = u8::try_from(set.standbys.len()).expect("the set is small");
                }
                let plan = Box::new(self.plan(Some(target), self.failover_steps(target, stops_old, bounds.rolls_back)));
                let cause = Some("the primary has failed".to_owned());
                propose(&mut state, LogCommand::StartRun { digest: plan.digest(), plan, acceptance: None, cause });
                let run = group_of(&mut state).open_run.clone().expect("the failover has started");
                propose(&mut state, LogCommand::ConfirmCause { run, evidence: String::new() });
            }
            StandbySetLogEntry::StartLossyFailover { target } => {
                end_operator_run(&mut state);
                let plan = self.plan(Some(target), self.lossy_failover_steps(target));
                start_operator_run(&mut state, ExecutionPlan { loses_data: true, ..plan });
            }
            StandbySetLogEntry::StartSwitchover { target } => {
                let plan = self.plan(Some(target), self.switchover_steps(target, bounds.rolls_back));
                start_operator_run(&mut state, ExecutionPlan { kind: RunbookKind::Planned, ..plan });
            }
            StandbySetLogEntry::ConfirmStop => confirm_stop(&mut state),
            StandbySetLogEntry::Report(member, report) => {
                let report =
                    report.map(|own| ServerReport { is_unchanged: own.is_unchanged && bounds.rolls_back, ..own });
                let mut orders = due::pending_work(&state, NOW).orders.into_iter();
                let task = orders.find(|order| order.task.host.as_str() == NAMES[member]).expect("an order").task;
                propose(&mut state, LogCommand::ReportTask { task, report: Box::new(task_report(report)) });
            }
            StandbySetLogEntry::CallOff => {
                end_operator_run(&mut state);
                if let Some(run) = group_of(&mut state).open_run.clone() {
                    propose(&mut state, LogCommand::CallOffRun { run, why: "a host is unreachable".to_owned() });
                }
            }
            StandbySetLogEntry::Rejoin(member) => {
                let rejoin = step("rejoin", StepOperation::Rejoin { member: name(NAMES[member]) });
                start_operator_run(&mut state, self.plan(None, vec![vec![rejoin]]));
            }
            StandbySetLogEntry::ReplaceIncarnations(incarnations) => {
                let sets = state.runs.values_mut().filter_map(|run| run.replication.next_set.as_mut());
                for (host, incarnation) in sets.flat_map(|set| &mut set.standbys) {
                    *incarnation = Some(incarnations[number_of(host.as_str())].to_string());
                }
            }
        }

        if let Some(run) = state.open_run(&group_name()) {
            let old = run.replication.replicas.get(&name::<HostName>(NAMES[self.primary]));
            if run.phase.is_halted() {
                end_operator_run(&mut state);
            } else if run.awaits_lease() && old.is_some_and(|old| old.is_final) {
                // The leader's `reported_stop`.
                confirm_stop(&mut state);
            }
        }

        let set = &mut group_of(&mut state).replication.set;
        match bug {
            Some(InjectedStandbySetBug::NoWeakening) if set.is_changing => {
                set.clone_from(&self.state.groups[&group_name()].replication.set);
            }
            Some(InjectedStandbySetBug::NoBaseline) => set.baseline = None,
            _ => {}
        }
        Self::new(self.without_history(state))
    }

    /// Keeps only the parts of `after` that later decisions depend on, so that different histories lead to one state.
    fn without_history(&self, mut after: ReplicatedState) -> ReplicatedState {
        let mut state = self.state.clone();
        let mut changed = after.groups.remove(&group_name()).expect("the group exists");
        let mut run = changed.open_run.and_then(|id| after.runs.remove(&id));
        if let Some(run) = &mut run {
            run.id.number = 1;
            run.history.clear();
            run.steps.values_mut().flat_map(|step| &mut step.tasks).for_each(|task| task.report = None);
        }
        for status in changed.standings.values_mut() {
            if let MemberUnavailability::Detached { by, .. } = status {
                by.number = 0;
            }
        }
        let group = group_of(&mut state);
        (group.primary, group.epoch) = (changed.primary, changed.epoch);
        (group.standings, group.replication) = (changed.standings, changed.replication);
        (group.open_run, group.last_run) = (run.as_ref().map(|run| run.id.clone()), u64::from(run.is_some()));
        state.runs = run.into_iter().map(|run| (run.id.clone(), run)).collect();
        state
    }

    fn standbys(&self) -> impl Iterator<Item = usize> {
        (0..MEMBERS).filter(|member| *member != self.primary && !self.detached[*member])
    }

    /// The steps of the product's `adjust-synchronous.yaml`.
    fn set_change_steps(&self) -> Vec<Vec<PlanStep>> {
        vec![
            vec![optional(action_step("replica.status", self.standbys().chain([self.primary]), json!({})))],
            vec![action_step("replica.set_synchronous", [self.primary], json!({}))],
        ]
    }

    /// The steps of the product's `failover.yaml`. The model tries both outcomes of its conditions.
    fn failover_steps(&self, target: usize, stops_old: bool, rolls_back: bool) -> Vec<Vec<PlanStep>> {
        let others = self.standbys().filter(|member| *member != target);
        let stop = optional(action_step("replica.stop_replication", self.standbys(), json!({})));
        vec![
            vec![with_undo(stop, "replica.resume_replication", json!({}))],
            vec![action_step("replica.stop", stops_old.then_some(self.primary), json!({}))],
            vec![catch_up_step(target, json!({ "upstream": {} }), rolls_back)],
            vec![step("transfer", StepOperation::Transfer { detach_old: true, because: None })],
            promotion_steps("replica.promote", target, others),
        ]
    }

    /// The steps of `failover.yaml` with accepted data loss, if those that could complete the proof fail.
    fn lossy_failover_steps(&self, target: usize) -> Vec<Vec<PlanStep>> {
        vec![
            vec![optional(action_step("replica.stop_replication", self.standbys(), json!({})))],
            vec![step("transfer", StepOperation::Transfer { detach_old: true, because: None })],
            promotion_steps("replica.force_promote", target, self.standbys().filter(|member| *member != target)),
        ]
    }

    /// The steps of the product's `switch_over` block.
    fn switchover_steps(&self, target: usize, rolls_back: bool) -> Vec<Vec<PlanStep>> {
        let old = self.primary;
        let others = || self.standbys().filter(|member| *member != target);
        let follow = with_undo(follow_step(others(), target), FOLLOW, json!({ "upstream": NAMES[old] }));
        vec![
            vec![PlanStep { id: StepId("follow-early".to_owned()), ..follow }],
            vec![PlanStep { id: StepId("read-target".to_owned()), ..position_step([target]) }],
            vec![with_undo(action_step("replica.stop", [old], json!({})), "pg.start", json!({}))],
            vec![catch_up_step(target, json!({}), rolls_back)],
            vec![step("transfer", StepOperation::Transfer { detach_old: false, because: None })],
            vec![optional(position_step([old]))],
            promotion_steps("replica.promote", target, others().chain([old])),
        ]
    }

    /// The steps of the product's `start.yaml`.
    fn restart_steps(&self) -> Vec<Vec<PlanStep>> {
        vec![
            vec![action_step("replica.stop_replication", [self.primary], json!({}))],
            vec![optional(position_step(self.standbys()))],
            promotion_steps("replica.promote", self.primary, self.standbys()),
        ]
    }

    fn plan(&self, target: Option<usize>, stages: Vec<Vec<PlanStep>>) -> ExecutionPlan {
        let kind = if target.is_some() { RunbookKind::Forced } else { RunbookKind::Maintenance };
        ExecutionPlan {
            new: target.map(|target| name(NAMES[target])),
            stages: stages.into_iter().map(|steps| PlanStage { precheck: false, steps }).collect(),
            ..procedure::plan(&self.state, kind, |_, _| Vec::new())
        }
    }
}

fn group_of(state: &mut ReplicatedState) -> &mut Group {
    state.groups.get_mut(&group_name()).expect("the group exists")
}

fn propose(state: &mut ReplicatedState, command: LogCommand) {
    let author = ChangeAuthor { who: ChangeActor::Coordinator("c1".to_owned()), when: NOW, why: String::new() };
    let position = LogPosition { index: state.index + 1, term: 1 };
    let result = apply(state, position, &Proposal { author, request: None, command });
    assert!(!matches!(result, ProposalResult::Refused { .. } | ProposalResult::Already), "{result:?}");
}

fn start_operator_run(state: &mut ReplicatedState, plan: ExecutionPlan) {
    let bill = DataLossEstimate { made: NOW, databases: Vec::new(), cautions: Vec::new() };
    let acceptance = plan.loses_data.then(|| Box::new(DataLossAcceptance { typed: group_name().to_string(), bill }));
    propose(state, LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance, cause: None });
}

/// Stands in for supersession, which the `orders` model checks. Unlike that, it cancels no order.
fn end_operator_run(state: &mut ReplicatedState) {
    if state.open_run(&group_name()).is_some_and(|run| run.repair.is_none() && run.cause.is_none()) {
        state.runs.clear();
        group_of(state).open_run = None;
    }
}

fn confirm_stop(state: &mut ReplicatedState) {
    let PendingLeaseExpiryWait { run, step, index, hosts, .. } = due::pending_work(state, NOW).leases.remove(0);
    propose(state, LogCommand::EndLease { run, step, index, host: hosts[0].clone(), how: String::new() });
}

fn number_of(member: &str) -> usize {
    NAMES.iter().position(|known| *known == member).expect("a member")
}

fn action_step(action: &str, members: impl IntoIterator<Item = usize>, params: Value) -> PlanStep {
    let task = |member: usize| PlannedTask {
        host: name::<HostName>(NAMES[member]),
        action: action.to_owned(),
        params: params.clone(),
        deferred: false,
    };
    step(&action.replace('.', "-"), StepOperation::Act { tasks: members.into_iter().map(task).collect() })
}

fn position_step(members: impl IntoIterator<Item = usize>) -> PlanStep {
    action_step("replica.status", members, json!({ "position": true }))
}

fn follow_step(members: impl IntoIterator<Item = usize>, upstream: usize) -> PlanStep {
    optional(action_step(FOLLOW, members, json!({ "upstream": NAMES[upstream] })))
}

fn catch_up_step(target: usize, params: Value, rolls_back: bool) -> PlanStep {
    let on_failure = if rolls_back { StepFailurePolicy::Rollback } else { StepFailurePolicy::Halt };
    PlanStep { on_failure, ..action_step("replica.catch_up", [target], params) }
}

fn promotion_steps(action: &str, target: usize, followers: impl IntoIterator<Item = usize>) -> Vec<PlanStep> {
    vec![action_step(action, [target], json!({})), follow_step(followers, target)]
}

fn with_undo(step: PlanStep, action: &str, params: Value) -> PlanStep {
    let undo = |task: &PlannedTask| PlannedTask { action: action.to_owned(), params: params.clone(), ..task.clone() };
    PlanStep { undo: step.tasks().iter().map(undo).collect(), ..step }
}

fn optional(step: PlanStep) -> PlanStep {
    PlanStep { on_failure: StepFailurePolicy::Continue, ..step }
}

fn parse_order(order: &PendingTaskOrder) -> ServerOrder {
    let until = || {
        let until: Option<ReplicationPosition> = serde_json::from_value(order.params["until"].clone()).expect("until");
        let StreamPosition { timeline, offset } = until?.streams[STREAM];
        let narrow = |number| u8::try_from(number).expect("the WAL is short");
        Some(WalPosition { timeline: narrow(timeline), offset: narrow(offset) })
    };
    let setting = || {
        let quorum: CommitQuorum = serde_json::from_value(order.params["quorum"].clone()).expect("a quorum");
        let standbys = NAMES.map(|member| quorum.standbys.contains(member));
        SynchronousSetting { required_acks: quorum.required_acks, standbys }
    };
    match order.action.as_str() {
        "pg.start" => ServerOrder::StartAsPrimary,
        "replica.status" if order.params["position"] == true => ServerOrder::ReadPosition,
        "replica.status" => ServerOrder::Status,
        "replica.stop" => ServerOrder::Stop,
        "replica.stop_replication" => ServerOrder::StopReplication,
        "replica.resume_replication" => ServerOrder::ResumeReplication,
        "replica.catch_up" if order.params["upstream"].is_null() => {
            ServerOrder::AwaitWal { until: until().expect("the proof's position") }
        }
        "replica.catch_up" => ServerOrder::CatchUp { until: until().expect("the proof's position") },
        "replica.promote" | "replica.force_promote" => ServerOrder::Promote { until: until(), setting: setting() },
        "replica.set_synchronous" => ServerOrder::SetSynchronous(setting()),
        FOLLOW => ServerOrder::Follow { upstream: number_of(order.params["upstream"].as_str().expect("a member")) },
        other => panic!("no plan of this model uses {other}"),
    }
}

fn task_report(report: Option<ServerReport>) -> TaskReport {
    let names = |members: [bool; MEMBERS]| {
        NAMES.into_iter().zip(members).filter(|(_, is_member)| *is_member).map(|(name, _)| name.to_owned()).collect()
    };
    let state = report.map(|report| ReplicaState {
        is_primary: report.setting.is_some(),
        incarnation: Some(report.incarnation.to_string()),
        position: report.position.map(|WalPosition { timeline, offset }| ReplicationPosition {
            system_id: "1".to_owned(),
            streams: [(STREAM.to_owned(), StreamPosition { timeline: timeline.into(), offset: offset.into() })].into(),
        }),
        is_final: report.is_final,
        is_streaming: report.is_streaming,
        downstreams: names(report.downstreams),
        quorum: report
            .setting
            .map(|setting| CommitQuorum { required_acks: setting.required_acks, standbys: names(setting.standbys) }),
        ..ReplicaState::default()
    });
    TaskReport {
        outcome: match report {
            Some(report) if report.is_unchanged => TaskOutcome::Unchanged,
            Some(_) => TaskOutcome::Changed,
            None => TaskOutcome::Failed,
        },
        summary: String::new(),
        fault: None,
        output: Default::default(),
        data: json!({ REPLICA_KEY: state }),
        attachments: Vec::new(),
        started: NOW,
        ended: NOW,
    }
}
