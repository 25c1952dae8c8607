//! Alerts about coordinator state that is outdated, has diverged, or was restored and is not confirmed yet.

use super::{Alert, AlertSeverity};
use crate::view::{ClusterView, GroupView};

const RECOVER: &str = "baton cluster recover --reason …";

/// Says what to do if these coordinators missed a disaster recovery on coordinator `name`, without a final period.
pub fn describe_missed_recovery(name: &str) -> String {
    format!(
        "the cluster was recovered on {name}, which is not responding, and these coordinators have the state from \
         before: start {name}. Only if it is permanently lost, see docs/how-to/disaster-recovery.md"
    )
}

pub(super) fn cluster_alerts(cluster: &ClusterView) -> Vec<Alert> {
    let alert = |key: String, message: String, command: String| Alert {
        key: format!("coordinators/{key}"),
        grade: AlertSeverity::Critical,
        group: None,
        since: None,
        says: message,
        command: Some(command),
    };
    let mut alerts = Vec::new();
    if let Some(reason) = &cluster.restore_pending {
        let message = format!("the restore from backup has not taken effect: {reason}");
        alerts.push(alert("restore".to_owned(), message, RECOVER.to_owned()));
    }
    if let Some(name) = &cluster.recovered_on {
        alerts.push(alert("outdated".to_owned(), describe_missed_recovery(name), String::new()).with_command(None));
    } else if let Some((host, evidence)) = cluster.hosts_ahead.iter().next() {
        let others = match cluster.hosts_ahead.len() - 1 {
            0 => String::new(),
            1 => " (1 more host is ahead)".to_owned(),
            more => format!(" ({more} more hosts are ahead)"),
        };
        let message = format!("the coordinators' state is older than their hosts': {host} {evidence}{others}");
        alerts.push(alert("outdated".to_owned(), message, RECOVER.to_owned()));
    }
    for name in cluster.members.iter().filter(|member| member.diverged).map(|member| &member.name) {
        let message = format!(
            "the state of coordinator {name} differs from the leader's; start it with an empty data \
             directory, then replace it"
        );
        alerts.push(alert(format!("{name}/diverged"), message, format!("baton cluster replace {name} --reason …")));
    }
    alerts
}

/// Returns an alert if an operator has not confirmed the group's primary since disaster recovery. Until then, hosts
/// keep the roles that they were last given, and a primary that needs a lease stays stopped.
pub(super) fn unconfirmed_primary(group: &GroupView) -> Option<Alert> {
    let since = group.unsettled?;
    let (cause, command) = match (&group.recovered_on, &group.disputed) {
        (Some(name), _) => (format!("the cluster was recovered on {name}: start {name}"), None),
        (None, Some(evidence)) => (format!("the recorded state is outdated: {evidence}"), Some(RECOVER.to_owned())),
        (None, None) => (
            "the primary has not been confirmed since the coordinators were recovered".to_owned(),
            Some(format!("baton cluster confirm-primary {} MEMBER --reason …", group.name)),
        ),
    };
    let message = format!("{cause}; no run can start and no lease is granted");
    Some(
        Alert::for_group(group, "unsettled", AlertSeverity::Critical, message)
            .with_since(Some(since))
            .with_command(command),
    )
}
