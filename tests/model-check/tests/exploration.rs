//! Checks that the invariants hold in every state of the small models, and that disabling any one safeguard produces a
//! counterexample.

use baton_exploration::{
    auto_start::{InjectedAutoStartBug, OPERATOR_STOP_LASTS, STARTED_IN_SAME_EPOCH},
    availability::{AvailabilityModelBounds, InjectedAvailabilityBug, PRIMARY_SURVIVES, REPLACED_PRIMARY_STOPS},
    closing::{CLOSES_BEFORE_SUCCESSOR, CONFIRMED_PRIMARY_STAYS_OPEN, ClosingModelBounds, InjectedClosingBug},
    exploration::ModelCheckResult,
    extents::{self, LEASE, ModelCheckBounds, ModelSize, ORDERS, STANDBY_SET},
    lease, orders,
    orders::ActionEffectDetectability,
    standby_set::{
        DelayedOrderKind, InjectedStandbySetBug, NO_COMMIT_IS_LOST, OLD_PRIMARY_IS_FENCED, StandbySetEventLimits,
        StandbySetModelBounds,
    },
};

/// Runs the named model check, and asserts that it visits every state and finds no violation. Also asserts that the
/// model reaches every expected condition.
fn assert_holds(name: &str) {
    let named = extents::all().into_iter().find(|entry| entry.name == name).expect("the exploration exists");
    let exploration = named.extent.explore(named.size.states_max());
    println!("{name}: {exploration}");
    assert!(exploration.violations.is_empty(), "{exploration}");
    assert!(exploration.is_proof() && exploration.states > exploration.unique_states, "{exploration}");
}

fn assert_violates(extent: ModelCheckBounds, rules: &[&str]) {
    let exploration: ModelCheckResult = extent.explore(ModelSize::Small.states_max());
    println!("{exploration}");
    assert!(!exploration.complete, "no violation was found: {exploration}");
    let broken: Vec<&str> = exploration.violations.keys().copied().collect();
    assert!(broken.iter().any(|rule| rules.contains(rule)), "{exploration}");
}

#[test]
fn model_that_exceeds_its_state_limit_proves_nothing() {
    let result = ModelCheckBounds::Lease(LEASE).explore(100);
    assert!(result.violations.is_empty() && !result.complete && !result.is_proof(), "{result}");
}

#[test]
fn tasks_from_deposed_leader_are_rejected() {
    assert_holds("orders-word");
}

#[test]
fn not_waiting_for_earlier_run_lets_superseded_task_act() {
    let switch = orders::DisabledDispatchSafeguard::EarlierRunNotAwaited;
    let rules = ["no superseded task acts after the role has moved", SINGLE_SERVING_HOST];
    assert_violates(ModelCheckBounds::Orders(orders::DispatchModelBounds { switch, ..extents::SUPERSEDED }), &rules);
}

#[test]
fn host_obeys_only_one_leader_per_term() {
    assert_holds("orders-twin");
}

#[test]
fn fencing_holds_with_two_deposed_leaders() {
    assert_holds("orders-leaders");
}

#[test]
fn agent_restart_does_not_extend_primary_lease() {
    assert_holds("lease-death");
}

#[test]
fn overriding_lease_wait_applies_only_to_unreachable_hosts() {
    assert_holds("lease-overridden");
}

const FENCE_RESPECTED: &str = "no task acts below an acknowledged fence";
const AT_MOST_ONCE: &str = "a task has its effect at most once";
const SINGLE_SERVING_HOST: &str = "at most one host serves";
const SINGLE_LEASE_HOLDER: &str = "at most one host holds a lease";

fn without(switch: orders::DisabledDispatchSafeguard) -> orders::DispatchModelBounds {
    let budget = orders::DispatchModelEventLimits { faults: 1, commands: 1, ..ORDERS.budget };
    orders::DispatchModelBounds { switch, actions: ActionEffectDetectability::Blind, budget, ..ORDERS }
}

#[test]
fn disabling_fencing_token_check_lets_stale_task_run() {
    assert_violates(
        ModelCheckBounds::Orders(without(orders::DisabledDispatchSafeguard::NoFenceCheck)),
        &[FENCE_RESPECTED],
    );
}

#[test]
fn dispatching_before_raft_commit_lets_unauthorized_task_run() {
    let rule = "no task starts without a committed order";
    assert_violates(
        ModelCheckBounds::Orders(without(orders::DisabledDispatchSafeguard::DispatchBeforeCommit)),
        &[rule],
    );
}

#[test]
fn unpersisted_fencing_token_lets_stale_task_run_after_crash() {
    assert_violates(
        ModelCheckBounds::Orders(without(orders::DisabledDispatchSafeguard::MarksNotPersisted)),
        &[FENCE_RESPECTED],
    );
}

#[test]
fn not_persisting_tasks_lets_them_run_twice_after_crash() {
    assert_violates(
        ModelCheckBounds::Orders(without(orders::DisabledDispatchSafeguard::TasksNotPersisted)),
        &[AT_MOST_ONCE],
    );
}

#[test]
fn acknowledging_fencing_token_too_early_lets_stale_task_run() {
    assert_violates(
        ModelCheckBounds::Orders(without(orders::DisabledDispatchSafeguard::FenceAcknowledgedEarly)),
        &[FENCE_RESPECTED],
    );
}

#[test]
fn host_obeys_two_leaders_if_they_do_not_announce_their_term() {
    let extent = orders::DispatchModelBounds {
        switch: orders::DisabledDispatchSafeguard::TermNotAnnounced,
        twin: true,
        ..ORDERS
    };
    assert_violates(ModelCheckBounds::Orders(extent), &["a host obeys at most one leader per term"]);
}

fn lease_without(switch: lease::DisabledLeaseSafeguard) -> ModelCheckBounds {
    ModelCheckBounds::Lease(lease::LeaseModelBounds { switch, ..LEASE })
}

#[test]
fn failover_without_lease_wait_causes_split_brain() {
    assert_violates(lease_without(lease::DisabledLeaseSafeguard::TransferWithoutWaiting), &[SINGLE_SERVING_HOST]);
}

#[test]
fn ignoring_leases_renewed_by_previous_leader_causes_split_brain() {
    assert_violates(lease_without(lease::DisabledLeaseSafeguard::NewLeaderTrustsAtOnce), &[SINGLE_SERVING_HOST]);
}

#[test]
fn overriding_lease_wait_for_connected_hosts_causes_split_brain() {
    let switch = lease::DisabledLeaseSafeguard::OverriddenForAll;
    assert_violates(
        ModelCheckBounds::Lease(lease::LeaseModelBounds { switch, terms: 1, overridden: true, ..LEASE }),
        &[SINGLE_SERVING_HOST],
    );
}

#[test]
fn skipped_task_can_still_run_if_its_dispatch_is_not_logged() {
    let budget = orders::DispatchModelEventLimits { skips: 1, ..ORDERS.budget };
    let extent =
        orders::DispatchModelBounds { switch: orders::DisabledDispatchSafeguard::OrderedUnrecorded, budget, ..ORDERS };
    assert_violates(ModelCheckBounds::Orders(extent), &["no task acts after it is known to have finished"]);
}

#[test]
fn failover_during_standby_set_change_loses_no_commit() {
    assert_holds("standby-set-change");
}

/// Asserts that the bug loses a commit in one failover, with this many changes of the set and restores before it.
fn assert_loses_commit(bug: InjectedStandbySetBug, after_failover: bool, set_changes: u8, restores: u8) {
    let budget = StandbySetEventLimits { set_changes, restores, call_offs: 0, ..STANDBY_SET.budget };
    let bounds = StandbySetModelBounds { bug: Some(bug), after_failover, budget, ..STANDBY_SET };
    assert_violates(ModelCheckBounds::StandbySet(bounds), &[NO_COMMIT_IS_LOST]);
}

#[test]
fn changing_setting_before_weakening_set_loses_commit() {
    assert_loses_commit(InjectedStandbySetBug::NoWeakening, false, 1, 0);
}

#[test]
fn set_without_baseline_loses_commit() {
    assert_loses_commit(InjectedStandbySetBug::NoBaseline, false, 1, 0);
}

#[test]
fn restored_standby_with_same_incarnation_loses_commit() {
    assert_loses_commit(InjectedStandbySetBug::NoIncarnation, false, 0, 1);
}

#[test]
fn reading_incarnation_after_baseline_loses_commit() {
    assert_loses_commit(InjectedStandbySetBug::IncarnationReadLate, false, 1, 1);
}

#[test]
fn reading_position_without_stopping_replication_loses_commit() {
    assert_loses_commit(InjectedStandbySetBug::ReplicationNotStopped, false, 0, 0);
}

#[test]
fn reporting_replay_position_of_lagging_standby_loses_commit() {
    assert_loses_commit(InjectedStandbySetBug::ReplayPositionReported, false, 0, 0);
}

#[test]
fn proof_without_quorum_loses_commit() {
    assert_loses_commit(InjectedStandbySetBug::NoQuorum, false, 0, 0);
}

#[test]
fn promotion_without_synchronous_setting_loses_commit() {
    assert_loses_commit(InjectedStandbySetBug::PromotedWithoutSetting, true, 0, 0);
}

#[test]
fn listing_diverged_server_loses_commit() {
    assert_loses_commit(InjectedStandbySetBug::DivergedServerListed, true, 1, 0);
}

#[test]
fn failover_during_restart_fences_old_primary() {
    assert_holds("standby-set-restart");
}

#[test]
fn failover_during_switchover_loses_no_commit() {
    assert_holds("standby-set-switchover");
}

#[test]
fn failover_with_accepted_loss_fences_old_primary() {
    assert_holds("standby-set-accepted-loss");
}

fn assert_breaks_fence(bug: InjectedStandbySetBug, bounds: StandbySetModelBounds) {
    assert_violates(
        ModelCheckBounds::StandbySet(StandbySetModelBounds { bug: Some(bug), ..bounds }),
        &[OLD_PRIMARY_IS_FENCED],
    );
}

#[test]
fn transfer_without_evidence_lets_old_primary_commit() {
    assert_breaks_fence(InjectedStandbySetBug::TransferWithoutEvidence, extents::ACCEPTED_LOSS);
}

#[test]
fn reporting_stop_during_promotion_lets_old_primary_commit() {
    assert_breaks_fence(InjectedStandbySetBug::StopReportedDuringOrder, extents::ACCEPTED_LOSS);
}

#[test]
fn primary_survives_baton_failures_and_stops_once_replaced() {
    assert_holds("availability");
}

fn assert_breaks_availability(bug: InjectedAvailabilityBug, rule: &str) {
    let bounds = AvailabilityModelBounds { bug: Some(bug), ..extents::AVAILABILITY };
    assert_violates(ModelCheckBounds::Availability(bounds), &[rule]);
}

#[test]
fn ignoring_commits_stops_healthy_primary() {
    assert_breaks_availability(InjectedAvailabilityBug::CommitsIgnored, PRIMARY_SURVIVES);
}

#[test]
fn failover_without_failed_login_replaces_healthy_primary() {
    assert_breaks_availability(InjectedAvailabilityBug::LoginsIgnored, PRIMARY_SURVIVES);
    assert_breaks_availability(InjectedAvailabilityBug::SilentStandbysIgnored, PRIMARY_SURVIVES);
}

#[test]
fn false_confirmation_keeps_replaced_primary_running() {
    assert_breaks_availability(InjectedAvailabilityBug::LocalCommitConfirms, REPLACED_PRIMARY_STOPS);
    assert_breaks_availability(InjectedAvailabilityBug::MinorityConfirms, REPLACED_PRIMARY_STOPS);
}

#[test]
fn cut_off_primary_closes_before_its_successor_opens() {
    assert_holds("closing");
}

fn assert_breaks_closing(bug: InjectedClosingBug, rule: &str) {
    assert_violates(ModelCheckBounds::Closing(ClosingModelBounds { bug: Some(bug), ..extents::CLOSING }), &[rule]);
}

#[test]
fn overlooked_confirmation_leaves_two_open_primaries() {
    assert_breaks_closing(InjectedClosingBug::WalAgeIgnored, CLOSES_BEFORE_SUCCESSOR);
    assert_breaks_closing(InjectedClosingBug::UnappliedTransferIgnored, CLOSES_BEFORE_SUCCESSOR);
    assert_breaks_closing(InjectedClosingBug::MinorityConfirms, CLOSES_BEFORE_SUCCESSOR);
}

#[test]
fn clock_beyond_allowance_leaves_two_open_primaries() {
    assert_breaks_closing(InjectedClosingBug::ClockTooSlow, CLOSES_BEFORE_SUCCESSOR);
}

#[test]
fn ignoring_commits_closes_primary_without_quorum() {
    assert_breaks_closing(InjectedClosingBug::CommitsIgnored, CONFIRMED_PRIMARY_STAYS_OPEN);
}

#[test]
fn agent_exit_under_suspension_causes_no_split_brain() {
    assert_holds("lease-exit");
}

#[test]
fn pause_and_resume_cause_no_split_brain() {
    assert_holds("lease-pause");
}

fn assert_split_brain(switch: lease::DisabledLeaseSafeguard, bounds: lease::LeaseModelBounds) {
    assert_violates(ModelCheckBounds::Lease(lease::LeaseModelBounds { switch, ..bounds }), &[SINGLE_SERVING_HOST]);
}

#[test]
fn relying_on_suspended_lease_causes_split_brain() {
    assert_split_brain(lease::DisabledLeaseSafeguard::SuspendedLeaseExpires, extents::SUSPENSION_FOR_EXIT);
}

#[test]
fn agent_exit_without_suspension_causes_split_brain() {
    assert_split_brain(lease::DisabledLeaseSafeguard::ExitWithoutSuspension, extents::SUSPENSION_FOR_EXIT);
}

#[test]
fn auto_start_respects_operator_stop_and_epoch() {
    assert_holds("auto-start");
}

#[test]
fn auto_start_undoes_operator_stop_that_it_misses() {
    assert_violates(
        ModelCheckBounds::AutoStart(Some(InjectedAutoStartBug::StopRecordedOnlyAtBegin)),
        &[OPERATOR_STOP_LASTS],
    );
    assert_violates(ModelCheckBounds::AutoStart(Some(InjectedAutoStartBug::LaterRunIgnored)), &[OPERATOR_STOP_LASTS]);
}

#[test]
fn outdated_report_starts_service_in_later_epoch() {
    assert_violates(ModelCheckBounds::AutoStart(Some(InjectedAutoStartBug::EpochIgnored)), &[STARTED_IN_SAME_EPOCH]);
}

mod long {
    use super::*;

    #[test]
    fn rolled_back_failover_keeps_old_primary_fenced() {
        assert_holds("standby-set-rollback");
    }

    #[test]
    fn restoring_earlier_upstream_lets_old_primary_commit() {
        assert_breaks_fence(InjectedStandbySetBug::EarlierUpstreamRestored, extents::ROLLBACK);
    }

    #[test]
    fn stale_promote_order_lets_old_primary_commit() {
        assert_breaks_fence(InjectedStandbySetBug::StaleOrderAccepted(DelayedOrderKind::Promote), extents::RESTART);
    }

    #[test]
    fn stale_follow_order_lets_old_primary_commit() {
        assert_breaks_fence(InjectedStandbySetBug::StaleOrderAccepted(DelayedOrderKind::Follow), extents::RESTART);
    }

    #[test]
    fn stale_resume_order_lets_old_primary_commit() {
        assert_breaks_fence(
            InjectedStandbySetBug::StaleOrderAccepted(DelayedOrderKind::ResumeReplication),
            extents::ROLLBACK,
        );
    }

    #[test]
    fn trusting_report_from_before_suspension_causes_split_brain() {
        assert_split_brain(lease::DisabledLeaseSafeguard::StaleReportAccepted, extents::SUSPENSION_FOR_PAUSE);
    }

    #[test]
    fn trusting_exiting_agent_after_resume_causes_split_brain() {
        assert_split_brain(lease::DisabledLeaseSafeguard::ExitingAgentTrusted, extents::SUSPENSION_FOR_BOTH);
    }

    #[test]
    fn task_runs_at_most_once_despite_crash_or_timeout() {
        assert_holds("orders-doubt");
    }

    #[test]
    fn timed_out_task_never_overlaps_its_retry() {
        assert_holds("orders-retry");
    }

    #[test]
    fn delayed_tasks_from_previous_runbook_run_have_no_effect() {
        assert_holds("orders-twice");
    }

    #[test]
    fn retried_failover_keeps_waiting_until_old_primary_has_stopped() {
        assert_holds("lease-hang");
    }

    #[test]
    fn host_with_outdated_group_config_is_not_assumed_fenced() {
        assert_holds("lease-file");
    }

    #[test]
    fn starting_lease_timer_when_renewal_arrives_causes_split_brain() {
        assert_violates(
            lease_without(lease::DisabledLeaseSafeguard::CountedFromReceipt),
            &[SINGLE_SERVING_HOST, SINGLE_LEASE_HOLDER],
        );
    }

    #[test]
    fn lease_renewal_without_quorum_causes_split_brain() {
        assert_violates(
            lease_without(lease::DisabledLeaseSafeguard::RenewedUnconfirmed),
            &[SINGLE_SERVING_HOST, SINGLE_LEASE_HOLDER],
        );
    }

    #[test]
    fn retried_failover_causes_split_brain_if_running_old_primary_is_forgotten() {
        let budget = lease::LeaseModelEventLimits { hangs: 1, retries: 1, ..LEASE.budget };
        let extent = lease::LeaseModelBounds {
            switch: lease::DisabledLeaseSafeguard::StillRunningReportForgotten,
            terms: 1,
            budget,
            ..LEASE
        };
        assert_violates(ModelCheckBounds::Lease(extent), &[SINGLE_SERVING_HOST]);
    }

    #[test]
    fn trusting_host_with_outdated_config_causes_split_brain() {
        for switch in
            [lease::DisabledLeaseSafeguard::StricterFileIgnored, lease::DisabledLeaseSafeguard::StaleReportAccepted]
        {
            assert_violates(
                ModelCheckBounds::Lease(lease::LeaseModelBounds { switch, terms: 1, lenient: true, ..LEASE }),
                &[SINGLE_SERVING_HOST],
            );
        }
    }

    #[test]
    fn second_failover_after_rejoin_loses_no_commit() {
        assert_holds("standby-set-rejoin");
    }

    #[test]
    fn superseded_run_cannot_act_after_failover_has_moved_role() {
        assert_holds("orders-superseded");
    }

    #[test]
    fn task_skipped_for_unreachable_host_never_executes_later() {
        assert_holds("orders-left-out");
    }

    /// If this model failed, so would its variants without a safeguard, and their tests would prove nothing.
    #[test]
    fn failover_waits_until_unreachable_primary_has_stopped() {
        assert_holds("lease-silence");
    }
}
