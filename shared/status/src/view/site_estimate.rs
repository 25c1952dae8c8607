//! Estimates when each group of a site move stops, waits and starts, and how long it is down.

use std::collections::BTreeMap;

use baton_model::{
    ids::GroupName,
    outage::round_downtime,
    time::{Moment, TimeSpan},
};
use serde::{Deserialize, Serialize};

use super::{RunSummary, SitePlanGroupView, SitePlanView};

type Interval = (Moment, Moment);

/// The length of every phase in an estimate that shows only the order.
const UNIT: TimeSpan = TimeSpan::from_secs(1);

/// The phases of a run that moves the primary role.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPhases {
    pub prechecks: Option<Interval>,
    pub stop: Option<Interval>,
    pub wait: Option<Interval>,
    /// Begins with the role transfer.
    pub start: Option<Interval>,
    pub down: Option<Interval>,
    pub is_still_down: bool,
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
            down: transfer.outage.map(|outage| (outage.from, outage.to.unwrap_or(end))),
            is_still_down: transfer.outage.is_some_and(|outage| outage.to.is_none()),
        }
    }
}

/// The phases of a site move that starts at moment 0.
pub struct SiteMoveEstimate<'a> {
    pub groups: BTreeMap<&'a GroupName, GroupPhases>,
    pub end: Moment,
    /// False if the phases show only the order, as when a group has no earlier run to estimate from.
    pub is_measured: bool,
}

impl SitePlanView {
    /// The estimated downtime of each group for which it is known, including the wait for its dependencies.
    pub fn estimate_downtimes(&self) -> BTreeMap<&GroupName, TimeSpan> {
        let estimate = self.estimate();
        let downtime = |own: &SitePlanGroupView| match estimate.is_measured {
            true => estimate.groups[&own.group].down.map(|(from, to)| to.since(from)),
            false => own.last_downtime.filter(|_| !self.forced && own.depends_on.is_empty()),
        };
        self.groups.iter().filter_map(|own| Some((&own.group, round_downtime(downtime(own)?)))).collect()
    }

    /// Applies the order of the move to the phases of each group's last run.
    pub fn estimate(&self) -> SiteMoveEstimate<'_> {
        // A failover's downtime began with the failure, and its waits depend on that failure.
        let is_measured = !self.forced && self.groups.iter().all(|group| group.last_phases.is_some());
        let length = |group: &SitePlanGroupView, phase: fn(GroupPhases) -> Option<Interval>| match is_measured {
            true => group.last_phases.and_then(phase).map_or(TimeSpan(0), |(from, to)| to.since(from)),
            false => UNIT,
        };
        let checked = |group: &SitePlanGroupView| Moment(length(group, |last| last.prechecks).0);

        // In a switchover, a group stops after the groups that depend on it.
        let mut stops: BTreeMap<&GroupName, Interval> = BTreeMap::new();
        for group in self.groups.iter().rev() {
            let awaited = self.groups.iter().filter(|_| !self.forced).filter_map(|other| {
                match other.depends_on.contains(&group.group) {
                    true => stops.get(&other.group).map(|stop| stop.1),
                    false => group.depends_on.contains(&other.group).then(|| checked(other)),
                }
            });
            let began = awaited.fold(checked(group), Moment::max);
            stops.insert(&group.group, (began, began.plus(length(group, |last| last.stop))));
        }
        let (mut groups, mut end) = (BTreeMap::<_, GroupPhases>::new(), Moment(0));
        for group in &self.groups {
            let stop = stops[&group.group];
            let moved =
                group.depends_on.iter().filter_map(|name| Some(groups.get(name)?.start?.1)).fold(stop.1, Moment::max);
            let start = (moved, moved.plus(length(group, |last| last.start)));
            let down = match is_measured {
                true => group.last_phases.and_then(|last| {
                    let (down, moved_then) = (last.down?, last.start?.0);
                    let before = last.stop.map_or(moved_then, |stop| stop.1).since(down.0);
                    Some((Moment(stop.1.0.saturating_sub(before.0)), moved.plus(down.1.since(moved_then))))
                }),
                false => Some((if self.forced { Moment(0) } else { stop.0 }, start.1)),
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
        SiteMoveEstimate { groups, end, is_measured }
    }
}
