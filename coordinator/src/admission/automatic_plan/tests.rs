//! Tests that operators are warned in advance when automatic failover could not start.

use super::*;
use crate::state::definitions::tests::{UNFENCED, stored};

const FAILOVER: &str = "runbook: failover\nsteps:\n  - role.transfer: {}\n";

/// Returns the automatic failover warning in `baton status` and the reason that `baton auto` reports, both evaluated at
/// midnight.
fn warning_and_reason(policy: &str, failover: &str) -> (Option<String>, Option<String>) {
    let file = UNFENCED.replace("mode: on", policy);
    let (definition, group) = stored(&file, failover);
    (
        warning(&Default::default(), &group, &definition, Moment(1)),
        inactive_reason(&Default::default(), &group, &definition, None, |_| None, Moment(1)),
    )
}

#[test]
fn status_warns_in_advance_when_automatic_failover_is_blocked() {
    let expected =
        |reason: &str| (Some(format!("automatic failover is on, but blocked: {reason}")), Some(reason.to_owned()));
    assert_eq!(warning_and_reason("mode: on, to: b", FAILOVER), (None, None));
    assert_eq!(warning_and_reason("mode: on, to: a", FAILOVER), expected("its target a is already the primary"));
    let (definition, group) = stored(UNFENCED, FAILOVER);
    let unproven = Some("db1 cannot stop it".to_owned());
    assert_eq!(
        inactive_reason(&Default::default(), &group, &definition, unproven.clone(), |_| None, Moment(1)),
        unproven
    );
    let (warning, reason) =
        warning_and_reason("mode: on", "runbook: failover\nwindow: noon\nsteps:\n  - role.transfer: {}\n");
    let reason = reason.expect("the window is closed");
    assert!(reason.starts_with("maintenance window noon of group shop is closed"), "{reason}");
    assert_eq!(warning, expected(&reason).0);
}

#[test]
fn disabled_automatic_failover_reports_reason_without_warning() {
    let observes = (None, Some("the group file sets mode: observe".to_owned()));
    assert_eq!(warning_and_reason("mode: observe, to: a", FAILOVER), observes);
    let file = UNFENCED.replace("automatic: { mode: on, any: [db], runbook: failover }\n", "");
    let (definition, group) = stored(&file, FAILOVER);
    assert_eq!(
        inactive_reason(&Default::default(), &group, &definition, None, |_| None, Moment(1)).as_deref(),
        Some("the group file has no automatic section")
    );
    assert_eq!(warning(&Default::default(), &group, &definition, Moment(1)), None);
}

/// In observe mode, automatic failover only reports what it would do. The report must mention a runbook that cannot be
/// planned, or that runbook could look usable for weeks.
#[test]
fn observe_only_failover_mode_reports_that_runbook_would_be_blocked() {
    let file = UNFENCED.replace("mode: on", "mode: observe");
    let expected = |failover: &str| {
        let (definition, group) = stored(&file, failover);
        let Some(policy) = definition.failover_policy() else { panic!("a policy") };
        let blocker = find_blocker(&Default::default(), &group, &definition, policy, |_| None, Moment(1));
        describe_observed(policy, "db has failed", blocker.as_deref())
    };
    assert_eq!(expected(FAILOVER), "would have started failover: db has failed");
    let broken = "runbook: failover\nsteps:\n  - confirm: \"${new.databse.name}\"\n    when: old.name == 'a'\n  - role.transfer: {}\n";
    let text = expected(broken);
    assert!(
        text.starts_with("would have started failover: db has failed; but it was blocked: runbook failover, line 3"),
        "{text}"
    );
}
