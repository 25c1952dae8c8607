//! Tests disaster recovery from a single coordinator, whose Raft log lacks later entries that the other coordinators
//! had.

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

fn recover(fixture: &mut EngineFixture) {
    let generation = fixture.state.generation + 1;
    let command =
        LogCommand::BeginAnew { generation, leap: 100, what: "with what c3 knew".to_owned(), provisional: false };
    assert_eq!(fixture.propose(command), ProposalResult::Done);
}

fn confirm(fixture: &mut EngineFixture, member: &str) -> String {
    code(&fixture.propose(LogCommand::ConfirmPrimary { group: group(), member: name(member) })).to_owned()
}

fn resume(fixture: &mut EngineFixture, run: &RunId) -> String {
    code(&fixture.propose(LogCommand::ResumeRun { run: run.clone() })).to_owned()
}

/// Starts a run and interrupts it with a disaster recovery. At that time, only one of the first step's two hosts has
/// reported. The second step would move the primary role.
fn recovered_mid_run(members: &[&str]) -> (EngineFixture, RunId) {
    recover_mid_run(EngineFixture::new(), members)
}

fn recover_mid_run(mut fixture: EngineFixture, members: &[&str]) -> (EngineFixture, RunId) {
    fixture.define(definition(members));
    let stages = vec![vec![undoable("1", &["h1", "h2"])], vec![transfer("2", true)], vec![action_step("3", &["h3"])]];
    let run = fixture.start(stages);
    fixture.report(&run, "1@h1#1", Changed);
    recover(&mut fixture);
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("halted", ""));
    (fixture, run)
}

#[test]
fn run_halts_for_primary_confirmation_if_host_reports_newer_epoch() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start(vec![vec![action_step("1", &["h1"])]]);
    let dispute = LogCommand::DisputeGroup { group: group(), evidence: "h1 has seen epoch 2".to_owned() };
    let author = ChangeAuthor { who: operator("anna"), when: fixture.now, why: "because".to_owned() };
    assert_golden(
        "dispute_group.json",
        &codec::encode_proposal(&Proposal { author, request: None, command: dispute.clone() }),
    );
    assert_eq!(
        [fixture.propose(dispute.clone()), fixture.propose(dispute)],
        [ProposalResult::Done, ProposalResult::Already]
    );
    assert_eq!((fixture.phase(&run), resume(&mut fixture, &run).as_str()), ("halted", "BTN-0293"));
    assert!(fixture.state.groups[&group()].blocks_assignments(fixture.state.last_recovery));
    assert_eq!([confirm(&mut fixture, "db1"), resume(&mut fixture, &run)], ["done", "done"]);
    assert_eq!(fixture.state.groups[&group()].disputed, None);
}

#[test]
fn abort_after_recovery_warns_that_steps_may_have_run() {
    let (mut fixture, run) = recovered_mid_run(&["db1", "db2"]);
    fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(7) });
    assert_eq!(confirm(&mut fixture, "db2"), "done");
    fixture.propose(LogCommand::AbortRun { run: run.clone() });
    let index = fixture.state.runs[&run].mark;
    fixture.propose(LogCommand::AcknowledgeFence { run: run.clone(), host: name("h2"), index });
    let ended = format!("{:?}", fixture.state.runs[&run].phase);
    assert!(ended.contains("may have run") && !ended.contains("Not done"), "{ended}");
}

#[test]
fn disaster_recovery_blocks_runs_until_primary_is_confirmed() {
    let mut fixture = EngineFixture::new();
    assert_eq!(fixture.start(vec![]), name("pom-1"));
    let same_again = LogCommand::BeginAnew {
        generation: fixture.state.generation,
        leap: 0,
        what: String::new(),
        provisional: false,
    };
    assert_eq!(code(&fixture.propose(same_again)), "BTN-0125");
    recover(&mut fixture);
    let stored = fixture.group();
    assert_eq!((stored.last_run, stored.revision, stored.defined), (1000, 1000, fixture.state.index));
    assert_eq!((stored.epoch, stored.primary.as_str()), (Epoch(1000), "db1"));
    assert_eq!(fixture.state.begun, fixture.state.index);
    assert_eq!(
        codec::decode_state(&codec::encode_state(&fixture.state)).expect("the encoded value decodes"),
        fixture.state
    );

    let plan = fixture.plan(vec![]);
    assert_eq!(start_blocker(&fixture.state, &plan).map(|fault| fault.code).as_deref(), Some("BTN-0293"));
    assert_eq!(code(&fixture.try_start(plan)), "BTN-0293");
    assert_eq!(code(&fixture.propose(LogCommand::RemoveGroup { group: group() })), "BTN-0293");
    let without_reason = LogCommand::ConfirmPrimary { group: group(), member: name("db1") };
    assert_eq!(code(&fixture.propose_as(operator("anna"), "", None, without_reason)), "BTN-0122");
    assert_eq!(
        ["db9", "db1", "db1", "db2"].map(|member| confirm(&mut fixture, member)),
        ["BTN-0294", "done", "already", "BTN-0294"]
    );
    assert_eq!(fixture.primary(), ("db1".to_owned(), Epoch(1000)));
    assert_eq!(fixture.start(vec![]), name("pom-1001"));
}

#[test]
fn run_resumes_after_recovery_when_primary_is_unchanged() {
    let (mut fixture, run) = recovered_mid_run(&["db1", "db2"]);
    assert_eq!([resume(&mut fixture, &run), code(&fixture.abort(&run)).to_owned()], ["BTN-0293", "BTN-0293"]);
    // A report for a task sent before the disaster recovery is still accepted.
    fixture.report(&run, "1@h2#1", Changed);
    assert_eq!([confirm(&mut fixture, "db1"), resume(&mut fixture, &run)], ["done", "done"]);
    assert_eq!((fixture.primary(), fixture.orders()), (("db2".to_owned(), Epoch(1001)), "3@h3#1".to_owned()));
}

/// The run may have sent more tasks than the recovered Raft log shows. Recovery must cancel those tasks, or an agent
/// that was down could still start them later.
#[test]
fn disaster_recovery_cancels_tasks_missing_from_recovered_log() {
    let (fixture, run) = recovered_mid_run(&["db1", "db2"]);
    let marks = ["h1", "h2", "h3"].map(|host| fence_on_host(fixture.run(&run), &name(host)));
    assert_eq!(
        marks,
        [Some(fixture.state.begun), None, Some(fixture.state.begun)],
        "h2 is still running its known task"
    );
}

#[test]
fn run_resumes_after_recovery_if_operator_confirms_promotion_target_as_primary() {
    let (mut fixture, run) = recovered_mid_run(&["db1", "db2"]);
    fixture.report(&run, "1@h2#1", Changed);
    assert_eq!(confirm(&mut fixture, "db2"), "done");
    assert_eq!(fixture.primary(), ("db2".to_owned(), Epoch(1001)));
    let status = &fixture.group().standings["db1"];
    assert!(matches!(status, MemberUnavailability::Detached { by, .. } if *by == run), "{status:?}");
    assert_eq!(resume(&mut fixture, &run), "done");
    assert_eq!((fixture.primary().1, fixture.orders().as_str()), (Epoch(1001), "3@h3#1"));
}

#[test]
fn run_cannot_resume_after_operator_confirms_unexpected_primary() {
    let (mut fixture, run) = recovered_mid_run(&["db1", "db2", "db3"]);
    assert_eq!(confirm(&mut fixture, "db3"), "done");
    assert_eq!(resume(&mut fixture, &run), "BTN-0293");
    assert_eq!(code(&fixture.retry(&run, None, None)), "BTN-0293");
    assert_eq!(fixture.abort(&run), ProposalResult::Done);
    fixture.acknowledge(&run, "h2");
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("aborted", ""));
    assert!(fixture.halt_reason(&run).starts_with("db3 is primary, which was not this run's target"));
    assert_eq!(fixture.primary(), ("db3".to_owned(), Epoch(1001)));
}

/// Two groups share hosts. After a disaster recovery, an operator has confirmed the primary of only one group. Until
/// the other is confirmed too, the shared hosts get no role updates for either group.
///
/// So even the confirmed group must not fail over. Its agents would not learn their new roles, and would stop the
/// services that the failover starts.
#[test]
fn unconfirmed_primary_blocks_failover_of_other_groups_on_same_hosts() {
    let mut fixture = EngineFixture::new();
    let shop: GroupName = name("shop");
    let definition = definition(&["db1", "db2"]);
    fixture.propose(LogCommand::DefineGroup { group: shop.clone(), definition, as_before: None });
    recover(&mut fixture);
    assert_eq!(confirm(&mut fixture, "db1"), "done");
    let start = |fixture: &mut EngineFixture, step| {
        let plan = fixture.plan(vec![vec![step]]);
        let blocker = start_blocker(&fixture.state, &plan);
        let answer = fixture.try_start(plan);
        (code(&answer).to_owned(), blocker.map(|fault| fault.message))
    };
    let expected =
        "h1 receives no updates for pom until the primary of shop, which shares this host, is confirmed.".to_owned();
    assert_eq!(start(&mut fixture, transfer("1", false)), ("BTN-0293".to_owned(), Some(expected)));
    assert_eq!(fixture.propose(LogCommand::ConfirmPrimary { group: shop, member: name("db1") }), ProposalResult::Done);
    assert_eq!(start(&mut fixture, transfer("1", false)), ("started".to_owned(), None));
}

/// A scheduled run must not start after disaster recovery, because the recovery may happen in the middle of an incident
/// or long after the backup was taken.
#[test]
fn scheduled_run_is_marked_missed_after_recovery() {
    let mut fixture = EngineFixture::new();
    let plan = fixture.plan(vec![vec![transfer("1", false)]]);
    let book =
        LogCommand::BookRun { at: fixture.now.plus(TimeSpan::from_secs(60)), inputs: [].into(), plan: Box::new(plan) };
    assert_eq!(fixture.propose(book), ProposalResult::Done);
    recover(&mut fixture);
    assert_eq!(confirm(&mut fixture, "db1"), "done");
    let scheduled = fixture.group().booking.clone().expect("the missed run stays visible");
    assert!(scheduled.missed.is_some_and(|why| why.starts_with("the coordinators were recovered")));
    let plan = fixture.plan(vec![vec![transfer("1", false)]]);
    let start = LogCommand::StartBooked { booking: scheduled.number, digest: plan.digest(), plan: Box::new(plan) };
    assert_eq!(code(&fixture.propose(start)), "BTN-0353");
}

/// The primary in the recovered state may no longer exist. The operator must then be able to apply a group file that
/// replaces that member.
#[test]
fn newer_group_file_is_accepted_while_primary_is_unconfirmed() {
    let mut fixture = EngineFixture::new();
    let newer = LogCommand::DefineGroup { group: group(), definition: definition(&["db2", "db3"]), as_before: None };
    assert_eq!(code(&fixture.propose(newer.clone())), "BTN-0113");
    recover(&mut fixture);
    assert_eq!(confirm(&mut fixture, "db3"), "BTN-0294");
    assert_eq!(code(&fixture.propose(newer)), "defined");
    assert_eq!((confirm(&mut fixture, "db3"), fixture.primary().0), ("done".to_owned(), "db3".to_owned()));
}

/// A group may be missing from the backup because it was created later. Its primary may also have changed since then,
/// but its group file still names the initial one. So when the file is applied again, an operator must confirm the real
/// primary.
#[test]
fn group_applied_after_disaster_recovery_starts_with_unconfirmed_primary() {
    let mut fixture = EngineFixture::new();
    let shop: GroupName = name("shop");
    let define = |fixture: &mut EngineFixture, group: &GroupName| {
        let definition = definition(&["db1", "db2"]);
        fixture.propose(LogCommand::DefineGroup { group: group.clone(), definition, as_before: None })
    };
    recover(&mut fixture);
    assert_eq!(define(&mut fixture, &shop), ProposalResult::Defined { revision: 1000 });
    let stored = &fixture.state.groups[&shop];
    assert_eq!((stored.epoch, stored.last_run, stored.unsettled), (Epoch(1000), 1000, Some(fixture.now)));
    fixture.advance_clock(1);
    let late = name("late");
    define(&mut fixture, &late);
    let blocks_assignments = |fixture: &EngineFixture, name: &GroupName| {
        fixture.state.groups[name].blocks_assignments(fixture.state.last_recovery)
    };
    assert_eq!(
        [group(), late].map(|name| blocks_assignments(&fixture, &name)),
        [true, false],
        "no host ever knew the later group"
    );
    let command = LogCommand::ConfirmPrimary { group: shop.clone(), member: name("db2") };
    assert_eq!(fixture.propose(command), ProposalResult::Done);
    assert_eq!(fixture.state.groups[&shop].primary, name("db2"));

    // A group that is created more than 30 days after the disaster recovery is treated as new and needs no
    // confirmation.
    fixture.advance_clock(31 * 86_400);
    let new = name("new");
    assert_eq!(define(&mut fixture, &new), ProposalResult::Defined { revision: 1 });
    assert_eq!(fixture.state.groups[&new].unsettled, None);
}

/// The backup shows a group as removed, but the group may have been recreated since. Telling its hosts of the removal
/// would make them stop fencing its services. An old primary could then run alongside the new one.
#[test]
fn disaster_recovery_forgets_hosts_of_removed_groups() {
    let mut fixture = EngineFixture::new();
    assert_eq!(fixture.propose(LogCommand::RemoveGroup { group: group() }), ProposalResult::Done);
    let hosts = |fixture: &EngineFixture| fixture.state.removed[&group()].hosts.len();
    assert_ne!(hosts(&fixture), 0);
    recover(&mut fixture);
    assert_eq!(hosts(&fixture), 0);
}

/// Regression test for a deadlock after disaster recovery. Aborting the run required a confirmed primary, confirming
/// the primary required a new group file, and applying that file required the run to end.
#[test]
fn group_with_unconfirmed_primary_accepts_new_member_during_run() {
    let (mut fixture, run) = recover_mid_run(EngineFixture::at_level(5), &["db1", "db2"]);
    let define = |fixture: &mut EngineFixture, members: &[&str]| {
        let definition = definition(members);
        code(&fixture.define(definition)).to_owned()
    };
    assert_eq!(
        define(&mut fixture, &["db1", "db2", "db3"]),
        "BTN-0101",
        "adding members during a run requires feature level 6"
    );
    fixture.propose(LogCommand::RaiseLevel { level: FeatureLevel(6) });
    assert_eq!(define(&mut fixture, &["db1", "db3"]), "BTN-0101", "members cannot be removed during the run");
    assert_eq!([define(&mut fixture, &["db1", "db2", "db3"]), confirm(&mut fixture, "db3")], ["defined", "done"]);
    assert_eq!(define(&mut fixture, &["db1", "db2", "db3", "db4"]), "BTN-0101", "from now on the run can be ended");
    assert_eq!((resume(&mut fixture, &run).as_str(), fixture.abort(&run)), ("BTN-0293", ProposalResult::Done));
    fixture.acknowledge(&run, "h2");
    assert_eq!((fixture.phase(&run), fixture.orders().as_str()), ("aborted", ""));
    assert_eq!(fixture.primary(), ("db3".to_owned(), Epoch(1001)));
}

/// Disaster recovery advances the group's epoch past that of an aborted run. The changes that the run left on the hosts
/// still exist, so the run must stay unresolved.
#[test]
fn aborted_run_still_needs_cleanup_after_disaster_recovery() {
    let mut fixture = EngineFixture::new();
    let run = fixture.start_steps([action_step("1", &["h1"]), action_step("2", &["h2"])]);
    fixture.report(&run, "1@h1#1", Changed);
    fixture.report(&run, "2@h2#1", Failed);
    assert_eq!(fixture.abort(&run), ProposalResult::Done);
    let left = |fixture: &EngineFixture| fixture.state.unresolved_aborted_run(&group()).map(|run| run.id.clone());
    assert_eq!((fixture.phase(&run), left(&fixture)), ("aborted", Some(run.clone())));
    recover(&mut fixture);
    assert_eq!(left(&fixture), Some(run));
    fixture.advance_clock(60);
    assert_eq!(confirm(&mut fixture, "db2"), "done");
    assert_eq!(left(&fixture), None, "the role has moved since");
}

/// A lease recorded as ended may have been renewed in the Raft log entries that were lost. After disaster recovery, the
/// run must therefore wait for all leases again.
#[test]
fn disaster_recovery_discards_evidence_that_leases_ended() {
    let mut fixture = leased_at(FeatureLevel(5));
    let old_index = fixture.state.index;
    assert_eq!(confirm_holder(&mut fixture, "h1", old_index), ProposalResult::Done);
    let run = fixture.start_steps([transfer("1", false)]);
    let due = fixture.due().leases.remove(0);
    let (step, how) = (due.step, "it said so".to_owned());
    fixture.propose(LogCommand::EndLease { run: run.clone(), step, index: due.index, host: name("h1"), how });
    recover(&mut fixture);
    assert!(fixture.due().leases.is_empty());
    assert!(fixture.group().holding.is_empty());
    assert_eq!(
        confirm_holder(&mut fixture, "h1", old_index),
        ProposalResult::Already,
        "the confirmation predates the recovery"
    );
    assert_eq!([confirm(&mut fixture, "db1"), resume(&mut fixture, &run)], ["done", "BTN-0123"]);
    assert_eq!(fixture.retry(&run, None, None), ProposalResult::Done);
    assert_eq!(fixture.due().leases[0].hosts, [name("h1"), name("h2")]);
}

#[test]
fn recovery_commands_match_golden_files() {
    let fixture = EngineFixture::new();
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
        let author = ChangeAuthor { who: operator("anna"), when: fixture.now, why: "because".to_owned() };
        let bytes = codec::encode_proposal(&Proposal { author, request: None, command });
        assert_golden(file, &bytes);
        assert_eq!(codec::encode_proposal(&codec::decode_proposal(&bytes).expect("the encoded value decodes")), bytes);
    }
}

#[test]
fn lost_log_entries_invalidate_proof_of_synchronous_replication() {
    let mut before = EngineFixture::new();
    let proof = serde_json::json!({ "host": "h1", "system": "7", "timeline": 1, "standbys": ["h2"] });
    before.state.groups.get_mut(&group()).expect("the group").facts.insert("waited".to_owned(), proof);
    let generation = before.state.generation + 1;
    for command in [
        LogCommand::BeginAnew { generation, leap: 100, what: "a backup".to_owned(), provisional: false },
        LogCommand::DisputeGroup { group: group(), evidence: "h1 has seen epoch 2".to_owned() },
    ] {
        let mut fixture = before.clone();
        fixture.propose(command);
        assert!(baton_model::database::voided_proof_time(&fixture.group().facts).is_some());
    }
}
