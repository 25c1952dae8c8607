use baton_model::{
    ids::StepId,
    outcome::{TaskOutcome, TaskReport},
    time::TimeSpan,
};

use super::*;

mod any_order;

fn host() -> HostName {
    HostName::new("db1").expect("a host")
}

fn task(run: u64, step: u64) -> TaskId {
    TaskId { run: format!("g-{run}").parse().expect("a run"), step: StepId(step.to_string()), host: host(), attempt: 1 }
}

fn order(task: TaskId, (generation, term, index): (u64, u64, u64)) -> TaskOrder {
    let fence = FencingToken { generation, term, index };
    TaskOrder {
        task,
        fence,
        action: "exec.run".into(),
        params: serde_json::Value::Null,
        timeout: TimeSpan::from_secs(1),
        discard_permits: None,
        is_planned_move: false,
    }
}

fn report() -> TaskReport {
    TaskReport {
        outcome: TaskOutcome::Changed,
        summary: "done".into(),
        fault: None,
        output: Default::default(),
        data: Default::default(),
        attachments: Vec::new(),
        started: Moment(1),
        ended: Moment(2),
    }
}

fn commit(ledger: &mut JournalContents, changes: Vec<JournalChange>) {
    changes.into_iter().for_each(|change| ledger.apply(change));
    let superfluous = ledger.prunable_entries();
    superfluous.into_iter().for_each(|change| ledger.apply(change));
}

/// Returns a journal ledger in which `c1` leads generation 1 and term 5, run `g-3` is at log index 10, and all earlier
/// runs have finished.
fn ledger() -> JournalContents {
    let mut ledger = JournalContents::default();
    let leader_term = LeaderTerm { generation: 1, term: 5 };
    let (run, group) = ("g-3".parse().expect("a run"), "g".parse().expect("a group"));
    let changes =
        accept_leader(&ledger, "c1", leader_term, &[(run, 10)], &[(group, 3)]).expect("the first leader term");
    commit(&mut ledger, changes);
    ledger
}

fn received(order: &TaskOrder) -> JournaledTaskState {
    JournaledTaskState::Received { order: order.clone(), received: Moment(0) }
}

#[track_caller]
fn admit_and_commit(ledger: &mut JournalContents, order: &TaskOrder) {
    let decision = admit(ledger, "c1", &host(), order, TaskExecutionState::Absent, Moment(0));
    let TaskOrderDecision::Run(changes) = decision else { panic!("it is admitted") };
    commit(ledger, changes);
}

fn presence(alive: bool) -> TaskExecutionState {
    if alive { TaskExecutionState::Running } else { TaskExecutionState::Absent }
}

fn verdict(ledger: &JournalContents, from: &str, order: &TaskOrder, alive: bool) -> String {
    match admit(ledger, from, &host(), order, presence(alive), Moment(7)) {
        TaskOrderDecision::Run(_) => "run".into(),
        TaskOrderDecision::AlreadyRunning(_) => "already".into(),
        TaskOrderDecision::ObserveFirst(_) => "observe".into(),
        TaskOrderDecision::RepeatOutcome(_) => "repeat".into(),
        TaskOrderDecision::Refuse { fault, seen } => {
            assert_eq!(seen.leader_term(), ledger.leader.term);
            fault.code
        }
    }
}

#[test]
fn stale_task_orders_are_rejected() {
    let cases = [
        ("c1", (1, 5, 10), 3, "run"),
        ("c1", (1, 5, 11), 3, "run"),
        ("c1", (1, 5, 9), 3, "BTN-0435"),
        ("c1", (1, 4, 11), 3, "BTN-0431"),
        ("c1", (0, 9, 11), 3, "BTN-0431"),
        ("c1", (1, 6, 11), 3, "BTN-0432"),
        ("c1", (2, 1, 11), 3, "BTN-0432"),
        ("c2", (1, 5, 11), 3, "BTN-0432"),
        ("c1", (1, 5, 11), 2, "BTN-0433"),
        ("c1", (1, 5, 0), 4, "run"),
    ];
    for (from, fence, run, expected) in cases {
        assert_eq!(verdict(&ledger(), from, &order(task(run, 1), fence), false), expected, "{from} {fence:?} g-{run}");
    }
    let mut other = order(task(3, 1), (1, 5, 11));
    other.task.host = HostName::new("db2").expect("a host");
    assert_eq!(verdict(&ledger(), "c1", &other, false), "BTN-0430");
    assert_eq!(verdict(&JournalContents::default(), "", &order(task(3, 1), (0, 0, 1)), false), "BTN-0432");
}

#[test]
fn duplicate_task_order_never_starts_task_twice() {
    let order = order(task(3, 1), (1, 5, 10));
    let started = JournaledTaskState::Started { order: order.clone(), received: Moment(0), started: Moment(0) };
    let entries = [
        (received(&order), true, "already"),
        (received(&order), false, "observe"),
        (started.clone(), true, "already"),
        (started, false, "observe"),
        (JournaledTaskState::Finished { order: order.clone(), report: report() }, false, "repeat"),
        (JournaledTaskState::Forgotten { fence: order.fence }, false, "BTN-0434"),
    ];
    for (entry, alive, expected) in entries {
        let mut ledger = ledger();
        ledger.apply(JournalChange::Task(order.task.clone(), entry.clone()));
        assert_eq!(verdict(&ledger, "c1", &order, alive), expected, "{entry:?}");
    }
}

#[test]
fn highest_raft_index_recorded_for_a_run_never_decreases() {
    let mut ledger = ledger();
    admit_and_commit(&mut ledger, &order(task(3, 1), (1, 5, 20)));
    assert_eq!(ledger.high_water_mark(&task(3, 1).run), 20);
    for (from, generation, term, good) in
        [("c1", 1, 5, true), ("c2", 1, 5, false), ("c1", 1, 4, false), ("c2", 0, 99, false), ("c2", 2, 1, true)]
    {
        assert_eq!(
            accept_leader(&ledger, from, LeaderTerm { generation, term }, &[], &[]).is_ok(),
            good,
            "{from} {generation}.{term}"
        );
    }
    // A lagging leader cannot lower the log index recorded for a run.
    let run = task(3, 1).run;
    let changes = accept_leader(&ledger, "c1", LeaderTerm { generation: 1, term: 6 }, &[(run.clone(), 5)], &[])
        .expect("a new leader term");
    commit(&mut ledger, changes);
    assert_eq!(ledger.high_water_mark(&run), 20);
}

/// The old coordinator cluster may have kept running after the recovery. Its Raft log index and term can then be higher
/// than those of the recovered cluster, but its tasks must still be rejected.
#[test]
fn old_cluster_task_orders_are_rejected_after_disaster_recovery() {
    let mut ledger = ledger();
    let recovered = LeaderTerm { generation: 1_795_309_200, term: 6 };
    let changes = accept_leader(&ledger, "c3", recovered, &[], &[]).expect("a later generation");
    commit(&mut ledger, changes);
    let (run, old) = (task(3, 1).run, FencingToken { generation: 1, term: 99, index: 1 << 50 });
    let refused = [
        accept_leader(&ledger, "c1", old.leader_term(), &[(run.clone(), old.index)], &[]).map(drop),
        raise(&ledger, "c1", &run, old).map(drop),
        check_leader(&ledger, "c1", old.leader_term()),
    ];
    for refused in refused {
        assert_eq!(refused.map_err(|fault| fault.code), Err("BTN-0431".to_owned()));
    }
    assert_eq!(verdict(&ledger, "c1", &order(task(4, 1), (1, 99, old.index)), false), "BTN-0431");
    for run in [3, 1001] {
        let order = order(task(run, 1), (recovered.generation, recovered.term, 1 << 40));
        assert_eq!(verdict(&ledger, "c3", &order, false), "run", "g-{run}");
    }
}

/// A recovered cluster may not know about recent runs: its backup may be older, or the surviving coordinator may have
/// been behind. The tasks of those runs must not start, because the primary role may have moved since.
#[test]
fn tasks_queued_before_disaster_recovery_cannot_start_if_run_is_unknown() {
    let mut ledger = ledger();
    let mut other_group = task(1, 1);
    other_group.run = "new-1".parse().expect("a run");
    let orders = [task(3, 1), task(4, 1), other_group].map(|task| order(task, (1, 5, 12)));
    for order in &orders {
        commit(&mut ledger, vec![JournalChange::Task(order.task.clone(), received(order))]);
    }
    let begins =
        |ledger: &JournalContents| orders.each_ref().map(|order| may_begin(ledger, &order.task, order.fence).is_ok());
    let group: GroupName = "g".parse().expect("a group");
    let floors = [(group, 3)];
    let next =
        accept_leader(&ledger, "c2", LeaderTerm { generation: 1, term: 6 }, &[], &floors).expect("another leader");
    commit(&mut ledger, next);
    assert_eq!(begins(&ledger), [true; 3], "a new leader of the same cluster blocks no task");
    // The recovered cluster knows only run `g-3`, so the tasks of the other two runs are blocked.
    let recovered =
        accept_leader(&ledger, "c3", LeaderTerm { generation: 2, term: 1 }, &[], &floors).expect("a new cluster");
    commit(&mut ledger, recovered);
    assert_eq!(begins(&ledger), [true, false, false]);
}

#[test]
fn crash_recovery_reruns_only_idempotent_tasks() {
    let in_place = || DryRunObservation::InPlace { note: String::new() };
    let differs = || DryRunObservation::Differs { change: String::new() };
    let cannot_tell = || DryRunObservation::CannotTell { why: String::new() };
    for flags in 0..8 {
        let [repeatable, blind, may_act] = [1, 2, 4].map(|bit| flags & bit != 0);
        assert_eq!(recover(&in_place(), repeatable, blind, may_act), CrashRecoveryDecision::InPlace);
        let expected = match (repeatable, may_act) {
            (true, true) => CrashRecoveryDecision::Act,
            (true, false) => CrashRecoveryDecision::NotDone,
            (false, _) => CrashRecoveryDecision::Unknown,
        };
        assert_eq!(recover(&differs(), repeatable, blind, may_act), expected, "{flags}");
        // If the state check is inconclusive, a task is rerun only if it is safe to rerun without a check (`blind`).
        let expected = if blind && may_act { CrashRecoveryDecision::Act } else { CrashRecoveryDecision::Unknown };
        assert_eq!(recover(&cannot_tell(), repeatable, blind, may_act), expected, "{flags}");
    }
}

#[test]
fn new_task_is_checked_against_observed_host_state_before_running() {
    let in_place = DryRunObservation::InPlace { note: String::new() };
    let differs = DryRunObservation::Differs { change: String::new() };
    let cannot_tell = DryRunObservation::CannotTell { why: String::new() };
    for flags in 0..8 {
        let [repeatable, blind, ended] = [1, 2, 4].map(|bit| flags & bit != 0);
        assert_eq!(begin(&in_place, repeatable, blind, ended), TaskStartDecision::InPlace);
        let expected = if ended { TaskStartDecision::Fenced } else { TaskStartDecision::Act };
        assert_eq!(begin(&differs, repeatable, blind, ended), expected, "{flags}");
        // If the check of the host's state is inconclusive, most actions still run. The exception is an action that is
        // safe to repeat only after a conclusive check (`repeatable` but not `blind`).
        let expected = if repeatable && !blind && !ended { TaskStartDecision::ObservationFailed } else { expected };
        assert_eq!(begin(&cannot_tell, repeatable, blind, ended), expected, "{flags}");
    }
}

/// A finished task must stay rejected even if the coordinator resends it with a higher Raft log index than it first
/// had. The property test found this bug.
#[test]
fn completed_task_is_rejected_when_resent_with_higher_raft_index() {
    let mut ledger = ledger();
    let first = order(task(3, 1), (1, 5, 10));
    ledger.apply(JournalChange::Task(first.task.clone(), JournaledTaskState::Forgotten { fence: first.fence }));
    commit(&mut ledger, vec![JournalChange::Mark(first.task.run.clone(), 12)]);
    assert_eq!(verdict(&ledger, "c1", &order(first.task, (1, 5, 12)), false), "BTN-0434");
}

#[test]
fn accepting_task_from_newer_run_rejects_tasks_from_earlier_runs() {
    let mut ledger = ledger();
    admit_and_commit(&mut ledger, &order(task(4, 1), (1, 5, 20)));
    assert_eq!(verdict(&ledger, "c1", &order(task(3, 9), (1, 5, 30)), false), "BTN-0433");
}

/// A step may run two tasks at once on one host. The arrival of the second task must not cancel the first.
#[test]
fn new_task_does_not_cancel_queued_task_of_same_run() {
    let mut ledger = ledger();
    let (first, second) = (order(task(3, 1), (1, 5, 10)), order(task(3, 2), (1, 5, 12)));
    for order in [&first, &second] {
        admit_and_commit(&mut ledger, order);
    }
    assert_eq!(may_begin(&ledger, &first.task, first.fence), Ok(()));
    assert_eq!(
        verdict(&ledger, "c1", &order(task(3, 3), (1, 5, 11)), false),
        "BTN-0435",
        "an unknown task with an older index is stale"
    );
    let changes =
        raise(&ledger, "c1", &first.task.run, FencingToken { generation: 1, term: 5, index: 11 }).expect("raised");
    commit(&mut ledger, changes);
    assert_eq!(may_begin(&ledger, &first.task, first.fence).expect_err("fenced").code, "BTN-0435");
    assert_eq!(may_begin(&ledger, &second.task, second.fence), Ok(()));
}

#[test]
fn resent_task_order_updates_fencing_token() {
    let mut ledger = ledger();
    let first = order(task(3, 1), (1, 5, 10));
    ledger.apply(JournalChange::Task(first.task.clone(), received(&first)));
    commit(
        &mut ledger,
        vec![JournalChange::Mark(first.task.run.clone(), 12), JournalChange::Raised(first.task.run.clone(), 12)],
    );
    let again = order(first.task.clone(), (1, 5, 12));
    // Resending the task order does not revive a task that was already asked to stop.
    let ending = admit(&ledger, "c1", &host(), &again, TaskExecutionState::Stopping, Moment(0));
    assert_eq!(ending, TaskOrderDecision::AlreadyRunning(Vec::new()));
    let TaskOrderDecision::ObserveFirst(changes) =
        admit(&ledger, "c1", &host(), &again, TaskExecutionState::Absent, Moment(0))
    else {
        panic!("the task resumes")
    };
    commit(&mut ledger, changes);
    let fence = ledger.tasks[&first.task].order().expect("it is open").fence;
    assert_eq!((fence.index, may_begin(&ledger, &first.task, fence)), (12, Ok(())));
    for (entry, expected) in [
        (JournaledTaskState::Finished { order: first.clone(), report: report() }, "repeat"),
        (JournaledTaskState::Forgotten { fence: first.fence }, "BTN-0434"),
    ] {
        ledger.apply(JournalChange::Task(first.task.clone(), entry));
        assert_eq!(verdict(&ledger, "c1", &again, false), expected);
    }
}

#[test]
fn newer_task_waits_for_superseded_tasks_of_same_run() {
    let mut ledger = ledger();
    let (stale, good) = (order(task(3, 1), (1, 5, 10)), order(task(3, 2), (1, 5, 20)));
    let run = stale.task.run.clone();
    ledger.apply(JournalChange::Task(stale.task.clone(), received(&stale)));
    ledger.apply(JournalChange::Task(good.task.clone(), received(&good)));
    assert!(!waits_for_superseded(&ledger, &good.task, good.fence), "the run's fencing token is still at index 10");
    let changes = raise(&ledger, "c1", &run, FencingToken { index: 15, ..good.fence }).expect("raised");
    commit(&mut ledger, changes);
    assert!(waits_for_superseded(&ledger, &good.task, good.fence));
    assert!(!waits_for_superseded(&ledger, &stale.task, stale.fence), "a fenced task does not wait for itself");
    assert!(!waits_for_superseded(&ledger, &task(4, 1), FencingToken { index: 20, ..good.fence }), "another run");
    assert!(
        has_open_task_below(&ledger, &run, 15)
            && has_open_task_below(&ledger, &run, 11)
            && !has_open_task_below(&ledger, &run, 10)
    );
    ledger.apply(JournalChange::Task(
        stale.task.clone(),
        JournaledTaskState::Finished { order: stale, report: report() },
    ));
    assert!(!waits_for_superseded(&ledger, &good.task, good.fence) && !has_open_task_below(&ledger, &run, 20));
}

/// Regression test: the undo action of an aborted run once ran concurrently with the next run.
#[test]
fn task_waits_only_for_earlier_runs_of_same_group() {
    let mut ledger = ledger();
    let undo = order(task(3, 1), (1, 5, 10));
    ledger.apply(JournalChange::Task(undo.task.clone(), received(&undo)));
    admit_and_commit(&mut ledger, &order(task(4, 1), (1, 5, 20)));
    assert_eq!(open_task_of_earlier_run(&ledger, &task(4, 1)), Some(&undo.task));
    assert_eq!(may_begin(&ledger, &undo.task, undo.fence).expect_err("the old task is fenced").code, "BTN-0433");
    let other = TaskId { run: "h-4".parse().expect("a run"), ..task(4, 1) };
    assert_eq!([task(3, 2), other].map(|task| open_task_of_earlier_run(&ledger, &task).cloned()), [None, None]);
    ledger
        .apply(JournalChange::Task(undo.task.clone(), JournaledTaskState::Finished { order: undo, report: report() }));
    assert_eq!(open_task_of_earlier_run(&ledger, &task(4, 1)), None);
}

/// A leader announcement that lists the same run or group twice must not crash the agent.
#[test]
fn highest_raft_index_wins_when_leader_announces_same_run_twice() {
    let mut ledger = ledger();
    let (run, group) = (task(3, 1).run, task(3, 1).run.group);
    let marks = [(run.clone(), 30), (run.clone(), 20), (run.clone(), 25)];
    let floors = [(group.clone(), 9), (group.clone(), 7)];
    let changes = accept_leader(&ledger, "c1", LeaderTerm { generation: 1, term: 6 }, &marks, &floors)
        .expect("a new leader term");
    commit(&mut ledger, changes);
    assert_eq!(
        (ledger.high_water_mark(&run), ledger.low_water_mark(&group)),
        (0, 9),
        "the run has finished, so its mark is dropped"
    );
    let other = task(9, 1).run;
    let marks = [(other.clone(), 30), (other.clone(), 20)];
    let changes =
        accept_leader(&ledger, "c1", LeaderTerm { generation: 1, term: 7 }, &marks, &[]).expect("a new leader term");
    commit(&mut ledger, changes);
    assert_eq!((ledger.high_water_mark(&other), ledger.fence_index(&other)), (30, 30));
}

#[test]
fn changed_cluster_id_is_accepted_only_in_new_cluster_generation() {
    let mut ledger = ledger();
    let first = accept_cluster(&ledger, "c1", 1, "aa").expect("the first id");
    commit(&mut ledger, first.into_iter().collect());
    assert_eq!(accept_cluster(&ledger, "c2", 1, "aa"), Ok(None));
    assert_eq!(accept_cluster(&ledger, "c2", 1, ""), Ok(None), "an older leader sends no id");
    assert_eq!(accept_cluster(&ledger, "c2", 1, "bb").expect_err("another cluster").code, "BTN-0431");
    assert!(accept_cluster(&ledger, "c2", 2, "bb").expect("a recovered cluster").is_some());
}
