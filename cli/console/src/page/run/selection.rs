//! The selected step and task of a run: the cause of a failure, the output, and the commands that the run accepts.

use std::cmp::Reverse;

use baton_model::outcome::Fault;
use baton_status::view::{
    RunPhaseView, RunView, StepDisplayState, StepView, TaskDisplayState, TaskView, UNKNOWN_OUTCOME_ADVICE,
    describe_stdin,
};
use maud::{Html, html};

use crate::{
    format,
    page::{PageRenderContext, output, run_buttons::render_buttons, widgets},
    query::PageQuery,
    run_facts::{RunFacts, failed_step},
    status::{Status, Tone},
};

const OUTPUT_LINES_MAX: usize = 12;

pub struct Selection<'a> {
    facts: &'a RunFacts<'a>,
    query: &'a PageQuery,
    pub step: Option<&'a StepView>,
    pub task: Option<&'a TaskView>,
    /// The step's tasks on the selected host role, failed ones first.
    tasks: Vec<&'a TaskView>,
}

impl<'a> Selection<'a> {
    /// Without a step in the query, selects the one that has stopped the run or is in progress.
    pub fn new(facts: &'a RunFacts<'a>, query: &'a PageQuery) -> Self {
        let (run, summary) = (facts.run, &facts.run.summary);
        let has_stopped = summary.is_halted() || (summary.over && !summary.has_succeeded());
        let is_active = |step: &&StepView| {
            matches!(step.state, StepDisplayState::Running | StepDisplayState::Waiting) || !step.waits_for.is_empty()
        };
        let step = run.steps.iter().find(|step| step.id.0 == query.get("step"));
        let step =
            step.or_else(|| failed_step(run).filter(|_| has_stopped)).or_else(|| run.steps.iter().find(is_active));
        let mut tasks: Vec<_> = step.iter().flat_map(|step| &step.tasks).collect();
        tasks.retain(|task| !query.has("role") || facts.role_of(&task.host) == query.get("role"));
        tasks.sort_by_cached_key(|task| Reverse(Status::of_task(task.state).tone.problem()));
        let task = tasks.iter().find(|task| task.host.as_str() == query.get("host")).or(tasks.first()).copied();
        Self { facts, query, step, task, tasks }
    }

    pub fn render(&self, context: &PageRenderContext) -> Html {
        let (run, summary) = (self.facts.run, &self.facts.run.summary);
        if self.step.is_none() && summary.has_succeeded() {
            return Html::default();
        }
        let status = self.step.map_or_else(|| Status::of_run(summary), Status::of_step);
        // The run's own reason would repeat the cause that a step shows.
        let is_explained = has_step_level_wait(run)
            || (summary.phase != RunPhaseView::Aborted && summary.gate.is_none() && failed_step(run).is_some());
        html! {
            section #selected .card.step-detail.danger[status.tone == Tone::Critical] {
                header {
                    (status.symbol())
                    h2 {
                        @if let Some(step) = self.step { "Step " (step.id) ": " (self.facts.step_name(step)) } @else { (super::title(run)) }
                    }
                    p.end {
                        @if let Some(task) = self.task {
                            (context.host_link(&task.host)) " · " (task.action)
                            @if task.attempt > 0 { " · attempt " (task.attempt) }
                            @if let Some(took) = task.took { " · " (format::duration(took)) }
                        }
                    }
                }
                div {
                    div.body {
                        @if !is_explained && !summary.why.is_empty() { p { (summary.why) } }
                        @if !summary.over { (render_waits(run, context)) }
                        @if let Some(step) = self.step {
                            @if !step.note.is_empty() && step.waits_for.is_empty() { p { (step.format_note()) } }
                            @else if step.tasks.is_empty() && step.state != StepDisplayState::Waiting {
                                p.muted { (status.label) }
                            }
                            (widgets::text_lines(&describe_stdin(&step.stdin, "")))
                            @if let Some(task) = self.task { (render_task(run, step, task, context)) }
                            @if self.tasks.len() > 1 { (self.render_task_list(step, context)) }
                        }
                    }
                    (render_buttons(run, context))
                }
            }
        }
    }

    fn render_task_list(&self, step: &StepView, context: &PageRenderContext) -> Html {
        let (url, query) = (context.run_url(&self.facts.run.summary.id), self.query.clone().with("step", &step.id));
        let (tasks, pages) = widgets::paginate(&self.tasks, &url, &query);
        html! {
            ul.tasks aria-label="Hosts of this step" {
                @for task in tasks {
                    @let current = self.task.filter(|own| own.host == task.host).map(|_| "true");
                    li {
                        a.member href={ (url) (query.clone().with("host", &task.host)) "#selected" } aria-current=[current] {
                            (Status::of_task(task.state).symbol()) b { (task.host) }
                        }
                    }
                }
            }
            (pages)
        }
    }
}

fn render_task(run: &RunView, step: &StepView, task: &TaskView, context: &PageRenderContext) -> Html {
    let text = if task.output.tail.is_empty() { &task.output.head } else { &task.output.tail };
    let lines: Vec<&str> = text.trim_end().lines().collect();
    let shown = &lines[lines.len().saturating_sub(OUTPUT_LINES_MAX)..];
    let (id, query) = (&run.summary.id, PageQuery::of("step", &step.id).with("host", &task.host));
    html! {
        div.cause {
            @if let Some(fault) = task.fault.as_ref().filter(|_| task.state.is_unsuccessful()) {
                h3 { (widgets::fault_title(fault)) " on " (task.host) }
                (widgets::fault_detail(&without_quoted_output(fault, shown), context))
            } @else {
                p { (step.format_task_status(task, run.now)) }
            }
            @if task.state == TaskDisplayState::Unknown { p { (UNKNOWN_OUTCOME_ADVICE) } }
        }
        @if task.attempt > 0 {
            figure.output {
                figcaption {
                    span {
                        @if shown.is_empty() { "No output recorded" } @else { "Output, last " (format::count(shown.len(), "line")) }
                    }
                    a href={ (context.run_url(id)) "/output" (query) } { "Full output" }
                }
                @if !shown.is_empty() { pre { (shown.join("\n")) } }
            }
            (widgets::command(&output::command(id, &step.id.0, &task.host)))
        }
    }
}

/// An error message often ends with a line of the output, which the page shows directly below it.
fn without_quoted_output(fault: &Fault, output: &[&str]) -> Fault {
    let message = fault.message.trim_end().trim_end_matches('.');
    let lead =
        output.iter().find_map(|line| message.strip_suffix(line.trim().trim_end_matches('.'))?.strip_suffix(": "));
    Fault { message: format!("{}.", lead.unwrap_or(message)), ..fault.clone() }
}

/// Returns whether one of the run's steps already shows why the run is waiting.
fn has_step_level_wait(view: &RunView) -> bool {
    let waits = |step: &StepView| {
        step.state == StepDisplayState::Waiting || !step.waits_for.is_empty() || !step.holders.is_empty()
    };
    view.summary.phase == RunPhaseView::Running && view.steps.iter().any(waits)
}

fn render_waits(view: &RunView, context: &PageRenderContext) -> Html {
    html! {
        @for wait in view.describe_waits(view.now, &context.zone) {
            p.muted[wait.is_detail] {
                @if wait.is_detail { (wait.text) } @else { (format::capitalize(&wait.text)) }
                @if let Some((before, at, after)) = wait.countdown { (before) (context.until(at, view.now)) (after) }
            }
        }
    }
}
