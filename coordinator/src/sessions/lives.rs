//! The starts of a host's agent, by which two running agents under one name are told apart from one
//! that restarts.
//!
//! A copied machine has the same certificate and the same journal. The two agents take each other's
//! session, and both would serve because of a lease that is renewed for either. So neither gets a
//! lease. One agent alone must never be taken for two, because that would stop its service.

use std::{collections::VecDeque, time::Duration};

use baton_model::{ids::HostName, outcome::Fault, time::Moment};
use tokio::time::Instant;

/// Starts that are remembered.
const BOOTS_MAX: usize = 8;
/// How often an earlier start must report again after another one, until both count as running.
/// Once could be a machine that was reset to an earlier state.
const RETURNS: u32 = 2;

/// The starts of one host's agent.
#[derive(Default)]
pub(super) struct Lives {
    /// The starts in the order of their last reports, the latest last.
    boots: VecDeque<String>,
    returns: u32,
    opened: Option<Instant>,
    /// When the host's last session ended.
    pub closed: Option<Instant>,
    /// The end of the agent's certificate, as last reported.
    pub certificate_ends: Option<Moment>,
}

impl Lives {
    /// A session begins. An agent that keeps its session for `settled` is alone.
    pub fn open(&mut self, settled: Duration, now: Instant) {
        if self.opened.is_some_and(|opened| now.duration_since(opened) >= settled) {
            self.returns = 0;
        }
        self.opened = Some(now);
    }

    /// A heartbeat came in the present session. It follows the coordinator's welcome, so this agent
    /// is running. A mere hello may come from a connection of a dead agent that was delayed.
    /// Returns whether this has just shown that there are two agents.
    pub fn hear(&mut self, boot: &str) -> bool {
        if self.boots.back().is_some_and(|present| present == boot) {
            return false;
        }
        let known = self.boots.iter().position(|known| known == boot);
        let before = self.returns;
        if known.and_then(|at| self.boots.remove(at)).is_some() {
            self.returns += 1;
        } else if self.boots.len() >= BOOTS_MAX {
            self.boots.pop_front();
        }
        self.boots.push_back(boot.to_owned());
        before < RETURNS && self.returns >= RETURNS
    }

    pub fn are_two(&self, settled: Duration, now: Instant) -> bool {
        self.returns >= RETURNS && self.opened.is_some_and(|opened| now.duration_since(opened) < settled)
    }
}

/// The fault that an operator must correct.
pub(super) fn two_agents(host: &HostName) -> Fault {
    Fault::new(
        "BTN-0155",
        format!("two agents are connected as {host} and take each other's session: neither gets a lease."),
        "End the agent of the copied machine, and give it a name and a certificate of its own.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTLED: Duration = Duration::from_secs(10);

    #[test]
    fn a_start_that_is_heard_again_and_again_after_another_one_lives_beside_it() {
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        let mut lives = Lives::default();
        let found = ["x", "y", "x", "y", "x"].map(|boot| {
            lives.open(SETTLED, at(1));
            lives.hear(boot)
        });
        assert_eq!(found, [false, false, false, true, false]);
        assert!(lives.are_two(SETTLED, at(2)));
        assert!(!lives.are_two(SETTLED, at(11)), "the other one is gone");
        // This is the next session, much later, and nobody has taken the last one's place.
        lives.open(SETTLED, at(20));
        assert!(!lives.hear("y") && !lives.are_two(SETTLED, at(20)));
    }

    #[test]
    fn late_connections_of_an_agent_that_was_started_again_are_no_second_one() {
        let now = Instant::now();
        let mut lives = Lives::default();
        lives.open(SETTLED, now);
        lives.hear("x");
        for _ in 0..100 {
            lives.open(SETTLED, now);
            lives.hear("y");
            // This delayed connection belongs to x, which says hello but is dead.
            lives.open(SETTLED, now);
        }
        assert!(!lives.are_two(SETTLED, now));
    }

    #[test]
    fn an_agent_that_is_started_again_and_again_is_one() {
        let now = Instant::now();
        let mut lives = Lives::default();
        for start in 0..100 {
            for _ in 0..2 {
                lives.open(SETTLED, now);
                assert!(!lives.hear(&format!("{start}")), "its connection may break as often");
            }
        }
        assert!(!lives.are_two(SETTLED, now) && lives.boots.len() <= BOOTS_MAX);
    }
}
