//! Tests that the role of a leased group moves only after every host of the old primary has released its lease.

use std::collections::{BTreeMap, BTreeSet};

use baton_engine::{
    assign::{host_role, lease_holders, max_lease_validity},
    command::{GroupLeaseSettings, HostsWithUnchangedLeaseTerms, LogCommand, ProposalResult},
    level::FeatureLevel,
    state::{self, RunPhase, run::StepVerdict},
};
use baton_model::{
    assignment::HostRole,
    group::Lease,
    ids::{Epoch, HostName, RunId},
    time::TimeSpan,
};

use super::fixture::*;

fn leased() -> EngineFixture {
    leased_at(FeatureLevel::FIRST)
}

pub fn leased_at(level: FeatureLevel) -> EngineFixture {
    let mut world = EngineFixture::new();
    world.propose(LogCommand::RaiseLevel { level });
    let mut definition = definition(&["db1", "db2"]);
    let holders = BTreeMap::from([
        (name("db1"), BTreeSet::from([name("h1"), name("h2")])),
        (name("db2"), BTreeSet::from([name("h3")])),
    ]);
    let lease = Lease { lasts: TimeSpan::from_secs(10), stop_within: TimeSpan::from_secs(5) };
    definition.lease = Some(GroupLeaseSettings { lease, holders });
    let answer = world.propose(LogCommand::DefineGroup { group: group(), definition, as_before: None });
    assert!(matches!(answer, ProposalResult::Defined { .. }));
    world
}

fn end_lease(world: &mut EngineFixture, run: &RunId, index: u64, host: &str) -> ProposalResult {
    let (step, how) = (baton_model::ids::StepId("1".to_owned()), "it said so".to_owned());
    world.propose(LogCommand::EndLease { run: run.clone(), step, index, host: name(host), how })
}

fn part(world: &EngineFixture, member: &str) -> HostRole {
    host_role(&world.state, &group(), &world.state.groups[&group()], Some(&name(member)))
}

fn group_of(world: &EngineFixture) -> &state::Group {
    &world.state.groups[&group()]
}

/// Records a host as a confirmed lease holder. `index` is the Raft log index of the host's current role assignment.
pub fn confirm_holder(world: &mut EngineFixture, host: &str, index: u64) -> ProposalResult {
    let (host, epoch) = (name(host), group_of(world).epoch);
    world.propose(LogCommand::RecordHolding { group: group(), host, epoch, index: Some(index) })
}

pub fn unconfirm_holder(world: &mut EngineFixture, host: &str) -> ProposalResult {
    let (host, epoch) = (name(host), group_of(world).epoch);
    world.propose(LogCommand::DoubtHolding { group: group(), host, epoch, why: "it ran still".to_owned() })
}

/// Formats the confirmed and unconfirmed lease holders.
fn holder_status(world: &EngineFixture) -> String {
    let group = group_of(world);
    let names = |hosts: Vec<&HostName>| hosts.into_iter().map(HostName::as_str).collect::<Vec<_>>().join(" ");
    format!("{} / {}", names(group.holding.iter().collect()), names(group.doubted.keys().collect()))
}

#[test]
fn transfer_waits_until_all_old_primary_leases_end() {
    let mut world = leased();
    assert_eq!((part(&world, "db1"), part(&world, "db2")), (HostRole::Primary, HostRole::Standby));
    let run = world.start(vec![vec![transfer("1", false)], vec![action_step("2", &["h3"])]]);
    assert_eq!(world.state.groups[&group()].epoch, Epoch(1), "nothing has moved");
    assert_eq!(part(&world, "db1"), HostRole::Yielding);
    let due = world.due();
    assert_eq!(due.leases.len(), 1);
    assert!(due.orders.is_empty(), "what comes after the transfer is not ordered before it");
    let index = due.leases[0].index;
    assert_eq!(due.leases[0].hosts, [name("h1"), name("h2")]);
    assert_eq!(end_lease(&mut world, &run, index, "h1"), ProposalResult::Done);
    assert_eq!(world.due().leases[0].hosts, [name("h2")]);
    assert_eq!(
        end_lease(&mut world, &run, index, "h3"),
        ProposalResult::Already,
        "h3 holds nothing of the old primary"
    );
    assert_eq!(
        end_lease(&mut world, &run, index + 1, "h2"),
        ProposalResult::Already,
        "evidence for another wait is ignored"
    );
    assert_eq!(world.state.groups[&group()].epoch, Epoch(1));
    assert_eq!(end_lease(&mut world, &run, index, "h2"), ProposalResult::Done);
    assert_eq!(world.state.groups[&group()].epoch, Epoch(2));
    assert_eq!((part(&world, "db1"), part(&world, "db2")), (HostRole::Standby, HostRole::Primary));
    assert_eq!(world.due().orders.len(), 1);
}

#[test]
fn run_halts_when_wait_for_lease_expiry_times_out() {
    let mut world = leased();
    let run = world.start(vec![vec![transfer("1", false)]]);
    let index = world.due().leases[0].index;
    end_lease(&mut world, &run, index, "h1");
    world.advance_clock(3600);
    assert!(world.due().leases[0].give_up);
    let (step, why) = (baton_model::ids::StepId("1".to_owned()), "h2 still runs it".to_owned());
    world.propose(LogCommand::GiveUpLease { run: run.clone(), step, index, why });
    assert!(matches!(&world.run(&run).phase, RunPhase::Halted { why } if why.contains("h2 still runs it")));
    assert_eq!(part(&world, "db1"), HostRole::Primary, "the primary keeps serving while the run is halted");
    world.retry(&run, None, None);
    let again = world.due().leases[0].clone();
    assert!(again.index > index);
    assert_eq!(again.hosts, [name("h1"), name("h2")], "what had ended was renewed meanwhile");
    assert_eq!(end_lease(&mut world, &run, index, "h2"), ProposalResult::Already);
    assert!(matches!(world.run(&run).steps[&again.step].verdict, StepVerdict::AwaitsLease { .. }));
}

#[test]
fn abort_during_lease_wait_restores_primary_role() {
    let mut world = leased();
    let run = world.start(vec![vec![undoable("0", &["h1"])], vec![transfer("1", false)]]);
    world.report(&run, "0@h1#1", baton_model::outcome::TaskOutcome::Changed);
    let index = world.due().leases[0].index;
    assert_eq!(part(&world, "db1"), HostRole::Yielding);
    world.propose(LogCommand::AbortRun { run: run.clone() });
    assert_eq!(part(&world, "db1"), HostRole::Primary, "before any undo order is sent");
    assert!(world.due().leases.is_empty());
    assert_eq!(end_lease(&mut world, &run, index, "h1"), ProposalResult::Already);
    assert_eq!(end_lease(&mut world, &run, index, "h2"), ProposalResult::Already);
    assert_eq!(world.state.groups[&group()].epoch, Epoch(1));
}

#[test]
fn shortened_or_removed_lease_keeps_earlier_grants_valid() {
    let mut world = leased();
    let before = max_lease_validity(&world.state.groups[&group()]).expect("a lease");
    let mut shorter = (*world.state.groups[&group()].definition).clone();
    shorter.lease.as_mut().expect("a lease").lease.lasts = TimeSpan::from_secs(1);
    world.propose(LogCommand::DefineGroup { group: group(), definition: shorter.clone(), as_before: None });
    assert_eq!(max_lease_validity(&world.state.groups[&group()]), Some(before));
    let mut none = shorter.clone();
    none.lease = None;
    world.propose(LogCommand::DefineGroup { group: group(), definition: none, as_before: None });
    assert_eq!(max_lease_validity(&world.state.groups[&group()]), Some(before));
    let run = world.start(vec![vec![transfer("1", false)]]);
    let index = world.due().leases[0].index;
    assert_eq!(world.due().leases[0].hosts, [name("h1"), name("h2")], "they may hold what they were promised");
    end_lease(&mut world, &run, index, "h1");
    end_lease(&mut world, &run, index, "h2");
    assert_eq!(world.state.groups[&group()].epoch, Epoch(2));
    assert_eq!(max_lease_validity(&world.state.groups[&group()]), None, "nothing was promised in this epoch");
    assert_eq!(lease_holders(&world.state.groups[&group()]).count(), 0);
}

#[test]
fn group_redefinition_cannot_remove_lease_holder_or_move_primary() {
    let mut world = leased();
    let mut without = (*world.state.groups[&group()].definition).clone();
    without.hosts.remove(&name::<baton_model::ids::HostName>("h1"));
    let fault = world.propose(LogCommand::DefineGroup { group: group(), definition: without, as_before: None });
    assert_eq!(code(&fault), "BTN-0185");
    let mut swapped = (*world.state.groups[&group()].definition).clone();
    let rule = swapped.lease.as_mut().expect("a lease");
    rule.holders.insert(name("db2"), BTreeSet::from([name("h1")]));
    let fault = world.propose(LogCommand::DefineGroup { group: group(), definition: swapped, as_before: None });
    assert_eq!(code(&fault), "BTN-0185");
    let mut definition = (*world.state.groups[&group()].definition).clone();
    world.propose(LogCommand::RemoveGroup { group: group() });
    definition.first_primary = name("db2");
    let again = LogCommand::DefineGroup { group: group(), definition: definition.clone(), as_before: None };
    assert_eq!(code(&world.propose(again)), "BTN-0186");
    definition.first_primary = name("db1");
    assert!(matches!(
        world.propose(LogCommand::DefineGroup { group: group(), definition, as_before: None }),
        ProposalResult::Defined { .. }
    ));
}

#[test]
fn confirmed_lease_holders_are_reset_when_epoch_or_lease_changes() {
    let mut world = leased();
    let hold = |world: &mut EngineFixture, host: &str, epoch| {
        world.propose(LogCommand::RecordHolding { group: group(), host: name(host), epoch: Epoch(epoch), index: None })
    };
    assert_eq!(hold(&mut world, "h1", 1), ProposalResult::Done);
    assert_eq!(hold(&mut world, "h1", 1), ProposalResult::Already);
    assert_eq!(hold(&mut world, "h3", 1), ProposalResult::Already, "it is no holder of the primary");
    assert_eq!(hold(&mut world, "h2", 2), ProposalResult::Already, "of another epoch");
    assert_eq!(world.state.groups[&group()].holding.len(), 1);
    let mut longer = (*world.state.groups[&group()].definition).clone();
    longer.lease.as_mut().expect("a lease").lease.lasts = TimeSpan::from_secs(60);
    world.propose(LogCommand::DefineGroup { group: group(), definition: longer, as_before: None });
    assert!(world.state.groups[&group()].holding.is_empty(), "no agent has confirmed the new lease");
}

#[test]
fn lease_override_skips_lease_wait_at_feature_level_1() {
    let mut world = leased();
    let mut plan = world.plan(vec![vec![transfer("1", false)]]);
    plan.overrides.insert("lease".to_owned(), "its power is off".to_owned());
    let command = LogCommand::StartRun { digest: plan.digest(), plan: Box::new(plan), acceptance: None, cause: None };
    assert!(matches!(world.propose(command), ProposalResult::Started { .. }));
    assert_eq!(world.state.groups[&group()].epoch, Epoch(2));
}

/// Automatic failover must still work for a primary that was unreachable while the group file changed, unless the new
/// file is stricter.
#[test]
fn group_update_keeps_lease_holders_whose_requirements_are_unchanged() {
    let mut world = leased_at(FeatureLevel(3));
    let first = group_of(&world).defined;
    for host in ["h1", "h2"] {
        assert_eq!(confirm_holder(&mut world, host, first), ProposalResult::Done);
    }
    let change = |world: &mut EngineFixture, defined: u64, hosts: &[&str]| {
        let mut definition = (*group_of(world).definition).clone();
        definition.source.text.push('!');
        let as_before =
            Some(HostsWithUnchangedLeaseTerms { defined, hosts: hosts.iter().map(|host| name(host)).collect() });
        world.propose(LogCommand::DefineGroup { group: group(), definition, as_before });
        holder_status(world)
    };
    assert_eq!(change(&mut world, first, &["h1", "h2", "h3"]), "h1 h2 / ", "another description");
    let second = group_of(&world).defined;
    assert_eq!(change(&mut world, second, &["h1", "h3"]), "h1 / h2", "one more component on h2");
    assert_eq!(confirm_holder(&mut world, "h2", second), ProposalResult::Already, "said before it heard of that");
    let third = group_of(&world).defined;
    assert_eq!(confirm_holder(&mut world, "h2", third), ProposalResult::Done);
    assert_eq!(holder_status(&world), "h1 h2 / ");
    assert_eq!(
        change(&mut world, second, &["h1", "h2", "h3"]),
        " / h1 h2",
        "compared with a file that was not the last"
    );
}

#[test]
fn unconfirmed_lease_holder_stays_unconfirmed_until_it_reports_again() {
    let mut world = leased_at(FeatureLevel(3));
    let index = group_of(&world).defined;
    confirm_holder(&mut world, "h1", index);
    assert_eq!(
        [unconfirm_holder(&mut world, "h1"), unconfirm_holder(&mut world, "h1")],
        [ProposalResult::Done, ProposalResult::Already]
    );
    assert_eq!(unconfirm_holder(&mut world, "h3"), ProposalResult::Already, "it is no holder of the primary");
    assert_eq!(
        unconfirm_holder(&mut world, "h2"),
        ProposalResult::Done,
        "it was never heard, and now it is known why that stays so"
    );
    assert_eq!(holder_status(&world), " / h1 h2");
    assert_eq!(
        [confirm_holder(&mut world, "h1", index), confirm_holder(&mut world, "h1", index)],
        [ProposalResult::Done, ProposalResult::Already]
    );
    assert_eq!(holder_status(&world), "h1 / h2");
    let run = world.start(vec![vec![transfer("1", false)]]);
    let since = world.due().leases[0].index;
    end_lease(&mut world, &run, since, "h1");
    end_lease(&mut world, &run, since, "h2");
    assert_eq!(holder_status(&world), " / ", "another epoch");
}

#[test]
fn role_transfer_waits_again_when_exclusive_component_restarts() {
    let mut world = leased_at(FeatureLevel(3));
    let run = world.start(vec![vec![transfer("1", false)]]);
    let index = world.due().leases[0].index;
    let reopen = |world: &mut EngineFixture, index| {
        let (step, why) = (baton_model::ids::StepId("1".to_owned()), "it runs again".to_owned());
        world.propose(LogCommand::ReopenLease { run: run.clone(), step, index, host: name("h1"), why })
    };
    assert_eq!(reopen(&mut world, index), ProposalResult::Already, "it had not ended");
    end_lease(&mut world, &run, index, "h1");
    assert_eq!(world.due().leases[0].ended, [name("h1")]);
    assert_eq!(reopen(&mut world, index + 1), ProposalResult::Already, "of another wait");
    assert_eq!(reopen(&mut world, index), ProposalResult::Done);
    end_lease(&mut world, &run, index, "h2");
    assert_eq!(group_of(&world).epoch, Epoch(1));
    end_lease(&mut world, &run, index, "h1");
    assert_eq!(group_of(&world).epoch, Epoch(2));
}

#[test]
fn lease_override_during_wait_covers_only_unreachable_hosts() {
    let mut world = leased_at(FeatureLevel(3));
    let run = world.start(vec![vec![transfer("1", false)]]);
    assert_eq!(world.due().leases[0].overridden, None);
    assert_eq!(
        world.propose(LogCommand::OverrideGuard { run: run.clone(), guard: "lease".to_owned() }),
        ProposalResult::Done
    );
    let due = world.due().leases[0].clone();
    assert_eq!(due.overridden.as_deref(), Some("because"));
    assert_eq!(group_of(&world).epoch, Epoch(1), "connected hosts must still report that they have stopped");
    for host in ["h1", "h2"] {
        end_lease(&mut world, &run, due.index, host);
    }
    assert_eq!(group_of(&world).epoch, Epoch(2));
    let refused = world.propose(LogCommand::OverrideGuard { run, guard: "lease".to_owned() });
    assert_eq!(code(&refused), "BTN-0127", "it is over");

    let mut older = leased();
    let run = older.start(vec![vec![transfer("1", false)]]);
    let refused = older.propose(LogCommand::OverrideGuard { run, guard: "lease".to_owned() });
    assert_eq!(code(&refused), "BTN-0138", "coordinators of two versions must say the same");
}

#[test]
fn removed_lease_is_forgotten_after_it_expires() {
    let mut world = leased_at(FeatureLevel(3));
    let mut definition = (*group_of(&world).definition).clone();
    definition.lease = None;
    let before = group_of(&world).defined;
    world.propose(LogCommand::DefineGroup { group: group(), definition, as_before: None });
    let forget =
        |world: &mut EngineFixture, defined| world.propose(LogCommand::ForgetLease { group: group(), defined });
    assert_eq!(forget(&mut world, before), ProposalResult::Already, "a file has come since");
    let defined = group_of(&world).defined;
    assert_eq!(lease_holders(group_of(&world)).count(), 2);
    assert_eq!(
        [forget(&mut world, defined), forget(&mut world, defined)],
        [ProposalResult::Done, ProposalResult::Already]
    );
    assert_eq!(lease_holders(group_of(&world)).count(), 0);
    world.start(vec![vec![transfer("1", false)]]);
    assert_eq!(group_of(&world).epoch, Epoch(2), "the transfer waits for no host");
}
