//! Draws when each group of a site move stops, waits, moves and starts: estimated for a plan, and measured for a move.

use std::collections::BTreeMap;

use baton_model::{
    ids::GroupName,
    time::{Moment, TimeSpan},
    view::{RunSummary, SitePlanGroupView, SitePlanView},
};
use maud::{Markup, html};

use super::{
    axis::{Interval, TimeAxis},
    diamond, percent,
};
use crate::run_facts::drawn_outage_start;

const HEIGHT: i32 = 64;
/// The length of every phase in a chart that shows only the order.
const UNIT: TimeSpan = TimeSpan::from_secs(1);

#[derive(Debug, Clone, Copy, Default)]
pub struct GroupPhases {
    prechecks: Option<Interval>,
    stop: Option<Interval>,
    wait: Option<Interval>,
    /// Begins with the role transfer.
    start: Option<Interval>,
    down: Option<Interval>,
    is_still_down: bool,
}

impl GroupPhases {
    pub fn of_run(run: &RunSummary, now: Moment) -> Self {
        let (Some(transfer), end) = (&run.transfer, run.ended.unwrap_or(now)) else { return Self::default() };
        // A run that waits for an operator does no work.
        let worked_until = run.since.unwrap_or(end);
        Self {
            prechecks: Some((run.started.when, transfer.prechecks_ended.unwrap_or(worked_until))),
            stop: transfer.stop_began.map(|began| (began, transfer.stop_ended.unwrap_or(worked_until))),
            wait: transfer.stop_ended.map(|stopped| (stopped, transfer.at.unwrap_or(end))),
            start: transfer.at.map(|at| (at, worked_until)),
            down: transfer.outage.map(|outage| (drawn_outage_start(run, outage), outage.to.unwrap_or(end))),
            is_still_down: transfer.outage.is_some_and(|outage| outage.to.is_none()),
        }
    }

    pub fn downtime(&self) -> Option<TimeSpan> {
        self.down.map(|(from, to)| to.since(from))
    }
}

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

    /// Applies the order of a site move to the phases of each group's last run. `runs` is sorted newest first.
    pub fn estimate(plan: &'a SitePlanView, runs: &[RunSummary]) -> Self {
        let succeeded = runs.iter().rev().filter(|run| run.has_succeeded() && run.transfer.is_some());
        let last_runs: BTreeMap<_, _> = succeeded.map(|run| ((&run.group, &run.runbook), run)).collect();
        let last = |group: &SitePlanGroupView| {
            Some(GroupPhases::of_run(last_runs.get(&(&group.group, &group.preview.plan.runbook))?, Moment(0)))
        };
        // A failover's downtime began with the failure, and its waits depend on that failure.
        let is_measured = !plan.forced && plan.groups.iter().all(|group| last(group).is_some());
        let length = |group: &SitePlanGroupView, phase: fn(GroupPhases) -> Option<Interval>| match is_measured {
            true => last(group).and_then(phase).map_or(TimeSpan(0), |(from, to)| to.since(from)),
            false => UNIT,
        };
        let checked = |group: &SitePlanGroupView| Moment(length(group, |last| last.prechecks).0);

        // In a switchover, a group stops after the groups that depend on it.
        let mut stops: BTreeMap<&GroupName, Interval> = BTreeMap::new();
        for group in plan.groups.iter().rev() {
            let awaited = plan.groups.iter().filter(|_| !plan.forced).filter_map(|other| {
                match other.depends_on.contains(&group.group) {
                    true => stops.get(&other.group).map(|stop| stop.1),
                    false => group.depends_on.contains(&other.group).then(|| checked(other)),
                }
            });
            let began = awaited.fold(checked(group), Moment::max);
            stops.insert(&group.group, (began, began.plus(length(group, |last| last.stop))));
        }
        let (mut groups, mut end) = (BTreeMap::<_, GroupPhases>::new(), Moment(0));
        for group in &plan.groups {
            let stop = stops[&group.group];
            let moved =
                group.depends_on.iter().filter_map(|name| Some(groups.get(name)?.start?.1)).fold(stop.1, Moment::max);
            let start = (moved, moved.plus(length(group, |last| last.start)));
            let down = match is_measured {
                true => last(group).and_then(|last| {
                    let (down, moved_then) = (last.down?, last.start?.0);
                    let before = last.stop.map_or(moved_then, |stop| stop.1).since(down.0);
                    Some((Moment(stop.1.0.saturating_sub(before.0)), moved.plus(down.1.since(moved_then))))
                }),
                false => Some((if plan.forced { Moment(0) } else { stop.0 }, start.1)),
            };
            let prechecks = Some((Moment(0), checked(group)));
            groups.insert(
                &group.group,
                GroupPhases {
                    prechecks,
                    stop: Some(stop),
                    wait: Some((stop.1, moved)),
                    start: Some(start),
                    down,
                    is_still_down: false,
                },
            );
            end = end.max(start.1);
        }
        Self { duration: is_measured.then_some(TimeSpan(end.0)), ..Self::new(groups, end) }
    }

    pub fn render_axis(&self) -> Markup {
        html! {
            @if self.duration.is_some() {
                svg height="35" role="img" aria-label="Time from the start" { (self.axis.render_labels(22)) }
            }
            @else { "Phases, not to scale" }
        }
    }

    pub fn render_row(&self, group: &GroupName) -> Markup {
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
