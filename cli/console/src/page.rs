//! Renders API views as HTML pages.
//!
//! Text from hosts is untrusted, and the `html!` macro escapes all of it. In addition, [`render_html`] replaces
//! invisible characters with their code points, because they could disguise the text.

use std::fmt::Write as _;

use baton_model::{
    alert::AlertSeverity,
    outcome::Fault,
    time::{Moment, TimeSpan, display},
};
use baton_platform::identity::OperatorRole;
use jiff::tz::TimeZone;
use maud::{DOCTYPE, Markup, PreEscaped, Render, html};

pub mod groups;
pub mod group;
pub mod plan;
pub mod run;
pub mod run_buttons;
pub mod confirm;
pub mod output;
pub mod runs;
pub mod drills;
pub mod hosts;
pub mod help;
pub mod wall;
pub mod report;

/// The SVG symbols that [`StatusIcon`] refers to, included once per page.
const ICONS_SVG: PreEscaped<&str> = PreEscaped(include_str!("../asset/signs.svg"));
/// The navigation tabs: path and label.
const TABS: [(&str, &str); 5] =
    [("", "Groups"), ("runs", "Runs"), ("hosts", "Hosts"), ("drills", "Drills"), ("help", "Help")];
/// Timestamps further than this from now are shown with their date.
const TODAY: TimeSpan = TimeSpan::from_secs(18 * 3600);

/// Per-request rendering context: the user and the base URL.
#[derive(Debug, Clone)]
pub struct PageRenderContext {
    /// The prefix of every URL path.
    pub base: String,
    pub zone: TimeZone,
    /// The user name from the client certificate.
    pub user: String,
    pub role: OperatorRole,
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

    /// Renders a timestamp in the user's time zone, with UTC in the tooltip.
    pub fn timestamp(&self, moment: Moment, now: Moment) -> Markup {
        let is_today = now.since(moment).max(moment.since(now)) < TODAY;
        let text = if is_today {
            display::format_time(moment, &self.zone)
        } else {
            display::format_minute(moment, &self.zone)
        };
        html! { time title={ (display::format_datetime(moment, &TimeZone::UTC)) " UTC" } { (text) } }
    }

    /// Renders an error code as a link to its help page.
    pub fn error_code_link(&self, code: &str) -> Markup {
        let number = code.strip_prefix("BTN-").filter(|number| number.bytes().all(|digit| digit.is_ascii_digit()));
        html! {
            @if number.is_some() { a.soft href=(self.url(format_args!("help/{code}"))) { (code) } }
            @else { span.soft { (code) } }
        }
    }

    /// Renders the time elapsed since `moment`.
    pub fn since(&self, moment: Moment, now: Moment) -> Markup {
        html! { span.nb data-since=(moment.0) { @if !self.client_side_timers { (format_duration(now.since(moment))) } } }
    }

    /// Renders the time remaining until `moment`.
    pub fn until(&self, moment: Moment, now: Moment) -> Markup {
        html! { span.nb data-until=(moment.0) { @if !self.client_side_timers { (format_duration(moment.since(now))) } } }
    }
}

/// Formats a duration as `0:07`, `2:14`, `1:02:03` or `3 d 4 h`. The browser script uses the same format.
fn format_duration(span: TimeSpan) -> String {
    let s = span.as_millis() / 1000;
    match s {
        0..3600 => format!("{}:{:02}", s / 60, s % 60),
        3600..86_400 => format!("{}:{:02}:{:02}", s / 3600, s / 60 % 60, s % 60),
        _ => format!("{} d {} h", s / 86_400, s % 86_400 / 3600),
    }
}

/// An icon shown before a status label, so that the status does not depend on color alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StatusIcon {
    Healthy,
    Failed,
    Waiting,
    Running,
    Pending,
    Skipped,
    Unknown,
    Change,
    Primary,
    Standby,
    Off,
}

impl Render for StatusIcon {
    fn render(&self) -> Markup {
        let (id, class) = match self {
            StatusIcon::Healthy => ("ok", "s ok good"),
            StatusIcon::Failed => ("bad", "s bad"),
            StatusIcon::Waiting => ("wait", "s wait"),
            StatusIcon::Running => ("run", "s run"),
            StatusIcon::Pending => ("todo", "s todo"),
            StatusIcon::Skipped => ("skip", "s skip"),
            StatusIcon::Unknown => ("unk", "s unk wait"),
            StatusIcon::Change => ("chg", "s chg act"),
            StatusIcon::Primary => ("prim", "s prim"),
            StatusIcon::Standby => ("stand", "s stand"),
            StatusIcon::Off => ("off", "s off wait"),
        };
        html! { svg class=(class) aria-hidden="true" { use href={ "#" (id) } {} } }
    }
}

impl From<AlertSeverity> for StatusIcon {
    fn from(grade: AlertSeverity) -> Self {
        match grade {
            AlertSeverity::Critical => StatusIcon::Failed,
            AlertSeverity::Warning => StatusIcon::Waiting,
        }
    }
}

/// A fragment of a page. Live updates replace it as a whole when its content changes.
pub struct PageFragment {
    pub id: &'static str,
    pub markup: Markup,
}

/// The content of a page, without the header.
pub struct PageBody {
    pub title: String,
    /// The time at which the page's data was read, by the coordinators' clock.
    pub now: Moment,
    /// The page has a form that the user may be filling in, so it does not auto-refresh without JavaScript.
    pub has_form: bool,
    pub parts: Vec<PageFragment>,
}

/// Renders a complete HTML document. `live` is the path of its live-update stream, if any.
pub fn render_document(page_body: &PageBody, live: Option<&str>, context: &PageRenderContext) -> String {
    render_html(html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width,initial-scale=1";
                title { (page_body.title) ": Baton" }
                link rel="stylesheet" href=(context.url("baton.css"));
                script src=(context.url("baton.js")) defer {}
                @if live.is_some() && !page_body.has_form {
                    noscript { meta http-equiv="refresh" content="5"; }
                }
            }
            body data-live=[live] data-now=(page_body.now.0) {
                (ICONS_SVG)
                (render_header(page_body, context))
                main {
                    @for part in &page_body.parts { div id=(part.id) { (part.markup) } }
                }
            }
        }
    })
}

fn render_header(body: &PageBody, context: &PageRenderContext) -> Markup {
    html! {
        header.top {
            div {
                b { "Baton" }
                nav {
                    @for (path, name) in TABS {
                        a href=(context.url(path)) aria-current=[(active_tab(body) == Some(path)).then_some("page")] { (name) }
                    }
                }
                span.live {
                    (context.user) ", " (context.role) " · "
                    span.asof { "as of " span #clock { (display::format_time(body.now, &context.zone)) } }
                    b.good { " live" }
                    b.gone.failures { "not live since " span #last {} ", " span #fault { "waiting for the coordinators" } }
                }
            }
        }
    }
}

/// Returns the navigation tab that a page belongs to.
fn active_tab(body: &PageBody) -> Option<&'static str> {
    match body.parts.first()?.id {
        "first" | "group" | "plan" => Some(""),
        "state" | "sure" | "output" | "runs" => Some("runs"),
        "hosts" => Some("hosts"),
        "drills" => Some("drills"),
        "help" => Some("help"),
        _ => None,
    }
}

/// Renders an error and its remedy as a separate panel.
pub fn render_fault(fault: &Fault, context: &PageRenderContext) -> Markup {
    html! {
        section.sheet.first role="alert" data-gone {
            h1 { (StatusIcon::Failed) " " (fault.message) }
            @if !fault.remedy.is_empty() { p { (fault.remedy) } }
            p { (context.error_code_link(&fault.code)) }
        }
    }
}

/// Converts markup to the response text, escaping hidden characters.
pub fn render_html(markup: Markup) -> String {
    escape_hidden(markup.0.as_str())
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

    #[test]
    fn durations_are_formatted_in_whole_seconds() {
        let shown = [0, 7_999, 134_000, 3_723_000, 273_600_000].map(|ms| format_duration(TimeSpan(ms)));
        assert_eq!(shown, ["0:00", "0:07", "2:14", "1:02:03", "3 d 4 h"]);
    }
}
