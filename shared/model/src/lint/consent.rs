//! Checks that a group's automatic failover has a proof that it loses nothing, or the group file's consent.

use crate::{
    action::Capability,
    group::{FailoverPolicyMode, Group, GroupConfigIssue},
    plan::RunbookKind,
    runbook::Runbook,
    time::TimeSpan,
};

/// The replication lag for which a suggested `max_data_loss` leaves room.
const SUGGESTED_LAG: TimeSpan = TimeSpan::from_secs(10);

/// Returns why automatic failover, which is on, could never start `runbook`. The group lists it as `name`.
pub fn check_automatic_consent(group: &Group, name: &str, runbook: &Runbook) -> Option<GroupConfigIssue> {
    let policy = group.failover_policy()?;
    let is_automatic = policy.mode == FailoverPolicyMode::On && policy.runbook.as_str() == name;
    if !is_automatic || group.stateless || can_prove_no_loss(runbook) {
        return None;
    }

    let stateless = "if the group holds no data, add \"stateless: true\"";
    let suggestion = group.unobserved_commits(true).map(|span| {
        let minutes = (span.0 + SUGGESTED_LAG.0).div_ceil(TimeSpan::from_secs(60).0);
        format!("max_data_loss: {minutes}m")
    });
    let (reason, remedy) = match (policy.max_data_loss, group.unobserved_commits(false).zip(suggestion)) {
        (Some(limit), Some((interval, _))) if limit >= interval => return None,
        (Some(limit), Some((interval, suggestion))) => (
            format!("max_data_loss is {limit}, but replication is sampled only every {interval}"),
            format!("set \"{suggestion}\", or sample more often"),
        ),
        (None, Some((_, suggestion))) => (
            "the group file does not accept that".to_owned(),
            format!(
                "to accept the loss of the most recent writes, add \"{suggestion}\" under automatic; {stateless}; \
                 otherwise set mode: observe"
            ),
        ),
        (_, None) => (
            "no sample measures the replication lag".to_owned(),
            format!(
                "add a replication sample with \"lag\" or \"position\", and \"max_data_loss: 1m\" under \
                 automatic; {stateless}; otherwise set mode: observe"
            ),
        ),
    };
    let message = format!("automatic failover is on, but cannot start: runbook {name} can lose data, and {reason}");
    Some(GroupConfigIssue::new(btn::AUTOMATIC_WITHOUT_CONSENT, &["automatic", "mode"], message, remedy))
}

fn can_prove_no_loss(runbook: &Runbook) -> bool {
    let specs = || runbook.all_actions().map(|(_, action)| action.spec());
    let has_proof =
        specs().any(|spec| spec.has(Capability::PromotesWithProof)) && !specs().any(|spec| spec.moves_other_database());
    runbook.kind != RunbookKind::Forced || has_proof
}
