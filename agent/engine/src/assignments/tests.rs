use baton_model::{
    assignment::Part,
    fence::{Fence, LeaderTerm},
    ids::Epoch,
};
use proptest::prelude::*;

use super::*;
use crate::ledger::Leader;

fn ledger() -> Ledger {
    let leader = Leader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() };
    Ledger { leader, ..Ledger::default() }
}

fn assignment(group: &str, epoch: u64, index: u64) -> Assignment {
    Assignment {
        group: group.parse().expect("a name"),
        epoch: Epoch(epoch),
        index,
        member: None,
        part: Part::Standby,
        lease: Some(Lease { lasts: Span(epoch * 1_000), stop_within: Span(1_000) }),
        components: Vec::new(),
        forced: false,
    }
}

fn assigning((generation, term, index): (u64, u64, u64), assignments: Vec<Assignment>) -> Assigning {
    Assigning { request: 1, fence: Fence { generation, term, index }, assignments, is_whole: true }
}

fn code(ledger: &Ledger, from: &str, assigning: &Assigning) -> Result<usize, String> {
    admit(ledger, from, assigning).map(|changes| changes.len()).map_err(|fault| fault.code)
}

fn take(ledger: &mut Ledger, assigning: &Assigning) {
    admit(ledger, "c1", assigning).expect("taken").into_iter().for_each(|change| ledger.apply(change));
}

#[test]
fn only_the_leaders_word_in_its_reign_counts() {
    let good = assigning((1, 2, 10), vec![assignment("g", 3, 10)]);
    assert_eq!(code(&ledger(), "c1", &good), Ok(1));
    assert_eq!(code(&ledger(), "c2", &good), Err("BTN-0432".into()), "another coordinator");
    assert_eq!(code(&Ledger::default(), "c1", &good), Err("BTN-0432".into()), "nobody was acknowledged");
    let of = |generation, term| assigning((generation, term, 10), Vec::new());
    assert_eq!(code(&ledger(), "c1", &of(1, 1)), Err("BTN-0431".into()), "a leader term that is over");
    assert_eq!(code(&ledger(), "c1", &of(1, 3)), Err("BTN-0432".into()), "one that was not announced");
}

#[test]
fn an_older_word_is_refused_and_the_same_one_is_answered_without_the_disk() {
    let mut ledger = ledger();
    let present = assigning((1, 2, 10), vec![assignment("g", 3, 8)]);
    take(&mut ledger, &present);
    assert_eq!(code(&ledger, "c1", &present), Ok(0));
    let refused = [
        assigning((1, 2, 9), vec![assignment("g", 3, 8)]),
        // The message is newer, but its assignment of the group is older.
        assigning((1, 2, 11), vec![assignment("g", 3, 7)]),
        assigning((1, 2, 11), vec![assignment("g", 2, 11)]),
        // These messages contradict themselves.
        assigning((1, 2, 11), vec![assignment("g", 3, 12)]),
        assigning((1, 2, 11), vec![assignment("g", 3, 11), assignment("g", 3, 11)]),
    ];
    for wrong in refused {
        assert_eq!(code(&ledger, "c1", &wrong), Err("BTN-0444".into()), "{wrong:?}");
    }
    // A cluster that begins anew has another log, which may be shorter.
    ledger.leader.term.generation = 2;
    assert_eq!(code(&ledger, "c1", &assigning((2, 2, 5), vec![assignment("g", 2, 5)])), Ok(1));
    let left_behind = assigning((1, 99, 500), vec![assignment("g", 9, 500)]);
    assert_eq!(code(&ledger, "c1", &left_behind), Err("BTN-0431".into()));
}

#[test]
fn the_list_is_whole_and_the_shortest_lease_of_it_counts() {
    let mut ledger = ledger();
    take(&mut ledger, &assigning((1, 2, 10), vec![assignment("g", 3, 8), assignment("h", 5, 10)]));
    assert_eq!(shortest(&ledger.assigned.list), Some(Span(3_000)));
    take(&mut ledger, &assigning((1, 2, 11), vec![assignment("h", 5, 10)]));
    assert_eq!(ledger.assigned.of(&"g".parse().expect("a name")), None);
    assert_eq!(ledger.assigned.lease(&"h".parse().expect("a name")).map(|lease| lease.lasts), Some(Span(5_000)));
    take(&mut ledger, &assigning((1, 2, 12), Vec::new()));
    assert_eq!(shortest(&ledger.assigned.list), None);
}

#[test]
fn a_host_stays_a_standby_of_a_group_that_names_it_no_more_until_it_is_named_again() {
    let exclusive = crate::lease::tests::exclusive();
    let harmless = Watched { component: "page".parse().expect("a name"), exclusive: false, ..exclusive.clone() };
    let of = |part, index| Assignment {
        part,
        member: "a".parse().ok(),
        components: vec![harmless.clone(), exclusive.clone()],
        ..assignment("g", 3, index)
    };
    let group = of(Part::Standby, 1).group;
    // This also holds for a primary, which may have been down when the role left it.
    for part in [Part::Standby, Part::Yielding, Part::Primary] {
        let mut ledger = ledger();
        take(&mut ledger, &assigning((1, 2, 10), vec![of(part, 10)]));
        let without = assigning((1, 2, 11), vec![assignment("h", 1, 11)]);
        take(&mut ledger, &without);
        let kept = ledger.assigned.of(&group).expect("it is guarded on");
        assert!(kept.part == Part::Standby && is_former(kept) && kept.components == [exclusive.clone()], "{kept:?}");
        assert_eq!(code(&ledger, "c1", &without), Ok(0), "the same word again");
        take(&mut ledger, &assigning((1, 2, 12), vec![of(Part::Standby, 12)]));
        assert!(!ledger.assigned.of(&group).is_some_and(is_former), "it is named again");
        // A list that names the group with nothing exclusive ends the guard.
        let shared = Assignment { part: Part::Shared, member: None, components: Vec::new(), ..of(part, 13) };
        take(&mut ledger, &assigning((1, 2, 13), vec![shared]));
        take(&mut ledger, &assigning((1, 2, 14), Vec::new()));
        assert_eq!(ledger.assigned.list, []);
    }
    // Without a lease, nobody promised that it stops.
    let mut ledger = ledger();
    take(&mut ledger, &assigning((1, 2, 10), vec![Assignment { lease: None, ..of(Part::Primary, 10) }]));
    take(&mut ledger, &assigning((1, 2, 11), Vec::new()));
    assert_eq!(ledger.assigned.list, []);
}

/// The leader can no longer read the file of one group, and moves the other one.
#[test]
fn a_group_that_nobody_can_speak_of_stays_as_it_was_while_its_host_hears_of_the_others() {
    let serves = |group: &str, part, index| Assignment {
        part,
        components: vec![crate::lease::tests::exclusive()],
        ..assignment(group, 3, index)
    };
    let mut ledger = ledger();
    let (unread, moved) = (serves("g", Part::Primary, 10), serves("h", Part::Primary, 10));
    take(&mut ledger, &assigning((1, 2, 10), vec![unread.clone(), moved]));
    let yields = serves("h", Part::Yielding, 11);
    let amending = Assigning { is_whole: false, ..assigning((1, 2, 11), vec![yields.clone()]) };
    take(&mut ledger, &amending);
    assert_eq!(ledger.assigned.list, [yields, unread]);
    assert_eq!(code(&ledger, "c1", &amending), Ok(0), "the same word again");
    // A message of another generation cannot leave a group as it was.
    ledger.leader.term.generation = 2;
    let anew = assigning((2, 2, 12), vec![serves("h", Part::Standby, 12)]);
    assert_eq!(code(&ledger, "c1", &Assigning { is_whole: false, ..anew.clone() }), Err("BTN-0444".into()));
    assert_eq!(code(&ledger, "c1", &anew), Ok(1));
}

#[test]
fn what_another_group_has_here_now_is_not_stopped_for_the_group_that_has_left() {
    let of = |group: &str, part, unit: &str, index| {
        let params = serde_json::json!({ "name": unit });
        let stop = Some(baton_model::assignment::Stop { action: "service.stop".to_owned(), params });
        let components = vec![Watched { stop, ..crate::lease::tests::exclusive() }];
        Assignment { part, components, ..assignment(group, 3, index) }
    };
    for (unit, is_guarded) in [("postgresql", false), ("mariadb", true)] {
        let mut ledger = ledger();
        take(&mut ledger, &assigning((1, 2, 10), vec![of("a", Part::Standby, "postgresql", 10)]));
        take(&mut ledger, &assigning((1, 2, 11), vec![of("b", Part::Primary, unit, 11)]));
        assert_eq!(ledger.assigned.of(&"a".parse().expect("a name")).is_some(), is_guarded, "{unit}");
    }
}

proptest! {
    #[test]
    fn what_was_seen_never_sinks(words in prop::collection::vec((1u64..3, 1u64..4, 0u64..12, 0u64..12, 0u64..4), 0..40)) {
        let mut ledger = ledger();
        let mut seen = (0, 0);
        for (generation, term, index, of, epoch) in words {
            // Now and then a new leader announces itself.
            let leader_term = LeaderTerm { generation, term };
            if index == 0 && leader_term >= ledger.leader.term {
                ledger.apply(Change::Leader(Leader { term: leader_term, coordinator: "c1".into() }));
            }
            let before = ledger.assigned.clone();
            let word = assigning((generation, term, index), vec![assignment("g", epoch, of)]);
            if let Ok(changes) = admit(&ledger, "c1", &word) {
                prop_assert_eq!(leader_term, ledger.leader.term);
                changes.into_iter().for_each(|change| ledger.apply(change));
                prop_assert!((generation, index) >= seen);
                let known = before.list.first().filter(|_| before.generation == generation);
                prop_assert!(known.is_none_or(|known| known.index <= of && known.epoch.0 <= epoch));
                seen = (generation, index);
            }
            prop_assert_eq!((ledger.assigned.generation, ledger.assigned.index), seen);
        }
    }
}
