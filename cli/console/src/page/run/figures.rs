//! The key figures of a run, for its page and its report. A value that was not measured is never estimated.

use baton_model::{
    ended_run,
    time::{TimeSpan, display},
};
use baton_status::view::StepDisplayState;
use jiff::tz::TimeZone;
use maud::{Html, html};

use crate::{format, page::widgets, run_facts::RunFacts};

pub fn render(facts: &RunFacts, zone: &TimeZone) -> Html {
    let run = facts.run;
    let steps = run.steps.iter().filter(|step| !step.undo && step.state != StepDisplayState::Skipped);
    let count = |state| steps.clone().filter(|step| step.state == state).count();
    let is_ongoing = run.outage.is_some_and(|outage| outage.to.is_none());
    html! {
        dl.card.figures {
            div.crit[is_ongoing] {
                dt { "Downtime" @if is_ongoing { @if run.summary.over { ", end not observed" } @else { ", ongoing" } } }
                dd { (render_downtime(facts)) }
            }
            div {
                dt { @if run.summary.over { "Primary afterwards" } @else { "Primary now" } }
                dd {
                    (run.new.as_ref().filter(|_| run.transferred).unwrap_or(&run.old))
                    @if let Some(at) = facts.transferred_at() {
                        small { "Since " (display::format_time(at, zone)) ", in epoch " (run.epoch.0 + 1) }
                    } @else if !run.transferred {
                        small { "The role has not moved" }
                    }
                }
            }
            div {
                dt { "Progress" }
                dd {
                    (count(StepDisplayState::Done)) " " span.unit {
                        "of " (format::count(steps.clone().count(), "step")) " done"
                    }
                    small {
                        "In " (format::duration(facts.end().since(run.summary.started.when)))
                        @for (state, label) in [(StepDisplayState::Failed, "failed"), (StepDisplayState::Pending, "not started")] {
                            @if count(state) > 0 { ", " (count(state)) " " (label) }
                        }
                    }
                }
            }
            div { dt { "Data loss" } dd { (render_data_loss(facts)) } }
        }
    }
}

pub fn render_downtime(facts: &RunFacts) -> Html {
    let run = facts.run;
    let Some(outage) = run.outage else {
        let reason =
            if run.transferred { "No probe saw the old primary serving" } else { "Measured once the role has moved" };
        let stop_began = run.summary.transfer.as_ref().and_then(|transfer| transfer.stop_began);
        return html! {
            "Not measured"
            small {
                @if let Some(began) = stop_began.filter(|_| !run.summary.over) {
                    "The first step began " (format::whole_seconds(run.now.since(began))) " ago"
                } @else {
                    (reason)
                }
                @if let Some(rto) = facts.rto { ". The RTO is " (format::duration(rto)) "." }
            }
        };
    };
    let downtime = outage.max_duration(run.now);
    html! {
        span.num { (format::downtime(downtime)) } " "
        @if let Some(rto) = facts.rto {
            span.unit { "of " (format::duration(rto)) " RTO" (verdict(outage.meets_objective(rto, run.now))) }
            (widgets::meter(downtime, rto))
        }
        small { "Upper bound" @if facts.rto.is_none() { ". No RTO is set." } }
    }
}

/// The loss of transactions that the old primary committed.
pub fn render_data_loss(facts: &RunFacts) -> Html {
    let lost = ended_run::loss(facts.run.summary.kind, facts.run.verifies_no_loss, facts.run.accepted_loss.as_ref());
    html! {
        @match lost {
            _ if !facts.run.transferred => { "–" small { "No role transfer" } }
            Some(TimeSpan(0)) => { "None" }
            Some(lost) => { "At most " (format::duration(lost)) }
            None => { "Unknown" }
        }
        @if let Some(rpo) = facts.rpo.filter(|_| facts.run.transferred) {
            small { "RPO " (format::duration(rpo)) (verdict(lost.map(|lost| lost <= rpo))) }
        }
    }
}

fn verdict(is_met: Option<bool>) -> &'static str {
    match is_met {
        Some(true) => ": met",
        Some(false) => ": missed",
        None => "",
    }
}
