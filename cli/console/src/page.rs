//! Renders API views as HTML pages.
//!
//! Text from hosts is untrusted, and the `html!` macro escapes all of it. In addition, [`render_html`] replaces
//! invisible characters with their code points, because they could disguise the text.

use std::fmt::Write as _;

use baton_model::{
    ids::{GroupName, HostName, RunId},
    outcome::Fault,
    time::{Moment, TimeSpan, display},
};
use baton_platform::identity::OperatorRole;
use jiff::tz::TimeZone;
use maud::{DOCTYPE, Html, html};

use crate::{
    format,
    status::{Icon, Status, Tone},
};

mod widgets;
mod alerts;
mod incident;
mod runbook_form;
pub mod overview;
pub mod group;
pub mod plan;
pub mod run;
mod run_buttons;
pub mod confirm;
pub mod output;
pub mod runs;
pub mod site_plan;
pub mod site_move;
pub mod drills;
pub mod hosts;
pub mod help;
pub mod wall;
pub mod report;

/// The SVG symbols that [`Icon`] refers to, included once per page.
const ICONS_SVG: Html = Html::from_already_escaped_const(include_str!("../asset/icons.svg"));
const TABS: [(Tab, &str, &str); 5] = [
    (Tab::Overview, "", "Overview"),
    (Tab::Runs, "runs", "Runs"),
    (Tab::Hosts, "hosts", "Hosts"),
    (Tab::Drills, "drills", "Drills"),
    (Tab::Help, "help", "Help"),
];
/// Timestamps further than this from now are shown with their date.
const TODAY: TimeSpan = TimeSpan::from_secs(18 * 3600);
const EXPIRY_WARNING: TimeSpan = TimeSpan::from_secs(21 * 86_400);

/// Per-request rendering context: the user and the base URL.
#[derive(Debug, Clone)]
pub struct PageRenderContext {
    /// The prefix of every URL path.
    pub base: String,
    pub zone: TimeZone,
    /// The user name from the client certificate.
    pub user: String,
    pub role: OperatorRole,
    /// When the user's certificate expires.
    pub expires: Option<Moment>,
    /// Read-only mode: the console cannot start runs or send commands to them.
    pub read_only: bool,
    /// Unique ID of this page load, so that a double click sends only one command.
    pub page_id: String,
    /// Whether JavaScript in the browser displays the elapsed times. If so, the server leaves them out of the HTML.
    /// Otherwise each passing second would change the HTML and cause a live update.
    pub client_side_timers: bool,
}

impl PageRenderContext {
    pub fn url(&self, path: impl std::fmt::Display) -> String {
        format!("{}/{path}", self.base)
    }

    fn group_link(&self, group: &GroupName) -> Html {
        html! { a.name href=(self.url(format_args!("group/{group}"))) { (group) } }
    }

    fn run_url(&self, run: &RunId) -> String {
        self.url(format_args!("run/{run}"))
    }

    fn host_link(&self, host: &HostName) -> Html {
        html! { a href=(self.url(format_args!("hosts?text={host}"))) { (host) } }
    }

    /// Returns why this user may not give a command. `refused` is the coordinators' verdict on the access file.
    fn denial(&self, required: OperatorRole, refused: Option<&String>) -> Option<String> {
        if self.read_only {
            Some("This console is read-only".to_owned())
        } else if self.role < required {
            Some(format!("Requires the {required} role; your role is {}", self.role))
        } else {
            refused.map(|reason| format!("Not allowed: {}", reason.trim_end_matches('.')))
        }
    }

    /// Renders a timestamp in the user's time zone, with UTC in the tooltip.
    pub fn timestamp(&self, moment: Moment, now: Moment) -> Html {
        let is_today = now.since(moment).max(moment.since(now)) < TODAY;
        let text = if is_today {
            display::format_time(moment, &self.zone)
        } else {
            display::format_minute(moment, &self.zone)
        };
        html! { time title={ (display::format_datetime(moment, &TimeZone::UTC)) " UTC" } { (text) } }
    }

    /// Renders an error code as a link to its help page.
    pub fn error_code_link(&self, code: &str) -> Html {
        let number = code.strip_prefix("BTN-").filter(|number| number.bytes().all(|digit| digit.is_ascii_digit()));
        html! {
            @if number.is_some() { a.muted.nowrap href=(self.url(format_args!("help/{code}"))) { (code) } }
            @else { span.muted.nowrap { (code) } }
        }
    }

    /// Renders the time elapsed since `moment`.
    pub fn since(&self, moment: Moment, now: Moment) -> Html {
        html! {
            span data-since=(moment.0) { @if !self.client_side_timers { (format::whole_seconds(now.since(moment))) } }
        }
    }

    /// Renders the time remaining until `moment`.
    pub fn until(&self, moment: Moment, now: Moment) -> Html {
        html! {
            span data-until=(moment.0) { @if !self.client_side_timers { (format::whole_seconds(moment.since(now))) } }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tab {
    Overview,
    Runs,
    Hosts,
    Drills,
    Help,
}

/// A fragment of a page. A live update sends it as a whole when its content changes.
pub struct PageFragment {
    pub id: &'static str,
    pub markup: Html,
}

/// The content of a page, without the header.
pub struct PageBody {
    pub title: String,
    pub tab: Tab,
    /// The time at which the page's data was read, by the coordinators' clock.
    pub now: Moment,
    /// The page has a form that the user may be filling in, so it does not auto-refresh without JavaScript.
    pub has_form: bool,
    pub parts: Vec<PageFragment>,
}

impl PageBody {
    pub fn new(tab: Tab, title: impl Into<String>, now: Moment, parts: Vec<(&'static str, Html)>) -> Self {
        let parts = parts.into_iter().map(|(id, markup)| PageFragment { id, markup }).collect();
        Self { title: title.into(), tab, now, has_form: false, parts }
    }

    fn with_form(self, has_form: bool) -> Self {
        Self { has_form, ..self }
    }
}

/// Renders a complete HTML document. `live` is the path of its live-update stream, if any.
pub fn render_document(page_body: &PageBody, live: Option<&str>, context: &PageRenderContext) -> String {
    render_html(html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width,initial-scale=1";
                title { (page_body.title) " · Baton" }
                link rel="stylesheet" href=(context.url("baton.css"));
                script src=(context.url("baton.js")) defer {}
                @if live.is_some() && !page_body.has_form {
                    noscript { meta http-equiv="refresh" content="5"; }
                }
            }
            body data-live=[live] data-now=(page_body.now.0) {
                (ICONS_SVG)
                a.skip-link href="#main" { "Skip to content" }
                (render_header(page_body, context))
                main #main {
                    @if let Some(expires) = context.expires.filter(|at| at.since(page_body.now) < EXPIRY_WARNING) {
                        section.card.body.notice.warn.no-print {
                            p { "Your certificate expires at " (context.timestamp(expires, page_body.now)) ". An admin renews it with:" }
                            (widgets::command(&format!("baton ca operator {} --role {} --out … --replace", context.user, context.role)))
                        }
                    }
                    @for part in &page_body.parts { div id=(part.id) { (part.markup) } }
                }
            }
        }
    })
}

fn render_header(body: &PageBody, context: &PageRenderContext) -> Html {
    html! {
        header.top {
            div {
                a.brand href=(context.url("")) { svg aria-hidden="true" { use href="#i-logo" {} } "Baton" }
                nav aria-label="Main" {
                    @for (tab, path, name) in TABS {
                        a href=(context.url(path)) aria-current=[(body.tab == tab).then_some("page")] { (name) }
                    }
                }
                p.connection {
                    (render_connection(body.now, context))
                    span.user { (Icon::User) " " (context.user) " (" (context.role) ")" }
                }
            }
        }
    }
}

/// The browser script shows either that the page is live, or since when it is not.
fn render_connection(now: Moment, context: &PageRenderContext) -> Html {
    html! {
        span.live { (Status::new(Tone::Ok, Icon::Live, "Live")) }
        time #clock { (display::format_time(now, &context.zone)) }
        b.gone { "Not live since " span #last {} ", " span #fault { "waiting for the coordinators" } }
    }
}

/// Renders an error and its remedy as a separate panel.
pub fn render_fault(fault: &Fault, context: &PageRenderContext) -> Html {
    html! {
        section.card.danger role="alert" data-gone {
            header { (Icon::Critical) h2 { (widgets::fault_title(fault)) } }
            div.body { (widgets::fault_detail(fault, context)) }
        }
    }
}

/// Converts markup to the response text, escaping hidden characters.
pub fn render_html(markup: Html) -> String {
    escape_hidden(&markup.into_string())
}

/// Replaces each hidden character with its code point.
pub fn escape_hidden(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.replace("\r\n", "\n").chars() {
        match is_hidden(c) {
            true => write!(escaped, "[U+{:04X}]", u32::from(c)).expect("writing to a String cannot fail"),
            false => escaped.push(c),
        }
    }
    escaped
}

/// Whether a character is a bidi override, is invisible, or would control a terminal if pasted into it.
fn is_hidden(c: char) -> bool {
    let is_format_char = matches!(
        c,
        '\u{ad}'
            | '\u{61c}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{feff}'
            | '\u{fff9}'..='\u{fffb}'
            | '\u{e0000}'..='\u{e007f}'
    );
    is_format_char || (c.is_control() && !matches!(c, '\n' | '\t'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_output_is_escaped_including_hidden_characters() {
        let output = "<script>alert(1)</script>\r\n\"&\x1b[2J\u{202e}gpj.exe\tx";
        let page = render_html(html! { p title=(output) { (output) } });
        let shown = "&lt;script&gt;alert(1)&lt;/script&gt;\n&quot;&amp;[U+001B][2J[U+202E]gpj.exe\tx";
        assert_eq!(page, format!("<p title=\"{shown}\">{shown}</p>"));
        assert_eq!(render_html(html! { "größer – 日本 ·" }), "größer – 日本 ·");
    }
}
