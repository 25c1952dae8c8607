//! The page that shows the full output of a task.

use baton_model::{
    ids::{HostName, RunId},
    time::Moment,
};
use maud::html;

use super::{PageBody, PageFragment, PageRenderContext};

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
    let markup = html! {
        section.sheet {
            h1 { (title) }
            p { a href=(context.url(format_args!("run/{run}"))) { "Back to the run" } }
            @if from > 0 { p.soft { "The first " (from) " bytes are omitted. Full output: " code { (format!("baton output {run} {step} {host}")) } } }
            @if output.is_empty() { p.soft { "No output" } }
            pre { (&output[from..]) }
        }
    };
    PageBody { title, now, has_form: false, parts: vec![PageFragment { id: "output", markup }] }
}
