//! Tests that in a group with a lease, the primary role moves only after the lease has ended on every host of the old
//! primary.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::{
    assign::host_role,
    command::{GroupLeaseSettings, HostsWithUnchangedLeaseRequirements, LogCommand, ProposalResult},
    lease::{lease_holders, max_lease_validity},
    level::FeatureLevel,
    state::{RunPhase, run::StepStatus},
};
use baton_model::{
    assignment::HostRole,
    group::Lease,
    ids::{Epoch, HostName, RunId},
    time::TimeSpan,
};

use super::fixture::*;

fn leased() -> EngineFixture {
    leased_at(FeatureLevel::SUPPORTED)
}

pub fn leased_at(level: FeatureLevel) -> EngineFixture {
    let mut fixture = EngineFixture::at_level(level.0);
    let mut definition = definition(&["db1", "db2"]);
    let holders = BTreeMap::from([
        (name("db1"), BTreeSet::from([name("h1"), name("h2")])),
        (name("db2"), BTreeSet::from([name("h3")])),
    ]);
    let lease = Lease { lasts: TimeSpan::from_secs(10), stop_within: TimeSpan::from_secs(5) };
    definition.lease = Some(GroupLeaseSettings { lease, holders });
    let answer = fixture.define(definition);
    assert!(matches!(answer, ProposalResult::Defined { .. }));
    fixture
}

fn end_lease(fixture: &mut EngineFixture, run: &RunId, index: u64, host: &str) -> ProposalResult {
    let (step, how) = (baton_model::ids::StepId("1".to_owned()), "it said so".to_owned());
    fixture.propose(LogCommand::EndLease { run: run.clone(), step, index, host: name(host), how })
}

fn role_of(fixture: &EngineFixture, member: &str) -> HostRole {
    host_role(&fixture.state, &group(), fixture.group(), Some(&name(member)))
}

/// Records that a host's agent has acknowledged the lease, so that the host is trusted to fence itself. `index` is the
/// Raft log index of the role assignment that the agent received.
pub fn confirm_holder(fixture: &mut EngineFixture, host: &str, index: u64) -> ProposalResult {
    let (host, epoch) = (name(host), fixture.group().epoch);
    fixture.propose(LogCommand::RecordHolding { group: group(), host, epoch, index: Some(index) })
}

pub fn unconfirm_holder(fixture: &mut EngineFixture, host: &str) -> ProposalResult {
    let (host, epoch) = (name(host), fixture.group().epoch);
    fixture.propose(LogCommand::DoubtHolding { group: group(), host, epoch, why: "it ran still".to_owned() })
}

/// Lists the hosts that are trusted to fence themselves, then those that are not, such as `h1 / h2`.
fn holder_status(fixture: &EngineFixture) -> String {
    let group = fixture.group();
    let names = |hosts: Vec<&HostName>| hosts.into_iter().map(HostName::as_str).collect::<Vec<_>>().join(" ");
    format!("{} / {}", names(group.holding.iter().collect()), names(group.doubted.keys().collect()))
}

#[test]
fn role_transfer_waits_until_old_primary_leases_have_ended() {
    let mut fixture = leased();
    assert_eq!((role_of(&fixture, "db1"), role_of(&fixture, "db2")), (HostRole::Primary, HostRole::Standby));
    let run = fixture.start_steps([transfer("1", false), action_step("2", &["h3"])]);
    assert_eq!(fixture.group().epoch, Epoch(1), "nothing has moved");
    assert_eq!(role_of(&fixture, "db1"), HostRole::Yielding);
    let due = fixture.due();
    assert_eq!(due.leases.len(), 1);
    assert!(due.orders.is_empty(), "later steps wait for the transfer");
    let index = due.leases[0].index;
    assert_eq!(due.leases[0].hosts, [name("h1"), name("h2")]);
    assert_eq!(end_lease(&mut fixture, &run, index, "h1"), ProposalResult::Done);
    assert_eq!(fixture.due().leases[0].hosts, [name("h2")]);
    assert_eq!(
        end_lease(&mut fixture, &run, index, "h3"),
        ProposalResult::Already,
        "h3 is not a lease holder of the old primary"
    );
    assert_eq!(
        end_lease(&mut fixture, &run, index + 1, "h2"),
        ProposalResult::Already,
        "evidence for another wait is ignored"
    );
    assert_eq!(fixture.group().epoch, Epoch(1));
    assert_eq!(end_lease(&mut fixture, &run, index, "h2"), ProposalResult::Done);
    assert_eq!(fixture.group().epoch, Epoch(2));
    assert_eq!((role_of(&fixture, "db1"), role_of(&fixture, "db2")), (HostRole::Standby, HostRole::Primary));
    assert_eq!(fixture.due().orders.len(), 1);
}

#[test]
fn run_halts_when_wait_for_lease_expiry_times_out() {
    let mut fixture = leased();
    let run = fixture.start_steps([transfer("1", false)]);
    let index = fixture.due().leases[0].index;
    end_lease(&mut fixture, &run, index, "h1");
    fixture.advance_clock(3600);
    assert!(fixture.due().leases[0].give_up);
    let (step, why) = (baton_model::ids::StepId("1".to_owned()), "h2 still runs it".to_owned());
    fixture.propose(LogCommand::GiveUpLease { run: run.clone(), step, index, why });
    assert!(matches!(&fixture.run(&run).phase, RunPhase::Halted { why } if why.contains("h2 still runs it")));
    assert_eq!(role_of(&fixture, "db1"), HostRole::Primary, "the primary keeps serving while the run is halted");
    fixture.retry(&run, None, None);
    let again = fixture.due().leases[0].clone();
    assert!(again.index > index);
    assert_eq!(again.hosts, [name("h1"), name("h2")], "ended leases may have been renewed during the halt");
    assert_eq!(end_lease(&mut fixture, &run, index, "h2"), ProposalResult::Already);
    assert!(matches!(fixture.run(&run).steps[&again.step].verdict, StepStatus::AwaitsLease { .. }));
}

#[test]
fn abort_while_waiting_for_lease_expiry_keeps_old_primary() {
    let mut fixture = leased();
    let run = fixture.start_steps([undoable("0", &["h1"]), transfer("1", false)]);
    fixture.report(&run, "0@h1#1", baton_model::outcome::TaskOutcome::Changed);
    let index = fixture.due().leases[0].index;
    assert_eq!(role_of(&fixture, "db1"), HostRole::Yielding);
    fixture.propose(LogCommand::AbortRun { run: run.clone() });
    assert_eq!(role_of(&fixture, "db1"), HostRole::Primary, "before any undo order is sent");
    assert!(fixture.due().leases.is_empty());
    assert_eq!(end_lease(&mut fixture, &run, index, "h1"), ProposalResult::Already);
    assert_eq!(end_lease(&mut fixture, &run, index, "h2"), ProposalResult::Already);
    assert_eq!(fixture.group().epoch, Epoch(1));
}

#[test]
fn shortening_or_removing_lease_keeps_already_granted_leases_valid() {
    let mut fixture = leased();
    let before = max_lease_validity(fixture.group()).expect("a lease");
    fixture.redefine(|shorter| shorter.lease.as_mut().expect("a lease").lease.lasts = TimeSpan::from_secs(1));
    assert_eq!(max_lease_validity(fixture.group()), Some(before));
    fixture.redefine(|definition| definition.lease = None);
    assert_eq!(max_lease_validity(fixture.group()), Some(before));
    let run = fixture.start_steps([transfer("1", false)]);
    let index = fixture.due().leases[0].index;
    assert_eq!(fixture.due().leases[0].hosts, [name("h1"), name("h2")], "leases granted earlier may still be valid");
    end_lease(&mut fixture, &run, index, "h1");
    end_lease(&mut fixture, &run, index, "h2");
    assert_eq!(fixture.group().epoch, Epoch(2));
    assert_eq!(max_lease_validity(fixture.group()), None, "no lease was granted in this epoch");
    assert_eq!(lease_holders(fixture.group()).count(), 0);
}

#[test]
fn group_redefinition_cannot_remove_lease_holder_or_move_primary() {
    let mut fixture = leased();
    let mut without = (*fixture.group().definition).clone();
    without.hosts.remove(&name::<baton_model::ids::HostName>("h1"));
    let fault = fixture.define(without);
    assert_eq!(code(&fault), "BTN-0185");
    let mut swapped = (*fixture.group().definition).clone();
    let rule = swapped.lease.as_mut().expect("a lease");
    rule.holders.insert(name("db2"), BTreeSet::from([name("h1")]));
    let fault = fixture.define(swapped);
    assert_eq!(code(&fault), "BTN-0185");
    let mut definition = (*fixture.group().definition).clone();
    fixture.propose(LogCommand::RemoveGroup { group: group() });
    definition.first_primary = name("db2");
    let again = LogCommand::DefineGroup { group: group(), definition: definition.clone(), as_before: None };
    assert_eq!(code(&fixture.propose(again)), "BTN-0186");
    definition.first_primary = name("db1");
    assert!(matches!(fixture.define(definition), ProposalResult::Defined { .. }));
}

#[test]
fn lease_confirmations_are_cleared_when_epoch_or_lease_changes() {
    let mut fixture = leased_at(FeatureLevel::FIRST);
    let hold = |fixture: &mut EngineFixture, host: &str, epoch| {
        let epoch = Epoch(epoch);
        fixture.propose(LogCommand::RecordHolding { group: group(), host: name(host), epoch, index: None })
    };
    assert_eq!(hold(&mut fixture, "h1", 1), ProposalResult::Done);
    assert_eq!(hold(&mut fixture, "h1", 1), ProposalResult::Already);
    assert_eq!(hold(&mut fixture, "h3", 1), ProposalResult::Already, "h3 is not a lease holder of the primary");
    assert_eq!(hold(&mut fixture, "h2", 2), ProposalResult::Already, "a confirmation for another epoch is ignored");
    assert_eq!(fixture.group().holding.len(), 1);
    fixture.redefine(|longer| longer.lease.as_mut().expect("a lease").lease.lasts = TimeSpan::from_secs(60));
    assert!(fixture.group().holding.is_empty(), "no agent has confirmed the new lease");
}

#[test]
fn operator_override_skips_waiting_for_lease_at_feature_level_1() {
    let mut fixture = leased_at(FeatureLevel::FIRST);
    let mut plan = fixture.plan(vec![vec![transfer("1", false)]]);
    plan.overrides.insert("lease".to_owned(), "its power is off".to_owned());
    assert!(matches!(fixture.try_start(plan), ProposalResult::Started { .. }));
    assert_eq!(fixture.group().epoch, Epoch(2));
}

/// A host stays trusted to fence itself after a group file update, unless its lease requirements became stricter.
/// Without this, a primary that was unreachable during the update would never count as fenced, and automatic failover
/// could not proceed.
#[test]
fn unaffected_hosts_need_not_confirm_lease_again_after_group_update() {
    let mut fixture = leased();
    let first = fixture.group().defined;
    for host in ["h1", "h2"] {
        assert_eq!(confirm_holder(&mut fixture, host, first), ProposalResult::Done);
    }
    let change = |fixture: &mut EngineFixture, defined: u64, hosts: &[&str]| {
        let mut definition = (*fixture.group().definition).clone();
        definition.source.text.push('!');
        let as_before =
            Some(HostsWithUnchangedLeaseRequirements { defined, hosts: hosts.iter().map(|host| name(host)).collect() });
        fixture.propose(LogCommand::DefineGroup { group: group(), definition, as_before });
        holder_status(fixture)
    };
    assert_eq!(change(&mut fixture, first, &["h1", "h2", "h3"]), "h1 h2 / ", "no lease requirement changed");
    let second = fixture.group().defined;
    assert_eq!(change(&mut fixture, second, &["h1", "h3"]), "h1 / h2", "one more component on h2");
    assert_eq!(
        confirm_holder(&mut fixture, "h2", second),
        ProposalResult::Already,
        "the confirmation predates the update"
    );
    let third = fixture.group().defined;
    assert_eq!(confirm_holder(&mut fixture, "h2", third), ProposalResult::Done);
    assert_eq!(holder_status(&fixture), "h1 h2 / ");
    assert_eq!(
        change(&mut fixture, second, &["h1", "h2", "h3"]),
        " / h1 h2",
        "compared with a file that was not the last"
    );
}

#[test]
fn host_must_confirm_lease_again_after_its_confirmation_is_withdrawn() {
    let mut fixture = leased();
    let index = fixture.group().defined;
    confirm_holder(&mut fixture, "h1", index);
    assert_eq!(
        [unconfirm_holder(&mut fixture, "h1"), unconfirm_holder(&mut fixture, "h1")],
        [ProposalResult::Done, ProposalResult::Already]
    );
    assert_eq!(
        unconfirm_holder(&mut fixture, "h3"),
        ProposalResult::Already,
        "h3 is not a lease holder of the primary"
    );
    assert_eq!(
        unconfirm_holder(&mut fixture, "h2"),
        ProposalResult::Done,
        "the reason is recorded even for a host that was never confirmed"
    );
    assert_eq!(holder_status(&fixture), " / h1 h2");
    assert_eq!(
        [confirm_holder(&mut fixture, "h1", index), confirm_holder(&mut fixture, "h1", index)],
        [ProposalResult::Done, ProposalResult::Already]
    );
    assert_eq!(holder_status(&fixture), "h1 / h2");
    let run = fixture.start_steps([transfer("1", false)]);
    let since = fixture.due().leases[0].index;
    end_lease(&mut fixture, &run, since, "h1");
    end_lease(&mut fixture, &run, since, "h2");
    assert_eq!(holder_status(&fixture), " / ", "another epoch");
}

#[test]
fn role_transfer_waits_again_if_service_restarts_on_old_primary() {
    let mut fixture = leased();
    let run = fixture.start_steps([transfer("1", false)]);
    let index = fixture.due().leases[0].index;
    let reopen = |fixture: &mut EngineFixture, index| {
        let (step, why) = (baton_model::ids::StepId("1".to_owned()), "it runs again".to_owned());
        fixture.propose(LogCommand::ReopenLease { run: run.clone(), step, index, host: name("h1"), why })
    };
    assert_eq!(reopen(&mut fixture, index), ProposalResult::Already, "it had not ended");
    end_lease(&mut fixture, &run, index, "h1");
    assert_eq!(fixture.due().leases[0].ended, [name("h1")]);
    assert_eq!(reopen(&mut fixture, index + 1), ProposalResult::Already, "a report for another wait is ignored");
    assert_eq!(reopen(&mut fixture, index), ProposalResult::Done);
    end_lease(&mut fixture, &run, index, "h2");
    assert_eq!(fixture.group().epoch, Epoch(1));
    end_lease(&mut fixture, &run, index, "h1");
    assert_eq!(fixture.group().epoch, Epoch(2));
}

#[test]
fn overriding_lease_check_still_waits_for_connected_hosts() {
    let mut fixture = leased();
    let run = fixture.start_steps([transfer("1", false)]);
    assert_eq!(fixture.due().leases[0].overridden, None);
    assert_eq!(
        fixture.propose(LogCommand::OverrideGuard { run: run.clone(), guard: "lease".to_owned() }),
        ProposalResult::Done
    );
    let due = fixture.due().leases[0].clone();
    assert_eq!(due.overridden.as_deref(), Some("because"));
    assert_eq!(fixture.group().epoch, Epoch(1), "connected hosts must still report that they have stopped");
    for host in ["h1", "h2"] {
        end_lease(&mut fixture, &run, due.index, host);
    }
    assert_eq!(fixture.group().epoch, Epoch(2));
    let refused = fixture.propose(LogCommand::OverrideGuard { run, guard: "lease".to_owned() });
    assert_eq!(code(&refused), "BTN-0127", "the run has finished");

    let mut older = leased_at(FeatureLevel::FIRST);
    let run = older.start_steps([transfer("1", false)]);
    let refused = older.propose(LogCommand::OverrideGuard { run, guard: "lease".to_owned() });
    assert_eq!(code(&refused), "BTN-0138", "feature level 1 must behave like older coordinators");
}

#[test]
fn removed_lease_stops_delaying_role_transfer_once_expired() {
    let mut fixture = leased();
    let before = fixture.group().defined;
    fixture.redefine(|definition| definition.lease = None);
    let forget =
        |fixture: &mut EngineFixture, defined| fixture.propose(LogCommand::ForgetLease { group: group(), defined });
    assert_eq!(forget(&mut fixture, before), ProposalResult::Already, "a newer group file was applied");
    let defined = fixture.group().defined;
    assert_eq!(lease_holders(fixture.group()).count(), 2);
    assert_eq!(
        [forget(&mut fixture, defined), forget(&mut fixture, defined)],
        [ProposalResult::Done, ProposalResult::Already]
    );
    assert_eq!(lease_holders(fixture.group()).count(), 0);
    fixture.start_steps([transfer("1", false)]);
    assert_eq!(fixture.group().epoch, Epoch(2), "the transfer waits for no host");
}
