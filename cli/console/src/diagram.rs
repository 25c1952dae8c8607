//! The SVG diagrams. Each is laid out by a pure function of the views, and then drawn. Nothing measures text.

use maud::{Html, html};

use crate::{
    format,
    status::{Icon, Tone},
};

mod axis;
pub mod sparkline;
pub mod topology;
pub mod timeline;
pub mod site_chart;

/// The width allowed for one character, in pixels.
const CHARACTER_WIDTH: i32 = 8;

fn fit(text: &str, width: i32) -> String {
    format::truncate(text, (width / CHARACTER_WIDTH).max(1) as usize)
}

fn text(class: &str, x: i32, y: i32, content: &str) -> Html {
    html! { text class=(class) x=(x) y=(y) { (content) } }
}

fn icon(icon: Icon, tone: Tone, x: i32, y: i32, size: i32) -> Html {
    html! { use href=(icon.href()) class=(tone) x=(x) y=(y) width=(size) height=(size) {} }
}

fn percent(value: f64) -> String {
    format!("{value:.2}%")
}

/// The mark of a role transfer.
fn diamond(x: f64, y: i32) -> Html {
    html! { svg x=(percent(x)) y=(y) style="overflow:visible" { path.diamond d="M0-10 10 0 0 10-10 0z" {} } }
}

/// The legend of the charts that have a time axis.
pub fn time_legend() -> Html {
    let bars = [("precheck", "Precheck"), ("", "Task"), ("wait", "Waiting"), ("down", "Downtime")];
    html! {
        ul class="end legend legend-inline" {
            @for (class, name) in bars {
                li {
                    svg width="18" height="12" aria-hidden="true" { rect.bar.(class) width="18" height="12" rx="3" {} } (name)
                }
            }
            li {
                svg width="12" height="12" aria-hidden="true" { path.diamond d="M6-1 13 6 6 13-1 6z" {} } "Role transfer"
            }
        }
    }
}
