//! Alerts about coordinator state that is outdated, has diverged, or was restored and is not confirmed yet.

use super::{Grade, Matter};
use crate::view::{ClusterView, GroupView};

const RECOVER: &str = "baton cluster recover --reason …";

pub(super) fn cluster_alerts(cluster: &ClusterView) -> Vec<Matter> {
    let alert = |key: String, says: String, command: String| Matter {
        key: format!("coordinators/{key}"),
        grade: Grade::Critical,
        group: None,
        since: None,
        says,
        command: Some(command),
    };
    let mut alerts = Vec::new();
    if let Some(why) = &cluster.restore_pending {
        let says = format!("the restored backup has not taken over: {why}");
        alerts.push(alert("restore".to_owned(), says, RECOVER.to_owned()));
    }
    if let Some((host, evidence)) = cluster.hosts_ahead.iter().next() {
        let others = match cluster.hosts_ahead.len() - 1 {
            0 => String::new(),
            1 => " (1 more host is ahead)".to_owned(),
            more => format!(" ({more} more hosts are ahead)"),
        };
        let says = format!("the coordinators are behind their hosts: {host} {evidence}{others}");
        alerts.push(alert("outdated".to_owned(), says, RECOVER.to_owned()));
    }
    for name in cluster.members.iter().filter(|member| member.diverged).map(|member| &member.name) {
        let says = format!(
            "the state of coordinator {name} differs from the leader's; start it with an empty data folder, then replace it"
        );
        alerts.push(alert(format!("{name}/diverged"), says, format!("baton cluster replace {name} --reason …")));
    }
    alerts
}

/// Until the primary is confirmed, hosts follow their last assignments, and a primary with a lease has stopped.
pub(super) fn unconfirmed_primary(group: &GroupView) -> Option<Matter> {
    let since = group.unsettled?;
    let (cause, command) = match &group.disputed {
        Some(evidence) => (format!("the recorded state is outdated: {evidence}"), RECOVER.to_owned()),
        None => (
            "the primary has not been confirmed since the coordinators were recovered".to_owned(),
            format!("baton cluster confirm-primary {} MEMBER --reason …", group.name),
        ),
    };
    let says = format!("{cause}; no run can start and no lease is granted");
    Some(Matter::of(group, "unsettled", Grade::Critical, says).lasting(Some(since)).typed(command))
}
