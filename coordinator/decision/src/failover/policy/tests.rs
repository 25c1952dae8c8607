//! Tests that operators are warned in advance when automatic failover could not start.

use baton_model::time::Moment;

use super::*;
use crate::fixtures::{UNFENCED, snapshot_of, stored};

const FAILOVER: &str = "runbook: failover\nsteps:\n  - role.transfer: {}\n";

/// Returns the warning in `baton status` and the reason that `baton auto` reports, both evaluated at midnight.
fn warning_and_reason(file: &str, failover: &str) -> (Option<String>, Option<String>) {
    let snapshot = snapshot_of(stored(file, failover).1);
    (warning(&snapshot), inactive_reason(&snapshot))
}

fn with_policy(policy: &str) -> String {
    UNFENCED.replace("mode: on", policy)
}

#[test]
fn status_warns_in_advance_when_automatic_failover_is_blocked() {
    let expected =
        |reason: &str| (Some(format!("automatic failover is on, but blocked: {reason}")), Some(reason.to_owned()));
    assert_eq!(warning_and_reason(&with_policy("mode: on, to: b"), FAILOVER), (None, None));
    assert_eq!(
        warning_and_reason(&with_policy("mode: on, to: a"), FAILOVER),
        expected("its target a is already the primary")
    );

    let found = warning_and_reason(UNFENCED, "runbook: failover\nwindow: noon\nsteps:\n  - role.transfer: {}\n");
    let reason = found.1.clone().expect("the window is closed");
    assert!(reason.starts_with("maintenance window noon of group shop is closed"), "{reason}");
    assert_eq!(found, expected(&reason));
}

#[test]
fn disabled_automatic_failover_reports_reason_without_warning() {
    let without_warning = |reason: &str| (None, Some(reason.to_owned()));
    assert_eq!(
        warning_and_reason(&with_policy("mode: observe, to: a"), FAILOVER),
        without_warning("the group file sets mode: observe")
    );
    assert_eq!(
        warning_and_reason(&crate::fixtures::group_file(), FAILOVER),
        without_warning("the group file has no automatic section")
    );
}

#[test]
fn automatic_failover_is_suspended_until_operator_confirms_primary() {
    let (_, mut group) = stored(UNFENCED, FAILOVER);
    assert!(!is_suspended(&snapshot_of(group.clone())));
    group.unsettled = Some(Moment(1));
    assert!(is_suspended(&snapshot_of(group)));
}
