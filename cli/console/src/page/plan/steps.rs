//! Lays out the steps of a plan.

use baton_model::plan::StepOperation;
use baton_status::view::{PlanStepText, PlanView, TextColor};
use maud::{Html, html};

use crate::{page::widgets, status::Status};

pub fn render(view: &PlanView) -> Html {
    let steps = view.text().steps;
    html! {
        section.card {
            header { h2 { "Steps of " (view.plan.group) } span.count { (steps.len()) } }
            ol.plan-steps {
                @for PlanStepText { step, actions, notes, lines, .. } in &steps {
                    li.transfer[matches!(step.work, StepOperation::Transfer { .. })] {
                        span.muted { (step.id) }
                        div {
                            div.title {
                                h3 { (step.name) }
                                @if !actions.is_empty() { small { (actions) } }
                                @for (color, note) in notes {
                                    @if *color == TextColor::Bad { (Status::critical(note).badge()) } @else { small { "· " (note) } }
                                }
                            }
                            (widgets::text_lines(lines))
                        }
                    }
                }
            }
        }
    }
}
