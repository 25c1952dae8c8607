//! The help pages, which explain each error code. They are generated from the error table in the manual, so they always
//! match it.

use baton_model::time::Moment;
use maud::{Markup, html};

use super::{PageBody, PageFragment, PageRenderContext};

const MANUAL: &str = include_str!("../../../../docs/errors/README.md");

struct ErrorCodeEntry {
    code: &'static str,
    meaning: &'static str,
    remedy: &'static str,
}

fn error_entries() -> impl Iterator<Item = ErrorCodeEntry> {
    MANUAL.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| BTN-")?.strip_suffix(" |")?.splitn(3, " | ");
        let (_, means, to_do) = (cells.next()?, cells.next()?, cells.next()?);
        Some(ErrorCodeEntry { code: line.get(2..10)?, meaning: means, remedy: to_do })
    })
}

/// Renders the list of all error codes.
pub fn render(now: Moment, context: &PageRenderContext) -> PageBody {
    let markup = html! {
        section.sheet {
            h1 { "Error codes" }
            table.wide {
                thead { tr { th { "code" } th { "meaning" } th { "what to do" } } }
                tbody {
                    @for row in error_entries() {
                        tr { td { (context.error_code_link(row.code)) } td { (render_markdown(row.meaning)) } td { (render_markdown(row.remedy)) } }
                    }
                }
            }
        }
    };
    PageBody { title: "Help".to_owned(), now, has_form: false, parts: vec![PageFragment { id: "help", markup }] }
}

/// Renders the page for one error code. Returns `None` if the manual does not list it.
pub fn render_code(code: &str, now: Moment, context: &PageRenderContext) -> Option<PageBody> {
    let row = error_entries().find(|row| row.code == code)?;
    let markup = html! {
        section.sheet {
            h1 { (row.code) }
            p { (render_markdown(row.meaning)) }
            h2 { "What to do" }
            p { (render_markdown(row.remedy)) }
            p { a href=(context.url("help")) { "All codes" } }
        }
    };
    Some(PageBody { title: code.to_owned(), now, has_form: false, parts: vec![PageFragment { id: "help", markup }] })
}

/// Renders Markdown from the manual as HTML. Text in backticks becomes `<code>`. A link becomes plain text: its label,
/// followed by the name of the page that it points to.
fn render_markdown(text: &str) -> Markup {
    let text = flatten_links(text);
    html! {
        @for (number, part) in text.split('`').enumerate() {
            @if number % 2 == 1 { code { (part) } } @else { (part.replace("**", "")) }
        }
    }
}

fn flatten_links(text: &str) -> String {
    let (mut output, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("](") {
        let ((lead, label), (target, behind)) =
            (before.rsplit_once('[').unwrap_or((before, "")), after.split_once(')').unwrap_or((after, "")));
        let page = target.split('#').next().unwrap_or_default().trim_start_matches("../");
        output.push_str(&format!("{lead}{label} (docs/{page})"));
        rest = behind;
    }
    output + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_page_lists_every_error_code_in_manual() {
        let codes: Vec<&str> = error_entries().map(|row| row.code).collect();
        assert_eq!(codes.len(), MANUAL.matches("\n| BTN-").count());
        assert!(codes.contains(&"BTN-0101") && codes.iter().all(|code| code.len() == 8));
    }

    #[test]
    fn markdown_code_and_links_are_converted_for_display() {
        let drawn =
            render_markdown("Use `baton <x>`, **not** that: see [a lease](../runbooks.md#lease).").into_string();
        assert_eq!(drawn, "Use <code>baton &lt;x&gt;</code>, not that: see a lease (docs/runbooks.md).");
    }
}
