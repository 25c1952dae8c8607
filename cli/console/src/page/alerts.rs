//! Alerts, each as a title, one line of detail, and a link to the page that resolves it.

use baton_model::{
    alert::{Alert, AlertSeverity},
    time::Moment,
    view::{GroupView, RunSummary, RunView},
};
use maud::{Markup, html};

use super::{PageRenderContext, widgets};
use crate::{plan_requests::plan_page_for_command, run_facts::failed_step, status::Status};

/// Further alerts are collapsed.
const EXPANDED_MAX: usize = 5;

pub struct AlertList<'a> {
    pub groups: &'a [GroupView],
    /// A run that one of the alerts refers to.
    pub run: Option<&'a RunView>,
    pub is_on_group_page: bool,
    pub now: Moment,
}

impl AlertList<'_> {
    pub fn render(&self, alerts: &[Alert], context: &PageRenderContext) -> Markup {
        let (first, rest) = alerts.split_at(alerts.len().min(EXPANDED_MAX));
        let list = |alerts: &[Alert]| html! { ul { @for alert in alerts { (self.render_alert(alert, context)) } } };
        html! { (list(first)) @if !rest.is_empty() { details { summary { (rest.len()) " more" } (list(rest)) } } }
    }

    fn render_alert(&self, alert: &Alert, context: &PageRenderContext) -> Markup {
        let (severity, run) = (Status::of_severity(alert.grade), run_of(alert, self.groups));
        let failure =
            self.run.filter(|view| run.is_some_and(|run| run.id == view.summary.id)).and_then(describe_failure);
        // A run's page needs a quorum.
        let run = run.filter(|_| self.groups.iter().all(|group| group.stale.is_none()));
        let link = match (run, alert.command.as_deref().and_then(plan_page_for_command), &alert.group) {
            (Some(run), ..) => Some((context.run_url(&run.id), "Open run".to_owned())),
            (_, Some((page, runbook)), _) => Some((context.url(page), format!("Plan {runbook}…"))),
            (.., Some(group)) if !self.is_on_group_page => {
                Some((context.url(format_args!("group/{group}")), "Open group".to_owned()))
            }
            _ => None,
        };
        html! {
            li.alert.(severity.tone) {
                (severity)
                div {
                    h3 {
                        @if let Some(group) = alert.group.as_ref().filter(|_| !self.is_on_group_page) { (group) ": " }
                        (title(alert, self.groups))
                    }
                    p { (failure.as_ref().unwrap_or(&alert.says)) }
                    @if let Some(command) = alert.command.as_ref().filter(|_| link.is_none()) {
                        (widgets::command(command))
                    }
                }
                time { @if let Some(since) = alert.since { (context.since(since, self.now)) } }
                @if let Some((url, label)) = link { a.button.small href=(url) { (label) } }
            }
        }
    }
}

fn describe_failure(run: &RunView) -> Option<String> {
    let step = failed_step(run).filter(|_| run.summary.is_halted())?;
    let task = step.tasks.iter().find(|task| task.state.is_unsuccessful())?;
    Some(format!(
        "Step {} of {} on {}: {}.",
        step.id,
        run.summary.runbook,
        task.host,
        widgets::fault_title(task.fault.as_ref()?)
    ))
}

/// Returns the open run that an alert refers to. The key of such an alert is exactly `GROUP/run`.
pub fn run_of<'a>(alert: &Alert, groups: &'a [GroupView]) -> Option<&'a RunSummary> {
    let name = alert.group.as_ref().filter(|group| alert.key.strip_prefix(group.as_str()) == Some("/run"))?;
    groups.iter().find(|group| group.name == *name)?.open_run.as_ref()
}

/// Builds a title from the alert's key, which holds only its kind and names. The public wall display shows the title,
/// so it must not quote an operator or a host, as the alert's message may.
pub fn title(alert: &Alert, groups: &[GroupView]) -> String {
    let (scope, kind) = alert.key.split_once('/').unwrap_or_default();
    let (kind, subject) = kind.split_once('/').unwrap_or((kind, ""));
    let is_critical = alert.grade == AlertSeverity::Critical;
    match kind {
        _ if alert.group.is_none() && scope == "notices" => "a notification channel is failing".to_owned(),
        _ if alert.group.is_none() => match kind {
            "leader" => "no coordinator leader: failover is unavailable".to_owned(),
            "quorum" => "no quorum: failover is unavailable".to_owned(),
            "certificates" => "coordinator certificates expire soon".to_owned(),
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
        "serving" => format!("probe {subject} has failed on a host"),
        "unclear" => format!("the state of {subject} is unknown"),
        "unstopped" => format!("{subject} is running where it must be stopped"),
        "drift" if is_critical => "two members report being primary".to_owned(),
        "drift" => "the primary was changed outside Baton".to_owned(),
        "run" => {
            let group = groups.iter().find(|group| Some(&group.name) == alert.group.as_ref());
            let run = group.and_then(|group| group.open_run.as_ref());
            run.map_or_else(
                || "a run is waiting".to_owned(),
                |run| format!("{} is {}", run.id, if run.is_running() { "waiting" } else { run.state() }),
            )
        }
        "unfinished" => "an aborted run is unresolved".to_owned(),
        "automatic" => match subject {
            "paused" => "automatic failover is paused".to_owned(),
            "limited" => "automatic failover has reached its limit".to_owned(),
            _ => "automatic failover was needed but could not proceed".to_owned(),
        },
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
        "log-truncation" => "the transaction log cannot be truncated".to_owned(),
        "shared-standby-name" => "several servers share a standby's name".to_owned(),
        "synchronous" => "synchronous replication is degraded".to_owned(),
        "warning" => "monitoring or fencing needs attention".to_owned(),
        "standby" => "no standby can take over".to_owned(),
        "repair" => "a repair needs an operator".to_owned(),
        "hosts" => "hosts are unreachable".to_owned(),
        "certificates" => "host certificates expire soon".to_owned(),
        "alike" => "configuration drift between hosts".to_owned(),
        "ready" => format!("runbook {subject} is not ready"),
        _ => "needs attention".to_owned(),
    }
}
