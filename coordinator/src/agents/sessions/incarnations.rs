//! Tracks the process starts (incarnations) of a host's agent. The purpose is to distinguish an agent that restarts
//! from two agents that run under the same host name.
//!
//! Duplicates come from cloned machines, which have the same certificate and journal. If only one of them connects from
//! the host's address, it keeps its session and the other is refused. Otherwise the two agents keep taking over each
//! other's session. Renewing the lease for either of them would let both act as primary, so neither gets a lease.
//! A single agent must never be mistaken for two, because it would then stop its service.

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    time::Duration,
};

use baton_model::{ids::HostName, outcome::Fault, time::Moment};
use tokio::time::Instant;

/// The maximum number of agent process starts that are remembered per host.
const MAX_INCARNATIONS: usize = 8;
/// Two agents count as duplicates once an older agent process has reappeared this many times after a newer one was
/// seen. A single reappearance could be a machine restored from a snapshot.
const DUPLICATE_THRESHOLD: u32 = 2;

/// The attempts of an agent that was refused a session.
struct RefusedAgent {
    last_attempt: Instant,
    /// When both agents were first known to be running.
    revealed: Option<Instant>,
}

/// The recently seen process starts of one host's agent, identified by boot id.
#[derive(Default)]
pub(super) struct AgentBootHistory {
    /// Boot ids, ordered by their last heartbeat, newest last.
    boots: VecDeque<String>,
    reappearances: u32,
    opened: Option<Instant>,
    /// When the host's last session closed.
    pub closed: Option<Instant>,
    /// When the last heartbeat arrived, in any session.
    pub last_heartbeat: Option<Instant>,
    /// The expiry time of the agent's certificate, as last reported.
    pub certificate_expiry: Option<Moment>,
    /// The addresses of the last two agent processes that sent a heartbeat.
    pub sources: [Option<IpAddr>; 2],
    /// When a duplicate agent was last revealed.
    pub duplicate_since: Option<Instant>,
    refused: BTreeMap<IpAddr, RefusedAgent>,
}

impl AgentBootHistory {
    /// Records that a session has opened. If the previous session opened at least `settled` ago, discards any evidence
    /// of a duplicate agent. A duplicate would have reconnected and replaced that session sooner.
    pub fn open(&mut self, settled: Duration, now: Instant) {
        if self.opened.is_some_and(|opened| now.duration_since(opened) >= settled) {
            self.reappearances = 0;
        }
        self.opened = Some(now);
    }

    /// Records where a heartbeat has come from. Call it before [`Self::record_heartbeat`].
    pub fn record_source(&mut self, boot: &str, source: Option<IpAddr>) {
        if self.boots.back().is_none_or(|current| current != boot) {
            self.sources = [self.sources[1], source];
        }
    }

    /// Records a heartbeat, and returns whether it has just revealed a duplicate agent.
    ///
    /// Only a heartbeat proves that an agent is running. A hello message may come from a delayed connection of a dead
    /// agent.
    pub fn record_heartbeat(&mut self, boot: &str) -> bool {
        if self.boots.back().is_some_and(|current| current == boot) {
            return false;
        }
        let known = self.boots.iter().position(|known| known == boot);
        let before = self.reappearances;
        if known.and_then(|at| self.boots.remove(at)).is_some() {
            self.reappearances += 1;
        } else if self.boots.len() >= MAX_INCARNATIONS {
            self.boots.pop_front();
        }
        self.boots.push_back(boot.to_owned());
        before < DUPLICATE_THRESHOLD && self.reappearances >= DUPLICATE_THRESHOLD
    }

    /// Records a refused session, and returns whether it has just revealed a clone.
    ///
    /// One refusal proves nothing: the host may have moved, and the session of its dead agent not yet have timed out.
    /// Both agents are running if that session has had a heartbeat since the previous refusal.
    pub fn refuse(&mut self, source: IpAddr, settled: Duration, now: Instant) -> bool {
        self.refused.retain(|_, agent| now.duration_since(agent.last_attempt) < settled);
        let Some(agent) = self.refused.get_mut(&source) else {
            if self.refused.len() < MAX_INCARNATIONS {
                self.refused.insert(source, RefusedAgent { last_attempt: now, revealed: None });
            }
            return false;
        };

        let is_revealed = agent.revealed.is_none() && self.last_heartbeat > Some(agent.last_attempt);
        if is_revealed {
            agent.revealed = Some(now);
        }
        agent.last_attempt = now;
        is_revealed
    }

    /// The address of each clone that still tries to connect, and when it was revealed.
    pub fn refused_clones(&self, settled: Duration, now: Instant) -> BTreeMap<IpAddr, Instant> {
        let recent = self.refused.iter().filter(|(_, agent)| now.duration_since(agent.last_attempt) < settled);
        recent.filter_map(|(source, agent)| Some((*source, agent.revealed?))).collect()
    }

    pub fn has_duplicate(&self, settled: Duration, now: Instant) -> bool {
        self.reappearances >= DUPLICATE_THRESHOLD
            && self.opened.is_some_and(|opened| now.duration_since(opened) < settled)
    }
}

/// The error for two agents that use the same host name.
pub(super) fn duplicate_agent_error(host: &HostName) -> Fault {
    Fault::new(
        btn::DUPLICATE_AGENT,
        format!("two agents are connected as {host} and keep taking over each other's session: neither gets a lease."),
        "One of the two machines is probably a clone. Stop the agent on the clone, and give it its own name \
         and certificate.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTLED: Duration = Duration::from_secs(10);

    #[test]
    fn alternating_boot_ids_are_detected_as_duplicate_agents() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut incarnations = AgentBootHistory::default();
        let found = ["x", "y", "x", "y", "x"].map(|boot| {
            incarnations.open(SETTLED, at(1));
            incarnations.record_heartbeat(boot)
        });
        assert_eq!(found, [false, false, false, true, false]);
        assert!(incarnations.has_duplicate(SETTLED, at(2)));
        assert!(!incarnations.has_duplicate(SETTLED, at(11)), "the duplicate is gone");
        // Open a new session much later. No other agent replaced the previous session, so duplicate detection restarts.
        incarnations.open(SETTLED, at(20));
        assert!(!incarnations.record_heartbeat("y") && !incarnations.has_duplicate(SETTLED, at(20)));
    }

    #[test]
    fn refused_agent_is_a_clone_only_while_both_agents_run() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let clone = IpAddr::from([10, 0, 0, 9]);
        let mut incarnations = AgentBootHistory { last_heartbeat: Some(at(0)), ..AgentBootHistory::default() };
        assert_eq!([1, 2].map(|second| incarnations.refuse(clone, SETTLED, at(second))), [false, false]);
        assert!(incarnations.refused_clones(SETTLED, at(2)).is_empty(), "the other agent may be dead");

        incarnations.last_heartbeat = Some(at(3));
        assert_eq!([4, 5].map(|second| incarnations.refuse(clone, SETTLED, at(second))), [true, false]);
        assert_eq!(incarnations.refused_clones(SETTLED, at(6)), BTreeMap::from([(clone, at(4))]));
        assert!(incarnations.refused_clones(SETTLED, at(15)).is_empty(), "the clone is gone");
    }

    #[test]
    fn clone_stays_known_until_it_pauses() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let clone = IpAddr::from([10, 0, 0, 9]);
        let mut incarnations = AgentBootHistory { last_heartbeat: Some(at(2)), ..AgentBootHistory::default() };
        for second in [1, 3, 8, 13, 18] {
            incarnations.refuse(clone, SETTLED, at(second));
        }
        assert!(incarnations.refused_clones(SETTLED, at(20)).contains_key(&clone), "long after the last heartbeat");
        assert!(incarnations.refused_clones(SETTLED, at(28)).is_empty(), "after a pause");
    }

    #[test]
    fn delayed_connections_of_restarted_agent_are_not_duplicates() {
        let now = Instant::now();
        let mut incarnations = AgentBootHistory::default();
        incarnations.open(SETTLED, now);
        incarnations.record_heartbeat("x");
        for _ in 0..100 {
            incarnations.open(SETTLED, now);
            incarnations.record_heartbeat("y");
            // This delayed connection sends a hello for the agent process `x`, which is already dead.
            incarnations.open(SETTLED, now);
        }
        assert!(!incarnations.has_duplicate(SETTLED, now));
    }

    #[test]
    fn repeatedly_restarted_agent_is_not_detected_as_duplicate() {
        let now = Instant::now();
        let mut incarnations = AgentBootHistory::default();
        for start in 0..100 {
            for _ in 0..2 {
                incarnations.open(SETTLED, now);
                assert!(!incarnations.record_heartbeat(&format!("{start}")), "reconnects do not count either");
            }
        }
        assert!(!incarnations.has_duplicate(SETTLED, now) && incarnations.boots.len() <= MAX_INCARNATIONS);
    }
}
