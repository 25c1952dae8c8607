//! Parses an agent's log to find the components that the agent stopped on its own, without being told to by a
//! coordinator.

use std::{collections::BTreeSet, fs, path::Path};

use anyhow::{Context as _, Result};

use crate::log::LoggedTaskId;

/// The part of an agent's log after a given offset.
pub struct AgentLogExcerpt(String);

impl AgentLogExcerpt {
    /// Reads the log from byte offset `from`.
    pub fn read(path: &Path, from: usize) -> Result<Self> {
        let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        let since = text.get(from..).with_context(|| format!("{} is shorter than it was", path.display()))?;
        Ok(Self(since.to_owned()))
    }

    pub fn length(&self) -> usize {
        self.0.len()
    }

    /// Returns the components that the agent is still stopping: a stop has begun, and has neither completed nor been
    /// abandoned. Only the log since the agent's last restart is considered.
    pub fn being_stopped(&self, group: &str) -> BTreeSet<&str> {
        let since = self.0.rfind("agent started host=").map_or(&self.0[..], |at| &self.0[at..]);
        let begins = format!("stopping component group={group} component=");
        let begun = since.lines().filter_map(|line| line.split_once(&begins)?.1.split_whitespace().next());
        let ends = |component: &str| {
            ["stopped {}: ", "abandoned the stop of {}, "]
                .map(|end| format!("recorder: {}", end.replace("{}", component)))
        };
        begun
            .filter(|component| {
                let last = |pattern: &str| since.rfind(pattern);
                let begun = last(&format!("{begins}{component} "));
                ends(component).iter().all(|end| last(end) < begun)
            })
            .collect()
    }

    /// Whether the log shows that the task finished without an agent restart between its start and its end.
    pub fn finished_before_restart(&self, task: &LoggedTaskId) -> bool {
        let Some(at) = self.0.rfind(&format!("task started task={task}\n")) else { return false };
        let incarnation = self.0[at..].split("agent started host=").next().unwrap_or_default();
        incarnation.contains(&format!("task finished task={task} "))
    }

    /// How often the agent began to stop a component because its lease had expired.
    pub fn lease_stops(&self, group: &str, component: &str) -> usize {
        self.0.matches(&lease_stop_message(group, component)).count()
    }

    /// Whether the agent began or completed a stop of the component, because its lease expired, after `step` finished
    /// on this host.
    ///
    /// Pass a `step` that verifies that the component is running. Any stop before that step is then irrelevant.
    pub fn was_stopped_after(&self, group: &str, component: &str, run: &str, step: &str) -> bool {
        let stopped = format!("recorder: stopped {component}: the lease of {group} expired in epoch ");
        let stops = self.0.rfind(&lease_stop_message(group, component)).max(self.0.rfind(&stopped));
        stops > self.0.rfind(&format!("task finished task={run}/{step}@"))
    }
}

fn lease_stop_message(group: &str, component: &str) -> String {
    format!("stopping component group={group} component={component} reason=\"the lease of ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn component_counts_as_stopping_until_stop_completes_or_agent_restarts() {
        let begins = |component: &str| {
            format!(
                "WARN baton_agent::fencing::supervisor::recorder: stopping component group=dm component={component} reason=\"the lease\"\n"
            )
        };
        let ends = |component: &str| {
            format!(
                "WARN baton_agent::fencing::supervisor::recorder: stopped {component}: the lease of dm expired in epoch 1 group=dm\n"
            )
        };
        let start = "INFO baton_agent: agent started host=dm1 coordinators=3\n";
        let log = [start, &begins("rest"), &begins("daemon"), &ends("rest")].concat();
        assert_eq!(AgentLogExcerpt(log.clone()).being_stopped("dm"), BTreeSet::from(["daemon"]));
        assert_eq!(AgentLogExcerpt([&log, &ends("daemon")[..]].concat()).being_stopped("dm"), BTreeSet::new());
        assert_eq!(
            AgentLogExcerpt([&log, start, &begins("sync")].concat()).being_stopped("dm"),
            BTreeSet::from(["sync"])
        );
        let again = "INFO baton_agent::fencing::supervisor::recorder: abandoned the stop of daemon, which may run again: the lease\n";
        assert_eq!(AgentLogExcerpt([&log, again].concat()).being_stopped("dm"), BTreeSet::new());
        assert_eq!(
            AgentLogExcerpt([&log, again, &begins("daemon")].concat()).being_stopped("dm"),
            BTreeSet::from(["daemon"])
        );
    }

    #[test]
    fn task_does_not_count_as_finished_if_agent_restarted_during_it() {
        let task = LoggedTaskId::parse("dm-2/5@dm1#1").unwrap();
        let (begins, ended, start) = (
            "INFO baton_agent::executor: task started task=dm-2/5@dm1#1\n",
            "INFO baton_agent::executor: task finished task=dm-2/5@dm1#1 outcome=\"changed\" summary=done\n",
            "INFO baton_agent: agent started host=dm1 coordinators=3\n",
        );
        let over = |log: &[&str]| AgentLogExcerpt(log.concat()).finished_before_restart(&task);
        assert!(over(&[start, begins, ended]) && over(&[start, begins, ended, start]));
        assert!(!over(&[start, begins]) && !over(&[start, begins, start, ended]) && !over(&[start, begins, start]));
    }

    #[test]
    fn component_stopped_before_health_check_does_not_count_as_stopped_afterwards() {
        let begins = "WARN stopping component group=dm component=rest reason=\"the lease of dm expired in epoch 1\"\n";
        let stopped = "WARN baton_agent::fencing::supervisor::recorder: stopped rest: the lease of dm expired in epoch 1 (stopped dmrest)\n";
        let checked =
            "INFO baton_agent::executor: task finished task=dm-2/15@dm1#1 outcome=\"unchanged\" summary=it runs\n";
        let after = |log: &[&str]| AgentLogExcerpt(log.concat()).was_stopped_after("dm", "rest", "dm-2", "15");
        assert!(after(&[begins, stopped]) && after(&[checked, begins]) && after(&[begins, checked, stopped]));
        assert!(!after(&[begins, stopped, checked]) && !after(&[checked]) && !after(&[]));
        assert_eq!(AgentLogExcerpt([begins, stopped, checked, begins].concat()).lease_stops("dm", "rest"), 2);
    }
}
