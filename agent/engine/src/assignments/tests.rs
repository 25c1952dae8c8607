use baton_model::{
    assignment::HostRole,
    fence::{FencingToken, LeaderTerm},
};
use proptest::prelude::*;

use super::*;
use crate::ledger::AcceptedLeader;

fn ledger() -> JournalContents {
    let leader = AcceptedLeader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() };
    JournalContents { leader, ..JournalContents::default() }
}

fn assignment(group: &str, epoch: u64, index: u64) -> RoleAssignment {
    RoleAssignment {
        group: group.parse().expect("a name"),
        lease: Some(Lease { lasts: TimeSpan(epoch * 1_000), stop_within: TimeSpan(1_000) }),
        components: Vec::new(),
        ..crate::lease::tests::assignment(HostRole::Standby, epoch, index)
    }
}

fn assigning((generation, term, index): (u64, u64, u64), assignments: Vec<RoleAssignment>) -> RoleAssignmentList {
    RoleAssignmentList { request: 1, fence: FencingToken { generation, term, index }, assignments, is_complete: true }
}

fn code(ledger: &JournalContents, from: &str, assigning: &RoleAssignmentList) -> Result<usize, String> {
    admit(ledger, from, assigning).map(|changes| changes.len()).map_err(|fault| fault.code)
}

fn apply(ledger: &mut JournalContents, assigning: &RoleAssignmentList) {
    admit(ledger, "c1", assigning).expect("accepted").into_iter().for_each(|change| ledger.apply(change));
}

#[test]
fn role_assignments_are_accepted_only_from_current_leader() {
    let good = assigning((1, 2, 10), vec![assignment("g", 3, 10)]);
    assert_eq!(code(&ledger(), "c1", &good), Ok(1));
    assert_eq!(code(&ledger(), "c2", &good), Err("BTN-0432".into()), "another coordinator");
    assert_eq!(code(&JournalContents::default(), "c1", &good), Err("BTN-0432".into()), "no leader was acknowledged");
    let of = |generation, term| assigning((generation, term, 10), Vec::new());
    assert_eq!(code(&ledger(), "c1", &of(1, 1)), Err("BTN-0431".into()), "a stale leader term");
    assert_eq!(code(&ledger(), "c1", &of(1, 3)), Err("BTN-0432".into()), "an unannounced leader term");
}

#[test]
fn stale_role_assignment_is_rejected() {
    let mut ledger = ledger();
    let present = assigning((1, 2, 10), vec![assignment("g", 3, 8)]);
    apply(&mut ledger, &present);
    assert_eq!(code(&ledger, "c1", &present), Ok(0));
    let refused = [
        assigning((1, 2, 9), vec![assignment("g", 3, 8)]),
        // The message is newer than the stored one, but the group's role assignment in it is older.
        assigning((1, 2, 11), vec![assignment("g", 3, 7)]),
        assigning((1, 2, 11), vec![assignment("g", 2, 11)]),
        // These messages are internally inconsistent.
        assigning((1, 2, 11), vec![assignment("g", 3, 12)]),
        assigning((1, 2, 11), vec![assignment("g", 3, 11), assignment("g", 3, 11)]),
    ];
    for wrong in refused {
        assert_eq!(code(&ledger, "c1", &wrong), Err("BTN-0444".into()), "{wrong:?}");
    }
    // After a disaster recovery, the coordinator cluster has a new Raft log, whose indexes may be lower.
    ledger.leader.term.generation = 2;
    assert_eq!(code(&ledger, "c1", &assigning((2, 2, 5), vec![assignment("g", 2, 5)])), Ok(1));
    let left_behind = assigning((1, 99, 500), vec![assignment("g", 9, 500)]);
    assert_eq!(code(&ledger, "c1", &left_behind), Err("BTN-0431".into()));
}

#[test]
fn complete_role_assignment_list_replaces_previous_groups() {
    let mut ledger = ledger();
    apply(&mut ledger, &assigning((1, 2, 10), vec![assignment("g", 3, 8), assignment("h", 5, 10)]));
    assert_eq!(shortest_lease(&ledger.assigned.list), Some(TimeSpan(3_000)));
    apply(&mut ledger, &assigning((1, 2, 11), vec![assignment("h", 5, 10)]));
    assert_eq!(ledger.assigned.of(&"g".parse().expect("a name")), None);
    assert_eq!(ledger.assigned.lease(&"h".parse().expect("a name")).map(|lease| lease.lasts), Some(TimeSpan(5_000)));
    apply(&mut ledger, &assigning((1, 2, 12), Vec::new()));
    assert_eq!(shortest_lease(&ledger.assigned.list), None);
}

#[test]
fn host_removed_from_group_stays_standby_until_reassigned() {
    let exclusive = crate::lease::tests::exclusive();
    let harmless =
        AssignedComponent { component: "page".parse().expect("a name"), exclusive: false, ..exclusive.clone() };
    let of = |part, index| RoleAssignment {
        part,
        member: "a".parse().ok(),
        components: vec![harmless.clone(), exclusive.clone()],
        ..assignment("g", 3, index)
    };
    let group = of(HostRole::Standby, 1).group;
    // A host that is removed from the group keeps the group's components stopped, even if it was the primary. It may
    // have been down while the primary role moved to another host.
    for part in [HostRole::Standby, HostRole::Yielding, HostRole::Primary] {
        let mut ledger = ledger();
        apply(&mut ledger, &assigning((1, 2, 10), vec![of(part, 10)]));
        let without = assigning((1, 2, 11), vec![assignment("h", 1, 11)]);
        apply(&mut ledger, &without);
        let retained = ledger.assigned.of(&group).expect("the former group is retained");
        assert!(
            retained.part == HostRole::Standby && is_former(retained) && retained.components == [exclusive.clone()],
            "{retained:?}"
        );
        assert_eq!(code(&ledger, "c1", &without), Ok(0), "a duplicate message");
        apply(&mut ledger, &assigning((1, 2, 12), vec![of(HostRole::Standby, 12)]));
        assert!(!ledger.assigned.of(&group).is_some_and(is_former), "the group is assigned again");
        // If the group is assigned again with no components, the agent stops supervising the group's old components.
        let shared = RoleAssignment { part: HostRole::Shared, member: None, components: Vec::new(), ..of(part, 13) };
        apply(&mut ledger, &assigning((1, 2, 13), vec![shared]));
        apply(&mut ledger, &assigning((1, 2, 14), Vec::new()));
        assert_eq!(ledger.assigned.list, []);
    }
    // If a primary is removed from a group that has no lease, the agent leaves its components alone, because they may
    // still be in use.
    let mut ledger = ledger();
    apply(&mut ledger, &assigning((1, 2, 10), vec![RoleAssignment { lease: None, ..of(HostRole::Primary, 10) }]));
    apply(&mut ledger, &assigning((1, 2, 11), Vec::new()));
    assert_eq!(ledger.assigned.list, []);
}

/// The leader sends a partial update when it cannot parse one group's file but needs to move the primary role of
/// another group.
#[test]
fn partial_role_assignment_update_leaves_other_groups_unchanged() {
    let serves = |group: &str, part, index| RoleAssignment {
        part,
        components: vec![crate::lease::tests::exclusive()],
        ..assignment(group, 3, index)
    };
    let mut ledger = ledger();
    let (unread, moved) = (serves("g", HostRole::Primary, 10), serves("h", HostRole::Primary, 10));
    apply(&mut ledger, &assigning((1, 2, 10), vec![unread.clone(), moved]));
    let yields = serves("h", HostRole::Yielding, 11);
    let amending = RoleAssignmentList { is_complete: false, ..assigning((1, 2, 11), vec![yields.clone()]) };
    apply(&mut ledger, &amending);
    assert_eq!(ledger.assigned.list, [yields, unread]);
    assert_eq!(code(&ledger, "c1", &amending), Ok(0), "a duplicate message");
    // A partial update is rejected if it comes from a different cluster generation.
    ledger.leader.term.generation = 2;
    let recovered = assigning((2, 2, 12), vec![serves("h", HostRole::Standby, 12)]);
    assert_eq!(
        code(&ledger, "c1", &RoleAssignmentList { is_complete: false, ..recovered.clone() }),
        Err("BTN-0444".into())
    );
    assert_eq!(code(&ledger, "c1", &recovered), Ok(1));
}

#[test]
fn service_of_removed_group_is_released_when_another_group_takes_it() {
    let of = |group: &str, part, unit: &str, index| {
        let params = serde_json::json!({ "name": unit });
        let stop = Some(baton_model::assignment::StopAction { action: "service.stop".to_owned(), params });
        let components = vec![AssignedComponent { stop, ..crate::lease::tests::exclusive() }];
        RoleAssignment { part, components, ..assignment(group, 3, index) }
    };
    for (unit, is_guarded) in [("postgresql", false), ("mariadb", true)] {
        let mut ledger = ledger();
        apply(&mut ledger, &assigning((1, 2, 10), vec![of("a", HostRole::Standby, "postgresql", 10)]));
        apply(&mut ledger, &assigning((1, 2, 11), vec![of("b", HostRole::Primary, unit, 11)]));
        assert_eq!(ledger.assigned.of(&"a".parse().expect("a name")).is_some(), is_guarded, "{unit}");
    }
}

proptest! {
    #[test]
    fn raft_index_of_accepted_role_assignments_never_decreases(messages in prop::collection::vec((1u64..3, 1u64..4, 0u64..12, 0u64..12, 0u64..4), 0..40)) {
        let mut ledger = ledger();
        let mut latest = (0, 0);
        for (generation, term, index, of, epoch) in messages {
            // Occasionally announce a new leader.
            let leader_term = LeaderTerm { generation, term };
            if index == 0 && leader_term >= ledger.leader.term {
                ledger.apply(JournalChange::Leader(AcceptedLeader { term: leader_term, coordinator: "c1".into() }));
            }
            let before = ledger.assigned.clone();
            let message = assigning((generation, term, index), vec![assignment("g", epoch, of)]);
            if let Ok(changes) = admit(&ledger, "c1", &message) {
                prop_assert_eq!(leader_term, ledger.leader.term);
                changes.into_iter().for_each(|change| ledger.apply(change));
                prop_assert!((generation, index) >= latest);
                let known = before.list.first().filter(|_| before.generation == generation);
                prop_assert!(known.is_none_or(|known| known.index <= of && known.epoch.0 <= epoch));
                latest = (generation, index);
            }
            prop_assert_eq!((ledger.assigned.generation, ledger.assigned.index), latest);
        }
    }
}
