//! A time axis, on which a wait that is longer than everything else is cut to a labelled break.

use baton_model::time::{Moment, TimeSpan};
use maud::{Html, html};

use super::percent;
use crate::format;

const TICK_STEPS_MS: [u64; 14] =
    [10, 50, 100, 200, 500, 1000, 2000, 5000, 15_000, 30_000, 60_000, 300_000, 900_000, 3_600_000];
const BREAKS_MAX: usize = 3;
const BREAK_MIN: TimeSpan = TimeSpan::from_secs(5);
/// The width of a break, in percent.
const BREAK_WIDTH: f64 = 13.0;
/// The least width of a bar in percent: three pixels on a desktop.
const BAR_WIDTH_MIN: f64 = 0.4;

pub type Interval = (Moment, Moment);

pub struct TimeAxis {
    pub from: Moment,
    to: Moment,
    step: u64,
    /// In order of time.
    breaks: Vec<Interval>,
}

fn length((from, to): &Interval) -> u64 {
    to.since(*from).0
}

impl TimeAxis {
    /// Builds an axis that shows all of `busy` to scale. Only the gaps between those intervals can be cut.
    pub fn covering(mut busy: Vec<Interval>, ticks_max: u64) -> Self {
        busy.sort();
        let from = busy.first().map_or_else(Moment::default, |first| first.0);
        let (mut end, mut breaks) = (from, Vec::new());
        for (began, ended) in busy {
            breaks.extend((began.since(end) >= BREAK_MIN).then_some((end, began)));
            end = end.max(ended);
        }
        breaks.sort_by_key(|gap| std::cmp::Reverse(length(gap)));
        breaks.truncate(BREAKS_MAX);
        let kept = |breaks: &[Interval]| end.since(from).0 - breaks.iter().map(length).sum::<u64>();
        while breaks.last().is_some_and(|shortest| length(shortest) <= kept(&breaks)) {
            breaks.pop();
        }
        breaks.sort();
        let least = kept(&breaks) / ticks_max.saturating_sub(2 * breaks.len() as u64).max(2) + 1;
        let step = TICK_STEPS_MS.into_iter().find(|step| *step >= least).unwrap_or(least.next_multiple_of(3_600_000));
        Self { from, to: end.plus(TimeSpan((kept(&breaks) / 16).max(1))), step, breaks }
    }

    /// Returns the position in percent.
    pub fn position(&self, moment: Moment) -> f64 {
        let moment = moment.min(self.to);
        let (mut kept, mut elapsed, mut in_breaks) = (self.to.since(self.from).0, moment.since(self.from).0, 0.0);
        for gap in &self.breaks {
            let passed = moment.min(gap.1).since(gap.0).0;
            (kept, elapsed) = (kept - length(gap), elapsed - passed);
            in_breaks += BREAK_WIDTH * passed as f64 / length(gap) as f64;
        }
        in_breaks + (100.0 - BREAK_WIDTH * self.breaks.len() as f64) * elapsed as f64 / kept as f64
    }

    /// Returns the left edge and the width in percent.
    pub fn span(&self, (from, to): Interval) -> (f64, f64) {
        let left = self.position(from);
        (left, (self.position(to) - left).max(BAR_WIDTH_MIN))
    }

    pub fn rectangle(&self, class: &str, interval: Interval, y: i32, height: i32) -> Html {
        let (x, width) = self.span(interval);
        html! {
            rect class=(class) x=(percent(x)) y=(y) width=(percent(width)) height=(height) rx=(if width < 1.2 { 2 } else { 5 }) {}
        }
    }

    /// The ticks, as their position and the time since the start.
    fn ticks(&self) -> Vec<(f64, u64)> {
        let starts = [self.from].into_iter().chain(self.breaks.iter().map(|gap| gap.1));
        let ends = self.breaks.iter().map(|gap| gap.0).chain([self.to]);
        let times = starts.zip(ends).flat_map(|(start, end)| {
            (start.since(self.from).0.next_multiple_of(self.step)..=end.since(self.from).0).step_by(self.step as usize)
        });
        times.map(|time| (self.position(self.from.plus(TimeSpan(time))), time)).filter(|(x, _)| *x < 97.0).collect()
    }

    pub fn render_grid(&self, top: i32, bottom: i32) -> Html {
        html! {
            @for gap in &self.breaks { (self.rectangle("axis-break", *gap, top, bottom - top)) }
            @for (x, _) in self.ticks() { line.grid-line x1=(percent(x)) y1=(top) x2=(percent(x)) y2=(bottom) {} }
        }
    }

    pub fn render_labels(&self, y: i32) -> Html {
        let middles = self.breaks.iter().map(|gap| self.position(gap.0) + BREAK_WIDTH / 2.0);
        let ticks = self.ticks().into_iter().filter(|(x, _)| middles.clone().all(|middle| (x - middle).abs() > 8.0));
        html! {
            @for (number, (x, time)) in ticks.enumerate() {
                text.t-small.num.middle[time > 0]."if-wide"[number % 3 != 0] x=(percent(x)) y=(y) {
                    (format_tick(time, self.step))
                }
            }
            @for (gap, x) in self.breaks.iter().zip(middles.clone()) {
                text class="t-small middle if-wide" x=(percent(x)) y=(y) {
                    "⋯ " (format::whole_seconds(TimeSpan(length(gap)))) " ⋯"
                }
            }
        }
    }
}

fn format_tick(ms: u64, step: u64) -> String {
    let is_exact = step >= 60_000 || (step >= 1000 && (60_000..3_600_000).contains(&ms));
    if is_exact { format::whole_seconds(TimeSpan(ms)) } else { format!("{}\u{a0}s", ms as f64 / 1000.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn axis(seconds: &[(u64, u64)]) -> TimeAxis {
        TimeAxis::covering(seconds.iter().map(|(from, to)| (Moment(from * 1000), Moment(to * 1000))).collect(), 12)
    }

    #[test]
    fn long_wait_is_cut_and_work_keeps_its_scale() {
        let axis = axis(&[(0, 10), (86_400, 86_410)]);
        assert_eq!(axis.breaks, [(Moment(10_000), Moment(86_400_000))]);
        let [before, after] = [0, 86_400_000].map(|ms| axis.span((Moment(ms), Moment(ms + 10_000))).1.round());
        assert_eq!((before, after), (41.0, 41.0));
    }

    #[test]
    fn short_wait_is_not_cut() {
        assert_eq!(axis(&[(0, 10), (25, 35)]).breaks, []);
    }

    #[test]
    fn any_length_has_few_ticks() {
        for seconds in [0, 1, 11, 59, 720, 86_400, 31_536_000] {
            assert!((1..=13).contains(&axis(&[(0, seconds)]).ticks().len()), "{seconds}");
        }
    }
}
