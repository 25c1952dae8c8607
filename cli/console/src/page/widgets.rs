//! Small pieces of markup that several pages share.

use baton_model::{
    outcome::Fault,
    time::{Moment, TimeSpan, display},
};
use baton_status::view::{ChangeHistoryEntry, StaleStateView, TextLine};
use btn::catalogue;
use maud::{Html, html};

use super::PageRenderContext;
use crate::{
    format,
    plan_requests::ACCEPT_FIELD,
    query::PageQuery,
    status::{Status, Tone},
};

const ROWS_PER_PAGE: usize = 50;
const EXPANDED_HOSTS_MAX: usize = 12;

/// `crumbs` holds the URL and the name of each page above this one.
pub fn page_head(crumbs: &[(String, &str)], title: Html, subtitle: Html, actions: Html) -> Html {
    html! {
        div.page-head {
            div {
                @if !crumbs.is_empty() {
                    nav.crumbs aria-label="Breadcrumb" { @for (url, name) in crumbs { a href=(url) { (name) } " " } }
                }
                div.title aria-live="polite" { (title) }
                p { (subtitle) }
            }
            (actions)
        }
    }
}

/// The banner of a page that shows stale state. It also makes the browser script treat the page as not live.
pub fn stale_banner(stale: Option<&StaleStateView>, context: &PageRenderContext) -> Html {
    html! {
        @if let Some(stale) = stale {
            @let time = display::format_time(stale.as_of, &context.zone);
            p.card.body.notice.crit data-stale=(time) {
                b { (Status::critical("Stale")) } " " (format::capitalize(&stale.describe())) ". No action is possible."
            }
        }
    }
}

pub fn plain_head(title: &str, subtitle: &str) -> Html {
    page_head(&[], html! { h1 { (title) } }, html! { (subtitle) }, Html::default())
}

/// A command line, which does not wrap inside an option.
pub fn command(line: &str) -> Html {
    html! {
        code.command { @for (number, word) in line.split(' ').enumerate() { @if number > 0 { " " } span { (word) } } }
    }
}

pub fn text_lines(lines: &[TextLine]) -> Html {
    html! {
        @for TextLine { color, glyph, hosts, text, block } in lines {
            div.result {
                @if hosts.len() > EXPANDED_HOSTS_MAX { details { summary { (hosts.len()) " hosts" } (hosts.join(", ")) } }
                @else if !hosts.is_empty() { span { (hosts.join(", ")) } }
                div {
                    p class=[Tone::of_color(*color).map(|tone| format!("toned {}", tone.class()))] {
                        // The text says what the icon shows.
                        @if let Some(status) = glyph.map(Status::of_glyph) { span.toned.(status.tone) { (status.icon) } " " }
                        (text)
                    }
                    @if !block.is_empty() {
                        pre.diff { @for (color, line) in block { span class=[Tone::of_color(*color)] { (line) } } }
                    }
                }
            }
        }
    }
}

/// The title of the error's code. Unlike the message, it contains no program output.
pub fn fault_title(fault: &Fault) -> String {
    let entry = fault.code.parse().ok().and_then(catalogue::find);
    entry.map_or_else(|| format!("Error {}", fault.code), |(_, entry)| entry.title.replace('`', ""))
}

pub fn fault_detail(fault: &Fault, context: &PageRenderContext) -> Html {
    html! { p { (fault.message) " " (fault.remedy) " " (context.error_code_link(&fault.code)) } }
}

pub fn meter(used: TimeSpan, limit: TimeSpan) -> Html {
    let percent = (used.0.saturating_mul(100) / limit.0.max(1)).min(100);
    html! { span.meter.crit[used > limit] { i style={ "width:" (percent) "%" } {} } }
}

pub fn optional_duration(span: Option<TimeSpan>) -> String {
    span.map_or_else(|| "Not measured".to_owned(), format::duration)
}

/// Enter in a field activates the form's first button. This one keeps that from giving a command.
pub fn ignore_enter() -> Html {
    html! { button hidden disabled {} }
}

pub fn reason_field(value: &str, is_required: bool) -> Html {
    html! {
        label.field {
            span { "Reason " small { "for the audit trail" } }
            input name="reason" value=(value) required[is_required] autocomplete="off" maxlength="500";
        }
    }
}

/// The field in which an operator accepts data loss. The browser script enables the button when it holds `name`.
pub fn consent_field(noun: &str, name: &str, is_allowed: bool) -> Html {
    html! {
        input type="hidden" name=(ACCEPT_FIELD) value="on";
        label.field {
            span { "To accept possible data loss, type the " (noun) " name" }
            input name="typed" data-wants=[is_allowed.then_some(name)] autocomplete="off" autocapitalize="off" spellcheck="false";
        }
    }
}

/// The button that plans the other variant: the one that accepts data loss, or the one that does not.
pub fn variant_button(accepts_loss: bool) -> Html {
    html! {
        @if accepts_loss { button.button name=(ACCEPT_FIELD) value="" formnovalidate { "Plan without accepting data loss…" } }
        @else { button.button name=(ACCEPT_FIELD) value="on" formnovalidate { "Plan accepting data loss…" } }
    }
}

/// A menu for the query's field `name`. `options` holds values and their labels.
pub fn select<'a>(name: &str, query: &PageQuery, options: impl IntoIterator<Item = (&'a str, &'a str)>) -> Html {
    let (options, given) = (Vec::from_iter(options), query.get(name));
    html! {
        select name=(name) {
            @if query.has(name) && options.iter().all(|(value, _)| *value != given) { option selected { (given) } }
            @for (value, label) in options { option value=(value) selected[value == query.get(name)] { (label) } }
        }
    }
}

/// Returns the rows that the query's page number selects, and the links to the neighbouring pages.
pub fn paginate<'a, T>(rows: &'a [T], url: &str, query: &PageQuery) -> (&'a [T], Html) {
    let pages = rows.len().div_ceil(ROWS_PER_PAGE).max(1);
    let page = query.get("p").parse().unwrap_or(1).clamp(1, pages);
    let (from, to) = ((page - 1) * ROWS_PER_PAGE, rows.len().min(page * ROWS_PER_PAGE));
    let link =
        |page: usize, name: &str| html! { a.button.small href={ (url) (query.clone().with("p", page)) } { (name) } };
    let links = html! {
        @if pages > 1 {
            nav.buttons aria-label="Pages" {
                span { (from + 1) "–" (to) " of " (rows.len()) }
                @if page > 1 { (link(page - 1, "Previous")) }
                @if page < pages { (link(page + 1, "Next")) }
            }
        }
    };
    (&rows[from..to], links)
}

/// A collapsed list of events, newest first.
pub fn history(lines: &[ChangeHistoryEntry], now: Moment, context: &PageRenderContext) -> Html {
    html! {
        @if !lines.is_empty() {
            details.card {
                summary { "History " span.count { (lines.len()) } }
                ol.body.events {
                    @for line in lines.iter().rev() {
                        li {
                            (context.timestamp(line.author.when, now))
                            span {
                                @if !line.is_run_outcome() { b { (line.author.who) } ": " }
                                (line.what)
                                @if !line.author.why.is_empty() { " (" (line.author.why) ")" }
                            }
                        }
                    }
                }
            }
        }
    }
}
