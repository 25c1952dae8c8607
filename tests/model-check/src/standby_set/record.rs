//! The committed state of the standby set model, computed by the real engine from plans with `replica.*` steps.

use std::{collections::BTreeMap, fmt};

use baton_engine::{
    apply::{LogPosition, apply},
    command::{AutomaticFailoverRule, GroupDefinition, LogCommand, Proposal, ProposalResult},
    due::{self, PendingTaskOrder},
    level::FeatureLevel,
    state::{Group, MemberUnavailability, RepairRule, RepairTarget, ReplicatedState, ReplicationRule},
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    group::{FencingMode, RepairRateLimit, SynchronousSettings},
    ids::{HostName, MemberName},
    outcome::{TaskOutcome, TaskReport},
    plan::{ExecutionPlan, PlanStage, PlanStep, PlannedTask, RunbookKind, StepFailurePolicy, StepOperation},
    replication::{CommitQuorum, REPLICA_KEY, ReplicaState, ReplicationPosition, StreamPosition},
    time::TimeSpan,
};
use serde_json::{Value, json};

use super::{
    InjectedStandbySetBug,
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
    /// Builds a group with quorum fencing and no lease, so that nothing but its standbys fences an old primary.
    pub fn initial(count: u8) -> Self {
        let mut state = ReplicatedState::default();
        propose(&mut state, LogCommand::RaiseLevel { level: FeatureLevel::SUPPORTED });
        let repair = RepairRule { runbook: name("move"), priority: 0, rate_limit: RepairRateLimit::Unlimited };
        let repairs = [(name(REPAIR), repair)].into();
        let rule = json!({
            "hosts": BTreeMap::from(NAMES.map(|member| (member, member))),
            "synchronous": SynchronousSettings { count, ..SynchronousSettings::default() },
            "fencing": FencingMode::Quorum,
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
        for order in due::pending_work(&state, NOW).orders {
            orders[number_of(order.task.host.as_str())] = Some(parse_order(&order));
        }
        Self {
            primary: number_of(group.primary.as_str()),
            detached: NAMES.map(|member| group.standings.contains_key(&name::<MemberName>(member))),
            orders,
            is_failing_over: state.open_run(&group_name()).is_some_and(|run| run.repair.is_none()),
            state,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.orders == [None; MEMBERS]
    }

    /// Returns the state after this entry. The bugs that concern the recorded set are injected here.
    pub fn after(&self, entry: StandbySetLogEntry, bug: Option<InjectedStandbySetBug>) -> Self {
        let mut state = self.state.clone();
        match entry {
            StandbySetLogEntry::StartSetChange => {
                let plan = Box::new(self.plan(None, self.set_change_steps()));
                let repair = RepairTarget { name: name(REPAIR), member: plan.old.clone() };
                propose(&mut state, LogCommand::StartRepair { digest: plan.digest(), plan, repair });
            }
            StandbySetLogEntry::StartFailover { target, stops_old } => {
                if bug == Some(InjectedStandbySetBug::NoQuorum) {
                    let set = &mut group_of(&mut state).replication.set;
                    set.required_acks = u8::try_from(set.standbys.len()).expect("the set is small");
                }
                let plan = Box::new(self.plan(Some(target), self.failover_steps(target, stops_old)));
                let cause = Some("the primary has failed".to_owned());
                propose(&mut state, LogCommand::StartRun { digest: plan.digest(), plan, acceptance: None, cause });
                let run = group_of(&mut state).open_run.clone().expect("the failover has started");
                propose(&mut state, LogCommand::ConfirmCause { run, evidence: String::new() });
            }
            StandbySetLogEntry::Report(member, report) => {
                let mut orders = due::pending_work(&state, NOW).orders.into_iter();
                let task = orders.find(|order| order.task.host.as_str() == NAMES[member]).expect("an order").task;
                propose(&mut state, LogCommand::ReportTask { task, report: Box::new(task_report(report)) });
            }
            StandbySetLogEntry::CallOff => {
                let run = group_of(&mut state).open_run.clone().expect("a run is unfinished");
                propose(&mut state, LogCommand::CallOffRun { run, why: "a host is unreachable".to_owned() });
            }
            StandbySetLogEntry::Rejoin(member) => {
                let rejoin = step("rejoin", StepOperation::Rejoin { member: name(NAMES[member]) });
                let plan = Box::new(self.plan(None, vec![vec![rejoin]]));
                propose(
                    &mut state,
                    LogCommand::StartRun { digest: plan.digest(), plan, acceptance: None, cause: None },
                );
            }
            StandbySetLogEntry::ReplaceIncarnations(incarnations) => {
                let sets = state.runs.values_mut().filter_map(|run| run.replication.next_set.as_mut());
                for (host, incarnation) in sets.flat_map(|set| &mut set.standbys) {
                    *incarnation = Some(incarnations[number_of(host.as_str())].to_string());
                }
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

    /// The steps of the product's `healing-failover.yaml`. The model tries both outcomes of its conditions.
    fn failover_steps(&self, target: usize, stops_old: bool) -> Vec<Vec<PlanStep>> {
        let others = self.standbys().filter(|member| *member != target);
        vec![
            vec![optional(action_step("replica.stop_replication", self.standbys(), json!({})))],
            vec![action_step("replica.stop", stops_old.then_some(self.primary), json!({}))],
            vec![action_step("replica.catch_up", [target], json!({}))],
            vec![step("transfer", StepOperation::Transfer { detach_old: true, because: None })],
            vec![
                action_step("replica.promote", [target], json!({})),
                optional(action_step(FOLLOW, others, json!({ "upstream": NAMES[target] }))),
            ],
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
        "replica.status" => ServerOrder::Status,
        "replica.stop" => ServerOrder::Stop,
        "replica.stop_replication" => ServerOrder::StopReplication,
        "replica.catch_up" => ServerOrder::CatchUp { until: until().expect("the proof's position") },
        "replica.promote" => ServerOrder::Promote { until: until(), setting: setting() },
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
        outcome: if report.is_some() { TaskOutcome::Changed } else { TaskOutcome::Failed },
        summary: String::new(),
        fault: None,
        output: Default::default(),
        data: json!({ REPLICA_KEY: state }),
        attachments: Vec::new(),
        started: NOW,
        ended: NOW,
    }
}
