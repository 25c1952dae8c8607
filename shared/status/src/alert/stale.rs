//! The alerts of a stale status, which a coordinator without a quorum built from its last known state.

use super::{Alert, AlertSeverity};
use crate::view::{GroupView, StaleStateView};

/// Puts the alert for the lost quorum first. Removes the commands of the other alerts, because they need a quorum.
pub(super) fn with_quorum_alert(
    alerts: Vec<Alert>,
    stale: Option<&StaleStateView>,
    groups: &[GroupView],
) -> Vec<Alert> {
    let Some(stale) = stale else { return alerts };
    let has_failsafe = groups.iter().filter_map(|group| group.replication.as_ref()).any(|own| own.failsafe_mode);
    let message = format!(
        "STALE: {}. Without a quorum, no run or failover can start, and primaries with a lease stop when it \
         expires{}. {}",
        stale.describe(),
        if has_failsafe { ", unless failsafe mode keeps them running" } else { "" },
        stale.remedy()
    );
    let quorum = Alert::for_coordinators("quorum", AlertSeverity::Critical, message).with_since(Some(stale.as_of));
    [quorum].into_iter().chain(alerts.into_iter().map(|alert| alert.with_command(None))).collect()
}
