use baton_model::group::Lease;
use proptest::prelude::*;

use super::*;

/// Returns a primary-only (exclusive) component for tests. A host holds a lease only if it has such a component.
pub(crate) fn exclusive() -> baton_model::assignment::AssignedComponent {
    baton_model::assignment::AssignedComponent {
        component: "worker".parse().expect("a name"),
        probe: Err(baton_model::outcome::Fault::new("BTN-0174", "no", "")),
        every: TimeSpan(1_000),
        timeout: TimeSpan(1_000),
        checks: 3,
        exclusive: true,
        stop: None,
    }
}

const LEASE_DURATION: TimeSpan = TimeSpan(5_000);

fn group() -> GroupName {
    "g".parse().expect("a name")
}

pub(crate) fn assignment(part: HostRole, epoch: u64, index: u64) -> RoleAssignment {
    RoleAssignment {
        group: group(),
        epoch: Epoch(epoch),
        index,
        member: None,
        part,
        lease: Some(Lease { lasts: LEASE_DURATION, stop_within: TimeSpan(1_000) }),
        components: vec![exclusive()],
        forced: false,
        fast_detection: None,
        failsafe_standbys: Default::default(),
        supervision: Default::default(),
    }
}

fn renewal(epoch: u64, index: u64) -> LeaseRenewalMessage {
    LeaseRenewalMessage { group: group(), epoch: Epoch(epoch), index, lasts: LEASE_DURATION }
}

fn primary() -> (LeaseTable, RoleAssignment) {
    let mut leases = LeaseTable::default();
    let assignment = assignment(HostRole::Primary, 3, 10);
    leases.apply_assignments(std::slice::from_ref(&assignment), 1_000);
    (leases, assignment)
}

#[test]
fn restarted_agent_waits_one_second_for_first_renewal() {
    let (mut leases, assignment) = primary();
    assert_eq!(leases.remaining(&group(), 1_000), TimeSpan(0));
    assert!(leases.allows_serving(&group(), 1_999) && !leases.allows_serving(&group(), 2_000));
    // A second role assignment does not restart the wait for the first lease renewal.
    leases.apply_assignments(&[RoleAssignment { index: 11, ..assignment.clone() }], 1_500);
    assert!(!leases.allows_serving(&group(), 2_000));
    leases.apply_assignments(&[RoleAssignment { index: 12, ..assignment.clone() }], 9_000);
    assert!(!leases.allows_serving(&group(), 9_000), "fenced, until a renewal comes");
    assert!(leases.renew(&RoleAssignment { index: 12, ..assignment }, &renewal(3, 12), 9_000));
    assert!(leases.allows_serving(&group(), 9_001));
}

#[test]
fn repeated_agent_restarts_do_not_extend_renewal_grace_period() {
    let first = first_renewal_wait(None, "this", false, 1_000);
    assert_eq!(first.since_ms, 1_000);
    assert_eq!(first_renewal_wait(Some(&first), "this", false, 5_000), first);
    // Use a different boot id. The monotonic clock restarts at boot, so the stored start time of the grace period is
    // ignored.
    assert_eq!(first_renewal_wait(Some(&first), "next", false, 5_000).since_ms, 5_000);
    assert_eq!(
        first_renewal_wait(None, "next", true, 5_000).since_ms + FIRST_MESSAGE_TIMEOUT.0,
        5_000,
        "no grace period after a reboot"
    );
    assert_eq!(first_renewal_wait(Some(&first), "this", false, 10).since_ms, 10, "the clock went backwards");
}

#[test]
fn lease_starts_when_heartbeat_is_sent() {
    let (mut leases, assignment) = primary();
    assert!(leases.renew(&assignment, &renewal(3, 10), 1_200));
    assert_eq!(leases.remaining(&group(), 3_000), TimeSpan(3_200));
    assert!(leases.allows_serving(&group(), 6_199) && !leases.allows_serving(&group(), 6_200));
    assert!(leases.renew(&assignment, &renewal(3, 10), 1_100), "a late response to an earlier heartbeat");
    assert_eq!(leases.remaining(&group(), 3_000), TimeSpan(3_200));
    // If the role assignment and the renewal give different lease durations, the shorter one applies.
    assert!(leases.renew(&assignment, &LeaseRenewalMessage { lasts: TimeSpan(60_000), ..renewal(3, 10) }, 2_000));
    assert_eq!(leases.next_expiry(3_000), Some(7_000));
}

#[test]
fn first_lease_renewal_ends_startup_grace_period_even_if_shorter() {
    let (mut leases, assignment) = primary();
    assert!(leases.renew(&assignment, &LeaseRenewalMessage { lasts: TimeSpan(100), ..renewal(3, 10) }, 1_000));
    assert!(!leases.allows_serving(&group(), 1_100), "the first renewal ends the grace period");
}

#[test]
fn lease_renewal_not_matching_role_assignment_is_ignored() {
    for (part, epoch, index) in [
        (HostRole::Standby, 3, 10),
        (HostRole::Yielding, 3, 10),
        (HostRole::Shared, 3, 10),
        (HostRole::Primary, 4, 10),
        (HostRole::Primary, 3, 11),
    ] {
        let mut leases = LeaseTable::default();
        let assignment = assignment(part, epoch, index);
        leases.apply_assignments(std::slice::from_ref(&assignment), 1_000);
        assert!(!leases.renew(&assignment, &renewal(3, 10), 1_000), "{part:?} {epoch} {index}");
        assert_eq!(leases.remaining(&group(), 1_000), TimeSpan(0));
    }
    let (mut leases, assignment) = primary();
    assert!(!leases.renew(&RoleAssignment { lease: None, ..assignment }, &renewal(3, 10), 1_000), "no lease");
}

#[test]
fn lease_is_dropped_immediately_on_demotion() {
    for (part, epoch) in [(HostRole::Yielding, 3), (HostRole::Standby, 4), (HostRole::Shared, 3)] {
        let (mut leases, held) = primary();
        assert!(leases.renew(&held, &renewal(3, 10), 1_000));
        leases.apply_assignments(&[assignment(part, epoch, 11)], 1_001);
        assert_eq!(
            (leases.remaining(&group(), 1_001), leases.allows_serving(&group(), 1_001)),
            (TimeSpan(0), false),
            "{part:?}"
        );
    }
    let (mut leases, held) = primary();
    assert!(leases.renew(&held, &renewal(3, 10), 1_000));
    leases.apply_assignments(&[], 1_001);
    assert_eq!(leases, LeaseTable::default());
}

#[derive(Debug, Clone)]
enum LeaseEvent {
    Assign(HostRole, u64),
    Renew { epoch: u64, index: u64, age: u64, lasts: u64 },
    AdvanceTime(u64),
}

fn steps() -> impl Strategy<Value = Vec<LeaseEvent>> {
    let part = prop_oneof![
        Just(HostRole::Primary),
        Just(HostRole::Primary),
        Just(HostRole::Yielding),
        Just(HostRole::Standby)
    ];
    let step = prop_oneof![
        (part, 1u64..4).prop_map(|(part, epoch)| LeaseEvent::Assign(part, epoch)),
        (1u64..4, 0u64..30, 0u64..8_000, 1u64..9_000).prop_map(|(epoch, index, age, lasts)| LeaseEvent::Renew {
            epoch,
            index,
            age,
            lasts
        }),
        (0u64..3_000).prop_map(LeaseEvent::AdvanceTime),
    ];
    prop::collection::vec(step, 0..60)
}

proptest! {
    /// Checks the leases against a model of what the coordinator assumes. The host must stop serving within one lease
    /// duration of sending the last heartbeat that renewed its lease in this epoch. If the lease was never renewed, the
    /// host must stop within `FIRST_MESSAGE_TIMEOUT` of becoming primary.
    #[test]
    fn lease_never_lasts_longer_than_coordinator_assumes(steps in steps()) {
        let mut leases = LeaseTable::default();
        let (mut now, mut index) = (20_000u64, 0u64);
        let mut present: Option<RoleAssignment> = None;
        let mut latest = 0u64;
        for step in steps {
            match step {
                LeaseEvent::Assign(part, epoch) => {
                    index += 1;
                    let new = assignment(part, epoch, index);
                    let same_lease = present.as_ref().is_some_and(|old| old.part == HostRole::Primary && old.epoch == new.epoch);
                    if part != HostRole::Primary {
                        latest = 0;
                    } else if !same_lease {
                        latest = now + FIRST_MESSAGE_TIMEOUT.0;
                    }
                    leases.apply_assignments(std::slice::from_ref(&new), now);
                    present = Some(new);
                }
                LeaseEvent::Renew { epoch, index, age, lasts } => {
                    let Some(present) = &present else { continue };
                    let renewal = LeaseRenewalMessage { lasts: TimeSpan(lasts), ..renewal(epoch, index) };
                    let before = leases.remaining(&group(), now);
                    let accepted = leases.renew(present, &renewal, now - age);
                    let matches_assignment = present.part == HostRole::Primary && present.epoch.0 == epoch && present.index == index;
                    prop_assert_eq!(accepted, matches_assignment);
                    if accepted {
                        latest = latest.max(now - age + lasts.min(LEASE_DURATION.0));
                    }
                    prop_assert!(leases.remaining(&group(), now) >= before, "never shortened");
                }
                LeaseEvent::AdvanceTime(ms) => now += ms,
            }
            let serves = present.as_ref().is_some_and(|present| present.part == HostRole::Primary);
            prop_assert!(!leases.allows_serving(&group(), now) || serves && now < latest);
            prop_assert!(leases.remaining(&group(), now).0 <= latest.saturating_sub(now));
            prop_assert!(leases.remaining(&group(), now).0 == 0 || leases.allows_serving(&group(), now));
        }
    }
}
