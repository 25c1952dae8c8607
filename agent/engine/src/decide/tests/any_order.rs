//! Property test for the agent's pure decision functions. It feeds them a random sequence of events: task requests,
//! leader changes, new fencing tokens and crashes.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

/// A random event for the simulated agent. `term` and `index` come from small ranges, so that events often share the
/// same values.
#[derive(Debug, Clone)]
enum AgentEvent {
    Order { from: u8, term: u64, index: u64, run: u64, step: u64 },
    AnnounceLeader { from: u8, term: u64, index: u64, run: u64, floor: u64 },
    Raise { from: u8, term: u64, index: u64, run: u64 },
    Begin { pick: usize },
    Finish { pick: usize },
    Forget { pick: usize },
    Crash,
}

fn event() -> impl Strategy<Value = AgentEvent> {
    let (from, term, index, run) = (0u8..2, 1u64..5, 0u64..8, 1u64..4);
    prop_oneof![
        6 => (from.clone(), term.clone(), index.clone(), run.clone(), 0u64..4)
            .prop_map(|(from, term, index, run, step)| AgentEvent::Order { from, term, index, run, step }),
        2 => (from.clone(), term.clone(), index.clone(), run.clone(), 0u64..4)
            .prop_map(|(from, term, index, run, floor)| AgentEvent::AnnounceLeader { from, term, index, run, floor }),
        1 => (from, term, index, run).prop_map(|(from, term, index, run)| AgentEvent::Raise { from, term, index, run }),
        3 => any::<usize>().prop_map(|pick| AgentEvent::Begin { pick }),
        3 => any::<usize>().prop_map(|pick| AgentEvent::Finish { pick }),
        2 => any::<usize>().prop_map(|pick| AgentEvent::Forget { pick }),
        1 => Just(AgentEvent::Crash),
    ]
}

/// A minimal agent built on the pure decision functions, with a record of its actions.
#[derive(Default)]
struct SimulatedAgent {
    ledger: JournalContents,
    alive: Vec<TaskId>,
    begun: BTreeMap<TaskId, u32>,
    acknowledged: Option<LeaderTerm>,
    /// The highest Raft log index seen for each run, in any message.
    marks: BTreeMap<RunId, u64>,
    raised: BTreeMap<RunId, u64>,
    /// For each task, the highest Raft log index of a task order that was accepted.
    accepted_index: BTreeMap<TaskId, u64>,
    floor: u64,
    finished_runs: BTreeMap<TaskId, bool>,
}

impl SimulatedAgent {
    fn record_raised_fence(&mut self, run: RunId, index: u64) {
        for marks in [&mut self.marks, &mut self.raised] {
            let mark = marks.entry(run.clone()).or_default();
            *mark = (*mark).max(index);
        }
    }

    fn record_resent_task_order(&mut self, order: &TaskOrder, changes: Vec<JournalChange>) {
        commit(&mut self.ledger, changes);
        let wanted = self.accepted_index.entry(order.task.clone()).or_default();
        *wanted = (*wanted).max(order.fence.index);
        let mark = self.marks.entry(order.task.run.clone()).or_default();
        *mark = (*mark).max(order.fence.index);
    }

    fn step(&mut self, event: AgentEvent) -> Result<(), TestCaseError> {
        let name = |from: u8| format!("c{from}");
        match event {
            AgentEvent::Order { from, term, index, run, step } => {
                let order = order(task(run, step), (1, term, index));
                let alive = presence(self.alive.contains(&order.task));
                let admission = admit(&self.ledger, &name(from), &host(), &order, alive, Moment(0));
                if !matches!(admission, TaskOrderDecision::Refuse { .. }) {
                    prop_assert_eq!(Some(order.fence.leader_term()), self.acknowledged, "a deposed leader was obeyed");
                }
                match admission {
                    TaskOrderDecision::Run(changes) => {
                        prop_assert_eq!(
                            Some(order.fence.leader_term()),
                            self.acknowledged,
                            "a leader term that was not acknowledged"
                        );
                        prop_assert!(
                            index >= self.marks.get(&order.task.run).copied().unwrap_or(0),
                            "accepted a task order with a stale log index"
                        );
                        prop_assert!(run >= self.floor, "accepted an order for a finished run");
                        prop_assert!(!self.finished_runs.contains_key(&order.task), "performed twice");
                        commit(&mut self.ledger, changes);
                        self.marks
                            .entry(order.task.run.clone())
                            .and_modify(|mark| *mark = (*mark).max(index))
                            .or_insert(index);
                        self.floor = self.floor.max(run);
                        self.accepted_index.insert(order.task.clone(), index);
                        self.alive.push(order.task);
                    }
                    TaskOrderDecision::ObserveFirst(changes) => {
                        self.record_resent_task_order(&order, changes);
                        self.alive.push(order.task);
                    }
                    TaskOrderDecision::AlreadyRunning(changes) => {
                        prop_assert!(self.alive.contains(&order.task));
                        self.record_resent_task_order(&order, changes);
                    }
                    TaskOrderDecision::RepeatOutcome(_) => prop_assert!(self.finished_runs.contains_key(&order.task)),
                    TaskOrderDecision::Refuse { .. } => {}
                }
            }
            AgentEvent::AnnounceLeader { from, term, index, run, floor } => {
                let (leader_term, run) = (LeaderTerm { generation: 1, term }, task(run, 0).run);
                let group = run.group.clone();
                match accept_leader(&self.ledger, &name(from), leader_term, &[(run.clone(), index)], &[(group, floor)])
                {
                    Ok(changes) => {
                        prop_assert!(
                            self.acknowledged.is_none_or(|seen| leader_term >= seen),
                            "the leader term decreased"
                        );
                        commit(&mut self.ledger, changes);
                        self.acknowledged = Some(leader_term);
                        self.floor = self.floor.max(floor);
                        self.record_raised_fence(run, index);
                    }
                    Err(_) => prop_assert!(self.acknowledged.is_some_and(|seen| leader_term <= seen)),
                }
            }
            AgentEvent::Raise { from, term, index, run } => {
                let run = task(run, 0).run;
                if let Ok(changes) = raise(&self.ledger, &name(from), &run, FencingToken { generation: 1, term, index })
                {
                    prop_assert_eq!(Some(LeaderTerm { generation: 1, term }), self.acknowledged);
                    commit(&mut self.ledger, changes);
                    self.record_raised_fence(run, index);
                }
            }
            AgentEvent::Begin { pick } => {
                let Some(task) = pick_of(&self.alive, pick) else { return Ok(()) };
                let Some(JournaledTaskState::Received { order, received }) = self.ledger.tasks.get(&task).cloned()
                else {
                    return Ok(());
                };
                let raised = self.raised.get(&task.run).copied().unwrap_or(0);
                let good = task.run.number >= self.floor && self.accepted_index[&task] >= raised;
                // A task must be allowed to start if and only if its fencing token is current and its run has not
                // finished. In particular, another task order of the same run must not block it.
                prop_assert_eq!(may_begin(&self.ledger, &task, order.fence).is_ok(), good);
                if good {
                    *self.begun.entry(task.clone()).or_default() += 1;
                    prop_assert_eq!(self.begun[&task], 1, "begun twice");
                    commit(
                        &mut self.ledger,
                        vec![JournalChange::Task(
                            task,
                            JournaledTaskState::Started { order, received, started: Moment(1) },
                        )],
                    );
                }
            }
            AgentEvent::Finish { pick } => {
                let Some(task) = pick_of(&self.alive, pick) else { return Ok(()) };
                let order = self
                    .ledger
                    .tasks
                    .get(&task)
                    .and_then(JournaledTaskState::order)
                    .cloned()
                    .expect("a running task has a task order");
                self.alive.retain(|alive| *alive != task);
                self.finished_runs.insert(task.clone(), true);
                commit(
                    &mut self.ledger,
                    vec![JournalChange::Task(task, JournaledTaskState::Finished { order, report: report() })],
                );
            }
            AgentEvent::Forget { pick } => {
                let all: Vec<TaskId> = self.ledger.tasks.keys().cloned().collect();
                let Some(task) = pick_of(&all, pick) else { return Ok(()) };
                let leader = self.ledger.leader.coordinator.clone();
                let open = self.ledger.tasks[&task].is_open();
                let changes = forget(&self.ledger, &leader, &task);
                prop_assert!(!open || changes.is_empty(), "an open task was forgotten");
                commit(&mut self.ledger, changes);
            }
            // A crash loses in-memory state. The journal survives.
            AgentEvent::Crash => self.alive.clear(),
        }
        Ok(())
    }
}

fn pick_of(from: &[TaskId], pick: usize) -> Option<TaskId> {
    (!from.is_empty()).then(|| from[pick % from.len()].clone())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn tasks_never_run_twice_or_with_stale_fencing_token(events in prop::collection::vec(event(), 1..80)) {
        let mut agent = SimulatedAgent::default();
        for event in events {
            agent.step(event)?;
        }
    }
}
