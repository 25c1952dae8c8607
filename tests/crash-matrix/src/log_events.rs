//! Parses coordinator and agent logs into the events that trigger fault injection.
//!
//! This depends on the wording of log messages. If a message changes, its event is no longer recognised, no process is
//! killed, and the crash tests fail.

use std::collections::BTreeMap;

use anyhow::Result;
use baton_lab::cluster::TestBatonCluster;

use crate::log::{LogTail, LoggedTaskId};

/// An event parsed from a coordinator or agent log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterLogEvent {
    /// A coordinator has sent a task to an agent for execution.
    Ordered { coordinator: usize, task: LoggedTaskId },
    /// An agent has started a task. For a task that changes the host, this is when the agent records in its journal
    /// that the changes are beginning.
    Begun(LoggedTaskId),
    /// The agent knows the task's outcome, and is about to journal and report it.
    Ended(LoggedTaskId),
    /// A coordinator has become leader.
    LeaderElected(usize),
    /// A coordinator has started listening.
    Listening(usize),
    /// An agent has acknowledged a leader, and resumes its unfinished tasks.
    LeaderAcknowledged(String),
}

/// Tails all coordinator and agent logs of a cluster.
#[derive(Debug)]
pub struct ClusterLogReader {
    coordinators: Vec<LogTail>,
    agents: BTreeMap<String, LogTail>,
}

impl ClusterLogReader {
    /// Opens all coordinator and agent logs of the cluster. Only events logged from now on are returned.
    pub fn of(cluster: &TestBatonCluster) -> Result<Self> {
        let coordinators = (0..cluster.coordinator_count()).map(|number| LogTail::of(cluster.coordinator_log(number)));
        let agents = cluster.agents().into_iter().map(|host| {
            let log = cluster.agent_directory(&host).join("log");
            Ok((host, LogTail::of(&log)?))
        });
        Ok(Self { coordinators: coordinators.collect::<Result<_>>()?, agents: agents.collect::<Result<_>>()? })
    }

    /// Returns the events since the last call. Events from different logs are not ordered.
    pub fn read_events(&mut self) -> Result<Vec<ClusterLogEvent>> {
        let mut events = Vec::new();
        for (number, log) in self.coordinators.iter_mut().enumerate() {
            events.extend(log.lines()?.iter().filter_map(|line| parse_coordinator_line(number, line)));
        }
        for (host, log) in &mut self.agents {
            events.extend(log.lines()?.iter().filter_map(|line| parse_agent_line(host, line)));
        }
        Ok(events)
    }
}

fn parse_coordinator_line(number: usize, line: &str) -> Option<ClusterLogEvent> {
    if let Some(task) = line.split_once("order dispatched task=").and_then(|(_, task)| LoggedTaskId::parse(task)) {
        return Some(ClusterLogEvent::Ordered { coordinator: number, task });
    }
    if line.contains("this coordinator is now the leader reign=") {
        return Some(ClusterLogEvent::LeaderElected(number));
    }
    line.contains("listening address=").then_some(ClusterLogEvent::Listening(number))
}

fn parse_agent_line(host: &str, line: &str) -> Option<ClusterLogEvent> {
    let task = |pattern: &str| line.split_once(pattern).and_then(|(_, task)| LoggedTaskId::parse(task));
    if let Some(task) = task("task started task=") {
        return Some(ClusterLogEvent::Begun(task));
    }
    if let Some(task) = task("task finished task=") {
        return Some(ClusterLogEvent::Ended(task));
    }
    line.contains("acknowledged new leader coordinator=").then(|| ClusterLogEvent::LeaderAcknowledged(host.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coordinator_and_agent_log_lines_parse_into_events() {
        let task = LoggedTaskId::parse("pom-1/3@pomdb2#1").unwrap();
        let of_agent = |line| parse_agent_line("pomdb2", line);
        assert_eq!(
            of_agent("T  INFO baton_agent: task started task=pom-1/3@pomdb2#1"),
            Some(ClusterLogEvent::Begun(task.clone()))
        );
        let ended = "T  INFO baton_agent: task finished task=pom-1/3@pomdb2#1 outcome=\"changed\" summary=done";
        assert_eq!(of_agent(ended), Some(ClusterLogEvent::Ended(task.clone())));
        let obeys = "T  INFO baton_agent: acknowledged new leader coordinator=\"c2\" reign=1.4";
        assert_eq!(of_agent(obeys), Some(ClusterLogEvent::LeaderAcknowledged("pomdb2".to_owned())));
        assert_eq!(of_agent("T  INFO baton_agent: agent started host=pomdb2"), None);
        assert_eq!(
            parse_coordinator_line(1, "T  INFO order dispatched task=pom-1/3@pomdb2#1 fence=1.4.9"),
            Some(ClusterLogEvent::Ordered { coordinator: 1, task })
        );
        assert_eq!(
            parse_coordinator_line(1, "T  INFO this coordinator is now the leader reign=1.4"),
            Some(ClusterLogEvent::LeaderElected(1))
        );
        assert_eq!(
            parse_coordinator_line(1, "T  INFO listening address=127.0.0.1:7400 name=\"c2\""),
            Some(ClusterLogEvent::Listening(1))
        );
    }
}
