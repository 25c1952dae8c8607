//! The cluster begins anew with what one coordinator knew. This log lacks what the others did meanwhile.

use baton_engine::{
    apply::hindrance,
    codec,
    command::{Answer, Command, Proposal},
    due::mark_on,
    level::Level,
    state::MemberCondition,
};
use baton_model::{
    author::Author,
    ids::{Epoch, GroupName, RunId},
    outcome::Outcome::{Changed, Failed},
    time::Span,
};

use crate::golden::same;
use crate::leases::{holds, leased_at};
use crate::world::*;

fn begin(world: &mut World) {
    let generation = world.state.generation + 1;
    let command =
        Command::BeginAnew { generation, leap: 100, what: "with what c3 knew".to_owned(), provisional: false };
    assert_eq!(world.tell(command), Answer::Done);
}

fn confirm(world: &mut World, member: &str) -> String {
    code(&world.tell(Command::ConfirmPrimary { group: group(), member: name(member) })).to_owned()
}

fn resume(world: &mut World, run: &RunId) -> String {
    code(&world.tell(Command::ResumeRun { run: run.clone() })).to_owned()
}

/// A run in the stage before the transfer, with one of two hosts done.
fn in_the_middle(members: &[&str]) -> (World, RunId) {
    let mut world = World::at(5);
    world.tell(Command::DefineGroup { group: group(), definition: definition(members), as_before: None });
    let stages = vec![vec![undoable("1", &["h1", "h2"])], vec![transfer("2", true)], vec![act("3", &["h3"])]];
    let run = world.start(stages);
    world.report(&run, "1@h1#1", Changed);
    begin(&mut world);
    assert_eq!((world.phase(&run), world.orders().as_str()), ("halted", ""));
    (world, run)
}

#[test]
fn disputed_group_halts_its_run_until_the_primary_is_confirmed() {
    let mut world = World::at(7);
    let run = world.start(vec![vec![act("1", &["h1"])]]);
    let dispute = Command::DisputeGroup { group: group(), evidence: "h1 has seen epoch 2".to_owned() };
    let author = Author { who: operator("anna"), when: world.now, why: "because".to_owned() };
    same("dispute_group.json", &codec::encode_proposal(&Proposal { author, request: None, command: dispute.clone() }));
    assert_eq!([world.tell(dispute.clone()), world.tell(dispute)], [Answer::Done, Answer::Already]);
    assert_eq!((world.phase(&run), resume(&mut world, &run).as_str()), ("halted", "BTN-0293"));
    assert!(world.state.groups[&group()].silences_hosts(world.state.anew));
    assert_eq!([confirm(&mut world, "db1"), resume(&mut world, &run)], ["done", "done"]);
    assert_eq!(world.state.groups[&group()].disputed, None);
}

#[test]
fn abort_after_a_recovery_says_that_steps_may_have_run() {
    let (mut world, run) = in_the_middle(&["db1", "db2"]);
    world.tell(Command::RaiseLevel { level: Level(7) });
    assert_eq!(confirm(&mut world, "db2"), "done");
    world.tell(Command::AbortRun { run: run.clone() });
    let index = world.state.runs[&run].mark;
    world.tell(Command::AcknowledgeFence { run: run.clone(), host: name("h2"), index });
    let ended = format!("{:?}", world.state.runs[&run].phase);
    assert!(ended.contains("may have run") && !ended.contains("Not done"), "{ended}");
}

#[test]
fn numbers_leap_above_what_hosts_may_have_seen_and_nothing_moves_before_a_person_has_said_who_is_primary() {
    let mut world = World::at(5);
    assert_eq!(world.start(vec![]), name("pom-1"));
    let same_again =
        Command::BeginAnew { generation: world.state.generation, leap: 0, what: String::new(), provisional: false };
    assert_eq!(code(&world.tell(same_again)), "BTN-0125");
    begin(&mut world);
    let stored = &world.state.groups[&group()];
    assert_eq!((stored.last_run, stored.revision, stored.defined), (1000, 1000, world.state.index));
    assert_eq!((stored.epoch, stored.primary.as_str()), (Epoch(1000), "db1"));
    assert_eq!(world.state.begun, world.state.index);
    assert_eq!(codec::decode_state(&codec::encode_state(&world.state)).expect("own bytes"), world.state);

    let plan = world.plan(vec![]);
    assert_eq!(hindrance(&world.state, &plan).map(|fault| fault.code).as_deref(), Some("BTN-0293"));
    let start = Command::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
    assert_eq!(code(&world.tell(start)), "BTN-0293");
    assert_eq!(code(&world.tell(Command::RemoveGroup { group: group() })), "BTN-0293");
    let without_reason = Command::ConfirmPrimary { group: group(), member: name("db1") };
    assert_eq!(code(&world.tell_as(operator("anna"), "", None, without_reason)), "BTN-0122");
    assert_eq!(
        ["db9", "db1", "db1", "db2"].map(|member| confirm(&mut world, member)),
        ["BTN-0294", "done", "already", "BTN-0294"]
    );
    assert_eq!(world.primary(), ("db1".to_owned(), Epoch(1000)));
    assert_eq!(world.start(vec![]), name("pom-1001"));
}

#[test]
fn a_run_goes_on_where_the_primary_is_the_one_that_it_knew() {
    let (mut world, run) = in_the_middle(&["db1", "db2"]);
    assert_eq!([resume(&mut world, &run), code(&world.abort(&run)).to_owned()], ["BTN-0293", "BTN-0293"]);
    // A report of what had been ordered is still accepted.
    world.report(&run, "1@h2#1", Changed);
    assert_eq!([confirm(&mut world, "db1"), resume(&mut world, &run)], ["done", "done"]);
    assert_eq!((world.primary(), world.orders()), (("db2".to_owned(), Epoch(1001)), "3@h3#1".to_owned()));
}

/// The lost log ordered more tasks of the run. A host whose agent was away would otherwise begin with them.
#[test]
fn what_was_ordered_of_an_open_run_and_is_not_known_any_more_does_not_begin() {
    let (world, run) = in_the_middle(&["db1", "db2"]);
    let marks = ["h1", "h2", "h3"].map(|host| mark_on(world.run(&run), &name(host)));
    assert_eq!(marks, [Some(world.state.begun), None, Some(world.state.begun)], "h2 is at work, as it should be");
}

#[test]
fn a_run_whose_transfer_was_lost_goes_on_behind_it() {
    let (mut world, run) = in_the_middle(&["db1", "db2"]);
    world.report(&run, "1@h2#1", Changed);
    assert_eq!(confirm(&mut world, "db2"), "done");
    assert_eq!(world.primary(), ("db2".to_owned(), Epoch(1001)));
    let standing = &world.state.groups[&group()].standings["db1"];
    assert!(matches!(standing, MemberCondition::Detached { by, .. } if *by == run), "{standing:?}");
    assert_eq!(resume(&mut world, &run), "done");
    assert_eq!((world.primary().1, world.orders().as_str()), (Epoch(1001), "3@h3#1"));
}

#[test]
fn a_run_for_another_primary_than_there_is_can_only_be_ended_and_undoes_nothing() {
    let (mut world, run) = in_the_middle(&["db1", "db2", "db3"]);
    assert_eq!(confirm(&mut world, "db3"), "done");
    assert_eq!(resume(&mut world, &run), "BTN-0293");
    assert_eq!(code(&world.retry(&run, None, None)), "BTN-0293");
    assert_eq!(world.abort(&run), Answer::Done);
    world.acknowledge(&run, "h2");
    assert_eq!((world.phase(&run), world.orders().as_str()), ("aborted", ""));
    assert!(world.halted_because(&run).starts_with("db3 is primary, which this run did not want"));
    assert_eq!(world.primary(), ("db3".to_owned(), Epoch(1001)));
}

/// The agents still go by old assignments, and would stop what a failover starts on the new primary.
#[test]
fn a_role_moves_when_its_hosts_hear_of_it_and_not_while_another_group_keeps_them_from_that() {
    let mut world = World::at(5);
    let shop: GroupName = name("shop");
    let definition = definition(&["db1", "db2"]);
    world.tell(Command::DefineGroup { group: shop.clone(), definition, as_before: None });
    begin(&mut world);
    assert_eq!(confirm(&mut world, "db1"), "done");
    let start = |world: &mut World, step| {
        let plan = world.plan(vec![vec![step]]);
        let hindrance = hindrance(&world.state, &plan);
        let answer = world.tell(Command::StartRun {
            digest: plan.digest(),
            plan: Box::new(plan),
            acceptance: None,
            cause: None,
        });
        (code(&answer).to_owned(), hindrance.map(|fault| fault.message))
    };
    let told = "h1 is told nothing of pom before somebody has said who is primary of shop.".to_owned();
    assert_eq!(start(&mut world, transfer("1", false)), ("BTN-0293".to_owned(), Some(told)));
    assert_eq!(world.tell(Command::ConfirmPrimary { group: shop, member: name("db1") }), Answer::Done);
    assert_eq!(start(&mut world, transfer("1", false)), ("started".to_owned(), None));
}

/// The cluster may begin anew in the middle of the night after a disaster, or long after the backup was made.
#[test]
fn what_was_booked_before_does_not_start_by_itself() {
    let mut world = World::at(5);
    let plan = world.plan(vec![vec![transfer("1", false)]]);
    let book = Command::BookRun { at: world.now.plus(Span::from_secs(60)), inputs: [].into(), plan: Box::new(plan) };
    assert_eq!(world.tell(book), Answer::Done);
    begin(&mut world);
    assert_eq!(confirm(&mut world, "db1"), "done");
    let booking = world.state.groups[&group()].booking.clone().expect("it is there, for whoever looks");
    assert!(booking.missed.is_some_and(|why| why.starts_with("the cluster has begun anew")));
    let plan = world.plan(vec![vec![transfer("1", false)]]);
    let start = Command::StartBooked { booking: booking.number, digest: plan.digest(), plan: Box::new(plan) };
    assert_eq!(code(&world.tell(start)), "BTN-0353");
}

/// The member that this state has as primary no longer exists.
#[test]
fn a_file_that_is_newer_than_what_is_known_is_taken_before_somebody_says_who_is_primary() {
    let mut world = World::at(5);
    let newer = Command::DefineGroup { group: group(), definition: definition(&["db2", "db3"]), as_before: None };
    assert_eq!(code(&world.tell(newer.clone())), "BTN-0113");
    begin(&mut world);
    assert_eq!(confirm(&mut world, "db3"), "BTN-0294");
    assert_eq!(code(&world.tell(newer)), "defined");
    assert_eq!((confirm(&mut world, "db3"), world.primary().0), ("done".to_owned(), "db3".to_owned()));
}

/// The group was defined after the backup, and its role has moved since. Its file still names the
/// first primary.
#[test]
fn a_group_that_is_applied_again_waits_for_a_person_too_and_counts_on_above_what_hosts_may_know() {
    let mut world = World::at(5);
    let shop: GroupName = name("shop");
    let define = |world: &mut World, group: &GroupName| {
        let definition = definition(&["db1", "db2"]);
        world.tell(Command::DefineGroup { group: group.clone(), definition, as_before: None })
    };
    begin(&mut world);
    assert_eq!(define(&mut world, &shop), Answer::Defined { revision: 1000 });
    let stored = &world.state.groups[&shop];
    assert_eq!((stored.epoch, stored.last_run, stored.unsettled), (Epoch(1000), 1000, Some(world.now)));
    world.later(1);
    let late = name("late");
    define(&mut world, &late);
    let silences = |world: &World, name: &GroupName| world.state.groups[name].silences_hosts(world.state.anew);
    assert_eq!([group(), late].map(|name| silences(&world, &name)), [true, false], "nobody was told of the other one");
    let said = Command::ConfirmPrimary { group: shop.clone(), member: name("db2") };
    assert_eq!(world.tell(said), Answer::Done);
    assert_eq!(world.state.groups[&shop].primary, name("db2"));

    // By then the group is certainly new.
    world.later(31 * 86_400);
    let new = name("new");
    assert_eq!(define(&mut world, &new), Answer::Defined { revision: 1 });
    assert_eq!(world.state.groups[&new].unsettled, None);
}

/// The group may have been defined again after the backup. Hosts that hear of its removal guard nothing of it any more,
/// and its old primary could start beside the new one.
#[test]
fn hosts_hear_nothing_of_a_removal_that_may_be_over() {
    let mut world = World::at(5);
    assert_eq!(world.tell(Command::RemoveGroup { group: group() }), Answer::Done);
    let hosts = |world: &World| world.state.removed[&group()].hosts.len();
    assert_ne!(hosts(&world), 0);
    begin(&mut world);
    assert_eq!(hosts(&world), 0);
}

/// Nobody could end the run before the primary was named, name it before the file was applied, or apply that before the
/// run had ended.
#[test]
fn a_primary_that_joined_later_can_be_named_while_a_run_is_open() {
    let (mut world, run) = in_the_middle(&["db1", "db2"]);
    let define = |world: &mut World, members: &[&str]| {
        let definition = definition(members);
        code(&world.tell(Command::DefineGroup { group: group(), definition, as_before: None })).to_owned()
    };
    assert_eq!(define(&mut world, &["db1", "db2", "db3"]), "BTN-0101", "older coordinators refuse it");
    world.tell(Command::RaiseLevel { level: Level(6) });
    assert_eq!(define(&mut world, &["db1", "db3"]), "BTN-0101", "the run knows db2");
    assert_eq!([define(&mut world, &["db1", "db2", "db3"]), confirm(&mut world, "db3")], ["defined", "done"]);
    assert_eq!(define(&mut world, &["db1", "db2", "db3", "db4"]), "BTN-0101", "from now on the run can be ended");
    assert_eq!((resume(&mut world, &run).as_str(), world.abort(&run)), ("BTN-0293", Answer::Done));
    world.acknowledge(&run, "h2");
    assert_eq!((world.phase(&run), world.orders().as_str()), ("aborted", ""));
    assert_eq!(world.primary(), ("db3".to_owned(), Epoch(1001)));
}

/// The run's epoch is no longer the group's, but what it left behind is still there.
#[test]
fn a_run_that_was_given_up_before_is_still_shown_as_unfinished() {
    let mut world = World::at(5);
    let run = world.start(vec![vec![act("1", &["h1"])], vec![act("2", &["h2"])]]);
    world.report(&run, "1@h1#1", Changed);
    world.report(&run, "2@h2#1", Failed);
    assert_eq!(world.abort(&run), Answer::Done);
    let left = |world: &World| world.state.given_up(&group()).map(|run| run.id.clone());
    assert_eq!((world.phase(&run), left(&world)), ("aborted", Some(run.clone())));
    begin(&mut world);
    assert_eq!(left(&world), Some(run));
    world.later(60);
    assert_eq!(confirm(&mut world, "db2"), "done");
    assert_eq!(left(&world), None, "the role has moved since");
}

/// The coordinators that were left behind may have renewed the lease.
#[test]
fn a_lease_that_had_ended_is_waited_for_anew_and_silence_proves_nothing_any_more() {
    let mut world = leased_at(Level(5));
    let told = world.state.index;
    assert_eq!(holds(&mut world, "h1", told), Answer::Done);
    let run = world.start(vec![vec![transfer("1", false)]]);
    let due = world.due().leases.remove(0);
    let (step, how) = (due.step, "it said so".to_owned());
    world.tell(Command::EndLease { run: run.clone(), step, index: due.index, host: name("h1"), how });
    begin(&mut world);
    assert!(world.due().leases.is_empty());
    assert!(world.state.groups[&group()].holding.is_empty());
    assert_eq!(holds(&mut world, "h1", told), Answer::Already, "it has not heard of this cluster");
    assert_eq!([confirm(&mut world, "db1"), resume(&mut world, &run)], ["done", "BTN-0123"]);
    assert_eq!(world.retry(&run, None, None), Answer::Done);
    assert_eq!(world.due().leases[0].hosts, [name("h1"), name("h2")]);
}

#[test]
fn what_begins_anew_and_who_is_primary_then_keep_their_form() {
    let world = World::at(5);
    let commands = [
        (
            "begin_anew.json",
            Command::BeginAnew { generation: 4, leap: 130, what: "with what c3 knew".to_owned(), provisional: false },
        ),
        ("confirm_primary.json", Command::ConfirmPrimary { group: group(), member: name("db2") }),
    ];
    for (file, command) in commands {
        let author = Author { who: operator("anna"), when: world.now, why: "because".to_owned() };
        let bytes = codec::encode_proposal(&Proposal { author, request: None, command });
        same(file, &bytes);
        assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("own bytes")), bytes);
    }
}
