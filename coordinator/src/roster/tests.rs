use super::*;

fn seat(name: &str) -> Seat {
    Seat { name: name.to_owned(), votes: true, is_up: true, behind: Some(0), ..Seat::default() }
}

/// `c1` to `cN` vote, and `c1` leads. The coordinators in `waiting` have the numbers in their names.
fn roster(votes: u64, waiting: &[&str]) -> Roster {
    let number = |name: &str| name[1..].parse().expect("a number");
    let newcomer = |name: &&str| {
        let newcomer = Newcomer { number: number(name), address: format!("{name}:7400"), level: Level(7) };
        ((*name).to_owned(), newcomer)
    };
    Roster {
        leader: 1,
        seats: (1..=votes).map(|id| (id, seat(&format!("c{id}")))).collect(),
        waiting: waiting.iter().map(newcomer).collect(),
        left: BTreeSet::new(),
        level: Level(7),
        is_joint: false,
    }
}

fn add(names: &[&str]) -> Wish {
    Wish::Add(names.iter().map(|name| (*name).to_owned()).collect())
}

fn replace(old: &str, new: &str) -> Wish {
    Wish::Replace { old: old.to_owned(), new: new.to_owned() }
}

fn remove(names: &[&str], down_to: usize) -> Wish {
    Wish::Remove { names: names.iter().map(|name| (*name).to_owned()).collect(), down_to }
}

fn told(roster: &Roster, wish: &Wish) -> String {
    roster.outlook(wish).map_or_else(|fault| fault.to_string(), |told| told.join(" "))
}

#[test]
fn a_fourth_one_has_no_vote_until_a_fifth_comes() {
    let mut cluster = roster(3, &["c4", "c5"]);
    let fourth = told(&cluster, &add(&["c4"]));
    let expected = "c4 at c4:7400 joins, and is sent the log. Afterwards as now: 3 vote, and 1 of them may fail. \
                    c4 has no vote: an even number bears no more failures.";
    assert_eq!(fourth, expected);
    cluster.seats.insert(4, Seat { votes: false, ..seat("c4") });
    let fifth = told(&cluster, &add(&["c5"]));
    let expected = "c5 at c5:7400 joins, and is sent the log. c4 and c5 have a vote. \
                    Now 3 vote, and 1 of them may fail; afterwards 5 vote, and 2 of them may fail.";
    assert_eq!(fifth, expected);
}

#[test]
fn a_lost_disk_leaves_before_the_new_one_joins_under_the_same_name() {
    let mut cluster = roster(3, &["c2"]);
    let refused = told(&cluster, &replace("c2", "c2"));
    assert!(refused.starts_with("BTN-0198 c2 has not come back with another disk"), "{refused}");
    // Until then it is said to have lost its disk, and this command is named.
    assert!(refused.contains("put back to an earlier state, start it with an empty data folder"), "{refused}");
    let lost = Seat { lost: true, is_up: false, ..seat("c2") };
    cluster.seats.insert(2, lost);
    assert!(told(&cluster, &add(&["c2"])).contains("baton cluster replace c2"));
    let expected = "c2 leaves. c2 at c2:7400 joins, and is sent the log. c2 has a vote. \
                    Afterwards as now: 3 vote, and 1 of them may fail.";
    assert_eq!(told(&cluster, &replace("c2", "c2")), expected);
    // Each step follows from the present members, whoever took the one before.
    cluster.seats.remove(&2);
    let node = Node { name: "c2".to_owned(), address: "c2:7400".to_owned() };
    assert_eq!(cluster.next(&replace("c2", "c2"), true), Ok(Step::Join(2, node)));
    cluster.seats.insert(2, Seat { votes: false, behind: Some(5_000), ..seat("c2") });
    let behind = Step::Wait(2, "c2 lacks 5000 entries of the log".to_owned());
    assert_eq!(cluster.next(&replace("c2", "c2"), true), Ok(behind));
    cluster.seats.insert(2, Seat { votes: false, ..seat("c2") });
    assert_eq!(cluster.next(&replace("c2", "c2"), true), Ok(Step::Vote([1, 2, 3].into())));
    cluster.seats.insert(2, seat("c2"));
    assert_eq!(cluster.next(&replace("c2", "c2"), true), Ok(Step::Done));
}

#[test]
fn another_one_takes_the_place_in_one_change_and_a_leader_hands_over_first() {
    let cluster = roster(3, &["c4"]);
    let expected = "c4 at c4:7400 joins, and is sent the log. c2 leads from then on. c4 has a vote, and c1 leaves. \
                    Afterwards as now: 3 vote, and 1 of them may fail.";
    assert_eq!(told(&cluster, &replace("c1", "c4")), expected);
    assert!(
        told(&cluster, &replace("c7", "c4")).starts_with("BTN-0150 there is no coordinator c7 (there is: c1, c2, c3).")
    );
    let mut pair = roster(2, &[]);
    pair.seats.insert(3, Seat { votes: false, ..seat("c3") });
    assert_eq!(pair.next(&replace("c2", "c3"), true), Ok(Step::Vote([1, 3].into())), "two copies stay two");
}

#[test]
fn who_votes_alone_hands_over_to_whoever_takes_its_place() {
    let expected = "c4 at c4:7400 joins, and is sent the log. c4 has a vote. c4 leads from then on. c1 leaves. \
                    Afterwards as now: 1 vote, and 0 of them may fail.";
    assert_eq!(told(&roster(1, &["c4"]), &replace("c1", "c4")), expected);
}

#[test]
fn nobody_makes_the_cluster_weaker_without_saying_so() {
    let mut cluster = roster(3, &[]);
    assert!(
        told(&cluster, &remove(&["c3"], 0))
            .contains("BTN-0196 now 1 more may fail, and afterwards 0. If that is enough, give --down-to 2.")
    );
    assert!(told(&cluster, &remove(&["c3"], 2)).starts_with("c3 leaves. Now 3 vote"));
    // A member that is down adds nothing to what the cluster tolerates.
    cluster.seats.get_mut(&3).expect("c3").is_up = false;
    assert!(told(&cluster, &remove(&["c3"], 0)).starts_with("c3 leaves."));
    assert!(
        told(&cluster, &remove(&["c2"], 2))
            .starts_with("BTN-0200 of the 2 coordinators that would be left, only 1 are up.")
    );
    assert!(told(&roster(1, &[]), &remove(&["c1"], 0)).starts_with("BTN-0200"));
    // A spare can leave without any loss, and can replace a voter that leaves.
    let mut spare = roster(3, &[]);
    spare.seats.insert(4, Seat { votes: false, ..seat("c4") });
    assert!(told(&spare, &remove(&["c4"], 0)).starts_with("c4 leaves. Afterwards as now"));
    assert_eq!(spare.next(&remove(&["c2"], 0), true), Ok(Step::Vote([1, 3, 4].into())));
}

/// The name of the new one was mistyped, or it had joined before.
#[test]
fn a_place_is_not_taken_by_who_has_one() {
    let refused = told(&roster(3, &[]), &replace("c2", "c3"));
    assert!(refused.starts_with("BTN-0196 now 1 more may fail, and afterwards 0. Replace c2 by"), "{refused}");
    let refused = told(&roster(3, &[]), &replace("c1", "c3"));
    assert!(refused.starts_with("BTN-0196"), "{refused}");
    // Without the one that is down, the others tolerate as much as now.
    let mut cluster = roster(3, &[]);
    cluster.seats.get_mut(&2).expect("c2").is_up = false;
    assert_eq!(cluster.next(&replace("c2", "c3"), false), Ok(Step::Vote([1, 3].into())));
    // Taking c1 out instead would be refused for the same reason.
    let refused = told(&cluster, &replace("c1", "c3"));
    assert!(refused.starts_with("BTN-0200") && !refused.contains("cluster remove"), "{refused}");
}

#[test]
fn a_change_that_was_interrupted_or_is_over_can_be_asked_for_again() {
    let mut cluster = roster(4, &[]);
    cluster.seats.get_mut(&4).expect("c4").votes = false;
    assert!(told(&cluster, &remove(&["c5", "c4"], 0)).starts_with("BTN-0150 there is no coordinator c5 "));
    cluster.left.insert("c5".to_owned());
    assert!(told(&cluster, &remove(&["c5", "c4"], 0)).starts_with("c4 leaves. Afterwards as now"));
    let over = [remove(&["c5"], 0), replace("c5", "c3")].map(|wish| told(&cluster, &wish));
    assert!(over.iter().all(|told| told.starts_with("Nothing is to be done")), "{over:?}");
}

#[test]
fn who_reaches_no_hosts_gets_no_vote_and_who_does_not_fit_no_place() {
    let mut cluster = roster(3, &[]);
    let hosts = ["db1", "db2", "db3", "db4", "db5"].map(str::to_owned).to_vec();
    cluster.seats.insert(4, Seat { votes: false, out_of_reach: hosts, ..seat("c4") });
    let deaf = "c4 has no session with the agents of db1, db2, db3, db4 and more".to_owned();
    cluster.seats.insert(5, Seat { votes: false, ..seat("c5") });
    assert_eq!(cluster.next(&add(&["c4"]), true), Ok(Step::Wait(4, deaf)));
    assert_eq!(cluster.next(&add(&["c5"]), true), Ok(Step::Done), "it is the fourth that could vote");
    let mut taken = roster(3, &["c9"]);
    taken.waiting.get_mut("c9").expect("it waits").number = 2;
    assert!(told(&taken, &add(&["c9"])).starts_with("BTN-0197 c9 has the number 2, which is c2's."));
    let mut old = roster(3, &["c4"]);
    old.waiting.get_mut("c4").expect("it waits").level = Level(4);
    assert!(told(&old, &add(&["c4"])).starts_with("BTN-0201 c4 runs an older version"));
    assert!(told(&old, &add(&["c8"])).starts_with("BTN-0195 c8 does not wait to be taken in."));
}

#[test]
fn replacement_gets_the_vote_instead_of_a_spare() {
    let mut cluster = roster(3, &[]);
    cluster.seats.extend([4, 5].map(|id| (id, Seat { votes: false, ..seat(&format!("c{id}")) })));
    assert_eq!(cluster.next(&replace("c2", "c5"), false), Ok(Step::Vote([1, 3, 5].into())));
}

#[test]
fn learner_with_an_outdated_id_joins_again() {
    let mut cluster = roster(3, &["c4"]);
    let outdated = baton_log::node_id::generate(4);
    cluster.seats.insert(outdated, Seat { votes: false, lost: true, ..seat("c4") });
    assert_eq!(cluster.next(&replace("c2", "c4"), true), Ok(Step::Leave(outdated)));
}
