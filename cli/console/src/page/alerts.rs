//! Alerts, each as a title, one line of detail, and a link to the page that resolves it.

use baton_model::time::Moment;
use baton_status::{
    alert::Alert,
    view::{GroupView, RunSummary, RunView},
};
use maud::{Html, html};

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
    pub fn render(&self, alerts: &[Alert], context: &PageRenderContext) -> Html {
        let (first, rest) = alerts.split_at(alerts.len().min(EXPANDED_MAX));
        let list = |alerts: &[Alert]| html! { ul { @for alert in alerts { (self.render_alert(alert, context)) } } };
        html! { (list(first)) @if !rest.is_empty() { details { summary { (rest.len()) " more" } (list(rest)) } } }
    }

    fn render_alert(&self, alert: &Alert, context: &PageRenderContext) -> Html {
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
                        (alert.title(self.groups))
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
