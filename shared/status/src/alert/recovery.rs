//! Alerts about coordinator state that is outdated, has diverged, or was restored and is not confirmed yet.

use super::{Alert, AlertSeverity, format_names};
use crate::view::{ClusterView, GroupView, RecoveryObstacle};

/// Says what to do if these coordinators missed a disaster recovery on coordinator `name`, without a final period.
pub fn describe_missed_recovery(name: &str) -> String {
    format!(
        "the cluster was recovered on {name}, which is not responding: start {name}. Only if it is permanently lost, \
         see docs/how-to/disaster-recovery.md"
    )
}

/// Suggests `baton cluster recover`, or says what to do instead.
fn advise_recovery(alert: Alert, obstacle: Option<&RecoveryObstacle>) -> Alert {
    let (advice, command) = match obstacle {
        None => return alert.with_command("baton cluster recover --reason …".to_owned()),
        Some(RecoveryObstacle::RecoveredOn(name)) => (describe_missed_recovery(name), None),
        Some(RecoveryObstacle::OtherCluster(remedy)) => {
            (format!("another cluster may be running. {}", remedy.trim_end_matches('.')), None)
        }
        Some(RecoveryObstacle::UnreportingHosts(hosts)) => (
            format!("first check that no other coordinator can be reached from {}", format_names(hosts)),
            Some(format!("baton cluster recover --unreachable-agents {} --reason …", hosts.len())),
        ),
    };
    Alert { says: format!("{}; {advice}", alert.says), command, ..alert }
}

pub(super) fn cluster_alerts(cluster: &ClusterView) -> Vec<Alert> {
    let alert = |key: &str, message: String| Alert::for_coordinators(key, AlertSeverity::Critical, message);
    let (mut alerts, obstacle) = (Vec::new(), cluster.recovery_obstacle.as_ref());
    if let Some(reason) = &cluster.restore_pending {
        let message = format!("the restore from backup has not taken effect: {reason}");
        alerts.push(advise_recovery(alert("restore", message), obstacle));
    }
    if let Some((host, evidence)) = cluster.hosts_ahead.iter().next() {
        let others = match cluster.hosts_ahead.len() - 1 {
            0 => String::new(),
            1 => " (1 more host is ahead)".to_owned(),
            more => format!(" ({more} more hosts are ahead)"),
        };
        let message = format!("the coordinators' state is older than their hosts': {host} {evidence}{others}");
        alerts.push(advise_recovery(alert("outdated", message), obstacle));
    }
    for name in cluster.members.iter().filter(|member| member.diverged).map(|member| &member.name) {
        let message = format!(
            "the state of coordinator {name} differs from the leader's; start it with an empty data \
             directory, then replace it"
        );
        // The replacement is refused until the data directory is empty. Another alert then suggests the command.
        alerts.push(alert(&format!("{name}/diverged"), message));
    }
    alerts
}

/// Returns an alert if an operator has not confirmed the group's primary since disaster recovery. Until then, hosts
/// keep the roles that they were last given, and a primary that needs a lease stays stopped.
pub(super) fn unconfirmed_primary(group: &GroupView) -> Option<Alert> {
    let since = group.unsettled?;
    let alert = |cause: &str| {
        let message = format!("{cause}; no run can start and no lease is granted");
        Alert::for_group(group, "unsettled", AlertSeverity::Critical, message).with_since(Some(since))
    };
    Some(match &group.disputed {
        Some(evidence) => advise_recovery(
            alert(&format!("the recorded state is outdated: {evidence}")),
            group.recovery_obstacle.as_ref(),
        ),
        None => alert("the primary has not been confirmed since the coordinators were recovered")
            .with_command(format!("baton cluster confirm-primary {} MEMBER --reason …", group.name)),
    })
}
