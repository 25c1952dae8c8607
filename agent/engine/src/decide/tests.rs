use baton_model::{
    ids::StepId,
    outcome::{Outcome, Report},
    time::Span,
};

use super::*;

mod any_order;

fn host() -> HostName {
    HostName::new("db1").expect("a host")
}

fn task(run: u64, step: u64) -> TaskId {
    TaskId { run: format!("g-{run}").parse().expect("a run"), step: StepId(step.to_string()), host: host(), attempt: 1 }
}

fn order(task: TaskId, (generation, term, index): (u64, u64, u64)) -> Order {
    let fence = Fence { generation, term, index };
    Order { task, fence, action: "exec.run".into(), params: serde_json::Value::Null, timeout: Span::from_secs(1) }
}

fn report() -> Report {
    Report {
        outcome: Outcome::Changed,
        summary: "done".into(),
        fault: None,
        output: Default::default(),
        data: Default::default(),
        attachments: Vec::new(),
        started: Moment(1),
        ended: Moment(2),
    }
}

fn commit(ledger: &mut Ledger, changes: Vec<Change>) {
    changes.into_iter().for_each(|change| ledger.apply(change));
    let superfluous = ledger.superfluous();
    superfluous.into_iter().for_each(|change| ledger.apply(change));
}

/// Leader term 1.5 of c1; run g-3 is at index 10; runs before g-3 are over.
fn ledger() -> Ledger {
    let mut ledger = Ledger::default();
    let leader_term = LeaderTerm { generation: 1, term: 5 };
    let (run, group) = ("g-3".parse().expect("a run"), "g".parse().expect("a group"));
    let changes =
        accept_leader(&ledger, "c1", leader_term, &[(run, 10)], &[(group, 3)]).expect("the first leader term");
    commit(&mut ledger, changes);
    ledger
}

fn presence(alive: bool) -> Presence {
    if alive { Presence::Alive } else { Presence::Absent }
}

fn verdict(ledger: &Ledger, from: &str, order: &Order, alive: bool) -> String {
    match admit(ledger, from, &host(), order, presence(alive), Moment(7)) {
        Admission::Run(_) => "run".into(),
        Admission::AlreadyRunning(_) => "already".into(),
        Admission::ObserveFirst(_) => "observe".into(),
        Admission::RepeatOutcome(_) => "repeat".into(),
        Admission::Refuse { fault, seen } => {
            assert_eq!(seen.leader_term(), ledger.leader.term);
            fault.code
        }
    }
}

#[test]
fn an_order_is_admitted_only_under_the_acknowledged_reign_at_or_above_mark_and_floor() {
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
    assert_eq!(verdict(&Ledger::default(), "", &order(task(3, 1), (0, 0, 1)), false), "BTN-0432");
}

#[test]
fn a_known_task_is_never_begun_again() {
    let order = order(task(3, 1), (1, 5, 10));
    let entries = [
        (Entry::Received { order: order.clone(), received: Moment(0) }, true, "already"),
        (Entry::Received { order: order.clone(), received: Moment(0) }, false, "observe"),
        (Entry::Started { order: order.clone(), received: Moment(0), started: Moment(0) }, true, "already"),
        (Entry::Started { order: order.clone(), received: Moment(0), started: Moment(0) }, false, "observe"),
        (Entry::Finished { order: order.clone(), report: report() }, false, "repeat"),
        (Entry::Forgotten { fence: order.fence }, false, "BTN-0434"),
    ];
    for (entry, alive, expected) in entries {
        let mut ledger = ledger();
        ledger.apply(Change::Task(order.task.clone(), entry.clone()));
        assert_eq!(verdict(&ledger, "c1", &order, alive), expected, "{entry:?}");
    }
}

#[test]
fn a_higher_index_raises_the_mark_and_a_lower_reign_is_not_acknowledged() {
    let mut ledger = ledger();
    let Admission::Run(changes) =
        admit(&ledger, "c1", &host(), &order(task(3, 1), (1, 5, 20)), Presence::Absent, Moment(0))
    else {
        panic!("it is admitted")
    };
    commit(&mut ledger, changes);
    assert_eq!(ledger.mark(&task(3, 1).run), 20);
    for (from, generation, term, good) in
        [("c1", 1, 5, true), ("c2", 1, 5, false), ("c1", 1, 4, false), ("c2", 0, 99, false), ("c2", 2, 1, true)]
    {
        assert_eq!(
            accept_leader(&ledger, from, LeaderTerm { generation, term }, &[], &[]).is_ok(),
            good,
            "{from} {generation}.{term}"
        );
    }
    // A leader that is behind lowers no mark.
    let run = task(3, 1).run;
    let changes = accept_leader(&ledger, "c1", LeaderTerm { generation: 1, term: 6 }, &[(run.clone(), 5)], &[])
        .expect("a new leader term");
    commit(&mut ledger, changes);
    assert_eq!(ledger.mark(&run), 20);
}

/// The old majority may have gone on without this host: its log may be longer, and its term higher.
#[test]
fn once_the_cluster_has_begun_anew_the_old_majority_gives_no_order_here_and_the_new_one_does() {
    let mut ledger = ledger();
    let anew = LeaderTerm { generation: 1_795_309_200, term: 6 };
    let changes = accept_leader(&ledger, "c3", anew, &[], &[]).expect("a later generation");
    commit(&mut ledger, changes);
    let (run, old) = (task(3, 1).run, Fence { generation: 1, term: 99, index: 1 << 50 });
    let refused = [
        accept_leader(&ledger, "c1", old.leader_term(), &[(run.clone(), old.index)], &[]).map(drop),
        raise(&ledger, "c1", &run, old).map(drop),
        obeys(&ledger, "c1", old.leader_term()),
    ];
    for refused in refused {
        assert_eq!(refused.map_err(|fault| fault.code), Err("BTN-0431".to_owned()));
    }
    assert_eq!(verdict(&ledger, "c1", &order(task(4, 1), (1, 99, old.index)), false), "BTN-0431");
    for run in [3, 1001] {
        let order = order(task(run, 1), (anew.generation, anew.term, 1 << 40));
        assert_eq!(verdict(&ledger, "c3", &order, false), "run", "g-{run}");
    }
}

/// The backup may be older than these runs, or the coordinator that went on alone had not received them. The role may
/// have moved since.
#[test]
fn what_the_new_cluster_does_not_know_does_not_begin_here_any_more() {
    let mut ledger = ledger();
    let mut elsewhere = task(1, 1);
    elsewhere.run = "new-1".parse().expect("a run");
    let orders = [task(3, 1), task(4, 1), elsewhere].map(|task| order(task, (1, 5, 12)));
    for order in &orders {
        let received = Entry::Received { order: order.clone(), received: Moment(0) };
        commit(&mut ledger, vec![Change::Task(order.task.clone(), received)]);
    }
    let begins = |ledger: &Ledger| orders.each_ref().map(|order| may_begin(ledger, &order.task, order.fence).is_ok());
    let group: GroupName = "g".parse().expect("a group");
    let floors = [(group, 3)];
    let next =
        accept_leader(&ledger, "c2", LeaderTerm { generation: 1, term: 6 }, &[], &floors).expect("another leader");
    commit(&mut ledger, next);
    assert_eq!(begins(&ledger), [true; 3], "it knows all of them");
    // For the new cluster, g-3 is still the open run.
    let anew =
        accept_leader(&ledger, "c3", LeaderTerm { generation: 2, term: 1 }, &[], &floors).expect("a new cluster");
    commit(&mut ledger, anew);
    assert_eq!(begins(&ledger), [true, false, false]);
}

#[test]
fn what_a_crash_left_is_repeated_only_where_that_does_no_harm() {
    let in_place = || Observation::InPlace { note: String::new() };
    let differs = || Observation::Differs { change: String::new() };
    let cannot_tell = || Observation::CannotTell { why: String::new() };
    for flags in 0..8 {
        let [repeatable, blind, may_act] = [1, 2, 4].map(|bit| flags & bit != 0);
        assert_eq!(recover(&in_place(), repeatable, blind, may_act), Recovery::InPlace);
        let expected = match (repeatable, may_act) {
            (true, true) => Recovery::Act,
            (true, false) => Recovery::NotDone,
            (false, _) => Recovery::Unknown,
        };
        assert_eq!(recover(&differs(), repeatable, blind, may_act), expected, "{flags}");
        // Without an answer from the condition, only `blind` permits a second time.
        let expected = if blind && may_act { Recovery::Act } else { Recovery::Unknown };
        assert_eq!(recover(&cannot_tell(), repeatable, blind, may_act), expected, "{flags}");
    }
}

#[test]
fn what_was_never_begun_here_is_done_unless_it_may_be_done_already() {
    let in_place = Observation::InPlace { note: String::new() };
    let differs = Observation::Differs { change: String::new() };
    let cannot_tell = Observation::CannotTell { why: String::new() };
    for flags in 0..8 {
        let [repeatable, blind, ended] = [1, 2, 4].map(|bit| flags & bit != 0);
        assert_eq!(begin(&in_place, repeatable, blind, ended), Beginning::InPlace);
        let wanted = if ended { Beginning::Ended } else { Beginning::Act };
        assert_eq!(begin(&differs, repeatable, blind, ended), wanted, "{flags}");
        // An action that can never be observed is performed. One that could be observed, and was not, is refused.
        let wanted = if repeatable && !blind && !ended { Beginning::Unanswered } else { wanted };
        assert_eq!(begin(&cannot_tell, repeatable, blind, ended), wanted, "{flags}");
    }
}

/// The random sequences below found this: the run's mark had risen above the index that was kept for the task.
#[test]
fn a_task_that_comes_again_with_a_higher_index_is_refused_after_it_was_forgotten() {
    let mut ledger = ledger();
    let first = order(task(3, 1), (1, 5, 10));
    ledger.apply(Change::Task(first.task.clone(), Entry::Forgotten { fence: first.fence }));
    commit(&mut ledger, vec![Change::Mark(first.task.run.clone(), 12)]);
    assert_eq!(verdict(&ledger, "c1", &order(first.task, (1, 5, 12)), false), "BTN-0434");
}

#[test]
fn an_order_of_a_new_run_ends_those_before_it() {
    let mut ledger = ledger();
    let Admission::Run(changes) =
        admit(&ledger, "c1", &host(), &order(task(4, 1), (1, 5, 20)), Presence::Absent, Moment(0))
    else {
        panic!("it is admitted")
    };
    commit(&mut ledger, changes);
    assert_eq!(verdict(&ledger, "c1", &order(task(3, 9), (1, 5, 30)), false), "BTN-0433");
}

/// A step may run two tasks at once on a host. The order for the second must not cancel the first one.
#[test]
fn a_queued_order_is_not_refused_for_a_later_order_of_the_same_run() {
    let mut ledger = ledger();
    let (first, second) = (order(task(3, 1), (1, 5, 10)), order(task(3, 2), (1, 5, 12)));
    for order in [&first, &second] {
        let Admission::Run(changes) = admit(&ledger, "c1", &host(), order, Presence::Absent, Moment(0)) else {
            panic!("it is admitted")
        };
        commit(&mut ledger, changes);
    }
    assert_eq!(may_begin(&ledger, &first.task, first.fence), Ok(()));
    assert_eq!(
        verdict(&ledger, "c1", &order(task(3, 3), (1, 5, 11)), false),
        "BTN-0435",
        "one that nobody knows is late"
    );
    let changes = raise(&ledger, "c1", &first.task.run, Fence { generation: 1, term: 5, index: 11 }).expect("raised");
    commit(&mut ledger, changes);
    assert_eq!(may_begin(&ledger, &first.task, first.fence).expect_err("fenced").code, "BTN-0435");
    assert_eq!(may_begin(&ledger, &second.task, second.fence), Ok(()));
}

#[test]
fn a_known_task_that_is_ordered_again_under_a_newer_index_goes_on_under_it() {
    let mut ledger = ledger();
    let first = order(task(3, 1), (1, 5, 10));
    ledger.apply(Change::Task(first.task.clone(), Entry::Received { order: first.clone(), received: Moment(0) }));
    commit(&mut ledger, vec![Change::Mark(first.task.run.clone(), 12), Change::Raised(first.task.run.clone(), 12)]);
    let again = order(first.task.clone(), (1, 5, 12));
    // A task that was told to stop is not revived.
    let ending = admit(&ledger, "c1", &host(), &again, Presence::Ending, Moment(0));
    assert_eq!(ending, Admission::AlreadyRunning(Vec::new()));
    let Admission::ObserveFirst(changes) = admit(&ledger, "c1", &host(), &again, Presence::Absent, Moment(0)) else {
        panic!("it goes on")
    };
    commit(&mut ledger, changes);
    let fence = ledger.tasks[&first.task].order().expect("it is open").fence;
    assert_eq!((fence.index, may_begin(&ledger, &first.task, fence)), (12, Ok(())));
    for (entry, expected) in [
        (Entry::Finished { order: first.clone(), report: report() }, "repeat"),
        (Entry::Forgotten { fence: first.fence }, "BTN-0434"),
    ] {
        ledger.apply(Change::Task(first.task.clone(), entry));
        assert_eq!(verdict(&ledger, "c1", &again, false), expected);
    }
}

#[test]
fn what_a_raise_has_ended_is_waited_for_by_what_is_good_and_by_nothing_else() {
    let mut ledger = ledger();
    let (stale, good) = (order(task(3, 1), (1, 5, 10)), order(task(3, 2), (1, 5, 20)));
    let run = stale.task.run.clone();
    ledger.apply(Change::Task(stale.task.clone(), Entry::Received { order: stale.clone(), received: Moment(0) }));
    ledger.apply(Change::Task(good.task.clone(), Entry::Received { order: good.clone(), received: Moment(0) }));
    assert!(!waits_for_superseded(&ledger, &good.task, good.fence), "nothing was raised above 10");
    let changes = raise(&ledger, "c1", &run, Fence { index: 15, ..good.fence }).expect("raised");
    commit(&mut ledger, changes);
    assert!(waits_for_superseded(&ledger, &good.task, good.fence));
    assert!(!waits_for_superseded(&ledger, &stale.task, stale.fence), "it has to be ended");
    assert!(!waits_for_superseded(&ledger, &task(4, 1), Fence { index: 20, ..good.fence }), "another run");
    assert!(acts_below(&ledger, &run, 15) && acts_below(&ledger, &run, 11) && !acts_below(&ledger, &run, 10));
    ledger.apply(Change::Task(stale.task.clone(), Entry::Finished { order: stale, report: report() }));
    assert!(!waits_for_superseded(&ledger, &good.task, good.fence) && !acts_below(&ledger, &run, 20));
}

/// The undo action of an aborted run once went on beside the next run.
#[test]
fn a_task_waits_for_what_earlier_runs_of_its_group_have_left_and_for_no_others() {
    let mut ledger = ledger();
    let undo = order(task(3, 1), (1, 5, 10));
    ledger.apply(Change::Task(undo.task.clone(), Entry::Received { order: undo.clone(), received: Moment(0) }));
    let Admission::Run(changes) =
        admit(&ledger, "c1", &host(), &order(task(4, 1), (1, 5, 20)), Presence::Absent, Moment(0))
    else {
        panic!("it is admitted")
    };
    commit(&mut ledger, changes);
    assert_eq!(left_by_earlier_run(&ledger, &task(4, 1)), Some(&undo.task));
    assert_eq!(may_begin(&ledger, &undo.task, undo.fence).expect_err("it has to be ended").code, "BTN-0433");
    let other = TaskId { run: "h-4".parse().expect("a run"), ..task(4, 1) };
    assert_eq!([task(3, 2), other].map(|task| left_by_earlier_run(&ledger, &task).cloned()), [None, None]);
    ledger.apply(Change::Task(undo.task.clone(), Entry::Finished { order: undo, report: report() }));
    assert_eq!(left_by_earlier_run(&ledger, &task(4, 1)), None);
}

/// A message that names a run or group twice must not crash the agent.
#[test]
fn a_reign_that_names_one_run_twice_counts_with_the_highest() {
    let mut ledger = ledger();
    let (run, group) = (task(3, 1).run, task(3, 1).run.group);
    let marks = [(run.clone(), 30), (run.clone(), 20), (run.clone(), 25)];
    let floors = [(group.clone(), 9), (group.clone(), 7)];
    let changes = accept_leader(&ledger, "c1", LeaderTerm { generation: 1, term: 6 }, &marks, &floors)
        .expect("a new leader term");
    commit(&mut ledger, changes);
    assert_eq!((ledger.mark(&run), ledger.floor(&group)), (0, 9), "its run is over, and its mark dropped");
    let other = task(9, 1).run;
    let marks = [(other.clone(), 30), (other.clone(), 20)];
    let changes =
        accept_leader(&ledger, "c1", LeaderTerm { generation: 1, term: 7 }, &marks, &[]).expect("a new leader term");
    commit(&mut ledger, changes);
    assert_eq!((ledger.mark(&other), ledger.raised(&other)), (30, 30));
}

#[test]
fn another_cluster_is_accepted_only_with_a_new_generation() {
    let mut ledger = ledger();
    let first = accept_cluster(&ledger, "c1", 1, "aa").expect("the first id");
    commit(&mut ledger, first.into_iter().collect());
    assert_eq!(accept_cluster(&ledger, "c2", 1, "aa"), Ok(None));
    assert_eq!(accept_cluster(&ledger, "c2", 1, ""), Ok(None), "an older leader sends no id");
    assert_eq!(accept_cluster(&ledger, "c2", 1, "bb").expect_err("another cluster").code, "BTN-0431");
    assert!(accept_cluster(&ledger, "c2", 2, "bb").expect("a recovered cluster").is_some());
}
