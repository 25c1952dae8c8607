//! Draws when each group of a site move stops, waits, moves and starts: estimated for a plan, and measured for a move.

use std::collections::BTreeMap;

use baton_model::{
    ids::GroupName,
    time::{Moment, TimeSpan},
};
use baton_status::view::{GroupPhases, SiteMoveEstimate, SitePlanView};
use maud::{Html, html};

use super::{axis::TimeAxis, diamond, percent};

const HEIGHT: i32 = 64;

pub struct SiteChart<'a> {
    pub groups: BTreeMap<&'a GroupName, GroupPhases>,
    /// `None` if the chart shows only the order, because a group has no earlier run to estimate from.
    pub duration: Option<TimeSpan>,
    axis: TimeAxis,
}

impl<'a> SiteChart<'a> {
    pub fn new(groups: BTreeMap<&'a GroupName, GroupPhases>, end: Moment) -> Self {
        let work =
            groups.values().flat_map(|own| [own.prechecks, own.stop, own.start, own.down.map(|(_, to)| (to, to))]);
        let axis = TimeAxis::covering(work.flatten().chain([(end, end)]).collect(), 7);
        Self { groups, duration: Some(end.since(axis.from)), axis }
    }

    pub fn estimate(plan: &'a SitePlanView) -> Self {
        let SiteMoveEstimate { groups, end, is_measured } = plan.estimate();
        Self { duration: is_measured.then_some(TimeSpan(end.0)), ..Self::new(groups, end) }
    }

    pub fn render_axis(&self) -> Html {
        html! {
            @if self.duration.is_some() {
                svg height="35" role="img" aria-label="Time from the start" { (self.axis.render_labels(22)) }
            }
            @else { "Phases, not to scale" }
        }
    }

    pub fn render_row(&self, group: &GroupName) -> Html {
        let (own, axis) = (self.groups.get(group).copied().unwrap_or_default(), &self.axis);
        let bars = [
            (own.prechecks, "bar precheck", "t-small", "Check"),
            (own.stop, "bar", "t-solid", "Stop"),
            (own.wait, "bar wait", "t-small", "Wait"),
            (own.start, "bar", "t-solid", "Start"),
        ];
        html! {
            svg height=(HEIGHT) role="img" aria-label={ "Phases of " (group) } {
                @if self.duration.is_some() { (axis.render_grid(0, HEIGHT)) }
                @if let Some(down) = own.down {
                    line.serving-line x1="0" y1="32" x2=(percent(axis.position(down.0))) y2="32" {}
                    @if !own.is_still_down {
                        line.serving-line x1=(percent(axis.position(down.1))) y1="32" x2="100%" y2="32" {}
                    }
                    (axis.rectangle("bar down", down, 12, 40))
                }
                @for (interval, class, text_class, label) in bars {
                    @if let Some(interval) = interval.filter(|(from, to)| from < to) {
                        @let (x, width) = axis.span(interval);
                        (axis.rectangle(class, interval, 22, 20))
                        @if width > 10.0 { text.(text_class)."if-wide" x=(percent(x)) y="36" dx="14" { (label) } }
                    }
                }
                @if let Some((at, _)) = own.start { (diamond(axis.position(at), 32)) }
            }
        }
    }
}
