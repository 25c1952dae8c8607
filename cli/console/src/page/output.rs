//! The page that shows the full output of a task.

use baton_model::{
    ids::{HostName, RunId},
    time::Moment,
};
use maud::html;

use super::{PageBody, PageRenderContext, Tab, widgets};
use crate::format::shell_quote;

/// Maximum bytes displayed. Browsers handle large output poorly, so only the tail is shown.
const SHOWN_MAX: usize = 512 << 10;

pub fn render(
    run: &RunId,
    step: &str,
    host: &HostName,
    output: &str,
    now: Moment,
    context: &PageRenderContext,
) -> PageBody {
    let from = output.ceil_char_boundary(output.len().saturating_sub(SHOWN_MAX));
    let title = format!("Output of step {step} of {run} on {host}");
    let crumbs = [(context.url("runs"), "Runs"), (context.run_url(run), &*run.to_string())];
    let markup = html! {
        (widgets::page_head(&crumbs, html! { h1 { (title) } }, widgets::command(&command(run, step, host)), html! {}))
        figure.output {
            @if from > 0 { figcaption { "The first " (from) " bytes are omitted. The command shows them." } }
            @if output.is_empty() { figcaption { "No output" } }
            pre { (&output[from..]) }
        }
    };
    PageBody::new(Tab::Runs, title, now, vec![("output", markup)])
}

pub(super) fn command(run: &RunId, step: &str, host: &HostName) -> String {
    format!("baton output {run} {} {host}", shell_quote(step))
}
