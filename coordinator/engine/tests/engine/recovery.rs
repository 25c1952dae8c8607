//! Tests disaster recovery from one coordinator's state, whose log lacks the later entries of the others.

use baton_engine::{
    apply::start_blocker,
    codec,
    command::{LogCommand, Proposal, ProposalResult},
    due::fence_on_host,
    level::FeatureLevel,
    state::MemberUnavailability,
};
use baton_model::{
    author::ChangeAuthor,
    ids::{Epoch, GroupName, RunId},
    outcome::TaskOutcome::{Changed, Failed},
    time::TimeSpan,
};

use crate::fixture::*;
use crate::golden::assert_golden;
use crate::leases::{confirm_holder, leased_at};

fn recover(world: &mut EngineFixture) {
    let generation = world.state.generation + 1;
    let command =
        LogCommand::BeginAnew { generation, leap: 100, what: "with what c3 knew".to_owned(), provisional: false };
    assert_eq!(world.propose(command), ProposalResult::Done);
}

fn confirm(world: &mut EngineFixture, member: &str) -> String {
    code(&world.propose(LogCommand::ConfirmPrimary { group: group(), member: name(member) })).to_owned()
}

fn resume(world: &mut EngineFixture, run: &RunId) -> String {
    code(&world.propose(LogCommand::ResumeRun { run: run.clone() })).to_owned()
}

/// Recovers the cluster during the stage before the transfer, with one of two hosts done.
fn recovered_mid_run(members: &[&str]) -> (EngineFixture, RunId) {
    let mut world = EngineFixture::at_level(5);
    world.propose(LogCommand::DefineGroup { group: group(), definition: definition(members), as_before: None });
    let stages = vec![vec![undoable("1", &["h1", "h2"])], vec![transfer("2", true)], vec![action_step("3", &["h3"])]];
    let run = world.start(stages);
    world.report(&run, "1@h1#1", Changed);
    recover(&mut world);
    assert_eq!((world.phase(&run), world.orders().as_str()), ("halted", ""));
    (world, run)
}

#[test]
fn host_reporting_newer_state_halts_run_until_primary_is_confirmed() {
    let mut world = EngineFixture::at_level(7);
    let run = world.start(vec![vec![action_step("1", &["h1"])]]);
    let dispute = LogCommand::DisputeGroup { group: group(), evidence: "h1 has seen epoch 2".to_owned() };
    let author = ChangeAuthor { who: operator("anna"), when: world.now, why: "because".to_owned() };
    assert_golden(
        "dispute_group.json",
        &codec::encode_proposal(&Proposal { author, request: None, command: dispute.clone() }),
    );
    assert_eq!(
        [world.propose(dispute.clone()), world.propose(dispute)],
        [ProposalResult::Done, ProposalResult::Already]
    );
    assert_eq!((world.phase(&run), resume(&mut world, &run).as_str()), ("halted", "BTN-0293"));
    assert!(world.state.groups[&group()].blocks_assignments(world.state.last_recovery));
    assert_eq!([confirm(&mut world, "db1"), resume(&mut world, &run)], ["done", "done"]);
    assert_eq!(world.state.groups[&group()].disputed, None);
}

#[test]
fn abort_after_recovery_warns_that_steps_may_have_run() {
    let (mut world, run) = recovered_mid_run(&["db1", "db2"]);
    world.propose(LogCommand::RaiseLevel { level: FeatureLevel(7) });
    assert_eq!(confirm(&mut world, "db2"), "done");
    world.propose(LogCommand::AbortRun { run: run.clone() });
    let index = world.state.runs[&run].mark;
    world.propose(LogCommand::AcknowledgeFence { run: run.clone(), host: name("h2"), index });
    let ended = format!("{:?}", world.state.runs[&run].phase);
    assert!(ended.contains("may have run") && !ended.contains("Not done"), "{ended}");
}

#[test]
fn disaster_recovery_blocks_runs_until_primary_is_confirmed() {
    let mut world = EngineFixture::at_level(5);
    assert_eq!(world.start(vec![]), name("pom-1"));
    let same_again =
        LogCommand::BeginAnew { generation: world.state.generation, leap: 0, what: String::new(), provisional: false };
    assert_eq!(code(&world.propose(same_again)), "BTN-0125");
    recover(&mut world);
    let stored = &world.state.groups[&group()];
    assert_eq!((stored.last_run, stored.revision, stored.defined), (1000, 1000, world.state.index));
    assert_eq!((stored.epoch, stored.primary.as_str()), (Epoch(1000), "db1"));
    assert_eq!(world.state.begun, world.state.index);
    assert_eq!(codec::decode_state(&codec::encode_state(&world.state)).expect("own bytes"), world.state);

    let plan = world.plan(vec![]);
    assert_eq!(start_blocker(&world.state, &plan).map(|fault| fault.code).as_deref(), Some("BTN-0293"));
    let start = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
    assert_eq!(code(&world.propose(start)), "BTN-0293");
    assert_eq!(code(&world.propose(LogCommand::RemoveGroup { group: group() })), "BTN-0293");
    let without_reason = LogCommand::ConfirmPrimary { group: group(), member: name("db1") };
    assert_eq!(code(&world.propose_as(operator("anna"), "", None, without_reason)), "BTN-0122");
    assert_eq!(
        ["db9", "db1", "db1", "db2"].map(|member| confirm(&mut world, member)),
        ["BTN-0294", "done", "already", "BTN-0294"]
    );
    assert_eq!(world.primary(), ("db1".to_owned(), Epoch(1000)));
    assert_eq!(world.start(vec![]), name("pom-1001"));
}

#[test]
fn run_resumes_after_recovery_when_primary_is_unchanged() {
    let (mut world, run) = recovered_mid_run(&["db1", "db2"]);
    assert_eq!([resume(&mut world, &run), code(&world.abort(&run)).to_owned()], ["BTN-0293", "BTN-0293"]);
    // A report for a task sent before the disaster recovery is still accepted.
    world.report(&run, "1@h2#1", Changed);
    assert_eq!([confirm(&mut world, "db1"), resume(&mut world, &run)], ["done", "done"]);
    assert_eq!((world.primary(), world.orders()), (("db2".to_owned(), Epoch(1001)), "3@h3#1".to_owned()));
}

/// The lost log entries issued more tasks for the run. A host whose agent was down would otherwise start them.
#[test]
fn disaster_recovery_cancels_tasks_missing_from_recovered_log() {
    let (world, run) = recovered_mid_run(&["db1", "db2"]);
    let marks = ["h1", "h2", "h3"].map(|host| fence_on_host(world.run(&run), &name(host)));
    assert_eq!(marks, [Some(world.state.begun), None, Some(world.state.begun)], "h2 is still running its known task");
}

#[test]
fn run_continues_when_recovered_log_lacks_its_completed_role_transfer() {
    let (mut world, run) = recovered_mid_run(&["db1", "db2"]);
    world.report(&run, "1@h2#1", Changed);
    assert_eq!(confirm(&mut world, "db2"), "done");
    assert_eq!(world.primary(), ("db2".to_owned(), Epoch(1001)));
    let status = &world.state.groups[&group()].standings["db1"];
    assert!(matches!(status, MemberUnavailability::Detached { by, .. } if *by == run), "{status:?}");
    assert_eq!(resume(&mut world, &run), "done");
    assert_eq!((world.primary().1, world.orders().as_str()), (Epoch(1001), "3@h3#1"));
}

#[test]
fn run_planned_for_other_primary_can_only_be_aborted() {
    let (mut world, run) = recovered_mid_run(&["db1", "db2", "db3"]);
    assert_eq!(confirm(&mut world, "db3"), "done");
    assert_eq!(resume(&mut world, &run), "BTN-0293");
    assert_eq!(code(&world.retry(&run, None, None)), "BTN-0293");
    assert_eq!(world.abort(&run), ProposalResult::Done);
    world.acknowledge(&run, "h2");
    assert_eq!((world.phase(&run), world.orders().as_str()), ("aborted", ""));
    assert!(world.halt_reason(&run).starts_with("db3 is primary, which this run did not want"));
    assert_eq!(world.primary(), ("db3".to_owned(), Epoch(1001)));
}

/// The shared hosts' agents still follow their old role assignments, so they would stop any service that a failover
/// starts on the new primary.
#[test]
fn group_with_unconfirmed_primary_blocks_failovers_sharing_its_hosts() {
    let mut world = EngineFixture::at_level(5);
    let shop: GroupName = name("shop");
    let definition = definition(&["db1", "db2"]);
    world.propose(LogCommand::DefineGroup { group: shop.clone(), definition, as_before: None });
    recover(&mut world);
    assert_eq!(confirm(&mut world, "db1"), "done");
    let start = |world: &mut EngineFixture, step| {
        let plan = world.plan(vec![vec![step]]);
        let blocker = start_blocker(&world.state, &plan);
        let answer = world.propose(LogCommand::StartRun {
            digest: plan.digest(),
            plan: Box::new(plan),
            acceptance: None,
            cause: None,
        });
        (code(&answer).to_owned(), blocker.map(|fault| fault.message))
    };
    let expected = "h1 is told nothing of pom before somebody has said who is primary of shop.".to_owned();
    assert_eq!(start(&mut world, transfer("1", false)), ("BTN-0293".to_owned(), Some(expected)));
    assert_eq!(world.propose(LogCommand::ConfirmPrimary { group: shop, member: name("db1") }), ProposalResult::Done);
    assert_eq!(start(&mut world, transfer("1", false)), ("started".to_owned(), None));
}

/// Recovery may happen in the middle of an incident, or long after the backup was taken.
#[test]
fn scheduled_run_is_marked_missed_after_recovery() {
    let mut world = EngineFixture::at_level(5);
    let plan = world.plan(vec![vec![transfer("1", false)]]);
    let book =
        LogCommand::BookRun { at: world.now.plus(TimeSpan::from_secs(60)), inputs: [].into(), plan: Box::new(plan) };
    assert_eq!(world.propose(book), ProposalResult::Done);
    recover(&mut world);
    assert_eq!(confirm(&mut world, "db1"), "done");
    let scheduled = world.state.groups[&group()].booking.clone().expect("the missed run stays visible");
    assert!(scheduled.missed.is_some_and(|why| why.starts_with("the cluster has begun anew")));
    let plan = world.plan(vec![vec![transfer("1", false)]]);
    let start = LogCommand::StartBooked { booking: scheduled.number, digest: plan.digest(), plan: Box::new(plan) };
    assert_eq!(code(&world.propose(start)), "BTN-0353");
}

/// The primary in the recovered state no longer exists.
#[test]
fn newer_group_file_is_accepted_while_primary_is_unconfirmed() {
    let mut world = EngineFixture::at_level(5);
    let newer = LogCommand::DefineGroup { group: group(), definition: definition(&["db2", "db3"]), as_before: None };
    assert_eq!(code(&world.propose(newer.clone())), "BTN-0113");
    recover(&mut world);
    assert_eq!(confirm(&mut world, "db3"), "BTN-0294");
    assert_eq!(code(&world.propose(newer)), "defined");
    assert_eq!((confirm(&mut world, "db3"), world.primary().0), ("done".to_owned(), "db3".to_owned()));
}

/// The group was created after the backup, and its role has moved since. Its file still names the initial primary.
#[test]
fn group_applied_after_disaster_recovery_starts_with_unconfirmed_primary() {
    let mut world = EngineFixture::at_level(5);
    let shop: GroupName = name("shop");
    let define = |world: &mut EngineFixture, group: &GroupName| {
        let definition = definition(&["db1", "db2"]);
        world.propose(LogCommand::DefineGroup { group: group.clone(), definition, as_before: None })
    };
    recover(&mut world);
    assert_eq!(define(&mut world, &shop), ProposalResult::Defined { revision: 1000 });
    let stored = &world.state.groups[&shop];
    assert_eq!((stored.epoch, stored.last_run, stored.unsettled), (Epoch(1000), 1000, Some(world.now)));
    world.advance_clock(1);
    let late = name("late");
    define(&mut world, &late);
    let blocks_assignments = |world: &EngineFixture, name: &GroupName| {
        world.state.groups[name].blocks_assignments(world.state.last_recovery)
    };
    assert_eq!(
        [group(), late].map(|name| blocks_assignments(&world, &name)),
        [true, false],
        "no host ever knew the later group"
    );
    let command = LogCommand::ConfirmPrimary { group: shop.clone(), member: name("db2") };
    assert_eq!(world.propose(command), ProposalResult::Done);
    assert_eq!(world.state.groups[&shop].primary, name("db2"));

    // After 30 days, an applied group is treated as new.
    world.advance_clock(31 * 86_400);
    let new = name("new");
    assert_eq!(define(&mut world, &new), ProposalResult::Defined { revision: 1 });
    assert_eq!(world.state.groups[&new].unsettled, None);
}

/// The group may have been recreated after the backup. Hosts notified of its removal would stop fencing it, and the old
/// primary could start next to the new one.
#[test]
fn recovery_drops_pending_group_removal_notifications() {
    let mut world = EngineFixture::at_level(5);
    assert_eq!(world.propose(LogCommand::RemoveGroup { group: group() }), ProposalResult::Done);
    let hosts = |world: &EngineFixture| world.state.removed[&group()].hosts.len();
    assert_ne!(hosts(&world), 0);
    recover(&mut world);
    assert_eq!(hosts(&world), 0);
}

/// Regression: a deadlock. Aborting the run needed a confirmed primary, confirming it needed the new group file, and
/// applying that needed the run to end.
#[test]
fn group_with_unconfirmed_primary_accepts_new_member_during_run() {
    let (mut world, run) = recovered_mid_run(&["db1", "db2"]);
    let define = |world: &mut EngineFixture, members: &[&str]| {
        let definition = definition(members);
        code(&world.propose(LogCommand::DefineGroup { group: group(), definition, as_before: None })).to_owned()
    };
    assert_eq!(define(&mut world, &["db1", "db2", "db3"]), "BTN-0101", "older coordinators refuse it");
    world.propose(LogCommand::RaiseLevel { level: FeatureLevel(6) });
    assert_eq!(define(&mut world, &["db1", "db3"]), "BTN-0101", "the run knows db2");
    assert_eq!([define(&mut world, &["db1", "db2", "db3"]), confirm(&mut world, "db3")], ["defined", "done"]);
    assert_eq!(define(&mut world, &["db1", "db2", "db3", "db4"]), "BTN-0101", "from now on the run can be ended");
    assert_eq!((resume(&mut world, &run).as_str(), world.abort(&run)), ("BTN-0293", ProposalResult::Done));
    world.acknowledge(&run, "h2");
    assert_eq!((world.phase(&run), world.orders().as_str()), ("aborted", ""));
    assert_eq!(world.primary(), ("db3".to_owned(), Epoch(1001)));
}

/// The run's epoch no longer matches the group's, but its changes are still on the hosts.
#[test]
fn aborted_run_stays_unresolved_after_recovery() {
    let mut world = EngineFixture::at_level(5);
    let run = world.start(vec![vec![action_step("1", &["h1"])], vec![action_step("2", &["h2"])]]);
    world.report(&run, "1@h1#1", Changed);
    world.report(&run, "2@h2#1", Failed);
    assert_eq!(world.abort(&run), ProposalResult::Done);
    let left = |world: &EngineFixture| world.state.unresolved_aborted_run(&group()).map(|run| run.id.clone());
    assert_eq!((world.phase(&run), left(&world)), ("aborted", Some(run.clone())));
    recover(&mut world);
    assert_eq!(left(&world), Some(run));
    world.advance_clock(60);
    assert_eq!(confirm(&mut world, "db2"), "done");
    assert_eq!(left(&world), None, "the role has moved since");
}

/// The former coordinators may have renewed the lease in log entries that were lost.
#[test]
fn disaster_recovery_discards_evidence_that_leases_ended() {
    let mut world = leased_at(FeatureLevel(5));
    let old_index = world.state.index;
    assert_eq!(confirm_holder(&mut world, "h1", old_index), ProposalResult::Done);
    let run = world.start(vec![vec![transfer("1", false)]]);
    let due = world.due().leases.remove(0);
    let (step, how) = (due.step, "it said so".to_owned());
    world.propose(LogCommand::EndLease { run: run.clone(), step, index: due.index, host: name("h1"), how });
    recover(&mut world);
    assert!(world.due().leases.is_empty());
    assert!(world.state.groups[&group()].holding.is_empty());
    assert_eq!(
        confirm_holder(&mut world, "h1", old_index),
        ProposalResult::Already,
        "it has not heard of this cluster"
    );
    assert_eq!([confirm(&mut world, "db1"), resume(&mut world, &run)], ["done", "BTN-0123"]);
    assert_eq!(world.retry(&run, None, None), ProposalResult::Done);
    assert_eq!(world.due().leases[0].hosts, [name("h1"), name("h2")]);
}

#[test]
fn recovery_commands_match_golden_files() {
    let world = EngineFixture::at_level(5);
    let commands = [
        (
            "begin_anew.json",
            LogCommand::BeginAnew {
                generation: 4,
                leap: 130,
                what: "with what c3 knew".to_owned(),
                provisional: false,
            },
        ),
        ("confirm_primary.json", LogCommand::ConfirmPrimary { group: group(), member: name("db2") }),
    ];
    for (file, command) in commands {
        let author = ChangeAuthor { who: operator("anna"), when: world.now, why: "because".to_owned() };
        let bytes = codec::encode_proposal(&Proposal { author, request: None, command });
        assert_golden(file, &bytes);
        assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("own bytes")), bytes);
    }
}
