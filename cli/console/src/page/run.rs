//! The run page: what blocks the run, the available commands, and a timeline of its steps.

use baton_model::{
    author::ChangeAuthor,
    history::{self, HistoryLineKind},
    outage::Outage,
    outcome::TaskOutput,
    plan::RunbookKind,
    time::{Moment, TimeSpan, display},
    view::{RunView, StepDisplayState, StepView, TaskDisplayState, TaskView},
};
use maud::{Markup, html};

use super::{PageBody, PageFragment, PageRenderContext, StatusIcon, run_buttons::render_buttons};

/// How long a run must have been waiting before the page says so. Moving the primary role normally involves a shorter
/// wait, and its message would disappear before it could be read.
const MIN_SHOWN_WAIT: TimeSpan = TimeSpan::from_secs(3);
/// Maximum number of failed tasks shown, each with its last lines of output.
const FAULTS_MAX: usize = 4;
const LINES_MAX: usize = 6;
/// Maximum number of tasks listed under a step. Any further tasks appear as "and N more hosts".
const TASKS_MAX: usize = 12;
const HOSTS_MAX: usize = 4;
const HISTORY_MAX: usize = 40;
/// While a run is active, its timeline axis grows in increments of this length, so that the page needs few live
/// updates.
const AXIS_STEP: TimeSpan = TimeSpan::from_secs(10);

pub fn render(view: &RunView, context: &PageRenderContext) -> PageBody {
    let steps_and_history = html! {
        div.cols {
            section.sheet { h2 { "Steps" } (render_steps(view, context)) }
            aside { section.sheet { (render_details(view, context)) } section.sheet { h2 { "History" } (render_history(view, context)) } }
        }
    };
    let parts = vec![
        PageFragment { id: "state", markup: render_status(view, context) },
        PageFragment { id: "course", markup: steps_and_history },
    ];
    PageBody { title: title(view), now: view.now, has_form: needs_operator(view), parts }
}

pub fn title(view: &RunView) -> String {
    let summary = &view.summary;
    let status = match summary.phase.as_str() {
        phase if summary.over => phase.to_owned(),
        "running" if summary.waiting => "is waiting for an operator".to_owned(),
        "running" if !summary.why.is_empty() => "is waiting".to_owned(),
        phase => format!("is {phase}"),
    };
    format!("{} {status}", summary.id)
}

/// Whether the run is blocked and an operator command could unblock it.
pub(super) fn needs_operator(view: &RunView) -> bool {
    !view.summary.over && (view.summary.waiting || !view.summary.why.is_empty()) && !view.words.is_empty()
}

fn render_status(view: &RunView, context: &PageRenderContext) -> Markup {
    let summary = &view.summary;
    let is_halted = !summary.over && summary.phase.contains("halted");
    let is_waiting = !summary.over && !is_halted && !summary.why.is_empty();
    let icon = match summary.phase.as_str() {
        "succeeded" => StatusIcon::Healthy,
        _ if summary.over || is_halted => StatusIcon::Failed,
        _ if is_waiting => StatusIcon::Waiting,
        _ => StatusIcon::Running,
    };
    let ChangeAuthor { who, when, .. } = &summary.started;
    html! {
        section.sheet.first.mild[is_waiting].faults_disabled[!is_halted && !is_waiting] aria-live="polite" {
            div.head {
                h1 { (icon) " " (title(view)) }
                span.nb {
                    b { (view.old) @if let Some(new) = &view.new { " → " (new) } }
                    @if summary.kind == RunbookKind::Forced { " " b.failures { "forced" } }
                }
            }
            p.soft {
                (summary.runbook) " of " b { (summary.group) } ", requested by " (who) " at " (context.timestamp(*when, view.now))
                @if !view.reason.is_empty() { ": " (view.reason) }
                @match summary.ended {
                    Some(ended) => { "; it took " (display::format_duration(ended.since(*when))) }
                    None => { "; " (context.since(*when, view.now)) " ago" }
                }
            }
            @if !summary.over { (render_service_status(view, context)) }
            @if !summary.why.is_empty() && !has_step_level_wait(view) { p { b { (summary.why) } } }
            (render_failures(view, context))
            @if !summary.over { (render_waits(view, context)) }
            (render_buttons(view, context))
        }
    }
}

/// Renders the current primary and any ongoing outage, which an on-call engineer needs first.
fn render_service_status(view: &RunView, context: &PageRenderContext) -> Markup {
    let Some(new) = &view.new else { return Markup::default() };
    html! {
        p {
            @if view.transferred { b { (new) } " is now primary" } @else { b { (view.old) } " is still primary" }
            @if let Some(Outage { from, to: None, .. }) = &view.outage {
                "; "
                b.failures { "service has been down since " (context.timestamp(*from, view.now)) ", for " (context.since(*from, view.now)) }
            }
        }
    }
}

/// Returns whether one of the run's steps already shows why the run is waiting.
fn has_step_level_wait(view: &RunView) -> bool {
    let waits = |step: &StepView| {
        step.state == StepDisplayState::Waiting || !step.waits_for.is_empty() || !step.holders.is_empty()
    };
    view.summary.phase == "running" && view.steps.iter().any(waits)
}

fn failed_tasks(view: &RunView) -> impl Iterator<Item = (&StepView, &TaskView)> {
    let steps =
        view.steps.iter().filter(|step| matches!(step.state, StepDisplayState::Failed | StepDisplayState::Unknown));
    steps.flat_map(|step| step.tasks.iter().filter(|task| is_failed(task)).map(move |task| (step, task)))
}

/// Renders the first failed task, for pages that link to the run.
pub(super) fn render_first_failure(view: &RunView) -> Markup {
    html! {
        @if let Some((_, task)) = failed_tasks(view).next() {
            @if let Some(fault) = &task.fault { p { (fault.message) } }
            @let tail = last_lines(&task.output);
            @if !tail.is_empty() { pre { (tail) } }
        }
    }
}

/// Renders the failed tasks, each with its last lines of output.
fn render_failures(view: &RunView, context: &PageRenderContext) -> Markup {
    let failed: Vec<(&StepView, &TaskView)> = failed_tasks(view).collect();
    html! {
        @for (step, task) in failed.iter().take(FAULTS_MAX) {
            p {
                b { "Step " (step.id) " on " (task.host) ": " } (step.format_task_status(task, view.now))
                @if let Some(fault) = &task.fault { ". " (fault.message) " " (fault.remedy) " " (context.error_code_link(&fault.code)) }
            }
            @let tail = last_lines(&task.output);
            @if !tail.is_empty() { pre { (tail) } }
            p { a href=(context.url(output_path(view, step, task))) { "Full output from " (task.host) } }
        }
        @if failed.len() > FAULTS_MAX { p { "and " (failed.len() - FAULTS_MAX) " more tasks" } }
        @if !view.summary.over && view.steps.iter().any(|step| step.state == StepDisplayState::Unknown) {
            p { "The outcome of the step is unknown. Check the host; a retry checks the current state before it acts." }
        }
    }
}

/// Returns the path of a task's output page. The query is encoded because a step ID may contain any character.
fn output_path(view: &RunView, step: &StepView, task: &TaskView) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("step", &step.id.0).append_pair("host", task.host.as_str());
    format!("run/{}/output?{}", view.summary.id, query.finish())
}

fn is_failed(task: &TaskView) -> bool {
    matches!(task.state, TaskDisplayState::Failed | TaskDisplayState::Refused | TaskDisplayState::Unknown)
}

fn last_lines(output: &TaskOutput) -> String {
    let text = if output.tail.is_empty() { &output.head } else { &output.tail };
    let lines: Vec<&str> = text.trim_end().lines().collect();
    lines[lines.len().saturating_sub(LINES_MAX)..].join("\n")
}

/// Renders what the run is waiting for: an operator, a maintenance window, the old primary to stop, or a disconnected
/// agent.
fn render_waits(view: &RunView, context: &PageRenderContext) -> Markup {
    let now = view.now;
    let is_old = |since: Option<Moment>| since.is_none_or(|since| now.since(since) >= MIN_SHOWN_WAIT);
    html! {
        @for step in &view.steps {
            @if step.state == StepDisplayState::Waiting {
                p { "Step " (step.id) " asks: " b { (step.question.as_ref().unwrap_or(&step.name)) } }
            }
            @if !step.waits_for.is_empty() { p { "Step " (step.id) " waits for " (step.waits_for) } }
            @if !step.holders.is_empty() && is_old(step.began) {
                p {
                    "Step " (step.id) " waits until the old primary is confirmed stopped"
                    @if let Some(halts) = step.gives_up { "; the run halts in " (context.until(halts, now)) }
                }
                ul {
                    @for holder in &step.holders {
                        li {
                            b { (holder.host) } ": " (holder.why)
                            @if let Some(until) = holder.until { ", for " (context.until(until, now)) " more" }
                        }
                    }
                }
            }
            @for wait in step.waits.iter().filter(|wait| step.holders.is_empty() && is_old(wait.since)) {
                @if let Some(host) = &wait.host {
                    p {
                        "Step " (step.id) " waits for " b { (host) } ": " (wait.what)
                        @if let Some(until) = wait.until { ", for " (context.until(until, now)) " more" }
                    }
                }
            }
        }
    }
}

/// The time axis from the start of the run to its end, or to now if it is still active.
struct TimelineAxis {
    from: Moment,
    length: TimeSpan,
}

impl TimelineAxis {
    fn for_run(view: &RunView) -> Self {
        let (summary, from) = (&view.summary, view.summary.started.when);
        let last = view.steps.iter().filter_map(|step| step.ended.or(step.began)).max();
        let to = if summary.over || summary.waiting {
            last.max(summary.ended).max(summary.since).unwrap_or(view.now)
        } else {
            Moment((view.now.0 / AXIS_STEP.0 + 1) * AXIS_STEP.0)
        };
        Self { from, length: to.since(from).max(TimeSpan(1)) }
    }

    /// Returns the position of `moment` in thousandths of the axis length.
    fn position(&self, moment: Moment) -> u64 {
        (moment.since(self.from).0.saturating_mul(1000) / self.length.0).min(1000)
    }

    fn bar(&self, step: &StepView) -> Markup {
        let Some(began) = step.began else { return Markup::default() };
        let left = self.position(began);
        let width = step.ended.map_or(1000, |ended| self.position(ended)).saturating_sub(left);
        let percent = |share: u64| format!("{}.{}%", share / 10, share % 10);
        let has_failed = matches!(step.state, StepDisplayState::Failed | StepDisplayState::Unknown);
        html! { i.x[has_failed] style={ "left:" (percent(left)) ";width:" (percent(width)) } {} }
    }
}

fn render_steps(view: &RunView, context: &PageRenderContext) -> Markup {
    let axis = TimelineAxis::for_run(view);
    html! {
        ol.steps { @for step in &view.steps { (render_step(step, &axis, view, context)) } }
    }
}

/// Returns whether `step` is the one that moved the primary role. Such a step is recognized by its note, which the
/// coordinators write.
pub(super) fn is_transfer_step(step: &StepView, view: &RunView) -> bool {
    view.transferred
        && step.state == StepDisplayState::Done
        && step.tasks.is_empty()
        && history::classify(&step.note) == HistoryLineKind::NewPrimary
}

/// Renders the marker for the step that moved the primary role. No rollback is possible after it.
fn render_transfer_marker(step: &StepView, view: &RunView, context: &PageRenderContext) -> Option<Markup> {
    let (new, at) = (view.new.as_ref()?, step.ended.filter(|_| is_transfer_step(step, view))?);
    // Each change of primary increments the epoch.
    let epoch = view.epoch.0 + 1;
    Some(html! {
        li.moved { span { (step.id) " the role moved at " (context.timestamp(at, view.now)) ": " (new) " is primary, in epoch " (epoch) } }
    })
}

fn render_step(step: &StepView, axis: &TimelineAxis, view: &RunView, context: &PageRenderContext) -> Markup {
    if let Some(line) = render_transfer_marker(step, view, context) {
        return line;
    }
    let succeeded = |task: &TaskView| matches!(task.state, TaskDisplayState::Unchanged | TaskDisplayState::Changed);
    let (icon, is_open) = match step.state {
        _ if !step.waits_for.is_empty() => (StatusIcon::Waiting, false),
        StepDisplayState::Pending => (StatusIcon::Pending, false),
        StepDisplayState::Running => (StatusIcon::Running, true),
        StepDisplayState::Waiting => (StatusIcon::Waiting, true),
        StepDisplayState::Done => (StatusIcon::Healthy, !step.tasks.iter().all(succeeded)),
        StepDisplayState::Skipped => (StatusIcon::Skipped, false),
        StepDisplayState::Failed => (StatusIcon::Failed, true),
        StepDisplayState::Unknown => (StatusIcon::Unknown, true),
    };
    let has_failed = matches!(step.state, StepDisplayState::Failed | StepDisplayState::Unknown);
    let is_ahead = matches!(step.state, StepDisplayState::Pending | StepDisplayState::Skipped);
    html! {
        li.step.now[has_failed && !view.summary.over].next[is_ahead] {
            (icon) span.id { (step.id) }
            span {
                (step.name) " "
                span.soft { @if step.note.is_empty() { @if !is_open { (format_hosts(step)) } } @else { (step.note) } }
            }
            span.lane { (axis.bar(step)) }
            span.took {
                @match (step.began, step.ended) {
                    (Some(began), Some(ended)) => { (display::format_duration(ended.since(began))) }
                    (Some(began), None) if step.state == StepDisplayState::Running => { (context.since(began, view.now)) }
                    _ => {}
                }
            }
            @if is_open { (render_tasks(step, view.now)) }
        }
    }
}

fn format_hosts(step: &StepView) -> String {
    match step.tasks.len() {
        0..=HOSTS_MAX => step.tasks.iter().map(|task| task.host.as_str()).collect::<Vec<_>>().join(", "),
        number => format!("{number} hosts"),
    }
}

/// Renders the tasks of a step. If the list is truncated, failed tasks come first.
fn render_tasks(step: &StepView, now: Moment) -> Markup {
    let icon = |task: &TaskView| match task.state {
        TaskDisplayState::Pending => StatusIcon::Pending,
        TaskDisplayState::Dispatched | TaskDisplayState::Running | TaskDisplayState::Fencing => StatusIcon::Running,
        TaskDisplayState::Unchanged | TaskDisplayState::Changed => StatusIcon::Healthy,
        TaskDisplayState::Failed | TaskDisplayState::Refused => StatusIcon::Failed,
        TaskDisplayState::Unknown => StatusIcon::Unknown,
        TaskDisplayState::Skipped => StatusIcon::Skipped,
    };
    let mut tasks: Vec<&TaskView> = step.tasks.iter().collect();
    if tasks.len() > TASKS_MAX {
        tasks.sort_by_key(|task| match icon(task) {
            StatusIcon::Failed | StatusIcon::Unknown => 0,
            StatusIcon::Running => 1,
            StatusIcon::Healthy => 3,
            _ => 2,
        });
    }
    html! {
        ul {
            @for task in tasks.iter().take(TASKS_MAX) {
                li {
                    (icon(task)) " " (task.host) " "
                    span.soft { (step.format_task_status(task, now)) @if let Some(took) = task.took { ", " (display::format_duration(took)) } }
                }
            }
            @if tasks.len() > TASKS_MAX { li.soft { "and " (tasks.len() - TASKS_MAX) " more hosts" } }
        }
    }
}

fn render_details(view: &RunView, context: &PageRenderContext) -> Markup {
    let ChangeAuthor { who, when, .. } = &view.summary.started;
    html! {
        dl {
            dt { "requested" } dd { "by " (who) " at " (context.timestamp(*when, view.now)) }
            @if !view.reason.is_empty() { dt { "reason" } dd { (view.reason) } }
            @for (name, value) in &view.inputs {
                dt { "input" } dd { (name) " = " @if let Some(text) = value.as_str() { (text) } @else { (value) } }
            }
            @for (guard, reason) in &view.overrides { dt { "override" } dd { (guard) ", reason: " (reason) } }
            @if let Some(loss) = &view.accepted_loss {
                dt { "possible data loss" } dd { (loss.bill.verdict()) "; accepted by " (who) ", who typed " code { (loss.typed) } }
            }
            @if let Some(outage) = view.outage.filter(|outage| outage.to.is_some()) {
                dt { "downtime" } dd { "at most " (display::format_duration(outage.max_duration(view.now))) }
            }
            dt { "plan" } dd { "digest " code { (view.digest.short()) } }
            dt { "epoch" } dd { (view.epoch) " at the start" }
            dt { "report" }
            dd { a href=(context.url(format_args!("run/{}/report", view.summary.id))) { "save or print" } }
        }
    }
}

/// Renders the run's history, newest first.
fn render_history(view: &RunView, context: &PageRenderContext) -> Markup {
    html! {
        ol.hist {
            @for line in view.history.iter().rev().take(HISTORY_MAX) {
                li {
                    (context.timestamp(line.author.when, view.now)) " "
                    @if !line.is_run_outcome() { (line.author.who) ": " }
                    (line.what)
                    @if !line.author.why.is_empty() { " (" (line.author.why) ")" }
                }
            }
            @if view.history.len() > HISTORY_MAX {
                li.soft { "earlier events: " code { (format!("baton show {}", view.summary.id)) } }
            }
        }
    }
}
