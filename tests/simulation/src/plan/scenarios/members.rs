//! Generates scenarios that change the coordinator cluster's membership. A coordinator is replaced, added or removed,
//! or loses its disk.
//!
//! There are also two kinds of disaster. In one, a coordinator forces a quorum because the others are lost, or believed
//! lost. In the other, all disks are lost and a coordinator restores a backup.
//!
//! During each scenario, a coordinator (usually the leader) loses power at its Nth disk sync. Trying every N covers
//! every point at which a coordinator can crash between two Raft log entries.

use super::{FaultScenario, InjectedFault, ScenarioBuilder, others};
use crate::{coordinator, operator::OperatorCommand, product, random_streams::NamedRandomStream};

/// The lowest seed whose simulation may change the cluster's membership. A membership change adds minutes of simulated
/// time, which is too slow for the regular test suite. That suite (`tests/run`) uses only lower seeds.
const FIRST_MEMBERSHIP_SEED: u64 = 100;
/// One in this many simulations changes the cluster's membership, not counting simulations that already have another
/// scenario.
const ONE_IN: u64 = 2;
/// The number of kinds of membership scenario.
///
/// The kinds from `FIRST_EXCLUSIVE_KIND` up lose a majority of the coordinators. No random faults are added to those,
/// because Baton gives no guarantees for data that is lost with the majority.
const KINDS: u64 = 6;
const FIRST_EXCLUSIVE_KIND: u64 = 3;
/// The seed picks one of a coordinator's first `SYNCS` disk syncs for the power cut. A membership change may make more
/// syncs than that. To test a power cut at every one, run `cargo sim --entries`.
const SYNCS: u64 = 40;
/// A disk sync number that no simulation reaches, so a power cut scheduled for it never happens.
const NEVER: u64 = 1 << 40;
/// Ticks until a new leader is elected and known to all nodes.
const ELECTION_TICKS: u64 = 300;
/// Ticks until a membership change completes, even if a coordinator crashes during it.
const CHANGE_TICKS: u64 = 4_000;
/// The number of ticks until all lease-protected services have stopped and all dispatched tasks have finished.
const QUIESCE_TICKS: u64 = 3_500;
/// How many ticks the two lost coordinators stay down in a force-quorum scenario. This is long enough for force-quorum
/// to complete.
const OUTAGE_TICKS: u64 = 8_500;

/// Says which coordinator leads, which leaves and which crashes in a membership scenario. Force-quorum scenarios ignore
/// this: their survivor is always `c3`.
#[derive(Debug, Clone, Copy)]
struct CoordinatorRolesInScenario {
    leader: &'static str,
    /// The coordinator that is replaced or removed, or loses its disk.
    leaving: &'static str,
    /// The coordinator whose power is cut.
    crashing: &'static str,
}

/// The tested combinations of which coordinator leads, which leaves the cluster, and which crashes. If the leader is
/// the one that leaves, it hands leadership to the first remaining coordinator beforehand.
static ROLE_ASSIGNMENTS: [CoordinatorRolesInScenario; 3] = [
    CoordinatorRolesInScenario { leader: "c2", leaving: "c3", crashing: "c2" },
    CoordinatorRolesInScenario { leader: "c2", leaving: "c2", crashing: "c1" },
    CoordinatorRolesInScenario { leader: "c2", leaving: "c2", crashing: "c2" },
];

/// Generates the membership scenario for a seed. Uses its own random stream, so it does not affect the rest of the
/// plan.
pub(super) fn generate(seed: u64) -> FaultScenario {
    let mut rng = NamedRandomStream::of(seed, &["members"]);
    if seed < FIRST_MEMBERSHIP_SEED || !rng.one_in(ONE_IN) {
        return FaultScenario::default();
    }
    let (kind, sync) = (rng.up_to(KINDS - 1), rng.between(1, SYNCS));
    let exclusive = kind >= FIRST_EXCLUSIVE_KIND || rng.one_in(2);
    let leads = *rng.pick(&coordinator::NAMES[1..]);
    let &leaves = rng.pick(&coordinator::NAMES);
    let roles = CoordinatorRolesInScenario { leader: leads, leaving: leaves, crashing: leads };
    FaultScenario { exclusive, ..of_kind(kind, sync, roles, rng) }
}

/// Returns a seed and a scenario for every kind of membership change, with every entry of `ROLE_ASSIGNMENTS` that
/// applies to it. No coordinator crashes, because the power cut is scheduled for a disk sync that is never reached.
pub(in crate::plan) fn undisturbed() -> impl Iterator<Item = (u64, FaultScenario)> {
    let all = (0..KINDS).flat_map(|kind| role_assignments(kind).iter().map(move |roles| (kind, *roles)));
    (FIRST_MEMBERSHIP_SEED..).zip(all).map(|(seed, (kind, roles))| {
        let rng = NamedRandomStream::of(seed, &["members"]);
        (seed, of_kind(kind, NEVER, roles, rng))
    })
}

fn role_assignments(kind: u64) -> &'static [CoordinatorRolesInScenario] {
    match kind {
        0..=2 => &ROLE_ASSIGNMENTS,
        _ => &ROLE_ASSIGNMENTS[..1],
    }
}

fn of_kind(kind: u64, sync: u64, roles: CoordinatorRolesInScenario, rng: NamedRandomStream) -> FaultScenario {
    let mut builder = ScenarioBuilder { begin: 300, events: Vec::new(), rng };
    let duration = match kind {
        0 => builder.replace_member(sync, roles),
        1 => builder.grow_and_shrink(sync, roles),
        2 => builder.empty_disk(sync, roles),
        3 => builder.majority_lost(sync),
        4 => builder.majority_presumed_lost(sync),
        _ => builder.restore_from_backup(sync),
    };
    let mut events = builder.events;
    events.sort_by_key(|event| event.tick);
    FaultScenario { events, exclusive: true, min_ticks: duration }
}

impl ScenarioBuilder {
    /// A new coordinator replaces another, possibly the leader, during a switchover.
    fn replace_member(&mut self, sync: u64, roles: CoordinatorRolesInScenario) -> u64 {
        let at = self.schedule_power_cut(sync, roles);
        self.fault(0, InjectedFault::Waits { who: "c4".to_owned() });
        self.operator_command(
            1,
            at,
            OperatorCommand::Start { group: "pair".to_owned(), runbook: "switchover".to_owned() },
        );
        self.change(at, "replace", &[roles.leaving, "c4"]);
        at + CHANGE_TICKS
    }

    /// The cluster grows to five coordinators, and shrinks to three again.
    fn grow_and_shrink(&mut self, sync: u64, roles: CoordinatorRolesInScenario) -> u64 {
        let at = self.schedule_power_cut(sync, roles);
        for name in coordinator::SPARE_COORDINATORS.map(str::to_owned) {
            self.fault(0, InjectedFault::Waits { who: name });
        }
        self.change(at, "add", &coordinator::SPARE_COORDINATORS);
        self.change(at + CHANGE_TICKS, "remove", &[roles.leaving, "c4"]);
        at + 2 * CHANGE_TICKS
    }

    /// A coordinator loses its disk, restarts and is re-added.
    fn empty_disk(&mut self, sync: u64, roles: CoordinatorRolesInScenario) -> u64 {
        let at = self.schedule_power_cut(sync, roles);
        self.replace_disk(at, roles.leaving)
    }

    /// Two coordinators are powered off and the third forces a quorum. The two then restart with their old disks.
    fn majority_lost(&mut self, sync: u64) -> u64 {
        let at = self.begin + self.rng.between(0, 300);
        for name in others("c3") {
            self.fault(at, InjectedFault::PowerCut { who: name, ticks: OUTAGE_TICKS });
        }
        let forced = at + self.rng.between(100, 1_000);
        self.fault(forced, InjectedFault::CutAtSync { who: "c3".to_owned(), n: sync, ticks: 200 });
        self.force_quorum(at, forced)
    }

    /// Scenario: an operator requests force-quorum on one coordinator, as if the other two were lost. In fact those two
    /// are only partitioned from the rest of the network, and still form a majority.
    fn majority_presumed_lost(&mut self, sync: u64) -> u64 {
        let at = self.begin + 300;
        self.fault(at, InjectedFault::Apart { whom: others("c3").collect(), ticks: OUTAGE_TICKS });
        self.fault(at, InjectedFault::CutAtSync { who: "c3".to_owned(), n: sync, ticks: 200 });
        let requested_at = self.begin + self.rng.up_to(200);
        self.force_quorum(at, requested_at)
    }

    /// Makes an operator run `baton cluster force-quorum` on coordinator `c3` at tick `requested_at`. The other two
    /// coordinators are unavailable from tick `at`. Returns the tick by which those two have rejoined with empty disks.
    fn force_quorum(&mut self, at: u64, requested_at: u64) -> u64 {
        let lost = others("c3").collect();
        self.operator_command(0, requested_at, OperatorCommand::GoOnAlone { who: "c3".to_owned(), gone: lost });
        self.resume_groups(at + QUIESCE_TICKS);
        // Give the other two coordinators empty disks, one at a time. If force-quorum never took effect, wiping both at
        // once would lose the data of a majority.
        let back = at + OUTAGE_TICKS + 1_500;
        others("c3").fold(back, |at, name| self.replace_disk(at, &name))
    }

    /// Scenario: a switchover happens after the last backup, and then all coordinators lose their disks. Coordinator
    /// `c3` restores the backup, and the other two rejoin the cluster.
    fn restore_from_backup(&mut self, sync: u64) -> u64 {
        self.operator_command(0, self.begin, OperatorCommand::BackUp);
        let run = self.begin + ELECTION_TICKS;
        self.operator_command(
            1,
            run,
            OperatorCommand::Start { group: "pair".to_owned(), runbook: "switchover".to_owned() },
        );
        let (at, ticks) = (run + self.rng.between(100, 2_000), self.rng.between(100, 500));
        self.fault(at, InjectedFault::CutAtSync { who: "c3".to_owned(), n: sync, ticks: 200 });
        self.fault(at, InjectedFault::LoseAllDisks { restored: "c3".to_owned(), ticks });
        self.resume_groups(at + QUIESCE_TICKS);
        let back = at + QUIESCE_TICKS + CHANGE_TICKS;
        self.change(back, "add", &["c1", "c2"]);
        back + CHANGE_TICKS
    }

    /// After a disaster recovery, makes the operators confirm each group's primary and start the primary-only services.
    fn resume_groups(&mut self, at: u64) {
        for group in product::GROUPS.map(str::to_owned) {
            self.operator_command(0, at, OperatorCommand::Mend { group });
        }
        for group in ["lone", "pair"].map(str::to_owned) {
            self.operator_command(1, at + 2_000, OperatorCommand::Start { group, runbook: "start".to_owned() });
        }
    }

    /// A coordinator loses its disk and is re-added. Returns the tick by which that is complete.
    fn replace_disk(&mut self, at: u64, name: &str) -> u64 {
        let off = self.rng.between(100, 500);
        self.fault(at, InjectedFault::LoseDisk { who: name.to_owned(), ticks: off });
        self.change(at + off + ELECTION_TICKS, "replace", &[name]);
        at + off + ELECTION_TICKS + CHANGE_TICKS
    }

    /// Transfers leadership to the coordinator `roles.leader`. Then schedules a power cut for the coordinator
    /// `roles.crashing`, at its disk sync number `sync`. Returns the tick from which its syncs are counted.
    fn schedule_power_cut(&mut self, sync: u64, roles: CoordinatorRolesInScenario) -> u64 {
        self.operator_command(0, self.begin, OperatorCommand::Lead { to: roles.leader.to_owned() });
        let at = self.begin + ELECTION_TICKS;
        let ticks = self.rng.between(100, 1_500);
        self.fault(at, InjectedFault::CutAtSync { who: roles.crashing.to_owned(), n: sync, ticks });
        at
    }

    fn change(&mut self, at: u64, verb: &str, names: &[&str]) {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        self.operator_command(0, at, OperatorCommand::Change { verb: verb.to_owned(), names });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{PlannedEventKind, SimulationPlan};

    #[test]
    fn each_membership_change_scenario_schedules_exactly_one_power_cut() {
        let cuts = |plan: &SimulationPlan| -> Vec<u64> {
            let cuts = plan.events.iter().filter_map(|event| match &event.what {
                PlannedEventKind::Fault(InjectedFault::CutAtSync { n, .. }) => Some(*n),
                _ => None,
            });
            cuts.collect()
        };
        let plans = SimulationPlan::undisturbed();
        assert_eq!(plans.len(), (0..KINDS).map(|kind| role_assignments(kind).len()).sum::<usize>());
        for plan in &plans {
            assert_eq!((cuts(plan), cuts(&plan.cut_at(7))), (vec![NEVER], vec![7]));
            assert!(plan.changes() > 0 && plan.events.is_sorted_by_key(|event| event.tick));
            assert!(plan.events.iter().all(|event| event.tick < plan.ticks), "{plan:?}");
        }
        let restored = |plan: &&SimulationPlan| {
            plan.events
                .iter()
                .any(|event| matches!(event.what, PlannedEventKind::Fault(InjectedFault::LoseAllDisks { .. })))
        };
        assert_eq!(plans.iter().filter(restored).count(), 1);
        assert!((1..FIRST_MEMBERSHIP_SEED).all(|seed| generate(seed).events.is_empty()));
        assert!((FIRST_MEMBERSHIP_SEED..2_000).any(|seed| generate(seed).min_ticks > 0));
    }
}
