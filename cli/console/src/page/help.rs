//! The help pages, which show the entries of the error catalogue.

use baton_model::time::Moment;
use btn::catalogue::{self, LIST_MARKER};
use maud::{Html, html};

use super::{PageBody, PageRenderContext, Tab, widgets};
use crate::status::Icon;

const TASKS: [(&str, &str); 4] = [
    ("Move a primary", "Open the group and plan a switchover. Nothing changes until you start the plan."),
    ("Replace a failed primary", "Plan a forced failover on the group's page, and read the data-loss estimate."),
    ("Repair a halted run", "Open the run and read the failed task's output. Fix the cause on the host, then retry."),
    ("Move a whole site", "Choose Move site on the overview. Groups move in the order of their dependencies."),
];

/// Renders the common tasks, and all error codes, by subject.
pub fn render(now: Moment, context: &PageRenderContext) -> PageBody {
    let markup = html! {
        (widgets::plain_head("Help", "Each action shows the command that does the same."))
        section.card {
            header { h2 { "Common tasks" } }
            ul.body.points { @for (task, how) in TASKS { li { div { h3 { (task) } p { (how) } } } } }
        }
        section.card.runbooks {
            header { h2 { "Error codes" } p.end { code { "baton explain CODE" } } }
            @for subject in catalogue::subjects() {
                details {
                    summary { (Icon::Chevron) (subject.title) small { (subject.errors.len()) } }
                    div.body.prose {
                        (render_text(&subject.introduction))
                        @for (code, explanation) in &subject.errors {
                            p {
                                (context.error_code_link(&code.to_string())) " " (render_code_spans(&explanation.title))
                            }
                        }
                    }
                }
            }
        }
    };
    PageBody::new(Tab::Help, "Help", now, vec![("help", markup)])
}

/// Renders the page for one error code. Returns `None` if the catalogue does not have it.
pub fn render_code(code: &str, now: Moment, context: &PageRenderContext) -> Option<PageBody> {
    let code = code.parse().ok()?;
    let (subject, explanation) = catalogue::find(code)?;
    let markup = html! {
        section.card.body.prose {
            h1 { (code.to_string()) ": " (render_code_spans(&explanation.title)) }
            h2 { "Cause" }
            (render_text(&explanation.cause))
            h2 { "Remedy" }
            (render_text(&explanation.remedy))
            h2 { "In the manual" }
            // The console does not serve the manual, so these are paths instead of links.
            ul {
                @for page in explanation.see.iter().chain([&subject.page()]) { li { code { "docs/" (page) } } }
            }
            p { a href=(context.url("help")) { "All codes" } }
        }
    };
    Some(PageBody::new(Tab::Help, code.to_string(), now, vec![("help", markup)]))
}

/// Renders the paragraphs and lists of a catalogue entry.
fn render_text(text: &str) -> Html {
    let lines: Vec<&str> = text.lines().collect();
    let blocks = lines.chunk_by(|line, next| line.starts_with(LIST_MARKER) && next.starts_with(LIST_MARKER));
    html! {
        @for block in blocks {
            @if block[0].starts_with(LIST_MARKER) {
                ul { @for item in block { li { (render_code_spans(&item[LIST_MARKER.len()..])) } } }
            } @else {
                p { (render_code_spans(block[0])) }
            }
        }
    }
}

/// Renders text in backticks as `<code>`.
fn render_code_spans(text: &str) -> Html {
    html! {
        @for (number, part) in text.split('`').enumerate() {
            @if number % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paragraphs_lists_and_code_are_rendered_as_html() {
        let html = render_text("Use `baton <x>`:\n- one\n- two\nThen retry.\nDone.").into_string();
        assert_eq!(
            html,
            "<p>Use <code>baton &lt;x&gt;</code>:</p><ul><li>one</li><li>two</li></ul><p>Then retry.</p><p>Done.</p>"
        );
    }
}
