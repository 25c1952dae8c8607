//! The steps of a run as a list, divided at the role transfer.

use baton_encoding::join_truncated;
use baton_status::view::{StepDisplayState, StepView};
use maud::{Html, html};

use crate::{
    format,
    page::PageRenderContext,
    query::PageQuery,
    run_facts::RunFacts,
    status::{Icon, Status, Tone},
};

pub fn render(facts: &RunFacts, selected: Option<&StepView>, context: &PageRenderContext) -> Html {
    let all = &facts.run.steps;
    let (planned, undo) = all.split_at(all.iter().position(|step| step.undo).unwrap_or(all.len()));
    let (before, after) =
        planned.split_at(planned.iter().position(|step| facts.is_transfer(step)).unwrap_or(planned.len()));
    let list = |steps: &[StepView]| {
        html! {
            ol.steps {
                @for step in steps {
                    (render_step(step, selected.is_some_and(|own| own.id == step.id), facts, context))
                }
            }
        }
    };
    let card = |title: &str, note: &str, steps: &[StepView]| {
        let has_passed = |step: &&StepView| {
            step.precheck && matches!(step.state, StepDisplayState::Done | StepDisplayState::Skipped)
        };
        let (passed, rest) = steps.split_at(steps.iter().take_while(has_passed).count());
        html! {
            @if !steps.is_empty() {
                section.card {
                    header { h2 { (title) } p.end { (note) } }
                    @if !passed.is_empty() {
                        details open[selected.is_some_and(|step| has_passed(&step))] {
                            summary { (format::count(passed.len(), "finished precheck")) } (list(passed))
                        }
                    }
                    (list(rest))
                }
            }
        }
    };
    html! {
        @if before.is_empty() || after.is_empty() {
            (card("Steps", "", planned))
        } @else {
            div.columns.even {
                (card("Before the role transfer", "An abort rolls back", before))
                (card("From the role transfer on", "No rollback", after))
            }
        }
        (card("Rollback", "", undo))
    }
}

fn render_step(step: &StepView, is_selected: bool, facts: &RunFacts, context: &PageRenderContext) -> Html {
    let status = match Status::of_step(step) {
        Status { tone: Tone::Ok, label, .. } if facts.is_transfer(step) => {
            Status::new(Tone::Info, Icon::Transfer, label)
        }
        status => status,
    };
    let url = format!("{}{}#selected", context.run_url(&facts.run.summary.id), PageQuery::of("step", &step.id));
    let hosts = match step.tasks.len() {
        0..=2 => join_truncated(step.tasks.iter().map(|task| &task.host), 2),
        number => format::count(number, "host"),
    };
    html! {
        li class=[status.tone.problem()] {
            a.not-started[status.tone == Tone::Idle] href=(url) aria-current=[is_selected.then_some("true")] {
                (status.symbol()) small.num { (step.id) } span { (facts.step_name(step)) } small.hosts { (hosts) }
                small.num {
                    @match (step.state, step.began, step.ended) {
                        (StepDisplayState::Done, Some(began), Some(ended)) => { (format::duration(ended.since(began))) }
                        (StepDisplayState::Running, Some(began), _) => { (context.since(began, facts.run.now)) }
                        _ => { (status.label) }
                    }
                }
            }
        }
    }
}
