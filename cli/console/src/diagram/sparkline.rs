//! A standby's replication lag over the last hour.

use baton_model::time::TimeSpan;
use baton_status::view::MemberView;
use maud::{Html, html};

use crate::{format, health, status::Tone};

/// The least lag that fills the height, so that a few milliseconds of noise stay flat.
const SCALE_MIN_MS: u64 = 1000;
const HEIGHT: i32 = 20;

/// The current lag beside its history, for a table cell.
pub fn render_lag(member: &MemberView) -> Html {
    let lag = member.replication.as_ref().and_then(|own| own.status.lag).filter(|_| !member.primary);
    html! { div.lag { span.num { (lag.map_or_else(|| "–".to_owned(), format::duration)) } (render(member, 0, 0, 72)) } }
}

pub(super) fn render(member: &MemberView, x: i32, y: i32, width: i32) -> Html {
    let history = &member.lag_history_ms;
    let Some(&highest) = history.iter().flatten().max().filter(|_| history.len() > 1 && !member.primary) else {
        return Html::default();
    };
    let point = |(minute, lag): (usize, &Option<u64>)| {
        let share = (*lag)? as f64 / highest.max(SCALE_MIN_MS) as f64;
        Some((width * minute as i32 / (history.len() as i32 - 1), HEIGHT - 3 - (share * f64::from(HEIGHT - 5)) as i32))
    };
    let points: Vec<_> = history.iter().enumerate().map(point).collect();
    let tone = health::standby(member).tone.problem().map_or("", Tone::class);
    let label = format!(
        "Lag of {} in the last {} min: at most {}",
        member.name,
        history.len(),
        format::duration(TimeSpan(highest))
    );
    html! {
        svg.spark.(tone) x=(x) y=(y) width=(width) height=(HEIGHT) role="img" aria-label=(label) {
            // Minutes without a sample are gaps in the line.
            @for line in points.split(Option::is_none) {
                @if let Some(Some((left, _))) = line.first() {
                    @let path: String = line.iter().flatten().map(|(x, y)| format!(" {x},{y}")).collect();
                    path.fill d={ "M" (path) "V" (HEIGHT) "H" (left) "z" } {}
                    path.trace d={ "M" (path) } {}
                }
            }
            @if let Some(Some((x, y))) = points.last() { circle cx=(x) cy=(y) r="2.2" {} }
        }
    }
}
