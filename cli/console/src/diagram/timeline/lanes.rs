//! Sorts the tasks of a run into lanes: one per host, or one per host role if there are many hosts.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use baton_model::{
    ids::HostName,
    time::{Moment, TimeSpan},
};
use baton_status::view::{StepDisplayState, StepView, TaskDisplayState, TaskView};

use crate::{
    diagram::axis::Interval,
    format,
    query::PageQuery,
    run_facts::RunFacts,
    status::{Status, Tone},
};

const HOST_LANES_MAX: usize = 12;
/// In a run with more hosts, this many failed, unknown or slow hosts keep a lane.
const NOTABLE_HOSTS_MAX: usize = 8;
const SLOW_HOSTS_MAX: usize = 3;
const ROW_HEIGHT: i32 = 26;

pub struct Bar<'a> {
    pub step: &'a StepView,
    pub label: String,
    pub interval: Interval,
    pub tone: Tone,
    /// The start of the step, if this bar is a later attempt.
    pub first_attempt: Option<Moment>,
    /// The distance from the top of the lane. Concurrent tasks get different ones.
    pub y: i32,
}

#[derive(Default)]
pub struct Lane<'a> {
    pub name: String,
    pub note: String,
    /// Selects the lane's host or role.
    pub query: PageQuery,
    pub bars: Vec<Bar<'a>>,
    pub not_started: Vec<&'a StepView>,
}

impl<'a> Lane<'a> {
    pub fn height(&self) -> i32 {
        self.bars.iter().map(|bar| bar.y).max().unwrap_or(0) + 40
    }

    fn add(&mut self, mut bar: Bar<'a>) {
        let is_passed_check = |bar: &Bar| bar.step.precheck && bar.tone == Tone::Ok && !bar.step.tasks.is_empty();
        if let Some(last) = self.bars.last_mut()
            && is_passed_check(last)
            && is_passed_check(&bar)
            && bar.step.stage <= last.step.stage + 1
            && bar.first_attempt.is_none()
        {
            last.interval = (last.interval.0.min(bar.interval.0), last.interval.1.max(bar.interval.1));
            "Prechecks".clone_into(&mut last.label);
            return;
        }
        while self
            .bars
            .iter()
            .any(|other| other.y == bar.y && other.interval.0 < bar.interval.1 && bar.interval.0 < other.interval.1)
        {
            bar.y += ROW_HEIGHT;
        }
        self.bars.push(bar);
    }

    fn add_tasks(&mut self, step: &'a StepView, tasks: &[&TaskView], end: Moment) {
        let intervals = tasks.iter().filter_map(|task| task_interval(step, task, end));
        let Some(interval) = intervals.reduce(|all, own| (all.0.min(own.0), all.1.max(own.1))) else {
            let is_pending = step.state != StepDisplayState::Skipped
                && tasks.iter().any(|task| task.state == TaskDisplayState::Pending);
            return self.not_started.extend(is_pending.then_some(step));
        };
        let tones = tasks.iter().map(|task| Status::of_task(task.state).tone);
        let label = match tasks.len() {
            1 => step.name.clone(),
            all => format!("{} of {all} done · {}", tones.clone().filter(|tone| *tone == Tone::Ok).count(), step.name),
        };
        let tone = tones.filter(|tone| *tone != Tone::Idle).max().unwrap_or(Tone::Idle);
        let first_attempt = step.began.filter(|began| *began < interval.0 && tasks.iter().all(|task| task.attempt > 1));
        self.add(Bar { step, label, interval, tone, first_attempt, y: 0 });
    }
}

/// A host's clock may be wrong, so a task is kept within its step, whose times are the coordinators'.
pub fn task_interval(step: &StepView, task: &TaskView, end: Moment) -> Option<Interval> {
    let earliest = step.began?;
    let latest = step.ended.unwrap_or(end).max(earliest);
    let began = task.began.unwrap_or(earliest);
    match (task.took, task.state) {
        (Some(took), _) => {
            let began = began.min(Moment(latest.0.saturating_sub(took.0))).max(earliest);
            Some((began, began.plus(took).min(latest)))
        }
        (None, TaskDisplayState::Pending | TaskDisplayState::Skipped) => None,
        (None, _) => Some((began.clamp(earliest, latest), latest)),
    }
}

/// Returns the coordinator's lane, and then those of the hosts by role and name.
pub fn list_lanes<'a>(facts: &RunFacts<'a>) -> Vec<Lane<'a>> {
    let (run, end) = (facts.run, facts.end());
    let mut hosts: BTreeMap<&HostName, (bool, TimeSpan)> = BTreeMap::new();
    for step in &run.steps {
        for task in step.tasks.iter().filter(|task| step.state != StepDisplayState::Skipped || task.took.is_some()) {
            let (failed, busy) = hosts.entry(&task.host).or_default();
            *failed |= task.state.is_unsuccessful();
            busy.0 += task_interval(step, task, end).map_or(0, |(from, to)| to.since(from).0);
        }
    }
    let mut role_sizes: BTreeMap<&str, usize> = BTreeMap::new();
    hosts.keys().for_each(|host| *role_sizes.entry(facts.role_of(host)).or_default() += 1);
    role_sizes.retain(|_, size| hosts.len() > HOST_LANES_MAX && *size > 2);
    let mut ranked: Vec<_> = hosts.iter().filter(|(host, _)| role_sizes.contains_key(facts.role_of(host))).collect();
    ranked.sort_by_key(|(_, rank)| Reverse(**rank));
    let notable = ranked.into_iter().take(NOTABLE_HOSTS_MAX).enumerate();
    let notable: BTreeSet<_> = notable
        .filter(|(rank, (_, (failed, _)))| *failed || *rank < SLOW_HOSTS_MAX)
        .map(|(_, (host, _))| *host)
        .collect();

    let mut coordinator = Lane { name: "Coordinator".to_owned(), ..Lane::default() };
    let mut lanes: BTreeMap<(&str, Option<&HostName>), Lane> = BTreeMap::new();
    for step in &run.steps {
        let mut by_lane: BTreeMap<_, Vec<&TaskView>> = BTreeMap::new();
        for task in &step.tasks {
            let role = facts.role_of(&task.host);
            if role_sizes.contains_key(role) {
                by_lane.entry((role, None)).or_default().push(task);
            }
            if !role_sizes.contains_key(role) || notable.contains(&task.host) {
                by_lane.entry((role, Some(&task.host))).or_default().push(task);
            }
        }
        by_lane.into_iter().for_each(|(key, tasks)| lanes.entry(key).or_default().add_tasks(step, &tasks, end));
        // A step can wait for an unreachable host before it is skipped. No task shows that time.
        let waited_to_skip = step.state == StepDisplayState::Skipped
            && step.began.zip(step.ended).is_some_and(|(began, ended)| began < ended)
            && step.tasks.iter().all(|task| task.took.is_none());
        match (step.state, step.began) {
            (state, _) if !waited_to_skip && (state == StepDisplayState::Skipped || !step.tasks.is_empty()) => {}
            (StepDisplayState::Pending, _) | (_, None) => coordinator.not_started.push(step),
            (_, Some(began)) => {
                let (interval, tone) = ((began, step.ended.unwrap_or(end)), Status::of_step(step).tone);
                coordinator.add(Bar { step, label: facts.step_name(step), interval, tone, first_attempt: None, y: 0 });
            }
        }
    }
    let lanes = lanes.into_iter().filter(|(_, lane)| !lane.bars.is_empty() || !lane.not_started.is_empty());
    let lanes = lanes.map(|((role, host), lane)| match host {
        Some(host) => {
            Lane { name: host.to_string(), note: facts.describe_host(host), query: PageQuery::of("host", host), ..lane }
        }
        None => Lane {
            name: role.to_owned(),
            note: format::count(role_sizes[role], "host"),
            query: PageQuery::of("role", role),
            ..lane
        },
    });
    [coordinator].into_iter().chain(lanes).collect()
}
