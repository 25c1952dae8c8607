//! The short titles of alerts.

use super::{Alert, AlertSeverity};
use crate::view::GroupView;

impl Alert {
    /// Builds a title from the alert's key, which holds only its kind and names. The public wall display shows the title,
    /// so it must not quote an operator or a host, as the alert's message may.
    pub fn title(&self, groups: &[GroupView]) -> String {
        let (scope, kind) = self.key.split_once('/').unwrap_or_default();
        let (kind, subject) = kind.split_once('/').unwrap_or((kind, ""));
        let is_critical = self.grade == AlertSeverity::Critical;
        let group = groups.iter().find(|group| Some(&group.name) == self.group.as_ref());
        match kind {
            _ if self.group.is_none() && scope == "notices" => "a notification channel is failing".to_owned(),
            _ if self.group.is_none() => match kind {
                "leader" => "no coordinator leader: failover is unavailable".to_owned(),
                "quorum" => "no quorum: failover is unavailable".to_owned(),
                "certificates" => "coordinator certificates expire soon".to_owned(),
                "identity" => "a coordinator cannot load its identity files".to_owned(),
                "authorities" => "coordinators trust different CAs".to_owned(),
                "clock" => format!("the clock of coordinator {subject} is wrong"),
                "restore" => "a restore has not taken effect".to_owned(),
                "outdated" => "the coordinators' state is outdated".to_owned(),
                name if subject == "disk" => format!("the disk of coordinator {name} has stalled"),
                name if subject == "diverged" => format!("the state of coordinator {name} has diverged"),
                name => format!("coordinator {name} is not participating"),
            },
            "active" => format!("{subject} is running on a non-primary member"),
            "serving" if is_critical => format!("service is down: probe {subject} has failed"),
            "service" => "service is down".to_owned(),
            "forecast" => "the next failure would miss an objective".to_owned(),
            "serving" => format!("a probe has failed on a host: {subject}"),
            "unclear" => format!("the state of {subject} is unknown"),
            "unstopped" => format!("{subject} is running where it must be stopped"),
            "drift" if is_critical => "two members report being primary".to_owned(),
            "drift" => "the primary was changed outside Baton".to_owned(),
            "run" => {
                let run = group.and_then(|group| group.open_run.as_ref());
                run.map_or_else(
                    || "a run is waiting".to_owned(),
                    |run| format!("{} is {}", run.id, if run.is_running() { "waiting" } else { run.state() }),
                )
            }
            "unfinished" => "an aborted run is unresolved".to_owned(),
            "automatic" => match subject {
                "paused" => "automatic failover is paused".to_owned(),
                "consent" => "automatic failover is on, but cannot start".to_owned(),
                "limited" => "automatic failover is not re-armed yet".to_owned(),
                _ => "automatic failover was needed but could not proceed".to_owned(),
            },
            "member" if group.is_some_and(|group| is_drained(group, subject)) => format!("{subject} is in maintenance"),
            "member" => format!("{subject} is detached"),
            "standby" if !subject.is_empty() => format!("standby {subject} is not ready"),
            "rollback" => "a run was rolled back".to_owned(),
            "skipped" => "a run skipped unreachable hosts".to_owned(),
            "drill" => "a drill is overdue".to_owned(),
            "rehearsal" if subject.is_empty() => "a rehearsal is overdue".to_owned(),
            "rehearsal" => "a rehearsal has failed".to_owned(),
            "booking" => "a scheduled run did not start".to_owned(),
            "unsettled" => "the primary is not confirmed".to_owned(),
            "outdated-primary" => "the primary has outdated data".to_owned(),
            "commits-blocked" => "commits are blocked".to_owned(),
            "unusable-data" => "a part of the data is unusable".to_owned(),
            "crashes" => "the primary has crashed and recovered".to_owned(),
            "log-truncation" => "the transaction log cannot be truncated".to_owned(),
            "shared-standby-name" => "several servers share a standby's name".to_owned(),
            "synchronous" => "synchronous replication is degraded".to_owned(),
            "warning" if subject.starts_with("sample-") => "a sample is outdated".to_owned(),
            "warning" if subject.starts_with("automatic-failover-is-on-but") => {
                "automatic failover is blocked".to_owned()
            }
            "warning" => "monitoring or fencing needs attention".to_owned(),
            "standby" => "no standby can take over".to_owned(),
            "repair" => "a repair needs an operator".to_owned(),
            "duplicate" => format!("two agents connect as {subject}"),
            "hosts" => "hosts are unreachable".to_owned(),
            "certificates" => "host certificates expire soon".to_owned(),
            "identity" => "an agent cannot load its identity files".to_owned(),
            "agent-version" => "an agent is too old".to_owned(),
            "alike" => "configuration drift between hosts".to_owned(),
            "ready" => format!("runbook {subject} is not ready"),
            _ => "needs attention".to_owned(),
        }
    }
}

fn is_drained(group: &GroupView, name: &str) -> bool {
    group.members.iter().any(|member| member.name.as_str() == name && member.drained)
}
