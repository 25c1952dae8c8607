//! Checks that a PostgreSQL group has no dead end. After the faults, the lost hosts stay lost until the group serves
//! again. Then they return, and the group must become protected.

use std::fs;

use super::Simulator;
use crate::{
    operator::{OperatorCommand, advice::ADVICE},
    plan::{
        AGENTS, OPERATORS,
        outage::{GROUP, LOST, OutageScenario},
    },
};

const COMMIT_TICKS: u64 = 10;
/// How long the operator watches before each command.
const WATCH_TICKS: u64 = 1_500;
const WATCHES_MAX: u32 = 20;
/// How long a goal must hold.
const STEADY_TICKS: u64 = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Goal {
    Service,
    Protection,
}

impl Simulator {
    pub(super) fn run_outage(&mut self, scenario: OutageScenario) -> bool {
        if !(self.apply_group(scenario) && self.reach(Goal::Protection, scenario) && self.inject_faults()) {
            return false;
        }

        self.trace.record("", "== the faults end, and the lost hosts stay lost");
        let lost = Vec::from_iter((0..self.nodes.len()).filter(|at| self.nodes[*at].up_at >= Some(LOST)));
        self.heal();
        lost.iter().for_each(|at| self.nodes[*at].up_at = Some(LOST));
        self.coverage.add("hosts lost", &format!("{} of {}:", lost.len(), scenario.servers), 1);
        if !self.reach(Goal::Service, scenario) {
            return false;
        }

        self.trace.record("", "== the lost hosts return");
        self.heal();
        if !self.reach(Goal::Protection, scenario) {
            return false;
        }

        let lost_commits = self.database.lock().count_lost_commits();
        if lost_commits > 0 && !self.followed_advice().iter().any(|line| line.contains("--accept-data-loss")) {
            self.record_violation("no lost commit", format!("{lost_commits} commits were lost without consent"));
        } else {
            self.check_forecast(scenario);
        }
        // Samples keep the log growing, so the coordinators never come to rest for a comparison of their states.
        false
    }

    fn apply_group(&mut self, scenario: OutageScenario) -> bool {
        for unused in &AGENTS[scenario.servers..] {
            let at = self.node_index(unused);
            self.nodes[at].up_at = None;
        }

        let file = self.directory.join("group.yaml");
        fs::write(&file, scenario.group_file()).expect("the temporary directory is writable");
        (0..500).all(|_| self.step())
            && self.wait_for_command(OperatorCommand::Line(format!("baton apply {}", file.display())))
    }

    pub(super) fn advance_database(&mut self) {
        if self.plan.outage.is_some() && self.tick.is_multiple_of(COMMIT_TICKS) {
            let cuts = self.faults.cuts.iter().filter(|(_, count)| **count > 0);
            let mut database = self.database.lock();
            database.cuts =
                cuts.map(|((from, to), _)| (self.nodes[*from].name.clone(), self.nodes[*to].name.clone())).collect();
            database.advance();
        }
    }

    pub(super) fn wait_for_command(&mut self, command: OperatorCommand) -> bool {
        let (before, _) = self.operator_log.finished();
        self.send_command(self.node_index(OPERATORS[1]), command);
        while self.operator_log.finished().0 == before && self.step() {}
        self.violation.is_none()
    }

    fn followed_advice(&self) -> Vec<String> {
        self.operator_log.all().into_iter().filter(|record| record.verb == ADVICE).map(|record| record.token).collect()
    }

    fn reach(&mut self, goal: Goal, scenario: OutageScenario) -> bool {
        let earlier = self.followed_advice().len();
        let commands_max = if goal == Goal::Service { 2 } else { 8 };
        for _ in 0..WATCHES_MAX {
            let commands = self.followed_advice().len() - earlier;
            if commands > commands_max {
                break;
            } else if self.watch(goal, scenario) {
                self.coverage.add(&format!("commands until {goal:?}"), &format!("{commands}:"), 1);
                return true;
            } else if self.violation.is_some()
                || !self.wait_for_command(OperatorCommand::FollowAdvice { is_down: goal == Goal::Service })
            {
                return false;
            }
        }

        let invariant = if goal == Goal::Service { "no dead end" } else { "protection" };
        self.record_violation(invariant, format!("not reached by {:?}", &self.followed_advice()[earlier..]));
        false
    }

    /// Returns whether the goal comes to hold without a further command.
    fn watch(&mut self, goal: Goal, scenario: OutageScenario) -> bool {
        let deadline = self.tick + WATCH_TICKS;
        let mut missed_at = self.tick;
        while missed_at < deadline && self.tick - missed_at < STEADY_TICKS {
            let commits = self.database.lock().acknowledged.len();
            if !(0..2 * COMMIT_TICKS).all(|_| self.step()) {
                return false;
            }

            let state = self.history.latest();
            let group = state.groups.iter().find(|(name, _)| name.as_str() == GROUP).map(|(_, group)| group);
            let database = self.database.lock();
            let is_protected = group.is_some_and(|group| {
                let required_acks = if group.replication.is_disabled { 0 } else { scenario.synchronous };
                database.is_protected(required_acks) && group.standings.is_empty() && group.open_run.is_none()
            });
            if database.acknowledged.len() == commits || (goal == Goal::Protection && !is_protected) {
                missed_at = self.tick;
            }
        }
        missed_at < deadline
    }
}
