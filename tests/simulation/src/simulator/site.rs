//! Runs the site scenario: an operator moves three dependent groups from east to west while processes crash.
//!
//! Once the faults end, every move must finish and every group must reach west. A gate that nothing can open therefore
//! violates the invariant `ends`.

use baton_engine::state::{RunPhase, SiteMove};

use super::{SETUP_TICKS, Simulator};
use crate::{
    coordinator::NAMES,
    invariant::{
        liveness,
        site_move::{self, SiteOrderChecker},
    },
    operator::{OperatorCommand, site::SiteCommand},
    plan::{
        OPERATORS,
        site::{CrashTarget, SiteEvent, SiteEventKind},
    },
    product::site::{GROUPS, NEW_HOST, OLD_HOST, SiteScenario},
    simulated_hosts::RecordedHostChange,
};

const CLIENT: &str = OPERATORS[0];
/// How often an idle operator checks the move.
const POLL_TICKS: u64 = 50;
const POWER_OFF_TICKS: u64 = 100;
/// Ticks allowed for all groups to move after the faults are healed.
const RECOVERY_TICKS: u64 = 12_000;

#[derive(Default)]
pub(super) struct SiteProgress {
    pub(super) pending: Vec<SiteEvent>,
    order: Option<SiteOrderChecker>,
    /// The number of log entries up to and including the start of the first move.
    first_entry: Option<u64>,
    /// The operator is idle once this many commands have finished.
    commands_sent: usize,
    /// The number of log entries when the leader last crashed. The next entry identifies its successor.
    leader_lost_at: u64,
}

impl Simulator {
    /// Returns false if an invariant was violated.
    pub(super) fn run_site(&mut self, scenario: SiteScenario) -> bool {
        if !self.set_up_site(scenario) {
            return false;
        }
        self.faults_start_tick = self.tick;
        self.trace.record("", "== fault injection begins");
        self.plan.events.clone().into_iter().for_each(|event| self.apply_event(event.what));
        self.drive_site(scenario, SiteCommand::Continue, self.plan.ticks, Self::has_site_moved);
        if self.violation.is_some() {
            return false;
        }
        self.trace.record("", "== all faults are healed");
        self.site.pending.clear();
        self.heal();
        let pending_work = |simulator: &Self| {
            let (state, applied) = (simulator.history.latest(), simulator.history.applied());
            liveness::pending_work(&state, &applied, &simulator.operator_log.members())
        };
        let is_settled = |simulator: &Self| simulator.has_site_moved() && pending_work(simulator).is_none();
        if !self.drive_site(scenario, SiteCommand::Continue, RECOVERY_TICKS, is_settled) {
            self.record_violation("ends", pending_work(self).unwrap_or_else(|| "the site has not moved".to_owned()));
            return false;
        }
        self.count_site_outcomes();
        let state = self.history.latest();
        self.violation = self.operator_log.site_starts().iter().find_map(|start| site_move::check_start(start, &state));
        self.violation.is_none()
    }

    fn set_up_site(&mut self, scenario: SiteScenario) -> bool {
        let is_used = |name: &str| NAMES.contains(&name) || [OLD_HOST, NEW_HOST, CLIENT].contains(&name);
        self.nodes.iter_mut().filter(|node| !is_used(&node.name)).for_each(|node| node.up_at = None);
        GROUPS.iter().for_each(|group| self.hosts.set_running(OLD_HOST, group, true));
        self.site.order = Some(SiteOrderChecker::new(scenario));
        let is_applied =
            |simulator: &Self| simulator.history.latest().groups.len() == GROUPS.len() && simulator.is_client_idle();
        if !self.drive_site(scenario, SiteCommand::Apply, SETUP_TICKS, is_applied) {
            self.record_violation(
                "setup",
                format!("the groups were not applied: {:?}", self.operator_log.finished().1),
            );
        }
        self.violation.is_none()
    }

    /// Repeats a command until the condition holds. Returns false after a violation, or after `ticks`.
    fn drive_site(
        &mut self,
        scenario: SiteScenario,
        command: SiteCommand,
        ticks: u64,
        is_done: impl Fn(&Self) -> bool,
    ) -> bool {
        for tick in 0..ticks {
            if is_done(self) {
                return true;
            }
            self.inject_site_events(scenario);
            if tick.is_multiple_of(POLL_TICKS) && self.is_client_idle() {
                self.send_site_command(scenario, command.clone());
            }
            if !self.step() {
                break;
            }
        }
        false
    }

    fn is_site_moving(&self) -> bool {
        !self.history.latest().site_moves.iter().all(SiteMove::is_finished)
    }

    fn has_site_moved(&self) -> bool {
        !self.is_site_moving() && self.site.order.as_ref().is_some_and(SiteOrderChecker::have_all_moved)
    }

    fn is_up(&self, name: &str) -> bool {
        self.nodes[self.node_index(name)].process.is_some()
    }

    fn is_client_idle(&self) -> bool {
        self.operator_log.finished().0 >= self.site.commands_sent
    }

    /// Returns false if the client is down.
    fn send_site_command(&mut self, scenario: SiteScenario, command: SiteCommand) -> bool {
        if !self.is_up(CLIENT) {
            return false;
        }
        self.site.commands_sent += 1;
        self.send_command(self.node_index(CLIENT), OperatorCommand::Site(scenario, command));
        true
    }

    fn inject_site_events(&mut self, scenario: SiteScenario) {
        let entries = self.history.entries();
        if self.is_site_moving() {
            self.site.first_entry.get_or_insert(entries);
        }
        let reached = self.site.first_entry.map_or(0, |first| entries - first + 1);
        for mut event in std::mem::take(&mut self.site.pending) {
            if event.entry <= reached {
                if event.delay == 0 && self.try_site_event(scenario, &event.kind) {
                    continue;
                }
                event.delay = event.delay.saturating_sub(1);
            }
            self.site.pending.push(event);
        }
    }

    /// Returns false if the event must wait, because its process is down or no move is in progress.
    fn try_site_event(&mut self, scenario: SiteScenario, kind: &SiteEventKind) -> bool {
        match kind {
            SiteEventKind::Command(command) => self.send_site_command(scenario, command.clone()),
            SiteEventKind::Crash { party, loses_power } => self.is_site_moving() && self.try_crash(party, *loses_power),
            SiteEventKind::LoseSite => {
                for at in [OLD_HOST, NAMES[0]].map(|name| self.node_index(name)) {
                    // Unlike a power cut, this closes the connections, which saves simulating their timeouts.
                    self.kill(at);
                    self.nodes[at].up_at = Some(u64::MAX);
                }
                self.hosts.power_off(OLD_HOST);
                self.count("other faults", "lost site", 1);
                true
            }
        }
    }

    fn try_crash(&mut self, party: &CrashTarget, loses_power: bool) -> bool {
        let leader = self.history.last_committer().filter(|_| self.history.entries() > self.site.leader_lost_at);
        let follower = |leader: &str| NAMES.into_iter().find(|name| *name != leader && self.is_up(name));
        let (label, name) = match party {
            CrashTarget::Leader => ("leader", leader.as_deref()),
            CrashTarget::Follower => ("follower", leader.as_deref().and_then(follower)),
            CrashTarget::Agent(host) => ("agent", Some(host.as_str())),
            CrashTarget::Client => ("client", Some(CLIENT)),
        };
        let Some(at) = name.filter(|name| self.is_up(name)).map(|name| self.node_index(name)) else { return false };
        self.count("crashes during a move", label, 1);
        if loses_power {
            self.power_cut(at, POWER_OFF_TICKS);
        } else {
            self.kill(at);
        }
        match party {
            CrashTarget::Leader => self.site.leader_lost_at = self.history.entries(),
            CrashTarget::Client => {
                self.site.commands_sent = self.operator_log.finished().0;
                let repeat = |command| SiteEvent { entry: 0, delay: 0, kind: SiteEventKind::Command(command) };
                self.site.pending.extend([SiteCommand::Resend, SiteCommand::Move].map(repeat));
            }
            CrashTarget::Follower | CrashTarget::Agent(_) => {}
        }
        true
    }

    pub(super) fn check_site_order(&mut self, effect: &RecordedHostChange) {
        let Some(order) = &mut self.site.order else { return };
        for group in order.check(effect, &self.hosts) {
            let message = format!("after {:?} on {}, {group} runs without its dependency", effect.work, effect.host);
            self.record_violation("site order", message);
        }
    }

    fn count_site_outcomes(&mut self) {
        let state = self.history.latest();
        for site_move in &state.site_moves {
            let mut runs = site_move.groups.values().filter_map(|group| state.runs.get(&group.run));
            let outcome = match site_move.aborted {
                Some(_) => "aborted",
                None if runs.clone().all(|run| run.rollback_cause.is_some()) => "rolled back automatically",
                None if site_move.left_behind.is_empty() && runs.all(|run| run.phase == RunPhase::Succeeded) => {
                    "succeeded"
                }
                None => "incomplete",
            };
            self.count(if site_move.forced { "site failovers" } else { "site switchovers" }, outcome, 1);
        }
        for request in self.operator_log.all().iter().filter(|request| request.acknowledged) {
            self.count(
                if request.run.is_some() { "commands for a run" } else { "commands for a move" },
                &request.verb,
                1,
            );
        }
        let repeated = self.operator_log.aborted_runs().windows(2).filter(|runs| runs[0] == runs[1]).count();
        self.count("commands for a run", "abort of a blocked rollback", repeated as u64);
        let resent = self.operator_log.site_starts().iter().map(|start| start.times_sent - 1).sum();
        self.count("other faults", "resent start request", resent);
    }

    fn count(&mut self, topic: &str, name: &str, count: u64) {
        self.coverage.add(topic, name, count);
    }
}
