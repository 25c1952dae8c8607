//! Draws a run's timeline. x is in percent and y in pixels, so that the chart stretches and its text does not.

use baton_model::{
    ids::HostName,
    time::{Moment, display},
};
use baton_status::view::StepView;
use jiff::tz::TimeZone;
use maud::{Html, html};

use super::{CHARACTER_WIDTH, axis::TimeAxis, diamond, fit, percent, text, time_legend};
use crate::{
    format,
    run_facts::{RunFacts, failed_step},
    status::Tone,
};

mod lanes;

use lanes::{Bar, Lane, list_lanes};

const CLIENTS_TOP: i32 = 30;
const LANES_TOP: i32 = 76;
const BAR_HEIGHT: i32 = 22;
/// The pixels in one percent of the plot, on a desktop and on a phone. They decide which labels fit.
const WIDE_SCALE: f64 = 9.6;
const NARROW_SCALE: f64 = 2.5;

/// How the run page links the bars. A report has no links.
pub struct TimelineLinks<'a> {
    pub page: String,
    pub step: Option<&'a StepView>,
    pub host: Option<&'a HostName>,
}

struct Timeline<'a> {
    facts: &'a RunFacts<'a>,
    links: Option<&'a TimelineLinks<'a>>,
    zone: &'a TimeZone,
    axis: TimeAxis,
    bottom: i32,
    /// When the RTO expires, unless clients were served again before that.
    deadline: Option<Moment>,
}

pub fn render(facts: &RunFacts, links: Option<&TimelineLinks>, zone: &TimeZone) -> Html {
    let (run, mut bottom, mut lanes) = (facts.run, LANES_TOP, Vec::new());
    for lane in list_lanes(facts) {
        let top = bottom;
        bottom += lane.height();
        lanes.push((lane, top));
    }
    let deadline = run
        .outage
        .zip(facts.rto)
        .and_then(|(outage, rto)| Some(outage.from.plus(rto)).filter(|at| outage.to.is_none_or(|to| to > *at)));
    let mut moments = vec![run.summary.started.when, facts.end()];
    moments.extend(
        run.outage
            .iter()
            .flat_map(|outage| [outage.from, outage.to.unwrap_or(facts.end())])
            .chain(deadline.filter(|at| *at > facts.end())),
    );
    let mut busy: Vec<_> = moments.into_iter().map(|moment| (moment, moment)).collect();
    for Bar { step, interval: (from, to), .. } in lanes.iter().flat_map(|(lane, _)| &lane.bars) {
        // A step without tasks only waits, so its middle can be cut.
        busy.extend([(*from, if step.tasks.is_empty() { *from } else { *to }), (*to, *to)]);
    }
    let timeline = Timeline { facts, links, zone, axis: TimeAxis::covering(busy, 12), bottom, deadline };
    let rules = html! {
        @for y in lanes.iter().map(|(_, top)| *top).chain([CLIENTS_TOP, bottom]) {
            line.rule x1="0" y1=(y) x2="100%" y2=(y) {}
        }
    };
    let (height, has_pending) = (bottom + 28, lanes.iter().any(|(lane, _)| !lane.not_started.is_empty()));
    html! {
        section.card {
            header { h2 { "Timeline" } p { "from " (display::format_time(timeline.axis.from, zone)) } (time_legend()) }
            div.timeline.complete[!has_pending] {
                svg height=(height) aria-hidden="true" {
                    (rules) (text("t-bold lane-name", 20, 58, "Clients"))
                    @for (lane, top) in &lanes { (draw_lane_name(lane, *top)) }
                }
                svg.plot height=(height) role="group" aria-label="Tasks by host" {
                    (timeline.axis.render_grid(CLIENTS_TOP - 4, bottom)) (timeline.axis.render_labels(19)) (rules)
                    (timeline.draw_clients()) (timeline.draw_markers())
                    @for (lane, top) in &lanes {
                        @for bar in &lane.bars { (timeline.draw_bar(bar, lane, top + bar.y + 9)) }
                    }
                    @if let Some(at) = facts.transferred_at() {
                        g pointer-events="none" { (diamond(timeline.axis.position(at), LANES_TOP + 20)) }
                    }
                }
                @if has_pending {
                    svg.pending height=(height) role="group" aria-label="Steps not started" {
                        (rules) (text("t-small", 14, 19, "Not started"))
                        @for (lane, top) in &lanes { (timeline.draw_not_started(lane, top + 9)) }
                    }
                }
            }
        }
    }
}

fn draw_lane_name(lane: &Lane, top: i32) -> Html {
    let y = top + if lane.note.is_empty() { 25 } else { 18 };
    html! {
        g {
            title { (lane.name) }
            (text("t-bold if-wide", 20, y, &fit(&lane.name, 136)))
            (text("t-bold lane-name if-narrow", 20, y, &fit(&lane.name, 88)))
            (text("t-small lane-name", 20, y + 15, &fit(&lane.note, 136)))
        }
    }
}

/// The step's number, without the item of a loop.
fn step_number(step: &StepView) -> String {
    let number = step.id.0.split(['[', '/']).next().unwrap_or_default();
    format!("{}{number}", if step.undo { "↶" } else { "" })
}

impl Timeline<'_> {
    fn href(&self, step: &StepView, lane: &Lane) -> Option<String> {
        Some(format!("{}{}#selected", self.links?.page, lane.query.clone().with("step", &step.id)))
    }

    /// A rectangle with a label, where that fits.
    fn draw_band(&self, class: &str, tone: Tone, interval: (Moment, Moment), y: i32, label: &str) -> Html {
        let (x, width) = self.axis.span(interval);
        let needed = label.chars().count() as f64 * 7.0 + 12.0;
        html! {
            (self.axis.rectangle(class, interval, y, BAR_HEIGHT))
            @if width * WIDE_SCALE >= needed {
                text.t-tone.(tone)."if-wide"[width * NARROW_SCALE < needed] x=(percent(x)) y=(y + 15) dx="8" { (label) }
            }
        }
    }

    fn draw_clients(&self) -> Html {
        let (run, end, y) = (self.facts.run, self.facts.end(), CLIENTS_TOP + 12);
        let Some(outage) = run.outage else { return text("t-small halo", 8, y + 15, "Downtime not measured") };
        let down = (outage.from, outage.to.unwrap_or(end));
        let label = format!("Down {}", format::downtime(outage.max_duration(run.now)));
        html! {
            (self.axis.rectangle("downtime", down, CLIENTS_TOP, self.bottom - CLIENTS_TOP))
            @for (from, to) in [(self.axis.from, outage.from), (down.1, end)] {
                @if from < to { (self.draw_band("bar serving", Tone::Ok, (from, to), y, "Serving")) }
            }
            (self.draw_band("bar down", Tone::Critical, down, y, &label))
            @if let Some(deadline) = self.deadline.filter(|deadline| *deadline > down.1 && !run.summary.over) {
                (self.draw_band("budget", Tone::Critical, (end, deadline), y, &format!("{} left", format::whole_seconds(deadline.since(end)))))
            }
        }
    }

    fn draw_markers(&self) -> Html {
        let facts = self.facts;
        let transfer = facts.transferred_at().map(|at| (at, "info", "Transfer", display::format_time(at, self.zone)));
        let rto = self.deadline.zip(facts.rto).map(|(at, rto)| (at, "limit crit", "RTO", format::duration(rto)));
        let now = (!facts.run.summary.over).then(|| (facts.run.now, "idle", "Now", String::new()));
        let markers: Vec<_> = [transfer, rto, now].into_iter().flatten().collect();
        html! {
            @for (number, (at, class, name, detail)) in markers.iter().enumerate() {
                @let x = self.axis.position(*at);
                @let room = markers[..number].iter().map(|other| (self.axis.position(other.0) - x).abs()).fold(100.0, f64::min);
                line.marker.(class) x1=(percent(x)) y1=(LANES_TOP) x2=(percent(x)) y2=(self.bottom + 6) {}
                @if room > 9.0 {
                    text.t-tone.middle.(class)."if-wide"[room < 18.0] x=(percent(x)) y=(self.bottom + 20) {
                        (name) tspan."if-wide" { " " (detail) }
                    }
                }
            }
        }
    }

    fn draw_bar(&self, bar: &Bar, lane: &Lane, y: i32) -> Html {
        let (Bar { step, interval, .. }, run) = (bar, self.facts.run);
        let (x, width) = self.axis.span(*interval);
        let (class, text_class) = match bar.tone {
            Tone::Critical => ("bar", "t-solid"),
            _ if step.tasks.is_empty() || bar.tone == Tone::Idle => ("bar wait", "t-small"),
            Tone::Ok if step.precheck => ("bar precheck", "t-small"),
            _ => ("bar", "t-solid"),
        };
        let (mark, outcome) = match bar.tone {
            Tone::Critical => ("✕ ", ", failed"),
            Tone::Warning if !step.tasks.is_empty() => ("? ", ", outcome unknown"),
            Tone::Warning | Tone::Info => ("", " so far"),
            Tone::Idle => ("", ", skipped"),
            Tone::Ok => ("", ""),
        };
        let number = format!("{mark}{}", step_number(step));
        let (needed, pixels) = (number.chars().count() as i32 * CHARACTER_WIDTH + 10, (width * WIDE_SCALE) as i32);
        let is_selected = self.links.is_some_and(|links| {
            links.step.is_some_and(|own| own.id == step.id)
                && links.host.map_or("", HostName::as_str) == lane.query.get("host")
        });
        let halts = run.summary.is_halted()
            && bar.tone.problem().is_some()
            && failed_step(run).is_some_and(|own| own.id == step.id);
        let later = lane
            .bars
            .iter()
            .filter(|other| other.y == bar.y && other.step.id != step.id && other.interval.0 >= interval.0);
        let room = later.map(|other| self.axis.position(other.interval.0)).fold(100.0, f64::min) - x - width;
        let room = if halts { 0 } else { (room * WIDE_SCALE) as i32 };
        let is_transfer = self.facts.is_transfer(step) && run.transferred;
        html! {
            @if let Some(first) = bar.first_attempt {
                (self.draw_band("bar wait warn", Tone::Warning, (first, interval.0), y, "Before the retry"))
            }
            @if halts { (self.draw_band("bar wait crit", Tone::Critical, (interval.1, run.now), y, "Halted")) }
            a href=[self.href(step, lane)] class=[(bar.tone != Tone::Ok).then_some(bar.tone)] aria-current=[is_selected.then_some("true")] {
                title {
                    "Step " (step.id) ": " (bar.label) ", " (lane.name) ", " (format::duration(interval.1.since(interval.0))) (outcome)
                }
                @if is_selected { (self.axis.rectangle("selection", *interval, y, BAR_HEIGHT)) }
                (self.axis.rectangle(class, *interval, y, BAR_HEIGHT))
                @if pixels >= needed {
                    svg."if-wide"[width * NARROW_SCALE < f64::from(needed)] x=(percent(x)) y=(y) width=(percent(width)) height=(BAR_HEIGHT) {
                        text class=(text_class) x="6" y="15.5" {
                            (number)
                            @if pixels >= 80 {
                                tspan class="if-wide t-light" dx="7" { (fit(&bar.label, (pixels - needed) * 8 / 7)) }
                            }
                        }
                    }
                }
                @if pixels < 80 && room >= needed && !is_transfer && !step.precheck {
                    text class="t-small if-wide" x=(percent(x + width)) y=(y + 15) dx="4" {
                        @if pixels < needed { (number) " " }
                        @if room >= 120 { (fit(&bar.label, room - needed)) }
                    }
                }
                @if let Some(new) = run.new.as_ref().filter(|_| is_transfer && room > 120) {
                    text class="t-tone info if-wide" x=(percent(x + width)) y=(y + 15) dx="14" {
                        (fit(&format!("{} → {new}", run.old), room - 14))
                    }
                }
            }
        }
    }

    fn draw_not_started(&self, lane: &Lane, y: i32) -> Html {
        html! {
            @for (step, x) in lane.not_started.iter().zip([10, 46]) {
                a href=[self.href(step, lane)] {
                    title { "Step " (step.id) ": " (self.facts.step_name(step)) }
                    rect.bar.wait x=(x) y=(y) width="32" height=(BAR_HEIGHT) rx="5" {}
                    (text("t-small middle", x + 16, y + 15, &fit(&step_number(step), 32)))
                }
            }
            @if lane.not_started.len() > 2 {
                (text("t-small", 83, y + 15, &format!("+{}", lane.not_started.len() - 2)))
            }
        }
    }
}
